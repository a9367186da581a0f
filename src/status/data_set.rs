//! Since when the data of a hive or a cluster exists, and what it has lost.

use std::fmt;

use hive_election_api::{DataLoss, DataSetHistory};
pub use hive_election_api::{DataOrigin, LOSS_REPORT_PERIOD};
use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};
use crate::time::{format_minute, format_timestamp};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataSetStatus {
    /// `None` if the origin is not known.
    pub since: Option<String>,
    /// The name of a [`DataOrigin`].
    pub origin: String,
    /// The latest loss, for a day or until a restore.
    pub loss: Option<LossStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LossStatus {
    pub at: String,
    /// The message of the warning that has the advice.
    pub text: String,
}

impl Default for DataSetStatus {
    fn default() -> DataSetStatus {
        DataSetHistory::default().into()
    }
}

impl From<DataSetHistory> for DataSetStatus {
    fn from(history: DataSetHistory) -> DataSetStatus {
        let loss = history.loss.map(|DataLoss { at, keys, bytes }| {
            let what = match (keys, history.origin) {
                (0, _) => format!(
                    "more Redis servers failed together than the mode tolerates, and the best remaining \
                     copy lacked the last {bytes} bytes of writes, which clients may have seen succeed"
                ),
                (_, DataOrigin::Backup) => format!(
                    "no Redis had its data any more (keys before: {keys}). The hive has loaded its newest \
                     backup, and lacks all writes since that backup"
                ),
                (_, origin) => format!(
                    "no Redis had its data any more (keys before: {keys}), so it began again {}",
                    describe(origin)
                ),
            };
            let at = format_timestamp(at.0);
            LossStatus { text: Problem::new(Code::DataLost, &[&format_minute(&at), &what]).into(), at }
        });
        let since = history.since.map(|since| format_timestamp(since.0));
        DataSetStatus { since, origin: history.origin.as_str().to_owned(), loss }
    }
}

pub fn parse_origin(name: &str) -> DataOrigin {
    DataOrigin::ALL.into_iter().find(|it| it.as_str() == name).unwrap_or_default()
}

fn describe(origin: DataOrigin) -> &'static str {
    match origin {
        DataOrigin::Unknown => "in an unknown way",
        DataOrigin::Empty => "empty",
        DataOrigin::Adopted => "with the keys that a Redis had",
        DataOrigin::Backup => "from a backup",
        DataOrigin::Import => "from an import",
    }
}

impl fmt::Display for DataSetStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(since) = &self.since else { return f.write_str("of unknown age and origin") };
        write!(f, "since {}, began {}", format_minute(since), describe(parse_origin(&self.origin)))
    }
}
