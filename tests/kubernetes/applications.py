"""Runs Spring Boot and go-redis with the manual's settings through a rollout and the death of a machine.

The applications and their limits are those of tests/clients/outages.
"""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import scenario
import sharding
from outages.feeder import Feeder
from outages.observer import Observer, Result
from outages.variants import Variant, build
from scenario import CHART, DURABLE, PASSWORD, TIMEOUT, kubectl, list_pods, run
from sharding_names import IN_POD, repeating, roll_out, start_client_pod

LIBRARIES = ("spring-boot", "go-redis")
POD_NAME = "statefulset.kubernetes.io/pod-name"


@contextmanager
def applications(variants: list[Variant], port: int, dying_node: str = "") -> Iterator[Observer]:
    """The applications run in one pod, on a node that survives."""
    addresses: list[tuple[str, int]] = []

    def find_pods() -> None:
        pods = list_pods(f"--selector={POD_NAME}")
        addresses[:] = [(pod["status"]["podIP"], port) for pod in pods if "podIP" in pod["status"]]

    build(variants)
    start_client_pod("node2" if dying_node == "node1" else "node1")
    run(*IN_POD, "sh", "-c", "ln -s /host/etc/alternatives /host/etc/java* /etc", stdin="")
    # The pod cannot write to /tmp, which belongs to this machine.
    environment = ["env", f"REDIS_PASSWORD={PASSWORD}", "JAVA_TOOL_OPTIONS=-Djava.io.tmpdir=/etc"]
    with repeating(find_pods, 2), Feeder(addresses.copy, PASSWORD) as feeder:
        feeder.wait_for_writes()
        observer = Observer(variants, feeder, [*IN_POD, *environment])
        observer.start_applications()
        yield observer
        observer.stop_applications()
    kubectl("delete", "--namespace=default", "pod/client")


def check(results: list[Result]) -> None:
    for result in results:
        # The hive is durable, so it may not lose a write in a crash either.
        if result.broken_promises() or (result.outcome.lost and not result.variant.is_cluster):
            sys.exit(f"FAILED: {result.event}: {result.variant}: {result.outcome}")


def survive_dead_machine(variants: list[Variant], port: int, service: str, pod: str, node: str) -> None:
    """The applications connect while the Service leads only to the pod that will die."""

    def select(name: str | None) -> None:
        patch = {"spec": {"selector": {POD_NAME: name}}}
        kubectl("patch", "service", service, f"--patch={json.dumps(patch)}")

    select(pod)
    with applications(variants, port, node) as observer:
        select(None)
        # Meanwhile, kube-proxy learns of the other pods too.
        time.sleep(sharding.STABLE_MASTERS)
        check(observer.observe("dead-machine", lambda: scenario.switch_off(node)))
    run("ip", "link", "set", node, "up")
    kubectl("wait", "--for=condition=Ready", f"node/{node}", f"--timeout={TIMEOUT}s")


def with_hive() -> None:
    def upgrade() -> None:
        scenario.upgrade(*values, "--set=podAnnotations.restarted=once")
        scenario.wait_until_stable()

    values = [DURABLE, "--set=sentinel.enabled=true"]
    variants = [Variant(library, way, "manual") for library in LIBRARIES for way in ("hive", "sentinel")]
    scenario.create_secret()
    run("helm", "install", "redis-hive", CHART, *values, "--wait", f"--timeout={TIMEOUT}s")
    scenario.wait_until_stable()
    survive_dead_machine(variants, 6380, "redis-hive-write", *scenario.master())
    scenario.wait_until_stable()
    with applications(variants, 6380) as observer:
        check(observer.observe("rollout", upgrade))
    scenario.uninstall()


def with_cluster() -> None:
    """The manual's installation has `podServices`, with which a rollout needs no settings."""
    manual, defaults = ([Variant(it, "pod-services", kind) for it in LIBRARIES] for kind in ("manual", "defaults"))
    sharding.install_as_documented()
    sharding.wait_until_complete(3)
    with applications(manual + defaults, 6379) as observer:
        check(observer.observe("rollout", lambda: roll_out("podAnnotations.restarted=once")))
    with applications(manual, 6379) as observer:
        for enabled in ("false", "true"):
            check(observer.observe("rollout", lambda: roll_out(f"podServices.enabled={enabled}")))
    sharding.wait_until_complete(3)
    master = next(node for node in sharding.healthy_status()["shards"][0]["nodes"] if node["state"] == "master")
    survive_dead_machine(manual, 6379, sharding.NAME, master["name"], master["machine"])
    sharding.uninstall()
