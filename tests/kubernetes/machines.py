"""What the scheduler does on machines without zones, and what the controllers do about a dead machine."""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import scenario
import sharding
import testbed
from scenario import (
    CHART,
    NAMESPACE,
    TIMEOUT,
    create,
    create_secret,
    documented,
    expect,
    kubectl,
    list_pods,
    run,
    run_block,
    timed,
    wait_until,
)

PODS = "--selector=app.kubernetes.io/part-of=redis-hive"
ZONE = "topology.kubernetes.io/zone"
DRIVER = "disks.example.com"
# In seconds. Without the taint, Kubernetes waits 360 s before it takes a disk from a dead machine.
MAX_DETACH = 120


@contextmanager
def without_zones() -> Iterator[None]:
    """Plain kubeadm and k3s give their nodes no zone."""
    nodes = json.loads(kubectl("get", "nodes", f"--selector={ZONE}", "--output=json"))["items"]
    kubectl("label", "nodes", "--all", f"{ZONE}-")
    try:
        yield
    finally:
        for node in (it["metadata"] for it in nodes):
            kubectl("label", "node", node["name"], f"{ZONE}={node['labels'][ZONE]}")


def start_idle_pod(node: str, requests: dict[str, str], *volumes: dict) -> None:
    security = {"runAsUser": 1001, "runAsNonRoot": True, "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}}
    container = {"name": "idle", "image": "localhost/pause:1", "resources": {"requests": requests},
                 "securityContext": security}
    create("v1", "Pod", f"idle-{node}", {"nodeName": node, "containers": [container], "volumes": volumes})


def expect_spread(name: str, expected: list[int]) -> None:
    for workload in kubectl("get", "deployments,statefulsets", "--output=name").split():
        kubectl("rollout", "status", workload, f"--timeout={TIMEOUT}s")
    wait_until("the old pods are gone", lambda: len(list_pods(PODS)) == sum(expected))
    counts = Counter(pod["spec"]["nodeName"] for pod in list_pods(PODS))
    print(f"{name:34} {dict(counts)}", flush=True)
    expect(sorted(counts.values()) == expected, f"{name}: the machines should have {expected} pods")


@without_zones()
def no_zones() -> None:
    """Two machines are half full, so the scheduler would rather put every pod on the third."""
    for node in ("node2", "node3"):
        free = json.loads(kubectl("get", "node", node, "--output=jsonpath={.status.allocatable}"))
        memory = int(free["memory"].removesuffix("Ki"))
        start_idle_pod(node, {"cpu": f"{int(free['cpu']) * 500}m", "memory": f"{memory // 2}Ki"})
    create_secret()
    run("helm", "install", "redis-hive", CHART, "--set=antiAffinity=none")
    expect_spread("without anti-affinity", [3])
    for name, value in [("the default", "podLabels.rollout=first"), ("a rollout", "podLabels.rollout=second"),
                        ("required, without a spare machine", "antiAffinity=required")]:
        scenario.upgrade(f"--set={value}")
        expect_spread(name, [1, 1, 1])
    scenario.discard("redis-hive")

    run("helm", "install", "redis-hive", CHART, f"--values={CHART}/examples/two-and-witness.yaml")
    expect_spread("two pods and a witness", [1, 1, 1])
    scenario.discard("redis-hive")

    sharding.upgrade("auth.existingSecret=redis-hive", "shards=1", "nodesPerShard=3", "antiAffinity=preferred")
    expect_spread("the pods of a shard", [1, 1, 1])
    scenario.discard(sharding.NAME)

    kubectl("apply", "--kustomize=deploy/kubernetes/base")
    expect_spread("kustomize", [1, 1, 1])


def attachments() -> list[str]:
    return kubectl("get", "volumeattachments", "--output=name").split()


def attach_network_disk(node: str) -> None:
    """There is no CSI driver, so this reports what a driver and the kubelet would. The controllers are real."""
    spec, size = {"storageClassName": "", "accessModes": ["ReadWriteOnce"]}, {"storage": "1Gi"}
    disk = {"driver": DRIVER, "volumeHandle": "1"}
    create("v1", "PersistentVolume", NAMESPACE, spec | {"capacity": size, "csi": disk})
    create("v1", "PersistentVolumeClaim", "disk", spec | {"resources": {"requests": size}, "volumeName": NAMESPACE})
    kubectl("wait", "--for=jsonpath={.status.phase}=Bound", "pvc/disk", f"--timeout={TIMEOUT}s")
    start_idle_pod(node, {}, {"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}})
    wait_until("Kubernetes asks for the disk", attachments)

    def report(name: str, **status: object) -> None:
        kubectl("patch", name, "--subresource=status", "--type=merge", f"--patch={json.dumps({'status': status})}")

    report(attachments()[0], attached=True)
    kubectl("wait", "--for=jsonpath={.status.volumesAttached[0].name}", f"node/{node}", f"--timeout={TIMEOUT}s")
    report(f"node/{node}", volumesInUse=[f"kubernetes.io/csi/{DRIVER}^1"])
    container = {"name": "idle", "image": "", "imageID": "", "ready": True, "restartCount": 0, "state": {"running": {}}}
    report(f"pod/idle-{node}", phase="Running", containerStatuses=[container])


@contextmanager
def dead_with_network_disk(node: str) -> Iterator[None]:
    saved = json.loads(kubectl("get", "node", node, "--output=json"))
    saved["metadata"] = {key: saved["metadata"][key] for key in ("name", "labels", "annotations")}
    try:
        scenario.switch_off(node)
        attach_network_disk(node)
        yield
    finally:
        kubectl("delete", f"node/{node}", f"persistentvolume/{NAMESPACE}", "--ignore-not-found", "--wait=false")
        # A kubelet registers its node only when it starts.
        kubectl("create", "--filename=-", stdin=json.dumps(saved | {"status": {}}))
        run("ip", "link", "set", node, "up")
        kubectl("wait", "--for=condition=Ready", f"node/{node}", f"--timeout={TIMEOUT}s")


def replace_machine(page: str, release: str, has_recovered: Callable[[], object]) -> None:
    """Follows the steps of the manual, and waits where its text says so."""
    node, blocks = "node3", documented(page, "A machine died")
    old = {it["metadata"]["name"]: it["metadata"]["uid"] for it in list_pods(PODS) if it["spec"]["nodeName"] == node}
    expect(old, f"{node} has no pod")

    def has_new_pods() -> bool:
        now = {it["metadata"]["name"]: it["metadata"]["uid"] for it in list_pods(PODS)}
        return all(now.get(name, uid) != uid for name, uid in old.items())

    with dead_with_network_disk(node):
        for block in blocks:
            if "redis-hive status" in block:
                wait_until("the new pods have the data", has_recovered)
            for pod in old if re.search(r"\bPOD\b", block) else [""]:
                run_block(block, NODE=node, POD=pod)
            if "kubectl taint" in block:
                with timed("the network disk is released"):
                    testbed.wait_until("the disk is released", lambda: not attachments(), MAX_DETACH, interval=1)
                wait_until("there are new pods", has_new_pods)
        expect(node not in kubectl("get", "nodes"), "the steps have left the node")
        expect(scenario.count_keys(release) == scenario.KEY_COUNT, "keys are lost")
        # The old pods still run, and must not meet their successors.
        scenario.discard(release)


def replace_in_hive() -> None:
    create_secret()
    run("helm", "install", "redis-hive", CHART, scenario.PERSISTENT, "--wait")
    scenario.write_keys("redis-hive")
    replace_machine("docs/operate/troubleshooting.md", "redis-hive", scenario.is_healthy)


def replace_in_cluster() -> None:
    create_secret()
    sharding.upgrade("auth.existingSecret=redis-hive", "persistence.enabled=true")
    scenario.write_keys(sharding.NAME)
    sharding.wait_until_spread()
    replace_machine("docs/cluster/troubleshooting.md", sharding.NAME, sharding.healthy_status)
