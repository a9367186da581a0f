"""Leaves out each value of each installation, and checks what the charts make of it. `tests/slips/run` starts this."""

import argparse
import json
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import mkdtemp

import yaml

import api_server
from installations import Installation, installations, omissions
from rules import HARMLESS, HARMLESS_WHEN_NEW, INVISIBLE, PROCEDURES, differences, explain, mounted_claims
from testbed import ROOT

RELEASED = "5c09dc77"
DRY_RUN = "--dry-run=server"
REFUSAL = re.compile(r"(?:execution error at \(.*?\):|don't meet the specifications)(.*)", re.DOTALL)
# What the search must find in the released charts, or it proves nothing.
KNOWN_FAULTS = {
    "README.md": "install without mode",
    "docs/start/install.md": "upgrade without any value",
    "deploy/helm/redis-hive/examples/tls.yaml": "upgrade without tls.enabled",
    "docs/cluster/tls.md": "upgrade without tls.certManager.enabled",
}


class Refusal(Exception):
    """A template or the schema has refused the values."""


@dataclass
class Case:
    installation: str
    slip: str
    verdict: str
    details: list[str]


@cache
def charts_of(commit: str | None) -> Path:
    if not commit:
        return ROOT / "deploy/helm"
    folder = mkdtemp(dir="/run")
    archive = subprocess.check_output(["git", "-c", f"safe.directory={ROOT}", "-C", ROOT, "archive", commit, "deploy"])
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)
    return Path(folder, "deploy/helm")


class Trial:
    """One installation in a namespace of its own. The release has the name of its chart."""

    def __init__(self, helm: str, installation: Installation, charts: Path) -> None:
        self.namespace, self.installation, self.charts = api_server.Namespace(), installation, charts
        self.helm = [str(ROOT / "target/tools" / helm), f"--namespace={self.namespace.name}"]

    def apply(self, action: str, values: dict, *flags: str, charts: Path | None = None) -> tuple[list[dict], str]:
        """Returns the objects and the notes."""
        name = self.installation.chart
        command = [*self.helm, action, name, str((charts or self.charts) / name), "--values=-", "--output=json",
                   "--disable-openapi-validation", *flags]
        result = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, timeout=300)
        if refusal := REFUSAL.search(result.stderr):
            raise Refusal(refusal[1].strip())
        assert result.returncode == 0, f"{command} with {values}: {result.stderr.partition('Error:')[2]}"
        release = json.loads(result.stdout)
        return list(filter(None, yaml.load_all(release["manifest"], yaml.CSafeLoader))), release["info"]["notes"]

    def run(self, first_charts: Path) -> list[Case]:
        self.namespace.start_pods(self.apply("install", self.installation.values, charts=first_charts)[0])
        cases = list(self.try_slips("upgrade", "--reset-values"))
        subprocess.run([*self.helm, "uninstall", self.installation.chart], check=True, capture_output=True)
        self.namespace.end_pods()
        return cases + list(self.try_slips("install"))

    def try_slips(self, action: str, *flags: str) -> Iterator[Case]:
        values = self.installation.values
        intended, usual_notes = self.apply(action, values, DRY_RUN, *flags)
        for path, rest in [*omissions(values), ("any value", {})]:
            try:
                objects, notes = self.apply(action, rest, DRY_RUN, *flags)
                warnings = "".join(it for it in re.findall("WARNING: .*", notes) if it not in usual_notes)
                verdict, details = self.judge(action, intended, objects, warnings)
            except Refusal as refusal:
                verdict, details = self.judge_refusal(action, rest, str(refusal))
            yield Case(self.installation.name, f"{action} without {path}", verdict, details)

    def judge_refusal(self, action: str, values: dict, text: str) -> tuple[str, list[str]]:
        """The flags that a refusal offers for the old claims must mount them all."""
        if action == "install" and "PersistentVolumeClaims" in text:
            flags = [f"--set={it}" for it in re.findall(r"`--set (\S+)`", text)]
            objects, _ = self.apply(action, values, DRY_RUN, *flags)
            assert self.namespace.names("persistentvolumeclaims") <= mounted_claims(objects), text
        return "refused", [", ".join(re.findall(r"^- ([\w.-]+)", text, re.M)) or text.partition(":")[0]]

    def judge(self, action: str, intended: list[dict], objects: list[dict], warnings: str) -> tuple[str, list[str]]:
        claims = self.namespace.names("persistentvolumeclaims")
        if action == "install" and not claims:
            return "harmless", ["the uninstall has left no data"]
        verdicts: dict[str, set[str]] = {"FAILED": set(), "invisible": set(), "warned": set(), "harmless": set()}
        found = list(differences(self.installation.chart, intended, objects))
        for difference in found + [f"{claim}: abandoned" for claim in claims - mounted_claims(objects)]:
            if reason := explain(difference, HARMLESS | (HARMLESS_WHEN_NEW if action == "install" else {})):
                verdicts["harmless"].add(reason)
            elif action == "upgrade" and (word := explain(difference, PROCEDURES)) and word in warnings:
                verdicts["warned"].add(word)
            elif action == "install" and (reason := explain(difference, INVISIBLE)):
                verdicts["invisible"].add(reason)
            else:
                verdicts["FAILED"].add(difference[:250])
        return next(((it, sorted(details)) for it, details in verdicts.items() if details), ("harmless", ["no change"]))


def search(helm: str, selected: list[Installation], first: str | None, then: str | None) -> list[Case]:
    print(f"# {helm}: installed with {first or 'this version'}, slips with {then or 'this version'}", flush=True)
    first_charts, charts, cases = charts_of(first), charts_of(then), []
    with ThreadPoolExecutor(2) as pool:
        for found in pool.map(lambda it: Trial(helm, it, charts).run(first_charts), selected):
            cases += found
            for case in found:
                # In the log of a job, FAILED is only for the charts of this version.
                verdict = "found" if then and case.verdict == "FAILED" else case.verdict
                details = ("\n    " if case.verdict == "FAILED" else "; ").join(case.details[:12])
                print(f"{verdict:9} {case.installation}: {case.slip}: {details}", flush=True)
    print("#", dict(Counter(case.verdict for case in cases)), flush=True)
    return cases


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/slips/run")
    parser.add_argument("--helm", choices=["helm-3", "helm-4"], help="default: both")
    parser.add_argument("--installed", metavar="COMMIT", help="install with the charts of this commit")
    parser.add_argument("--charts", metavar="COMMIT", help="search the charts of this commit")
    parser.add_argument("pattern", nargs="?", default="", help="only the installations whose names match")
    arguments = parser.parse_args()
    selected = [it for it in installations() if re.search(arguments.pattern, it.name)]
    if not selected:
        parser.error(f"no installation matches {arguments.pattern}")
    api_server.start(ROOT / "target/slips")
    cases = []
    for helm in [arguments.helm] if arguments.helm else ["helm-3", "helm-4"]:
        cases += search(helm, selected, arguments.installed or arguments.charts, arguments.charts)
    if len(sys.argv) == 1:
        known = [it for it in selected if it.name in KNOWN_FAULTS]
        cases += search("helm-4", known, RELEASED, None)
        old = search("helm-4", known, RELEASED, RELEASED)
        missed = KNOWN_FAULTS.items() - {(it.installation, it.slip) for it in old if it.verdict == "FAILED"}
        assert not missed, f"the search misses faults of {RELEASED}: {missed}"
    failed = sum(case.verdict == "FAILED" for case in cases)
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(cases) - failed} passed; {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
