//! The protocol of Redis (RESP).
//!
//! [`Requests`] and [`Replies`] find the ends of requests and replies in a stream, without interpreting
//! them. They process one direction piece by piece, in any split, copy no payload, and allocate
//! nothing for announced lengths. [`RequestParser`] reads requests to this process. [`encode_request`] and
//! [`ReplyWriter`] write.

mod parser;
mod scanner;
mod writer;

pub use parser::{MalformedRequest, RequestParser};
pub use scanner::{HeaderCache, Replies, Reply, ReplyFrame, Request, Requests, args};
pub use writer::{ReplyWriter, RespVersion, append_request, encode_request, max_request_len};
