"""The systems that are compared: how their three nodes are started, stopped and queried."""

import json
import os
import signal
import urllib.request

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from network import BENCH_ADDRESS, NODES, SERVICE, Process, address

PORT = 6379
SENTINEL_PORT = 26379
NO_RETRY = Retry(NoBackoff(), 0)
# As in a Deployment without volumes, a restarted Redis is empty.
REDIS_ARGS = [
    "--port", str(PORT), "--bind", "0.0.0.0", "--protected-mode", "no", "--save", "",
    "--appendonly", "no", "--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0",
]  # fmt: skip
# The arguments that the manifests of redis-hive add.
BOOT_FENCE = [
    "--replicaof", "127.0.0.1", "1", "--replica-serve-stale-data", "no", "--repl-backlog-ttl", "0",
    "--rdb-del-sync-files", "yes",
]  # fmt: skip


def connect(node, port=PORT, timeout=1.0):
    return redis.Redis(
        address(node), port, socket_timeout=timeout, socket_connect_timeout=0.3, retry=NO_RETRY
    )


def info(node):
    """INFO of a node's Redis, `None` if it does not answer."""
    with connect(node) as client:
        try:
            return client.info()
        except redis.RedisError:
            return None


def replicates(node, master):
    reply = info(node)
    return (
        reply is not None
        and reply.get("master_host") == address(master)
        and reply.get("master_link_status") == "up"
    )


class System:
    """Three nodes, each a Redis and a companion (a sidecar or a Sentinel)."""

    name = ""

    def __init__(self, round_dir):
        self.round_dir = round_dir
        self.redis = {}
        self.companions = {}

    def start(self):
        for node in NODES:
            self.start_node(node, first=True)

    def start_node(self, node, first=False):
        self.start_redis(node, first)
        self.start_companion(node)

    def start_redis(self, node, first=False):
        directory = self.round_dir.subdir(node, "redis", fresh=True)
        command = ["redis-server", *REDIS_ARGS, "--dir", str(directory), *self.redis_args(node, first)]
        self.redis[node] = Process(node, command, self.round_dir.log(f"redis{node}"))

    def kill_redis(self, node):
        self.redis[node].kill()

    def kill_node(self, node):
        """Kills Redis and its companion at the same moment."""
        self.redis[node].signal(signal.SIGKILL)
        self.companions[node].signal(signal.SIGKILL)
        self.redis[node].kill()
        self.companions[node].kill()

    def kill_all(self):
        for process in [*self.redis.values(), *self.companions.values()]:
            process.kill()

    def healthy(self):
        """Whether all nodes are ready and agree on a master, and the other two replicate from it.
        """
        master = self.master(NODES)
        if master is None or self.redis[master].ended():
            return False
        if any(node != master and not replicates(node, master) for node in NODES):
            return False
        return all(self.ready(node) for node in NODES)

    def redis_args(self, node, first):
        raise NotImplementedError

    def start_companion(self, node):
        raise NotImplementedError

    def master(self, nodes):
        """The master that all running `nodes` report, if its Redis confirms that it is one."""
        masters = {self.reported_master(node) for node in nodes if not self.companions[node].ended()}
        if len(masters) != 1:
            return None
        master = next(iter(masters))
        master_info = info(master) if master else None
        return master if master_info and master_info["role"] == "master" else None

    def reported_master(self, node):
        raise NotImplementedError

    def ready(self, node):
        raise NotImplementedError

    def stop_steps(self, node):
        """Sends SIGTERM as the system's deployment would, and yields until the node has ended."""
        raise NotImplementedError

    def writer_params(self):
        """The addresses through which `writer.py` reaches the system."""
        raise NotImplementedError


class Hive(System):
    name = "redis-hive"
    sidecar_args: list[str] = []

    def redis_args(self, node, first):
        return BOOT_FENCE

    def start_companion(self, node):
        command = [
            os.environ["HIVE_BIN"], "run", "--service", SERVICE, "--dns-server", f"{BENCH_ADDRESS}:53",
            # The default of 15 s would only prolong a rolling restart.
            "--drain-timeout", "1s", "--advertise", address(node), "--log-format", "text", *self.sidecar_args,
        ]  # fmt: skip
        self.companions[node] = Process(node, command, self.round_dir.log(f"hive{node}"))

    def reported_master(self, node):
        try:
            with urllib.request.urlopen(f"http://{address(node)}:6391/status", timeout=0.5) as page:
                master = json.load(page)["master"]
        except (OSError, ValueError):
            return None
        hosts = {f"{address(other)}:{PORT}": other for other in NODES}
        return hosts.get(master)

    def ready(self, node):
        try:
            with urllib.request.urlopen(f"http://{address(node)}:6391/readyz", timeout=0.5) as page:
                return page.status == 200
        except OSError:
            return False

    def stop_steps(self, node):
        # In the manifests, Redis is a native sidecar and so stops last.
        for process in (self.companions[node], self.redis[node]):
            process.signal(signal.SIGTERM)
            while not process.ended():
                yield

    def writer_params(self):
        return {"proxies": [address(node) for node in NODES]}


class HiveWithQuorum(Hive):
    name = "redis-hive --quorum 2"
    sidecar_args = ["--quorum", "2"]


class Sentinel(System):
    name = "Sentinel"

    def redis_args(self, node, first):
        announce = ["--replica-announce-ip", address(node)]
        # Like the usual entry points of images, a restarted Redis asks the Sentinels for the
        # master.
        master = 1 if first else self.master_for_restart()
        return announce if master == node else [*announce, "--replicaof", address(master), str(PORT)]

    def master_for_restart(self):
        for node in NODES:
            named = self.reported_master(node)
            if named:
                return named
        return 1

    def start_companion(self, node):
        directory = self.round_dir.subdir(node, "sentinel")
        config = directory / "sentinel.conf"
        # The file survives a restart. Otherwise the Sentinel would get a new id, and be counted
        # twice.
        if not config.exists():
            config.write_text(
                f"port {SENTINEL_PORT}\nbind 0.0.0.0\nprotected-mode no\ndir {directory}\n"
                f"sentinel announce-ip {address(node)}\n"
                f"sentinel monitor mymaster {address(1)} {PORT} 2\n"
                "sentinel down-after-milliseconds mymaster 1000\n"
            )
        command = ["redis-server", str(config), "--sentinel"]
        self.companions[node] = Process(node, command, self.round_dir.log(f"sentinel{node}"))

    def query(self, node, *words):
        with connect(node, SENTINEL_PORT, 0.5) as client:
            try:
                return client.execute_command("SENTINEL", *words)
            except redis.RedisError:
                return None

    def reported_master(self, node):
        reply = self.query(node, "GET-MASTER-ADDR-BY-NAME", "mymaster")
        hosts = {address(other).encode(): other for other in NODES}
        return hosts.get(reply[0]) if reply else None

    def ready(self, node):
        if self.query(node, "CKQUORUM", "mymaster") is None:
            return False
        others = self.query(node, "SENTINELS", "mymaster") or []
        replicas = self.query(node, "REPLICAS", "mymaster") or []
        healthy_replicas = [replica for replica in replicas if flags(replica) == {"slave"}]
        return len([other for other in others if flags(other) == {"sentinel"}]) == 2 and len(healthy_replicas) == 2

    def stop_steps(self, node):
        # Kubernetes signals both containers of the pod at the same moment.
        both = (self.redis[node], self.companions[node])
        for process in both:
            process.signal(signal.SIGTERM)
        while not all(process.ended() for process in both):
            yield

    def writer_params(self):
        return {"sentinels": [[address(node), SENTINEL_PORT] for node in NODES]}


class SentinelWithPreStop(Sentinel):
    """Sentinel with a preStop hook like that of the widely used chart.

    The hook pauses the master's writes, starts a failover, and waits until the other Sentinels name
    another master.
    """

    name = "Sentinel with preStop"

    def stop_steps(self, node):
        if self.reported_master(node) == node:
            with connect(node) as client:
                client.execute_command("CLIENT", "PAUSE", 22_000, "WRITE")
            self.query(node, "FAILOVER", "mymaster")
            for _ in range(400):
                others = [self.reported_master(other) for other in NODES if other != node]
                if all(named and named != node for named in others):
                    break
                yield
        yield from super().stop_steps(node)


def flags(entry):
    fields = dict(entry) if isinstance(entry, dict) else dict(zip(entry[::2], entry[1::2]))
    reply = fields.get("flags", fields.get(b"flags", ""))
    return set(reply.decode().split(",") if isinstance(reply, bytes) else str(reply).split(","))


SYSTEMS = {
    "hive": Hive,
    "sentinel": Sentinel,
    "hive-quorum": HiveWithQuorum,
    "sentinel-prestop": SentinelWithPreStop,
}
