"""The API server and the controllers of Kubernetes. There is no kubelet, so no container ever runs."""

import json
import os
import secrets
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from testbed import wait_until

URL = "https://127.0.0.1:6443"
TOKEN = secrets.token_hex(16)
CUSTOM_KINDS = {"cert-manager.io": ["Certificate", "Issuer"], "monitoring.coreos.com": ["PodMonitor", "PrometheusRule"]}


def request(method: str, path: str, body: dict | None = None) -> dict:
    content = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content}
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile="/run/api.crt")))
    data = json.dumps(body).encode() if body else None
    with opener.open(Request(URL + path, data, headers, method=method), timeout=60) as response:
        return json.load(response)


def is_ready() -> bool:
    with suppress(OSError):
        return bool(request("GET", "/api/v1/namespaces/default"))
    return False


def start(logs: Path) -> None:
    """Only call this inside `tests/isolate`, which has a /run of its own, and ends the processes."""

    def spawn(command: str) -> None:
        with (logs / command.split()[0]).open("w") as log:
            subprocess.Popen(command.split(), stdout=log, stderr=log)

    subprocess.run("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext subjectAltName=IP:127.0.0.1 "
                   "-keyout /run/api.key -out /run/api.crt", shell=True, check=True, capture_output=True)
    Path("/run/tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
    config = Path("/run/kubeconfig")
    config.touch(0o600)
    config.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": URL, "certificate-authority": "/run/api.crt"}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }))
    os.environ.update(KUBECONFIG=str(config), HOME="/run")
    spawn("etcd --data-dir /run/etcd --unsafe-no-fsync")
    spawn("kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 "
          "--endpoint-reconciler-type none --service-cluster-ip-range 10.92.0.0/16 --token-auth-file /run/tokens "
          "--tls-cert-file /run/api.crt --tls-private-key-file /run/api.key --service-account-key-file /run/api.key "
          "--service-account-signing-key-file /run/api.key --service-account-issuer https://kubernetes.default.svc "
          "--feature-gates SizeBasedListCostEstimate=false --disable-admission-plugins ServiceAccount")
    wait_until("the API server is ready", is_ready, 300, 0.2)
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for group, kinds in CUSTOM_KINDS.items():
        for kind in kinds:
            plural = f"{kind.lower()}s"
            request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
                "metadata": {"name": f"{plural}.{group}"},
                "spec": {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                         "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
            })
    spawn(f"kube-controller-manager --kubeconfig {config} --leader-elect=false --secure-port 0 "
          "--controllers statefulset,deployment,replicaset,garbagecollector")


class Namespace:
    def __init__(self) -> None:
        self.name = request("POST", "/api/v1/namespaces", {"metadata": {"generateName": "shop-"}})["metadata"]["name"]
        self.path = f"/api/v1/namespaces/{self.name}"

    def items(self, resource: str) -> list[dict]:
        return request("GET", f"{self.path}/{resource}")["items"]

    def names(self, resource: str) -> set[str]:
        return {it["metadata"]["name"] for it in self.items(resource)}

    def start_pods(self, objects: list[dict]) -> None:
        """Does what the user, cert-manager, the scheduler, a provisioner and the kubelets would do."""
        workloads = [it["spec"] for it in objects if it["kind"] in ("Deployment", "StatefulSet")]
        issued = {it["spec"]["secretName"]: {"cert-manager.io/certificate-name": it["metadata"]["name"],
                                             "cert-manager.io/issuer-name": it["spec"]["issuerRef"]["name"]}
                  for it in objects if it["kind"] == "Certificate"}
        wanted: dict[str, dict] = {}
        for volume in (it for workload in workloads for it in workload["template"]["spec"].get("volumes", [])):
            if source := volume.get("secret"):
                keys = {it["key"]: secrets.token_hex(16) for it in source.get("items", [])}
                wanted.setdefault(source["secretName"], {}).update(keys)
        for name in wanted.keys() - self.names("secrets"):
            metadata = {"name": name, "annotations": issued.get(name)}
            request("POST", f"{self.path}/secrets", {"metadata": metadata, "stringData": wanted[name]})
        wait_until("all pods exist", lambda: len(self.names("pods")) == sum(it["replicas"] for it in workloads))
        for name in self.names("persistentvolumeclaims"):
            request("PATCH", f"{self.path}/persistentvolumeclaims/{name}/status", {"status": {"phase": "Bound"}})
        for name in self.names("pods"):
            request("POST", f"{self.path}/pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": "one"}})
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
            request("PATCH", f"{self.path}/pods/{name}/status", {"status": status})
        sets = f"/apis/apps/v1/namespaces/{self.name}/statefulsets"
        wait_until("the StatefulSets are ready", lambda: all(
            it["status"].get("readyReplicas") == it["spec"]["replicas"] for it in request("GET", sets)["items"]))

    def end_pods(self) -> None:
        wait_until("all pods stop", lambda: all("deletionTimestamp" in it["metadata"] for it in self.items("pods")))
        request("DELETE", f"{self.path}/pods", {"gracePeriodSeconds": 0})
