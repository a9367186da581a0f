//! Single questions to other Redis servers: connect, log in, `INFO`, disconnect.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{Input, Kept, RedisAddr, RedisRole, RedisView, RunId};
use hive_net::lock;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::contact::{contact, view_at};
use crate::client::Dialer;
use crate::settings::kept;

/// Maximum number of simultaneous probes. Further ones wait, within their own time limit.
const AT_ONCE: usize = 64;
/// Maximum number of addresses with a running probe. Further questions count as unanswered.
const ADDRESSES: usize = 1024;

pub(crate) struct Probes {
    deadline: Duration,
    inputs: mpsc::Sender<Input>,
    end: CancellationToken,
    slots: Arc<Semaphore>,
    asking: Arc<Mutex<BTreeSet<RedisAddr>>>,
}

impl Probes {
    pub fn new(deadline: Duration, inputs: mpsc::Sender<Input>, end: CancellationToken) -> Probes {
        let slots = Arc::new(Semaphore::new(AT_ONCE));
        Probes { deadline, inputs, end, slots, asking: Arc::default() }
    }

    /// Probes this address. If a probe is already running, its answer serves both.
    pub fn begin(&self, dialer: Dialer, addr: RedisAddr) {
        let full = {
            let mut asking = lock(&self.asking);
            let full = asking.len() >= ADDRESSES;
            if !full && !asking.insert(addr) {
                return;
            }
            full
        };
        let (slots, asking) = (self.slots.clone(), self.asking.clone());
        let (inputs, deadline) = (self.inputs.clone(), self.deadline);
        let probe = async move {
            let (view, kept) = if full {
                (RedisView::Silent, None)
            } else {
                let asked = timeout(deadline, async {
                    let _slot = slots.acquire().await;
                    look_closer(dialer, deadline / 4).await
                });
                let found = asked.await.unwrap_or((RedisView::Silent, None));
                lock(&asking).remove(&addr);
                found
            };
            if let Some((run_id, kept)) = kept {
                let _ = inputs.send(Input::Kept { run_id, kept: Some(kept), own: false }).await;
            }
            // Without a receiver the node is stopping.
            let _ = inputs.send(Input::Probed { addr, view }).await;
        };
        tokio::spawn(self.end.clone().run_until_cancelled_owned(probe));
    }
}

/// What is at this address; of a master also its stored text, which shows the rank of its copy when its own node
/// does not.
async fn look_closer(dialer: Dialer, most: Duration) -> (RedisView, Option<(RunId, Kept)>) {
    let contact = contact(dialer).await;
    let (view, _, _) = view_at(&contact);
    let (Ok((link, _)), RedisView::Up(passport)) = (contact, view) else { return (view, None) };
    if passport.role != RedisRole::Master {
        return (view, None);
    }
    let kept = timeout(most, kept::read(&link, passport.run_id)).await;
    let kept = kept.ok().flatten().flatten();
    (view, kept.map(|kept| (passport.run_id, kept)))
}
