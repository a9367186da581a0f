"""Installs the charts with `mode` and `auth.generate`, and checks what Helm does to the Secret and the volumes.

`tests/kubernetes/run installation` starts this program inside the cluster. It prints a line for each step.
The argument is one of the `SCENARIOS`.
"""

import json
import subprocess
import sys
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from scenario import (
    CHART,
    DATA_PODS,
    INSTALL_PAGE,
    ROOT,
    TIMEOUT,
    claims_in_use,
    documented,
    kubectl,
    list_pods,
    refusal_of,
    run,
    run_block,
    run_documented,
    wait_until,
    wait_until_stable,
    workload,
)

NAME = "redis-hive"
CLUSTER_CHART = f"{CHART}-cluster"
WAIT = ["--wait", f"--timeout={TIMEOUT}s"]
# Marks the namespaces that are deleted at the end.
LABEL = f"scenario={sys.argv[1]}"


@contextmanager
def step(name: str, namespace: str | None = None) -> Iterator[None]:
    """Prints how long a step takes. With a namespace, this step and the following ones run in that new namespace."""
    started = time.monotonic()
    if namespace:
        kubectl("create", "namespace", namespace)
        kubectl("label", "namespace", namespace, LABEL, "pod-security.kubernetes.io/enforce=restricted")
        kubectl("config", "set-context", "--current", f"--namespace={namespace}")
    yield
    print(f"{name:42} {time.monotonic() - started:5.0f} s", flush=True)


def expect(condition: object, description: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {description}")


def expect_refusal(reason: str, *command: str) -> str:
    """Returns the line of the error that has the reason."""
    error = refusal_of(*command)
    expect(reason in error, f"no '{reason}' in {error}")
    return next(line for line in error.splitlines() if reason in line)


def follow_advice(refusal: str) -> None:
    kubectl(*refusal.rpartition(": kubectl ")[2].split())


def output_of(*command: str) -> str:
    """The output of a command that may fail."""
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stdout


def secret() -> dict:
    """The whole object, whose UID and version also show a Secret that was written again with the same contents."""
    return json.loads(kubectl("get", "secret", NAME, "--output=json"))


def wait_for_reply(expected: str, command: str, service: str = f"{NAME}-write") -> None:
    """Sends a command with the password that applications get. A new Service refuses connections for a moment."""
    password = b64decode(secret()["data"]["application-password"]).decode()
    script = f"REDISCLI_AUTH={password} $(command -v redis-cli || command -v valkey-cli) -c -h {service} {command}"
    client = ["kubectl", "exec", f"svc/{service}", "--container=redis", "--", "sh", "-c", script]
    wait_until(f"{command} returns {expected}", lambda: output_of(*client) == f"{expected}\n")


def uninstall(release: str = NAME) -> None:
    run("helm", "uninstall", release)
    wait_until("the pods have stopped", lambda: not list_pods())


def secret_outlives_release(helm: str, chart: str) -> None:
    """No pod gets a node, so that only Helm is tested, and `--wait` fails."""
    release = [NAME, chart, f"--set=fullnameOverride={NAME},nodeSelector.no-such=node"]
    generate = "--set=auth.generate=true"
    atomic = "--atomic" if helm.endswith("3") else "--rollback-on-failure"
    expect_refusal("uninstalled", helm, "install", *release, generate, atomic, "--timeout=5s")
    first = secret()
    run(helm, "install", *release, generate)
    expect(secret() == first, "the second attempt has changed the Secret")
    run(helm, "uninstall", NAME)
    expect(secret() == first, "helm uninstall has changed the Secret")
    kubectl("delete", "secret", NAME)
    if chart == CLUSTER_CHART:
        # Its upgrades and rollbacks need a node for their hooks, so `cluster` tests them.
        return

    run(helm, "install", *release)
    run(helm, "upgrade", *release, generate)
    expect(secret()["data"] != first["data"], "two generated Secrets are equal")
    kubectl("patch", "secret", NAME, '--patch={"stringData": {"redis-password": "rotated"}}')
    rotated = secret()
    for command in (["upgrade", *release, generate], ["rollback", NAME, "2"], ["upgrade", *release],
                    ["rollback", NAME, "1"], ["rollback", NAME, "2"], ["uninstall", NAME]):
        run(helm, *command)
        expect(secret() == rotated, f"{command} has changed the Secret")
    kubectl("delete", "secret", NAME)

    run(helm, "install", *release, "--set=auth.redisPassword=given,auth.hiveSecret=0123456789abcdef")
    follow_advice(expect_refusal("Helm would delete it", helm, "upgrade", *release, generate))
    given = secret()
    run(helm, "upgrade", *release, generate)
    run(helm, "uninstall", NAME)
    expect(secret() == given, "the Secret from the values has changed")


def roll_back_after_rotation(chart: str) -> dict:
    """Rotates the password, returns to the revision that generated the first one, and returns the Secret."""
    run("helm", "upgrade", NAME, chart, "--reuse-values")
    old = b64decode(secret()["data"]["redis-password"]).decode()
    for pod in list_pods():
        kubectl("exec", pod["metadata"]["name"], "--container=redis", "--", "sh", "-c",
                f"REDISCLI_AUTH={old} $(command -v redis-cli || command -v valkey-cli) ACL SETUSER default '>rotated'")
    patch = {"stringData": {"redis-password": "rotated", "application-password": "rotated"}}
    kubectl("patch", "secret", NAME, f"--patch={json.dumps(patch)}")
    rotated = secret()
    run("helm", "rollback", NAME, "1", *WAIT)
    expect(secret() == rotated, "the rollback has changed the Secret")
    return rotated


def hive() -> None:
    install = next(block for block in documented("README.md", "Install it on Kubernetes") if "helm install" in block)
    with step("the command of the README", "readme"):
        run_block(install)
        expect(len(claims_in_use()) == 3, "not every pod has a volume")
        wait_for_reply("appendfsync\nalways", "CONFIG GET appendfsync")
        wait_for_reply("OK", "SET order first")
    with step("the Secret is deleted and made again"):
        run_documented(INSTALL_PAGE, "Read the generated Secret")
        password = secret()["data"]["application-password"]
        create, read_from_pod = documented("docs/reference/installation.md", "The Secret was deleted")
        for recovery in (create, f"rm redis-password hive-secret\n{read_from_pod}{create}"):
            kubectl("delete", "secret", NAME)
            expect_refusal("still runs with its password", "helm", "upgrade", NAME, CHART, "--reuse-values")
            run_block(recovery)
            expect(secret()["data"]["application-password"] == password, "the Secret has another password")
    with step("old volumes with a new Secret"):
        uninstall()
        kubectl("delete", "secret", NAME)
        run_block(install)
        wait_for_reply("first", "GET order")
    with step("a rollback after a rotation"):
        rotated = roll_back_after_rotation(CHART)
        wait_for_reply("first", "GET order")
    with step("old volumes with the old Secret"):
        uninstall()
        expect_refusal(f"belong to the release {NAME},", "helm", "install", "other", CHART,
                       f"--set=mode=persistent,fullnameOverride={NAME}")
        run_block(install)
        expect(secret() == rotated, "the new installation has changed the Secret")
        wait_for_reply("first", "GET order")
        run("helm", "uninstall", NAME)


def cluster() -> None:
    values = f"--set=fullnameOverride={NAME},auth.generate=true,persistence.enabled=true,shards=1"
    with step("cluster: a rollback after a rotation", "cluster"):
        run("helm", "install", NAME, CLUSTER_CHART, values, *WAIT)
        wait_for_reply("OK", "SET order first", NAME)
        roll_back_after_rotation(CLUSTER_CHART)
        wait_for_reply("first", "GET order", NAME)
    with step("cluster: old volumes in another release"):
        uninstall()
        kubectl("delete", "secret", NAME)
        install = ["helm", "install", "other", CLUSTER_CHART, values, *WAIT]
        follow_advice(expect_refusal(f"belong to the release {NAME},", *install))
        run(*install)
        wait_for_reply("first", "GET order", NAME)
        run("helm", "uninstall", "other")


def installation() -> None:
    for helm in ("helm-3", "helm-4"):
        for chart in (CHART, CLUSTER_CHART):
            with step(f"{helm}: the Secret of {Path(chart).name}", f"{helm}-{Path(chart).name}"):
                secret_outlives_release(str(ROOT / "target/tools" / helm), chart)
    hive()
    cluster()


def expect_mode(confirming: int, volumes: int) -> None:
    """Asks the sidecars, because a changed ConfigMap alone does not reach them."""
    wait_until_stable()
    pods = kubectl("get", "pods", DATA_PODS, "--output=name").split()
    status = ["--container=hive", "--", "redis-hive", "status", "--all"]
    texts = [output_of("kubectl", "exec", pod, *status) for pod in pods]
    expect(sum("needed: 1" in text for text in texts) == confirming, f"the pods have another mode: {texts}")
    expect(len(claims_in_use()) == volumes, f"the pods have the volumes {claims_in_use()}")
    wait_for_reply("first", "GET order")


def modes() -> None:
    """Takes one hive through all modes, in a namespace that refuses containers without a CPU limit."""
    upgrade = ["helm", "upgrade", NAME, CHART, "--reuse-values"]
    change_volumes = [str(ROOT / "deploy/kubernetes/change-volumes"), NAME, *upgrade]
    with step("available, with a quota", "modes"):
        kubectl("create", "quota", "cpu", "--hard=limits.cpu=20")
        Path("limits.yaml").write_text(documented("docs/start/production.md", "Resource quotas", "yaml")[0])
        run("helm", "install", NAME, CHART, "--values=limits.yaml", "--set=mode=available,auth.generate=true", *WAIT)
        run("helm", "test", NAME)
        wait_for_reply("OK", "SET order first")
    with step("to durable"):
        expect_refusal("Helm would stop all its pods", *upgrade, "--set=mode=durable")
        run_documented(INSTALL_PAGE, "Keep your values")
        manifests = run("helm", "template", NAME, CHART, "--values=my-values.yaml",
                        "--set=mode=durable,kind=StatefulSet,auth.generate=false")
        run(str(ROOT / "deploy/kubernetes/to-statefulset"), NAME, stdin=manifests)
        run(*upgrade, "--set=mode=durable", *WAIT)
        expect_mode(confirming=3, volumes=0)
    with step("to persistent"):
        expect_refusal("change-volumes", *upgrade, "--set=mode=persistent")
        run(*change_volumes, "--set=mode=persistent")
        expect_mode(confirming=3, volumes=3)
    with step("back to durable"):
        run(*change_volumes, "--set=mode=durable")
        expect_mode(confirming=3, volumes=0)
    with step("back to available"):
        for quorum in (2, 1):
            run(*upgrade, f"--set=mode=available,quorum={quorum}", *WAIT)
            expect_mode(confirming=0, volumes=0)
        expect(workload().startswith("statefulset"), "the kind has changed")
    run_documented(INSTALL_PAGE, "Uninstall")


SCENARIOS = {"installation": installation, "installation-modes": modes}

if __name__ == "__main__":
    SCENARIOS[sys.argv[1]]()
    kubectl("config", "set-context", "--current", "--namespace=default")
    kubectl("delete", "namespaces", f"--selector={LABEL}")
