//! Files that are either complete or absent: they are written under a temporary name, renamed when
//! they are complete, and deleted otherwise.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};

use super::format::{RdbValidator, validate_rdb};

/// Suffix of unfinished files.
pub const TEMP_SUFFIX: &str = ".part";
/// The file is flushed to disk after this many bytes, so that the final flush does not take long.
const SYNC_INTERVAL_BYTES: u64 = 32 << 20;
/// An unfinished file is flushed, or its modification time is updated, at least this often.
/// Otherwise other nodes would see an old modification time on a file server, and would delete the
/// file as abandoned.
const TOUCH_INTERVAL: Duration = Duration::from_secs(5);

/// An RDB file under a temporary name. Dropping it deletes the file.
#[derive(Debug)]
pub struct RdbWriter {
    temp: TempFile,
    validator: RdbValidator,
}

impl RdbWriter {
    /// Creates a file that only its owner can read, and whose path begins with `prefix`.
    ///
    /// # Errors
    ///
    /// The directory is missing or not writable.
    pub fn create(prefix: PathBuf) -> io::Result<RdbWriter> {
        Ok(RdbWriter { temp: TempFile::create(prefix)?, validator: RdbValidator::default() })
    }

    /// Checks and appends bytes. Blocks.
    ///
    /// # Errors
    ///
    /// The disk is full, or the bytes are not an RDB file.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let validated = self.validator.push(bytes)?;
        self.temp.write(&validated)
    }

    pub fn length(&self) -> u64 {
        self.validator.length()
    }

    /// Checks the data, reads the file once more from the disk, and renames it. Returns its length.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// The file is not complete, or the disk has an error. The file is deleted.
    pub fn finish(mut self, name: &Path) -> io::Result<u64> {
        self.temp.write(&self.validator.finish()?)?;
        self.temp.file.sync_all()?;
        let length = validate_rdb(TouchingReader::open(&self.temp.path)?)?;
        self.temp.persist(name)?;
        Ok(length)
    }
}

/// A file under a temporary name. Dropping it deletes the file.
#[derive(Debug)]
pub(super) struct TempFile {
    path: PathBuf,
    file: File,
    length: u64,
    /// The length of the file and the time at the last flush.
    last_sync: (u64, Instant),
    persisted: bool,
}

impl TempFile {
    /// Creates a file that only its owner can read, and whose path begins with `prefix`. A number
    /// makes the name unique in this process, because a cancelled writer may delete its file after
    /// the next writer has begun.
    pub fn create(prefix: PathBuf) -> io::Result<TempFile> {
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let mut path = prefix.into_os_string();
        path.push(format!(".{id}{TEMP_SUFFIX}"));
        let path = PathBuf::from(path);
        // An earlier process may have left a file of this name.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(TempFile { path, file, length: 0, last_sync: (0, Instant::now()), persisted: false })
    }

    /// Adds bytes. After [`io::ErrorKind::StorageFull`] the same bytes can be written again.
    /// Blocks.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.length)?;
        self.length += bytes.len() as u64;
        let (length, synced_at) = self.last_sync;
        if self.length - length >= SYNC_INTERVAL_BYTES || synced_at.elapsed() >= TOUCH_INTERVAL {
            // A failed flush may have lost earlier bytes too, so it must not look like a full disk,
            // after which the caller may write again.
            self.file.sync_data().map_err(io::Error::other)?;
            self.last_sync = (self.length, Instant::now());
        }
        Ok(())
    }

    /// Flushes the file to disk, and then renames it. Blocks.
    pub fn persist(mut self, name: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, name)?;
        self.persisted = true;
        // The new name only survives a crash once the directory is flushed too.
        let dir = name.parent().filter(|dir| !dir.as_os_str().is_empty());
        sync_directory(dir.unwrap_or(Path::new(".")))
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.persisted {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Flushes a directory to disk. Some network file systems do not support that, which is not treated
/// as an error: every complete file would count as failed there, so the oldest files would never be
/// deleted.
fn sync_directory(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}

/// Reads an unfinished file and updates its modification time, so that other nodes do not delete it
/// as abandoned.
struct TouchingReader {
    file: File,
    touched_at: Option<Instant>,
}

impl TouchingReader {
    fn open(path: &Path) -> io::Result<TouchingReader> {
        Ok(TouchingReader { file: File::open(path)?, touched_at: None })
    }
}

impl Read for TouchingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.touched_at.is_none_or(|touched_at| touched_at.elapsed() >= TOUCH_INTERVAL) {
            self.touched_at = Some(Instant::now());
            // `UTIME_NOW` uses the clock of the file system, which may be the clock of a file
            // server.
            let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
            let now = Timestamps { last_access: now, last_modification: now };
            // An error is ignored. It matters only if reading takes so long that other nodes delete
            // the file as abandoned.
            let _ = futimens(&self.file, &now);
        }
        self.file.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use tempfile::tempdir;

    use super::*;

    #[test]
    fn a_file_that_is_read_does_not_look_abandoned() {
        let dir = tempdir().expect("a temporary directory");
        let mut temp = TempFile::create(dir.path().join("draft")).expect("a file");
        temp.write(&[0; 9]).expect("written");
        let hour = Duration::from_secs(3600);
        temp.file.set_modified(SystemTime::now() - hour).expect("an older file");
        let read =
            TouchingReader::open(&temp.path).and_then(|mut it| io::copy(&mut it, &mut io::sink()));
        assert_eq!(read.expect("readable"), 9);
        let modified =
            temp.file.metadata().and_then(|metadata| metadata.modified()).expect("a time");
        assert!(modified > SystemTime::now() - hour / 2);
    }

    #[test]
    fn a_file_system_without_synchronized_directories_is_good_enough() {
        let result = File::open("/proc").and_then(|dir| dir.sync_all());
        assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidInput));
        sync_directory(Path::new("/proc")).expect("no error");
    }

    /// On a slow disk, a cancelled backup can end after the next backup has begun.
    #[test]
    fn a_cancelled_writer_does_not_touch_the_file_of_the_next_one() {
        let dir = tempdir().expect("a temporary directory");
        let create = || TempFile::create(dir.path().join("draft")).expect("a file");
        let (cancelled, mut next) = (create(), create());
        next.write(b"whole").expect("written");
        drop(cancelled);
        next.persist(&dir.path().join("done")).expect("finished");
        assert_eq!(fs::read(dir.path().join("done")).expect("the file"), b"whole");
    }
}
