"""With their default retries, the libraries continue after switchovers and after killed masters."""

from contextlib import ExitStack

from parts.load import stalled_programs, start_loads, total, wait_for_progress
from testbed.pods import PATIENT, Hive

SESSIONS = [("idempotent", 0.02)] * 4


def run(checks, config):
    with Hive(*PATIENT) as hive, ExitStack() as stack:
        loads = start_loads(stack, config, [hive.endpoint], SESSIONS, retries=True)
        for _ in range(config.switchovers):
            hive.switchover()
            wait_for_progress(loads)
        for load in loads:
            report = load.request("report")
            lost = total(report, "lost")
            description = f"{load.name}: no acknowledged write is lost in {config.switchovers} switchovers"
            checks.that(description, lost == 0, f"{lost} lost")
            print(f"# {load.name}: {total(report, 'errors')} errors in the switchovers", flush=True)
        stalled = []
        for _ in range(config.failovers):
            hive.remove_master()
            stalled += stalled_programs(loads)
            hive.wait_until_stable()
            hive.restart_failed_pods()
        hive.wait_until_stable()
        for load in loads:
            description = f"{load.name}: continues after each of {config.failovers} failovers"
            checks.that(description, load.name not in stalled, "a session made no progress")
            report = load.request("stop")
            errors, lost = total(report, "errors"), total(report, "lost")
            print(f"# {load.name}: {errors} errors and {lost} lost writes in all", flush=True)
