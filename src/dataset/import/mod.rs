//! Imports the data of a Redis outside of the hive, the "old server".
//!
//! The Redis of one replica follows the old server through its sidecar until an operator requests
//! the cutover. Then the old server stops accepting writes, and the election ranks the imported
//! copy above all others, as it does with a restored file (ELECTION 2.12).
//!
//! This file holds the task that leads through these steps. `messages` has its requests and its
//! status, and [`api`] their HTTP endpoint. `old_server` checks the old server and stops its
//! writes, over a `connection`. `relay` carries the replication stream. `cutover_rollback` runs on
//! a second node, and undoes a cutover whose node has died.

pub mod api;
mod connection;
mod cutover_rollback;
mod messages;
mod old_server;
mod relay;

use std::time::Duration;

pub use connection::OldServerAddress;
use cutover_rollback::CutoverWatcher;
pub(crate) use cutover_rollback::PeerHttpClient;
use hive_election::{AdminRequest, AdminResult, ReplicationInfo};
use hive_status::admin::{AdminError, AdminReply, Requester, RoutedReply};
use hive_status::problem::Problem;
use hive_status::{Status, timestamp_now};
pub use messages::{
    ImportCommand, ImportPhase, ImportRequest, ImportStatus, StartImport, WatchCutover,
};
use old_server::UNTIL_RESTART_NOTE;
pub use old_server::{OldServer, REOPEN_COMMANDS};
use relay::{ImportRelay, RelayProgress};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::fake_master::FakeMaster;
use crate::replacer::{DataChange, DataReplacer, IN_SYNC_TIMEOUT, flatten_reply, master_keys};

/// How often the status of a running import is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long the election may take to notice a copy that the local Redis has just loaded. It learns
/// of the copy from the next `INFO`.
const COPY_DETECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the imports of a node, one at a time, and watches the cutovers of other nodes.
pub(crate) struct ImportTask {
    pub replacer: DataReplacer,
    pub peer_client: PeerHttpClient,
    pub status: watch::Sender<ImportStatus>,
    /// Set while a failed cutover of another node leaves the old server refusing writes.
    pub problem: watch::Sender<Option<Problem>>,
}

/// An import that has passed its checks.
struct ActiveImport {
    old_server: OldServer,
    /// The URL of the old server, for messages.
    from: String,
    requester: Requester,
    options: Box<StartImport>,
}

/// How an import ended without a cutover: the final phase ([`ImportPhase::Failed`] or
/// [`ImportPhase::Aborted`]), and the reason as a sentence.
type ImportAbort = (ImportPhase, String);

struct CutoverRequest {
    /// How long the writers of the old server wait after the cutover.
    hold: Duration,
    /// Use the copy as it is, even if the old server cannot confirm that its writes have stopped.
    force: bool,
    requester: Requester,
    reply: oneshot::Sender<RoutedReply>,
}

/// Why a cutover failed.
enum CutoverError {
    /// The import continues, and the cutover can be requested again.
    Retryable(AdminError),
    /// The import has ended. Unless the cutover was forced, the old server refuses writes from now
    /// on.
    Fatal(AdminError),
}

impl From<AdminError> for CutoverError {
    fn from(refusal: AdminError) -> CutoverError {
        CutoverError::Retryable(refusal)
    }
}

/// Whether the old server took part in the cutover.
enum WriteStop {
    /// The old server refuses writes, and this is its final state.
    Confirmed(ReplicationInfo),
    /// `--force` went ahead without the old server. Holds the state of the local copy, and why the
    /// old server did not take part.
    Forced(ReplicationInfo, String),
}

impl ImportTask {
    pub async fn run(self, mut requests: mpsc::Receiver<ImportRequest>) {
        let mut _watcher = None;
        while let Some(request) = requests.recv().await {
            let ImportRequest { command: ImportCommand::Watch(watch), reply, .. } = request else {
                self.handle_request(request, &mut requests).await;
                continue;
            };
            let text = format!("watching the cutover of {}", watch.redis.ip());
            let (status, problem) = (self.status.clone(), self.problem.clone());
            match CutoverWatcher::connect(self.replacer.clone(), status, problem, *watch).await {
                Ok(watcher) => {
                    // A hive runs one import at a time, so the previous watcher is not needed.
                    _watcher = Some(AbortOnDropHandle::new(tokio::spawn(watcher.run())));
                    send_reply(reply, Ok(text));
                }
                Err(reason) => send_reply(reply, Err((AdminResult::Ineligible, reason))),
            }
        }
    }

    /// Serves a request while no import runs. If the request starts an import, this returns only
    /// when the import has ended.
    async fn handle_request(
        &self,
        ImportRequest { command, requester, reply }: ImportRequest,
        requests: &mut mpsc::Receiver<ImportRequest>,
    ) {
        let ImportCommand::Start(options) = command else {
            let reason = "this node imports nothing: `redis-hive import status` shows whether \
                          another one does";
            return send_reply(reply, Err((AdminResult::Conflict, reason.to_owned())));
        };
        match self.replacer.wait_for_replica().await {
            Ok(None) => {}
            Ok(Some(other_node)) => {
                // The client may have disconnected.
                let _ = reply.send(RoutedReply::Redirect(other_node));
                return;
            }
            Err(refusal) => return send_reply(reply, Err(refusal)),
        }
        match self.validate(options, requester).await {
            Err((result, reason)) => {
                send_reply(reply, Err((result, format!("nothing is imported: {reason}"))))
            }
            Ok(import) => {
                let from = &import.from;
                tracing::info!(
                    event = "import_began",
                    from,
                    by = %import.requester,
                    "importing from another server"
                );
                let description = format!("{} began to import {from}", import.requester);
                self.replacer.record_request("import", description, import.requester.clone());
                let mut text = format!(
                    "importing {} keys from {from}",
                    import.old_server.last_replication().keys
                );
                if import.old_server.would_lock_clients_out().await {
                    text += ". Its clients cannot log in at the hive yet: see \"Move the \
                             clients\" in docs/operate/migrate.md";
                }
                send_reply(reply, Ok(text));
                self.run_import(import, requests).await;
            }
        }
    }

    /// Checks the request, the old server and the hive before anything is changed.
    async fn validate(
        &self,
        options: Box<StartImport>,
        requester: Requester,
    ) -> Result<ActiveImport, AdminError> {
        let unusable = |reason: String| (AdminResult::Ineligible, reason);
        let address = OldServerAddress::parse(&options.from).map_err(unusable)?;
        // Test first that the sidecar can open its port for the local Redis. If that failed later,
        // the old server would already have forked for a full sync.
        FakeMaster::listen(&self.replacer.redis.access).await.map_err(unusable)?;
        self.replacer
            .dry_run(
                AdminRequest::Operation(hive_election::OperationRequest::CheckImport),
                IN_SYNC_TIMEOUT,
            )
            .await?;
        let ca = options.ca.as_deref().map(str::as_bytes);
        let connected =
            OldServer::connect(&self.replacer.redis, &address, options.password.clone(), ca).await;
        let mut old_server = connected.map_err(unusable)?;
        // Ask Redis for its keys, because the status may not include the latest writes.
        let (_, local_info) = old_server.query_both().await.map_err(unusable)?;
        old_server.check_importable().map_err(unusable)?;
        self.check_replace_flags(local_info.keys, &options)?;
        let status = self.replacer.status.borrow().clone();
        let run_id = old_server.last_replication().run_id.to_string();
        if status.servers().any(|redis| redis.run_id.as_ref() == Some(&run_id)) {
            return Err(unusable("that server belongs to this hive".to_owned()));
        }
        // A standby site skips the check of the permissions for a cutover. It needs its copy
        // anyway, and `--force` can promote it without the old server.
        if status.standby.is_none() {
            old_server.check_cutover_rights().await.map_err(unusable)?;
        }
        Ok(ActiveImport { old_server, from: address.to_string(), requester, options })
    }

    /// Runs an import until its cutover, failure or abort, and publishes the result.
    async fn run_import(
        &self,
        mut import: ActiveImport,
        requests: &mut mpsc::Receiver<ImportRequest>,
    ) {
        let (from, keys) = (import.from.clone(), import.old_server.last_replication().keys);
        self.status.send_replace(ImportStatus {
            from,
            keys,
            state: ImportPhase::Saving,
            ..ImportStatus::default()
        });
        let result = self.follow_until_cutover(&mut import, requests).await;
        // If the local Redis still follows the old server, this returns it to the hive's master.
        if let Ok(result) = self
            .replacer
            .submit(AdminRequest::Operation(hive_election::OperationRequest::EndRestore))
            .await
        {
            let _ = result.await;
        }
        let (from, requester) = (&import.from, import.requester.to_string());
        let (state, text) = match result {
            Ok((text, hold)) => {
                tracing::info!(
                    event = "imported",
                    reason = text,
                    "imported the data of another server"
                );
                self.set_status(ImportPhase::Done, text);
                if !hold.is_zero() {
                    sleep(hold).await;
                    import.old_server.release_clients().await;
                    if import.old_server.is_replaced() {
                        tracing::warn!(
                            event = "old_writers_wait",
                            from,
                            "the address leads to another server now: run CONFIG SET \
                             replica-read-only yes and CLIENT UNPAUSE at the old one"
                        );
                    }
                }
                return;
            }
            Err(result) => result,
        };
        tracing::warn!(
            event = "import_failed",
            from,
            by = requester,
            reason = text,
            "imported nothing"
        );
        self.set_status(state, text);
    }

    /// Follows the old server until a cutover succeeds. Returns the result as a sentence, and how
    /// long the writers of the old server are to be held.
    ///
    /// # Errors
    ///
    /// Why the import ended without a cutover.
    async fn follow_until_cutover(
        &self,
        import: &mut ActiveImport,
        requests: &mut mpsc::Receiver<ImportRequest>,
    ) -> Result<(String, Duration), ImportAbort> {
        let failed = |reason: String| (ImportPhase::Failed, reason);
        let mut replication = {
            let prepared = self.prepare(import);
            tokio::pin!(prepared);
            loop {
                tokio::select! { biased;
                    prepared = &mut prepared => {
                        break prepared.map_err(|(_, reason)| failed(reason))?;
                    }
                    Some(request) = requests.recv() => {
                        if let Some(cutover) = self.handle_request_during_import(request)? {
                            send_reply(cutover.reply, Err(copy_incomplete_error()));
                        }
                    }
                }
            }
        };
        let mut ticker = interval(PROGRESS_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! { biased;
                reply = &mut replication.reply => {
                    let reason = flatten_reply(reply).err().map(|(_, reason)| reason);
                    return Err(failed(reason.unwrap_or_default()));
                }
                reason = &mut replication.relay => {
                    let reason = reason.unwrap_or_else(|_| "this node is stopping".to_owned());
                    return Err(failed(reason));
                }
                Some(request) = requests.recv() => {
                    let Some(cutover) = self.handle_request_during_import(request)? else {
                        continue;
                    };
                    let result = self.cut_over(import, &mut replication, &cutover).await;
                    let CutoverRequest { hold, reply, .. } = cutover;
                    match result {
                        Ok(text) => {
                            send_reply(reply, Ok(text.clone()));
                            return Ok((text, hold));
                        }
                        Err(CutoverError::Retryable((result, reason))) => {
                            let reason = format!("the hive has not taken over: {reason}");
                            send_reply(reply, Err((result, reason)));
                        }
                        Err(CutoverError::Fatal((result, reason))) => {
                            send_reply(reply, Err((result, reason.clone())));
                            return Err(failed(reason));
                        }
                    }
                }
                _ = ticker.tick() => self.update_progress(import, &mut replication).await,
            }
        }
    }

    /// Saves the data of the hive, and lets the local Redis follow the old server.
    async fn prepare(&self, import: &mut ActiveImport) -> Result<ImportReplication, AdminError> {
        let failed = |reason: String| (AdminResult::Failed, reason);
        let saved_file = match import.old_server.query_local().await.map_err(failed)?.keys {
            // An empty hive is not saved: a standby site would write an empty file at every
            // attempt.
            0 => None,
            _ => self.replacer.save_existing_data(import.options.discard).await?,
        };
        self.set_status(ImportPhase::Copying, String::new());
        let fake_master = FakeMaster::listen(&self.replacer.redis.access).await.map_err(failed)?;
        let from = fake_master.addr().map_err(failed)?;
        let relay = ImportRelay::open(&import.old_server, fake_master).await.map_err(failed)?;
        let reply = self
            .replacer
            .start_loading(AdminRequest::Operation(hive_election::OperationRequest::Import {
                from,
            }))
            .await?;
        let (sent, stop_resync) = (relay.progress(), relay.disconnect_token());
        let relay = AbortOnDropHandle::new(tokio::spawn(relay.run()));
        Ok(ImportReplication { saved_file, sent, loaded: None, relay, stop_resync, reply })
    }

    /// Serves a request while an import runs. A request for a cutover is returned to the caller; an
    /// error ends the import.
    fn handle_request_during_import(
        &self,
        ImportRequest { command, reply, requester }: ImportRequest,
    ) -> Result<Option<CutoverRequest>, ImportAbort> {
        match command {
            ImportCommand::Cutover { hold, force } => {
                return Ok(Some(CutoverRequest { hold, force, requester, reply }));
            }
            ImportCommand::Start(_) | ImportCommand::Watch(_) => {
                let reason = format!(
                    "this node imports from {} already: `redis-hive import status` shows the \
                     progress, and `redis-hive import abort` ends it",
                    self.status.borrow().from
                );
                send_reply(reply, Err((AdminResult::Conflict, reason)));
            }
            ImportCommand::Abort => {
                let text = "the import is aborted: the old server and the hive keep their data";
                send_reply(reply, Ok(text.to_owned()));
                let reason = format!("{requester} aborted the import");
                let description = format!("{reason} of {}", self.status.borrow().from);
                self.replacer.record_request("import-abort", description, requester);
                return Err((ImportPhase::Aborted, reason));
            }
        }
        Ok(None)
    }

    /// Updates what `GET /import` shows.
    async fn update_progress(
        &self,
        import: &mut ActiveImport,
        replication: &mut ImportReplication,
    ) {
        let sent = replication.sent.borrow().clone();
        let infos = import.old_server.query_or_relocate().await;
        let local_info = match &infos {
            Ok((_, local_info)) => Ok(*local_info),
            Err(_) => import.old_server.query_local().await,
        };
        let complete = local_info.is_ok_and(|local_info| {
            replication.record_loaded(&sent, &local_info);
            replication.is_complete(&sent, &local_info)
        });
        let cutover_blocker = import
            .old_server
            .check_importable()
            .err()
            .map(|reason| format!("no cutover is possible: {reason}"));
        self.status.send_modify(|status| {
            status.received_bytes = sent.bytes;
            status.state = if complete { ImportPhase::Following } else { ImportPhase::Copying };
            if let Ok((old_info, local_info)) = &infos {
                let lag = old_info.offset.saturating_sub(local_info.offset);
                (status.lag_bytes, status.keys) = (complete.then_some(lag), old_info.keys);
            }
            let reason = infos.err().or(sent.stream_error);
            let since = status.away_since.take().unwrap_or_else(timestamp_now);
            status.away_since = reason.is_some().then_some(since);
            status.text = reason.or(sent.load_error).or(cutover_blocker).unwrap_or_default();
        });
    }

    fn set_status(&self, state: ImportPhase, text: String) {
        self.status.send_modify(|status| (status.state, status.text) = (state, text));
    }

    /// Stops the writes to the old server, and makes the local copy the data of the hive. Returns
    /// the result as a sentence.
    async fn cut_over(
        &self,
        import: &mut ActiveImport,
        replication: &mut ImportReplication,
        CutoverRequest { hold, force, requester, .. }: &CutoverRequest,
    ) -> Result<String, CutoverError> {
        let (hold, requester) = (*hold, requester.clone());
        self.update_progress(import, replication).await;
        // `--force` skips the check of version and memory: the local copy may be the only one left,
        // and `maxmemory` can be raised later.
        if !*force {
            import
                .old_server
                .check_importable()
                .map_err(|reason| (AdminResult::Conflict, reason))?;
        }
        let status_before = self.replacer.status.borrow().clone();
        let keys = master_keys(&status_before);
        self.check_replace_flags(keys, &import.options).map_err(|(result, reason)| {
            let advice = "Or delete these keys in the hive, and repeat the cutover. `redis-hive \
                          import abort`, which a new start needs, discards the copy: do not use \
                          it if the old server is lost";
            (result, format!("{reason}. {advice}"))
        })?;
        let local_info =
            replication.complete_copy(import).await.ok_or_else(copy_incomplete_error)?;
        self.replacer
            .dry_run(
                AdminRequest::Operation(hive_election::OperationRequest::Cutover {
                    replid: local_info.replid,
                    dry_run: true,
                }),
                COPY_DETECTION_TIMEOUT,
            )
            .await?;
        let started_at = Instant::now();
        let write_stop = match self.stop_old_server_writes(import, &status_before, hold).await {
            Ok(old_info) => WriteStop::Confirmed(old_info),
            Err((_, reason)) if *force => {
                // If the old server returns, a full sync from it must not replace the copy.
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
            .submit(AdminRequest::Operation(hive_election::OperationRequest::Cutover {
                replid: info.replid,
                dry_run: false,
            }))
            .await;
        let response_result = match submitted {
            Err(refusal) => Err(refusal),
            // Without an answer the election may have accepted the cutover, so do not roll back.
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
        // The election has accepted the cutover, so the imported copy can win any election. From
        // here on, the old server must keep refusing writes even if a step fails.
        let fatal = |(result, reason): AdminError| {
            let local_addr =
                &status_before.redis.addr.map_or_else(String::new, |addr| addr.to_string());
            let (old_server_note, advice) = match forced {
                true => ("", String::new()),
                false => (
                    "The old server has all data, and refuses writes. ",
                    format!(
                        "let it accept writes again (run {REOPEN_COMMANDS} there, or `redis-hive \
                         resume --take-back` if it is a hive), and "
                    ),
                ),
            };
            let reason = format!(
                "{reason}. {old_server_note}If `redis-hive status` does not show the Redis at \
                 {local_addr} as the master soon, {advice}import again"
            );
            CutoverError::Fatal((result, reason))
        };
        flatten_reply((&mut replication.reply).await).map_err(fatal)?;
        import.old_server.wait_for_promotion().await;
        let took_ms = started_at.elapsed().as_millis();
        let old_server_summary = match write_stop {
            WriteStop::Forced(_, reason) => {
                format!(
                    "The old server took no part ({reason}): stop it, because the hive does not \
                     get its writes"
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

    /// Stops the writes to the old server. Returns its final state, which the local copy has
    /// reached.
    async fn stop_old_server_writes(
        &self,
        import: &mut ActiveImport,
        status_before: &Status,
        hold: Duration,
    ) -> Result<ReplicationInfo, AdminError> {
        let import_status = self.status.borrow().clone();
        if let Some(since) = import_status.away_since {
            let reason = format!(
                "the old server has been away since {since}: {}. If it does not return, stop it, \
                 and add --force: then the hive takes over what it has",
                import_status.text
            );
            return Err((AdminResult::Conflict, reason));
        }
        if import_status.state != ImportPhase::Following {
            return Err(copy_incomplete_error());
        }
        let failed = |reason| (AdminResult::Failed, reason);
        if import.old_server.has_sentinels().await.map_err(failed)? {
            let reason = "Sentinels watch the old server, and would make one of its replicas the \
                          master: run SENTINEL REMOVE with the name of the master at each of \
                          them first";
            return Err((AdminResult::Conflict, reason.to_owned()));
        }
        if import.old_server.detect_hive().await.map_err(failed)? {
            if !hold.is_zero() {
                let reason = "the old server belongs to a hive, which refuses its clients at \
                              once: leave out --hold";
                return Err((AdminResult::Conflict, reason.to_owned()));
            }
            return import.old_server.stop_writes(false).await.map_err(failed);
        }
        if !hold.is_zero() && !import.old_server.supports_write_pause() {
            let reason = "the old server is older than Redis 6.2, and cannot let its writers \
                          wait: leave out --hold";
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

    /// Refuses to replace the `keys` of the hive unless the request allows it. The error names all
    /// missing flags at once.
    fn check_replace_flags(&self, keys: u64, options: &StartImport) -> Result<(), AdminError> {
        let is_safe = options.discard || self.replacer.rescuer.is_some();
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
            reason += ". With --backup-dir or --rescue-dir on all nodes they are saved, and \
                       --discard is not needed";
        }
        Err((AdminResult::Conflict, reason))
    }
}

/// The replication from the old server to the local Redis, while it runs.
struct ImportReplication {
    /// The file to which the hive's previous data was saved.
    saved_file: Option<String>,
    /// What the relay has sent to the local Redis.
    sent: watch::Receiver<RelayProgress>,
    /// The relay's progress at the last time when the local Redis was seen to have loaded the
    /// newest full sync; `None` before the first complete load.
    loaded: Option<RelayProgress>,
    /// The relay's task. It ends, with the reason, when the local Redis cannot follow any more.
    relay: AbortOnDropHandle<String>,
    /// Cancelling this token cuts the local Redis off from the old server, so that no further full
    /// sync can replace its copy.
    stop_resync: CancellationToken,
    /// The election's reply to the import request, which arrives when the import ends.
    reply: oneshot::Receiver<AdminReply>,
}

impl ImportReplication {
    /// Records that the local Redis has loaded the newest full sync, if it has. `sent` must have
    /// been read before `local_info`.
    fn record_loaded(&mut self, sent: &RelayProgress, local_info: &ReplicationInfo) {
        // A link that is up proves the load. But if the old server was lost while Redis was
        // loading, the link is down, and only the relay knows of the load.
        let loaded = local_info.link_up || sent.is_loaded();
        if loaded && !local_info.loading && local_info.replid == sent.replid {
            self.loaded = Some(sent.clone());
        }
    }

    /// The state of the local Redis, if it has a complete copy: from the newest full sync or from
    /// the previous one. Redis keeps the previous copy until it loads the next one, and has no keys
    /// if that load fails.
    async fn complete_copy(&self, import: &mut ActiveImport) -> Option<ReplicationInfo> {
        let sent = self.sent.borrow().clone();
        let local_info = import.old_server.query_local().await.ok()?;
        let loaded = self.loaded.as_ref()?;
        let has_previous_copy =
            !local_info.loading && local_info.replid == loaded.replid && local_info.keys > 0;
        (has_previous_copy || self.is_complete(&sent, &local_info)).then_some(local_info)
    }

    /// Whether the local Redis has loaded the newest full sync.
    fn is_complete(&self, sent: &RelayProgress, local_info: &ReplicationInfo) -> bool {
        let loaded =
            self.loaded.as_ref().is_some_and(|loaded| loaded.full_syncs == sent.full_syncs);
        loaded && !local_info.loading && local_info.replid == sent.replid
    }
}

fn send_reply(reply_tx: oneshot::Sender<RoutedReply>, reply: AdminReply) {
    // The client may have disconnected.
    let _ = reply_tx.send(RoutedReply::Local(reply));
}

fn copy_incomplete_error() -> AdminError {
    let reason = "the copy is not complete yet: `redis-hive import status` shows the progress";
    (AdminResult::Conflict, reason.to_owned())
}
