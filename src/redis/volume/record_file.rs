//! The file that holds the record. All functions block.
//!
//! It has two slots, which are overwritten in turn. So a power cut during a write leaves the
//! previous record, and a full disk has room for the next one. A slot is text that ends with its
//! checksum. Later versions may add lines, and raise [`VERSION`] if they must not be skipped.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use hive_election_api::{Epoch, HexId, Position, Record, Term, WriteLevel};
use rustix::fs::{FlockOperation, flock};

use super::aof::{AofFiles, sync_path, with_path};

/// The name of the file in `--data-dir`. `start-redis.sh` knows it too.
pub(super) const FILE_NAME: &str = "redis-hive.record";
const FORMAT: &str = "redis-hive-record";
const VERSION: &str = "1";
/// Room for the longest `--members`, and for the files that 200 failed rewrites leave.
const SLOT_BYTES: usize = 16 << 10;
/// Whole pages are written, so that the kernel need not read one first.
const PAGE_BYTES: usize = 4 << 10;

/// A record, and the files that were on the disk before it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub record: Record,
    pub files: AofFiles,
    /// The Unix time at which Redis had the position, if it notes the time of later writes in the AOF.
    pub time: Option<u64>,
}

/// The newest slot that is whole.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// Counts the writes. It is even in the first slot, and odd in the second.
    pub sequence: u64,
    /// `None` if there is no record, or it was erased.
    pub entry: Option<Entry>,
    /// The file has data, but no slot is whole.
    pub is_damaged: bool,
}

/// The open file. No other node can open it meanwhile.
pub(super) struct RecordFile {
    path: PathBuf,
    file: File,
    has_both_slots: bool,
    pub contents: Contents,
}

impl RecordFile {
    /// Opens the file, or creates an empty one.
    pub fn open(data_dir: &Path) -> io::Result<RecordFile> {
        let path = data_dir.join(FILE_NAME);
        let open = || {
            let file =
                File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
            flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(
                |error| match error {
                    rustix::io::Errno::WOULDBLOCK => io::Error::other(
                        "another node uses it: each node needs a volume of its own",
                    ),
                    error => error.into(),
                },
            )?;
            // A killed sidecar may have erased the record without syncing it.
            file.sync_data()?;
            Ok((read_contents(&file)?, file))
        };
        let (contents, file) = open().map_err(with_path(&path))?;
        Ok(RecordFile { path, file, has_both_slots: false, contents })
    }

    /// Reads the file, although a node may be using it.
    pub fn peek(data_dir: &Path) -> io::Result<Contents> {
        let path = data_dir.join(FILE_NAME);
        match File::open(&path).and_then(|file| read_contents(&file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Contents::default()),
            result => result.map_err(with_path(&path)),
        }
    }

    pub fn write(&mut self, entry: Entry) -> io::Result<()> {
        self.write_slot(Some(entry))
    }

    /// Erases both slots: if one of them is damaged later, the other must not bring a record back.
    pub fn erase(&mut self) -> io::Result<()> {
        if self.contents.sequence == 0 && self.file.metadata()?.len() == 0 {
            return Ok(());
        }
        self.write_slot(None)?;
        self.write_slot(None)
    }

    fn write_slot(&mut self, entry: Option<Entry>) -> io::Result<()> {
        let sequence = self.contents.sequence.wrapping_add(1);
        let mut slot = encode(sequence, entry.as_ref()).into_bytes();
        if slot.len() > SLOT_BYTES {
            return Err(io::Error::other("the AOF has too many files: run BGREWRITEAOF"));
        }
        slot.resize(slot.len().next_multiple_of(PAGE_BYTES), 0);
        self.allocate_slots()?;
        let written = self.file.write_all_at(&slot, sequence % 2 * SLOT_BYTES as u64);
        written.and_then(|()| self.file.sync_data()).map_err(with_path(&self.path))?;
        self.contents = Contents { sequence, entry, is_damaged: false };
        Ok(())
    }

    fn allocate_slots(&mut self) -> io::Result<()> {
        if !self.has_both_slots {
            let length = self.file.metadata()?.len();
            let zeros = vec![0; (2 * SLOT_BYTES as u64).saturating_sub(length) as usize];
            self.file.write_all_at(&zeros, length).map_err(with_path(&self.path))?;
            self.path.parent().map(sync_path).transpose()?;
            self.has_both_slots = true;
        }
        Ok(())
    }
}

fn read_contents(file: &File) -> io::Result<Contents> {
    let mut bytes = Vec::new();
    file.take(2 * SLOT_BYTES as u64).read_to_end(&mut bytes)?;
    let slots = bytes.chunks(SLOT_BYTES).filter_map(checked_text).map(decode);
    let Some(slots) = slots.collect::<Option<Vec<_>>>() else {
        // Taking it for no record would let an older disk win.
        return Err(io::Error::other("a newer redis-hive has written it: run that version"));
    };
    let is_damaged = bytes.iter().any(|byte| *byte != 0);
    let newest = slots.into_iter().max_by_key(|slot| slot.sequence);
    Ok(newest.unwrap_or(Contents { is_damaged, ..Contents::default() }))
}

fn checksum_line(text: &[u8]) -> String {
    format!("checksum {}\n", sha1_smol::Sha1::from(text).digest())
}

/// The text of a slot before its checksum, if that is correct.
fn checked_text(slot: &[u8]) -> Option<&str> {
    let marker = b"\nchecksum ";
    let end = slot.windows(marker.len()).position(|bytes| bytes == marker)?;
    let (text, rest) = slot.split_at_checked(end + 1)?;
    str::from_utf8(text).ok().filter(|_| rest.starts_with(checksum_line(text).as_bytes()))
}

fn encode(sequence: u64, entry: Option<&Entry>) -> String {
    let mut text = format!("{FORMAT} {VERSION}\nsequence {sequence}\n");
    if let Some(Entry { record, files, time }) = entry {
        let Record {
            position,
            was_master,
            site_takeovers,
            last_write,
            tolerated_losses,
            members,
            writes,
            counts_until,
        } = record;
        let Position { lineage, replid, term, offset, epoch } = position;
        let _ = write!(
            text,
            "lineage {lineage}\nreplid {replid}\nterm {} {}\noffset {offset}\nepoch {epoch}\n\
             master {was_master}\nhandovers {site_takeovers}\nlast-write {} {}\nmembers {}\nbase {}\n",
            term.data_version,
            term.epoch,
            last_write.data_version,
            last_write.epoch,
            members.join(" "),
            files.base_number,
        );
        if *tolerated_losses > 0 {
            let _ = writeln!(text, "tolerated-losses {tolerated_losses}");
        }
        for (name, length) in &files.files {
            let _ = writeln!(text, "file {name} {length}");
        }
        text += match writes {
            WriteLevel::Unwritten => "writes none\n",
            WriteLevel::Written => "",
            WriteLevel::Confirmed => "writes confirmed\n",
        };
        if let Some(epoch) = counts_until {
            let _ = writeln!(text, "counts-until {epoch}");
        }
        if let Some(time) = time {
            let _ = writeln!(text, "time {time}");
        }
    }
    let checksum = checksum_line(text.as_bytes());
    text + &checksum
}

/// Returns `None` for the text of another version.
fn decode(text: &str) -> Option<Contents> {
    let lines: Vec<(&str, &str)> = text.lines().filter_map(|line| line.split_once(' ')).collect();
    let all = |name| lines.iter().filter(move |(key, _)| *key == name).map(|(_, value)| *value);
    let field = |name| all(name).next();
    let epoch = |text: &str| text.parse().ok().map(Epoch).filter(|epoch| *epoch < Epoch::MAX);
    let term = |name| {
        let (restores, in_sync) = field(name)?.split_once(' ')?;
        Some(Term { data_version: restores.parse().ok()?, epoch: epoch(in_sync)? })
    };
    let file = |text: &str| {
        let (name, length) = text.split_once(' ')?;
        Some((name.to_owned(), length.parse().ok()?))
    };
    field(FORMAT).filter(|version| *version == VERSION)?;
    let mut contents =
        Contents { sequence: field("sequence")?.parse().ok()?, ..Contents::default() };
    let Some(lineage) = field("lineage") else { return Some(contents) };
    let record = Record {
        position: Position {
            lineage: HexId::parse(lineage)?,
            replid: HexId::parse(field("replid")?)?,
            term: term("term")?,
            offset: field("offset")?.parse().ok()?,
            epoch: epoch(field("epoch")?)?,
        },
        was_master: field("master")?.parse().ok()?,
        site_takeovers: field("handovers")?.parse().ok()?,
        last_write: term("last-write")?,
        tolerated_losses: field("tolerated-losses").unwrap_or("0").parse().ok()?,
        members: field("members")?.split_whitespace().map(str::to_owned).collect(),
        // A record of version 0.2.0 has no such line, and its data may have had any write.
        writes: match field("writes") {
            Some("none") => WriteLevel::Unwritten,
            Some("confirmed") => WriteLevel::Confirmed,
            _ => WriteLevel::Written,
        },
        counts_until: field("counts-until").and_then(epoch),
    };
    let files = all("file").map(file).collect::<Option<_>>()?;
    let files = AofFiles { base_number: field("base")?.parse().ok()?, files };
    let time = field("time").and_then(|text| text.parse().ok());
    contents.entry = Some(Entry { record, files, time });
    Some(contents)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn entry(offset: u64) -> Entry {
        let term = Term { data_version: 1, epoch: Epoch(6) };
        let (lineage, replid) = (HexId([0xab; 20]), HexId([0xcd; 20]));
        let record = Record {
            position: Position { lineage, replid, term, offset, epoch: Epoch(7) },
            was_master: true,
            site_takeovers: 2,
            last_write: Term { data_version: 0, epoch: Epoch(5) },
            tolerated_losses: 0,
            members: vec!["a".to_owned(), "b".to_owned()],
            writes: WriteLevel::Written,
            counts_until: None,
        };
        Entry {
            record,
            files: AofFiles { base_number: 3, files: vec![("x.rdb".to_owned(), 90)] },
            time: None,
        }
    }

    fn with_checksum(text: &str) -> String {
        format!("{text}{}", checksum_line(text.as_bytes()))
    }

    /// Volumes outlive versions, so this text must stay readable.
    #[test]
    fn the_format_is_fixed_and_unknown_lines_are_skipped() {
        let text = format!(
            "redis-hive-record 1\nsequence 4\nlineage {}\nreplid {}\nterm 1 6\noffset 500\n\
             epoch 7\nmaster true\nhandovers 2\nlast-write 0 5\nmembers a b\nbase 3\n\
             file x.rdb 90\n",
            "ab".repeat(20),
            "cd".repeat(20)
        );
        assert_eq!(encode(4, Some(&entry(500))), with_checksum(&text));
        assert_eq!(checksum_line(b"abc"), "checksum a9993e364706816aba3e25717850c26c9cd0d89d\n");
        assert_eq!(decode(&(text + "colour red\n")).unwrap().entry, Some(entry(500)));
    }

    #[test]
    fn the_level_of_writes_the_count_and_the_time_only_add_lines() {
        let earlier = encode(4, Some(&entry(500)));
        for (writes, counts_until) in
            [(WriteLevel::Unwritten, None), (WriteLevel::Confirmed, Some(Epoch(32)))]
        {
            let entry = Entry {
                record: Record { writes, counts_until, ..entry(500).record },
                time: counts_until.map(|_| 1_800_000_000),
                ..entry(500)
            };
            let text = encode(4, Some(&entry));
            assert!(text.starts_with(checked_text(earlier.as_bytes()).unwrap()), "{text}");
            assert_eq!(decode(&text).unwrap().entry, Some(entry));
        }
    }

    #[test]
    fn a_damaged_slot_leaves_the_other_and_never_an_erased_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        let damaged = |positions: &[usize]| {
            let whole = fs::read(&path).unwrap();
            let mut bytes = whole.clone();
            positions.iter().for_each(|position| bytes[*position] ^= 1);
            fs::write(&path, bytes).unwrap();
            let contents = RecordFile::peek(dir.path()).unwrap();
            fs::write(&path, whole).unwrap();
            contents
        };
        for offset in 1..=4 {
            RecordFile::open(dir.path()).unwrap().write(entry(offset)).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().len(), 2 * SLOT_BYTES as u64);
        }
        assert_eq!(damaged(&[SLOT_BYTES + 50]).entry, Some(entry(4)));
        for position in (0..encode(4, Some(&entry(4))).len()).step_by(7) {
            assert_eq!(damaged(&[position]).entry, Some(entry(3)), "byte {position}");
        }
        assert_eq!(damaged(&[5, SLOT_BYTES]), Contents { is_damaged: true, ..Contents::default() });
        RecordFile::open(dir.path()).unwrap().erase().unwrap();
        assert_eq!((damaged(&[0]).entry, damaged(&[SLOT_BYTES]).entry), (None, None));
    }

    #[test]
    fn a_second_node_and_a_newer_format_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = || RecordFile::open(dir.path()).err().unwrap().to_string();
        let first = RecordFile::open(dir.path()).unwrap();
        let in_use = refusal();
        drop(first);
        let text = with_checksum("redis-hive-record 2\nsequence 4\n");
        fs::write(dir.path().join(FILE_NAME), text).unwrap();
        let text = [in_use, refusal()].join("\n");
        insta::assert_snapshot!(text.replace(dir.path().to_str().unwrap(), "DIR"));
    }
}
