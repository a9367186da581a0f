"""Sidekiq, Celery and BullMQ with the settings of deploy/recipes/job-queue, on a hive in the durable mode.

Each producer appends the numbers of its acknowledged jobs to the file `QUEUED`, and each job appends
its number to the file `DONE`.
"""

import os
import shutil
import subprocess

from config import HERE
from testbed import ROOT, try_wait
from testbed.pods import DURABLE, PASSWORD, Hive

PROGRAMS = HERE / "programs" / "job_queues"
RECIPE = ROOT / "deploy" / "recipes" / "job-queue"
CONSUMERS = 2


def run(checks, config):
    python = subprocess.check_output([PROGRAMS / "install", config.work_dir], text=True).strip()
    # Node.js finds packages only above a script, so the recipe is copied to them.
    shutil.copy(RECIPE / "bullmq.mjs", config.work_dir / "node" / "recipe.mjs")
    bullmq = config.command("job_queues/bullmq.mjs")
    sidekiq = PROGRAMS / "sidekiq_jobs.rb"
    celery = [python, "-m", "celery", "--app=celery_jobs", "worker", f"--concurrency={CONSUMERS}"]
    with Hive(*DURABLE, has_password=True) as hive:

        def start(name, worker, producer, lost_in_crash):
            queue = Queue(name, config.work_dir, lost_in_crash)
            url = f"redis://:{PASSWORD}@{hive.endpoint[0]}:6379"
            env = {**os.environ, "REDIS_URL": url, "QUEUED": queue.queued, "DONE": queue.done}
            env["PYTHONPATH"] = f"{PROGRAMS}:{RECIPE}"
            for command in (worker, producer):
                hive.spawn(name, command, env)
            return queue

        # With BRPOP, the job that is on its way to a consumer is no longer in Redis. Celery also
        # reserves four tasks for each process, which may return to the queue only after an hour.
        queues = [
            start("Sidekiq", ["sidekiq", "-c", str(CONSUMERS), "-r", sidekiq], ["ruby", sidekiq], CONSUMERS),
            start("Celery", celery, [python, PROGRAMS / "celery_jobs.py"], 1 + 4 * CONSUMERS),
            start("BullMQ", [*bullmq, "work"], [*bullmq, "produce"], 0),
        ]
        for queue in queues:
            queue.check(checks, "at the start", 0)
        for number in range(1, config.switchovers + 1):
            hive.switchover()
            for queue in queues:
                queue.check(checks, f"after switchover {number}", 0)
        for number in range(1, config.failovers + 1):
            hive.remove_master()
            hive.wait_until_stable()
            hive.restart_failed_pods()
            for queue in queues:
                queue.check(checks, f"after failover {number}", number * queue.lost_in_crash)


class Queue:
    def __init__(self, name, folder, lost_in_crash):
        self.name = name
        self.lost_in_crash = lost_in_crash
        self.queued, self.done = folder / f"{name}.queued", folder / f"{name}.done"
        for file in (self.queued, self.done):
            file.write_text("")

    def check(self, checks, moment, may_lack):
        """New jobs must be queued and run, and at most `may_lack` acknowledged jobs may never run."""
        before = numbers(self.queued)
        continues = try_wait(lambda: len(numbers(self.queued) & (numbers(self.done) - before)) >= 10)
        queued = numbers(self.queued)
        try_wait(lambda: len(queued - numbers(self.done)) <= may_lack)
        lacking = sorted(queued - numbers(self.done))
        description = f"{self.name} works {moment}, and lacks at most {may_lack} of {len(queued)} jobs"
        checks.that(description, continues and len(lacking) <= may_lack, f"continues: {continues}, lacks {lacking}")


def numbers(file):
    return set(map(int, file.read_text().split()))
