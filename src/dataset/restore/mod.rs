//! Replaces the data of the hive by an RDB file: an upload ([`api`]), or a backup for an empty hive
//! (`empty_hive`).
//!
//! The node of a replica saves the present data, and lets its Redis load the file as a full sync
//! from the sidecar. The election then ranks the restored copy above all others, so that Redis
//! becomes the master (ELECTION 2.11).

pub mod api;
pub(crate) mod empty_hive;

use std::time::Duration;

use hive_election::{AdminRequest, AdminResult, HexId, RedisAddr, ReplId};
use hive_redis::rdb::{
    self, ForwardRdbError, MAX_METADATA_BYTES, RdbChunk, RdbMetadata, RdbVersion, forward_validated,
};
use hive_redis::{LocalRedisStatus, MemoryInfo};
use hive_status::admin::{AdminReply, Requester, RoutedReply};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::fake_master::FakeMaster;
use crate::replacer::{DataChange, DataReplacer, flatten_reply};

/// How long the election may take to notice the new data after Redis has received the file and
/// closed the connection.
const RESTORE_GRACE: Duration = Duration::from_secs(5);
/// How many chunks of the file may wait in each queue between the client and Redis.
const UPLOAD_QUEUE_CHUNKS: usize = 4;

/// A client's request to restore a file.
#[derive(Debug)]
pub struct RestoreRequest {
    /// The name of the hive for which the client means the file.
    pub hive: String,
    /// The name of the file, for the log and the journal.
    pub file: String,
    pub requester: Requester,
    /// The present data may be discarded without saving it.
    pub discard: bool,
    /// Receives the channel for the file's content once the task is ready to read it.
    pub start_upload: oneshot::Sender<mpsc::Sender<RdbChunk>>,
    /// Receives the result. The channel is closed when the client no longer waits.
    pub reply: oneshot::Sender<RoutedReply>,
}

/// Serves restore requests, one at a time.
pub(crate) async fn run(replacer: DataReplacer, mut requests: mpsc::Receiver<RestoreRequest>) {
    while let Some(request) = requests.recv().await {
        handle_request(&replacer, request).await;
    }
}

async fn handle_request(replacer: &DataReplacer, request: RestoreRequest) {
    let RestoreRequest { hive, file, requester, discard, start_upload, reply } = request;
    let requester_name = requester.to_string();
    let name = replacer.status.borrow().name.clone();
    let replica = if matches_hive_name(&name, &hive) {
        replacer.wait_for_replica().await
    } else {
        let name = name.trim_end_matches('.');
        let reason = format!("this hive has the name '{name}', not '{hive}'");
        Err((AdminResult::Conflict, reason))
    };
    let result = match replica {
        Err(refusal) => Err(refusal),
        Ok(Some(other_node)) => {
            let _ = reply.send(RoutedReply::Redirect(other_node));
            return;
        }
        Ok(None) => {
            tracing::info!(
                event = "restore_began",
                file,
                from = requester_name,
                "restoring a file"
            );
            let description = format!("{requester_name} restored {file}");
            let change = DataChange { kind: "restored", description, requester };
            restore(replacer, start_upload, discard, change).await
        }
    };
    match &result {
        Ok(text) => tracing::info!(event = "restored", reason = text, "restored a file"),
        Err((_, reason)) => tracing::warn!(
            event = "restore_failed",
            file,
            from = requester_name,
            reason = reason,
            "restored nothing"
        ),
    }
    let result =
        result.map_err(|(result, reason)| (result, format!("nothing was restored: {reason}")));
    // The client may have disconnected.
    let _ = reply.send(RoutedReply::Local(result));
}

/// Checks the file, saves the present data, loads the file, and waits until the local Redis is the
/// master. Returns the result as a sentence.
async fn restore(
    replacer: &DataReplacer,
    start_upload: oneshot::Sender<mpsc::Sender<RdbChunk>>,
    discard: bool,
    change: DataChange,
) -> AdminReply {
    let unusable = |reason: String| (AdminResult::Ineligible, reason);
    let failed = |reason: String| (AdminResult::Failed, reason);
    let status_before = replacer.status.borrow().clone();
    replacer.check_may_replace(discard)?;
    let fake_master = FakeMaster::listen(&replacer.redis.access).await.map_err(unusable)?;
    let (chunks_tx, mut chunks) = upload_channel();
    let client_left = || failed("the client has left".to_owned());
    start_upload.send(chunks_tx).map_err(|_| client_left())?;
    let head = read_file_head(&mut chunks).await.ok_or_else(client_left)?;
    let metadata = RdbMetadata::parse(&head.bytes).map_err(|error| unusable(error.to_string()))?;
    check_loadable(&replacer.redis_status.borrow(), &metadata, false).map_err(unusable)?;
    let saved_file = replacer.save_existing_data(discard).await?;
    let make_request = |from, replid| {
        AdminRequest::Operation(hive_election::OperationRequest::Restore { from, replid })
    };
    load_file(replacer, fake_master, head, chunks, make_request).await?;
    let takeover = replacer.wait_for_takeover(&status_before, change, saved_file.as_deref()).await;
    if takeover.is_err() {
        // The restored Redis did not become the master, so clients continue to write to the old
        // data. End the restore, so that the restored copy cannot win a later election.
        let _ = replacer
            .submit(AdminRequest::Operation(hive_election::OperationRequest::EndRestore))
            .await?
            .await;
    }
    takeover
}

/// Validates the file while the local Redis loads it. If that fails, Redis returns to its master.
/// `make_request` builds the election's request from the address of `fake_master` and the new
/// replication id.
async fn load_file(
    replacer: &DataReplacer,
    fake_master: FakeMaster,
    head: FileHead,
    mut chunks: mpsc::Receiver<RdbChunk>,
    make_request: impl FnOnce(RedisAddr, ReplId) -> AdminRequest,
) -> AdminReply {
    let failed = |reason: String| (AdminResult::Failed, reason);
    let from = fake_master.addr().map_err(failed)?;
    let replid = random_id();
    let (chunks_tx, unchecked) = upload_channel();
    let (checked_tx, checked) = upload_channel();
    let check = spawn_blocking(move || forward_validated(unchecked, &checked_tx));
    let forward = async move {
        let mut sent = chunks_tx.send(RdbChunk::Bytes(head.bytes)).await.is_ok();
        if head.is_whole_file {
            sent = sent && chunks_tx.send(RdbChunk::End).await.is_ok();
        }
        while sent && let Some(chunk) = chunks.recv().await {
            sent = chunks_tx.send(chunk).await.is_ok();
        }
    };
    let forward = AbortOnDropHandle::new(tokio::spawn(forward));
    let mut loaded = replacer.start_loading(make_request(from, replid)).await?;
    let send_result = tokio::select! { biased;
        reply = &mut loaded => return flatten_reply(reply),
        sent = fake_master.send_rdb(replid, random_id(), checked) => sent,
    };
    drop(forward);
    if send_result.is_ok()
        && let Ok(reply) = timeout(RESTORE_GRACE, &mut loaded).await
    {
        return flatten_reply(reply);
    }
    // The connection is closed, so no more of the file can arrive: end the restore.
    let _ = replacer
        .submit(AdminRequest::Operation(hive_election::OperationRequest::EndRestore))
        .await?
        .await;
    if let Ok(Ok(Ok(text))) = timeout(RESTORE_GRACE, loaded).await {
        return Ok(text);
    }
    let check_error = check.await.ok().and_then(Result::err);
    Err(match (send_result, check_error) {
        (Ok(()), _) => failed("Redis could not load the file: see its log".to_owned()),
        (Err(_), Some(ForwardRdbError::Damaged(error))) => {
            (AdminResult::Ineligible, error.to_string())
        }
        // The file itself may be valid: the upload broke off, or Redis disconnected.
        (Err(reason), _) => failed(reason),
    })
}

/// Checks that the local Redis can read the file's format and has enough `maxmemory`. With
/// `is_last_resort`, the data may exceed `maxmemory` a little: the hive has no other data then, and
/// a Redis that refuses some writes is better than an empty one.
///
/// # Errors
///
/// Why the file cannot be loaded, as a sentence that says what to do.
fn check_loadable(
    status: &LocalRedisStatus,
    file: &RdbMetadata,
    is_last_resort: bool,
) -> Result<(), String> {
    let server = status.version.unwrap_or_default();
    if !rdb::can_read_file(server, status.valkey, file.version) {
        let format = match file.version {
            RdbVersion::Redis(version) => format!("Redis format {version}"),
            RdbVersion::Valkey(version) => format!("Valkey format {version}"),
        };
        return Err(format!(
            "the file has {format}, which the Redis of this node ({server}) cannot read: \
             use the version that wrote the file, or a newer one"
        ));
    }
    match file.used_memory {
        Some(memory) if exceeds_maxmemory(memory, &status.memory, is_last_resort) => Err(format!(
            "the data of the file takes {} MiB of memory, and maxmemory of this node is {} MiB: \
             raise it",
            memory.div_ceil(1 << 20),
            status.memory.max >> 20
        )),
        _ => Ok(()),
    }
}

/// Whether a file's data is too large for the `maxmemory` of this server. `memory` is the total
/// memory use of the server that wrote the file. It includes buffers, so a full server reports a
/// little more than its `maxmemory`. Therefore 10% more is allowed if this server evicts keys. A
/// server that does not evict might refuse writes, so it gets the 10% only with `is_last_resort`.
fn exceeds_maxmemory(memory: u64, server: &MemoryInfo, is_last_resort: bool) -> bool {
    let MemoryInfo { max, evicts, .. } = *server;
    let tolerance = if evicts || is_last_resort { max / 10 } else { 0 };
    max > 0 && memory > max + tolerance
}

/// The beginning of an RDB file, which contains its metadata.
struct FileHead {
    bytes: Vec<u8>,
    /// The file is so short that `bytes` is all of it.
    is_whole_file: bool,
}

/// Reads enough of the file to parse its metadata; `None` if the file breaks off before that.
async fn read_file_head(chunks: &mut mpsc::Receiver<RdbChunk>) -> Option<FileHead> {
    let mut head = FileHead { bytes: Vec::new(), is_whole_file: false };
    while head.bytes.len() < MAX_METADATA_BYTES && !head.is_whole_file {
        match chunks.recv().await? {
            RdbChunk::Bytes(bytes) => head.bytes.extend(bytes),
            RdbChunk::End => head.is_whole_file = true,
        }
    }
    Some(head)
}

fn upload_channel() -> (mpsc::Sender<RdbChunk>, mpsc::Receiver<RdbChunk>) {
    mpsc::channel(UPLOAD_QUEUE_CHUNKS)
}

/// Whether `input` names the hive called `name`. Case and a final dot are ignored. For a DNS name,
/// its first labels (Service and namespace) are enough.
fn matches_hive_name(name: &str, input: &str) -> bool {
    let normalize = |text: &str| text.trim().trim_end_matches('.').to_ascii_lowercase();
    let (name, input) = (normalize(name), normalize(input));
    let is_prefix = || name.strip_prefix(&input).is_some_and(|rest| rest.starts_with('.'));
    name == input || (input.contains('.') && is_prefix())
}

fn random_id() -> HexId {
    let mut id = HexId::NONE;
    for part in id.0.chunks_mut(size_of::<u64>()) {
        part.iter_mut()
            .zip(hive_net::random_u64().to_be_bytes())
            .for_each(|(byte, random_byte)| *byte = random_byte);
    }
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cache_takes_slightly_more_than_its_limit() {
        let server = |max, evicts| MemoryInfo { max, evicts, ..MemoryInfo::default() };
        let (cache, store) = (server(512 << 20, true), server(512 << 20, false));
        assert!(
            !exceeds_maxmemory(513 << 20, &cache, false)
                && exceeds_maxmemory(600 << 20, &cache, false)
        );
        assert!(
            !exceeds_maxmemory(512 << 20, &store, false)
                && exceeds_maxmemory(513 << 20, &store, false)
        );
        assert!(!exceeds_maxmemory(513 << 20, &store, true), "all data is lost otherwise");
        assert!(!exceeds_maxmemory(u64::MAX, &server(0, false), false), "no limit");
    }

    #[test]
    fn a_hive_is_meant_by_its_name_as_people_see_it() {
        let name = "redis-hive-peers.shop.svc.cluster.local.";
        for input in [name, "redis-hive-peers.shop.svc.cluster.local", "Redis-Hive-Peers.shop"] {
            assert!(matches_hive_name(name, input), "{input}");
        }
        let others = ["", ".", "redis-hive-peers", "redis-hive-peers.sh", "peers.shop"];
        // A narrow terminal may shorten the names of two different hives to this text.
        for input in others.into_iter().chain(["redis-hive-peers.sho…ter.local"]) {
            assert!(!matches_hive_name(name, input), "{input}");
        }
        assert!(matches_hive_name("drill", "drill") && !matches_hive_name("drill.a", "drill"));
    }
}
