"""Compares redis-hive with Redis Sentinel under the same faults.

Every round has three new, healthy nodes with 20,000 keys, each in a network namespace. Faults and systems alternate.
Both have their defaults, except for Sentinel's `down-after-milliseconds 1000`, which is a sidecar's default too, and a
short `--drain-timeout`. Redis has no disk. `systems.py` starts and stops the nodes as their usual deployments do.

Six threads of `writer.py` write with redis-py: through the proxies, or with its Sentinel client. In a partition, two
more run on the cut-off node. The write outage is the longest time between two acknowledgements of the slowest thread.
Lost writes are acknowledged keys that the master lacks in the end. The data set is wiped if more than half of the
20,000 keys are missing.
"""

import argparse
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection

import hiredis
import redis

from systems import SYSTEMS, System
from testbed import connect, wait_until
from testbed.network import launcher, network
from testbed.pods import Pod
from testbed.writer import ask, count_missing

HERE = pathlib.Path(__file__).parent
BASE_KEYS = [f"base:{number}" for number in range(20_000)]
WRITERS_PER_NODE = 2
WARM_UP_SECONDS = 0.5
MIN_ROUND_SECONDS = 4.0
PARTITION_SECONDS = 6.0
POD_START_SECONDS = 3.0
Metrics = dict[str, float]


def node_kill(system: System, master: Pod) -> None:
    master.kill()
    system.wait_for_failover(master)


def redis_kill(system: System, master: Pod) -> None:
    master.redis.kill()
    system.wait_for_failover(master)


def restart_empty(system: System, master: Pod) -> None:
    master.redis.kill()
    master.redis.wait()
    system.start_redis(master)
    time.sleep(MIN_ROUND_SECONDS)
    system.wait_until_healthy()


def partition(system: System, master: Pod) -> None:
    network().set_plugged(master.ip, False)
    try:
        time.sleep(PARTITION_SECONDS)
        system.wait_for_failover(master)
    finally:
        network().set_plugged(master.ip, True)
    system.wait_until_healthy()


def rolling(system: System, master: Pod, pause: float = POD_START_SECONDS) -> None:
    for pod in [*system.others(master), master]:
        system.stop(pod)
        time.sleep(pause)
        system.launch(pod)
        system.wait_until_healthy()


def rolling_quick(system: System, master: Pod) -> None:
    rolling(system, master, pause=0)


FAULTS: dict[str, tuple[str, Callable[[System, Pod], None]]] = {
    "node-kill": ("node killed", node_kill),
    "redis-kill": ("Redis killed", redis_kill),
    "partition": ("silent partition of the master", partition),
    "rolling": ("rolling restart, each node back empty after 3 s", rolling),
    "rolling-quick": ("rolling restart, each node back empty at once", rolling_quick),
    "restart-empty": ("Redis killed, back empty at once", restart_empty),
}


def start_writer(system: System, host: str, first_pods: list[Pod]) -> str:
    """Runs `writer.py` on a host, with a thread for each pod that is to be tried first. Returns the host."""
    ips = [pod.ip for pod in system.pods]
    threads = [",".join(ips[first:] + ips[:first]) for first in map(system.pods.index, first_pods)]
    command = [*launcher(host), sys.executable, str(HERE / "writer.py"), host, system.way, *threads]
    system.spawn(f"writer-{host}", command, dict(os.environ))
    wait_until("all threads write", lambda: ask(host, "report"))
    return host


def run_round(system: System, fault: str, save_to: pathlib.Path) -> tuple[Metrics, str]:
    """Runs one round with three new nodes. Returns its metrics, and a note if something failed."""
    metrics: Metrics = {}
    note = ""
    try:
        system.launch(*system.pods)
        system.wait_until_healthy()
        master = system.master()
        write_base_keys(master)
        writers = {"": start_writer(system, network().add_pod(), system.pods * WRITERS_PER_NODE)}
        if fault == "partition":
            writers["near "] = start_writer(system, master.ip, [master] * WRITERS_PER_NODE)
        time.sleep(WARM_UP_SECONDS)
        for host in writers.values():
            ask(host, "report")
        fault_at = time.monotonic()
        try:
            FAULTS[fault][1](system, master)
        except (TimeoutError, subprocess.TimeoutExpired) as failure:
            note = str(failure)
        time.sleep(max(1.0, MIN_ROUND_SECONDS - (time.monotonic() - fault_at)))
        metrics = collect_metrics(system, writers)
    except (redis.RedisError, OSError) as failure:
        note = f"{note} {type(failure).__name__}: {failure}".strip()
    if note or metrics["lost"]:
        shutil.copytree(system.folder, save_to, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.rdb"))
    system.close()
    return metrics, note


def write_base_keys(master: Pod) -> None:
    with connect(master.ip) as client:
        client.mset(dict.fromkeys(BASE_KEYS, "x" * 100))
        if client.wait(2, 10_000) != 2:
            raise TimeoutError("the replicas do not catch up")


def collect_metrics(system: System, writers: dict[str, str]) -> Metrics:
    metrics = {}
    ends = {part: (ask(host, "report"), ask(host, "stop")) for part, host in writers.items()}
    with connect(system.master().ip) as client:
        for part, (report, keys) in ends.items():
            metrics[f"{part}outage"] = report["gap"] * 1e3
            metrics[f"{part}errors"] = sum(report["errors"].values())
            metrics[f"{part}lost"] = count_missing(client, keys)
            metrics[f"{part}acked"] = len(keys)
        lost_base_keys = count_missing(client, BASE_KEYS)
    return metrics | {"wiped": int(lost_base_keys > len(BASE_KEYS) / 2), "base": lost_base_keys}


def format_spread(samples: list[float]) -> str:
    if not samples:
        return "-"
    median, low, high = (f"{it:,.0f}" for it in (statistics.median(samples), min(samples), max(samples)))
    return median if low == high else f"{median} ({low}-{high})"


def print_table(results: dict[tuple[str, str], list[Metrics]], faults: list[str], systems: list[str]) -> None:
    print("\n| fault | system | write outage, ms | errors | writes lost | data set wiped |")
    print("|---|---|---:|---:|---:|---:|")
    for fault in faults:
        parts = [("", FAULTS[fault][0])]
        if fault == "partition":
            parts.append(("near ", "the same, clients on the cut-off side"))
        for part, description in parts:
            for system in systems:
                rounds = results[fault, system]

                def of(name: str) -> str:
                    return format_spread([metrics[part + name] for metrics in rounds if part + name in metrics])

                wiped = sum(metrics["wiped"] for metrics in rounds)
                print(
                    f"| {description} | {SYSTEMS[system].title} | {of('outage')} | "
                    f"{of('errors')} | {of('lost')} | {wiped} of {len(rounds)} |"
                )
    print()


def names(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        selected = text.split(",")
        for name in selected:
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name}: there are {', '.join(known)}")
        return selected

    return parse


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="benches/run sentinel", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)  # fmt: skip
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each fault (5)")
    parser.add_argument("--only", type=names(FAULTS), default=list(FAULTS), help=", ".join(FAULTS))
    parser.add_argument("--systems", type=names(SYSTEMS), default=["hive", "sentinel"],
                        help=", ".join(SYSTEMS))  # fmt: skip
    parser.add_argument("--out", type=pathlib.Path, default=HERE.parent / "out",
                        help="where the logs of rounds with losses or trouble go")  # fmt: skip
    return parser.parse_args()


def main() -> None:
    selected = arguments()
    # The test bed has its own /run in memory, so that no full sync waits for a disk.
    tempfile.tempdir = "/run"
    python = sys.version.split()[0]
    print(f"- redis-py {redis.__version__}, hiredis {hiredis.__version__}, Python {python}", flush=True)
    results = {(fault, system): list[Metrics]() for fault in selected.only for system in selected.systems}
    problems = []
    for number in range(1, selected.rounds + 1):
        for fault in selected.only:
            for system in selected.systems:
                save_to = selected.out / f"sentinel-{fault}-{system}-{number}"
                metrics, note = run_round(SYSTEMS[system](), fault, save_to)
                summary = ", ".join(f"{name} {value:.0f}" for name, value in metrics.items())
                print(f"{number:3} {fault:14} {system:12} {summary} {note}", file=sys.stderr, flush=True)
                if metrics:
                    results[fault, system].append(metrics)
                if note:
                    problems.append(f"- {fault}, {SYSTEMS[system].title}, round {number}: {note}")
    print_table(results, selected.only, selected.systems)
    if problems:
        print("Rounds with trouble:\n")
        print("\n".join(problems))
        sys.exit(1)


if __name__ == "__main__":
    main()
