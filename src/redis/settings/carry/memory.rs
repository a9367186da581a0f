//! The settings that were changed at run time on the local Redis, the servers that have them already, and what differs there.
//! This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use hive_election::{RedisAddr, RunId};

use super::list::{CARRIED, is_compared};
use super::users;
use super::users::Users;
use crate::settings::values::Values;

/// A Redis that may be the next master: its address and run id.
pub(super) type Successor = (RedisAddr, RunId);

/// Settings and users of a Redis at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub values: Values,
    pub users: Users,
}

/// What is not copied, and differs between this Redis and a possible next master.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Differences {
    /// Settings that were changed at run time here.
    pub settings: BTreeSet<String>,
    /// Users, each with its difference.
    pub users: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct Memory {
    /// The settings when this run was first seen, which are its configuration.
    first: Values,
    /// The last known state.
    now: Seen,
    /// Values that were changed at run time, even if they were changed back.
    set: Values,
    /// What the possible next masters have accepted.
    taken: BTreeMap<Successor, Values>,
    /// Their settings and users at the last comparison.
    others: BTreeMap<Successor, Seen>,
    /// The users of this Redis at the last comparison.
    compared: Users,
    differences: Differences,
}

impl Memory {
    /// A new run of the local Redis. Returns the settings that the previous run had received and
    /// this one lacks.
    pub fn begin_run(&mut self, first: Seen) -> Values {
        let lost = |(name, value): &(&String, &String)| {
            first.values.get(*name).is_some_and(|found| found != *value)
        };
        let lost = self.set.iter().filter(lost).map(|(name, value)| (name.clone(), value.clone()));
        let lost = lost.collect();
        let set = std::mem::take(&mut self.set);
        *self = Memory { first: first.values.clone(), now: first, set, ..Memory::default() };
        lost
    }

    /// The current state of this Redis, which is a master.
    pub fn see(&mut self, now: Seen) {
        for name in CARRIED {
            let Some(value) = now.values.get(*name) else { continue };
            if self.set.contains_key(*name) || self.first.get(*name) != Some(value) {
                self.set.insert((*name).to_owned(), value.clone());
            }
        }
        if self.now != now {
            self.now = now;
            self.judge();
        }
    }

    /// What was read now, completed by the last known state.
    pub fn complete(&self, read: Seen, users: bool) -> Seen {
        let mut values = self.now.values.clone();
        values.extend(read.values);
        Seen { values, users: if users { read.users } else { self.now.users.clone() } }
    }

    /// The settings that this server still needs.
    pub fn owed(&self, to: Successor) -> Values {
        let taken = self.taken.get(&to);
        let owed = |(name, value): &(&String, &String)| {
            taken.and_then(|taken| taken.get(*name)) != Some(*value)
        };
        self.set.iter().filter(owed).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Forgets servers that are no longer possible next masters.
    pub fn keep(&mut self, successors: &[Successor]) {
        self.taken.retain(|at, _| successors.contains(at));
        let known = self.others.len();
        self.others.retain(|at, _| successors.contains(at));
        if self.others.len() < known {
            self.judge();
        }
    }

    /// This Redis is a replica now: only the node of the master compares.
    pub fn rest(&mut self) {
        self.others.clear();
        self.differences = Differences::default();
    }

    /// This server has accepted these settings, or refused them, which repeating would not change.
    pub fn took(&mut self, at: Successor, values: Values) {
        self.taken.entry(at).or_default().extend(values);
    }

    /// Whether the next comparison may have another result than the last one, as far as this Redis shows.
    pub fn has_news(&self) -> bool {
        self.now.users != self.compared
            || self.differences != Differences::default()
            || self.changed().next().is_some()
    }

    /// A comparison begins.
    pub fn begin_comparison(&mut self) {
        self.compared = self.now.users.clone();
    }

    /// What this server has of the settings and users that are not copied.
    pub fn compare(&mut self, at: Successor, seen: Seen) {
        if self.others.get(&at) != Some(&seen) {
            self.others.insert(at, seen);
            self.judge();
        }
    }

    /// The result of all comparisons.
    pub fn differences(&self) -> &Differences {
        &self.differences
    }

    /// The settings that were changed since the start of this run and are not copied.
    fn changed(&self) -> impl Iterator<Item = (&String, &String)> {
        let compared = self.now.values.iter().filter(|(name, _)| is_compared(name));
        compared.filter(|(name, value)| self.first.get(*name) != Some(*value))
    }

    fn judge(&mut self) {
        let mut found = Differences::default();
        for other in self.others.values() {
            let differs = |(name, value): &(&String, &String)| {
                other.values.get(*name).is_some_and(|there| there != *value)
            };
            found.settings.extend(self.changed().filter(differs).map(|(name, _)| name.clone()));
            found.users.extend(users::differences(&self.now.users, &other.users));
        }
        self.differences = found;
    }
}

#[cfg(test)]
mod tests {
    use hive_election::Id;

    use super::*;

    const EVENTS: &str = "notify-keyspace-events";

    fn seen(events: &str, maxmemory: &str, users: &[&str]) -> Seen {
        let values = [(EVENTS, events), ("maxmemory", maxmemory)];
        Seen {
            values: values.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            users: users.iter().map(|name| ((*name).to_owned(), None)).collect(),
        }
    }

    fn only(value: &str) -> Values {
        [(EVENTS.to_owned(), value.to_owned())].into()
    }

    fn successor(run: u8) -> Successor {
        (RedisAddr::new([10, 0, 0, 2].into(), 6379), Id([run; 20]))
    }

    #[test]
    fn what_the_configuration_says_is_not_carried() {
        let mut memory = Memory::default();
        memory.begin_run(seen("Ex", "0", &[]));
        memory.see(seen("Ex", "0", &[]));
        assert_eq!(memory.owed(successor(1)), Values::new());
    }

    #[test]
    fn every_successor_is_given_what_was_set_and_what_was_set_back() {
        let mut memory = Memory::default();
        memory.begin_run(seen("", "0", &[]));
        memory.see(seen("Egx", "0", &[]));
        assert_eq!(memory.owed(successor(1)), only("Egx"));
        memory.took(successor(1), only("Egx"));
        assert_eq!(memory.owed(successor(1)), Values::new());
        assert_eq!(memory.owed(successor(2)), only("Egx"), "another run begins anew");
        memory.see(seen("", "0", &[]));
        assert_eq!(memory.owed(successor(1)), only(""));
    }

    #[test]
    fn a_redis_that_restarts_gets_back_what_was_set() {
        let mut memory = Memory::default();
        assert_eq!(memory.begin_run(seen("", "0", &[])), Values::new());
        memory.see(seen("Egx", "0", &[]));
        assert_eq!(memory.begin_run(seen("", "0", &[])), only("Egx"));
        memory.see(seen("Egx", "0", &[]));
        assert_eq!(memory.owed(successor(1)), only("Egx"));
    }

    #[test]
    fn limits_are_reported_where_a_successor_lacks_them() {
        let mut memory = Memory::default();
        memory.begin_run(seen("", "100", &["default"]));
        memory.see(seen("", "200", &["default"]));
        let settings =
            |memory: &Memory| memory.differences().settings.iter().cloned().collect::<Vec<_>>();
        memory.compare(successor(1), seen("", "200", &["default"]));
        assert_eq!(settings(&memory), [""; 0], "it was changed by hand");
        memory.compare(successor(1), seen("", "100", &["default"]));
        assert_eq!(settings(&memory), ["maxmemory"]);
        memory.see(seen("", "100", &["default"]));
        assert_eq!(settings(&memory), [""; 0], "it was changed back");
    }

    #[test]
    fn users_are_compared_whatever_was_there_at_the_start() {
        let mut memory = Memory::default();
        memory.begin_run(seen("", "0", &["default", "bob"]));
        memory.compare(successor(1), seen("", "0", &["default", "eve"]));
        let users: Vec<_> = memory.differences().users.iter().cloned().collect();
        assert_eq!(users, ["bob is missing there", "eve exists only there"]);
        memory.keep(&[]);
        assert_eq!(*memory.differences(), Differences::default(), "it is no successor any more");
    }

    /// A master that was replaced has no say any more, and begins anew when it returns.
    #[test]
    fn a_replica_reports_no_differences() {
        let mut memory = Memory::default();
        memory.begin_run(seen("", "100", &["default"]));
        memory.see(seen("", "200", &["default", "bob"]));
        memory.compare(successor(1), seen("", "100", &["default"]));
        assert!(memory.has_news());
        memory.rest();
        assert_eq!(*memory.differences(), Differences::default());
        memory.compare(successor(2), seen("", "100", &["default", "bob"]));
        assert_eq!(memory.differences().settings.len(), 1);
    }
}
