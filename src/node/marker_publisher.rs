//! With `--sync-replicas`, the proxy holds the reply to a write until enough replicas have that
//! write. This task finds out when: it publishes a numbered marker on the master, which replicates
//! it behind all earlier writes. A marker covers all replies that arrived since the previous one
//! (ELECTION 8.3). While no marker is under way, the proxy sends the next one itself, directly
//! behind a write. This task then only replaces that marker if it stays unconfirmed.
//!
//! The confirmation does not return here directly. Each node reads the marker from its own Redis,
//! the election counts these copies, and the event loop passes `Action::MarkerConfirmed` to the
//! proxy and to the [`MarkerService`].

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{Epoch, Incarnation, Marker, Master, NodeId, RunId};
use hive_net::lock;
use hive_proxy::{MarkerAppender, MarkerTracker};
use hive_redis::{MarkerConnection, MarkerEncoder, MarkerPublisher};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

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
/// Pause between two attempts to connect to the master.
const MASTER_REDIAL_DELAY: Duration = Duration::from_millis(50);

type MarkerTarget = Option<(Epoch, Master)>;

/// The markers that are under way, shared by the task and the threads of the proxy.
#[derive(Default)]
struct MarkerLog {
    /// The next marker except for its number. `None` while the task has no connection.
    template: Option<(Marker, MarkerEncoder)>,
    /// Oldest first. After a timeout only the oldest and the later ones are listed.
    unconfirmed: VecDeque<SentMarker>,
    /// How often the timeout has passed since the last confirmation.
    timeouts: u32,
    /// When the task looks for a timeout next. One timer serves many markers, because starting a
    /// timer costs system calls.
    check_at: Option<Instant>,
    latency: Option<Duration>,
    /// The shortest latency with this master.
    fastest: Option<Duration>,
    /// Confirmations wait for disks, so their latency says nothing about the network. Each further
    /// marker would split the writes into another group, which every node has to sync.
    awaits_records: bool,
}

struct SentMarker {
    number: u64,
    sent_at: Instant,
    /// The proxy has sent the marker behind a client's write. Redis may refuse both, so such a
    /// marker must not delay the markers of other clients.
    is_trailing: bool,
}

impl MarkerLog {
    fn record_sent(&mut self, number: u64, is_trailing: bool, now: Instant) {
        self.unconfirmed.push_back(SentMarker { number, sent_at: now, is_trailing });
        self.check_at = self.check_at.or(Some(now + self.timeout()));
    }

    fn record_confirmation(&mut self, number: u64, now: Instant) {
        let count = self.unconfirmed.partition_point(|marker| marker.number <= number);
        let Some(newest) = self.unconfirmed.drain(..count).next_back() else { return };
        let latency = now - newest.sent_at;
        (self.latency, self.timeouts) = (Some(latency), 0);
        self.fastest = Some(self.fastest.map_or(latency, |fastest| fastest.min(latency)));
    }

    /// Whether the task sends a marker now. `is_needed` is set if a reply waits for a new one.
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

/// The function with which the proxy appends a marker to the requests of a client.
fn marker_appender(log: Arc<Mutex<MarkerLog>>) -> MarkerAppender {
    Box::new(move |tracker, run_id, user, requests| {
        let mut log = lock(&log);
        let (template, encoder) = log.template.as_ref()?;
        if template.run_id != run_id || !encoder.permits(user) {
            return None;
        }
        let number = tracker.allocate_marker();
        requests.extend_from_slice(&encoder.encode(&Marker { number, ..*template }));
        if log.check_at.is_none() {
            tracker.wake_publisher.notify_one();
        }
        log.record_sent(number, true, Instant::now());
        Some(number)
    })
}

/// The event loop's handle to the task that publishes markers.
pub(super) struct MarkerService {
    target: watch::Sender<MarkerTarget>,
    tracker: Arc<MarkerTracker>,
    log: Arc<Mutex<MarkerLog>>,
}

impl MarkerService {
    /// Starts the task. It publishes nothing until [`MarkerService::set_target`] names a master.
    pub fn start(
        me: NodeId,
        incarnation: Incarnation,
        tracker: Arc<MarkerTracker>,
        publisher: MarkerPublisher,
    ) -> MarkerService {
        let (target, target_rx) = watch::channel(None);
        let log = Arc::<Mutex<MarkerLog>>::default();
        tracker.appender.get_or_init(|| marker_appender(log.clone()));
        let task = MarkerTask {
            me,
            incarnation,
            tracker: tracker.clone(),
            publisher,
            target: target_rx,
            log: log.clone(),
        };
        tokio::spawn(task.run());
        MarkerService { target, tracker, log }
    }

    /// Sets the master on which markers are published, and the epoch that they carry.
    pub fn set_target(&self, target: MarkerTarget) {
        self.target.send_replace(target);
    }

    pub fn set_awaits_records(&self, awaits_records: bool) {
        lock(&self.log).awaits_records = awaits_records;
    }

    /// Notes that this marker and all earlier ones are confirmed, so that the next may be sent.
    pub fn record_confirmation(&self, number: u64) {
        lock(&self.log).record_confirmation(number, Instant::now());
        if self.tracker.needs_marker() {
            self.tracker.wake_publisher.notify_one();
        }
    }

    /// How long the newest marker took to be confirmed; `None` before the first confirmation.
    pub fn confirm_latency(&self) -> Option<Duration> {
        lock(&self.log).latency
    }

    /// How long replies have been waiting without any confirmation; `None` if no reply waits.
    pub fn unconfirmed_for(&self) -> Option<Duration> {
        let sent_at = lock(&self.log).unconfirmed.front()?.sent_at;
        (self.target.borrow().is_some() && self.tracker.has_request()).then(|| sent_at.elapsed())
    }
}

struct MarkerTask {
    me: NodeId,
    incarnation: Incarnation,
    tracker: Arc<MarkerTracker>,
    publisher: MarkerPublisher,
    target: watch::Receiver<MarkerTarget>,
    log: Arc<Mutex<MarkerLog>>,
}

impl MarkerTask {
    /// Connects to each new master, until the [`MarkerService`] is dropped.
    async fn run(mut self) {
        loop {
            let master = self.target.borrow_and_update().map(|(_, master)| master);
            let Some(master) = master else {
                match self.target.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            let publisher = self.publisher.clone();
            let opened = tokio::select! {
                biased;
                changed = self.target.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                opened = publisher.connect(&master) => opened,
            };
            let replaced = match opened {
                Some(connection) => self.send_markers(connection, master.run_id).await,
                None => false,
            };
            lock(&self.log).template = None;
            if !replaced {
                sleep(MASTER_REDIAL_DELAY).await;
            }
        }
    }

    /// Publishes markers on the master with this run id. Returns `true` when that Redis is no
    /// longer the target, and `false` if the connection has failed.
    async fn send_markers(&mut self, mut connection: MarkerConnection, run_id: RunId) -> bool {
        let MarkerTask { me: node, incarnation, .. } = *self;
        let mut is_new_target = true;
        loop {
            let target = *self.target.borrow();
            let Some((epoch, _)) = target.filter(|(_, master)| master.run_id == run_id) else {
                return true;
            };
            let marker =
                Marker { node, incarnation, epoch, run_id, number: Marker::WITHOUT_WRITES };
            let check_at = self.publish_if_due(&mut connection, marker, is_new_target);
            is_new_target = tokio::select! {
                biased;
                changed = self.target.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return true,
                },
                () = connection.wait_for_failure() => return false,
                () = self.tracker.wake_publisher.notified() => false,
                () = sleep_until(check_at.unwrap_or_else(Instant::now)), if check_at.is_some() => false,
            };
        }
    }

    /// Publishes `marker` with the next number if one is due. Returns when to look again.
    fn publish_if_due(
        &self,
        connection: &mut MarkerConnection,
        marker: Marker,
        is_new_target: bool,
    ) -> Option<Instant> {
        let (mut log, now) = (lock(&self.log), Instant::now());
        if is_new_target {
            log.template = Some((marker, connection.encoder.clone()));
            (log.fastest, log.timeouts, log.check_at) = (None, 0, None);
        }
        let is_due = log.is_marker_due(self.tracker.needs_marker(), now);
        if is_due || (is_new_target && self.tracker.has_request()) {
            let number = self.tracker.allocate_marker();
            log.record_sent(number, false, now);
            connection.publish(&Marker { number, ..marker });
        } else if is_new_target {
            // Even without writes, a marker proves to each replica that its copy is in sync in this
            // epoch, sooner than the offsets in heartbeats would. It has no number, so that the
            // nodes do not take it for a write.
            connection.publish(&marker);
        }
        log.check_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log whose only confirmation took `latency`, and the time of that confirmation.
    fn log_with_latency(latency: Duration) -> (MarkerLog, Instant) {
        let (mut log, start) = (MarkerLog::default(), Instant::now());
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
}
