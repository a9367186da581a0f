//! A file replaces the data of the hive (ELECTION 2.11).
//!
//! The node of a replica saves the present data, and lets its Redis load the file as a full sync
//! from the sidecar. The election then ranks that copy above all others.

use alloc::borrow::ToOwned;
use alloc::format;
use core::time::Duration;

use hive_election_api::{DataSource, OperationRequest, Outcome, RedisAddr, ReplId};

use crate::{
    IN_SYNC_TIMEOUT, Node, Refusal, Replaced, VIEW_INTERVAL, conflict, failed, keys_or_reason,
    request_with_retries, save_data,
};

/// How long the election may take to notice the new data after Redis has received the file and
/// closed the connection.
const LOAD_DETECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time the election knows the keys that clients have just written.
const KEY_COUNT_DELAY: Duration = Duration::from_secs(1);

pub const CLIENT_LEFT_MESSAGE: &str = "the client has left";

/// An RDB file, and the port from which the local Redis loads it. An error with
/// [`AdminResult::Ineligible`](hive_election_api::AdminResult::Ineligible) blames the file.
pub trait RdbFile {
    /// Opens the port, and checks by the beginning of the file that the local Redis can load it.
    /// Returns the port, and the replication id that the data will get.
    async fn open(&mut self) -> Result<(RedisAddr, ReplId), Refusal>;
    /// Begins to send the file to the Redis that connects.
    fn send(&mut self);
    /// `None` while Redis is connected, and then whether it has received the whole file.
    fn result(&mut self) -> Option<Result<(), Refusal>>;
    /// Whether the person who sent the file has ended the command.
    fn is_cancelled(&self) -> bool;
}

/// Replaces the data of the hive by the file. With `discard` the present data is not saved.
///
/// # Errors
///
/// A text that begins with whether anything was restored.
pub async fn restore(
    node: &impl Node,
    file: &mut impl RdbFile,
    discard: bool,
) -> Result<Replaced, Refusal> {
    let before = node.view();
    let loaded = async {
        check_may_replace(node, discard)?;
        let (from, replid) = file.open().await?;
        let saved_file = save_data(node, discard).await?;
        if saved_file.is_none() && !discard {
            node.sleep(KEY_COUNT_DELAY).await;
            check_may_replace(node, discard)?;
        }
        Ok((load(node, file, from, DataSource::File(replid)).await?, saved_file))
    };
    let (outcome, saved_file) = loaded.await.map_err(nothing_restored)?;
    match keys_or_reason(node, &outcome) {
        Ok(keys) => Ok(Replaced { keys, before, saved_file }),
        Err(reason) if matches!(outcome, Outcome::Undecided | Outcome::Unconfirmed { .. }) => {
            Err(failed(format!("the file is loaded, but {reason}")))
        }
        Err(reason) => Err(nothing_restored(failed(reason))),
    }
}

pub fn nothing_restored((result, reason): Refusal) -> Refusal {
    (result, format!("nothing was restored: {reason}"))
}

fn check_may_replace(node: &impl Node, discard: bool) -> Result<(), Refusal> {
    let view = node.view();
    let has_keys = view.copies.iter().any(|(_, copy)| copy.in_sync && copy.info.keys > 0);
    if has_keys && !discard && !node.has_rescue_dir() {
        return Err(conflict(
            "the present data would be lost: set --backup-dir or --rescue-dir on all nodes, or \
             give --discard",
        ));
    }
    Ok(())
}

/// Lets the local Redis load an opened file, and waits for the outcome.
///
/// # Errors
///
/// The election has refused the load, or the file did not arrive.
pub(crate) async fn load(
    node: &impl Node,
    file: &mut impl RdbFile,
    from: RedisAddr,
    source: DataSource,
) -> Result<Outcome, Refusal> {
    if file.is_cancelled() {
        return Err(failed(CLIENT_LEFT_MESSAGE.to_owned()));
    }
    let id = node.new_operation();
    request_with_retries(node, OperationRequest::Load { id, from, source }, IN_SYNC_TIMEOUT)
        .await?;
    file.send();
    let (mut closed_at, mut error) = (None, None);
    loop {
        node.sleep(VIEW_INTERVAL).await;
        let view = node.view();
        // Even a cancelled operation waits for its outcome, because it may have been too late.
        match (view.outcome(id), &error) {
            (Some(Outcome::Failed(_)), Some(error)) => return Err(Refusal::clone(error)),
            (Some(outcome), _) => return Ok(outcome.clone()),
            (None, Some(_)) => continue,
            (None, None) => {}
        }
        error = match file.result().filter(|_| view.loading == Some(id)) {
            _ if file.is_cancelled() => Some(failed(CLIENT_LEFT_MESSAGE.to_owned())),
            Some(Err(error)) => Some(error),
            Some(Ok(())) => {
                let waited = node.now().since(*closed_at.get_or_insert(node.now()));
                let reason = "Redis could not load the file: see its log";
                (waited >= LOAD_DETECTION_TIMEOUT).then(|| failed(reason.to_owned()))
            }
            None => None,
        };
        if error.is_some() {
            node.request(OperationRequest::Cancel(id)).await?;
        }
    }
}
