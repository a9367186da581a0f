//! The form in which a volume keeps the [`DataSetHistory`] of a hive. Times are in milliseconds since the
//! Unix epoch.

use hive_election::{DataLoss, DataSetHistory, HexId, WallTime};
use hive_status::data_set::parse_origin;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredHistory {
    lineage: String,
    restores: u8,
    origin: String,
    since: Option<u64>,
    loss: Option<StoredLoss>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct StoredLoss {
    at: u64,
    keys: u64,
    bytes: u64,
}

impl StoredHistory {
    pub fn new(history: DataSetHistory) -> StoredHistory {
        StoredHistory {
            lineage: history.lineage.to_string(),
            restores: history.restores,
            origin: history.origin.as_str().to_owned(),
            since: history.since.map(|since| since.0),
            loss: history.loss.map(|DataLoss { at, keys, bytes }| StoredLoss {
                at: at.0,
                keys,
                bytes,
            }),
        }
    }

    pub fn parse(self) -> Option<DataSetHistory> {
        Some(DataSetHistory {
            lineage: HexId::parse(&self.lineage)?,
            restores: self.restores,
            origin: parse_origin(&self.origin),
            since: self.since.map(WallTime),
            loss: self.loss.map(|StoredLoss { at, keys, bytes }| DataLoss {
                at: WallTime(at),
                keys,
                bytes,
            }),
            ..DataSetHistory::default()
        })
    }
}
