"""A running program of `programs/outages`, and what it has seen during an event.

The program gets a NAME as its argument, and runs these roles side by side. Each role prints `ROLE NUMBER` or
`ROLE error TEXT` after an attempt, and pauses for 100 ms. It has no retries or timeouts beyond its settings.

write-a, write-b, write-d  append the number of the attempt to the list {a}NAME, {b}NAME or {d}NAME
write-session              counts HTTP requests in a session of Spring, and uses Spring's cache in each
pop                        waits in BLPOP for an element of {b}NAME:queue
message                    is subscribed to the channel {b}ticks
cache                      reads the key {b}tick through the library's client-side cache

`Feeder` sends a rising number to the last three, so every role makes progress when it prints a higher number.
"""

import itertools
import os
import signal
import subprocess
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass

from outages.feeder import TAGS, Feeder
from outages.variants import WAYS, Variant

# These libraries have a client-side cache, but not in this way. Jedis and redis-py refuse the Valkey of the cluster.
WITHOUT_CACHE = {"hive": (), "sentinel": ("go-redis",), "cluster": ("spring-boot", "jedis", "redis-py")}
starts = itertools.count()


def roles_of(variant: Variant) -> list[str]:
    roles = [*(f"write-{tag}" for tag in TAGS), "pop", "message"]
    if variant.library == "spring-boot":
        roles.append("write-session")
    lacks_cache = variant.library in ("ioredis", "phpredis", *WITHOUT_CACHE[WAYS[variant.way]])
    is_advised_against = (variant.library, variant.settings) == ("redisson", "manual")
    return roles if lacks_cache or is_advised_against else [*roles, "cache"]


@dataclass(frozen=True, order=True)
class Gap:
    """The longest time without progress."""

    # Whether it still lasted when the observation ended.
    is_open: bool
    seconds: float

    def __str__(self) -> str:
        return f"{self.seconds:.0f}+ s" if self.is_open else f"{self.seconds:.1f} s"


def longest_gap(times: list[float], start: float, settled: float, end: float) -> Gap:
    """The gap is open if there was no progress between `settled` and `end`."""
    times = [start, *(each for each in times if start < each < end), end]
    return Gap(times[-2] < settled, max(later - earlier for earlier, later in itertools.pairwise(times)))


@dataclass
class Outcome:
    # By role. `write` stands for the slowest of the writers.
    gaps: dict[str, Gap]
    write_errors: Counter
    lost: int
    # The lost writes that were acknowledged after the servers had recovered.
    lost_afterwards: int
    repeated: int

    def __str__(self) -> str:
        gaps = ", ".join(f"{role} {gap}" for role, gap in self.gaps.items())
        errors = "".join(f" ({text[:120]})" for text, _ in self.write_errors.most_common(1))
        return f"{gaps}; {self.lost} lost, {self.repeated} repeated, {self.write_errors.total()} errors{errors}"


class Application:
    def __init__(self, variant: Variant, launcher: list[str]) -> None:
        self.variant = variant
        self.name = f"{variant}-{next(starts)}"
        # For each role, the time and the number of each progress.
        self.progress = {role: [(0.0, -1)] for role in roles_of(variant)}
        self.errors: dict[str, list[tuple[float, str]]] = defaultdict(list)
        self.log = (variant.folder / f"{self.name}.log").open("a", buffering=1)
        self.process = subprocess.Popen(
            [*launcher, *variant.command(), self.name],
            cwd=variant.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=self.log,
            text=True,
            errors="replace",
            process_group=0,
        )
        threading.Thread(target=self.read_output, daemon=True).start()

    def stop(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def read_output(self) -> None:
        for line in self.process.stdout or ():
            role, _, result = line.strip().partition(" ")
            if role not in self.progress or not result.isdigit():
                self.log.write(f"{time.strftime('%X')} {line}")
                self.errors[role].append((time.monotonic(), result.removeprefix("error ")))
            elif int(result) > self.progress[role][-1][1]:
                self.progress[role].append((time.monotonic(), int(result)))

    def stalled_roles(self, since: float) -> list[str]:
        return [role for role, progress in self.progress.items() if progress[-1][0] < since]

    def outcome(self, start: float, settled: float, end: float, feeder: Feeder) -> Outcome:
        gaps = {role: longest_gap([at for at, _ in each], start, settled, end) for role, each in self.progress.items()}
        writers = [role for role in gaps if role.startswith("write")]
        slowest = max(gaps.pop(role) for role in writers)
        errors = Counter(text for role in writers for at, text in self.errors[role] if start < at < end)
        copies = []
        for tag in TAGS:
            stored = Counter(feeder.read_list(tag, self.name))
            copies += [(at, stored[number]) for at, number in self.progress[f"write-{tag}"] if start < at < end]
        lost, repeated = [at for at, count in copies if count == 0], sum(count > 1 for _, count in copies)
        return Outcome({"write": slowest, **gaps}, errors, len(lost), sum(at > settled for at in lost), repeated)
