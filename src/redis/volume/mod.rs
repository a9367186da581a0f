//! The volume of `--persistence aof`: one task that keeps the record, which says how recent the AOF
//! of the local Redis is, and executes the election's [`VolumeOrder`]s one after another.
//!
//! A record never claims more than the disk has (ELECTION 9.1), because after an outage the disk
//! with the best record overwrites all others. [`VolumeTask::write_record`] has the steps for that.
//! The disk is only touched on threads for blocking work, so it cannot delay a heartbeat.

mod aof;
mod before_start;
mod history_file;
mod loading;
mod record_file;
mod rescued_aofs;
mod shard_volume;
mod unloaded_files;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

pub use self::history_file::HistoryFile;
pub use aof::AOF_SETTINGS;
use aof::{Aof, AofFiles, with_path};
pub use before_start::forget_last_write;
use hive_election_api::{
    Epoch, Input, Record, ReplId, RunId, Version, VolumeInput, VolumeOrder, VolumeResult,
};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
pub use loading::replay_problem;
pub(crate) use loading::{LoadCheck, Withheld};
use record_file::{Entry, RecordFile};
pub(crate) use rescued_aofs::is_kept;
pub use shard_volume::{
    FirstRewrite, ShardOrder, ShardRecord, ShardVolume, ShardVolumeState, start_failure,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::client::{Connector, RedisConnection, RedisReply};
use crate::diagnostics::StatusRegistry;
use crate::info::info_field;
use crate::settings::{RedisConfigValues, read_settings};
use crate::timing::REPLY_TIMEOUT;

/// The interval at which the free space, `appendfsync` and the files of the AOF are looked at.
const VOLUME_INSPECTION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a record waits for Redis to write its buffer, which Redis does within two seconds, and
/// the interval at which Redis is asked meanwhile.
const AOF_FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const AOF_FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often a record is begun again at once because a rewrite of the AOF began or ended meanwhile.
const MAX_ATTEMPTS: u32 = 3;

/// The master of a shard records once a second while its sidecar runs and its disk keeps up.
const MAX_UNRECORDED_SECONDS: u64 = 3;

/// As the number of a record's base file: no rewrite has a higher one, so none counts as the
/// recorded files.
const NO_REWRITES: u64 = u64::MAX;

/// The handle of the task.
#[derive(Clone)]
pub(crate) struct Volume(mpsc::UnboundedSender<Request>);

enum Request {
    Read { run_id: RunId, reply: oneshot::Sender<Result<(), NotDone>> },
    Execute { run_id: RunId, order: VolumeOrder, reply: oneshot::Sender<Result<(), NotDone>> },
    Order { id: u64, run_id: RunId, order: VolumeOrder },
}

/// Why something was not done, as the end of a sentence.
pub(crate) enum NotDone {
    /// It will work later, without a person.
    Postponed(&'static str),
    Failed(String),
}

const REDIS_IS_SILENT: NotDone = NotDone::Postponed("Redis does not answer");
const AWAITS_REWRITE: NotDone = NotDone::Postponed(
    "Redis has not rewritten its AOF since its full sync; if that lasts, its log has the reason, \
     such as a full disk",
);

impl From<io::Error> for NotDone {
    fn from(error: io::Error) -> NotDone {
        NotDone::Failed(error.to_string())
    }
}

impl Volume {
    /// Returns the handle, and the task for the caller to spawn.
    pub fn new(
        data_dir: PathBuf,
        connector: Connector,
        registry: StatusRegistry,
        inputs: mpsc::Sender<Input>,
    ) -> (Volume, impl Future<Output = ()>) {
        let (sender, requests) = mpsc::unbounded_channel();
        (Volume(sender), VolumeTask::new(data_dir, connector, registry, inputs).run(requests))
    }

    /// Reports the record of this Redis process to the election, once.
    pub async fn read(&self, run_id: RunId) -> Result<(), NotDone> {
        let (reply, result) = oneshot::channel();
        let _ = self.0.send(Request::Read { run_id, reply });
        result.await.unwrap_or(Err(NotDone::Postponed("the node is stopping")))
    }

    /// Executes an order that does not come from the election.
    async fn execute(&self, run_id: RunId, order: VolumeOrder) -> Result<(), NotDone> {
        let (reply, result) = oneshot::channel();
        let _ = self.0.send(Request::Execute { run_id, order, reply });
        result.await.unwrap_or(Err(NotDone::Postponed("the node is stopping")))
    }

    pub fn send_order(&self, id: u64, run_id: RunId, order: VolumeOrder) {
        // Sending only fails while the node is stopping.
        let _ = self.0.send(Request::Order { id, run_id, order });
    }
}

struct VolumeTask {
    connector: Connector,
    /// The connection to the local Redis, and the process that answers on it.
    connection: Option<(RunId, Arc<RedisConnection>)>,
    registry: StatusRegistry,
    inputs: mpsc::Sender<Input>,
    disk: Arc<Mutex<Disk>>,
    /// The Redis process whose record the election has got.
    run: Option<RedisRun>,
    /// The latest state, if Redis was known to append every write to the files of its manifest.
    appending: Option<AofState>,
}

#[derive(Clone)]
struct RedisRun {
    id: RunId,
    aof: Aof,
    /// What the election was last told.
    fsyncs_always: bool,
}

impl VolumeTask {
    fn new(
        data_dir: PathBuf,
        connector: Connector,
        registry: StatusRegistry,
        inputs: mpsc::Sender<Input>,
    ) -> VolumeTask {
        let disk = Disk { data_dir, record_file: None, synced: AofFiles::default() };
        let disk = Arc::new(Mutex::new(disk));
        VolumeTask {
            connector,
            connection: None,
            registry,
            inputs,
            disk,
            run: None,
            appending: None,
        }
    }

    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        let mut inspections = interval(VOLUME_INSPECTION_INTERVAL);
        inspections.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                request = requests.recv() => match request {
                    None => return,
                    // The caller has stopped waiting, and has asked again.
                    Some(Request::Read { reply, .. }) if reply.is_closed() => {}
                    Some(Request::Read { run_id, reply }) => _ = reply.send(self.read(run_id).await),
                    Some(Request::Execute { run_id, order, reply }) => {
                        let _ = reply.send(self.execute(run_id, order).await);
                    }
                    Some(Request::Order { id, run_id, order }) => {
                        let result = match self.execute(run_id, order).await {
                            Ok(()) => VolumeResult::Done,
                            Err(NotDone::Postponed(_)) => VolumeResult::Postponed,
                            Err(NotDone::Failed(_)) => VolumeResult::Failed,
                        };
                        self.report(VolumeInput::Done { id, result }).await;
                    }
                },
                // What fails here fails in the next order too, and is reported there.
                _ = inspections.tick() => drop(self.inspect().await),
            }
        }
    }

    async fn read(&mut self, run_id: RunId) -> Result<(), NotDone> {
        if self.run.as_ref().is_some_and(|run| run.id == run_id) {
            return Ok(());
        }
        (self.run, self.appending) = (None, None);
        let settings = self.read_settings(run_id).await?;
        let fsyncs_always = fsyncs_always(&settings);
        // Redis 6.2 would refuse this `INFO`, and the error would hide that it is too old.
        let is_rewriting = Aof::locate(Path::new(""), &settings).is_ok() && {
            let state = self.read_state(run_id).await?;
            state.is_rewriting || state.is_rewrite_scheduled
        };
        let (aof, record) = self.on_disk(move |disk| disk.load(&settings, is_rewriting)).await?;
        self.run = Some(RedisRun { id: run_id, aof, fsyncs_always });
        self.registry.update_volume(|status| status.not_recorded = None);
        self.report(VolumeInput::FsyncsAlways(fsyncs_always)).await;
        self.report(VolumeInput::Read { run_id, record }).await;
        Ok(())
    }

    async fn execute(&mut self, run_id: RunId, order: VolumeOrder) -> Result<(), NotDone> {
        let run = self.run.clone().filter(|run| run.id == run_id);
        let run = run.ok_or(NotDone::Postponed("Redis has restarted"))?;
        match order {
            VolumeOrder::Write(record) => self.write_and_count(&run, record, None).await,
            VolumeOrder::CountUntil(epoch) => {
                let result =
                    self.on_disk(move |disk| disk.count_until(epoch)).await.map_err(NotDone::from);
                result.inspect_err(|reason| self.count_failure(reason))
            }
            VolumeOrder::Void => {
                let result = self.on_disk(Disk::erase_record).await.map_err(NotDone::from);
                result.inspect_err(|reason| self.count_failure(reason))
            }
            VolumeOrder::Rescue { keep } => {
                match self.on_disk(move |disk| disk.rescue(&run.aof, keep)).await {
                    Ok(dir) => {
                        self.registry.record_rescue(dir.display().to_string());
                        Ok(())
                    }
                    Err(error) => {
                        let problem =
                            Problem::new(Code::RescueFails, &[&self.connector.endpoint, &error]);
                        self.registry.add_warning(problem);
                        Err(error.into())
                    }
                }
            }
        }
    }

    async fn write_and_count(
        &mut self,
        run: &RedisRun,
        record: Record,
        time: Option<u64>,
    ) -> Result<(), NotDone> {
        let started_at = Instant::now();
        self.write_record(run, record, time)
            .await
            .inspect_err(|reason| self.count_failure(reason))?;
        self.registry.update_volume(|status| {
            status.records += 1;
            status.record_duration = started_at.elapsed();
            status.not_recorded = None;
        });
        Ok(())
    }

    fn count_failure(&self, reason: &NotDone) {
        self.registry.update_volume(|status| {
            let text = match reason {
                NotDone::Postponed(text) => (*text).to_owned(),
                NotDone::Failed(text) => {
                    status.record_failures += 1;
                    text.clone()
                }
            };
            let since = status.not_recorded.take().map_or_else(Instant::now, |(since, _)| since);
            status.not_recorded = Some((since, text));
        });
    }

    /// Writes a record of a position that Redis has already reached.
    async fn write_record(
        &mut self,
        run: &RedisRun,
        record: Record,
        time: Option<u64>,
    ) -> Result<(), NotDone> {
        let mut last_error = NotDone::Postponed("Redis keeps rewriting its AOF");
        for _ in 0..MAX_ATTEMPTS {
            let before = self.await_flush(run.id).await?;
            let aof = run.aof.clone();
            let listed = self.on_disk(move |_| Ok((aof.list()?, aof.has_temp_file()))).await;
            // Redis may have been in the middle of a write when the lengths were read. After this
            // reply that write is whole, so no later load cuts the file below the recorded length.
            let after = self.read_state(run.id).await?;
            if !after.has_files_of(&before) || self.awaits_first_rewrite(&after) {
                continue;
            }
            let written = match listed {
                // Without a running rewrite, the file was left by a Redis that was killed.
                Ok((_, true)) if after.is_rewriting => return Err(AWAITS_REWRITE),
                Ok((files, _)) => {
                    let (aof, entry) =
                        (run.aof.clone(), Entry { record: record.clone(), files, time });
                    self.on_disk(move |disk| disk.sync_and_record(&aof, entry)).await
                }
                Err(error) => Err(error),
            };
            match written {
                // A rewrite that has just ended deletes the old files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => last_error = error.into(),
                result => return Ok(result?),
            }
        }
        Err(last_error)
    }

    /// Waits until Redis has given the kernel every write that it has executed so far. With
    /// `everysec`, Redis holds writes back for up to two seconds while the disk is busy.
    async fn await_flush(&mut self, run_id: RunId) -> Result<AofState, NotDone> {
        let started_at = Instant::now();
        let mut first = self.read_recordable_state(run_id).await?;
        let mut state = first;
        while state.buffered > 0 && state.size < first.size.saturating_add(first.buffered) {
            if started_at.elapsed() > AOF_FLUSH_TIMEOUT {
                return Err(NotDone::Postponed("Redis waits for the disk"));
            }
            // The buffer is usually written before Redis sends its reply.
            if state != first || started_at.elapsed() > AOF_FLUSH_POLL_INTERVAL {
                sleep(AOF_FLUSH_POLL_INTERVAL).await;
            }
            state = self.read_recordable_state(run_id).await?;
            if !state.has_files_of(&first) {
                first = state;
            }
        }
        Ok(state)
    }

    async fn read_recordable_state(&mut self, run_id: RunId) -> Result<AofState, NotDone> {
        let state = self.read_state(run_id).await?;
        if state.write_fails {
            let reason = "Redis cannot write its AOF, because the disk is full or broken";
            return Err(NotDone::Failed(reason.to_owned()));
        }
        if state.is_loading {
            return Err(NotDone::Postponed("Redis is loading its data"));
        }
        if !state.is_enabled {
            // Redis also switches the AOF off from the start of a full sync until that succeeds.
            let settings = self.read_settings(run_id).await?;
            Aof::locate(Path::new(""), &settings).map_err(NotDone::Failed)?;
        }
        if self.awaits_first_rewrite(&state) { Err(AWAITS_REWRITE) } else { Ok(state) }
    }

    /// Whether the files may lack the data of Redis, by the `state` that was read last. The rewrite
    /// after a full sync stays scheduled until it has succeeded. Any other rewrite may wait or fail
    /// without harm, because Redis continues with its old files.
    fn awaits_first_rewrite(&self, state: &AofState) -> bool {
        !state.is_enabled || (state.is_rewrite_scheduled && self.appending.is_none())
    }

    /// Updates the status, and records again after a rewrite: only a record of the new files shows
    /// later whether they are whole.
    async fn inspect(&mut self) -> Result<(), NotDone> {
        let Some(mut run) = self.run.clone() else { return Ok(()) };
        let aof = run.aof.clone();
        let facts = self.on_disk(move |disk| disk.inspect(&aof)).await?;
        self.registry.update_volume(|status| {
            (status.total_bytes, status.free_bytes) = facts.space;
            (status.aof_bytes, status.rescued) = (facts.aof_bytes, facts.rescued);
            status.base_bytes = facts.base_bytes;
        });
        let always = fsyncs_always(&self.read_settings(run.id).await?);
        if always != std::mem::replace(&mut run.fsyncs_always, always) {
            self.run = Some(run.clone());
            self.report(VolumeInput::FsyncsAlways(always)).await;
        }
        let AofState { write_fails, rewrite_fails, .. } = self.read_state(run.id).await?;
        self.registry.update_volume(|status| {
            (status.fsync_always, status.write_fails) = (always, write_fails);
            status.rewrite_fails = rewrite_fails;
        });
        match facts.outdated_record {
            Some((record, time)) => self.write_and_count(&run, record, time).await,
            None => Ok(()),
        }
    }

    async fn read_state(&mut self, run_id: RunId) -> Result<AofState, NotDone> {
        let connection = self.connect(run_id).await?;
        let query = connection.query(&["INFO", "persistence", "replication"]);
        match timeout(REPLY_TIMEOUT.get(), query).await {
            Ok(RedisReply::Text(text)) => {
                let state = AofState::parse(&text);
                self.appending = state.is_appending(self.appending).then_some(state);
                Ok(state)
            }
            Ok(RedisReply::Error(text) | RedisReply::Denied(text)) => {
                Err(NotDone::Failed(format!("Redis refuses INFO: {text}")))
            }
            _ => Err(REDIS_IS_SILENT),
        }
    }

    async fn read_settings(&mut self, run_id: RunId) -> Result<RedisConfigValues, NotDone> {
        let connection = self.connect(run_id).await?;
        // One name in each command, which every version accepts.
        let query = read_settings(&connection, Version::default(), &AOF_SETTINGS);
        let reply =
            timeout(REPLY_TIMEOUT.get(), query).await.ok().flatten().ok_or(REDIS_IS_SILENT)?;
        reply.map_err(|text| NotDone::Failed(format!("Redis refuses CONFIG GET: {text}")))
    }

    /// A connection to this Redis process, and to no later one.
    async fn connect(&mut self, run_id: RunId) -> Result<Arc<RedisConnection>, NotDone> {
        if let Some((_, connection)) =
            self.connection.as_ref().filter(|(id, it)| *id == run_id && !it.is_closed())
        {
            return Ok(connection.clone());
        }
        match timeout(REPLY_TIMEOUT.get(), self.connector.connect_and_info()).await {
            Ok(Ok((connection, RedisReply::Text(info))))
                if info_field(&info, "run_id").and_then(RunId::parse) == Some(run_id) =>
            {
                self.connection = Some((run_id, connection.clone()));
                Ok(connection)
            }
            _ => Err(REDIS_IS_SILENT),
        }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.registry.update_volume(|status| status.busy_since = Some(Instant::now()));
        let disk = self.disk.clone();
        let result = spawn_blocking(move || work(&mut lock(&disk))).await;
        self.registry.update_volume(|status| status.busy_since = None);
        result?
    }

    async fn report(&self, input: VolumeInput) {
        // Sending only fails while the node is stopping.
        let _ = self.inputs.send(Input::Volume(input)).await;
    }
}

fn fsyncs_always(settings: &RedisConfigValues) -> bool {
    settings.get("appendfsync").is_some_and(|value| value == "always")
}

/// What `INFO` shows of the AOF.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AofState {
    is_loading: bool,
    is_enabled: bool,
    is_rewriting: bool,
    is_rewrite_scheduled: bool,
    write_fails: bool,
    rewrite_fails: bool,
    /// The number of rewrites that have begun.
    rewrites: u64,
    /// The bytes in all files.
    size: u64,
    /// The bytes that Redis has not written yet.
    buffered: u64,
    stream: StreamState,
}

/// What shows whether a Redis has had a full sync, or has executed writes, between two readings.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StreamState {
    is_master: bool,
    replids: [Option<ReplId>; 2],
    offset: u64,
    /// The offset of the oldest byte in the backlog. A full sync begins a new backlog.
    backlog_start: Option<u64>,
    /// `rdb_changes_since_last_save`
    changes: u64,
}

impl StreamState {
    /// Whether no full sync can have happened since `earlier`.
    fn continues(&self, earlier: &StreamState) -> bool {
        let Some(replid) = earlier.replids[0].map(Some) else { return false };
        // A Redis gets a new replication id whenever it becomes a master.
        let has_stayed_master = self.is_master && self.replids[0] == replid;
        let has_same_backlog = self.backlog_start.is_some_and(|start| start <= earlier.offset);
        has_stayed_master || (self.replids.contains(&replid) && has_same_backlog)
    }
}

impl AofState {
    fn parse(info: &str) -> AofState {
        let number = |name| info_field(info, name).and_then(|it| it.parse::<u64>().ok());
        let is_set = |name| number(name) == Some(1);
        AofState {
            is_loading: is_set("loading") || is_set("async_loading"),
            is_enabled: is_set("aof_enabled"),
            is_rewriting: is_set("aof_rewrite_in_progress"),
            is_rewrite_scheduled: is_set("aof_rewrite_scheduled"),
            write_fails: info_field(info, "aof_last_write_status") == Some("err"),
            rewrite_fails: info_field(info, "aof_last_bgrewrite_status") == Some("err"),
            rewrites: number("aof_rewrites").unwrap_or(0),
            size: number("aof_current_size").unwrap_or(0),
            // A server that hides its buffer must not be taken for one that has written it.
            buffered: number("aof_buffer_length").unwrap_or(u64::MAX),
            stream: StreamState {
                is_master: info_field(info, "role") == Some("master"),
                replids: ["master_replid", "master_replid2"]
                    .map(|name| info_field(info, name).and_then(ReplId::parse)),
                offset: number("master_repl_offset").unwrap_or(0),
                backlog_start: number("repl_backlog_first_byte_offset")
                    .filter(|_| is_set("repl_backlog_active")),
                changes: number("rdb_changes_since_last_save").unwrap_or(0),
            },
        }
    }

    /// Whether Redis is known to append every write to the files of its manifest. `INFO` looks the
    /// same for a `BGREWRITEAOF` that waits for another child process, and for the first rewrite
    /// after a full sync or `appendonly yes`, before which Redis appends nothing. So a scheduled
    /// rewrite is harmless only if Redis was appending at the `previous` reading, and has shown no
    /// sign of either since.
    fn is_appending(&self, previous: Option<AofState>) -> bool {
        let bytes = |state: &AofState| state.size.saturating_add(state.buffered);
        let continues = |previous: AofState| {
            let has_skipped_writes =
                self.stream.changes > previous.stream.changes && bytes(self) <= bytes(&previous);
            self.rewrites == previous.rewrites
                && self.stream.continues(&previous.stream)
                && !has_skipped_writes
        };
        self.is_enabled
            && !self.is_loading
            && !self.is_rewriting
            && (!self.is_rewrite_scheduled || previous.is_some_and(continues))
    }

    /// Whether nothing but writes has happened since `earlier`.
    fn has_files_of(&self, earlier: &AofState) -> bool {
        let AofState { size, buffered, stream, .. } = *earlier;
        AofState { size, buffered, stream, ..*self } == *earlier
    }
}

/// The files in `--data-dir`. All methods block.
struct Disk {
    data_dir: PathBuf,
    record_file: Option<RecordFile>,
    /// The files as this process has last synced them.
    synced: AofFiles,
}

struct DiskFacts {
    /// The size of the volume, and its free bytes.
    space: (u64, u64),
    aof_bytes: u64,
    base_bytes: u64,
    rescued: Vec<String>,
    /// The record, if it names other files than the AOF has now, and its time if that still holds.
    outdated_record: Option<(Record, Option<u64>)>,
}

impl Disk {
    fn record_file(&mut self) -> io::Result<&mut RecordFile> {
        let file = self.record_file.take().map_or_else(|| RecordFile::open(&self.data_dir), Ok)?;
        Ok(self.record_file.insert(file))
    }

    /// Finds the AOF of a new Redis process and its record. Erases a void record.
    fn load(
        &mut self,
        settings: &RedisConfigValues,
        is_rewriting: bool,
    ) -> io::Result<(Aof, Option<Record>)> {
        // A person may have replaced any file since the previous Redis ended.
        (self.record_file, self.synced) = (None, AofFiles::default());
        let aof = match Aof::locate(&self.data_dir, settings) {
            Ok(aof) => aof,
            Err(reason) => {
                self.distrust_rewrites()?;
                return Err(io::Error::other(reason));
            }
        };
        let (files, dir) = (aof.list()?, self.data_dir.clone());
        let file = self.record_file()?;
        let loss = file.contents.entry.as_ref().and_then(|entry| match entry.files.base_number {
            NO_REWRITES if is_rewriting => {
                Some("Redis replaces it without having loaded it".into())
            }
            _ => files
                .find_loss(&entry.files)
                .or_else(|| before_start::find_loss(&dir, file.contents.sequence, &entry.files)),
        });
        let damage = file.contents.is_damaged.then(|| "its file is damaged".to_owned());
        if let Some(reason) = loss.or(damage) {
            tracing::warn!(
                event = "record_void",
                reason,
                "the record does not describe the AOF: any disk with a record ranks before this one"
            );
            file.erase()?;
        }
        Ok((aof, file.contents.entry.as_ref().map(|entry| entry.record.clone())))
    }

    /// Keeps the record valid only for the files that it names. This Redis has not loaded them, so
    /// `CONFIG SET appendonly yes` would rewrite them without their data.
    fn distrust_rewrites(&mut self) -> io::Result<()> {
        match RecordFile::peek(&self.data_dir)?.entry {
            Some(mut entry) if entry.files.base_number != NO_REWRITES => {
                entry.files.base_number = NO_REWRITES;
                self.record_file()?.write(entry)
            }
            _ => Ok(()),
        }
    }

    fn sync_and_record(&mut self, aof: &Aof, entry: Entry) -> io::Result<()> {
        aof.sync(&entry.files, &self.synced)?;
        self.synced.clone_from(&entry.files);
        self.record_file()?.write(entry)
    }

    fn count_until(&mut self, epoch: Option<Epoch>) -> io::Result<()> {
        let file = self.record_file()?;
        let Some(mut entry) = file.contents.entry.clone() else { return file.erase() };
        entry.record.counts_until = entry.record.counts_until.and(epoch);
        // If one slot is damaged later, the other must not bring the earlier count back.
        file.write(entry.clone())?;
        file.write(entry)
    }

    fn erase_record(&mut self) -> io::Result<()> {
        self.record_file()?.erase()
    }

    fn rescue(&mut self, aof: &Aof, keep: bool) -> io::Result<PathBuf> {
        let dir = rescued_aofs::rescue(&self.data_dir, aof, keep, SystemTime::now())?;
        rescued_aofs::remove_oldest(&self.data_dir, &dir, read_space(&self.data_dir)?.0);
        Ok(dir)
    }

    fn inspect(&mut self, aof: &Aof) -> io::Result<DiskFacts> {
        let files = aof.list()?;
        let is_outdated = |entry: &&Entry| {
            files.base_number != entry.files.base_number && files.find_loss(&entry.files).is_none()
        };
        let entry = self.record_file()?.contents.entry.as_ref().filter(is_outdated).cloned();
        let rescued = |dir: &PathBuf| dir.display().to_string();
        Ok(DiskFacts {
            outdated_record: entry
                .map(|entry| (entry.record.clone(), time_if_last(&self.data_dir, aof, &entry))),
            space: read_space(&self.data_dir)?,
            aof_bytes: files.bytes(),
            base_bytes: files.base_bytes(),
            rescued: rescued_aofs::list(&self.data_dir).iter().map(rescued).collect(),
        })
    }
}

/// The time of a record, if no client has written more than [`MAX_UNRECORDED_SECONDS`] later.
fn time_if_last(data_dir: &Path, aof: &Aof, entry: &Entry) -> Option<u64> {
    entry.time.filter(|time| {
        let limit = time.saturating_add(MAX_UNRECORDED_SECONDS);
        before_start::last_write(data_dir, *time).is_some_and(|written| written <= limit)
            || aof.ends_by(&entry.files, limit).unwrap_or(false)
    })
}

/// The size of the volume with this directory, and its free bytes.
fn read_space(dir: &Path) -> io::Result<(u64, u64)> {
    let stats = rustix::fs::statvfs(dir).map_err(|error| with_path(dir)(error.into()))?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok((bytes(stats.f_blocks), bytes(stats.f_bavail)))
}

/// What `redis-hive check` finds on a volume.
pub struct VolumeReport {
    pub status: crate::VolumeStatus,
    /// The record, or why it is void.
    pub record: Result<Option<Record>, String>,
}

/// Examines the volume of a Redis with these [`AOF_SETTINGS`], and changes nothing. Blocks.
///
/// # Errors
///
/// Why a node cannot use it, and what to change.
pub fn examine_volume(
    data_dir: &Path,
    settings: &RedisConfigValues,
) -> Result<VolumeReport, String> {
    let aof = Aof::locate(data_dir, settings)?;
    let examine = || -> io::Result<VolumeReport> {
        // The record comes first, because a running node may write a newer one at any time.
        let (contents, files) = (RecordFile::peek(data_dir)?, aof.list()?);
        for (name, _) in &files.files {
            let path = aof.dir.join(name);
            std::fs::File::open(&path).map_err(with_path(&path))?;
        }
        let (total_bytes, free_bytes) = read_space(data_dir)?;
        let (aof_bytes, fsync_always) = (files.bytes(), fsyncs_always(settings));
        let status = crate::VolumeStatus {
            total_bytes,
            free_bytes,
            aof_bytes,
            base_bytes: files.base_bytes(),
            fsync_always,
            ..Default::default()
        };
        let record = match contents.entry {
            None if contents.is_damaged => Err("its file is damaged".to_owned()),
            None => Ok(None),
            Some(entry) => files.find_loss(&entry.files).map_or(Ok(Some(entry.record)), Err),
        };
        Ok(VolumeReport { status, record })
    };
    examine().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first field with a name counts, so `fields` replace those of an idle replica.
    fn state(fields: &str) -> AofState {
        let idle = format!(
            "role:slave master_replid:{} master_repl_offset:500 repl_backlog_active:1 \
             repl_backlog_first_byte_offset:100 aof_enabled:1 aof_rewrites:1 aof_current_size:90 \
             aof_buffer_length:0 rdb_changes_since_last_save:7",
            "a".repeat(40)
        );
        AofState::parse(&format!("{fields} {idle}").replace(' ', "\r\n"))
    }

    #[test]
    fn a_scheduled_rewrite_is_harmless_only_without_a_sign_of_a_full_sync() {
        let (old, new) = ("a".repeat(40), "b".repeat(40));
        for (fields, is_harmless) in [
            ("master_repl_offset:600 rdb_changes_since_last_save:8 aof_current_size:99", true),
            ("role:master repl_backlog_first_byte_offset:900", true),
            (&format!("role:master master_replid:{new} master_replid2:{old}"), true),
            ("repl_backlog_first_byte_offset:501", false),
            (&format!("master_replid:{new}"), false),
            ("aof_rewrites:2", false),
            ("rdb_changes_since_last_save:8", false),
        ] {
            let now = state(&format!("aof_rewrite_scheduled:1 {fields}"));
            assert_eq!(now.is_appending(Some(state(""))), is_harmless, "{fields}");
            assert!(!now.is_appending(None), "{fields}");
        }
    }
}
