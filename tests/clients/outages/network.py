"""A network that behaves as in Kubernetes. This process must have network and mount namespaces of its own."""

import itertools
import subprocess
import threading

SUBNET = "10.79.0"


def shell(script, stdin=""):
    subprocess.run(["sh", "-ec", script], input=stdin, text=True, check=True)


class Network:
    """Each pod has a network namespace on a bridge. Applications run in the namespace of this process."""

    def __init__(self, folder):
        self.hosts = folder / "hosts"
        self.hosts.touch()
        (folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        shell(f"""
            mount --bind {self.hosts} /etc/hosts
            mount --bind {folder}/resolv.conf /etc/resolv.conf
            mkdir {folder}/netns
            hostname localhost
            ip link set lo up
            ip link add pods address 02:00:00:00:00:01 type bridge
            ip address add {SUBNET}.1/24 dev pods
            ip link set pods up""")
        self.namespaces = folder / "netns"
        self.free_addresses = map(f"{SUBNET}.{{}}".format, itertools.count(2))
        self.service_addresses = {}
        self.lock = threading.Lock()

    def add_pod(self):
        """Returns an address that no pod has had before."""
        ip = next(self.free_addresses)
        shell(f"""
            touch {self.namespaces}/{ip}
            unshare --net={self.namespaces}/{ip} sh -ec "
                ip link add eth0 type veth peer name {ip} netns $$
                ip address add {ip}/24 dev eth0
                ip link set eth0 up
                ip link set lo up"
            ip link set {ip} master pods up""")
        return ip

    def launcher(self, ip):
        return ["nsenter", f"--net={self.namespaces}/{ip}"]

    def drop_packets(self, ip):
        """From now on, nothing reaches this pod or leaves it, not even the reset of a connection."""
        chains = (f"chain {it} {{ type filter hook {it} priority 0; policy drop; }}\n" for it in ("input", "output"))
        shell(f"{' '.join(self.launcher(ip))} nft -f -", f"table ip gone {{\n{''.join(chains)}}}\n")

    def publish(self, services, peers):
        """`services` has the endpoints of each Service, and `peers` the addresses of the headless Service."""
        forward, reject = [], []
        hosts = ["127.0.0.1 localhost", *(f"{ip} peers" for ip in peers)]
        for name, endpoints in services.items():
            if name not in self.service_addresses:
                self.service_addresses[name] = next(self.free_addresses)
            hosts.append(f"{self.service_addresses[name]} {name}")
            match = f"ip daddr {self.service_addresses[name]} meta l4proto tcp"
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
        with self.hosts.open("r+") as file:
            file.write("\n".join([*hosts, ""]).ljust(2047) + "\n")
