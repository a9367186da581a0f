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

use crate::serve::HttpContext;

/// An answer: a text, or pieces that come one after the other.
pub type HttpResponse = Response<Either<Full<Bytes>, ChunkedBody>>;
type ChunkedBody = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

/// The first value of this name in a query, decoded; other parameters are ignored.
pub fn query_parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| pair.contains('='));
    let mut pairs = pairs.filter_map(|pair| form_urlencoded::parse(pair.as_bytes()).next());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Sends the client to another node. All nodes use the same port.
pub fn redirect_to_node(context: &HttpContext, ip: IpAddr, path: &str) -> HttpResponse {
    let addr = SocketAddr::new(ip, context.local.map_or(6391, |local| local.port()));
    let mut response = text_response(StatusCode::TEMPORARY_REDIRECT, &format!("ask {addr}\n"));
    if let Ok(location) = HeaderValue::from_str(&format!("http://{addr}{path}")) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

pub fn probe_response(result: Result<(), String>) -> HttpResponse {
    match result {
        Ok(()) => text_response(StatusCode::OK, "ok\n"),
        Err(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &format!("{reason}\n")),
    }
}

pub fn method_not_allowed(methods: &'static str) -> HttpResponse {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, &format!("only {methods}\n"));
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    response
}

/// JSON on one line, for programs.
pub fn compact_json_response(value: &impl serde::Serialize) -> HttpResponse {
    match serde_json::to_vec(value) {
        Ok(body) => build_response(StatusCode::OK, "application/json", body.into()),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}

pub fn json_response(code: StatusCode, value: &impl serde::Serialize) -> HttpResponse {
    match serde_json::to_vec_pretty(value) {
        Ok(mut body) => {
            body.push(b'\n');
            build_response(code, "application/json", body.into())
        }
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}

pub fn text_response(code: StatusCode, body: &str) -> HttpResponse {
    build_response(code, "text/plain; charset=utf-8", Bytes::copy_from_slice(body.as_bytes()))
}

pub fn build_response(code: StatusCode, content_type: &'static str, body: Bytes) -> HttpResponse {
    let mut response = Response::new(Either::Left(Full::new(body)));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// An answer whose pieces come as the client reads them. The connection ends with it, and early with an error.
pub fn streamed_response(
    content_type: &'static str,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> HttpResponse {
    // A stream may panic if it is polled after its end, and a fused one does not.
    let chunks = chunks.map(|chunk| chunk.map(Frame::data)).fuse().boxed();
    let mut response = Response::new(Either::Right(StreamBody::new(chunks)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

pub fn not_found() -> HttpResponse {
    text_response(StatusCode::NOT_FOUND, "there is no such page\n")
}
