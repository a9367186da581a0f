//! What an *operation* exchanges with the election. An operation replaces the data of the hive: a
//! restore, an import, or the start of an empty hive from a backup (ELECTION 2.11 to 2.13).

use alloc::string::String;
use alloc::vec::Vec;

use super::frame::BackupOffer;
use super::types::{DataCopy, Leadership, NodeId, RedisAddr, ReplId};

/// Distinguishes the operations of one sidecar, so that none can end another one, or take the
/// outcome of another one for its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationId(pub u64);

/// The election accepts or refuses each of these requests at once. How an operation ends is
/// reported later, in [`OperationView::outcomes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationRequest {
    /// Only asks whether an import could start.
    CheckImport,
    /// Lets the local Redis replicate from `from`, a port of [`RedisAddr::LOADER_IP`].
    Load { id: OperationId, from: RedisAddr, source: DataSource },
    /// Finishes an import: the old server accepts no more writes, and the local Redis has all its
    /// data, with this replication id. `dry_run` only asks whether that would be accepted.
    Cutover { id: OperationId, replid: ReplId, dry_run: bool },
    /// Cancels the operation, unless that is too late.
    Cancel(OperationId),
    /// Reports what this node has found in `--restore-from`, or a node that is too old to report
    /// that in its heartbeats.
    OfferBackup { node: NodeId, offer: BackupOffer },
    /// Starts an empty hive, if the choice is [`FirstData::Disk`] of this node or
    /// [`FirstData::Empty`].
    StartWithoutBackup,
}

/// What the local Redis loads. A file gets the replication id that its variant holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataSource {
    /// A file that replaces the data of the hive (rule 2.11).
    File(ReplId),
    /// The data of an old server, which keeps changing until the cutover (rule 2.12).
    Import,
    /// A backup with which an empty hive starts (rule 2.13).
    Backup(ReplId),
}

/// What an operation has done to the data of the hive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The master has the new data, and so do as many replicas as `--sync-replicas` requires. With
    /// `--persistence`, they have recorded it.
    Replaced { keys: u64 },
    /// The master has the new data, but only `copies` of the `needed` other members had it in time.
    Unconfirmed { copies: u32, needed: u32 },
    /// The new data never was the master's, for this reason.
    Failed(String),
    /// The new data was the master's, but the hive has returned to its earlier data.
    Lost,
    /// No master that this node knows has the new data, which may still win an election.
    Undecided,
}

/// With which data an empty hive starts, according to the reports of all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstData {
    /// A report is missing, for this reason.
    Unknown(String),
    /// The Redis of this node has loaded data from its disk, which is newer than any backup.
    Disk(NodeId),
    /// This node has the newest backup.
    Backup { node: NodeId, has_failed: bool },
    /// The only backups are damaged, and this node has one of them. The hive waits.
    Damaged(NodeId),
    /// The only backups, on this node, are of another hive. The hive waits.
    OtherHive(NodeId),
    /// A node had a backup, and no node has one now. The hive waits.
    BackupGone,
    /// There is no backup.
    Empty,
}

/// What operations need to know about the hive.
#[derive(Clone, Debug, Default)]
pub struct OperationView {
    pub leadership: Option<Leadership>,
    pub master: Option<DataCopy>,
    /// The copies in this node and in the reachable nodes, if their Redis answers.
    pub copies: Vec<(NodeId, DataCopy)>,
    /// How many copies besides the master's a write needs; 0 without `--sync-replicas`.
    pub required_copies: u32,
    /// The operation whose data the local Redis is receiving.
    pub loading: Option<OperationId>,
    /// How the latest operations have ended.
    pub outcomes: Vec<(OperationId, Outcome)>,
    /// `None` unless the whole hive is empty and this node has `--restore-from`.
    pub first_data: Option<FirstData>,
    /// Nothing but its first data keeps the hive from starting: no silent node or volume may have data.
    pub is_known_empty: bool,
    /// The heard nodes whose heartbeats have no [`BackupOffer`].
    pub without_backup_offer: Vec<NodeId>,
}

impl OperationView {
    pub fn outcome(&self, id: OperationId) -> Option<&Outcome> {
        self.outcomes.iter().find(|(ended, _)| *ended == id).map(|(_, outcome)| outcome)
    }

    pub fn copy_of(&self, node: NodeId) -> Option<&DataCopy> {
        self.copies.iter().find(|(holder, _)| *holder == node).map(|(_, copy)| copy)
    }

    /// The number of keys at the master; 0 if there is no master.
    pub fn master_keys(&self) -> u64 {
        self.master.map_or(0, |master| master.info.keys)
    }
}
