//! Whether clients of this node can write, and why not. The first line of `redis-hive status`, the
//! web page and the metric `writable` all show this answer. It does not depend on a client having
//! tried.

use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use crate::{ElectionStatus, NodeProblem, PeerState, RedisAddr, Route};

/// A confirmation normally takes a millisecond. One that takes this long counts as an outage.
const MAX_CONFIRMATION_DELAY: Duration = Duration::from_secs(2);

/// Why a write through this node would fail or wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteObstacle {
    NoLeader,
    MasterSilent(RedisAddr),
    ClientsHeld,
    ClientsRefused,
    NoLease,
    /// Too few replicas confirm writes for `--sync-replicas`.
    TooFewConfirm {
        confirming: u32,
        required: u32,
    },
    /// Replies have waited for this long without any confirmation.
    Unconfirmed(Duration),
    /// `min-replicas-to-write` stops the local master, or a master without a sidecar. Only the
    /// master's node notices a link that loses all packets.
    TooFewConnected {
        connected: u32,
        required: u32,
    },
    /// With `appendfsync always` a copy confirms only what its volume has recorded (rule 9.8), and
    /// the volumes of these nodes record nothing now. Only the master's node reports this.
    Unrecorded(Vec<IpAddr>),
    /// The node of the master at this address has found a reason that only it can see.
    MasterRefuses(IpAddr),
}

/// What the driver knows about writes, and the election does not.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteFacts {
    /// The local Redis would answer a write with `-OOM` or `-MISCONF`.
    pub redis_refuses: bool,
    /// The replicas that the local Redis counts for `min-replicas-to-write`.
    pub connected_replicas: u32,
    /// The value of that setting, which a person may have set too.
    pub min_replicas: u32,
    /// The local Redis has `appendfsync always`.
    pub fsyncs_always: bool,
    /// How long replies of this node have waited without any confirmation.
    pub unconfirmed_for: Option<Duration>,
}

impl ElectionStatus {
    /// Everything that keeps clients of this node from writing; empty if writes work.
    pub fn write_obstacles(&self, facts: WriteFacts) -> Vec<WriteObstacle> {
        let mut obstacles = Vec::new();
        match self.leadership.map(|leadership| leadership.master.addr) {
            None => obstacles.push(WriteObstacle::NoLeader),
            Some(master) if !self.master_responsive => {
                obstacles.push(WriteObstacle::MasterSilent(master));
            }
            Some(_) => {}
        }
        match self.route {
            Route::Hold | Route::HoldAtMaster { .. } => obstacles.push(WriteObstacle::ClientsHeld),
            Route::Refuse { .. } => obstacles.push(WriteObstacle::ClientsRefused),
            Route::Forward { .. } => {}
        }
        if self.quorum > 1 && self.leadership.is_some() && self.lease.is_none() {
            obstacles.push(WriteObstacle::NoLease);
        }
        let shortage = self.sync.filter(|sync| sync.confirming < sync.required_copies);
        obstacles.extend(shortage.map(|sync| WriteObstacle::TooFewConfirm {
            confirming: sync.confirming,
            required: sync.required_copies,
        }));
        let waited = facts.unconfirmed_for.filter(|waited| *waited >= MAX_CONFIRMATION_DELAY);
        obstacles.extend(waited.map(WriteObstacle::Unconfirmed));

        let Some(master) = self.leadership.map(|leadership| leadership.master) else {
            return obstacles;
        };
        let refuses = if self.copy.is_some_and(|copy| copy.info.run_id == master.run_id) {
            // A shortage of confirmations is an obstacle already.
            let own = self.obstacle_at_master(facts).filter(|_| shortage.is_none());
            let refuses = facts.redis_refuses || own.is_some();
            obstacles.extend(own);
            refuses
        } else if let Some(peer) =
            self.peers.iter().find(|peer| peer.reachable && peer.redis == Some(master.addr))
        {
            peer.problems.contains(NodeProblem::Writes) && shortage.is_none()
        } else {
            // No sidecar speaks for the master, so its own `INFO` has to do.
            let required = self.lowest_min_replicas;
            let connected = self.master_replicas.filter(|it| *it < required && shortage.is_none());
            obstacles.extend(
                connected.map(|connected| WriteObstacle::TooFewConnected { connected, required }),
            );
            // A switchover demotes the master too, but holds the clients first.
            self.master_demoted && matches!(self.route, Route::Forward { .. })
        };
        obstacles.extend(refuses.then_some(WriteObstacle::MasterRefuses(master.addr.ip)));
        obstacles
    }

    /// Whether the local Redis is the master, and no write to it succeeds ([`NodeProblem::Writes`]).
    /// Every node sees a shortage of confirmations by itself, unless it hears more members than this one.
    pub fn is_refusing_master(&self, facts: WriteFacts) -> bool {
        let master = self.leadership.map(|it| it.master.run_id);
        let misses_member = self.members.as_ref().is_some_and(|it| !it.absent.is_empty());
        let is_refusal = |it: &WriteObstacle| match it {
            WriteObstacle::TooFewConfirm { .. } => misses_member,
            _ => matches!(it, WriteObstacle::MasterRefuses(_)),
        };
        self.copy.is_some_and(|copy| Some(copy.info.run_id) == master)
            && self.write_obstacles(facts).iter().any(is_refusal)
    }

    fn obstacle_at_master(&self, facts: WriteFacts) -> Option<WriteObstacle> {
        let (connected, required) =
            (facts.connected_replicas, self.min_replicas.max(facts.min_replicas));
        if connected < required {
            return Some(WriteObstacle::TooFewConnected { connected, required });
        }
        let sync = self.sync.filter(|sync| sync.in_force || sync.required_copies > 0)?;
        if !self.volume.as_ref().filter(|_| facts.fsyncs_always)?.recorded {
            return Some(WriteObstacle::Unrecorded([self.me.ip].into()));
        }
        let is_linked =
            |peer: &&PeerState| peer.reachable && peer.copy.is_some_and(|it| it.info.link_up);
        let (recorded, unrecorded): (Vec<&PeerState>, _) =
            self.peers.iter().filter(is_linked).partition(|peer| !peer.unrecorded);
        (recorded.len() < sync.required_copies as usize && !unrecorded.is_empty())
            .then(|| WriteObstacle::Unrecorded(unrecorded.iter().map(|it| it.node.ip).collect()))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::WriteObstacle::*;
    use super::*;
    use crate::examples::{copy, election_status, node_id};
    use crate::{SyncStatus, VolumeStatus};

    const FACTS: WriteFacts = WriteFacts {
        min_replicas: 0,
        redis_refuses: false,
        connected_replicas: 2,
        fsyncs_always: true,
        unconfirmed_for: None,
    };

    /// The master's node in a healthy persistent hive.
    fn at_master() -> ElectionStatus {
        let sync = SyncStatus {
            replicas: 1,
            required_copies: 1,
            confirming: 2,
            in_force: true,
            ..SyncStatus::default()
        };
        ElectionStatus {
            copy: Some(copy(1, None)),
            sync: Some(sync),
            min_replicas: 1,
            volume: Some(VolumeStatus { recorded: true, ..VolumeStatus::default() }),
            ..election_status(1, 1)
        }
    }

    #[test]
    fn writes_wait_for_replicas_also_before_the_guarantee_is_in_force() {
        assert_eq!(at_master().write_obstacles(FACTS), []);
        let sync = SyncStatus {
            replicas: 1,
            required_copies: 1,
            confirming: 0,
            in_force: false,
            ..SyncStatus::default()
        };
        let view = ElectionStatus { sync: Some(sync), ..at_master() };
        let facts = WriteFacts { connected_replicas: 0, ..FACTS };
        assert_eq!(view.write_obstacles(facts), [TooFewConfirm { confirming: 0, required: 1 }]);
    }

    #[test]
    fn a_master_whose_replicas_fell_silent_refuses_writes() {
        assert_eq!(
            at_master().write_obstacles(WriteFacts { connected_replicas: 0, ..FACTS }),
            [TooFewConnected { connected: 0, required: 1 }, MasterRefuses(node_id(1).ip)]
        );
    }

    #[test]
    fn every_node_reports_too_few_replicas_of_a_master_without_a_sidecar() {
        let obstacles = |has_sidecar: bool, master_replicas: Option<u32>| {
            let mut view = election_status(2, 2);
            (view.lowest_min_replicas, view.master_replicas) = (1, master_replicas);
            view.peers[0].reachable = has_sidecar;
            view.write_obstacles(FACTS)
        };
        assert_eq!(obstacles(false, Some(0)), [TooFewConnected { connected: 0, required: 1 }]);
        assert_eq!(obstacles(false, Some(1)), []);
        assert_eq!(obstacles(false, None), []);
        assert_eq!(obstacles(true, Some(0)), []);
    }

    #[test]
    fn writes_wait_for_the_volumes_of_the_master_and_of_enough_replicas() {
        let unrecorded = |hosts: &[u8]| {
            let nodes = hosts.iter().map(|host| node_id(*host).ip).collect();
            vec![Unrecorded(nodes), MasterRefuses(node_id(1).ip)]
        };
        let mut view = at_master();
        view.peers[0].unrecorded = true;
        assert_eq!(view.write_obstacles(FACTS), []);
        view.peers[1].unrecorded = true;
        assert_eq!(view.write_obstacles(FACTS), unrecorded(&[2, 3]));
        view.volume = Some(VolumeStatus::default());
        assert_eq!(view.write_obstacles(FACTS), unrecorded(&[1]));
        assert_eq!(view.write_obstacles(WriteFacts { fsyncs_always: false, ..FACTS }), []);
    }

    #[test]
    fn a_demoted_master_without_a_sidecar_refuses_writes() {
        let mut view = election_status(3, 2);
        view.peers[0].reachable = false;
        assert_eq!(view.write_obstacles(FACTS), []);
        view.master_demoted = true;
        assert_eq!(view.write_obstacles(FACTS), [MasterRefuses(node_id(2).ip)]);
    }

    #[test]
    fn only_the_node_of_the_master_can_report_that_it_refuses_writes() {
        let reported_by = |index: usize| {
            let mut view = election_status(2, 2);
            view.peers[index].problems = [NodeProblem::Writes].into_iter().collect();
            view.write_obstacles(WriteFacts { redis_refuses: true, ..FACTS })
        };
        assert_eq!((reported_by(0), reported_by(1)), (vec![MasterRefuses(node_id(2).ip)], vec![]));
    }
}
