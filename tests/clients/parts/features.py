"""Every common feature of each library works through a hive whose master does not change."""

import json
import subprocess
import time

import redis

from config import CLIENTS
from testbed import TIMEOUT
from testbed.pods import PATIENT, Hive

SCANNED_KEYS = 2_000
SCRIPTS = {
    "redis-py": "redis_py.py",
    "redis-py-asyncio": "redis_py_asyncio.py",
    "ioredis": "ioredis.mjs",
    "node-redis": "node_redis.mjs",
    "redis-cli": "redis_cli.py",
}
# The limit for all features of one library, in seconds.
SCRIPT_TIMEOUT = 120


def run(checks, config):
    with Hive(*PATIENT) as hive:
        write_scanned_keys(hive)
        # One at a time: several values of 100 MB would overflow the replication buffers, and each
        # script assumes that a blocked client is its own.
        for client in CLIENTS:
            host, port = hive.endpoint
            params = {"host": host, "port": port, "protocol": client.protocol, "keys": SCANNED_KEYS}
            params |= {"prefix": client.key_prefix, "cli": config.cli, "timeout": TIMEOUT}
            command = [*config.command(f"features/{SCRIPTS[client.library]}"), json.dumps(params)]
            hive.wait_until_stable()
            started = time.monotonic()
            run_script(checks, client, command)
            print(f"# {client.name} took {time.monotonic() - started:.1f} s", flush=True)


def write_scanned_keys(hive):
    with redis.Redis(*hive.endpoint, socket_timeout=TIMEOUT).pipeline(transaction=False) as pipeline:
        for number in range(SCANNED_KEYS):
            pipeline.set(f"scanned:{number}", number)
        pipeline.execute()


def run_script(checks, client, command):
    """Turns each line `ok FEATURE` or `FAILED FEATURE: REASON` of the script into a check."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=SCRIPT_TIMEOUT)
        output, code, errors = result.stdout, result.returncode, result.stderr
    except subprocess.TimeoutExpired as expired:
        output, code, errors = (expired.stdout or b"").decode(), None, f"not finished after {SCRIPT_TIMEOUT} s"
    for line in output.splitlines():
        outcome, _, feature = line.partition(" ")
        if outcome == "ok":
            checks.that(f"{client.name}: {feature}", True)
        elif outcome == "FAILED":
            feature, _, reason = feature.partition(": ")
            checks.that(f"{client.name}: {feature}", False, reason)
        elif outcome == "SKIPPED":
            print(f"==== SKIPPED: {checks.part}: {client.name}: {feature}", flush=True)
    checks.that(f"{client.name}: the script ran to its end", code == 0, f"code {code}: {errors[-2000:]}")
