//! With `--sync-replicas`, the proxy holds the reply to a write until enough replicas have that
//! write. This task finds out when: it publishes a numbered marker on the master, which replicates
//! it behind all earlier writes. A marker covers all replies that arrived since the previous one
//! (ELECTION 8.3). While no marker is under way, the proxy sends the next one itself, directly
//! behind a write. This task then only replaces that marker if it stays unconfirmed.
//!
//! The confirmation does not return here directly. Each node reads the marker from its own Redis,
//! the election counts these copies, and the event loop passes `Action::MarkerConfirmed` to the
//! proxy and to the [`MarkerService`].

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{Epoch, Incarnation, Marker, Master, NodeId, RunId};
use hive_net::lock;
use hive_proxy::{MarkerAppender, MarkerSchedule, MarkerTracker};
use hive_redis::{MarkerConnection, MarkerEncoder, MarkerPublisher};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// Pause between two attempts to connect to the master.
const MASTER_REDIAL_DELAY: Duration = Duration::from_millis(50);

type MarkerTarget = Option<(Epoch, Master)>;

/// What the task shares with the threads of the proxy.
#[derive(Default)]
struct MarkerLog {
    /// The next marker except for its number. `None` while the task has no connection.
    template: Option<(Marker, MarkerEncoder)>,
    schedule: MarkerSchedule,
}

/// The function with which the proxy appends a marker to the requests of a client.
fn marker_appender(log: Arc<Mutex<MarkerLog>>) -> MarkerAppender {
    Box::new(move |tracker, run_id, user, requests| {
        let MarkerLog { template, schedule } = &mut *lock(&log);
        let (template, encoder) = template.as_ref()?;
        if template.run_id != run_id || !encoder.permits(user) {
            return None;
        }
        if schedule.check_at().is_none() {
            tracker.wake_publisher.notify_one();
        }
        let number = schedule.take_number(tracker, true, Instant::now());
        requests.extend_from_slice(&encoder.encode(&Marker { number, ..*template }));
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
        lock(&self.log).schedule.awaits_records = awaits_records;
    }

    /// Notes that this marker and all earlier ones are confirmed, so that the next may be sent.
    pub fn record_confirmation(&self, number: u64) {
        lock(&self.log).schedule.record_confirmation(number, Instant::now());
        if self.tracker.needs_marker() {
            self.tracker.wake_publisher.notify_one();
        }
    }

    /// How long the newest marker took to be confirmed; `None` before the first confirmation.
    pub fn confirm_latency(&self) -> Option<Duration> {
        lock(&self.log).schedule.latency()
    }

    /// How long replies have been waiting without any confirmation; `None` if no reply waits.
    pub fn unconfirmed_for(&self) -> Option<Duration> {
        let sent_at = lock(&self.log).schedule.unconfirmed_since()?;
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
        let mut log = lock(&self.log);
        if is_new_target {
            log.template = Some((marker, connection.encoder.clone()));
        }
        if let Some(number) = log.schedule.next_marker(&self.tracker, is_new_target, Instant::now())
        {
            connection.publish(&Marker { number, ..marker });
        }
        log.schedule.check_at()
    }
}
