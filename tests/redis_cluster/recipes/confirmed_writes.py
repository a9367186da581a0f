"""Writes with `set_confirmed` of the manual, and prints "REPLICAS KEY" for each confirmed write.

Usage: confirmed_writes.py RECIPE HOST TAG REPLICAS

RECIPE is the code of the manual. There is one writer for each number of replicas up to REPLICAS; that for 0 sends a
plain SET. All keys have the hash tag TAG.
"""

import itertools
import os
import sys
import threading
import time
from contextlib import suppress
from typing import Any

from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError

recipe, host, tag, all_replicas = sys.argv[1:]
manual: dict[str, Any] = {}
exec(recipe, manual)


def write(replicas: int) -> None:
    client = RedisCluster(host, 6379, dynamic_startup_nodes=False, socket_timeout=2)
    for number in itertools.count():
        key = f"{{{tag}}}{replicas}-{number}"
        with suppress(RedisError, RedisClusterException):
            if manual["set_confirmed"](client, key, "1", replicas) if replicas else client.set(key, "1"):
                # One system call, so that the lines of the threads do not mix.
                os.write(sys.stdout.fileno(), f"{replicas} {key}\n".encode())
        time.sleep(0.02)


for count in range(int(all_replicas) + 1):
    threading.Thread(target=write, args=(count,)).start()
