//! Builds answers.

use std::borrow::Cow;
use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};

use crate::serve::Visit;

/// An answer: a text, or pieces that come one after the other.
pub type Answer = Response<Either<Full<Bytes>, Pieces>>;
type Pieces = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

/// The first value of this name in a query, decoded; other parameters are ignored.
pub fn parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| pair.contains('='));
    let mut pairs = pairs.filter_map(|pair| form_urlencoded::parse(pair.as_bytes()).next());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Sends the client to another node. All nodes use the same port.
pub fn elsewhere(visit: &Visit, ip: IpAddr, path: &str) -> Answer {
    let at = SocketAddr::new(ip, visit.local.map_or(6391, |local| local.port()));
    let mut answer = text(StatusCode::TEMPORARY_REDIRECT, &format!("ask {at}\n"));
    if let Ok(location) = HeaderValue::from_str(&format!("http://{at}{path}")) {
        answer.headers_mut().insert(LOCATION, location);
    }
    answer
}

pub fn probe(outcome: Result<(), String>) -> Answer {
    match outcome {
        Ok(()) => text(StatusCode::OK, "ok\n"),
        Err(why) => text(StatusCode::SERVICE_UNAVAILABLE, &format!("{why}\n")),
    }
}

pub fn not_allowed(methods: &'static str) -> Answer {
    let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, &format!("only {methods}\n"));
    answer.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    answer
}

/// JSON on one line, for programs.
pub fn compact(value: &impl serde::Serialize) -> Answer {
    match serde_json::to_vec(value) {
        Ok(body) => answer(StatusCode::OK, "application/json", body.into()),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}

pub fn json(code: StatusCode, value: &impl serde::Serialize) -> Answer {
    match serde_json::to_vec_pretty(value) {
        Ok(mut body) => {
            body.push(b'\n');
            answer(code, "application/json", body.into())
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}

pub fn text(code: StatusCode, body: &str) -> Answer {
    answer(code, "text/plain; charset=utf-8", Bytes::copy_from_slice(body.as_bytes()))
}

pub fn answer(code: StatusCode, kind: &'static str, body: Bytes) -> Answer {
    let mut answer = Response::new(Either::Left(Full::new(body)));
    *answer.status_mut() = code;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// An answer whose pieces come as the client reads them. The connection ends with it, and early with an error.
pub fn streamed(
    kind: &'static str,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Answer {
    // A stream may panic if it is polled after its end, and a fused one does not.
    let pieces = pieces.map(|piece| piece.map(Frame::data)).fuse().boxed();
    let mut answer = Response::new(Either::Right(StreamBody::new(pieces)));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    answer
}

pub fn not_found() -> Answer {
    text(StatusCode::NOT_FOUND, "there is no such page\n")
}
