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
//!
//! Nothing here does I/O or reads a clock, so the simulator runs this code too.

use std::collections::VecDeque;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use hive_election_api::{Marker, RunId, Time};
use hive_resp::{Replies, Reply};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::route::RouteTable;

/// If a marker is not confirmed within this time, another marker is sent. A replica may have missed
/// the first one, or may have begun to follow the current leader only afterwards.
const MARKER_TIMEOUT: Duration = Duration::from_millis(10);
/// While markers stay unconfirmed, the timeout doubles up to this limit, because more markers would
/// only slow down a busy machine.
const MAX_MARKER_TIMEOUT: Duration = Duration::from_millis(80);
/// The fastest confirmation divided by this is how many markers may be under way. Every marker
/// costs all nodes CPU time, so several markers only help on a slow network.
const MARKER_SPACING: Duration = Duration::from_micros(250);
/// With this many markers under way, a reply waits little longer than its own marker takes.
const MAX_MARKERS_UNDER_WAY: u128 = 4;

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
    /// The wait of replies that have arrived by `now`. `trailing` is the marker that was sent directly
    /// behind their requests.
    pub fn begin_wait(&self, trailing: Option<u64>, now: Time) -> MarkerWait {
        let newest = self.allocated.load(Ordering::SeqCst);
        let marker = trailing.filter(|marker| *marker == newest).unwrap_or(newest + 1);
        MarkerWait { marker, since: now }
    }

    /// Whether enough replicas have all writes that came before this marker.
    pub fn is_confirmed(&self, marker: u64) -> bool {
        marker <= self.confirmed.load(Ordering::SeqCst)
    }

    /// Notes that a reply waits for this marker, and wakes the publisher unless it is under way.
    pub fn request(&self, marker: u64) {
        if self.requested.fetch_max(marker, Ordering::SeqCst) < marker && self.needs_marker() {
            self.wake_publisher.notify_one();
        }
    }

    pub fn confirm(&self, marker: u64) {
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

/// The markers that are under way, and when the publisher sends the next one.
#[derive(Debug, Default)]
pub struct MarkerSchedule {
    /// Oldest first. After a timeout only the oldest and the later ones are listed.
    unconfirmed: VecDeque<SentMarker>,
    /// How often the timeout has passed since the last confirmation.
    timeouts: u32,
    /// When the publisher looks for a timeout next. One timer serves many markers, because starting a
    /// timer costs system calls.
    check_at: Option<Instant>,
    latency: Option<Duration>,
    /// The shortest latency with this master.
    fastest: Option<Duration>,
    /// Confirmations wait for disks, so their latency says nothing about the network. Each further
    /// marker would split the writes into another group, which every node has to sync.
    pub awaits_records: bool,
}

#[derive(Debug)]
struct SentMarker {
    number: u64,
    sent_at: Instant,
    /// The proxy has sent the marker behind a client's write. Redis may refuse both, so such a
    /// marker must not delay the markers of other clients.
    is_trailing: bool,
}

impl MarkerSchedule {
    /// The number of the marker that the publisher has to send now, if any. `is_new_target` says that
    /// it has a new connection or a new epoch.
    pub fn next_marker(
        &mut self,
        tracker: &MarkerTracker,
        is_new_target: bool,
        now: Instant,
    ) -> Option<u64> {
        if is_new_target {
            (self.fastest, self.timeouts, self.check_at) = (None, 0, None);
        }
        if self.is_marker_due(tracker.needs_marker(), now)
            || (is_new_target && tracker.has_request())
        {
            return Some(self.take_number(tracker, false, now));
        }
        // Even without writes, a marker proves to each replica that its copy is in sync in this
        // epoch, sooner than the offsets in heartbeats would. It has no number, so that the
        // nodes do not take it for a write.
        is_new_target.then_some(Marker::WITHOUT_WRITES)
    }

    /// Takes the number for a marker that the caller sends next.
    pub fn take_number(&mut self, tracker: &MarkerTracker, is_trailing: bool, now: Instant) -> u64 {
        let number = tracker.allocate_marker();
        self.record_sent(number, is_trailing, now);
        number
    }

    /// When [`MarkerSchedule::next_marker`] has to be called again at the latest.
    pub fn check_at(&self) -> Option<Instant> {
        self.check_at
    }

    /// How long the newest marker took to be confirmed.
    pub fn latency(&self) -> Option<Duration> {
        self.latency
    }

    /// When the oldest marker that is not confirmed was sent.
    pub fn unconfirmed_since(&self) -> Option<Instant> {
        self.unconfirmed.front().map(|marker| marker.sent_at)
    }

    fn record_sent(&mut self, number: u64, is_trailing: bool, now: Instant) {
        self.unconfirmed.push_back(SentMarker { number, sent_at: now, is_trailing });
        self.check_at = self.check_at.or(Some(now + self.timeout()));
    }

    /// Notes that this marker and all earlier ones are confirmed, so that the next may be sent.
    pub fn record_confirmation(&mut self, number: u64, now: Instant) {
        let count = self.unconfirmed.partition_point(|marker| marker.number <= number);
        let Some(newest) = self.unconfirmed.drain(..count).next_back() else { return };
        let latency = now - newest.sent_at;
        (self.latency, self.timeouts) = (Some(latency), 0);
        self.fastest = Some(self.fastest.map_or(latency, |fastest| fastest.min(latency)));
    }

    /// Whether the publisher sends a marker now. `is_needed` is set if a reply waits for a new one.
    fn is_marker_due(&mut self, is_needed: bool, now: Instant) -> bool {
        self.check_at.take_if(|at| *at <= now);
        let Some(newest) = self.unconfirmed.back() else { return is_needed };
        let timeout_at = newest.sent_at + self.timeout();
        if timeout_at <= now {
            self.timeouts = self.timeouts.saturating_add(1);
            self.unconfirmed.truncate(1);
            return true;
        }
        self.check_at.get_or_insert(timeout_at);
        let under_way = self.unconfirmed.iter().filter(|marker| !marker.is_trailing).count();
        let limit = self.fastest.unwrap_or_default().as_micros() / MARKER_SPACING.as_micros();
        let most = if self.awaits_records { 1 } else { MAX_MARKERS_UNDER_WAY };
        is_needed && (under_way as u128) < limit.clamp(1, most)
    }

    fn timeout(&self) -> Duration {
        let first = MARKER_TIMEOUT.max(self.fastest.unwrap_or_default() * 2);
        first.saturating_mul(2_u32.saturating_pow(self.timeouts)).min(MAX_MARKER_TIMEOUT)
    }
}

/// The wait of some replies for a marker.
#[derive(Clone, Copy, Debug)]
pub struct MarkerWait {
    pub marker: u64,
    pub since: Time,
}

impl MarkerWait {
    /// Whether replies of the master of `generation` go to their client. `false` if the present master
    /// lacks their data, or if they have waited too long.
    ///
    /// `is_confirmed` must have been read before this call reads the routes. Otherwise the replicas of a
    /// still later master, which lacks the data, could have confirmed the marker in between.
    pub fn poll_release(
        &self,
        is_confirmed: bool,
        routes: &RouteTable,
        generation: u64,
        is_late: bool,
    ) -> Poll<bool> {
        let has_data = match routes.generation() == generation {
            true => Some(true),
            false => routes.has_data_before(generation, self.since),
        };
        match has_data {
            Some(true) if is_confirmed => Poll::Ready(true),
            Some(true) | None if !is_late => Poll::Pending,
            _ => Poll::Ready(false),
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A log whose only confirmation took `latency`, and the time of that confirmation.
    fn log_with_latency(latency: Duration) -> (MarkerSchedule, Instant) {
        let (mut log, start) = (MarkerSchedule::default(), Instant::now());
        log.record_sent(1, false, start);
        log.record_confirmation(1, start + latency);
        (log, start + latency)
    }

    #[test]
    fn several_markers_are_only_under_way_on_a_slow_network() {
        for (micros, expected) in [(100, 1), (400, 1), (600, 2), (1_200, 4), (30_000, 4)] {
            let (mut log, now) = log_with_latency(Duration::from_micros(micros));
            log.record_sent(2, true, now);
            assert!(!log.is_marker_due(false, now), "no reply needs a marker");
            let mut sent = 0;
            while log.is_marker_due(true, now) {
                sent += 1;
                log.record_sent(2 + sent, false, now);
            }
            assert_eq!(sent, expected, "{micros} us");
            log.record_confirmation(3, now + Duration::from_micros(micros));
            assert!(log.is_marker_due(true, now), "a confirmation makes room");
        }
    }

    #[test]
    fn only_one_marker_is_under_way_while_confirmations_wait_for_disks() {
        let (mut log, now) = log_with_latency(Duration::from_millis(5));
        log.awaits_records = true;
        assert!(log.is_marker_due(true, now));
        log.record_sent(2, false, now);
        assert!(!log.is_marker_due(true, now));
    }

    #[test]
    fn an_unconfirmed_marker_is_replaced_at_growing_intervals() {
        let (mut log, start) = log_with_latency(Duration::from_micros(100));
        log.record_sent(2, true, start);
        let mut sent_at = Vec::new();
        while sent_at.len() < 5 {
            let now = log.check_at.expect("a timer runs while a marker is unconfirmed");
            if log.is_marker_due(false, now) {
                sent_at.push((now - start).as_millis());
                log.record_sent(2 + sent_at.len() as u64, false, now);
            }
        }
        assert_eq!(sent_at, [10, 30, 70, 150, 230]);
        assert_eq!(Vec::from_iter(log.unconfirmed.iter().map(|it| it.number)), [2, 7]);
        let later = start + Duration::from_secs(1);
        log.record_confirmation(7, later);
        assert!(!log.is_marker_due(false, later) && log.check_at.is_none());
    }

    #[test]
    fn a_reply_waits_for_a_marker_that_the_master_executes_after_its_request() {
        let tracker = MarkerTracker::default();
        assert_eq!([tracker.allocate_marker(), tracker.allocate_marker()], [1, 2]);
        let awaited = |trailing| tracker.begin_wait(trailing, Time(0)).marker;
        assert_eq!([None, Some(1), Some(2)].map(awaited), [3, 3, 2]);
        tracker.confirm(2);
        assert!(tracker.is_confirmed(2) && !tracker.is_confirmed(3));
    }

    #[test]
    fn a_reply_is_only_released_if_it_is_confirmed_and_every_later_master_has_its_write() {
        use Poll::{Pending, Ready};
        use hive_election_api::{Epoch, HexId, MovePolicy, RedisAddr, Route};
        let forward = |run| Route::Forward {
            epoch: Epoch(1),
            master: RedisAddr::DETACHED,
            run_id: HexId([run; 20]),
        };
        let failover = |at| MovePolicy::Failover { replied_before: Time(at) };
        let (kept, lost) = ([Ready(true), Pending, Ready(false)], [Ready(false); 3]);
        for (changes, expected) in [
            (vec![], kept),
            (vec![(forward(2), failover(6))], kept),
            (vec![(forward(2), failover(5)), (forward(3), MovePolicy::Lossless)], lost),
            (vec![(Route::Hold, MovePolicy::Lossless)], [Pending, Pending, Ready(false)]),
            (vec![(Route::Hold, MovePolicy::None)], lost),
            // The table has forgotten the first of so many changes.
            ((2..=255).map(|run| (forward(run), MovePolicy::Lossless)).collect(), lost),
        ] {
            let routes = RouteTable::new(1, true, std::sync::Arc::new(|_| {}));
            routes.set(0, forward(1), MovePolicy::None);
            let (wait, generation) =
                (MarkerWait { marker: 1, since: Time(5) }, routes.generation());
            changes.iter().for_each(|(route, policy)| routes.set(0, route.clone(), *policy));
            let poll = |confirmed, late| wait.poll_release(confirmed, &routes, generation, late);
            assert_eq!(
                [poll(true, false), poll(false, false), poll(false, true)],
                expected,
                "{changes:?}"
            );
        }
    }
}
