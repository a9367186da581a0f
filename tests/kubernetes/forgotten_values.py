"""Forgets values of the charts, and recovers with only the messages and the manual."""

import re
from pathlib import Path

import sharding
from installation import NAME, WAIT, expect_refusal, readme, uninstall, wait_for_reply
from scenario import (
    CHART,
    DATA_PODS,
    INSTALL_PAGE,
    ROOT,
    create_secret,
    documented,
    expect,
    kubectl,
    list_pods,
    problem,
    refusal_of,
    run,
    run_block,
    run_documented,
    start_apps,
    status,
    step,
    timed,
    wait_until,
    wait_until_stable,
)
from sharding_names import create_certificate

PAGE = "docs/operate/forgotten-values.md"
UPGRADE_PAGE = "docs/operate/upgrade.md"


def refuse_rollback() -> None:
    config = kubectl("get", "configmap", NAME, "--output=json")
    refusal_of("helm", "rollback", NAME, "1")
    log = run_documented(UPGRADE_PAGE, "Undo a change of the members")
    expect("#no-rollback-across" in log, f"the check before the rollback says: {log}")
    expect(kubectl("get", "configmap", NAME, "--output=json") == config, "the rollback has changed the configuration")


def grow() -> None:
    run_block(documented(UPGRADE_PAGE, "Add memory")[0])
    sizes = kubectl("get", "pvc", "--output=jsonpath={..spec.resources.requests.storage}").split()
    expect(sizes == ["24Gi"] * 3, f"the claims have {sizes}")
    expect(f"maxmemory {3 * 2**30}" in kubectl("exec", f"{NAME}-0", "--", "cat", "/etc/redis-hive/redis.conf"),
           "maxmemory has not grown")


def upgrade_with_one_value() -> None:
    expect_refusal("- mode ", "helm", "upgrade", NAME, CHART, "--set=podLabels.team=shop")
    notes = run("helm", "upgrade", NAME, CHART, "--set=mode=persistent")
    expect("create secret" not in notes, f"the notes ask for the Secret that exists: {notes}")
    run_documented(PAGE, "An upgrade is refused")


def with_helm() -> None:
    """Every step must end with the data of the README's hive."""
    readme()
    start_apps()
    step("helm upgrade with only one value", upgrade_with_one_value)
    step("from 1 GiB to 6 GiB", grow)
    step("a rollback to 1 GiB is refused", refuse_rollback)
    kubectl("delete", "daemonset/app", "--wait=false")
    kubectl("delete", "pods", "--selector=!statefulset.kubernetes.io/pod-name", "--now")
    install = ["helm", "install", NAME, CHART, *WAIT]
    with timed("an installation without values"):
        uninstall()
        *keep, ignore = re.findall(r"--set ([^`\s]+)", refusal_of(*install))
        run(*install, f"--set={','.join(keep)}")
        wait_for_reply("first", "GET order")
    with timed("a hive beside its old volumes"):
        uninstall()
        run(*install, f"--set={ignore},kind=StatefulSet")
        wait_for_reply("1", "SETNX order second")
        script = [str(ROOT / "deploy/kubernetes/change-volumes"), NAME, "true"]
        expect_refusal("#a-hive-runs-beside-its-old-volumes", *script)
        recover, set_aside = documented(PAGE, "A hive runs beside its old volumes")
        run_block(recover.replace("auth.generate=true", "auth.generate=true,persistence.size=24Gi"))
        wait_for_reply("first", "GET order")
    uninstall()
    volumes = kubectl("get", "pvc", "--output=jsonpath={..volumeName}").split()
    run_block(set_aside)
    expect(not kubectl("get", "pvc", "--output=name"), "the claims are still there")
    kubectl("get", "pv", *volumes)


def apply_template(*flags: str) -> None:
    kubectl("apply", "--filename=-", stdin=run("helm", "template", NAME, CHART, "--no-hooks", *flags))


def apply_without_values() -> None:
    apply_template()
    wait_until("there are six pods", lambda: len(list_pods(DATA_PODS)) == 6)
    for pod in list_pods(DATA_PODS):
        wait_until("each pod names the mistake", lambda: problem(pod["metadata"]["name"], "second-workload"))
    run_documented(PAGE, "A Deployment runs beside the StatefulSet")
    wait_until("the extra pods are gone", lambda: len(list_pods(DATA_PODS)) == 3)


def apply_without_mode() -> None:
    apply_template("--set=kind=StatefulSet")
    wait_until_stable()
    warnings = status(f"{NAME}-0")["warnings"]
    expect([it["code"] for it in warnings] == ["mode-lowered"], f"the last pod warns of {warnings}")


def with_kubectl() -> None:
    """Here the chart cannot refuse anything."""
    create_secret()
    run_documented(INSTALL_PAGE, "With Argo CD or `helm template`")
    values = Path("my-gitops.yaml")
    values.write_text(values.read_text().replace("persistent", "durable"))
    apply_template(f"--values={values}")
    wait_until_stable()
    start_apps()
    step("kubectl apply without values", apply_without_values, planned=False)
    step("kubectl apply without the mode", apply_without_mode, planned=False)


def cluster_without_tls() -> None:
    create_secret(sharding.NAME)
    create_certificate(f"{sharding.NAME}-tls", sharding.NAME)
    sharding.upgrade("tls.enabled=true")
    upgrade = ["helm", "upgrade", sharding.NAME, f"{CHART}-cluster", "--reset-values"]
    run(*upgrade, f"--set={re.findall(r'confirmChange=[-a-z0-9]+', refusal_of(*upgrade))[0]}")
    for pod in (f"{sharding.NAME}-0-0", f"{sharding.NAME}-0-1"):
        wait_until("each pod names the mistake", lambda: problem(pod, "cluster-tls-differs"))
    sharding.upgrade("tls.enabled=true")
    sharding.wait_until_complete(3)
