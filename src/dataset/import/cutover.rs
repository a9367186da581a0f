//! The cutover: the old server stops accepting writes, and the hive continues with its data (ELECTION 2.12).

use std::time::Duration;

use hive_election::{AdminRequest, AdminResult, ReplicationInfo};
use hive_http::{AdminError, RoutedReply};
use hive_status::Status;
use hive_status::requester::Requester;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::source::{REOPEN_COMMANDS, UNTIL_RESTART_NOTE};
use super::{ActiveImport, ImportReplication, ImportTask};
use crate::import::api::{ImportPhase, StartImport};
use crate::replacing::{DataChange, flatten_reply, master_keys};
use crate::timing::COPY_DETECTION_TIMEOUT;

/// A request for a cutover.
pub(super) struct CutoverRequest {
    /// How long the clients of the old server may wait afterwards.
    pub hold: Duration,
    /// The hive takes over what it has, even if the old server does not take part.
    pub force: bool,
    pub requester: Requester,
    pub reply: oneshot::Sender<RoutedReply>,
}

/// Why a cutover failed.
pub(super) enum CutoverError {
    /// The import continues.
    Retryable(AdminError),
    /// The import has ended. After a cutover without `force` the old server accepts no writes any more.
    Fatal(AdminError),
}

impl From<AdminError> for CutoverError {
    fn from(refusal: AdminError) -> CutoverError {
        CutoverError::Retryable(refusal)
    }
}

/// How the old server ended its writes.
enum WriteStop {
    /// It refuses them. This is its state.
    Confirmed(ReplicationInfo),
    /// The hive does not wait for it, for this reason. This is the state of the local copy.
    Forced(ReplicationInfo, String),
}

impl ImportTask {
    /// Ends the writes to the old server, and makes its data those of the hive. Returns the result as a sentence.
    pub(super) async fn cut_over(
        &self,
        import: &mut ActiveImport,
        replication: &mut ImportReplication,
        CutoverRequest { hold, force, requester, .. }: &CutoverRequest,
    ) -> Result<String, CutoverError> {
        let (hold, requester) = (*hold, requester.clone());
        self.update_progress(import, replication).await;
        // With `--force` the copy may be the last one, and `maxmemory` can be raised later.
        if !*force {
            import
                .old_server
                .check_importable()
                .map_err(|reason| (AdminResult::Conflict, reason))?;
        }
        let status_before = self.replacer.status.borrow().clone();
        self.check_replace_flags(master_keys(&status_before), &import.options).map_err(|(result, reason)| {
            let advice = "Or delete these keys in the hive, and repeat the cutover. `redis-hive import abort`, which a new \
                        start needs, discards the copy: do not use it if the old server is lost";
            (result, format!("{reason}. {advice}"))
        })?;
        let local_info =
            replication.complete_copy(import).await.ok_or_else(copy_incomplete_error)?;
        self.replacer
            .dry_run(
                AdminRequest::Cutover { replid: local_info.replid, dry_run: true },
                COPY_DETECTION_TIMEOUT,
            )
            .await?;
        let started_at = Instant::now();
        let write_stop = match self.stop_old_server_writes(import, &status_before, hold).await {
            Ok(old_info) => WriteStop::Confirmed(old_info),
            Err((_, reason)) if *force => {
                // A server that returns now must not replace the copy.
                replication.stop_resync.cancel();
                let local_info = replication
                    .complete_copy(import)
                    .await
                    .ok_or_else(|| CutoverError::Fatal(copy_incomplete_error()))?;
                WriteStop::Forced(local_info, reason)
            }
            Err(refusal) => return Err(refusal.into()),
        };
        let (WriteStop::Confirmed(info) | WriteStop::Forced(info, _)) = &write_stop;
        let submitted = self
            .replacer
            .submit(AdminRequest::Cutover { replid: info.replid, dry_run: false })
            .await;
        let response_result = match submitted {
            Err(refusal) => Err(refusal),
            // Without an answer the election may have accepted it.
            Ok(response) => response.await.unwrap_or_else(|_| Ok(String::new())),
        };
        match (response_result, &write_stop) {
            (Ok(_), _) => {}
            (Err((result, reason)), WriteStop::Confirmed(_)) => {
                return Err((result, import.old_server.roll_back(reason).await).into());
            }
            (Err(refusal), WriteStop::Forced(..)) => return Err(CutoverError::Fatal(refusal)),
        }
        let forced = matches!(write_stop, WriteStop::Forced(..));
        // From now on the copy can win any election, so the old server must not accept writes again.
        let fatal = |(result, reason): AdminError| {
            let local_addr =
                &status_before.redis.addr.map_or_else(String::new, |addr| addr.to_string());
            let (old_server_note, advice) = match forced {
                true => ("", String::new()),
                false => (
                    "The old server has all data, and refuses writes. ",
                    format!(
                        "let it accept writes again (run {REOPEN_COMMANDS} there, or `redis-hive resume --take-back` if it is a hive), and "
                    ),
                ),
            };
            let reason = format!(
                "{reason}. {old_server_note}If `redis-hive status` does not show the Redis at {local_addr} as the master soon, {advice}import again"
            );
            CutoverError::Fatal((result, reason))
        };
        flatten_reply((&mut replication.reply).await).map_err(fatal)?;
        import.old_server.wait_for_promotion().await;
        let took_ms = started_at.elapsed().as_millis();
        let old_server_summary = match write_stop {
            WriteStop::Forced(_, reason) => {
                format!(
                    "The old server took no part ({reason}): stop it, because the hive does not get its writes"
                )
            }
            WriteStop::Confirmed(_) => {
                let until = match hold.is_zero() {
                    true => import.old_server.release_clients().await,
                    false => UNTIL_RESTART_NOTE,
                };
                let waited = match import.old_server.supports_write_pause() {
                    true => "waited",
                    false => "were refused",
                };
                format!("Writes {waited} for {took_ms} ms. The old server refuses them now{until}")
            }
        };
        let description = format!("{requester} imported {}", import.from);
        let change = DataChange { kind: "imported", description, requester };
        let saved = replication.saved_file.as_deref();
        let text =
            self.replacer.wait_for_takeover(&status_before, change, saved).await.map_err(fatal)?;
        Ok(format!("{text}. {old_server_summary}"))
    }

    /// Ends the writes to the old server. Returns its state, which the local copy has too.
    async fn stop_old_server_writes(
        &self,
        import: &mut ActiveImport,
        status_before: &Status,
        hold: Duration,
    ) -> Result<ReplicationInfo, AdminError> {
        let import_status = self.status.borrow().clone();
        if let Some(since) = import_status.away_since {
            let reason = format!(
                "the old server has been away since {since}: {}. If it does not return, stop it, and add --force: then the \
                 hive takes over what it has",
                import_status.text
            );
            return Err((AdminResult::Conflict, reason));
        }
        if import_status.state != ImportPhase::Following {
            return Err(copy_incomplete_error());
        }
        let failed = |reason| (AdminResult::Failed, reason);
        if import.old_server.has_sentinels().await.map_err(failed)? {
            let reason = "Sentinels watch the old server, and would make one of its replicas the master: run \
                       SENTINEL REMOVE with the name of the master at each of them first";
            return Err((AdminResult::Conflict, reason.to_owned()));
        }
        if import.old_server.detect_hive().await.map_err(failed)? {
            if !hold.is_zero() {
                let reason = "the old server belongs to a hive, which refuses its clients at once: leave out --hold";
                return Err((AdminResult::Conflict, reason.to_owned()));
            }
            return import.old_server.stop_writes(false).await.map_err(failed);
        }
        if !hold.is_zero() && !import.old_server.supports_write_pause() {
            let reason = "the old server is older than Redis 6.2, and cannot let its writers wait: leave out --hold";
            return Err((AdminResult::Conflict, reason.to_owned()));
        }
        let old_address = import.old_server.address();
        let watched =
            self.peer_client.request_watcher(status_before, &import.options, &old_address, hold);
        if let Err(reason) = watched.await {
            tracing::warn!(
                event = "import_unwatched",
                reason = reason,
                "no other node watches the cutover"
            );
        }
        import.old_server.stop_writes(!hold.is_zero()).await.map_err(failed)
    }

    /// Data of the hive is only replaced on purpose. Names all flags that are missing for that.
    pub(super) fn check_replace_flags(
        &self,
        keys: u64,
        options: &StartImport,
    ) -> Result<(), AdminError> {
        let is_safe = options.discard || self.replacer.loader.rescuer.is_some();
        let flags = match (options.replace, is_safe) {
            _ if keys == 0 => return Ok(()),
            (true, true) => return Ok(()),
            (true, false) => "--discard",
            (false, true) => "--replace",
            (false, false) => "--replace --discard",
        };
        let mut reason = format!(
            "the hive has {keys} keys, which would be replaced: start the import with {flags}"
        );
        if !is_safe {
            reason += ". With --backup-dir or --rescue-dir on all nodes they are saved, and --discard is not needed";
        }
        Err((AdminResult::Conflict, reason))
    }
}

pub(super) fn copy_incomplete_error() -> AdminError {
    let reason = "the copy is not complete yet: `redis-hive import status` shows the progress";
    (AdminResult::Conflict, reason.to_owned())
}
