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

/// `--expected-backup`.
#[derive(Clone, Debug)]
pub struct ExpectedBackup {
    pub name: String,
    /// When this sidecar started, in the form of [`format_timestamp`].
    pub since: String,
}

/// Whether the data comes from an [`ExpectedBackup`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    pub backup: String,
    /// `waiting`, `loaded`, `loaded-earlier`, `not-loaded` or `replaced`.
    pub state: String,
    pub text: String,
}

impl ExpectedBackup {
    /// `data` is `None` while there is none. `is_replaced`: a command has replaced the first data.
    pub fn status(&self, data: Option<&DataSetStatus>, is_replaced: bool) -> RestoreStatus {
        let name = &self.name;
        let time = format_minute(data.and_then(|it| it.since.as_deref()).unwrap_or_default());
        let (state, text) = match data {
            None => ("waiting", format!("The backup {name} is not loaded yet.")),
            Some(_) if is_replaced => (
                "replaced",
                format!(
                    "The data comes from `redis-hive restore` or `import`, and not from the download of {name}."
                ),
            ),
            Some(data) if parse_origin(&data.origin) != DataOrigin::Backup => (
                "not-loaded",
                format!(
                    "The backup {name} was NOT loaded, because pods or volumes already had data \
                     ({data}). To get the backup's data, see docs/operate/restore.md#after-a-flushall."
                ),
            ),
            Some(data) if data.since.as_ref() >= Some(&self.since) => {
                ("loaded", format!("The backup {name} was loaded at {time}."))
            }
            // The name of the file is not recorded, so an earlier installation may have loaded it.
            Some(_) => (
                "loaded-earlier",
                format!(
                    "A backup was loaded at {time}, before this sidecar started. If you asked for \
                     {name} later than that, it was NOT loaded, because there already was data."
                ),
            ),
        };
        RestoreStatus { backup: name.clone(), state: state.to_owned(), text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_counts_as_loaded_only_if_this_sidecar_saw_the_data_begin_with_one() {
        let expected = ExpectedBackup { name: "shop/cache".into(), since: format_timestamp(5) };
        assert_eq!(expected.status(None, false).state, "waiting");
        for (origin, since, is_replaced, state) in [
            (DataOrigin::Backup, Some(6), false, "loaded"),
            (DataOrigin::Backup, Some(4), false, "loaded-earlier"),
            (DataOrigin::Backup, Some(6), true, "replaced"),
            (DataOrigin::Empty, Some(6), false, "not-loaded"),
            (DataOrigin::Unknown, None, false, "not-loaded"),
        ] {
            let (since, origin) = (since.map(format_timestamp), origin.as_str().into());
            let data = DataSetStatus { since, origin, loss: None };
            assert_eq!(expected.status(Some(&data), is_replaced).state, state);
        }
    }
}
