//! What the start script has noted of the AOF before Redis started. All functions block.
//!
//! Redis changes its AOF without any client: a master deletes expired keys, and any Redis may rewrite
//! the files. The sidecar sees them only afterwards, and would take these changes for writes from
//! before the restart.
//!
//! Each note names its record, and says nothing about a later record.

use std::path::Path;
use std::{fs, io};

use super::aof::{AofFiles, sync_path};

/// The script keeps this file through further starts, until the sidecar opens Redis.
const LAST_WRITE: &str = "start-redis.last-write";
/// Has a line `SEQUENCE FILE LENGTH` for each start since the record with that sequence number.
const LENGTHS: &str = "start-redis.lengths";

/// The Unix time of the last write of a client, if it was noted beside the record of this time.
pub(super) fn last_write(data_dir: &Path, record_time: u64) -> Option<u64> {
    let text = fs::read_to_string(data_dir.join(LAST_WRITE)).ok()?;
    numbers(&text, "time").find(|time| *time == record_time)?;
    numbers(&text, "written").max()
}

/// Must be called before clients can write again.
///
/// # Errors
///
/// There is no note, or the volume cannot be changed.
pub fn forget_last_write(data_dir: &Path) -> io::Result<()> {
    fs::remove_file(data_dir.join(LAST_WRITE))?;
    sync_path(data_dir)
}

/// What the AOF lacked of the files in the record with this sequence number.
pub(super) fn find_loss(data_dir: &Path, sequence: u64, recorded: &AofFiles) -> Option<String> {
    let text = fs::read_to_string(data_dir.join(LENGTHS)).ok()?;
    let mut noted = recorded.clone();
    for (name, length) in &mut noted.files {
        *length = numbers(&text, &format!("{sequence} {name}")).min().unwrap_or(*length);
    }
    noted.find_loss(recorded)
}

/// The numbers in the lines with this key.
fn numbers(text: &str, key: &str) -> impl Iterator<Item = u64> {
    text.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_only_applies_to_its_own_record() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join(LAST_WRITE), "time 99\ntime 100\nwritten 101\nwritten 7\n").unwrap();
        assert_eq!((last_write(dir, 100), last_write(dir, 160)), (Some(101), None));
        forget_last_write(dir).unwrap();
        assert_eq!(last_write(dir, 100), None);

        let recorded = AofFiles { base_number: 1, files: vec![("i1".to_owned(), 500)] };
        for (notes, is_loss) in [
            ("8 i1 499\n7 i1 499\n", true),
            ("8 i1 500\n", false),
            ("6 i1 499\n7 i1 499\n", false),
            ("8 i1 500\n8 i1 499\n8 i1 600\n", true),
        ] {
            fs::write(dir.join(LENGTHS), notes).unwrap();
            assert_eq!(find_loss(dir, 8, &recorded).is_some(), is_loss, "{notes}");
        }
    }
}
