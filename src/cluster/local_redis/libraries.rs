//! The libraries of functions. Cluster does not spread them, and Valkey moves slots without them.
//!
//! The code comes over a connection of its own, because a reply of more than 1 MiB ends it.

use std::collections::BTreeMap;

use hive_redis::client::{Connector, RedisConnection, RedisReply};

use super::replies::maps;

/// The name and the code of each library.
async fn read(connector: &Connector) -> Option<BTreeMap<String, String>> {
    let connection = connector.connect().await.ok()?;
    let libraries = maps(connection.query(&["FUNCTION", "LIST", "WITHCODE"]).await).ok()?;
    libraries
        .into_iter()
        .map(|mut it| it.remove("library_name").zip(it.remove("library_code")))
        .collect()
}

/// The name of each library, with a hash of its code.
pub(super) async fn read_hashes(connector: &Connector) -> Option<BTreeMap<String, String>> {
    let hash = |(name, code)| (name, sha1_smol::Sha1::from(code).digest().to_string());
    Some(read(connector).await?.into_iter().map(hash).collect())
}

/// Loads the libraries of `source` into `redis`, and replaces none.
pub(super) async fn copy(source: &Connector, redis: &RedisConnection) -> Result<(), String> {
    for (name, code) in read(source).await.ok_or("the libraries cannot be read")? {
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
