//! Sends a question to the DNS servers, in the order of `resolv.conf`.
//!
//! As in glibc, the next server is asked if one refuses, fails or does not answer. But the wait is
//! a quarter of a second instead of five, and earlier servers may still answer.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use hickory_resolver::proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::resolv_conf::ResolvConf;

/// If a server has not answered after this time, the next one is asked too.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(250);
/// How long a silent server delays the negative answer of a later server. The silent one may be the
/// only server that knows the zone. Answers with addresses never wait.
const NEGATIVE_ANSWER_DELAY: Duration = Duration::from_millis(600);
/// How long a slow server has to answer, as with glibc. After that the next lookup asks anew.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The DNS servers, in the order in which they are asked.
#[derive(Clone, Debug)]
pub(crate) struct NameServers {
    addrs: Vec<SocketAddr>,
    no_aaaa: bool,
    tcp: bool,
}

impl NameServers {
    pub fn new(addrs: Vec<SocketAddr>) -> NameServers {
        NameServers { addrs, no_aaaa: false, tcp: false }
    }

    pub fn from_resolv_conf(conf: ResolvConf) -> NameServers {
        NameServers { addrs: conf.servers, no_aaaa: conf.no_aaaa, tcp: conf.tcp }
    }

    /// Asks for the addresses of one family of an absolute name. Takes at most [`QUERY_TIMEOUT`].
    pub async fn query(self, name: String, kind: RecordType) -> DnsAnswer {
        if self.no_aaaa && kind == RecordType::AAAA {
            return Err(DnsFailure::NoAddress);
        }
        // An invalid name does not exist.
        let name = Name::from_str(&name).map_err(|_| DnsFailure::NoSuchName)?;
        let query = Query::query(name, kind);
        let mut answers: Vec<Option<DnsAnswer>> = vec![None; self.addrs.len()];
        let mut remaining = self.addrs.iter().enumerate();
        let mut exchanges = JoinSet::new();
        let started = Instant::now();
        while started.elapsed() < QUERY_TIMEOUT {
            if let Some((rank, server)) = remaining.next() {
                let exchange = query_server(*server, query.clone(), self.tcp);
                exchanges.spawn(async move { (rank, exchange.await) });
            }
            match timeout(NEXT_SERVER_DELAY, exchanges.join_next()).await {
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

/// The negative answer of the first server that has one. All servers before it must have failed,
/// or, once `delay_passed`, be silent.
fn negative_answer(answers: &[Option<DnsAnswer>], delay_passed: bool) -> Option<DnsFailure> {
    let decisive = answers.iter().find(|answer| match answer {
        None => !delay_passed,
        Some(answer) => !matches!(answer, Err(DnsFailure::ServerFailure | DnsFailure::NoResponse)),
    });
    decisive?.as_ref()?.as_ref().err().copied()
}

/// A datagram may be lost, so the question is sent again after this time.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of an answer that passes all networks without fragmentation.
const MAX_UDP_PAYLOAD: u16 = 1232;

/// The addresses of one family, or why there are none.
pub(crate) type DnsAnswer = Result<Vec<IpAddr>, DnsFailure>;

/// Asks until there is an answer. The caller sets the time limit. Ends early if nothing listens.
pub(crate) async fn query_server(server: SocketAddr, query: Query, tcp: bool) -> DnsAnswer {
    let reply = if tcp {
        query_tcp(server, &query).await
    } else {
        match query_udp(server, &query, false).await {
            Some(truncated) if truncated.metadata.truncation => {
                retry_truncated(server, &query).await
            }
            reply => reply,
        }
    };
    reply.map_or(Err(DnsFailure::NoResponse), |reply| extract_addresses(&reply))
}

/// Repeats a question whose answer did not fit into a datagram. The faster way wins.
async fn retry_truncated(server: SocketAddr, query: &Query) -> Option<Message> {
    let with_edns = async {
        query_udp(server, query, true)
            .await
            .filter(|reply| !reply.metadata.truncation && !is_server_failure(reply))
    };
    tokio::select! {
        Some(reply) = with_edns => Some(reply),
        Some(reply) = query_tcp(server, query) => Some(reply),
        else => None,
    }
}

fn build_dns_request(query: &Query, edns: bool) -> Message {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(query.clone());
    if edns {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_UDP_PAYLOAD);
        request.set_edns(edns);
    }
    request
}

async fn query_udp(server: SocketAddr, query: &Query, edns: bool) -> Option<Message> {
    let request = build_dns_request(query, edns);
    let bytes = request.to_vec().ok()?;
    let bind_ip: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Every question has its own socket. An attacker would have to guess its port, and the socket
    // reports a closed port of the server.
    let socket = UdpSocket::bind((bind_ip, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    let mut buffer = vec![0; 4096];
    loop {
        socket.send(&bytes).await.ok()?;
        let receiving = async {
            loop {
                let size = socket.recv(&mut buffer).await.ok()?;
                let reply = buffer.get(..size).and_then(|bytes| parse_dns_reply(&request, bytes));
                if reply.is_some() {
                    return reply;
                }
            }
        };
        if let Ok(reply) = timeout(RESEND_INTERVAL, receiving).await {
            return reply;
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &Query) -> Option<Message> {
    let request = build_dns_request(query, false);
    let bytes = request.to_vec().ok()?;
    let size = u16::try_from(bytes.len()).ok()?;
    let mut stream = TcpStream::connect(server).await.ok()?;
    stream.write_all(&[&size.to_be_bytes(), bytes.as_slice()].concat()).await.ok()?;
    let size = stream.read_u16().await.ok()?;
    let mut buffer = vec![0; usize::from(size)];
    stream.read_exact(&mut buffer).await.ok()?;
    parse_dns_reply(&request, &buffer)
}

/// Parses the message, if it answers this request.
fn parse_dns_reply(request: &Message, bytes: &[u8]) -> Option<Message> {
    let reply = Message::from_vec(bytes).ok()?;
    let id_matches = reply.metadata.id == request.metadata.id
        && reply.metadata.message_type == MessageType::Response;
    // A server that does not understand the question may omit it.
    let query_matches =
        reply.queries == request.queries || (reply.queries.is_empty() && is_server_failure(&reply));
    (id_matches && query_matches).then_some(reply)
}

fn is_server_failure(reply: &Message) -> bool {
    !matches!(reply.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

fn extract_addresses(reply: &Message) -> DnsAnswer {
    if reply.metadata.response_code == ResponseCode::NXDomain {
        return Err(DnsFailure::NoSuchName);
    }
    let is_final = reply.metadata.authoritative || reply.metadata.recursion_available;
    let is_referral = reply.authorities.iter().any(|record| record.record_type() == RecordType::NS);
    if is_server_failure(reply) || (reply.answers.is_empty() && is_referral && !is_final) {
        return Err(DnsFailure::ServerFailure);
    }
    // An answer may contain the CNAME records that led to it.
    let addresses = reply.answers.iter().filter_map(|record| match &record.data {
        RData::A(a) => Some(IpAddr::V4(a.0)),
        RData::AAAA(aaaa) => Some(IpAddr::V6(aaaa.0).to_canonical()),
        _ => None,
    });
    let addresses: Vec<IpAddr> =
        addresses.filter(|ip| !ip.is_unspecified() && !ip.is_multicast()).collect();
    if addresses.is_empty() { Err(DnsFailure::NoAddress) } else { Ok(addresses) }
}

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

#[cfg(test)]
mod tests {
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
}
