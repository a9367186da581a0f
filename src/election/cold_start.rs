//! `--persistence`: an election without a running copy (ELECTION 9.4 to 9.6).
//!
//! A member that is switched off may have the newest disk, so the hive waits for all members,
//! without a limit. Only a person can tell that one will not return: `redis-hive start-without`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::timers::START_WITHOUT_TIMEOUT;
use crate::{
    AdminResult, DataCopy, Election, HexId, NodeId, StoredCopy, Term, Time, WaitKind, WaitReason,
};

#[derive(Debug, Default)]
pub(crate) struct ColdStart {
    request: Option<StartRequest>,
    /// Why the stored copy that this node is promoting has won, for the journal.
    pub(crate) win_reason: Option<String>,
}

/// A `start-without` that this node has accepted. Its heartbeats pass it on to the other nodes,
/// because any of them may have the best copy.
#[derive(Debug)]
struct StartRequest {
    token: u64,
    names: Vec<String>,
    received_at: Time,
}

impl ColdStart {
    pub(crate) fn requested_names(&self) -> Vec<String> {
        self.request.as_ref().map_or(Vec::new(), |request| request.names.clone())
    }
}

impl Election {
    // --- Which members are needed ---

    /// Checks that a running copy takes part in the election, or else every member with a disk (rule
    /// 9.4). Only the peers for which `takes_part` is true count.
    pub(crate) fn require_disks(
        &self,
        takes_part: impl Fn(NodeId) -> bool,
    ) -> Result<(), WaitReason> {
        let mut heard = self.peers.heartbeats(self.now());
        let has_volumes = self.settings.persistence || heard.any(|(_, _, it)| it.volume.is_some());
        if !has_volumes || ablated!(self, volume_any_members) {
            return Ok(());
        }
        let present = self.present_members(&takes_part);
        if present.iter().any(|(_, copy)| copy.is_running()) {
            return Ok(());
        }
        let mut missing = self.missing_members(&takes_part);
        missing.retain(|name| !self.starts_without(name));
        if !missing.is_empty() {
            return Err(WaitKind::Disks.with_text(format!(
                "no copy is running, and the volume of {} may have the newest data",
                missing.join(" or ")
            )));
        }
        let with_keys = present.iter().filter(|(_, copy)| copy.info.keys > 0);
        let rivals: Vec<&str> =
            with_keys.map(|(name, _)| *name).filter(|name| !self.starts_without(name)).collect();
        if rivals.len() > 1 && present.iter().all(|(_, copy)| !copy.has_data()) {
            return Err(WaitKind::Disks.with_text(format!(
                "the volumes of {} have data but no record of its age: \
                 name all but the newest to `redis-hive start-without`",
                rivals.join(" and ")
            )));
        }
        Ok(())
    }

    /// This node and the reachable peers whose Redis answers, by name.
    fn present_members(&self, takes_part: impl Fn(NodeId) -> bool) -> Vec<(&str, DataCopy)> {
        let peers = self.peers.reachable(self.now());
        let peers = peers.filter(|(node, _, it)| it.redis_responsive && takes_part(*node));
        let peers = peers.filter_map(|(_, _, it)| Some((it.membership.name.as_str(), it.copy?)));
        let own = self.local.responsive_copy().map(|copy| (self.membership.name.as_str(), copy));
        own.into_iter().chain(peers).collect()
    }

    /// The members with a Redis, by `--members` or by the record of a stored copy, that are not
    /// present.
    pub(crate) fn missing_members(&self, takes_part: impl Fn(NodeId) -> bool) -> Vec<String> {
        let listed = self.membership.members.iter().filter(|it| !it.witness).map(|it| &it.name);
        let heard = self.peers.heartbeats(self.now()).filter_map(|(_, _, it)| it.volume.as_ref());
        let own = self.volume.stored_record().map(|record| &record.members);
        let recorded = heard.map(|volume| &volume.members).chain(own).flatten();
        let all: BTreeSet<&String> = listed.chain(recorded).collect();
        let present = self.present_members(takes_part);
        let is_missing = |name: &&String| present.iter().all(|(it, _)| it != name);
        all.into_iter().filter(is_missing).cloned().collect()
    }

    // --- A person starts without some of them ---

    pub(crate) fn handle_start_without(&mut self, token: u64, names: Vec<String>) {
        match self.validate_start_without(&names) {
            Ok(()) => {
                self.cold_start.request =
                    Some(StartRequest { token, names, received_at: self.now() });
            }
            Err(reason) => self.respond(token, AdminResult::Conflict, reason),
        }
    }

    fn validate_start_without(&self, names: &[String]) -> Result<(), String> {
        if !self.settings.persistence {
            return Err(String::from("this node has no --persistence, so it waits for no volume"));
        }
        if let Some(leadership) = self.leadership() {
            return Err(format!("the hive has started: {} leads", leadership.leader));
        }
        if self.cold_start.request.is_some() {
            return Err(String::from("another start-without is running"));
        }
        let (present, missing) = (self.present_members(|_| true), self.missing_members(|_| true));
        for name in names.iter().filter(|name| !missing.contains(name)) {
            match present.iter().find(|(it, _)| it == name) {
                None => return Err(format!("{name} is no member: see `redis-hive status`")),
                Some((_, copy)) if copy.has_data() => {
                    return Err(format!("{name} is running, and takes part with its data"));
                }
                Some(_) => {}
            }
        }
        if let Some(name) = missing.iter().find(|name| !names.contains(name)) {
            return Err(format!("{name} is missing too: start it, or name it as well"));
        }
        if let Some((name, _)) = present.iter().find(|(_, copy)| copy.info.loading) {
            return Err(format!("{name} still loads its data: try again when it has finished"));
        }
        self.quorum_unreachable_reason().map_or(Ok(()), Err)
    }

    /// Answers `start-without` when the hive has a leader, or has found none in time.
    pub(crate) fn finish_start_without(&mut self) {
        let (leadership, now) = (self.leadership(), self.now());
        let has_ended = |request: &mut StartRequest| {
            leadership.is_some() || now.since(request.received_at) >= START_WITHOUT_TIMEOUT
        };
        let Some(request) = self.cold_start.request.take_if(has_ended) else { return };
        let (result, message) = match leadership {
            Some(it) => {
                let names = request.names.join(" and ");
                (
                    AdminResult::Done,
                    format!("the hive has started without {names}: {} leads", it.leader),
                )
            }
            None => {
                let reason = &self.event_log.wait_reason.text;
                (AdminResult::Failed, format!("no leader was elected in time: {reason}"))
            }
        };
        self.respond(request.token, result, message);
    }

    /// The members that a person has just named, at this node or at a peer without a leader.
    fn names_to_start_without(&self) -> impl Iterator<Item = &String> {
        let heard = self.peers.heartbeats(self.now()).filter(|(_, _, it)| it.is_leaderless());
        let heard = heard.filter_map(|(_, _, it)| Some(&it.volume.as_ref()?.start_without));
        let own = self.cold_start.request.as_ref().map(|request| &request.names);
        heard.chain(own).flatten().filter(|_| self.leadership().is_none())
    }

    pub(crate) fn starts_without(&self, name: &str) -> bool {
        self.names_to_start_without().any(|named| named == name)
    }

    /// Whether a person has chosen other data than that of this node, which has no record.
    pub(crate) fn is_passed_over(&self) -> bool {
        self.starts_without(&self.membership.name)
            && !self.local.copy().is_some_and(|copy| copy.has_data())
    }

    // --- The promotion ---

    /// After `start-without`: a term above all that a missing disk may have (rule 9.6).
    pub(crate) fn term_above_missing_disks(&self) -> Option<Term> {
        self.names_to_start_without().next().filter(|_| !ablated!(self, volume_no_new_count))?;
        let known = self.ranking().copies.into_iter().filter_map(|copy| copy.term).max();
        Some(known.unwrap_or_default().after_start_without(self.epochs.joined))
    }

    /// Decides the term that `copy` gets by its promotion. The offset of a stored copy starts anew,
    /// so only a new term keeps it above the other disks (rule 9.5).
    pub(crate) fn prepare_promotion(&mut self, copy: &DataCopy) {
        let epoch = if ablated!(self, volume_no_new_term) {
            Default::default()
        } else {
            self.epochs.joined
        };
        let renewed = copy.stored.and(copy.term).map(|term| term.with_epoch(epoch));
        let term = self.term_above_missing_disks().or(renewed);
        self.volume.promotion =
            term.map(|term| StoredCopy { replid: HexId::NONE, term, lineage: copy.lineage });
        self.cold_start.win_reason = copy.stored.map(|_| self.describe_win(copy));
        // A sidecar that restarts during the promotion has to find the new term in Redis.
        self.store_metadata();
    }

    /// Compares the winning stored copy with each other one.
    fn describe_win(&self, own: &DataCopy) -> String {
        let ranking = self.ranking();
        let present = self.present_members(|_| true);
        let others = present.iter().filter(|(_, copy)| copy.info.run_id != own.info.run_id);
        let reasons =
            others.map(|(name, it)| format!("; against {name}, {}", ranking.reason(own, it)));
        let missing =
            self.missing_members(|_| true).into_iter().map(|name| format!("; without {name}"));
        let (epoch, offset) = (own.term.unwrap_or_default().epoch, own.offset);
        let details: String = reasons.chain(missing).collect();
        format!("with the copy from its volume (term {epoch}, offset {offset}){details}")
    }
}
