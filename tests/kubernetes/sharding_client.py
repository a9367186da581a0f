"""An application that keeps writing new keys to a cluster, with the client that `settings.py` defines.

Usage: `sharding_client.py FOLDER`. The folder has `settings.py`, and the files that it reads.

It answers each line on its input with a line of JSON: the writes, errors and longest write since the last answer, the
number of all acknowledged writes that are missing, and the endpoints of the masters. It ends with its input.
"""

import itertools
import json
import os
import runpy
import secrets
import socket
import sys
import time
from collections import Counter
from contextlib import suppress
from threading import Lock, Thread

from redis.cluster import RedisCluster

# In seconds. The load is low because all of Kubernetes shares this machine.
WRITE_INTERVAL = 0.01


def connect() -> RedisCluster:
    return runpy.run_path("settings.py")["client"]


class Writer(Thread):
    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.client = connect()
        # The lock covers each write, so a report includes a write that hangs.
        self.lock = Lock()
        self.written: list[str] = []
        self.clear()

    def clear(self) -> None:
        self.writes, self.longest, self.errors = 0, 0.0, Counter[str]()

    def run(self) -> None:
        prefix = secrets.token_hex(4)
        for number in itertools.count():
            with self.lock:
                started = time.monotonic()
                try:
                    self.client.set(f"{prefix} {number}", 1)
                    self.written.append(f"{prefix} {number}")
                    self.writes += 1
                # An application also sees errors that are no RedisError.
                except Exception as error:
                    self.errors[f"{type(error).__name__}: {error}"] += 1
                self.longest = max(self.longest, time.monotonic() - started)
            time.sleep(WRITE_INTERVAL)

    def report(self) -> dict[str, object]:
        with self.lock:
            report = {"writes": self.writes, "longest": self.longest, "errors": self.errors}
            written = list(self.written)
            self.clear()
        with connect() as reader:
            pipeline = reader.pipeline()
            for key in written:
                pipeline.get(key)
            masters = [node.name for node in reader.get_primaries()]
            return report | {"lost": pipeline.execute().count(None), "masters": masters}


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
writer = Writer()
writer.start()
Thread(target=keep_dns_cache_filled, args=[writer.client], daemon=True).start()
for _ in sys.stdin:
    print(json.dumps(writer.report()), flush=True)
