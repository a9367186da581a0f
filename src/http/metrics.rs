//! `GET /metrics`: OpenMetrics if the client accepts it, otherwise the older text format.

use hive_status::metrics::{MetricsPage, MetricsSource};
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap};

use crate::{HttpResponse, build_response};

const OPEN_METRICS_CONTENT_TYPE: &str =
    "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metrics in the requested format.
pub fn metrics_response(metrics: &impl MetricsSource, headers: &HeaderMap) -> HttpResponse {
    let open_metrics = wants_open_metrics(headers);
    let mut page = MetricsPage::new(open_metrics);
    metrics.write(&mut page);
    build_response(
        StatusCode::OK,
        if open_metrics { OPEN_METRICS_CONTENT_TYPE } else { PROMETHEUS_CONTENT_TYPE },
        page.finish().into(),
    )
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
