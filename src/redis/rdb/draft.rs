//! A file that gets its name when it is complete, and is deleted otherwise.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};

use super::reader::{Fault, Reader, check};

/// Suffix of unfinished files.
pub const UNFINISHED: &str = ".part";
/// After this many bytes the disk is synchronized, so that the end does not take long.
const SYNC_EVERY: u64 = 32 << 20;
/// It is synchronized at least this often: a file server shows other nodes that the file is being written, or they would
/// delete it as abandoned.
const SHOWN_EVERY: Duration = Duration::from_secs(5);

/// A file under a temporary name. Dropping it deletes the file.
#[derive(Debug)]
pub struct Unfinished {
    path: PathBuf,
    file: File,
    length: u64,
    /// Length and time of the last synchronization.
    synced: (u64, Instant),
    finished: bool,
}

impl Unfinished {
    /// Creates a file with this beginning of its name, which only its owner can read. A number makes the name unique in this
    /// process: a cancelled writer may end, and delete its file, after the next one has begun.
    pub fn create(beginning: PathBuf) -> io::Result<Unfinished> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let mut path = beginning.into_os_string();
        path.push(format!(".{number}{UNFINISHED}"));
        let path = PathBuf::from(path);
        // An earlier process may have left one.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Unfinished { path, file, length: 0, synced: (0, Instant::now()), finished: false })
    }

    /// Adds bytes. After [`io::ErrorKind::StorageFull`] the same bytes can be written again. Blocks.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.length)?;
        self.length += bytes.len() as u64;
        let (length, at) = self.synced;
        if self.length - length >= SYNC_EVERY || at.elapsed() >= SHOWN_EVERY {
            // A failed synchronization may have lost earlier bytes too.
            self.file.sync_data().map_err(io::Error::other)?;
            self.synced = (self.length, Instant::now());
        }
        Ok(())
    }

    /// Gives the file its name, when its data is on the disk. Blocks.
    pub fn finish(mut self, name: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, name)?;
        self.finished = true;
        // The name is only durable when the directory is synchronized.
        let dir = name.parent().filter(|dir| !dir.as_os_str().is_empty());
        sync_directory(dir.unwrap_or(Path::new(".")))
    }
}

/// Some network file systems cannot synchronize a directory. A complete file must not count as failed there, or the oldest ones
/// would never be deleted.
fn sync_directory(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.finished {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// An RDB file under a temporary name. Dropping it deletes the file.
#[derive(Debug)]
pub struct Draft {
    to: Unfinished,
    reader: Reader,
}

impl Draft {
    /// Creates a file with this beginning of its name, which only its owner can read.
    ///
    /// # Errors
    ///
    /// The directory is missing or not writable.
    pub fn create(beginning: PathBuf) -> io::Result<Draft> {
        Ok(Draft { to: Unfinished::create(beginning)?, reader: Reader::default() })
    }

    /// Adds bytes. Blocks.
    ///
    /// # Errors
    ///
    /// The disk is full, or the bytes are not an RDB file.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let ready = self.reader.read(bytes).map_err(invalid)?;
        self.to.write(&ready)
    }

    /// Number of bytes that were written.
    pub fn length(&self) -> u64 {
        self.reader.length()
    }

    /// Checks the data, reads the file once more from the disk, and gives it its name. Returns its
    /// length. Blocks.
    ///
    /// # Errors
    ///
    /// The file is not complete, or the disk has an error. The file is deleted.
    pub fn finish(mut self, name: &Path) -> io::Result<u64> {
        self.to.write(&self.reader.end().map_err(invalid)?)?;
        self.to.file.sync_all()?;
        let length = check(InWork::open(&self.to.path)?)?;
        self.to.finish(name)?;
        Ok(length)
    }
}

/// Reads an unfinished file, and shows other nodes that somebody works with it.
struct InWork {
    file: File,
    shown: Option<Instant>,
}

impl InWork {
    fn open(path: &Path) -> io::Result<InWork> {
        Ok(InWork { file: File::open(path)?, shown: None })
    }
}

impl Read for InWork {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.shown.is_none_or(|at| at.elapsed() >= SHOWN_EVERY) {
            self.shown = Some(Instant::now());
            // The clock of the file system, which may be the one of a file server.
            let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
            let now = Timestamps { last_access: now, last_modification: now };
            // If a file system refuses it, only large files are in danger.
            let _ = futimens(&self.file, &now);
        }
        self.file.read(to)
    }
}

fn invalid(fault: Fault) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, fault)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::rdb::folder::Folder;

    #[test]
    fn a_file_that_is_read_does_not_look_abandoned() {
        let folder = Folder::new();
        let mut draft = Unfinished::create(folder.0.join("draft")).expect("a file");
        draft.write(&[0; 9]).expect("written");
        let hour = Duration::from_secs(3600);
        draft.file.set_modified(SystemTime::now() - hour).expect("an older file");
        let read = InWork::open(&draft.path).and_then(|mut it| io::copy(&mut it, &mut io::sink()));
        assert_eq!(read.expect("readable"), 9);
        let changed = draft.file.metadata().and_then(|data| data.modified()).expect("a time");
        assert!(changed > SystemTime::now() - hour / 2);
    }

    #[test]
    fn a_file_system_without_synchronized_directories_is_good_enough() {
        let refused = File::open("/proc").and_then(|dir| dir.sync_all());
        assert_eq!(refused.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidInput));
        sync_directory(Path::new("/proc")).expect("no error");
    }

    /// A slow disk delays the end of a cancelled backup.
    #[test]
    fn a_cancelled_writer_does_not_touch_the_file_of_the_next_one() {
        let folder = Folder::new();
        let begin = || Unfinished::create(folder.0.join("draft")).expect("a file");
        let (cancelled, mut next) = (begin(), begin());
        next.write(b"whole").expect("written");
        drop(cancelled);
        next.finish(&folder.0.join("done")).expect("finished");
        assert_eq!(fs::read(folder.0.join("done")).expect("the file"), b"whole");
    }
}
