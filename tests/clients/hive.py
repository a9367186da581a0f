"""A hive of three nodes on this machine, run by `redis-hive dev`."""

import atexit
import contextlib
import json
import os
import pathlib
import queue
import random
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request

from checks import TIMEOUT, try_wait, wait_until
from process import guarded, terminate

NODES = (1, 2, 3)
# On a busy machine, the defaults could replace a slow node or fail a held request. A killed node is
# still noticed at once, because its connections close.
SIDECAR_FLAGS = [f"--hold-timeout={2 * TIMEOUT}s"]
AVAILABLE_FLAGS = ["--peer-timeout=10s"]
# In this mode every failover takes as long as the timeout.
DURABLE_FLAGS = ["--peer-timeout=4s", "--quorum=2", "--sync-replicas=1"]


class Hive:
    """Starts the nodes and waits until they are stable. They end with the `with` block."""

    def __init__(self, config, *flags, pool_mode=None, durable=False, password=None):
        self.binary = config.binary
        self.pool_mode = pool_mode or config.pool_mode
        # Like a Service, this address leads to any running node.
        self.endpoint = ("127.0.0.1", free_port_pair())
        # `dev` runs the first `redis-server` in PATH.
        self.files = tempfile.TemporaryDirectory(dir=config.work_dir)
        server_dir = pathlib.Path(self.files.name)
        login = f"--requirepass {password} --masterauth {password}" if password else ""
        (server_dir / "redis-server").write_text(f'#!/bin/sh\nexec "{config.server}" "$@" {login}\n')
        (server_dir / "redis-server").chmod(0o755)
        if password:
            (server_dir / "password").write_text(password)
            flags = [*flags, f"--redis-password-file={server_dir}/password"]
        command = [self.binary, "dev", "--nodes", len(NODES), "--base-port", self.endpoint[1]]
        mode = DURABLE_FLAGS if durable else AVAILABLE_FLAGS
        flags = [*SIDECAR_FLAGS, *mode, f"--pool-mode={self.pool_mode}", *flags]
        self.dev = subprocess.Popen(
            guarded([*command, *(f"--hive-arg={flag}" for flag in flags)]),
            env={**os.environ, "PATH": f"{server_dir}:{os.environ['PATH']}"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.lines = queue.Queue()
        threading.Thread(target=self.read_output, daemon=True).start()
        try:
            self.proxies = self.read_addresses("write ports of the nodes")
            self.http = self.read_addresses("status ports of the nodes")
            self.wait_until_stable()
        except BaseException:
            terminate(self.dev)
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        terminate(self.dev)
        self.files.cleanup()

    def ip(self, node):
        return self.http[node - 1][0]

    def wait_until_stable(self, nodes=NODES):
        """Waits until `agreed_master` finds a master, and returns its node."""
        master = try_wait(lambda: self.agreed_master(nodes))
        if master is None:
            raise TimeoutError(f"the nodes do not agree: {[self.status(node) for node in nodes]}")
        return master

    def agreed_master(self, nodes):
        """The master's node, if `nodes` agree on it, one of them leads, and all are in sync."""
        statuses = [self.status(node) for node in nodes]
        if not all(status and status["master"] and status["redis"]["current"] for status in statuses):
            return None
        views = {(status["epoch"], status["leader"], status["master"]) for status in statuses}
        roles = sorted(status["role"] for status in statuses)
        if len(views) != 1 or roles != ["follower"] * (len(nodes) - 1) + ["leader"]:
            return None
        master_ip = views.pop()[2].rsplit(":", 1)[0]
        return next((node for node in nodes if self.ip(node) == master_ip), None)

    def switchover(self):
        """Moves the master to another node, and waits until the hive is stable.

        The leader refuses or undoes a switchover if the successor is too slow. Clients must not
        notice that either, so the request is repeated until the master has moved.
        """
        before = self.wait_until_stable()
        wait_until("a switchover succeeds", lambda: self.try_switchover(before))
        if self.wait_until_stable() == before:
            raise RuntimeError(f"node {before} still has the master after a switchover")

    def slow_switchover(self):
        """Requests a switchover between the first two nodes while the last sidecar is frozen.

        The leader waits 150 ms for the frozen sidecar, and clients of the other nodes are held for
        that long. Clients of the frozen sidecar are disconnected.
        """
        frozen = NODES[-1]
        while (master := self.wait_until_stable()) == frozen:
            self.switchover()
        successor = next(node for node in NODES if node not in (master, frozen))
        self.console(f"freeze hive {frozen}", f"frozen the hive of node {frozen}")
        try:
            self.cli(master, "switchover", "--to", self.ip(successor))
        finally:
            self.console(f"thaw hive {frozen}", f"thawed the hive of node {frozen}")
        self.wait_until_stable()

    def try_switchover(self, master):
        succeeded = self.cli(master, "switchover").returncode == 0
        if not succeeded:
            self.wait_until_stable()
        return succeeded

    def kill(self, node):
        """Sends SIGKILL to the node's sidecar and Redis at once. Returns the other nodes."""
        self.console(f"kill {node}", f"killed node {node}")
        return [other for other in NODES if other != node]

    def restart(self, node):
        """Starts a killed node again, without data."""
        self.console(f"revive {node}", f"empty, node {node}")

    def cli(self, node, command, *options):
        """Runs a command of `redis-hive` against a node, and prints its output if it fails."""
        host, port = self.http[node - 1]
        words = [self.binary, command, "--http", f"{host}:{port}", *options]
        result = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT)
        if result.returncode != 0:
            print(f"# {result.stdout}{result.stderr}".strip(), flush=True)
        return result

    def status(self, node):
        """The node's `/status`, or None if it does not answer."""
        try:
            return json.loads(self.get(node, "/status"))
        except (OSError, ValueError):
            return None

    def shared_client_ports(self):
        """The local ports of the clients that share a connection to the master."""
        clients = [client for node in NODES for client in json.loads(self.get(node, "/clients"))["clients"]]
        return {int(client["addr"].rsplit(":", 1)[1]) for client in clients if client["connection"] == "shared"}

    def cut_session_metrics(self):
        """The lines of `/metrics` that count why the nodes have closed sessions."""
        lines = [line for node in NODES for line in self.get(node, "/metrics").splitlines()]
        return [line for line in lines if line.startswith("redis_hive_proxy_sessions_cut") and line[-2:] != " 0"]

    def get(self, node, path):
        host, port = self.http[node - 1]
        with urllib.request.urlopen(f"http://{host}:{port}{path}", timeout=TIMEOUT) as response:
            return response.read().decode()

    def console(self, command, confirmation):
        """Types a command into the console of `dev`, and waits for its confirmation."""
        self.dev.stdin.write(command + "\n")
        self.dev.stdin.flush()
        self.wait_for_line(confirmation)

    def read_output(self):
        for line in self.dev.stdout:
            self.lines.put(line.strip())
        self.lines.put(None)

    def wait_for_line(self, text):
        """Returns the next line of `dev` that contains `text`."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                line = self.lines.get(timeout=max(0, deadline - time.monotonic()))
            except queue.Empty:
                raise TimeoutError(f"dev did not print: {text}") from None
            if line is None:
                raise RuntimeError(f"dev exited before it printed: {text}")
            if text in line:
                return line

    def read_addresses(self, label):
        addresses = self.wait_for_line(label).split(": ", 1)[1].split()
        return [(host, int(port)) for host, port in (address.rsplit(":", 1) for address in addresses)]


def free_port_pair():
    """The first of two consecutive ports on which nothing listens, and which no other test gets.

    They are below the kernel's range for clients, so no client takes them before `dev` listens.
    As in tests/support/ports.rs, the UDP port with the same number is the lock.
    """
    while True:
        first = random.randrange(10_000, 19_999)
        with contextlib.ExitStack() as locks:
            try:
                for port in (first, first + 1):
                    locks.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port))
                    with socket.socket() as probe:
                        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                        probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            atexit.register(locks.pop_all().close)
            return first
