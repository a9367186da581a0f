//! `--standby-of`: a standby site keeps an import from the primary site running on one node, until
//! the hive has data of its own.

use alloc::borrow::ToOwned;
use alloc::string::String;
use core::time::Duration;

use hive_election_api::{CopyState, DataCopy, NodeId, OperationView, RedisRole};

use crate::{Node, is_replica_in_sync};

/// How often a node checks whether it has to start or abort the import. This is also the shortest
/// time between two attempts.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause after imports that copied nothing. Each attempt may cost the master of the
/// primary site a fork and a full sync, but the copy should still start soon after a repair.
const MAX_IMPORT_BACKOFF: Duration = Duration::from_secs(300);
const NO_REPLICA_MESSAGE: &str =
    "nothing is imported until a replica is in sync, so this hive needs at least two nodes";

/// The imports of this node.
pub trait Importer {
    fn state(&self) -> ImportState;
    /// Starts an import from the primary site. Returns whether this node imports.
    async fn start(&mut self) -> Result<bool, String>;
    async fn abort(&mut self);
    /// Shows to operators why no import can start.
    fn publish_obstacle(&mut self, reason: Option<String>);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportState {
    Idle,
    Copying,
    Following,
    /// The last import has failed, and no new one has started.
    Failed,
}

/// Whether a hive with this master has data of its own: the master has keys, or data was ever
/// imported or restored. So `--standby-of` does no harm if it is still set after the promotion.
pub fn has_own_data(master: &DataCopy) -> bool {
    master.info.keys > 0 || master.term.is_some_and(|term| term.restores() > 0)
}

/// Starts an import whenever no node of the standby site runs one.
pub async fn run(node: &impl Node, importer: &mut impl Importer) {
    let (mut is_standby, mut started) = (false, false);
    // The number of imports in a row that copied nothing, and the earliest next attempt.
    let (mut failures, mut retry_at) = (0, node.now());
    loop {
        node.sleep(CHECK_INTERVAL).await;
        let (view, state) = (node.view(), importer.state());
        is_standby = view.master.map_or(is_standby, |master| !has_own_data(&master));
        if state == ImportState::Following {
            failures = 0;
        } else if state == ImportState::Failed && started {
            failures += 1;
            retry_at = node.now() + import_backoff(failures);
        }
        let is_running = matches!(state, ImportState::Copying | ImportState::Following);
        started &= is_running;
        let mut obstacle = None;
        if is_standby && !is_running && node.now() >= retry_at && !is_any_replica_empty(&view) {
            match choose_importer(&view) {
                Some(chosen) if chosen == node.id() => {
                    let result = importer.start().await;
                    (started, obstacle) = (result == Ok(true), result.err());
                }
                None => obstacle = Some(NO_REPLICA_MESSAGE.to_owned()),
                Some(_) => {}
            }
        }
        importer.publish_obstacle(obstacle);
        if !is_standby && started {
            // The hive has data of its own now, because a cutover ran on another node or a network
            // partition has ended.
            importer.abort().await;
        }
    }
}

/// Among the replicas that are in sync, the node with the lowest address imports.
fn choose_importer(view: &OperationView) -> Option<NodeId> {
    view.copies.iter().filter(|(_, copy)| is_replica_in_sync(copy)).map(|(node, _)| *node).min()
}

/// A replica whose copy counts as empty may be importing already.
fn is_any_replica_empty(view: &OperationView) -> bool {
    let is_empty =
        |copy: &DataCopy| copy.info.role == RedisRole::Replica && copy.state == CopyState::Empty;
    view.copies.iter().any(|(_, copy)| is_empty(copy))
}

/// The pause after `failures` imports in a row that copied nothing. It doubles with each failure.
fn import_backoff(failures: u32) -> Duration {
    CHECK_INTERVAL.saturating_mul(2_u32.saturating_pow(failures)).min(MAX_IMPORT_BACKOFF)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_imports_back_off() {
        assert_eq!([1, 2, 3].map(|failures| import_backoff(failures).as_secs()), [4, 8, 16]);
        assert_eq!([8, 40, u32::MAX].map(import_backoff), [MAX_IMPORT_BACKOFF; 3]);
    }
}
