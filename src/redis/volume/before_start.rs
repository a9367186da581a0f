//! What the start script has noted of the AOF before Redis started. All functions block.
//!
//! Redis changes its AOF without any client: a master deletes expired keys, and any Redis may rewrite
//! the files. The sidecar sees them only afterwards, and would take these changes for writes from
//! before the restart.
//!
//! Each note repeats lines of the record, and says nothing about a later record.

use std::path::Path;
use std::{fs, io};

use super::aof::{AofFiles, sync_path};
use super::loading::SCRIPT_NOTES;

/// The script keeps this file through further starts, until the sidecar opens Redis.
const LAST_WRITE: &str = "start-redis.last-write";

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
    let text = fs::read_to_string(data_dir.join(SCRIPT_NOTES)).ok()?;
    numbers(&text, "sequence").find(|it| *it == sequence)?;
    let mut noted = recorded.clone();
    for (name, length) in &mut noted.files {
        *length = numbers(&text, &format!("length {name}")).next().unwrap_or(*length);
    }
    noted.find_loss(recorded)
}

/// The numbers in the lines with this key. A full disk may have cut off the last line.
fn numbers(text: &str, key: &str) -> impl Iterator<Item = u64> {
    text.split_inclusive('\n').filter_map(move |line| {
        line.strip_prefix(key)?.strip_prefix(' ')?.strip_suffix('\n')?.parse().ok()
    })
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
            ("sequence 8\nsequence 7\nlength i1 499\n", true),
            ("sequence 8\nlength i1 500\n", false),
            ("sequence 6\nsequence 7\nlength i1 499\n", false),
            ("sequence 8\nlength i1 50", false),
        ] {
            fs::write(dir.join(SCRIPT_NOTES), notes).unwrap();
            assert_eq!(find_loss(dir, 8, &recorded).is_some(), is_loss, "{notes}");
        }
    }
}
