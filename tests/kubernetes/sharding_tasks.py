"""Does the rarer tasks of the manual on one cluster, while redis-py writes in its cluster mode."""

import sys
import time

from scenario import (
    TIMEOUT,
    VOLUMES_PAGE,
    create_secret,
    documented,
    kubectl,
    refusal_of,
    run,
    run_block,
    run_documented,
    wait_until,
)
from sharding import (
    HELM_UPGRADE,
    NAME,
    PAGE,
    PODS,
    RESIZE_PAGE,
    healthy_status,
    pod_ids,
    step,
    uninstall,
    upgrade,
    wait_until_complete,
)

VALUES = "auth.existingSecret=redis-hive,persistence.enabled=true"


def switch_over() -> None:
    def masters() -> list[str]:
        shards = healthy_status()["shards"]
        return [node["address"] for shard in shards for node in shard["nodes"] if node["state"] == "master"]

    old_master = masters()[1]
    kubectl("exec", f"{NAME}-0-0", "--", "redis-hive", "switchover", "--shard", "1")
    wait_until_complete(4)
    if old_master in masters():
        sys.exit("FAILED: shard 1 has its old master")


def enlarge_volumes() -> None:
    pods = pod_ids()
    run_documented(VOLUMES_PAGE, "Make the volumes of a cluster larger")
    size = "spec.resources.requests.storage"
    claims = kubectl("get", "persistentvolumeclaims", PODS, f"--output=jsonpath={{..{size}}}").split()
    templates = kubectl("get", "statefulsets", PODS, f"--output=jsonpath={{..{size}}}").split()
    if (claims, templates) != (["16Gi"] * 8, ["16Gi"] * 4):
        sys.exit(f"FAILED: the claims have {claims}, and the StatefulSets {templates}")
    if pod_ids() != pods:
        sys.exit("FAILED: pods were replaced")


def expect_claims(count: int) -> None:
    claims = kubectl("get", "persistentvolumeclaims", "--output=name").split()
    if len(claims) != count:
        sys.exit(f"FAILED: expected {count} claims, but found {claims}")


def reinstall_with_fewer_shards() -> None:
    """The claims of four shards remain, and the new release has three."""
    (install,) = documented(PAGE, "Volumes of an earlier installation")
    delete_drained_claims = documented(RESIZE_PAGE, "Remove shards")[-1]
    run_block(documented(PAGE, "Uninstall")[0])
    wait_until("the pods are gone", lambda: not pod_ids())
    error = refusal_of(*HELM_UPGRADE, f"--set={VALUES},shards=3")
    if "shards=4" not in error:
        sys.exit(f"FAILED: the refusal of three shards does not name the way out: {error}")
    # The manual says to repeat all values of the earlier installation.
    run_block(f"{install.rstrip()} --set persistence.size=16Gi")

    def shrink() -> None:
        wait_until_complete(3)
        upgrade("drainingShards=0")
        run_block(delete_drained_claims)

    # The step also looks for the keys of the first installation.
    step("3 shards over the claims of 4", shrink)
    expect_claims(6)


def apply_twice() -> None:
    """The manual leaves the hooks out. The second apply must also pass with them, although their pods cannot change."""
    started = time.monotonic()
    apply = documented(PAGE, "Argo CD and `helm template`")[0]
    run_block(apply)
    wait_until_complete(3)
    run_block(apply)
    for values in ("shards=3", "shards=3,drainingShards=1"):
        manifests = run("helm", "template", NAME, f"deploy/helm/{NAME}", f"--set={VALUES},{values}")
        kubectl("apply", "--filename=-", stdin=manifests)
    kubectl("rollout", "status", f"statefulset/{NAME}-3", f"--timeout={TIMEOUT}s")
    wait_until_complete(3)
    print(f"{'helm template | kubectl apply':34} {time.monotonic() - started:5.0f} s", flush=True)


def tasks() -> None:
    create_secret()
    upgrade(VALUES, "shards=4")
    wait_until_complete(4)
    step("helm test", lambda: run("helm", "test", NAME))
    step("redis-hive check", lambda: kubectl("exec", f"{NAME}-0-0", "--", "redis-hive", "check"))
    step("redis-hive switchover", switch_over)
    step("larger volumes", enlarge_volumes)
    reinstall_with_fewer_shards()
    uninstall()
    expect_claims(0)
    apply_twice()
