"""Runs each selected scenario in a new namespace and a new folder. `tests/kubernetes/run` starts this program."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import chdir, nullcontext, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import applications
import forgotten_values
import installation
import machines
import network_policies
import object_storage
import out_of_memory
import released
import scenario
import sharding
import sharding_names
import sharding_tasks
from scenario import NAMESPACE, kubectl
from testbed import ROOT

# These use only the API, and change nothing outside their namespace.
IN_ANY_CLUSTER = {
    "readme": installation.readme,
    "changes": scenario.changes,
    "resize": scenario.resize,
    "volumes": scenario.volumes,
    "new-hive": scenario.lose_all_pods,
    "rollback": scenario.rollback,
    "claim-labels": scenario.claim_labels,
    "tls": scenario.tls,
    "installation": installation.installation,
    "installation-modes": installation.modes,
    "forgotten-values-kubectl": forgotten_values.with_kubectl,
}
# These drain or cut off machines, or use their processes, folders, volumes or network.
WITH_MACHINES = {
    "drain": scenario.drain,
    "failures": scenario.failures,
    "dead-machine": scenario.dead_machine,
    "volume-outages": scenario.volume_outages,
    "two-of-three": scenario.two_of_three,
    "tasks": scenario.tasks,
    "forgotten-values": forgotten_values.with_helm,
    "sharding-forgotten-tls": forgotten_values.cluster_without_tls,
    "other-chart": scenario.other_chart,
    "release": scenario.release,
    "object-storage": object_storage.hive,
    "sharding-object-storage": object_storage.cluster,
    "out-of-memory": out_of_memory.hive,
    "sharding-out-of-memory": out_of_memory.cluster,
    "no-zones": machines.no_zones,
    "replace-machine": machines.replace_in_hive,
    "sharding-replace-machine": machines.replace_in_cluster,
    "from-released": released.hive,
    "sharding-from-released": released.cluster,
    "network-policies": network_policies.hive,
    "sharding-network-policies": network_policies.cluster,
    "sharding": sharding.follow_manual,
    "sharding-dead-machine": sharding.dead_machines,
    "sharding-dead-replica": sharding.dead_replica,
    "sharding-hooks": sharding.hooks,
    "sharding-names": sharding_names.from_pod,
    "sharding-outside": sharding_names.from_outside,
    "sharding-tasks": sharding_tasks.tasks,
    "applications": applications.with_hive,
    "sharding-applications": applications.with_cluster,
}
SCENARIOS = IN_ANY_CLUSTER | WITH_MACHINES


def parse_arguments() -> argparse.Namespace:
    names = f"In any cluster: {' '.join(IN_ANY_CLUSTER)}. Only without --kubeconfig: {' '.join(WITH_MACHINES)}."
    parser = argparse.ArgumentParser(prog="tests/kubernetes/run", epilog=names, allow_abbrev=False)
    parser.add_argument("--kubeconfig", type=Path, metavar="FILE", help="use the current context of this file")
    parser.add_argument("--image", metavar="NAME:TAG", help="the image of redis-hive (default: that of the charts)")
    parser.add_argument("--without-zones", action="store_true", help="remove the zone labels of our own cluster")
    parser.add_argument("--list", action="store_true", help="only print the selected scenarios")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all that the cluster allows")
    arguments = parser.parse_args()
    allowed = IN_ANY_CLUSTER if arguments.kubeconfig else SCENARIOS
    if unknown := [name for name in arguments.scenarios if name not in SCENARIOS]:
        parser.error(f"there is no scenario {', '.join(unknown)}. {names}")
    if refused := [name for name in arguments.scenarios if name not in allowed]:
        parser.error(f"these scenarios need control over machines, so leave out --kubeconfig: {', '.join(refused)}")
    if arguments.kubeconfig and not arguments.kubeconfig.is_file():
        parser.error(f"--kubeconfig: {arguments.kubeconfig} is not a file")
    if arguments.kubeconfig and arguments.without_zones:
        parser.error("--without-zones changes the nodes, so leave out --kubeconfig")
    if arguments.image and ("@" in arguments.image or ":" not in arguments.image.rpartition("/")[2]):
        parser.error("--image needs a name with a tag, and no digest")
    arguments.scenarios = arguments.scenarios or list(allowed)
    return arguments


def use_copy_of(kubeconfig: Path, folder: str) -> None:
    """The manual's commands name no namespace, so it is set in the context. The user's file must not change."""
    # With these variables, Helm and our scripts would use another cluster or namespace than that of the context.
    for name in [it for it in os.environ if it.startswith(("HELM_KUBE", "HELM_NAMESPACE", "KUBERNETES_", "NAMESPACE"))]:
        del os.environ[name]
    copy = Path(folder, "kubeconfig")
    copy.touch(0o600)
    copy.write_text(kubectl("config", "view", f"--kubeconfig={kubeconfig}", "--minify", "--flatten"))
    os.environ["KUBECONFIG"] = str(copy)
    kubectl("config", "set-context", "--current", f"--namespace={NAMESPACE}")


def play(function: Callable[[], None], image: str | None) -> None:
    # The manual's commands run in the root of a checkout, and write files there.
    shutil.copytree(ROOT / "deploy", "deploy")
    if image:
        scenario.replace_default_image("redis-hive", *image.rsplit(":", 1))
    sharding.written.clear()
    try:
        scenario.create_namespace()
        function()
    except BaseException:
        with suppress(Exception, SystemExit):
            subprocess.run(["kubectl", "get", "events,pods", "--request-timeout=10s"])
            subprocess.run(["kubectl", "logs", "--selector=app.kubernetes.io/component=upgrade-check"], timeout=10)
            for pod in scenario.list_pods("--selector=app.kubernetes.io/instance", "--request-timeout=10s"):
                status = ["kubectl", "exec", pod["metadata"]["name"], "--container=hive", "--", "redis-hive", "status"]
                subprocess.run(status, timeout=10)
        if not os.environ.get("HIVE_DEV_KEEP"):
            # With a machine that is cut off, the deletion would never finish.
            subprocess.run(["kubectl", "delete", "namespace", NAMESPACE, "--wait=false"])
        raise
    scenario.delete_namespace()


def main() -> None:
    arguments = parse_arguments()
    if arguments.list:
        print(*arguments.scenarios)
        return
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    with TemporaryDirectory() as private:
        # Only `tests/kubernetes/cluster exec` sets this variable.
        use_copy_of(arguments.kubeconfig or Path(os.environ["HIVE_OWN_KUBECONFIG"]), private)
        for name in arguments.scenarios:
            print(f"# {name}, in the namespace {NAMESPACE}", flush=True)
            zones = machines.without_zones() if arguments.without_zones else nullcontext()
            with zones, TemporaryDirectory() as folder, chdir(folder), scenario.timed(name):
                play(SCENARIOS[name], arguments.image)


if __name__ == "__main__":
    main()
