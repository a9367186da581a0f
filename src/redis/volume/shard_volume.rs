//! The volume of a node of Redis Cluster. It has the record and the checks of a hive's volume,
//! behind an interface without the types of the election.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use hive_election_api::{
    Epoch, HexId, Input, Position, Record, RunId, Term, VolumeInput, VolumeOrder, WriteLevel,
};
use hive_status::problem::{Code, Problem};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::aof::{Aof, sync_path};
use super::loading::{INCOMPLETE, Load, ScriptNotes, Stage, has_skipped_commands};
use super::record_file::RecordFile;
use super::{
    AofState, Disk, NotDone, REDIS_IS_SILENT, VOLUME_INSPECTION_INTERVAL, VolumeTask, read_space,
    record_file, time_if_last,
};
use crate::client::{Connector, RedisConnection};
use crate::diagnostics::{LocalRedisStatus, StatusRegistry, VolumeStatus};

/// Version 0.2.0 changes the data of a shard and leaves the record as it is. But its start script
/// deletes files with such a name, so a record is void without this file.
const RECORD_MARKER: &str = "temp-record.rdb";
const RECORD_MARKER_TEXT: &str = "Without this file, redis-hive.record is void.\n";
/// Redis exits if it cannot write its `nodes.conf`.
const MIN_FREE_BYTES: u64 = 64 << 10;

/// How recent a copy is: a position in the replication stream of its shard, up to which the files
/// have everything. Sidecars exchange it as JSON. The default marks files that have lost data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The config epoch of the master whose data this is.
    pub epoch: u64,
    /// Grows from 1 with each new stream of that master, as after a restart. So two records with the
    /// same epoch and term have offsets that compare.
    pub term: u64,
    pub replid: String,
    pub offset: u64,
    /// The master has writes beyond its record.
    pub was_master: bool,
    /// The IDs of the nodes that cannot be current, because this master has long had no contact with
    /// them. They do not become current again while a record lists them.
    #[serde(default)]
    pub absent: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct ShardVolumeState {
    pub record: Option<ShardRecord>,
    /// The record is from a Redis with `everysec`, and clients have only written for seconds after it.
    pub ends_at_record: bool,
    /// [`ShardOrder::Rescue`] has succeeded since the last record.
    pub is_rescued: bool,
    /// Why the copy must not become the master: the volume may have more than Redis has loaded.
    pub withheld: Option<Problem>,
    pub problem: Option<Problem>,
    pub status: VolumeStatus,
}

/// What the task does next. The state shows when that has succeeded.
#[derive(Clone, Debug)]
pub enum ShardOrder {
    /// Writes a position that Redis has reached. The Unix time is only for a Redis with `everysec`
    /// and `aof-timestamp-enabled`.
    Record(ShardRecord, Option<u64>),
    Erase,
    /// Keeps the files of the AOF under `rescued/`.
    Rescue,
}

/// The handle of the task for one Redis process. Dropping it ends the task.
pub struct ShardVolume {
    wanted: watch::Sender<ShardOrder>,
    state: watch::Receiver<Option<ShardVolumeState>>,
    _task: AbortOnDropHandle<()>,
}

impl ShardVolume {
    /// Redis must have loaded its data. `stored_keys` is the number of its keys, if it has had no
    /// other data since.
    pub fn start(
        dir: PathBuf,
        connector: Connector,
        connection: Arc<RedisConnection>,
        run_id: &str,
        stored_keys: Option<u64>,
    ) -> ShardVolume {
        let ((registry, status), (sender, inputs)) = (StatusRegistry::new(), mpsc::channel(4));
        let run_id = RunId::parse(run_id).unwrap_or_default();
        let mut volume = VolumeTask::new(dir.clone(), connector, registry, sender);
        volume.connection = Some((run_id, connection.clone()));
        let ((wanted, orders), (publisher, state)) =
            (watch::channel(ShardOrder::Erase), watch::channel(None));
        let task = ShardVolumeTask {
            dir,
            volume,
            connection,
            run_id,
            inputs,
            status,
            stored_keys,
            is_incomplete: false,
            replay_cure: None,
            state: ShardVolumeState::default(),
        };
        let _task = AbortOnDropHandle::new(tokio::spawn(task.run(orders, publisher)));
        ShardVolume { wanted, state, _task }
    }

    /// `None` until the volume has been read.
    pub fn state(&self) -> Option<ShardVolumeState> {
        self.state.borrow().clone()
    }

    /// Replaces an order that the task has not begun yet.
    pub fn order(&self, order: ShardOrder) {
        self.wanted.send_replace(order);
    }
}

struct ShardVolumeTask {
    dir: PathBuf,
    volume: VolumeTask,
    connection: Arc<RedisConnection>,
    run_id: RunId,
    inputs: mpsc::Receiver<Input>,
    status: watch::Receiver<LocalRedisStatus>,
    stored_keys: Option<u64>,
    is_incomplete: bool,
    replay_cure: Option<String>,
    state: ShardVolumeState,
}

impl ShardVolumeTask {
    async fn run(
        mut self,
        mut orders: watch::Receiver<ShardOrder>,
        publisher: watch::Sender<Option<ShardVolumeState>>,
    ) {
        while let Err(reason) = self.open().await {
            if let NotDone::Failed(reason) = reason {
                let problem = Some(Problem::new(Code::ClusterVolumeUnusable, &[&"use", &reason]));
                // Taking a record that cannot be read for none would let an older disk win.
                let has_record = self.dir.join(record_file::FILE_NAME).exists();
                let withheld = problem.clone().filter(|_| has_record && self.stored_keys.is_some());
                let state = ShardVolumeState { withheld, problem, ..ShardVolumeState::default() };
                publisher.send_replace(Some(state));
            }
            sleep(VOLUME_INSPECTION_INTERVAL).await;
        }
        loop {
            // What fails here fails in the next record too, and is reported there.
            let _ = self.volume.inspect().await;
            let _ = self.volume.on_disk(|disk| link_nodes_file(&disk.data_dir)).await;
            while self.inputs.try_recv().is_ok() {}
            if self.state.withheld.is_some() {
                let _ = self.check_load().await;
            }
            self.state.status = self.status.borrow().volume.clone().unwrap_or_default();
            let denied =
                self.replay_cure.as_ref().map(|it| Problem::new(Code::ReplayDenied, &[it]));
            let state = self.state.clone();
            let problem = state.problem.or(denied);
            publisher.send_replace(Some(ShardVolumeState { problem, ..state }));
            if let Ok(Ok(())) = timeout(VOLUME_INSPECTION_INTERVAL, orders.changed()).await {
                let order = orders.borrow_and_update().clone();
                self.execute(order).await;
            }
        }
    }

    async fn open(&mut self) -> Result<(), NotDone> {
        let notes = self.volume.on_disk(|disk| Ok(ScriptNotes::read(&disk.data_dir))).await?;
        self.replay_cure.clone_from(&notes.replay_cure);
        if notes.is_loading {
            notes.take_back_rights(&self.connection, None).await?;
            self.volume.on_disk(move |disk| Ok(notes.end_loading(&disk.data_dir))).await?;
        }
        self.volume.on_disk(void_unmarked_record).await?;
        let before = self.volume.on_disk(|disk| RecordFile::peek(&disk.data_dir)).await?;
        self.volume.read(self.run_id).await?;
        while let Ok(input) = self.inputs.try_recv() {
            if let Input::Volume(VolumeInput::Read { record, .. }) = input {
                self.state.record = record.map(ShardRecord::from);
            }
        }
        self.check_load().await?;
        // Without any record, files that have lost data would rank as those of a master again.
        if before.entry.is_some() && self.state.record.is_none() && self.state.withheld.is_none() {
            self.execute(ShardOrder::Record(ShardRecord::default(), None)).await;
        } else if let Some((entry, run)) = before.entry.zip(self.volume.run.clone()) {
            let time = self
                .volume
                .on_disk(move |disk| Ok(time_if_last(&disk.data_dir, &run.aof, &entry)))
                .await?;
            self.state.ends_at_record = time.is_some() && self.stored_keys.is_some();
        }
        Ok(())
    }

    /// Withholds a copy whose volume has data that Redis has not loaded, until a person has removed
    /// the cause, or the copy has been replaced.
    async fn check_load(&mut self) -> Result<(), NotDone> {
        let (Some(keys), Some(run)) = (self.stored_keys, self.volume.run.clone()) else {
            return Ok(());
        };
        if !self.is_incomplete {
            let has_skipped =
                has_skipped_commands(&self.connection).await.ok_or(REDIS_IS_SILENT)?;
            let load = Load {
                is_loading: false,
                is_empty: keys == 0,
                has_skipped,
                replay_cure: None,
                trusts_keys: true,
            };
            let stage =
                self.volume.on_disk(move |disk| load.examine(&disk.data_dir, &run.aof)).await?;
            self.state.withheld = stage.as_ref().err().cloned();
            if !matches!(stage, Ok(Stage::Incomplete(_))) {
                return Ok(());
            }
            self.volume.execute(self.run_id, VolumeOrder::Rescue { keep: false }).await?;
            self.is_incomplete = true;
        }
        let file = self.dir.join(INCOMPLETE);
        let problem = Problem::new(Code::LoadIncomplete, &[&file.display()]);
        let exists = self.volume.on_disk(move |_| file.try_exists()).await?;
        self.state.withheld = exists.then_some(problem);
        Ok(())
    }

    async fn execute(&mut self, order: ShardOrder) {
        let Some(run) = self.volume.run.clone() else { return };
        let (record, result) = match order {
            ShardOrder::Record(record, time) => {
                let result = self.volume.write_and_count(&run, record.clone().into(), time).await;
                (Some(record), result)
            }
            ShardOrder::Erase => (None, self.volume.execute(run.id, VolumeOrder::Void).await),
            ShardOrder::Rescue => return self.rescue(run.aof).await,
        };
        match result {
            Ok(()) => {
                (self.state.record, self.state.problem) = (record, None);
                (self.state.ends_at_record, self.state.is_rescued) = (false, false);
            }
            Err(NotDone::Postponed(_)) => return,
            Err(NotDone::Failed(reason)) => {
                self.state.problem =
                    Some(Problem::new(Code::ClusterVolumeUnusable, &[&"update", &reason]));
                return;
            }
        }
        // The files no longer have what Redis has loaded at its start.
        if self.state.record.is_some() && self.state.withheld.take().is_some() {
            let _ =
                self.volume.on_disk(|disk| fs::remove_file(disk.data_dir.join(INCOMPLETE))).await;
        }
    }

    async fn rescue(&mut self, aof: Aof) {
        let result = self.volume.on_disk(move |disk| disk.rescue(&aof, false)).await;
        self.state.is_rescued = result.is_ok();
        self.state.problem = result.err().map(|it| Problem::new(Code::ClusterRescueFails, &[&it]));
    }
}

fn void_unmarked_record(disk: &mut Disk) -> io::Result<()> {
    let marker = disk.data_dir.join(RECORD_MARKER);
    if !marker.try_exists()? {
        disk.erase_record()?;
        // A full disk may have room for the name, and that is enough.
        fs::write(&marker, RECORD_MARKER_TEXT)
            .or_else(|error| fs::metadata(&marker).map(drop).or(Err(error)))?;
        sync_path(&disk.data_dir)?;
    }
    Ok(())
}

/// Keeps a link to the last `nodes.conf` that is whole on the disk. Redis replaces that file without
/// syncing it, and the start script uses the link if a power cut has torn it.
fn link_nodes_file(dir: &Path) -> io::Result<()> {
    let [file, draft, link] =
        ["", ".syncing", ".synced"].map(|it| dir.join(format!("nodes.conf{it}")));
    let inode = |path: &Path| fs::metadata(path).map(|it| it.ino());
    if inode(&link).ok() == Some(inode(&file)?) {
        return Ok(());
    }
    let _ = fs::remove_file(&draft);
    fs::hard_link(&file, &draft)?;
    sync_path(&draft)?;
    fs::rename(&draft, &link)
}

/// Why Redis does not start, if the start script has noted a reason, or had no room for one. Blocks.
pub fn start_failure(dir: &Path) -> Option<Problem> {
    let is_full = read_space(dir).is_ok_and(|(total, free)| total > 0 && free < MIN_FREE_BYTES);
    let full = is_full.then(|| format!("the volume has no room, in {}: enlarge it", dir.display()));
    Some(Problem::new(Code::RedisCannotStart, &[&ScriptNotes::read(dir).failure.or(full)?]))
}

impl From<Record> for ShardRecord {
    fn from(Record { position, was_master, members, .. }: Record) -> ShardRecord {
        let Position { replid, term, offset, epoch, .. } = position;
        ShardRecord {
            epoch: epoch.0,
            term: term.epoch.0,
            replid: replid.to_string(),
            offset,
            was_master,
            absent: members,
        }
    }
}

impl From<ShardRecord> for Record {
    fn from(record: ShardRecord) -> Record {
        Record {
            position: Position {
                lineage: HexId::NONE,
                replid: HexId::parse(&record.replid).unwrap_or_default(),
                term: Term { data_version: 0, epoch: Epoch(record.term) },
                offset: record.offset,
                epoch: Epoch(record.epoch),
            },
            was_master: record.was_master,
            site_takeovers: 0,
            last_write: Term::default(),
            tolerated_losses: 0,
            counts_until: None,
            members: record.absent,
            writes: WriteLevel::Written,
        }
    }
}

/// Tells the rewrite after a full sync from any other. Until it has ended, the AOF has the old data.
#[derive(Default)]
pub struct FirstRewrite {
    /// The last state in which the AOF was known to have the data of Redis.
    complete: Option<AofState>,
}

impl FirstRewrite {
    /// Takes each `INFO persistence replication` of one Redis process.
    pub fn is_pending(&mut self, info: &str) -> bool {
        let state = AofState::parse(info);
        // A full sync ends a running rewrite. The backlog alone fails to show that in a burst.
        let has_no_sync_since = |earlier: AofState| {
            state.stream.continues(&earlier.stream)
                || (state.is_rewriting
                    && earlier.is_rewriting
                    && state.rewrites == earlier.rewrites)
        };
        let is_pending = (state.is_rewriting || state.is_rewrite_scheduled)
            && !self.complete.is_some_and(has_no_sync_since);
        self.complete = (!is_pending).then_some(state);
        is_pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rewrite_after_a_full_sync_is_pending() {
        let mut rewrite = FirstRewrite::default();
        for (is_rewriting, rewrites, backlog_start, offset, is_pending) in [
            (1, 1, 1, 10, true),
            (0, 1, 1, 20, false),
            (1, 2, 1, 30, false),
            // A burst has overrun the backlog.
            (1, 2, 500, 600, false),
            // A full sync has begun a new one.
            (1, 3, 901, 900, true),
            (1, 3, 901, 910, true),
            (0, 3, 901, 920, false),
        ] {
            let info = format!(
                "master_replid:{} repl_backlog_active:1 aof_rewrite_in_progress:{is_rewriting} \
                 aof_rewrites:{rewrites} repl_backlog_first_byte_offset:{backlog_start} \
                 master_repl_offset:{offset} ",
                "a".repeat(40)
            );
            assert_eq!(rewrite.is_pending(&info.replace(' ', "\r\n")), is_pending, "{info}");
        }
    }
}
