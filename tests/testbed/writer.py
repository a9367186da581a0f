"""Keeps writing new keys, and remembers which of them were acknowledged."""

import itertools
import json
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Lock, Thread
from typing import Any, Self, TypedDict

from redis import Redis, RedisCluster

from testbed import TIMEOUT, wait_until

HTTP_PORT = 8080
# A refused connection fails at once, so a thread waits at least this many seconds after an error.
ERROR_DELAY = 0.01
Write = Callable[[str], object]


class Report(TypedDict):
    writes: int
    # How often each `TYPE: TEXT` was raised.
    errors: dict[str, int]
    # The longest time in seconds in which a thread got no acknowledgement, even if that time still lasts.
    gap: float
    # The Unix time by which the longest gap of every thread had ended.
    gap_end: float


class Writer:
    """During a `with` block, calls each of `writes` in a thread of its own, with keys that begin with `prefix`.

    Each key is tried only once, so that it is known whether its write was acknowledged. If the call returns
    False, the write has succeeded but may be lost, and its key is not remembered.
    """

    def __init__(self, prefix: str, *writes: Write, interval: float = 0.01) -> None:
        self.prefix, self.interval = prefix, interval
        self.keys: list[str] = []
        self.lock, self.stopping = Lock(), Event()
        self.threads = [Thread(target=self.run, args=each, daemon=True) for each in enumerate(writes)]
        self.last_writes = [time.monotonic()] * len(writes)
        self.clear()

    def start(self) -> Self:
        for thread in self.threads:
            thread.start()
        return self

    __enter__ = start

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> list[str]:
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        return self.keys

    def clear(self) -> None:
        self.writes, self.errors, self.gaps = 0, Counter[str](), [(0.0, 0.0)] * len(self.threads)

    def longest_gap(self, index: int) -> tuple[float, float]:
        return max(self.gaps[index], (time.monotonic() - self.last_writes[index], time.time()))

    def run(self, index: int, write: Write) -> None:
        for number in itertools.takewhile(lambda _: not self.stopping.is_set(), itertools.count()):
            key = f"{self.prefix}:{index}:{number}"
            try:
                is_safe = write(key) is not False
            # An application also sees errors that are no RedisError.
            except Exception as error:
                with self.lock:
                    self.errors[f"{type(error).__name__}: {error}"] += 1
                time.sleep(max(self.interval, ERROR_DELAY))
                continue
            with self.lock:
                self.gaps[index], self.last_writes[index] = self.longest_gap(index), time.monotonic()
                self.writes += 1
                if is_safe:
                    self.keys.append(key)
            time.sleep(self.interval)

    def wait_for_writes(self, count: int = 2, timeout: float = TIMEOUT) -> None:
        """Waits for new writes of every thread. The first of them may have been sent before this call."""
        for _ in range(count):
            now = time.monotonic()
            wait_until(f"{self.prefix} is written", lambda: min(self.last_writes) > now, timeout, self.interval)

    def report(self) -> Report:
        """What has happened since the last report."""
        with self.lock:
            lengths, ends = zip(*map(self.longest_gap, range(len(self.threads))))
            report = Report(writes=self.writes, errors=self.errors, gap=max(lengths), gap_end=max(ends))
            self.clear()
        return report


def setting(client: Redis | RedisCluster) -> Write:
    return lambda key: client.set(key, 1)


def in_turn(writes: list[Write]) -> Write:
    """Continues with the next of `writes` after each error, like a client that reconnects through a Service."""

    def write(key: str) -> object:
        try:
            return writes[0](key)
        except Exception:
            writes.append(writes.pop(0))
            raise

    return write


def count_missing(client: Redis | RedisCluster, keys: list[str]) -> int:
    missing = 0
    for start in range(0, len(keys), 1000):
        pipeline = client.pipeline(transaction=False)
        for key in keys[start : start + 1000]:
            pipeline.get(key)
        missing += pipeline.execute().count(None)
    return missing


def serve(**functions: Callable[[], object]) -> None:
    """Lets a test `ask` a writer on another host: `GET /NAME` returns the result of that function as JSON."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = json.dumps(functions[self.path[1:]]()).encode()
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(body)

    ThreadingHTTPServer(("", HTTP_PORT), Handler).serve_forever()


def ask(host: str, name: str) -> Any:
    """Returns None while the writer does not listen."""
    try:
        with urllib.request.urlopen(f"http://{host}:{HTTP_PORT}/{name}", timeout=TIMEOUT) as response:
            return json.load(response)
    except urllib.error.URLError:
        return None
