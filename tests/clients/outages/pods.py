"""The pods of a hive or a cluster, with the start script and the default timeouts of the charts."""

import json
import os
import signal
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from checks import TIMEOUT, wait_until
from config import ROOT

PASSWORD = "sesame"
# The delays of Kubernetes in a rollout, in seconds: until kube-proxy learns that a pod is gone, from then until
# its successor starts, and from the readiness of that pod until the next one is stopped.
ENDPOINT_DELAY = 1
START_DELAY = 3
READINESS_DELAY = 2


class Pod:
    def __init__(self, name, folder, machine, **environment):
        self.name, self.folder, self.machine = name, folder / name, machine
        (self.folder / "data").mkdir(parents=True)
        (self.folder / "redis.conf").touch()
        self.environment = environment
        self.ip = self.redis = self.sidecar = None
        # Whether Kubernetes takes the pod for ready, and whether it has failed in fact.
        self.is_ready = self.has_failed = False

    def get(self, path):
        """The body of a successful response of the sidecar, or None."""
        try:
            with urllib.request.urlopen(f"http://{self.ip}:6391{path}", timeout=5) as response:
                return response.read()
        except OSError:
            return None

    def kill(self):
        self.has_failed = True
        for process in (self.sidecar, self.redis):
            process.kill()
        for process in (self.sidecar, self.redis):
            process.wait()


class Pods:
    """What a hive and a cluster have in common. Each event is a method, which hits `master()`."""

    def __init__(self, network, folder, server, pods):
        self.network, self.folder, self.pods = network, folder, pods
        self.binary = os.environ["HIVE_BIN"]
        # If this is set, all new connections to a Service go to this pod.
        self.only_endpoint = None
        (folder / "password").write_text(PASSWORD)
        (folder / "redis-server").write_text(f'#!/bin/sh\nexec "{server}" "$@"\n')
        (folder / "redis-server").chmod(0o755)
        self.environment = {
            "PATH": f"{folder}:{os.environ['PATH']}",
            "HIVE_SERVICE": "peers",
            "HIVE_NAME": "clients",
            "HIVE_SECRET": "the-secret-of-the-sidecars",
            "HIVE_REDIS_PASSWORD_FILE": folder / "password",
            "REDIS_PASSWORD_FILE": folder / "password",
        }
        self.start(pods)
        self.wait_until_healthy()

    def spawn(self, command, environment, log):
        with log.open("a") as output:
            return subprocess.Popen(command, env=environment, stdout=output, stderr=output)

    def publish(self):
        with self.network.lock:
            ready = [self.only_endpoint] if self.only_endpoint else [pod for pod in self.pods if pod.is_ready]
            self.network.publish(self.services(ready), [pod.ip for pod in self.pods if pod.ip])

    def route_only_to(self, pod):
        self.only_endpoint = pod
        self.publish()

    def start(self, pods):
        """Starts the containers. A pod without an address is a new one."""
        for pod in pods:
            pod.ip, pod.is_ready, pod.has_failed = pod.ip or self.network.add_pod(), False, False
        self.publish()
        for pod in pods:
            names = {"POD_IP": pod.ip, "HIVE_POD_NAME": pod.name, "HIVE_MACHINE_NAME": f"machine-{pod.machine}"}
            folders = {"REDIS_CONF_DIR": pod.folder, "REDIS_DATA": pod.folder / "data"}
            environment = self.environment | names | folders | pod.environment
            launcher = self.network.launcher(pod.ip)
            script = ROOT / "src/cluster/start-redis.sh"
            pod.redis = self.spawn([*launcher, "sh", script], environment, pod.folder / "redis.log")
            pod.sidecar = self.spawn([*launcher, self.binary, *self.COMMAND], environment, pod.folder / "hive.log")
        for pod in pods:
            wait_until(f"{pod.name} is ready", lambda: pod.get("/readyz") is not None)
            pod.is_ready = True
            self.publish()

    def working_pods(self):
        return [pod for pod in self.pods if pod.ip and not pod.has_failed]

    def addresses(self):
        return [(pod.ip, self.WRITE_PORT) for pod in self.working_pods()]

    def master(self):
        def find():
            status = self.working_pods()[0].get("/status")
            ip = status and self.master_ip(json.loads(status))
            return next((pod for pod in self.working_pods() if pod.ip == ip), None)

        return wait_until("there is a master", find)

    def succeeds(self, *arguments):
        command = [*self.network.launcher(self.master().ip), self.binary, *arguments]
        return subprocess.run(command, env=self.environment, capture_output=True, timeout=TIMEOUT).returncode == 0

    def wait_until_healthy(self):
        wait_until("`status` reports no problem", lambda: self.succeeds("status"))

    def switchover(self):
        wait_until("a switchover succeeds", lambda: self.succeeds(*self.SWITCHOVER))

    def rollout(self):
        with ThreadPoolExecutor() as executor:
            list(executor.map(self.replace_in_turn, self.stateful_sets()))

    def replace_in_turn(self, pods):
        for pod in reversed(pods):
            pod.is_ready = False
            self.publish()
            for process in (pod.sidecar, pod.redis):
                process.terminate()
                process.wait(3 * TIMEOUT)
            pod.has_failed = True
            self.network.drop_packets(pod.ip)
            time.sleep(ENDPOINT_DELAY)
            pod.ip = None
            self.publish()
            time.sleep(START_DELAY)
            self.start([pod])
            time.sleep(READINESS_DELAY)

    def killed_master(self):
        """Redis and its sidecar die, and the kubelet starts them again in the same pod."""
        pod = self.master()
        pod.kill()
        time.sleep(START_DELAY)
        self.start([pod])

    def frozen_master(self):
        """Redis hangs, but its kernel still acknowledges every packet."""
        pod = self.master()
        pod.has_failed = True
        pod.redis.send_signal(signal.SIGSTOP)
        # By the time of the failover, the readiness probe has failed three times.
        self.master()
        pod.is_ready = False
        self.publish()

    def dead_machine(self):
        """The Services keep the dead pods, because Kubernetes needs about 45 s to notice."""
        machine = self.master().machine
        for pod in (pod for pod in self.pods if pod.machine == machine):
            self.network.drop_packets(pod.ip)
            pod.kill()

    def restart_failed_pods(self):
        failed = [pod for pod in self.pods if pod.has_failed]
        for pod in failed:
            pod.kill()
        self.start(failed)
        self.wait_until_healthy()


class HivePods(Pods):
    """Three pods with the Sentinel port, and `redis-hive proxy` beside the applications."""

    COMMAND = ("run", "--sentinel-port=26379")
    SWITCHOVER = ("switchover",)
    WRITE_PORT = 6380

    def __init__(self, network, folder):
        pool = {"HIVE_POOL_MODE": os.environ.get("HIVE_TEST_POOL_MODE", "session")}
        pods = [Pod(f"redis-hive-{index}", folder, index, **pool) for index in range(3)]
        super().__init__(network, folder, os.environ["HIVE_TEST_REDIS_SERVER"], pods)
        self.proxy = self.spawn([self.binary, "proxy", "--service=peers"], pool, folder / "proxy.log")

    def services(self, ready):
        ports = {"redis-hive-write": self.WRITE_PORT, "redis-hive-sentinel": 26379}
        return {name: [f"{pod.ip}:{port}" for pod in ready] for name, port in ports.items()}

    def stateful_sets(self):
        return [self.pods]

    def master_ip(self, status):
        return (status["master"] or "").partition(":")[0]


class ClusterPods(Pods):
    """Three shards of two pods with volumes, on three machines. The events hit shard 0."""

    COMMAND = ("cluster",)
    SWITCHOVER = ("switchover", "--shard=0")
    WRITE_PORT = 6379

    def __init__(self, network, folder, has_pod_services):
        pods = []
        for shard, ordinal in (divmod(index, 2) for index in range(6)):
            name = f"redis-hive-cluster-{shard}-{ordinal}"
            environment = {"HIVE_SHARD": str(shard), "HIVE_SHARDS": "3", "REDIS_APPENDFSYNC": "everysec"}
            if has_pod_services:
                environment |= {"HIVE_ANNOUNCE_HOSTNAME": name, "HIVE_HOSTNAME_TTL": "10s"}
            pods.append(Pod(name, folder, (shard + ordinal) % 3, **environment))
        super().__init__(network, folder, os.environ["HIVE_TEST_CLUSTER_SERVER"], pods)

    def services(self, ready):
        own = {pod.name: [pod.ip] if pod.ip else [] for pod in self.pods}
        return {"redis-hive-cluster": [pod.ip for pod in ready], **own}

    def stateful_sets(self):
        return [self.pods[first : first + 2] for first in range(0, len(self.pods), 2)]

    def master_ip(self, status):
        return next((node["address"] for node in status["shards"][0]["nodes"] if node["state"] == "master"), None)
