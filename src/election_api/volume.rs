//! What the election and its driver exchange about the volume of `--persistence` (ELECTION 9).

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::types::{Epoch, LineageId, NodeId, ReplId, RunId, Term};

/// A point in the replication stream of a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    pub lineage: LineageId,
    pub replid: ReplId,
    pub term: Term,
    pub offset: u64,
    /// The epoch in which that master accepted writes.
    pub epoch: Epoch,
}

/// What a node keeps beside the append-only files, which do not show how recent their data is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// The files contain everything up to here, and perhaps more.
    pub position: Position,
    /// The Redis of this node was the master, so its files may have writes that no other node has.
    pub was_master: bool,
    /// The counter of the copy's [`SiteTakeover`](super::frame::SiteTakeover).
    pub site_takeovers: u64,
    /// See [`StoredSyncState::last_write`](super::StoredSyncState::last_write).
    pub last_write: Term,
    /// See [`StoredSyncState::tolerated_losses`](super::StoredSyncState::tolerated_losses). It is 0
    /// in a record of version 0.2.0.
    pub tolerated_losses: u32,
    /// The names of the members with a Redis. Any of them may have a newer record.
    pub members: Vec<String>,
    pub writes: WriteLevel,
    /// Set if the copy counts after a restart of Redis: the files have every write that the node has
    /// confirmed, and it has taken part in no later epoch than this (rule 9.12).
    pub counts_until: Option<Epoch>,
}

/// What is known of the writes to a data set. It decides what a stored copy may replace (rule 9.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WriteLevel {
    /// The data set began empty, and has never had a key.
    Unwritten,
    Written,
    /// `--sync-replicas` has confirmed a write since the hive last started from its volumes.
    Confirmed,
}

/// What a node with `--persistence` reports of the data set of its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DataSetState {
    pub writes: WriteLevel,
    /// The lineage of a stored copy that is held back. The node reports that copy as empty.
    pub held_back: Option<LineageId>,
}

/// News from the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeInput {
    /// The record that describes the files of this Redis process. It comes before the first
    /// [`RedisState::Up`](super::RedisState::Up) of that process, even while it loads.
    Read {
        run_id: RunId,
        /// `None` if there is no record, or it is void. The driver has erased a void record, which
        /// would otherwise become valid again when the files grow.
        record: Option<Record>,
    },
    /// The driver has erased the record of a stored copy, which lacks a part of its files. The
    /// files are rescued.
    RecordErased,
    /// Whether the local Redis has `appendfsync always`. It comes at the start and at every change.
    FsyncsAlways(bool),
    /// The answer to [`Action::Volume`](super::Action::Volume). Every order gets one.
    Done { id: u64, result: VolumeResult },
}

/// What the driver does to the volume. One order is under way at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum VolumeOrder {
    /// Wait until the append-only files have all that Redis holds now, sync them, and then write
    /// and sync this record (rule 9.1). The driver keeps it valid when Redis rewrites the files.
    Write(Record),
    /// Raise or withdraw [`Record::counts_until`], if the record has one. This does not wait for
    /// Redis, which may be rewriting its files.
    CountUntil(Option<Epoch>),
    /// Erase the record, because Redis is about to load data that it would overstate.
    Void,
    /// Keep the append-only files under another name, because a full sync is about to replace them.
    Rescue {
        /// The files may have confirmed writes that the hive lacks, so only a person deletes them.
        keep: bool,
    },
}

/// How a [`VolumeOrder`] ended. The election repeats an order that is not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeResult {
    Done,
    /// The disk is sound, but nothing was done: Redis is another process, does not answer, or has
    /// not finished a full sync and the rewrite that follows it.
    Postponed,
    /// The disk is full or broken, or Redis does not write append-only files.
    Failed,
}

/// What a record adds to the rank of a copy that Redis has only loaded from its volume. It decides
/// between copies of equal term and offset, in the order of the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoredRank {
    pub epoch: Epoch,
    pub was_master: bool,
}

/// What a node with `--persistence` reports to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeState {
    /// [`DataCopy::stored`](super::types::DataCopy::stored) of the sender's copy.
    pub stored: Option<StoredRank>,
    /// The sender's volume has the copy that its Redis holds, and records it in time.
    pub recorded: bool,
    /// The master of the sender's leadership records its position before any other node does.
    pub master_records: bool,
    /// The newest position that this master has recorded. Clients wait for the first one.
    pub announced: Option<Position>,
    /// The members in the record of a stored copy.
    pub members: Vec<String>,
    /// The members that a person has just named to `redis-hive start-without` at this node.
    pub start_without: Vec<String>,
}

/// The volume of this node and what it waits for, for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeStatus {
    /// The record on the volume.
    pub record: Option<Record>,
    /// The volume has the copy that Redis holds, and a record of it.
    pub recorded: bool,
    /// The members with a Redis that are out of reach, while this node has no leader. It is what
    /// `redis-hive start-without` has to name.
    pub missing: Vec<String>,
    /// When the hive starts without them, if the stored copies in reach are enough (rule 9.4). It is
    /// zero while only a member that loads is waited for.
    pub starts_in: Option<Duration>,
    /// The local copy is not replaced, because its rescue must succeed first, and fails (rule 9.9).
    pub awaits_rescue: bool,
    /// A node whose record outranks the copy that runs there (rule 9.13).
    pub outdated_record: Option<NodeId>,
}

/// The members that hold one data set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataSetHolders {
    pub members: Vec<String>,
    /// The most keys that one of them has; `None` while all of them load their data.
    pub keys: Option<u64>,
}
