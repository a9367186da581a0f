//! `GET /events`: the journal as server-sent events.
//!
//! An event has `id: RUN-CHANGE`, `event: transition`, and the transition as JSON in `data:`. An
//! entry that is amended later is sent again with the same `seq`. With `Last-Event-ID` (or
//! `?last=`) the stream continues after that event. If that event is too old, or from before a
//! restart of the sidecar, the stream starts with the oldest entry.
//!
//! `?brief` leaves out candidates and votes, and adds `event: status`: at the start, every second,
//! and soon after a transition. The web page uses it.
//!
//! Subscribers have no queues, so a slow one costs no memory. Each has a position in the journal,
//! and gets the next event when its connection accepts data. A subscriber that falls behind the
//! journal is disconnected. Every stream also ends after some time, between two events; the client
//! reconnects and misses nothing.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{StreamExt, unfold};
use hive_net::lock;
use hive_status::Status;
use hive_status::journal::{Journal, Transition};
use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

use crate::response::{HttpResponse, streamed_response, text_response};
use crate::server::{HttpContext, query_parameter};

/// The maximum number of open streams. It is half of the server's connections, so that probes still
/// get through.
const MAX_SUBSCRIBERS: usize = 128;
/// After this time without an event a comment line is sent, so that HTTP proxies do not close the
/// idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum duration of a stream. It is shorter than the server's limit on the age of a
/// connection, so that a stream ends between two events instead of being cut.
const MAX_STREAM_DURATION: Duration = Duration::from_secs(55);
/// A stream ends this long before its connection is closed, to leave time for its last bytes.
const CLOSE_MARGIN: Duration = Duration::from_secs(3);
/// How long a browser waits before it reconnects after the end of a stream.
const RETRY_MS: u32 = 1000;
/// The interval between two status events of a `?brief` stream.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// After a transition the next status event is sent this soon. By then the status shows the
/// consequences of the transition.
const STATUS_DELAY: Duration = Duration::from_millis(250);
/// The number of encoded transitions that are cached for subscribers that keep up. Older
/// transitions are encoded again for each subscriber.
const MAX_CACHED_EVENTS: usize = 8;
/// An encoded status is reused for other subscribers for this long.
const STATUS_CACHE_TTL: Duration = Duration::from_millis(200);

/// Serves `GET /events`. Clones share the limit on subscribers and the encoded events.
#[derive(Clone)]
pub struct EventsEndpoint {
    journal: Journal,
    encoder: Arc<EventEncoder>,
    permits: Arc<Semaphore>,
}

impl EventsEndpoint {
    pub fn new(journal: Journal, status: watch::Receiver<Arc<Status>>) -> EventsEndpoint {
        let encoder = Arc::new(EventEncoder::new(journal.run_id().to_owned(), status));
        EventsEndpoint { journal, encoder, permits: Arc::new(Semaphore::new(MAX_SUBSCRIBERS)) }
    }

    /// The number of open streams.
    pub fn subscriber_count(&self) -> usize {
        MAX_SUBSCRIBERS - self.permits.available_permits()
    }

    /// Starts a stream after the event that `Last-Event-ID` or `?last=` names.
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
        let last_event_id = header.map(Cow::from).or_else(|| query_parameter(query, "last"));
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
        // The connection closes after a streamed response. The client's next stream therefore uses
        // a new connection, which is not near the server's limit on the age of a connection.
        let mut response = streamed_response(
            "text/event-stream",
            unfold(subscriber, EventSubscriber::next_event).map(Ok),
        );
        let nosniff = HeaderValue::from_static("nosniff");
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
        response
    }

    /// The number of the journal change after which a stream with this `Last-Event-ID` continues.
    fn resume_position(&self, last_event_id: Option<&str>) -> u64 {
        let last_evicted = self.journal.last_evicted();
        let parts = last_event_id.and_then(|id| id.split_once('-'));
        let same_run = parts.filter(|(run, _)| *run == self.journal.run_id());
        let change = same_run.and_then(|(_, change)| change.parse::<u64>().ok());
        // A number that the journal has not reached yet is treated like a missing id, because
        // waiting for that number would skip events.
        change
            .filter(|change| *change <= *self.journal.subscribe().borrow())
            .map_or(last_evicted, |change| change.max(last_evicted))
    }
}

/// When a stream that starts now has to end. Its connection may have served earlier requests, and
/// then has less than the full duration left.
fn stream_deadline(now: Instant, close_at: Option<Instant>) -> Instant {
    let end = now + MAX_STREAM_DURATION;
    close_at.and_then(|at| at.checked_sub(CLOSE_MARGIN)).map_or(end, |at| at.min(end))
}

/// One open stream, and its position in the journal.
struct EventSubscriber {
    journal: Journal,
    encoder: Arc<EventEncoder>,
    changes: watch::Receiver<u64>,
    /// The number of the last journal change that was sent.
    last_sent: u64,
    detail: EventDetail,
    /// When the next status event is due; `None` for a stream without status events.
    next_status_at: Option<Instant>,
    deadline: Instant,
    sent_retry: bool,
    _permit: OwnedSemaphorePermit,
}

impl EventSubscriber {
    /// Waits for the next event; `None` ends the stream. hyper calls this only after it has written
    /// the previous event, so a slow client needs no queue.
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
            // The journal's channel is closed, which means that the node is stopping: end the
            // stream.
            if let Ok(Err(_)) = timeout_at(wake_at, self.changes.changed()).await {
                return None;
            }
        }
    }
}

/// How much of a transition an event contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventDetail {
    Full,
    /// Without candidates and votes.
    Brief,
}

/// Encodes each event once for all subscribers, so that the cost of a transition does not grow with
/// their number.
struct EventEncoder {
    run_id: String,
    status: watch::Receiver<Arc<Status>>,
    cache: Mutex<EventCache>,
}

impl EventEncoder {
    fn new(run_id: String, status: watch::Receiver<Arc<Status>>) -> EventEncoder {
        EventEncoder { run_id, status, cache: Mutex::default() }
    }

    fn encode_transition(
        &self,
        change: u64,
        transition: &Transition,
        detail: EventDetail,
    ) -> Bytes {
        let mut cache = lock(&self.cache);
        let cached = cache.events.iter().find(|(key, _)| *key == (change, detail));
        if let Some((_, encoded)) = cached {
            return encoded.clone();
        }
        let encoded = Bytes::from(match detail {
            EventDetail::Full => self.format_transition(change, transition),
            EventDetail::Brief => self.format_transition(change, &transition.to_brief()),
        });
        cache.events.push_back(((change, detail), encoded.clone()));
        if cache.events.len() > MAX_CACHED_EVENTS {
            cache.events.pop_front();
        }
        encoded
    }

    /// An event with the status, at most [`STATUS_CACHE_TTL`] old. Its transitions are left out,
    /// because they are events of their own.
    fn encode_status(&self, now: Instant) -> Bytes {
        let mut cache = lock(&self.cache);
        if let Some((at, encoded)) = &cache.status
            && now.saturating_duration_since(*at) < STATUS_CACHE_TTL
        {
            return encoded.clone();
        }
        let status = Arc::clone(&self.status.borrow());
        let status = Status { transitions: Vec::new(), ..(*status).clone() };
        let data = serde_json::to_string(&status).unwrap_or_default();
        let encoded = Bytes::from(format!("event: status\ndata: {data}\n\n"));
        cache.status = Some((now, encoded.clone()));
        encoded
    }

    fn format_transition(&self, change: u64, transition: &Transition) -> String {
        // Serializing numbers and strings cannot fail. Compact JSON has no line break, which would
        // end the `data:` field.
        let data = serde_json::to_string(transition).unwrap_or_default();
        format!("id: {}-{change}\nevent: transition\ndata: {data}\n\n", self.run_id)
    }
}

#[derive(Debug, Default)]
struct EventCache {
    events: VecDeque<((u64, EventDetail), Bytes)>,
    status: Option<(Instant, Bytes)>,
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
            "a connection that is a minute old"
        );
    }

    fn new_encoder() -> (watch::Sender<Arc<Status>>, EventEncoder) {
        let json = include_str!("../../tests/support/status.json");
        let status: Status = serde_json::from_str(json).expect("the example is a status");
        let (sender, status) = watch::channel(Arc::new(status));
        (sender, EventEncoder::new("run".to_owned(), status))
    }

    #[test]
    fn subscribers_share_encoded_events() {
        let (sender, encoder) = new_encoder();
        let transition = Transition::default();
        for detail in [EventDetail::Full, EventDetail::Brief] {
            let (one, two) = (
                encoder.encode_transition(1, &transition, detail),
                encoder.encode_transition(1, &transition, detail),
            );
            assert_eq!(one.as_ptr(), two.as_ptr());
            assert_ne!(one.as_ptr(), encoder.encode_transition(2, &transition, detail).as_ptr());
        }
        let now = Instant::now();
        let first = encoder.encode_status(now);
        let mut next = (**sender.borrow()).clone();
        next.epoch = 99;
        sender.send_replace(Arc::new(next));
        assert_eq!(encoder.encode_status(now).as_ptr(), first.as_ptr());
        let next = encoder.encode_status(now + STATUS_CACHE_TTL);
        assert!(next.starts_with(b"event: status\ndata: {"), "{next:?}");
        let text = std::str::from_utf8(&next).expect("text");
        assert!(text.contains("\"epoch\":99") && text.contains("\"transitions\":[]"), "{text}");
    }

    #[test]
    fn the_cache_is_bounded() {
        let (_sender, encoder) = new_encoder();
        for change in 0..1000 {
            encoder.encode_transition(change, &Transition::default(), EventDetail::Full);
        }
        assert_eq!(lock(&encoder.cache).events.len(), MAX_CACHED_EVENTS);
    }
}
