//! `GET /events`: sends transitions as server-sent events.
//!
//! An event has `id: RUN-CHANGE`, `event: transition`, and in `data:` the transition as JSON. If an
//! entry is completed later, it is sent again with the same `seq`. With `Last-Event-ID` (or
//! `?last=`) the stream continues after that event. If the event belongs to another run of the
//! sidecar, or is too old, the stream starts with the oldest entry.
//!
//! `?brief` omits candidates and votes, and adds the status: `event: status` at the start, every
//! second, and soon after a transition. The web page uses it.
//!
//! Listeners have no queues. Each one has a position in the journal, and receives newer events when
//! its connection accepts data. Events are encoded once for all. A listener that falls behind the
//! journal is disconnected. Every stream also ends after some time, between two events; the client
//! reconnects and misses nothing.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{StreamExt, unfold};
use hive_status::Status;
use hive_status::journal::Journal;
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

use crate::press::{EventDetail, EventEncoder};
use crate::serve::HttpContext;
use crate::{HttpResponse, streamed_response, text_response};

/// Maximum number of listeners, so that connections remain for probes.
const MAX_SUBSCRIBERS: usize = 128;
/// After this time without an event a comment is sent, so that proxies do not close the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum duration of a stream. It ends before its connection is closed.
const MAX_STREAM_DURATION: Duration = Duration::from_secs(55);
/// Time that remains to end the stream properly.
const CLOSE_MARGIN: Duration = Duration::from_secs(3);
/// After how many milliseconds a client reconnects.
const RETRY_MS: u32 = 1000;
/// Interval between status events.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Delay of the status event after a transition. By then the consequences of the transition are
/// visible.
const STATUS_DELAY: Duration = Duration::from_millis(250);

/// The journal and its listeners.
#[derive(Clone)]
pub struct EventsEndpoint {
    journal: Journal,
    encoder: EventEncoder,
    permits: Arc<Semaphore>,
}

impl EventsEndpoint {
    /// Creates it for this journal, with this status between the events.
    pub fn new(journal: Journal, status: watch::Receiver<Arc<Status>>) -> EventsEndpoint {
        let encoder = EventEncoder::new(journal.run_id().to_owned(), status);
        EventsEndpoint { journal, encoder, permits: Arc::new(Semaphore::new(MAX_SUBSCRIBERS)) }
    }

    /// The current number of listeners.
    pub fn subscriber_count(&self) -> usize {
        MAX_SUBSCRIBERS - self.permits.available_permits()
    }

    /// The stream after the event that the header or the query names.
    pub fn handle(
        &self,
        context: &HttpContext,
        headers: &HeaderMap,
        query: Option<&str>,
    ) -> HttpResponse {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            return text_response(StatusCode::SERVICE_UNAVAILABLE, "too many listen already\n");
        };
        let header = headers.get("last-event-id").and_then(|id| id.to_str().ok());
        let last_event_id = header.map(Cow::from).or_else(|| crate::query_parameter(query, "last"));
        let mut parameters = query.unwrap_or_default().split('&');
        let brief = parameters.any(|parameter| parameter.split('=').next() == Some("brief"));
        let subscriber = EventSubscriber {
            last_sent: self.resume_position(last_event_id.as_deref()),
            changes: self.journal.subscribe(),
            journal: self.journal.clone(),
            encoder: self.encoder.clone(),
            detail: if brief { EventDetail::Brief } else { EventDetail::Full },
            next_status_at: brief.then(Instant::now),
            deadline: stream_deadline(Instant::now(), context.close_at),
            sent_retry: false,
            _permit: permit,
        };
        // The next stream needs a new connection, which lives as long as the stream.
        let mut response = streamed_response(
            "text/event-stream",
            unfold(subscriber, EventSubscriber::next_event).map(Ok),
        );
        let nosniff = HeaderValue::from_static("nosniff");
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
        response
    }

    /// The change after which this listener continues.
    fn resume_position(&self, last_event_id: Option<&str>) -> u64 {
        let last_evicted = self.journal.last_evicted();
        let parts = last_event_id.and_then(|id| id.split_once('-'));
        let same_run = parts.filter(|(run, _)| *run == self.journal.run_id());
        let change = same_run.and_then(|(_, change)| change.parse::<u64>().ok());
        // A number that does not exist yet is not waited for.
        change
            .filter(|change| *change <= *self.journal.subscribe().borrow())
            .map_or(last_evicted, |change| change.max(last_evicted))
    }
}

/// When a new stream ends: before its connection is closed, which may have served earlier requests.
fn stream_deadline(now: Instant, close_at: Option<Instant>) -> Instant {
    let end = now + MAX_STREAM_DURATION;
    close_at.and_then(|at| at.checked_sub(CLOSE_MARGIN)).map_or(end, |at| at.min(end))
}

struct EventSubscriber {
    journal: Journal,
    encoder: EventEncoder,
    changes: watch::Receiver<u64>,
    /// The last change that was sent.
    last_sent: u64,
    detail: EventDetail,
    /// Time of the next status event; `None`: never.
    next_status_at: Option<Instant>,
    deadline: Instant,
    sent_retry: bool,
    _permit: OwnedSemaphorePermit,
}

impl EventSubscriber {
    /// The next event, which is only requested when the previous one was written; `None`: the stream ends.
    async fn next_event(mut self) -> Option<(Bytes, EventSubscriber)> {
        if !self.sent_retry {
            self.sent_retry = true;
            let retry = format!("retry: {RETRY_MS}\n\n");
            return Some((retry.into(), self));
        }
        let keep_alive_at = Instant::now() + KEEP_ALIVE_INTERVAL;
        loop {
            let now = Instant::now();
            if now >= self.deadline {
                return None;
            }
            if self.next_status_at.is_some_and(|at| at <= now) {
                self.next_status_at = Some(now + STATUS_INTERVAL);
                return Some((self.encoder.encode_status(now), self));
            }
            if now >= keep_alive_at {
                return Some((Bytes::from_static(b": still here\n\n"), self));
            }
            self.changes.mark_unchanged();
            if let Some((change, transition)) = self.journal.next_change(self.last_sent).ok()? {
                self.last_sent = change;
                self.next_status_at = self.next_status_at.map(|at| at.min(now + STATUS_DELAY));
                return Some((
                    self.encoder.encode_transition(change, &transition, self.detail),
                    self,
                ));
            }
            let wake_at = self
                .next_status_at
                .map_or(keep_alive_at, |at| at.min(keep_alive_at))
                .min(self.deadline);
            // The node is stopping: the journal gets no entries from now on.
            if let Ok(Err(_)) = timeout_at(wake_at, self.changes.changed()).await {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_ends_before_its_connection() {
        let now = Instant::now();
        let after = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(stream_deadline(now, None), after(55));
        assert_eq!(stream_deadline(now, Some(after(85))), after(55), "a new connection");
        assert_eq!(
            stream_deadline(now, Some(after(26))),
            after(23),
            "one that polled for a minute"
        );
    }
}
