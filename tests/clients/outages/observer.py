"""Runs applications through an event, and judges what they have seen by the promises of the manual."""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from outages.application import Application, Gap, Outcome, longest_gap
from outages.feeder import Feeder
from outages.variants import Variant
from testbed import try_wait

PLANNED_EVENTS = ("switchover", "rollout")
EVENTS = (*PLANNED_EVENTS, "killed-master", "frozen-master", "dead-machine")
# The promises, in seconds.
MAX_PLANNED_GAP = 3
MAX_RECOVERY = 10
WAIT_FOR_FROZEN_REDIS = {("spring-boot", "message"), ("go-redis", "message"), ("rueidis", "pop")}
# A client may stop only when it next uses a connection, so it has to work this long after an event too.
SETTLING_TIME = 3
# A client that is stuck for this long after the servers have recovered is not watched any further.
OBSERVATION_TIME = 15
# Where speed is not judged, a client gets this long. One that only waits for the kernel needs about 15 minutes.
UNTIMED_RECOVERY = 90
# Java needs seconds of CPU time to start, and the servers must not starve meanwhile.
CONCURRENT_STARTS = 3
START_TIMEOUT = 180
# The manual's timeouts are so short that a library can fail to start on a busy machine. Kubernetes would restart it.
MAX_STARTS = 3


@dataclass
class Result:
    variant: Variant
    event: str
    # How long the servers took no writes, in seconds.
    outage: float
    outcome: Outcome

    def limit(self, role: str) -> float:
        if self.event in PLANNED_EVENTS:
            return MAX_PLANNED_GAP if role == "write" else MAX_RECOVERY
        # A hive's failover is included, unless it has to wait for --redis-timeout.
        is_slow = self.variant.is_cluster or self.event == "frozen-master"
        return MAX_RECOVERY + (self.outage if is_slow else 0)

    def slow_roles(self) -> list[str]:
        return [role for role, gap in self.outcome.gaps.items() if gap > Gap(False, self.limit(role))]

    def is_promised(self, role: str) -> bool:
        """Whether docs/reference/client-outages.md says that this role recovers in time."""
        library, way, settings = self.variant.library, self.variant.way, self.variant.settings
        if settings == "defaults":
            is_java_or_go = self.variant.language in ("java", "go")
            return is_java_or_go and (way, self.event, role) == ("pod-services", "rollout", "write")
        # The kernel of a frozen Redis keeps its connections alive, and a cluster has no proxy that would close them.
        if self.variant.is_cluster and self.event == "frozen-master":
            return (library, role) not in WAIT_FOR_FROZEN_REDIS
        # node-redis holds all commands while it rebuilds its clients, so it only has to recover at all.
        return (library, way) != ("node-redis", "sentinel") or self.outcome.gaps[role].is_open

    def broken_promises(self) -> list[str]:
        broken = [f"{role} is too slow" for role in self.slow_roles() if self.is_promised(role)]
        # After a crash, asynchronous replication may lose the last writes.
        return [*broken, "writes are lost"] if self.event in PLANNED_EVENTS and self.outcome.lost else broken


class Observer:
    """`launcher` precedes the command of each application."""

    def __init__(self, variants: list[Variant], feeder: Feeder, launcher: list[str], is_timed: bool = True) -> None:
        self.variants, self.feeder, self.launcher, self.is_timed = variants, feeder, launcher, is_timed
        self.applications: dict[Variant, Application] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_applications()

    def start_applications(self) -> None:
        """Starts the applications that do not run, and waits until all their roles work."""
        starts = Counter[Variant]()
        while missing := [variant for variant in self.variants if variant not in self.applications]:
            group = [Application(variant, self.launcher) for variant in missing[:CONCURRENT_STARTS]]
            self.applications |= {each.variant: each for each in group}
            self.feeder.queues = [f"{{b}}{each.name}:queue" for each in self.applications.values()]
            started = time.monotonic()
            for each in group:
                try_wait(lambda: each.process.poll() is not None or not each.stalled_roles(started), START_TIMEOUT)
                if stalled := each.stalled_roles(started):
                    print(f"# {stalled} of {each.variant} do not start: see {each.log.name}", flush=True)
                    self.stop_applications([each.variant])
                    starts[each.variant] += 1
                    if starts[each.variant] == MAX_STARTS:
                        raise RuntimeError(f"{each.variant} has failed to start {MAX_STARTS} times")

    def stop_applications(self, variants: list[Variant] | None = None) -> None:
        for variant in list(self.applications) if variants is None else variants:
            self.applications.pop(variant).stop()

    def stalled_variants(self, since: float) -> list[Variant]:
        return [variant for variant, each in self.applications.items() if each.stalled_roles(since)]

    def replace_stalled_applications(self) -> None:
        """An application that has not recovered from one event would spoil the figures of the next."""
        now = time.monotonic()
        try_wait(lambda: not self.stalled_variants(now), SETTLING_TIME)
        self.stop_applications(self.stalled_variants(now))
        self.start_applications()

    def observe(self, event: str, cause: Callable[[], object]) -> list[Result]:
        """Calls `cause`, and waits until the servers and then the applications have recovered."""
        start = time.monotonic()
        print(f"# {event} begins at {time.strftime('%X')}", flush=True)
        cause()
        self.feeder.wait_for_writes()
        settled = time.monotonic() + SETTLING_TIME
        if self.is_timed:
            try_wait(lambda: not self.stalled_variants(max(settled, time.monotonic() - 1)), OBSERVATION_TIME)
            settled = max(settled, time.monotonic() - SETTLING_TIME)
        else:
            try_wait(lambda: not self.stalled_variants(settled + 1), UNTIMED_RECOVERY)
        times = (start, settled, time.monotonic())
        outage = longest_gap(self.feeder.times, *times).seconds
        print(f"# {event}: the servers took no writes for {outage:.1f} s", flush=True)
        results = []
        for variant in self.variants:
            outcome = self.applications[variant].outcome(*times, self.feeder)
            print(f"# {event}: {variant}: {outcome}", flush=True)
            results.append(Result(variant, event, outage, outcome))
        return results
