//! An empty hive begins with the newest backup that any node has (`--restore-from`, ELECTION 2.13).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use hive_election::{Ask, FirstData, Verdict};
use hive_http::{Reply, client};
use hive_redis::rdb::{FACTS_MAX, Facts};
use hive_status::problem::{Code, Problem};
use hive_status::requester::Requester;
use hive_status::{CopyState, FirstBackup, RedisStatus, Role, Status};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{Replacing, Task, outcome, start};
use crate::backup::store::{Backup, Store};
use crate::replacing::Change;
use crate::restore::api::content;

/// How often the nodes are compared while the hive is empty.
const LOOK: Duration = Duration::from_millis(500);
/// How long another node may take to answer.
const ANSWER: Duration = Duration::from_secs(2);
/// Pause after the first attempt to load a file that failed. It doubles with each further one, because Redis may have ended.
const AGAIN: Duration = Duration::from_secs(2);
/// It doubles this often.
const DOUBLED: u32 = 4;

/// The search for the first data of an empty hive. It lasts as long as the node, because all servers may restart empty.
pub struct First {
    shown: watch::Receiver<Option<FirstBackup>>,
    problem: watch::Receiver<Option<Problem>>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl First {
    /// `dir`: `--restore-from`; `port`: where all nodes answer HTTP.
    pub fn start(hive: Replacing, dir: Option<&Path>, name: &str, port: u16) -> First {
        let (shown, seen) = watch::channel(dir.map(|_| FirstBackup::default()));
        let (told, problem) = watch::channel(None);
        let task = dir.map(|dir| {
            let store = Store::new(dir.to_owned(), name, "", 1);
            let (task, failures) = (Task(hive), BTreeMap::new());
            let (had_one, said) = (false, String::new());
            let search =
                Search { task, store, port, shown, problem: told, failures, had_one, said };
            AbortOnDropHandle::new(tokio::spawn(search.run()))
        });
        First { shown: seen, problem, _task: task }
    }

    /// What this node reports to the others.
    pub fn shown(&self) -> Option<FirstBackup> {
        self.shown.borrow().clone()
    }

    /// Why the hive does not begin, if people have to decide.
    pub fn problem(&self) -> Option<Problem> {
        self.problem.borrow().clone()
    }
}

struct Search {
    task: Task,
    store: Store,
    port: u16,
    shown: watch::Sender<Option<FirstBackup>>,
    problem: watch::Sender<Option<Problem>>,
    /// The files that could not be loaded, by name and length: a damaged one may be replaced.
    failures: BTreeMap<(String, u64), Failure>,
    /// A node had a backup: without it the hive does not begin empty.
    had_one: bool,
    /// What was last logged.
    said: String,
}

/// A file that could not be loaded.
struct Failure {
    /// The file is damaged, so the one before it is used. After any other failure that one would lack writes for a reason that
    /// people can remove, such as too little memory.
    damaged: bool,
    /// Number of attempts.
    tries: u32,
    why: String,
    /// When it is tried again.
    again: Instant,
}

/// A Redis of an empty hive that has loaded data from its disk.
struct Disk {
    node: IpAddr,
    replid: Option<String>,
    offset: u64,
    keys: u64,
}

impl Search {
    async fn run(mut self) {
        loop {
            sleep(LOOK).await;
            let status = self.task.0.status.borrow().clone();
            if status.master.is_some() || has_data(&status) {
                self.had_one = false;
                self.failures.clear();
                self.said.clear();
                self.problem.send_replace(None);
                // If all data is lost later, the directory may have other files, and the others have to wait for a new look.
                self.shown.send_replace(Some(FirstBackup::default()));
                continue;
            }
            if let Err(why) = self.turn(&status).await
                && self.said != why
            {
                tracing::warn!(
                    event = "backup_awaited",
                    reason = why,
                    "the hive is empty, and does not begin yet"
                );
                self.said = why;
            }
        }
    }

    /// Compares the backups, and loads the newest one if this node has it.
    ///
    /// # Errors
    ///
    /// Why the hive does not begin yet.
    async fn turn(&mut self, status: &Status) -> Result<(), String> {
        let (own, others) = self.newest().await?;
        let found = self.found(own.as_ref(), others);
        self.shown.send_replace(Some(found.clone()));
        let mut all = BTreeMap::from([(status.node, found)]);
        let mut disks: Vec<Disk> = disk(status.node, &status.redis).into_iter().collect();
        for peer in status.peers.iter().filter(|peer| peer.reachable) {
            let ip = peer.addr.ip();
            let (found, disk) = self.ask(ip).await?;
            all.insert(ip, found);
            disks.extend(disk);
        }
        // Nodes that share a directory take turns: the Redis of another one may be able to load the file.
        let place = |(ip, found): (&IpAddr, &FirstBackup)| {
            Some((found.at?, Reverse(found.tries), Reverse(*ip)))
        };
        let newest = all.iter().filter_map(place).max();
        self.had_one |= newest.is_some();
        // What a Redis has loaded from its own disk is newer than any backup.
        if let Some(node) = newest_disk(&disks) {
            self.problem.send_replace(None);
            if node != status.node {
                return Err(format!("{node} has data from its disk"));
            }
            self.begin(FirstData::Disk).await?;
            tracing::warn!(
                event = "data_kept",
                backups = newest.is_some(),
                "the hive begins with the data that Redis has loaded from its disk"
            );
            return Ok(());
        }
        let problem = problem(&all, self.had_one);
        self.problem.send_replace(problem.clone());
        match (newest, own, problem) {
            (Some((_, _, Reverse(node))), Some(own), _) if node == status.node => {
                self.load(status, own).await
            }
            (Some((_, _, Reverse(node))), ..) => Err(format!("{node} has the newest backup")),
            (None, _, Some(problem)) => Err(problem.into()),
            (None, _, None) => {
                self.begin(FirstData::Nothing).await?;
                tracing::info!(
                    event = "no_backup",
                    "no backup was found, so the hive begins empty"
                );
                Ok(())
            }
        }
    }

    /// What this node reports, with its newest usable file.
    fn found(&self, own: Option<&Backup>, others: Vec<String>) -> FirstBackup {
        let failed = match own {
            Some(own) => self.failures.get_key_value(&key(own)),
            None => self.failures.last_key_value(),
        };
        FirstBackup {
            known: true,
            at: own.map(|own| own.at),
            others,
            tries: failed.map_or(0, |(_, failure)| failure.tries),
            failure: failed
                .map_or_else(String::new, |((name, _), it)| format!("{name}: {}", it.why)),
        }
    }

    /// Lets the hive begin without a backup.
    async fn begin(&self, with: FirstData) -> Result<(), String> {
        let asked = self.task.0.ask(Ask::Begin(with)).await;
        let reply = asked.map_err(|(_, why)| why)?.await;
        outcome(reply).map(drop).map_err(|(_, why)| why)
    }

    /// The newest file of this node that is not known to be damaged. If it has no file of this hive: the names of the
    /// hives that have some.
    async fn newest(&mut self) -> Result<(Option<Backup>, Vec<String>), String> {
        let store = self.store.clone();
        let read = move || {
            let all = store.all()?;
            let others = if all.is_empty() { store.others()? } else { BTreeSet::new() };
            Ok((all, others.into_iter().collect()))
        };
        let read = spawn_blocking(read).await.map_err(|error| error.to_string())?;
        let (all, others) =
            read.map_err(|error: io::Error| format!("--restore-from cannot be read: {error}"))?;
        self.failures.retain(|failed, _| all.iter().any(|backup| key(backup) == *failed));
        let usable = |backup: &Backup| {
            self.failures.get(&key(backup)).is_none_or(|failure| !failure.damaged)
        };
        Ok((all.into_iter().rev().find(usable), others))
    }

    /// The backups of another node, and what its Redis has from its disk.
    async fn ask(&self, ip: IpAddr) -> Result<(FirstBackup, Option<Disk>), String> {
        let addr = SocketAddr::new(ip, self.port).to_string();
        let asked = timeout(ANSWER, client::ask(&addr, "GET", "/status", "", None)).await;
        let Ok(Ok(Some(answer))) = asked else {
            return Err(format!("{ip} does not say whether it has a backup"));
        };
        let status: Status =
            serde_json::from_str(&answer.body).map_err(|error| format!("{ip}: {error}"))?;
        let disk = disk(ip, &status.redis);
        match (status.restore_from, status.master) {
            (_, Some(master)) => Err(format!("{ip} has the master {master}")),
            _ if status.role == Role::Starting => Err(format!("{ip} is starting")),
            (Some(found), None) if !found.known => Err(format!("{ip} looks for backups")),
            (Some(found), None) => Ok((found, disk)),
            // It runs without this setting.
            (None, None) => Ok((FirstBackup::default(), disk)),
        }
    }

    async fn load(&mut self, status: &Status, backup: Backup) -> Result<(), String> {
        let key = key(&backup);
        let failed = |why: &str| Err(format!("{} cannot be loaded: {why}", key.0));
        let before = self.failures.get(&key);
        if let Some(failure) = before.filter(|failure| Instant::now() < failure.again) {
            return failed(&failure.why);
        }
        let tries = before.map_or(0, |failure| failure.tries) + 1;
        match self.begin_with(status, backup).await {
            Ok(text) => {
                tracing::info!(event = "restored", reason = text, "restored a file");
                Ok(())
            }
            // The hive is not ready for it.
            Err((Verdict::Conflict, why)) => Err(why),
            Err((verdict, why)) => {
                let told = failed(&why);
                let again = Instant::now() + AGAIN * (1 << (tries - 1).min(DOUBLED));
                let damaged = verdict == Verdict::Unfit;
                self.failures.insert(key, Failure { damaged, tries, why, again });
                told
            }
        }
    }

    async fn begin_with(&self, status: &Status, backup: Backup) -> Reply {
        if Store::age(&backup).is_none() {
            let why = "its time is in the future: correct the clock, or write the right time into the name of the file";
            return Err((Verdict::Failed, why.to_owned()));
        }
        let conflict = |why: String| (Verdict::Conflict, why);
        let hive = &self.task.0;
        let source = hive.loader.open().await.map_err(conflict)?;
        let (to, mut parts) = content();
        let (store, name) = (self.store.clone(), backup.name.clone());
        let sent = spawn_blocking(move || store.send(&backup, &to));
        let Some(start) = start(&mut parts).await else {
            let error = sent.await.ok().and_then(Result::err);
            let why = error.map_or_else(|| "no data".to_owned(), |error| error.to_string());
            return Err((Verdict::Failed, format!("it cannot be read: {why}")));
        };
        let facts = Facts::read(start.bytes.get(..FACTS_MAX).unwrap_or(&start.bytes));
        let facts = facts.map_err(|fault| (Verdict::Unfit, fault.to_string()))?;
        hive.loader.fits(&facts, true).map_err(|why| (Verdict::Failed, why))?;
        let begin = |from, replid| Ask::Begin(FirstData::Backup { from, replid });
        self.task.load(source, start, parts, begin).await?;
        let what = format!("{} loaded {name} into the empty hive (--restore-from)", status.node);
        let change = Change { kind: "restored", what, by: Requester::default() };
        hive.taken_over(status, change, None).await.map_err(|(_, why)| conflict(why))
    }
}

fn key(backup: &Backup) -> (String, u64) {
    (backup.name.clone(), backup.bytes)
}

/// Why the hive does not begin, if people have to decide. `had_one`: a node had a backup.
fn problem(all: &BTreeMap<IpAddr, FirstBackup>, had_one: bool) -> Option<Problem> {
    let newest = all.values().filter_map(|found| found.at).max();
    let awaited = |why: &str| Problem::new(Code::BackupAwaited, &[&why]);
    let failed = all.iter().find(|(_, found)| found.at == newest && !found.failure.is_empty());
    if let Some((ip, found)) = failed {
        return Some(awaited(&format!("{ip} cannot load {}", found.failure)));
    }
    if newest.is_some() {
        return None;
    }
    match all.iter().find(|(_, found)| !found.others.is_empty()) {
        Some((ip, found)) => {
            Some(Problem::new(Code::OtherBackups, &[ip, &found.others.join(", ")]))
        }
        None => had_one.then(|| awaited("a node had it, and no node has it now")),
    }
}

/// The data of a Redis that has some. What it receives from outside of the hive is not complete.
fn disk(node: IpAddr, redis: &RedisStatus) -> Option<Disk> {
    let (replid, offset, keys) = (redis.replid.clone(), redis.offset, redis.keys);
    (keys > 0 && !redis.imports).then_some(Disk { node, replid, offset, keys })
}

/// The node with the newest data. RDB files contain the replication id and the offset, so those of one stream can be compared.
/// Otherwise, and with an append-only file, the number of keys decides.
fn newest_disk(disks: &[Disk]) -> Option<IpAddr> {
    let is_older = |disk: &Disk| {
        disks.iter().any(|other| other.replid == disk.replid && other.offset > disk.offset)
    };
    let newest = disks.iter().filter(|disk| !is_older(disk));
    newest.max_by_key(|disk| (disk.keys, Reverse(disk.node))).map(|disk| disk.node)
}

/// Whether a Redis of the hive has data, or receives it. Then an election decides, without backups.
fn has_data(status: &Status) -> bool {
    status.servers().any(|redis| redis.state.is_some_and(|state| state != CopyState::Blank))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn of_disks_with_one_history_the_newest_counts_and_not_the_largest() {
        let disk = |host, replid: &str, offset, keys| Disk {
            node: node(host),
            replid: Some(replid.to_owned()),
            offset,
            keys,
        };
        let [old, new] = [disk(1, "a", 100, 900), disk(2, "a", 200, 7)];
        assert_eq!(newest_disk(&[old, new]), Some(node(2)));
        let all = [disk(1, "a", 100, 900), disk(2, "a", 200, 7), disk(3, "b", 0, 8)];
        assert_eq!(newest_disk(&all), Some(node(3)), "nothing else is known");
        assert_eq!(newest_disk(&[disk(2, "a", 5, 7), disk(1, "a", 5, 7)]), Some(node(1)));
        assert_eq!(newest_disk(&[]), None);
    }

    #[test]
    fn a_hive_that_does_not_begin_names_the_reason() {
        let found = |at, failure: &str| FirstBackup {
            known: true,
            at,
            failure: failure.to_owned(),
            ..FirstBackup::default()
        };
        let told = |all: [FirstBackup; 2], had_one| {
            let all = (1..).map(node).zip(all).collect();
            problem(&all, had_one).map(|problem| problem.to_string())
        };
        assert_eq!(told([found(None, ""), found(None, "")], false), None, "it begins empty");
        assert_eq!(told([found(Some(7), ""), found(None, "b: damaged")], true), None);
        assert_eq!(told([found(Some(7), "a: memory"), found(Some(8), "")], true), None);
        let ended = told([found(Some(7), ""), found(Some(8), "b: Redis has ended")], true);
        assert!(ended.is_some_and(|it| it.ends_with("10.0.0.2 cannot load b: Redis has ended")));
        let damaged = told([found(None, "a: damaged"), found(None, "")], true);
        assert!(damaged.is_some_and(|it| it.ends_with("10.0.0.1 cannot load a: damaged")));
        let gone = told([found(None, ""), found(None, "")], true);
        assert!(gone.is_some_and(|it| it.ends_with("no node has it now")));
    }
}
