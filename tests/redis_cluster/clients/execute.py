"""The commands of redis-py: see `run`."""

import os
import runpy
import sys
from queue import LifoQueue
from threading import Thread

from redis import RedisError
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException

# The commands that run at the same time, as in a web server.
THREADS = 4


def execute(client: RedisCluster, command: str, key: str) -> None:
    try:
        reply = client.set(key, 1) if command == "set" else client.exists(key)
        result = "ok" if reply else "is lost"
    except (RedisError, RedisClusterException) as error:
        result = f"{type(error).__name__} {error}"
    # One system call keeps the lines of the threads apart.
    os.write(sys.stdout.fileno(), f"{key} {result}\n".encode())


def main() -> None:
    client = runpy.run_path(sys.argv[1])["client"]
    print("start ok", flush=True)
    # The newest command goes first, so that the backlog of an outage does not hide its end.
    lines: LifoQueue[str] = LifoQueue()

    def work() -> None:
        while True:
            execute(client, *lines.get().split())

    for _ in range(THREADS):
        Thread(target=work, daemon=True).start()
    for line in sys.stdin:
        lines.put(line)


main()
