"""Gives the readers of the applications something to read, and notes when the servers take writes."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Self

import redis

from testbed import connect, wait_until

# In a cluster of three shards, these hash tags belong to the shards 0, 1 and 2.
TAGS = "bda"
INTERVAL = 0.25
Address = tuple[str, int]


class Feeder:
    """Tries every pod in turn, so it finds a new master sooner than any library.

    `addresses` returns the host and the port of each pod that works.
    """

    def __init__(self, addresses: Callable[[], list[Address]], password: str) -> None:
        self.addresses = addresses
        self.options: dict = {"password": password, "protocol": 2}
        self.clients: dict[Address, redis.Redis] = {}
        self.last_address: dict[str, Address] = {}
        self.queues: list[str] = []
        # When all shards have taken a write.
        self.times = [0.0]
        self.stopping = threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self.feed, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()

    def feed(self) -> None:
        for tick in itertools.takewhile(lambda _: not self.stopping.wait(INTERVAL), itertools.count()):
            for_readers = [("PUBLISH", "{b}ticks", tick), *(("RPUSH", queue, tick) for queue in self.queues)]
            writes = [self.execute(tag, ("SET", f"{{{tag}}}tick", tick)) for tag in TAGS]
            if all(writes) and self.execute("b", *for_readers):
                self.times.append(time.monotonic())

    def execute(self, tag: str, *commands: tuple) -> list | None:
        """Returns the replies, or None if no pod serves this hash tag."""
        for address in sorted(self.addresses(), key=lambda each: each != self.last_address.get(tag)):
            if address not in self.clients:
                self.clients[address] = connect(*address, 1, socket_connect_timeout=0.2, **self.options)
            pipeline = self.clients[address].pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command)
            with suppress(redis.RedisError):
                replies = pipeline.execute()
                self.last_address[tag] = address
                return replies
        return None

    def read_list(self, tag: str, name: str) -> Iterator[int]:
        replies = wait_until("a list can be read", lambda: self.execute(tag, ("LRANGE", f"{{{tag}}}{name}", 0, -1)))
        return map(int, replies[0])

    def wait_for_writes(self) -> None:
        # The first of them may have begun before this call.
        wanted = len(self.times) + 2
        wait_until("the servers take writes", lambda: len(self.times) >= wanted)
