"""The two ways out of docs/operate/sharding.md, with the commands of that page."""

import itertools
import os
import re
import shutil
import subprocess
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import redis
from checks import TIMEOUT, wait_until
from config import ROOT
from hive import Hive, free_port_pair
from process import guarded, terminate
from redis.backoff import NoBackoff
from redis.retry import Retry

PASSWORD = "0123456789abcdef"


def run_twemproxy(checks, config):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        failing, other = (stack.enter_context(Hive(config, durable=True, password=PASSWORD)) for _ in "ab")
        port = free_port_pair()
        addresses = {"SHARD_A": address(failing), "SHARD_B": address(other), "LISTEN": f"127.0.0.1:{port}"}
        run_block("cat >twemproxy.yml", folder, addresses).check_returncode()
        program = shutil.which("nutcracker") or "/usr/sbin/nutcracker"
        stats = ["--stats-addr=127.0.0.1", f"--stats-port={port + 1}"]
        start(stack, folder, program, "--conf-file=twemproxy.yml", *stats)
        proxy = connect(port)
        wait_until("twemproxy answers", lambda: answers(proxy))

        # A key with a hash tag goes to the shard of that tag.
        direct = {hive: connect(hive.endpoint[1]) for hive in (failing, other)}
        tags = [f"{{{number}-tag}}" for number in range(50)]
        proxy.mset(dict.fromkeys(tags, 1))
        tags_of = {hive: [key.decode() for key in client.keys("*")] for hive, client in direct.items()}
        is_spread = all(tags_of.values()) and sorted(tags_of[failing] + tags_of[other]) == sorted(tags)
        checks.that("each key is in one of two shards", is_spread, tags_of.values())
        writers = {hive: [stack.enter_context(Writer(port, tag)) for tag in tags_of[hive][:2]] for hive in direct}
        everyone = writers[failing] + writers[other]

        wait_for_writes(everyone)
        survivors = failing.kill(failing.wait_until_stable())
        wait_for_writes(writers[other])
        failing.wait_until_stable(survivors)
        wait_for_writes(everyone)
        for writer in everyone:
            writer.stop()

        for hive, name in ((failing, "the shard whose master died"), (other, "the other shard")):
            keys = [key for writer in writers[hive] for key in writer.acknowledged]
            found = connect(hive.endpoint[1]).exists(*keys)
            checks.that(f"{name} has all its {len(keys)} acknowledged writes", found == len(keys), found)
        # On a busy machine, any request can take longer than twemproxy waits.
        errors = [error for writer in writers[other] for error in writer.errors if "timed out" not in error]
        checks.that("clients of the other shard get no error", not errors, errors[:3])
        print(f"# errors of the failing shard: {sorted({e for w in writers[failing] for e in w.errors})}", flush=True)


def run_redis_cluster(checks, config):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        hive = stack.enter_context(Hive(config, durable=True, password=PASSWORD))
        ports = start_cluster(stack, config, folder)
        source = connect(hive.endpoint[1])
        source.mset({f"key {number}": number for number in range(300)})
        source.set(b"\xff\r\n", "binary", ex=3600)
        source.hset("hash", "field", 1)
        source.rpush("list", 1, 2)
        source.zadd("sorted", {"member": 1})
        source.xadd("stream", {"field": 1})
        before = {key: source.dump(key) for key in source.keys("*")}

        addresses = {"HIVE": address(hive), "CLUSTER": f"127.0.0.1:{ports[0]}"}
        result = run_block("--cluster import", folder, addresses)
        checks.that("the commands succeed", result.returncode == 0, result.stdout)
        cluster = stack.enter_context(redis.RedisCluster("127.0.0.1", ports[0], password=PASSWORD))
        differing = [key for key, value in before.items() if cluster.dump(key) != value]
        checks.that(f"the cluster has all {len(before)} keys with their values", not differing, differing[:3])
        checks.that("a key keeps its TTL", 0 < cluster.ttl(b"\xff\r\n") <= 3600)
        checks.that("the hive keeps its keys", source.dbsize() == len(before))

        source.set(b"zero\0byte", 1)
        result = run_block("--cluster import", folder, addresses)
        noticed = result.returncode != 0 and f"{len(before) + 1} keys in the hive, {len(before)} in" in result.stdout
        checks.that("the commands fail if a key is missing", noticed, result.stdout)


class Writer:
    """Writes new keys with one hash tag through twemproxy, and remembers which were acknowledged."""

    def __init__(self, port, tag):
        self.acknowledged = []
        self.errors = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.write, args=(connect(port), tag))
        self.thread.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def write(self, client, tag):
        for number in itertools.count():
            if self.stopping.wait(0.01):
                return
            try:
                client.set(f"{tag}:{number}", number)
                self.acknowledged.append(f"{tag}:{number}")
            except redis.RedisError as error:
                self.errors.append(str(error))

    def stop(self):
        self.stopping.set()
        self.thread.join()


def wait_for_writes(writers):
    targets = [(writer, len(writer.acknowledged) + 20) for writer in writers]
    wait_until("writes are acknowledged", lambda: all(len(it.acknowledged) >= target for it, target in targets))


def run_block(fragment, folder, variables):
    """Runs the block of the page that contains `fragment`, beside the file with the password."""
    page = (ROOT / "docs/operate/sharding.md").read_text()
    (block,) = (block for block in re.findall(r"```sh \w+\n(.*?)```", page, re.DOTALL) if fragment in block)
    (folder / "redis-password").write_text(PASSWORD)
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    command = ["bash", "-euo", "pipefail", "-c", block]
    return subprocess.run(command, cwd=folder, env={**os.environ, **variables}, timeout=4 * TIMEOUT, **output)


def start_cluster(stack, config, folder):
    """Starts a Redis Cluster of three masters, and returns their ports."""
    ports = []
    for name in "abc":
        port = free_port_pair()
        # Redis 6.2 has no setting for the port between the nodes, and adds 10000 to this one.
        settings = ["--bind", "127.0.0.1", "--port", port, "--requirepass", PASSWORD, "--save", ""]
        start(stack, folder, config.server, *settings, "--cluster-enabled", "yes", "--cluster-config-file", name)
        wait_until("a node of the cluster answers", lambda: answers(connect(port)))
        ports.append(port)
    create = [config.cli, "--cluster", "create", *(f"127.0.0.1:{port}" for port in ports), "--cluster-yes"]
    env = {**os.environ, "REDISCLI_AUTH": PASSWORD}
    subprocess.run(create, env=env, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT)
    for client in map(connect, ports):
        wait_until("the cluster is up", lambda: client.cluster("INFO")["cluster_state"] == "ok")
    return ports


def start(stack, folder, *command):
    log = stack.enter_context((folder / "log").open("a"))
    stack.callback(terminate, subprocess.Popen(guarded(command), cwd=folder, stdout=log, stderr=log))


def address(hive):
    return "{}:{}".format(*hive.endpoint)


def connect(port):
    """A client with the settings that the page gives for twemproxy. It repeats no request."""
    settings = {"protocol": 2, "driver_info": None, "socket_timeout": TIMEOUT, "retry": Retry(NoBackoff(), 0)}
    return redis.Redis("127.0.0.1", port, password=PASSWORD, **settings)


def answers(client):
    with suppress(redis.ConnectionError):
        return client.ping()
