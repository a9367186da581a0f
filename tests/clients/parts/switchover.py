"""With their retries turned off, the libraries notice nothing of a switchover."""

import json
import re
from contextlib import ExitStack

import redis

from parts.load import duplicate_numbers, lost_numbers, start_loads, total, wait_for_progress
from testbed.pods import PATIENT, Hive

# The kind of each session, and its pause between two requests in seconds. The sessions connect to
# the three nodes in turn. The first one nearly always waits for a reply when the master changes,
# and the last one is nearly always idle.
SESSIONS = [
    ("single", 0.005),
    ("single", 0.06),
    ("pipeline", 0.06),
    ("multi", 0.06),
    ("script", 0.06),
    ("multi", 0.06),
    ("queue", 0.06),
    ("group", 0.06),
    ("single", 0.7),
]
# The number of sessions whose requests can all use a shared connection.
SHAREABLE_SESSIONS = sum(kind in ("single", "pipeline") for kind, _ in SESSIONS)


def run_with_shared_pool(checks, config):
    run(checks, config, pool_mode="shared")


def run(checks, config, pool_mode=""):
    with Hive(*PATIENT, pool_mode=pool_mode) as hive, ExitStack() as stack:
        loads = start_loads(stack, config, hive.addresses(), SESSIONS, retries=False)
        cli_loads = [load for load in loads if load.name.startswith("redis-cli")]
        ports = {Hive.WRITE_PORT}
        connections = {load: load.connections(ports) for load in loads}
        closed = dict.fromkeys(loads, 0)
        for _ in range(config.switchovers):
            # redis-cli waits for a reply after each command of a transaction. On a busy machine it
            # needs more than the 50 ms that a switchover gives an open transaction.
            for load in cli_loads:
                load.request("pause_transactions")
            hive.switchover()
            for load in cli_loads:
                load.request("resume_transactions")
            wait_for_progress(loads)
            for load in loads:
                now = load.connections(ports)
                closed[load] += len(connections[load] - now)
                connections[load] = now
        if hive.pool_mode == "shared":
            clients = [client for pod in hive.pods for client in json.loads(pod.get("/clients"))["clients"]]
            shared_ports = {int(it["addr"].rpartition(":")[2]) for it in clients if it["connection"] == "shared"}
            # redis-cli begins with `COMMAND DOCS`, which gives it a connection of its own.
            for load in (load for load in loads if load not in cli_loads):
                count = sum(port in shared_ports for port, _ in connections[load])
                description = f"{load.name}: ordinary requests share connections"
                checks.that(description, count >= SHAREABLE_SESSIONS, f"only {count} do")
        reports = [load.request("stop") for load in loads]
        reasons = [re.findall(r"_sessions_cut\S* [1-9]\d*", pod.get("/metrics")) for pod in hive.pods]
        for load, report in zip(loads, reports):
            errors = total(report, "errors")
            messages = {message for session in report["sessions"] for message in session["messages"]}
            checks.that(f"{load.name}: no error", errors == 0, f"{errors} errors, such as {messages}")
            checks.that(f"{load.name}: no connection is closed", closed[load] == 0, f"{closed[load]} were: {reasons}")
            found = violations(hive, report)
            checks.that(f"{load.name}: nothing is lost or executed twice", not found, found[:5])
            print(f"# {load.name}: {total(report, 'done')} requests or batches", flush=True)


def violations(hive, report):
    """Compares what the sessions have seen with the master's data."""
    found = []
    master = redis.Redis(*hive.endpoint)
    for session in report["sessions"]:
        found += [f"{session['name']}: {violation}" for violation in session["violations"]]
        for key, (acknowledged, unknown) in session["counters"].items():
            value = int(master.get(key) or 0)
            if not acknowledged <= value <= acknowledged + unknown:
                found.append(f"{key} is {value}: {acknowledged} acknowledged, {unknown} unknown")
        if "consumed" in session:
            found += queue_violations(session)
    return found


def queue_violations(session):
    """Every acknowledged number must come out of the queue once, and in order."""
    name, found = session["name"], []
    # Each error may have taken the place of a reply with a number in it.
    if len(lost := lost_numbers(session)) > session["errors"]:
        found.append(f"{name}: {len(lost)} lost")
    if duplicates := duplicate_numbers(session):
        found.append(f"{name}: {len(duplicates)} came twice")
    if session["consumed"] != sorted(session["consumed"]):
        found.append(f"{name}: out of order")
    return found
