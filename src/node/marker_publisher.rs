//! With `--sync-replicas`, the proxy holds the reply to a write until enough replicas have that
//! write. This task finds out when: it publishes a numbered marker on the master, which replicates
//! it behind all earlier writes. One marker is in flight at a time, and covers all replies that
//! arrived since the previous marker (ELECTION 8.3).
//!
//! The confirmation does not return here directly. Each node reads the marker from its own Redis,
//! the election counts these copies, and the event loop passes `Action::MarkerConfirmed` to the
//! proxy's [`MarkerTracker`], which this task shares.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{Epoch, Incarnation, Marker, Master, NodeId, RunId};
use hive_net::lock;
use hive_proxy::MarkerTracker;
use hive_redis::{MarkerConnection, MarkerPublisher};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// If a marker is not confirmed within this time, another marker is sent. A replica may have missed
/// the first one, or may have begun to follow the current leader only afterwards.
const MARKER_TIMEOUT: Duration = Duration::from_millis(10);
/// While markers stay unconfirmed, the timeout doubles up to this limit, because more markers would
/// only slow down a busy machine.
const MAX_MARKER_TIMEOUT: Duration = Duration::from_millis(80);
/// Pause between two attempts to connect to the master.
const MASTER_REDIAL_DELAY: Duration = Duration::from_millis(50);

type MarkerTarget = Option<(Epoch, Master)>;

/// What the task has measured, for the status.
#[derive(Default)]
struct MarkerTimes {
    latency: Option<Duration>,
    /// The first marker of the newest series that was not confirmed in time, and when it was sent.
    overdue: Option<(u64, Instant)>,
}

/// The event loop's handle to the task that publishes markers.
pub(super) struct MarkerService {
    target: watch::Sender<MarkerTarget>,
    tracker: Arc<MarkerTracker>,
    times: Arc<Mutex<MarkerTimes>>,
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
        let times = Arc::<Mutex<MarkerTimes>>::default();
        let task = MarkerTask {
            me,
            incarnation,
            tracker: tracker.clone(),
            publisher,
            target: target_rx,
            times: times.clone(),
        };
        tokio::spawn(task.run());
        MarkerService { target, tracker, times }
    }

    /// Sets the master on which markers are published, and the epoch that they carry.
    pub fn set_target(&self, target: MarkerTarget) {
        self.target.send_replace(target);
    }

    /// How long the newest marker took to be confirmed; `None` before the first confirmation.
    pub fn confirm_latency(&self) -> Option<Duration> {
        lock(&self.times).latency
    }

    /// How long replies have been waiting without any confirmation; `None` if none is overdue.
    pub fn unconfirmed_for(&self) -> Option<Duration> {
        let (number, sent_at) = lock(&self.times).overdue?;
        let is_awaited = self.target.borrow().is_some() && !self.tracker.is_confirmed(number);
        is_awaited.then(|| sent_at.elapsed())
    }
}

struct MarkerTask {
    me: NodeId,
    incarnation: Incarnation,
    tracker: Arc<MarkerTracker>,
    publisher: MarkerPublisher,
    target: watch::Receiver<MarkerTarget>,
    times: Arc<Mutex<MarkerTimes>>,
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
                Some(connection) => self.send_markers(&connection, master.run_id).await,
                None => false,
            };
            if !replaced {
                sleep(MASTER_REDIAL_DELAY).await;
            }
        }
    }

    /// Publishes markers on the master with this run id. Returns `true` when that Redis is no
    /// longer the target, and `false` if the connection has failed.
    async fn send_markers(&mut self, connection: &MarkerConnection, run_id: RunId) -> bool {
        // Publish a marker at once, even without writes. It proves to each replica that its copy is
        // in sync in this epoch, sooner than the offsets in heartbeats would. It has no number
        // then, so that the nodes do not take it for a write.
        let (mut due, mut timeout) = (true, MARKER_TIMEOUT);
        loop {
            let target = *self.target.borrow_and_update();
            let Some((epoch, _)) = target.filter(|(_, master)| master.run_id == run_id) else {
                return true;
            };
            if due || self.tracker.has_request() {
                let number = match self.tracker.has_request() {
                    true => self.tracker.allocate_marker(),
                    false => Marker::WITHOUT_WRITES,
                };
                let MarkerTask { me: node, incarnation, .. } = *self;
                let sent_at = Instant::now();
                if !connection.publish(&Marker { node, incarnation, epoch, run_id, number }).await {
                    return false;
                }
                let confirmed = number == Marker::WITHOUT_WRITES
                    || self.wait_for_confirmation(number, sent_at, timeout).await;
                timeout =
                    if confirmed { MARKER_TIMEOUT } else { MAX_MARKER_TIMEOUT.min(timeout * 2) };
            }
            due = tokio::select! {
                biased;
                changed = self.target.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return true,
                },
                () = self.tracker.wait_for_request() => false,
                () = sleep(MARKER_TIMEOUT), if self.tracker.has_request() => false,
            };
        }
    }

    /// Waits until a marker is confirmed, and records the latency. Returns `false` after `timeout`.
    async fn wait_for_confirmation(
        &self,
        number: u64,
        sent_at: Instant,
        timeout: Duration,
    ) -> bool {
        while !self.tracker.is_confirmed(number) {
            tokio::select! {
                biased;
                () = self.tracker.wait_for_confirmation() => {}
                () = sleep_until(sent_at + timeout) => {
                    let overdue = &mut lock(&self.times).overdue;
                    overdue.take_if(|(first, _)| self.tracker.is_confirmed(*first));
                    overdue.get_or_insert((number, sent_at));
                    return false;
                }
            }
        }
        lock(&self.times).latency = Some(sent_at.elapsed());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marker_timeout_can_grow() {
        assert!(MARKER_TIMEOUT < MAX_MARKER_TIMEOUT);
    }
}
