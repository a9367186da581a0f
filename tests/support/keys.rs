//! Looking for keys in a server.

use redis::{Connection, RedisResult};

/// As many are asked for at once.
const MGET_BATCH_SIZE: usize = 500;

/// Which of these keys the server does not have.
pub fn missing_keys(server: &mut Connection, keys: &[String]) -> RedisResult<Vec<String>> {
    let mut lost = Vec::new();
    for batch in keys.chunks(MGET_BATCH_SIZE) {
        let found: Vec<Option<String>> = redis::cmd("MGET").arg(batch).query(server)?;
        let absent = batch.iter().zip(found).filter(|(_, value)| value.is_none());
        lost.extend(absent.map(|(key, _)| key.clone()));
    }
    Ok(lost)
}
