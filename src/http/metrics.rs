//! `GET /metrics`: OpenMetrics if the client accepts it, otherwise the older text format.

use hive_status::metrics::{Measured, Page};
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap};

use crate::{Answer, answer};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const CLASSIC: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metrics in the requested format.
pub fn page(metrics: &impl Measured, headers: &HeaderMap) -> Answer {
    let open = wants_open_metrics(headers);
    let mut page = Page::new(open);
    metrics.write(&mut page);
    answer(StatusCode::OK, if open { OPEN_METRICS } else { CLASSIC }, page.end().into())
}

/// Whether the client accepts OpenMetrics (`q=0` means that it does not).
fn wants_open_metrics(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        let named = parts
            .next()
            .is_some_and(|name| name.eq_ignore_ascii_case("application/openmetrics-text"));
        let refused = parts
            .filter_map(|part| part.strip_prefix("q="))
            .any(|q| q.trim().parse::<f32>().is_ok_and(|q| q <= 0.0));
        named && !refused
    })
}
