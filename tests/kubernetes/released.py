"""Upgrades the latest release, with its own chart and program, to this version under load, and rolls it back."""

from collections.abc import Callable
from pathlib import Path

import scenario
import sharding
from scenario import TIMEOUT, create_secret, expect, kubectl, list_pods, run, wait_until
from testbed import ROOT

COMMIT = "5c09dc77"
WAIT = ["--wait", f"--timeout={TIMEOUT}s"]


def install(chart: str, values: str) -> None:
    """Installs the released chart under its own name."""
    Path("released").mkdir(exist_ok=True)
    run("git", "-C", str(ROOT), "archive", f"--output={Path.cwd()}/released.tar", COMMIT, "deploy")
    run("tar", "-xf", "released.tar", "-C", "released")
    run("helm", "install", chart, f"released/deploy/helm/{chart}", f"--set={values}", *WAIT)


def change(release: str, *command: str) -> None:
    """Runs a command of Helm that must replace every pod by one with another version of the program."""
    selector = f"--selector=app.kubernetes.io/name={release}"

    def versions() -> set[str]:
        names = [pod["metadata"]["name"] for pod in list_pods(selector)]
        return {kubectl("exec", name, "--container=hive", "--", "redis-hive", "--version") for name in names}

    old_pods, old_versions = set(scenario.pod_uids(selector)), versions()
    run("helm", *command, *WAIT)
    wait_until("the old pods are gone", lambda: old_pods.isdisjoint(scenario.pod_uids(selector)))
    for workload in kubectl("get", "deployments,statefulsets", selector, "--output=name").split():
        kubectl("rollout", "status", workload, f"--timeout={TIMEOUT}s")
    expect(old_versions.isdisjoint(versions()), f"a pod still runs {old_versions}")


def upgrade(release: str) -> None:
    change(release, "upgrade", release, f"deploy/helm/{release}", "--reuse-values")


def roll_back(release: str) -> None:
    change(release, "rollback", release, "1")


def there_and_back(release: str, kind: str, step: Callable[[str, Callable[[], None]], None]) -> None:
    step(f"{kind}: upgrade", lambda: upgrade(release))
    run("helm", "test", release)
    step(f"{kind}: rollback", lambda: roll_back(release))
    scenario.discard(release)


def hive() -> None:
    create_secret()
    for mode in ("available", "durable", "persistent"):
        install("redis-hive", f"mode={mode}")
        scenario.start_apps()
        there_and_back("redis-hive", mode, scenario.step)
        kubectl("delete", "daemonset/app", "configmap/app", "--cascade=foreground")


def cluster() -> None:
    create_secret()
    for kind, has_volumes in [("in memory", "false"), ("with volumes", "true")]:
        install(sharding.NAME, f"auth.existingSecret=redis-hive,persistence.enabled={has_volumes}")
        sharding.wait_until_complete(3)
        sharding.written.clear()
        there_and_back(sharding.NAME, kind, sharding.step)
