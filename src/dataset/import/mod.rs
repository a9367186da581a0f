//! Takes over the data of a server outside of the hive ([`api`]).
//!
//! The Redis of a replica follows that server through its sidecar, for as long as people want. At the cutover the server
//! ends its writes, and the election gives the copy a rank above all others, as for a restored file.

pub mod api;
mod cutover;
mod following;
pub mod source;
mod watching;

use std::time::Duration;

use api::{ImportCommand, ImportPhase, ImportRequest, ImportStatus, StartImport};
use hive_election::{AdminRequest, AdminResult};
use hive_http::{AdminError, AdminReply, RoutedReply};
use hive_status::problem::Problem;
use hive_status::requester::Requester;
use source::{ExternalAddress, ExternalServer};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::replacing::{DataReplacer, IN_SYNC_TIMEOUT, flatten_reply};

/// How often the progress is read.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

use cutover::{CutoverError, CutoverRequest, copy_incomplete_error};
use following::ImportReplication;
pub use watching::PeerHttpClient;

/// The imports of a node, one at a time.
pub struct ImportService {
    problem: watch::Receiver<Option<Problem>>,
    _task: AbortOnDropHandle<()>,
}

struct ImportTask {
    replacer: DataReplacer,
    peer_client: PeerHttpClient,
    status: watch::Sender<ImportStatus>,
    /// The old server of another node's import refuses writes, and the hive does not have its data.
    problem: watch::Sender<Option<Problem>>,
}

/// An import that was accepted.
struct ActiveImport {
    old_server: ExternalServer,
    /// The address of the server, for people.
    from: String,
    requester: Requester,
    options: Box<StartImport>,
}

/// Why an import ended without a result: [`ImportPhase::Failed`] or [`ImportPhase::Aborted`], and the reason.
type ImportAbort = (ImportPhase, String);

impl ImportService {
    /// Starts the task. It gets its work through the returned channel, and shows its state in the other one. While no import
    /// runs, others may write there why.
    pub fn start(
        replacer: DataReplacer,
        peer_client: PeerHttpClient,
    ) -> (ImportService, mpsc::Sender<ImportRequest>, watch::Sender<ImportStatus>) {
        // People send one request after the other.
        let (request_tx, mut requests) = mpsc::channel(1);
        let status_tx = watch::Sender::<ImportStatus>::default();
        let status = status_tx.clone();
        let (problem, problem_rx) = watch::channel(None);
        let task = ImportTask { replacer, peer_client, status: status_tx, problem };
        let run = async move {
            let mut watcher = None;
            while let Some(request) = requests.recv().await {
                match request {
                    ImportRequest { command: ImportCommand::Watch(watch), reply, .. } => {
                        // There is one import at a time, so an earlier one has ended.
                        let started = task.start_watcher(*watch).await;
                        send_reply(
                            reply,
                            started.map(|(text, task)| (watcher = Some(task), text).1),
                        );
                    }
                    request => task.handle_request(request, &mut requests).await,
                }
            }
            drop(watcher);
        };
        let task = AbortOnDropHandle::new(tokio::spawn(run));
        (ImportService { problem: problem_rx, _task: task }, request_tx, status)
    }

    /// What is wrong after the import of another node.
    pub fn problem(&self) -> Option<Problem> {
        self.problem.borrow().clone()
    }
}

impl ImportTask {
    /// Serves a request while no import runs. One that begins an import returns at its end.
    async fn handle_request(
        &self,
        ImportRequest { command, requester, reply }: ImportRequest,
        requests: &mut mpsc::Receiver<ImportRequest>,
    ) {
        let ImportCommand::Start(options) = command else {
            let reason = "this node imports nothing: `redis-hive import status` shows whether another one does";
            return send_reply(reply, Err((AdminResult::Conflict, reason.to_owned())));
        };
        match self.replacer.wait_for_replica().await {
            Ok(None) => {}
            Ok(Some(other_node)) => {
                // The client may have left.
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
                    text += ". Its clients cannot log in at the hive yet: see \"Move the clients\" in docs/migrate.md";
                }
                send_reply(reply, Ok(text));
                self.run_import(import, requests).await;
            }
        }
    }

    /// Checks the request, the server and the hive.
    async fn validate(
        &self,
        options: Box<StartImport>,
        requester: Requester,
    ) -> Result<ActiveImport, AdminError> {
        let unusable = |reason: String| (AdminResult::Ineligible, reason);
        let address = ExternalAddress::parse(&options.from).map_err(unusable)?;
        // Refuses now what it would refuse later, when the old server has already begun to send its data.
        self.replacer.loader.listen().await.map_err(unusable)?;
        self.replacer.dry_run(AdminRequest::CheckImport, IN_SYNC_TIMEOUT).await?;
        let ca = options.ca.as_deref().map(str::as_bytes);
        let connected =
            source::connect_external(&self.replacer.loader, &address, options.password.clone(), ca)
                .await;
        let mut old_server = connected.map_err(unusable)?;
        // The status may not show yet what clients have just written.
        let (_, local_info) = old_server.query_both().await.map_err(unusable)?;
        old_server.check_importable().map_err(unusable)?;
        self.check_replace_flags(local_info.keys, &options)?;
        let status = self.replacer.status.borrow().clone();
        let run_id = old_server.last_replication().run_id.to_string();
        if status.servers().any(|redis| redis.run_id.as_ref() == Some(&run_id)) {
            return Err(unusable("that server belongs to this hive".to_owned()));
        }
        // A standby site needs the copy even if only `--force` can promote it.
        if status.standby.is_none() {
            old_server.check_cutover_rights().await.map_err(unusable)?;
        }
        Ok(ActiveImport { old_server, from: address.to_string(), requester, options })
    }

    /// Imports until the end, whatever it is.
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
        // If the local Redis still follows the server, it returns to its master.
        if let Ok(result) = self.replacer.submit(AdminRequest::EndRestore).await {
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
                            "the address leads to another server now: run CONFIG SET replica-read-only yes and \
                             CLIENT UNPAUSE at the old one"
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

    fn set_status(&self, state: ImportPhase, text: String) {
        self.status.send_modify(|status| (status.state, status.text) = (state, text));
    }

    /// Follows the server until the cutover. Returns the result, and how long the clients of the server may wait.
    ///
    /// # Errors
    ///
    /// Why the import ended.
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
                    prepared = &mut prepared => break prepared.map_err(|(_, reason)| failed(reason))?,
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
                reason = &mut replication.feed => {
                    return Err(failed(reason.unwrap_or_else(|_| "this node is stopping".to_owned())));
                }
                Some(request) = requests.recv() => {
                    let Some(cutover) = self.handle_request_during_import(request)? else { continue };
                    let result = self.cut_over(import, &mut replication, &cutover).await;
                    let CutoverRequest { hold, reply, .. } = cutover;
                    match result {
                        Ok(text) => {
                            send_reply(reply, Ok(text.clone()));
                            return Ok((text, hold));
                        }
                        Err(CutoverError::Retryable((result, reason))) => {
                            send_reply(reply, Err((result, format!("the hive has not taken over: {reason}"))));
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

    /// Serves a request during an import. Returns one for a cutover; an error ends the import.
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
                    "this node imports from {} already: `redis-hive import status` shows the progress, and `redis-hive import \
                     abort` ends it",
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

    /// Saves the data of the hive, and lets the local Redis follow the server.
    async fn prepare(&self, import: &mut ActiveImport) -> Result<ImportReplication, AdminError> {
        let failed = |reason: String| (AdminResult::Failed, reason);
        let saved = match import.old_server.query_local().await.map_err(failed)?.keys {
            // A standby site would write such a file at every attempt.
            0 => None,
            _ => self.replacer.save_existing_data(import.options.discard).await?,
        };
        self.set_status(ImportPhase::Copying, String::new());
        let source = self.replacer.loader.listen().await.map_err(failed)?;
        let feed = import.old_server.open_relay(source).await.map_err(failed)?;
        let from = feed.addr().map_err(failed)?;
        let reply = self.replacer.start_loading(AdminRequest::Import { from }).await?;
        let (sent, stop_resync) = (feed.progress(), feed.disconnect_token());
        let feed = AbortOnDropHandle::new(tokio::spawn(feed.run()));
        Ok(ImportReplication { saved_file: saved, sent, loaded: None, feed, stop_resync, reply })
    }
}

fn send_reply(reply_tx: oneshot::Sender<RoutedReply>, reply: AdminReply) {
    // The client may have left.
    let _ = reply_tx.send(RoutedReply::Local(reply));
}
