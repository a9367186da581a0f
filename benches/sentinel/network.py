"""The bench's network and processes: three nodes in network namespaces, a switch, and DNS."""

import os
import pathlib
import shutil
import signal
import socketserver
import struct
import subprocess
import tempfile
import threading

NODES = (1, 2, 3)
BENCH_ADDRESS = "10.77.0.254"
SERVICE = "redis-peers.bench.svc.cluster.local"


def address(node):
    return f"10.77.0.{node}"


def ip(*words):
    subprocess.run(["ip", *words], check=True)


class Network:
    """Creates the network inside the namespaces of `run`, with which it disappears."""

    def __init__(self):
        # Named network namespaces and the rounds' files live in /run. A tmpfs of our own hides
        # those of the machine, and leaves nothing behind.
        subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)
        ip("link", "set", "lo", "up")
        # Without a fixed MAC address, a bridge changes its address when a port is removed.
        ip("link", "add", "br0", "address", "02:00:00:00:00:fe", "type", "bridge")
        ip("address", "add", f"{BENCH_ADDRESS}/24", "dev", "br0")
        ip("link", "set", "br0", "up")
        for node in NODES:
            ip("netns", "add", f"n{node}")
            ip("link", "add", f"p{node}", "type", "veth", "peer", "name", "eth0", "netns", f"n{node}")
            ip("link", "set", f"p{node}", "master", "br0", "up")
            ip("-n", f"n{node}", "address", "add", f"{address(node)}/24", "dev", "eth0")
            ip("-n", f"n{node}", "link", "set", "eth0", "up")
            ip("-n", f"n{node}", "link", "set", "lo", "up")
        threading.Thread(target=Dns().serve_forever, daemon=True).start()

    def cut(self, node):
        """Unplugs a node from the switch. No packet passes, and no connection is reset."""
        ip("link", "set", f"p{node}", "nomaster")

    def heal(self, node):
        ip("link", "set", f"p{node}", "master", "br0")


class Dns(socketserver.UDPServer):
    """Answers with the addresses of all three nodes, whether they are alive or not."""

    def __init__(self):
        super().__init__((BENCH_ADDRESS, 53), DnsAnswer)


class DnsAnswer(socketserver.BaseRequestHandler):
    def handle(self):
        question, socket = self.request
        end = question.index(b"\0", 12) + 5
        kind = struct.unpack("!H", question[end - 4 : end - 2])[0]
        addresses = [address(node) for node in NODES] if kind == 1 else []
        head = question[:2] + struct.pack("!HHHHH", 0x8580, 1, len(addresses), 0, 0)
        records = b"".join(
            struct.pack("!HHHIH4B", 0xC00C, 1, 1, 5, 4, *map(int, each.split(".")))
            for each in addresses
        )
        socket.sendto(head + question[12:end] + records, self.client_address)


class Process:
    """A child process in a node's namespace, or in the bench's for node 0, that logs to a file."""

    def __init__(self, node, command, log):
        in_namespace = ["ip", "netns", "exec", f"n{node}"] if node else []
        with open(log, "ab") as out:
            self.child = subprocess.Popen(
                [*in_namespace, *command], stdout=out, stderr=out, start_new_session=True
            )

    def signal(self, number):
        if self.child.poll() is None:
            os.kill(self.child.pid, number)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.child.wait()

    def ended(self):
        return self.child.poll() is not None


class RoundDir:
    """The directory of one round. `remove` can save its logs elsewhere."""

    def __init__(self):
        self.path = pathlib.Path(tempfile.mkdtemp(prefix="hive-bench-", dir="/run"))

    def subdir(self, node, name, fresh=False):
        path = self.path / f"{name}{node}"
        if fresh:
            shutil.rmtree(path, ignore_errors=True)
        path.mkdir(exist_ok=True)
        return path

    def log(self, name):
        return self.path / f"{name}.log"

    def remove(self, save_to=None):
        if save_to:
            shutil.rmtree(save_to, ignore_errors=True)
            save_to.mkdir(parents=True)
            for log in [*self.path.glob("*.log"), *self.path.glob("*.json")]:
                shutil.copy(log, save_to)
        shutil.rmtree(self.path, ignore_errors=True)
