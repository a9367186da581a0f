"""What all tests and benches in Python share: waiting, a network, pods, and a writer that remembers acknowledgements.

A program that uses the network or the pods must be started by `tests/testbed/run`.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

ROOT = Path(__file__).resolve().parents[2]
# The limit in seconds for anything that should take a few. It is this long so that the result
# does not depend on who gets the CPU.
TIMEOUT = 60
NO_RETRY = Retry(NoBackoff(), 0)
T = TypeVar("T")


def try_wait(condition: Callable[[], T | None], timeout: float = TIMEOUT, interval: float = 0.05) -> T | None:
    """Polls `condition` and returns its first true value, or None after `timeout`."""
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        if time.monotonic() > deadline:
            return None
        time.sleep(interval)
    return value


def wait_until(
    description: str, condition: Callable[[], T | None], timeout: float = TIMEOUT, interval: float = 0.05
) -> T:
    if (value := try_wait(condition, timeout, interval)) is None:
        raise TimeoutError(f"not within {timeout} s: {description}")
    return value


def connect(host: str, port: int = 6379, timeout: float = TIMEOUT, **options: Any) -> Redis:
    """A client that repeats no request, because a retry would hide an error."""
    return Redis(host, port, socket_timeout=timeout, retry=NO_RETRY, **options)
