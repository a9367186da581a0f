//! The users of a Redis, to compare them with the users of another one. Their rules contain hashes of passwords, so only a hash
//! of all rules is kept.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::client::{RedisConnection, RedisReply};

/// The users by their names, with a hash of their rules and passwords; `None`: these are not known. Empty: the server does
/// not list its users.
pub(super) type AclUsers = BTreeMap<String, Option<u64>>;

/// What is asked about users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UserQuery {
    /// Nothing: the rights do not suffice, or the last answer is new enough.
    Nothing,
    /// Their names.
    Names,
    /// Also their rules.
    Rules,
}

impl UserQuery {
    /// What can be asked again, after this answer.
    pub fn supported_by(users: &AclUsers) -> UserQuery {
        match users.values().next() {
            None => UserQuery::Nothing,
            Some(None) => UserQuery::Names,
            Some(Some(_)) => UserQuery::Rules,
        }
    }

    /// The same without the rules.
    pub fn without_rules(self) -> UserQuery {
        if self == UserQuery::Rules { UserQuery::Names } else { self }
    }
}

/// Asks for the users. Returns less if the rights do not suffice, and `None` without an answer.
pub async fn read_users(connection: &RedisConnection, query: UserQuery) -> Option<AclUsers> {
    if query == UserQuery::Rules {
        match connection.query(&["ACL", "LIST"]).await {
            RedisReply::List(lines) => {
                return Some(lines.iter().filter_map(|it| parse_acl_line(it)).collect());
            }
            RedisReply::Error(_) | RedisReply::Denied(_) => {}
            _ => return None,
        }
    }
    if query == UserQuery::Nothing {
        return Some(AclUsers::new());
    }
    match connection.query(&["ACL", "USERS"]).await {
        RedisReply::List(names) => Some(names.into_iter().map(|name| (name, None)).collect()),
        RedisReply::Error(_) | RedisReply::Denied(_) => Some(AclUsers::new()),
        _ => None,
    }
}

/// Reads a line of `ACL LIST`: `user NAME RULES`.
fn parse_acl_line(line: &str) -> Option<(String, Option<u64>)> {
    let mut tokens = line.split(' ').skip(1);
    let name = tokens.next()?.to_owned();
    // The order of passwords has no meaning, and depends on the order in which they were set.
    let (mut passwords, rules): (Vec<&str>, Vec<&str>) =
        tokens.partition(|token| token.starts_with('#'));
    passwords.sort_unstable();
    let mut hasher = DefaultHasher::new();
    (passwords, rules).hash(&mut hasher);
    Some((name, Some(hasher.finish())))
}

/// How the users of another server differ, as parts of a sentence. A server that does not list its users may have the same.
pub(super) fn user_differences(local: &AclUsers, remote: &AclUsers) -> Vec<String> {
    if local.is_empty() || remote.is_empty() {
        return Vec::new();
    }
    let missing_or_changed =
        local.iter().filter_map(|(name, rules)| match (rules, remote.get(name)) {
            (_, None) => Some(format!("{name} is missing there")),
            (Some(rules), Some(Some(remote_rules))) if rules != remote_rules => {
                Some(format!("{name} has other rules or passwords there"))
            }
            _ => None,
        });
    let only_remote = remote.keys().filter(|name| !local.contains_key(*name));
    missing_or_changed.chain(only_remote.map(|name| format!("{name} exists only there"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(lines: &[&str]) -> AclUsers {
        lines.iter().filter_map(|line| parse_acl_line(line)).collect()
    }

    #[test]
    fn users_are_compared_by_name_rules_and_passwords() {
        let local = users(&["user ada on #11 #22 ~* +@all", "user bob on nopass +get"]);
        let same = users(&["user ada on #22 #11 ~* +@all", "user bob on nopass +get"]);
        assert_eq!(user_differences(&local, &same), [""; 0]);
        let other = users(&["user ada on #33 ~* +@all", "user eve off"]);
        let expected = ["ada has other rules or passwords there", "bob is missing there"];
        assert_eq!(
            user_differences(&local, &other),
            [expected.as_slice(), &["eve exists only there"]].concat()
        );
        let names: AclUsers = other.keys().map(|name| (name.clone(), None)).collect();
        assert_eq!(
            user_differences(&local, &names),
            ["bob is missing there", "eve exists only there"]
        );
        assert_eq!(user_differences(&local, &AclUsers::new()), [""; 0], "it may have the same");
    }
}
