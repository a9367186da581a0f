//! `--persistence`: the last guard for the files on the volume (ELECTION 9.9).
//!
//! Invariant: the files are rescued before any order replaces them, unless the master contains them.
//! That does not depend on the election having chosen the right master, or on what Redis has in
//! memory.
//!
//! Most rescues are routine, and later ones displace them. A copy that is known to have writes which the
//! hive lacks is *kept* until a person deletes it. If a rescue fails, the node waits unless the master has
//! every confirmed write of the files.

use alloc::collections::BTreeMap;

use crate::facts::Facts;
use crate::rules::{PauseState, SyncReplicas};
use crate::{DataCopy, Master, ReplId, RunId, VolumeOrder, VolumeResult, WriteLevel, lost_bytes};

/// How much of the local copy another one is known to contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Contained {
    #[default]
    Unknown,
    /// All up to its position. The files of a stored copy may have more than their record says.
    Position,
    /// All that the master of its stream has sent.
    Stream,
}

#[derive(Debug, Default)]
pub(crate) struct RescueState {
    /// The Redis processes that had a copy of the local lineage while the local Redis was detached,
    /// and how much of it their stored copies contained. A promotion gives them a new
    /// stream, and `start-without` a new lineage, after which nothing else shows either.
    related_runs: BTreeMap<RunId, Contained>,
    /// The stored copy has confirmed writes of later epochs than the running hive has had.
    has_diverged: bool,
    /// The position of the copy when its rescue was last ordered, and how that has ended.
    attempt: Option<((ReplId, u64), Option<VolumeResult>)>,
}

impl RescueState {
    pub(crate) fn refresh_related_runs(&mut self, facts: &Facts) {
        // All of this describes the files from before the link came up.
        if facts.local.actual_copy().is_some_and(|own| own.in_sync || own.info.link_up) {
            *self = RescueState::default();
        }
        let Some(own) = facts.copy_on_volume() else { return };
        for copy in facts.copies().filter(|_| own.info.is_detached()) {
            let contains = copy.info.replid == own.info.replid && copy.offset >= own.offset;
            if copy.info.is_attached() {
                self.related_runs.remove(&copy.info.run_id);
            } else if copy.lineage.is_some() && copy.lineage == own.lineage {
                let contained = self.related_runs.entry(copy.info.run_id).or_default();
                *contained = match copy.stored {
                    None => *contained,
                    Some(_) if !contains => Contained::Unknown,
                    Some(stored) if stored.was_master => Contained::Stream,
                    Some(_) => Contained::Position,
                };
            }
        }
    }

    /// The rescue that has to come before the files are replaced by the data of `master`, or without
    /// one, by other data.
    pub(crate) fn required_rescue(
        &mut self,
        facts: &Facts,
        master: Option<&Master>,
    ) -> Option<VolumeOrder> {
        let own = facts.copy_on_volume();
        if !self.may_have_own_writes(facts, own, master) {
            return None;
        }
        let keep = own.is_some_and(|own| self.must_keep(facts, &own, master));
        // The files of a copy that does not run stay the same, even if their record is voided.
        let running = own.filter(DataCopy::is_running);
        let position = running.map(|it| (it.info.replid, it.info.offset)).unwrap_or_default();
        let attempt = self.attempt.filter(|(at, _)| *at == position);
        match attempt.and_then(|(_, result)| result) {
            Some(VolumeResult::Done) => None,
            Some(VolumeResult::Failed)
                if own.is_none_or(|it| !self.must_succeed(facts, &it, master)) =>
            {
                None
            }
            result => {
                self.attempt = Some((position, result));
                Some(VolumeOrder::Rescue { keep })
            }
        }
    }

    /// Whether the local Redis does not follow because a rescue that must succeed has failed.
    pub(crate) fn awaits_rescue(
        &self,
        facts: &Facts,
        sync: &SyncReplicas,
        pause: &PauseState,
    ) -> bool {
        let failed = matches!(self.attempt, Some((_, Some(VolumeResult::Failed))));
        let own = facts.copy_on_volume().filter(|own| failed && own.info.is_detached());
        own.zip(pause.master_to_follow(facts, sync))
            .is_some_and(|(own, master)| self.must_succeed(facts, &own, Some(&master)))
    }

    fn may_have_own_writes(
        &self,
        facts: &Facts,
        own: Option<DataCopy>,
        master: Option<&Master>,
    ) -> bool {
        let Some(info) = facts.local.info() else { return false };
        // This guard has already let the restore or the import begin that Redis loads.
        if ablated!(facts, volume_no_rescue) || info.is_loading_from_sidecar() {
            return false;
        }
        // Files without a record may hold anything, unless Redis has just loaded no key from them.
        let Some(own) = own else { return !facts.volume.is_stored() || info.keys > 0 };
        // A running copy loads a restore or an import only while it is in sync with its master.
        let Some(master) = master else { return !own.is_running() };
        // The files of a master have more than its record says.
        let was_master = own.stored.is_some_and(|stored| stored.was_master);
        let needed = if own.is_running() { Contained::Position } else { Contained::Stream };
        let recorded = facts.volume.record().map(|record| record.writes);
        (own.is_unknown() || recorded.max(Some(facts.write_level())) > Some(WriteLevel::Unwritten))
            && (was_master || self.contained(facts, &own, master) < needed)
    }

    fn contained(&self, facts: &Facts, own: &DataCopy, master: &Master) -> Contained {
        let contained = match facts.copy_of_master(master).map(|it| it.info) {
            // A replica cannot be ahead in its master's stream, even if it was read later.
            Some(theirs) if own.info.replid == theirs.replid => Contained::Stream,
            Some(theirs)
                if own.info.shares_replid(&theirs) && lost_bytes(&own.info, &theirs) == 0 =>
            {
                Contained::Position
            }
            _ => Contained::Unknown,
        };
        contained.max(self.related_runs.get(&master.run_id).copied().unwrap_or_default())
    }

    /// Whether the files must stay until their rescue has succeeded. A node confirms no write beyond the
    /// position of its copy, so a master that contains that position has them all.
    fn must_succeed(&self, facts: &Facts, own: &DataCopy, master: Option<&Master>) -> bool {
        let may_lack_confirmed = facts.settings.sync_replicas > 0
            && master.is_none_or(|master| self.contained(facts, own, master) < Contained::Position)
            && !facts.is_named(&facts.membership.name);
        may_lack_confirmed || self.must_keep(facts, own, master)
    }

    /// Whether the hive may lack confirmed writes of this copy: it is another data set, the hive was
    /// started without it or from an earlier position, or it has diverged. A person who names the
    /// member discards its copy.
    fn must_keep(&self, facts: &Facts, own: &DataCopy, master: Option<&Master>) -> bool {
        let is_other_lineage = master.is_none_or(|master| {
            (own.is_unknown() || own.lineage.is_some_and(|lineage| lineage != master.lineage))
                && !own.provisional_lineage
                && !self.related_runs.contains_key(&master.run_id)
        });
        let is_beyond_start = facts.started_from().zip(own.term).is_some_and(|(start, term)| {
            own.lineage == Some(start.lineage)
                && (term, own.offset) > (start.term, start.offset)
                && term.epoch < start.epoch
                && !ablated!(facts, volume_keeps_no_later_copy)
        });
        (is_other_lineage || self.has_diverged || is_beyond_start)
            && !facts.is_named(&facts.membership.name)
    }

    pub(crate) fn record_divergence(&mut self) {
        self.has_diverged = true;
    }

    pub(crate) fn record_result(&mut self, result: VolumeResult) {
        if let Some((_, outcome)) = &mut self.attempt {
            *outcome = Some(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{copy, default_settings};
    use crate::{HexId, ReplicationInfo};

    #[test]
    fn a_copy_that_the_master_lacks_is_rescued_and_another_data_set_must_be() {
        let mut facts = Facts::example(default_settings());
        let master = facts.join_leader(2).master;
        facts.refresh_write_level();
        facts.hear_member(2, |it| it.copy = Some(copy(2, None)));
        assert_eq!(RescueState::default().required_rescue(&facts, Some(&master)), None);

        let info = ReplicationInfo { replid: HexId([7; 20]), ..copy(2, None).info };
        facts.hear_member(2, |it| it.copy = Some(DataCopy { info, ..copy(2, None) }));
        for (master, keep) in [(master, false), (Master { lineage: info.replid, ..master }, true)] {
            let (mut rescue, order) = (RescueState::default(), Some(VolumeOrder::Rescue { keep }));
            assert_eq!(rescue.required_rescue(&facts, Some(&master)), order);
            rescue.record_result(VolumeResult::Failed);
            assert_eq!(rescue.required_rescue(&facts, Some(&master)), order.filter(|_| keep));
            rescue.record_result(VolumeResult::Done);
            assert_eq!(rescue.required_rescue(&facts, Some(&master)), None);
        }
    }

    #[test]
    fn that_a_master_contained_the_copy_is_forgotten_when_a_link_comes_up() {
        let mut facts = Facts::example(default_settings());
        facts.join_leader(2);
        assert!(facts.local.actual_copy().is_some_and(|own| own.info.link_up && !own.in_sync));
        let mut rescue = RescueState::default();
        rescue.related_runs.insert(copy(3, None).info.run_id, Contained::Stream);
        rescue.refresh_related_runs(&facts);
        assert!(rescue.related_runs.is_empty());
    }
}
