//! Notices that the old server has lost its data, so that it does not replace the copy, which may be the last one.

use hive_election::ReplId;

use super::RedisInfo;

/// A server that has lost the data. It stays refused when clients fill it again.
#[derive(Clone, Copy)]
pub(super) struct DataLoss {
    replid: ReplId,
    /// The number of its keys when that was last noticed.
    pub keys: u64,
}

/// The replication ids of a server: the present one, and the one before its last failover.
pub(super) fn replids(server: &RedisInfo) -> [ReplId; 2] {
    [server.replication.replid, server.replication.replid2]
}

impl DataLoss {
    /// Whether the server with these replication ids is the one that has lost the data, perhaps after a failover.
    pub fn matches(self, replids: [ReplId; 2]) -> bool {
        replids.contains(&self.replid)
    }

    /// Whether a server with this number of keys has lost data that the local Redis still has: less than half of them is left, or
    /// was left when it was noticed `before`.
    pub fn detect(
        previous: Option<DataLoss>,
        replids: [ReplId; 2],
        keys: u64,
        local_keys: u64,
    ) -> Option<DataLoss> {
        let [replid, _] = replids;
        if keys < local_keys / 2 {
            return Some(DataLoss { replid, keys });
        }
        previous.filter(|it| it.matches(replids)).map(|it| DataLoss { replid, ..it })
    }
}

#[cfg(test)]
mod tests {
    use hive_election::HexId;

    use super::*;

    const OLD: ReplId = HexId([1; 20]);
    const NEW: ReplId = HexId([2; 20]);

    #[test]
    fn a_server_that_has_lost_its_data_stays_refused() {
        let without_history = |id| [id, HexId::NONE];
        assert!(DataLoss::detect(None, without_history(OLD), 250, 500).is_none());
        assert!(DataLoss::detect(None, without_history(OLD), 0, 0).is_none());
        let loss = DataLoss::detect(None, without_history(OLD), 3, 500);
        assert_eq!(loss.map(|it| it.keys), Some(3));
        let refilled = DataLoss::detect(loss, without_history(OLD), 600, 500);
        assert_eq!(refilled.map(|it| it.keys), Some(3), "clients have filled it again");
        let after_failover = DataLoss::detect(refilled, [NEW, OLD], 600, 500);
        assert!(
            after_failover.is_some_and(|it| it.matches(without_history(NEW))),
            "after a failover too"
        );
        assert!(
            DataLoss::detect(refilled, without_history(NEW), 600, 500).is_none(),
            "it has other data"
        );
    }
}
