"""Changes a hive in a Kubernetes cluster step by step, while an application on every node writes.

`tests/kubernetes/run` starts this program inside the cluster. It prints a line for each step.
"Node" means a node of Kubernetes here.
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
# The limit for any command or wait, in seconds. A rollout takes less than a minute.
TIMEOUT = 180


def run(*command: str, stdin: str | None = None) -> str:
    """Returns the output of a command. Ends the test if the command fails."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode != 0:
        sys.exit(f"FAILED: {' '.join(command)}\n{result.stdout}{result.stderr}")
    return result.stdout


def kubectl(*arguments: str, stdin: str | None = None) -> str:
    return run("kubectl", *arguments, stdin=stdin)


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            print(kubectl("get", "events", "--sort-by=.lastTimestamp"), file=sys.stderr)
            sys.exit(f"FAILED: not within {TIMEOUT} s: {description}")
        time.sleep(0.5)


def workload() -> str:
    """The Deployment or StatefulSet of the hive."""
    hive = "--selector=app.kubernetes.io/name=redis-hive"
    return kubectl("get", "deployments,statefulsets", hive, "--output=name").strip()


def status() -> subprocess.CompletedProcess[str]:
    command = ["kubectl", "exec", workload(), "--container=hive", "--", "redis-hive", "status", "--json"]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)


def master() -> tuple[str, str]:
    """The names of the master's pod and of its node."""
    pods = json.loads(kubectl("get", "pods", "--selector=app.kubernetes.io/component=data", "--output=json"))["items"]
    address = json.loads(status().stdout)["master"].split(":")[0]
    found = next(pod for pod in pods if pod["status"].get("podIP") == address)
    return found["metadata"]["name"], found["spec"]["nodeName"]


def wait_until_stable() -> None:
    """Waits until the rollout is complete and every copy is in sync."""
    kubectl("rollout", "status", workload(), f"--timeout={TIMEOUT}s")
    wait_until("the hive is healthy", lambda: status().returncode == 0)


def query_apps(path: str) -> dict[str, dict]:
    """Requests a path from every application, and returns the responses by node."""
    answers = {}
    for pod in json.loads(kubectl("get", "pods", "--namespace=app", "--output=json"))["items"]:
        try:
            with urllib.request.urlopen(f"http://{pod['status']['podIP']}:8080/{path}", timeout=60) as response:
                answers[pod["spec"]["nodeName"]] = json.load(response)
        except OSError as error:
            sys.exit(f"FAILED: the application on {pod['spec']['nodeName']}: {error}")
    return answers


def step(name: str, change: Callable[[], str | None], planned: bool = True) -> None:
    """Makes a change, and prints and checks what the applications saw of it.

    If `change` returns a node, that node was cut off, and the errors of its application are
    ignored.
    """
    query_apps("report")
    started = time.monotonic()
    cut_off_node = change()
    wait_until_stable()
    elapsed = time.monotonic() - started
    reports = [report for node, report in query_apps("report").items() if node != cut_off_node]
    errors = sum((Counter(report["errors"]) for report in reports), Counter[str]())
    gap = max(report["gap"] for report in reports)
    writes = sum(report["writes"] for report in reports)
    missing = sum(response["missing"] for response in query_apps("check").values())
    print(f"{name:34} {elapsed:5.0f} s {writes:7} writes {gap * 1000:6.0f} ms longest gap "
          f"{errors.total():3} errors {missing:3} lost", flush=True)
    for text, count in errors.items():
        print(f"    {count} x {text}", flush=True)
    # Lost connections are expected even in a planned change: a stopping sidecar closes its last
    # clients after --drain-timeout, and one of them may be writing at that moment.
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
        kubectl("apply", f"--namespace={namespace}", "--filename=-", stdin=json.dumps(secret))
    run("helm", "install", "redis-hive", CHART, "--wait", f"--timeout={TIMEOUT}s")
    run("helm", "test", "redis-hive")
    script = str(Path(__file__).with_name("app.py"))
    kubectl("create", "configmap", "app", "--namespace=app", f"--from-literal=PYTHON={sys.executable}",
            f"--from-literal=SCRIPT={script}")
    kubectl("apply", "--namespace=app", f"--filename={Path(__file__).with_name('app.yaml')}")
    kubectl("rollout", "status", "daemonset/app", "--namespace=app", f"--timeout={TIMEOUT}s")


def idle() -> None:
    time.sleep(10)


def delete_pod() -> None:
    kubectl("delete", "pod", master()[0])


def drain() -> None:
    node = master()[1]
    kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data")
    kubectl("uncordon", node)


def upgrade(*values: str) -> None:
    run("helm", "upgrade", "redis-hive", CHART, *values, "--wait", f"--timeout={TIMEOUT}s")


def roll_back() -> None:
    """Rolls out a setting that Redis refuses, and rolls it back as docs/operate/troubleshooting.md says."""
    run("helm", "upgrade", "redis-hive", CHART, "--set=redis.config=no-such-setting 1")
    exit_codes = "--output=jsonpath={.items[*].status.initContainerStatuses[*].lastState.terminated.exitCode}"
    pods = "--selector=app.kubernetes.io/component=data"
    wait_until("a new pod fails", lambda: kubectl("get", "pods", pods, exit_codes) != "")
    run("helm", "rollback", "redis-hive", "--wait", f"--timeout={TIMEOUT}s")


def to_statefulset() -> None:
    """Migrates the Deployment as docs/operate/upgrade.md says."""
    manifests = run("helm", "template", "redis-hive", CHART, "--set=kind=StatefulSet")
    run(str(ROOT / "deploy/kubernetes/to-statefulset"), "redis-hive", stdin=manifests)
    upgrade("--set=kind=StatefulSet")


def kill_pod() -> None:
    """Kills the master's Redis and its sidecar at once.

    `kubectl delete pod --force` would give them two seconds, which is enough for a switchover.
    """
    uid = kubectl("get", "pod", master()[0], "--output=jsonpath={.metadata.uid}")
    killed = set()
    for process in Path("/proc").glob("[0-9]*"):
        # A process may end while it is being read.
        with suppress(OSError):
            name = (process / "comm").read_text().strip()
            if f"/pod{uid}/" in (process / "cgroup").read_text() and name in ("redis-server", "redis-hive"):
                os.kill(int(process.name), signal.SIGKILL)
                killed.add(name)
    if len(killed) != 2:
        sys.exit(f"FAILED: killed only {killed}")


def admit_documented_pod() -> None:
    """Pod security must admit the pod with which docs/operate/restore.md restores keys."""
    page = (ROOT / "docs/operate/restore.md").read_text()
    pod = page.partition("kubectl apply --filename - <<'YAML'\n")[2].partition("\nYAML\n")[0]
    kubectl("apply", "--dry-run=server", "--filename=-", stdin=pod)


def cut_off() -> str:
    """Takes the network link of the master's node down for 20 s."""
    node = master()[1]
    run("ip", "link", "set", node, "down")
    time.sleep(20)
    run("ip", "link", "set", node, "up")
    kubectl("wait", "--for=condition=Ready", f"node/{node}", f"--timeout={TIMEOUT}s")
    return node


def uninstall() -> None:
    """The commands in docs/start/install.md must remove all of the hive."""
    page = (ROOT / "docs/start/install.md").read_text()
    section = page.partition("\n## Uninstall\n")[2].partition("\n## ")[0]
    blocks = [part.partition("\n```")[0] for part in section.split("```sh cluster\n")[1:]]
    started = time.monotonic()
    for block in blocks:
        run("bash", "-ec", block)
    kinds = "all,configmaps,secrets,networkpolicies,poddisruptionbudgets,persistentvolumeclaims"

    def leftovers() -> list[str]:
        return [name for name in kubectl("get", kinds, "--output=name").split() if "redis-hive" in name]

    wait_until("nothing of the hive is left", lambda: not leftovers())
    elapsed = time.monotonic() - started
    print(f"{'helm uninstall':34} {elapsed:5.0f} s", flush=True)
    # A sidecar that stays for its last copy would need 60 s (--last-copy-timeout).
    if elapsed > 45:
        sys.exit("FAILED: a pod stayed in Terminating")


install()
admit_documented_pod()
step("nothing happens", idle)
step("kubectl delete pod (the master)", delete_pod)
step("kubectl drain (its node)", drain)
step("helm upgrade", lambda: upgrade("--set=hive.settings.hold-timeout=6s"))
step("helm rollback", roll_back)
step("deploy/kubernetes/to-statefulset", to_statefulset)
# From here on, no acknowledged write may be lost while only one node fails at a time. Writes may
# stop for some seconds until all pods have the new settings.
step("helm upgrade (to durable.yaml)", lambda: upgrade(f"--values={CHART}/examples/durable.yaml"), planned=False)
step("the master's pod is killed", kill_pod, planned=False)
step("the master's node is cut off", cut_off, planned=False)
uninstall()
