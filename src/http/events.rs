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

use crate::press::{Detail, Press};
use crate::serve::Visit;
use crate::{Answer, streamed, text};

/// Maximum number of listeners, so that connections remain for probes.
const LISTENERS_MAX: usize = 128;
/// After this time without an event a comment is sent, so that proxies do not close the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Maximum duration of a stream. It ends before its connection is closed.
const STREAM_MAX: Duration = Duration::from_secs(55);
/// Time that remains to end the stream properly.
const CUT_MARGIN: Duration = Duration::from_secs(3);
/// After how many milliseconds a client reconnects.
const RETRY_MS: u32 = 1000;
/// Interval between status events.
const STATUS_EVERY: Duration = Duration::from_secs(1);
/// Delay of the status event after a transition. By then the consequences of the transition are
/// visible.
const STATUS_AFTER: Duration = Duration::from_millis(250);

/// The journal and its listeners.
#[derive(Clone)]
pub struct Events {
    journal: Journal,
    press: Press,
    seats: Arc<Semaphore>,
}

impl Events {
    /// Creates it for this journal, with this status between the events.
    pub fn new(journal: Journal, status: watch::Receiver<Arc<Status>>) -> Events {
        let press = Press::new(journal.run().to_owned(), status);
        Events { journal, press, seats: Arc::new(Semaphore::new(LISTENERS_MAX)) }
    }

    /// The current number of listeners.
    pub fn listeners(&self) -> usize {
        LISTENERS_MAX - self.seats.available_permits()
    }

    /// The stream after the event that the header or the query names.
    pub fn answer(&self, visit: &Visit, headers: &HeaderMap, query: Option<&str>) -> Answer {
        let Ok(seat) = Arc::clone(&self.seats).try_acquire_owned() else {
            return text(StatusCode::SERVICE_UNAVAILABLE, "too many listen already\n");
        };
        let header = headers.get("last-event-id").and_then(|id| id.to_str().ok());
        let named = header.map(Cow::from).or_else(|| crate::parameter(query, "last"));
        let mut words = query.unwrap_or_default().split('&');
        let brief = words.any(|word| word.split('=').next() == Some("brief"));
        let listener = Listener {
            seen: self.place(named.as_deref()),
            changes: self.journal.changes(),
            journal: self.journal.clone(),
            press: self.press.clone(),
            detail: if brief { Detail::Brief } else { Detail::Whole },
            status_at: brief.then(Instant::now),
            until: until(Instant::now(), visit.cut_at),
            greeted: false,
            _seat: seat,
        };
        // The next stream needs a new connection, which lives as long as the stream.
        let mut answer = streamed("text/event-stream", unfold(listener, Listener::next).map(Ok));
        let nosniff = HeaderValue::from_static("nosniff");
        answer.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
        answer
    }

    /// The change after which this listener continues.
    fn place(&self, named: Option<&str>) -> u64 {
        let forgotten = self.journal.forgotten();
        let parts = named.and_then(|id| id.split_once('-'));
        let known = parts.filter(|(run, _)| *run == self.journal.run());
        let change = known.and_then(|(_, change)| change.parse::<u64>().ok());
        // A number that does not exist yet is not waited for.
        change
            .filter(|change| *change <= *self.journal.changes().borrow())
            .map_or(forgotten, |change| change.max(forgotten))
    }
}

/// When a new stream ends: before its connection is closed, which may have served earlier requests.
fn until(now: Instant, cut_at: Option<Instant>) -> Instant {
    let end = now + STREAM_MAX;
    cut_at.and_then(|at| at.checked_sub(CUT_MARGIN)).map_or(end, |at| at.min(end))
}

struct Listener {
    journal: Journal,
    press: Press,
    changes: watch::Receiver<u64>,
    /// The last change that was sent.
    seen: u64,
    detail: Detail,
    /// Time of the next status event; `None`: never.
    status_at: Option<Instant>,
    until: Instant,
    greeted: bool,
    _seat: OwnedSemaphorePermit,
}

impl Listener {
    /// The next event, which is only requested when the previous one was written; `None`: the stream ends.
    async fn next(mut self) -> Option<(Bytes, Listener)> {
        if !self.greeted {
            self.greeted = true;
            let hello = format!("retry: {RETRY_MS}\n\n");
            return Some((hello.into(), self));
        }
        let quiet_at = Instant::now() + KEEP_ALIVE;
        loop {
            let now = Instant::now();
            if now >= self.until {
                return None;
            }
            if self.status_at.is_some_and(|at| at <= now) {
                self.status_at = Some(now + STATUS_EVERY);
                return Some((self.press.status(now), self));
            }
            if now >= quiet_at {
                return Some((Bytes::from_static(b": still here\n\n"), self));
            }
            self.changes.mark_unchanged();
            if let Some((change, transition)) = self.journal.next(self.seen).ok()? {
                self.seen = change;
                self.status_at = self.status_at.map(|at| at.min(now + STATUS_AFTER));
                return Some((self.press.event(change, &transition, self.detail), self));
            }
            let wake = self.status_at.map_or(quiet_at, |at| at.min(quiet_at)).min(self.until);
            // The node is stopping: the journal gets no entries from now on.
            if let Ok(Err(_)) = timeout_at(wake, self.changes.changed()).await {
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
        assert_eq!(until(now, None), after(55));
        assert_eq!(until(now, Some(after(85))), after(55), "a new connection");
        assert_eq!(until(now, Some(after(26))), after(23), "one that polled for a minute");
    }
}
