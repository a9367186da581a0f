//! The protocol of Redis (RESP).
//!
//! [`Requests`] and [`Replies`] find the ends of requests and replies in a stream, without interpreting
//! them. They process one direction piece by piece, in any split, copy no payload, and allocate
//! nothing for announced lengths. [`RequestParser`] reads requests to this process. [`encode_request`] and
//! [`ReplyWriter`] write.

mod args;
mod lead;
mod pieces;
mod quotes;
mod replies;
mod requests;
mod small;
mod write;

pub use args::args;
pub use pieces::HeaderCache;
pub use replies::{Replies, Reply, ReplyFrame};
pub use requests::{Request, Requests};
pub use small::{MalformedRequest, RequestParser};
pub use write::{ReplyWriter, RespVersion, append_request, encode_request, max_request_len};
