"""Runs a hive or a cluster and its applications through events."""

from collections.abc import Iterator

from outages.feeder import Feeder
from outages.observer import Observer, Result
from outages.variants import Variant, build
from testbed.pods import DURABLE, PASSWORD, Cluster, Hive, Pods

# Real applications run on other machines, and take no CPU time from the pods.
LAUNCHER = ["nice", "-n", "5", "env", f"REDIS_PASSWORD={PASSWORD}"]


def measure(variants: list[Variant], events: list[str], is_timed: bool) -> Iterator[Result]:
    """The variants share one way to connect. In a timed run a hive has the default settings, and else it is durable."""
    build(variants)
    way = variants[0].way
    if variants[0].is_cluster:
        pods: Pods = Cluster(has_pod_services=way == "pod-services")
    else:
        pods = Hive(f"--sentinel-port={Hive.SENTINEL_PORT}", *(() if is_timed else DURABLE), has_password=True)
    with pods, Feeder(pods.addresses, PASSWORD) as feeder, Observer(variants, feeder, LAUNCHER, is_timed) as observer:
        if isinstance(pods, Hive) and way == "proxy":
            flags = [f"--service={pods.name}-peers", f"--pool-mode={pods.pool_mode}"]
            pods.spawn("proxy", [pods.binary, "proxy", *flags], {})
        feeder.wait_for_writes()
        for event in events:
            pods.restart_failed_pods()
            if event == "dead-machine":
                # The worst case: every connection through a Service leads to the pod that will vanish.
                observer.stop_applications()
                pods.route_only_to(pods.master())
            observer.replace_stalled_applications()
            pods.route_only_to(None)
            yield from observer.observe(event, getattr(pods, event.replace("-", "_")))
