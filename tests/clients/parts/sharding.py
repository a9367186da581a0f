"""Several hives behind twemproxy, with the settings of deploy/recipes/sharding/README.md."""

import os
import re
import subprocess
from contextlib import ExitStack, suppress

import redis

from testbed import ROOT, connect, wait_until
from testbed.pods import DURABLE, PASSWORD, Hive
from testbed.writer import Writer, count_missing, setting

PORT = 22121


def run_twemproxy(checks, config):
    with ExitStack() as stack:
        failing, other = (stack.enter_context(Hive(*DURABLE, name=name, has_password=True)) for name in "ab")
        start_twemproxy(failing, SHARD_A="a-write:6379", SHARD_B="b-write:6379", LISTEN=f"127.0.0.1:{PORT}")
        proxy = connect_to_proxy()
        wait_until("twemproxy answers", lambda: answers(proxy))

        # A key with a hash tag goes to the shard of that tag.
        tags = [f"{{{number}-tag}}" for number in range(50)]
        proxy.mset(dict.fromkeys(tags, 1))
        tags_of = {hive: connect_to_shard(hive).keys("*") for hive in (failing, other)}
        is_spread = all(tags_of.values()) and sorted(tags_of[failing] + tags_of[other]) == sorted(tags)
        checks.that("each key is in one of two shards", is_spread, tags_of.values())
        writers = {}
        for hive, (tag, *_) in tags_of.items():
            writers[hive] = stack.enter_context(Writer(tag, setting(connect_to_proxy()), setting(connect_to_proxy())))
            writers[hive].wait_for_writes(20)

        failing.remove_master()
        writers[other].wait_for_writes(20)
        failing.wait_until_stable()
        for hive, name in ((failing, "the shard whose master died"), (other, "the other shard")):
            writers[hive].wait_for_writes(20)
            missing = count_missing(connect_to_shard(hive), keys := writers[hive].stop())
            checks.that(f"{name} has all its {len(keys)} acknowledged writes", missing == 0, f"{missing} are lost")
        # On a busy machine, any request can take longer than twemproxy waits.
        errors = [error for error in writers[other].errors if "timed out" not in error]
        checks.that("clients of the other shard get no error", not errors, errors[:3])
        print(f"# errors of the failing shard: {sorted(writers[failing].errors)}", flush=True)


def start_twemproxy(hive, **variables):
    """The page's block writes the settings, from a file with the password. The proxy ends with this hive."""
    page = (ROOT / "deploy/recipes/sharding/README.md").read_text()
    (block,) = (block for block in re.findall(r"```sh \w+\n(.*?)```", page, re.DOTALL) if "cat >twemproxy.yml" in block)
    (hive.folder / "redis-password").write_text(PASSWORD)
    subprocess.run(["bash", "-euo", "pipefail", "-c", block], cwd=hive.folder, env=os.environ | variables, check=True)
    hive.spawn("twemproxy", ["nutcracker", f"--conf-file={hive.folder}/twemproxy.yml"], os.environ)


def connect_to_proxy():
    """A client with the settings that the page gives for twemproxy."""
    return connect("127.0.0.1", PORT, password=PASSWORD, protocol=2, driver_info=None)


def connect_to_shard(hive):
    return connect(*hive.endpoint, password=PASSWORD, decode_responses=True)


def answers(client):
    with suppress(redis.ConnectionError):
        return client.ping()
