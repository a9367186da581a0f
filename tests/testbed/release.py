"""Pods as a Helm release has them: configured by the rendered chart, limited in memory, probed and restarted."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from threading import Event, RLock, Thread
from typing import Self

from testbed import TIMEOUT, wait_until
from testbed.cgroup import MemoryGroup
from testbed.chart import PodSpec, render
from testbed.network import launcher
from testbed.pods import PASSWORD, SECRET, Cluster, Hive, Pod, Pods

# The kubelet looks for ended containers once a second, and then waits this many seconds before each restart.
RELIST_PERIOD = 1
BACK_OFF = (0, 10, 20, 40, 80, 160, *[300] * 100)
ROLLOUT_TIMEOUT = 3 * TIMEOUT
CONTAINERS = ("hive", "redis")


def process_of(pod: Pod, container: str) -> subprocess.Popen[bytes]:
    return pod.redis if container == "redis" else pod.sidecar


def end(process: subprocess.Popen[bytes], grace_period: float) -> None:
    """The children of a container's first process, such as a fork of Redis, end with it."""
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(grace_period)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Release(Pods):
    """Use it as `with HiveRelease().install(VALUE...)`. What the kubelet does is written to `events.log`."""

    def install(self, *values: str) -> Self:
        self.values = [f"auth.redisPassword={PASSWORD}", f"auth.hiveSecret={SECRET}", *values]
        self.objects = render(self.name, self.values)
        self.specs: dict[Pod, PodSpec] = {}
        self.deleted: dict[Pod, Event] = {}
        # The group of every container that was ever started, and the pod of each that has ended unasked.
        self.groups: dict[str, list[MemoryGroup]] = {container: [] for container in CONTAINERS}
        self.deaths: dict[str, list[Pod]] = {container: [] for container in CONTAINERS}
        # Keeps a container from restarting while its pod is being deleted.
        self.lock = RLock()
        (self.folder / "redis-hive").symlink_to(self.binary)
        return self

    def log(self, event: str) -> None:
        with (self.folder / "events.log").open("a") as file:
            file.write(f"{datetime.now(UTC).time().isoformat('milliseconds')} {event}\n")

    def close(self, keeps_logs: bool = False) -> None:
        with self.lock:
            for pod, deleted in self.deleted.items():
                deleted.set()
                for container in CONTAINERS:
                    end(process_of(pod, container), 0)
                # The data is too large to be kept with the logs.
                shutil.rmtree(pod.data, ignore_errors=True)
            super().close(keeps_logs)

    def inside(self, pod: Pod, container: str, *command: str) -> tuple[list[str], dict[str, str]]:
        """The words and the variables that run a command in a container."""
        spec = self.specs[pod]
        named = ["unshare", "--uts", "sh", "-ec", 'hostname "$0"; exec "$@"', pod.name]
        words = [*launcher(pod.ip), *named, *(spec.translate(container, word) for word in command)]
        return words, spec.environment(container) | {"PATH": self.environment["PATH"]}

    def execute(
        self, pod: Pod, container: str, *command: str, timeout: float = TIMEOUT
    ) -> subprocess.CompletedProcess[str]:
        words, environment = self.inside(pod, container, "timeout", str(timeout), *command)
        return subprocess.run(words, env=environment, cwd=self.folder, input="", capture_output=True, errors="replace")

    def succeeds(self, *arguments: str, pod: Pod | None = None) -> bool:
        return self.execute(pod or self.master(), "hive", "redis-hive", *arguments).returncode == 0

    def start_container(self, pod: Pod, name: str, *command: str) -> subprocess.Popen[bytes]:
        container = "redis" if name == "redis" else "hive"
        self.groups[container].append(group := MemoryGroup(self.specs[pod].memory_limit(container)))
        words, environment = self.inside(pod, container, *command)
        self.log(f"{pod.name} ({pod.ip}): {name} starts")
        return self.spawn(f"{pod.name}-{name}", [*group.launcher(), *words], environment)

    def start_redis(self, pod: Pod) -> None:
        pod.redis = self.start_container(pod, "redis", *self.specs[pod].containers["redis"]["command"])

    def start_sidecar(self, pod: Pod) -> None:
        pod.sidecar = self.start_container(pod, "hive", "redis-hive", *self.specs[pod].containers["hive"]["args"])

    def launch(self, *pods: Pod) -> None:
        for pod in pods:
            self.specs[pod] = PodSpec(self.objects, pod)
            self.specs[pod].create_volumes()
        super().launch(*pods)
        duties: list[Callable[[Pod, str, Event], None]] = [self.restart, self.probe_liveness, self.probe_readiness]
        for pod in pods:
            self.deleted[pod] = Event()
            for container in CONTAINERS:
                for duty in duties:
                    Thread(target=duty, args=(pod, container, self.deleted[pod]), daemon=True).start()

    def restart(self, pod: Pod, container: str, deleted: Event) -> None:
        for delay in BACK_OFF:
            code = (process := process_of(pod, container)).wait()
            with self.lock:
                if deleted.is_set():
                    return
                end(process, 0)
                self.deaths[container].append(pod)
                self.log(f"{pod.name}: {container} has ended with {code}, back-off {delay} s")
            deleted.wait(RELIST_PERIOD + delay)
            self.before_restart(pod)
            with self.lock:
                if deleted.is_set():
                    return
                (self.start_redis if container == "redis" else self.start_sidecar)(pod)

    def before_restart(self, pod: Pod) -> None:
        """Another system than ours may have an entry point that waits."""

    def passes(self, pod: Pod, container: str, probe: dict) -> bool:
        if "httpGet" in probe:
            return pod.get(probe["httpGet"]["path"], probe["timeoutSeconds"]) is not None
        return self.execute(pod, container, *probe["exec"]["command"], timeout=probe["timeoutSeconds"]).returncode == 0

    def probe_liveness(self, pod: Pod, container: str, deleted: Event) -> None:
        probe, failures = self.specs[pod].containers[container]["livenessProbe"], 0
        while not deleted.wait(probe["periodSeconds"]):
            process = process_of(pod, container)
            failures = 0 if process.poll() is not None or self.passes(pod, container, probe) else failures + 1
            if failures >= probe["failureThreshold"]:
                self.log(f"{pod.name}: {container} has failed its liveness probe")
                end(process, probe["terminationGracePeriodSeconds"])
                failures = 0

    def probe_readiness(self, pod: Pod, container: str, deleted: Event) -> None:
        probe, failures = self.specs[pod].containers[container].get("readinessProbe"), float("inf")
        while probe and not deleted.wait(probe["periodSeconds"]):
            failures = 0 if self.passes(pod, container, probe) else failures + 1
            is_running = all(process_of(pod, it).poll() is None for it in CONTAINERS)
            is_ready = is_running and failures < probe.get("failureThreshold", 3)
            with self.lock:
                if is_ready != pod.is_ready and not deleted.is_set():
                    self.log(f"{pod.name} is {'ready' if is_ready else 'not ready'}")
                    pod.is_ready = is_ready
                    self.publish()

    def replace(self, pod: Pod) -> None:
        with self.lock:
            if self.deleted[pod].is_set():
                return
            self.deleted[pod].set()
        self.log(f"{pod.name} is deleted")
        super().replace(pod)

    def stop(self, pod: Pod) -> None:
        deadline = time.monotonic() + self.specs[pod].grace_period
        for container in CONTAINERS:
            end(process_of(pod, container), deadline - time.monotonic())
        pod.has_failed = True

    def replace_in_turn(self, stateful_set: str) -> None:
        for pod in (pod for pod in reversed(self.pods) if pod.name.startswith(f"{stateful_set}-")):
            if not self.is_updated(pod):
                self.replace(pod)
            self.wait_until_updated(pod)
            time.sleep(self.specs[pod].workload["minReadySeconds"])

    def is_updated(self, pod: Pod) -> bool:
        return self.specs[pod].objects is self.objects

    def upgrade(self, *values: str) -> None:
        """Like Helm, this does not wait for the rollout."""
        self.values += values
        self.objects = render(self.name, self.values)
        for stateful_set in {pod.name.rpartition("-")[0] for pod in self.pods}:
            Thread(target=self.replace_in_turn, args=[stateful_set], daemon=True).start()

    def wait_until_updated(self, *pods: Pod) -> None:
        for pod in pods:
            wait_until(f"{pod.name} is updated", lambda: self.is_updated(pod) and pod.is_ready, ROLLOUT_TIMEOUT)

    def operate(self, command: str) -> str:
        """Does what a command line of kubectl or Helm would do, and returns its output."""
        self.log(f"$ {command}")
        pods = {pod.name: pod for pod in self.pods}
        match shlex.split(re.sub(r" -n default|(?<= exec) -it?", "", command), comments=True):
            case ["kubectl", "exec", pod, "-c", container, "--", *words]:
                line = " ".join(word if word.startswith(("<", ">")) else shlex.quote(word) for word in words)
                result = self.execute(pods[pod], container, "sh", "-c", line)
                self.log(output := result.stdout + result.stderr)
                if result.returncode != 0:
                    raise RuntimeError(f"`{command}` has failed: {output}")
                return output
            case ["kubectl", "delete", "pod", pod, *flags]:
                if "--now" in flags:
                    self.specs[pods[pod]].grace_period = 1
                Thread(target=self.replace, args=[pods[pod]], daemon=True).start()
                return ""
            case ["helm", "upgrade", *words]:
                self.upgrade(*(value for flag, value in zip(words, words[1:]) if flag == "--set"))
                return ""
        raise NotImplementedError(f"the test bed cannot run `{command}`")


class HiveRelease(Release, Hive):
    pass


class ClusterRelease(Release, Cluster):
    pass
