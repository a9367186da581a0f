//! The files in `--backup-dir`: their names, writing, pruning and reading. Several nodes and
//! several hives may share the directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hive_redis::rdb::{RdbChunk, RdbWriter, Retention, SPARED_NOTE, TEMP_SUFFIX};
use hive_status::{format_compact_utc, parse_compact_utc};
use tokio::sync::mpsc;

const BACKUP_PREFIX: &str = "backup_";
const BACKUP_SUFFIX: &str = ".rdb";
/// The suffix of the file that tests whether the directory is writable.
const WRITE_TEST_SUFFIX: &str = ".trial";
/// An unfinished file that is not written for this long belongs to a killed node, because a running
/// node cancels a stalled backup earlier.
const ABANDONED_AFTER: Duration = Duration::from_secs(20);
/// How far the clocks of the nodes may differ. A backup that is dated further in the future was
/// written with a wrong clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);
/// The hive's name is cut to this length in file names, which may have at most 255 bytes.
const MAX_HIVE_NAME_LEN: usize = 150;
const SEND_CHUNK_SIZE: usize = 64 << 10;

/// A complete backup in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupFile {
    pub name: String,
    /// When the backup began, in seconds since the Unix epoch.
    pub started_at: u64,
    pub bytes: u64,
}

impl BackupFile {
    /// The time since the backup began, by this machine's clock; `None` if it is dated in the
    /// future.
    pub fn age(&self) -> Option<Duration> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_at = Duration::from_secs(self.started_at);
        (started_at <= now + MAX_CLOCK_SKEW).then(|| now.saturating_sub(started_at))
    }

    pub fn is_younger_than(&self, limit: Duration) -> bool {
        self.age().is_some_and(|age| age < limit)
    }
}

/// The backups of one hive, as one node sees them. All methods block.
#[derive(Clone, Debug)]
pub struct BackupStore {
    dir: PathBuf,
    /// The start of the file names of this hive's backups.
    prefix: String,
    /// The start that older versions used, if it is another one. Another hive may use it too.
    legacy_prefix: Option<String>,
    /// The node as it appears in the names of unfinished files.
    node: String,
    retention: Retention,
}

impl BackupStore {
    /// `keep` is the number of backups to keep; at least one is kept.
    pub fn new(dir: PathBuf, hive: &str, node: &str, keep: usize) -> BackupStore {
        BackupStore {
            dir,
            prefix: backup_prefix(hive),
            legacy_prefix: Some(legacy_prefix(hive)).filter(|it| *it != backup_prefix(hive)),
            node: sanitize_name(node),
            retention: Retention { keep: keep.max(1), keep_largest: true },
        }
    }

    pub fn with_keep_largest(self, keep_largest: bool) -> BackupStore {
        BackupStore { retention: Retention { keep_largest, ..self.retention }, ..self }
    }

    /// The file name for a backup of `hive` that begins at `now` and at this replication offset.
    pub fn file_name(hive: &str, now: SystemTime, offset: u64) -> String {
        format!("{}{}_{offset}{BACKUP_SUFFIX}", backup_prefix(hive), format_compact_utc(now))
    }

    /// All complete backups of this hive, oldest first. Files with the legacy prefix count only if
    /// they are older than all others, and only until the others have taken their place: after
    /// that they belong to another hive.
    pub fn list(&self) -> io::Result<Vec<BackupFile>> {
        let own = self.list_with_prefix(&self.prefix)?;
        let legacy_prefix =
            self.legacy_prefix.as_ref().filter(|_| own.len() <= self.retention.keep);
        let Some(legacy_prefix) = legacy_prefix else { return Ok(own) };
        let mut legacy = self.list_with_prefix(legacy_prefix)?;
        legacy.retain(|old| own.first().is_none_or(|first| old.started_at <= first.started_at));
        Ok([legacy, own].concat())
    }

    fn list_with_prefix(&self, prefix: &str) -> io::Result<Vec<BackupFile>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let parsed = parse_backup_name(&name).filter(|_| name.starts_with(prefix));
            let Some((_, started_at)) = parsed else { continue };
            // Another node may have deleted the file just now.
            let Ok(metadata) = entry.metadata() else { continue };
            backups.push(BackupFile { name, started_at, bytes: metadata.len() });
        }
        backups.sort_by(|a, b| (a.started_at, &a.name).cmp(&(b.started_at, &b.name)));
        Ok(backups)
    }

    /// The names of the other hives that have backups in this directory, as spelled in the file
    /// names.
    pub fn other_hives(&self) -> io::Result<BTreeSet<String>> {
        let names = fs::read_dir(&self.dir)?.flatten().map(|entry| entry.file_name());
        let names: Vec<_> = names.filter_map(|name| name.into_string().ok()).collect();
        let others = names.iter().filter(|name| !name.starts_with(&self.prefix));
        let others = others.filter_map(|name| parse_backup_name(name.trim_end_matches(".gz")));
        Ok(others.map(|(hive, _)| hive.to_owned()).collect())
    }

    /// Deletes abandoned unfinished files, and tests whether a backup can be written.
    ///
    /// # Errors
    ///
    /// Why no backup can be written, as the end of a sentence.
    pub fn prepare(&self) -> Result<(), String> {
        let describe = |error: io::Error| format!("{}: {error}", self.dir.display());
        let test_file = self.dir.join(format!("{}{}{WRITE_TEST_SUFFIX}", self.prefix, self.node));
        // Take the time from a new file, because a file server's clock may differ from the local
        // one.
        let now = File::create(&test_file).and_then(|file| file.metadata()?.modified());
        // Delete before the write test, because abandoned files may fill the disk.
        let in_progress_bytes = self.remove_abandoned(now.map_err(describe)?).map_err(describe)?;
        let written = fs::write(&test_file, [0; 4096]);
        fs::remove_file(&test_file).and(written).map_err(describe)?;
        let newest = self.list().map_err(describe)?.pop();
        let disk = rustix::fs::statvfs(&self.dir).map_err(|error| describe(error.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        // A backup that is being written has already taken part of the space that it needs.
        match newest.filter(|newest| newest.bytes > free.saturating_add(in_progress_bytes)) {
            None => Ok(()),
            Some(last) => Err(format!(
                "{} has {} MiB of free space, and the last backup has {} MiB",
                self.dir.display(),
                free >> 20,
                last.bytes >> 20
            )),
        }
    }

    /// Deletes abandoned unfinished files. Returns the total size of the files that are still being
    /// written.
    fn remove_abandoned(&self, now: SystemTime) -> io::Result<u64> {
        let mut in_progress_bytes = 0;
        for entry in fs::read_dir(&self.dir)?.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let is_temp = name.starts_with(&self.prefix)
                && [TEMP_SUFFIX, WRITE_TEST_SUFFIX].iter().any(|suffix| name.ends_with(suffix));
            let Some(metadata) = entry.metadata().ok().filter(|_| is_temp) else { continue };
            let idle =
                metadata.modified().ok().and_then(|modified| now.duration_since(modified).ok());
            if idle.is_some_and(|idle| idle >= ABANDONED_AFTER) {
                // Another node may delete the file at the same time.
                let _ = fs::remove_file(entry.path());
            } else {
                in_progress_bytes += metadata.len();
            }
        }
        Ok(in_progress_bytes)
    }

    /// Writes a backup that begins now, at this replication offset. The oldest backups are deleted
    /// only after the new file is complete and validated.
    ///
    /// # Errors
    ///
    /// Why there is no new backup, as the end of a sentence. The old backups stay.
    pub fn write(
        &self,
        offset: u64,
        mut chunks: mpsc::Receiver<RdbChunk>,
    ) -> Result<BackupFile, String> {
        let describe = |error: io::Error| format!("{}: {error}", self.dir.display());
        let time = format_compact_utc(SystemTime::now());
        let name = format!("{}{time}_{offset}{BACKUP_SUFFIX}", self.prefix);
        let writer = self.dir.join(format!("{}{}", self.prefix, self.node));
        let mut writer = RdbWriter::create(writer).map_err(describe)?;
        loop {
            match chunks.blocking_recv() {
                Some(RdbChunk::Bytes(bytes)) => writer.write(&bytes).map_err(describe)?,
                Some(RdbChunk::End) => break,
                None => return Err("the copy was not complete".to_owned()),
            }
        }
        let bytes = writer.finish(&self.dir.join(&name)).map_err(describe)?;
        self.prune();
        Ok(BackupFile { name, started_at: parse_compact_utc(&time).unwrap_or_default(), bytes })
    }

    /// Deletes the oldest backups. A file that cannot be deleted is tried again after the next
    /// backup. Backups dated in the future do not count, or they would displace the new ones.
    fn prune(&self) {
        let mut backups = self.list().unwrap_or_default();
        backups.retain(|backup| backup.age().is_some());
        let sizes = backups.into_iter().map(|backup| (backup.name, vec![backup.bytes]));
        let (expired, spared) = self.retention.select(sizes.collect());
        for name in expired {
            let _ = fs::remove_file(self.dir.join(name));
        }
        if let Some(file) = spared {
            let what = format!("{file} {SPARED_NOTE}");
            tracing::warn!(event = "backup_spared", file, what, "an old backup is not deleted");
        }
    }

    /// Sends a backup in chunks, until its end or until the receiver is dropped.
    pub fn send(&self, backup: &BackupFile, sender: &mpsc::Sender<RdbChunk>) -> io::Result<()> {
        let mut file = File::open(self.dir.join(&backup.name))?;
        loop {
            let mut buffer = vec![0; SEND_CHUNK_SIZE];
            let count = file.read(&mut buffer)?;
            buffer.truncate(count);
            let chunk = if count == 0 { RdbChunk::End } else { RdbChunk::Bytes(buffer) };
            if sender.blocking_send(chunk).is_err() || count == 0 {
                return Ok(());
            }
        }
    }
}

/// The hive and the time in the name of a backup; `None` for other files.
fn parse_backup_name(name: &str) -> Option<(&str, u64)> {
    let rest = name.strip_prefix(BACKUP_PREFIX)?.strip_suffix(BACKUP_SUFFIX)?;
    // The hive's name contains no underscore, because `sanitize_name` replaces it.
    let (hive, rest) = rest.split_once('_')?;
    let (time, offset) = rest.split_once('_')?;
    offset.parse::<u64>().ok()?;
    Some((hive, parse_compact_utc(time)?))
}

/// The start of the file names of a hive's backups. A name that has to be changed for that gets a
/// hash, or the hives `a_b` and `a-b` would delete and restore each other's backups.
fn backup_prefix(hive: &str) -> String {
    let (hive, prefix) = (hive.trim_end_matches('.'), legacy_prefix(hive));
    if prefix == format!("{BACKUP_PREFIX}{hive}_") {
        return prefix;
    }
    // FNV-1a, because the hash must be the same in every version.
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    format!("{}-{:08x}_", prefix.trim_end_matches('_'), hive.bytes().fold(0x811c_9dc5, step))
}

fn legacy_prefix(hive: &str) -> String {
    let hive: String =
        sanitize_name(hive).trim_end_matches('.').chars().take(MAX_HIVE_NAME_LEN).collect();
    format!("{BACKUP_PREFIX}{hive}_")
}

/// Replaces everything except ASCII letters, digits and dots by a dash.
fn sanitize_name(text: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' };
    text.chars().map(sanitize).collect()
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::*;

    /// The smallest valid RDB file: the header, the end marker, and a disabled checksum.
    const EMPTY_RDB: &[u8] = b"REDIS0011\xff\0\0\0\0\0\0\0\0";

    fn store(dir: &TempDir, node: &str, retention: usize) -> BackupStore {
        BackupStore::new(dir.path().to_owned(), "peers.shop.svc.", node, retention)
    }

    /// The names of the files in this directory, sorted.
    fn file_names(dir: &TempDir) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("the directory exists").flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    fn chunk_receiver(chunks: Vec<RdbChunk>) -> mpsc::Receiver<RdbChunk> {
        let (sender, receiver) = mpsc::channel(8);
        chunks.into_iter().for_each(|chunk| sender.try_send(chunk).expect("the queue has space"));
        receiver
    }

    fn complete_copy() -> mpsc::Receiver<RdbChunk> {
        chunk_receiver(vec![RdbChunk::Bytes(EMPTY_RDB.to_vec()), RdbChunk::End])
    }

    #[test]
    fn a_complete_copy_gets_a_name_with_hive_time_and_offset() {
        let dir = tempdir().expect("a temporary directory");
        let store = store(&dir, "10.0.0.1", 2);
        let backup = store.write(42, complete_copy()).expect("written");
        assert_eq!(file_names(&dir), [&*backup.name]);
        assert!(backup.name.starts_with("backup_peers.shop.svc_2"), "{}", backup.name);
        assert!(backup.name.ends_with("Z_42.rdb"), "{}", backup.name);
        assert_eq!(store.list().expect("listed").first(), Some(&backup));
        assert!(backup.age().is_some_and(|age| age < Duration::from_secs(60)));
        let (sender, mut sent) = mpsc::channel(8);
        store.send(&backup, &sender).expect("sent");
        let Some(RdbChunk::Bytes(bytes)) = sent.blocking_recv() else { panic!("no bytes") };
        assert_eq!(bytes.len(), EMPTY_RDB.len());
        assert_eq!(sent.blocking_recv(), Some(RdbChunk::End));
    }

    #[test]
    fn an_incomplete_copy_leaves_nothing_and_deletes_nothing() {
        let dir = tempdir().expect("a temporary directory");
        let store = store(&dir, "10.0.0.1", 1);
        let old = store.write(1, complete_copy()).expect("written").name;
        let incomplete = chunk_receiver(vec![RdbChunk::Bytes(EMPTY_RDB.to_vec())]);
        let truncated =
            chunk_receiver(vec![RdbChunk::Bytes(EMPTY_RDB[..12].to_vec()), RdbChunk::End]);
        let errors = [incomplete, truncated].map(|copy| store.write(2, copy).unwrap_err());
        insta::assert_snapshot!(errors.join("\n").replace(&*dir.path().to_string_lossy(), "[dir]"));
        assert_eq!(file_names(&dir), [old]);
    }

    #[test]
    fn the_oldest_backups_of_this_hive_are_deleted_after_a_new_one() {
        let dir = tempdir().expect("a temporary directory");
        let store = store(&dir, "10.0.0.1", 2);
        let retained = [
            "backup_peers.shop.svc_20260102T000000Z_7.rdb",
            "backup_other_20200101T000000Z_7.rdb",
            "backup_peers.shop.svc_notes.rdb",
            "dump.rdb",
        ];
        let pruned = "backup_peers.shop.svc_20260101T000000Z_9.rdb";
        for name in retained.iter().chain([&pruned]) {
            fs::write(dir.path().join(name), EMPTY_RDB).expect("a file");
        }
        let new = store.write(8, complete_copy()).expect("written").name;
        let mut expected: Vec<&str> = retained.into_iter().chain([&*new]).collect();
        expected.sort_unstable();
        assert_eq!(file_names(&dir), expected);
        assert_eq!(store.other_hives().expect("listed"), ["other".to_owned()].into());
    }

    #[test]
    fn a_backup_from_before_a_collapse_is_spared_unless_that_is_switched_off() {
        let dir = tempdir().expect("a temporary directory");
        let (store, large) =
            (store(&dir, "10.0.0.1", 1), "backup_peers.shop.svc_20260101T000000Z_9.rdb");
        fs::write(dir.path().join(large), [0; 1000]).expect("a file");
        for offset in 1..3 {
            let new = store.write(offset, complete_copy()).expect("written").name;
            assert_eq!(file_names(&dir), [large, &new]);
        }
        let new = store.with_keep_largest(false).write(3, complete_copy()).expect("written").name;
        assert_eq!(file_names(&dir), [new]);
    }

    #[test]
    fn hives_whose_names_differ_only_in_punctuation_keep_their_own_backups() {
        let dir = tempdir().expect("a temporary directory");
        let [underscore, dash] =
            ["a_b", "a-b"].map(|hive| BackupStore::new(dir.path().to_owned(), hive, "10.0.0.1", 1));
        let legacy = "backup_a-b_20260101T000000Z_9.rdb";
        fs::write(dir.path().join(legacy), EMPTY_RDB).expect("a file");
        assert_eq!(underscore.list().expect("listed").pop().expect("a backup").name, legacy);
        let first = underscore.write(1, complete_copy()).expect("written").name;
        assert_eq!(file_names(&dir), [&*first], "the file of the older version is pruned");
        let other = dash.write(2, complete_copy()).expect("written");
        let second = underscore.write(3, complete_copy()).expect("written").name;
        assert_eq!(file_names(&dir), [&*second, &*other.name]);
        assert_eq!(dash.list().expect("listed"), [other]);
    }

    #[test]
    fn a_backup_from_the_future_has_no_age_and_does_not_count_for_retention() {
        let dir = tempdir().expect("a temporary directory");
        let store = store(&dir, "10.0.0.1", 1);
        let later = format_compact_utc(SystemTime::now() + 2 * MAX_CLOCK_SKEW);
        let future_name = format!("backup_peers.shop.svc_{later}_7.rdb");
        fs::write(dir.path().join(&future_name), EMPTY_RDB).expect("a file");
        let new = store.write(8, complete_copy()).expect("written").name;
        assert_eq!(file_names(&dir), [new, future_name]);
        let ages: Vec<bool> =
            store.list().expect("listed").iter().map(|it| it.age().is_some()).collect();
        assert_eq!(ages, [true, false]);
    }

    #[test]
    fn files_of_a_killed_node_are_deleted_and_those_of_a_busy_one_stay() {
        let dir = tempdir().expect("a temporary directory");
        let (busy, killed) =
            ("backup_peers.shop.svc_10.0.0.2.part", "backup_peers.shop.svc_10.0.0.3.part");
        fs::write(dir.path().join(busy), "").expect("a file");
        let old = File::create(dir.path().join(killed)).expect("a file");
        old.set_modified(SystemTime::now() - 2 * ABANDONED_AFTER).expect("an older file");
        store(&dir, "10.0.0.1", 1).prepare().expect("writable");
        assert_eq!(file_names(&dir), [busy]);
    }

    /// If abandoned files filled the disk and were not deleted, no backup could ever be written
    /// again.
    #[test]
    fn files_of_a_killed_node_are_deleted_from_a_full_disk() {
        let dir = tempdir().expect("a temporary directory");
        let killed = File::create(dir.path().join("backup_peers.shop.svc_10.0.0.3.0.part"));
        killed.and_then(|file| file.set_modified(UNIX_EPOCH)).expect("an old file");
        let test_file = dir.path().join("backup_peers.shop.svc_10.0.0.1.trial");
        std::os::unix::fs::symlink("/dev/full", test_file).expect("a file without space");
        let reason = store(&dir, "10.0.0.1", 1).prepare().expect_err("no space");
        assert!(reason.contains("No space left"), "{reason}");
        assert_eq!(file_names(&dir), [""; 0]);
    }

    #[test]
    fn a_backup_that_is_being_written_does_not_lack_its_own_space() {
        let dir = tempdir().expect("a temporary directory");
        let create = |name: &str| {
            let file = File::create(dir.path().join(name)).expect("a file");
            file.set_len(8 << 40).expect("a sparse file");
        };
        create("backup_peers.shop.svc_20260102T000000Z_7.rdb");
        let store = store(&dir, "10.0.0.1", 1);
        let reason = store.prepare().expect_err("no disk has 8 TiB of free space");
        assert!(reason.contains("8388608 MiB"), "{reason}");
        create("backup_peers.shop.svc_10.0.0.2.part");
        assert_eq!(store.prepare(), Ok(()));
    }

    #[test]
    fn a_directory_that_cannot_be_used_is_named_with_the_reason() {
        let store = BackupStore::new(PathBuf::from("/proc/1/no-such"), "hive", "10.0.0.1", 1);
        let reason = store.prepare().expect_err("no directory");
        assert!(reason.starts_with("/proc/1/no-such: "), "{reason}");
    }
}
