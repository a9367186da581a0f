//! What a cluster provides for pods: a network, DNS for the headless Service, and the endpoints of
//! the other Services.

use std::net::{Ipv4Addr, SocketAddrV4};

use hive_local::nodes::PROXY_PORT;
use hive_test_support::dns::ServiceDns;
use hive_test_support::service::Endpoints;
use serde_json::Value;

use super::podman::ContainerEngine;

/// A bridge in the test's network namespace, which has no route out. It is not created with
/// `--internal`, because then the test would have no address on it.
const NETWORK_NAME: &str = "pods";
const SUBNET: &str = "10.89.7.0/24";
/// The test's own address, where its DNS server listens.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 89, 7, 1);
const DOMAIN: &str = "test.svc.cluster.local";

/// The flags that attach a pod to the network, with the `resolv.conf` that a kubelet would write.
pub fn pod_network_flags() -> Vec<String> {
    let search = [DOMAIN, "svc.cluster.local", "cluster.local"];
    let mut flags: Vec<String> = search.map(|name| format!("--dns-search={name}")).into();
    flags.extend([format!("--network={NETWORK_NAME}"), format!("--dns={GATEWAY}")]);
    flags.push("--dns-option=ndots:5".to_owned());
    flags
}

pub struct ClusterNetwork {
    dns: ServiceDns,
    /// The addresses of ready pods, which a Service chooses from.
    pub ready: Endpoints,
}

impl ClusterNetwork {
    /// Creates the network, and starts a DNS server for the headless Service among `objects`.
    pub fn new(engine: &ContainerEngine, objects: &[Value]) -> ClusterNetwork {
        let subnet = format!("--subnet={SUBNET}");
        let create = ["network", "create", "--disable-dns", &subnet, NETWORK_NAME];
        engine.podman(&create);
        let headless = |object: &&Value| object["spec"]["clusterIP"] == "None";
        let mut services = objects.iter().filter(|object| object["kind"] == "Service");
        let service = services.find(headless).expect("a headless Service");
        // `publish` lists a pod before it is ready, which is only right with this setting.
        assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
        let name = service["metadata"]["name"].as_str().expect("a name");
        let addr = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 53);
        let dns = ServiceDns::start_at(addr, &format!("{name}.{DOMAIN}."));
        ClusterNetwork {
            dns: dns.expect("port 53 of this namespace is free"),
            ready: Endpoints::default(),
        }
    }

    /// Lists a new pod in DNS.
    pub fn publish(&self, ip: Ipv4Addr) {
        self.dns.list(ip);
    }

    /// Removes a deleted pod from DNS and from the Services.
    pub fn unpublish(&self, ip: Ipv4Addr) {
        self.ready.remove((ip, PROXY_PORT).into());
        self.dns.unlist(ip);
    }
}
