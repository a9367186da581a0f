//! Builds responses: text, JSON, metrics and streams. None of them may be cached.

use std::io;

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use hive_status::admin::AdminResponseBody;
use hive_status::metrics::{MetricsPage, MetricsSource};
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{
    ACCEPT, ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};

use crate::server::HttpContext;

const OPEN_METRICS_CONTENT_TYPE: &str =
    "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A response whose body is either complete or streamed.
pub type HttpResponse = Response<Either<Full<Bytes>, ChunkedBody>>;

type ChunkedBody = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

pub fn build_response(code: StatusCode, content_type: &'static str, body: Bytes) -> HttpResponse {
    let mut response = Response::new(Either::Left(Full::new(body)));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub fn text_response(code: StatusCode, body: &str) -> HttpResponse {
    build_response(code, "text/plain; charset=utf-8", Bytes::copy_from_slice(body.as_bytes()))
}

/// Indented JSON, which is also readable with `curl`.
pub fn json_response(code: StatusCode, value: &impl serde::Serialize) -> HttpResponse {
    match serde_json::to_vec_pretty(value) {
        Ok(mut body) => {
            body.push(b'\n');
            build_response(code, "application/json", body.into())
        }
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}

/// JSON on one line, for large responses that only programs read.
pub fn compact_json_response(value: &impl serde::Serialize) -> HttpResponse {
    match serde_json::to_vec(value) {
        Ok(body) => build_response(StatusCode::OK, "application/json", body.into()),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}

/// A response whose chunks are produced as the client reads them. The connection closes after it.
/// An error in `chunks` closes the connection early, so the client sees an incomplete body.
pub fn streamed_response(
    content_type: &'static str,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> HttpResponse {
    // hyper may poll the stream after its end, which only a fused stream survives without a panic.
    let chunks = chunks.map(|chunk| chunk.map(Frame::data)).fuse().boxed();
    let mut response = Response::new(Either::Right(StreamBody::new(chunks)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// A file that is sent while it is produced. The connection stays as long as it makes progress.
pub fn download_response(
    context: &HttpContext,
    chunks: impl Stream<Item = io::Result<Vec<u8>>> + Send + 'static,
) -> HttpResponse {
    let context = context.clone();
    let chunks = chunks.inspect(move |_| context.mark_progress());
    streamed_response("application/octet-stream", chunks.map(|chunk| chunk.map(Bytes::from)))
}

pub fn not_found() -> HttpResponse {
    text_response(StatusCode::NOT_FOUND, "there is no such page\n")
}

pub fn method_not_allowed(methods: &'static str) -> HttpResponse {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, &format!("only {methods}\n"));
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    response
}

/// The response to a liveness or readiness probe: 200, or 503 with the reason.
pub fn probe_response(result: Result<(), String>) -> HttpResponse {
    match result {
        Ok(()) => text_response(StatusCode::OK, "ok\n"),
        Err(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &format!("{reason}\n")),
    }
}

pub fn admin_response(code: StatusCode, result: &str, text: &str) -> HttpResponse {
    json_response(code, &AdminResponseBody { verdict: result.to_owned(), text: text.to_owned() })
}

/// The response to a request that was refused before it reached the event loop.
pub fn refusal_response(code: StatusCode, text: &str) -> HttpResponse {
    let mut response = admin_response(code, "refused", text);
    if code == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

/// The response to `GET /metrics`: OpenMetrics if the client accepts it, otherwise the Prometheus
/// text format.
pub fn metrics_response(metrics: &impl MetricsSource, headers: &HeaderMap) -> HttpResponse {
    let open_metrics = accepts(headers, "application/openmetrics-text");
    let mut page = MetricsPage::new(open_metrics);
    metrics.write(&mut page);
    build_response(
        StatusCode::OK,
        if open_metrics { OPEN_METRICS_CONTENT_TYPE } else { PROMETHEUS_CONTENT_TYPE },
        page.finish().into(),
    )
}

/// Whether the client asks for this media type by name (`q=0` means that it refuses it).
pub(crate) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        let named = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(media_type));
        let refused = parts
            .filter_map(|part| part.strip_prefix("q="))
            .any(|q| q.trim().parse::<f32>().is_ok_and(|q| q <= 0.0));
        named && !refused
    })
}
