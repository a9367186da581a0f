//! The directory of `--backup-dir`. Several nodes may share it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_redis::rdb::{Draft, Part, UNFINISHED};
use hive_status::dates::{seconds, utc};
use tokio::sync::mpsc;

const PREFIX: &str = "backup_";
const SUFFIX: &str = ".rdb";
/// Suffix of the file that tests the directory.
const TRIAL: &str = ".trial";
/// Nothing is written to an unfinished file for this long: its node was killed. A copy that makes no
/// progress is cancelled earlier.
const ABANDONED: Duration = Duration::from_secs(20);
/// Clocks differ by less than this, as a rule: a backup with a later time was written while a clock was wrong.
const CLOCKS: Duration = Duration::from_secs(300);
/// Maximum length of the name of the hive in a file name, which may have 255 bytes.
const HIVE_MAX: usize = 150;
/// The size of one read.
const PIECE: usize = 64 << 10;

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The name of the file.
    pub name: String,
    /// When it was begun, in seconds since the Unix epoch.
    pub at: u64,
    /// The length of the file.
    pub bytes: u64,
}

/// The backups of one hive, as one node sees them. All methods block.
#[derive(Clone, Debug)]
pub struct Store {
    dir: PathBuf,
    /// The beginning of the names of all backups.
    prefix: String,
    /// The node as it appears in the names of unfinished files.
    node: String,
    keep: usize,
}

impl Store {
    /// `keep` is the number of backups that stay, at least one.
    pub fn new(dir: PathBuf, hive: &str, node: &str, keep: usize) -> Store {
        Store { dir, prefix: prefix(hive), node: plain(node), keep: keep.max(1) }
    }

    /// The name of a backup of this hive that begins now, at this replication offset.
    pub fn name(hive: &str, now: SystemTime, offset: u64) -> String {
        format!("{}{}_{offset}{SUFFIX}", prefix(hive), utc(now))
    }

    /// All complete backups of this hive, oldest first.
    ///
    /// # Errors
    ///
    /// The directory cannot be read.
    pub fn all(&self) -> io::Result<Vec<Backup>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let Some(at) = self.time_in(&name) else { continue };
            // Another node may have deleted it.
            let Ok(data) = entry.metadata() else { continue };
            all.push(Backup { name, at, bytes: data.len() });
        }
        all.sort_by(|a, b| (a.at, &a.name).cmp(&(b.at, &b.name)));
        Ok(all)
    }

    /// The names of all other hives that have backups here, as their files have them.
    ///
    /// # Errors
    ///
    /// The directory cannot be read.
    pub fn others(&self) -> io::Result<BTreeSet<String>> {
        let names = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.file_name());
        let names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
        let others = names.iter().filter(|name| !name.starts_with(&self.prefix));
        Ok(others.filter_map(|name| Some(parse(name)?.0.to_owned())).collect())
    }

    /// Tests whether a backup can be written, and deletes abandoned unfinished files.
    ///
    /// # Errors
    ///
    /// Why not, as the end of a sentence.
    pub fn prepare(&self) -> Result<(), String> {
        let told = |error: io::Error| format!("{}: {error}", self.dir.display());
        let trial = self.dir.join(format!("{}{}{TRIAL}", self.prefix, self.node));
        // The clock of a file server may differ from the one of this machine.
        let now = File::create(&trial).and_then(|file| file.metadata()?.modified());
        // Before the test: a disk may be full of abandoned files.
        let in_work = self.sweep(now.map_err(told)?).map_err(told)?;
        let written = fs::write(&trial, [0; 4096]);
        fs::remove_file(&trial).and(written).map_err(told)?;
        let newest = self.all().map_err(told)?.pop();
        let disk = rustix::fs::statvfs(&self.dir).map_err(|error| told(error.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        // The backup that is being written already has a part of its space.
        match newest.filter(|newest| newest.bytes > free.saturating_add(in_work)) {
            None => Ok(()),
            Some(last) => Err(format!(
                "{} has {} MiB of free space, and the last backup has {} MiB",
                self.dir.display(),
                free >> 20,
                last.bytes >> 20
            )),
        }
    }

    /// Deletes abandoned unfinished files. Returns the size of the others.
    fn sweep(&self, now: SystemTime) -> io::Result<u64> {
        let mut in_work = 0;
        for entry in fs::read_dir(&self.dir)?.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let draft = name.starts_with(&self.prefix)
                && [UNFINISHED, TRIAL].iter().any(|end| name.ends_with(end));
            let Some(data) = entry.metadata().ok().filter(|_| draft) else { continue };
            let idle = data.modified().ok().and_then(|at| now.duration_since(at).ok());
            if idle.is_some_and(|idle| idle >= ABANDONED) {
                // Another node may do the same.
                let _ = fs::remove_file(entry.path());
            } else {
                in_work += data.len();
            }
        }
        Ok(in_work)
    }

    /// Writes a copy that begins now, at this replication offset. When it is complete and checked,
    /// the oldest backups are deleted.
    ///
    /// # Errors
    ///
    /// Why there is no new backup, as the end of a sentence. The old ones stay.
    pub fn write(&self, offset: u64, mut parts: mpsc::Receiver<Part>) -> Result<Backup, String> {
        let told = |error: io::Error| format!("{}: {error}", self.dir.display());
        let time = utc(SystemTime::now());
        let name = format!("{}{time}_{offset}{SUFFIX}", self.prefix);
        let draft = self.dir.join(format!("{}{}", self.prefix, self.node));
        let mut draft = Draft::create(draft).map_err(told)?;
        loop {
            match parts.blocking_recv() {
                Some(Part::Bytes(bytes)) => draft.write(&bytes).map_err(told)?,
                Some(Part::End) => break,
                None => return Err("the copy was not complete".to_owned()),
            }
        }
        let bytes = draft.finish(&self.dir.join(&name)).map_err(told)?;
        self.prune();
        Ok(Backup { name, at: seconds(&time).unwrap_or_default(), bytes })
    }

    /// Deletes the oldest backups. One that cannot be deleted is tried again after the next backup. Backups with a time in the
    /// future do not count, or they would take the place of new ones.
    fn prune(&self) {
        let mut all = self.all().unwrap_or_default();
        all.retain(|backup| Store::age(backup).is_some());
        for old in all.iter().take(all.len().saturating_sub(self.keep)) {
            let _ = fs::remove_file(self.dir.join(&old.name));
        }
    }

    /// Sends a backup in pieces, until the end or until the receiver is gone.
    ///
    /// # Errors
    ///
    /// The file was deleted, or the disk has an error.
    pub fn send(&self, backup: &Backup, to: &mpsc::Sender<Part>) -> io::Result<()> {
        let mut file = File::open(self.dir.join(&backup.name))?;
        loop {
            let mut piece = vec![0; PIECE];
            let count = file.read(&mut piece)?;
            piece.truncate(count);
            let part = if count == 0 { Part::End } else { Part::Bytes(piece) };
            if to.blocking_send(part).is_err() || count == 0 {
                return Ok(());
            }
        }
    }

    /// The time in the name of a backup of this hive; `None` for other files.
    fn time_in(&self, name: &str) -> Option<u64> {
        parse(name).filter(|_| name.starts_with(&self.prefix)).map(|(_, at)| at)
    }

    /// The time since a backup was begun, by the clock of this machine. `None`: its time is in the future.
    pub fn age(backup: &Backup) -> Option<Duration> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at = Duration::from_secs(backup.at);
        (at <= now + CLOCKS).then(|| now.saturating_sub(at))
    }
}

/// The hive and the time in the name of a backup; `None` for other files.
fn parse(name: &str) -> Option<(&str, u64)> {
    let rest = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    // The name of the hive has no underscore, see `plain`.
    let (hive, rest) = rest.split_once('_')?;
    let (time, offset) = rest.split_once('_')?;
    offset.parse::<u64>().ok()?;
    Some((hive, seconds(time)?))
}

/// The beginning of the names of all backups of a hive.
fn prefix(hive: &str) -> String {
    let hive: String = plain(hive).trim_end_matches('.').chars().take(HIVE_MAX).collect();
    format!("{PREFIX}{hive}_")
}

/// A text without characters that have a meaning in file names.
fn plain(text: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' };
    text.chars().map(plain).collect()
}

#[cfg(test)]
mod tests {
    use hive_redis::rdb::folder::Folder;

    use super::*;

    /// A whole file: `REDIS0011`, the end, and no checksum.
    const FILE: &[u8] = b"REDIS0011\xff\0\0\0\0\0\0\0\0";

    fn store(folder: &Folder, node: &str, keep: usize) -> Store {
        Store::new(folder.0.clone(), "peers.shop.svc.", node, keep)
    }

    fn parts(parts: Vec<Part>) -> mpsc::Receiver<Part> {
        let (sender, receiver) = mpsc::channel(8);
        parts.into_iter().for_each(|part| sender.try_send(part).expect("room"));
        receiver
    }

    fn whole() -> mpsc::Receiver<Part> {
        parts(vec![Part::Bytes(FILE.to_vec()), Part::End])
    }

    #[test]
    fn a_complete_copy_gets_a_name_with_hive_time_and_offset() {
        let folder = Folder::new();
        let store = store(&folder, "10.0.0.1", 2);
        let backup = store.write(42, whole()).expect("written");
        assert_eq!(folder.names(), [&*backup.name]);
        assert!(backup.name.starts_with("backup_peers.shop.svc_2"), "{}", backup.name);
        assert!(backup.name.ends_with("Z_42.rdb"), "{}", backup.name);
        assert_eq!(store.all().expect("listed").first(), Some(&backup));
        assert!(Store::age(&backup).is_some_and(|age| age < Duration::from_secs(60)));
        let (sender, mut sent) = mpsc::channel(8);
        store.send(&backup, &sender).expect("sent");
        let Some(Part::Bytes(bytes)) = sent.blocking_recv() else { panic!("no bytes") };
        assert_eq!(bytes.len(), FILE.len());
        assert_eq!(sent.blocking_recv(), Some(Part::End));
    }

    #[test]
    fn an_incomplete_copy_leaves_nothing_and_deletes_nothing() {
        let folder = Folder::new();
        let store = store(&folder, "10.0.0.1", 1);
        let old = store.write(1, whole()).expect("written").name;
        let cut = parts(vec![Part::Bytes(FILE.to_vec())]);
        assert_eq!(store.write(2, cut), Err("the copy was not complete".to_owned()));
        let odd = parts(vec![Part::Bytes(FILE[..12].to_vec()), Part::End]);
        assert!(store.write(2, odd).is_err_and(|why| why.contains("its end is missing")));
        assert_eq!(folder.names(), [old]);
    }

    #[test]
    fn the_oldest_backups_of_this_hive_are_deleted_after_a_new_one() {
        let folder = Folder::new();
        let store = store(&folder, "10.0.0.1", 2);
        let kept = [
            "backup_peers.shop.svc_20260102T000000Z_7.rdb",
            "backup_other_20200101T000000Z_7.rdb",
            "backup_peers.shop.svc_notes.rdb",
            "dump.rdb",
        ];
        let gone = "backup_peers.shop.svc_20260101T000000Z_9.rdb";
        for name in kept.iter().chain([&gone]) {
            fs::write(folder.0.join(name), FILE).expect("a file");
        }
        let new = store.write(8, whole()).expect("written").name;
        let mut expected: Vec<&str> = kept.into_iter().chain([&*new]).collect();
        expected.sort_unstable();
        assert_eq!(folder.names(), expected);
        assert_eq!(store.others().expect("listed"), ["other".to_owned()].into());
    }

    #[test]
    fn a_backup_from_the_future_has_no_age_and_takes_no_place() {
        let folder = Folder::new();
        let store = store(&folder, "10.0.0.1", 1);
        let later = utc(SystemTime::now() + 2 * CLOCKS);
        let ahead = format!("backup_peers.shop.svc_{later}_7.rdb");
        fs::write(folder.0.join(&ahead), FILE).expect("a file");
        let new = store.write(8, whole()).expect("written").name;
        assert_eq!(folder.names(), [new, ahead]);
        let ages: Vec<bool> =
            store.all().expect("listed").iter().map(|it| Store::age(it).is_some()).collect();
        assert_eq!(ages, [true, false]);
    }

    #[test]
    fn files_of_a_killed_node_are_deleted_and_those_of_a_busy_one_stay() {
        let folder = Folder::new();
        let (busy, killed) =
            ("backup_peers.shop.svc_10.0.0.2.part", "backup_peers.shop.svc_10.0.0.3.part");
        fs::write(folder.0.join(busy), "").expect("a file");
        let old = File::create(folder.0.join(killed)).expect("a file");
        old.set_modified(SystemTime::now() - 2 * ABANDONED).expect("an older file");
        store(&folder, "10.0.0.1", 1).prepare().expect("writable");
        assert_eq!(folder.names(), [busy]);
    }

    /// Else no backup could ever be written again.
    #[test]
    fn files_of_a_killed_node_are_deleted_from_a_full_disk() {
        let folder = Folder::new();
        let killed = File::create(folder.0.join("backup_peers.shop.svc_10.0.0.3.0.part"));
        killed.and_then(|file| file.set_modified(UNIX_EPOCH)).expect("an old file");
        let trial = folder.0.join("backup_peers.shop.svc_10.0.0.1.trial");
        std::os::unix::fs::symlink("/dev/full", trial).expect("a file without space");
        let why = store(&folder, "10.0.0.1", 1).prepare().expect_err("no space");
        assert!(why.contains("No space left"), "{why}");
        assert_eq!(folder.names(), [""; 0]);
    }

    #[test]
    fn a_backup_that_is_being_written_does_not_lack_its_own_space() {
        let folder = Folder::new();
        let create = |name: &str| {
            let file = File::create(folder.0.join(name)).expect("a file");
            file.set_len(8 << 40).expect("a sparse file");
        };
        create("backup_peers.shop.svc_20260102T000000Z_7.rdb");
        let store = store(&folder, "10.0.0.1", 1);
        let why = store.prepare().expect_err("no disk has 8 TiB of free space");
        assert!(why.contains("free space"), "{why}");
        create("backup_peers.shop.svc_10.0.0.2.part");
        assert_eq!(store.prepare(), Ok(()));
    }

    #[test]
    fn a_directory_that_cannot_be_used_is_named_with_the_reason() {
        let store = Store::new(PathBuf::from("/proc/1/no-such"), "hive", "10.0.0.1", 1);
        let why = store.prepare().expect_err("no directory");
        assert!(why.starts_with("/proc/1/no-such: "), "{why}");
    }
}
