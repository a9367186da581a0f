//! `--restore-from`: an empty hive starts with the newest backup that any node has.
//!
//! Each node reports its newest backup in `/status` and reads the reports of the others. The node
//! with the newest backup loads it. Data that a Redis has loaded from its own disk takes
//! precedence. If there is neither, the hive starts empty (ELECTION 2.13).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_election::{AdminRequest, AdminResult, InitialData};
use hive_http::client;
use hive_redis::rdb::{MAX_METADATA_BYTES, RdbMetadata};
use hive_status::admin::{AdminReply, Requester};
use hive_status::problem::{Code, Problem};
use hive_status::{
    PeerStatus, RedisStatus, ReportedCopyState, ReportedRole, RestoreFromStatus, Status,
};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::{check_loadable, load_file, read_file_head, upload_channel};
use crate::backup::store::{BackupFile, BackupStore};
use crate::fake_master::FakeMaster;
use crate::replacer::{DataChange, DataReplacer, flatten_reply};

/// How often the backups of all nodes are compared while the hive is empty.
const BACKUP_SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long another node may take to answer `GET /status`.
const PEER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after the first failed attempt to load a file. It doubles with each further failure,
/// because the file may be what makes Redis crash.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How many times [`LOAD_RETRY_DELAY`] doubles at most.
const MAX_RETRY_DOUBLINGS: u32 = 4;

/// The task that finds and loads the first data of an empty hive.
pub struct InitialRestore {
    replacer: DataReplacer,
    store: BackupStore,
    port: u16,
    status: watch::Sender<Option<RestoreFromStatus>>,
    problem: watch::Sender<Option<Problem>>,
    /// The backups that could not be loaded, by file name and length in bytes. The length is part
    /// of the key so that a damaged file is tried again after an operator has replaced it.
    failures: BTreeMap<(String, u64), LoadFailure>,
    /// Some node has reported a backup. The hive must then not start empty, even if that node
    /// vanishes.
    had_backup: bool,
    /// The last logged reason for waiting, so that each reason is logged once.
    last_logged: String,
}

/// Why a file could not be loaded, and when to try again.
struct LoadFailure {
    /// Whether the file is damaged. Only then is the next older backup used: an operator can fix
    /// other failures, such as too little memory, and an older backup would lose writes needlessly.
    damaged: bool,
    attempts: u32,
    reason: String,
    retry_at: Instant,
}

/// A Redis of an empty hive that has loaded data from its disk.
struct DiskData {
    node: IpAddr,
    replid: Option<String>,
    offset: u64,
    keys: u64,
}

impl InitialRestore {
    /// `port` is the HTTP port of all nodes. The search reports to `status` and `problem`.
    pub fn new(
        replacer: DataReplacer,
        store: BackupStore,
        port: u16,
        status: watch::Sender<Option<RestoreFromStatus>>,
        problem: watch::Sender<Option<Problem>>,
    ) -> InitialRestore {
        status.send_replace(Some(RestoreFromStatus::default()));
        InitialRestore {
            replacer,
            store,
            port,
            status,
            problem,
            failures: BTreeMap::new(),
            had_backup: false,
            last_logged: String::new(),
        }
    }

    /// Runs as long as the node, because all Redis servers may restart empty at any time.
    pub async fn run(mut self) {
        loop {
            sleep(BACKUP_SEARCH_INTERVAL).await;
            let status = self.replacer.status.borrow().clone();
            if status.master.is_some() || hive_has_data(&status) {
                self.had_backup = false;
                self.failures.clear();
                self.last_logged.clear();
                self.problem.send_replace(None);
                // Reset what this node reports about its backups. If all data is lost later, the
                // other nodes must wait until this node has read its directory again, because the
                // files may have changed by then.
                self.status.send_replace(Some(RestoreFromStatus::default()));
                continue;
            }
            if let Err(reason) = self.try_bootstrap(&status).await
                && self.last_logged != reason
            {
                tracing::warn!(
                    event = "backup_awaited",
                    reason = reason,
                    "the hive is empty, and does not begin yet"
                );
                self.last_logged = reason;
            }
        }
    }

    /// Compares the backups of all nodes, and loads the newest backup if this node has it.
    ///
    /// # Errors
    ///
    /// Why this node has not started the hive.
    async fn try_bootstrap(&mut self, status: &Status) -> Result<(), String> {
        let (local_backup, other_hives) = self.newest_usable_backup().await?;
        let report = self.build_status(local_backup.as_ref(), other_hives);
        self.status.send_replace(Some(report.clone()));
        let mut reports = BTreeMap::from([(status.node, report)]);
        let mut disks: Vec<DiskData> = disk_data(status.node, &status.redis).into_iter().collect();
        for peer in compared_peers(status) {
            let ip = peer.addr.ip();
            let (report, disk) = self.query_peer(ip).await?;
            reports.insert(ip, report);
            disks.extend(disk);
        }
        // The node with the newest backup loads it. If several nodes have that backup, the node
        // with the fewest failed attempts goes first, because its Redis may be able to load the
        // file.
        let rank = |(ip, report): (&IpAddr, &RestoreFromStatus)| {
            Some((report.at?, Reverse(report.tries), Reverse(*ip)))
        };
        let newest = reports.iter().filter_map(rank).max();
        self.had_backup |= newest.is_some();
        // Data that a Redis has loaded from its own disk is newer than any backup.
        if let Some(node) = node_with_newest_disk(&disks) {
            self.problem.send_replace(None);
            if node != status.node {
                return Err(format!("{node} has data from its disk"));
            }
            self.bootstrap_without_backup(status, InitialData::Disk).await?;
            tracing::warn!(
                event = "data_kept",
                backups = newest.is_some(),
                "the hive begins with the data that Redis has loaded from its disk"
            );
            return Ok(());
        }
        let problem = bootstrap_problem(&reports, self.had_backup);
        self.problem.send_replace(problem.clone());
        match (newest, local_backup, problem) {
            (Some((_, _, Reverse(node))), Some(local_backup), _) if node == status.node => {
                self.load_with_backoff(status, local_backup).await
            }
            (Some((_, _, Reverse(node))), ..) => Err(format!("{node} has the newest backup")),
            (None, _, Some(problem)) => Err(problem.into()),
            (None, _, None) => {
                self.bootstrap_without_backup(status, InitialData::Empty).await?;
                tracing::info!(
                    event = "no_backup",
                    "no backup was found, so the hive begins empty"
                );
                Ok(())
            }
        }
    }

    /// This node's report for the other nodes, given its newest usable backup.
    fn build_status(
        &self,
        local_backup: Option<&BackupFile>,
        other_hives: Vec<String>,
    ) -> RestoreFromStatus {
        let failed = match local_backup {
            Some(local_backup) => self.failures.get_key_value(&failure_key(local_backup)),
            None => self.failures.last_key_value(),
        };
        RestoreFromStatus {
            known: true,
            at: local_backup.map(|local_backup| local_backup.started_at),
            others: other_hives,
            tries: failed.map_or(0, |(_, failure)| failure.attempts),
            failure: failed
                .map_or_else(String::new, |((name, _), it)| format!("{name}: {}", it.reason)),
        }
    }

    /// Lets the election start the hive empty, or with the data from the local Redis's disk.
    async fn bootstrap_without_backup(
        &self,
        status: &Status,
        data: InitialData,
    ) -> Result<(), String> {
        let result = self.replacer.submit(bootstrap_request(status, data)).await;
        let reply = result.map_err(|(_, reason)| reason)?.await;
        flatten_reply(reply).map(drop).map_err(|(_, reason)| reason)
    }

    /// Returns this node's newest backup that is not known to be damaged. If the directory has no
    /// backup of this hive, also returns the names of the hives whose backups it has.
    async fn newest_usable_backup(&mut self) -> Result<(Option<BackupFile>, Vec<String>), String> {
        let store = self.store.clone();
        let read = move || {
            let backups = store.list()?;
            let other_hives =
                if backups.is_empty() { store.other_hives()? } else { BTreeSet::new() };
            Ok((backups, other_hives.into_iter().collect()))
        };
        let read = spawn_blocking(read).await.map_err(|error| error.to_string())?;
        let (backups, other_hives) =
            read.map_err(|error: io::Error| format!("--restore-from cannot be read: {error}"))?;
        self.failures
            .retain(|failed, _| backups.iter().any(|backup| failure_key(backup) == *failed));
        let usable = |backup: &BackupFile| {
            self.failures.get(&failure_key(backup)).is_none_or(|failure| !failure.damaged)
        };
        Ok((backups.into_iter().rev().find(usable), other_hives))
    }

    /// Reads another node's report about its backups, and what its Redis has loaded from disk.
    async fn query_peer(
        &self,
        ip: IpAddr,
    ) -> Result<(RestoreFromStatus, Option<DiskData>), String> {
        let addr = SocketAddr::new(ip, self.port).to_string();
        let result =
            timeout(PEER_STATUS_TIMEOUT, client::fetch(&addr, "GET", "/status", "", None)).await;
        let Ok(Ok(Some(response))) = result else {
            return Err(format!("{ip} does not say whether it has a backup"));
        };
        let status: Status =
            serde_json::from_str(&response.body).map_err(|error| format!("{ip}: {error}"))?;
        let disk = disk_data(ip, &status.redis);
        match (status.restore_from, status.master) {
            (_, Some(master)) => Err(format!("{ip} has the master {master}")),
            _ if status.role == ReportedRole::Starting => Err(format!("{ip} is starting")),
            (Some(report), None) if !report.known => Err(format!("{ip} looks for backups")),
            (Some(report), None) => Ok((report, disk)),
            // That node runs without `--restore-from`.
            (None, None) => Ok((RestoreFromStatus::default(), disk)),
        }
    }

    async fn load_with_backoff(
        &mut self,
        status: &Status,
        backup: BackupFile,
    ) -> Result<(), String> {
        let key = failure_key(&backup);
        let failed = |reason: &str| Err(format!("{} cannot be loaded: {reason}", key.0));
        let previous_failure = self.failures.get(&key);
        if let Some(failure) = previous_failure.filter(|failure| Instant::now() < failure.retry_at)
        {
            return failed(&failure.reason);
        }
        let attempts = previous_failure.map_or(0, |failure| failure.attempts) + 1;
        match self.bootstrap_from_backup(status, backup).await {
            Ok(text) => {
                tracing::info!(event = "restored", reason = text, "restored a file");
                Ok(())
            }
            // The hive is not ready for the file, which is no fault of the file.
            Err((AdminResult::Conflict, reason)) => Err(reason),
            Err((result, reason)) => {
                let error = failed(&reason);
                let retry_at = Instant::now()
                    + LOAD_RETRY_DELAY * (1 << (attempts - 1).min(MAX_RETRY_DOUBLINGS));
                let damaged = result == AdminResult::Ineligible;
                self.failures.insert(key, LoadFailure { damaged, attempts, reason, retry_at });
                error
            }
        }
    }

    async fn bootstrap_from_backup(&self, status: &Status, backup: BackupFile) -> AdminReply {
        if backup.age().is_none() {
            let reason = "its time is in the future: correct the clock, or write the right time \
                          into the name of the file";
            return Err((AdminResult::Failed, reason.to_owned()));
        }
        let conflict = |reason: String| (AdminResult::Conflict, reason);
        let replacer = &self.replacer;
        let fake_master = FakeMaster::listen(&replacer.redis.access).await.map_err(conflict)?;
        let (chunks_tx, mut chunks) = upload_channel();
        let (store, name) = (self.store.clone(), backup.name.clone());
        let sent = spawn_blocking(move || store.send(&backup, &chunks_tx));
        let Some(head) = read_file_head(&mut chunks).await else {
            let error = sent.await.ok().and_then(Result::err);
            let reason = error.map_or_else(|| "no data".to_owned(), |error| error.to_string());
            return Err((AdminResult::Failed, format!("it cannot be read: {reason}")));
        };
        let metadata =
            RdbMetadata::parse(head.bytes.get(..MAX_METADATA_BYTES).unwrap_or(&head.bytes));
        let metadata = metadata.map_err(|error| (AdminResult::Ineligible, error.to_string()))?;
        check_loadable(&replacer.redis_status.borrow(), &metadata, true)
            .map_err(|reason| (AdminResult::Failed, reason))?;
        let make_request =
            |from, replid| bootstrap_request(status, InitialData::Backup { from, replid });
        load_file(replacer, fake_master, head, chunks, make_request).await?;
        let description =
            format!("{} loaded {name} into the empty hive (--restore-from)", status.node);
        let change = DataChange { kind: "restored", description, requester: Requester::default() };
        replacer
            .wait_for_takeover(status, change, None)
            .await
            .map_err(|(_, reason)| conflict(reason))
    }
}

/// The nodes whose backups are compared with those of the node that has this status.
fn compared_peers(status: &Status) -> impl Iterator<Item = &PeerStatus> {
    status.peers.iter().filter(|peer| peer.reachable)
}

fn bootstrap_request(status: &Status, data: InitialData) -> AdminRequest {
    AdminRequest::Operation(hive_election::OperationRequest::Bootstrap {
        data,
        compared_peers: compared_peers(status).count(),
    })
}

fn failure_key(backup: &BackupFile) -> (String, u64) {
    (backup.name.clone(), backup.bytes)
}

/// Why the hive cannot start, if an operator has to step in. `had_backup`: some node has reported a
/// backup earlier.
fn bootstrap_problem(
    reports: &BTreeMap<IpAddr, RestoreFromStatus>,
    had_backup: bool,
) -> Option<Problem> {
    let newest = reports.values().filter_map(|report| report.at).max();
    let awaited = |reason: &str| Problem::new(Code::BackupAwaited, &[&reason]);
    let failed =
        reports.iter().find(|(_, report)| report.at == newest && !report.failure.is_empty());
    if let Some((ip, report)) = failed {
        return Some(awaited(&format!("{ip} cannot load {}", report.failure)));
    }
    if newest.is_some() {
        return None;
    }
    match reports.iter().find(|(_, report)| !report.others.is_empty()) {
        Some((ip, report)) => {
            Some(Problem::new(Code::OtherBackups, &[ip, &report.others.join(", ")]))
        }
        None => had_backup.then(|| awaited("a node had it, and no node has it now")),
    }
}

/// Describes the data that a Redis has loaded from its disk; `None` if it has no keys. Keys that
/// are arriving in a restore or an import are incomplete, and do not count.
fn disk_data(node: IpAddr, redis: &RedisStatus) -> Option<DiskData> {
    let (replid, offset, keys) = (redis.replid.clone(), redis.offset, redis.keys);
    (keys > 0 && !redis.imports).then_some(DiskData { node, replid, offset, keys })
}

/// The node with the newest data. An RDB file contains the replication id and the offset, so files
/// with the same id are compared by offset. Otherwise, and with an append-only file, the number of
/// keys decides.
fn node_with_newest_disk(disks: &[DiskData]) -> Option<IpAddr> {
    let is_older = |disk: &DiskData| {
        disks.iter().any(|other| other.replid == disk.replid && other.offset > disk.offset)
    };
    let newest = disks.iter().filter(|disk| !is_older(disk));
    newest.max_by_key(|disk| (disk.keys, Reverse(disk.node))).map(|disk| disk.node)
}

/// Whether a Redis of the hive has data or is receiving some. Then a normal election decides, and
/// no backup is loaded.
fn hive_has_data(status: &Status) -> bool {
    status.servers().any(|redis| redis.state.is_some_and(|state| state != ReportedCopyState::Empty))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn of_disks_with_one_history_the_newest_counts_and_not_the_largest() {
        let disk = |host, replid: &str, offset, keys| DiskData {
            node: node(host),
            replid: Some(replid.to_owned()),
            offset,
            keys,
        };
        let [old, new] = [disk(1, "a", 100, 900), disk(2, "a", 200, 7)];
        assert_eq!(node_with_newest_disk(&[old, new]), Some(node(2)));
        let all = [disk(1, "a", 100, 900), disk(2, "a", 200, 7), disk(3, "b", 0, 8)];
        assert_eq!(node_with_newest_disk(&all), Some(node(3)), "between histories the keys decide");
        assert_eq!(node_with_newest_disk(&[disk(2, "a", 5, 7), disk(1, "a", 5, 7)]), Some(node(1)));
        assert_eq!(node_with_newest_disk(&[]), None);
    }

    #[test]
    fn a_hive_that_does_not_begin_names_the_reason() {
        let report = |at, failure: &str| RestoreFromStatus {
            known: true,
            at,
            failure: failure.to_owned(),
            ..RestoreFromStatus::default()
        };
        let problem_text = |all: [RestoreFromStatus; 2], had_backup| {
            let all = (1..).map(node).zip(all).collect();
            bootstrap_problem(&all, had_backup).map(|problem| problem.to_string())
        };
        assert_eq!(
            problem_text([report(None, ""), report(None, "")], false),
            None,
            "the hive starts empty"
        );
        assert_eq!(problem_text([report(Some(7), ""), report(None, "b: damaged")], true), None);
        assert_eq!(problem_text([report(Some(7), "a: memory"), report(Some(8), "")], true), None);
        let ended =
            problem_text([report(Some(7), ""), report(Some(8), "b: Redis has ended")], true);
        assert!(ended.is_some_and(|it| it.ends_with("10.0.0.2 cannot load b: Redis has ended")));
        let damaged = problem_text([report(None, "a: damaged"), report(None, "")], true);
        assert!(damaged.is_some_and(|it| it.ends_with("10.0.0.1 cannot load a: damaged")));
        let gone = problem_text([report(None, ""), report(None, "")], true);
        assert!(gone.is_some_and(|it| it.ends_with("no node has it now")));
    }
}
