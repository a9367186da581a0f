//! What a volume keeps, and which part of it a power cut leaves.

use std::time::Duration;

use hive_cluster::identity::NodeId;
use hive_cluster::report::{Fsync, ShardRecord};
use hive_cluster::slots::SLOT_COUNT;
use hive_cluster::table::Table;

use super::redis::unknown;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    Memory,
    Everysec,
    Always,
}

impl Storage {
    pub fn fsync(self) -> Option<Fsync> {
        match self {
            Storage::Memory => None,
            Storage::Everysec => Some(Fsync::Everysec),
            Storage::Always => Some(Fsync::Always),
        }
    }
}

/// A set of keys. A key is the number of its slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Keys([u64; SLOT_COUNT as usize / 64]);

impl Default for Keys {
    fn default() -> Keys {
        Keys([0; SLOT_COUNT as usize / 64])
    }
}

impl Keys {
    pub fn contains(&self, key: u16) -> bool {
        self.0[usize::from(key / 64)] >> (key % 64) & 1 == 1
    }

    pub fn insert(&mut self, key: u16) {
        self.0[usize::from(key / 64)] |= 1 << (key % 64);
    }

    pub fn iter(&self) -> impl Iterator<Item = u16> {
        let words = (0..).zip(&self.0).filter(|(_, word)| **word != 0);
        words.flat_map(|(index, _)| index * 64..(index + 1) * 64).filter(|key| self.contains(*key))
    }

    pub fn len(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub fn add_all(&mut self, other: &Keys) {
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word |= other);
    }
}

impl FromIterator<u16> for Keys {
    fn from_iter<I: IntoIterator<Item = u16>>(keys: I) -> Keys {
        let mut set = Keys::default();
        keys.into_iter().for_each(|key| set.insert(key));
        set
    }
}

#[derive(Clone, Copy, Default)]
pub struct Aof {
    pub keys: Keys,
    /// The time of its last write.
    pub changed_at: Duration,
}

/// Redis syncs `nodes.conf` whenever an epoch or a slot changes, and the sidecar syncs the record.
#[derive(Clone)]
pub struct Disk {
    pub table: Table,
    pub current_epoch: u64,
    /// The AOF as the kernel has it, which outlives the process.
    pub written: Aof,
    /// The AOF as the device has it, which outlives a power cut.
    pub synced: Aof,
    pub record: Option<ShardRecord>,
    /// When the sidecar ordered the record, if Redis had `everysec`.
    pub record_time: Option<Duration>,
    pub rescued: Keys,
}

impl Disk {
    pub fn new(id: NodeId) -> Disk {
        Disk {
            table: Table { myself: unknown(id, None), others: vec![], marked_slot: None },
            current_epoch: 0,
            written: Aof::default(),
            synced: Aof::default(),
            record: None,
            record_time: None,
            rescued: Keys::default(),
        }
    }

    pub fn write(&mut self, keys: &Keys, now: Duration) {
        if self.written.keys != *keys {
            self.written = Aof { keys: *keys, changed_at: now };
        }
    }

    pub fn sync(&mut self) {
        self.synced = self.written;
    }

    pub fn cut_power(&mut self) {
        self.written = self.synced;
    }
}
