//! Checks of promotions, syncs and exits, which can lose data.

use hive_election::{Epoch, RedisAddr, RedisOrder, Route, Term};

use super::{STABLE_PERIOD, SentTransfer};
use crate::fault_model::Boundary;
use crate::history::Dataset;
use crate::redis::{FullSync, ReplicaLink, dataset_bytes};
use crate::sidecar::Sidecar;
use crate::world::{MS, Micros, SEC, World, host_name};

/// A promotion within this time of a leadership transfer counts as part of that switchover.
const TRANSFER_WINDOW: Micros = 3 * SEC;

/// How long a node may take to notice that a peer died: `--peer-timeout` and a margin.
const PEER_DETECTION_TIME: Micros = 1_100 * MS;

/// `--last-copy-timeout`
const LAST_COPY_TIMEOUT: Micros = 60 * SEC;

const MIB: u64 = 1 << 20;

/// Of two lineages, the larger one wins (ELECTION 2.4).
fn data_size(data: Dataset) -> impl Ord {
    (dataset_bytes(data) / MIB, data.keys())
}

impl World {
    /// Checks an order before a Redis executes it. INV-27: a foreign Redis must never get an order.
    pub(crate) fn check_order(&mut self, host: usize, order: RedisOrder) {
        if self.hosts[host].foreign.is_some() {
            self.record_violation("INV-27", host, || format!("a foreign Redis got {order:?}"));
        }
        let redis = &self.hosts[host].redis;
        if redis.follows_loader() && matches!(order, RedisOrder::Follow(_)) {
            self.invariants.abandoned_loads.insert(host);
        } else if !order.preserves_role() {
            self.invariants.abandoned_loads.remove(&host);
        }
        let promotable = redis.upstream.is_some() && !self.hosts[host].cannot_promote;
        if promotable && matches!(order, RedisOrder::Promote { .. }) {
            if self.config.persistence.is_none() && !redis.is_complete() && !redis.data.is_empty() {
                self.invariants.promoted_files.push(redis.data);
            }
            self.record_promoted_data(host);
            let data = self.data(host);
            let contained = self.contained_term(data).max(self.contained_lost_term(host));
            self.invariants.promoted_terms.extend(contained.map(|term| (host, (data, term))));
            let old = self.predecessor(host);
            (0..self.hosts.len()).for_each(|other| self.check_promotion(host, other, old));
            if let Some(old) = old {
                self.check_handover(host, old);
            }
        }
    }

    /// Compares the Redis of `host`, which is being promoted, with the host `other`. `other` must
    /// have no copy if the promoted Redis is empty (INV-25), no better copy (INV-28), and in a
    /// failover no open route to another running Redis (INV-31).
    fn check_promotion(&mut self, host: usize, other: usize, predecessor: Option<usize>) {
        let (winner, machine) = (&self.hosts[host].redis, &self.hosts[other]);
        if other == host || machine.foreign.is_some() || machine.outside || !machine.powered {
            return;
        }
        let (redis, host_name) = (&machine.redis, host_name(other));
        let is_stored =
            self.config.persistence.is_some() && !winner.is_complete() && !winner.data.is_empty();
        let has_copy =
            redis.alive && !redis.follows_loader() && (redis.is_complete() || redis.is_loading());
        if !winner.is_complete()
            && !is_stored
            && has_copy
            && !self.excuses_ignorance(host, other)
            && !self.excuses(
                Boundary::FailedProcess,
                redis.frozen || (!machine.listed && (!self.is_awake(other) || machine.throttled)),
            )
        {
            return self.record_violation("INV-25", host, || {
                format!("promoted while empty, but {host_name} has a copy")
            });
        }
        let hangs_in_script =
            redis.is_busy(self.now) && !redis.is_master() && self.config.sync_replicas == 0;
        let same = self.history.lineage(winner.data) == self.history.lineage(redis.data);
        if redis.alive
            && redis.is_complete()
            && same
            && self.history.acked_missing_from(redis.data, winner.data) > 0
            && self.ranks_first(other, (self.term_of(winner.data), winner.offset))
            && !self.excuses_missing_vote(host, other)
            && !self.excuses(Boundary::FailedProcess, redis.frozen || hangs_in_script)
            && !self.excuses(
                Boundary::UnconfirmedWrites,
                !self.reaches_quorum(other) && self.config.sync_replicas == 0,
            )
            && !self.excuses(Boundary::FirstRelease, self.loses_by_offset(other, winner.offset))
            && !self.excuses(Boundary::UnconfirmedWrites, !self.net.is_stable(self.now, host, other, 0))
            // A switchover compares only the copies that the old leader reaches.
            && !predecessor.is_some_and(|old| self.excuses_ignorance(old, other))
        {
            return self.record_violation("INV-28", host, || {
                format!("promoted, but {host_name} has a better copy")
            });
        }
        // The proxies forward nothing once their lease has ended.
        let route =
            machine.sidecar.as_ref().filter(|it| it.has_lease(self.now)).map(|it| &it.route);
        // A route to the promoted Redis itself loses no writes. A node can still have such a route
        // after the switchover of an acting leader was undone. Nor does a route to a Redis that has ended.
        let master = match route {
            Some(Route::Forward { run_id, .. }) if *run_id != winner.run_id => {
                self.host_of_run(*run_id)
            }
            _ => None,
        };
        // Without a quorum, that node may reach another side of a split brain and use its master. If the
        // winner is empty, that node may also still wait for the other side, by its own `--bootstrap-timeout`.
        let is_with_other_side = |master| {
            self.config.quorum < 2
                && (self.net.is_stable(self.now, other, master, 0) || !winner.is_complete())
                && self.excuses_ignorance(host, master)
        };
        // In a switchover the old master accepts no more writes, so routes to it are harmless.
        if let Some(master) =
            master.filter(|it| self.hosts[*it].redis.alive && predecessor.is_none())
            && !self.excuses_missing_vote(host, other)
            && !self.excuses_order_by_hand(master)
            && !is_with_other_side(master)
        {
            self.record_violation("INV-31", host, || {
                format!("promoted, but {host_name} has its route open")
            });
        }
    }

    /// Whether `winner` may have been elected without the vote of `other`.
    #[track_caller]
    fn excuses_missing_vote(&self, winner: usize, other: usize) -> bool {
        let voter = &self.hosts[other];
        let is_late = voter.drops_votes || voter.throttled || self.hosts[winner].throttled;
        self.excuses(Boundary::FailedProcess, !self.is_awake(other) || is_late)
            || self.excuses_ignorance(winner, other)
    }

    /// Whether this node could get the votes of a quorum. Without `--members`, the vote of a
    /// stopping node does not count, not even its own.
    fn reaches_quorum(&self, host: usize) -> bool {
        let votes = |voter: &usize| {
            let machine = &self.hosts[*voter];
            let counts = |it: &Sidecar| self.config.members > 0 || it.stopping_since.is_none();
            machine.sidecar.as_ref().is_some_and(counts) && self.net.can_reach_peer(host, *voter)
        };
        let quorum = self.config.quorum as usize;
        quorum < 2 || (0..self.hosts.len()).filter(votes).count() >= quorum
    }

    /// Whether the last leadership of this node has ended in a switchover.
    pub(crate) fn has_handed_over(&self, host: usize) -> bool {
        let sidecar = self.hosts[host].sidecar.as_ref();
        sidecar.is_some_and(|it| it.handed_to.is_some())
    }

    /// If the promotion of this host's Redis is part of a switchover, the host of the old master.
    fn predecessor(&self, host: usize) -> Option<usize> {
        let addr = self.redis_addr(host);
        // A leadership transfer no longer counts once any node has begun its epoch or a later one since,
        // unless the news is still on its way.
        let announced = &self.invariants.announcements;
        let open = |transfer: &SentTransfer| {
            let mut known = announced.iter().filter(|it| it.host == host || self.now - it.at > MS);
            known.all(|entry| entry.epoch < transfer.epoch || entry.at < transfer.sent_at)
        };
        let recent = |transfer: &&SentTransfer| {
            // If both servers have ended since, a promotion begins with other data, and is no switchover.
            let is_alive = |run| self.host_of_run(run).is_some_and(|it| self.hosts[it].redis.alive);
            (is_alive(transfer.old_master) || is_alive(transfer.new_master))
                && transfer.to == host
                && self.now - transfer.sent_at < TRANSFER_WINDOW
                && open(transfer)
        };
        let ordered =
            self.invariants.transfers.iter().rev().find(recent).map(|transfer| transfer.old_master);

        if let Some(run) = ordered {
            return self.host_of_run(run).filter(|old| *old != host);
        }
        // An acting leader that promotes its own Redis sends no transfer. It demotes the old master
        // first.
        let sidecar = self.hosts[host].sidecar.as_ref()?;
        let is_successor = sidecar.handed_to == Some(sidecar.me);
        let announcement = announced.last().filter(|it| it.host == host && is_successor)?;
        let old = self.host_of_run(announcement.run_id).filter(|old| *old != host)?;
        let redis = &self.hosts[old].redis;
        let demoted = [Some(addr), Some(RedisAddr::DETACHED)].contains(&redis.upstream);
        (redis.alive && demoted).then_some(old)
    }

    /// INV-37: the new master of a switchover holds every acknowledged write of the old one.
    fn check_handover(&mut self, host: usize, old: usize) {
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[old].redis.data);
        let missing = self.history.acked_missing_from(other_data, own_data);
        if missing > 0
            && !self.excuses(Boundary::DiscardedByPerson, self.replaces(own_data, other_data))
        {
            let host_name = host_name(old);
            self.record_violation("INV-37", host, || {
                format!("takes over without {missing} writes of {host_name}")
            });
        }
    }

    /// Whether the copy of this host ranks before `other`, a term and offset of the same
    /// lineage. Copies rank by term, then by offset.
    fn ranks_first(&self, host: usize, other: (Term, u64)) -> bool {
        let machine = &self.hosts[host];
        let (data, offset) = (machine.redis.data, machine.redis.offset);
        let copy = machine.sidecar.as_ref().and_then(|sidecar| sidecar.election.local_copy().0);
        // A sidecar that has started during a load takes the term from the metadata afterwards.
        let info = machine.redis.replication_info(self.now, 0);
        let stored = || Some(machine.redis.metadata?.copy_matching(&info)?.term);
        let term = copy.and_then(|copy| copy.term).or_else(|| self.contained_term(data));
        let term = term.or_else(stored).unwrap_or_else(|| self.term_of(data));
        (term, offset) > other
    }

    /// Whether any node runs the first release, which has no terms, and the copy of this host is not
    /// beyond `offset`.
    fn loses_by_offset(&self, host: usize, offset: u64) -> bool {
        self.hosts.iter().any(|it| it.old_version) && self.hosts[host].redis.offset <= offset
    }

    /// Estimates the term of `data`: the newest term among the nodes' copies that are a prefix of
    /// `data`. If none of them has a known term, returns the newest term of any copy, because an
    /// unknown term may be as new as any other.
    fn term_of(&self, data: Dataset) -> Term {
        let newest = || self.known_terms().map(|(_, term)| term).max();
        self.contained_term(data).or_else(newest).unwrap_or_default()
    }

    fn contained_term(&self, data: Dataset) -> Option<Term> {
        let contained =
            self.known_terms().filter(|(other, _)| self.history.is_prefix(*other, data));
        contained.map(|(_, term)| term).max()
    }

    /// A node may still report the copy of a Redis that has ended. Returns the newest term among such
    /// reports whose offset the Redis of this host has reached in the same stream.
    fn contained_lost_term(&self, host: usize) -> Option<Term> {
        let redis = &self.hosts[host].redis;
        let terms = self.hosts.iter().filter_map(|machine| {
            let copy = machine.sidecar.as_ref()?.election.local_copy().0?;
            let has_ended = !machine.redis.alive || machine.redis.run_id != copy.info.run_id;
            let is_contained = copy.info.replid == redis.replid && copy.offset <= redis.offset;
            copy.term.filter(|_| has_ended && is_contained && copy.is_complete())
        });
        terms.max()
    }

    /// The data of each complete copy whose node knows its term.
    fn known_terms(&self) -> impl Iterator<Item = (Dataset, Term)> {
        self.hosts.iter().filter_map(|machine| {
            let copy = machine.sidecar.as_ref()?.election.local_copy().0?;
            let same = copy.info.replid == machine.redis.replid && machine.redis.is_complete();
            Some((machine.redis.data, copy.term.filter(|_| same)?))
        })
    }

    /// INV-29: a partial resync continues exactly the data that the replica has.
    pub(crate) fn check_partial_resync(&mut self, host: usize, source: usize) {
        self.invariants.abandoned_loads.remove(&host);
        let (own_data, other_data) = (self.hosts[host].redis.data, self.hosts[source].redis.data);
        if !self.history.is_prefix(own_data, other_data) {
            let host_name = host_name(source);
            self.record_violation("INV-29", host, || {
                format!("partial resync from {host_name} over other data")
            });
        }
    }

    /// Checks a replica that is about to flush its data for a full sync. The new data must not come
    /// from a foreign Redis (INV-27), replace restored data (INV-48), be a smaller data set of
    /// another lineage (INV-26), or rank lower in the same lineage (INV-30).
    pub(crate) fn check_flush(&mut self, host: usize, sync: FullSync) {
        let source = sync.from.0;
        if self.hosts[source].foreign.is_some() {
            let is_unguarded =
                !self.is_awake(host) || self.net.had_fault(self.now, host, host, STABLE_PERIOD);
            if self
                .excuses(Boundary::NoFence, is_unguarded && !self.hosts[host].redis.has_fenced_link)
            {
                self.invariants.copied_strangers.insert(source);
            } else {
                self.record_violation("INV-27", host, || "copies a foreign Redis".into());
            }
            return;
        }
        self.invariants.has_unguarded_load |=
            self.hosts[source].redis.follows_loader() && self.is_unguarded(host);
        let was_unguarded = self.invariants.unguarded_copies.remove(&host);
        if self.is_unguarded(host) {
            self.invariants.unguarded_copies.insert(host);
        }
        let (redis, host_name) = (&self.hosts[host].redis, host_name(source));
        let (own_data, other_data) = (redis.data, sync.data);
        let lost = self.history.acked_missing_from(own_data, other_data);
        if !redis.is_complete()
            || lost == 0
            || self.excuses(Boundary::DiscardedByPerson, self.replaces(other_data, own_data))
        {
            return;
        }
        let invariant = if self.replaces(own_data, other_data) {
            let is_excused = self.excuses_lost_restore(host, other_data)
                || self.excuses_unguarded_sync(host)
                || self.excuses(
                    Boundary::UnconfirmedWrites,
                    was_unguarded && self.config.sync_replicas == 0,
                );
            (!is_excused).then_some("INV-48")
        } else if self.history.lineage(own_data) != self.history.lineage(other_data) {
            let unreplicated = self.term_of(own_data).epoch == Epoch(0) && other_data.keys() > 0;
            let is_younger = self.history.lineage(other_data) < self.history.lineage(own_data);
            let is_wrong = data_size(other_data) < data_size(own_data)
                && !self.excuses(Boundary::UnconfirmedWrites, unreplicated && is_younger)
                && !self.excuses_discarding(host)
                && !self.excuses_unguarded_sync(host)
                && !self.excuses(Boundary::NoFence, self.is_strangers_data(other_data));
            is_wrong.then_some("INV-26")
        } else {
            self.discards_better_copy(host, sync).then_some("INV-30")
        };
        if let Some(invariant) = invariant {
            self.record_violation(invariant, host, || {
                format!("{lost} writes wiped by {host_name}")
            });
        }
    }

    fn is_strangers_data(&self, data: Dataset) -> bool {
        let mut copied = self.invariants.copied_strangers.iter();
        copied.any(|host| self.history.lineage(self.data(*host)) == self.history.lineage(data))
    }

    /// Whether the restored or imported data of this host may be replaced by the `earlier` data.
    fn excuses_lost_restore(&self, host: usize, earlier: Dataset) -> bool {
        let data = self.data(host);
        // Without a quorum, each side of a split brain may restore data, and one of them must lose.
        let is_apart = self.config.quorum <= 1 && self.is_loaded_apart(data, earlier);
        let has_old_version = self.hosts.iter().any(|it| it.old_version && it.sidecar.is_some());
        self.excuses(Boundary::DiscardedByPerson, !self.is_reported_as_restored(data))
            || self.excuses(
                Boundary::DiscardedByPerson,
                self.invariants.abandoned_loads.contains(&host),
            )
            || self.excuses(Boundary::UnconfirmedWrites, is_apart)
            || self.excuses(Boundary::FirstRelease, has_old_version)
    }

    /// A Redis asks for a full sync by itself while its sidecar cannot act, or has just not answered it.
    fn excuses_unguarded_sync(&self, host: usize) -> bool {
        let busy_until = self.hosts[host].redis.busy_until;
        let was_busy = busy_until > 0 && self.now < busy_until + STABLE_PERIOD;
        let is_plain = !self.hosts[host].redis.has_fenced_link;
        self.excuses(Boundary::NoFence, is_plain && (!self.is_awake(host) || was_busy))
    }

    /// Whether this full sync replaces a copy that ranks before the master's, without an excuse.
    fn discards_better_copy(&self, host: usize, sync: FullSync) -> bool {
        let source = sync.from.0;
        // The master may have written more since its snapshot. Its node only knows the term of the
        // current data, so that data is used for the ranking if it continues the snapshot.
        let current = self.data(source);
        let master = if self.history.is_prefix(sync.data, current) { current } else { sync.data };
        let promoted = self.invariants.promoted_terms.get(&source);
        let promoted = promoted.filter(|(data, _)| self.history.is_prefix(*data, master));
        let known =
            promoted.map(|(_, term)| term).max(self.invariants.master_terms.get(&sync.replid));
        let term = self.term_of(master).max(known.copied().unwrap_or_default());
        // The replicas of a leader that stepped down lose with it.
        let is_on_losing_side =
            self.invariants.discarded.iter().any(|it| self.history.is_prefix(self.data(host), *it));
        let is_continued = |file: &Dataset| {
            [self.data(host), sync.data].iter().any(|data| self.history.is_prefix(*file, *data))
        };
        self.ranks_first(host, (term, sync.offset))
            && !self.excuses_discarding(host)
            && !self.excuses(Boundary::FirstRelease, self.loses_by_offset(host, sync.offset))
            && !self.excuses_unguarded_sync(host)
            && !self.excuses(Boundary::UnconfirmedWrites, is_on_losing_side)
            && !self.excuses(
                Boundary::UnconfirmedWrites,
                self.invariants.promoted_files.iter().any(is_continued),
            )
    }

    /// INV-42: a stopping node with the last copy stays until another node has the data, or until
    /// `--last-copy-timeout` has passed without any node copying it.
    pub(crate) fn check_last_copy(&mut self, host: usize) {
        if self.write_files(host) {
            return;
        }
        let machine = &self.hosts[host];
        let stopping = machine.sidecar.as_ref().and_then(|sidecar| sidecar.stopping_since);
        let redis = &machine.redis;
        let (complete, own_data) = match redis.link {
            // A Redis that is loading a full sync counts as having that copy, because the load
            // completes even if the master is gone.
            ReplicaLink::Loading(sync) if sync.from.0 != host && !redis.follows_loader() => {
                (true, sync.data)
            }
            _ => (redis.is_complete(), redis.data),
        };
        if !complete
            || !redis.alive
            || own_data.keys() == 0
            || self.history.acked_missing_from(own_data, Dataset::EMPTY) == 0
        {
            return;
        }
        let source = (host, redis.generation);
        let lineage = self.history.lineage(own_data);
        let others = || {
            let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
            others.filter(|(_, machine)| machine.foreign.is_none() && machine.redis.alive)
        };
        let copies: Vec<Dataset> = others()
            .filter(|(_, it)| it.redis.is_complete())
            .map(|(_, it)| it.redis.data)
            .collect();
        if copies.iter().any(|data| self.history.lineage(*data) == lineage) {
            return;
        }
        // The data of a leader that lost a split brain is replaced even if its node stays.
        let has_lost = self.invariants.discarded.contains(&own_data)
            && machine.discardable_run.is_some_and(|(run, _)| run == redis.run_id);
        let has_failed = self.is_reported_as_not_restored(own_data);
        let loses_to = |data: &Dataset| match self.replaces(own_data, *data) {
            true => self.excuses(Boundary::DiscardedByPerson, has_failed),
            false => {
                self.excuses(Boundary::DiscardedByPerson, self.replaces(*data, own_data))
                    || self.excuses(
                        Boundary::UnconfirmedWrites,
                        data_size(*data) > data_size(own_data),
                    )
            }
        };
        // The size of another data set changes with every write, so its last report counts too.
        let peers = machine.sidecar.iter().flat_map(|sidecar| sidecar.election.status().peers);
        let mut reported = peers.filter(|peer| peer.reachable).filter_map(|peer| peer.copy);
        let knows_larger = reported.any(|it| it.in_sync && it.info.keys > own_data.keys());
        let is_being_copied = others().any(|(_, machine)| match machine.redis.link {
            ReplicaLink::Transfer(sync) => sync.from == source && self.now < sync.ends_at,
            ReplicaLink::Loading(sync) => sync.from == source,
            _ => false,
        });
        let waited = stopping.is_some_and(|since| self.now - since >= LAST_COPY_TIMEOUT);
        let just_died = (0..self.hosts.len()).any(|at| {
            let machine = &self.hosts[at];
            let restarted = machine.redis.generation > 1 && !machine.redis.is_complete();
            let lost = (!machine.redis.alive || restarted)
                && !machine.witness
                && machine.foreign.is_none();
            lost && self.net.had_fault(self.now, host, at, PEER_DETECTION_TIME)
        });
        let is_excused = self.excuses(Boundary::LostCopies, waited && !is_being_copied)
            || self.excuses(Boundary::UnconfirmedWrites, has_lost)
            || copies.iter().any(loses_to)
            || self.excuses(Boundary::Settling, just_died)
            || self.excuses(Boundary::UnconfirmedWrites, knows_larger);
        if !is_excused {
            let keys = own_data.keys();
            self.record_violation("INV-42", host, || {
                format!("ends with the last copy of {keys} keys")
            });
        }
    }
}
