//! Finds the files of a volume that have data, but that Redis does not load. All functions block.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use super::aof::{Aof, AofFiles};
use crate::rdb::{has_data, is_rescued_copy};

/// How many levels of directories are searched. The volume of another chart may have its AOF in
/// `data/appendonlydir`.
const MAX_DEPTH: u32 = 3;
/// How much of a file shows whether it has data.
const HEAD_BYTES: u64 = 1 << 10;
/// The first command of every AOF without an RDB preamble.
const FIRST_COMMAND: &[u8] = b"*2\r\n$6\r\nSELECT\r\n";

/// The files below `data_dir` that may have data, apart from `loaded`, the files of `aof`. A
/// directory that cannot be read counts as such a file.
pub(super) fn find(data_dir: &Path, aof: &Aof, loaded: &AofFiles) -> Vec<PathBuf> {
    let (mut found, mut dirs) = (Vec::new(), vec![(data_dir.to_owned(), 1)]);
    while let Some((dir, depth)) = dirs.pop() {
        let Ok(entries) = fs::read_dir(&dir) else {
            found.push(dir);
            continue;
        };
        for entry in entries.flatten() {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if is_exempt(&name) || (dir == aof.dir && aof.is_own_file(&name, loaded)) {
                continue;
            }
            if path.is_dir() {
                dirs.extend((depth < MAX_DEPTH).then_some((path, depth + 1)));
            } else if path.is_file() && may_have_data(&path, &name) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Whether this name belongs to the file system, such as `.snapshot`, to a temporary file of Redis,
/// or to a copy that a node has made.
fn is_exempt(name: &str) -> bool {
    ["rescued", "lost+found", "full-sync.rdb"].contains(&name)
        || [".", "temp-", "backup_"].iter().any(|start| name.starts_with(start))
        || is_rescued_copy(name)
}

/// Any name can be given to `dbfilename` and `appendfilename`, so the contents decide.
fn may_have_data(path: &Path, name: &str) -> bool {
    let has_name = [".rdb", ".aof"].iter().any(|suffix| name.contains(suffix));
    let mut head = Vec::new();
    match File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head)) {
        Ok(_) => has_data(&head).unwrap_or_else(|| {
            let is_command = head.starts_with(b"*") || head.starts_with(b"#TS:");
            let is_compressed = head.starts_with(b"\x1f\x8b");
            head.starts_with(FIRST_COMMAND) || (has_name && (is_command || is_compressed))
        }),
        Err(error) => has_name && error.kind() != io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_counts_under_any_name_and_files_of_redis_and_of_the_node_do_not() {
        let (rdb, empty_rdb): (&[u8], &[u8]) =
            (b"REDIS0010\xfa\x01a\x01b\xfe\0", b"REDIS0010\xfa\x01a\x01b\xff12345678");
        let with_tail = [empty_rdb, FIRST_COMMAND].concat();
        let cases = [
            ("dump.rdb", rdb, true),
            ("shop.db", b"VALKEY080\xfe\0", true),
            ("dump.rdb.gz", b"\x1f\x8b\x08", true),
            ("appendonly.aof", &with_tail, true),
            ("journal", FIRST_COMMAND, true),
            ("appendonlydir/shop.aof.1.incr.aof", b"#TS:1\r\n", true),
            ("appendonlydir/appendonly.aof.9.base.rdb", rdb, true),
            ("data/appendonlydir/appendonly.aof.2.base.rdb", rdb, true),
            ("empty.rdb", empty_rdb, false),
            ("appendonlydir/shop.aof.2.incr.aof", b"", false),
            ("appendonlydir/shop.aof.manifest", b"file shop.aof.1.incr.aof", false),
            ("appendonlydir/appendonly.aof", rdb, false),
            ("appendonlydir/appendonly.aof.1.incr.aof", FIRST_COMMAND, false),
            ("appendonlydir/appendonly.aof.3.base.rdb", rdb, false),
            ("appendonlydir/temp-appendonly.aof.incr", FIRST_COMMAND, false),
            ("full-sync.rdb", rdb, false),
            ("rescued/dump.rdb", rdb, false),
            ("lost+found/#12", rdb, false),
            ("backups/backup_shop_20260101T000000Z_1.rdb", rdb, false),
            ("notes.txt", b"* a list", false),
        ];
        let data = tempfile::tempdir().unwrap();
        for (name, bytes, _) in cases {
            let path = data.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        let settings = [
            ("appendonly", "yes"),
            ("appenddirname", "appendonlydir"),
            ("appendfilename", "appendonly.aof"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let aof = Aof::locate(data.path(), &settings).unwrap();
        let files = ["appendonly.aof", "appendonly.aof.2.incr.aof"].map(|it| (it.to_owned(), 0));
        let found = find(data.path(), &aof, &AofFiles { base_number: 2, files: files.into() });
        for (name, _, counts) in cases {
            assert_eq!(found.contains(&data.path().join(name)), counts, "{name}");
        }
    }
}
