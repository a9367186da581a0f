"""The pods of a hive or a cluster, with the start script and the default timeouts of the charts."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from typing import Self

from testbed import ROOT, TIMEOUT, wait_until
from testbed.network import launcher, network

PASSWORD = "0123456789abcdef"
SECRET = "the-secret-of-the-sidecars"
# On a busy machine, the defaults could replace a slow node or fail a held request. A killed node is
# still noticed at once, because its connections close.
PATIENT = (f"--hold-timeout={TIMEOUT}s", "--peer-timeout=10s")
# In this mode every failover takes as long as the timeout.
DURABLE = (f"--hold-timeout={TIMEOUT}s", "--peer-timeout=4s", "--quorum=2", "--sync-replicas=1")
# The delays of Kubernetes in a rollout, in seconds: until kube-proxy learns that a pod is gone, from then until
# its successor starts, and from the readiness of that pod until the next one is stopped.
ENDPOINT_DELAY = 1
START_DELAY = 3
READINESS_DELAY = 2


class Pod:
    redis: subprocess.Popen[bytes]
    sidecar: subprocess.Popen[bytes]

    def __init__(self, name: str, folder: Path, machine: int, **environment: str) -> None:
        self.name, self.machine, self.data = name, machine, folder / name
        self.data.mkdir()
        names = {"HIVE_POD_NAME": name, "HIVE_MACHINE_NAME": f"machine-{machine}"}
        self.environment = environment | names | {"REDIS_DATA": str(self.data)}
        self.ip = ""
        # Whether Kubernetes takes the pod for ready, and whether it has failed in fact.
        self.is_ready = self.has_failed = False

    def get(self, path: str, timeout: float = 5) -> str | None:
        """The body of a successful response of the sidecar."""
        request = urllib.request.Request(f"http://{self.ip}:6391{path}", headers={"Authorization": f"Bearer {SECRET}"})
        try:
            with urllib.request.urlopen(request, timeout=timeout) as response:
                return response.read().decode()
        except (OSError, HTTPException):
            return None

    def status(self) -> dict:
        return json.loads(self.get("/status") or "{}")

    def stop(self) -> None:
        """In the charts, Redis is a native sidecar container, and so stops last."""
        for process in (self.sidecar, self.redis):
            process.terminate()
            process.wait(2 * TIMEOUT)
        self.has_failed = True

    def kill(self) -> None:
        self.has_failed = True
        for process in (self.sidecar, self.redis):
            process.kill()
        for process in (self.sidecar, self.redis):
            process.wait()


class Pods:
    """What a hive and a cluster have in common. The pods run during a `with` block. Each fault hits `master()`."""

    SWITCHOVER: tuple[str, ...]
    WRITE_PORT: int
    pods: list[Pod]

    def __init__(self, name: str, server: str, arguments: Sequence[str], has_password: bool) -> None:
        self.name, self.arguments, self.binary = name, arguments, os.environ["HIVE_BIN"]
        self.folder = Path(tempfile.mkdtemp(prefix=f"{name}-"))
        self.processes: list[subprocess.Popen[bytes]] = []
        # If this is set, all new connections to a Service go to this pod.
        self.only_endpoint: Pod | None = None
        (self.folder / "redis.conf").touch()
        (self.folder / "redis-server").write_text(f'#!/bin/sh\nexec "{server}" "$@"\n')
        (self.folder / "redis-server").chmod(0o755)
        self.environment = {
            "PATH": f"{self.folder}:{os.environ['PATH']}",
            "HIVE_SERVICE": f"{name}-peers",
            "HIVE_NAME": name,
            "HIVE_SECRET": SECRET,
            "REDIS_CONF_DIR": str(self.folder),
        }
        if has_password:
            (file := self.folder / "password").write_text(PASSWORD)
            self.environment |= dict.fromkeys(("HIVE_REDIS_PASSWORD_FILE", "REDIS_PASSWORD_FILE"), str(file))

    def __enter__(self) -> Self:
        try:
            self.start(*self.pods)
            self.wait_until_healthy()
        except BaseException:
            self.close(keeps_logs=True)
            raise
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self.close(keeps_logs=error is not None)

    def close(self, keeps_logs: bool = False) -> None:
        for process in (process for process in self.processes if process.poll() is None):
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        if keeps_logs or os.environ.get("HIVE_DEV_KEEP"):
            print(f"# the logs of the pods are in {self.folder}", flush=True)
        else:
            shutil.rmtree(self.folder, ignore_errors=True)

    def services(self, ready: list[Pod]) -> dict[str, list[str]]:
        raise NotImplementedError

    def master_ip(self, status: dict) -> str | None:
        raise NotImplementedError

    def spawn(self, name: str, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        """Starts a process. It and its children end with the pods."""
        with (self.folder / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
        self.processes.append(process)
        return process

    def start_container(self, pod: Pod, name: str, *command: str) -> subprocess.Popen[bytes]:
        environment = self.environment | pod.environment | {"POD_IP": pod.ip}
        return self.spawn(f"{pod.name}-{name}", [*launcher(pod.ip), *command], environment)

    def start_redis(self, pod: Pod) -> None:
        pod.redis = self.start_container(pod, "redis", "sh", f"{ROOT}/src/cluster/start-redis.sh")

    def start_sidecar(self, pod: Pod) -> None:
        pod.sidecar = self.start_container(pod, "hive", self.binary, *self.arguments)

    def is_ready(self, pod: Pod) -> bool:
        return pod.get("/readyz") is not None

    def launch(self, *pods: Pod) -> None:
        """Starts the containers. A pod without an address is a new one."""
        for pod in pods:
            pod.ip, pod.is_ready, pod.has_failed = pod.ip or network().add_pod(), False, False
        self.publish()
        for pod in pods:
            self.start_redis(pod)
            self.start_sidecar(pod)

    def start(self, *pods: Pod) -> None:
        self.launch(*pods)
        for pod in pods:
            pod.is_ready = wait_until(f"{pod.name} is ready", lambda: self.is_ready(pod))
            self.publish()

    def publish(self) -> None:
        with network().lock:
            ready = [self.only_endpoint] if self.only_endpoint else [pod for pod in self.pods if pod.is_ready]
            network().publish(self.services(ready), {f"{self.name}-peers": [pod.ip for pod in self.pods if pod.ip]})

    def route_only_to(self, pod: Pod | None) -> None:
        self.only_endpoint = pod
        self.publish()

    def mark_unready(self, pod: Pod) -> None:
        pod.is_ready = False
        self.publish()

    def working_pods(self) -> list[Pod]:
        return [pod for pod in self.pods if pod.ip and not pod.has_failed]

    def addresses(self) -> list[tuple[str, int]]:
        return [(pod.ip, self.WRITE_PORT) for pod in self.working_pods()]

    def master_named_by(self, status: dict) -> Pod | None:
        return next((pod for pod in self.working_pods() if status and pod.ip == self.master_ip(status)), None)

    def master(self) -> Pod:
        return wait_until("there is a master", lambda: self.master_named_by(self.working_pods()[0].status()))

    def succeeds(self, *arguments: str, pod: Pod | None = None) -> bool:
        """Runs a command of redis-hive in a pod, by default in the master's."""
        return self.start_container(pod or self.master(), "commands", self.binary, *arguments).wait(TIMEOUT) == 0

    def wait_until_healthy(self) -> None:
        wait_until("`status` reports no problem", lambda: self.succeeds("status"))

    def switchover(self) -> None:
        """A switchover is refused or undone if the successor is too slow. Clients must not notice that either."""
        wait_until("a switchover succeeds", lambda: self.succeeds(*self.SWITCHOVER))

    def rollout(self) -> None:
        with ThreadPoolExecutor() as executor:
            list(executor.map(self.replace_in_turn, {pod.name.rpartition("-")[0] for pod in self.pods}))

    def replace_in_turn(self, stateful_set: str) -> None:
        for pod in (pod for pod in reversed(self.pods) if pod.name.startswith(f"{stateful_set}-")):
            self.replace(pod)
            time.sleep(READINESS_DELAY)

    def stop(self, pod: Pod) -> None:
        """Sends SIGTERM as the deployment would, and waits until the pod has ended."""
        pod.stop()

    def replace(self, pod: Pod) -> None:
        """Deletes a pod, and waits until its successor is ready."""
        self.mark_unready(pod)
        self.stop(pod)
        network().drop_packets(pod.ip)
        time.sleep(ENDPOINT_DELAY)
        pod.ip = ""
        self.publish()
        time.sleep(START_DELAY)
        self.start(pod)

    def killed_master(self) -> None:
        """Redis and its sidecar die, and the kubelet starts them again in the same pod."""
        pod = self.master()
        pod.kill()
        time.sleep(START_DELAY)
        self.start(pod)

    def frozen_master(self) -> None:
        """Redis hangs, but its kernel still acknowledges every packet."""
        pod = self.master()
        pod.has_failed = True
        pod.redis.send_signal(signal.SIGSTOP)
        # By the time of the failover, the readiness probe has failed three times.
        self.master()
        self.mark_unready(pod)

    def dead_machine(self) -> None:
        """The Services keep the dead pods, because Kubernetes needs about 45 s to notice."""
        machine = self.master().machine
        for pod in (pod for pod in self.pods if pod.machine == machine):
            network().drop_packets(pod.ip)
            pod.kill()

    def restart_failed_pods(self) -> None:
        failed = [pod for pod in self.pods if pod.has_failed]
        for pod in failed:
            pod.kill()
        self.start(*failed)
        self.wait_until_healthy()


class Hive(Pods):
    """Three pods on three machines."""

    SWITCHOVER = ("switchover",)
    WRITE_PORT = 6380
    SENTINEL_PORT = 26379

    def __init__(
        self, *flags: str, name: str = "redis-hive", has_password: bool = False, has_volumes: bool = False,
        pool_mode: str = "",
    ) -> None:
        self.pool_mode = pool_mode or os.environ.get("HIVE_TEST_POOL_MODE", "session")
        arguments = ["run", f"--pool-mode={self.pool_mode}", *flags]
        super().__init__(name, os.environ["HIVE_TEST_REDIS_SERVER"], arguments, has_password)
        self.pods = [Pod(f"{name}-{index}", self.folder, index) for index in range(3)]
        self.endpoint = (f"{name}-write", 6379)
        members = ",".join(pod.name for pod in self.pods)
        for pod in self.pods:
            if any(flag.startswith("--sync-replicas") for flag in flags):
                pod.environment |= {"HIVE_MEMBERS": members, "HIVE_MEMBER_NAME": pod.name}
            if has_volumes:
                pod.environment |= {"HIVE_PERSISTENCE": "aof", "HIVE_DATA_DIR": str(pod.data)}

    def services(self, ready: list[Pod]) -> dict[str, list[str]]:
        ports = {"write": self.WRITE_PORT, "sentinel": self.SENTINEL_PORT}
        return {f"{self.name}-{name}": [f"{pod.ip}:{port}" for pod in ready] for name, port in ports.items()}

    def master_ip(self, status: dict) -> str:
        return (status["master"] or "").partition(":")[0]

    def wait_until_stable(self) -> Pod:
        """Returns the master's pod once the working pods agree on it, one of them leads, and all are in sync."""

        def agreed_master() -> Pod | None:
            statuses = [pod.status() for pod in self.working_pods()]
            if not all(status and status["master"] and status["redis"]["current"] for status in statuses):
                return None
            views = {(status["epoch"], status["leader"], status["master"]) for status in statuses}
            others = [status["role"] for status in statuses if status["role"] != "follower"]
            return self.master_named_by(statuses[0]) if len(views) == 1 and others == ["leader"] else None

        return wait_until("the pods agree on a master", agreed_master)

    def switchover(self) -> None:
        before = self.wait_until_stable()
        super().switchover()
        if self.wait_until_stable() is before:
            raise RuntimeError(f"{before.name} still has the master after a switchover")

    def remove_master(self) -> None:
        """Kills the master's pod, and takes it out of the Services until `restart_failed_pods`."""
        pod = self.wait_until_stable()
        self.mark_unready(pod)
        pod.kill()


class Cluster(Pods):
    """Three shards of two pods with volumes and a password, on three machines. The faults hit shard 0."""

    SWITCHOVER = ("switchover", "--shard=0")
    WRITE_PORT = 6379

    def __init__(self, has_pod_services: bool = False) -> None:
        super().__init__("redis-hive-cluster", os.environ["HIVE_TEST_CLUSTER_SERVER"], ["cluster"], has_password=True)
        self.pods = []
        for shard, ordinal in (divmod(index, 2) for index in range(6)):
            name = f"{self.name}-{shard}-{ordinal}"
            environment = {"HIVE_SHARD": str(shard), "HIVE_SHARDS": "3", "REDIS_APPENDFSYNC": "everysec"}
            if has_pod_services:
                environment |= {"HIVE_ANNOUNCE_HOSTNAME": name, "HIVE_HOSTNAME_TTL": "10s"}
            self.pods.append(Pod(name, self.folder, (shard + ordinal) % 3, **environment))

    def services(self, ready: list[Pod]) -> dict[str, list[str]]:
        return {self.name: [pod.ip for pod in ready]} | {pod.name: [pod.ip] if pod.ip else [] for pod in self.pods}

    def master_ip(self, status: dict) -> str | None:
        return next((node["address"] for node in status["shards"][0]["nodes"] if node["state"] == "master"), None)
