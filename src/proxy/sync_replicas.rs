//! `--sync-replicas`: a reply waits until enough replicas have what the master wrote before it.
//!
//! Every reply waits (`ForwardFilter::poll_confirmed`), unless its request is known to write nothing
//! (with `--sync-reads`: to touch no data) or Redis has refused it. After `--hold-timeout` the
//! client gets `-UNCONFIRMED` in its place. `election/rules/sync_replicas.rs` decides who confirms.
//!
//! Numbered markers travel through the master's replication stream, and a confirmation of one
//! marker includes all lower numbers. So a reply may only wait for a number if the master executes
//! its request before that marker and all higher ones (ELECTION 8.3). That holds for the next
//! number when the reply arrives, and the control plane then sends that marker. It also holds for
//! a *trailing marker*, which the proxy sends directly behind the request on the same connection,
//! if no higher number was taken before the reply arrived.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election_api::{RunId, Time};
use hive_resp::{Replies, Reply};
use tokio::sync::Notify;

/// Appends a new marker to requests that this user sends to the master with this run id, and
/// returns its number. `None` if such a connection cannot publish markers.
pub type MarkerAppender =
    Box<dyn Fn(&MarkerTracker, RunId, &[u8], &mut Vec<u8>) -> Option<u64> + Send + Sync>;

/// The marker numbers, shared by the workers and the control plane.
#[derive(Default)]
pub struct MarkerTracker {
    /// The number of the newest marker.
    allocated: AtomicU64,
    /// The newest marker that enough replicas have.
    confirmed: AtomicU64,
    /// The newest marker for which a reply waits.
    requested: AtomicU64,
    /// Wakes the task that publishes markers.
    pub wake_publisher: Notify,
    /// Without it, the proxy sends no trailing markers.
    pub appender: OnceLock<MarkerAppender>,
}

impl MarkerTracker {
    /// The marker for which a reply waits that has arrived by now. `trailing` is the marker that
    /// was sent directly behind its request.
    pub(crate) fn marker_for_reply(&self, trailing: Option<u64>) -> u64 {
        let newest = self.allocated.load(Ordering::SeqCst);
        trailing.filter(|marker| *marker == newest).unwrap_or(newest + 1)
    }

    /// Whether enough replicas have all writes that came before this marker.
    pub fn is_confirmed(&self, marker: u64) -> bool {
        marker <= self.confirmed.load(Ordering::SeqCst)
    }

    /// Notes that a reply waits for this marker, and wakes the publisher unless it is under way.
    pub(crate) fn request(&self, marker: u64) {
        if self.requested.fetch_max(marker, Ordering::SeqCst) < marker && self.needs_marker() {
            self.wake_publisher.notify_one();
        }
    }

    pub(crate) fn confirm(&self, marker: u64) {
        self.confirmed.fetch_max(marker, Ordering::SeqCst);
    }

    /// Whether a reply waits for a marker that is not confirmed yet.
    pub fn has_request(&self) -> bool {
        !self.is_confirmed(self.requested.load(Ordering::SeqCst))
    }

    /// Whether a reply waits for a marker that is not sent yet.
    pub fn needs_marker(&self) -> bool {
        self.requested.load(Ordering::SeqCst) > self.allocated.load(Ordering::SeqCst)
    }

    /// A trailing marker is only worth its cost while no other is under way or needed. Under load,
    /// one marker of the publisher serves the replies of many sessions.
    pub(crate) fn wants_trailing_marker(&self) -> bool {
        let newest = self.allocated.load(Ordering::SeqCst);
        self.appender.get().is_some() && self.is_confirmed(newest) && !self.has_request()
    }

    /// Takes the number for a marker that the caller sends next.
    pub fn allocate_marker(&self) -> u64 {
        self.allocated.fetch_add(1, Ordering::SeqCst) + 1
    }
}

/// The wait of some replies for a marker.
#[derive(Debug)]
pub(crate) struct MarkerWait {
    pub(crate) marker: u64,
    pub(crate) since: Time,
}

/// Removes the reply to a trailing marker from the data of a dedicated connection, before any other
/// code sees that data.
pub(crate) struct MarkerReplyFilter {
    pub(crate) scanner: Replies,
    /// How many replies to the client's requests come before it.
    pub(crate) replies_before: u64,
}

impl MarkerReplyFilter {
    /// Filters the next data. Returns the length of what remains, and whether the reply is gone.
    pub(crate) fn apply(&mut self, data: &mut [u8]) -> io::Result<(usize, bool)> {
        let mut at = 0;
        loop {
            match self.scanner.next(&data[at..]) {
                Reply::Complete { end, frame } if frame.kind == b'>' => at += end,
                Reply::Complete { end, .. } if self.replies_before > 0 => {
                    (self.replies_before, at) = (self.replies_before - 1, at + end);
                }
                Reply::Complete { end, .. } => {
                    data.copy_within(at + end.., at);
                    return Ok((data.len() - end, true));
                }
                Reply::Partial { .. } => {
                    let is_push = self.scanner.prefix(&[]).starts_with(b">");
                    let keeps_all = is_push || self.replies_before > 0;
                    return Ok((if keeps_all { data.len() } else { at }, false));
                }
                Reply::Invalid => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }
}
