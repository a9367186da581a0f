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
import json
import pathlib
import signal
import statistics
import subprocess
import sys
import time

import hiredis
import redis

from network import NODES, Network, RoundDir
from systems import SYSTEMS, connect, replicates

HERE = pathlib.Path(__file__).parent
BASE_KEYS = 20_000
WRITERS = 6
CUT_OFF_WRITERS = 2
WARM_UP_SECONDS = 0.5
MIN_ROUND_SECONDS = 4.0
PARTITION_SECONDS = 6.0
POD_START_SECONDS = 3.0
TIMEOUT = 60.0


class Failed(Exception):
    """A system did not reach an expected state in time."""


def wait_until(description, condition, limit=TIMEOUT):
    end = time.monotonic() + limit
    while not condition():
        if time.monotonic() > end:
            raise Failed(f"{description}: not within {limit:.0f} s")
        time.sleep(0.05)


class Writers:
    """A running `writer.py`. If it runs on a `node`, it tries that node's server first."""

    def __init__(self, system, prefix, node=0):
        indexes = [number % len(NODES) for number in range(WRITERS)]
        starts = [NODES.index(node)] * CUT_OFF_WRITERS if node else indexes
        params = {"prefix": prefix, "starts": starts, **system.writer_params()}
        self.prefix = prefix
        self.threads = len(starts)
        self.log = system.round_dir.log(f"{prefix}-writer")
        self.history_file = system.round_dir.path / f"{prefix}.json"
        in_namespace = ["ip", "netns", "exec", f"n{node}"] if node else []
        with open(self.log, "ab") as log, open(self.history_file, "wb") as out:
            self.child = subprocess.Popen(
                [*in_namespace, sys.executable, str(HERE / "writer.py")],
                stdin=subprocess.PIPE, stdout=out, stderr=log, start_new_session=True,
            )  # fmt: skip
        self.child.stdin.write(json.dumps(params).encode() + b"\n")
        self.child.stdin.flush()

    def all_write(self) -> bool:
        return self.log.read_text().count("first write") == self.threads

    def stop(self):
        """Ends the measurement now, and collects the history of each thread."""
        self.ended = time.monotonic()
        self.child.stdin.close()
        try:
            self.child.wait(20)
        except subprocess.TimeoutExpired:
            raise Failed("the writers do not end") from None
        self.histories = json.loads(self.history_file.read_text())

    def kill(self):
        self.child.kill()
        self.child.wait()

    def outage(self, fault):
        """The longest gap between two acknowledgements of any thread that ended after `fault`."""
        worst = 0.0
        for history in self.histories:
            times = [*(at for at, _ in history["acked"] if at <= self.ended), self.ended]
            gaps = (end - start for start, end in zip(times, times[1:]) if end > fault)
            worst = max(worst, *gaps)
        return worst

    def errors(self):
        return sum(len(history["errors"]) for history in self.histories)

    def keys(self):
        return [
            f"{self.prefix}:{number}:{count}"
            for number, history in enumerate(self.histories)
            for _, count in history["acked"]
        ]


def count_missing(client, keys):
    absent = 0
    for start in range(0, len(keys), 1000):
        with client.pipeline(transaction=False) as pipe:
            for key in keys[start : start + 1000]:
                pipe.exists(key)
            absent += pipe.execute().count(0)
    return absent


def others(node):
    return [other for other in NODES if other != node]


def has_failed_over(system, failed_node):
    """Whether one of the two other nodes is the master, and the other one replicates from it."""
    survivors = others(failed_node)
    master = system.master(survivors)
    return master in survivors and all(replicates(node, master) for node in survivors if node != master)


def node_kill(system, network, master):
    system.kill_node(master)
    wait_until("another master", lambda: has_failed_over(system, master))


def redis_kill(system, network, master):
    system.kill_redis(master)
    wait_until("another master", lambda: has_failed_over(system, master))


def restart_empty(system, network, master):
    system.kill_redis(master)
    system.start_redis(master)
    time.sleep(MIN_ROUND_SECONDS)
    wait_until("all nodes healthy", system.healthy)


def partition(system, network, master):
    network.cut(master)
    try:
        time.sleep(PARTITION_SECONDS)
        wait_until("another master", lambda: has_failed_over(system, master))
    finally:
        network.heal(master)
    wait_until("all nodes healthy", system.healthy)


def rolling(system, network, master, pause=POD_START_SECONDS):
    for node in [*others(master), master]:
        end = time.monotonic() + TIMEOUT
        for _ in system.stop_steps(node):
            if time.monotonic() > end:
                raise Failed(f"node {node} does not stop")
            time.sleep(0.02)
        time.sleep(pause)
        system.start_node(node)
        wait_until(f"all nodes healthy after the restart of node {node}", system.healthy)


def rolling_quick(system, network, master):
    rolling(system, network, master, pause=0)


FAULTS = {
    "node-kill": ("node killed", node_kill),
    "redis-kill": ("Redis killed", redis_kill),
    "partition": ("silent partition of the master", partition),
    "rolling": ("rolling restart, each node back empty after 3 s", rolling),
    "rolling-quick": ("rolling restart, each node back empty at once", rolling_quick),
    "restart-empty": ("Redis killed, back empty at once", restart_empty),
}


def run_round(kind, fault, network, save_to):
    """Runs one round with three new nodes. Returns its metrics, and a note if something failed."""
    round_dir = RoundDir()
    system = kind(round_dir)
    running, good, note = [], False, ""
    metrics = {}
    try:
        system.start()
        wait_until("all nodes healthy at the start", system.healthy)
        master = system.master(NODES)
        write_base_keys(master)
        running.append(Writers(system, "far"))
        if fault == "partition":
            running.append(Writers(system, "near", master))
        # A thread without a write before the fault would have no gap around it.
        wait_until("all threads write", lambda: all(writers.all_write() for writers in running))
        time.sleep(WARM_UP_SECONDS)
        fault_at = time.monotonic()
        try:
            FAULTS[fault][1](system, network, master)
        except Failed as failure:
            note = str(failure)
        time.sleep(max(1.0, MIN_ROUND_SECONDS - (time.monotonic() - fault_at)))
        for writers in running:
            writers.stop()
        running_nodes = [node for node in NODES if not system.companions[node].ended()]
        wait_until("one master in the end", lambda: system.master(running_nodes) is not None)
        metrics = collect_metrics(running, fault_at, system.master(running_nodes))
        good = not note and metrics["lost"] == 0
    except (Failed, redis.RedisError, OSError, ValueError, IndexError) as failure:
        note = f"{note} {type(failure).__name__}: {failure}".strip()
    finally:
        for writers in running:
            writers.kill()
        system.kill_all()
        round_dir.remove(None if good else save_to)
    return metrics, note


def write_base_keys(master):
    with connect(master, timeout=10) as client:
        with client.pipeline(transaction=False) as pipe:
            for number in range(BASE_KEYS):
                pipe.set(f"base:{number}", "x" * 100)
            pipe.execute()
        if client.wait(len(NODES) - 1, 10_000) != len(NODES) - 1:
            raise Failed("the replicas do not catch up")


def collect_metrics(running, fault_at, master):
    metrics = {}
    with connect(master, timeout=10) as client:
        for writers in running:
            part = "" if writers.prefix == "far" else "near "
            keys = writers.keys()
            metrics[f"{part}outage"] = writers.outage(fault_at) * 1e3
            metrics[f"{part}errors"] = writers.errors()
            metrics[f"{part}lost"] = count_missing(client, keys)
            metrics[f"{part}acked"] = len(keys)
        lost_base_keys = count_missing(client, [f"base:{number}" for number in range(BASE_KEYS)])
    metrics["wiped"] = int(lost_base_keys > BASE_KEYS / 2)
    metrics["base"] = lost_base_keys
    return metrics


def format_spread(samples):
    if not samples:
        return "-"
    median, low, high = (f"{of(samples):,.0f}" for of in (statistics.median, min, max))
    return median if low == high else f"{median} ({low}-{high})"


def print_table(results, faults, systems):
    print("\n| fault | system | write outage, ms | errors | writes lost | data set wiped |")
    print("|---|---|---:|---:|---:|---:|")
    for fault in faults:
        parts = [("", FAULTS[fault][0])]
        if fault == "partition":
            parts.append(("near ", "the same, clients on the cut-off side"))
        for part, description in parts:
            for system in systems:
                rounds = results[fault, system]

                def of(name):
                    return format_spread([metrics[part + name] for metrics in rounds if part + name in metrics])

                wiped = sum(metrics["wiped"] for metrics in rounds)
                print(
                    f"| {description} | {SYSTEMS[system].name} | {of('outage')} | "
                    f"{of('errors')} | {of('lost')} | {wiped} of {len(rounds)} |"
                )
    print()


def names(known):
    def parse(text):
        selected = text.split(",")
        for name in selected:
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name}: there are {', '.join(known)}")
        return selected

    return parse


def arguments():
    parser = argparse.ArgumentParser(prog="benches/sentinel/run", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)  # fmt: skip
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each fault (5)")
    parser.add_argument("--only", type=names(FAULTS), default=list(FAULTS), help=", ".join(FAULTS))
    parser.add_argument("--systems", type=names(SYSTEMS), default=["hive", "sentinel"],
                        help=", ".join(SYSTEMS))  # fmt: skip
    parser.add_argument("--out", type=pathlib.Path, default=HERE.parent / "out",
                        help="where the logs of rounds with losses or trouble go")  # fmt: skip
    return parser.parse_args()


def main():
    selected = arguments()
    # This is the first process of its PID namespace, which ignores signals that have no handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    network = Network()
    python = sys.version.split()[0]
    print(f"- redis-py {redis.__version__}, hiredis {hiredis.__version__}, Python {python}", flush=True)
    results = {(fault, system): [] for fault in selected.only for system in selected.systems}
    problems = []
    for number in range(1, selected.rounds + 1):
        for fault in selected.only:
            for system in selected.systems:
                save_to = selected.out / f"sentinel-{fault}-{system}-{number}"
                metrics, note = run_round(SYSTEMS[system], fault, network, save_to)
                summary = ", ".join(f"{name} {value:.0f}" for name, value in metrics.items())
                print(f"{number:3} {fault:14} {system:12} {summary} {note}", file=sys.stderr, flush=True)
                if metrics:
                    results[fault, system].append(metrics)
                if note:
                    problems.append(f"- {fault}, {SYSTEMS[system].name}, round {number}: {note}")
    print_table(results, selected.only, selected.systems)
    if problems:
        print("Rounds with trouble:\n")
        print("\n".join(problems))
        sys.exit(1)


if __name__ == "__main__":
    main()
