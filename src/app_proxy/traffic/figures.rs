//! Metrics of the ports for clients.

use hive_proxy::{Counters, ERRORS, TIMES, Why};
use hive_status::metrics::{About, Buckets, Labels, Page, by, labelled};

/// Writes the metrics of the write endpoint, and of the read endpoint if there is one.
pub fn write(page: &mut Page, write: &Counters, read: Option<&Counters>) {
    Endpoints { write, read }.write(page)
}

struct Endpoints<'a> {
    write: &'a Counters,
    read: Option<&'a Counters>,
}

impl Endpoints<'_> {
    fn write(&self, page: &mut Page) {
        page.gauge(
            About::of("proxy_connections", "Connected clients, by state"),
            self.by_endpoint("state", |it| {
                let other = it.clients.saturating_sub(it.held + it.attached);
                vec![("held", it.held), ("attached", it.attached), ("other", other)]
            }),
        );
        page.counter(
            About::of("proxy_connections_accepted", "Client connections, including refused ones"),
            self.of_endpoints(|it| it.accepted_total),
        );
        page.counter(
            About::of("proxy_connections_refused", "Clients that received an error"),
            self.by_endpoint("reason", |it| {
                let (limit, users) = (it.over_limit_total, it.crowded_total);
                let no_master = it.refused_total.saturating_sub(limit);
                vec![("limit", limit), ("user_limit", users), ("no_master", no_master)]
            }),
        );
        page.counter(
            About::bytes("proxy", "Forwarded bytes"),
            self.by_endpoint("direction", |it| {
                vec![("to_master", it.bytes_up), ("to_client", it.bytes_down)]
            }),
        );
        page.counter(
            About::bytes("proxy_path", "The same bytes by how they were moved"),
            self.by_endpoint("path", |it| {
                let copied = (it.bytes_up + it.bytes_down).saturating_sub(it.bytes_spliced);
                vec![("copy", copied), ("splice", it.bytes_spliced)]
            }),
        );
        page.counter(
            About::of("proxy_requests", "Answered requests"),
            self.of_endpoints(|it| it.answered_total),
        );
        page.counter(
            About::of("proxy_errors", "Errors that Redis answered, by their first word"),
            self.by_endpoint("error", |it| ERRORS.into_iter().zip(it.errors).collect()),
        );
        let help = "Time from a request to the beginning of its reply, of 1 in 61 requests";
        page.histogram(About::seconds("proxy_request_duration", help), self.of_endpoints(times));
        page.counter(
            About::of("proxy_sessions_moved", "Client sessions that continued on a new master"),
            self.of_endpoints(|it| it.moved_total),
        );
        page.counter(
            About::of("proxy_sessions_cut", "Client sessions that were closed with their master"),
            self.by_endpoint("reason", |it| {
                Why::ALL.map(Why::word).into_iter().zip(it.cut).collect()
            }),
        )
    }

    fn endpoints(&self) -> impl Iterator<Item = (&'static str, &Counters)> {
        let read = self.read.map(|read| ("read", read));
        std::iter::once(("write", self.write)).chain(read)
    }

    /// A sample for each endpoint.
    fn of_endpoints<V>(&self, of: impl Fn(&Counters) -> V) -> impl Iterator<Item = (Labels, V)> {
        by("endpoint", self.endpoints().map(move |(endpoint, counters)| (endpoint, of(counters))))
    }

    /// Samples for each endpoint, which differ in another label.
    fn by_endpoint(
        &self,
        label: &'static str,
        of: impl Fn(&Counters) -> Vec<(&'static str, u64)>,
    ) -> impl Iterator<Item = (Labels, u64)> {
        self.endpoints().flat_map(move |(endpoint, counters)| {
            let samples = of(counters).into_iter();
            samples.map(move |(value, count)| {
                (labelled([("endpoint", endpoint), (label, value)]), count)
            })
        })
    }
}

fn times(counters: &Counters) -> Buckets {
    let bounds = TIMES.into_iter().chain([f64::INFINITY]);
    Buckets { counts: bounds.zip(counters.times).collect(), sum: counters.time_micros as f64 / 1e6 }
}
