//! Sends a question to one DNS server.
//!
//! It is sent as glibc does: without EDNS, which some servers and firewalls drop. If the answer
//! does not fit, the question is repeated with EDNS and over TCP at the same time.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{RData, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::Failure;

/// A datagram may be lost, so the question is sent again after this time.
const RESEND: Duration = Duration::from_secs(1);
/// Maximum size of an answer that passes all networks without fragmentation.
const DATAGRAM: u16 = 1232;

/// The addresses of one family, or why there are none.
pub(super) type Family = Result<Vec<IpAddr>, Failure>;

/// Asks until there is an answer. The caller sets the time limit. Ends early if nothing listens.
pub(super) async fn exchange(server: SocketAddr, query: Query, tcp: bool) -> Family {
    let reply = if tcp {
        over_tcp(server, &query).await
    } else {
        match over_udp(server, &query, false).await {
            Some(short) if short.metadata.truncation => whole(server, &query).await,
            reply => reply,
        }
    };
    reply.map_or(Err(Failure::Silence), |reply| judge(&reply))
}

/// Repeats a question whose answer did not fit into a datagram. The faster way wins.
async fn whole(server: SocketAddr, query: &Query) -> Option<Message> {
    let large = async {
        over_udp(server, query, true)
            .await
            .filter(|reply| !reply.metadata.truncation && !failed(reply))
    };
    tokio::select! {
        Some(reply) = large => Some(reply),
        Some(reply) = over_tcp(server, query) => Some(reply),
        else => None,
    }
}

fn request(query: &Query, edns: bool) -> Message {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(query.clone());
    if edns {
        let mut edns = Edns::new();
        edns.set_max_payload(DATAGRAM);
        request.set_edns(edns);
    }
    request
}

async fn over_udp(server: SocketAddr, query: &Query, edns: bool) -> Option<Message> {
    let request = request(query, edns);
    let bytes = request.to_vec().ok()?;
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Every question has its own socket. An attacker would have to guess its port, and the socket
    // reports a closed port of the server.
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    let mut buffer = vec![0; 4096];
    loop {
        socket.send(&bytes).await.ok()?;
        let answer = async {
            loop {
                let size = socket.recv(&mut buffer).await.ok()?;
                let reply = buffer.get(..size).and_then(|bytes| answer_to(&request, bytes));
                if reply.is_some() {
                    return reply;
                }
            }
        };
        if let Ok(reply) = timeout(RESEND, answer).await {
            return reply;
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Query) -> Option<Message> {
    let request = request(query, false);
    let bytes = request.to_vec().ok()?;
    let size = u16::try_from(bytes.len()).ok()?;
    let mut stream = TcpStream::connect(server).await.ok()?;
    stream.write_all(&[&size.to_be_bytes(), bytes.as_slice()].concat()).await.ok()?;
    let size = stream.read_u16().await.ok()?;
    let mut buffer = vec![0; usize::from(size)];
    stream.read_exact(&mut buffer).await.ok()?;
    answer_to(&request, &buffer)
}

/// Parses the message, if it answers this request.
fn answer_to(request: &Message, bytes: &[u8]) -> Option<Message> {
    let reply = Message::from_vec(bytes).ok()?;
    let ours = reply.metadata.id == request.metadata.id
        && reply.metadata.message_type == MessageType::Response;
    // A server that does not understand the question may omit it.
    let same = reply.queries == request.queries || (reply.queries.is_empty() && failed(&reply));
    (ours && same).then_some(reply)
}

fn failed(reply: &Message) -> bool {
    !matches!(reply.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

fn judge(reply: &Message) -> Family {
    if reply.metadata.response_code == ResponseCode::NXDomain {
        return Err(Failure::NoSuchName);
    }
    let known = reply.metadata.authoritative || reply.metadata.recursion_available;
    let refers = reply.authorities.iter().any(|record| record.record_type() == RecordType::NS);
    if failed(reply) || (reply.answers.is_empty() && refers && !known) {
        return Err(Failure::ServerFailure);
    }
    // An answer may contain the CNAME records that led to it.
    let addresses = reply.answers.iter().filter_map(|record| match &record.data {
        RData::A(a) => Some(IpAddr::V4(a.0)),
        RData::AAAA(aaaa) => Some(IpAddr::V6(aaaa.0).to_canonical()),
        _ => None,
    });
    let addresses: Vec<IpAddr> =
        addresses.filter(|ip| !ip.is_unspecified() && !ip.is_multicast()).collect();
    if addresses.is_empty() { Err(Failure::NoAddress) } else { Ok(addresses) }
}
