//! The DNS of a headless Service, for tests that use threads: one name with a changing set of addresses, and faults.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use dns::{DnsReply, FakeDns, Zone};
use tokio::sync::oneshot;

use crate::dns;

/// The name of the Service in tests that have one hive.
pub const SERVICE: &str = "redis-peers.dev.svc.cluster.local.";

/// A fault of the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DnsFault {
    #[default]
    None,
    /// It answers every question with SERVFAIL.
    ServFail,
    /// It never answers.
    Drop,
    /// It answers after this time.
    Slow(Duration),
    /// It does not answer questions for AAAA, or answers them with SERVFAIL.
    NoAaaa { silent: bool },
    /// It answers questions for AAAA with NXDOMAIN, although the name exists.
    AaaaNxDomain,
}

/// A running server, which ends with this value.
pub struct ServiceDns {
    name: String,
    dns: FakeDns,
    state: Mutex<ServiceDnsState>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct ServiceDnsState {
    addresses: BTreeSet<IpAddr>,
    fault: DnsFault,
}

impl ServiceDns {
    /// Starts a server for this name on a free port of 127.0.0.1, without addresses.
    pub fn start(name: &str) -> io::Result<ServiceDns> {
        ServiceDns::start_on(Ipv4Addr::LOCALHOST, name)
    }

    /// The same on another address of this machine.
    pub fn start_on(ip: Ipv4Addr, name: &str) -> io::Result<ServiceDns> {
        ServiceDns::start_at(SocketAddrV4::new(ip, 0), name)
    }

    /// The same on this port; 0 means any free port.
    pub fn start_at(at: SocketAddrV4, name: &str) -> io::Result<ServiceDns> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // This thread may be in another network namespace than new ones.
        let dns = runtime.block_on(FakeDns::start_at(at.into()))?;
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || _ = runtime.block_on(stopped));
        let (state, name) = (Mutex::default(), name.to_owned());
        let server = ServiceDns { name, dns, state, stop: Some(stop), thread: Some(thread) };
        server.update(|_| {});
        Ok(server)
    }

    /// Its address, for UDP and TCP.
    pub fn addr(&self) -> SocketAddr {
        self.dns.addr
    }

    /// Replaces the addresses of the name.
    pub fn set(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        self.update(|state| state.addresses = addresses.into_iter().collect());
    }

    /// Adds an address, even if nothing uses it, because DNS may be out of date.
    pub fn list(&self, address: impl Into<IpAddr>) {
        self.update(|state| _ = state.addresses.insert(address.into()));
    }

    /// Removes an address.
    pub fn unlist(&self, address: impl Into<IpAddr>) {
        self.update(|state| _ = state.addresses.remove(&address.into()));
    }

    /// The addresses of the name.
    pub fn listed(&self) -> Vec<IpAddr> {
        self.state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .addresses
            .iter()
            .copied()
            .collect()
    }

    /// Sets a fault, or ends it with [`DnsFault::None`].
    pub fn set_fault(&self, fault: DnsFault) {
        self.update(|state| state.fault = fault);
    }

    /// How many questions have arrived, answered or not.
    pub fn query_count(&self) -> usize {
        self.dns.queries().len()
    }

    fn update(&self, change: impl FnOnce(&mut ServiceDnsState)) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut state);
        self.dns.set(&self.name, state.zone());
    }
}

impl ServiceDnsState {
    fn zone(&self) -> Zone {
        let (a, aaaa) = self.addresses.iter().partition(|ip| ip.is_ipv4());
        let healthy =
            Zone { aaaa: DnsReply::Addresses(aaaa), ..Zone::with_reply(DnsReply::Addresses(a)) };
        match self.fault {
            DnsFault::None => healthy,
            DnsFault::ServFail => Zone::with_reply(DnsReply::ServFail),
            DnsFault::Drop => Zone::with_reply(DnsReply::Drop),
            DnsFault::Slow(delay) => Zone { delay, ..healthy },
            DnsFault::AaaaNxDomain => Zone { aaaa: DnsReply::NxDomain, ..healthy },
            DnsFault::NoAaaa { silent: true } => Zone { aaaa: DnsReply::Drop, ..healthy },
            DnsFault::NoAaaa { silent: false } => Zone { aaaa: DnsReply::ServFail, ..healthy },
        }
    }
}

impl Drop for ServiceDns {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
