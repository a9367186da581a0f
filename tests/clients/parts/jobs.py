"""BullMQ and RQ work through switchovers: no job is lost, and none runs twice."""

import os
import sys
from contextlib import ExitStack

from config import HERE
from parts.load import duplicate_numbers, lost_numbers, wait_for_progress
from process import Program
from testbed.pods import PATIENT, Hive

# RQ's default worker forks a process for each job, and the simple one does not.
RQ_WORKERS = ["rq.Worker", "rq.SimpleWorker"]


def run(checks, config):
    with Hive(*PATIENT) as hive, ExitStack() as stack:
        host, port = hive.endpoint
        done_file = config.work_dir / "rq-done"
        done_file.write_text("")
        for worker_class in RQ_WORKERS:
            command = [sys.executable, "-m", "rq.cli", "worker", "-w", worker_class, "--url", f"redis://{host}", "jobs"]
            hive.spawn(worker_class, command, {**os.environ, "PYTHONPATH": str(HERE / "programs" / "jobs")})
        params = {"host": host, "port": port, "done_file": str(done_file)}
        programs = [
            stack.enter_context(Program("BullMQ", config.command("jobs/bullmq.mjs"), params)),
            stack.enter_context(Program("RQ", config.command("jobs/rq_producer.py"), params)),
        ]
        for program in programs:
            program.next_answer()
        for _ in range(config.switchovers):
            hive.switchover()
            wait_for_progress(programs)
        for program in programs:
            (session,) = program.request("stop")["sessions"]
            check_jobs(checks, program.name, session)


def check_jobs(checks, name, session):
    lost, duplicates, messages = lost_numbers(session), duplicate_numbers(session), session["messages"]
    checks.that(f"{name}: none of {session['last_produced']} jobs is lost", not lost, lost[:10])
    checks.that(f"{name}: no job runs twice", not duplicates, duplicates[:10])
    unblocked = [message for message in messages if "UNBLOCKED" in message]
    checks.that(f"{name}: no client gets the error UNBLOCKED", not unblocked, unblocked)
    if "gets_idle_events" in session:
        description = f"{name}: events of an idle queue still arrive after the switchovers"
        checks.that(description, session["gets_idle_events"], "its listener has ended")
    print(f"# {name}: {len(session['consumed'])} jobs done, {session['errors']} errors {messages}", flush=True)
