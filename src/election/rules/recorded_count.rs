//! `--persistence`: when a copy still counts for `--sync-replicas` after its Redis has restarted
//! (ELECTION 9.12). A quorum of such volumes is enough to serve, as in Raft.
//!
//! Invariant: while a record has `counts_until`, its files have every write that the node has confirmed,
//! and the node takes part in no later epoch and reports no lost copy.

use crate::facts::Facts;
use crate::{Epoch, LineageId};

/// Without a leader, or under one that is stopping, a record allows this many epochs in advance. A disk
/// may be slower than a vote or a switchover may take, and the attempts that fail meanwhile use about
/// 20 epochs a second for each member.
const EPOCH_RESERVE: u64 = 1000;

/// Whether the settings of this node and of all that it hears let a stored copy count.
fn is_allowed(facts: &Facts) -> bool {
    let settings = &facts.settings;
    let is_allowed = facts.volume.fsyncs_always()
        && !settings.sync_preferred
        && !settings.waits_for_all_volumes
        && facts.heartbeats().all(|(_, _, it)| it.counts_stored_copies);
    is_allowed || (settings.persistence && ablated!(facts, volume_always_counts))
}

/// What the record of a copy that counts should have in `counts_until`.
pub(crate) fn wanted_epoch(facts: &Facts) -> Option<Epoch> {
    let highest = facts.epochs.highest();
    let hears_of_leader = facts.heartbeats().any(|(_, _, it)| it.following.is_some());
    let is_leader_stopping = facts
        .leadership()
        .is_some_and(|it| facts.heartbeat(it.leader).is_some_and(|leader| leader.stopping));
    let epoch = match facts.counts_until() {
        _ if (facts.leadership().is_some() || hears_of_leader) && !is_leader_stopping => highest,
        Some(allowed) if allowed >= highest => allowed,
        _ => Epoch(highest.0 + EPOCH_RESERVE),
    };
    (is_allowed(facts) && epoch < Epoch::MAX).then_some(epoch)
}

/// Whether the local Redis has a stored copy whose record proves that it counts.
pub(crate) fn is_proved(facts: &Facts) -> bool {
    let Some(record) = facts.volume.stored_record() else { return false };
    // The volume of another hive proves nothing of the writes of this one.
    let is_own = |lineage: LineageId| lineage.is_same_data_set(record.position.lineage);
    let mut lineages =
        facts.copies().filter(|it| !it.provisional_lineage).filter_map(|it| it.lineage);
    // New members may confirm writes that a quorum of the recorded list would not have.
    let has_same_members =
        facts.membership.data_members().all(|name| record.members.contains(name));
    record.counts_until.is_some_and(|epoch| facts.epochs.is_plausible(epoch))
        && (has_same_members || ablated!(facts, sync_own_list_only))
        && is_allowed(facts)
        && (lineages.all(is_own) || ablated!(facts, volume_counts_in_conflict))
}

/// How many of `total` data members need a copy that counts, so that one of them has each acknowledged write.
///
/// With volumes that is at least half of them. A record keeps only the lowest `--sync-replicas`, so after
/// restarts the other members may have confirmed writes with fewer copies, and only they know of that.
pub(crate) fn needed_copies(facts: &Facts, total: usize, tolerated_losses: u32) -> usize {
    let has_volumes =
        facts.settings.persistence || facts.heartbeats().any(|(_, _, it)| it.volume.is_some());
    let needs_half =
        has_volumes && !facts.settings.sync_preferred && !ablated!(facts, volume_minority_counts);
    let least = if needs_half { total.div_ceil(2) } else { 0 };
    total.saturating_sub(tolerated_losses as usize).max(least)
}

/// Whether a person starts the hive without a member. The winner then outranks all other disks, so
/// they must not start without it before they have copied it.
pub(crate) fn is_overruled(facts: &Facts) -> bool {
    facts.counts_until().is_some()
        && facts.names_to_start_without().next().is_some()
        && !ablated!(facts, volume_counts_in_conflict)
}

/// Whether the copy may count again after a restart, so that its loss must not be reported yet.
pub(crate) fn may_be_on_disk(facts: &Facts) -> bool {
    let is_unknown =
        facts.settings.persistence && !facts.settings.sync_preferred && !facts.volume.is_read();
    facts.counts_until().is_some() || is_unknown
}
