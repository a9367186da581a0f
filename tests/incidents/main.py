"""Runs each incident on each of its systems. The top of `run` explains the arguments."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from incidents.catalog import INCIDENTS
from incidents.trial import Trial
from testbed import ROOT

# Most trials mainly wait, for a timeout or for the kubelet. Each needs up to 4 GB of memory.
SIDE_BY_SIDE = 3


def run_here(name: str) -> bool:
    incident, system = name.split("/")
    start, trial = time.monotonic(), Trial(INCIDENTS[incident], system)
    outcome = trial.run()
    print(f"{'FAIL' if outcome.failures else 'ok  '} {name} in {time.monotonic() - start:.0f} s: {outcome}")
    for line in (*outcome.failures, f"status has reported: {' '.join(trial.reported) or 'nothing'}"):
        print(f"       {line}")
    return not outcome.failures


def run_isolated(name: str) -> bool:
    command = [f"{ROOT}/tests/isolate", sys.executable, __file__, "--here", name]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(result.stdout, end="", flush=True)
    return result.returncode == 0


def main(arguments: list[str]) -> bool:
    names = [f"{name}/{system}" for name, incident in INCIDENTS.items() for system in incident.systems]
    match arguments:
        case ["--here", name]:
            return run_here(name)
        case ["--list"]:
            print("\n".join(names))
            return True
    for argument in arguments:
        if not any(argument in (name, *name.split("/")) for name in names):
            sys.exit(f"tests/incidents/run: there is no incident or system {argument}: see --list")
    selected = [name for name in names if not arguments or {name, *name.split("/")} & set(arguments)]
    alone = [name for name in selected if INCIDENTS[name.partition("/")[0]].runs_alone]
    with ThreadPoolExecutor(SIDE_BY_SIDE) as executor:
        results = list(executor.map(run_isolated, (name for name in selected if name not in alone)))
    results += map(run_isolated, alone)
    print(f"test result: {'ok' if all(results) else 'FAILED'}. {sum(results)} passed; {results.count(False)} failed")
    return all(results)


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1:]))
