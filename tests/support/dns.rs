//! DNS servers inside the test process: [`FakeDns`] for async tests of any name and any failure,
//! and [`ServiceDns`] on top of it for the headless Service of a hive.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use hickory_proto::op::{Message, Metadata, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The reply to queries of one name and record type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsReply {
    /// These addresses; an empty list is NODATA.
    Addresses(Vec<IpAddr>),
    NxDomain,
    ServFail,
    /// The response code REFUSED.
    Refused,
    /// No response is sent.
    Drop,
}

/// How the server answers for one name.
#[derive(Clone, Debug)]
pub struct Zone {
    pub a: DnsReply,
    pub aaaa: DnsReply,
    /// The delay before every response.
    pub delay: Duration,
    /// Responses over UDP have the TC bit and no records.
    pub truncate: bool,
    pub edns: EdnsSupport,
    /// Queries over TCP get no response.
    pub no_tcp: bool,
    /// The response begins with a CNAME record, and the addresses belong to its target.
    pub alias: bool,
}

/// What a server does with a query that uses EDNS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EdnsSupport {
    #[default]
    Supported,
    /// The server responds with FORMERR and does not repeat the question.
    Rejected,
    /// The server, or a firewall in front of it, drops the query.
    Dropped,
}

impl Zone {
    /// Answers A with the IPv4 addresses and AAAA with the IPv6 addresses.
    pub fn with_addresses(addresses: &[&str]) -> Zone {
        let all: Vec<IpAddr> = addresses.iter().map(|a| a.parse().expect("an IP")).collect();
        let (a, aaaa) = all.into_iter().partition(IpAddr::is_ipv4);
        Zone { aaaa: DnsReply::Addresses(aaaa), ..Zone::with_reply(DnsReply::Addresses(a)) }
    }

    /// Answers both A and AAAA with `reply`.
    pub fn with_reply(reply: DnsReply) -> Zone {
        Zone {
            a: reply.clone(),
            aaaa: reply,
            delay: Duration::ZERO,
            truncate: false,
            edns: EdnsSupport::Supported,
            no_tcp: false,
            alias: false,
        }
    }
}

/// A query that the server has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsQuery {
    /// In lower case, with the final dot.
    pub name: String,
    pub kind: RecordType,
    pub tcp: bool,
}

/// A server on one port for UDP and TCP, which ends when it is dropped. Unknown names are NXDOMAIN.
pub struct FakeDns {
    pub addr: SocketAddr,
    state: Arc<Mutex<FakeDnsState>>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct FakeDnsState {
    zones: BTreeMap<String, Zone>,
    queries: Vec<DnsQuery>,
}

impl FakeDns {
    /// Listens on a free port of 127.0.0.1.
    pub async fn start() -> FakeDns {
        FakeDns::start_at(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("a free port")
    }

    /// Listens on `at`; port 0 means any port that is free for both UDP and TCP.
    pub async fn start_at(at: SocketAddr) -> std::io::Result<FakeDns> {
        let (udp, tcp, addr) = loop {
            let tcp = TcpListener::bind(at).await?;
            let addr = tcp.local_addr()?;
            match UdpSocket::bind(addr).await {
                Ok(udp) => break (Arc::new(udp), tcp, addr),
                Err(error) if at.port() > 0 => return Err(error),
                Err(_) => {}
            }
        };
        let state = Arc::new(Mutex::new(FakeDnsState::default()));
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_udp(udp, Arc::clone(&state)));
        tasks.spawn(serve_tcp(tcp, Arc::clone(&state)));
        Ok(FakeDns { addr, state, _tasks: tasks })
    }

    /// Sets the answers for a name, which must end with a dot.
    pub fn set(&self, name: &str, zone: Zone) {
        self.state.lock().expect("state").zones.insert(name.to_ascii_lowercase(), zone);
    }

    /// All queries that have arrived, answered or not.
    pub fn queries(&self) -> Vec<DnsQuery> {
        self.state.lock().expect("state").queries.clone()
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, state: Arc<Mutex<FakeDnsState>>) {
    let mut answers = JoinSet::new();
    let mut buffer = vec![0; 4096];
    loop {
        // An error here only means that an earlier response could not be delivered.
        let Ok((size, from)) = socket.recv_from(&mut buffer).await else { continue };
        let (request, state) = (buffer[..size].to_vec(), Arc::clone(&state));
        let socket = Arc::clone(&socket);
        while answers.try_join_next().is_some() {}
        answers.spawn(async move {
            if let Some(answer) = build_response(&request, &state, false).await {
                let _ = socket.send_to(&answer, from).await;
            }
        });
    }
}

async fn serve_tcp(listener: TcpListener, state: Arc<Mutex<FakeDnsState>>) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.expect("loopback");
        while connections.try_join_next().is_some() {}
        connections.spawn(serve_stream(stream, Arc::clone(&state)));
    }
}

async fn serve_stream(mut stream: TcpStream, state: Arc<Mutex<FakeDnsState>>) {
    while let Ok(size) = stream.read_u16().await {
        let mut request = vec![0; usize::from(size)];
        if stream.read_exact(&mut request).await.is_err() {
            return;
        }
        let Some(answer) = build_response(&request, &state, true).await else { continue };
        let size = u16::try_from(answer.len()).expect("fits a message");
        let framed = [size.to_be_bytes().as_slice(), &answer].concat();
        if stream.write_all(&framed).await.is_err() {
            return;
        }
    }
}

/// Returns `None` if the query gets no response.
async fn build_response(request: &[u8], state: &Mutex<FakeDnsState>, tcp: bool) -> Option<Vec<u8>> {
    let request = Message::from_vec(request).ok()?;
    let query = request.queries.first()?.clone();
    let name = query.name().to_ascii().to_ascii_lowercase();
    let kind = query.query_type();
    let zone = {
        let mut state = state.lock().expect("state");
        state.queries.push(DnsQuery { name: name.clone(), kind, tcp });
        state.zones.get(&name).cloned()
    };
    let zone = zone.unwrap_or(Zone::with_reply(DnsReply::NxDomain));
    if tcp && zone.no_tcp {
        return None;
    }
    let reply = match kind {
        RecordType::A => zone.a,
        RecordType::AAAA => zone.aaaa,
        _ => DnsReply::Addresses(Vec::new()),
    };
    let truncate = zone.truncate && !tcp;
    tokio::time::sleep(zone.delay).await;
    match zone.edns {
        EdnsSupport::Rejected if request.edns.is_some() => {
            let mut error = Message::query();
            error.metadata = Metadata::response_from_request(&request.metadata);
            error.metadata.response_code = ResponseCode::FormErr;
            return Some(error.to_vec().expect("encodes"));
        }
        EdnsSupport::Dropped if request.edns.is_some() => return None,
        _ => {}
    }

    let mut message = Message::query();
    message.metadata = Metadata::response_from_request(&request.metadata);
    message.add_query(query.clone());
    match reply {
        DnsReply::Drop => return None,
        DnsReply::ServFail => message.metadata.response_code = ResponseCode::ServFail,
        DnsReply::Refused => message.metadata.response_code = ResponseCode::Refused,
        DnsReply::NxDomain => {
            message.metadata.response_code = ResponseCode::NXDomain;
            message.add_authority(soa());
        }
        DnsReply::Addresses(list) if list.is_empty() => {
            message.add_authority(soa());
        }
        DnsReply::Addresses(list) => {
            let mut owner = query.name().clone();
            if zone.alias {
                let target = Name::from_ascii("real.test.").expect("a name");
                let alias = RData::CNAME(CNAME(target.clone()));
                message.add_answer(Record::from_rdata(
                    std::mem::replace(&mut owner, target),
                    5,
                    alias,
                ));
            }
            for ip in list {
                let data = match ip {
                    IpAddr::V4(ip) => RData::A(A(ip)),
                    IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
                };
                message.add_answer(Record::from_rdata(owner.clone(), 5, data));
            }
        }
    }
    let bytes = message.to_vec().expect("encodes");
    let max_size = usize::from(request.max_payload().min(1232));
    if !truncate && (tcp || bytes.len() <= max_size) {
        return Some(bytes);
    }
    message.metadata.truncation = true;
    message.answers.clear();
    Some(message.to_vec().expect("encodes"))
}

fn soa() -> Record {
    let name = |text: &str| Name::from_ascii(text).expect("a name");
    let data = SOA::new(name("ns.test."), name("admin.test."), 1, 60, 60, 60, 5);
    Record::from_rdata(name("test."), 5, RData::SOA(data))
}

/// The name of the Service in tests that have one hive.
pub const SERVICE: &str = "redis-peers.dev.svc.cluster.local.";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DnsFault {
    #[default]
    None,
    /// Every query is answered with SERVFAIL.
    ServFail,
    /// No query is answered.
    Drop,
    /// Every response is delayed by this time.
    Slow(Duration),
    /// Queries for AAAA get no response if `silent`, and SERVFAIL otherwise.
    NoAaaa { silent: bool },
    /// Queries for AAAA are answered with NXDOMAIN, although the name exists.
    AaaaNxDomain,
}

/// A server for one name with a changing set of addresses. It runs on its own thread, so that tests
/// without a runtime can use it, and ends when it is dropped.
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

    /// Starts a server for this name on a free port of `ip`, which must be an address of this
    /// machine.
    pub fn start_on(ip: Ipv4Addr, name: &str) -> io::Result<ServiceDns> {
        ServiceDns::start_at(SocketAddrV4::new(ip, 0), name)
    }

    /// Starts a server for this name at `at`. Port 0 means any free port.
    pub fn start_at(at: SocketAddrV4, name: &str) -> io::Result<ServiceDns> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // The sockets are opened on the calling thread, which may be in another network namespace
        // than a new thread.
        let dns = runtime.block_on(FakeDns::start_at(at.into()))?;
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || _ = runtime.block_on(stopped));
        let (state, name) = (Mutex::default(), name.to_owned());
        let server = ServiceDns { name, dns, state, stop: Some(stop), thread: Some(thread) };
        server.update(|_| {});
        Ok(server)
    }

    pub fn addr(&self) -> SocketAddr {
        self.dns.addr
    }

    /// Replaces the addresses of the name.
    pub fn set(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        self.update(|state| state.addresses = addresses.into_iter().collect());
    }

    /// Adds an address. No node needs to be there, as real DNS may be out of date too.
    pub fn list(&self, address: impl Into<IpAddr>) {
        self.update(|state| _ = state.addresses.insert(address.into()));
    }

    pub fn unlist(&self, address: impl Into<IpAddr>) {
        self.update(|state| _ = state.addresses.remove(&address.into()));
    }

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

    /// The number of queries that have arrived, answered or not.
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
