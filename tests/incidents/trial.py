"""One incident on one system: fills it, keeps a small writer beside the incident, watches `status`, and judges."""

import json
import re
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from threading import Event, Thread
from typing import Any

from redis import RedisError

from incidents.application import PATIENCE, TAG, VALUE, VALUES_PER_MIB, Client, Endpoint, Load
from testbed import TIMEOUT, connect, try_wait, wait_until
from testbed.pods import Pod
from testbed.release import CONTAINERS, ClusterRelease, HiveRelease, Release
from testbed.writer import Writer

DURABLE = ("kind=StatefulSet", "mode=durable")
# The chart values of each system.
SYSTEMS = {
    "available": (),
    "available-shared": ("hive.settings.pool-mode=shared",),
    "durable": DURABLE,
    "durable-shared": (*DURABLE, "hive.settings.pool-mode=shared"),
    "persistent": ("kind=StatefulSet", "mode=persistent"),
    "cluster": (),
}
# Each of these problems sends an operator to one cause, so `status` must not report it in another incident.
CAUSES = {
    "client-memory", "memory-full", "redis-restarts", "redis-full", "redis-busy", "masters-hang", "masters-die",
    "sync-buffer-limit", "copy-ends", "disk-slow",
}  # fmt: skip
# No sidecar may still report a healthy system when the writer has failed for this many seconds.
UNEXPLAINED_OUTAGE = 15
WRITER_TIMEOUT = 5
# Polling would miss a master that dies at once, so failovers are counted in the logs of Redis and Valkey.
PROMOTION = re.compile(r"(MASTER|PRIMARY) MODE enabled|Failover election won|Taking over the (master|primary)")


@dataclass
class Incident:
    happen: Callable[["Trial"], None]
    systems: list[str]
    # The problems among CAUSES that are true.
    causes: list[str]
    mebibytes: int = 200
    values: tuple[str, ...] = ()
    kills_redis: bool = False
    max_failovers: float = 0
    # The systems that promise nothing about their data in this incident.
    may_erase: tuple[str, ...] = ()
    # Redis computes for seconds, and would count as dead if it had to share the CPU with another trial.
    runs_alone: bool = False


@dataclass
class Outcome:
    # Seconds: the longest wait of the writer, the sum of its waits above a second, and its wait after the load.
    outage: float = 0
    total_outage: float = 0
    recovery: float = 0
    deaths: int = 0
    failovers: int = 0
    lost_writes: int = 0
    is_erased: bool = False
    peak_mebibytes: dict[str, int] = field(default_factory=lambda: dict.fromkeys(CONTAINERS, 0))
    # Whether all of the above was measured.
    is_complete: bool = False
    failures: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        if not self.is_complete:
            return "not finished"
        return (
            f"outage {self.outage:.1f} s (in all {self.total_outage:.1f} s), recovery {self.recovery:.1f} s, "
            f"{self.deaths} deaths, {self.failovers} failovers, {self.lost_writes} writes lost, "
            f"data {'ERASED' if self.is_erased else 'kept'}, peak MiB {self.peak_mebibytes}"
        )


class Trial:
    def __init__(self, incident: Incident, system: str) -> None:
        self.incident, self.system, self.outcome = incident, system, Outcome()
        self.is_cluster, self.is_durable = system == "cluster", system.startswith(("durable", "persistent"))
        self.keys = [f"{TAG}data:{number}" for number in range(incident.mebibytes * VALUES_PER_MIB)]
        # The latest entry of `diagnosis` for each code that any sidecar has reported.
        self.reported: dict[str, dict] = {}
        # Clients that stay connected, and read nothing.
        self.stalled: list[Client] = []
        self.has_ended = Event()
        self.release = self.install()

    def install(self) -> Release:
        release = ClusterRelease() if self.is_cluster else HiveRelease()
        return release.install(*SYSTEMS[self.system], *self.incident.values)

    def endpoint(self) -> Endpoint:
        name = self.release.name
        return Endpoint("cluster", [name]) if self.is_cluster else Endpoint("direct", [f"{name}-write"])

    def call(self, *command: str | bytes | int) -> Any:
        return Client(self.endpoint()).call(*command)

    def load(self, function: Callable[..., object], *arguments: object, **options: object) -> Load:
        self.release.log(f"load: {function.__name__}")
        return Load(function, self.endpoint(), *arguments, **options)

    def endure(self, function: Callable[..., object], *arguments: object, **options: object) -> Any:
        """Runs a load to its end, and waits until writes work again."""
        with self.load(function, *arguments, **options) as load:
            self.release.log(f"the load has ended: {(result := load.result())}")
        self.wait_for_writes()
        return result

    def wait_for_writes(self, timeout: float = PATIENCE) -> None:
        start = time.monotonic()
        self.writer.wait_for_writes(timeout=timeout)
        self.outcome.recovery = max(self.outcome.recovery, time.monotonic() - start)

    def copies(self) -> list[Pod]:
        return self.release.pods[:2] if self.is_cluster else self.release.pods

    def replica(self) -> Pod:
        master = self.release.master()
        return next(pod for pod in self.copies() if pod is not master)

    def info(self, pod: Pod) -> dict:
        with suppress(RedisError), connect(pod.ip, password=self.endpoint().password) as client:
            return client.info()
        return {}

    def count_confirming_replicas(self) -> int:
        client = Client(self.endpoint(), WRITER_TIMEOUT)
        with suppress(RedisError):
            client.call_once("SET", f"{TAG}marker", 1)
            return client.call_once("WAIT", len(self.copies()) - 1, 1000)
        return 0

    def wait_for_replicas(self) -> None:
        replicas = len(self.copies()) - 1
        wait_until("all replicas are in sync", lambda: self.count_confirming_replicas() >= replicas, PATIENCE)

    def check(self, is_true: object, expectation: str) -> None:
        """The incident continues after a failed check, to show all of its damage."""
        if not is_true and (failure := f"expected: {expectation}") not in self.outcome.failures:
            self.release.log(failure)
            self.outcome.failures.append(failure)

    def expect(self, code: str, timeout: float = TIMEOUT / 2) -> None:
        self.check(try_wait(lambda: code in self.reported, timeout), f"status reports {code}")

    def expect_loss(self, is_lost: bool) -> None:
        for pod in self.release.pods:
            is_true = try_wait(lambda: reports_loss(pod.status()) == is_lost, timeout=10)
            self.check(is_true, f"{pod.name} reports {'the' if is_lost else 'no'} loss")

    def advice(self, code: str, part: str) -> str:
        """The first command with `part` in the advice for a problem."""
        steps = wait_until(f"status reports {code}", lambda: self.reported.get(code))["steps"]
        for command in (command for step in steps for command in step["commands"] if part in command):
            return command
        raise RuntimeError(f"the advice for {code} has no command with `{part}`")

    def follow(self, code: str, part: str) -> str:
        return self.release.operate(self.advice(code, part))

    def watch_status(self, pod: Pod) -> None:
        before: dict[str, dict] = {}
        healthy_since = time.monotonic()
        while not self.has_ended.wait(0.5):
            status = pod.status() if pod.ip else {}
            problems = problems_in(status)
            if problems.keys() != before.keys():
                self.release.log(f"{pod.name} reports { {code: it['text'] for code, it in problems.items()} }")
                with (self.release.folder / f"{pod.name}-status.log").open("a") as file:
                    print(json.dumps(status), file=file)
            self.reported |= (before := problems)
            if not status or status["problems"]:
                healthy_since = time.monotonic()
            unexplained = time.monotonic() - max(healthy_since, *self.writer.last_writes)
            self.check(unexplained < UNEXPLAINED_OUTAGE, f"{pod.name} reports a problem while writes fail")

    def watch_memory(self) -> None:
        peaks = self.outcome.peak_mebibytes
        while not self.has_ended.wait(0.1):
            for container, groups in self.release.groups.items():
                peaks[container] = max(peaks[container], *(group.used_bytes() >> 20 for group in groups))

    def promotions(self) -> int:
        return sum(len(PROMOTION.findall(log.read_text())) for log in self.release.folder.glob("*-redis.log"))

    def count_missing(self, keys: list[str]) -> int:
        return len(keys) - sum(self.call("EXISTS", *keys[at : at + 5000]) for at in range(0, len(keys), 5000))

    def fill(self) -> None:
        client = Client(self.endpoint())
        for at in range(0, len(self.keys), VALUES_PER_MIB):
            client.call("MSET", *(word for key in self.keys[at : at + VALUES_PER_MIB] for word in (key, VALUE)))
            client.call("WAIT", len(self.copies()) - 1, 1000)
        self.wait_for_replicas()
        self.release.wait_until_healthy()

    def measure(self) -> None:
        outcome, promotions = self.outcome, self.promotions()
        client = Client(self.endpoint(), WRITER_TIMEOUT)

        def write(key: str) -> None:
            client.call_once("SET", key, 1)
            if (wait := time.monotonic() - self.writer.last_writes[0]) > 1:
                outcome.total_outage += wait

        self.writer = Writer(f"{TAG}writer", write)
        # In a cluster, these are the pods of the affected shard and one bystander.
        watchers = [Thread(target=self.watch_status, args=[pod]) for pod in self.release.pods[:3]]
        watchers.append(Thread(target=self.watch_memory))
        with self.writer:
            for watcher in watchers:
                watcher.start()
            try:
                self.writer.wait_for_writes()
                self.incident.happen(self)
                self.wait_for_replicas()
                self.writer.wait_for_writes()
            finally:
                self.release.log(f"the writer: {(report := self.writer.report())}")
                self.has_ended.set()
                for watcher in watchers:
                    watcher.join()
        outcome.outage, outcome.failovers = report["gap"], self.promotions() - promotions
        outcome.deaths = len(self.release.deaths["redis"])
        outcome.lost_writes, outcome.is_erased = self.count_missing(self.writer.keys), self.count_missing(self.keys) > 0
        outcome.is_complete = True

    def judge(self) -> None:
        incident, outcome, release = self.incident, self.outcome, self.release
        for container in ["hive"] if incident.kills_redis else CONTAINERS:
            has_oom_kill = any(group.has_oom_kill() for group in release.groups[container])
            self.check(not has_oom_kill and not release.deaths[container], f"no container `{container}` is killed")
        self.check(outcome.failovers <= incident.max_failovers, f"at most {incident.max_failovers} failovers")
        if self.system not in incident.may_erase:
            self.check(not outcome.is_erased, "the data is kept")
            self.check(not self.reported.keys() & {"data-lost", "cluster-data-lost"}, "status never reports a loss")
            # With asynchronous replication, a failover may lose the latest writes.
            if self.is_durable or outcome.failovers == 0:
                self.check(outcome.lost_writes == 0, "no acknowledged write is lost")
        for code in self.reported.keys() & CAUSES:
            self.check(code in incident.causes, f"status does not blame {code}")
        for pod in release.pods:
            wait_until(f"{pod.name} is ready and has no problem left", lambda: is_recovered(pod))
        self.expect_loss(outcome.is_erased)

    def run(self) -> Outcome:
        try:
            self.release.start(*self.release.pods)
            self.release.wait_until_healthy()
            self.fill()
            self.measure()
            self.judge()
        except Exception as error:
            self.release.log(traceback.format_exc())
            self.outcome.failures.append(f"{type(error).__name__}: {error}")
        finally:
            self.release.close(keeps_logs=bool(self.outcome.failures))
        return self.outcome


def problems_in(status: dict) -> dict[str, dict]:
    """Includes the warnings. A cluster has those in `diagnosis`, and only their sentences in `warnings`."""
    entries = status.get("diagnosis", []) + status.get("warnings", [])
    return {entry["code"]: entry for entry in entries if isinstance(entry, dict)}


def is_recovered(pod: Pod) -> bool:
    return pod.is_ready and bool(status := pod.status()) and not status["problems"]


def reports_loss(status: dict) -> bool:
    return bool((status.get("data_set") or {}).get("loss")) or "cluster-data-lost" in problems_in(status)
