//! The users of a Redis, to compare them with the users of another one. Their rules contain hashes of passwords, so only a hash
//! of all rules is kept.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::client::{Answer, Link};

/// The users by their names, with a hash of their rules and passwords; `None`: these are not known. Empty: the server does
/// not list its users.
pub(super) type Users = BTreeMap<String, Option<u64>>;

/// What is asked about users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Nothing: the rights do not suffice, or the last answer is new enough.
    Nothing,
    /// Their names.
    Names,
    /// Also their rules.
    Rules,
}

impl Question {
    /// What can be asked again, after this answer.
    pub fn answered(users: &Users) -> Question {
        match users.values().next() {
            None => Question::Nothing,
            Some(None) => Question::Names,
            Some(Some(_)) => Question::Rules,
        }
    }

    /// The same without the rules.
    pub fn without_rules(self) -> Question {
        if self == Question::Rules { Question::Names } else { self }
    }
}

/// Asks for the users. Returns less if the rights do not suffice, and `None` without an answer.
pub async fn read(link: &Link, question: Question) -> Option<Users> {
    if question == Question::Rules {
        match link.ask(&["ACL", "LIST"]).await {
            Answer::List(lines) => return Some(lines.iter().filter_map(|it| user(it)).collect()),
            Answer::Error(_) | Answer::Denied(_) => {}
            _ => return None,
        }
    }
    if question == Question::Nothing {
        return Some(Users::new());
    }
    match link.ask(&["ACL", "USERS"]).await {
        Answer::List(names) => Some(names.into_iter().map(|name| (name, None)).collect()),
        Answer::Error(_) | Answer::Denied(_) => Some(Users::new()),
        _ => None,
    }
}

/// Reads a line of `ACL LIST`: `user NAME RULES`.
fn user(line: &str) -> Option<(String, Option<u64>)> {
    let mut words = line.split(' ').skip(1);
    let name = words.next()?.to_owned();
    // The order of passwords has no meaning, and depends on the order in which they were set.
    let (mut passwords, rules): (Vec<&str>, Vec<&str>) =
        words.partition(|word| word.starts_with('#'));
    passwords.sort_unstable();
    let mut hasher = DefaultHasher::new();
    (passwords, rules).hash(&mut hasher);
    Some((name, Some(hasher.finish())))
}

/// How the users of another server differ, as parts of a sentence. A server that does not list its users may have the same.
pub(super) fn differences(here: &Users, there: &Users) -> Vec<String> {
    if here.is_empty() || there.is_empty() {
        return Vec::new();
    }
    let of_here = here.iter().filter_map(|(name, rules)| match (rules, there.get(name)) {
        (_, None) => Some(format!("{name} is missing there")),
        (Some(rules), Some(Some(others))) if rules != others => {
            Some(format!("{name} has other rules or passwords there"))
        }
        _ => None,
    });
    let of_there = there.keys().filter(|name| !here.contains_key(*name));
    of_here.chain(of_there.map(|name| format!("{name} exists only there"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(lines: &[&str]) -> Users {
        lines.iter().filter_map(|line| user(line)).collect()
    }

    #[test]
    fn users_are_compared_by_name_rules_and_passwords() {
        let here = users(&["user ada on #11 #22 ~* +@all", "user bob on nopass +get"]);
        let same = users(&["user ada on #22 #11 ~* +@all", "user bob on nopass +get"]);
        assert_eq!(differences(&here, &same), [""; 0]);
        let other = users(&["user ada on #33 ~* +@all", "user eve off"]);
        let found = ["ada has other rules or passwords there", "bob is missing there"];
        assert_eq!(
            differences(&here, &other),
            [found.as_slice(), &["eve exists only there"]].concat()
        );
        let names: Users = other.keys().map(|name| (name.clone(), None)).collect();
        assert_eq!(differences(&here, &names), ["bob is missing there", "eve exists only there"]);
        assert_eq!(differences(&here, &Users::new()), [""; 0], "it may have the same");
    }
}
