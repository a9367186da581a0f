//! The data of all Redis processes, as one tree of writes. A data set is a position in the tree, so
//! it is cheap to copy, and the checks can tell exactly which acknowledged writes it lacks.

/// A copy's content: the first `len` writes of the line that ends in segment `seg`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dataset {
    segment: u32,
    len: u32,
    keys: u32,
}

impl Dataset {
    /// Nothing, and no history: a Redis as it starts.
    pub const EMPTY: Dataset = Dataset { segment: 0, len: 0, keys: 0 };

    pub fn is_empty(self) -> bool {
        self.segment == 0
    }

    /// How many keys it has. A write sets a key of its own or deletes some, so older data may have more.
    pub fn keys(self) -> u64 {
        u64::from(self.keys)
    }
}

/// A write: an index into [`WriteHistory`].
pub type WriteId = u32;

#[derive(Clone, Copy, Debug)]
struct Segment {
    parent: Dataset,
    end: u32,
}

/// All writes ever executed, by whom they were followed, and which were acknowledged.
#[derive(Debug)]
pub struct WriteHistory {
    segments: Vec<Segment>,
    /// Where each write stands: the copy right after it.
    writes: Vec<Dataset>,
    acked: Vec<bool>,
    acknowledged: usize,
}

impl WriteHistory {
    pub fn new() -> WriteHistory {
        WriteHistory {
            segments: vec![Segment { parent: Dataset::EMPTY, end: 0 }],
            writes: Vec::new(),
            acked: Vec::new(),
            acknowledged: 0,
        }
    }

    /// A new history without writes: a blank Redis was made master.
    pub fn new_lineage(&mut self) -> Dataset {
        self.fork(Dataset::EMPTY)
    }

    fn fork(&mut self, parent: Dataset) -> Dataset {
        self.segments.push(Segment { parent, end: parent.len });
        Dataset { segment: (self.segments.len() - 1) as u32, ..parent }
    }

    /// Executes one write on a copy, which sets a key.
    pub fn write(&mut self, data: &mut Dataset) -> WriteId {
        self.execute(data, data.keys + 1)
    }

    /// Executes one write that deletes so many keys.
    pub fn delete(&mut self, data: &mut Dataset, keys: u32) -> WriteId {
        self.execute(data, data.keys.saturating_sub(keys))
    }

    /// Two copies that continue from the same place fork.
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

    /// The copy right after a write.
    pub fn dataset_after(&self, write: WriteId) -> Dataset {
        self.writes[write as usize]
    }

    /// The last write that this copy holds.
    pub fn newest_write(&self, data: Dataset) -> Option<WriteId> {
        self.writes.iter().rposition(|dataset| *dataset == data).map(|write| write as WriteId)
    }

    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged
    }

    /// Whether `early` is where `late` came by.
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

    /// The history a copy belongs to; 0 for a blank one.
    pub fn lineage(&self, data: Dataset) -> u32 {
        let mut segment = data.segment;
        while segment != 0 && self.segments[segment as usize].parent.segment != 0 {
            segment = self.segments[segment as usize].parent.segment;
        }
        segment
    }

    /// How many acknowledged writes `have` holds that `other` does not.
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

    /// How many acknowledged writes of its own history a copy lacks.
    pub fn lost_in_lineage(&self, data: Dataset) -> usize {
        let lineage = self.lineage(data);
        (0..self.writes.len())
            .filter(|&i| self.acked[i] && self.lineage(self.writes[i]) == lineage)
            .filter(|&i| !self.is_prefix(self.writes[i], data))
            .count()
    }

    /// How many acknowledged writes a copy lacks.
    pub fn lost(&self, data: Dataset) -> usize {
        (0..self.writes.len())
            .filter(|&i| self.acked[i] && !self.is_prefix(self.writes[i], data))
            .count()
    }
}
