"""What `helm template` says about a pod: its containers, their variables and limits, and the files of its volumes."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import yaml

from testbed import ROOT
from testbed.pods import Pod

UNITS = {"": 1, "k": 10**3, "M": 10**6, "G": 10**9, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30}


def in_bytes(quantity: object) -> int:
    number = str(quantity).rstrip("kKMGi")
    return int(float(number) * UNITS[str(quantity).removeprefix(number)])


def render(chart: str, values: list[str]) -> list[dict]:
    """Each of `values` is an argument of `--set`. The release is named after its chart."""
    folder = Path(os.environ.get("HIVE_TEST_CHARTS", ROOT / "deploy/helm")) / chart
    helm = Path(os.environ.get("HIVE_TOOLS_DIR", ROOT / "target/tools")) / "helm-4"
    command = [str(helm), "template", chart, str(folder), "--no-hooks", *(f"--set={value}" for value in values)]
    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode != 0:
        raise RuntimeError(f"the chart refuses {values}: {result.stderr.partition('Error:')[2]}")
    return list(filter(None, yaml.load_all(result.stdout, yaml.CSafeLoader)))


class PodSpec:
    """No volume is mounted. Each is a folder of the pod, and `translate` replaces the paths that lead into it."""

    def __init__(self, objects: list[dict], pod: Pod) -> None:
        self.objects, self.pod = objects, pod
        self.workload = self.find(pod.name.rpartition("-")[0], "StatefulSet", "Deployment")["spec"]
        self.spec = self.workload["template"]["spec"]
        self.grace_period = self.spec["terminationGracePeriodSeconds"]
        self.containers = {it["name"]: it for it in self.spec["initContainers"] + self.spec["containers"]}

    def find(self, name: str, *kinds: str) -> dict:
        return next(it for it in self.objects if it["kind"] in kinds and it["metadata"]["name"] == name)

    def folder(self, volume: str) -> Path:
        return self.pod.data if volume == "data" else self.pod.data.with_suffix(f".{volume}")

    def create_volumes(self) -> None:
        """A claim is not among these volumes, so its files outlive the pod."""
        for volume in self.spec["volumes"]:
            shutil.rmtree(folder := self.folder(volume["name"]), ignore_errors=True)
            folder.mkdir()
            if source := volume.get("configMap"):
                files = self.find(source["name"], "ConfigMap")["data"]
            elif source := volume.get("secret"):
                files = self.find(source["secretName"], "Secret")["stringData"]
            else:
                continue
            for item in source.get("items") or [{"key": key, "path": key} for key in files]:
                (folder / item["path"]).write_text(files[item["key"]])
                (folder / item["path"]).chmod(source["defaultMode"])

    def translate(self, container: str, text: str) -> str:
        folders = {it["mountPath"]: self.folder(it["name"]) for it in self.containers[container]["volumeMounts"]}
        return re.sub(rf"(?<![\w.-])({'|'.join(folders)})(?![\w.-])", lambda path: str(folders[path[0]]), text)

    def memory_limit(self, container: str) -> int:
        return in_bytes(self.containers[container]["resources"]["limits"]["memory"])

    def environment(self, container: str) -> dict[str, str]:
        # These paths are the defaults of the programs. They must be spelled out to be translated.
        variables = {"REDIS_DATA": "/data", "REDIS_CONF_DIR": "/etc/redis-hive"} if container == "redis" else {}
        for source in self.containers[container].get("envFrom", []):
            variables |= self.find(source["configMapRef"]["name"], "ConfigMap")["data"]
        variables |= {it["name"]: self.value_of(container, it) for it in self.containers[container]["env"]}
        if "HIVE_PERSISTENCE" in variables:
            variables.setdefault("HIVE_DATA_DIR", "/data")
        return {name: self.translate(container, value) for name, value in variables.items()}

    def value_of(self, container: str, variable: dict) -> str:
        match variable.get("valueFrom"):
            case None:
                return variable["value"]
            case {"fieldRef": {"fieldPath": path}}:
                names = {"metadata.name": self.pod.name, "metadata.namespace": "default"}
                return (names | {"status.podIP": self.pod.ip, "spec.nodeName": f"machine-{self.pod.machine}"})[path]
            case {"resourceFieldRef": {"resource": "limits.memory"} as field}:
                limit = self.memory_limit(field.get("containerName", container))
                return str(limit // (in_bytes(field.get("divisor", 1)) or 1))
        raise NotImplementedError(f"the test bed cannot set {variable}")
