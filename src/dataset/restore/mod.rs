//! The I/O of a restore, whose steps are in [`hive_operations::restore`]: an RDB file travels to
//! the local Redis, from an upload ([`api`]) or from `--restore-from` (`empty_hive`).

pub mod api;
pub(crate) mod empty_hive;
mod first_files;

use std::fs::File;
use std::path::PathBuf;

use hive_election_api::{AdminResult, HexId, RedisAddr, ReplId};
use hive_operations::restore::{RdbFile, nothing_restored, restore};
use hive_operations::{Refusal, find_replica};
use hive_redis::LocalRedisStatus;
use hive_redis::rdb::{self, ChunkInput, RdbChunk, RdbReader, RdbVersion, ReadError};
use hive_status::TransitionKind;
use hive_status::admin::{Requester, RoutedReply};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

use crate::fake_master::FakeMaster;
use crate::local_node::LocalNode;

/// How many chunks of the file may wait in each queue between the client and Redis.
const UPLOAD_QUEUE_CHUNKS: usize = 4;
/// The buffers of replication, which do not shrink with `maxmemory`.
const SMALL_SERVER_BUFFER_BYTES: u64 = 4 << 20;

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
    /// The file is taken even if it seems too large, or is the base of an append-only file.
    pub force: bool,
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
    let RestoreRequest { hive, file, requester, discard, force, start_upload, reply } = request;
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
            let source = FileSource::Upload { start: Some(start_upload), reply: &reply, force };
            let mut upload = FileTransfer::new(node, source);
            restore(node, &mut upload, discard).await.map(|replaced| {
                node.record_change(
                    TransitionKind::Restored,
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
    /// The fields of a [`RestoreRequest`].
    Upload {
        start: Option<oneshot::Sender<mpsc::Sender<RdbChunk>>>,
        reply: &'a oneshot::Sender<RoutedReply>,
        force: bool,
    },
    /// A file of `--restore-from`, or why it must not be loaded.
    Backup(Result<PathBuf, String>),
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
    reader: RdbReader,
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
        let server = self.node.redis_status.borrow().clone();
        let opened = match &mut self.source {
            FileSource::Upload { start, force, .. } => {
                let ((sender, chunks), force) = (upload_channel(), *force);
                // If the client has left, the channel is dropped, and reading fails.
                drop(start.take().map(|start| start.send(sender)));
                spawn_blocking(move || {
                    let reader =
                        RdbReader::open(ChunkInput::new(chunks), force).map_err(refusal)?;
                    check_loadable(&server, reader, force, AdminResult::Ineligible)
                })
            }
            FileSource::Backup(path) => {
                let path = path.clone().map_err(failed)?;
                rdb::refuse_aof_base_name(&path).map_err(refusal)?;
                spawn_blocking(move || {
                    let file = File::open(path).map_err(ReadError::Unreadable);
                    let reader = file.and_then(|it| RdbReader::open(it, false)).map_err(refusal)?;
                    // A backup that this Redis cannot load is not damaged, and must not be passed
                    // over.
                    check_loadable(&server, reader, false, AdminResult::Failed)
                })
            }
        };
        let reader = opened.await.map_err(|error| failed(error.to_string()))??;
        let (from, replid) = (fake_master.addr().map_err(failed)?, random_id());
        self.opened = Some(OpenedFile { fake_master, replid, reader });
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
        matches!(self.source, FileSource::Upload { reply, .. } if reply.is_closed())
    }
}

fn refusal(error: ReadError) -> Refusal {
    let is_invalid = matches!(error, ReadError::Invalid(_));
    (if is_invalid { AdminResult::Ineligible } else { AdminResult::Failed }, error.to_string())
}

/// Validates the file while the local Redis receives it, and waits until Redis disconnects.
async fn send_validated(file: OpenedFile) -> Result<(), Refusal> {
    let OpenedFile { fake_master, replid, reader } = file;
    let ((sender, chunks), (error_tx, mut read_error)) = (upload_channel(), oneshot::channel());
    // The error is there before `sender` is dropped, which is what ends the transfer.
    spawn_blocking(move || reader.send_to(&sender).map_err(|error| error_tx.send(error)).is_ok());
    let sent = fake_master.send_rdb(replid, random_id(), chunks).await;
    sent.map_err(|reason| read_error.try_recv().map_or((AdminResult::Failed, reason), refusal))
}

/// Checks that the local Redis can read the file's format, and unless `force` is set, that it has
/// enough `maxmemory`. Otherwise the refusal has this `result`. Blocks.
fn check_loadable(
    server: &LocalRedisStatus,
    mut file: RdbReader,
    force: bool,
    result: AdminResult,
) -> Result<RdbReader, Refusal> {
    let Some(version) = server.version else {
        return Err((AdminResult::Failed, "the Redis of this node has not answered yet".into()));
    };
    let writer = file.metadata.server.clone().unwrap_or("the server that wrote it".to_owned());
    if !rdb::can_read_file(version, server.valkey, &file.metadata) {
        let format = match file.metadata.version {
            RdbVersion::Redis(version) => format!("Redis format {version}"),
            RdbVersion::Valkey(version) => format!("Valkey format {version}"),
        };
        let product = rdb::product_name(server.valkey);
        let reason = format!(
            "the file has {format}, which the {product} {version} of this node cannot read: use \
             {writer} in the hive, or a newer version of it"
        );
        return Err((result, reason));
    }
    let max = server.memory.max;
    if max > 0 && !force && file.may_exceed(max_reported_memory(max)).map_err(refusal)? {
        let reason = format!(
            "the data of the file took up to {} MiB of memory, and maxmemory of this node is {} \
             MiB: raise it. If that memory was mostly buffers, `redis-hive restore --force` skips \
             this check in a hive that has started",
            file.metadata.used_memory.unwrap_or(0).div_ceil(1 << 20),
            max >> 20
        );
        return Err((result, reason));
    }
    Ok(file)
}

/// The memory that a full server with this `maxmemory` may report, because a hive must take its own
/// backups. Its buffers come on top of the limit, and weigh more in a small server.
fn max_reported_memory(maxmemory: u64) -> u64 {
    maxmemory.saturating_add(maxmemory / 10 + SMALL_SERVER_BUFFER_BYTES.min(maxmemory / 2))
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
