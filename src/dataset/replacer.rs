//! What restoring a file and importing from another server have in common: a replica that receives the new data, a copy
//! of the present data, and the election that makes the new data those of the hive.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{AdminRequest, AdminResult};
use hive_redis::{LocalRedisStatus, RedisSettings, Rescuer};
use hive_status::admin::{AdminCall, AdminError, AdminReply, Requester};
use hive_status::journal::{Journal, Transition};
use hive_status::{RedisStatus, ReportedRedisRole, Status, timestamp_now};
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long it may take until the Redis with the new data is the master. An election takes a second at most.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a copy may take to be in sync: after a failover it needs a moment.
pub const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The election refuses new data at once, or not at all.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);
/// How often the state is checked.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this time the status shows what clients have just written into an empty hive.
const STATUS_UPDATE_DELAY: Duration = Duration::from_secs(1);
/// Why data is not replaced without a copy.
const DATA_LOSS_MESSAGE: &str = "the present data would be lost: set --backup-dir or --rescue-dir \
                                 on all nodes, or give --discard";

/// What is needed to replace the data of the hive.
#[derive(Clone)]
pub struct DataReplacer {
    pub redis: RedisSettings,
    pub redis_status: watch::Receiver<LocalRedisStatus>,
    /// `None` without `--rescue-dir`.
    pub rescuer: Option<Rescuer>,
    pub status: watch::Receiver<Arc<Status>>,
    pub admin_calls: mpsc::Sender<AdminCall>,
    pub journal: Journal,
}

/// A change of the data, for the journal.
pub struct DataChange {
    /// `restored` or `imported`.
    pub kind: &'static str,
    /// Who did what, as the beginning of a sentence.
    pub description: String,
    /// Nobody, if the hive does it by itself.
    pub requester: Requester,
}

impl DataReplacer {
    /// Finds the node whose Redis can receive the data; `None`: this one.
    pub async fn wait_for_replica(&self) -> Result<Option<IpAddr>, AdminError> {
        let started_at = Instant::now();
        loop {
            let replica = self.find_replica();
            if !is_out_of_sync(&replica) || started_at.elapsed() >= IN_SYNC_TIMEOUT {
                return replica;
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    fn find_replica(&self) -> Result<Option<IpAddr>, AdminError> {
        let status = self.status.borrow();
        let is_usable_replica = |redis: &RedisStatus| {
            redis.up && redis.current && redis.role == Some(ReportedRedisRole::Replica)
        };
        if is_usable_replica(&status.redis) {
            return Ok(None);
        }
        let mut peers = status.peers.iter().filter(|peer| peer.reachable);
        match peers.find(|peer| peer.redis.as_ref().is_some_and(is_usable_replica)) {
            Some(peer) => Ok(Some(peer.addr.ip())),
            None => {
                let reason = "no replica is in sync, and a replica has to receive the data: \
                              start a second node, or wait until its copy is in sync";
                Err((AdminResult::Ineligible, reason.to_owned()))
            }
        }
    }

    /// Whether the present data may be replaced: it is saved first, there is none, or it may be discarded.
    pub fn check_may_replace(&self, discard: bool) -> Result<(), AdminError> {
        let would_lose_data =
            self.status.borrow().redis.keys > 0 && !discard && self.rescuer.is_none();
        if would_lose_data {
            Err((AdminResult::Conflict, DATA_LOSS_MESSAGE.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Saves the present data, and returns the path of the file. Without a directory there must be none.
    pub async fn save_existing_data(&self, discard: bool) -> Result<Option<String>, AdminError> {
        if discard {
            return Ok(None);
        }
        if let Some(rescuer) = &self.rescuer {
            let saved = rescuer.save().await;
            let to_refusal = |reason| {
                let advice = "with --discard it is not saved, and lost";
                (
                    AdminResult::Failed,
                    format!("the present data cannot be saved: {reason}; {advice}"),
                )
            };
            return saved.map(Some).map_err(to_refusal);
        }
        sleep(STATUS_UPDATE_DELAY).await;
        self.check_may_replace(discard).map(|()| None)
    }

    /// Whether the election accepts this trial. A copy that is out of sync gets some time.
    pub async fn dry_run(
        &self,
        request: AdminRequest,
        max_wait: Duration,
    ) -> Result<(), AdminError> {
        let started_at = Instant::now();
        loop {
            let reply = flatten_reply(self.submit(request).await?.await).map(drop);
            if !is_out_of_sync(&reply) || started_at.elapsed() >= max_wait {
                return reply;
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Lets the local Redis receive new data. The result comes through the returned channel.
    pub async fn start_loading(
        &self,
        request: AdminRequest,
    ) -> Result<oneshot::Receiver<AdminReply>, AdminError> {
        let started_at = Instant::now();
        loop {
            let mut response = self.submit(request).await?;
            let Ok(reply) = timeout(REFUSAL_TIMEOUT, &mut response).await else {
                return Ok(response);
            };
            let refused = flatten_reply(reply);
            if !is_out_of_sync(&refused) || started_at.elapsed() >= IN_SYNC_TIMEOUT {
                refused?;
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Asks the election.
    pub async fn submit(
        &self,
        request: AdminRequest,
    ) -> Result<oneshot::Receiver<AdminReply>, AdminError> {
        let (reply, response) = oneshot::channel();
        let sent = self
            .admin_calls
            .send(AdminCall { request, requester: Requester::default(), reply })
            .await;
        sent.map_err(|_| (AdminResult::Failed, "this node is stopping".to_owned()))?;
        Ok(response)
    }

    /// Writes a request that changes no data yet into the journal. `request`: what was requested, in one word.
    pub fn record_request(&self, request: &str, reason: String, requester: Requester) {
        let status = self.status.borrow().clone();
        // A standby site imports by itself, again and again.
        if status.standby.is_some() {
            return;
        }
        self.journal.push(Transition {
            at: timestamp_now(),
            epoch: status.epoch,
            from: status.master,
            to: status.master,
            kind: "requested".to_owned(),
            reason,
            request: request.to_owned(),
            requester: Some(requester),
            ..Transition::default()
        });
    }

    /// Waits until the Redis with the new data is the master, and writes the change into the journal.
    pub async fn wait_for_takeover(
        &self,
        status_before: &Status,
        change: DataChange,
        saved_file: Option<&str>,
    ) -> Result<String, AdminError> {
        let started_at = Instant::now();
        let status = loop {
            let status = self.status.borrow().clone();
            if status.master.is_some() && status.master == status.redis.addr {
                break status;
            }
            if started_at.elapsed() >= TAKEOVER_TIMEOUT {
                let seconds = TAKEOVER_TIMEOUT.as_secs();
                let reason = format!(
                    "the Redis with the new data did not become the master within {seconds} s: \
                     see `redis-hive status`"
                );
                return Err((AdminResult::Failed, reason));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        };
        let node = status.node;
        let old_data_note = match saved_file {
            Some(saved_file) => format!("the data from before is in {saved_file} of {node}"),
            None if master_keys(status_before) == 0 => "the hive was empty before".to_owned(),
            None => "the data from before was not saved".to_owned(),
        };
        let DataChange { kind, description, requester } = change;
        let text = format!("{description}: {} keys; {old_data_note}", status.redis.keys);
        self.journal.push(Transition {
            at: timestamp_now(),
            epoch: status.epoch,
            from: status_before.master,
            to: status.master,
            leader: status.leader,
            kind: kind.to_owned(),
            reason: text.clone(),
            requester: (requester != Requester::default()).then_some(requester),
            ..Transition::default()
        });
        Ok(text)
    }
}

fn is_out_of_sync<T>(result: &Result<T, AdminError>) -> bool {
    matches!(result, Err((AdminResult::Ineligible, _)))
}

/// What the election replied. It replies nothing if it has ended.
pub fn flatten_reply(reply: Result<AdminReply, RecvError>) -> AdminReply {
    reply.unwrap_or_else(|_| Err((AdminResult::Failed, "this node is stopping".to_owned())))
}

/// The number of keys that the hive has.
pub fn master_keys(status: &Status) -> u64 {
    status.master_server().map_or(0, |master| master.keys)
}
