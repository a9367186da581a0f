//! The size of the local data, from several answers. It can decide which of two data sets survives
//! a split brain. A single `INFO` can be wrong by the size of all client buffers, because Redis
//! only checks them once a second.

use std::collections::VecDeque;

use hive_election::{Passport, RunId};

/// Number of answers. With a heartbeat of 200 ms they cover more than the second that Redis needs.
const ANSWERS: usize = 9;

#[derive(Debug, Default)]
pub(crate) struct Size {
    run: Option<RunId>,
    recent: VecDeque<u64>,
}

impl Size {
    /// Replaces the size in the newest copy state by the median of the last ones. While Redis loads
    /// a copy, its own value is used.
    pub fn steady(&mut self, passport: &mut Passport) {
        if self.run != Some(passport.run_id) || passport.loading || passport.syncing {
            self.run = Some(passport.run_id);
            self.recent.clear();
        }
        self.recent.truncate(ANSWERS - 1);
        self.recent.push_front(passport.dataset_bytes);
        let mut sizes: Vec<u64> = self.recent.iter().copied().collect();
        sizes.sort_unstable();
        if let Some(middle) = sizes.get((sizes.len() - 1) / 2) {
            passport.dataset_bytes = *middle;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Info;

    fn sizes(said: &[u64]) -> Vec<u64> {
        let text = include_str!("../../../tests/corpus/info/redis-6-2-master");
        let mut passport = Info::parse(text).expect("readable").passport;
        let mut size = Size::default();
        let steady = |said: &u64| {
            passport.dataset_bytes = *said;
            size.steady(&mut passport);
            passport.dataset_bytes
        };
        said.iter().map(steady).collect()
    }

    /// As Redis 6.2 said it of 1 MB of data, in MiB, while clients read it in pipelines; 0 where it underflowed.
    #[test]
    fn what_clients_read_adds_nothing_to_the_size() {
        let said = [2, 0, 0, 0, 0, 0, 0, 0, 84, 0, 0, 0, 0, 76, 0, 0, 0, 0, 81, 0, 94, 0, 0, 0, 48];
        assert!(sizes(&said).iter().all(|size| *size <= 2));
    }

    #[test]
    fn a_set_that_grows_is_followed() {
        assert_eq!(sizes(&[150]), [150], "one answer is enough");
        assert_eq!(sizes(&[10; 9])[8], 10);
        let grown: Vec<u64> = [1; 9].into_iter().chain([150; 5]).collect();
        assert_eq!(sizes(&grown).last(), Some(&150));
    }
}
