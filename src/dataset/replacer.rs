//! The steps that a restore and an import share: find a replica to receive the new data, save the
//! present data, let the election load the new data, and wait until that replica is the master.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{AdminRequest, AdminResult};
use hive_redis::rdb::Rescuer;
use hive_redis::{LocalRedisStatus, RedisSettings};
use hive_status::admin::{AdminCall, AdminError, AdminReply, Requester};
use hive_status::journal::{Journal, Transition};
use hive_status::{RedisStatus, ReportedRedisRole, Status, timestamp_now};
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

/// How long the Redis with the new data may take to become the master. An election normally takes
/// less than a second.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for a replica to be in sync, which takes a moment after a failover.
pub const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the election to refuse a request to load data. A refusal comes at once, so
/// no reply within this time means that loading has begun.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);
/// How often the published status is read while waiting for a change.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this time the published status includes keys that clients have just written.
const STATUS_UPDATE_DELAY: Duration = Duration::from_secs(1);
const DATA_LOSS_MESSAGE: &str = "the present data would be lost: set --backup-dir or --rescue-dir \
                                 on all nodes, or give --discard";

/// A task's access to the local Redis, the status, the election and the journal.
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

/// A finished restore or import, as the journal records it.
pub struct DataChange {
    /// The kind of the journal entry: `restored` or `imported`.
    pub kind: &'static str,
    /// The start of the entry's sentence, such as "alice restored dump.rdb".
    pub description: String,
    /// Who requested the change; `Requester::default()` if the hive made it by itself
    /// (`--restore-from`).
    pub requester: Requester,
}

impl DataReplacer {
    /// Finds a node whose Redis is a replica in sync, and so can receive the new data. This node is
    /// preferred, and is returned as `None`. Another node is returned by its address.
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

    /// Returns an error if the hive has keys that cannot be saved because there is no rescue
    /// directory, unless `discard` allows losing them.
    pub fn check_may_replace(&self, discard: bool) -> Result<(), AdminError> {
        let would_lose_data =
            self.status.borrow().redis.keys > 0 && !discard && self.rescuer.is_none();
        if would_lose_data {
            Err((AdminResult::Conflict, DATA_LOSS_MESSAGE.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Saves the present data and returns the path of the file. Without a rescue directory it
    /// checks instead that the hive has no keys. With `discard` it does nothing.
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

    /// Sends a request that only checks, and repeats it for up to `max_wait` while the election
    /// refuses it because the local copy is not in sync.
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

    /// Sends a request that makes the local Redis load new data. Returns as soon as the election
    /// has accepted it; the returned channel gets the result when the load ends.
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

    /// Records a request that changes no data, such as the start of an import, in the journal.
    /// `request` is its name there.
    pub fn record_request(&self, request: &str, reason: String, requester: Requester) {
        let status = self.status.borrow().clone();
        // A standby site retries its import by itself, which would flood the journal.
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

    /// Waits until the local Redis, which has the new data, is the master. Records the change in
    /// the journal and returns the sentence of that entry.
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

/// Turns a closed reply channel into an error: the event loop drops it only when the node stops.
pub fn flatten_reply(reply: Result<AdminReply, RecvError>) -> AdminReply {
    reply.unwrap_or_else(|_| Err((AdminResult::Failed, "this node is stopping".to_owned())))
}

/// The number of keys at the master; 0 if there is no master.
pub fn master_keys(status: &Status) -> u64 {
    status.master_server().map_or(0, |master| master.keys)
}
