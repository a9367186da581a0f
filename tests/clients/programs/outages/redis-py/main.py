"""Runs every role of the outage tests with redis-py. All retries and timeouts come from `settings`."""

import itertools
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from threading import Thread

import settings

NAME = sys.argv[1]
PAUSE = 0.1


def report(role: str, result: object) -> None:
    # One system call keeps the lines of the threads apart.
    os.write(sys.stdout.fileno(), f"{role} {result}\n".encode())


def run_role(role: str, attempt: Callable[[int], int | bytes | None]) -> None:
    for number in itertools.count(1):
        try:
            if (result := attempt(number)) is not None:
                report(role, int(result))
        # The application would see any exception, including those that are bugs of the library.
        except Exception as error:
            report(role, " ".join(f"error {type(error).__name__} {error}".split()))
        time.sleep(PAUSE)


def write(tag: str, number: int) -> int:
    settings.client.rpush(f"{{{tag}}}{NAME}", number)
    return number


def pop(_number: int) -> bytes | None:
    reply = settings.client.blpop(f"{{b}}{NAME}:queue", 1)
    return reply[1] if reply else None


def receive_messages(_number: int) -> None:
    for message in settings.listen("{b}ticks"):
        report("message", int(message["data"]))


def main() -> None:
    roles = {f"write-{tag}": partial(write, tag) for tag in "abd"}
    roles |= {"pop": pop, "message": receive_messages}
    # The settings for a cluster have no cache.
    if hasattr(settings, "connect_with_cache"):
        cached = settings.connect_with_cache()
        roles["cache"] = lambda _number: cached.get("{b}tick")
    threads = [Thread(target=run_role, args=role) for role in roles.items()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


main()
