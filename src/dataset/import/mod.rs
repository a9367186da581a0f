//! The I/O of an import, whose steps are in [`hive_operations::import`].
//!
//! This file holds the task that passes requests to a running import. `messages` has these requests
//! and the status, and [`api`] their HTTP endpoint. `old_server` checks the old server and sends it
//! commands, over a `connection`. `relay` carries the replication stream. `cutover_rollback` serves
//! the second node that watches a cutover. `dump` reads a server that cannot be followed.

pub mod api;
mod connection;
pub mod credentials;
mod cutover_rollback;
mod dump;
mod messages;
mod old_server;
mod relay;

use std::net::SocketAddr;

pub use connection::OldServerAddress;
pub use dump::dump;
use hive_election_api::AdminResult;
use hive_operations::import::{
    self, CutoverError, CutoverOptions, Import, ImportOptions, Imported, POLL_INTERVAL,
};
pub use hive_operations::old_server::REOPEN_COMMANDS;
use hive_operations::standby::has_own_data;
use hive_operations::{Node, find_replica};
use hive_secrets::Keyring;
use hive_status::TransitionKind;
use hive_status::admin::{AdminError, AdminReply, Requester, RoutedReply};
use hive_status::problem::Problem;
pub use messages::{
    ImportCommand, ImportPhase, ImportRequest, ImportStatus, StartImport, WatchCutover,
};
use old_server::OldServer;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval};

use crate::fake_master::FakeMaster;
use crate::local_node::LocalNode;

/// Runs the imports of a node, one at a time, and watches the cutovers of other nodes.
#[derive(Clone)]
pub(crate) struct ImportTask {
    pub node: LocalNode,
    /// The address at which other nodes reach the local Redis.
    pub redis_addr: SocketAddr,
    pub keyring: Keyring,
    /// The HTTP port, which is the same on all nodes.
    pub http_port: u16,
    pub has_standby_flag: bool,
    pub status: watch::Sender<ImportStatus>,
    /// Set while a failed cutover of another node leaves the old server refusing writes.
    pub problem: watch::Sender<Option<Problem>>,
}

/// How an import ended without a cutover: the final phase ([`ImportPhase::Failed`] or
/// [`ImportPhase::Aborted`]), and the reason as a sentence.
type ImportAbort = (ImportPhase, String);

type CutoverRequest = (CutoverOptions, Requester, oneshot::Sender<RoutedReply>);

impl ImportTask {
    pub async fn run(self, mut requests: mpsc::Receiver<ImportRequest>) {
        let mut _watcher = None;
        while let Some(ImportRequest { command, requester, reply }) = requests.recv().await {
            match command {
                // A request may have waited in the queue for longer than its client.
                _ if reply.is_closed() => {}
                ImportCommand::Start(options) => {
                    self.import(*options, requester, reply, &mut requests).await
                }
                ImportCommand::Watch(watch) => {
                    let text = format!("watching the cutover of {}", watch.redis.ip());
                    let started = cutover_rollback::start_watcher(&self, *watch).await;
                    // A hive runs one import at a time, so the previous watcher and its problem are
                    // obsolete.
                    let result = started.map(|watcher| {
                        _watcher = Some(watcher);
                        self.problem.send_replace(None);
                        text
                    });
                    send_reply(reply, result.map_err(|reason| (AdminResult::Ineligible, reason)));
                }
                ImportCommand::Cutover(_) | ImportCommand::Abort => {
                    let reason = "this node imports nothing: `redis-hive import status` shows \
                                  whether another one does";
                    send_reply(reply, Err((AdminResult::Conflict, reason.to_owned())));
                }
            }
        }
    }

    /// Runs an import until its cutover, failure or abort, and publishes the result.
    async fn import(
        &self,
        options: StartImport,
        requester: Requester,
        reply: oneshot::Sender<RoutedReply>,
        requests: &mut mpsc::Receiver<ImportRequest>,
    ) {
        match find_replica(&self.node).await {
            Ok(replica) if replica == self.node.me => {}
            // The client may have disconnected.
            Ok(replica) => return drop(reply.send(RoutedReply::Redirect(replica.ip))),
            Err(refusal) => return send_reply(reply, Err(refusal)),
        }
        let (mut import, mut old_server, keys) = match self.validate(options).await {
            Ok(validated) => validated,
            Err((result, reason)) => {
                return send_reply(reply, Err((result, format!("nothing is imported: {reason}"))));
            }
        };
        let from = old_server.locator.address.to_string();
        tracing::info!(event = "import_began", from, by = %requester, "importing from another server");
        self.record_request("import", format!("{requester} began to import {from}"), &requester);
        let mut text = format!("importing {keys} keys from {from}");
        if old_server.would_lock_clients_out().await {
            text += ". Its clients cannot log in at the hive yet: see \"Move the \
                     clients\" in docs/operate/migrate.md";
        }
        let state = ImportPhase::Saving;
        self.status.send_replace(ImportStatus {
            from: from.clone(),
            keys,
            state,
            ..ImportStatus::default()
        });
        send_reply(reply, Ok(text));

        let result = self.follow_until_cutover(&mut import, &mut old_server, requests).await;
        old_server.relay = None;
        import.end(&self.node).await;
        match result {
            Ok(Imported { held_for: Some(hold), .. }) => {
                let node = self.node.clone();
                // A task of its own, so that requests are answered meanwhile.
                tokio::spawn(async move {
                    if !import::release_writers(&node, &mut old_server, hold).await {
                        tracing::warn!(
                            event = "old_writers_wait",
                            from,
                            "the address leads to another server now: run CONFIG SET \
                             replica-read-only yes and CLIENT UNPAUSE at the old one"
                        );
                    }
                });
            }
            Ok(_) => {}
            Err((state, reason)) => {
                tracing::warn!(event = "import_failed", from, by = %requester, reason, "imported nothing");
                self.set_status(state, reason);
            }
        }
    }

    /// Checks the request, the old server and the hive before anything is changed. Also returns the
    /// number of keys at the old server.
    async fn validate(&self, options: StartImport) -> Result<(Import, OldServer, u64), AdminError> {
        let unusable = |reason: String| (AdminResult::Ineligible, reason);
        // Test first that the sidecar can open its port for the local Redis. If that failed later,
        // the old server would already have forked for a full sync.
        FakeMaster::listen(&self.node.redis.access).await.map_err(unusable)?;
        import::check_hive(&self.node).await?;
        let StartImport { replace, discard, .. } = options;
        let mut old_server = OldServer::connect(self, options).await.map_err(unusable)?;
        let mut import = Import::new(&self.node, ImportOptions { replace, discard });
        let keys = import.check(&self.node, &mut old_server).await?;
        // A standby site needs its copy anyway, and `--force` can promote it without the old server.
        if !self.is_standby() {
            old_server.check_cutover_rights().await.map_err(unusable)?;
        }
        Ok((import, old_server, keys))
    }

    async fn follow_until_cutover(
        &self,
        import: &mut Import,
        old_server: &mut OldServer,
        requests: &mut mpsc::Receiver<ImportRequest>,
    ) -> Result<Imported, ImportAbort> {
        let failed = |reason: String| (ImportPhase::Failed, reason);
        {
            let mut started = std::pin::pin!(import.start(&self.node, old_server));
            loop {
                tokio::select! { biased;
                    started = &mut started => break started.map_err(|(_, reason)| failed(reason))?,
                    Some(request) = requests.recv() => {
                        if let Some((_, _, reply)) = self.handle_request_during_import(request)? {
                            send_reply(reply, Err(import::copy_incomplete()));
                        }
                    }
                }
            }
        }
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let request = tokio::select! { biased;
                Some(request) = requests.recv() => self.handle_request_during_import(request)?,
                _ = ticker.tick() => import.poll(&self.node, old_server).await.map(|()| None).map_err(failed)?,
            };
            let Some((options, requester, reply)) = request else { continue };
            match import.cut_over(&self.node, old_server, options).await {
                Ok(imported) => {
                    let description =
                        format!("{requester} imported {}", old_server.locator.address);
                    let text = self.node.record_change(
                        TransitionKind::Imported,
                        &description,
                        Some(requester),
                        &imported.replaced,
                    );
                    let reason = format!("{text}. {}", imported.old_server_note);
                    tracing::info!(
                        event = "imported",
                        reason,
                        "imported the data of another server"
                    );
                    self.set_status(ImportPhase::Done, reason.clone());
                    send_reply(reply, Ok(reason));
                    return Ok(imported);
                }
                Err(CutoverError::Retryable(refusal)) => send_reply(reply, Err(refusal)),
                Err(CutoverError::Fatal(refusal)) => {
                    send_reply(reply, Err(refusal.clone()));
                    return Err(failed(refusal.1));
                }
            }
        }
    }

    /// Serves a request while an import runs. A request for a cutover is returned to the caller; an
    /// error ends the import.
    fn handle_request_during_import(
        &self,
        ImportRequest { command, reply, requester }: ImportRequest,
    ) -> Result<Option<CutoverRequest>, ImportAbort> {
        let from = self.status.borrow().from.clone();
        match command {
            _ if reply.is_closed() => {}
            ImportCommand::Cutover(options) => return Ok(Some((options, requester, reply))),
            ImportCommand::Start(_) | ImportCommand::Watch(_) => {
                let reason = format!(
                    "this node imports from {from} already: `redis-hive import status` shows the \
                     progress, and `redis-hive import abort` ends it"
                );
                send_reply(reply, Err((AdminResult::Conflict, reason)));
            }
            ImportCommand::Abort => {
                let text = "the import is aborted: the old server and the hive keep their data";
                send_reply(reply, Ok(text.to_owned()));
                let reason = format!("{requester} aborted the import");
                self.record_request("import-abort", format!("{reason} of {from}"), &requester);
                return Err((ImportPhase::Aborted, reason));
            }
        }
        Ok(None)
    }

    fn record_request(&self, request: &str, reason: String, requester: &Requester) {
        // A standby site retries its import by itself, which would flood the journal.
        if !self.is_standby() {
            self.node.record_request(request, reason, requester.clone());
        }
    }

    fn is_standby(&self) -> bool {
        self.has_standby_flag && !self.node.view().master.is_some_and(|it| has_own_data(&it))
    }

    fn set_status(&self, state: ImportPhase, text: String) {
        self.status.send_modify(|status| (status.state, status.text) = (state, text));
    }
}

fn send_reply(reply_tx: oneshot::Sender<RoutedReply>, reply: AdminReply) {
    // The client may have disconnected.
    let _ = reply_tx.send(RoutedReply::Local(reply));
}
