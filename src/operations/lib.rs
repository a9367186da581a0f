//! The steps and decisions of the operations that replace the data of a hive (ELECTION 2.11 to
//! 2.14).
//!
//! | module | operation |
//! |---|---|
//! | [`restore`] | a file replaces the data |
//! | [`first_backup`] | an empty hive starts with the newest backup of any node |
//! | [`import`] | a replica follows an old server until the cutover |
//! | [`old_server`] | how a cutover stops the writes of the old server, and how that is undone |
//! | [`watcher`] | a second node undoes a cutover whose copy is lost |
//! | [`standby`] | a standby site keeps an import running |
//!
//! Like the election, this crate has no clock, socket, thread or randomness. An operation is an
//! `async` function that reaches the world only through [`Node`] and the trait of its module. The
//! sidecar implements these traits with sockets and files. The simulator implements them with its
//! model, and so runs the same code among its faults.
//!
//! The election decides whether a Redis may load data, and reports what has become of that data.

#![no_std]
// Each caller knows the concrete types, so the futures need no bound that says they are `Send`.
#![allow(async_fn_in_trait)]

extern crate alloc;

pub mod first_backup;
pub mod import;
pub mod old_server;
pub mod restore;
pub mod standby;
pub mod watcher;

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use hive_election_api::{
    AdminResult, DataCopy, NodeId, OperationId, OperationRequest, OperationView, Outcome,
    RedisRole, Time,
};

/// How long a request waits for a replica to be in sync, which takes a moment after a failover.
const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a waiting operation reads the election's view.
const VIEW_INTERVAL: Duration = Duration::from_millis(50);

/// Why a step was refused or failed: a code for programs, and a sentence for people.
/// [`AdminResult::Ineligible`] from the election means that a later attempt may succeed.
pub type Refusal = (AdminResult, String);

/// The node on which an operation runs.
pub trait Node {
    fn id(&self) -> NodeId;
    fn now(&self) -> Time;
    /// The wall clock as a text for people.
    fn timestamp(&self) -> String;
    async fn sleep(&self, duration: Duration);
    /// An id that no other operation of this sidecar has.
    fn new_operation(&self) -> OperationId;
    /// What the election knows. This may be a few heartbeats old.
    fn view(&self) -> OperationView;
    /// Asks the election. [`AdminResult::Failed`] means that its answer is unknown.
    async fn request(&self, request: OperationRequest) -> Result<(), Refusal>;
    fn has_rescue_dir(&self) -> bool;
    /// Saves the data of the local Redis to `--rescue-dir`, and returns the path of the file.
    async fn save_data(&self) -> Result<String, String>;
    fn report(&self, event: Event<'_>);
}

/// What an operation reports besides its result. The texts are reasons, for people.
#[derive(Debug)]
pub enum Event<'a> {
    /// An empty hive does not start yet.
    BackupAwaited(&'a str),
    /// An empty hive starts with the data from the disk of the local Redis.
    DataKept { has_backup: bool },
    /// An empty hive starts without data.
    NoBackup,
    /// An empty hive has started with the backup of this name.
    BackupLoaded(&'a str, &'a Replaced),
    /// No other node watches a cutover.
    CutoverUnwatched(&'a str),
    /// The cutover of another node is undone.
    CutoverUndone(&'a str),
    /// After the cutover of another node, neither the old server nor the hive serves its data.
    CutoverCutOff(&'a str),
}

/// The result of an operation that has replaced the data of the hive.
#[derive(Clone, Debug)]
pub struct Replaced {
    pub keys: u64,
    /// The hive before the data was replaced.
    pub before: OperationView,
    /// The file to which the earlier data was saved.
    pub saved_file: Option<String>,
}

/// Finds a node whose Redis is a replica in sync, and so can receive new data. This node is
/// preferred.
pub async fn find_replica(node: &impl Node) -> Result<NodeId, Refusal> {
    let started_at = node.now();
    loop {
        let view = node.view();
        let replicas = view.copies.iter().filter(|(_, copy)| is_replica_in_sync(copy));
        if let Some(replica) = replicas.map(|(id, _)| *id).min_by_key(|id| *id != node.id()) {
            return Ok(replica);
        }
        if node.now().since(started_at) >= IN_SYNC_TIMEOUT {
            let reason = "no replica is in sync, and a replica has to receive the data: start a \
                          second node, or wait until its copy is in sync";
            return Err((AdminResult::Ineligible, reason.to_owned()));
        }
        node.sleep(VIEW_INTERVAL).await;
    }
}

fn is_replica_in_sync(copy: &DataCopy) -> bool {
    copy.in_sync && copy.info.role == RedisRole::Replica
}

/// Sends a request, and repeats it for up to `max_wait` while a later attempt may succeed.
async fn request_with_retries(
    node: &impl Node,
    request: OperationRequest,
    max_wait: Duration,
) -> Result<(), Refusal> {
    let started_at = node.now();
    loop {
        match node.request(request).await {
            Err((AdminResult::Ineligible, _)) if node.now().since(started_at) < max_wait => {
                node.sleep(VIEW_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Saves the present data, if there is a directory for it. Returns the path of the file.
async fn save_data(node: &impl Node, discard: bool) -> Result<Option<String>, Refusal> {
    if discard || !node.has_rescue_dir() {
        return Ok(None);
    }
    node.save_data().await.map(Some).map_err(|reason| {
        let advice = "with --discard it is not saved, and lost";
        failed(format!("the present data cannot be saved: {reason}; {advice}"))
    })
}

/// How the reason for [`Outcome::Undecided`] begins.
pub const UNDECIDED: &str = "no master has the new data yet";

/// The number of keys if the data was replaced, and otherwise what has happened instead.
pub fn keys_or_reason(node: &impl Node, outcome: &Outcome) -> Result<u64, String> {
    match outcome {
        Outcome::Replaced { keys } => Ok(*keys),
        Outcome::Failed(reason) => Err(reason.clone()),
        Outcome::Unconfirmed { needed: 0, .. } => Err("the hive serves the new data, but has not \
            recorded it on a volume yet, so an outage may undo it. `redis-hive status` has the reason"
            .to_owned()),
        Outcome::Unconfirmed { copies, needed } => Err(format!(
            "the hive serves the new data, but only {copies} of the {needed} other members that a \
             write needs have stored it, so it is lost if the master is. `redis-hive status` shows \
             what the others wait for"
        )),
        Outcome::Lost => {
            let rescue = match node.has_rescue_dir() {
                true => "Unless its Redis has ended, the loaded copy is rescued in --rescue-dir",
                false => "Without --rescue-dir the loaded copy is not rescued",
            };
            Err(format!(
                "the Redis with the new data was lost or cut off before enough other nodes had that \
                 data, and the hive continues with its earlier data. {rescue}"
            ))
        }
        Outcome::Undecided => Err(format!(
            "{UNDECIDED}. If the hive has continued with its earlier data, that data may stay: \
             `redis-hive explain` shows whether {} has become the master since",
            node.id().ip
        )),
    }
}

fn failed(reason: String) -> Refusal {
    (AdminResult::Failed, reason)
}

fn conflict(reason: impl Into<String>) -> Refusal {
    (AdminResult::Conflict, reason.into())
}
