"""An application that keeps writing new keys through a Service, and reports over HTTP.

Usage: `app.py HOST`, with the password in the variable REDIS_PASSWORD.

`GET /report` returns the number of writes, the errors by their text, and the longest time without
an acknowledged write and its end, all since the last report. `GET /check` returns how many of all
acknowledged writes are missing.
"""

import json
import os
import sys
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock, Thread

from redis import Redis
from redis.backoff import ConstantBackoff, NoBackoff
from redis.exceptions import RedisError
from redis.retry import Retry

# In seconds. The load is low because the whole cluster shares this machine.
WRITE_INTERVAL = 0.04
WRITERS = 2
# The number of keys in one EXISTS.
BATCH_SIZE = 1000


def connect() -> Redis:
    """A client with the connect timeout that docs/connect/clients.md advises. It retries no request,
    so that every error is counted.
    """
    return Redis(
        host=sys.argv[1],
        password=os.environ["REDIS_PASSWORD"],
        socket_connect_timeout=0.5,
        socket_timeout=1,
        retry=Retry(NoBackoff(), 0),
    )


class Writer(Thread):
    """Writes the keys NODE:WRITER:0, NODE:WRITER:1 and so on."""

    def __init__(self, number: int) -> None:
        super().__init__(daemon=True)
        self.prefix = f"{os.environ['NODE']}:{number}:{time.time():.0f}:"
        self.lock = Lock()
        self.next = 0
        self.unacknowledged: set[int] = set()
        self.last_ack_at = time.monotonic()
        self.clear()

    def clear(self) -> None:
        self.writes, self.errors = 0, Counter[str]()
        # Its length, and its end as Unix time.
        self.gap = (0.0, 0.0)

    def run(self) -> None:
        client = connect()
        while True:
            error = None
            try:
                client.set(f"{self.prefix}{self.next}", "")
            except RedisError as raised:
                error = f"{type(raised).__name__}: {raised}"
            with self.lock:
                now = time.monotonic()
                self.gap = max(self.gap, (now - self.last_ack_at, time.time()))
                if error is None:
                    self.last_ack_at = now
                    self.writes += 1
                else:
                    self.unacknowledged.add(self.next)
                    self.errors[error] += 1
                self.next += 1
            time.sleep(WRITE_INTERVAL)

    def report(self) -> tuple[int, tuple[float, float], Counter[str]]:
        with self.lock:
            found = self.writes, max(self.gap, (time.monotonic() - self.last_ack_at, time.time())), self.errors
            self.clear()
        return found

    def missing(self) -> int:
        with self.lock:
            numbers = [number for number in range(self.next) if number not in self.unacknowledged]
        client, missing = connect(), 0
        # After an outage, the Service needs a moment to lead to the new pods.
        client.set_retry(Retry(ConstantBackoff(1), 30))
        for start in range(0, len(numbers), BATCH_SIZE):
            batch = [f"{self.prefix}{number}" for number in numbers[start : start + BATCH_SIZE]]
            missing += len(batch) - client.exists(*batch)
        return missing


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/check":
            response: dict[str, object] = {"missing": sum(writer.missing() for writer in writers)}
        else:
            reports = [writer.report() for writer in writers]
            errors = sum((errors for _, _, errors in reports), Counter[str]())
            response = {
                "writes": sum(writes for writes, _, _ in reports),
                "gap": max(length for _, (length, _), _ in reports),
                "gap_end": max(end for _, (_, end), _ in reports),
                "errors": errors,
            }
        body = json.dumps(response).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Turns off the log line for each request."""


writers = [Writer(number) for number in range(WRITERS)]
for writer in writers:
    writer.start()
ThreadingHTTPServer(("", 8080), Handler).serve_forever()
