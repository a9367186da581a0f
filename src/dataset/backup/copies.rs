//! Receives copies, one at a time in the whole hive.

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use hive_election::NodeId;
use hive_net::lock;
use hive_redis::Copier;
use hive_redis::rdb::pass_on;
use hive_status::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::plan::Source;
use super::store::{Backup, Store};
use super::{PIECES, Report, plan};
use crate::backup::api::{Download, Found};
use crate::timing::{BACKUP_ANNOUNCED, BACKUP_WATCHED};

/// The end of an attempt to write a backup.
pub(super) enum Ended {
    Written(Backup),
    /// Something more important needs the Redis.
    GaveWay(String),
    Failed(String),
}

/// Everything that a copy needs.
#[derive(Clone)]
pub(super) struct Copies {
    pub me: NodeId,
    copier: Copier,
    status: watch::Receiver<Arc<Status>>,
    report: Arc<watch::Sender<Report>>,
    /// One copy at a time.
    turn: Arc<Semaphore>,
    hive: Arc<str>,
}

/// While this exists, the other nodes begin no copy.
struct Turn {
    report: Arc<watch::Sender<Report>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.report.send_modify(|report| report.running = false);
    }
}

impl Copies {
    pub fn new(
        me: NodeId,
        copier: Copier,
        status: watch::Receiver<Arc<Status>>,
        report: Arc<watch::Sender<Report>>,
        hive: &str,
    ) -> Copies {
        Copies { me, copier, status, report, turn: Arc::new(Semaphore::new(1)), hive: hive.into() }
    }

    /// The newest state of the hive.
    pub fn status(&self) -> Arc<Status> {
        self.status.borrow().clone()
    }

    /// Announces a copy, and waits until the other nodes know. Returns the Redis to read from, or why
    /// the copy has to wait.
    async fn begin(&self) -> Result<(Turn, Source), String> {
        let busy = || "this node makes another copy".to_owned();
        let permit = Arc::clone(&self.turn).try_acquire_owned().map_err(|_| busy())?;
        plan::runs_elsewhere(&self.status(), None)?;
        let turn = Turn { report: self.report.clone(), _permit: permit };
        self.report.send_modify(|report| report.running = true);
        sleep(BACKUP_ANNOUNCED).await;
        let status = self.status();
        // If two nodes begin at the same time, the one with the lower address continues.
        plan::runs_elsewhere(&status, Some(self.me))?;
        let source = plan::source(&status, self.me)?;
        self.report.send_modify(|report| report.copies += 1);
        Ok((turn, source))
    }

    /// Ends when a copy from this Redis would disturb the hive, with the reason.
    async fn disturbs(&self, source: &Source) -> String {
        loop {
            sleep(BACKUP_WATCHED).await;
            if let Err(why) = plan::may_continue(&self.status(), source) {
                return why;
            }
        }
    }

    /// Writes a copy to the directory.
    pub async fn write(&self, store: Store) -> Ended {
        let (_turn, source) = match self.begin().await {
            Ok(begun) => begun,
            Err(why) => return Ended::GaveWay(why),
        };
        let write = move |title: hive_redis::Title, parts| store.write(title.offset, parts);
        tokio::select! {
            written = self.copier.copy(source.at, write) => match written {
                Ok(backup) => Ended::Written(backup),
                Err(why) => Ended::Failed(why),
            },
            why = self.disturbs(&source) => Ended::GaveWay(why),
        }
    }

    /// Sends a copy to a client.
    pub async fn stream(&self, found: oneshot::Sender<Found>) {
        let (_turn, source) = match self.begin().await {
            Ok(begun) => begun,
            Err(why) => {
                // The client may have left.
                let _ = found.send(Found::Later(format!("{why}: try again")));
                return;
            }
        };
        let found = Arc::new(Mutex::new(Some(found)));
        let (client, hive) = (found.clone(), self.hive.clone());
        let write = move |title: hive_redis::Title, parts| {
            let (sender, receiver) = mpsc::channel(PIECES);
            let name = Store::name(&hive, SystemTime::now(), title.offset);
            let download = Download { name, bytes: None, parts: receiver };
            let client = lock(&client).take().ok_or("the client has left")?;
            client.send(Found::Here(download)).map_err(|_| "the client has left")?;
            pass_on(parts, &sender).map_err(|stopped| stopped.to_string())
        };
        let ended = tokio::select! {
            sent = self.copier.copy(source.at, write) => sent,
            why = self.disturbs(&source) => Err(why),
        };
        if let (Err(why), Some(client)) = (ended, lock(&found).take()) {
            let _ = client.send(Found::Later(why));
        }
    }
}
