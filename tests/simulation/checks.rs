//! What must hold at every moment: the invariants of `docs/invariants.md`, by their numbers.

use std::collections::BTreeMap;

use hive_election::{
    Epoch, Frame, Incarnation, Message, NodeId, NodeRole, RedisAddr, RedisOrder, Route, Term,
};

use crate::history::Dataset;
use crate::hive::ObservedState;
use crate::network::MAX_HOSTS;
use crate::redis::{FullSync, dataset_bytes};
use crate::story::host_name;
use crate::world::{MS, Micros, SEC, SimEvent, World};

/// Two hives between which all went well for this long know each other.
pub const STABLE_PERIOD: Micros = 1_500 * MS;
/// How long two masters may take clients in a group whose members all reach each other.
const MAX_SPLIT_BRAIN: Micros = 3 * SEC;
/// How long a leader may take to notice that its master is none.
const MAX_DETECTION_TIME: Micros = 1_500 * MS;
const MIB: u64 = 1 << 20;

#[derive(Debug, Default)]
pub struct Invariants {
    /// What was violated: number and circumstances.
    pub violations: Vec<String>,
    /// A Redis without a hive has copied a stranger: nothing can be demanded of this run any more.
    pub disabled: bool,
    /// Full syncs begun.
    pub full_syncs: u64,
    /// How often each host has asked each Redis who it is.
    pub probes: BTreeMap<(usize, RedisAddr), u64>,
    /// Questions of people, by token - 1.
    pub admin_requests: Vec<crate::checks_planned::TrackedAdminRequest>,
    /// Claims that were sent.
    pub vote_requests: u64,
    /// Each report of another master: the host, and whether it calls the change planned.
    pub master_changes: Vec<(usize, bool)>,
    /// Confirmations of markers that were sent.
    pub confirmations: u64,
    /// Orders to lead that were sent.
    pub transfers: Vec<crate::checks_planned::SentTransfer>,
    pub newest_leadership: crate::checks_planned::NewestLeadership,
    /// Every hive there ever was: host, life, node, incarnation.
    identities: Vec<(usize, u32, NodeId, Incarnation)>,
    /// Every leadership announced: epoch, host, life, when, run of the master.
    pub announcements: Vec<(Epoch, usize, u32, Micros, hive_election::HexId)>,
    /// Those of them that are not the same leader and master in a later epoch.
    pub leaderships_started: usize,
    /// Every grant sent: host, life, epoch, to whom.
    votes: Vec<(usize, u32, Epoch, NodeId)>,
    /// The Redis whose leader stepped down for another one with less data: more holders (5) and more
    /// reach (4.11) count before more bytes.
    pub discardable_runs: [Option<hive_election::HexId>; MAX_HOSTS],
    /// What the master of each such leader had then.
    pub discarded: Vec<Dataset>,
    /// When the Redis of each host was started.
    pub redis_started_at: [Micros; MAX_HOSTS],
    /// The history of a file that replaces the data of the hive.
    pub restored_lineage: Option<u32>,
    two_masters_since: Option<Micros>,
    false_leader_since: [Option<Micros>; MAX_HOSTS],
    rounds: u64,
}

impl Invariants {
    pub fn is_violated(&self) -> bool {
        !self.violations.is_empty()
    }

    pub fn identity(&self, host: usize, generation: u32) -> Option<(NodeId, Incarnation)> {
        let found = self
            .identities
            .iter()
            .rev()
            .find(|identity| (identity.0, identity.1) == (host, generation));
        found.map(|identity| (identity.2, identity.3))
    }

    /// The grants a host has sent.
    pub fn votes_sent_by(&self, host: usize) -> usize {
        self.votes.iter().filter(|vote| vote.0 == host).count()
    }

    pub fn record_identity(
        &mut self,
        host: usize,
        generation: u32,
        node: NodeId,
        incarnation: Incarnation,
    ) {
        self.identities.push((host, generation, node, incarnation));
    }
}

impl World {
    pub fn record_violation(
        &mut self,
        invariant: &str,
        host: usize,
        details: impl FnOnce() -> String,
    ) {
        if self.invariants.disabled {
            return;
        }
        let text = format!("{invariant} at {}: {}", host_name(host), details());
        self.log(host, || format!("VIOLATED {text}"));
        self.invariants.violations.push(text);
    }

    /// Looks at the core after its turn (INV-21).
    pub fn observe_election(&mut self, host: usize) {
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (role, epoch, leadership) = sidecar.election.role_summary();
        let observed = ObservedState { role, epoch, leadership };
        if observed == sidecar.observed {
            return;
        }
        let (before, generation) =
            (std::mem::replace(&mut sidecar.observed, observed), sidecar.generation);
        self.log(host, || match observed.leadership {
            None => format!("is {:?} [{}], no leader", observed.role, observed.epoch),
            Some(leadership) => format!(
                "is {:?} [{}] under {} [{}], master {}",
                observed.role,
                observed.epoch,
                leadership.leader,
                leadership.epoch,
                leadership.master.addr
            ),
        });
        let Some(leadership) = observed.leadership.filter(|_| observed.role == NodeRole::Leader)
        else {
            return;
        };
        let leads_on = before.role == NodeRole::Leader
            && before.leadership.is_some_and(|old| old.epoch == leadership.epoch);
        if leads_on
            && before.leadership.map(|old| old.master.run_id) == Some(leadership.master.run_id)
        {
            return;
        }
        let same_master =
            before.leadership.map(|old| old.master.run_id) == Some(leadership.master.run_id);
        self.invariants.leaderships_started +=
            usize::from(before.role != NodeRole::Leader || !same_master);
        self.check_announcement(host, generation, leadership.epoch, leadership.master.run_id);
    }

    fn check_announcement(
        &mut self,
        host: usize,
        generation: u32,
        epoch: Epoch,
        run: hive_election::HexId,
    ) {
        let now = self.now;
        let other = self.invariants.announcements.iter().rev().find(|entry| {
            let same = (entry.1, entry.2) == (host, generation);
            let was_known =
                !same && self.net.is_stable(now, entry.1, host, (now - entry.3) + STABLE_PERIOD);
            entry.0 == epoch && (was_known || (same && entry.4 != run))
        });
        if let Some(other) = other.copied() {
            let host_name = host_name(other.1);
            self.record_violation("INV-21", host, || {
                format!("epoch {epoch} was already led by {host_name}")
            });
        }
        self.invariants.announcements.push((epoch, host, generation, now, run));
    }

    /// INV-23: a route never goes back to an older epoch.
    pub fn check_route(&mut self, host: usize, route: &Route) {
        let Route::Forward { epoch, .. } = route else { return };
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = sidecar.routed_epoch;
        sidecar.routed_epoch = before.max(*epoch);
        if *epoch < before {
            self.record_violation("INV-23", host, || format!("route {before} -> {epoch}"));
        }
    }

    /// INV-22: the highest epoch a hive says it has seen never falls.
    pub fn check_heartbeat(&mut self, host: usize, frame: &Frame) {
        let Some(epoch) = frame.heartbeat().map(|heartbeat| heartbeat.epoch) else { return };
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let before = std::mem::replace(&mut sidecar.heartbeat_epoch, epoch);
        sidecar.heartbeat_number = frame.seq;
        if epoch < before {
            self.record_violation("INV-22", host, || format!("epoch {before} -> {epoch}"));
        }
    }

    /// INV-36: an epoch is granted once.
    pub fn check_vote(&mut self, host: usize, to: NodeId, frame: &Frame) {
        let Message::Vote(vote) = &frame.message else { return };
        let Some(generation) = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.generation)
        else {
            return;
        };
        let epoch = vote.epoch;
        let own_votes = self
            .invariants
            .votes
            .iter()
            .rev()
            .filter(|entry| (entry.0, entry.1) == (host, generation));
        let twice = own_votes.clone().any(|entry| entry.2 == epoch && entry.3 != to);
        if twice {
            self.record_violation("INV-36", host, || format!("epoch {epoch} granted twice"));
        }
        self.invariants.votes.push((host, generation, epoch, to));
    }

    /// Before a Redis executes an order (INV-25, INV-27, INV-28, INV-31).
    pub fn check_order(&mut self, host: usize, order: RedisOrder) {
        if self.hosts[host].foreign.is_some() {
            self.record_violation("INV-27", host, || format!("a stranger was told {order:?}"));
        }
        let redis = &self.hosts[host].redis;
        let promotable = redis.upstream.is_some() && !self.hosts[host].cannot_promote;
        if promotable && matches!(order, RedisOrder::Promote { .. }) {
            let old = self.predecessor(host);
            (0..self.hosts.len())
                .for_each(|other| self.check_promotion(host, other, old.is_some()));
            if let Some(old) = old {
                self.check_handover(host, old);
            }
        }
    }

    fn check_promotion(&mut self, host: usize, other: usize, planned: bool) {
        let (winner, machine) = (&self.hosts[host].redis, &self.hosts[other]);
        let stable = self.net.is_stable(self.now, host, other, STABLE_PERIOD);
        if other == host || machine.foreign.is_some() || !machine.powered || !stable {
            return;
        }
        let awake =
            machine.sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen) && !machine.throttled;
        let consulted = awake && !machine.drops_votes && !self.hosts[host].throttled;
        let redis = &machine.redis;
        let has_copy = redis.alive && !redis.frozen && (redis.is_complete() || redis.is_loading());
        let host_name = host_name(other);
        if !winner.is_complete() && has_copy && (awake || machine.listed) {
            return self.record_violation("INV-25", host, || {
                format!("a blank made master, {host_name} has a copy")
            });
        }
        let eligible = redis.is_serving(self.now) && redis.is_complete() && !machine.cannot_promote;
        let same = self.history.lineage(winner.data) == self.history.lineage(redis.data);
        let ahead = same && self.ranks_first(other, (winner.data, winner.offset));
        if consulted
            && eligible
            && ahead
            && self.history.acked_missing_from(redis.data, winner.data) > 0
        {
            return self
                .record_violation("INV-28", host, || format!("made master, {host_name} has more"));
        }
        let route = machine.sidecar.as_ref().map(|sidecar| &sidecar.route);
        // What goes to this very Redis is not lost: a switchover of an acting leader was undone.
        let open = matches!(route, Some(Route::Forward { run_id, .. }) if *run_id != winner.run_id);
        // In a planned change the old master takes no writes any more, whoever still forwards to it.
        if consulted && open && !planned {
            self.record_violation("INV-31", host, || {
                format!("made master, {host_name} has its route open")
            });
        }
    }

    /// Whether the copy of this host ranks before another one of its lineage: by term, then by offset. Where nodes
    /// know no terms it must also be the longer one.
    fn ranks_first(&self, host: usize, other: (Dataset, u64)) -> bool {
        let machine = &self.hosts[host];
        let (data, offset) = (machine.redis.data, machine.redis.offset);
        let copy = machine.sidecar.as_ref().and_then(|sidecar| sidecar.election.local_copy().0);
        let term = copy.and_then(|copy| copy.term).unwrap_or_else(|| self.term_of(data));
        let older = self.hosts.iter().any(|machine| machine.old_version);
        (term, offset) > (self.term_of(other.0), other.1) && !(older && offset <= other.1)
    }

    /// The newest term of all copies that this one contains; one that is not known may be as new as any.
    fn term_of(&self, data: Dataset) -> Term {
        let known = self.hosts.iter().filter_map(|machine| {
            let copy = machine.sidecar.as_ref()?.election.local_copy().0?;
            let same = copy.info.replid == machine.redis.replid && machine.redis.is_complete();
            Some((machine.redis.data, copy.term.filter(|_| same)?))
        });
        let contained = known.clone().filter(|(other, _)| self.history.is_prefix(*other, data));
        let term = contained.map(|(_, term)| term).max();
        term.or_else(|| known.map(|(_, term)| term).max()).unwrap_or_default()
    }

    /// INV-29: a partial resync continues the very data the replica has.
    pub fn check_partial_resync(&mut self, host: usize, source: usize) {
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[source].redis.data);
        if !self.history.is_prefix(own_data, other_data) {
            let host_name = host_name(source);
            self.record_violation("INV-29", host, || {
                format!("partial resync from {host_name} over other data")
            });
        }
    }

    /// Before a replica flushes what it has for a file (INV-26, INV-27, INV-30).
    pub fn check_flush(&mut self, host: usize, sync: FullSync) {
        let source = sync.from.0;
        if self.hosts[source].foreign.is_some() {
            // A Redis whose hive is dead or frozen, or was a moment ago, goes on by itself to wherever
            // it was pointed.
            let awake = self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen);
            if awake && !self.net.had_fault(self.now, host, host, STABLE_PERIOD) {
                self.record_violation("INV-27", host, || "copies a stranger's data".into());
            }
            // From then on the stranger's data are data of this hive, for all anybody can tell.
            self.invariants.disabled = true;
            return;
        }
        let redis = &self.hosts[host].redis;
        let lost = self.history.acked_missing_from(redis.data, sync.data);
        if !redis.is_complete() || lost == 0 {
            return;
        }
        let (own_data, other_data) = (redis.data, sync.data);
        let host_name = host_name(source);
        let restored = |data| self.invariants.restored_lineage == Some(self.history.lineage(data));
        // Its leader stepped down when the other copy was worth more.
        let discardable = self.invariants.discardable_runs[host] == Some(redis.run_id);
        match (restored(own_data), restored(other_data)) {
            (false, true) => return,
            (true, false) => {
                return self.record_violation("INV-48", host, || {
                    format!("restored data wiped by {host_name}")
                });
            }
            _ => {}
        }
        if self.history.lineage(own_data) != self.history.lineage(other_data) {
            let measure = |data| (dataset_bytes(data) / MIB, data.keys());
            if measure(other_data) < measure(own_data) && !discardable {
                self.record_violation("INV-26", host, || {
                    format!("{lost} writes wiped by {host_name}")
                });
            }
            return;
        }
        // Without a hive beside it nobody keeps a Redis from going where it was pointed.
        let supervised = self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen);
        // A Redis whose master restarted goes back to that address by itself, before any hive can tell.
        let supervised =
            supervised && self.now - self.invariants.redis_started_at[source] > STABLE_PERIOD;
        // The master has gone on since the file was begun: its node knows the term of what it has now.
        let now = self.hosts[source].redis.data;
        let master = if self.history.is_prefix(other_data, now) { now } else { other_data };
        // The term of a replica of that side may only be known from the copy of its master, which is replaced too.
        let unknown = self.hosts[host]
            .sidecar
            .as_ref()
            .and_then(|sidecar| sidecar.election.local_copy().0?.term)
            .is_none();
        let discarded =
            self.invariants.discarded.iter().any(|data| self.history.is_prefix(own_data, *data));
        let discardable = discardable || (unknown && discarded);
        if self.ranks_first(host, (master, sync.offset)) && supervised && !discardable {
            self.record_violation("INV-30", host, || {
                format!("{lost} writes given up for {host_name}")
            });
        }
    }

    /// Five times a second: what may hold for a while only (INV-24, INV-32).
    pub fn run_periodic_checks(&mut self) {
        self.schedule_in(200 * MS, SimEvent::PeriodicChecks);
        self.invariants.rounds += 1;
        if self.invariants.rounds.is_multiple_of(5) {
            self.drop_links_to_dead_masters();
            self.send_replica_acks();
        }
        self.check_two_masters();
        self.check_planned_changes();
        (0..self.hosts.len()).for_each(|host| self.check_leader(host));
    }

    fn check_two_masters(&mut self) {
        let masters = |world: &World| {
            let mut routes: Vec<(usize, hive_election::HexId)> = Vec::new();
            for (host, machine) in world.hosts.iter().enumerate() {
                let Some(sidecar) = machine.sidecar.as_ref().filter(|sidecar| !sidecar.frozen)
                else {
                    continue;
                };
                if let Route::Forward { run_id, .. } = sidecar.route {
                    routes.push((host, run_id));
                }
            }
            routes
        };
        let routes = masters(self);
        let split_brain = routes.iter().any(|(a, run)| {
            routes.iter().any(|(b, other)| a < b && run != other && self.fully_connected(*a, *b))
        });
        if !split_brain {
            self.invariants.two_masters_since = None;
            return;
        }
        let since = *self.invariants.two_masters_since.get_or_insert(self.now);
        if self.now - since > MAX_SPLIT_BRAIN {
            let text = format!("{routes:?}");
            self.record_violation("INV-24", routes[0].0, || {
                format!("two masters take clients: {text}")
            });
        }
    }

    /// Whether two hives and everybody either of them reaches all reach each other, undisturbed.
    fn fully_connected(&self, a: usize, b: usize) -> bool {
        let duration = 200 * MS;
        self.net.is_stable(self.now, a, b, duration)
            && (0..self.hosts.len()).filter(|c| self.hosts[*c].sidecar.is_some()).all(|c| {
                c == a
                    || c == b
                    || (self.net.is_stable(self.now, a, c, duration)
                        && self.net.is_stable(self.now, b, c, duration))
            })
    }

    /// INV-32: a leader's own master is the run it announced, and a master.
    fn check_leader(&mut self, host: usize) {
        let machine = &self.hosts[host];
        let addr = self.redis_addr(host);
        let invalid = machine.sidecar.as_ref().is_some_and(|sidecar| {
            let leadership =
                sidecar.observed.leadership.filter(|_| sidecar.observed.role == NodeRole::Leader);
            let redis = &machine.redis;
            !sidecar.frozen
                && !redis.frozen
                && leadership.is_some_and(|leadership| {
                    leadership.master.addr == addr
                        && (!redis.is_master() || redis.run_id != leadership.master.run_id)
                })
        });
        let since = &mut self.invariants.false_leader_since[host];
        if !invalid {
            *since = None;
        } else if self.now - *since.get_or_insert(self.now) > MAX_DETECTION_TIME {
            self.record_violation("INV-32", host, || {
                "leads with a Redis that is not its master".into()
            });
        }
    }
}
