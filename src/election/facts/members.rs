//! The members of the hive: `--members` (ELECTION 8.2), and the names given to `start-without`.

use alloc::string::String;
use alloc::vec::Vec;
use core::mem;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::{Member, Membership};

impl Facts {
    /// Whether `--quorum` is above 1. Only then are votes counted and leases used.
    pub(crate) fn needs_quorum(&self) -> bool {
        self.settings.quorum > 1
    }

    /// Whether this node has `--members` and a `--quorum` above 1.
    pub(crate) fn has_member_list(&self) -> bool {
        self.needs_quorum() && !self.membership.members.is_empty()
    }

    /// Whether the peer's settings allow a quorum that shares no member with a quorum of this node.
    pub(crate) fn has_conflicting_members(&self, heartbeat: &Heartbeat) -> bool {
        let theirs = &heartbeat.membership;
        self.has_member_list() && !theirs.members.is_empty() && !self.membership.overlaps(theirs)
    }

    /// Makes this node abstain if its `--members` or `--quorum` conflict with its leader's, so that
    /// only nodes with the leader's settings can elect. This node votes again once too few members
    /// have those settings to form a quorum.
    pub(crate) fn refresh_members(&mut self) {
        if !self.has_member_list() || ablated!(self, no_members_rule) {
            return;
        }
        if let Some(leadership) = self.leadership() {
            match self.heartbeat(leadership.leader) {
                Some(heartbeat) if self.has_conflicting_members(heartbeat) => {
                    self.outvoted_by = Some(heartbeat.membership.clone());
                }
                Some(_) => self.outvoted_by = None,
                None if leadership.leader == self.settings.me => self.outvoted_by = None,
                None => {}
            }
        }
        if self.outvoted_by.as_ref().is_some_and(|theirs| !self.can_still_elect(theirs)) {
            self.outvoted_by = None;
        }
    }

    /// Whether enough members may still have the settings `theirs` to form a quorum under them.
    fn can_still_elect(&self, theirs: &Membership) -> bool {
        let own = &self.membership;
        let changed = |name: &str| {
            let mut heard = self.heartbeats();
            name == own.name
                || heard.any(|(_, _, heartbeat)| {
                    heartbeat.membership.name == name
                        && !heartbeat.membership.members.is_empty()
                        && own.overlaps(&heartbeat.membership)
                })
        };
        let remaining = theirs.members.iter().filter(|member| !changed(&member.name));
        remaining.count() >= theirs.quorum as usize
    }

    /// Whether a leader could still be elected under member settings that conflict with this node's.
    pub(crate) fn is_outvoted(&self) -> bool {
        self.outvoted_by.is_some()
    }

    /// The members whose name neither this node nor a reachable peer has.
    pub(crate) fn absent_members(&self) -> impl Iterator<Item = &Member> {
        self.membership.members.iter().filter(|member| {
            let mut peers = self.reachable();
            member.name != self.membership.name
                && !peers.any(|(_, _, heartbeat)| heartbeat.membership.name == member.name)
        })
    }

    pub(crate) fn is_data_member(&self, name: &str) -> bool {
        self.membership.lists_with_redis(name)
    }

    /// The number of members that have a Redis.
    pub(crate) fn data_member_count(&self) -> usize {
        self.membership.data_members().count()
    }

    /// The names of the other members that have a Redis.
    pub(crate) fn other_data_members(&self) -> impl Iterator<Item = &str> {
        let own = &self.membership;
        own.data_members().filter(move |name| **name != own.name).map(String::as_str)
    }

    /// The settings of this node, of all that it hears, and of a last leader that conflicts with them.
    pub(crate) fn known_memberships(&self) -> impl Iterator<Item = &Membership> {
        let heard = self.heartbeats().map(|(_, _, it)| &it.membership);
        heard.chain([&self.membership]).chain(&self.outvoted_by).map(|it| &**it)
    }

    /// The data members in the records of the stored copies that rank.
    pub(crate) fn recorded_member_lists(&self) -> impl Iterator<Item = &Vec<String>> {
        let heard = self.heartbeats().filter_map(|(_, _, it)| Some(&it.volume.as_ref()?.members));
        heard.chain(self.ranking_record().map(|record| &record.members))
    }

    /// Whether a person has just named this member, at any node. That discards its copy.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        let heard = self.heartbeats();
        let heard = heard.filter_map(|(_, _, it)| Some(&it.volume.as_ref()?.start_without));
        heard.chain([&self.start_without]).flatten().any(|named| named == name)
    }

    /// The members that a person has just named, at this node or at a peer without a leader.
    pub(crate) fn names_to_start_without(&self) -> impl Iterator<Item = &String> {
        let heard = self.heartbeats().filter(|(_, _, it)| it.is_leaderless());
        let heard = heard.filter_map(|(_, _, it)| Some(&it.volume.as_ref()?.start_without));
        heard.chain([&self.start_without]).flatten().filter(|_| self.leadership().is_none())
    }

    pub(crate) fn starts_without(&self, name: &str) -> bool {
        self.names_to_start_without().any(|named| named == name)
    }

    /// The members that a person has just named at this node.
    pub(crate) fn own_start_without(&self) -> &[String] {
        &self.start_without
    }

    /// Replaces those names, and returns the earlier ones.
    pub(crate) fn name_members(&mut self, names: Vec<String>) -> Vec<String> {
        mem::replace(&mut self.start_without, names)
    }

    /// Whether a person has discarded the keys of this node, which do not rank as a copy.
    pub(crate) fn is_passed_over(&self) -> bool {
        self.starts_without(&self.membership.name)
            && !self.local.copy().is_some_and(|copy| copy.has_data())
    }
}
