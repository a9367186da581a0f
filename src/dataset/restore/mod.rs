//! Replaces the data of the hive by a file ([`api`]).
//!
//! The node of a replica saves the present data, and lets its Redis load the file. The election does the rest: it gives
//! the restored copy a rank above all others.

pub mod api;
mod initial;

use api::{RestoreRequest, upload_channel};
use hive_election::{AdminRequest, AdminResult, HexId, RedisAddr, ReplId};
use hive_http::{AdminReply, RoutedReply};
use hive_redis::rdb::{
    ForwardRdbError, MAX_METADATA_BYTES, RdbChunk, RdbMetadata, forward_validated,
};
pub use initial::InitialRestore;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::loader::FakeMaster;
use crate::replacer::{DataChange, DataReplacer, flatten_reply};
use crate::timing::RESTORE_GRACE;

/// The restores of a node, one at a time.
pub struct RestoreService {
    _task: AbortOnDropHandle<()>,
}

struct RestoreTask(DataReplacer);

impl RestoreService {
    /// Starts the task. It gets its work through the returned channel.
    pub fn start(replacer: DataReplacer) -> (RestoreService, mpsc::Sender<RestoreRequest>) {
        // The HTTP server sends one at a time.
        let (upload_tx, mut uploads) = mpsc::channel::<RestoreRequest>(1);
        let task = RestoreTask(replacer);
        let run = async move {
            while let Some(upload) = uploads.recv().await {
                task.handle_upload(upload).await;
            }
        };
        (RestoreService { _task: AbortOnDropHandle::new(tokio::spawn(run)) }, upload_tx)
    }
}

impl RestoreTask {
    async fn handle_upload(&self, upload: RestoreRequest) {
        let RestoreRequest { hive, file, requester, discard, start_upload: parts_sender_tx, reply } =
            upload;
        let requester_name = requester.to_string();
        let name = self.0.status.borrow().name.clone();
        let replica = if matches_hive_name(&name, &hive) {
            self.0.wait_for_replica().await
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
                self.restore(
                    parts_sender_tx,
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
        &self,
        parts_sender_tx: oneshot::Sender<mpsc::Sender<RdbChunk>>,
        discard: bool,
        change: DataChange,
    ) -> AdminReply {
        let unusable = |reason: String| (AdminResult::Ineligible, reason);
        let failed = |reason: String| (AdminResult::Failed, reason);
        let status_before = self.0.status.borrow().clone();
        self.0.check_may_replace(discard)?;
        let source = self.0.loader.listen().await.map_err(unusable)?;
        let (parts_tx, mut parts) = upload_channel();
        let client_left = || failed("the client has left".to_owned());
        parts_sender_tx.send(parts_tx).map_err(|_| client_left())?;
        let head = read_file_head(&mut parts).await.ok_or_else(client_left)?;
        let metadata =
            RdbMetadata::parse(&head.bytes).map_err(|error| unusable(error.to_string()))?;
        self.0.loader.check_loadable(&metadata, false).map_err(unusable)?;
        let saved_file = self.0.save_existing_data(discard).await?;
        self.load(source, head, parts, |from, replid| AdminRequest::Restore { from, replid })
            .await?;
        let takeover =
            self.0.wait_for_takeover(&status_before, change, saved_file.as_deref()).await;
        if takeover.is_err() {
            // Clients continue with the present data, which the file must not replace later.
            let _ = self.0.submit(AdminRequest::EndRestore).await?.await;
        }
        takeover
    }

    /// Lets Redis load the file. If that fails, Redis returns to its master.
    async fn load(
        &self,
        source: FakeMaster,
        head: FileHead,
        mut parts: mpsc::Receiver<RdbChunk>,
        make_request: impl FnOnce(RedisAddr, ReplId) -> AdminRequest,
    ) -> AdminReply {
        let failed = |reason: String| (AdminResult::Failed, reason);
        let from = source.addr().map_err(|error| failed(error.to_string()))?;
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
        let mut loaded = self.0.start_loading(make_request(from, replid)).await?;
        let send_result = tokio::select! { biased;
            reply = &mut loaded => return flatten_reply(reply),
            sent = source.send_rdb(replid, random_id(), checked) => sent,
        };
        drop(feed);
        if send_result.is_ok()
            && let Ok(reply) = timeout(RESTORE_GRACE, &mut loaded).await
        {
            return flatten_reply(reply);
        }
        // The connection is closed, so nothing of the file arrives any more.
        let _ = self.0.submit(AdminRequest::EndRestore).await?.await;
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
        // A narrow terminal may show two hives by this name.
        for input in others.into_iter().chain(["redis-hive-peers.sho…ter.local"]) {
            assert!(!matches_hive_name(name, input), "{input}");
        }
        assert!(matches_hive_name("drill", "drill") && !matches_hive_name("drill.a", "drill"));
    }
}
