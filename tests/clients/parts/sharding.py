"""Several hives behind twemproxy, with the settings of deploy/recipes/sharding/README.md."""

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
    page = (ROOT / "deploy/recipes/sharding/README.md").read_text()
    (block,) = (block for block in re.findall(r"```sh \w+\n(.*?)```", page, re.DOTALL) if fragment in block)
    (folder / "redis-password").write_text(PASSWORD)
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    command = ["bash", "-euo", "pipefail", "-c", block]
    return subprocess.run(command, cwd=folder, env={**os.environ, **variables}, timeout=4 * TIMEOUT, **output)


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
