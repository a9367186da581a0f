//! The protocol of Redis (RESP).
//!
//! [`Requests`] and [`Replies`] find the ends of requests and replies in a stream, without interpreting
//! them. They process one direction piece by piece, in any split, copy no payload, and allocate
//! nothing for announced lengths. [`SmallRequests`] reads requests to this process. [`request`] and
//! [`Answer`] write.

mod args;
mod lead;
mod pieces;
mod quotes;
mod replies;
mod requests;
mod small;
mod write;

pub use args::args;
pub use pieces::Words;
pub use replies::{Frame, Replies, Reply};
pub use requests::{Request, Requests};
pub use small::{Malformed, SmallRequests};
pub use write::{Answer, Protocol, put_request, request, request_max};
