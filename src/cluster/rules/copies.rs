//! What each node records of its copy, and which copy is the best when none is current.
//!
//! The master records first, and a replica only records what its master has reported as recorded.
//! So within one term no record of a replica outranks the master's. But with `everysec`, a replica
//! that has kept running may have writes in memory that a power cut has taken from the master's disk.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Action, Cluster, Decision, Pod, Wait, require};
use crate::report::{Link, Refusal, ShardRecord};
use crate::table::Node;

impl<'a> Cluster<'a> {
    pub(super) fn record(&self, decision: &mut Decision) {
        let server = self.me.server;
        let record = if self.me.is_open_master() {
            self.own_position()
        } else {
            let announced = self.open_master().and_then(|master| master.server.record.clone());
            announced
                .filter(|it| server.has_reached(Some(&it.replid), it.offset) && server.is_linked())
                .filter(|it| it.was_master && !server.rewriting_aof)
                .map(|record| ShardRecord { was_master: false, absent: Vec::new(), ..record })
        };
        if record.is_some() && record != server.record {
            decision.actions.push(Action::Record(record));
        }
    }

    fn own_position(&self) -> Option<ShardRecord> {
        let (server, epoch) = (self.me.server, self.me.node().epoch);
        let replid = server.replid.clone().filter(|_| self.me.node().has_slots())?;
        let term = match &server.record {
            Some(last) if last.was_master && last.replid == replid => last.term,
            // Without an own record, an absent member may have any term of this epoch.
            None if !self.shard_has_loaded(self.shard()) => return None,
            _ => {
                let records = self.pods_of(self.shard()).filter_map(|it| it.server.record.as_ref());
                records.map(|record| record.term).max().unwrap_or(0).saturating_add(1)
            }
        };
        // A restart ends no absence, but a new epoch may follow a time as a replica.
        let has_same_epoch = server.record.as_ref().is_some_and(|last| last.epoch == epoch);
        let is_absent = |node: &&Node| {
            // The report can only announce an entry as a part of an earlier record.
            (self.view.absent.contains(&node.id) && server.record.is_some())
                || (has_same_epoch && server.has_excluded(node) && !server.hears(node))
        };
        let absent = server.table.others.iter().filter(is_absent).map(|it| it.id.to_string());
        let (offset, absent) = (server.offset, absent.collect());
        Some(ShardRecord { epoch, term, replid, offset, was_master: true, absent })
    }

    /// Succeeds if no member has a current copy, and this one has the best of all others.
    pub(super) fn has_best_copy(&self) -> Result<(), Wait> {
        let members = || self.pods_of(self.shard());
        if let Some(current) =
            members().find(|it| it.server.is_current() && !self.is_superseded(*it))
        {
            return Err(Wait::RunningCopy(current.member().to_owned()));
        }
        let has_all = self.shard_has_loaded(self.shard()) || self.needs_no_silent_member();
        require(has_all, Wait::AllMembers(self.shard()))?;
        if let Some(pod) = members().find(|pod| pod.server.withheld.is_some()) {
            return Err(Wait::Withheld(pod.member().to_owned()));
        }
        // All members must rank alike, so one without a record decides for the whole shard.
        let has_records = members()
            .all(|it| it.report.version > 0 && (it.server.record.is_some() || it.server.keys == 0));
        // An AOF has no offset, so offsets only compare replicas that have kept running.
        let has_offsets = members().all(|pod| pod.server.is_master() || pod.server.open);
        let best = members().max_by_key(|pod| {
            let offset = if has_offsets && pod.server.open { pod.server.offset } else { 0 };
            let (keys, was_master) = (pod.server.keys, pod.node().has_slots());
            let has_data = keys > 0 || pod.server.is_flushed;
            let unrecorded = (has_data, self.epoch_of_data(*pod), was_master, offset, keys);
            (recorded_rank(*pod).filter(|_| has_records), unrecorded, Reverse(pod.member()))
        });
        let on_disk = best.unwrap_or(self.me);
        let best = self.find_replica_ahead_of(on_disk)?.unwrap_or(on_disk);
        require(best.id() == self.me.id(), Wait::BetterCopy(best.member().to_owned()))?;
        require(!best.server.is_flushed, Wait::Flushed)?;
        // Until its rewrite has ended, the disk of the new master would have older data than both.
        let are_files_ready = on_disk.server.is_rescued && !best.server.rewriting_aof;
        let wait = Wait::FilesNotReady(on_disk.member().to_owned());
        require(best.id() == on_disk.id() || are_files_ready, wait)
    }

    /// The best replica that has kept running, and has all that this restarted master has recorded.
    /// It has every write that `WAIT` has confirmed, and lacks no more than a current replica.
    pub(super) fn find_replica_ahead_of(&self, master: Pod<'a>) -> Result<Option<Pod<'a>>, Wait> {
        // The master may have lost its slots to that replica already, and have only an older report of it.
        let record = master.server.record.as_ref().filter(|_| master.server.ends_at_record);
        let Some(record) = record else { return Ok(None) };
        let mut ahead = Vec::new();
        for pod in self.pods_of(self.shard()) {
            let (server, own) = (pod.server, pod.server.record.as_ref());
            if pod.node().master() != Some(master.id())
                || pod.report.version < 2
                || server.link == Link::Never
                || server.is_flushed
                || server.refusal == Some(Refusal::Disk)
                || master.server.has_excluded(pod.node())
            {
                continue;
            }
            let is_in = |it: &ShardRecord| server.replid.as_ref() == Some(&it.replid);
            if is_in(record) {
                ahead.extend((server.offset >= record.offset).then_some((false, pod)));
            } else if own.is_some_and(is_in) {
                // Its own record has ranked this stream below the master's.
            } else if own.is_some_and(|it| (it.epoch, it.term) >= (record.epoch, record.term)) {
                // The master has begun this stream in its last moment, too late for a record.
                ahead.push((true, pod));
            } else {
                let (master, replica) = (master.member().to_owned(), pod.member().to_owned());
                return Err(Wait::Incomparable { master, replica });
            }
        }
        let rank = |(is_later, pod): &(bool, Pod<'a>)| {
            (*is_later, pod.server.offset, Reverse(pod.member()))
        };
        Ok(ahead.into_iter().max_by_key(rank).map(|(_, pod)| pod))
    }

    /// Whether this former master can prove that no silent member has taken over, or can do so: its
    /// record lists them all as absent, and most masters know no later owner of its slots.
    fn needs_no_silent_member(&self) -> bool {
        let (server, me) = (self.me.server, self.me.node());
        let is_own = |it: &ShardRecord| it.epoch == me.epoch && !it.absent.is_empty();
        server.record.as_ref().is_some_and(is_own)
            && self.silent_nodes().all(|it| it.shard() != me.shard() || server.has_excluded(it))
            && self.is_confirmed_master()
    }

    /// Whether most masters answer, and no table has a later master of this shard than this node.
    pub(super) fn is_confirmed_master(&self) -> bool {
        let me = self.me.node();
        let entries = || self.pods.iter().flat_map(|pod| pod.table().nodes());
        let is_later = |it: &Node| it.shard() == me.shard() && it.epoch > me.epoch;
        let shards = |nodes: &mut dyn Iterator<Item = &Node>| {
            nodes.filter(|it| it.has_slots()).map(Node::shard).collect::<BTreeSet<_>>().len()
        };
        me.has_slots()
            && !entries().any(|it| it.has_slots() && is_later(it))
            && shards(&mut self.pods.iter().map(|pod| pod.node())) * 2 > shards(&mut entries())
    }

    /// Whether the shard has had a later master than this node's. After a partition in a resize, the
    /// former master stays one, with a few slots or none.
    fn is_superseded(&self, pod: Pod<'_>) -> bool {
        let mut masters = self.pods_of(self.shard()).map(Pod::node).filter(|it| it.has_slots());
        masters.any(|it| {
            Some(it.id) != pod.node().master() && Some(it.epoch) > self.epoch_of_data(pod)
        })
    }

    /// The epoch of the master whose data a node has. A table may have the epoch of whichever node
    /// has answered at the address of that master, so the master's own report comes first.
    fn epoch_of_data(&self, pod: Pod<'_>) -> Option<u64> {
        let owner = match pod.node().master() {
            Some(master) => pod.table().get(master)?,
            None => pod.node(),
        };
        let reported_epoch = self.pod(owner.id).map_or(owner.epoch, |owner| owner.node().epoch);
        owner.has_slots().then_some(owner.epoch.min(reported_epoch))
    }
}

/// Cluster also promotes a replica whose sidecar is dead. That master has no record of its epoch,
/// but Redis has written the epoch into `nodes.conf`.
fn recorded_rank(pod: Pod<'_>) -> Option<(u64, u64, u64, bool)> {
    let record = pod.server.record.as_ref()?;
    let as_master =
        (pod.node().has_slots() && record.term > 0).then_some((pod.node().epoch, 0, 0, true));
    as_master.max(Some((record.epoch, record.term, record.offset, record.was_master)))
}
