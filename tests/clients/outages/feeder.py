"""Gives the readers of the applications something to read, and notes when the servers take writes."""

import itertools
import threading
import time
from contextlib import suppress

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from checks import wait_until
from outages.application import TAGS

INTERVAL = 0.25


class Feeder:
    """Tries every pod in turn, so it finds a new master sooner than any library.

    `addresses` returns the host and the port of each pod that works.
    """

    def __init__(self, addresses, password):
        self.addresses = addresses
        self.options = {"password": password, "socket_timeout": 1, "retry": Retry(NoBackoff(), 0), "protocol": 2}
        self.clients = {}
        self.last_address = {}
        self.queues = []
        # When all shards have taken a write.
        self.times = [0]
        self.stopping = threading.Event()

    def __enter__(self):
        threading.Thread(target=self.feed, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.stopping.set()

    def feed(self):
        for tick in itertools.takewhile(lambda _: not self.stopping.wait(INTERVAL), itertools.count()):
            for_readers = [("PUBLISH", "{b}ticks", tick), *(("RPUSH", queue, tick) for queue in self.queues)]
            writes = [self.execute(tag, ("SET", f"{{{tag}}}tick", tick)) for tag in TAGS]
            if all(writes) and self.execute("b", *for_readers):
                self.times.append(time.monotonic())

    def execute(self, tag, *commands):
        """Returns the replies, or None if no pod serves this hash tag."""
        for address in sorted(self.addresses(), key=lambda each: each != self.last_address.get(tag)):
            if address not in self.clients:
                self.clients[address] = redis.Redis(*address, socket_connect_timeout=0.2, **self.options)
            pipeline = self.clients[address].pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command)
            with suppress(redis.RedisError):
                replies = pipeline.execute()
                self.last_address[tag] = address
                return replies
        return None

    def read_list(self, tag, name):
        replies = wait_until("a list can be read", lambda: self.execute(tag, ("LRANGE", f"{{{tag}}}{name}", 0, -1)))
        return map(int, replies[0])

    def wait_for_writes(self):
        # The first of them may have begun before this call.
        wanted = len(self.times) + 2
        wait_until("the servers take writes", lambda: len(self.times) >= wanted)
