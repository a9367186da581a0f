"""The clients of an incident. They behave alike with every system, and differ only in how they find the master."""

import multiprocessing
import os
import socket
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from threading import Barrier
from typing import Any, Literal, Self

import redis
from redis.crc import key_slot

from testbed import NO_RETRY, TIMEOUT, connect, wait_until
from testbed.pods import PASSWORD, Hive

# All keys begin with this tag, so that in a cluster they belong to shard 0.
TAG = "{b}"
# 128 of these values take one MiB of Redis's memory. They cannot be compressed for a full sync.
VALUE = os.urandom(8000)
VALUES_PER_MIB = 128
# The default of go-redis.
RETRIES = 3
# Longer than the longest back-off of the kubelet in any incident.
PATIENCE = 3 * TIMEOUT
Command = tuple[str | bytes | int, ...]
# After these errors a library looks for the master again.
RETRIED = (redis.ConnectionError, redis.TimeoutError, redis.ReadOnlyError, redis.exceptions.AskError,
           redis.exceptions.ClusterDownError)  # fmt: skip
# A durable hive answers with these where another system breaks the connection, and the manual advises a retry.
RETRIED_REPLIES = ("UNCONFIRMED", "NOREPLICAS")


@dataclass
class Endpoint:
    way: Literal["direct", "cluster", "sentinel"]
    hosts: list[str]
    password: str | None = PASSWORD

    def find_master(self) -> str:
        if self.way == "sentinel":
            sentinels = [(host, Hive.SENTINEL_PORT) for host in self.hosts]
            return redis.Sentinel(sentinels, sentinel_kwargs={"retry": NO_RETRY}).discover_master("mymaster")[0]
        if self.way == "cluster":
            with connect(self.hosts[0], timeout=1, password=self.password) as client:
                for first, last, master, *_ in client.execute_command("CLUSTER", "SLOTS"):
                    if first <= key_slot(TAG.encode()) <= last:
                        return master[0].decode()
        return self.hosts[0]


class Client:
    """One connection, which is opened again after it has failed."""

    def __init__(self, endpoint: Endpoint, timeout: float = PATIENCE) -> None:
        self.endpoint = endpoint
        self.connection = redis.Connection(
            password=endpoint.password, socket_timeout=timeout, socket_connect_timeout=1, retry=NO_RETRY, protocol=2
        )

    def connect(self) -> None:
        if not self.connection.is_connected:
            self.connection.host = self.endpoint.find_master()
            self.connection.connect()

    def can_connect(self) -> bool:
        with suppress(redis.RedisError):
            self.connect()
        return self.connection.is_connected

    def call_once(self, *command: str | bytes | int) -> Any:
        try:
            self.connect()
            self.connection.send_command(*command)
            return self.connection.read_response()
        except RETRIED:
            self.connection.disconnect()
            raise

    def call(self, *command: str | bytes | int, retries: int = RETRIES) -> Any:
        """As in ioredis and Lettuce, a request waits for the next connection, so that every retry reaches a server."""
        for retry in range(retries + 1):
            wait_until("a client connects", self.can_connect, PATIENCE, interval=0.1)
            try:
                return self.call_once(*command)
            except redis.RedisError as error:
                if retry == retries or not (isinstance(error, RETRIED) or str(error).startswith(RETRIED_REPLIES)):
                    raise
            self.connection.disconnect()
            time.sleep(0.1 * 2**retry)


def request(endpoint: Endpoint, command: Command, clients: int = 1, retries: int = RETRIES) -> Counter[str]:
    """All clients send the command at the same moment. Returns how many got `ok`, and how many each error."""
    connected = Barrier(clients)

    def send(client: Client) -> str:
        client.can_connect()
        connected.wait()
        try:
            client.call(*command, retries=retries)
        except redis.RedisError as error:
            return f"{type(error).__name__}: {error}"
        return "ok"

    with ThreadPoolExecutor(clients) as executor:
        return Counter(executor.map(send, [Client(endpoint) for _ in range(clients)]))


def repeat(endpoint: Endpoint, command: Command, times: int, per_second: float) -> None:
    client, start = Client(endpoint), time.monotonic()
    for number in range(times):
        time.sleep(max(0, start + number / per_second - time.monotonic()))
        with suppress(redis.RedisError):
            client.call(*command)


def leak_connections(endpoint: Endpoint, source: str) -> None:
    """Opens connections for ever, and takes each one that another client has freed."""
    master, leaked = socket.gethostbyname(endpoint.find_master()), []
    while True:
        with suppress(OSError):
            connection = socket.create_connection((master, 6379), 5, (source, 0))
            connection.sendall(f"AUTH {endpoint.password}\r\n".encode())
            if connection.recv(100).startswith(b"+"):
                leaked.append(connection)
                continue
        time.sleep(0.05)


class Load:
    """Runs a function during a `with` block. It gets its own process, so that it does not delay writer and probes."""

    def __init__(self, function: Callable[..., object], *arguments: object, **options: object) -> None:
        self.pool = multiprocessing.get_context("spawn").Pool(1)
        self.task = self.pool.apply_async(function, arguments, options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.pool.terminate()

    def result(self) -> Any:
        wait_until("the clients are done", self.task.ready, 2 * PATIENCE)
        return self.task.get()
