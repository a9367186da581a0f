"""An application that keeps writing new keys, and reports over HTTP. It ends with its input.

Usage: `app.py FOLDER THREADS INTERVAL`. In that folder, `settings.py` defines `client`.
"""

import os
import runpy
import secrets
import socket
import sys
import time
from contextlib import suppress
from threading import Thread

from redis import Redis, RedisCluster, RedisError

from testbed.writer import Writer, count_missing, serve, setting


def connect() -> Redis | RedisCluster:
    return runpy.run_path("settings.py")["client"]


def count_lost() -> int:
    # After an outage, the Service needs a moment to lead to the new pods.
    for _ in range(30):
        with suppress(RedisError), connect() as reader:
            return count_missing(reader, list(writer.keys))
        time.sleep(1)
    return count_missing(connect(), list(writer.keys))


def keep_dns_cache_filled(client: RedisCluster) -> None:
    """Other applications connect at any time. Without them, DNS would have no old address of a replaced pod."""
    hosts: set[str] = set()
    while True:
        hosts |= {node.host for node in client.get_nodes()}
        for host in hosts:
            with suppress(socket.gaierror):
                socket.getaddrinfo(host, None)
        time.sleep(1)


os.chdir(sys.argv[1])
clients = [connect() for _ in range(int(sys.argv[2]))]
with Writer(secrets.token_hex(4), *map(setting, clients), interval=float(sys.argv[3])) as writer:
    functions = {"report": writer.report, "lost": count_lost, "wait": writer.wait_for_writes}
    if isinstance(clients[0], RedisCluster):
        functions["masters"] = lambda: [node.name for node in connect().get_primaries()]
        Thread(target=keep_dns_cache_filled, args=clients[:1], daemon=True).start()
    writer.wait_for_writes()
    Thread(target=serve, kwargs=functions, daemon=True).start()
    sys.stdin.read()
