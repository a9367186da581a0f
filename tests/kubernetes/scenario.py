"""Changes a hive in a Kubernetes cluster step by step, while an application on every node writes.

The other files of scenarios use its helpers too. "Node" means a node of Kubernetes here.
"""

import json
import os
import re
import secrets
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZIP_DEFLATED, ZipFile

import redis

import testbed
from testbed import ROOT, connect

HERE = Path(__file__).parent
NAMESPACE = f"hive-test-{secrets.token_hex(3)}"
# Each scenario runs in a folder with its own copy of deploy/.
CHART = "deploy/helm/redis-hive"
DURABLE = f"--values={CHART}/examples/durable.yaml"
PERSISTENT = f"--values={CHART}/examples/persistent.yaml"
VOLUMES_PAGE = "docs/operate/volumes.md"
INSTALL_PAGE = "docs/start/install.md"
RESTORE_PAGE = "docs/operate/restore.md"
DATA_PODS = "--selector=app.kubernetes.io/component=data"
PASSWORD = secrets.token_hex(32)
# The limit for any command or wait, in seconds. A rollout takes less than two minutes.
TIMEOUT = 600
# The longest time without a write in a planned change, in seconds. Clients time out after 1 s, so
# an outage shows here and not as a refusal.
MAX_GAP = 5
# The longest time from a full sync on disk until writes resume, in seconds.
MAX_RESUME = 5
# How long a hive without a running copy waits for its last volume, in seconds.
VOLUME_WAIT = 30
# Enough keys for every shard to get some.
KEY_COUNT = 50
# The application has the connect timeout that docs/connect/clients.md advises.
APP_SETTINGS = """import os, testbed
client = testbed.connect("redis-hive-write", 6379, 1, socket_connect_timeout=0.5, password=os.environ["REDIS_PASSWORD"])
"""


def run(*command: str, stdin: str | None = None) -> str:
    """Returns the output of a command. Ends the test if the command fails."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode != 0:
        sys.exit(f"FAILED: {' '.join(command)}\n{result.stdout}{result.stderr}")
    return result.stdout


def refusal_of(*command: str) -> str:
    """Returns the error of a command. Ends the test if the command succeeds."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode == 0:
        sys.exit(f"FAILED: not refused: {' '.join(command)}")
    return result.stderr


def output_of(*command: str) -> str:
    """The output of a command that may fail."""
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stdout


def expect(condition: object, description: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {description}")


@contextmanager
def timed(name: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"{name:34} {time.monotonic() - started:5.0f} s", flush=True)


def list_pods(*arguments: str) -> list[dict]:
    return json.loads(kubectl("get", "pods", *arguments, "--output=json"))["items"]


def kubectl(*arguments: str, stdin: str | None = None) -> str:
    return run("kubectl", *arguments, stdin=stdin)


def create_namespace() -> None:
    kubectl("create", "namespace", NAMESPACE)
    kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")


def delete_namespace() -> None:
    kubectl("delete", "namespace", NAMESPACE, "--wait=false")
    # Otherwise the pod with the last copy of the data would stay for a minute or more.
    kubectl("delete", "pods", "--all", "--now", "--wait=false")
    kubectl("delete", "namespace", NAMESPACE, "--ignore-not-found")


def apply(file: str, **placeholders: str) -> None:
    text = (HERE / file).read_text()
    for placeholder, value in (placeholders | {"NAMESPACE": NAMESPACE}).items():
        text = text.replace(placeholder, value)
    kubectl("apply", "--filename=-", stdin=text)


def create(api_version: str, kind: str, name: str, spec: dict) -> None:
    item = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}
    kubectl("create", "--filename=-", stdin=json.dumps(item))


def discard(release: str) -> None:
    """Uninstalls a release, and does not let its last pods wait for somebody to take their data."""
    run("helm", "uninstall", release)
    kubectl("delete", "pods", f"--selector=app.kubernetes.io/instance={release}", "--now")


def for_each_key(release: str, command: str) -> list[str]:
    """Sends a command, with `{}` for the key, from a pod of a hive or a cluster. Returns the lines of the replies."""
    pods = list_pods(f"--selector=app.kubernetes.io/instance={release}", "--field-selector=status.phase=Running")
    pod = pods[0]["metadata"]
    client = "valkey-cli -c" if "redis-hive/shard" in pod["labels"] else "redis-cli -p 6380"
    script = f"seq {KEY_COUNT} | sed 's/.*/{command.format('key:&')}/' | {client} -a {PASSWORD}"
    return output_of("kubectl", "exec", pod["name"], "--container=redis", "--", "sh", "-c", script).splitlines()


def write_keys(release: str) -> None:
    wait_until(f"{release} takes writes", lambda: for_each_key(release, "SET {} kept").count("OK") == KEY_COUNT)


def count_keys(release: str) -> int:
    return for_each_key(release, "GET {}").count("kept")


def replace_default_image(old_repository: str, repository: str, tag: str) -> None:
    """Changes the scenario's copy of the charts, so that the manual's commands run as they are written."""
    for values in Path("deploy/helm").glob("*/values.yaml"):
        pattern = rf"repository: {old_repository}(\n(?: *#.*\n)* *tag:).*"
        values.write_text(re.sub(pattern, rf'repository: {repository}\1 "{tag}"', values.read_text()))


def use_redis_with_tls() -> None:
    """Unlike the official image, the default Redis of our own cluster is built without TLS."""
    if tag := os.environ.get("HIVE_TLS_REDIS_TAG"):
        replace_default_image("library/redis", "library/redis", tag)


def documented(page: str, heading: str, language: str = "sh") -> list[str]:
    """The blocks of code in a section of the manual. The title of a page is a heading too."""
    section = f"\n{(ROOT / page).read_text()}".partition(f"# {heading}\n")[2].partition("\n## ")[0]
    blocks = re.findall(rf"^```{language}[ \w]*\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    if not blocks:
        sys.exit(f"FAILED: {page} has no block of {language} under {heading}")
    return blocks


def run_block(block: str, **placeholders: str) -> str:
    """Runs commands of the manual, and returns their output. In placeholders, `_` stands for `-`."""
    for placeholder, value in (placeholders | {"NAMESPACE": NAMESPACE}).items():
        block = block.replace(placeholder.replace("_", "-"), value)
    # `status` fails whenever two pods share a machine. `wait_until_stable` checks for all other problems.
    return run("bash", "-ec", block.replace("redis-hive status\n", "redis-hive status || true\n"))


def run_documented(page: str, heading: str, **placeholders: str) -> str:
    return "".join(run_block(block, **placeholders) for block in documented(page, heading))


def use_values(example: str) -> None:
    """Makes an example of the chart the file that the manual's commands use."""
    Path("my-values.yaml").write_text(Path(CHART, "examples", example).read_text())


def wait_until(description: str, condition: Callable[[], object]) -> None:
    testbed.wait_until(description, condition, TIMEOUT, interval=0.5)


def workload() -> str:
    """The Deployment or StatefulSet of the hive."""
    hive = "--selector=app.kubernetes.io/name=redis-hive"
    return kubectl("get", "deployments,statefulsets", hive, "--output=name").strip()


def status(pod: str = "") -> dict:
    """The status of this pod or of any, and nothing if the sidecar does not answer."""
    command = ["kubectl", "exec", pod or workload(), "--container=hive", "--", "redis-hive", "status", "--json"]
    return json.loads(output_of(*command) or "{}")


def problem(pod: str, code: str) -> str:
    """The text of a problem, if this pod reports it."""
    return " ".join(each["text"] for each in status(pod).get("diagnosis", []) if each["code"] == code)


def nodes_by_pod() -> dict[str, str]:
    return {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in list_pods(DATA_PODS)}


def pod_with_own_node() -> tuple[str, str]:
    """The names of a pod that shares its node with no other member, and of that node."""
    nodes = nodes_by_pod()
    return next((pod, node) for pod, node in nodes.items() if list(nodes.values()).count(node) == 1)


def master() -> tuple[str, str]:
    """The names of the master's pod and of its node."""
    pods = list_pods(DATA_PODS)
    address = status()["master"].split(":")[0]
    found = next(pod for pod in pods if pod["status"].get("podIP") == address)
    return found["metadata"]["name"], found["spec"]["nodeName"]


def wait_until_stable() -> None:
    """Waits until the rollout is complete and every copy is in sync."""
    kubectl("rollout", "status", workload(), f"--timeout={TIMEOUT}s")
    wait_until("the hive is healthy", is_healthy)


def is_healthy() -> bool:
    """Pods have to share a machine after a drain, or if the cluster has fewer machines than the hive has pods."""
    answer = status()
    return bool(answer) and all(each["code"] == "same-machine" for each in answer["diagnosis"])


def query_apps(path: str, cut_off_node: str | None = None) -> dict:
    """Requests a path from every application, and returns the responses by node."""
    pods = {pod["spec"]["nodeName"]: pod["metadata"]["name"] for pod in list_pods("--selector=app=app")}
    pods.pop(cut_off_node, None)
    expect(pods, "no application runs")
    url = f"/api/v1/namespaces/{NAMESPACE}/pods/{{}}:8080/proxy/{path}"
    return {node: json.loads(kubectl("get", "--raw", url.format(pod))) for node, pod in pods.items()}


def all_apps_write(cut_off_node: str | None = None) -> bool:
    """Whether every application has written since its last report."""
    return all(report["writes"] for report in query_apps("report", cut_off_node).values())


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
    missing = sum(query_apps("lost").values())
    print(f"{name:34} {elapsed:5.0f} s {writes:7} writes {gap * 1000:6.0f} ms longest gap "
          f"{errors.total():3} errors {missing:3} lost", flush=True)
    for text, count in errors.items():
        print(f"    {count} x {text}", flush=True)
    if missing or (planned and (refusals(reports) or gap > MAX_GAP)):
        sys.exit(f"FAILED: {name}")


def refusals(reports: list[dict]) -> list[str]:
    """The errors with which the hive answered.

    Lost connections are expected even in a planned change: a stopping sidecar closes its last
    clients after --drain-timeout, and one of them may be writing at that moment.
    """
    errors = [text for report in reports for text in report["errors"]]
    return [text for text in errors if not text.startswith(("ConnectionError", "TimeoutError"))]


def create_secret(name: str = "redis-hive") -> None:
    data = {"redis-password": PASSWORD, "hive-secret": secrets.token_hex(32)}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}
    kubectl("apply", "--filename=-", stdin=json.dumps(secret))


def start_apps() -> None:
    """A ConfigMap has the program and its packages, so the official image of Python is enough."""
    with ZipFile("packages.zip", "w", ZIP_DEFLATED) as archive:
        for package in (Path(module.__file__).parent for module in (redis, testbed)):
            for file in package.rglob("*.py"):
                archive.write(file, file.relative_to(package.parent))
    Path("settings.py").write_text(APP_SETTINGS)
    kubectl("create", "configmap", "app", f"--from-file=packages.zip,settings.py,{HERE}/app.py")
    apply("app.yaml", IMAGE=f"docker.io/library/python:3.{sys.version_info.minor}-slim")
    kubectl("rollout", "status", "daemonset/app", f"--timeout={TIMEOUT}s")


@contextmanager
def hive_with_apps(*values: str) -> Iterator[None]:
    create_secret()
    run("helm", "install", "redis-hive", CHART, *values, "--wait", f"--timeout={TIMEOUT}s")
    run("helm", "test", "redis-hive")
    start_apps()
    yield
    uninstall()


def idle() -> None:
    time.sleep(10)


def delete_pod() -> None:
    kubectl("delete", "pod", master()[0])


def drain_master() -> None:
    node = master()[1]
    kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data")
    kubectl("uncordon", node)


def upgrade(*values: str) -> None:
    run("helm", "upgrade", "redis-hive", CHART, *values, "--wait", f"--timeout={TIMEOUT}s")


def roll_back() -> None:
    """Rolls out a setting that Redis refuses, and rolls it back as docs/operate/troubleshooting.md says."""
    run("helm", "upgrade", "redis-hive", CHART, "--set=redis.config=no-such-setting 1")
    exit_codes = "--output=jsonpath={.items[*].status.initContainerStatuses[*].lastState.terminated.exitCode}"
    wait_until("a new pod fails", lambda: kubectl("get", "pods", DATA_PODS, exit_codes) != "")
    run("helm", "rollback", "redis-hive", "--wait", f"--timeout={TIMEOUT}s")


def to_statefulset() -> None:
    """Migrates the Deployment as docs/operate/upgrade.md says."""
    manifests = run("helm", "template", "redis-hive", CHART, "--set=kind=StatefulSet")
    run(str(ROOT / "deploy/kubernetes/to-statefulset"), "redis-hive", stdin=manifests)
    upgrade("--set=kind=StatefulSet")


def kill_pods(*arguments: str) -> None:
    """Kills the Redis and the sidecar of these pods at once.

    `kubectl delete pod --force` would give them two seconds, which is enough for a switchover.
    """
    kill_processes(pod_uids(*arguments))


def pod_uids(*arguments: str) -> list[str]:
    return kubectl("get", "pods", *arguments, "--no-headers", "--output=custom-columns=UID:.metadata.uid").split()


def kill_processes(uids: list[str]) -> None:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        # A process may end while it is being read.
        with suppress(OSError):
            name = (process / "comm").read_text().strip()
            cgroup = (process / "cgroup").read_text()
            if name in ("redis-server", "redis-hive") and any(f"/pod{uid}/" in cgroup for uid in uids):
                found.append(int(process.name))
    if len(found) < 2 * len(uids):
        sys.exit(f"FAILED: found only {len(found)} processes of {len(uids)} pods")
    for pid in found:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def admit_documented_pod() -> None:
    """Pod security must admit the pod with which docs/operate/restore.md restores keys."""
    page = (ROOT / RESTORE_PAGE).read_text()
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


def shrink() -> None:
    """Goes from four members to three, by the step that the chart's refusal names."""
    advice = re.search(r"--set '(.*)'", refusal_of("helm", "upgrade", "redis-hive", CHART, DURABLE))
    if advice is None:
        sys.exit("FAILED: the refusal names no step")
    upgrade(DURABLE, f"--set={advice[1]}")
    wait_until_stable()
    upgrade(DURABLE)
    wait_until("the fourth pod is gone", lambda: len(list_pods(DATA_PODS)) == 3)


def refuse_rollback() -> None:
    """The first revision has three members."""
    pods = pod_uids(DATA_PODS)
    refusal_of("helm", "rollback", "redis-hive", "1")
    if "#undo-a-change" not in (log := run_documented("docs/operate/upgrade.md", "Undo a change of the members")):
        sys.exit(f"FAILED: the check before the rollback says: {log}")
    if pod_uids(DATA_PODS) != pods:
        sys.exit("FAILED: the refused rollback has changed pods")


def roll_back_unchecked_and_forward() -> None:
    working = str(json.loads(run("helm", "status", "redis-hive", "--output=json"))["version"])
    run("helm", "rollback", "redis-hive", "1", "--no-hooks")
    wait_until("three pods are left", lambda: len(list_pods(DATA_PODS)) == 3)

    def names_the_way_out() -> bool:
        answer = status("redis-hive-0")
        codes = {each["code"] for each in answer.get("diagnosis", [])}
        return bool(codes & {"member-missing", "members-conflict"}) and answer["leader"] is None

    wait_until("status says how to end the outage", names_the_way_out)
    query_apps("report")
    started = time.monotonic()
    run("helm", "rollback", "redis-hive", working)
    wait_until("writes resume", all_apps_write)
    print(f"    writes resume {time.monotonic() - started:.0f} s after going back to the last working values")


def rollback() -> None:
    # The outage may begin only when the grace period of a stopping pod ends.
    values = [DURABLE, "--set=terminationGracePeriodSeconds=40,minReadySeconds=0"]
    with hive_with_apps(*values):
        for members in (4, 5):
            upgrade(*values, f"--set=replicas={members},quorum=3")
            wait_until_stable()
            step(f"a rollback from {members} to 3 is refused", refuse_rollback)
        step("a rollback without the check", roll_back_unchecked_and_forward, planned=False)


def switch_off(node: str) -> None:
    run("ip", "link", "set", node, "down")
    kubectl("wait", "--for=condition=Ready=Unknown", f"node/{node}", f"--timeout={TIMEOUT}s")


def upgrade_beside_dead_machine() -> str:
    """Kubernetes stops the highest pod although another one is down. That pod has to stay."""
    nodes = nodes_by_pod()
    highest = nodes.pop("redis-hive-2")
    dead = next(node for node, count in Counter(nodes.values()).items() if count == 1 and node != highest)
    switch_off(dead)
    command = ["helm", "upgrade", "redis-hive", CHART, DURABLE,
               "--set=upgradeCheck.enabled=true,hive.settings.hold-timeout=7s"]
    refusal_of(*command)
    exit_code = kubectl("get", "pod", "redis-hive-upgrade-check", "--output=jsonpath={..state.terminated.exitCode}")
    expect(exit_code == "1", f"the check before the upgrade says: {kubectl('logs', 'redis-hive-upgrade-check')}")
    query_apps("report", dead)
    run(*command, "--no-hooks")
    wait_until("the highest pod says why it stays", lambda: "--quorum 2" in problem("redis-hive-2", "stopping"))
    # A pod that does not stay has ended after --drain-timeout, which is 15 s.
    time.sleep(20)
    reports = list(query_apps("report", dead).values())
    if refusals(reports) or any(report["gap"] > MAX_GAP for report in reports):
        sys.exit(f"FAILED: writes stopped in the rollout: {reports}")
    run("ip", "link", "set", dead, "up")
    wait_until_stable()
    # The check passes now, and removes the pod of its failed run.
    run(*command)
    return dead


def claims_in_use() -> list[str]:
    claims = "--output=jsonpath={.items[*].spec.volumes[*].persistentVolumeClaim.claimName}"
    return kubectl("get", "pods", DATA_PODS, claims).split()


def switch_volumes_on() -> None:
    use_values("persistent.yaml")
    if "change-volumes" not in refusal_of("helm", "upgrade", "redis-hive", CHART, "--values=my-values.yaml"):
        sys.exit("FAILED: the refusal does not name the script")
    run_documented(VOLUMES_PAGE, "Switch volumes on")
    if len(claims_in_use()) != 3:
        sys.exit(f"FAILED: the pods have only {claims_in_use()}")


def switch_volumes_off() -> None:
    use_values("durable.yaml")
    run_documented(VOLUMES_PAGE, "Switch volumes off")
    if claims_in_use():
        sys.exit(f"FAILED: the pods still have {claims_in_use()}")


def delete_all_by_force() -> None:
    """The new pods start while the old processes still run."""
    kubectl("delete", "pods", DATA_PODS, "--force", "--grace-period=0")


def scale(replicas: int) -> None:
    kubectl("scale", "statefulset/redis-hive", f"--replicas={replicas}")
    wait_until(f"there are {replicas} pods", lambda: len(list_pods(DATA_PODS)) == replicas)


def scale_to_zero_and_back() -> None:
    scale(0)
    scale(3)


def replace_volume() -> None:
    pod = master()[0]
    query = ["get", "persistentvolumeclaim", f"data-{pod}", "--output=jsonpath={.spec.volumeName}"]
    old_volume = kubectl(*query)
    run_documented(VOLUMES_PAGE, "Replace a lost volume", POD=pod)
    wait_until_stable()
    if kubectl(*query) == old_volume:
        sys.exit("FAILED: the pod has its old volume")


def lose_volume_in_outage() -> None:
    """The master's volume is gone after all pods have stopped."""
    pod = master()[0]
    scale(0)
    kubectl("delete", "persistentvolumeclaim", f"data-{pod}")
    scale(3)


@contextmanager
def outage_without_member() -> Iterator[tuple[str, str]]:
    """Stops all pods, and keeps one away until the others serve. Yields its name and that of another pod."""
    absent, node = pod_with_own_node()
    present = next(pod for pod in nodes_by_pod() if pod != absent)
    scale(0)
    query_apps("report")
    kubectl("cordon", node)
    scale(3)
    yield absent, present
    wait_until("writes resume", all_apps_write)
    kubectl("uncordon", node)
    kubectl("wait", "--for=condition=Ready", f"pod/{absent}", f"--timeout={TIMEOUT}s")
    # If this pod was the master, it keeps its last, unconfirmed writes. `status` reports that until they are deleted.
    kubectl("exec", absent, "--container=redis", "--", "sh", "-c", "rm -rf /data/rescued/*-kept")


def start_by_itself() -> None:
    with outage_without_member() as (_, present):
        wait_until("the hive says that it will start", lambda: problem(present, "starts-soon"))


def start_without_member() -> None:
    with outage_without_member() as (absent, present):
        wait_until("the hive says for which member it waits",
                   lambda: f"start-without {absent}" in problem(present, "waits-for-disks"))
        time.sleep(VOLUME_WAIT + 10)
        if any(report["writes"] for report in query_apps("report").values()):
            sys.exit("FAILED: the hive began without a member")
        kubectl("exec", present, "--container=hive", "--", "redis-hive", "start-without", absent)


def redis_log(pod: str) -> str:
    """Empty until the container has started."""
    return output_of("kubectl", "logs", pod, "--container=redis", "--timestamps")


def is_master(pod: str) -> bool:
    address = kubectl("get", "pod", pod, "--output=jsonpath={.status.podIP}")
    return connect(address, password=PASSWORD).info("replication")["role"] == "master"


def restart_beside_dead_node(name: str, dead: str, pod: str, restart: Callable[[str], None]) -> None:
    """Writes must resume soon after the new pod has its full sync on disk."""
    query_apps("report", dead)
    started = time.time()
    restart(pod)

    def syncs() -> list[float]:
        lines = re.findall(r"^(\S+) .*AOF rewrite finished successfully", redis_log(pod), re.MULTILINE)
        return [at for line in lines if (at := datetime.fromisoformat(line).timestamp()) > started]

    wait_until("the full sync is on disk", lambda: bool(syncs()))
    synced_at = syncs()[0]
    # A gap that has not ended by then is reported as ending now, which is too late.
    time.sleep(max(0, synced_at + MAX_RESUME - time.time()))
    reports = query_apps("report", dead).values()
    resumed = max(report["gap_end"] for report in reports) - synced_at
    missing = sum(query_apps("lost", dead).values())
    print(f"{name:34} {max(report['gap'] for report in reports):5.1f} s without writes, until {resumed:.1f} s "
          f"after the full sync {missing:3} lost", flush=True)
    if missing or resumed > MAX_RESUME:
        sys.exit(f"FAILED: {name}: {status(pod)}")


def kill_and_delete(pod: str) -> None:
    """A master that gets SIGTERM would be a replica by the time it stops."""
    kill_pods(pod)
    kubectl("delete", "pod", pod, "--force", "--grace-period=0")


def delete_with_short_grace(pod: str) -> None:
    """The pod would stay for the quorum until the end of its own grace period."""
    kubectl("delete", "pod", pod, "--grace-period=5")


def force_staying_pod(pod: str) -> None:
    """The old processes keep the volume for more than a minute. The new Redis must start when they end."""
    old = pod_uids(pod)
    kubectl("delete", "pod", pod, "--wait=false")
    wait_until("the pod stays", lambda: re.search("--quorum|--sync-replicas", problem(pod, "stopping")))
    kubectl("delete", "pod", pod, "--force", "--grace-period=0")
    wait_until("its successor waits for the volume",
               lambda: output_of("kubectl", "exec", pod, "--container=redis", "--", "pidof", "flock"))
    time.sleep(70)
    kill_processes(old)
    freed_at = time.monotonic()
    wait_until("the new Redis starts", lambda: "Ready to accept" in redis_log(pod))
    elapsed = time.monotonic() - freed_at
    restarts = kubectl("get", "pod", pod, "--output=jsonpath={.status.initContainerStatuses[0].restartCount}")
    print(f"    Redis starts {elapsed:.1f} s after the volume is free, with {restarts} restarts")
    if restarts != "0" or elapsed > MAX_RESUME:
        sys.exit("FAILED: the new Redis did not wait for the volume")


def kill_all_beside_dead_node(dead: str) -> None:
    started = time.monotonic()
    kill_pods(DATA_PODS)
    query_apps("report", dead)
    wait_until("the hive starts by itself", lambda: all_apps_write(dead))
    elapsed = time.monotonic() - started
    missing = sum(query_apps("lost", dead).values())
    print(f"{'all processes are killed':34} {elapsed:5.1f} s without writes {missing:3} lost", flush=True)
    if missing or elapsed < VOLUME_WAIT:
        sys.exit("FAILED: the hive lost writes, or did not wait for the third volume")


def two_of_three() -> None:
    """One node stays down while the pods on the others restart."""
    with hive_with_apps(PERSISTENT):
        absent, dead = pod_with_own_node()
        switch_off(dead)
        for name, of_master, restart in [
            ("the master's pod restarts", True, kill_and_delete),
            ("the replica's pod restarts", False, delete_with_short_grace),
            ("a staying pod is deleted by force", False, force_staying_pod),
        ]:
            kubectl("wait", "--for=condition=Ready", "pods", DATA_PODS, f"--field-selector=spec.nodeName!={dead}",
                    f"--timeout={TIMEOUT}s")
            pod = next(pod for pod in nodes_by_pod() if pod != absent and is_master(pod) == of_master)
            restart_beside_dead_node(name, dead, pod, restart)
        kill_all_beside_dead_node(dead)

        run("ip", "link", "set", dead, "up")
        kubectl("wait", "--for=condition=Ready", f"node/{dead}", f"--timeout={TIMEOUT}s")
        step("the node returns", lambda: dead, planned=False)


def all_proxies_write() -> bool:
    client = ["kubectl", "exec", workload(), "--container=redis", "--", "timeout", "2", "redis-cli", "-a", PASSWORD]
    addresses = [pod["status"]["podIP"] for pod in list_pods("--selector=app=proxy")]
    return {output_of(*client, "-h", address, "SET", "through-proxy", "") for address in addresses} == {"OK\n"}


@hive_with_apps(DURABLE)
def lose_all_pods() -> None:
    """The new hive begins with a lower epoch than `redis-hive proxy` knows, which has to follow it."""
    apply("proxy.yaml", IMAGE=kubectl("get", workload(), '--output=jsonpath={..containers[?(@.name=="hive")].image}'))
    kubectl("rollout", "status", "daemonset/proxy", f"--timeout={TIMEOUT}s")
    for _ in range(3):
        kubectl("exec", workload(), "--container=hive", "--", "redis-hive", "switchover")
        wait_until_stable()
    wait_until("every proxy serves the old hive", all_proxies_write)
    old_epoch = status()["epoch"]
    started = time.monotonic()
    delete_all_by_force()
    wait_until_stable()
    if status()["epoch"] >= old_epoch:
        sys.exit("FAILED: the hive did not begin anew, so this shows nothing")
    wait_until("every proxy serves the new hive", all_proxies_write)
    print(f"{'all pods are deleted by force':34} {time.monotonic() - started:5.0f} s", flush=True)


def uninstall() -> None:
    """The commands in docs/start/install.md must remove all of the hive."""
    started = time.monotonic()
    run_documented(INSTALL_PAGE, "Uninstall")
    kinds = "all,configmaps,secrets,networkpolicies,poddisruptionbudgets,persistentvolumeclaims"

    def leftovers() -> list[str]:
        return [name for name in kubectl("get", kinds, "--output=name").split() if "redis-hive" in name]

    wait_until("nothing of the hive is left", lambda: not leftovers())
    elapsed = time.monotonic() - started
    print(f"{'helm uninstall':34} {elapsed:5.0f} s", flush=True)
    # A sidecar that stays for its last copy would need 60 s (--last-copy-timeout).
    if elapsed > 45:
        sys.exit("FAILED: a pod stayed in Terminating")


@hive_with_apps()
def changes() -> None:
    admit_documented_pod()
    step("nothing happens", idle)
    step("kubectl delete pod (the master)", delete_pod)
    step("helm upgrade", lambda: upgrade("--set=hive.settings.hold-timeout=6s"))
    step("helm rollback", roll_back)
    step("deploy/kubernetes/to-statefulset", to_statefulset)
    # Writes may stop for some seconds until all pods have the new settings.
    step("helm upgrade (to durable.yaml)", lambda: upgrade(DURABLE), planned=False)


@hive_with_apps()
def drain() -> None:
    step("kubectl drain (the master's node)", drain_master)


@hive_with_apps(DURABLE)
def dead_machine() -> None:
    step("helm upgrade beside a dead machine", upgrade_beside_dead_machine, planned=False)


@hive_with_apps(DURABLE)
def failures() -> None:
    step("the master's pod is killed", lambda: kill_pods(master()[0]), planned=False)
    step("the master's node is cut off", cut_off, planned=False)


@hive_with_apps(DURABLE)
def resize() -> None:
    step("from 3 to 4 members", lambda: upgrade(DURABLE, "--set=replicas=4,quorum=3"))
    step("from 4 to 3 members", shrink)


@hive_with_apps(DURABLE)
def volumes() -> None:
    step("volumes are switched on", switch_volumes_on)
    step("all pods are deleted by force", delete_all_by_force, planned=False)
    step("scale to 0 and back", scale_to_zero_and_back, planned=False)
    step("the master's volume is replaced", replace_volume)
    step("a volume is lost at 0 pods", lose_volume_in_outage, planned=False)
    step("volumes are switched off", switch_volumes_off)


@hive_with_apps(PERSISTENT)
def volume_outages() -> None:
    step("all processes are killed", lambda: kill_pods(DATA_PODS), planned=False)
    step("a member stays away at 0 pods", start_by_itself, planned=False)
    step("persistence.waitForAllVolumes", lambda: upgrade(PERSISTENT, "--set=persistence.waitForAllVolumes=true"))
    step("redis-hive start-without", start_without_member, planned=False)


@contextmanager
def task(name: str) -> Iterator[None]:
    """Prints how long a task of the manual takes until the hive is healthy."""
    with timed(name):
        yield
        wait_until_stable()


def wait_for_service() -> None:
    """kube-proxy refuses connections to a Service for a moment after its first pod has become ready."""
    ping = ["kubectl", "exec", workload(), "--container=redis", "--", "redis-cli", "-h", "redis-hive-write", "PING"]
    wait_until("the write Service accepts connections",
               lambda: subprocess.run(ping, capture_output=True, timeout=TIMEOUT).returncode == 0)


def expect_reply(expected: str, command: str, user: str = "default") -> None:
    """Sends a command through the write Service, with the password that the manual has left in a file."""
    password = Path("redis-password" if user == "default" else f"{user}-password").read_text()
    reply = kubectl("exec", workload(), "--container=redis", "--", "env", f"REDISCLI_AUTH={password}",
                    "redis-cli", "-h", "redis-hive-write", "--user", user, *command.split())
    if not reply.startswith(expected):
        sys.exit(f"FAILED: {command} as {user}: {reply}")


def add_backup_volume(folder: str) -> None:
    """All nodes see the same /tmp, so a folder there is a volume that every pod can mount."""
    Path(folder).chmod(0o777)
    spec = {"storageClassName": "local", "accessModes": ["ReadWriteMany"], "capacity": {"storage": "20Gi"},
            "hostPath": {"path": folder}}
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "backups"}, "spec": spec}
    kubectl("apply", "--filename=-", stdin=json.dumps(volume))
    claim, values = documented("docs/operate/backup.md", "Back up to a volume", "yaml")
    kubectl("apply", "--filename=-", stdin=claim)
    with Path("my-values.yaml").open("a") as file:
        file.write(values)
    run_documented("docs/operate/upgrade.md", "Upgrade and scale")
    wait_until("there is a backup", lambda: any(Path(folder).glob("backup_*.rdb")))


def restore_from_volume() -> None:
    expect_reply("OK", "SET shop:1 wrong")
    listing = run_documented(RESTORE_PAGE, "Open the backup volume")
    oldest = min(re.findall(r"backup_\S+\.rdb", listing))
    run_block(documented(RESTORE_PAGE, "Restore all data")[1], NAME_OF_THE_FILE=oldest)
    expect_reply("first", "GET shop:1")
    kubectl("delete", "pod", "rescue", "--now")


def switch_off_overnight() -> None:
    """The last write is in no regular backup. It returns first from the backup volume, and then from a file."""
    evening, morning, save, load = documented("docs/operate/maintenance.md", "Shut everything down")
    expect_reply("OK", "SET shop:1 last")
    for block in (save, evening, morning):
        run_block(block)
    wait_for_service()
    expect_reply("last", "GET shop:1")
    wait_until_stable()
    expect_reply("OK", "FLUSHALL")
    run_block(load)
    expect_reply("last", "GET shop:1")


def tasks() -> None:
    """Everyday tasks, one after the other on one hive, with only the commands of the manual."""
    with task("install"):
        run_documented(INSTALL_PAGE, "Create the Secret")
        run_documented(INSTALL_PAGE, "Install the chart")
        wait_for_service()
        expect_reply("OK", "SET shop:1 first")
    with TemporaryDirectory(dir="/tmp") as folder:
        with task("add a backup volume"):
            add_backup_volume(folder)
        with task("restore from the volume"):
            restore_from_volume()
        with task("switch off overnight"):
            switch_off_overnight()
        with task("add two users"):
            run_documented("docs/connect/users.md", "Give applications their own users")
            expect_reply("last", "GET shop:1", user="shop")
            expect_reply("NOPERM", "GET shop:1", user="mail")
        kubectl("delete", "secret/redis-hive-users", "persistentvolumeclaim/redis-hive-backups", "--wait=false")
        uninstall()


def expect_quiet_probe(pod: str) -> None:
    """The liveness probe has no password, so NOAUTH shows that its TLS handshake has worked."""
    probe = kubectl("get", "pod", pod, "--output=jsonpath={..livenessProbe.exec.command}")
    reply = kubectl("exec", pod, "--container=redis", "--", *json.loads(probe))
    expect("NOAUTH" in reply, f"the probe gets: {reply}")


def tls() -> None:
    """The manual's commands make a certificate, install the chart with it, and run `helm test`."""
    create_secret()
    use_values("durable.yaml")
    use_redis_with_tls()
    run_documented("docs/connect/tls.md", "Create the certificate", default=NAMESPACE)
    wait_until_stable()
    kubectl("exec", workload(), "--container=hive", "--", "redis-hive", "switchover")
    run("helm", "test", "redis-hive")
    expect_quiet_probe("redis-hive-0")
    kubectl("delete", "secret", "redis-hive-tls")
    uninstall()


def claim_labels() -> None:
    """Kubernetes refuses any change of a claim template. The pods need not start for that, so they get no Secret."""
    for chart, values in [("redis-hive", "mode=persistent"), ("redis-hive-cluster", "persistence.enabled=true")]:
        command = ["helm", "upgrade", "--install", chart, f"deploy/helm/{chart}", "--no-hooks", f"--set={values}"]
        notes = run(*command, "--set=persistence.labels.tier=first,persistence.annotations.owner=shop")
        expect("persistence.labels" not in notes, f"the installation warns: {notes}")
        claims = ["get", "pvc", f"--selector=tier=first,app.kubernetes.io/instance={chart}", "--output=yaml"]
        wait_until("the claims have the label and the annotation", lambda: "owner: shop" in kubectl(*claims))
        for change in (["--set=persistence.labels.tier=second"], []):
            advice = re.findall("kubectl label pvc.*", run(*command, *change))[0]
        run("helm", "rollback", chart, "1", "--no-hooks")
        run_block(advice, KEY="tier", VALUE="second")
        expect("owner: shop" not in kubectl(*claims), "the advised command has missed a claim")
        discard(chart)


def other_chart() -> None:
    """The hive begins with the volume of another Redis, and all pods get its data."""
    image = re.findall(r'image: "(.*/redis:.*)"', run("helm", "template", CHART))[0]
    apply("other-chart.yaml", IMAGE=image)
    kubectl("wait", "--for=condition=Ready", "pod/old-redis", f"--timeout={TIMEOUT}s")
    kubectl("exec", "old-redis", "--", "redis-cli", "-r", "1000", "INCR", "counter")
    kubectl("delete", "pod", "old-redis")
    create_secret()
    use_values("persistent.yaml")
    run_documented(VOLUMES_PAGE, "Begin with the volume of another chart", OLD_CLAIM="old-redis")
    wait_until_stable()
    found = [connect(pod["status"]["podIP"], password=PASSWORD).get("counter") for pod in list_pods(DATA_PODS)]
    if found != [b"1000"] * 3:
        sys.exit(f"FAILED: the pods have {found}")
    uninstall()


def release() -> None:
    """Publishes image and chart in a registry of the cluster, and installs from there."""
    program = os.environ["HIVE_BINARY"]
    if "=>" in subprocess.run(["ldd", program], capture_output=True, text=True).stdout:
        print(f"==== SKIPPED: release: {program} is not static", flush=True)
        return
    run(str(ROOT / "tests/release/install"), program)
