"""A network that behaves as in Kubernetes. Clients run in the namespace of this process."""

import os
import socket
import subprocess
import threading
from functools import cache
from ipaddress import IPv4Network
from pathlib import Path


def shell(script: str, stdin: str = "") -> None:
    subprocess.run(["sh", "-ec", script], input=stdin, text=True, check=True)


def launcher(ip: str) -> list[str]:
    """The words that run a command on the host with this address."""
    return ["nsenter", f"--net=/run/netns/{ip}"]


def add_host(ip: str, bridge: str) -> None:
    """Creates a network namespace. It and its port of the bridge are named after its address."""
    shell(f"""
        ip netns add {ip}
        ip link add {ip} type veth peer name eth0 netns {ip}
        {" ".join(launcher(ip))} sh -ec 'ip address add {ip}/16 dev eth0; ip link set eth0 up; ip link set lo up'
        ip link set {ip} master {bridge} up""")


class Network:
    def __init__(self) -> None:
        # Outside of tests/isolate, the following lines would replace the machine's own names and firewall.
        if "HIVE_TEST_ISOLATED" not in os.environ:
            raise RuntimeError("this program needs a network of its own: start it with tests/testbed/run")
        self.free_addresses = map(str, IPv4Network("10.79.0.0/16").hosts())
        # Without a fixed MAC address, a bridge changes its address when a port is removed.
        shell(f"""
            echo 127.0.0.1 localhost >/run/hosts
            mount --bind /run/hosts /etc/hosts
            echo nameserver 127.0.0.1 >/run/resolv.conf
            [ ! -e /etc/resolv.conf ] || mount --bind /run/resolv.conf /etc/resolv.conf
            ip link add pods address 02:00:00:00:00:01 type bridge
            ip address add {next(self.free_addresses)}/16 dev pods
            ip link set pods up""")
        socket.sethostname("localhost")
        self.addresses: dict[str, list[str]] = {"localhost": ["127.0.0.1"]}
        self.services: dict[str, list[str]] = {}
        self.lock = threading.Lock()

    def add_pod(self) -> str:
        """Returns an address that no pod has had before."""
        with self.lock:
            add_host(ip := next(self.free_addresses), "pods")
        return ip

    def add_client_address(self) -> str:
        """Returns a new address from which this process can connect, like another pod of the application."""
        with self.lock:
            shell(f"ip address add {(ip := next(self.free_addresses))}/16 dev pods")
        return ip

    def limit_rate(self, ip: str, megabytes_per_second: int) -> None:
        """Slows down what a pod receives."""
        shell(f"tc qdisc replace dev {ip} root tbf rate {megabytes_per_second}mbps burst 1m latency 50ms")

    def set_plugged(self, ip: str, is_plugged: bool) -> None:
        """A pod that is unplugged from the switch reaches only itself, and no connection is reset."""
        shell(f"ip link set {ip} {'master pods' if is_plugged else 'nomaster'}")

    def drop_packets(self, ip: str) -> None:
        """Silences a pod for good. It still answers ARP, so that, as behind a router, no client gets an error."""
        chains = (f"chain {it} {{ type filter hook {it} priority 0; policy drop; }}\n" for it in ("input", "output"))
        shell(f"{' '.join(launcher(ip))} nft -f -", f"table ip gone {{\n{''.join(chains)}}}\n")

    def publish(self, services: dict[str, list[str]], headless: dict[str, list[str]]) -> None:
        """Sets the endpoints of some Services, and the addresses of some headless Services. Hold `lock` meanwhile."""
        self.services |= services
        self.addresses |= headless | {it: [next(self.free_addresses)] for it in services if it not in self.addresses}
        forward, reject = [], []
        for name, endpoints in self.services.items():
            match = f"ip daddr {self.addresses[name][0]} meta l4proto tcp"
            # As with kube-proxy, each rule takes an equal share of the connections that earlier rules have left,
            # and a Service without endpoints refuses them.
            for left, endpoint in zip(range(len(endpoints), 0, -1), endpoints):
                forward.append(f"{match} numgen random mod {left} 0 dnat to {endpoint}\n")
            reject.append(f"{match} reject with tcp reset\n")
        shell("nft -f -", f"""flush ruleset
            table ip services {{
                chain endpoints {{ type nat hook output priority -100;\n{"".join(forward)} }}
                chain empty {{ type filter hook output priority 0;\n{"".join(reject)} }}
            }}\n""")
        # A mounted file cannot be replaced, and truncating it would hide all names for a moment.
        with Path("/run/hosts").open("r+") as file:
            lines = (f"{ip} {name}\n" for name, addresses in self.addresses.items() for ip in addresses)
            file.write("".join(lines).ljust(4095) + "\n")


@cache
def network() -> Network:
    return Network()
