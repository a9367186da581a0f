//! Sends markers for the replies that wait in the proxy (ELECTION 8.3): one after the other, each for all replies
//! that came since the one before.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hive_election::{Epoch, Incarnation, Marker, Master, NodeId, RunId};
use hive_proxy::Copies;
use hive_redis::{Channel, Publisher};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::node::timing::{MARKER_AGAIN, MARKER_AGAIN_MAX, MASTER_REDIALLED};

type Awaited = Option<(Epoch, Master)>;

/// The task that sends markers, and what it measures.
pub(super) struct Markers {
    master: watch::Sender<Awaited>,
    took: Arc<AtomicU64>,
}

impl Markers {
    /// Sends nothing until it knows a master.
    pub fn start(
        me: NodeId,
        incarnation: Incarnation,
        copies: Arc<Copies>,
        publisher: Publisher,
    ) -> Markers {
        let (master, told) = watch::channel(None);
        let took = Arc::<AtomicU64>::default();
        let sender =
            Sender { me, incarnation, copies, publisher, master: told, took: took.clone() };
        tokio::spawn(sender.run());
        Markers { master, took }
    }

    /// Markers go to this master from now on, and name this epoch.
    pub fn send_to(&self, master: Awaited) {
        self.master.send_replace(master);
    }

    /// How long the newest marker took to be confirmed; `None` before the first.
    pub fn took(&self) -> Option<Duration> {
        let micros = self.took.load(Ordering::Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros))
    }
}

struct Sender {
    me: NodeId,
    incarnation: Incarnation,
    copies: Arc<Copies>,
    publisher: Publisher,
    master: watch::Receiver<Awaited>,
    took: Arc<AtomicU64>,
}

impl Sender {
    /// Runs until the node ends.
    async fn run(mut self) {
        loop {
            let master = self.master.borrow_and_update().map(|(_, master)| master);
            let Some(master) = master else {
                match self.master.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            let publisher = self.publisher.clone();
            let opened = tokio::select! {
                biased;
                changed = self.master.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                opened = publisher.open(&master) => opened,
            };
            let replaced = match opened {
                Some(channel) => self.serve(&channel, master.run_id).await,
                None => false,
            };
            if !replaced {
                sleep(MASTER_REDIALLED).await;
            }
        }
    }

    /// Sends markers to one run of a master, as long as it takes them; `true`: another one is the master now.
    async fn serve(&mut self, channel: &Channel, run_id: RunId) -> bool {
        // The first marker of an epoch lets the copies take part in it, also without any writes.
        let (mut due, mut patience) = (true, MARKER_AGAIN);
        loop {
            let awaited = *self.master.borrow_and_update();
            let Some((epoch, _)) = awaited.filter(|(_, master)| master.run_id == run_id) else {
                return true;
            };
            if due || self.copies.is_wanted() {
                let number = self.copies.close();
                let Sender { me: node, incarnation, .. } = *self;
                let sent = Instant::now();
                if !channel.send(&Marker { node, incarnation, epoch, run_id, number }).await {
                    return false;
                }
                let confirmed = self.confirmed(number, sent, patience).await;
                patience =
                    if confirmed { MARKER_AGAIN } else { MARKER_AGAIN_MAX.min(patience * 2) };
            }
            due = tokio::select! {
                biased;
                changed = self.master.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return true,
                },
                () = self.copies.wanted() => false,
                () = sleep(MARKER_AGAIN), if self.copies.is_wanted() => false,
            };
        }
    }

    /// Waits until a marker is confirmed; `false`: it took longer than `patience`.
    async fn confirmed(&self, number: u64, sent: Instant, patience: Duration) -> bool {
        while !self.copies.are_there(number) {
            tokio::select! {
                biased;
                () = self.copies.rung() => {}
                () = sleep_until(sent + patience) => return false,
            }
        }
        let took = u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.took.store(took.max(1), Ordering::Relaxed);
        true
    }
}
