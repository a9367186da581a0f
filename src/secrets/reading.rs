//! Reads files repeatedly, because mounted files can change at run time.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::SecretsError;

/// Interval between two reads. Kubernetes itself takes up to a minute to update a file.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Calls `read` at this interval on a thread that may block, and passes the result to `take`, which
/// returns whether to notify the subscribers. Ends when `sender` has no subscribers.
pub async fn reload_periodically<S, T: Send + 'static>(
    interval: Duration,
    sender: watch::Sender<S>,
    read: impl Fn() -> T + Clone + Send + 'static,
    mut apply: impl FnMut(&mut S, T) -> bool,
) {
    while timeout(interval, sender.closed()).await.is_err() {
        // A network volume may hang, and this thread has to send heartbeats.
        let Ok(result) = tokio::task::spawn_blocking(read.clone()).await else { return };
        sender.send_if_modified(|state| apply(state, result));
    }
}

/// The content of a regular file of at most `max` bytes. Symbolic links are followed. The buffer
/// does not grow, and is wiped when dropped.
///
/// # Errors
///
/// [`SecretsError::Unreadable`], [`SecretsError::NoFile`], [`SecretsError::FileTooLong`].
pub fn read_small_file(path: &Path, max: usize) -> Result<Zeroizing<Vec<u8>>, SecretsError> {
    let unreadable = |error: std::io::Error| SecretsError::Unreadable {
        path: path.to_owned(),
        why: error.to_string(),
    };
    // Opening a pipe would block until it has a writer.
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(SecretsError::NoFile(path.to_owned()));
    }
    // The file may grow in the meantime, and some file systems report a size of 0 for all files.
    let reported_size = usize::try_from(metadata.len()).map_or(max, |size| size.min(max));
    for size in [reported_size, max] {
        let bytes = read_at_most(path, size + 1).map_err(unreadable)?;
        if bytes.len() <= size {
            return Ok(bytes);
        }
    }
    Err(SecretsError::FileTooLong(max))
}

/// The first `max` bytes of a file.
fn read_at_most(path: &Path, max: usize) -> std::io::Result<Zeroizing<Vec<u8>>> {
    let mut file = File::open(path)?;
    let mut bytes = Zeroizing::new(vec![0; max]);
    let mut len = 0;
    while let Some(unfilled) = bytes.get_mut(len..).filter(|unfilled| !unfilled.is_empty()) {
        match file.read(unfilled)? {
            0 => break,
            count => len += count,
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As in /proc, where every size is 0.
    #[test]
    fn a_file_that_reports_no_size_is_read_completely_and_within_bounds() {
        let path = Path::new("/proc/self/status");
        let bytes = read_small_file(path, 64 << 10).expect("it can be read");
        assert!(bytes.starts_with(b"Name:") && bytes.len() > 100);
        assert_eq!(read_small_file(path, 100), Err(SecretsError::FileTooLong(100)));
    }
}
