"""The systems that are compared: how their three nodes are started, stopped and queried."""

import os
from typing import Any

from redis import RedisError

from testbed import TIMEOUT, connect, try_wait, wait_until
from testbed.pods import Hive, Pod

PORT = 6379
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


def query(pod: Pod, port: int, *command: str) -> Any:
    """Returns None if the server does not answer."""
    with connect(pod.ip, port, 1, socket_connect_timeout=0.3, decode_responses=True) as client:
        try:
            return client.execute_command(*command)
        except RedisError:
            return None


def info(pod: Pod) -> dict:
    return query(pod, PORT, "INFO") or {}


class System(Hive):
    """A hive, and the base of the other systems. No Redis has a start script, so that all return equally soon."""

    title = "redis-hive"
    way = "proxies"
    flags: tuple[str, ...] = ()

    def __init__(self) -> None:
        # The default of 15 s would only prolong a rolling restart.
        super().__init__("--drain-timeout=1s", "--log-format=text", *self.flags)
        self.server = os.environ["HIVE_TEST_REDIS_SERVER"]

    def start_redis(self, pod: Pod) -> None:
        (pod.data / "dump.rdb").unlink(missing_ok=True)
        arguments = [*REDIS_ARGS, "--dir", str(pod.data), *self.redis_args(pod)]
        pod.redis = self.start_container(pod, "redis", self.server, *arguments)

    def redis_args(self, pod: Pod) -> list[str]:
        return BOOT_FENCE

    def others(self, pod: Pod) -> list[Pod]:
        return [other for other in self.pods if other is not pod]

    def reported_master(self, pod: Pod) -> Pod | None:
        return self.master_named_by(pod.status())

    def agreed_master(self, pods: list[Pod]) -> Pod | None:
        """The master that all `pods` report, if its Redis confirms that it is one."""
        master, *others = {self.reported_master(pod) for pod in pods}
        return master if master and not others and info(master).get("role") == "master" else None

    def master(self) -> Pod:
        return wait_until("there is one master", lambda: self.agreed_master(self.working_pods()))

    def is_replicating(self, pods: list[Pod]) -> bool:
        """Whether one of `pods` is their master, and the others replicate from it."""
        master = self.agreed_master(pods)
        if master is None or master not in pods:
            return False
        replicas = (info(pod) for pod in pods if pod is not master)
        return all((it.get("master_host"), it.get("master_link_status")) == (master.ip, "up") for it in replicas)

    def wait_for_failover(self, failed: Pod) -> None:
        wait_until("there is another master", lambda: self.is_replicating(self.others(failed)))

    def wait_until_healthy(self) -> None:
        wait_until("all are healthy", lambda: self.is_replicating(self.pods) and all(map(self.is_ready, self.pods)))


class HiveWithQuorum(System):
    title = "redis-hive --quorum 2"
    flags = ("--quorum=2",)


class Sentinel(System):
    title = "Sentinel"
    way = "sentinels"
    down_after_ms = 1000

    def redis_args(self, pod: Pod) -> list[str]:
        # Like the usual entry points of images, a restarted Redis asks the Sentinels for the master.
        master = next(filter(None, map(self.reported_master, self.pods)), self.pods[0])
        return ["--replica-announce-ip", pod.ip, *([] if master is pod else ["--replicaof", master.ip, str(PORT)])]

    def start_sidecar(self, pod: Pod) -> None:
        config = pod.data / "sentinel.conf"
        # The file survives a restart. Otherwise the Sentinel would get a new id, and be counted twice.
        if not config.exists():
            config.write_text(
                f"port {self.SENTINEL_PORT}\nbind 0.0.0.0\nprotected-mode no\ndir {pod.data}\n"
                f"sentinel announce-ip {pod.ip}\n"
                f"sentinel monitor mymaster {self.pods[0].ip} {PORT} 2\n"
                f"sentinel down-after-milliseconds mymaster {self.down_after_ms}\n"
            )
        pod.sidecar = self.start_container(pod, "sentinel", self.server, str(config), "--sentinel")

    def ask(self, pod: Pod, command: str) -> Any:
        return query(pod, self.SENTINEL_PORT, "SENTINEL", command, "mymaster")

    def reported_master(self, pod: Pod) -> Pod | None:
        reply = self.ask(pod, "GET-MASTER-ADDR-BY-NAME")
        return next((each for each in self.pods if reply and each.ip == reply[0]), None)

    def is_ready(self, pod: Pod) -> bool:
        flags = [entry["flags"] for kind in ("SENTINELS", "REPLICAS") for entry in self.ask(pod, kind) or []]
        return flags.count("sentinel") == flags.count("slave") == 2 and self.ask(pod, "CKQUORUM") is not None

    def stop(self, pod: Pod) -> None:
        # Kubernetes signals both containers of the pod at the same moment.
        for process in (pod.redis, pod.sidecar):
            process.terminate()
        for process in (pod.redis, pod.sidecar):
            process.wait(TIMEOUT)


class SentinelWithPreStop(Sentinel):
    """Sentinel with a preStop hook like that of the widely used chart.

    The hook pauses the master's writes, starts a failover, and waits until the other Sentinels name
    another master.
    """

    title = "Sentinel with preStop"

    def stop(self, pod: Pod) -> None:
        if self.reported_master(pod) is pod:
            query(pod, PORT, "CLIENT", "PAUSE", "22000", "WRITE")
            self.ask(pod, "FAILOVER")
            try_wait(lambda: all(self.reported_master(it) not in (None, pod) for it in self.others(pod)), 10, 0.02)
        super().stop(pod)


SYSTEMS: dict[str, type[System]] = {
    "hive": System,
    "sentinel": Sentinel,
    "hive-quorum": HiveWithQuorum,
    "sentinel-prestop": SentinelWithPreStop,
}
