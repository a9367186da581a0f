//! The file in which a sidecar keeps how the data began and what it has lost, so that the status still
//! shows both after all pods have stopped. Nothing else depends on it, so a damaged file is ignored.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const FILE_NAME: &str = "redis-hive.history";
const MAX_BYTES: u64 = 4 << 10;
/// A disk that hangs must not delay the start of the sidecar for longer.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub struct HistoryFile<T>(watch::Sender<Option<T>>);

impl<T: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> HistoryFile<T> {
    /// Also returns what the file in this directory has.
    pub async fn open(dir: &Path) -> (HistoryFile<T>, Option<T>) {
        let path = dir.join(FILE_NAME);
        let reading = spawn_blocking({
            let path = path.clone();
            move || read(&path)
        });
        let stored: Option<T> = timeout(READ_TIMEOUT, reading).await.ok().and_then(|it| it.ok()?);
        let (sender, changes) = watch::channel(stored.clone());
        tokio::spawn(write_changes(path, changes));
        (HistoryFile(sender), stored)
    }

    /// Writes the file in the background, if this differs from its content.
    pub fn store(&self, history: T) {
        let history = Some(history);
        if *self.0.borrow() != history {
            self.0.send_replace(history);
        }
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let parse = |file: File| Ok(serde_json::from_reader(io::BufReader::new(file.take(MAX_BYTES)))?);
    let result = File::open(path).and_then(parse);
    if let Some(error) = result.as_ref().err().filter(|it| it.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(
            event = "history_unreadable", file = %path.display(), %error,
            "cannot read the history of the data: the sidecar will write this file again"
        );
    }
    result.ok()
}

async fn write_changes<T: Serialize>(path: PathBuf, mut changes: watch::Receiver<T>) {
    while changes.changed().await.is_ok() {
        let (path, json) = (path.clone(), serde_json::to_vec(&*changes.borrow_and_update()));
        let write = move || {
            let draft = path.with_extension("history.new");
            let mut file = File::create(&draft)?;
            file.write_all(&json?)?;
            file.sync_all()?;
            std::fs::rename(draft, &path)?;
            File::open(path.with_file_name("."))?.sync_all()
        };
        // The checks of the volume report a disk that is full or broken.
        if !matches!(spawn_blocking(write).await, Ok(Ok(()))) {
            sleep(RETRY_INTERVAL).await;
            changes.mark_changed();
        }
    }
}
