"""Raises the memory as the manual says, while the kernel kills the Redis of a pod again and again.

That pod has the lowest number, so a StatefulSet begins its rollout with a pod that still works.
"""

import json

import scenario
import sharding
from scenario import DATA_PODS, PASSWORD, documented, expect, kubectl, list_pods, output_of, run_block, wait_until

SECTION = ("docs/operate/upgrade.md", "Raise the memory while a pod is down")
HIVE_POD = "redis-hive-0"
# The first shard has the slot of this key.
LARGE_WRITE = ["SETRANGE", "{b}large", "100000000", "x"]


def redis_status(pod: str) -> dict:
    return list_pods(f"--field-selector=metadata.name={pod}")[0]["status"]["initContainerStatuses"][0]


def starve(pod: str, other_pod: str, *cli: str) -> None:
    """Lowers the limit of one running pod, which needs Kubernetes 1.34, and writes more data than it can hold."""
    little = {"memory": "64Mi"}
    patch = {"spec": {"initContainers": [{"name": "redis", "resources": {"requests": little, "limits": little}}]}}
    kubectl("patch", "pod", pod, "--subresource=resize", f"--patch={json.dumps(patch)}")
    wait_until("the limit is lowered", lambda: redis_status(pod)["resources"]["limits"]["memory"] == little["memory"])
    write = ["kubectl", "exec", other_pod, "--container=redis", "--", *cli, "-a", PASSWORD, *LARGE_WRITE]
    wait_until("a master has survived the write", lambda: output_of(*write).strip().endswith("100000001"))
    wait_until("Redis is killed again and again", lambda: redis_status(pod)["restartCount"] >= 2)
    reason = run_block(documented(*SECTION)[0].replace(HIVE_POD, pod))
    expect("OOMKilled" in reason, f"the manual's command shows '{reason}'")


def raise_memory(pod: str, release: str) -> None:
    for block in documented(*SECTION)[1:3]:
        run_block(block.replace("redis-hive ", f"{release} ").replace(HIVE_POD, pod))

    def is_raised(pod: dict) -> bool:
        is_ready = any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"].get("conditions", []))
        return is_ready and pod["spec"]["initContainers"][0]["resources"]["limits"]["memory"] == "2Gi"

    wait_until("all pods have the new limit", lambda: all(map(is_raised, list_pods(DATA_PODS))))


def hive() -> None:
    # These volumes would be too small for a new hive with the raised limit.
    with scenario.hive_with_apps("--set=mode=persistent,persistence.size=2Gi,upgradeCheck.enabled=true"):
        starve(HIVE_POD, "redis-hive-1", "redis-cli", "-p", "6380")
        scenario.step("raise the memory", lambda: raise_memory(HIVE_POD, "redis-hive"))


def cluster() -> None:
    """Without volumes, the pod that the rollout stops first has the only copy of its shard."""
    pod = f"{sharding.NAME}-0-0"
    scenario.create_secret(sharding.NAME)
    sharding.upgrade("persistence.enabled=false")
    sharding.wait_until_complete(3)
    starve(pod, f"{sharding.NAME}-0-1", "valkey-cli", "-c")
    sharding.step("raise the memory", lambda: raise_memory(pod, sharding.NAME), planned=False)
    expect(sharding.connect().exists(LARGE_WRITE[1]), "the shard has lost its data")
