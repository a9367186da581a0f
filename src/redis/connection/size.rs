//! The size of the local data, from several answers. It can decide which of two data sets survives
//! a split brain. A single `INFO` can be wrong by the size of all client buffers, because Redis
//! only checks them once a second.

use std::collections::VecDeque;

use hive_election::{ReplicationInfo, RunId};

/// Number of answers. With a heartbeat of 200 ms they cover more than the second that Redis needs.
const SIZE_SAMPLES: usize = 9;

#[derive(Debug, Default)]
pub(crate) struct DatasetSizeFilter {
    run_id: Option<RunId>,
    samples: VecDeque<u64>,
}

impl DatasetSizeFilter {
    /// Replaces the size in the newest copy state by the median of the last ones. While Redis loads
    /// a copy, its own value is used.
    pub fn smooth(&mut self, replication: &mut ReplicationInfo) {
        if self.run_id != Some(replication.run_id) || replication.loading || replication.syncing {
            self.run_id = Some(replication.run_id);
            self.samples.clear();
        }
        self.samples.truncate(SIZE_SAMPLES - 1);
        self.samples.push_front(replication.dataset_bytes);
        let mut sizes: Vec<u64> = self.samples.iter().copied().collect();
        sizes.sort_unstable();
        if let Some(median) = sizes.get((sizes.len() - 1) / 2) {
            replication.dataset_bytes = *median;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::RedisInfo;

    fn smoothed_sizes(reported: &[u64]) -> Vec<u64> {
        let text = include_str!("../../../tests/corpus/info/redis-6-2-master");
        let mut replication = RedisInfo::parse(text).expect("readable").replication;
        let mut filter = DatasetSizeFilter::default();
        let smooth = |reported: &u64| {
            replication.dataset_bytes = *reported;
            filter.smooth(&mut replication);
            replication.dataset_bytes
        };
        reported.iter().map(smooth).collect()
    }

    /// As Redis 6.2 said it of 1 MB of data, in MiB, while clients read it in pipelines; 0 where it underflowed.
    #[test]
    fn client_buffers_do_not_inflate_the_size() {
        let reported =
            [2, 0, 0, 0, 0, 0, 0, 0, 84, 0, 0, 0, 0, 76, 0, 0, 0, 0, 81, 0, 94, 0, 0, 0, 48];
        assert!(smoothed_sizes(&reported).iter().all(|size| *size <= 2));
    }

    #[test]
    fn a_set_that_grows_is_followed() {
        assert_eq!(smoothed_sizes(&[150]), [150], "one answer is enough");
        assert_eq!(smoothed_sizes(&[10; 9])[8], 10);
        let grown: Vec<u64> = [1; 9].into_iter().chain([150; 5]).collect();
        assert_eq!(smoothed_sizes(&grown).last(), Some(&150));
    }
}
