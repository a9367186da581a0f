//! Receives copies, one at a time in the whole hive.

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use hive_election::NodeId;
use hive_net::lock;
use hive_redis::rdb::forward_validated;
use hive_status::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::plan::BackupSource;
use super::store::{BackupFile, BackupStore};
use super::{BackupReport, DOWNLOAD_QUEUE_SIZE, plan};
use crate::backup::api::{BackupDownload, BackupLookup};
use crate::fetcher::RdbFetcher;
use crate::timing::{BACKUP_ANNOUNCE_DELAY, BACKUP_CONFLICT_INTERVAL};

/// The end of an attempt to write a backup.
pub(super) enum BackupOutcome {
    Written(BackupFile),
    /// Something more important needs the Redis.
    Postponed(String),
    Failed(String),
}

/// Everything that a copy needs.
#[derive(Clone)]
pub(super) struct BackupRunner {
    pub me: NodeId,
    copier: RdbFetcher,
    status: watch::Receiver<Arc<Status>>,
    report: Arc<watch::Sender<BackupReport>>,
    /// One copy at a time.
    semaphore: Arc<Semaphore>,
    hive_name: Arc<str>,
}

/// While this exists, the other nodes begin no copy.
struct BackupPermit {
    report: Arc<watch::Sender<BackupReport>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for BackupPermit {
    fn drop(&mut self) {
        self.report.send_modify(|report| report.running = false);
    }
}

impl BackupRunner {
    pub fn new(
        me: NodeId,
        copier: RdbFetcher,
        status: watch::Receiver<Arc<Status>>,
        report: Arc<watch::Sender<BackupReport>>,
        hive_name: &str,
    ) -> BackupRunner {
        BackupRunner {
            me,
            copier,
            status,
            report,
            semaphore: Arc::new(Semaphore::new(1)),
            hive_name: hive_name.into(),
        }
    }

    /// The newest state of the hive.
    pub fn status(&self) -> Arc<Status> {
        self.status.borrow().clone()
    }

    /// Announces a copy, and waits until the other nodes know. Returns the Redis to read from, or why
    /// the copy has to wait.
    async fn acquire(&self) -> Result<(BackupPermit, BackupSource), String> {
        let busy = || "this node makes another copy".to_owned();
        let permit = Arc::clone(&self.semaphore).try_acquire_owned().map_err(|_| busy())?;
        plan::check_no_other_backup(&self.status(), None)?;
        let backup_permit = BackupPermit { report: self.report.clone(), _permit: permit };
        self.report.send_modify(|report| report.running = true);
        sleep(BACKUP_ANNOUNCE_DELAY).await;
        let status = self.status();
        // If two nodes begin at the same time, the one with the lower address continues.
        plan::check_no_other_backup(&status, Some(self.me))?;
        let source = plan::choose_source(&status, self.me)?;
        self.report.send_modify(|report| report.copies_requested += 1);
        Ok((backup_permit, source))
    }

    /// Ends when a copy from this Redis would disturb the hive, with the reason.
    async fn wait_for_conflict(&self, source: &BackupSource) -> String {
        loop {
            sleep(BACKUP_CONFLICT_INTERVAL).await;
            if let Err(reason) = plan::check_may_continue(&self.status(), source) {
                return reason;
            }
        }
    }

    /// Writes a copy to the directory.
    pub async fn write_to_store(&self, store: BackupStore) -> BackupOutcome {
        let (_permit, source) = match self.acquire().await {
            Ok(acquired) => acquired,
            Err(reason) => return BackupOutcome::Postponed(reason),
        };
        let write =
            move |header: hive_redis::FullSyncHeader, parts| store.write(header.offset, parts);
        tokio::select! {
            written = self.copier.fetch(source.addr, write) => match written {
                Ok(backup) => BackupOutcome::Written(backup),
                Err(reason) => BackupOutcome::Failed(reason),
            },
            reason = self.wait_for_conflict(&source) => BackupOutcome::Postponed(reason),
        }
    }

    /// Sends a copy to a client.
    pub async fn stream_to_client(&self, response_tx: oneshot::Sender<BackupLookup>) {
        let (_permit, source) = match self.acquire().await {
            Ok(acquired) => acquired,
            Err(reason) => {
                // The client may have left.
                let _ = response_tx.send(BackupLookup::RetryLater(format!("{reason}: try again")));
                return;
            }
        };
        let response_tx = Arc::new(Mutex::new(Some(response_tx)));
        let (client, hive_name) = (response_tx.clone(), self.hive_name.clone());
        let write = move |header: hive_redis::FullSyncHeader, parts| {
            let (sender, receiver) = mpsc::channel(DOWNLOAD_QUEUE_SIZE);
            let name = BackupStore::file_name(&hive_name, SystemTime::now(), header.offset);
            let download = BackupDownload { name, bytes: None, parts: receiver };
            let client = lock(&client).take().ok_or("the client has left")?;
            client.send(BackupLookup::Local(download)).map_err(|_| "the client has left")?;
            forward_validated(parts, &sender).map_err(|error| error.to_string())
        };
        let result = tokio::select! {
            sent = self.copier.fetch(source.addr, write) => sent,
            reason = self.wait_for_conflict(&source) => Err(reason),
        };
        if let (Err(reason), Some(client)) = (result, lock(&response_tx).take()) {
            let _ = client.send(BackupLookup::RetryLater(reason));
        }
    }
}
