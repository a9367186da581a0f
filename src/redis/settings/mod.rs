//! The settings of a Redis. This file reads and writes them with `CONFIG`. The modules are the
//! parts of a connection task that check, correct, store and copy settings.

pub(crate) mod certificates;
pub(crate) mod checks;
pub(crate) mod copy_to_replicas;
pub(crate) mod credential_rotation;
pub(crate) mod election_metadata;
pub(crate) mod from_election;
pub(crate) mod replication_fence;
pub(crate) mod users;
pub(crate) mod write_limits;

use std::collections::BTreeMap;

use hive_election_api::Version;

use crate::client::{RedisConnection, RedisReply};

/// The values of settings, by name.
pub type RedisConfigValues = BTreeMap<String, String>;

/// Before this version, `CONFIG GET` takes one name.
const MULTI_CONFIG_GET_SINCE: Version = Version { major: 7, minor: 0, patch: 0 };

/// Reads these settings. The result lacks the names that the server does not know. Returns `Err`
/// with the error if Redis refuses the command, and `None` if Redis does not reply.
pub async fn read_settings(
    connection: &RedisConnection,
    version: Version,
    names: &[&str],
) -> Option<Result<RedisConfigValues, String>> {
    let batch_size = if version >= MULTI_CONFIG_GET_SINCE { names.len().max(1) } else { 1 };
    let commands: Vec<Vec<&str>> =
        names.chunks(batch_size).map(|names| [&["CONFIG", "GET"], names].concat()).collect();
    let mut values = RedisConfigValues::new();
    for reply in connection.query_all(&commands).await? {
        match reply {
            RedisReply::List(items) => {
                let mut items = items.into_iter();
                while let (Some(name), Some(value)) = (items.next(), items.next()) {
                    values.insert(name, value);
                }
            }
            RedisReply::Error(text) | RedisReply::Denied(text) => return Some(Err(text)),
            _ => return None,
        }
    }
    Some(Ok(values))
}

/// The value of one setting, if Redis returns it.
pub(crate) async fn get_setting(connection: &RedisConnection, name: &str) -> Option<String> {
    try_get_setting(connection, name).await.flatten()
}

/// The value of one setting. Returns `Some(None)` if Redis lacks or hides the setting, and `None`
/// if Redis does not reply.
pub(crate) async fn try_get_setting(
    connection: &RedisConnection,
    name: &str,
) -> Option<Option<String>> {
    let result = read_settings(connection, Version::default(), &[name]).await?;
    Some(result.ok().and_then(|values| values.into_values().next()))
}

/// Changes one setting. Returns `Err` with the error of Redis if it refused, and `None` if it did
/// not answer.
pub(crate) async fn set_setting(
    connection: &RedisConnection,
    name: &str,
    value: &str,
) -> Option<Result<(), String>> {
    match connection.query(&["CONFIG", "SET", name, value]).await {
        RedisReply::Text(_) => Some(Ok(())),
        RedisReply::Error(text) | RedisReply::Denied(text) => Some(Err(text)),
        _ => None,
    }
}
