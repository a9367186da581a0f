//! The data of all Redis processes, as one tree of writes. A data set is a position in the tree, so
//! it is cheap to copy, and the checks can tell exactly which acknowledged writes it lacks.

/// The content of a copy: the first `len` writes on the path that ends in `segment`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dataset {
    segment: u32,
    len: u32,
    keys: u32,
}

impl Dataset {
    /// The content of a newly started Redis, which belongs to no lineage.
    pub const EMPTY: Dataset = Dataset { segment: 0, len: 0, keys: 0 };

    /// Whether the copy belongs to no lineage. This is not the same as having no keys: a copy that
    /// belongs to a lineage may have none too.
    pub fn is_empty(self) -> bool {
        self.segment == 0
    }

    /// The number of keys. A write sets a new key or deletes some, so older data may have more.
    pub fn keys(self) -> u64 {
        u64::from(self.keys)
    }
}

/// The index of a write in the [`WriteHistory`].
pub type WriteId = u32;

/// A branch of the tree, which continues the data set `parent` until that has `end` writes in all.
/// Segment 0 is the root, and holds no writes.
#[derive(Clone, Copy, Debug)]
struct Segment {
    parent: Dataset,
    end: u32,
}

/// All writes that any Redis has executed, and which of them were acknowledged to a client.
#[derive(Debug)]
pub struct WriteHistory {
    segments: Vec<Segment>,
    /// For each write, the content of the copy right after it.
    writes: Vec<Dataset>,
    acked: Vec<bool>,
    acknowledged: usize,
}

impl Default for WriteHistory {
    fn default() -> WriteHistory {
        WriteHistory {
            segments: vec![Segment { parent: Dataset::EMPTY, end: 0 }],
            writes: Vec::new(),
            acked: Vec::new(),
            acknowledged: 0,
        }
    }
}

impl WriteHistory {
    /// Begins a lineage without writes, as the promotion of an empty Redis does.
    pub fn new_lineage(&mut self) -> Dataset {
        self.fork(Dataset::EMPTY)
    }

    fn fork(&mut self, parent: Dataset) -> Dataset {
        self.segments.push(Segment { parent, end: parent.len });
        Dataset { segment: (self.segments.len() - 1) as u32, ..parent }
    }

    /// Executes a write that sets a new key.
    pub fn write(&mut self, data: &mut Dataset) -> WriteId {
        self.execute(data, data.keys + 1)
    }

    /// Executes a write that deletes `keys` keys.
    pub fn delete(&mut self, data: &mut Dataset, keys: u32) -> WriteId {
        self.execute(data, data.keys.saturating_sub(keys))
    }

    /// Appends a write. If another copy has already continued from this position, the tree forks.
    fn execute(&mut self, data: &mut Dataset, keys: u32) -> WriteId {
        if data.segment == 0 {
            *data = self.new_lineage();
        } else if self.segments[data.segment as usize].end != data.len {
            *data = self.fork(*data);
        }
        (data.len, data.keys) = (data.len + 1, keys);
        self.segments[data.segment as usize].end = data.len;
        self.writes.push(*data);
        self.acked.push(false);
        (self.writes.len() - 1) as WriteId
    }

    pub fn ack(&mut self, write: WriteId) {
        let acked = &mut self.acked[write as usize];
        self.acknowledged += usize::from(!*acked);
        *acked = true;
    }

    pub(crate) fn dataset_after(&self, write: WriteId) -> Dataset {
        self.writes[write as usize]
    }

    /// The last write that this copy holds.
    pub(crate) fn newest_write(&self, data: Dataset) -> Option<WriteId> {
        self.writes.iter().rposition(|dataset| *dataset == data).map(|write| write as WriteId)
    }

    /// The number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// Whether `data` equals `prefix` or continues it.
    pub fn is_prefix(&self, prefix: Dataset, data: Dataset) -> bool {
        let mut current = data;
        loop {
            if current.segment == prefix.segment {
                return prefix.len <= current.len;
            }
            if current.segment == 0 {
                return prefix.is_empty();
            }
            current = self.segments[current.segment as usize].parent;
        }
    }

    /// The number of the lineage that a copy belongs to, or 0 for an empty copy.
    pub fn lineage(&self, data: Dataset) -> u32 {
        let mut segment = data.segment;
        while segment != 0 && self.segments[segment as usize].parent.segment != 0 {
            segment = self.segments[segment as usize].parent.segment;
        }
        segment
    }

    /// How many acknowledged writes `data` holds and `other` lacks.
    pub fn acked_missing_from(&self, data: Dataset, other: Dataset) -> usize {
        if self.is_prefix(data, other) {
            return 0;
        }
        (0..self.writes.len())
            .filter(|&i| self.acked[i])
            .filter(|&i| self.is_prefix(self.writes[i], data))
            .filter(|&i| !self.is_prefix(self.writes[i], other))
            .count()
    }

    /// How many acknowledged writes a copy lacks.
    pub fn lost(&self, data: Dataset) -> usize {
        self.lost_writes(data).count()
    }

    pub(crate) fn lost_writes(&self, data: Dataset) -> impl Iterator<Item = WriteId> {
        let is_lost = move |i: &usize| self.acked[*i] && !self.is_prefix(self.writes[*i], data);
        (0..self.writes.len()).filter(is_lost).map(|i| i as WriteId)
    }

    pub(crate) fn next_write(&self) -> WriteId {
        self.writes.len() as WriteId
    }
}
