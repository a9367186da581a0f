"""Installs the charts with `mode` and `auth.generate`, and checks what Helm does to the Secret and the volumes."""

import json
from base64 import b64decode
from pathlib import Path

from scenario import (
    CHART,
    DATA_PODS,
    INSTALL_PAGE,
    ROOT,
    TIMEOUT,
    claims_in_use,
    create_namespace,
    delete_namespace,
    documented,
    expect,
    kubectl,
    list_pods,
    master,
    output_of,
    refusal_of,
    run,
    run_block,
    run_documented,
    status,
    timed,
    wait_until,
    wait_until_stable,
    workload,
)

NAME = "redis-hive"
CLUSTER_CHART = f"{CHART}-cluster"
WAIT = ["--wait", f"--timeout={TIMEOUT}s"]
FOREIGN_CLAIMS = "app.kubernetes.io/instance=other"


def renew_namespace() -> None:
    delete_namespace()
    create_namespace()


def expect_refusal(reason: str, *command: str) -> str:
    """Returns the line of the error that has the reason."""
    error = refusal_of(*command)
    expect(reason in error, f"no '{reason}' in {error}")
    return next(line for line in error.splitlines() if reason in line)


def follow_advice(refusal: str) -> None:
    kubectl(*refusal.rpartition("kubectl ")[2].split())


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
    follow_advice(expect_refusal("helm.sh/resource-policy=keep", helm, "upgrade", *release, generate))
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


def install_as_in_readme() -> str:
    return "".join(map(run_block, documented("README.md", "Install it on Kubernetes", "sh cluster")))


def readme() -> None:
    """The README's commands install a persistent hive, at the address and with the password that it names."""
    output = install_as_in_readme()
    wait_until_stable()
    expect(master()[0] in output, f"`status` does not name the master: {output}")
    expect(len(claims_in_use()) == 3, "not every pod has a volume")
    wait_for_reply("appendfsync\nalways", "CONFIG GET appendfsync")
    wait_for_reply("OK", "SET order first")


def hive() -> None:
    readme()
    with timed("the Secret is deleted and made again"):
        run_documented(INSTALL_PAGE, "Read the generated Secret")
        password = secret()["data"]["application-password"]
        create, read_from_pod = documented("docs/reference/installation.md", "The Secret was deleted")
        for recovery in (create, f"rm redis-password hive-secret\n{read_from_pod}{create}"):
            kubectl("delete", "secret", NAME)
            expect_refusal("#the-secret-was-deleted", "helm", "upgrade", NAME, CHART, "--reuse-values")
            run_block(recovery)
            expect(secret()["data"]["application-password"] == password, "the Secret has another password")
    with timed("old volumes with a new Secret"):
        uninstall()
        kubectl("delete", "secret", NAME)
        install_as_in_readme()
        wait_for_reply("first", "GET order")
    with timed("a rollback after a rotation"):
        rotated = roll_back_after_rotation(CHART)
        wait_for_reply("first", "GET order")
    with timed("old volumes with the old Secret"):
        uninstall()
        expect_refusal(FOREIGN_CLAIMS, "helm", "install", "other", CHART,
                       f"--set=mode=persistent,fullnameOverride={NAME}")
        install_as_in_readme()
        expect(secret() == rotated, "the new installation has changed the Secret")
        wait_for_reply("first", "GET order")
        run("helm", "uninstall", NAME)


def cluster() -> None:
    values = f"--set=fullnameOverride={NAME},auth.generate=true,persistence.enabled=true,shards=1"
    # The Kubernetes cluster may have only one node.
    values += ",antiAffinity=preferred"
    with timed("cluster: a rollback after a rotation"):
        run("helm", "install", NAME, CLUSTER_CHART, values, *WAIT)
        wait_for_reply("OK", "SET order first", NAME)
        roll_back_after_rotation(CLUSTER_CHART)
        wait_for_reply("first", "GET order", NAME)
    with timed("cluster: old volumes in another release"):
        uninstall()
        kubectl("delete", "secret", NAME)
        install = ["helm", "install", "other", CLUSTER_CHART, values, *WAIT]
        follow_advice(expect_refusal(FOREIGN_CLAIMS, *install))
        run(*install)
        wait_for_reply("first", "GET order", NAME)
        run("helm", "uninstall", "other")


def installation() -> None:
    for helm in ("helm-3", "helm-4"):
        if not (ROOT / "target/tools" / helm).exists():
            print(f"==== SKIPPED: installation with {helm}: tests/tools cannot install it here", flush=True)
            continue
        for chart in (CHART, CLUSTER_CHART):
            with timed(f"{helm}: the Secret of {Path(chart).name}"):
                secret_outlives_release(str(ROOT / "target/tools" / helm), chart)
            renew_namespace()
    hive()
    renew_namespace()
    cluster()


def expect_mode(confirming: int, volumes: int) -> None:
    """Asks the sidecars, because a changed ConfigMap alone does not reach them."""
    wait_until_stable()
    pods = kubectl("get", "pods", DATA_PODS, "--output=name").split()
    needed = [(status(pod).get("sync") or {}).get("needed") for pod in pods]
    expect(needed.count(1) == confirming, f"the pods need other numbers of confirmations: {needed}")
    expect(len(claims_in_use()) == volumes, f"the pods have the volumes {claims_in_use()}")
    wait_for_reply("first", "GET order")


def modes() -> None:
    """Takes one hive through all modes, in a namespace that refuses containers without a CPU limit."""
    upgrade = ["helm", "upgrade", NAME, CHART, "--reuse-values"]
    change_volumes = [str(ROOT / "deploy/kubernetes/change-volumes"), NAME, *upgrade]
    with timed("available, with a quota"):
        kubectl("create", "quota", "cpu", "--hard=limits.cpu=20")
        Path("limits.yaml").write_text(documented("docs/start/production.md", "Resource quotas", "yaml")[0])
        run("helm", "install", NAME, CHART, "--values=limits.yaml", "--set=mode=available,auth.generate=true", *WAIT)
        run("helm", "test", NAME)
        wait_for_reply("OK", "SET order first")
    with timed("to durable"):
        expect_refusal("#from-a-deployment-to-a-statefulset", *upgrade, "--set=mode=durable")
        run_documented(INSTALL_PAGE, "Keep your values")
        manifests = run("helm", "template", NAME, CHART, "--values=my-values.yaml",
                        "--set=mode=durable,kind=StatefulSet,auth.generate=false")
        run(str(ROOT / "deploy/kubernetes/to-statefulset"), NAME, stdin=manifests)
        run(*upgrade, "--set=mode=durable", *WAIT)
        expect_mode(confirming=3, volumes=0)
    with timed("to persistent"):
        expect_refusal("change-volumes", *upgrade, "--set=mode=persistent")
        run(*change_volumes, "--set=mode=persistent")
        expect_mode(confirming=3, volumes=3)
    with timed("back to durable"):
        run(*change_volumes, "--set=mode=durable")
        expect_mode(confirming=3, volumes=0)
    with timed("back to available"):
        for quorum in (2, 1):
            run(*upgrade, f"--set=mode=available,quorum={quorum}", *WAIT)
            expect_mode(confirming=0, volumes=0)
        expect(workload().startswith("statefulset"), "the kind has changed")
    run_documented(INSTALL_PAGE, "Uninstall")
