"""Clients that find the master through the Sentinel port follow it through every change."""

import subprocess
from contextlib import ExitStack

from config import Client
from parts.load import stalled_programs
from process import Program
from testbed import TIMEOUT, try_wait
from testbed.pods import PATIENT, Hive

PORT = Hive.SENTINEL_PORT
MASTER_NAME = "mymaster"
CLIENTS = [
    Client("redis-py", "redis-py", 3),
    Client("redis-py RESP2", "redis-py", 2),
    Client("redis-py asyncio", "redis-py-asyncio", 3),
    Client("ioredis", "ioredis", 3),
    Client("ioredis failoverDetector", "ioredis-detector", 3),
    Client("node-redis", "node-redis", 3),
]


def run(checks, config):
    for announce in ("master", "proxy"):
        with Hive(*PATIENT, f"--sentinel-port={PORT}", f"--sentinel-announce={announce}") as hive, ExitStack() as stack:
            programs = [stack.enter_context(start_program(config, hive, client)) for client in CLIENTS]
            for program in programs:
                program.next_answer()
            check_announced_master(checks, config, hive, announce)
            hive.switchover()
            check_progress(checks, programs, f"--sentinel-announce {announce}: continues after a switchover")
            hive.remove_master()
            check_announced_master(checks, config, hive, announce)
            check_progress(checks, programs, f"--sentinel-announce {announce}: continues after a failover")
            for program in programs:
                has_read = try_wait(lambda: program.request("progress")["reads"] > 0)
                description = f"{program.name}, --sentinel-announce {announce}: reads from replicas"
                checks.that(description, has_read, program.request("stop"))


def start_program(config, hive, client):
    params = {
        "client": client.library,
        "protocol": client.protocol,
        "sentinels": [[pod.ip, PORT] for pod in hive.pods],
        "name": MASTER_NAME,
        "key": f"sentinel:{client.name}",
    }
    return Program(client.name, config.command(f"sentinel/client.{client.extension}"), params)


def check_progress(checks, programs, description):
    stalled = stalled_programs(programs)
    for program in programs:
        checks.that(f"{program.name}, {description}", program.name not in stalled, "no progress")


def check_announced_master(checks, config, hive, announce):
    """Each working pod must name the master to redis-cli."""
    master = hive.wait_until_stable()
    expected = [master.ip, "6379" if announce == "master" else str(Hive.WRITE_PORT)]
    for pod in hive.working_pods():
        matches = try_wait(lambda: announced_master(config, pod.ip) == expected)
        description = f"redis-cli, --sentinel-announce {announce}: {pod.ip} names the master"
        checks.that(description, matches, f"{announced_master(config, pod.ip)}, not {expected}")


def announced_master(config, host):
    command = [config.cli, "-h", host, "-p", str(PORT), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stdout.split()
