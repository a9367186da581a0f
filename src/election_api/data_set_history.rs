//! How the data of a hive began, and what it has lost. The nodes pass this on in their heartbeats, so
//! that it outlives each of them. No decision depends on it.

use core::time::Duration;

use crate::{LineageId, Term, WallTime, string_enum};

/// How long a loss is reported, unless a restore or an import replaces the data earlier.
pub const LOSS_REPORT_PERIOD: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DataSetHistory {
    /// Names the data set together with `restores`, which is [`Term::restores`].
    pub lineage: LineageId,
    pub restores: u8,
    pub origin: DataOrigin,
    /// `None` if the origin is not known.
    pub since: Option<WallTime>,
    pub loss: Option<DataLoss>,
    /// The number of keys that a master has last reported.
    pub keys: u64,
    /// With `--sync-replicas`: the highest rank that enough copies for a confirmed write have reported.
    pub replicated_term: Term,
    pub replicated_offset: u64,
    /// When a node without `--sync-replicas` joined nodes that confirmed writes. Like a loss, it is
    /// forgotten after [`LOSS_REPORT_PERIOD`].
    pub mode_lowered_at: Option<WallTime>,
}

string_enum! {
    /// If two nodes disagree, the later variant is right, because only the first two can be guesses.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum DataOrigin {
        #[default]
        Unknown = "unknown",
        Empty = "empty",
        /// Redis had keys when it was first elected, for example from a file of its own.
        Adopted = "adopted",
        Backup = "backup",
        Import = "import",
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DataLoss {
    pub at: WallTime,
    /// The keys of the previous data set, of which no copy was left; 0 if only writes were lost.
    pub keys: u64,
    /// The bytes of replicated writes that the elected copy lacked.
    pub bytes: u64,
}
