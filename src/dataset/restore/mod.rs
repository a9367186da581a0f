//! The I/O of a restore, whose steps are in [`hive_operations::restore`]: an RDB file travels to
//! the local Redis, from an upload ([`api`]) or from `--restore-from` (`empty_hive`).

pub mod api;
pub(crate) mod empty_hive;

use hive_election::{AdminResult, HexId, RedisAddr, ReplId};
use hive_operations::restore::{RdbFile, nothing_restored, restore};
use hive_operations::{Refusal, find_replica};
use hive_redis::rdb::{
    self, ForwardRdbError, MAX_METADATA_BYTES, RdbChunk, RdbMetadata, RdbVersion, forward_validated,
};
use hive_redis::{LocalRedisStatus, MemoryInfo};
use hive_status::admin::{Requester, RoutedReply};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::store::{BackupFile, BackupStore};
use crate::fake_master::FakeMaster;
use crate::local_node::LocalNode;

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

/// Serves the restore requests of the hive called `name`, one at a time.
pub(crate) async fn run(
    node: LocalNode,
    name: String,
    mut requests: mpsc::Receiver<RestoreRequest>,
) {
    while let Some(request) = requests.recv().await {
        handle_request(&node, &name, request).await;
    }
}

async fn handle_request(node: &LocalNode, name: &str, request: RestoreRequest) {
    let RestoreRequest { hive, file, requester, discard, start_upload, reply } = request;
    let from = requester.to_string();
    let replica = if matches_hive_name(name, &hive) {
        find_replica(node).await
    } else {
        let name = name.trim_end_matches('.');
        Err((AdminResult::Conflict, format!("this hive has the name '{name}', not '{hive}'")))
    };
    let result = match replica {
        Err(refusal) => Err(nothing_restored(refusal)),
        // The client may have disconnected.
        Ok(replica) if replica != node.me => {
            return drop(reply.send(RoutedReply::Redirect(replica.ip)));
        }
        Ok(_) => {
            tracing::info!(event = "restore_began", file, from, "restoring a file");
            let mut upload =
                FileTransfer::new(node, FileSource::Upload(Some(start_upload), &reply));
            restore(node, &mut upload, discard).await.map(|replaced| {
                node.record_change(
                    "restored",
                    &format!("{from} restored {file}"),
                    Some(requester),
                    &replaced,
                )
            })
        }
    };
    match &result {
        Ok(reason) => tracing::info!(event = "restored", reason, "restored a file"),
        Err((_, reason)) => {
            tracing::warn!(event = "restore_failed", file, from, reason, "restored nothing")
        }
    }
    let _ = reply.send(RoutedReply::Local(result));
}

enum FileSource<'a> {
    /// The channels [`RestoreRequest::start_upload`] and [`RestoreRequest::reply`].
    Upload(Option<oneshot::Sender<mpsc::Sender<RdbChunk>>>, &'a oneshot::Sender<RoutedReply>),
    Backup(BackupStore, BackupFile),
}

/// A file on its way to the local Redis. Dropping this value ends the transfer.
pub(crate) struct FileTransfer<'a> {
    node: LocalNode,
    source: FileSource<'a>,
    opened: Option<OpenedFile>,
    sending: Option<AbortOnDropHandle<()>>,
    result: watch::Sender<Option<Result<(), Refusal>>>,
}

struct OpenedFile {
    fake_master: FakeMaster,
    replid: ReplId,
    head: FileHead,
    rest: mpsc::Receiver<RdbChunk>,
}

impl<'a> FileTransfer<'a> {
    fn new(node: &LocalNode, source: FileSource<'a>) -> FileTransfer<'a> {
        let node = node.clone();
        FileTransfer { node, source, opened: None, sending: None, result: watch::Sender::default() }
    }
}

impl RdbFile for FileTransfer<'_> {
    async fn open(&mut self) -> Result<(RedisAddr, ReplId), Refusal> {
        let failed = |reason: String| (AdminResult::Failed, reason);
        let fake_master = FakeMaster::listen(&self.node.redis.access).await.map_err(failed)?;
        let (chunks, mut rest) = upload_channel();
        let head = match &mut self.source {
            FileSource::Upload(start, _) => {
                // If the client has left, the channel is dropped, and no head arrives.
                drop(start.take().map(|start| start.send(chunks)));
                read_file_head(&mut rest).await.ok_or("the client has left".to_owned())
            }
            FileSource::Backup(_, backup) if backup.age().is_none() => Err(
                "its time is in the future: correct the clock, or write the right time into the \
                 name of the file"
                    .to_owned(),
            ),
            FileSource::Backup(store, backup) => {
                let (store, backup) = (store.clone(), backup.clone());
                let sent = spawn_blocking(move || store.send(&backup, &chunks));
                match read_file_head(&mut rest).await {
                    Some(head) => Ok(head),
                    None => Err(match sent.await {
                        Ok(Err(error)) => format!("it cannot be read: {error}"),
                        _ => "it cannot be read".to_owned(),
                    }),
                }
            }
        };
        let head = head.map_err(failed)?;
        let metadata = RdbMetadata::parse(&head.bytes);
        let metadata = metadata.map_err(|error| (AdminResult::Ineligible, error.to_string()))?;
        // A backup that this Redis cannot load is not damaged, and must not be passed over.
        let is_backup = matches!(self.source, FileSource::Backup(..));
        let result = if is_backup { AdminResult::Failed } else { AdminResult::Ineligible };
        check_loadable(&self.node.redis_status.borrow(), &metadata, is_backup)
            .map_err(|reason| (result, reason))?;
        let (from, replid) = (fake_master.addr().map_err(failed)?, random_id());
        self.opened = Some(OpenedFile { fake_master, replid, head, rest });
        Ok((from, replid))
    }

    fn send(&mut self) {
        let (Some(file), result) = (self.opened.take(), self.result.clone()) else { return };
        let sending = async move { drop(result.send_replace(Some(send_validated(file).await))) };
        self.sending = Some(AbortOnDropHandle::new(tokio::spawn(sending)));
    }

    fn result(&mut self) -> Option<Result<(), Refusal>> {
        self.result.borrow().clone()
    }

    fn is_cancelled(&self) -> bool {
        matches!(self.source, FileSource::Upload(_, reply) if reply.is_closed())
    }
}

/// Validates the file while the local Redis receives it, and waits until Redis disconnects.
async fn send_validated(file: OpenedFile) -> Result<(), Refusal> {
    let OpenedFile { fake_master, replid, head, mut rest } = file;
    let (chunks, unchecked) = upload_channel();
    let (checked_tx, checked) = upload_channel();
    let check = spawn_blocking(move || forward_validated(unchecked, &checked_tx));
    let forward = async move {
        let mut sent = chunks.send(RdbChunk::Bytes(head.bytes)).await.is_ok();
        if head.is_whole_file {
            sent = sent && chunks.send(RdbChunk::End).await.is_ok();
        }
        while sent && let Some(chunk) = rest.recv().await {
            sent = chunks.send(chunk).await.is_ok();
        }
    };
    let forward = AbortOnDropHandle::new(tokio::spawn(forward));
    let Err(reason) = fake_master.send_rdb(replid, random_id(), checked).await else {
        return Ok(());
    };
    drop(forward);
    Err(match check.await {
        Ok(Err(ForwardRdbError::Damaged(error))) => (AdminResult::Ineligible, error.to_string()),
        // The file itself may be valid: the upload broke off, or Redis disconnected.
        _ => (AdminResult::Failed, reason),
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
