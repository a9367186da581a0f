//! Writes backups to `--backup-dir`, and serves them to clients of `GET /backup`.
//!
//! All nodes see the same state of the hive and choose the same writer (`plan`). A backup is read
//! from a Redis as a full sync, which makes that Redis fork. So only one backup runs in a hive at a
//! time: a node announces its backup in its heartbeats, and waits if another node does so too.
//!
//! While the hive has no master, a client gets the copy that the election ranks first. The node
//! with the last copy writes one more backup before it exits ([`BackupHandle`]).

pub mod api;
mod plan;
pub(crate) mod store;

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hive_config::Config;
use hive_election_api::{BackupFlag, NodeId, RunId};
use hive_net::lock;
use hive_redis::rdb::{FullSyncHeader, RdbChunk, dump_keys, forward_validated, receive_rdb};
use hive_redis::{FILE_FINISH_TIMEOUT, RedisController, RedisSettings};
use hive_status::problem::{Code, Problem};
use hive_status::{BackupStatus, Status};
use plan::BackupSource;
use store::{BackupFile, BackupStore};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How many chunks of a file may wait for a slow client.
const DOWNLOAD_QUEUE_SIZE: usize = 4;
/// How often the backup directory is read to see whether a backup is due.
const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a test file is written to the backup directory.
const DIRECTORY_TEST_INTERVAL: Duration = Duration::from_secs(30);
/// How long a scan of the backup directory may take. The task answers no requests meanwhile.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node writes no backup after a failed one, unless `--backup-every` is shorter. Another
/// node may try earlier.
const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(600);
/// How long a node waits after announcing a backup, so that its heartbeats reach the other nodes.
const BACKUP_ANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// How often a running backup checks whether a replica needs the master for a full sync.
const BACKUP_CONFLICT_INTERVAL: Duration = Duration::from_millis(250);
/// How long writes stay paused after each renewal during the last backup. If only the sidecar
/// restarts, its Redis must soon accept writes again.
const WRITE_PAUSE_MS: &str = "3000";
const WRITE_PAUSE_RENEWAL: Duration = Duration::from_millis(500);

/// A client's request to download a backup.
#[derive(Debug)]
pub struct BackupRequest {
    /// Make a new copy for this request instead of sending the newest file.
    pub fresh: bool,
    pub reply: oneshot::Sender<BackupLookup>,
}

/// The answer to a [`BackupRequest`].
#[derive(Debug)]
pub enum BackupLookup {
    /// This node sends the backup.
    Local(BackupDownload),
    /// The node at this address has a backup, or a fresher one than this node.
    Redirect(IpAddr),
    /// A backup may be available later. The sentence says why none is available yet.
    RetryLater(String),
    /// No backups are configured. The sentence says what to do.
    Missing(String),
}

/// A backup that is being sent to a client.
#[derive(Debug)]
pub struct BackupDownload {
    pub name: String,
    /// The length of the file; `None` for a fresh copy, whose length is not known in advance.
    pub bytes: Option<u64>,
    /// Which copy this is, if it may lack acknowledged writes.
    pub note: Option<String>,
    pub chunks: mpsc::Receiver<RdbChunk>,
}

/// What a node reports about its backups.
#[derive(Clone, Debug, Default)]
pub struct BackupReport {
    /// `--backup-every`; `None` without `--backup-dir`.
    interval: Option<Duration>,
    running: bool,
    /// The number of full syncs that this node has requested, for files and for clients.
    pub copies_requested: u64,
    can_write: bool,
    /// The directory has been read at least once. Until then, `newest` is unknown rather than
    /// absent.
    directory_read: bool,
    /// The newest complete backup.
    newest: Option<BackupFile>,
    /// Why this node cannot write backups, or a warning about a backup dated in the future.
    pub problem: Option<Problem>,
}

impl BackupReport {
    /// Whether the newest backup is younger than `--backup-every`.
    fn is_fresh(&self) -> bool {
        let newest = self.newest.as_ref().zip(self.interval);
        newest.is_some_and(|(newest, every)| newest.is_younger_than(every))
    }

    /// The flags for this node's heartbeats, from which all nodes choose the writer.
    pub fn flags(&self) -> impl Iterator<Item = BackupFlag> {
        let flags = [
            (BackupFlag::Capable, self.can_write),
            (BackupFlag::Running, self.running),
            (BackupFlag::Fresh, self.is_fresh()),
            (BackupFlag::Exists, self.newest.is_some()),
        ];
        flags.into_iter().filter_map(|(flag, applies)| applies.then_some(flag))
    }

    pub fn status(&self) -> Option<BackupStatus> {
        self.interval?;
        let newest = self.newest.as_ref();
        Some(BackupStatus {
            running: self.running,
            file: newest.map(|newest| newest.name.clone()),
            age_seconds: newest.and_then(BackupFile::age).map(|age| age.as_secs()),
            bytes: newest.map(|newest| newest.bytes),
        })
    }

    /// The values for `/metrics`; `None` without `--backup-dir`. `has_data`: the hive has keys, so
    /// a missing backup is a fault.
    pub fn metrics(&self, has_data: bool) -> Option<BackupMetrics> {
        let newest = self.newest.as_ref();
        let at =
            (has_data && self.directory_read).then(|| newest.map_or(0, |newest| newest.started_at));
        Some(BackupMetrics {
            started_at: at,
            bytes: newest.map(|newest| newest.bytes),
            interval: self.interval?,
        })
    }
}

/// The newest backup, for metrics.
#[derive(Clone, Copy, Debug)]
pub struct BackupMetrics {
    /// When the backup began, in seconds since the Unix epoch; 0 if there is no backup. `None` if
    /// the directory has not been read yet, or if the hive is empty and so writes no backups.
    pub started_at: Option<u64>,
    /// The length of the file.
    pub bytes: Option<u64>,
    pub interval: Duration,
}

/// Writes backups when they are due, and answers requests to download one.
pub(crate) struct BackupTask {
    schedule: Option<BackupSchedule>,
    runner: BackupRunner,
    report: watch::Sender<BackupReport>,
    /// The running jobs. A job that writes a backup file returns its outcome, and a job that
    /// streams a new copy to a client returns `None`.
    jobs: JoinSet<Option<BackupOutcome>>,
    /// A scan of the directory that has not returned yet. It is awaited again instead of starting
    /// another one, so a hung file server blocks only one thread.
    pending_scan: Option<JoinHandle<DirectoryScan>>,
    /// When a test file was last written; `None` makes the next scan write one.
    write_tested_at: Option<Instant>,
    /// Why nothing can be written to the directory.
    directory_error: Option<String>,
    /// The name of a backup whose time is in the future.
    future_backup: Option<String>,
    /// Why the last backup failed, and when.
    last_failure: Option<(String, Instant)>,
    /// This node was the chosen writer at the previous check.
    was_writer: bool,
}

#[derive(Clone, Debug)]
struct BackupSchedule {
    store: BackupStore,
    interval: Duration,
}

/// The result of the write test, if one was due, and the backups in the directory.
type DirectoryScan = (Option<Result<(), String>>, io::Result<Vec<BackupFile>>);

impl BackupTask {
    /// Without `--backup-dir` the task only makes the copies that clients request.
    pub fn new(
        config: &Config,
        me: NodeId,
        hive_name: &str,
        redis: &RedisController,
        status: watch::Receiver<Arc<Status>>,
        report: watch::Sender<BackupReport>,
    ) -> BackupTask {
        // A witness has no data.
        let backup = config.backup.as_ref().filter(|_| !config.witness);
        let schedule = backup.map(|backup| BackupSchedule {
            store: BackupStore::new(backup.dir.clone(), hive_name, &me.ip.to_string(), backup.keep)
                .with_keep_largest(config.backup_keep_largest),
            interval: backup.every,
        });
        report.send_modify(|report| report.interval = backup.map(|backup| backup.every));
        let runner = BackupRunner {
            me,
            redis: redis.settings().clone(),
            shutdown: redis.shutdown_token(),
            status,
            report: report.clone(),
            semaphore: Arc::new(Semaphore::new(1)),
            hive_name: hive_name.into(),
            copies: Arc::default(),
        };
        BackupTask {
            schedule,
            runner,
            report,
            jobs: JoinSet::new(),
            pending_scan: None,
            write_tested_at: None,
            directory_error: None,
            future_backup: None,
            last_failure: None,
            was_writer: false,
        }
    }

    pub fn handle(&self) -> BackupHandle {
        let store = self.schedule.as_ref().map(|schedule| schedule.store.clone());
        BackupHandle { runner: self.runner.clone(), store }
    }

    pub async fn run(mut self, mut requests: mpsc::Receiver<BackupRequest>) {
        let mut ticker = interval(BACKUP_CHECK_INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(request) = requests.recv() => self.handle_request(request),
                Some(outcome) = self.jobs.join_next() => {
                    if let Ok(Some(outcome)) = outcome {
                        self.handle_outcome(outcome);
                    }
                }
                _ = ticker.tick(), if self.schedule.is_some() => self.back_up_if_due().await,
                // The HTTP server has stopped, and there is no schedule.
                else => return,
            }
        }
    }

    /// Reads the directory, and starts a backup if one is due and this node is the writer.
    async fn back_up_if_due(&mut self) {
        let Some(BackupSchedule { store, interval: every }) = self.schedule.clone() else { return };
        let write_test_due =
            self.write_tested_at.is_none_or(|at| at.elapsed() >= DIRECTORY_TEST_INTERVAL);
        let scanned = store.clone();
        let scan_directory = move || (write_test_due.then(|| scanned.prepare()), scanned.list());
        let pending_scan = self.pending_scan.get_or_insert_with(|| spawn_blocking(scan_directory));
        let Ok(scan) = timeout(DIRECTORY_TIMEOUT, pending_scan).await else {
            // A file server may be unreachable. Another node may have a directory that works.
            (self.write_tested_at, self.directory_error) =
                (None, Some("the directory does not respond".to_owned()));
            let newest = self.report.borrow().newest.clone();
            return self.publish(newest, false);
        };
        self.pending_scan = None;
        let Ok((write_test, backups)) = scan else { return };
        if let Some(write_test) = write_test {
            (self.write_tested_at, self.directory_error) = (Some(Instant::now()), write_test.err());
        }
        if backups.is_err() {
            // The directory may have vanished. The write test of the next scan reports the reason.
            self.write_tested_at = None;
        }
        let status = self.runner.status();
        let (mut past, mut future): (Vec<_>, Vec<_>) =
            backups.unwrap_or_default().into_iter().partition(|backup| backup.age().is_some());
        let newest = past.pop();
        self.future_backup = future.pop().map(|backup| backup.name);
        let fresh = newest.as_ref().is_some_and(|newest| newest.is_younger_than(every));
        let fresh = fresh || plan::is_fresh_elsewhere(&status);
        if fresh {
            self.last_failure = None;
        }
        let backing_off = self
            .last_failure
            .as_ref()
            .is_some_and(|(_, at)| at.elapsed() < BACKUP_RETRY_DELAY.min(every));
        let can_write = self.directory_error.is_none() && !backing_off;
        self.publish(newest, can_write);
        let is_writer = !fresh
            && plan::choose_writer(&status, self.runner.me, can_write) == Some(self.runner.me)
            // Backups of an empty hive would displace the backups that have data.
            && plan::choose_source(&status, self.runner.me).is_ok_and(|source| source.has_data);
        // A node must be chosen twice in a row, so that no backup starts while the hive changes.
        let was_writer = std::mem::replace(&mut self.was_writer, is_writer);
        let running = self.report.borrow().running;
        if is_writer && was_writer && !running {
            self.start_backup(store);
        }
    }

    fn publish(&self, newest: Option<BackupFile>, can_write: bool) {
        let reason =
            self.directory_error.as_ref().or(self.last_failure.as_ref().map(|(reason, _)| reason));
        let me = self.runner.me.ip;
        let future_backup = self.future_backup.as_ref();
        let problem = reason
            .map(|reason| Problem::new(Code::BackupFails, &[&me, reason]))
            .or_else(|| future_backup.map(|file| Problem::new(Code::BackupAhead, &[&me, file])));
        self.report.send_if_modified(|report| {
            if let Some(description) = problem.as_deref().filter(|_| report.problem != problem) {
                log_failure(description);
            }
            (report.newest, report.can_write, report.problem) = (newest, can_write, problem);
            report.directory_read = true;
            false
        });
    }

    fn start_backup(&mut self, store: BackupStore) {
        let runner = self.runner.clone();
        self.jobs.spawn(async move { Some(runner.write_to_store(store).await) });
    }

    fn handle_outcome(&mut self, outcome: BackupOutcome) {
        match outcome {
            BackupOutcome::Written(backup) => {
                log_written(&backup);
                self.last_failure = None;
                self.publish(Some(backup), true);
            }
            BackupOutcome::Postponed(reason) => {
                tracing::info!(event = "backup_postponed", reason, "a backup has to wait");
            }
            BackupOutcome::Failed(reason) => {
                self.last_failure = Some((reason, Instant::now()));
                // A full disk is the most likely cause, so test the directory at the next scan.
                self.write_tested_at = None;
                // Clone in a separate statement, so that the borrow of `report` ends first.
                // `publish` writes to `report`, and would deadlock otherwise.
                let newest = self.report.borrow().newest.clone();
                self.publish(newest, false);
            }
        }
    }

    /// Answers `GET /backup`. A fresh backup of another node is preferred to an old local one.
    fn handle_request(&mut self, request: BackupRequest) {
        if request.fresh {
            let runner = self.runner.clone();
            self.jobs.spawn(async move {
                runner.stream_to_client(request.reply).await;
                None
            });
            return;
        }
        let report = self.report.borrow().clone();
        let status = self.runner.status();
        let peer_with = |flag| plan::find_peer_with_flag(&status, flag).map(BackupLookup::Redirect);
        let local_backup = report.newest.clone().zip(self.schedule.as_ref());
        let elsewhere = match (report.is_fresh(), local_backup.is_some()) {
            (true, _) => None,
            (false, true) => peer_with(BackupFlag::Fresh),
            (false, false) => {
                peer_with(BackupFlag::Fresh).or_else(|| peer_with(BackupFlag::Exists))
            }
        };
        let response = match (elsewhere, local_backup) {
            (Some(elsewhere), _) => elsewhere,
            (None, Some((backup, schedule))) => start_download(schedule.store.clone(), backup),
            (None, None) if report.interval.is_some() => {
                BackupLookup::RetryLater("there is no backup yet: try again".to_owned())
            }
            (None, None) => BackupLookup::Missing(
                "no node has a backup: set --backup-dir, or ask for a new copy with /backup?fresh"
                    .to_owned(),
            ),
        };
        // The client may have disconnected.
        let _ = request.reply.send(response);
    }
}

/// Starts a thread that reads the file for a client.
fn start_download(store: BackupStore, backup: BackupFile) -> BackupLookup {
    let (sender, chunks) = mpsc::channel(DOWNLOAD_QUEUE_SIZE);
    let (name, bytes) = (backup.name.clone(), Some(backup.bytes));
    // After a read error, `RdbChunk::End` is not sent, which aborts the download.
    spawn_blocking(move || store.send(&backup, &sender));
    BackupLookup::Local(BackupDownload { name, bytes, note: None, chunks })
}

/// What the election knows about the copies, beyond the status.
#[derive(Clone, Copy, Debug, Default)]
struct CopyFacts {
    /// The Redis with the best copy in reach, while the hive has no master.
    best_without_master: Option<RunId>,
    /// When the local copy was last in sync under a leader, in seconds since the Unix epoch.
    in_sync_at: u64,
}

/// The node's access to the backups.
pub struct BackupHandle {
    runner: BackupRunner,
    store: Option<BackupStore>,
}

impl BackupHandle {
    /// Records that the hive has a master, and whether the local copy is in sync.
    pub fn record_master(&self, in_sync: bool) {
        let mut copies = lock(&self.runner.copies);
        copies.best_without_master = None;
        if in_sync {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            copies.in_sync_at = now.unwrap_or_default().as_secs();
        }
    }

    /// Records that the hive has no master, and which Redis has the best copy in reach.
    pub fn record_no_master(&self, best: Option<RunId>) {
        lock(&self.runner.copies).best_without_master = best;
    }

    /// Writes a backup of the local Redis, which has the last copy and is about to stop. The
    /// proxies must be closed by then.
    pub async fn write_last(&self, run_id: RunId) {
        let source = plan::source_without_master(&self.runner.status(), run_id);
        let (Some(store), Some((source, _))) = (self.store.clone(), source) else { return };
        // A copy that has been cut off since before the newest backup has older data, and would
        // take the place of that backup for `--restore-from`.
        let newest_at = self.runner.report.borrow().newest.as_ref().map(|newest| newest.started_at);
        if !source.has_data || newest_at > Some(lock(&self.runner.copies).in_sync_at) {
            return;
        }
        let _permit = self.runner.semaphore.acquire().await;
        // Clients that use the master directly must not get a write acknowledged either.
        let mut pause = JoinSet::new();
        if !source.is_detached {
            let (paused, is_paused) = oneshot::channel();
            pause.spawn(self.runner.clone().keep_writes_paused(paused));
            let _ = timeout(DIRECTORY_TIMEOUT, is_paused).await;
        }
        let write = move |header: FullSyncHeader, chunks| store.write(header.offset, chunks);
        match self.runner.fetch(&source, write).await {
            Ok(backup) => log_written(&backup),
            Err(reason) => log_failure(&format!("the last copy stops without a backup: {reason}")),
        }
    }
}

fn log_written(backup: &BackupFile) {
    let (file, bytes) = (&*backup.name, backup.bytes);
    tracing::info!(event = "backup_written", file, bytes, "wrote a backup");
}

fn log_failure(what: &str) {
    tracing::warn!(event = "backup_failed", what, "the backups need attention");
}

/// Reads a full sync from a Redis, for a file or for a client.
#[derive(Clone)]
struct BackupRunner {
    me: NodeId,
    redis: RedisSettings,
    /// Cancelled when the node stops.
    shutdown: CancellationToken,
    status: watch::Receiver<Arc<Status>>,
    report: watch::Sender<BackupReport>,
    /// Has one permit, so that this node runs one full sync at a time.
    semaphore: Arc<Semaphore>,
    hive_name: Arc<str>,
    copies: Arc<Mutex<CopyFacts>>,
}

/// How an attempt to write a backup ended.
enum BackupOutcome {
    Written(BackupFile),
    /// Another backup runs, or a replica needs the Redis for its own full sync.
    Postponed(String),
    Failed(String),
}

/// While this value exists, the node announces a running backup, and other nodes start none.
struct BackupPermit {
    report: watch::Sender<BackupReport>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for BackupPermit {
    fn drop(&mut self) {
        self.report.send_modify(|report| report.running = false);
    }
}

impl BackupRunner {
    fn status(&self) -> Arc<Status> {
        self.status.borrow().clone()
    }

    /// Pauses the writes of the local Redis until this future is dropped, and a moment longer.
    /// `paused` is dropped when the pause has begun, or cannot begin.
    async fn keep_writes_paused(self, paused: oneshot::Sender<()>) -> Option<()> {
        let connector = self.redis.connector(self.redis.local.clone()?, "backup-");
        let (connection, mut paused) = (connector.connect().await.ok()?, Some(paused));
        loop {
            connection.query(&["CLIENT", "PAUSE", WRITE_PAUSE_MS, "WRITE"]).await;
            paused.take();
            sleep(WRITE_PAUSE_RENEWAL).await;
        }
    }

    /// Announces a backup and waits until the other nodes know of it. Returns the Redis to read
    /// from and a note about it, or why the backup has to wait. Only a client gets a copy that is
    /// not in sync: in the directory it would pass for the newest data.
    async fn acquire(
        &self,
        for_client: bool,
    ) -> Result<(BackupPermit, BackupSource, Option<String>), String> {
        let busy = || "this node makes another copy".to_owned();
        let permit = Arc::clone(&self.semaphore).try_acquire_owned().map_err(|_| busy())?;
        plan::check_no_other_backup(&self.status(), None)?;
        let backup_permit = BackupPermit { report: self.report.clone(), _permit: permit };
        self.report.send_modify(|report| report.running = true);
        sleep(BACKUP_ANNOUNCE_DELAY).await;
        let status = self.status();
        // If two nodes announce at the same time, the node with the lower address continues.
        plan::check_no_other_backup(&status, Some(self.me))?;
        let best = lock(&self.copies).best_without_master.filter(|_| for_client);
        let (source, note) = match best.and_then(|best| plan::source_without_master(&status, best))
        {
            Some((source, note)) => (source, Some(note)),
            None => (plan::choose_source(&status, self.me)?, None),
        };
        self.report.send_modify(|report| report.copies_requested += 1);
        Ok((backup_permit, source, note))
    }

    /// Waits until a replica needs a full sync from the master that this backup is read from.
    /// Returns the reason why the backup has to stop.
    async fn wait_for_conflict(&self, source: &BackupSource) -> String {
        loop {
            sleep(BACKUP_CONFLICT_INTERVAL).await;
            if let Err(reason) = plan::check_may_continue(&self.status(), source) {
                return reason;
            }
        }
    }

    /// Writes a backup to the directory.
    async fn write_to_store(&self, store: BackupStore) -> BackupOutcome {
        let (_permit, source, _) = match self.acquire(false).await {
            Ok(acquired) => acquired,
            Err(reason) => return BackupOutcome::Postponed(reason),
        };
        let write = move |header: FullSyncHeader, chunks| store.write(header.offset, chunks);
        tokio::select! {
            written = self.fetch(&source, write) => match written {
                Ok(backup) => BackupOutcome::Written(backup),
                Err(reason) => BackupOutcome::Failed(reason),
            },
            reason = self.wait_for_conflict(&source) => BackupOutcome::Postponed(reason),
        }
    }

    /// Sends a fresh copy to a client, without writing a file.
    async fn stream_to_client(&self, response_tx: oneshot::Sender<BackupLookup>) {
        let (_permit, source, note) = match self.acquire(true).await {
            Ok(acquired) => acquired,
            Err(reason) => {
                // The client may have disconnected.
                let _ = response_tx.send(BackupLookup::RetryLater(format!("{reason}: try again")));
                return;
            }
        };
        let response_tx = Arc::new(Mutex::new(Some(response_tx)));
        let (client, hive_name) = (response_tx.clone(), self.hive_name.clone());
        let write = move |header: FullSyncHeader, chunks| {
            let (sender, receiver) = mpsc::channel(DOWNLOAD_QUEUE_SIZE);
            let name = BackupStore::file_name(&hive_name, SystemTime::now(), header.offset);
            let download = BackupDownload { name, bytes: None, note, chunks: receiver };
            let client = lock(&client).take().ok_or("the client has left")?;
            client.send(BackupLookup::Local(download)).map_err(|_| "the client has left")?;
            forward_validated(chunks, &sender).map_err(|error| error.to_string())
        };
        let result = tokio::select! {
            sent = self.fetch(&source, write) => sent,
            reason = self.wait_for_conflict(&source) => Err(reason),
        };
        if let (Err(reason), Some(client)) = (result, lock(&response_tx).take()) {
            let _ = client.send(BackupLookup::RetryLater(reason));
        }
    }

    /// Receives the data of `source`. `write` consumes it in a thread that may block. Dropping the
    /// future closes the connection, which makes Redis cancel the full sync.
    ///
    /// The connection announces no port and acknowledges nothing, so neither Redis nor the hive
    /// counts it as a replica.
    ///
    /// # Errors
    ///
    /// The error of Redis, of the connection or of `write`, as the end of a sentence.
    async fn fetch<T: Send + 'static>(
        &self,
        source: &BackupSource,
        write: impl FnOnce(FullSyncHeader, mpsc::Receiver<RdbChunk>) -> Result<T, String>
        + Send
        + 'static,
    ) -> Result<T, String> {
        let endpoint = source.addr.map(Into::into).or_else(|| self.redis.local.clone());
        let Some(endpoint) = endpoint else { return Err("this node has no Redis".to_owned()) };
        let connector = self.redis.connector(endpoint, "backup-");
        let transfer = async {
            match source.is_detached {
                true => dump_keys(connector, write).await,
                false => receive_rdb(connector, FILE_FINISH_TIMEOUT, write).await,
            }
        };
        let result = self.shutdown.run_until_cancelled(transfer).await;
        result.unwrap_or_else(|| Err("this node is stopping".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_fit_into_the_limits_that_they_serve() {
        assert!(
            BACKUP_CONFLICT_INTERVAL < BACKUP_ANNOUNCE_DELAY
                && BACKUP_ANNOUNCE_DELAY < BACKUP_CHECK_INTERVAL
        );
        assert!(DIRECTORY_TEST_INTERVAL < BACKUP_RETRY_DELAY);
    }

    #[test]
    fn the_age_of_a_backup_counts_while_there_is_data() {
        let backup = BackupFile { name: "backup".to_owned(), started_at: 7, bytes: 9 };
        let every = Some(BACKUP_RETRY_DELAY);
        let report = |newest| BackupReport {
            newest,
            interval: every,
            directory_read: true,
            ..BackupReport::default()
        };
        let at = |report: BackupReport, has_data| {
            report.metrics(has_data).and_then(|newest| newest.started_at)
        };
        assert_eq!(at(report(Some(backup.clone())), true), Some(7));
        assert_eq!(at(report(None), true), Some(0));
        assert_eq!(at(report(Some(backup)), false), None, "an empty hive writes none");
        assert_eq!(
            at(BackupReport { directory_read: false, ..report(None) }, true),
            None,
            "the directory has not been read yet"
        );
    }
}
