//! Writes backups to `--backup-dir`, and serves them to clients of `GET /backup`.
//!
//! All nodes see the same state of the hive and choose the same writer ([`plan`]). A copy makes a
//! Redis fork, so a node first announces that it begins, and waits if another node does too.

pub mod api;
mod copies;
mod plan;
pub(crate) mod store;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Download, Found, Wanted};
use copies::{Copies, Ended};
use hive_config::Config;
use hive_election::{BackupNote, NodeId};
use hive_redis::Copier;
use hive_status::problem::{Code, Problem};
use hive_status::{BackupStatus, Status};
use store::{Backup, Store};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{interval, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::timing::{BACKUP_AGAIN, BACKUPS_COMPARED, DIRECTORY_ANSWERS, DIRECTORY_TESTED};

/// Length of the queue of requests for backups.
const WANTED: usize = 8;
/// Number of pieces of a file in the queue to a client.
const PIECES: usize = 4;

/// The backups of a node.
pub struct Backups {
    report: watch::Receiver<Report>,
    _task: AbortOnDropHandle<()>,
}

/// What a node reports about its backups.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// `--backup-every`; `None` without `--backup-dir`.
    every: Option<Duration>,
    running: bool,
    /// Number of copies that this node has requested, for files and for clients.
    pub copies: u64,
    able: bool,
    /// The directory has been read. Until then it is not known whether there is a backup.
    read: bool,
    /// The newest complete backup.
    newest: Option<Backup>,
    /// Why this node writes none.
    pub problem: Option<Problem>,
}

/// The newest backup, for metrics.
#[derive(Clone, Copy, Debug)]
pub struct Newest {
    /// When it was begun, in seconds since the Unix epoch; 0: there is none. `None`: not known, or the hive is empty and
    /// writes none.
    pub at: Option<u64>,
    /// Its length.
    pub bytes: Option<u64>,
    /// `--backup-every`
    pub every: Duration,
}

impl Report {
    /// The newest backup is younger than `--backup-every`.
    fn is_fresh(&self) -> bool {
        let newest = self.newest.as_ref().zip(self.every);
        newest.is_some_and(|(newest, every)| is_younger(newest, every))
    }

    /// For the other nodes.
    pub fn notes(&self) -> impl Iterator<Item = BackupNote> {
        let notes = [
            (BackupNote::Able, self.able),
            (BackupNote::Running, self.running),
            (BackupNote::Fresh, self.is_fresh()),
            (BackupNote::Kept, self.newest.is_some()),
        ];
        notes.into_iter().filter_map(|(note, there)| there.then_some(note))
    }

    /// For `/status`.
    pub fn status(&self) -> Option<BackupStatus> {
        self.every?;
        let newest = self.newest.as_ref();
        Some(BackupStatus {
            running: self.running,
            file: newest.map(|newest| newest.name.clone()),
            age_seconds: newest.and_then(Store::age).map(|age| age.as_secs()),
            bytes: newest.map(|newest| newest.bytes),
        })
    }

    /// For `/metrics`. `data`: the hive has data that should be in a backup.
    pub fn newest(&self, data: bool) -> Option<Newest> {
        let newest = self.newest.as_ref();
        let at = (data && self.read).then(|| newest.map_or(0, |newest| newest.at));
        Some(Newest { at, bytes: newest.map(|newest| newest.bytes), every: self.every? })
    }
}

fn is_younger(backup: &Backup, every: Duration) -> bool {
    Store::age(backup).is_some_and(|age| age < every)
}

/// When and where backups are written.
#[derive(Clone, Debug)]
struct Schedule {
    store: Store,
    every: Duration,
}

impl Backups {
    /// Starts the task, which does nothing without `--backup-dir` until a client wants a backup.
    pub fn start(
        config: &Config,
        me: NodeId,
        hive: &str,
        copier: Copier,
        status: watch::Receiver<Arc<Status>>,
    ) -> (Backups, mpsc::Sender<Wanted>) {
        // A witness has no data.
        let backup = config.backup.as_ref().filter(|_| !config.witness);
        let schedule = backup.map(|backup| Schedule {
            store: Store::new(backup.dir.clone(), hive, &me.ip.to_string(), backup.keep),
            every: backup.every,
        });
        let every = schedule.as_ref().map(|schedule| schedule.every);
        let (report, reported) = watch::channel(Report { every, ..Report::default() });
        let report = Arc::new(report);
        let (sender, wanted) = mpsc::channel(WANTED);
        let copies = Copies::new(me, copier, status, report.clone(), hive);
        let task = Task {
            schedule,
            copies,
            report,
            wanted,
            running: JoinSet::new(),
            reading: None,
            tested: None,
            unusable: None,
            ahead: None,
            failed: None,
            chosen: false,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(task.run()));
        (Backups { report: reported, _task: task }, sender)
    }

    /// The current state.
    pub fn report(&self) -> Report {
        self.report.borrow().clone()
    }
}

/// The result of a test of the directory, if it was due, and its backups.
type Seen = (Option<Result<(), String>>, io::Result<Vec<Backup>>);

struct Task {
    schedule: Option<Schedule>,
    copies: Copies,
    report: Arc<watch::Sender<Report>>,
    wanted: mpsc::Receiver<Wanted>,
    /// Copies for files and for clients. Only the former have a result.
    running: JoinSet<Option<Ended>>,
    /// A look at the directory that has not ended.
    reading: Option<JoinHandle<Seen>>,
    /// When the directory was last tested.
    tested: Option<Instant>,
    /// Why nothing can be written to the directory.
    unusable: Option<String>,
    /// A backup with a time in the future.
    ahead: Option<String>,
    /// Why the last copy failed, and when.
    failed: Option<(String, Instant)>,
    /// This node was the writer when it last looked.
    chosen: bool,
}

impl Task {
    async fn run(mut self) {
        let mut looks = interval(BACKUPS_COMPARED);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(wanted) = self.wanted.recv() => self.serve(wanted),
                Some(ended) = self.running.join_next() => {
                    if let Ok(Some(ended)) = ended {
                        self.note(ended);
                    }
                }
                _ = looks.tick(), if self.schedule.is_some() => self.look().await,
                // The HTTP server has ended.
                else => return,
            }
        }
    }

    /// Reads the directory, and begins a backup if it is due and this node is the writer.
    async fn look(&mut self) {
        let Some(Schedule { store, every }) = self.schedule.clone() else { return };
        let due = self.tested.is_none_or(|at| at.elapsed() >= DIRECTORY_TESTED);
        let read = move || (due.then(|| store.prepare()), store.all());
        let reading = self.reading.get_or_insert_with(|| spawn_blocking(read));
        let Ok(seen) = timeout(DIRECTORY_ANSWERS, reading).await else {
            // A file server is out of reach. Another node may have a directory that works.
            (self.tested, self.unusable) =
                (None, Some("the directory does not respond".to_owned()));
            let newest = self.report.borrow().newest.clone();
            return self.publish(newest, false);
        };
        self.reading = None;
        let Ok((tested, all)) = seen else { return };
        if let Some(tested) = tested {
            (self.tested, self.unusable) = (Some(Instant::now()), tested.err());
        }
        if all.is_err() {
            // It has vanished. The next look has the reason.
            self.tested = None;
        }
        let status = self.copies.status();
        let (mut past, mut ahead): (Vec<_>, Vec<_>) =
            all.unwrap_or_default().into_iter().partition(|backup| Store::age(backup).is_some());
        let newest = past.pop();
        self.ahead = ahead.pop().map(|backup| backup.name);
        let fresh = newest.as_ref().is_some_and(|newest| is_younger(newest, every));
        let fresh = fresh || plan::is_fresh_elsewhere(&status);
        if fresh {
            self.failed = None;
        }
        let resting =
            self.failed.as_ref().is_some_and(|(_, at)| at.elapsed() < BACKUP_AGAIN.min(every));
        let able = self.unusable.is_none() && !resting;
        self.publish(newest, able);
        let chosen = !fresh
            && plan::writer(&status, self.copies.me, able) == Some(self.copies.me)
            // An empty hive would replace backups that have data.
            && plan::source(&status, self.copies.me).is_ok_and(|source| source.has_data);
        // The same answer twice: a hive that is changing has time to settle.
        let before = std::mem::replace(&mut self.chosen, chosen);
        let running = self.report.borrow().running;
        if chosen && before && !running {
            self.begin();
        }
    }

    fn publish(&self, newest: Option<Backup>, able: bool) {
        let why = self.unusable.as_ref().or(self.failed.as_ref().map(|(why, _)| why));
        let me = self.copies.me.ip;
        let ahead = self.ahead.as_ref();
        let problem = why
            .map(|why| Problem::new(Code::BackupFails, &[&me, why]))
            .or_else(|| ahead.map(|file| Problem::new(Code::BackupAhead, &[&me, file])));
        self.report.send_if_modified(|report| {
            if let Some(what) = problem.as_deref().filter(|_| report.problem != problem) {
                tracing::warn!(event = "backup_failed", what, "the backups need attention");
            }
            (report.newest, report.able, report.problem) = (newest, able, problem);
            report.read = true;
            false
        });
    }

    /// Writes a backup in a task of its own.
    fn begin(&mut self) {
        let Some(Schedule { store, .. }) = self.schedule.clone() else { return };
        let copies = self.copies.clone();
        self.running.spawn(async move { Some(copies.write(store).await) });
    }

    fn note(&mut self, ended: Ended) {
        match ended {
            Ended::Written(backup) => {
                let (file, bytes) = (&*backup.name, backup.bytes);
                tracing::info!(event = "backup_written", file, bytes, "wrote a backup");
                self.failed = None;
                self.publish(Some(backup), true);
            }
            Ended::GaveWay(reason) => {
                tracing::info!(event = "backup_postponed", reason, "a backup has to wait");
            }
            Ended::Failed(why) => {
                self.failed = Some((why, Instant::now()));
                // A full disk is the most likely reason.
                self.tested = None;
                // In a statement of its own: `publish` waits until the value is no longer borrowed.
                let newest = self.report.borrow().newest.clone();
                self.publish(newest, false);
            }
        }
    }

    /// Answers a client.
    fn serve(&mut self, wanted: Wanted) {
        if wanted.fresh {
            let copies = self.copies.clone();
            self.running.spawn(async move {
                copies.stream(wanted.found).await;
                None
            });
            return;
        }
        let report = self.report.borrow().clone();
        let status = self.copies.status();
        let there = |note| plan::noted(&status, note).map(|node: IpAddr| Found::Elsewhere(node));
        let own = report.newest.clone().zip(self.schedule.as_ref());
        let elsewhere = match (report.is_fresh(), own.is_some()) {
            (true, _) => None,
            (false, true) => there(BackupNote::Fresh),
            (false, false) => there(BackupNote::Fresh).or_else(|| there(BackupNote::Kept)),
        };
        let found = match (elsewhere, own) {
            (Some(elsewhere), _) => elsewhere,
            (None, Some((backup, schedule))) => self::open(schedule.store.clone(), backup),
            (None, None) if report.every.is_some() => {
                Found::Later("there is no backup yet: try again".to_owned())
            }
            (None, None) => Found::Missing(
                "no node has a backup: set --backup-dir, or ask for a new copy with /backup?fresh"
                    .to_owned(),
            ),
        };
        // The client may have left.
        let _ = wanted.found.send(found);
    }
}

/// Sends a file to a client.
fn open(store: Store, backup: Backup) -> Found {
    let (sender, parts) = mpsc::channel(PIECES);
    let (name, bytes) = (backup.name.clone(), Some(backup.bytes));
    // Without the end of the file the client notices an error.
    spawn_blocking(move || store.send(&backup, &sender));
    Found::Here(Download { name, bytes, parts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_backup_counts_while_there_is_data() {
        let backup = Backup { name: "backup".to_owned(), at: 7, bytes: 9 };
        let every = Some(BACKUP_AGAIN);
        let report = |newest| Report { newest, every, read: true, ..Report::default() };
        let at = |report: Report, data| report.newest(data).and_then(|newest| newest.at);
        assert_eq!(at(report(Some(backup.clone())), true), Some(7));
        assert_eq!(at(report(None), true), Some(0));
        assert_eq!(at(report(Some(backup)), false), None, "an empty hive writes none");
        assert_eq!(at(Report { read: false, ..report(None) }, true), None, "it has just started");
    }
}
