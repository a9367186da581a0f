//! What restoring a file and importing from another server have in common: a replica that receives the new data, a copy
//! of the present data, and the election that makes the new data those of the hive.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{Ask, Verdict};
use hive_http::{Asked, Refusal, Reply};
use hive_redis::Loader;
use hive_status::journal::{Journal, Transition};
use hive_status::requester::Requester;
use hive_status::{RedisRole, RedisStatus, Status, now};
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long it may take until the Redis with the new data is the master. An election takes a second at most.
const TAKE_OVER: Duration = Duration::from_secs(30);
/// How long a copy may take to be in sync: after a failover it needs a moment.
pub(super) const SYNC_WAIT: Duration = Duration::from_secs(5);
/// The election refuses new data at once, or not at all.
const REFUSAL_WAIT: Duration = Duration::from_millis(200);
/// How often the state is checked.
const LOOK: Duration = Duration::from_millis(50);
/// After this time the status shows what clients have just written into an empty hive.
const NEWS: Duration = Duration::from_secs(1);
/// Why data is not replaced without a copy.
const LOST: &str = "the present data would be lost: set --backup-dir or --rescue-dir on all nodes, or give --discard";

/// A change of the data, for the journal.
pub struct Change {
    /// `restored` or `imported`.
    pub kind: &'static str,
    /// Who did what, as the beginning of a sentence.
    pub what: String,
    /// Nobody, if the hive does it by itself.
    pub by: Requester,
}

/// What is needed to replace the data of the hive.
#[derive(Clone)]
pub struct Replacing {
    pub loader: Loader,
    pub status: watch::Receiver<Arc<Status>>,
    pub asks: mpsc::Sender<Asked>,
    pub journal: Journal,
}

impl Replacing {
    /// Finds the node whose Redis can receive the data; `None`: this one.
    pub async fn place(&self) -> Result<Option<IpAddr>, Refusal> {
        let began = Instant::now();
        loop {
            let place = self.find_replica();
            if !is_out_of_sync(&place) || began.elapsed() >= SYNC_WAIT {
                return place;
            }
            sleep(LOOK).await;
        }
    }

    fn find_replica(&self) -> Result<Option<IpAddr>, Refusal> {
        let status = self.status.borrow();
        let replica = |redis: &RedisStatus| {
            redis.up && redis.current && redis.role == Some(RedisRole::Replica)
        };
        if !replica(&status.redis) {
            let mut peers = status.peers.iter().filter(|peer| peer.reachable);
            let other = peers.find(|peer| peer.redis.as_ref().is_some_and(replica));
            return match other {
                Some(peer) => Ok(Some(peer.addr.ip())),
                None => Err((
                    Verdict::Unfit,
                    "no replica is in sync, and a replica has to receive the data: start a second node, \
                     or wait until its copy is in sync"
                        .to_owned(),
                )),
            };
        }
        Ok(None)
    }

    /// Whether the present data may be replaced: it is saved first, there is none, or it may be discarded.
    pub fn may_replace(&self, discard: bool) -> Result<(), Refusal> {
        let lost = self.status.borrow().redis.keys > 0 && !discard && !self.loader.saves();
        if lost { Err((Verdict::Conflict, LOST.to_owned())) } else { Ok(()) }
    }

    /// Saves the present data, and returns the path of the file. Without a directory there must be none.
    pub async fn save(&self, discard: bool) -> Result<Option<String>, Refusal> {
        if discard {
            return Ok(None);
        }
        if self.loader.saves() {
            let saved = self.loader.save().await;
            let why = |why| {
                let cure = "with --discard it is not saved, and lost";
                (Verdict::Failed, format!("the present data cannot be saved: {why}; {cure}"))
            };
            return saved.map(Some).map_err(why);
        }
        sleep(NEWS).await;
        self.may_replace(discard).map(|()| None)
    }

    /// Whether the election accepts this trial. A copy that is out of sync gets some time.
    pub async fn admits(&self, trial: Ask, within: Duration) -> Result<(), Refusal> {
        let began = Instant::now();
        loop {
            let reply = outcome(self.ask(trial).await?.await).map(drop);
            if !is_out_of_sync(&reply) || began.elapsed() >= within {
                return reply;
            }
            sleep(LOOK).await;
        }
    }

    /// Lets the local Redis receive new data. The result comes through the returned channel.
    pub async fn begin(&self, ask: Ask) -> Result<oneshot::Receiver<Reply>, Refusal> {
        let began = Instant::now();
        loop {
            let mut loaded = self.ask(ask).await?;
            let Ok(reply) = timeout(REFUSAL_WAIT, &mut loaded).await else { return Ok(loaded) };
            let refused = outcome(reply);
            if !is_out_of_sync(&refused) || began.elapsed() >= SYNC_WAIT {
                refused?;
            }
            sleep(LOOK).await;
        }
    }

    /// Asks the election.
    pub async fn ask(&self, ask: Ask) -> Result<oneshot::Receiver<Reply>, Refusal> {
        let (reply, answer) = oneshot::channel();
        let sent = self.asks.send(Asked { ask, requester: Requester::default(), reply }).await;
        sent.map_err(|_| (Verdict::Failed, "this node is stopping".to_owned()))?;
        Ok(answer)
    }

    /// Writes a request that changes no data yet into the journal. `request`: what was requested, in one word.
    pub fn record(&self, request: &str, reason: String, by: Requester) {
        let status = self.status.borrow().clone();
        // A standby site imports by itself, again and again.
        if status.standby.is_some() {
            return;
        }
        self.journal.push(Transition {
            at: now(),
            epoch: status.epoch,
            from: status.master,
            to: status.master,
            kind: "requested".to_owned(),
            reason,
            request: request.to_owned(),
            requester: Some(by),
            ..Transition::default()
        });
    }

    /// Waits until the Redis with the new data is the master, and writes the change into the journal.
    pub async fn taken_over(
        &self,
        before: &Status,
        change: Change,
        saved: Option<&str>,
    ) -> Result<String, Refusal> {
        let began = Instant::now();
        let status = loop {
            let status = self.status.borrow().clone();
            if status.master.is_some() && status.master == status.redis.addr {
                break status;
            }
            if began.elapsed() >= TAKE_OVER {
                let seconds = TAKE_OVER.as_secs();
                let why = format!(
                    "the Redis with the new data did not become the master within {seconds} s: see `redis-hive status`"
                );
                return Err((Verdict::Failed, why));
            }
            sleep(LOOK).await;
        };
        let node = status.node;
        let kept = match saved {
            Some(saved) => format!("the data from before is in {saved} of {node}"),
            None if master_keys(before) == 0 => "the hive was empty before".to_owned(),
            None => "the data from before was not saved".to_owned(),
        };
        let Change { kind, what, by } = change;
        let text = format!("{what}: {} keys; {kept}", status.redis.keys);
        self.journal.push(Transition {
            at: now(),
            epoch: status.epoch,
            from: before.master,
            to: status.master,
            leader: status.leader,
            kind: kind.to_owned(),
            reason: text.clone(),
            requester: (by != Requester::default()).then_some(by),
            ..Transition::default()
        });
        Ok(text)
    }
}

fn is_out_of_sync<T>(result: &Result<T, Refusal>) -> bool {
    matches!(result, Err((Verdict::Unfit, _)))
}

/// What the election replied. It replies nothing if it has ended.
pub(super) fn outcome(reply: Result<Reply, RecvError>) -> Reply {
    reply.unwrap_or_else(|_| Err((Verdict::Failed, "this node is stopping".to_owned())))
}

/// The number of keys that the hive has.
pub(super) fn master_keys(status: &Status) -> u64 {
    status.master_server().map_or(0, |master| master.keys)
}
