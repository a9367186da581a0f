"""Follows the manual of the chart redis-hive-cluster, while redis-py writes in its cluster mode.

`tests/kubernetes/run sharding` starts this program inside the cluster. It prints a line for each step.
"""

import itertools
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError
from scenario import (
    PASSWORD,
    TIMEOUT,
    create_secret,
    documented,
    kubectl,
    list_pods,
    refusal_of,
    run,
    run_block,
    run_documented,
    wait_until,
)

NAME = "redis-hive-cluster"
PAGE = "docs/operate/cluster.md"
PODS = f"--selector=app.kubernetes.io/name={NAME}"
HELM_UPGRADE = [
    "helm", "upgrade", "--install", NAME, f"deploy/helm/{NAME}", "--reuse-values", "--wait", f"--timeout={TIMEOUT}s",
]

# The acknowledged keys of all steps.
written: list[str] = []


def upgrade(*values: str) -> None:
    run(*HELM_UPGRADE, *(f"--set={value}" for value in values))


def wait_until_complete(shards: int) -> None:
    def is_complete() -> bool:
        command = ["kubectl", "exec", f"{NAME}-0-0", "--", "redis-hive", "status", "--json"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        status = json.loads(result.stdout) if result.returncode == 0 else {}
        return status.get("wanted_shards") == shards and status["misplaced_slots"] == 0

    wait_until(f"the cluster has {shards} shards", is_complete)


def connect(**tls: object) -> RedisCluster:
    return RedisCluster(host=list_pods(PODS)[0]["status"]["podIP"], port=6379, password=PASSWORD, **tls)


def count_lost(client: RedisCluster) -> int:
    pipeline = client.pipeline()
    for key in written:
        pipeline.get(key)
    return pipeline.execute().count(None)


def step(name: str, shards: int, change: Callable[[], object], planned: bool = True) -> None:
    """Makes a change under load. Ends the test if a write is lost, or fails in a planned change."""
    client, stop = connect(), threading.Event()
    errors: list[str] = []

    def write() -> None:
        for number in itertools.takewhile(lambda _: not stop.wait(0.005), itertools.count()):
            try:
                client.set(f"{name} {number}", 1)
                written.append(f"{name} {number}")
            except (RedisError, RedisClusterException) as error:
                errors.append(repr(error))

    writer = threading.Thread(target=write, daemon=True)
    started, earlier = time.monotonic(), len(written)
    writer.start()
    wait_until("the client writes", lambda: len(written) > earlier)
    change()
    wait_until_complete(shards)
    if not writer.is_alive():
        sys.exit(f"FAILED: {name}: the client has crashed")
    stop.set()
    writer.join()
    seconds, writes, lost = time.monotonic() - started, len(written) - earlier, count_lost(connect())
    print(f"{name:34} {seconds:5.0f} s {writes:7} writes {len(errors):3} errors {lost:3} lost", flush=True)
    if lost or (errors and planned):
        sys.exit(f"FAILED: {name}: {errors[:3]}")


def drain() -> None:
    node = list_pods(PODS)[0]["spec"]["nodeName"]
    kubectl("drain", node, f"--pod-{PODS[2:]}", f"--timeout={TIMEOUT}s")
    kubectl("uncordon", node)


def resize_and_upgrade() -> None:
    grow, shrink = documented(PAGE, "Resize")
    move_slots, _, remove_pods = shrink.splitlines()
    step("3 to 4 shards", 4, lambda: run_block(grow))
    step("helm upgrade", 4, lambda: upgrade("podAnnotations.restarted=once"))
    step("drain", 4, drain)
    if "upgrade-check" not in refusal_of(*HELM_UPGRADE, "--set=shards=3"):
        sys.exit("FAILED: the upgrade that drops a shard fails for another reason")
    if "shard 3 still has 4096 slots" not in kubectl("logs", f"{NAME}-upgrade-check"):
        sys.exit("FAILED: the log of the hook lacks the reason")
    step("4 to 3 shards", 3, lambda: run_block(move_slots))
    step("remove the drained shard", 3, lambda: run_block(remove_pods))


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
    Path("backup.yaml").write_text(documented(PAGE, "Back up and restore", "yaml")[0])
    run(*HELM_UPGRADE, "--values=backup.yaml")
    run_documented(PAGE, "Back up and restore")
    kubectl("wait", "--for=condition=Complete", "job/backup-now", f"--timeout={TIMEOUT}s")
    return max(folder.iterdir()).name


def uninstall() -> None:
    run("helm", "uninstall", NAME, "--wait")
    kubectl("delete", "persistentvolumeclaims", PODS)


def restore_with_tls(backup: str) -> None:
    """The new cluster has the values that the first one lacks."""
    started = time.monotonic()
    run_block(documented("docs/connect/tls.md", "Create the certificate")[0])
    kubectl("create", "secret", "generic", "tls", "--from-file=ca.crt", "--from-file=tls.crt", "--from-file=tls.key")
    run(*HELM_UPGRADE, "--values=backup.yaml", f"--set=backup.restoreFrom={backup},persistence.enabled=true",
        "--set=auth.existingSecret=redis-hive,auth.username=hive",
        "--set=tls.enabled=true,tls.existingSecret=tls,tls.serverName=redis-hive")
    wait_until_complete(3)
    lost = count_lost(connect(ssl=True, ssl_ca_certs="ca.crt", ssl_check_hostname=False))
    seconds = time.monotonic() - started
    print(f"{'restore, with TLS':34} {seconds:5.0f} s {len(written):7} keys {lost:16} lost", flush=True)
    if lost:
        sys.exit("FAILED: the restored cluster lacks keys")


def main() -> None:
    kubectl("create", "namespace", "sharding")
    kubectl("label", "namespace", "sharding", "pod-security.kubernetes.io/enforce=restricted")
    kubectl("config", "set-context", "--current", "--namespace=sharding")
    create_secret("sharding")
    run_documented(PAGE, "Install")
    wait_until_complete(3)
    kubectl("exec", f"{NAME}-0-0", "--", "redis-hive", "cluster", "check")
    through_service = ["valkey-cli", "-e", "-c", "-h", NAME, "-a", PASSWORD, "SET", "service", "1"]
    kubectl("exec", f"{NAME}-0-0", "--container=redis", "--", *through_service)
    written.append("service")
    resize_and_upgrade()
    step("all pods are deleted", 3, lambda: kubectl("delete", "pods", PODS, "--grace-period=5"), planned=False)
    with TemporaryDirectory(dir="/tmp") as folder:
        backup = back_up(Path(folder))
        uninstall()
        restore_with_tls(backup)
        uninstall()


if __name__ == "__main__":
    main()
