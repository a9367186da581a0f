//! Rescued copies: RDB files that a node saves in `--rescue-dir` before a Redis discards its data,
//! after a split brain, a restore or an import. Several nodes may share the directory. The names of
//! the files must stay readable for later versions.

use std::path::PathBuf;
use std::time::SystemTime;
use std::{fs, io};

use hive_election_api::ReplId;
use hive_status::problem::{Code, Problem};
use hive_status::{format_compact_utc, parse_compact_utc};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::atomic_file::{TEMP_SUFFIX, TempFile};
use super::key_dump::dump_keys;
use super::transfer::{FullSyncHeader, NO_MASTER_LINK, RdbChunk, receive_rdb};
use crate::client::{Connector, Endpoint};
use crate::diagnostics::StatusRegistry;
use crate::timing::{
    COPY_STALL_TIMEOUT, FILE_FINISH_TIMEOUT, TEMP_FILE_CLEANUP_INTERVAL, TEMP_FILE_MAX_IDLE,
};

const RESCUE_PREFIX: &str = "redis-hive_";
const RESCUE_SUFFIX: &str = ".rdb";
/// The default of `--rescue-max-bytes`. A fixed default would refuse every restore of a larger
/// hive, so it grows to [`DEFAULT_COPIES`] times the largest copy.
const DEFAULT_MAX_BYTES: u64 = 1 << 30;
/// A restore saves two copies, and so does a second one that undoes it.
const DEFAULT_COPIES: u64 = 4;

/// `--rescue-dir` and `--rescue-max-bytes`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescue {
    /// A directory that this process can write to.
    pub dir: PathBuf,
    /// The limit for all saved copies together. The oldest are deleted first.
    pub max_bytes: u64,
}

/// Saves the data of the local Redis to `--rescue-dir` before a restore or an import replaces it.
#[derive(Clone)]
pub struct Rescuer {
    pub(crate) connector: Connector,
    pub(crate) directory: RescueDirectory,
    pub(crate) registry: StatusRegistry,
}

impl Rescuer {
    /// Saves the data and returns the path of the file. No other rescued copy is deleted for it.
    ///
    /// # Errors
    ///
    /// Why the data is not saved, as the end of a sentence.
    pub async fn save(&self) -> Result<String, String> {
        let directory = self.directory.clone();
        let write =
            move |header, chunks| directory.write(header, SpacePolicy::FreeSpaceOnly, chunks);
        let file = receive_rdb(self.connector.clone(), FILE_FINISH_TIMEOUT, write).await?;
        let path = self.directory.path(&file).display().to_string();
        self.registry.record_rescue(file);
        Ok(path)
    }
}

/// The task that saves the data of a Redis to a file for a `RedisOrder::Rescue`. Dropping this
/// value cancels the save.
pub(crate) struct RescueTask {
    pub order_id: u64,
    /// When the writes of Redis were last paused for this save.
    pub paused_at: Instant,
    /// Cancelled when the result is available.
    pub finished: CancellationToken,
    endpoint: Endpoint,
    /// The save had already ended when the deadline of its order was last checked.
    was_finished: bool,
    /// Receives the name of the file or the error. `None` once the result is reported.
    result_rx: Option<oneshot::Receiver<Result<String, String>>>,
    _task: AbortOnDropHandle<()>,
}

impl RescueTask {
    pub fn spawn(
        order_id: u64,
        connector: Connector,
        is_detached: bool,
        rescue_dir: RescueDirectory,
    ) -> RescueTask {
        let (result_tx, result_rx) = oneshot::channel();
        let finished = CancellationToken::new();
        let endpoint = connector.endpoint.clone();
        let finished_guard = finished.clone().drop_guard();
        let task = async move {
            let write =
                move |header, chunks| rescue_dir.write(header, SpacePolicy::EvictOldest, chunks);
            let _ = result_tx.send(match is_detached {
                true => dump_keys(connector, write).await,
                false => match receive_rdb(connector.clone(), COPY_STALL_TIMEOUT, write.clone())
                    .await
                {
                    // A deposed master drops its replicas, perhaps just after this order.
                    Err(reason) if reason == NO_MASTER_LINK => dump_keys(connector, write).await,
                    result => result,
                },
            });
            drop(finished_guard);
        };
        RescueTask {
            order_id,
            paused_at: Instant::now(),
            finished,
            endpoint,
            was_finished: false,
            result_rx: Some(result_rx),
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        }
    }

    /// Whether the deadline of the `Rescue` order has to be extended. Returns `true` while the data
    /// is being saved, and once more afterwards, so that the order still has time to detach Redis.
    pub fn poll_extends_deadline(&mut self) -> bool {
        let is_finished = !self.is_running();
        !std::mem::replace(&mut self.was_finished, is_finished)
    }

    pub fn is_running(&self) -> bool {
        !self.finished.is_cancelled()
    }

    /// Reports the result of a save that has ended. Further calls do nothing.
    pub fn report_result(&mut self, registry: &StatusRegistry) {
        let is_finished = !self.is_running();
        let Some(mut result_rx) = self.result_rx.take_if(|_| is_finished) else { return };
        match result_rx.try_recv().unwrap_or_else(|_| Err("it was cancelled".to_owned())) {
            Ok(file) => registry.record_rescue(file),
            Err(reason) => {
                registry.add_warning(Problem::new(Code::RescueFails, &[&self.endpoint, &reason]));
            }
        }
    }

    /// Cancels the save if it is still running, and reports its result otherwise.
    pub fn cancel(mut self, registry: &StatusRegistry) {
        self.report_result(registry);
        if self.is_running() {
            tracing::warn!(
                event = "copy_not_saved", redis = %self.endpoint,
                "the copy was not saved completely: another order came first"
            );
        }
    }
}

/// How a new copy gets its space within `--rescue-max-bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpacePolicy {
    /// The oldest copies are deleted when the new copy is complete, or when the disk is full.
    EvictOldest,
    /// No older copy is deleted. The save fails unless there is room for two copies, because the
    /// master saves its own copy of the same data afterwards.
    FreeSpaceOnly,
}

/// `--rescue-dir`, as one node uses it.
#[derive(Clone, Debug)]
pub(crate) struct RescueDirectory {
    config: Rescue,
    /// The node's IP address, as it appears in the names of finished files.
    node: String,
    /// The node's address with its port, for the names of unfinished files: two hives on one
    /// machine can share the directory.
    temp_name: String,
}

impl RescueDirectory {
    pub fn new(config: Rescue, node_name: &str) -> RescueDirectory {
        // The name of a finished file has no port, and its fields must not contain `:` or `_`.
        let ip = node_name.rsplit_once(':').map_or(node_name, |(ip, _)| ip);
        let sanitize = |name: &str| -> String {
            let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' };
            name.chars().filter(|c| !matches!(c, '[' | ']')).map(sanitize).collect()
        };
        RescueDirectory { config, node: sanitize(ip), temp_name: sanitize(node_name) }
    }

    /// Periodically deletes the unfinished files that any killed node has left. A node cannot rely
    /// on deleting only its own files after a restart: their names contain its address, and a new
    /// pod has a new address.
    pub async fn run_cleanup(self) {
        let mut at_startup = true;
        loop {
            let rescue_dir = self.clone();
            let _ = spawn_blocking(move || rescue_dir.remove_abandoned(at_startup)).await;
            at_startup = false;
            sleep(TEMP_FILE_CLEANUP_INTERVAL).await;
        }
    }

    /// Deletes abandoned unfinished files. At its start a node is not saving anything yet, so all
    /// of its own unfinished files are abandoned. Blocks.
    fn remove_abandoned(&self, at_startup: bool) {
        let own_prefix = format!("{RESCUE_PREFIX}{}.", self.temp_name);
        let Ok(entries) = fs::read_dir(&self.config.dir) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let modified = entry.metadata().and_then(|metadata| metadata.modified()).ok();
            let idle = modified.and_then(|time| time.elapsed().ok()).unwrap_or_default();
            let abandoned =
                idle >= TEMP_FILE_MAX_IDLE || (at_startup && name.starts_with(&own_prefix));
            if abandoned && name.starts_with(RESCUE_PREFIX) && name.ends_with(TEMP_SUFFIX) {
                // Another node may have deleted the file already.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Writes a copy, and returns the name of its file. After an error, or without `RdbChunk::End`,
    /// the file is deleted. Blocks.
    fn write(
        &self,
        header: FullSyncHeader,
        policy: SpacePolicy,
        chunks: mpsc::Receiver<RdbChunk>,
    ) -> Result<String, String> {
        let temp = self.path(&format!("{RESCUE_PREFIX}{}", self.temp_name));
        let mut temp = TempFile::create(temp).map_err(error_text)?;
        self.write_chunks(&mut temp, policy, chunks)?;
        let name = self.file_name(header, SystemTime::now());
        temp.persist(&self.path(&name)).map_err(error_text)?;
        self.evict_oldest(0, Some(&name));
        Ok(name)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.config.dir.join(name)
    }

    fn write_chunks(
        &self,
        temp: &mut TempFile,
        policy: SpacePolicy,
        mut chunks: mpsc::Receiver<RdbChunk>,
    ) -> Result<(), String> {
        let saved = match policy {
            SpacePolicy::EvictOldest => Vec::new(),
            SpacePolicy::FreeSpaceOnly => self.list().map_err(error_text)?,
        };
        let existing_bytes: u64 = saved.iter().map(|it| it.bytes).sum();
        let mut size: u64 = 0;
        loop {
            match chunks.blocking_recv() {
                Some(RdbChunk::Bytes(bytes)) => {
                    size += bytes.len() as u64;
                    let max = self.max_bytes(&saved, size);
                    if size > max {
                        return Err(format!("it is larger than --rescue-max-bytes {max}"));
                    }
                    if existing_bytes > 0 && existing_bytes + 2 * size > max {
                        return Err(self.no_space_message(existing_bytes, max));
                    }
                    match temp.write(&bytes) {
                        Err(error)
                            if is_disk_full(&error)
                                && policy == SpacePolicy::EvictOldest
                                && self.evict_oldest(size, None) =>
                        {
                            temp.write(&bytes).map_err(error_text)?;
                        }
                        written => written.map_err(error_text)?,
                    }
                }
                Some(RdbChunk::End) => return Ok(()),
                None => return Err("it was cancelled".to_owned()),
            }
        }
    }

    /// The limit for the `saved` copies together with a new one of `incoming` bytes.
    fn max_bytes(&self, saved: &[RescueFile], incoming: u64) -> u64 {
        if self.config.max_bytes != DEFAULT_MAX_BYTES {
            return self.config.max_bytes;
        }
        let largest = saved.iter().map(|it| it.bytes).fold(incoming, u64::max);
        DEFAULT_MAX_BYTES.max(largest.saturating_mul(DEFAULT_COPIES))
    }

    fn no_space_message(&self, existing_bytes: u64, max_bytes: u64) -> String {
        let dir = &self.config.dir;
        format!(
            "this node and the master save one copy each, and --rescue-max-bytes {max_bytes} has no room for both \
             beside the {existing_bytes} bytes of saved copies in {}: raise it, or move these files to another place",
            dir.display()
        )
    }

    /// Deletes the oldest copies until the remaining copies and `incoming` bytes are within the
    /// limit. Returns whether it deleted any.
    ///
    /// `newest` is the copy that was just saved. Only older copies are deleted: otherwise two nodes
    /// that save at the same time would delete each other's copy.
    fn evict_oldest(&self, incoming: u64, newest: Option<&str>) -> bool {
        let saved = self.list().unwrap_or_default();
        let mut total = incoming + saved.iter().map(|it| it.bytes).sum::<u64>();
        let (max, mut deleted) = (self.max_bytes(&saved, incoming), false);
        for old in saved.iter().take_while(|it| Some(&*it.name) != newest) {
            if total <= max {
                break;
            }
            let path = self.path(&old.name);
            match fs::remove_file(&path) {
                Ok(()) => tracing::info!(
                    event = "saved_copy_removed", file = %path.display(),
                    "removed an old saved copy"
                ),
                // Another node that is saving a copy too has deleted the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // Deleting the file is tried again after the next copy.
                Err(_) => continue,
            }
            total -= old.bytes;
            deleted = true;
        }
        deleted
    }

    /// All saved copies of all nodes, oldest first.
    fn list(&self) -> io::Result<Vec<RescueFile>> {
        let mut saved = Vec::new();
        for entry in fs::read_dir(&self.config.dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(name) = name.to_str()
                && let Some(timestamp) = rescue_timestamp(name)
                && let Ok(metadata) = entry.metadata()
                && metadata.is_file()
            {
                saved.push(RescueFile {
                    timestamp: timestamp.to_owned(),
                    name: name.to_owned(),
                    bytes: metadata.len(),
                });
            }
        }
        // Sort by time and then by name, so that all nodes see the same order.
        saved.sort();
        Ok(saved)
    }

    fn file_name(&self, header: FullSyncHeader, now: SystemTime) -> String {
        let FullSyncHeader { replid, offset } = header;
        format!(
            "{RESCUE_PREFIX}{}_{replid}_{offset}_{}{RESCUE_SUFFIX}",
            self.node,
            format_compact_utc(now)
        )
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RescueFile {
    timestamp: String,
    name: String,
    bytes: u64,
}

fn error_text(error: io::Error) -> String {
    error.to_string()
}

pub fn is_rescued_copy(file_name: &str) -> bool {
    rescue_timestamp(file_name).is_some()
}

/// The time in the name of a saved copy; `None` for other files.
fn rescue_timestamp(name: &str) -> Option<&str> {
    let fields: Vec<&str> =
        name.strip_prefix(RESCUE_PREFIX)?.strip_suffix(RESCUE_SUFFIX)?.split('_').collect();
    let [node, replid, offset, timestamp] = fields[..] else { return None };
    let is_ours = !node.is_empty()
        && ReplId::parse(replid).is_some()
        && offset.parse::<u64>().is_ok()
        && parse_compact_utc(timestamp).is_some();
    is_ours.then_some(timestamp)
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::thread;
    use std::time::{Duration, UNIX_EPOCH};

    use hive_election_api::HexId;
    use tempfile::{TempDir, tempdir};

    use super::*;

    /// A directory with these files, each given by its name, its length and the time since its last
    /// change.
    fn dir_with_files(files: &[(&str, usize, Duration)]) -> TempDir {
        let dir = tempdir().expect("a temporary directory");
        for (name, bytes, age) in files {
            let path = dir.path().join(name);
            fs::write(&path, vec![0; *bytes]).expect("a file");
            let file = File::options().write(true).open(path).expect("the file");
            file.set_modified(SystemTime::now() - *age).expect("an older file");
        }
        dir
    }

    /// The names of the files in this directory, sorted.
    fn file_names(dir: &TempDir) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("the directory exists").flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    fn rescue_dir(dir: &TempDir, node: &str) -> RescueDirectory {
        RescueDirectory::new(Rescue { dir: dir.path().to_owned(), max_bytes: 1000 }, node)
    }

    #[test]
    fn two_nodes_evict_at_the_same_time() {
        let old = format!("{RESCUE_PREFIX}10.0.0.9_{}_42_19700101T000000Z.rdb", "07".repeat(20));
        let dir = dir_with_files(&[(&old, 900, Duration::ZERO)]);
        let start_writer = |node| {
            let (chunks, receiver) = mpsc::channel(1);
            let rescue_dir = rescue_dir(&dir, node);
            let header = FullSyncHeader { replid: HexId([7; 20]), offset: 42 };
            let writer =
                thread::spawn(move || rescue_dir.write(header, SpacePolicy::EvictOldest, receiver));
            chunks.blocking_send(RdbChunk::Bytes(vec![0])).expect("the writer runs");
            (chunks, writer)
        };
        let both = [start_writer("10.0.0.1:6390"), start_writer("10.0.0.2:6390")];
        let saved = both.map(|(chunks, writer)| {
            // Sending fails if the writer has ended with an error, which `join` shows.
            let _ = chunks.blocking_send(RdbChunk::Bytes(vec![0; 400]));
            let _ = chunks.blocking_send(RdbChunk::End);
            writer.join().expect("no panic").expect("saved")
        });
        assert_eq!(file_names(&dir), saved);
    }

    /// Saves a copy of this size.
    fn save(dir: &TempDir, policy: SpacePolicy, bytes: usize) -> Result<String, String> {
        let (chunks, receiver) = mpsc::channel(3);
        // Two chunks, so that the limit can be exceeded in the middle of a copy.
        for chunk in
            [RdbChunk::Bytes(vec![0; bytes / 2]), RdbChunk::Bytes(vec![0; bytes - bytes / 2])]
        {
            chunks.try_send(chunk).expect("space in the channel");
        }
        chunks.try_send(RdbChunk::End).expect("space in the channel");
        // The offset gives copies that are saved within one second different names.
        let header = FullSyncHeader { replid: HexId([7; 20]), offset: bytes as u64 };
        rescue_dir(dir, "10.0.0.1:6390").write(header, policy, receiver)
    }

    fn file_of_day(day: u32) -> String {
        format!("{RESCUE_PREFIX}10.0.0.9_{}_42_197001{day:02}T000000Z.rdb", "07".repeat(20))
    }

    #[test]
    fn a_copy_that_cannot_be_saved_deletes_no_other_one() {
        let dir = dir_with_files(&[
            (&file_of_day(1), 400, Duration::ZERO),
            (&file_of_day(2), 400, Duration::ZERO),
        ]);
        let before = file_names(&dir);
        assert!(
            save(&dir, SpacePolicy::EvictOldest, 1001)
                .is_err_and(|reason| reason.contains("--rescue-max-bytes"))
        );
        let (chunks, receiver) = mpsc::channel(1);
        chunks.try_send(RdbChunk::Bytes(vec![0; 900])).expect("space in the channel");
        drop(chunks);
        let header = FullSyncHeader { replid: HexId([7; 20]), offset: 42 };
        let cancelled =
            rescue_dir(&dir, "10.0.0.1:6390").write(header, SpacePolicy::EvictOldest, receiver);
        insta::assert_snapshot!(cancelled.unwrap_err());
        assert_eq!(file_names(&dir), before);
        let saved = save(&dir, SpacePolicy::EvictOldest, 300).expect("saved");
        assert_eq!(file_names(&dir), [saved, file_of_day(2)]);
    }

    /// After a replica has saved its data, the master saves the same data too. Neither save may
    /// delete an older copy.
    #[test]
    fn a_manual_rescue_needs_free_space_for_two_copies() {
        let dir = dir_with_files(&[(&file_of_day(1), 400, Duration::ZERO)]);
        let refused =
            save(&dir, SpacePolicy::FreeSpaceOnly, 301).expect_err("no space for two copies");
        assert!(refused.contains(" 400 "), "{refused}");
        assert_eq!(file_names(&dir), [file_of_day(1)]);
        let own = save(&dir, SpacePolicy::FreeSpaceOnly, 300).expect("saved");
        let master_copy = save(&dir, SpacePolicy::EvictOldest, 299).expect("saved");
        assert_eq!(file_names(&dir), [master_copy, own, file_of_day(1)]);
    }

    #[test]
    fn only_the_default_limit_grows_with_the_copies() {
        let dir = tempdir().expect("a temporary directory");
        let add_copy = |day| {
            let file = File::create(dir.path().join(file_of_day(day)));
            file.and_then(|file| file.set_len(3 << 30)).expect("a sparse file");
        };
        let with_limit = |max_bytes| {
            RescueDirectory::new(Rescue { dir: dir.path().to_owned(), max_bytes }, "10.0.0.1:6390")
        };
        let save_for_restore = |max_bytes| {
            let (sender, chunks) = mpsc::channel(2);
            for chunk in [RdbChunk::Bytes(vec![0]), RdbChunk::End] {
                sender.try_send(chunk).expect("space in the channel");
            }
            let header = FullSyncHeader { replid: HexId([7; 20]), offset: 42 };
            with_limit(max_bytes).write(header, SpacePolicy::FreeSpaceOnly, chunks)
        };
        assert_eq!(with_limit(DEFAULT_MAX_BYTES).max_bytes(&[], 3 << 30), 12 << 30);
        (1..=2).for_each(add_copy);
        assert!(
            save_for_restore(2 << 30)
                .is_err_and(|reason| reason.contains(&(6_u64 << 30).to_string()))
        );
        let saved = save_for_restore(DEFAULT_MAX_BYTES).expect("the restore can be undone");
        assert_eq!(file_names(&dir), [saved.clone(), file_of_day(1), file_of_day(2)]);
        (3..=4).for_each(add_copy);
        with_limit(DEFAULT_MAX_BYTES).evict_oldest(0, Some(&saved));
        assert_eq!(file_names(&dir), [saved, file_of_day(2), file_of_day(3), file_of_day(4)]);
    }

    #[test]
    fn unfinished_files_of_killed_nodes_are_deleted() {
        let [busy, killed, own, other] = [
            "redis-hive_10.0.0.2.0.part",
            "redis-hive_10.0.0.3.0.part",
            "redis-hive_10.0.0.1-6390.0.part",
            "notes.part",
        ];
        let new = Duration::ZERO;
        let files = [(busy, 1, new), (killed, 1, TEMP_FILE_MAX_IDLE), (own, 1, new)];
        let dir = dir_with_files(&[&files[..], &[(other, 1, TEMP_FILE_MAX_IDLE)]].concat());
        let rescue_dir = rescue_dir(&dir, "10.0.0.1:6390");
        rescue_dir.remove_abandoned(false);
        assert_eq!(file_names(&dir), [other, own, busy]);
        rescue_dir.remove_abandoned(true);
        assert_eq!(file_names(&dir), [other, busy]);
    }

    #[test]
    fn only_the_names_of_saved_copies_are_ours() {
        let rescue = Rescue { dir: PathBuf::new(), max_bytes: 0 };
        for node in ["10.0.0.1:6390", "[fd00::1]:6390", "odd_name"] {
            let header = FullSyncHeader { replid: HexId([7; 20]), offset: 42 };
            let name = RescueDirectory::new(rescue.clone(), node).file_name(header, UNIX_EPOCH);
            assert_eq!(rescue_timestamp(&name), Some("19700101T000000Z"), "{name}");
        }
        let id = "07".repeat(20);
        for name in [
            "dump.rdb".to_owned(),
            "redis-hive_10.0.0.1.part".to_owned(),
            format!("redis-hive_10.0.0.1_{id}_42_19700101T000000Z.rdb.bak"),
            format!("redis-hive_10.0.0.1_{id}_42_19700101T000000.rdb"),
            format!("redis-hive_10.0.0.1_{id}_x_19700101T000000Z.rdb"),
            format!("redis-hive_{id}_42_19700101T000000Z.rdb"),
            "redis-hive_notes_about_old_copies.rdb".to_owned(),
        ] {
            assert_eq!(rescue_timestamp(&name), None, "{name}");
        }
    }
}
