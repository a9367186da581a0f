"""Reaches a cluster by the names of its pods, with TLS and the manual's settings for redis-py."""

import json
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event

from redis.connection import SSLConnection
from redis.exceptions import AskError, RedisError

from scenario import (
    HERE,
    NAMESPACE,
    PASSWORD,
    TIMEOUT,
    apply,
    create_secret,
    documented,
    expect,
    kubectl,
    list_pods,
    refusal_of,
    run,
    run_documented,
    wait_until,
)
from sharding import HELM_UPGRADE, NAME, PODS, pod_ids, uninstall, upgrade, wait_until_complete, wanted_shards
from testbed import ROOT
from testbed.network import add_host, launcher
from testbed.writer import ask

CLUSTER_PAGE = "docs/connect/cluster.md"
CLIENT_PAGE = "docs/connect/python.md"
STARTUP_NODE = f'ClusterNode("{NAME}", 6379)'
# The longest write in seconds. The client retries, so a name that leads to a pod's old address shows here, and only
# later as an error.
MAX_WRITE = 3
# The domain of the pods below the headless Service.
PEERS = f"{NAME}-peers.{NAMESPACE}.svc.cluster.local"
# As in the manual's examples. Only the file of hosts in the outside network has these names.
OUTSIDE_DOMAIN = "redis.example.com"
FIRST_NODE_PORT = 30100
DNS_ANNOTATION = "external-dns.alpha.kubernetes.io/hostname"
OUTSIDE_ADDRESS = "10.90.0.100"
# This machine routes for the outside network.
GATEWAY = "10.90.0.11"
# Runs a command in the pod of sharding-client.yaml. On a busy machine, the WebSocket of kubectl can time out for good.
IN_POD = ["env", "KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false",
          "kubectl", "exec", "--namespace=default", "--stdin", "client", "--"]


def create_certificate(secret: str, *names: str) -> None:
    """The certificate has only these DNS names."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run("openssl", "req", "-x509", *key, "-subj", "/CN=ca", "-addext", "keyUsage=critical,keyCertSign",
        "-keyout", "ca.key", "-out", "ca.crt")
    run("openssl", "req", "-x509", *key, "-subj", "/CN=server", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth",
        "-addext", f"subjectAltName={','.join(f'DNS:{name}' for name in names)}",
        "-keyout", "tls.key", "-out", "tls.crt")
    files = ["--from-file=ca.crt", "--from-file=tls.crt", "--from-file=tls.key"]
    kubectl("create", "secret", "generic", secret, *files)


def install(*arguments: str) -> None:
    run(*HELM_UPGRADE, "--set=auth.existingSecret=redis-hive,tls.enabled=true", *arguments)
    wait_until_complete(3)


def roll_out(*values: str) -> None:
    """Makes an upgrade that has to replace every pod."""
    old_pods = pod_ids()
    upgrade(*values)
    if old_pods & pod_ids():
        sys.exit(f"FAILED: old pods remain after the upgrade to {values}")


def documented_settings(old: str = STARTUP_NODE, new: str = STARTUP_NODE) -> str:
    """The manual's code that defines `client`, with one replacement."""
    code = documented(CLIENT_PAGE, "A cluster", "python")[0]
    if code.count(old) != 1:
        sys.exit(f"FAILED: the settings for redis-py in {CLIENT_PAGE} must have {old} once")
    return code.replace(old, new)


@contextmanager
def client_command(prefix: list[str], settings: str) -> Iterator[list[str]]:
    """The command that runs app.py after a prefix. All machines see the same /tmp."""
    with TemporaryDirectory(dir="/tmp") as folder:
        shutil.copy("ca.crt", folder)
        Path(folder, "settings.py").write_text(settings)
        environment = ["env", f"REDIS_PASSWORD={PASSWORD}", f"PYTHONPATH={ROOT}/tests"]
        yield [*prefix, *environment, sys.executable, "-B", f"{HERE}/app.py", folder, "1", "0.01"]


def start_client_pod(node: str = "node1") -> str:
    """Returns the address of the pod."""
    apply("sharding-client.yaml", NODE=node)
    kubectl("wait", "--namespace=default", "--for=condition=Ready", "pod/client", f"--timeout={TIMEOUT}s")
    return kubectl("get", "--namespace=default", "pod/client", "--output=jsonpath={.status.podIP}")


class Client:
    """A running app.py."""

    def __init__(self, host: str) -> None:
        self.host = host

    def report(self) -> dict:
        # A write that hangs at the end of a change still belongs to that change.
        ask(self.host, "wait")
        return ask(self.host, "report") | {name: ask(self.host, name) for name in ("lost", "masters")}

    def step(self, name: str, change: Callable[[], object], endpoint: str) -> None:
        """Makes a planned change, after which the endpoint of each master must match a pattern."""
        started = time.monotonic()
        change()
        shards = wanted_shards()
        wait_until_complete(shards)
        seconds, report = time.monotonic() - started, self.report()
        print(f"{name:34} {seconds:5.0f} s {report['writes']:7} writes {report['gap'] * 1000:6.0f} ms longest "
              f"{sum(report['errors'].values()):3} errors {report['lost']:3} lost", flush=True)
        if report["errors"] or report["lost"] or report["gap"] > MAX_WRITE or not report["writes"]:
            sys.exit(f"FAILED: {name}: {report}")
        if [bool(re.fullmatch(endpoint, master)) for master in report["masters"]] != [True] * shards:
            sys.exit(f"FAILED: {name}: expected {shards} masters like {endpoint}, but found {report['masters']}")


@contextmanager
def running_client(prefix: list[str], host: str, settings: str) -> Iterator[Client]:
    with client_command(prefix, settings) as command, subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        wait_until("the client writes", lambda: process.poll() is not None or ask(host, "report"))
        expect(process.poll() is None, "the client has ended")
        yield Client(host)


@contextmanager
def repeating(action: Callable[[], None], interval: float) -> Iterator[None]:
    """Repeats an action in the background. Its failure ends the test afterwards."""
    stop = Event()

    def repeat() -> None:
        while not stop.wait(interval):
            action()

    with ThreadPoolExecutor() as executor:
        repetition = executor.submit(repeat)
        try:
            yield
        finally:
            stop.set()
            repetition.result()


class EndpointWatch:
    """Collects the hosts that the nodes name in redirects and in CLUSTER SLOTS. A client would hide them by a retry."""

    # One key for each quarter of the slots, so every node redirects to every other shard.
    KEYS = ("b", "c", "d", "a")

    def __init__(self) -> None:
        self.connections: dict[str, SSLConnection] = {}
        self.hosts = Counter[str]()
        for pod in list_pods(PODS):
            self.add(pod["status"]["podIP"])

    def add(self, address: str) -> None:
        if address not in self.connections:
            self.connections[address] = SSLConnection(
                host=address, password=PASSWORD, ssl_ca_certs="ca.crt", ssl_check_hostname=False, protocol=2,
                decode_responses=True, socket_timeout=1, socket_connect_timeout=0.2)

    def query(self, connection: SSLConnection) -> None:
        connection.send_command("CLUSTER", "NODES")
        nodes = connection.read_response()
        for line in nodes.splitlines():
            if "fail" not in line and (address := line.split()[1].partition(":")[0]):
                self.add(address)
        connection.send_command("CLUSTER", "SLOTS")
        hosts = [str(node[0]) for slots in connection.read_response() for node in slots[2:]]
        if "?" in hosts and "?" not in self.hosts:
            print(f"CLUSTER SLOTS has `?` at {time.strftime('%X')}, with these nodes:\n{nodes}", flush=True)
        self.hosts.update(hosts)
        for key in self.KEYS:
            connection.send_command("EXISTS", key)
            try:
                connection.read_response()
            except AskError as redirect:
                self.hosts[redirect.host] += 1

    def query_all(self) -> None:
        for address, connection in list(self.connections.items()):
            try:
                self.query(connection)
            # The pod is gone, or not open yet. It returns when another node lists it.
            except RedisError:
                self.connections.pop(address).disconnect()


def switch_names(enabled: bool) -> None:
    """Every endpoint during the upgrade must be an address or a name, and never `?`."""

    def kind(host: str) -> str:
        return "name" if host.endswith(f".{PEERS}") else "address" if host.startswith("10.91.") else host

    def has_switched() -> bool:
        latest = EndpointWatch()
        latest.query_all()
        return set(map(kind, latest.hosts)) == {"name" if enabled else "address"}

    watch = EndpointWatch()
    with repeating(watch.query_all, 0.1):
        wait_until("the nodes name their endpoints", lambda: bool(watch.hosts))
        roll_out(f"hostnames.enabled={str(enabled).lower()}")
        wait_until("all nodes have switched", has_switched)
        watch_until = watch.hosts.total()
        wait_until("the watch has seen the end", lambda: watch.hosts.total() > watch_until)
    kinds = Counter(map(kind, watch.hosts.elements()))
    print(f"    endpoints in redirects and CLUSTER SLOTS: {dict(kinds)}", flush=True)
    if set(kinds) != {"address", "name"}:
        sys.exit("FAILED: expected addresses and names, and nothing else")


def from_pod() -> None:
    """The cluster begins with addresses, at which a client cannot check the name in the certificate."""
    create_secret()
    create_certificate(f"{NAME}-tls", NAME, f"*.{PEERS}")
    install()
    pod = start_client_pod()
    with client_command(IN_POD, documented_settings() + "client.ping(target_nodes='primaries')\n") as command:
        if "IP address mismatch" not in (error := refusal_of(*command)):
            sys.exit(f"FAILED: expected that the manual's client refuses an address: {error}")
    by_name, by_address = rf"{NAME}-\d-\d\.{PEERS}:6379", r"10\.91\.\d\.\d+:6379"
    lenient = documented_settings("ssl=True,", "ssl=True, ssl_check_hostname=False,")
    with running_client(IN_POD, pod, lenient) as client:
        client.step("names are switched on", lambda: switch_names(True), by_name)
    with running_client(IN_POD, pod, documented_settings()) as client:
        client.step("from a pod: rollout", lambda: roll_out("podAnnotations.restarted=once"), by_name)
        client.step("from a pod: 3 to 4 shards", lambda: upgrade("shards=4"), by_name)
    with running_client(IN_POD, pod, lenient) as client:
        client.step("names are switched off", lambda: switch_names(False), by_address)
    kubectl("delete", "--namespace=default", "pod/client")
    uninstall()


def create_outside_network(hosts: Path) -> list[str]:
    """Returns a launcher. Its programs reach only the machines and the load balancers, and know only these hosts."""
    add_host(OUTSIDE_ADDRESS, bridge="nodes")
    run(*launcher(OUTSIDE_ADDRESS), "ip", "route", "add", "10.93.0.0/24", "via", GATEWAY)
    mounts = f'mount --bind {hosts} /etc/hosts && mount --bind /dev/null /etc/resolv.conf && exec "$@"'
    # `ip netns exec` gives the program its own mounts.
    return ["ip", "netns", "exec", OUTSIDE_ADDRESS, "sh", "-c", mounts, "-"]


def expect_no_route_to_pods() -> None:
    for pod in list_pods(PODS):
        error = refusal_of(*launcher(OUTSIDE_ADDRESS), "ip", "route", "get", pod["status"]["podIP"])
        if "unreachable" not in error:
            sys.exit(f"FAILED: expected no route to the pods: {error}")


def pod_services() -> dict[str, dict]:
    services = json.loads(kubectl("get", "services", "--output=json"))["items"]
    return {service["metadata"]["name"]: service for service in services if service["spec"]["type"] != "ClusterIP"}


def expect_service_for_each_pod(shards: int) -> None:
    services = pod_services()
    if set(services) != {f"{NAME}-{shard}-{ordinal}" for shard in range(shards) for ordinal in range(2)}:
        sys.exit(f"FAILED: {shards} shards have the Services {list(services)}")
    if any([port["targetPort"] for port in service["spec"]["ports"]] != [6379] for service in services.values()):
        sys.exit("FAILED: a Service leads to another port than 6379")


def provide_load_balancers(hosts: Path) -> None:
    """Does the work of a cloud and of ExternalDNS. kube-proxy forwards the address of a load balancer to its pod."""
    for name, service in pod_services().items():
        if not service["status"]["loadBalancer"]:
            address = f"10.93.0.{len(hosts.read_text().splitlines()) + 1}"
            status = {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
            kubectl("patch", "service", name, "--subresource=status", f"--patch={json.dumps(status)}")
            with hosts.open("a") as file:
                print(address, service["metadata"]["annotations"][DNS_ANNOTATION], file=file)


def roll_out_and_grow(client: Client, title: str, endpoint: str, grow: Callable[[], None]) -> None:
    expect_no_route_to_pods()
    expect_service_for_each_pod(3)
    client.step(f"{title}: rollout", lambda: roll_out("podAnnotations.restarted=once"), endpoint)
    client.step(f"{title}: 3 to 4 shards", grow, endpoint)
    expect_service_for_each_pod(4)


def through_load_balancers(outside: list[str], hosts: Path) -> None:
    def cloud() -> AbstractContextManager[None]:
        """`helm --wait` also waits for the address of each load balancer."""
        return repeating(lambda: provide_load_balancers(hosts), 2)

    def grow() -> None:
        """No slot may move to a pod before clients can reach it."""
        with cloud():
            upgrade("drainingShards=1")
        upgrade("shards=4,drainingShards=0")

    def shrink() -> None:
        upgrade("shards=3,drainingShards=1")
        wait_until_complete(3)
        upgrade("drainingShards=0")

    with cloud():
        # These load balancers all lead to one machine, whichever has the pod.
        install("--values=my-cluster-outside.yaml", "--set=external.externalTrafficPolicy=Cluster",
                f"--set=external.loadBalancerSourceRanges[0]={OUTSIDE_ADDRESS}/32")
    startup_nodes = ", ".join(f'ClusterNode("{NAME}-0-{ordinal}.{OUTSIDE_DOMAIN}", 6379)' for ordinal in range(2))
    endpoint = rf"{NAME}-\d-\d\.{OUTSIDE_DOMAIN}:6379"
    with running_client(outside, OUTSIDE_ADDRESS, documented_settings(new=startup_nodes)) as client:
        roll_out_and_grow(client, "load balancers", endpoint, grow)
        client.step("load balancers: 4 to 3 shards", shrink, endpoint)
    expect_service_for_each_pod(3)
    uninstall()


def through_node_ports(outside: list[str], hosts: Path) -> None:
    hosts.write_text(f"{GATEWAY} {OUTSIDE_DOMAIN}\n")
    install("--values=my-cluster-ports.yaml")
    startup_nodes = ", ".join(f'ClusterNode("{OUTSIDE_DOMAIN}", {FIRST_NODE_PORT + ordinal})' for ordinal in range(2))
    with running_client(outside, OUTSIDE_ADDRESS, documented_settings(new=startup_nodes)) as client:
        roll_out_and_grow(client, "node ports", rf"{OUTSIDE_DOMAIN}:301[0-3][01]", lambda: upgrade("shards=4"))
    uninstall()


def from_outside() -> None:
    create_secret()
    create_certificate(f"{NAME}-tls", NAME, OUTSIDE_DOMAIN, f"*.{OUTSIDE_DOMAIN}")
    # These blocks write the files with the values.
    run_documented(CLUSTER_PAGE, "From outside Kubernetes")
    hosts = Path("hosts").resolve()
    hosts.touch()
    outside = create_outside_network(hosts)
    through_load_balancers(outside, hosts)
    through_node_ports(outside, hosts)
