//! The settings that were changed at run time on the local Redis, the servers that have them already, and what differs there.
//! This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use hive_election::{RedisAddr, RunId};

use super::list::{COPIED_SETTINGS, is_compared};
use super::users;
use super::users::AclUsers;
use crate::settings::values::RedisConfigValues;

/// A Redis that may be the next master: its address and run id.
pub(super) type SuccessorId = (RedisAddr, RunId);

/// Settings and users of a Redis at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SettingsSnapshot {
    pub values: RedisConfigValues,
    pub users: AclUsers,
}

/// What is not copied, and differs between this Redis and a possible next master.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SettingsDifferences {
    /// Settings that were changed at run time here.
    pub settings: BTreeSet<String>,
    /// Users, each with its difference.
    pub users: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct SettingsTracker {
    /// The settings when this run was first seen, which are its configuration.
    initial: RedisConfigValues,
    /// The last known state.
    current: SettingsSnapshot,
    /// Values that were changed at run time, even if they were changed back.
    runtime_values: RedisConfigValues,
    /// What the possible next masters have accepted.
    applied: BTreeMap<SuccessorId, RedisConfigValues>,
    /// Their settings and users at the last comparison.
    successor_snapshots: BTreeMap<SuccessorId, SettingsSnapshot>,
    /// The users of this Redis at the last comparison.
    compared_users: AclUsers,
    differences: SettingsDifferences,
}

impl SettingsTracker {
    /// A new run of the local Redis. Returns the settings that the previous run had received and
    /// this one lacks.
    pub fn start_run(&mut self, initial: SettingsSnapshot) -> RedisConfigValues {
        let lost = |(name, value): &(&String, &String)| {
            initial.values.get(*name).is_some_and(|initial_value| initial_value != *value)
        };
        let lost = self
            .runtime_values
            .iter()
            .filter(lost)
            .map(|(name, value)| (name.clone(), value.clone()));
        let lost = lost.collect();
        let runtime_values = std::mem::take(&mut self.runtime_values);
        *self = SettingsTracker {
            initial: initial.values.clone(),
            current: initial,
            runtime_values,
            ..SettingsTracker::default()
        };
        lost
    }

    /// The current state of this Redis, which is a master.
    pub fn observe(&mut self, current: SettingsSnapshot) {
        for name in COPIED_SETTINGS {
            let Some(value) = current.values.get(*name) else { continue };
            if self.runtime_values.contains_key(*name) || self.initial.get(*name) != Some(value) {
                self.runtime_values.insert((*name).to_owned(), value.clone());
            }
        }
        if self.current != current {
            self.current = current;
            self.update_differences();
        }
    }

    /// What was read now, completed by the last known state.
    pub fn merge_with_current(
        &self,
        partial: SettingsSnapshot,
        has_users: bool,
    ) -> SettingsSnapshot {
        let mut values = self.current.values.clone();
        values.extend(partial.values);
        SettingsSnapshot {
            values,
            users: if has_users { partial.users } else { self.current.users.clone() },
        }
    }

    /// The settings that this server still needs.
    pub fn pending_for(&self, successor: SuccessorId) -> RedisConfigValues {
        let applied = self.applied.get(&successor);
        let is_pending = |(name, value): &(&String, &String)| {
            applied.and_then(|applied| applied.get(*name)) != Some(*value)
        };
        self.runtime_values
            .iter()
            .filter(is_pending)
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Forgets servers that are no longer possible next masters.
    pub fn retain_successors(&mut self, successors: &[SuccessorId]) {
        self.applied.retain(|successor, _| successors.contains(successor));
        let old_len = self.successor_snapshots.len();
        self.successor_snapshots.retain(|successor, _| successors.contains(successor));
        if self.successor_snapshots.len() < old_len {
            self.update_differences();
        }
    }

    /// This Redis is a replica now: only the node of the master compares.
    pub fn clear_comparisons(&mut self) {
        self.successor_snapshots.clear();
        self.differences = SettingsDifferences::default();
    }

    /// This server has accepted these settings, or refused them, which repeating would not change.
    pub fn record_applied(&mut self, successor: SuccessorId, values: RedisConfigValues) {
        self.applied.entry(successor).or_default().extend(values);
    }

    /// Whether the next comparison may have another result than the last one, as far as this Redis shows.
    pub fn needs_comparison(&self) -> bool {
        self.current.users != self.compared_users
            || self.differences != SettingsDifferences::default()
            || self.uncopied_changes().next().is_some()
    }

    /// A comparison begins.
    pub fn start_comparison(&mut self) {
        self.compared_users = self.current.users.clone();
    }

    /// What this server has of the settings and users that are not copied.
    pub fn record_successor(&mut self, successor: SuccessorId, snapshot: SettingsSnapshot) {
        if self.successor_snapshots.get(&successor) != Some(&snapshot) {
            self.successor_snapshots.insert(successor, snapshot);
            self.update_differences();
        }
    }

    /// The result of all comparisons.
    pub fn differences(&self) -> &SettingsDifferences {
        &self.differences
    }

    /// The settings that were changed since the start of this run and are not copied.
    fn uncopied_changes(&self) -> impl Iterator<Item = (&String, &String)> {
        let compared = self.current.values.iter().filter(|(name, _)| is_compared(name));
        compared.filter(|(name, value)| self.initial.get(*name) != Some(*value))
    }

    fn update_differences(&mut self) {
        let mut differences = SettingsDifferences::default();
        for other in self.successor_snapshots.values() {
            let differs = |(name, value): &(&String, &String)| {
                other.values.get(*name).is_some_and(|other_value| other_value != *value)
            };
            differences
                .settings
                .extend(self.uncopied_changes().filter(differs).map(|(name, _)| name.clone()));
            differences.users.extend(users::user_differences(&self.current.users, &other.users));
        }
        self.differences = differences;
    }
}

#[cfg(test)]
mod tests {
    use hive_election::HexId;

    use super::*;

    const EVENTS: &str = "notify-keyspace-events";

    fn snapshot(events: &str, maxmemory: &str, users: &[&str]) -> SettingsSnapshot {
        let values = [(EVENTS, events), ("maxmemory", maxmemory)];
        SettingsSnapshot {
            values: values.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            users: users.iter().map(|name| ((*name).to_owned(), None)).collect(),
        }
    }

    fn events_value(value: &str) -> RedisConfigValues {
        [(EVENTS.to_owned(), value.to_owned())].into()
    }

    fn successor(run: u8) -> SuccessorId {
        (RedisAddr::new([10, 0, 0, 2].into(), 6379), HexId([run; 20]))
    }

    #[test]
    fn configured_values_are_not_copied() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("Ex", "0", &[]));
        tracker.observe(snapshot("Ex", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), RedisConfigValues::new());
    }

    #[test]
    fn every_successor_gets_changed_and_reverted_settings() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "0", &[]));
        tracker.observe(snapshot("Egx", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), events_value("Egx"));
        tracker.record_applied(successor(1), events_value("Egx"));
        assert_eq!(tracker.pending_for(successor(1)), RedisConfigValues::new());
        assert_eq!(
            tracker.pending_for(successor(2)),
            events_value("Egx"),
            "another run begins anew"
        );
        tracker.observe(snapshot("", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), events_value(""));
    }

    #[test]
    fn a_restarted_redis_gets_its_runtime_settings_back() {
        let mut tracker = SettingsTracker::default();
        assert_eq!(tracker.start_run(snapshot("", "0", &[])), RedisConfigValues::new());
        tracker.observe(snapshot("Egx", "0", &[]));
        assert_eq!(tracker.start_run(snapshot("", "0", &[])), events_value("Egx"));
        tracker.observe(snapshot("Egx", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), events_value("Egx"));
    }

    #[test]
    fn limits_are_reported_where_a_successor_lacks_them() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "100", &["default"]));
        tracker.observe(snapshot("", "200", &["default"]));
        let settings = |tracker: &SettingsTracker| {
            tracker.differences().settings.iter().cloned().collect::<Vec<_>>()
        };
        tracker.record_successor(successor(1), snapshot("", "200", &["default"]));
        assert_eq!(settings(&tracker), [""; 0], "it was changed by hand");
        tracker.record_successor(successor(1), snapshot("", "100", &["default"]));
        assert_eq!(settings(&tracker), ["maxmemory"]);
        tracker.observe(snapshot("", "100", &["default"]));
        assert_eq!(settings(&tracker), [""; 0], "it was changed back");
    }

    #[test]
    fn users_are_compared_whatever_was_there_at_the_start() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "0", &["default", "bob"]));
        tracker.record_successor(successor(1), snapshot("", "0", &["default", "eve"]));
        let users: Vec<_> = tracker.differences().users.iter().cloned().collect();
        assert_eq!(users, ["bob is missing there", "eve exists only there"]);
        tracker.retain_successors(&[]);
        assert_eq!(
            *tracker.differences(),
            SettingsDifferences::default(),
            "it is no successor any more"
        );
    }

    /// A master that was replaced has no say any more, and begins anew when it returns.
    #[test]
    fn a_replica_reports_no_differences() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "100", &["default"]));
        tracker.observe(snapshot("", "200", &["default", "bob"]));
        tracker.record_successor(successor(1), snapshot("", "100", &["default"]));
        assert!(tracker.needs_comparison());
        tracker.clear_comparisons();
        assert_eq!(*tracker.differences(), SettingsDifferences::default());
        tracker.record_successor(successor(2), snapshot("", "100", &["default", "bob"]));
        assert_eq!(tracker.differences().settings.len(), 1);
    }
}
