"""Both charts in a namespace that denies all traffic, with kube-router enforcing the NetworkPolicies."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from tempfile import mkdtemp

import released
import scenario
import sharding
from object_storage import ADDRESS, set_credentials
from scenario import HERE, NAMESPACE, TIMEOUT, create, expect, kubectl, list_pods, refusal_of, run, timed, wait_until
from testbed import ROOT

NODES = ("node1", "node2", "node3")
BUCKET = f"backup.objectStorage.endpoint=http://{ADDRESS}:8333,backup.objectStorage.bucket=backups"
# A check that reaches nobody may let an upgrade pass, so each node notes the pods that a sidecar has answered.
OBSERVE = """table ip test {
    set answered { type ipv4_addr; flags dynamic; }
    set known { type ipv4_addr; flags dynamic; }
    set young { type ipv4_addr; flags dynamic, timeout; timeout 8s; }
    chain delay { type filter hook forward priority -10; }
    chain observe {
        type filter hook forward priority 10;
        tcp sport 6391 tcp flags & psh == psh add @answered { ip daddr }
    }
}
"""
# How soon kube-router learns of a new pod is a matter of luck. With these rules, its first tries always fail.
REJECT = """table ip test {
    chain delay {
        ip saddr != 10.91.0.0/16 accept
        tcp flags != syn accept
        meta l4proto tcp ip saddr != @known add @known { ip saddr } add @young { ip saddr }
        ip saddr @young reject with tcp reset
    }
}
"""


def in_network_of(node: str) -> list[str]:
    kube_proxy = run("pgrep", "--full", f"^kube-proxy .*--hostname-override {node} ").strip()
    return ["nsenter", f"--target={kube_proxy}", "--net"]


def nft(script: str) -> str:
    return "".join(run(*in_network_of(node), "nft", "--file=-", stdin=script) for node in NODES)


def reject_new_pods() -> None:
    running = ", ".join(pod["status"]["podIP"] for pod in list_pods("--field-selector=status.phase=Running"))
    nft(f"add element ip test known {{ {running} }}\n{REJECT}")


@contextmanager
def controller(node: str) -> Iterator[None]:
    enter = in_network_of(node)
    command = [run(str(HERE / "install-kube-router")).strip(), f"--kubeconfig={os.environ['KUBECONFIG']}",
               f"--hostname-override={node}", "--service-cluster-ip-range=10.92.0.0/16", "--run-router=false",
               "--run-service-proxy=false", "--enable-cni=false", "--disable-source-dest-check=false"]
    with (ROOT / f"target/kubernetes/logs/{node}-kube-router").open("w") as log:
        process = subprocess.Popen(enter + command, stdout=log, stderr=log)
    try:
        yield
    finally:
        process.terminate()
        process.wait()
        rules = run(*enter, "iptables-save", "--table=filter")
        run(*enter, "iptables-restore", stdin=re.sub(r".*(KUBE-(ROUTER|NWPLCY|POD-FW)).*\n", "", rules))


@contextmanager
def enforced() -> Iterator[None]:
    scenario.create_secret()
    set_credentials("writer-secret")
    create("networking.k8s.io/v1", "NetworkPolicy", "deny", {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]})
    with ExitStack() as stack:
        bucket = int(run(str(ROOT / "tests/object_storage/server"), ADDRESS, mkdtemp(dir="/run")))
        stack.callback(os.kill, bucket, signal.SIGKILL)
        for node in NODES:
            stack.enter_context(controller(node))
        nft(OBSERVE)
        stack.callback(nft, "delete table ip test")
        yield


@contextmanager
def check_gets_answer(name: str, release: str) -> Iterator[None]:
    """Helm deletes the pod of a check that has passed, so its address is taken from a watch."""
    watch = ["kubectl", "get", "pods", f"--selector=app.kubernetes.io/name={release}-check", "--watch",
             "--output=jsonpath={.status.podIP} "]
    nft("flush set ip test answered")
    with timed(name), subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield
        finally:
            process.terminate()
        addresses = set(process.communicate()[0].split())
    answered = re.findall(r"[\d.]+", nft("list set ip test answered"))
    expect(addresses.intersection(answered), f"{name}: no sidecar has answered the check at {addresses}")


def upgrade(release: str, values: str) -> None:
    run("helm", "upgrade", release, f"deploy/helm/{release}", "--reset-then-reuse-values", f"--set={values}",
        *released.WAIT)


def expect_isolation(release: str) -> None:
    """Without this, the scenario would also pass if nothing enforced the policies."""
    pod = list_pods(f"--selector=app.kubernetes.io/name={release}")[0]["metadata"]["name"]
    error = refusal_of("kubectl", "exec", pod, "--container=redis", "--", "wget", "-qO-", f"http://{ADDRESS}:8333")
    expect("Connection refused" in error, f"a pod without a rule for the bucket gets: {error}")


def pass_hooks(release: str, values: str) -> None:
    """Ends with this version installed, and with the rejection of new pods switched on."""
    released.install(release, f"auth.existingSecret=redis-hive,minReadySeconds=0,{values}")
    scenario.write_keys(release)
    expect_isolation(release)
    reject_new_pods()
    with check_gets_answer("the first upgrade", release):
        released.upgrade(release)
    with timed("helm test"):
        run("helm", "test", release)
    # The check of the released chart tries only once, so it gets no answer.
    released.roll_back(release)
    with check_gets_answer("a rollback to this version", release):
        released.change(release, "rollback", release, "2")


def run_job(cron_job: str) -> str:
    """Returns the log. The first pod must succeed, because each further pod would be as new as the first."""
    with timed(cron_job):
        kubectl("create", "job", cron_job, f"--from=cronjob/{cron_job}")

        def results() -> set[str]:
            phases = {pod["status"]["phase"] for pod in list_pods(f"--selector=job-name={cron_job}")}
            return phases & {"Succeeded", "Failed"}

        wait_until("the job ends", results)
        log = scenario.output_of("kubectl", "logs", f"job/{cron_job}", "--all-containers", "--ignore-errors")
        expect(results() == {"Succeeded"}, f"{cron_job}: {log}")
    return log


def upload_and_download(release: str, values: str) -> None:
    upgrade(release, f"{BUCKET},backup.objectStorage.enabled=true")
    backup = re.findall(rf"{NAMESPACE}/{release}/backup-\w+", run_job(f"{release}-upload"))[0]
    scenario.discard(release)
    left = kubectl("get", "networkpolicies", "--output=jsonpath={.items[*].metadata.name}")
    expect(left == "deny", f"the release has left policies: {left}")
    with timed("an installation from the bucket"):
        run("helm", "install", "restored", f"deploy/helm/{release}", "--wait", f"--timeout={TIMEOUT}s",
            f"--set=auth.existingSecret=redis-hive,{values},{BUCKET},backup.objectStorage.restoreFrom={backup}")
        wait_until("all keys are back", lambda: scenario.count_keys("restored") == scenario.KEY_COUNT)


def refuse_to_drop_shard() -> None:
    command = [*sharding.HELM_UPGRADE, "--set=shards=2"]
    # The templates refuse first. Where they cannot look at Kubernetes, the hook is the only guard.
    confirmation = re.findall(r"confirmChange=[\w-]+", refusal_of(*command))[0]
    with check_gets_answer("shards=2 is refused", sharding.NAME):
        refusal_of(*command, f"--set={confirmation}")
    expect(scenario.count_keys(sharding.NAME) == scenario.KEY_COUNT, "keys are lost")


@enforced()
def hive() -> None:
    pass_hooks("redis-hive", "mode=durable,upgradeCheck.enabled=true")
    upload_and_download("redis-hive", "mode=durable")


@enforced()
def cluster() -> None:
    pass_hooks(sharding.NAME, "backup.schedule=@yearly,backup.volume.emptyDir.medium=Memory")
    run_job(f"{sharding.NAME}-backup")
    refuse_to_drop_shard()
    upload_and_download(sharding.NAME, "persistence.enabled=true")
