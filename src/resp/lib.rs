//! The protocol of Redis (RESP).
//!
//! [`Requests`] and [`Replies`] find the ends of requests and replies that are only forwarded.
//! [`RequestParser`] reads requests that this process answers itself. [`encode_request`] and
//! [`ReplyWriter`] write requests and replies.

mod parser;
mod scanner;
mod writer;

pub use parser::{MalformedRequest, RequestParser};
pub use scanner::{HeaderCache, Replies, Reply, ReplyFrame, Request, Requests, args};
pub use writer::{ReplyWriter, RespVersion, append_request, encode_request, max_request_len};

/// The protocol name (ALPN) that a standby site or an import announces in a TLS handshake. A proxy
/// cannot read TLS, and learns from this name that the connection carries no writes.
pub const REPLICATION_ALPN: &[u8] = b"redis-hive-replication";
