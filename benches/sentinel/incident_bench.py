"""Runs the incidents of tests/incidents on a hive, and on Redis Sentinel with the same limits.

Every round has three new pods. Sentinel's have the memory limits, the Redis configuration (`maxmemory`) and the
restarts of the hive's chart, and the same replication backlog. `sentinel-tuned` also has the limits for clients
that the hive's start script adds, and its killed master does not return empty before Sentinel has replaced it.
Sentinel waits as long for a silent master as a sidecar waits for its Redis.

An outage is the time between two acknowledgements of one small writer, and "all outages" adds up those above a second.
The recovery is that writer's wait after the last of the other clients has got its answer or given up. The bench has
only the incidents that end without an operator, and leaves the checks of `status` to the job `incidents`.
"""

import argparse
import itertools
import os
import sys
from functools import cache
from pathlib import Path

from bench import format_spread, names
from incidents.application import Endpoint
from incidents.catalog import INCIDENTS
from incidents.trial import SYSTEMS, Outcome, Trial
from systems import Sentinel
from testbed import connect, try_wait
from testbed.pods import PASSWORD, Pod
from testbed.release import HiveRelease, Release

ON_THE_PAGE = ["large-reads", "slow-read", "long-script", "deadly-request"]
OTHERS = ["stalled-subscribers", "large-writes", "large-deletion"]


@cache
def settings_of_a_hive() -> dict:
    with HiveRelease().install() as hive, connect(hive.master().ip, password=PASSWORD) as client:
        return client.config_get()


class SentinelRelease(Release, Sentinel):
    down_after_ms = 7000
    copied_settings: tuple[str, ...] = ("maxmemory", "repl-backlog-size")

    def __init__(self) -> None:
        self.copied = {name: settings_of_a_hive()[name] for name in self.copied_settings}
        super().__init__()

    def start_redis(self, pod: Pod) -> None:
        Sentinel.start_redis(self, pod)

    def start_sidecar(self, pod: Pod) -> None:
        Sentinel.start_sidecar(self, pod)

    def redis_args(self, pod: Pod) -> list[str]:
        copied = (word for name, value in self.copied.items() for word in (f"--{name}", *value.split()))
        return ["--include", "/etc/redis-hive/redis.conf", *copied, *super().redis_args(pod)]

    def passes(self, pod: Pod, container: str, probe: dict) -> bool:
        """Sentinel has no HTTP port, and its clients use no Service."""
        return "httpGet" in probe or super().passes(pod, container, probe)


class TunedSentinelRelease(SentinelRelease):
    title = "Sentinel, tuned"
    copied_settings = (*SentinelRelease.copied_settings, "maxmemory-clients", "client-output-buffer-limit")

    def before_restart(self, pod: Pod) -> None:
        try_wait(lambda: pod not in map(self.reported_master, self.pods), timeout=30)


SENTINELS = {"sentinel": SentinelRelease, "sentinel-tuned": TunedSentinelRelease}


class Measurement(Trial):
    def install(self) -> Release:
        if self.system not in SENTINELS:
            return super().install()
        return SENTINELS[self.system]().install(*self.incident.values)

    def endpoint(self) -> Endpoint:
        hosts = [pod.ip for pod in self.release.pods]
        return Endpoint("sentinel", hosts, password=None) if self.system in SENTINELS else super().endpoint()

    def watch_status(self, pod: Pod) -> None:
        pass

    def check(self, is_true: object, expectation: str) -> None:
        pass

    def expect(self, code: str, timeout: float = 0) -> None:
        pass

    def judge(self) -> None:
        if self.release.deaths["hive"]:
            self.outcome.failures.append("a sidecar was killed")


def print_table(results: dict[tuple[str, str, str], list[Outcome]]) -> None:
    print("\n| incident | server | system | longest outage, ms | all outages, ms | recovery, ms | servers killed "
          "| failovers | writes lost | data set wiped |\n|---|---|---|---:|---:|---:|---:|---:|---:|---:|")  # fmt: skip
    for (incident, server, system), outcomes in results.items():
        rounds = [it for it in outcomes if it.is_complete]
        samples = [
            (it.outage * 1e3, it.total_outage * 1e3, it.recovery * 1e3, it.deaths, it.failovers, it.lost_writes)
            for it in rounds
        ]
        cells = [format_spread([sample[column] for sample in samples]) for column in range(6)]
        title = SENTINELS[system].title if system in SENTINELS else f"redis-hive, {system}"
        wiped = f"{sum(it.is_erased for it in rounds)} of {len(rounds)}"
        print(f"| {INCIDENTS[incident].happen.__doc__} | {server} | {title} | {' | '.join(cells)} | {wiped} |")
    print()


def arguments() -> argparse.Namespace:
    incidents, systems = ON_THE_PAGE + OTHERS, [*SYSTEMS, *SENTINELS]
    parser = argparse.ArgumentParser(prog="benches/run incidents", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)  # fmt: skip
    parser.add_argument("--rounds", type=int, default=1, help="rounds of each incident (1)")
    parser.add_argument("--only", type=names(incidents), default=ON_THE_PAGE, help=", ".join(incidents))
    parser.add_argument("--systems", type=names(systems), default=["available", "durable", *SENTINELS],
                        help=", ".join(systems))  # fmt: skip
    return parser.parse_args()


def main() -> None:
    selected = arguments()
    paths = (os.environ[f"HIVE_TEST_{role}_SERVER"] for role in ("REDIS", "CLUSTER"))
    servers = {Path(path).name: path for path in paths}
    results = {
        (incident, server, system): list[Outcome]()
        for incident, server, system in itertools.product(selected.only, servers, selected.systems)
        # The tuning makes no difference where no server is in danger.
        if system != "sentinel-tuned" or incident not in ("slow-read", "long-script", "large-deletion")
    }
    problems = []
    for number in range(1, selected.rounds + 1):
        for (incident, server, system), outcomes in results.items():
            os.environ["HIVE_TEST_REDIS_SERVER"] = os.environ["HIVE_TEST_CLUSTER_SERVER"] = servers[server]
            outcomes.append(outcome := Measurement(INCIDENTS[incident], system).run())
            print(f"{number:3} {incident} {server} {system}: {outcome}", file=sys.stderr, flush=True)
            problems += [f"- {incident}, {server}, {system}, round {number}: {it}" for it in outcome.failures]
    print_table(results)
    if problems:
        print("Rounds with trouble:\n", *problems, sep="\n")
        sys.exit(1)


if __name__ == "__main__":
    main()
