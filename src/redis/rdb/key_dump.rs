//! Builds an RDB file from the keys of a server that refuses `PSYNC`: a managed server, or a replica
//! without a master, which must not be promoted.
//!
//! `DUMP` returns each value as an RDB file stores it. Data that a module keeps
//! outside of keys, such as the definition of a search index, is not in the file.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_election_api::RedisRole;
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
/// The version of Redis 7.4, from which on Valkey does not read the formats of Redis.
const FIRST_REDIS_ONLY_VERSION: u16 = 12;

/// How many keys one `SCAN` looks at.
const SCAN_COUNT: &[u8] = b"1024";
/// The limits for the memory of the values that are requested at once. Redis holds them all in its
/// output buffer, and near `maxmemory` it evicts keys to make room. A client has a buffer of the
/// lower limit anyway.
const MIN_REQUEST_BYTES: u64 = 16 << 10;
const MAX_REQUEST_BYTES: u64 = 1 << 20;
/// How many values of unknown size are requested at once from a server that never evicts.
const UNMEASURED_KEYS_PER_REQUEST: usize = 16;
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
    /// How many keys the server has evicted meanwhile.
    pub evicted_keys: u64,
    /// Why the functions are missing, if the server may have some.
    pub functions_refusal: Option<String>,
}

/// What [`export_keys`] reports while it runs.
pub enum ExportEvent {
    /// A fact for which a person may want to end the export. It comes before the first key.
    Notice(&'static str),
    Progress {
        keys: u64,
        keys_at_start: u64,
    },
}

/// Sends the data of a server outside of the hive to `chunks`, and waits for their receiver without
/// a limit. Only the keyspace in its `INFO` is relied on, because managed servers leave out or
/// invent other fields. Writes to that server may be missed meanwhile.
pub async fn export_keys(
    connector: &Connector,
    chunks: mpsc::Sender<RdbChunk>,
    mut report: impl FnMut(ExportEvent),
) -> Result<KeyExport, StreamingError> {
    let mut dump = KeyDump::open(connector, chunks, Duration::MAX).await?;
    let info = dump.connection.query_text(&["INFO"], MAX_BUFFERED_BYTES).await?;
    let key_counts = parse_keyspace(&info).map_err(|it| StreamingError::Failed(it.to_owned()))?;
    if info_number(&info, "cluster_enabled") == Some(1) {
        dump.require_only_shard().await?;
    }
    let has_functions = !(1..7).any(|major| info.contains(&format!("\nredis_version:{major}.")));
    let mut functions_refusal = None;
    let (functions, version) = match dump.read_functions().await {
        Err(StreamingError::Refused(reason)) => {
            functions_refusal = has_functions.then_some(reason);
            (Vec::new(), dump.read_value_version(key_counts.keys().copied()).await?)
        }
        result => result?,
    };
    format_notice(version).into_iter().for_each(|notice| report(ExportEvent::Notice(notice)));
    let used_memory = info_number(&info, "used_memory").unwrap_or(0);
    let max_memory = info_number(&info, "maxmemory");
    let may_evict = max_memory != Some(0) && !info.contains("\nmaxmemory_policy:noeviction");
    dump.choose_limit(used_memory, max_memory.unwrap_or(0), may_evict).await?;
    if matches!(dump.limit, RequestLimit::Keys(_)) {
        report(ExportEvent::Notice(
            "the server refuses MEMORY USAGE, so only few keys are read at a time: for a faster \
             dump, give the user `+memory|usage`",
        ));
    }
    dump.write_header(version, used_memory, &functions);
    let keys_at_start = key_counts.values().copied().fold(0, u64::saturating_add);
    for database in key_counts.keys() {
        let progress = |keys| report(ExportEvent::Progress { keys, keys_at_start });
        dump.write_database(*database, progress).await?;
    }
    let after = dump.connection.query_text(&["INFO"], MAX_BUFFERED_BYTES).await?;
    let evictions = |info| info_number(info, "evicted_keys").unwrap_or(0);
    let evicted_keys = evictions(&after).saturating_sub(evictions(&info));
    dump.finish().await?;
    Ok(KeyExport { keys: dump.keys, keys_at_start, evicted_keys, functions_refusal })
}

fn format_notice(version: u16) -> Option<&'static str> {
    match version {
        FIRST_VALKEY_VERSION.. => Some("only Valkey 9 or newer will load this file"),
        FIRST_REDIS_ONLY_VERSION.. => {
            Some("no Valkey will load this file, and an older Redis than this server may not")
        }
        _ => None,
    }
}

fn info_number(info: &str, name: &str) -> Option<u64> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok())
}

/// The number of keys in database 0, and in each other database that `INFO` lists.
fn parse_keyspace(info: &str) -> Result<BTreeMap<u32, u64>, &'static str> {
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

/// What limits the values that are requested at once.
#[derive(Clone, Copy)]
enum RequestLimit {
    /// Their memory, as `MEMORY USAGE` reports it.
    Bytes(u64),
    /// Their number, because the server refuses that command.
    Keys(usize),
}

struct KeyDump {
    connection: StreamingConnection,
    /// The bytes of the file that were not passed on yet.
    buffer: Vec<u8>,
    chunks: mpsc::Sender<RdbChunk>,
    /// How long the receiver of `chunks` may take for one of them.
    write_timeout: Duration,
    limit: RequestLimit,
    /// Whether the server answers `PEXPIRETIME`. Otherwise `PTTL` is asked, and a key expires later
    /// by the time that this reply was under way.
    has_expire_time: bool,
    /// How many keys were written.
    keys: u64,
}

impl KeyDump {
    async fn open(
        connector: &Connector,
        chunks: mpsc::Sender<RdbChunk>,
        write_timeout: Duration,
    ) -> Result<KeyDump, StreamingError> {
        let mut connection = StreamingConnection::open(connector, COPY_STALL_TIMEOUT).await?;
        let has_expire_time = match connection.query(&["PEXPIRETIME", "redis-hive"]).await {
            Ok(_) => true,
            Err(StreamingError::Refused(_)) => false,
            Err(error) => return Err(error),
        };
        let (buffer, limit) = (Vec::new(), RequestLimit::Keys(1));
        Ok(KeyDump { connection, buffer, chunks, write_timeout, limit, has_expire_time, keys: 0 })
    }

    /// Connects, and writes the header and the functions.
    async fn start(
        connector: &Connector,
        info: &RedisInfo,
    ) -> Result<(KeyDump, mpsc::Receiver<RdbChunk>), StreamingError> {
        let (chunks, receiver) = mpsc::channel(4);
        let mut dump = KeyDump::open(connector, chunks, COPY_STALL_TIMEOUT).await?;
        // Fail before a client has been promised a file, if the user may not read keys.
        dump.connection.query(&["PTTL", "redis-hive"]).await?;
        // A replica leaves evictions to its master.
        dump.choose_limit(info.memory.used, info.memory.max, false).await?;
        let (functions, version) = match info.replication.version.major {
            7.. => dump.read_functions().await?,
            _ => (Vec::new(), RDB_VERSION_6_2),
        };
        dump.write_header(version, info.memory.used, &functions);
        Ok((dump, receiver))
    }

    /// `max_memory` is 0 if the server has no limit, or does not show it.
    async fn choose_limit(
        &mut self,
        used_memory: u64,
        max_memory: u64,
        may_evict: bool,
    ) -> Result<(), StreamingError> {
        let free = if max_memory == 0 { u64::MAX } else { max_memory.saturating_sub(used_memory) };
        self.limit = match self.connection.query(&["MEMORY", "USAGE", "redis-hive"]).await {
            // The size of a collection is an estimate, and buffers are rounded up.
            Ok(_) => RequestLimit::Bytes((free / 4).clamp(MIN_REQUEST_BYTES, MAX_REQUEST_BYTES)),
            Err(StreamingError::Refused(_)) if may_evict => RequestLimit::Keys(1),
            Err(StreamingError::Refused(_)) => RequestLimit::Keys(UNMEASURED_KEYS_PER_REQUEST),
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Fails unless this node of a Redis Cluster has all keys.
    async fn require_only_shard(&mut self) -> Result<(), StreamingError> {
        let cluster = self.connection.query_text(&["CLUSTER", "INFO"], MAX_BUFFERED_BYTES).await?;
        if info_number(&cluster, "cluster_size") != Some(1) {
            let reason = "it is a node of a Redis Cluster, and has only a part of the keys";
            return Err(StreamingError::Failed(reason.to_owned()));
        }
        // A node without slots would give an empty file.
        match self.connection.query(&["PTTL", "redis-hive"]).await {
            Err(StreamingError::Refused(text)) if text.starts_with("MOVED") => {
                let master = text.rsplit(' ').next().unwrap_or_default();
                Err(StreamingError::Failed(format!("name the master of this cluster, {master}")))
            }
            result => result.map(drop),
        }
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
                    self.connection.send(&encode_request::<&[u8]>(&[b"DUMP", &*key])).await?;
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
            self.write_database(database, drop).await?;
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

    /// Calls `progress` with the number of all keys written so far.
    async fn write_database(
        &mut self,
        database: u32,
        mut progress: impl FnMut(u64),
    ) -> Result<(), StreamingError> {
        self.connection.query(&["SELECT", &database.to_string()]).await?;
        self.buffer.push(OPCODE_SELECT_DB);
        push_length(&mut self.buffer, database as usize);
        let expiry: &[u8] = if self.has_expire_time { b"PEXPIRETIME" } else { b"PTTL" };
        let (mut cursor, mut recent) = (b"0".to_vec(), RecentKeys::default());
        loop {
            let mut keys = self.scan(&mut cursor).await?;
            keys.retain(|key| recent.insert(key));
            for keys in self.split_into_requests(&keys).await? {
                let commands = keys.iter().flat_map(|key| [[expiry, &**key], [b"DUMP", &**key]]);
                let request: Vec<u8> =
                    commands.flat_map(|command| encode_request(&command).to_vec()).collect();
                self.connection.send(&request).await?;
                for key in keys {
                    self.write_key(key).await?;
                }
                progress(self.keys);
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Redis evicts only before it runs a command. So a request ends with the value that exceeds
    /// the limit, and that value has left the server's buffer before the next command arrives.
    async fn split_into_requests<'a>(
        &mut self,
        keys: &'a [Vec<u8>],
    ) -> Result<Vec<&'a [Vec<u8>]>, StreamingError> {
        let limit = match self.limit {
            RequestLimit::Bytes(limit) => limit,
            RequestLimit::Keys(count) => return Ok(keys.chunks(count).collect()),
        };
        let measure = |key: &Vec<u8>| encode_request(&[&b"MEMORY"[..], b"USAGE", key]).to_vec();
        self.connection.send(&keys.iter().flat_map(measure).collect::<Vec<u8>>()).await?;
        let (mut requests, mut start, mut bytes) = (Vec::new(), 0, 0_u64);
        for end in 1..=keys.len() {
            // A key that has expired has no size.
            let reply = self.connection.read_reply_line().await?;
            let size = reply.strip_prefix(':').and_then(|size| size.parse().ok());
            bytes = bytes.saturating_add(size.unwrap_or(0));
            if bytes >= limit || end == keys.len() {
                requests.extend(keys.get(start..end));
                (start, bytes) = (end, 0);
            }
        }
        Ok(requests)
    }

    /// Returns the next keys, and advances the cursor.
    async fn scan(&mut self, cursor: &mut Vec<u8>) -> Result<Vec<Vec<u8>>, StreamingError> {
        self.connection
            .send(&encode_request::<&[u8]>(&[b"SCAN", &**cursor, b"COUNT", SCAN_COUNT]))
            .await?;
        self.read_number('*').await?;
        *cursor = self.read_bulk().await?;
        let mut keys = Vec::new();
        for _ in 0..self.read_number('*').await? {
            keys.push(self.read_bulk().await?);
        }
        Ok(keys)
    }

    /// Reads the expiry and the reply to `DUMP`, and writes the key unless it has expired.
    async fn write_key(&mut self, key: &[u8]) -> Result<(), StreamingError> {
        let expiry_ms = self.read_number(':').await?;
        let Ok(length) = usize::try_from(self.read_number('$').await?) else { return Ok(()) };
        let mut remaining = length.checked_sub(1 + DUMP_FOOTER_LEN).ok_or_else(protocol_error)?;
        if let Ok(expiry_ms) = u64::try_from(expiry_ms) {
            let since = if self.has_expire_time { UNIX_EPOCH } else { SystemTime::now() };
            let since_ms = since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
            self.buffer.push(OPCODE_EXPIRE_MS);
            self.buffer.extend(since_ms.saturating_add(expiry_ms).to_le_bytes());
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
        let sent = timeout(self.write_timeout, self.chunks.send(chunk)).await;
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
