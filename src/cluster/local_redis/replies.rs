//! Reads the replies of Redis. One that cannot be used becomes the state of that Redis.

use std::collections::BTreeMap;

use hive_redis::client::RedisReply;

use super::START_ADVICE;
use crate::report::RedisState::{self, Unusable};

pub(super) fn failure(reply: RedisReply) -> RedisState {
    match reply {
        RedisReply::Denied(error) => Unusable(format!(
            "Redis refuses the sidecar ({error}): check --redis-password-file and --redis-username"
        )),
        RedisReply::TlsRefused(error) => Unusable(format!("TLS to Redis fails: {error}")),
        RedisReply::Error(error) => Unusable(format!("Redis refuses a command: {error}")),
        RedisReply::ProtectedMode => {
            Unusable(format!("Redis is in protected mode: {START_ADVICE}"))
        }
        _ => RedisState::Silent,
    }
}

pub(super) fn text(reply: RedisReply) -> Result<String, RedisState> {
    match reply {
        RedisReply::Text(text) => Ok(text),
        other => Err(failure(other)),
    }
}

pub(super) fn list(reply: RedisReply) -> Result<Vec<String>, RedisState> {
    match reply {
        RedisReply::List(list) => Ok(list),
        other => Err(failure(other)),
    }
}

pub(super) fn maps(reply: RedisReply) -> Result<Vec<BTreeMap<String, String>>, RedisState> {
    match reply {
        RedisReply::Maps(maps) => Ok(maps),
        RedisReply::List(list) if list.is_empty() => Ok(Vec::new()),
        other => Err(failure(other)),
    }
}

/// The names and values in a reply to `INFO` or `CONFIG GET`.
pub(super) struct Fields<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Fields<'a> {
    pub(super) fn of_info(text: &'a str) -> Fields<'a> {
        Fields(text.lines().filter_map(|line| line.split_once(':')).collect())
    }

    /// A value of `INFO` such as `ip=10.0.0.1,lag=0`.
    pub(super) fn of_line(line: &'a str) -> Fields<'a> {
        Fields(line.split(',').filter_map(|part| part.split_once('=')).collect())
    }

    pub(super) fn of_config(words: &'a [String]) -> Fields<'a> {
        Fields(words.chunks_exact(2).map(|pair| (pair[0].as_str(), pair[1].as_str())).collect())
    }

    pub(super) fn text(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    pub(super) fn is(&self, name: &str, value: &str) -> bool {
        self.0.get(name) == Some(&value)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.parse().ok()
    }

    pub(super) fn major_version(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.split('.').next()?.parse().ok()
    }

    /// The numbers called `part` in lines such as `db0:keys=1,expires=0`.
    pub(super) fn parts(&self, prefix: &str, part: &str) -> impl Iterator<Item = u64> {
        let lines = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        let pairs = lines.flat_map(|(_, line)| line.split(',')).filter_map(|it| it.split_once('='));
        pairs.filter(move |(name, _)| *name == part).filter_map(|(_, value)| value.parse().ok())
    }
}
