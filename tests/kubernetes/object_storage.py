"""Backs up to SeaweedFS, and restores into new releases, with the blocks of the manual."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

from scenario import (
    NAMESPACE,
    RESTORE_PAGE,
    ROOT,
    TIMEOUT,
    create_secret,
    documented,
    kubectl,
    list_pods,
    run,
    run_block,
    use_redis_with_tls,
    wait_until,
)
from sharding_names import create_certificate

BACKUP = ("docs/operate/backup.md", "To object storage")
RESTORE = (RESTORE_PAGE, "From object storage")
FLUSHALL = (RESTORE_PAGE, "After a FLUSHALL")
ADDRESS = "10.90.0.1"
KEYS = [f"order:{number}" for number in range(20)]
RESTORED = "--selector=app.kubernetes.io/instance=restored"
# The old release has all that could keep the job from its data.
SECURED = """
auth: {existingSecret: redis-hive, username: sidecar}
tls: {enabled: true, existingSecret: tls, serverName: redis, clientCertificates: required}
"""
# The upgrade that switches the backups on creates these, so its hook cannot use them.
ACCOUNTS = "    serviceAccount: {create: true}\nserviceAccount: {create: true}\n"


def block(section: tuple[str, str], text: str, language: str = "sh") -> str:
    """The first block with this text, for the bucket of this test."""
    found = next(block for block in documented(*section, language) if text in block)
    return re.sub(r"https://\S+", f"http://{ADDRESS}:8333", found).replace("my-backups", "backups")


def set_credentials(secret_key: str) -> None:
    kubectl("delete", "secret", "backup-storage", "--ignore-not-found")
    run_block(block(BACKUP, "create secret"), YOUR_ACCESS_KEY="writer", YOUR_SECRET_KEY=secret_key)


def send(release: str, commands: list[str]) -> list[str]:
    """The replies of the release's masters; none while it does not answer."""
    pods = list_pods(f"--selector=app.kubernetes.io/instance={release},!job-name")
    if not pods:
        return []
    pod = pods[0]["metadata"]
    client = "valkey-cli -c" if "redis-hive/shard" in pod["labels"] else "redis-cli -p 6380"
    if release != "restored":
        client = "{0} --tls --cacert {1}/ca.crt --cert {1}/tls.crt --key {1}/tls.key".format(
            client, "/etc/redis-hive-tls")
    script = f'{client} --no-auth-warning -a "$(head -n 1 /etc/redis-hive-secrets/redis-password)"'
    result = subprocess.run(["kubectl", "exec", "-i", pod["name"], "--container=redis", "--", "sh", "-c", script],
                            input="\n".join(commands) + "\n", capture_output=True, text=True, timeout=TIMEOUT)
    return [line for line in result.stdout.splitlines() if not line.startswith("->")]


def write(release: str, value: str) -> None:
    commands = [f"SET {key} {value}" for key in KEYS]
    wait_until(f"{release} takes writes", lambda: send(release, commands) == ["OK"] * len(KEYS))


def expect_restored(value: str, pod_count: int) -> None:
    def is_ready(pod: dict) -> bool:
        return any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"].get("conditions", []))

    wait_until("all pods are ready", lambda: [is_ready(pod) for pod in list_pods(RESTORED)] == [True] * pod_count)
    commands = [f"GET {key}" for key in KEYS]
    wait_until(f"all keys are '{value}'", lambda: send("restored", commands) == [value] * len(KEYS))


def back_up(chart: str, values: str = SECURED) -> str:
    """Installs a release with the name of its chart, and takes one backup. Returns that backup's path."""
    Path("my-values.yaml").write_text(values)
    run("helm", "install", chart, f"deploy/helm/{chart}", "--values=my-values.yaml", "--wait")
    write(chart, "saved")
    Path("my-values.yaml").write_text(values + block(BACKUP, "objectStorage", "yaml") + ACCOUNTS)
    set_credentials("writer-secret")
    log = run_block(block(BACKUP, "helm upgrade") + block(BACKUP, "create job"), redis_hive=chart)
    print(log.splitlines()[-1], flush=True)
    accounts = set(kubectl("get", "pods", "--output=jsonpath={..serviceAccountName}",
                           f"--selector=app.kubernetes.io/instance={chart}").split())
    if accounts != {chart, f"{chart}-upload"}:
        sys.exit(f"FAILED: the pods run as {accounts}")
    wait_until("the CronJob has the time that the alert reads", lambda: "lastSuccessfulTime" in json.loads(
        kubectl("get", f"cronjob/{chart}-upload", "--output=json"))["status"])

    set_credentials("wrong")
    started = time.monotonic()
    kubectl("create", "job", "refused", f"--from=cronjob/{chart}-upload")
    kubectl("wait", "--for=condition=Failed", "job/refused", "--timeout=180s")
    error = run_block(block((BACKUP[0], "When uploads fail"), "kubectl logs"), JOB="refused")
    if not re.search("SignatureDoesNotMatch.*backup-storage", error, re.DOTALL):
        sys.exit(f"FAILED: the job with wrong credentials says: {error}")
    print(f"{'wrong credentials fail the job':34} {time.monotonic() - started:5.0f} s", flush=True)
    set_credentials("writer-secret")
    return re.findall(rf"{NAMESPACE}/{chart}/backup-\w+", log)[0]


def status(pod: str) -> dict:
    return json.loads(subprocess.run(["kubectl", "exec", pod, "-c", "hive", "--", "redis-hive", "status", "--json"],
                                     stdout=subprocess.PIPE, timeout=TIMEOUT).stdout)


def undo_flushall(path: str) -> None:
    """The newest backup is one of the emptied hive."""
    started = time.monotonic()
    if send("redis-hive", ["FLUSHALL", "SET later 1"]) != ["OK", "OK"]:
        sys.exit("FAILED: the hive was not emptied")
    kubectl("create", "job", "emptied", "--from=cronjob/redis-hive-upload")
    kubectl("wait", "--for=condition=Complete", "job/emptied", "--timeout=180s")
    suspend, choose, *steps = documented(*FLUSHALL)
    if path not in run_block(suspend + choose):
        sys.exit(f"FAILED: the manual does not lead to {path}")
    rclone = Path(run(str(ROOT / "tests/object_storage/install")).strip(), "rclone")
    listing = run_block(block(BACKUP, "rclone lsf"), YOUR_ACCESS_KEY="reader", YOUR_SECRET_KEY="reader-secret",
                        shop=NAMESPACE, rclone=str(rclone))
    sizes = {name: int(size) for name, size in re.findall(r"(\S+)/dump.rdb (\d+)", listing)}
    if len(sizes) != 2 or max(sizes, key=sizes.__getitem__) != Path(path).name:
        sys.exit(f"FAILED: {path} is not the larger backup in this list: {listing}")
    values = block(RESTORE, "mode: persistent", "yaml").replace("persistent", "available")
    Path("restored-values.yaml").write_text(re.sub(r"shop/\S+", path, values))
    run_block(block(RESTORE, "helm install restored deploy/helm/redis-hive "))
    print(run_block(block(RESTORE, "redis-hive status") + "".join(steps), NAMESPACE=NAMESPACE), end="")
    if send("redis-hive", [f"GET {key}" for key in KEYS]) != ["saved"] * len(KEYS):
        sys.exit("FAILED: the hive lacks the keys of the backup")
    if b"later" not in next(Path().glob("since-the-accident-*.rdb")).read_bytes():
        sys.exit("FAILED: the write after the FLUSHALL was not saved")
    kubectl("delete", "pods", RESTORED, "--now")
    run_block(block(BACKUP, "create job"))
    print(f"{'restore after a FLUSHALL':34} {time.monotonic() - started:5.0f} s", flush=True)


def restore(chart: str, values: str, pod_count: int) -> None:
    started = time.monotonic()
    set_credentials("writer-secret")
    Path("restored-values.yaml").write_text(values.replace("shop/", f"{NAMESPACE}/"))
    run_block(block(RESTORE, f"helm install restored deploy/helm/{chart} "))
    print(run_block(block(RESTORE, "kubectl logs")), end="")
    expect_restored("saved", pod_count)
    states = {status(pod["metadata"]["name"])["restore"]["state"] for pod in list_pods(RESTORED)}
    if states - {"loaded-earlier"} != {"loaded"}:
        sys.exit(f"FAILED: after the restore, status says {states}")

    # From here on pods have to start without the bucket, and keep the newer data.
    write("restored", "newer")
    kubectl("delete", "secret", "backup-storage")
    first = list_pods(RESTORED)[0]["metadata"]["name"]
    has_volumes = kubectl("delete", "pvc", f"data-{first}", "--wait=false", "--ignore-not-found") != ""
    kubectl("delete", "pod", first)
    expect_restored("newer", pod_count)
    if has_volumes:
        kubectl("delete", "pods", RESTORED, "--grace-period=5")
        expect_restored("newer", pod_count)
    run("helm", "uninstall", "restored", "--wait")
    kubectl("delete", "pods", RESTORED, "--now")
    print(f"{'restore, and restart pods':34} {time.monotonic() - started:5.0f} s", flush=True)


@contextmanager
def with_bucket() -> Iterator[None]:
    create_secret()
    create_certificate("tls", "redis")
    # The restored release has no TLS, but an older server could not read the backup.
    use_redis_with_tls()
    server = int(run(str(ROOT / "tests/object_storage/server"), ADDRESS, mkdtemp(dir="/run")))
    try:
        yield
    finally:
        os.kill(server, signal.SIGKILL)


@with_bucket()
def hive() -> None:
    undo_flushall(back_up("redis-hive", SECURED + "mode: persistent\n"))
    # The pods have to start again without the ServiceAccount, which this deletes.
    run("helm", "rollback", "redis-hive", "1", "--wait")
    run("helm", "uninstall", "redis-hive", "--wait")
    for mode in ("available", "durable", "persistent"):
        restore("redis-hive", block(RESTORE, "mode: persistent", "yaml").replace("persistent", mode), 3)


@with_bucket()
def cluster() -> None:
    path = back_up("redis-hive-cluster")
    run("helm", "uninstall", "redis-hive-cluster", "--wait")
    restore("redis-hive-cluster", re.sub(r"shop/\S+", path, block(RESTORE, "shards:", "yaml")), 6)
