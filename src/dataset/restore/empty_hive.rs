//! The directory `--restore-from`, and what operators see of the search for the first backup.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use hive_election_api::{BackupOffer, FirstData, NodeId};
use hive_http::client;
use hive_operations::first_backup::{Backup, BackupDirectory, Search};
use hive_status::problem::{Code, Problem};
use hive_status::{RestoreFromStatus, Status};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::first_files::{self, FirstFiles};
use super::{FileSource, FileTransfer};
use crate::backup::store::{BackupFile, BackupStore};
use crate::local_node::LocalNode;

/// How long a node of an earlier release may take to name its backups.
const PEER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct RestoreDirectory {
    pub node: LocalNode,
    /// The value of the flag: a directory, or one file.
    pub source: PathBuf,
    pub store: BackupStore,
    pub expected_backup: Option<String>,
    /// The result of the last search.
    pub found: FirstFiles,
    /// The HTTP port, which is the same on all nodes.
    pub http_port: u16,
    pub status: watch::Sender<Option<RestoreFromStatus>>,
    pub problem: watch::Sender<Option<Problem>>,
}

impl RestoreDirectory {
    fn missing_download(&self) -> Option<&String> {
        let FirstFiles { files, other_hives } = &self.found;
        self.expected_backup.as_ref().filter(|_| files.is_empty() && other_hives.is_empty())
    }
}

impl BackupDirectory for RestoreDirectory {
    type File = FileTransfer<'static>;

    async fn list(&mut self) -> Result<(Vec<Backup>, Vec<String>), String> {
        let (source, store) = (self.source.clone(), self.store.clone());
        let found = spawn_blocking(move || first_files::find(&source, &store)).await;
        let found = found.map_err(|error| error.to_string())?;
        self.found = found.map_err(|error| {
            let reason =
                format!("--restore-from {} cannot be read: {error}", self.source.display());
            self.problem.send_replace(Some(Problem::new(Code::BackupAwaited, &[&reason])));
            reason
        })?;
        let backups = self.found.files.iter().map(|(file, _)| {
            let BackupFile { name, started_at, bytes } = file.clone();
            Backup { started_at, name, bytes }
        });
        // A missing download is offered like a backup of another hive: nodes of every version then
        // load any real backup, and otherwise wait.
        let others = self.found.other_hives.iter().chain(self.missing_download());
        Ok((backups.collect(), others.cloned().collect()))
    }

    fn file(&mut self, backup: &Backup) -> Self::File {
        let found = self.found.files.iter().find(|(file, _)| file.name == backup.name);
        let path = found.map_or(Err("it is gone".to_owned()), |(_, path)| path.clone());
        FileTransfer::new(&self.node, FileSource::Backup(path))
    }

    /// Before protocol 1.9, a node only has its offer in `/status`.
    async fn offer_of(&mut self, node: NodeId) -> Option<BackupOffer> {
        let addr = SocketAddr::new(node.ip, self.http_port).to_string();
        let response =
            timeout(PEER_STATUS_TIMEOUT, client::fetch(&addr, "GET", "/status", "", None));
        let status: Status = serde_json::from_str(&response.await.ok()?.ok()??.body).ok()?;
        Some(status.restore_from.map_or_else(BackupOffer::default, |report| BackupOffer {
            searching: !report.known,
            started_at: report.at,
            failed_loads: report.tries,
            has_other_hives: !report.others.is_empty(),
        }))
    }

    fn publish(&mut self, search: Option<&Search>) {
        let report = search.map(|search| RestoreFromStatus {
            known: true,
            at: search.offer.started_at,
            others: search.other_hives.clone(),
            tries: search.offer.failed_loads,
            failure: search.failure.clone().unwrap_or_default(),
        });
        self.status.send_replace(Some(report.unwrap_or_default()));
        let me = self.node.me;
        self.problem.send_replace(search.and_then(|search| {
            match (&search.choice, self.missing_download()) {
                // The hive also seems empty while its servers load their volumes.
                (FirstData::OtherHive(_), Some(name)) => {
                    let is_empty = self.node.view.borrow().is_known_empty;
                    is_empty.then(|| Problem::new(Code::BackupNotDownloaded, &[name]))
                }
                _ => problem(search, me),
            }
        }));
    }
}

/// Why the hive cannot start, if an operator has to step in. Only the node with the files knows
/// the details.
fn problem(search: &Search, me: NodeId) -> Option<Problem> {
    let awaited = |reason: &str| Some(Problem::new(Code::BackupAwaited, &[&reason]));
    match search.choice {
        FirstData::Backup { node, has_failed: true } | FirstData::Damaged(node) => {
            let failure = search.failure.as_deref().filter(|_| node == me);
            let failure = failure.unwrap_or("it: `redis-hive status` at that node has the reason");
            awaited(&format!("{} cannot load {failure}", node.ip))
        }
        FirstData::OtherHive(node) => {
            let names = match search.other_hives.join(", ") {
                names if node == me => names,
                _ => "`redis-hive status` at that node names it".to_owned(),
            };
            Some(Problem::new(Code::OtherBackups, &[&node.ip, &names]))
        }
        FirstData::BackupGone => {
            awaited("the sidecar that had the file is gone, or can no longer read it")
        }
        FirstData::Backup { .. }
        | FirstData::Unknown(_)
        | FirstData::Disk(_)
        | FirstData::Empty => None,
    }
}
