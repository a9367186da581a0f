//! Notices that the old server has lost its data, so that it does not replace the copy, which may be the last one.

use hive_election::ReplId;

use super::Info;

/// A server that has lost the data. It stays refused when clients fill it again.
#[derive(Clone, Copy)]
pub(super) struct Emptied {
    replid: ReplId,
    /// The number of its keys when that was last noticed.
    pub keys: u64,
}

/// The replication ids of a server: the present one, and the one before its last failover.
pub(super) fn ids(server: &Info) -> [ReplId; 2] {
    [server.passport.replid, server.passport.replid2]
}

impl Emptied {
    /// Whether the server with these replication ids is the one that has lost the data, perhaps after a failover.
    pub fn is(self, ids: [ReplId; 2]) -> bool {
        ids.contains(&self.replid)
    }

    /// Whether a server with this number of keys has lost data that the local Redis still has: less than half of them is left, or
    /// was left when it was noticed `before`.
    pub fn find(before: Option<Emptied>, ids: [ReplId; 2], keys: u64, had: u64) -> Option<Emptied> {
        let [replid, _] = ids;
        if keys < had / 2 {
            return Some(Emptied { replid, keys });
        }
        before.filter(|it| it.is(ids)).map(|it| Emptied { replid, ..it })
    }
}

#[cfg(test)]
mod tests {
    use hive_election::Id;

    use super::*;

    const OLD: ReplId = Id([1; 20]);
    const NEW: ReplId = Id([2; 20]);

    #[test]
    fn a_server_that_has_lost_its_data_stays_refused() {
        let alone = |id| [id, Id::NONE];
        assert!(Emptied::find(None, alone(OLD), 250, 500).is_none());
        assert!(Emptied::find(None, alone(OLD), 0, 0).is_none());
        let emptied = Emptied::find(None, alone(OLD), 3, 500);
        assert_eq!(emptied.map(|it| it.keys), Some(3));
        let filled = Emptied::find(emptied, alone(OLD), 600, 500);
        assert_eq!(filled.map(|it| it.keys), Some(3), "clients have filled it again");
        let moved = Emptied::find(filled, [NEW, OLD], 600, 500);
        assert!(moved.is_some_and(|it| it.is(alone(NEW))), "after a failover too");
        assert!(Emptied::find(filled, alone(NEW), 600, 500).is_none(), "it has other data");
    }
}
