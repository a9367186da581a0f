//! Keeps an AOF that a full sync is about to replace, in `rescued/TIME/` on the same volume. Hard
//! links need no time and no space for that. All functions block.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hive_status::{format_compact_utc, parse_compact_utc};

use super::aof::{Aof, sync_path, with_path};

const RESCUED_DIR: &str = "rescued";
/// The name of a directory in [`RESCUED_DIR`] that does not have all files yet.
const UNFINISHED: &str = "unfinished";
/// Ends the name of a rescued AOF that only a person deletes. Version 0.2.0 ignores such names.
const KEPT_SUFFIX: &str = "-kept";
/// Every crash of a master leaves a rescued AOF, so old ones must go before they fill the volume.
/// At most this many stay, in at most this part of the volume. The newest always stays.
const MAX_RESCUED: usize = 3;
const VOLUME_SHARE: u64 = 4;

/// Rescues the files, and returns their new directory. With `keep`, no later rescue displaces it.
pub(super) fn rescue(
    data_dir: &Path,
    aof: &Aof,
    keep: bool,
    now: SystemTime,
) -> io::Result<PathBuf> {
    let (manifest, aof_dir_name) = (aof.manifest_name(), aof.dir.file_name().unwrap_or_default());
    // Redis never changes a manifest in place. A restart before the full sync must not push the
    // rescued copies of other data out.
    let inode = |dir: &Path| fs::metadata(dir.join(&manifest)).map(|it| it.ino()).ok();
    let is_linked = |dir: &PathBuf| {
        inode(&dir.join(aof_dir_name)).is_some_and(|it| Some(it) == inode(&aof.dir))
    };
    let parent = data_dir.join(RESCUED_DIR);
    let publish = |from: &Path| {
        let suffix = if keep { KEPT_SUFFIX } else { "" };
        let named =
            |second| parent.join(format_compact_utc(now + Duration::from_secs(second)) + suffix);
        // Another copy may have been rescued in the same second.
        let dir = (0..60).map(named).find(|dir| !dir.exists()).unwrap_or_else(|| named(0));
        fs::rename(from, &dir).map_err(with_path(&dir))?;
        parent.ancestors().take(2).try_for_each(sync_path).map(|()| dir)
    };
    if let Some(dir) = list(data_dir).into_iter().find(is_linked) {
        return if keep && !is_kept(&dir) { publish(&dir) } else { Ok(dir) };
    }
    let unfinished = parent.join(UNFINISHED);
    let _ = fs::remove_dir_all(&unfinished);
    let links = unfinished.join(aof_dir_name);
    fs::create_dir_all(&links).map_err(with_path(&links))?;
    let names = aof.list()?.files.into_iter().map(|(name, _)| name);
    for name in names.chain([manifest.clone()]) {
        let (from, to) = (aof.dir.join(&name), links.join(&name));
        // Some file systems have no hard links, and Linux refuses them for files of another user.
        if fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to).map_err(with_path(&to))?;
        }
        sync_path(&to)?;
    }
    // If Redis has rewritten its AOF meanwhile, the manifest names files that were not linked.
    aof.in_dir(links.clone()).list()?;
    links.ancestors().take(2).try_for_each(sync_path)?;
    publish(&unfinished)
}

/// Whether only a person deletes this rescued AOF, because it may have confirmed writes that the
/// hive lacks.
pub(crate) fn is_kept(dir: impl AsRef<Path>) -> bool {
    dir.as_ref().to_string_lossy().ends_with(KEPT_SUFFIX)
}

/// The directories of all rescued AOFs, oldest first.
pub(super) fn list(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.join(RESCUED_DIR)).into_iter().flatten().flatten();
    let is_ours = |it: &fs::DirEntry| {
        parse_compact_utc(it.file_name().to_string_lossy().trim_end_matches(KEPT_SUFFIX)).is_some()
    };
    let mut dirs: Vec<PathBuf> = entries.filter(is_ours).map(|entry| entry.path()).collect();
    dirs.sort();
    dirs
}

/// Deletes the oldest rescued AOFs that exceed the limits. `newest` is named, because the clock may
/// have been set back.
pub(super) fn remove_oldest(data_dir: &Path, newest: &Path, volume_bytes: u64) {
    let (staying, older): (Vec<_>, Vec<_>) =
        list(data_dir).into_iter().rev().partition(|dir| dir == newest || is_kept(dir));
    let mut bytes: u64 = staying.iter().map(|dir| bytes_below(dir)).sum();
    for (count, dir) in (2..).zip(older) {
        bytes += bytes_below(&dir);
        if (count > MAX_RESCUED || bytes > volume_bytes / VOLUME_SHARE)
            && fs::remove_dir_all(&dir).is_ok()
        {
            tracing::info!(
                event = "saved_copy_removed", file = %dir.display(),
                "removed an old saved copy"
            );
        }
    }
}

fn bytes_below(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn the_newest_rescued_aof_kept_ones_and_foreign_files_always_stay() {
        let data = tempfile::tempdir().unwrap();
        let add = |name: &str| {
            let dir = data.path().join(RESCUED_DIR).join(name);
            fs::create_dir_all(dir.join("aof")).unwrap();
            fs::write(dir.join("aof/base"), [0; 100]).unwrap();
            dir
        };
        let at = |second| add(&format_compact_utc(UNIX_EPOCH + Duration::from_secs(second)));
        let (dirs, foreign) = ([1, 2, 3, 4, 5].map(at), add("mine"));
        remove_oldest(data.path(), &dirs[4], u64::MAX);
        assert_eq!(list(data.path()), dirs[2..]);
        remove_oldest(data.path(), &dirs[4], 200 * VOLUME_SHARE);
        assert_eq!(list(data.path()), dirs[3..]);
        remove_oldest(data.path(), &dirs[3], 1);
        assert_eq!(list(data.path()), dirs[3..4]);
        let kept = add(&(format_compact_utc(UNIX_EPOCH) + KEPT_SUFFIX));
        remove_oldest(data.path(), &dirs[3], 1);
        assert_eq!(list(data.path()), [kept, dirs[3].clone()]);
        assert!(foreign.exists());
    }
}
