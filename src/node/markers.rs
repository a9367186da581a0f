//! Sends markers for the replies that wait in the proxy (ELECTION 8.3): one after the other, each for all replies
//! that came since the one before.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hive_election::{Epoch, Incarnation, Marker, Master, NodeId, RunId};
use hive_proxy::MarkerTracker;
use hive_redis::{MarkerConnection, MarkerPublisher};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// If a marker is not confirmed within this time, another one is sent: a copy may have missed it, or may only now
/// take part in the epoch.
const MARKER_TIMEOUT: Duration = Duration::from_millis(10);
/// This time doubles up to here while markers are not confirmed: more of them would only slow down a busy machine.
const MAX_MARKER_TIMEOUT: Duration = Duration::from_millis(80);
/// Pause between two attempts to connect to the master.
const MASTER_REDIAL_DELAY: Duration = Duration::from_millis(50);

type MarkerTarget = Option<(Epoch, Master)>;

/// The task that sends markers, and what it measures.
pub(super) struct MarkerService {
    target: watch::Sender<MarkerTarget>,
    latency_micros: Arc<AtomicU64>,
}

impl MarkerService {
    /// Sends nothing until it knows a master.
    pub fn start(
        me: NodeId,
        incarnation: Incarnation,
        tracker: Arc<MarkerTracker>,
        publisher: MarkerPublisher,
    ) -> MarkerService {
        let (target, target_rx) = watch::channel(None);
        let latency_micros = Arc::<AtomicU64>::default();
        let task = MarkerTask {
            me,
            incarnation,
            tracker,
            publisher,
            target: target_rx,
            latency_micros: latency_micros.clone(),
        };
        tokio::spawn(task.run());
        MarkerService { target, latency_micros }
    }

    /// Markers go to this master from now on, and name this epoch.
    pub fn set_target(&self, target: MarkerTarget) {
        self.target.send_replace(target);
    }

    /// How long the newest marker took to be confirmed; `None` before the first.
    pub fn confirm_latency(&self) -> Option<Duration> {
        let micros = self.latency_micros.load(Ordering::Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros))
    }
}

struct MarkerTask {
    me: NodeId,
    incarnation: Incarnation,
    tracker: Arc<MarkerTracker>,
    publisher: MarkerPublisher,
    target: watch::Receiver<MarkerTarget>,
    latency_micros: Arc<AtomicU64>,
}

impl MarkerTask {
    /// Runs until the node ends.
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

    /// Sends markers to one run of a master, as long as it takes them; `true`: another one is the master now.
    async fn send_markers(&mut self, connection: &MarkerConnection, run_id: RunId) -> bool {
        // The first marker of an epoch lets the copies take part in it, also without any writes.
        let (mut due, mut timeout) = (true, MARKER_TIMEOUT);
        loop {
            let target = *self.target.borrow_and_update();
            let Some((epoch, _)) = target.filter(|(_, master)| master.run_id == run_id) else {
                return true;
            };
            if due || self.tracker.has_request() {
                let number = self.tracker.allocate_marker();
                let MarkerTask { me: node, incarnation, .. } = *self;
                let sent_at = Instant::now();
                if !connection.publish(&Marker { node, incarnation, epoch, run_id, number }).await {
                    return false;
                }
                let confirmed = self.wait_for_confirmation(number, sent_at, timeout).await;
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

    /// Waits until a marker is confirmed; `false`: it took longer than `patience`.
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
                () = sleep_until(sent_at + timeout) => return false,
            }
        }
        let micros = u64::try_from(sent_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.latency_micros.store(micros.max(1), Ordering::Relaxed);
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
