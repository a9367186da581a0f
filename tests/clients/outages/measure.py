"""Runs a hive or a cluster and its applications through events, in namespaces that end with the run."""

import os
import pickle
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from config import HERE
from outages.feeder import Feeder
from outages.network import Network
from outages.observer import Observer
from outages.pods import PASSWORD, ClusterPods, HivePods
from process import guarded


def measure(variants, events, work_dir):
    """Returns a `Result` for each variant and event. If the run breaks off, the logs of the pods stay."""
    folder = Path(tempfile.mkdtemp(prefix="pods-", dir=work_dir))
    unshare = ["unshare", "--net", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
    unshare += ["--map-root-user"] if os.geteuid() != 0 else []
    command = guarded([*unshare, sys.executable, "-m", "outages.measure", folder])
    environment = {**os.environ, "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "no_proxy": "*"}
    subprocess.run(command, input=pickle.dumps((variants, events)), cwd=HERE, env=environment, check=True)
    results = pickle.loads((folder / "results").read_bytes())
    if not os.environ.get("HIVE_DEV_KEEP"):
        shutil.rmtree(folder)
    return results


def run_events(folder, variants, events):
    network = Network(folder)
    if variants[0].is_cluster:
        pods = ClusterPods(network, folder, has_pod_services=variants[0].way == "pod-services")
    else:
        pods = HivePods(network, folder)
    with Feeder(pods.addresses, PASSWORD) as feeder:
        feeder.wait_for_writes()
        # Real applications run on other machines, and take no CPU time from the pods.
        observer = Observer(variants, feeder, ["nice", "-n", "5", "env", f"REDIS_PASSWORD={PASSWORD}"])
        for event in events:
            pods.restart_failed_pods()
            if event == "dead-machine":
                # The worst case: every connection through a Service leads to the pod that will vanish.
                observer.stop_applications()
                pods.route_only_to(pods.master())
            observer.replace_stalled_applications()
            pods.route_only_to(None)
            yield from observer.observe(event, getattr(pods, event.replace("-", "_")))


if __name__ == "__main__":
    results = list(run_events(Path(sys.argv[1]), *pickle.load(sys.stdin.buffer)))
    Path(sys.argv[1], "results").write_bytes(pickle.dumps(results))
    # This is the first process of its namespace, so the kernel ends all others.
    os._exit(0)
