"""What happens to a hive in a cluster, step by step, while an application on every node writes.

Runs inside the cluster: `tests/kubernetes/run` starts it. Prints a line for each step.
"""

import json
import os
import secrets
import signal
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).parents[2]
CHART = str(ROOT / "deploy/helm/redis-hive")
NODES = ("node1", "node2", "node3")
# Seconds that anything may take. Rollouts take less than a minute.
LIMIT = 180


def run(*command: str, given: str | None = None) -> str:
    """What a command prints. It has to succeed."""
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=LIMIT)
    if done.returncode != 0:
        sys.exit(f"FAILED: {' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout


def kubectl(*arguments: str, given: str | None = None) -> str:
    return run("kubectl", *arguments, given=given)


def soon(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + LIMIT
    while not holds():
        if time.monotonic() > end:
            print(kubectl("get", "events", "--sort-by=.lastTimestamp"), file=sys.stderr)
            sys.exit(f"FAILED: not within {LIMIT} s: {what}")
        time.sleep(0.5)


def workload() -> str:
    """The Deployment or StatefulSet of the hive."""
    hive = "--selector=app.kubernetes.io/name=redis-hive"
    return kubectl("get", "deployments,statefulsets", hive, "--output=name").strip()


def status() -> subprocess.CompletedProcess[str]:
    command = ["kubectl", "exec", workload(), "--container=hive", "--", "redis-hive", "status", "--json"]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT)


def master() -> tuple[str, str]:
    """The pod with the master, and its node."""
    pods = json.loads(kubectl("get", "pods", "--selector=app.kubernetes.io/component=data", "--output=json"))["items"]
    address = json.loads(status().stdout)["master"].split(":")[0]
    found = next(pod for pod in pods if pod["status"].get("podIP") == address)
    return found["metadata"]["name"], found["spec"]["nodeName"]


def settled() -> None:
    """All pods are new and ready, and every copy is in sync."""
    kubectl("rollout", "status", workload(), f"--timeout={LIMIT}s")
    soon("the hive is healthy", lambda: status().returncode == 0)


def ask_apps(path: str) -> dict[str, dict]:
    """The answers of the applications, by node. One that is cut off does not answer."""
    answers = {}
    for pod in json.loads(kubectl("get", "pods", "--namespace=app", "--output=json"))["items"]:
        try:
            with urllib.request.urlopen(f"http://{pod['status']['podIP']}:8080/{path}", timeout=60) as answer:
                answers[pod["spec"]["nodeName"]] = json.load(answer)
        except OSError as error:
            sys.exit(f"FAILED: the application on {pod['spec']['nodeName']}: {error}")
    return answers


def step(name: str, change: Callable[[], str | None], planned: bool = True) -> None:
    """Makes a change and reports what the applications saw, but for that on the node which the change returns."""
    ask_apps("report")
    began = time.monotonic()
    cut_off = change()
    settled()
    took = time.monotonic() - began
    reports = [report for node, report in ask_apps("report").items() if node != cut_off]
    errors = sum((Counter(report["errors"]) for report in reports), Counter[str]())
    gap = max(report["gap"] for report in reports)
    writes = sum(report["writes"] for report in reports)
    missing = sum(answer["missing"] for answer in ask_apps("check").values())
    print(f"{name:34} {took:5.0f} s {writes:7} writes {gap * 1000:6.0f} ms longest gap "
          f"{errors.total():3} errors {missing:3} lost", flush=True)
    for text, count in errors.items():
        print(f"    {count} x {text}", flush=True)
    # A stopping node closes the connections that are left after --drain-timeout, and a client may write just then.
    refused = [text for text in errors if not text.startswith(("ConnectionError", "TimeoutError"))]
    if missing or (planned and refused):
        sys.exit(f"FAILED: {name}")


def install() -> None:
    for namespace in ("shop", "app"):
        kubectl("create", "namespace", namespace)
    kubectl("label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted")
    kubectl("config", "set-context", "--current", "--namespace=shop")
    data = {"redis-password": secrets.token_hex(32), "hive-secret": secrets.token_hex(32)}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "redis-hive"}, "stringData": data}
    for namespace in ("shop", "app"):
        kubectl("apply", f"--namespace={namespace}", "--filename=-", given=json.dumps(secret))
    run("helm", "install", "redis-hive", CHART, "--wait", f"--timeout={LIMIT}s")
    run("helm", "test", "redis-hive")
    script = str(Path(__file__).with_name("app.py"))
    kubectl("create", "configmap", "app", "--namespace=app", f"--from-literal=PYTHON={sys.executable}",
            f"--from-literal=SCRIPT={script}")
    kubectl("apply", "--namespace=app", f"--filename={Path(__file__).with_name('app.yaml')}")
    kubectl("rollout", "status", "daemonset/app", "--namespace=app", f"--timeout={LIMIT}s")


def nothing() -> None:
    time.sleep(10)


def delete_pod() -> None:
    kubectl("delete", "pod", master()[0])


def drain() -> None:
    node = master()[1]
    kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data")
    kubectl("uncordon", node)


def upgrade(*values: str) -> None:
    run("helm", "upgrade", "redis-hive", CHART, *values, "--wait", f"--timeout={LIMIT}s")


def take_back() -> None:
    """Redis refuses a setting, so the rollout stops. The way back is the one in docs/operations.md."""
    run("helm", "upgrade", "redis-hive", CHART, "--set=redis.config=no-such-setting 1")
    failed = "--output=jsonpath={.items[*].status.initContainerStatuses[*].lastState.terminated.exitCode}"
    soon("a new pod fails", lambda: kubectl("get", "pods", "--selector=app.kubernetes.io/component=data", failed) != "")
    run("helm", "rollback", "redis-hive", "--wait", f"--timeout={LIMIT}s")


def to_statefulset() -> None:
    """As docs/upgrade.md describes it."""
    manifests = run("helm", "template", "redis-hive", CHART, "--set=kind=StatefulSet")
    run(str(ROOT / "deploy/kubernetes/to-statefulset"), "redis-hive", given=manifests)
    upgrade("--set=kind=StatefulSet")


def kill_pod() -> None:
    """Redis and its sidecar end at once. `kubectl delete pod --force` gives them two seconds, and the master moves."""
    uid = kubectl("get", "pod", master()[0], "--output=jsonpath={.metadata.uid}")
    killed = set()
    for process in Path("/proc").glob("[0-9]*"):
        # Others end meanwhile.
        with suppress(OSError):
            name = (process / "comm").read_text().strip()
            if f"/pod{uid}/" in (process / "cgroup").read_text() and name in ("redis-server", "redis-hive"):
                os.kill(int(process.name), signal.SIGKILL)
                killed.add(name)
    if len(killed) != 2:
        sys.exit(f"FAILED: killed only {killed}")


def admit_documented_pod() -> None:
    """The pod with which docs/operations.md restores keys is allowed in this namespace."""
    page = (ROOT / "docs/operations.md").read_text()
    pod = page.partition("kubectl apply --filename - <<'YAML'\n")[2].partition("\nYAML\n")[0]
    kubectl("apply", "--dry-run=server", "--filename=-", given=pod)


def cut_off() -> str:
    """The network link of the master's node goes down for 20 s."""
    pod, node = master()
    run("ip", "link", "set", node, "down")
    time.sleep(20)
    run("ip", "link", "set", node, "up")
    kubectl("wait", "--for=condition=Ready", f"node/{node}", f"--timeout={LIMIT}s")
    return node


def uninstall() -> None:
    """The commands for Helm in docs/kubernetes.md leave nothing of the hive, and no pod stays for a minute."""
    section = (ROOT / "docs/kubernetes.md").read_text().partition("\n## Uninstall\n")[2].partition("\n## ")[0]
    blocks = [part.partition("\n```")[0] for part in section.split("```sh cluster\n")[1:]]
    began = time.monotonic()
    for block in blocks:
        if "--kustomize" not in block:
            run("bash", "-ec", block)
    kinds = "all,configmaps,secrets,networkpolicies,poddisruptionbudgets,persistentvolumeclaims"

    def left() -> list[str]:
        return [name for name in kubectl("get", kinds, "--output=name").split() if "redis-hive" in name]

    soon("nothing of the hive is left", lambda: not left())
    took = time.monotonic() - began
    print(f"{'helm uninstall':34} {took:5.0f} s", flush=True)
    if took > 45:
        sys.exit("FAILED: a pod stayed in Terminating")


install()
admit_documented_pod()
step("nothing happens", nothing)
step("kubectl delete pod (the master)", delete_pod)
step("kubectl drain (its node)", drain)
step("helm upgrade", lambda: upgrade("--set=hive.settings.hold-timeout=6s"))
step("helm rollback", take_back)
step("deploy/kubernetes/to-statefulset", to_statefulset)
# From here on no acknowledged write may be lost, whatever happens to one node at a time. Until all nodes have the new
# settings, writes may stop for some seconds.
step("helm upgrade (to durable.yaml)", lambda: upgrade(f"--values={CHART}/examples/durable.yaml"), planned=False)
step("the master's pod is killed", kill_pod, planned=False)
step("the master's node is cut off", cut_off, planned=False)
uninstall()
