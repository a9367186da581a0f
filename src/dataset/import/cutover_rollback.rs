//! Watches the cutover of another node. If the importing node is lost after the old server has
//! stopped its writes, and before a second copy of the data exists, no server would accept writes.
//! The watcher then lets the old server accept writes again (ELECTION 2.12).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_http::client;
use hive_redis::client::{ConnectError, Endpoint};
use hive_redis::{RedisInfo, classify_reply};
use hive_secrets::Keyring;
use hive_status::Status;
use hive_status::problem::{Code, Problem};
use secrecy::ExposeSecret;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

use super::api::WATCH_PATH;
use super::connection::{OldServerAddress, REPLY_TIMEOUT};
use super::messages::{ImportPhase, ImportStatus, StartImport, WatchCutover};
use super::old_server::{OldServer, REOPEN_COMMANDS};
use crate::replacer::DataReplacer;

/// How long the watching node may take to connect to the old server. Writes are not paused yet.
const WATCH_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the watching node checks both servers.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// If the old server is not detached after this time, the cutover has failed or never began.
const CUTOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the old server must have been detached before the watcher tries to undo the cutover. In
/// this time the hive can elect the Redis with the imported data.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// An old server that has not answered for this long is taken as switched off, and its problem is
/// no longer reported.
const OLD_SERVER_GONE_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends the importing node's request for a watcher to another node.
#[derive(Clone)]
pub struct PeerHttpClient {
    pub keyring: Keyring,
    /// The HTTP port, which is the same on all nodes.
    pub port: u16,
}

impl PeerHttpClient {
    /// Asks the leader, or else another node with a Redis, to watch this node's cutover.
    ///
    /// # Errors
    ///
    /// Why no node watches.
    pub async fn request_watcher(
        &self,
        status: &Status,
        options: &StartImport,
        old_address: &OldServerAddress,
        hold: Duration,
    ) -> Result<IpAddr, String> {
        let local = status.redis.addr.zip(status.redis.run_id.clone());
        let (redis, run_id) = local.ok_or("the local Redis does not answer")?;
        let mut peers: Vec<_> =
            status.peers.iter().filter(|peer| peer.reachable && peer.redis.is_some()).collect();
        peers.sort_by_key(|peer| Some(peer.addr.ip()) != status.leader);
        let ip = peers.first().ok_or("no other node is reachable")?.addr.ip();
        let body = Zeroizing::new(
            serde_json::json!({
                "old": {
                    "from": old_address.to_string_with_user(),
                    "password": options.password.as_ref().map(ExposeSecret::expose_secret),
                    "ca": options.ca,
                },
                "redis": redis,
                "run_id": run_id,
                "hold": hold.as_secs(),
            })
            .to_string(),
        );
        let addr = SocketAddr::new(ip, self.port).to_string();
        let secrets = self.keyring.secrets();
        let secret = secrets.first().map(|secret| secret.text());
        match timeout(
            WATCH_REQUEST_TIMEOUT,
            client::fetch(&addr, "POST", WATCH_PATH, &body, secret),
        )
        .await
        {
            Ok(Ok(Some(response))) if response.code == 200 => Ok(ip),
            Ok(Ok(Some(response))) => Err(format!("{ip} answers {}", response.code)),
            Ok(Ok(None)) => Err(format!("{ip} is no node of redis-hive")),
            Ok(Err(error)) => Err(format!("{ip}: {error}")),
            Err(_) => Err(format!("{ip} does not answer")),
        }
    }
}

/// The task that watches one cutover of another node.
pub(super) struct CutoverWatcher {
    replacer: DataReplacer,
    status: watch::Sender<ImportStatus>,
    problem: watch::Sender<Option<Problem>>,
    old_server: OldServer,
    from: String,
    /// The Redis that has the imported data.
    redis: SocketAddr,
    run_id: String,
    hold: Duration,
    /// How many restores and imports the master's data had gone through before the cutover. A
    /// higher number later shows that the master has the imported data.
    restores_before: u64,
}

/// Whether the importing Redis still has the imported data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ImportedCopyState {
    /// That Redis has exited or restarted, or has other data.
    Lost,
    Present,
    /// That Redis does not answer.
    Unknown,
}

impl CutoverWatcher {
    /// Connects to the old server. The watcher reports a failed cutover to `status` and `problem`.
    pub async fn connect(
        replacer: DataReplacer,
        status: watch::Sender<ImportStatus>,
        problem: watch::Sender<Option<Problem>>,
        request: WatchCutover,
    ) -> Result<CutoverWatcher, String> {
        let StartImport { from, password, ca, .. } = request.old;
        let address = OldServerAddress::parse(&from)?;
        let ca = ca.as_deref().map(str::as_bytes);
        let old_server = OldServer::connect(&replacer.redis, &address, password, ca).await?;
        let restores_before =
            replacer.status.borrow().master_server().map_or(0, |master| master.restores);
        Ok(CutoverWatcher {
            replacer,
            status,
            problem,
            old_server,
            from: address.to_string(),
            redis: request.redis,
            run_id: request.run_id,
            hold: Duration::from_secs(request.hold),
            restores_before,
        })
    }

    /// Watches until the hive has two copies of the imported data, or the cutover has failed.
    pub async fn run(mut self) {
        let started_at = Instant::now();
        let (mut closed_since, mut answered_at) = (None, Instant::now());
        loop {
            sleep(WATCH_INTERVAL).await;
            match self.has_taken_over() {
                Some(true) => break self.release_writers().await,
                Some(false) => {}
                None => {
                    closed_since = None;
                    continue;
                }
            }
            let copy_state = self.probe_imported_copy().await;
            let is_closed = self.old_server.is_detached().await;
            if is_closed.is_ok() {
                answered_at = Instant::now();
            }
            match is_closed {
                // The old server has been silent for so long that an operator has probably switched
                // it off. Stop reporting that it refuses writes.
                Err(_) if answered_at.elapsed() >= OLD_SERVER_GONE_TIMEOUT => {
                    self.problem.send_replace(None);
                }
                Err(_) => {}
                // The old server was not detached, and the cutover has failed or timed out. End the
                // pause of its writes, in case the importing node could not.
                Ok(false)
                    if copy_state == ImportedCopyState::Lost
                        || started_at.elapsed() >= CUTOVER_TIMEOUT =>
                {
                    break self.old_server.resume_writes().await;
                }
                Ok(false) => closed_since = None,
                Ok(true) => {
                    let since = *closed_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= ELECTION_GRACE && self.try_undo_cutover(copy_state).await
                    {
                        break;
                    }
                }
            }
        }
        self.problem.send_replace(None);
    }

    /// Asks the importing Redis whether it still has the data of the old server.
    async fn probe_imported_copy(&self) -> ImportedCopyState {
        let endpoint = Endpoint { host: self.redis.ip().to_string(), port: self.redis.port() };
        let connector = self.replacer.redis.connector(endpoint, "import-");
        let info = match timeout(REPLY_TIMEOUT, connector.connect_and_info()).await {
            Ok(Err(ConnectError::Refused)) => return ImportedCopyState::Lost,
            Ok(Ok((_, reply))) => classify_reply(&reply).1,
            _ => None,
        };
        let Some(RedisInfo { replication, .. }) = info else { return ImportedCopyState::Unknown };
        let is_same = replication.run_id.to_string() == self.run_id
            && replication.shares_replid(self.old_server.last_replication());
        if is_same { ImportedCopyState::Present } else { ImportedCopyState::Lost }
    }

    /// With `--hold`, disconnects the waiting writers of the old server once the hold time is over.
    /// The importing node normally does that, but it may have died.
    async fn release_writers(&mut self) {
        if !self.hold.is_zero() {
            sleep(self.hold + WATCH_INTERVAL).await;
            self.old_server.release_clients().await;
        }
    }

    /// Whether the hive has taken over the imported data. Returns `Some(true)` if two servers have
    /// that data, and `Some(false)` if the master still has the previous data. Returns `None` if
    /// there is no master, or only one copy of the imported data so far.
    fn has_taken_over(&self) -> Option<bool> {
        let status = self.replacer.status.borrow();
        if status.master_server()?.restores <= self.restores_before {
            return Some(false);
        }
        let copies = status.servers().filter(|redis| redis.up && redis.current);
        (copies.count() > 1).then_some(true)
    }

    /// Handles an old server that refuses writes although the hive does not have its data. If the
    /// imported copy is certainly lost, lets the old server accept writes again. Otherwise only
    /// reports a problem, because the importing node may merely be suspended and could return with
    /// the copy. Returns whether the old server accepts writes again.
    async fn try_undo_cutover(&mut self, copy_state: ImportedCopyState) -> bool {
        let (node, from) = (self.redis.ip(), &self.from);
        let mut text = format!(
            "{node} was lost in the cutover, and the hive does not have the data of {from}"
        );
        if copy_state == ImportedCopyState::Lost {
            text = self.old_server.roll_back(text).await;
            if self.old_server.is_detached().await == Ok(false) {
                text.push_str(". That server accepts writes again: import again");
                tracing::warn!(
                    event = "import_undone",
                    reason = text,
                    "the old server accepts writes again"
                );
                self.report_failure(text);
                return true;
            }
        } else {
            let at = self.redis;
            text.push_str(&format!(
                ". The Redis at {at} may still have it. If it is lost for good, run \
                 {REOPEN_COMMANDS} at the old server, and import again"
            ));
        }
        let problem = Problem::new(Code::OldServerClosed, &[from, &node]);
        if self.problem.borrow().as_ref() != Some(&problem) {
            tracing::warn!(
                event = "import_cut_off",
                reason = text,
                "the old server refuses writes"
            );
            self.problem.send_replace(Some(problem));
            self.report_failure(text);
        }
        false
    }

    fn report_failure(&self, text: String) {
        let from = self.from.clone();
        self.status.send_replace(ImportStatus {
            state: ImportPhase::Failed,
            from,
            text,
            ..ImportStatus::default()
        });
    }
}
