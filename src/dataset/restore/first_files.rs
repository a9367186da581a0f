//! Which files of `--restore-from` an empty hive may begin with. The hive's own backups come first.
//! Without them, a file that a person has put there is loaded, or keeps the hive from beginning
//! empty.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use hive_redis::rdb::{RdbReader, TEMP_SUFFIX, is_rescued_copy};
use hive_status::parse_compact_utc;

use crate::backup::store::{BackupFile, BackupStore};

/// How many names a message lists.
const MAX_LISTED_NAMES: usize = 5;

#[derive(Debug, Default)]
pub(crate) struct FirstFiles {
    /// Each file with its path, or with the reason why a person has to decide first.
    pub files: Vec<(BackupFile, Result<PathBuf, String>)>,
    /// The other hives that have backups there, if this one has none.
    pub other_hives: BTreeSet<String>,
}

/// `source` is one file, or the directory of `store`. Blocks.
pub(super) fn find(source: &Path, store: &BackupStore) -> io::Result<FirstFiles> {
    let offer = |files: Vec<BackupFile>, dir: &Path| {
        let with_path = |file: BackupFile| {
            let reason = "its time is in the future: correct the clock, or write the right time \
                          into the name of the file";
            let path = file.age().map(|_| dir.join(&file.name)).ok_or_else(|| reason.to_owned());
            (file, path)
        };
        FirstFiles { files: files.into_iter().map(with_path).collect(), ..FirstFiles::default() }
    };
    if let Some(dir) = source.parent().filter(|_| source.is_file()) {
        return Ok(offer(describe(source).into_iter().collect(), dir));
    }
    let own = store.list()?;
    if !own.is_empty() {
        return Ok(offer(own, source));
    }
    let other_hives = store.other_hives()?;
    if !other_hives.is_empty() {
        return Ok(FirstFiles { files: Vec::new(), other_hives });
    }
    let entries = fs::read_dir(source)?.flatten().filter_map(|entry| describe(&entry.path()));
    let mut files: Vec<BackupFile> = entries.filter(|file| !is_temporary(&file.name)).collect();
    files.sort_by(|a, b| a.name.cmp(&b.name));
    let (data, mut rest): (Vec<_>, Vec<_>) =
        files.into_iter().partition(|file| holds_data(source, &file.name));
    if data.len() > 1 && data.iter().any(|file| file.started_at == 0) {
        return Ok(undecided(&data, "their names do not show which is the newest: leave only one"));
    }
    if !data.is_empty() {
        return Ok(offer(data, source));
    }
    // The reader names an archive for what it is when the hive tries to load it.
    let suffixes = [".rdb", ".aof", ".tar", ".tgz", ".zip"];
    rest.retain(|file| suffixes.iter().any(|suffix| file.name.contains(suffix)));
    rest.truncate(1);
    if rest.iter().any(|file| is_rescued_copy(&file.name)) {
        let reason = "it is a rescued copy, which the hive has discarded once. To begin with it, \
                      rename it to dump.rdb";
        return Ok(undecided(&rest, reason));
    }
    Ok(offer(rest, source))
}

/// A file counts as made at the time in its name. Without one it is older than all others, also
/// than the backups of other nodes: its modification time only shows when it was copied.
fn describe(path: &Path) -> Option<BackupFile> {
    let name = path.file_name()?.to_str()?.to_owned();
    let metadata = path.metadata().ok()?;
    if !metadata.is_file() && name != "appendonlydir" {
        return None;
    }
    let time = name.split(|c: char| !c.is_ascii_alphanumeric()).find_map(parse_compact_utc);
    Some(BackupFile { name, started_at: time.unwrap_or(0), bytes: metadata.len() })
}

/// Unfinished files of a node, of Redis, and of programs such as rsync.
fn is_temporary(name: &str) -> bool {
    name.ends_with(TEMP_SUFFIX) || name.starts_with("temp-") || name.starts_with('.')
}

/// Append-only files count although they cannot be loaded, because they may be newer than a
/// `dump.rdb` beside them.
fn holds_data(dir: &Path, name: &str) -> bool {
    let has_name = [".rdb", ".rdb.gz", ".aof", "appendonlydir"].iter().any(|it| name.ends_with(it));
    let has_header =
        || File::open(dir.join(name)).is_ok_and(|it| RdbReader::open(it, true).is_ok());
    !is_rescued_copy(name) && (has_name || has_header())
}

fn undecided(files: &[BackupFile], reason: &str) -> FirstFiles {
    let names: Vec<&str> = files.iter().take(MAX_LISTED_NAMES).map(|file| &*file.name).collect();
    let file = BackupFile { name: names.join(", "), started_at: 0, bytes: 0 };
    FirstFiles { files: vec![(file, Err(reason.to_owned()))], ..FirstFiles::default() }
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    const RDB: &str = "REDIS0011";

    /// What is found among files with these names and contents, newest last.
    fn found(source: &str, files: &[(&str, &str)]) -> String {
        let dir = tempdir().expect("a temporary directory");
        for (name, contents) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a directory")).expect("it is writable");
            fs::write(path, contents).expect("a file");
        }
        let source = dir.path().join(source);
        let store = BackupStore::new(source.clone(), "shop", "", 1);
        let FirstFiles { mut files, other_hives } = find(&source, &store).expect("it is readable");
        files.sort_by_key(|(file, _)| file.started_at);
        let files = files.into_iter().map(|(file, path)| match path {
            Ok(path) if path.exists() => file.name,
            _ => format!("wait for {}", file.name),
        });
        let others = other_hives.into_iter().map(|name| format!("hive {name}"));
        files.chain(others).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn a_file_of_another_name_is_loaded_or_awaited() {
        let own = "backup_shop_20260101T000000Z_1.rdb";
        let rescued = format!("redis-hive_10.0.0.9_{}_42_20260101T000000Z.rdb", "07".repeat(20));
        for (names, expected) in [
            (&["dump.rdb"][..], "dump.rdb"),
            (&["dump.rdb.gz", "dump.rdb.gz.sha256", &rescued], "dump.rdb.gz"),
            (&["z-20260101T000000Z.rdb", "20260102T000000Z.rdb"], "z-20260101T000000Z.rdb; 2026"),
            (&["backup_shop_20260101T000000Z_1.rdb.gz"], "backup_shop_2026"),
            (&[own, "dump.rdb"], own),
            (&["backup_blog_20260101T000000Z_1.rdb.gz", "dump.rdb"], "hive blog"),
            (&["a.rdb", "20260102T000000Z.rdb"], "wait for 20260102T000000Z.rdb, a.rdb"),
            (&["dump.rdb", "appendonlydir/1.aof"], "wait for appendonlydir, dump.rdb"),
            (&["29990101T000000Z.rdb"], "wait for 2999"),
            (&[&rescued], "wait for redis-hive_"),
            (&["data.tar.gz"], "data.tar.gz"),
        ] {
            let files: Vec<(&str, &str)> = names.iter().map(|name| (*name, "")).collect();
            let found = found("", &files);
            assert!(found.starts_with(expected) && !found.contains("; dump"), "{names:?}: {found}");
        }
        assert_eq!(found("", &[("export", RDB)]), "export");
        assert_eq!(found("a.rdb", &[("a.rdb", RDB), ("b.rdb", RDB)]), "a.rdb");
    }

    #[test]
    fn other_files_do_not_keep_a_new_hive_from_beginning() {
        let unfinished = ["backup_shop_10.0.0.1.0.part", "temp-7.rdb", ".dump.rdb.x7Yz"];
        let others = [("README", "notes"), ("lost+found/1", RDB)];
        assert_eq!(found("", &[&unfinished.map(|name| (name, RDB))[..], &others].concat()), "");
    }
}
