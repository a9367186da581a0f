//! Asks the DNS servers for the addresses of a name, in the order of `resolv.conf`.
//!
//! As with glibc, the next server is asked if one refuses, fails or does not answer. But the wait
//! is a quarter of a second instead of five, and earlier servers may still answer.
//!
//! Each server has a hickory resolver of its own, which encodes the queries and checks the
//! responses. The second half of this file adapts hickory's sockets to servers and networks that
//! glibc copes with.

use std::future::ready;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ProtocolConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::{
    DnsUdpSocket, RuntimeProvider, TokioHandle, TokioRuntimeProvider, TokioTime,
};
use hickory_resolver::net::tcp::TcpClientStream;
use hickory_resolver::net::udp::UdpClientStream;
use hickory_resolver::net::xfer::{DnsExchange, DnsHandle, FirstAnswer};
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Message, Query, ResponseCode};
use hickory_resolver::proto::rr::domain::usage::LOCALHOST;
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::{ConnectionProvider, NameServerPool, PoolContext, Resolver, TlsConfig};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::resolv_conf::ResolvConf;

/// If a server has not answered after this time, the next one is asked too.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(250);
/// If a server says that a name does not exist while a server listed before it is still silent,
/// that answer is accepted only after this time. The silent server may be the only one that knows
/// the zone. Answers with addresses are accepted at once.
const NEGATIVE_ANSWER_DELAY: Duration = Duration::from_millis(600);
/// How long a slow server has to answer, as with glibc. After that the next lookup asks anew.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// A datagram may be lost, so a query is sent again after this time.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// The longest response over UDP without EDNS.
const MAX_PLAIN_RESPONSE_LEN: usize = 512;

/// The addresses of one family, or why there are none.
pub(crate) type DnsAnswer = Result<Vec<IpAddr>, DnsFailure>;

/// Why a name has no complete answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsFailure {
    /// NXDOMAIN.
    NoSuchName,
    /// The name exists and has no address.
    NoAddress,
    /// SERVFAIL, REFUSED and the like.
    ServerFailure,
    /// There was no answer in time, or no server could be reached.
    NoResponse,
    /// There are more addresses than a hive can have nodes.
    TooManyAddresses,
}

impl DnsFailure {
    /// The reason in words, for log lines and messages.
    pub fn describe(self) -> &'static str {
        match self {
            DnsFailure::NoSuchName => "no such name (NXDOMAIN)",
            DnsFailure::NoAddress => "the name has no address",
            DnsFailure::ServerFailure => "the DNS server reports a failure",
            DnsFailure::NoResponse => "no answer from the DNS server",
            DnsFailure::TooManyAddresses => "more addresses than a hive can have nodes",
        }
    }
}

/// The DNS servers, in the order in which they are asked.
#[derive(Clone)]
pub(crate) struct NameServers {
    servers: Vec<Arc<NameServer>>,
    no_aaaa: bool,
}

impl NameServers {
    pub(crate) fn new(addrs: Vec<SocketAddr>) -> NameServers {
        let servers = addrs.into_iter().map(|addr| Arc::new(NameServer::new(addr, false)));
        NameServers { servers: servers.collect(), no_aaaa: false }
    }

    pub(crate) fn from_resolv_conf(conf: ResolvConf) -> NameServers {
        let servers = conf.servers.iter().map(|addr| Arc::new(NameServer::new(*addr, conf.tcp)));
        NameServers { servers: servers.collect(), no_aaaa: conf.no_aaaa }
    }

    /// Asks for the addresses of one family of an absolute name. Takes at most [`QUERY_TIMEOUT`].
    pub(crate) async fn query(self, name: String, kind: RecordType) -> DnsAnswer {
        if self.no_aaaa && kind == RecordType::AAAA {
            return Err(DnsFailure::NoAddress);
        }
        // An invalid name does not exist.
        let name = Name::from_str(&name).map_err(|_| DnsFailure::NoSuchName)?;
        let mut answers: Vec<Option<DnsAnswer>> = vec![None; self.servers.len()];
        let mut remaining = self.servers.into_iter().enumerate();
        let mut queries = JoinSet::new();
        let started = Instant::now();
        while started.elapsed() < QUERY_TIMEOUT {
            if let Some((rank, server)) = remaining.next() {
                let name = name.clone();
                queries.spawn(async move { (rank, server.query(name, kind).await) });
            }
            match timeout(NEXT_SERVER_DELAY, queries.join_next()).await {
                Ok(Some(Ok((_, Ok(addresses))))) => return Ok(addresses),
                Ok(Some(Ok((rank, failure)))) => {
                    if let Some(answer) = answers.get_mut(rank) {
                        *answer = Some(failure);
                    }
                }
                Ok(Some(Err(_))) | Err(_) => {}
                Ok(None) => break, // Every server has failed.
            }
            if let Some(failure) =
                negative_answer(&answers, started.elapsed() >= NEGATIVE_ANSWER_DELAY)
            {
                return Err(failure);
            }
        }
        let failures = answers.into_iter().flatten().filter_map(Result::err);
        Err(failures
            .max_by_key(|reason| *reason != DnsFailure::NoResponse)
            .unwrap_or(DnsFailure::NoResponse))
    }
}

/// The answer "no such name" or "no address" of the first server that has given one. `None` while a
/// server listed before it has not answered yet, unless `delay_passed`. Failed servers are skipped.
fn negative_answer(answers: &[Option<DnsAnswer>], delay_passed: bool) -> Option<DnsFailure> {
    let decisive = answers.iter().find(|answer| match answer {
        None => !delay_passed,
        Some(answer) => !matches!(answer, Err(DnsFailure::ServerFailure | DnsFailure::NoResponse)),
    });
    decisive?.as_ref()?.as_ref().err().copied()
}

/// One DNS server, and the hickory resolver that asks it.
struct NameServer {
    addr: SocketAddr,
    /// `None` with `options use-vc`, which only allows TCP.
    udp: Option<Resolver<DnsConnector>>,
}

impl NameServer {
    fn new(addr: SocketAddr, tcp_only: bool) -> NameServer {
        let udp = (!tcp_only).then(|| build_resolver(addr, DnsTransport::Udp).ok()).flatten();
        NameServer { addr, udp }
    }

    /// Asks this server for the addresses of one family. Like glibc, it first asks without EDNS,
    /// which some servers and firewalls drop.
    async fn query(&self, name: Name, kind: RecordType) -> DnsAnswer {
        let is_below_localhost = LOCALHOST.zone_of(&name.base_name());
        // A resolver for TCP or EDNS is built for one query only: it is rarely needed, and dropping
        // it closes its connection.
        let ask_once = async |transport| match is_below_localhost {
            true => ask_without_resolver(self.addr, transport, name.clone(), kind).await,
            false => build_resolver(self.addr, transport)?.lookup(name.clone(), kind).await,
        };
        let Some(udp) = &self.udp else { return to_answer(ask_once(DnsTransport::Tcp).await) };
        let first = match is_below_localhost {
            true => ask_once(DnsTransport::Udp).await,
            false => udp.lookup(name.clone(), kind).await,
        };
        match first {
            Err(NetError::Truncated) => {}
            result => return to_answer(result),
        }
        // The answer does not fit into 512 bytes. hickory alone would only retry over TCP, which
        // some networks block. So ask over UDP with EDNS and over TCP at once, and use the first
        // answer.
        let is_answer = |result: &Result<Lookup, NetError>| {
            result.as_ref().err().is_none_or(NetError::is_no_records_found)
        };
        let edns = async { Some(ask_once(DnsTransport::Edns).await).filter(is_answer) };
        let tcp = async { to_answer(ask_once(DnsTransport::Tcp).await) };
        let tcp = async { Some(tcp.await).filter(|it| *it != Err(DnsFailure::NoResponse)) };
        tokio::select! {
            Some(result) = edns => to_answer(result),
            Some(answer) = tcp => answer,
            else => Err(DnsFailure::NoResponse),
        }
    }
}

fn to_answer(result: Result<Lookup, NetError>) -> DnsAnswer {
    let lookup = result.map_err(|error| match error {
        NetError::Dns(DnsError::NoRecordsFound(negative)) => match negative.response_code {
            ResponseCode::NXDomain => DnsFailure::NoSuchName,
            // NS records without an SOA are a referral (RFC 2308): the server does not resolve
            // for this client, which says nothing about the name.
            ResponseCode::NoError if negative.ns.is_none() || negative.soa.is_some() => {
                DnsFailure::NoAddress
            }
            _ => DnsFailure::ServerFailure,
        },
        NetError::Dns(_) => DnsFailure::ServerFailure,
        _ => DnsFailure::NoResponse,
    })?;
    // An answer may also contain the CNAME records that led to the addresses.
    let addresses = lookup.answers().iter().filter_map(|record| record.data.ip_addr());
    let addresses: Vec<IpAddr> = addresses
        .map(|ip| ip.to_canonical())
        .filter(|ip| !ip.is_unspecified() && !ip.is_multicast())
        .collect();
    if addresses.is_empty() { Err(DnsFailure::NoAddress) } else { Ok(addresses) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DnsTransport {
    Udp,
    /// UDP with EDNS, which allows answers of 1,232 bytes.
    Edns,
    Tcp,
}

/// A resolver that only passes queries to one server. Discovery has its own order of servers,
/// search list and hosts file, and a cache would hide changes of the addresses.
fn build_resolver(
    addr: SocketAddr,
    transport: DnsTransport,
) -> Result<Resolver<DnsConnector>, NetError> {
    let (server, options, connector) = server_settings(addr, transport);
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
    Resolver::builder_with_config(config, connector).with_options(options).build()
}

/// hickory's resolver answers every name below `localhost` itself, with 127.0.0.1. glibc asks the
/// server, and local clusters use such names for their nodes.
async fn ask_without_resolver(
    addr: SocketAddr,
    transport: DnsTransport,
    name: Name,
    kind: RecordType,
) -> Result<Lookup, NetError> {
    let (server, options, connector) = server_settings(addr, transport);
    let (query, mut request) = (Query::query(name, kind), DnsRequestOptions::default());
    request.use_edns = options.edns0;
    let context = Arc::new(PoolContext::new(options, TlsConfig::new()?));
    let pool = NameServerPool::from_config([server], context, connector);
    let response = pool.lookup(query.clone(), request).first_answer().await?;
    Ok(Lookup::new_with_max_ttl(query, DnsError::from_response(response)?.into_message().answers))
}

fn server_settings(
    addr: SocketAddr,
    transport: DnsTransport,
) -> (NameServerConfig, ResolverOpts, DnsConnector) {
    let server = match transport {
        DnsTransport::Udp | DnsTransport::Edns => NameServerConfig::udp(addr.ip()),
        DnsTransport::Tcp => NameServerConfig::tcp(addr.ip()),
    };
    let mut options = ResolverOpts::default();
    options.edns0 = transport == DnsTransport::Edns;
    options.cache_size = 0;
    options.attempts = 0;
    options.use_hosts_file = ResolveHosts::Never;
    options.timeout = QUERY_TIMEOUT;
    (server, options, DnsConnector { addr, runtime: DnsRuntime::default() })
}

/// Opens hickory's connections to one server. hickory's own connector drops the interface of a
/// link-local address, and resends a datagram only within the first second.
#[derive(Clone)]
struct DnsConnector {
    addr: SocketAddr,
    runtime: DnsRuntime,
}

impl ConnectionProvider for DnsConnector {
    type Conn = DnsExchange<DnsRuntime>;
    type FutureConn = BoxFuture<'static, Result<Self::Conn, NetError>>;
    type RuntimeProvider = DnsRuntime;

    fn new_connection(
        &self,
        _: IpAddr,
        config: &ConnectionConfig,
        _: &PoolContext,
    ) -> Result<Self::FutureConn, NetError> {
        let DnsConnector { addr, runtime } = self.clone();
        if config.protocol == ProtocolConfig::Tcp {
            return Ok(Box::pin(TcpClientStream::exchange(
                addr,
                None,
                QUERY_TIMEOUT,
                None,
                runtime,
            )));
        }
        let udp = UdpClientStream::builder(addr, runtime).with_timeout(Some(QUERY_TIMEOUT));
        Ok(Box::pin(ready(Ok(udp.with_max_retries(1).with_os_port_selection(true).exchange()))))
    }

    fn runtime_provider(&self) -> &DnsRuntime {
        &self.runtime
    }
}

/// hickory's runtime for tokio, with a [`DnsSocket`] in place of its UDP socket.
#[derive(Clone, Default)]
struct DnsRuntime(TokioRuntimeProvider);

impl RuntimeProvider for DnsRuntime {
    type Handle = TokioHandle;
    type Timer = TokioTime;
    type Udp = DnsSocket;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> TokioHandle {
        self.0.create_handle()
    }

    fn connect_tcp(
        &self,
        server: SocketAddr,
        local: Option<SocketAddr>,
        limit: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Self::Tcp>> {
        self.0.connect_tcp(server, local, limit)
    }

    fn bind_udp(
        &self,
        local: SocketAddr,
        server: SocketAddr,
    ) -> BoxFuture<'static, io::Result<DnsSocket>> {
        Box::pin(async move {
            let socket = UdpSocket::bind(local).await?;
            socket.connect(server).await?;
            Ok(DnsSocket { socket, request: OnceLock::new() })
        })
    }
}

/// The UDP socket of one query. It is connected, so that a closed port of the server fails the
/// query at once instead of after a timeout.
struct DnsSocket {
    socket: UdpSocket,
    request: OnceLock<Vec<u8>>,
}

#[async_trait]
impl DnsUdpSocket for DnsSocket {
    type Time = TokioTime;

    fn poll_send_to(
        &self,
        cx: &mut Context<'_>,
        request: &[u8],
        _: SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.request.get_or_init(|| request.to_vec());
        self.socket.poll_send(cx, request)
    }

    /// Required by the trait, but hickory calls `recv_from` below instead. Only `recv_from` can
    /// report a closed port, because tokio does not wake a polling reader for a socket error.
    fn poll_recv_from(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        DnsUdpSocket::poll_recv_from(&self.socket, cx, buffer)
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let request = self.request.get().map_or(&[][..], Vec::as_slice);
        // The buffer is one byte longer than hickory accepts, to detect a response that is too
        // long.
        let mut response = vec![0; buffer.len() + 1];
        let (len, server) = loop {
            match timeout(RESEND_INTERVAL, self.socket.recv_from(&mut response)).await {
                Ok(received) => break received?,
                Err(_) => self.socket.send(request).await?,
            };
        };
        response.truncate(len);
        let response = repair_response(response, request, buffer.len());
        Ok((response.as_slice().read(buffer)?, server))
    }
}

/// Repairs responses that glibc understands, but that hickory would ignore until its
/// timeout. Each is replaced by the request, with the id and the flags of the response:
///
/// - one that is longer than `max_len`, from a server that never truncates: it gets the TC flag;
/// - one that a server or a firewall has cut in the middle of a record: the same;
/// - an error without the question, which some servers send to a client that they refuse.
fn repair_response(response: Vec<u8>, request: &[u8], max_len: usize) -> Vec<u8> {
    const TRUNCATED: u8 = 0x02;
    let [id0, id1, flags, code, questions0, questions1, ..] = response[..] else { return response };
    let is_failure = !matches!(code & 0x0f, 0 | 3); // Neither NOERROR nor NXDOMAIN.
    let is_cut = (flags & TRUNCATED != 0 || response.len() >= MAX_PLAIN_RESPONSE_LEN)
        && Message::from_vec(&response).is_err();
    let flags = match (response.len() > max_len || is_cut, [questions0, questions1]) {
        (true, _) => flags | TRUNCATED,
        (false, [0, 0]) if is_failure => flags,
        _ => return response,
    };
    [&[id0, id1, flags, code], request.get(4..).unwrap_or_default()].concat()
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::rr::rdata::{A, NS};
    use hickory_resolver::proto::rr::{RData, Record};

    use super::*;

    #[test]
    fn a_negative_answer_waits_for_earlier_servers() {
        use DnsFailure::{NoResponse, NoSuchName, ServerFailure};
        let (nxdomain, servfail) = (Some(Err(NoSuchName)), Some(Err(ServerFailure)));
        assert_eq!(negative_answer(&[nxdomain.clone(), None], false), Some(NoSuchName));
        assert_eq!(negative_answer(&[None, nxdomain.clone()], false), None);
        assert_eq!(negative_answer(&[None, nxdomain.clone()], true), Some(NoSuchName));
        assert_eq!(negative_answer(&[servfail.clone(), nxdomain.clone()], false), Some(NoSuchName));
        assert_eq!(negative_answer(&[Some(Err(NoResponse)), None, nxdomain], false), None);
        assert_eq!(negative_answer(&[servfail, None], true), None);
    }

    /// Asks a server that leaves the first `lost` datagrams unanswered, and then sends what
    /// `respond` makes of each request.
    async fn ask_server(lost: usize, respond: fn(Message) -> Message) -> DnsAnswer {
        ask_cutting_server(lost, usize::MAX, respond).await
    }

    /// Like [`ask_server`], but a response without EDNS is cut after `max_len` bytes.
    async fn ask_cutting_server(
        lost: usize,
        max_len: usize,
        respond: fn(Message) -> Message,
    ) -> DnsAnswer {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let servers = NameServers::new(vec![socket.local_addr().expect("an address")]);
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            for number in 0.. {
                let (len, client) = socket.recv_from(&mut buffer).await.expect("a datagram");
                let request = Message::from_vec(&buffer[..len]).expect("a query");
                let max_len = if request.edns.is_some() { usize::MAX } else { max_len };
                let mut response = respond(request.into_response()).to_vec().expect("a message");
                response.truncate(max_len);
                if number >= lost {
                    socket.send_to(&response, client).await.expect("a client");
                }
            }
        });
        servers.query("peers.test.".to_owned(), RecordType::A).await
    }

    fn with_addresses(mut response: Message, count: u8) -> Message {
        let name = response.queries[0].name().clone();
        let record = |host| Record::from_rdata(name.clone(), 5, RData::A(A::new(10, 0, 0, host)));
        response.add_answers((1..=count).map(record));
        response
    }

    #[tokio::test]
    async fn a_lost_datagram_is_sent_again_every_second() {
        let started = Instant::now();
        let answer = ask_server(2, |response| with_addresses(response, 1)).await;
        assert_eq!(answer, Ok(vec![IpAddr::from([10, 0, 0, 1])]));
        assert!(started.elapsed() >= 2 * RESEND_INTERVAL, "hickory must not send any itself");
    }

    #[tokio::test]
    async fn a_server_that_never_truncates_is_understood() {
        let answer = ask_server(0, |response| with_addresses(response, 60)).await;
        assert_eq!(answer.map(|addresses| addresses.len()), Ok(60));
    }

    #[tokio::test]
    async fn an_answer_that_is_cut_inside_a_record_is_asked_for_again() {
        let flagged = |mut response: Message| {
            response.metadata.truncation = response.edns.is_none();
            with_addresses(response, 60)
        };
        let unflagged = |response| with_addresses(response, 60);
        for (max_len, respond) in [(512, flagged as fn(_) -> _), (499, flagged), (512, unflagged)] {
            let answer = ask_cutting_server(0, max_len, respond).await;
            assert_eq!(answer.map(|addresses| addresses.len()), Ok(60), "{max_len}");
        }
    }

    #[tokio::test]
    async fn a_refusal_without_the_question_and_a_referral_are_failures_of_the_server() {
        let refusal = |mut response: Message| {
            response.queries.clear();
            response.metadata.response_code = ResponseCode::Refused;
            response
        };
        assert_eq!(ask_server(0, refusal).await, Err(DnsFailure::ServerFailure));
        let referral = |mut response: Message| {
            response.add_authority(Record::from_rdata(
                Name::root(),
                5,
                RData::NS(NS(Name::root())),
            ));
            response
        };
        assert_eq!(ask_server(0, referral).await, Err(DnsFailure::ServerFailure));
        assert_eq!(ask_server(0, |empty| empty).await, Err(DnsFailure::NoAddress));
    }
}
