//! The libraries of functions. Cluster does not spread them, and Valkey moves slots without them.
//!
//! The code comes over a connection of its own, because a reply of more than 1 MiB ends it.

use std::collections::BTreeMap;

use hive_redis::client::{Connector, RedisConnection, RedisReply};

use super::replies::maps;
use crate::report::Libraries;

/// Stands for libraries that cannot be read, so that no slot moves to a master without any.
const TOO_LARGE: &str = "(more than 1 MiB)";

async fn list(connector: &Connector) -> Option<RedisReply> {
    Some(connector.connect().await.ok()?.query(&["FUNCTION", "LIST", "WITHCODE"]).await)
}

/// The name and the code of each library.
fn parse(reply: RedisReply) -> Option<BTreeMap<String, String>> {
    let libraries = maps(reply).ok()?.into_iter();
    libraries.map(|mut it| it.remove("library_name").zip(it.remove("library_code"))).collect()
}

pub(super) async fn read_hashes(connector: &Connector) -> Option<Libraries> {
    let hash = |(name, code)| (name, sha1_smol::Sha1::from(code).digest().to_string());
    match list(connector).await? {
        RedisReply::Unexpected => Some([(TOO_LARGE.to_owned(), String::new())].into()),
        reply => Some(parse(reply)?.into_iter().map(hash).collect()),
    }
}

/// Loads the libraries of `source` into `redis`, and replaces none.
pub(super) async fn copy(source: &Connector, redis: &RedisConnection) -> Result<(), String> {
    let libraries = list(source).await.and_then(parse);
    for (name, code) in libraries.ok_or("the libraries cannot be read: load them here yourself")? {
        if code.contains(char::REPLACEMENT_CHARACTER) {
            return Err(format!("the library {name} is not UTF-8: load it here yourself"));
        }
        match redis.query(&["FUNCTION", "LOAD", &code]).await {
            RedisReply::Text(_) => {}
            RedisReply::Error(error) if error.contains(&format!("'{name}' already exists")) => {}
            RedisReply::Error(error) | RedisReply::Denied(error) => return Err(error),
            _ => return Err("Redis does not answer".to_owned()),
        }
    }
    Ok(())
}
