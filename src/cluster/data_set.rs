//! Since when the data of a shard exists, and what it has lost. The members repeat that in their reports
//! and keep it on their volumes, so that it outlives each sidecar.

use std::path::Path;
use std::time::SystemTime;

use hive_redis::HistoryFile;
use hive_status::data_set::{DataOrigin, DataSetStatus, LOSS_REPORT_PERIOD, LossStatus};
use hive_status::problem::{Code, Problem};
use hive_status::{format_timestamp, timestamp_now};

use crate::identity::Shard;
use crate::report::Report;
use crate::rules::ClaimReason;

pub(crate) struct ShardHistory {
    known: DataSetStatus,
    file: HistoryFile<DataSetStatus>,
    /// The keys of the local Redis now, and when it last served slots.
    keys: (u64, u64),
}

impl ShardHistory {
    pub async fn open(data_dir: &Path) -> ShardHistory {
        let (file, stored) = HistoryFile::open(data_dir).await;
        ShardHistory { known: stored.unwrap_or_default(), file, keys: (0, 0) }
    }

    /// Adopts what the other members know, and adds the result to the report.
    pub fn update(&mut self, me: &mut Report, others: &[&Report], has_volume: bool) {
        if let Some(server) = me.server() {
            let serves = server.open && (server.is_linked() || server.table.myself.has_slots());
            self.keys = (server.keys, if serves { server.keys } else { self.keys.1 });
        }
        let members = others.iter().filter(|it| it.shard == me.shard).map(|it| &it.data_set);
        self.known = members.fold(&self.known, Ord::max).clone();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let expired = format_timestamp(now.saturating_sub(LOSS_REPORT_PERIOD).as_millis() as u64);
        self.known.loss.take_if(|loss| loss.at <= expired);
        if has_volume {
            self.file.store(self.known.clone());
        }
        if let Some(loss) = &self.known.loss {
            me.add_note(&Problem::with_text(Code::ClusterDataLost, loss.text.clone()));
        }
        me.data_set = self.known.clone();
    }

    /// Notes that the local Redis has taken slots. Returns whether the shard has lost data by that.
    pub fn record_claim(&mut self, reason: ClaimReason) -> bool {
        let origin = match (reason, self.keys.0) {
            (ClaimReason::OlderCopy, _) => return true,
            (ClaimReason::WrongEpoch, _) => return false,
            (_, 0) => DataOrigin::Empty,
            _ if (self.known.since.is_none() && self.keys.1 == 0)
                || reason == ClaimReason::NewCluster =>
            {
                DataOrigin::Backup
            }
            _ => return false,
        };
        let loss = self.known.loss.take().filter(|_| origin == DataOrigin::Empty);
        self.known =
            DataSetStatus { since: Some(timestamp_now()), origin: origin.as_str().into(), loss };
        let had_keys = std::mem::take(&mut self.keys.1) > 0;
        reason == ClaimReason::DataLost || (origin == DataOrigin::Empty && had_keys)
    }

    pub fn record_loss(&mut self, shard: Shard, what: &str) {
        let at = timestamp_now();
        let text = Problem::new(Code::ClusterDataLost, &[&shard, &at, &what]).into();
        self.known.loss = Some(LossStatus { at, text });
    }
}

/// A cluster is as old as its oldest shard. A backup may have had keys for only some shards.
pub(crate) fn of_cluster(reports: &[&Report]) -> DataSetStatus {
    let all = || reports.iter().map(|report| &report.data_set);
    let known = all().filter(|it| it.since.is_some());
    let first = known.min_by_key(|it| (it.origin != DataOrigin::Backup.as_str(), &it.since));
    let loss = all().filter_map(|it| it.loss.clone()).max();
    DataSetStatus { loss, ..first.cloned().unwrap_or_default() }
}
