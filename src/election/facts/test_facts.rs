//! Facts for the tests of single rules: the node `n1` of three members, with `--quorum 2`.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::{format, vec};
use core::sync::atomic::{AtomicU64, Ordering};

use crate::examples::{copy, election_status, node_id, redis_addr, replication_info};
use crate::facts::Facts;
use crate::frame::{FollowedLeadership, HeardPeer, Heartbeat};
use crate::{
    Clocks, Frame, Incarnation, Leadership, Member, Membership, Message, NodeRole, Settings, Time,
    WallTime,
};

impl Facts {
    pub(crate) fn example(settings: Settings) -> Facts {
        let members = ["n1", "n2", "n3"].map(|name| Member { name: name.into(), witness: false });
        let settings = Settings { quorum: 2, members: members.into(), ..settings };
        Facts::new(settings, Clocks { now: Time(0), boot: Time(0), wall: WallTime(0) })
    }

    pub(crate) fn advance_to(&mut self, ms: u64) {
        self.clock.advance(Clocks {
            now: Time(ms * 1000),
            boot: Time(ms * 1000),
            wall: WallTime(ms),
        });
    }

    /// Lets this node lead or follow in epoch 3. The master is the Redis of `leader`.
    pub(crate) fn join_leader(&mut self, leader: u8) -> Leadership {
        let leadership = election_status(leader, leader).leadership.expect("it has a leader");
        let info = replication_info(1, (leader != 1).then_some(leader));
        self.local.record_info(info, self.now());
        match leader {
            1 => self.local.become_master(leadership.master.lineage),
            _ => self.local.set_lineage(leadership.master.lineage),
        }
        self.epochs.join(leadership.epoch);
        let role = if leader == 1 { NodeRole::Leader } else { NodeRole::Follower };
        self.record_role(role, Some(leadership));
        leadership
    }

    /// Receives a new heartbeat of the member `host`. Unless `change` says otherwise, it follows
    /// with a replica of the Redis of `n1` that is in sync.
    pub(crate) fn hear_member(&mut self, host: u8, change: impl FnOnce(&mut Heartbeat)) {
        static SEQ: AtomicU64 = AtomicU64::new(1);
        let rest = Heartbeat {
            role: NodeRole::Follower,
            priority: 100,
            redis: Some(redis_addr(host)),
            redis_responsive: true,
            usable_peers: vec![node_id(host)],
            copy: Some(copy(host, Some(1))),
            ..Heartbeat::default()
        };
        let seq = SEQ.fetch_add(1, Ordering::Relaxed);
        let mut heartbeat = self.heartbeat_of(&format!("n{host}"), seq, rest);
        change(&mut heartbeat);
        self.receive(host, seq, heartbeat);
    }

    /// Receives a heartbeat of `host`, which has this node's leader and confirms the frame `seq`.
    pub(crate) fn hear(&mut self, host: u8, name: &str, seq: u64, rest: Heartbeat) -> Heartbeat {
        self.receive(host, seq, self.heartbeat_of(name, seq, rest))
    }

    fn heartbeat_of(&self, name: &str, seq: u64, rest: Heartbeat) -> Heartbeat {
        let incarnation = Incarnation(1);
        let follow =
            |leadership| FollowedLeadership { leadership, heard_ago_ms: Some(0), lease_ms: None };
        Heartbeat {
            membership: Arc::new(Membership { name: name.into(), ..(*self.membership).clone() }),
            heard_peers: vec![HeardPeer { node: self.settings.me, incarnation, seq }],
            following: self.leadership().map(follow),
            ..rest
        }
    }

    fn receive(&mut self, host: u8, seq: u64, heartbeat: Heartbeat) -> Heartbeat {
        let (node, incarnation) = (node_id(host), Incarnation(1));
        let message = Message::Heartbeat(Box::new(heartbeat.clone()));
        assert!(self.peers.accept(&Frame { node, incarnation, seq, message }, self.now()));
        heartbeat
    }
}
