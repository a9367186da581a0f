//! Sends a question to one DNS server.
//!
//! It is sent as glibc does: without EDNS, which some servers and firewalls drop. If the answer
//! does not fit, the question is repeated with EDNS and over TCP at the same time.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_resolver::proto::rr::{RData, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::DnsFailure;

/// A datagram may be lost, so the question is sent again after this time.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of an answer that passes all networks without fragmentation.
const MAX_UDP_PAYLOAD: u16 = 1232;

/// The addresses of one family, or why there are none.
pub(super) type DnsAnswer = Result<Vec<IpAddr>, DnsFailure>;

/// Asks until there is an answer. The caller sets the time limit. Ends early if nothing listens.
pub(super) async fn query_server(server: SocketAddr, query: Query, tcp: bool) -> DnsAnswer {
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
