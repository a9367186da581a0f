"""Follows the manual of the chart redis-hive-cluster, while redis-py writes in its cluster mode."""

import json
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import redis
from redis import Redis
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisError

import testbed
from scenario import (
    PASSWORD,
    TIMEOUT,
    create_secret,
    documented,
    expect_quiet_probe,
    kubectl,
    list_pods,
    refusal_of,
    run,
    run_block,
    run_documented,
    wait_until,
)
from testbed.writer import Write, Writer, count_missing, in_turn, setting

NAME = "redis-hive-cluster"
PAGE = "docs/cluster/install.md"
CLUSTER_BACKUP_PAGE = "docs/cluster/backup.md"
RESIZE_PAGE = "docs/cluster/resize.md"
PODS = f"--selector=app.kubernetes.io/name={NAME}"
HELM_UPGRADE = [
    "helm", "upgrade", "--install", NAME, f"deploy/helm/{NAME}", "--reuse-values", "--wait", f"--timeout={TIMEOUT}s",
]
# In seconds. A takeover beside silent masters needs masters that have not changed for two node timeouts.
STABLE_MASTERS = 2 * 5 + 5
# The longest time in seconds from the death of a machine until every shard takes writes.
MAX_OUTAGE = 25
# In seconds. A master that has served this long without its replica reopens alone after a restart.
REPLICA_ABSENCE = 60
# The longest time in seconds from the deletion of that master's pod until it serves again.
MAX_REOPENING = 90

# The acknowledged keys of all steps.
written: list[str] = []


def upgrade(*values: str) -> None:
    run(*HELM_UPGRADE, *(f"--set={value}" for value in values))


def pod_ids() -> set[str]:
    return {pod["metadata"]["uid"] for pod in list_pods(PODS)}


def wanted_shards() -> int:
    return int(kubectl("get", "configmap", f"{NAME}-shards", "--output=jsonpath={.data.shards}"))


def healthy_status() -> dict:
    """The status of the cluster, or nothing while it has a problem."""
    command = ["kubectl", "exec", f"{NAME}-0-0", "--", "redis-hive", "status", "--json"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    return json.loads(result.stdout) if result.returncode == 0 else {}


def wait_until_complete(shards: int) -> None:
    def is_complete() -> bool:
        status = healthy_status()
        return status.get("wanted_shards") == shards and status["misplaced_slots"] == 0

    wait_until(f"the cluster has {shards} shards", is_complete)


def connect(**tls: object) -> RedisCluster:
    nodes = [ClusterNode(pod["status"]["podIP"], 6379) for pod in list_pods(PODS) if "podIP" in pod["status"]]
    return RedisCluster(startup_nodes=nodes, password=PASSWORD, **tls)


def step(name: str, change: Callable[[], object], planned: bool = True) -> None:
    """Makes a change under load. Ends the test if a write is lost, or fails in a planned change."""
    started = time.monotonic()
    with Writer(name, setting(connect()), interval=0.005) as writer:
        writer.wait_for_writes()
        change()
        wait_until_complete(wanted_shards())
    written.extend(writer.keys)
    seconds, errors, lost = time.monotonic() - started, writer.errors, count_missing(connect(), written)
    print(f"{name:34} {seconds:5.0f} s {writer.writes:7} writes {errors.total():3} errors {lost:3} lost", flush=True)
    # Any other exception than those of redis-py is a crash of the client.
    crashes = [error for error in errors if not hasattr(redis.exceptions, error.partition(":")[0])]
    if lost or crashes or (errors and planned):
        sys.exit(f"FAILED: {name}: {errors}")


def drain() -> None:
    node = list_pods(PODS)[0]["spec"]["nodeName"]
    kubectl("drain", node, f"--pod-{PODS[2:]}", f"--timeout={TIMEOUT}s")
    kubectl("uncordon", node)


def resize_and_upgrade() -> None:
    (grow,) = documented(RESIZE_PAGE, "Add shards")
    move_slots, remove_pods, _ = documented(RESIZE_PAGE, "Remove shards")
    step("3 to 4 shards", lambda: run_block(grow))
    step("helm upgrade", lambda: upgrade("podAnnotations.restarted=once"))
    expect_even_pods()
    step("drain", drain)
    if "drainingShards=1" not in refusal_of(*HELM_UPGRADE, "--set=shards=3"):
        sys.exit("FAILED: the refusal of three shards does not name the way to shrink")
    if "upgrade-check" not in refusal_of(*HELM_UPGRADE, "--set=shards=3,confirmChange=always"):
        sys.exit("FAILED: the upgrade that drops a shard fails for another reason")
    if not {"3", "4096", "drainingShards"} <= set(re.findall(r"\w+", kubectl("logs", f"{NAME}-upgrade-check"))):
        sys.exit("FAILED: the log of the hook lacks the reason")
    step("4 to 3 shards", lambda: run_block(move_slots))
    step("remove the drained shard", lambda: run_block(remove_pods))


def back_up(folder: Path) -> str:
    """Returns the name of the backup. All nodes see the same /tmp, so every pod can mount a folder there."""
    folder.chmod(0o777)
    spec = {"storageClassName": "", "accessModes": ["ReadWriteMany"]}
    for kind, name, details in [
        ("PersistentVolume", "cluster-backups", {"capacity": {"storage": "1Gi"}, "hostPath": {"path": str(folder)}}),
        ("PersistentVolumeClaim", "backups", {"resources": {"requests": {"storage": "1Gi"}}}),
    ]:
        item = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec | details}
        kubectl("apply", "--filename=-", stdin=json.dumps(item))
    Path("backup.yaml").write_text(documented(CLUSTER_BACKUP_PAGE, "Schedule backups", "yaml")[0])
    run_documented(CLUSTER_BACKUP_PAGE, "Schedule backups")
    for _ in range(2):
        earlier = set(folder.iterdir())
        run_documented(CLUSTER_BACKUP_PAGE, "Take a backup now")
        if not set(folder.iterdir()) - earlier:
            sys.exit("FAILED: backup-now has written no new backup")
    return max(folder.iterdir()).name


def install_as_documented() -> None:
    # `auth.generate` keeps an existing Secret, so the cluster gets the password that the clients of the tests know.
    create_secret(NAME)
    run_documented(PAGE, "Install the chart")


def uninstall() -> None:
    run_documented(PAGE, "Uninstall")
    wait_until("the pods are gone", lambda: not pod_ids())


def restore_with_tls(backup: str) -> None:
    """The new cluster has the values that the first one lacks."""
    started = time.monotonic()
    create_secret()
    run_block(documented("docs/connect/tls.md", "Create the certificate")[0])
    kubectl("create", "secret", "generic", "tls", "--from-file=ca.crt", "--from-file=tls.crt", "--from-file=tls.key")
    run(*HELM_UPGRADE, "--values=backup.yaml", f"--set=backup.restoreFrom={backup},persistence.enabled=true",
        "--set=auth.existingSecret=redis-hive,auth.username=hive",
        "--set=tls.enabled=true,tls.existingSecret=tls,tls.serverName=redis-hive")
    wait_until_complete(3)
    lost = count_missing(connect(ssl=True, ssl_ca_certs="ca.crt", ssl_check_hostname=False), written)
    seconds = time.monotonic() - started
    print(f"{'restore, with TLS':34} {seconds:5.0f} s {len(written):7} keys {lost:16} lost", flush=True)
    if lost:
        sys.exit("FAILED: the restored cluster lacks keys")
    expect_quiet_probe(f"{NAME}-0-0")


def follow_manual() -> None:
    install_as_documented()
    wait_until_complete(3)
    kubectl("exec", f"{NAME}-0-0", "--", "redis-hive", "cluster", "check")
    through_service = ["valkey-cli", "-e", "-c", "-h", NAME, "-a", PASSWORD, "SET", "service", "1"]
    kubectl("exec", f"{NAME}-0-0", "--container=redis", "--", *through_service)
    written.append("service")
    resize_and_upgrade()
    step("all pods are deleted", lambda: kubectl("delete", "pods", PODS, "--grace-period=5"), planned=False)
    with TemporaryDirectory(dir="/tmp") as folder:
        backup = back_up(Path(folder))
        uninstall()
        restore_with_tls(backup)
        uninstall()


def expect_even_pods() -> None:
    counts = Counter(pod["spec"]["nodeName"] for pod in list_pods(PODS))
    if sorted(counts.values()) != [2, 3, 3]:
        sys.exit(f"FAILED: the pods are not spread evenly: {dict(counts)}")


def master_machines(status: dict) -> list[str]:
    return [node["machine"] for shard in status["shards"] for node in shard["nodes"] if node["state"] == "master"]


def wait_until_spread() -> dict:
    """Returns the status once any machine may die, and the masters have stayed in place for long enough."""
    status: dict = {}
    masters: list[str] = []
    since = time.monotonic()

    def is_spread() -> bool:
        nonlocal status, masters, since
        status, earlier = healthy_status(), masters
        masters = master_machines(status) if status else []
        at_risk = any(problem["code"] == "cluster-same-machine" for problem in status.get("diagnosis", []))
        if not masters or masters != earlier or at_risk or 2 * max(Counter(masters).values()) > len(masters):
            since = time.monotonic()
        return time.monotonic() - since > STABLE_MASTERS

    wait_until("the masters are spread", is_spread)
    return status


def connect_to_node(address: str) -> Redis:
    return testbed.connect(address, timeout=0.5, socket_connect_timeout=0.5, password=PASSWORD)


def find_tag(master: Redis) -> int:
    """Returns a hash tag of the master's shard. It answers MOVED for the others."""
    for tag in range(1000):
        with suppress(RedisError):
            master.exists(f"{{{tag}}}")
            return tag
    raise RuntimeError("the master serves no key")


def shard_writer(shard: dict, prefix: str) -> Writer:
    """Writes to one shard, through any of its nodes that accepts it, and remembers only the replicated keys."""

    def replicating(client: Redis) -> Write:
        return lambda key: client.pipeline(transaction=False).set(key, 1).wait(1, 100).execute()[1] > 0

    nodes = sorted(shard["nodes"], key=lambda node: node["state"] != "master")
    clients = [connect_to_node(node["address"]) for node in nodes]
    return Writer(f"{{{find_tag(clients[0])}}} {prefix}", in_turn(list(map(replicating, clients))), interval=0.02)


def lose_machine(machine: str, status: dict) -> None:
    """Takes the network link of a machine down until every shard takes writes again."""
    earlier = len(written)
    writers = [shard_writer(shard, machine).start() for shard in status["shards"]]

    def all_write_since(start: float) -> bool:
        # The surviving masters take writes until the node timeout, so an old write proves nothing.
        return all(writer.last_writes[0] > max(start, time.monotonic() - 1) for writer in writers)

    wait_until("every shard takes writes", lambda: all_write_since(0) and all(len(it.keys) > 50 for it in writers))
    run("ip", "link", "set", machine, "down")
    died = time.monotonic()
    try:
        # A reply that was on its way at the death does not count.
        while not (serves := all_write_since(died + 0.5)) and time.monotonic() - died < 2 * MAX_OUTAGE:
            time.sleep(0.1)
        seconds = time.monotonic() - died
    finally:
        run("ip", "link", "set", machine, "up")
    kubectl("wait", "--for=condition=Ready", f"node/{machine}", f"--timeout={TIMEOUT}s")
    wait_until_complete(len(writers))
    for writer in writers:
        written.extend(writer.stop())
    name = f"{machine} dies with {master_machines(status).count(machine)} masters"
    lost = count_missing(connect(), written)
    print(f"{name:34} {seconds:5.1f} s {len(written) - earlier:7} writes {lost:14} lost", flush=True)
    if lost:
        sys.exit(f"FAILED: {name}: replicated writes are lost")
    if seconds > MAX_OUTAGE:
        sys.exit(f"FAILED: {name}: " + (f"more than {MAX_OUTAGE} s" if serves else "no writes until it returned"))


def dead_machines() -> None:
    """Four shards on three machines, so one machine has half of the masters. That machine dies first."""
    create_secret()
    upgrade("auth.existingSecret=redis-hive", "shards=4", "persistence.enabled=true")
    expect_even_pods()
    remaining = {pod["spec"]["nodeName"] for pod in list_pods(PODS)}
    while remaining:
        status = wait_until_spread()
        machine = max(sorted(remaining), key=master_machines(status).count)
        remaining.remove(machine)
        lose_machine(machine, status)
    uninstall()


def restart_master(name: str, key: str) -> float:
    """Replaces the pod of a master. Returns the seconds until the new pod has taken a write of this key."""

    def find_pod() -> dict:
        return next((pod for pod in list_pods(PODS) if pod["metadata"]["name"] == name), {})

    old, deleted = find_pod()["metadata"]["uid"], time.monotonic()
    # With more time, the only copy of a shard would wait for a replica to take over.
    kubectl("delete", "pod", name, "--grace-period=1")
    while time.monotonic() - deleted < MAX_REOPENING:
        pod = find_pod()
        if pod and pod["metadata"]["uid"] != old and "podIP" in pod["status"]:
            with suppress(RedisError):
                connect_to_node(pod["status"]["podIP"]).set(key, 1)
                written.append(key)
                return time.monotonic() - deleted
        time.sleep(1)
    print(kubectl("logs", name, "--all-containers", "--tail=20"), file=sys.stderr)
    sys.exit(f"FAILED: {name} takes no writes {MAX_REOPENING} s after its restart")


def dead_replica() -> None:
    """A master restarts a minute after the machine of its replica has died, and must serve again by itself."""
    create_secret()
    upgrade("auth.existingSecret=redis-hive", "persistence.enabled=true")
    master, replica = sorted(wait_until_spread()["shards"][0]["nodes"], key=lambda node: node["state"] != "master")
    client, machine = connect_to_node(master["address"]), replica["machine"]
    tag = find_tag(client)
    run("ip", "link", "set", machine, "down")
    try:
        # Only the master's disk has these keys. A write may time out while another shard fails over.
        with Writer(f"{{{tag}}} alone", setting(client), interval=0.05) as writer:
            time.sleep(REPLICA_ABSENCE)
        written.extend(writer.keys)
        if not written:
            sys.exit("FAILED: the master takes no writes without its replica")
        seconds = restart_master(master["name"], f"{{{tag}}} restarted")
    finally:
        run("ip", "link", "set", machine, "up")
    kubectl("wait", "--for=condition=Ready", f"node/{machine}", f"--timeout={TIMEOUT}s")
    wait_until_complete(3)
    name, lost = "a master restarts without replica", count_missing(connect(), written)
    print(f"{name:34} {seconds:5.1f} s {len(written):7} writes {lost:14} lost", flush=True)
    if lost:
        sys.exit(f"FAILED: {name}: acknowledged writes are lost")
    uninstall()


def upgrade_beside_pending_pod() -> None:
    """Pod 0 of shard 1 stays pending, because only the machine of pod 1 accepts pods."""
    machine = kubectl("get", "pod", f"{NAME}-1-1", "--output=jsonpath={.spec.nodeName}")
    others = f"--selector=kubernetes.io/hostname!={machine}"
    kubectl("cordon", others)
    kubectl("delete", "pod", f"{NAME}-1-0")
    without_wait = [word for word in HELM_UPGRADE if word != "--wait"]
    # This upgrade changes no pod.
    run(*without_wait, "--set=backup.keep=7")
    change = [*without_wait, "--set=podAnnotations.restarted=once"]
    refusal_of(*change)
    log = kubectl("logs", f"{NAME}-upgrade-check")
    if "shard 1" not in log and f"{NAME}-1-1" not in log:
        sys.exit(f"FAILED: the check before the upgrade says: {log}")
    run(*change, "--set=upgradeCheck.enabled=false")
    # The pod with the only copy stays until the other pod has the data.
    kubectl("uncordon", others)
    for statefulset in kubectl("get", "statefulsets", PODS, "--output=name").split():
        kubectl("rollout", "status", statefulset, f"--timeout={TIMEOUT}s")
    upgrade("upgradeCheck.enabled=true")


def grow_and_roll_back(wait: bool) -> None:
    """Ends with four shards if the hook refuses the rollback, and else with three."""
    run(*(word for word in HELM_UPGRADE if wait or word != "--wait"), "--set=shards=4")
    result = subprocess.run(["helm", "rollback", NAME], capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode == 0:
        # A kubelet may deliver the ConfigMap of the growth after the rollback, while the new pods still stop.
        wait_until("the pods of shard 3 are gone", lambda: not list_pods(f"{PODS},redis-hive/shard=3"))
    elif "rollback-check" in result.stderr:
        print(f"    refused: {kubectl('logs', f'{NAME}-rollback-check').strip()}", flush=True)
        if "another operation" not in (error := refusal_of(*HELM_UPGRADE)):
            sys.exit(f"FAILED: expected a release that is pending: {error}")
        run_documented("docs/cluster/upgrade.md", "A refused upgrade or rollback")
        upgrade()
    else:
        sys.exit(f"FAILED: the rollback fails for another reason: {result.stderr}")


def hooks() -> None:
    """Without volumes, the data is gone with the pods that Helm stops."""
    create_secret()
    upgrade("auth.existingSecret=redis-hive")
    wait_until_complete(3)
    step("helm upgrade beside a pending pod", upgrade_beside_pending_pod, planned=False)
    step("growth and rollback at once", lambda: grow_and_roll_back(wait=False), planned=False)
    if wanted_shards() == 3:
        step("growth, ready pods and rollback", lambda: grow_and_roll_back(wait=True), planned=False)
    uninstall()
