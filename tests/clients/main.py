"""Runs the selected parts, counts their checks, and fails if a check fails.

A module in `parts/` starts a hive, changes its master and checks the results. The client libraries
run in processes of their own, from the folder of `programs/` that the part names.
"""

import sys
import time

from checks import Checks
from config import Config
from parts import (
    connect,
    failover,
    features,
    job_queues,
    jobs,
    lint,
    notifications,
    outages,
    relaxed_timeout,
    sentinel,
    sharding,
    switchover,
)

PARTS = {
    "lint": lint.run,
    "connect": connect.run,
    "features": features.run,
    "switchover": switchover.run,
    "shared-pool": switchover.run_with_shared_pool,
    "failover": failover.run,
    "relaxed-timeout": relaxed_timeout.run,
    "notifications": notifications.run,
    "jobs": jobs.run,
    "sentinel": sentinel.run,
    "twemproxy": sharding.run_twemproxy,
    "outages": outages.run,
    "job-queues": job_queues.run,
}
# The last part needs Ruby and much CPU time, so it runs only when it is named.
DEFAULT_PARTS = [name for name in PARTS if name != "job-queues"]


def main(work_dir, *names):
    unknown = set(names) - set(PARTS)
    if unknown:
        sys.exit(f"tests/clients/run: no part {', '.join(unknown)}; there are: {' '.join(PARTS)}")
    config = Config(work_dir)
    started = time.monotonic()
    results = [run_part(name, config) for name in names or DEFAULT_PARTS]
    passed = sum(checks.passed for checks in results)
    failed = sum(checks.failed for checks in results)
    counts = f"{passed} passed; {failed} failed; finished in {time.monotonic() - started:.1f} s"
    # tests/run reads its counts from this line.
    print(f"test result: {'FAILED' if failed else 'ok'}. {counts}", flush=True)
    sys.exit(1 if failed else 0)


def run_part(name, config):
    checks = Checks(name)
    started = time.monotonic()
    with checks.no_exception("the part ran to its end"):
        PARTS[name](checks, config)
    print(f"# {name} took {time.monotonic() - started:.1f} s", flush=True)
    return checks


if __name__ == "__main__":
    main(*sys.argv[1:])
