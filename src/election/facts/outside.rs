//! Checks whether other nodes can use the local Redis. The sidecar uses it over loopback, where it
//! may answer although it refuses other machines: it only listens there, its protected mode is on,
//! its password was changed, or replicas lack a right. So this node also probes it at the address
//! that the others use, and reads their reports.

use crate::Core;
use crate::frame::State;
use crate::io::{Action, RedisView};
use crate::timing::{OWN_PORT_AGAIN, OWN_PORT_EVERY, SHUT_LASTING};
use crate::types::{Copy, CopyState, NodeId, Passport, RedisAddr, RunId, Time};

/// In a larger hive the other nodes are probed too rarely to report that one of them cannot be
/// used.
const JUDGES: usize = 32;

/// The result of a connection to the local Redis at the address that others use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Door {
    Open,
    /// Clients cannot connect.
    Closed,
    /// The credentials of this node are refused there; clients may have others.
    Locked,
}

/// What is known of the current process of the local Redis.
#[derive(Debug, Default)]
pub(crate) struct Outside {
    run: Option<RunId>,
    /// When it was last asked.
    asked: Option<Time>,
    /// When the question was asked that has no answer yet.
    open: Option<Time>,
    /// The copy state in the newest result, and when it was asked for.
    read: Option<(Passport, Time)>,
    /// There was a result, even if only a timeout.
    pub tried: bool,
    /// `None`: no result that shows it.
    door: Option<Door>,
    /// This node could connect that way before, so a failure does not come from the network.
    came_in: bool,
    /// Another node could use this Redis process.
    used: bool,
    shut_since: Option<Time>,
    /// This comes from the reports of other nodes, and only they can withdraw it. The node that
    /// reported it may have died.
    by_others: bool,
    /// It refuses the commands of replicas.
    pub refuses_replicas: bool,
}

impl Outside {
    /// Records whether replicas can copy from this run of the local Redis.
    pub fn record_rights(&mut self, run_id: RunId, replicas: bool) {
        if self.run == Some(run_id) {
            self.refuses_replicas = !replicas;
        }
    }

    /// Records the result of a probe of the local Redis.
    pub fn record(&mut self, view: RedisView) {
        self.tried = true;
        self.door = match view {
            // This answer is old or comes from another server, so it says nothing about this Redis.
            RedisView::Up(passport) if Some(passport.run_id) != self.run => None,
            RedisView::Up(_) | RedisView::Busy => Some(Door::Open),
            RedisView::Gone => Some(Door::Closed),
            RedisView::Unfit => Some(Door::Locked),
            RedisView::Silent => None,
        };
        self.came_in |= self.door == Some(Door::Open);
        let asked = self.open.take();
        // The time of a second answer under way is not known.
        if let (RedisView::Up(passport), Some(asked)) = (view, asked)
            && Some(passport.run_id) == self.run
        {
            self.read = Some((passport, asked));
        }
    }
}

/// Whether a node reports that its Redis answers, but that other nodes cannot use it.
pub(crate) fn says_shut(node: NodeId, state: &State) -> bool {
    state.redis.is_some() && state.redis_answers && !state.usable.contains(&node)
}

impl Core {
    /// Probes the local Redis at intervals, and evaluates what is known.
    pub(crate) fn mind_outside(&mut self) {
        let now = self.now();
        let run = self.local.run_id();
        if run != self.outside.run {
            self.outside = Outside { run, ..Outside::default() };
        }
        if run.is_none() || !self.local.answers() {
            // Other rules cover a Redis that hangs, loads or is busy.
            self.outside.shut_since = None;
            return;
        }
        let every =
            if self.outside.door == Some(Door::Open) { OWN_PORT_EVERY } else { OWN_PORT_AGAIN };
        if self.outside.asked.is_none_or(|asked| now.since(asked) >= every) {
            self.try_own_port();
        }
        match self.seen_from_outside() {
            Some(true) => {
                (self.outside.used, self.outside.by_others) = (true, false);
                self.outside.shut_since = None;
            }
            Some(false) => {
                self.outside.shut_since.get_or_insert(now);
                self.outside.by_others |= self.outside.door == Some(Door::Open);
            }
            None => {}
        }
    }

    fn try_own_port(&mut self) {
        let now = self.now();
        self.outside.asked = Some(now);
        // Of two answers under way, the first may be that to the older question.
        self.outside.open.get_or_insert(now);
        self.out.push(Action::Probe(self.set.redis));
    }

    /// The copy state of the local Redis, asked for at this time or later. Without one, asks at once: the next regular
    /// reading may take a heartbeat.
    pub(crate) fn read_own_since(&mut self, since: Time) -> Option<Passport> {
        if self.outside.open.is_none() && self.outside.asked.is_none_or(|asked| asked < since) {
            self.try_own_port();
        }
        let (passport, asked) = self.outside.read?;
        (asked >= since).then_some(passport)
    }

    /// Whether other nodes can use the local Redis now, as far as is known.
    fn seen_from_outside(&self) -> Option<bool> {
        let (me, mine) = (self.set.me, self.set.redis);
        let (mut used, mut kept, mut judged, mut alone) = (false, false, false, true);
        let others = self.peers.reachable(self.now()).filter(|(_, _, state)| !state.witness);
        let one = others.count() == 1;
        for (node, _, state) in self.peers.reachable(self.now()) {
            let master = state.follows.map(|follows| follows.leadership.master.addr);
            let uses = state.usable.contains(&me);
            // An existing replication link continues, and stays logged in.
            kept |= uses && master == Some(mine);
            used |= uses && master != Some(mine);
            // Of two nodes, only the master's judges the other one. If both could, neither might
            // remain in service.
            let by_master = one && state.redis.is_some() && state.redis == master;
            judged |= by_master || self.uses_another(node, state, master);
            alone &= state.witness;
        }
        let (leads, leaderless) = (self.role.leads(), self.leadership().is_none());
        let few = self.peers.reachable(self.now()).count() <= JUDGES;
        match self.outside.door {
            _ if used => Some(true),
            Some(Door::Closed | Door::Locked) if self.outside.came_in || !kept => Some(false),
            _ if kept => Some(true),
            _ if judged && few => Some(false),
            _ if self.outside.by_others && !alone => None,
            // No other node has tried it yet.
            Some(Door::Open) if !self.outside.used && (alone || leaderless) && !leads => None,
            door => door.map(|door| door == Door::Open),
        }
    }

    /// Whether this peer has recently connected to a third Redis. If it has, the failure with the
    /// local one is not the peer's fault.
    fn uses_another(&self, peer: NodeId, state: &State, master: Option<RedisAddr>) -> bool {
        let known = |node| self.peers.state(node, self.now());
        let others = state.usable.iter().filter(|node| **node != peer && **node != self.set.me);
        others.filter_map(|node| known(*node)?.redis).any(|redis| Some(redis) != master)
    }

    /// Whether its Redis can only be used within this pod: at the first probe, or for some time.
    /// A Redis that refuses replicas counts too, if another one can take its place.
    pub(crate) fn is_shut(&self) -> bool {
        let outside = &self.outside;
        let lasts = outside.shut_since.is_some_and(|since| {
            let refused = matches!(outside.door, Some(Door::Closed | Door::Locked));
            (refused && !outside.used) || self.now().since(since) >= SHUT_LASTING
        });
        lasts || (outside.refuses_replicas && self.another_feeds())
    }

    /// Whether replicas could copy the data from the Redis of another node. Clients can use a Redis
    /// that refuses replicas, so nodes that all have this fault serve and hand over as usual.
    fn another_feeds(&self) -> bool {
        let is_complete =
            |copy: Option<Copy>| copy.is_some_and(|it| it.state == CopyState::Complete);
        let has_data = is_complete(self.local.copy());
        self.peers.reachable(self.now()).any(|(node, _, state)| {
            let usable = state.redis_answers && state.usable.contains(&node) && !state.stopping;
            usable && (is_complete(state.copy) || !has_data)
        })
    }

    /// Whether clients could not reach a master here. Then it must not become the first master.
    pub(crate) fn is_closed(&self) -> bool {
        self.outside.door == Some(Door::Closed) && self.is_shut()
    }

    /// Whether this node counts as usable. If no Redis can be used by others, the ones that could
    /// be used before continue to serve. So does a single node that does not know the password of
    /// its Redis.
    pub(crate) fn is_of_use(&self) -> bool {
        if self.set.witness {
            return true;
        }
        let mut others = self.peers.reachable(self.now()).filter(|(_, _, state)| !state.witness);
        if !self.outside.used {
            return self.outside.door == Some(Door::Locked) && others.next().is_none();
        }
        let open = |node, state: &State| {
            let current = state.copy.is_some_and(|copy| copy.current);
            current && state.redis_answers && !state.stopping && !says_shut(node, state)
        };
        !self.is_shut() || !others.any(|(node, _, state)| open(node, state))
    }
}
