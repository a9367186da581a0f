//! Builds an RDB file from the keys of a server that refuses `PSYNC`: a managed server, or a replica
//! without a master, which must not be promoted.
//!
//! `DUMP` returns each value as an RDB file stores it. Data that a module keeps
//! outside of keys, such as the definition of a search index, is not in the file.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::time::{SystemTime, UNIX_EPOCH};

use hive_election::RedisRole;
use hive_resp::encode_request;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::contents::OPCODE_AUX;
use super::{FullSyncHeader, RdbChunk};
use crate::client::{Connector, StreamingConnection, StreamingError, protocol_error};
use crate::info::{RedisInfo, classify_reply};
use crate::timing::{COPY_STALL_TIMEOUT, FILE_FINISH_TIMEOUT};

const OPCODE_EXPIRE_MS: u8 = 0xfc;
const OPCODE_SELECT_DB: u8 = 0xfe;
/// The end of the data, and a checksum of 0, which the receiver fills in.
const END_OF_FILE: [u8; 9] = [0xff, 0, 0, 0, 0, 0, 0, 0, 0];
/// Announces a length of 64 bits.
const LONG_LENGTH: u8 = 0x81;
/// The reply to `DUMP` ends with the RDB version (2 bytes) and a checksum (8 bytes).
const DUMP_FOOTER_LEN: usize = 10;
/// The RDB version of Redis 6.2, which has no `FUNCTION DUMP` that would show it.
const RDB_VERSION_6_2: u16 = 9;
/// Valkey numbers its own formats from here.
const FIRST_VALKEY_VERSION: u16 = 80;

/// How many values are requested at once. Redis holds them all in its output buffer, and it may
/// have the last copy of the data.
const KEYS_PER_REQUEST: usize = 16;
/// The limit for a key name, and for the code of all functions. Values have no limit.
const MAX_BUFFERED_BYTES: usize = 16 << 20;
const CHUNK_SIZE: usize = 64 << 10;
/// If a hash table shrinks, `SCAN` repeats the keys that it returned last, and Redis refuses a file
/// with a repeated key. At least this many recent keys are remembered.
const RECENT_KEYS: usize = 16 << 10;

/// Like [`receive_rdb`](super::receive_rdb), for a replica without a master. `write` gets
/// `RdbChunk::End` only if the data was the same from the first key to the last.
pub async fn dump_keys<T: Send + 'static>(
    connector: Connector,
    write: impl FnOnce(FullSyncHeader, mpsc::Receiver<RdbChunk>) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let before = read_info(&connector).await.map_err(describe)?;
    let (mut dump, receiver) = KeyDump::start(&connector, &before).await.map_err(describe)?;
    let (replid, offset) = (before.replication.replid, before.replication.offset);
    let writer = spawn_blocking(move || write(FullSyncHeader { replid, offset }, receiver));
    let dumped = dump.write_data(&connector, &before).await;
    let writer_failed = dump.chunks.is_closed();
    drop(dump);
    let written = timeout(FILE_FINISH_TIMEOUT, writer).await.ok().and_then(Result::ok);
    match dumped {
        Err(error) if !writer_failed => Err(describe(error)),
        _ => written.unwrap_or_else(|| Err("the disk does not respond".to_owned())),
    }
}

/// What [`export_keys`] has written.
pub struct KeyExport {
    pub keys: u64,
    /// The keys that `INFO` has shown, including expired ones that the server has not deleted yet.
    pub keys_at_start: u64,
    /// Why the functions are missing, if the server may have some.
    pub functions_refusal: Option<String>,
}

/// Sends the data of a server outside of the hive to `chunks`. Only the keyspace in its `INFO` is
/// relied on, because managed servers leave out or invent other fields. Writes to that server may
/// be missed meanwhile.
pub async fn export_keys(
    connector: &Connector,
    chunks: mpsc::Sender<RdbChunk>,
) -> Result<KeyExport, StreamingError> {
    let mut dump = KeyDump::open(connector, chunks).await?;
    let info = dump.connection.query_text(&["INFO"], MAX_BUFFERED_BYTES).await?;
    let key_counts = parse_keyspace(&info).map_err(|it| StreamingError::Failed(it.to_owned()))?;
    let has_functions = !(1..7).any(|major| info.contains(&format!("\nredis_version:{major}.")));
    let mut functions_refusal = None;
    let (functions, version) = match dump.read_functions().await {
        Err(StreamingError::Refused(reason)) => {
            functions_refusal = has_functions.then_some(reason);
            (Vec::new(), dump.read_value_version(key_counts.keys().copied()).await?)
        }
        result => result?,
    };
    let used_memory = info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok());
    dump.write_header(version, used_memory.unwrap_or(0), &functions);
    for database in key_counts.keys() {
        dump.write_database(*database).await?;
    }
    dump.finish().await?;
    let keys_at_start = key_counts.into_values().fold(0, u64::saturating_add);
    Ok(KeyExport { keys: dump.keys, keys_at_start, functions_refusal })
}

/// The number of keys in database 0, and in each other database that `INFO` lists.
fn parse_keyspace(info: &str) -> Result<BTreeMap<u32, u64>, &'static str> {
    if info.lines().any(|line| line == "cluster_enabled:1") {
        return Err("it is a node of a Redis Cluster, and has only a part of the keys");
    }
    if !info.contains("# Keyspace") {
        return Err("its INFO does not list its databases");
    }
    let databases = info.lines().filter_map(|line| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse::<u32>().ok()?, rest.split(',').next()?.parse::<u64>().unwrap_or(0)))
    });
    let mut key_counts = BTreeMap::from([(0, 0)]);
    key_counts.extend(databases);
    Ok(key_counts)
}

fn describe(error: StreamingError) -> String {
    match error {
        StreamingError::Busy => "Redis is busy".to_owned(),
        StreamingError::Refused(text) if text.starts_with("NOPERM") => format!(
            "a Redis without a master is copied key by key, so give the user of the hive the \
             rights `~* +select +scan +pttl +dump +function|dump` there ({text})"
        ),
        StreamingError::Refused(text) => format!("Redis refused it: {text}"),
        StreamingError::Failed(text) => text,
    }
}

async fn read_info(connector: &Connector) -> Result<RedisInfo, StreamingError> {
    let reply = timeout(COPY_STALL_TIMEOUT, connector.connect_and_info()).await;
    let info = reply.ok().and_then(Result::ok).and_then(|(_, reply)| classify_reply(&reply).1);
    info.ok_or_else(|| StreamingError::Failed("Redis does not answer".to_owned()))
}

struct KeyDump {
    connection: StreamingConnection,
    /// The bytes of the file that were not passed on yet.
    buffer: Vec<u8>,
    chunks: mpsc::Sender<RdbChunk>,
    /// How many keys were written.
    keys: u64,
}

impl KeyDump {
    async fn open(
        connector: &Connector,
        chunks: mpsc::Sender<RdbChunk>,
    ) -> Result<KeyDump, StreamingError> {
        let connection = StreamingConnection::open(connector, COPY_STALL_TIMEOUT).await?;
        Ok(KeyDump { connection, buffer: Vec::new(), chunks, keys: 0 })
    }

    /// Connects, and writes the header and the functions.
    async fn start(
        connector: &Connector,
        info: &RedisInfo,
    ) -> Result<(KeyDump, mpsc::Receiver<RdbChunk>), StreamingError> {
        let (chunks, receiver) = mpsc::channel(4);
        let mut dump = KeyDump::open(connector, chunks).await?;
        // Fail before a client has been promised a file, if the user may not read keys.
        dump.connection.query(&["PTTL", "redis-hive"]).await?;
        let (functions, version) = match info.replication.version.major {
            7.. => dump.read_functions().await?,
            _ => (Vec::new(), RDB_VERSION_6_2),
        };
        dump.write_header(version, info.memory.used, &functions);
        Ok((dump, receiver))
    }

    /// The functions as an RDB file stores them, and the server's RDB version.
    async fn read_functions(&mut self) -> Result<(Vec<u8>, u16), StreamingError> {
        self.connection.send(&encode_request(&["FUNCTION", "DUMP"])).await?;
        let mut functions = self.read_bulk().await?;
        let footer = functions.split_off(functions.len().saturating_sub(DUMP_FOOTER_LEN));
        Ok((functions, footer_version(&footer)?))
    }

    /// The server's RDB version, from the first value in these databases.
    async fn read_value_version(
        &mut self,
        databases: impl Iterator<Item = u32>,
    ) -> Result<u16, StreamingError> {
        for database in databases {
            self.connection.query(&["SELECT", &database.to_string()]).await?;
            let mut cursor = b"0".to_vec();
            loop {
                for key in self.scan(&mut cursor).await? {
                    self.connection.send(&encode_request(&[b"DUMP", &*key])).await?;
                    let Ok(length) = usize::try_from(self.read_number('$').await?) else {
                        continue;
                    };
                    let mut remaining = length.saturating_sub(DUMP_FOOTER_LEN);
                    while remaining > 0 {
                        remaining -= self.read_exact(remaining.min(CHUNK_SIZE)).await?.len();
                    }
                    return footer_version(&self.read_exact(DUMP_FOOTER_LEN + 2).await?);
                }
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(RDB_VERSION_6_2)
    }

    /// A restore compares `used_memory` with the `maxmemory` of its hive.
    fn write_header(&mut self, version: u16, used_memory: u64, functions: &[u8]) {
        let header = match version {
            ..FIRST_VALKEY_VERSION => format!("REDIS{version:04}"),
            _ => format!("VALKEY{version:03}"),
        };
        self.buffer = [header.as_bytes(), &[OPCODE_AUX]].concat();
        for text in ["used-mem", &used_memory.to_string()] {
            push_length(&mut self.buffer, text.len());
            self.buffer.extend(text.as_bytes());
        }
        self.buffer.extend(functions);
    }

    async fn write_data(
        &mut self,
        connector: &Connector,
        before: &RedisInfo,
    ) -> Result<(), StreamingError> {
        for database in 0..before.databases {
            self.write_database(database).await?;
        }
        let position = |info: &RedisInfo| {
            (info.replication.run_id, info.replication.replid, info.replication.offset)
        };
        let after = read_info(connector).await?;
        if position(&after) != position(before) || after.replication.role != RedisRole::Replica {
            let reason = "the data changed while it was read: try again";
            return Err(StreamingError::Failed(reason.to_owned()));
        }
        self.finish().await
    }

    async fn finish(&mut self) -> Result<(), StreamingError> {
        self.buffer.extend(END_OF_FILE);
        self.flush().await?;
        self.pass_on(RdbChunk::End).await
    }

    async fn write_database(&mut self, database: u32) -> Result<(), StreamingError> {
        self.connection.query(&["SELECT", &database.to_string()]).await?;
        self.buffer.push(OPCODE_SELECT_DB);
        push_length(&mut self.buffer, database as usize);
        let (mut cursor, mut recent) = (b"0".to_vec(), RecentKeys::default());
        loop {
            let mut keys = self.scan(&mut cursor).await?;
            keys.retain(|key| recent.insert(key));
            for keys in keys.chunks(KEYS_PER_REQUEST) {
                let commands = keys.iter().flat_map(|key| [[b"PTTL", &**key], [b"DUMP", &**key]]);
                let request: Vec<u8> =
                    commands.flat_map(|command| encode_request(&command).to_vec()).collect();
                self.connection.send(&request).await?;
                for key in keys {
                    self.write_key(key).await?;
                }
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Returns the next keys, and advances the cursor.
    async fn scan(&mut self, cursor: &mut Vec<u8>) -> Result<Vec<Vec<u8>>, StreamingError> {
        self.connection.send(&encode_request(&[b"SCAN", &**cursor, b"COUNT", b"256"])).await?;
        self.read_number('*').await?;
        *cursor = self.read_bulk().await?;
        let mut keys = Vec::new();
        for _ in 0..self.read_number('*').await? {
            keys.push(self.read_bulk().await?);
        }
        Ok(keys)
    }

    /// Reads the replies to `PTTL` and `DUMP`, and writes the key unless it has expired.
    async fn write_key(&mut self, key: &[u8]) -> Result<(), StreamingError> {
        let ttl_ms = self.read_number(':').await?;
        let Ok(length) = usize::try_from(self.read_number('$').await?) else { return Ok(()) };
        let mut remaining = length.checked_sub(1 + DUMP_FOOTER_LEN).ok_or_else(protocol_error)?;
        if let Ok(ttl_ms) = u64::try_from(ttl_ms) {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.buffer.push(OPCODE_EXPIRE_MS);
            self.buffer.extend((now.as_millis() as u64).saturating_add(ttl_ms).to_le_bytes());
        }
        self.keys += 1;
        // In a file the name stands between the type and the value.
        let value_type = self.read_exact(1).await?;
        self.buffer.extend(value_type);
        push_length(&mut self.buffer, key.len());
        self.buffer.extend(key);
        while remaining > 0 {
            let bytes = self.read_exact(remaining.min(CHUNK_SIZE)).await?;
            remaining -= bytes.len();
            self.buffer.extend(bytes);
            if self.buffer.len() >= CHUNK_SIZE {
                self.flush().await?;
            }
        }
        self.read_exact(DUMP_FOOTER_LEN + 2).await.map(drop)
    }

    /// Reads a line that has this type of RESP and a number.
    async fn read_number(&mut self, kind: char) -> Result<i64, StreamingError> {
        let line = self.connection.read_reply_line().await?;
        line.strip_prefix(kind).and_then(|number| number.parse().ok()).ok_or_else(protocol_error)
    }

    async fn read_bulk(&mut self) -> Result<Vec<u8>, StreamingError> {
        let length = usize::try_from(self.read_number('$').await?).map_err(|_| protocol_error())?;
        if length > MAX_BUFFERED_BYTES {
            return Err(StreamingError::Failed(format!(
                "a key name or the functions have {length} bytes, which is too long"
            )));
        }
        let bytes = self.read_exact(length).await?;
        self.read_exact(2).await.map(|_| bytes)
    }

    async fn read_exact(&mut self, length: usize) -> Result<Vec<u8>, StreamingError> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let available = self.connection.fill_buf().await?;
            let count = available.len().min(length - bytes.len());
            bytes.extend_from_slice(available.get(..count).unwrap_or_default());
            self.connection.consume(count);
        }
        Ok(bytes)
    }

    async fn flush(&mut self) -> Result<(), StreamingError> {
        let bytes = mem::take(&mut self.buffer);
        self.pass_on(RdbChunk::Bytes(bytes)).await
    }

    async fn pass_on(&mut self, chunk: RdbChunk) -> Result<(), StreamingError> {
        let sent = timeout(COPY_STALL_TIMEOUT, self.chunks.send(chunk)).await;
        let failure = || StreamingError::Failed("the disk does not respond".to_owned());
        sent.ok().and_then(Result::ok).ok_or_else(failure)
    }
}

fn footer_version(footer: &[u8]) -> Result<u16, StreamingError> {
    Ok(u16::from_le_bytes(*footer.first_chunk().ok_or_else(protocol_error)?))
}

/// Appends a length in the encoding of RDB.
fn push_length(buffer: &mut Vec<u8>, length: usize) {
    match length {
        ..0x40 => buffer.push(length as u8),
        0x40..0x4000 => buffer.extend((0x4000 | length as u16).to_be_bytes()),
        _ => {
            buffer.push(LONG_LENGTH);
            buffer.extend((length as u64).to_be_bytes());
        }
    }
}

/// The hashes of the last keys, in two generations so that the memory stays bounded.
#[derive(Default)]
struct RecentKeys {
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
}

impl RecentKeys {
    /// Returns `false` for a repeated key.
    fn insert(&mut self, key: &[u8]) -> bool {
        if self.newer.len() >= RECENT_KEYS {
            self.older = mem::take(&mut self.newer);
        }
        let hash = self.hasher.hash_one(key);
        !self.older.contains(&hash) && self.newer.insert(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_lists_all_its_keys_is_exported() {
        let info = "# Keyspace\r\ndb3:keys=7,expires=0\r\ndb12:keys=1\r\ndbx:keys=2\r\n";
        assert_eq!(parse_keyspace(info), Ok(BTreeMap::from([(0, 0), (3, 7), (12, 1)])));
        assert!(parse_keyspace(&format!("cluster_enabled:1\r\n{info}")).is_err());
        assert!(parse_keyspace("# Server\r\n").is_err());
    }

    #[test]
    fn a_repeated_key_is_noticed_across_generations() {
        let mut recent = RecentKeys::default();
        for number in 0..3 * RECENT_KEYS {
            assert!(recent.insert(&number.to_be_bytes()));
            assert!(!recent.insert(&number.saturating_sub(RECENT_KEYS - 1).to_be_bytes()));
        }
        assert!(recent.newer.len() + recent.older.len() <= 2 * RECENT_KEYS);
    }
}
