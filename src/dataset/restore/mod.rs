//! Replaces the data of the hive by a file ([`api`]).
//!
//! The node of a replica saves the present data, and lets its Redis load the file. The election does the rest: it gives
//! the restored copy a rank above all others.

pub mod api;
pub(crate) mod initial;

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

/// After Redis has received a file and closed the connection, its node needs a moment to see the new data.
const RESTORE_GRACE: Duration = Duration::from_secs(5);
/// Number of pieces of the file between the client and Redis.
const UPLOAD_QUEUE_CHUNKS: usize = 4;

/// A file for the node.
#[derive(Debug)]
pub struct RestoreRequest {
    /// The hive for which it is meant.
    pub hive: String,
    /// Its name, for people.
    pub file: String,
    /// The person or program behind it.
    pub requester: Requester,
    /// The present data may be discarded without a copy.
    pub discard: bool,
    /// Takes the channel into which the content is written. Until then the client waits.
    pub start_upload: oneshot::Sender<mpsc::Sender<RdbChunk>>,
    /// The channel for the result. It is closed when the client no longer waits.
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
            restore(
                replacer,
                start_upload,
                discard,
                DataChange { kind: "restored", description, requester },
            )
            .await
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
    // The client may have left.
    let _ = reply.send(RoutedReply::Local(result));
}

/// Returns the result as a sentence.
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
    let (parts_tx, mut parts) = upload_channel();
    let client_left = || failed("the client has left".to_owned());
    start_upload.send(parts_tx).map_err(|_| client_left())?;
    let head = read_file_head(&mut parts).await.ok_or_else(client_left)?;
    let metadata = RdbMetadata::parse(&head.bytes).map_err(|error| unusable(error.to_string()))?;
    check_loadable(&replacer.redis_status.borrow(), &metadata, false).map_err(unusable)?;
    let saved_file = replacer.save_existing_data(discard).await?;
    load_file(replacer, fake_master, head, parts, |from, replid| AdminRequest::Restore {
        from,
        replid,
    })
    .await?;
    let takeover = replacer.wait_for_takeover(&status_before, change, saved_file.as_deref()).await;
    if takeover.is_err() {
        // Clients continue with the present data, which the file must not replace later.
        let _ = replacer.submit(AdminRequest::EndRestore).await?.await;
    }
    takeover
}

/// Lets Redis load the file. If that fails, Redis returns to its master.
async fn load_file(
    replacer: &DataReplacer,
    fake_master: FakeMaster,
    head: FileHead,
    mut parts: mpsc::Receiver<RdbChunk>,
    make_request: impl FnOnce(RedisAddr, ReplId) -> AdminRequest,
) -> AdminReply {
    let failed = |reason: String| (AdminResult::Failed, reason);
    let from = fake_master.addr().map_err(failed)?;
    let replid = random_id();
    let (parts_tx, unchecked) = upload_channel();
    let (checked_tx, checked) = upload_channel();
    let check = spawn_blocking(move || forward_validated(unchecked, &checked_tx));
    let feed = async move {
        let mut sent = parts_tx.send(RdbChunk::Bytes(head.bytes)).await.is_ok();
        if head.is_whole_file {
            sent = sent && parts_tx.send(RdbChunk::End).await.is_ok();
        }
        while sent && let Some(part) = parts.recv().await {
            sent = parts_tx.send(part).await.is_ok();
        }
    };
    let feed = AbortOnDropHandle::new(tokio::spawn(feed));
    let mut loaded = replacer.start_loading(make_request(from, replid)).await?;
    let send_result = tokio::select! { biased;
        reply = &mut loaded => return flatten_reply(reply),
        sent = fake_master.send_rdb(replid, random_id(), checked) => sent,
    };
    drop(feed);
    if send_result.is_ok()
        && let Ok(reply) = timeout(RESTORE_GRACE, &mut loaded).await
    {
        return flatten_reply(reply);
    }
    // The connection is closed, so nothing of the file arrives any more.
    let _ = replacer.submit(AdminRequest::EndRestore).await?.await;
    if let Ok(Ok(Ok(text))) = timeout(RESTORE_GRACE, loaded).await {
        return Ok(text);
    }
    let check_error = check.await.ok().and_then(Result::err);
    Err(match (send_result, check_error) {
        (Ok(()), _) => failed("Redis could not load the file: see its log".to_owned()),
        (Err(_), Some(ForwardRdbError::Damaged(error))) => {
            (AdminResult::Ineligible, error.to_string())
        }
        // The file may be good: it did not arrive, or Redis has left.
        (Err(reason), _) => failed(reason),
    })
}

/// Whether the local Redis can load this file. `all_lost`: there is no other data, so a Redis that refuses some writes is
/// better than an empty one.
///
/// # Errors
///
/// Why not, as a sentence that says what to do.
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
            "the data of the file takes {} MiB of memory, and maxmemory of this node is {} MiB: raise it",
            memory.div_ceil(1 << 20),
            status.memory.max >> 20
        )),
        _ => Ok(()),
    }
}

/// Whether data that took this much memory is too large for this server. A file states all memory of the server that wrote it.
/// That of a full one is a little above `maxmemory`, because it includes buffers. So a server that evicts keys accepts a tenth
/// more, and any other one only if `all_lost`: it may refuse writes then.
fn exceeds_maxmemory(memory: u64, server: &MemoryInfo, is_last_resort: bool) -> bool {
    let MemoryInfo { max, evicts, .. } = *server;
    let tolerance = if evicts || is_last_resort { max / 10 } else { 0 };
    max > 0 && memory > max + tolerance
}

/// The beginning of a file, with its facts.
struct FileHead {
    bytes: Vec<u8>,
    /// Nothing follows.
    is_whole_file: bool,
}

/// `None`: the client has left.
async fn read_file_head(parts: &mut mpsc::Receiver<RdbChunk>) -> Option<FileHead> {
    let mut head = FileHead { bytes: Vec::new(), is_whole_file: false };
    while head.bytes.len() < MAX_METADATA_BYTES && !head.is_whole_file {
        match parts.recv().await? {
            RdbChunk::Bytes(bytes) => head.bytes.extend(bytes),
            RdbChunk::End => head.is_whole_file = true,
        }
    }
    Some(head)
}

/// The queue for the content of a file.
fn upload_channel() -> (mpsc::Sender<RdbChunk>, mpsc::Receiver<RdbChunk>) {
    mpsc::channel(UPLOAD_QUEUE_CHUNKS)
}

/// Whether this hive is meant. The final dot of its name does not count. Of a DNS name, Service and namespace are enough.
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
        // A narrow terminal may show two hives by this name.
        for input in others.into_iter().chain(["redis-hive-peers.sho…ter.local"]) {
            assert!(!matches_hive_name(name, input), "{input}");
        }
        assert!(matches_hive_name("drill", "drill") && !matches_hive_name("drill.a", "drill"));
    }
}
