//! Makes sure that a new Redis process has loaded all data of its volume (ELECTION 9.11).
//!
//! Redis ignores files beside its AOF, and skips commands of the AOF that fail. Either way it looks
//! sound, so the election must not get its copy until that is ruled out.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use hive_election_api::{
    Input, RedisRole, ReplicationInfo, RunId, Version, VolumeInput, VolumeOrder,
};
use hive_status::problem::{Code, Problem};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::aof::{AOF_SETTINGS, Aof, sync_path, with_path};
use super::record_file::RecordFile;
use super::{NotDone, REDIS_IS_SILENT, unloaded_files};
use crate::client::{RedisConnection, RedisReply};
use crate::info::RedisInfo;
use crate::settings::read_settings;
use crate::skipped_writes::parse_unexpected_errors;
use crate::task_context::{TaskContext, WaitResult};
use crate::timing::{REPLY_TIMEOUT, SETTINGS_CHECK_INTERVAL};

/// What `start-redis.sh` leaves for the sidecar, as lines of a kind and a text.
const SCRIPT_NOTES: &str = "start-redis.notes";
/// The script creates this file. If it still exists at the next start, Redis has not loaded its AOF.
const SCRIPT_LOADING: &str = "start-redis.loading";
/// Has the number of the base file of an AOF of which Redis has skipped commands. After a rewrite
/// nothing else would show that.
pub(super) const INCOMPLETE: &str = "redis-hive.incomplete";
/// How many files a problem names.
const MAX_NAMED_FILES: usize = 4;

/// Since this version Redis replays its AOF without the rights of a user. Valkey does not.
const UNCHECKED_REPLAY_SINCE: Version = Version { major: 8, minor: 8, patch: 0 };
/// A command of each category that has writes. They are only tested, not executed.
const SAMPLE_WRITES: [&str; 14] = [
    "SELECT 1",
    "SET k v",
    "DEL k",
    "PEXPIREAT k 1",
    "HSET k f v",
    "LPUSH k v",
    "SADD k v",
    "ZADD k 1 v",
    "XADD k * f v",
    "SETBIT k 0 1",
    "PFADD k v",
    "GEOADD k 0 0 v",
    "FUNCTION FLUSH",
    "FLUSHDB",
];

/// The part of the connection task of the local Redis that checks what Redis has loaded.
pub(crate) struct LoadCheck {
    data_dir: PathBuf,
    run_id: Option<RunId>,
    stage: Stage,
    /// `None` until Redis has loaded its data, and the file has been read.
    notes: Option<ScriptNotes>,
    /// Redis has refused `ACL DRYRUN`. Each further attempt would count as an error there.
    lacks_dry_run: bool,
    rights_checked_at: Option<Instant>,
    /// What to change, if Redis would skip writes at its next start.
    replay_cure: Option<String>,
    /// While no Redis runs: when the notes were last read, and the failure that they name.
    start_failure: Option<(Instant, Option<String>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    New,
    /// Redis loads its AOF, and no other file stands against that.
    Loading,
    /// Redis has skipped commands of its AOF.
    Incomplete(Incomplete),
    Complete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incomplete {
    Found,
    Rescued,
    /// The record is erased too, so the copy counts as empty and follows the master.
    Unranked,
}

/// Why the election must not use the copy now.
pub(crate) enum Withheld {
    Problem(Problem),
    Unchecked(NotDone),
}

impl From<NotDone> for Withheld {
    fn from(reason: NotDone) -> Withheld {
        Withheld::Unchecked(reason)
    }
}

#[derive(Clone, Default)]
pub(super) struct ScriptNotes {
    /// Why the script or Redis has failed.
    pub failure: Option<String>,
    /// The line to change, because the user `default` may not replay the AOF.
    pub replay_cure: Option<String>,
    /// The script has given `default` a selector with all rights, for the replay.
    has_lent_rights: bool,
    /// The script of an older release has given the user of the hive `ACL SETUSER` for this start only.
    has_granted_setuser: bool,
    /// No sidecar has seen the end of this load yet.
    pub is_loading: bool,
}

impl ScriptNotes {
    /// Blocks. Without the script there are no notes.
    pub fn read(data_dir: &Path) -> ScriptNotes {
        let text = fs::read_to_string(data_dir.join(SCRIPT_NOTES)).unwrap_or_default();
        let note = |kind| {
            let mut notes = text.lines().filter_map(|line| line.split_once(' '));
            notes.find(|(it, _)| *it == kind).map(|(_, text)| text.replace(char::is_control, " "))
        };
        ScriptNotes {
            failure: note("failed"),
            replay_cure: note("denied"),
            has_lent_rights: note("lent").is_some(),
            has_granted_setuser: note("granted").is_some(),
            is_loading: data_dir.join(SCRIPT_LOADING).exists(),
        }
    }

    /// Takes back the rights that the script has given for this start.
    pub(super) async fn take_back_rights(
        &self,
        connection: &RedisConnection,
        own_user: Option<&str>,
    ) -> Result<(), NotDone> {
        let mut commands = Vec::new();
        if self.has_lent_rights {
            commands.push(vec!["ACL", "SETUSER", "default", "clearselectors"]);
        }
        if let Some(user) = own_user.filter(|_| self.has_granted_setuser) {
            commands.push(vec!["ACL", "SETUSER", user, "-acl|setuser"]);
        }
        for command in commands {
            match connection.query(&command).await {
                // A user that the script has not made may lack the right, and `default` is off.
                RedisReply::Text(_) | RedisReply::Denied(_) | RedisReply::Error(_) => {}
                _ => return Err(REDIS_IS_SILENT),
            }
        }
        Ok(())
    }

    /// Shows the next start that Redis has loaded its data. Blocks.
    pub(super) fn end_loading(self, dir: &Path) -> ScriptNotes {
        // A read-only volume is reported when the first record fails.
        let _ = fs::remove_file(dir.join(SCRIPT_LOADING));
        if self.failure.is_some()
            && let Ok(text) = fs::read_to_string(dir.join(SCRIPT_NOTES))
        {
            let kept = text.split_inclusive('\n').filter(|line| !line.starts_with("failed "));
            let _ = fs::write(dir.join(SCRIPT_NOTES), kept.collect::<String>());
        }
        self
    }

    /// Whether the next replay of the AOF depends on the rights that the user `default` has now.
    fn replay_needs_rights(&self, info: &RedisInfo) -> bool {
        !self.has_lent_rights && (info.valkey || info.replication.version < UNCHECKED_REPLAY_SINCE)
    }

    /// What to change, given the result of [`find_denied_write`].
    fn into_replay_cure(self, denied: Option<Option<&str>>) -> Option<String> {
        let cure = |command| {
            format!(
                "it may not run {command}. End its line in redis.conf or in the aclfile with \
                 '~* &* +@all'"
            )
        };
        match denied {
            Some(command) => command.map(|it| self.replay_cure.unwrap_or_else(|| cure(it))),
            None => self.replay_cure,
        }
    }
}

/// What Redis loads or has loaded.
pub(super) struct Load {
    pub is_loading: bool,
    pub is_empty: bool,
    pub has_skipped: bool,
    /// An AOF with keys needs no record to count as the data of the volume, whatever lies beside it.
    pub trusts_keys: bool,
    /// What to change, if Redis would skip writes at its next start.
    pub replay_cure: Option<String>,
}

impl Load {
    /// Compares the load with the volume. Blocks.
    pub fn examine(self, dir: &Path, aof: &Aof) -> io::Result<Result<Stage, Problem>> {
        let (files, has_record) = (aof.list()?, RecordFile::peek(dir)?.entry.is_some());
        // The record of an AOF without keys does not show that the other files are obsolete.
        if !(has_record || self.trusts_keys) || (self.is_empty && !self.is_loading) {
            let unloaded = unloaded_files::find(dir, aof, &files);
            if !unloaded.is_empty() {
                let parts: [&dyn std::fmt::Display; 2] =
                    [&name_files(&unloaded), &aof.dir.display()];
                return Ok(Err(Problem::new(Code::DataNotLoaded, &parts)));
            }
        }
        Ok(match self.replay_cure {
            _ if self.is_loading => Ok(Stage::Loading),
            _ if note_incomplete(dir, files.base_number, self.has_skipped)? => {
                Ok(Stage::Incomplete(Incomplete::Found))
            }
            // A volume that has never been used can be refused without stopping a hive.
            Some(cure) if !has_record && self.is_empty && files.base_number <= 1 => {
                Err(Problem::new(Code::ReplayDenied, &[&cure]))
            }
            _ => Ok(Stage::Complete),
        })
    }
}

/// Whether commands of the AOF have failed; `None` if Redis does not reply.
pub(super) async fn has_skipped_commands(connection: &RedisConnection) -> Option<bool> {
    match connection.query(&["INFO", "stats"]).await {
        RedisReply::Text(stats) => Some(parse_unexpected_errors(&stats).unwrap_or(0) > 0),
        _ => None,
    }
}

/// For `redis-hive check`: the problem if Redis would skip writes of its AOF at its next start.
/// Blocks.
pub async fn replay_problem(
    data_dir: &Path,
    connection: &RedisConnection,
    info: &RedisInfo,
) -> Option<Problem> {
    let notes = Some(ScriptNotes::read(data_dir)).filter(|it| it.replay_needs_rights(info))?;
    let cure = notes.into_replay_cure(find_denied_write(connection).await.ok()?)?;
    Some(Problem::new(Code::ReplayDenied, &[&cure]))
}

impl LoadCheck {
    pub fn new(data_dir: PathBuf) -> LoadCheck {
        LoadCheck {
            data_dir,
            run_id: None,
            stage: Stage::New,
            notes: None,
            lacks_dry_run: false,
            rights_checked_at: None,
            replay_cure: None,
            start_failure: None,
        }
    }

    /// Whether orders have to wait. Redis would execute one in the moment when it has loaded its
    /// AOF, before the result is known.
    pub fn is_loading(&self) -> bool {
        self.stage == Stage::Loading
    }

    pub fn is_incomplete(&self) -> bool {
        matches!(self.stage, Stage::Incomplete(_))
    }

    /// The problem of a Redis that is in use.
    pub fn problem(&self) -> Option<Problem> {
        Some(Problem::new(Code::ReplayDenied, &[self.replay_cure.as_ref()?]))
    }

    /// While no Redis runs: the reason, if the start script has noted one.
    pub async fn start_problem(&mut self, context: &mut TaskContext) -> Option<Problem> {
        if self.start_failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= REPLY_TIMEOUT.get()) {
            let notes = self.on_disk(context, |dir| Ok(ScriptNotes::read(dir))).await;
            self.start_failure = Some((Instant::now(), notes.ok().and_then(|it| it.failure)));
        }
        let reason = self.start_failure.as_ref()?.1.as_ref()?;
        Some(Problem::new(Code::RedisCannotStart, &[reason]))
    }

    /// Processes an `INFO` of a Redis whose record has been read.
    pub async fn check(
        &mut self,
        context: &mut TaskContext,
        info: &RedisInfo,
    ) -> Result<(), Withheld> {
        let replication = &info.replication;
        if self.run_id != Some(replication.run_id) {
            *self = LoadCheck::new(std::mem::take(&mut self.data_dir));
            self.run_id = Some(replication.run_id);
        }
        let is_stored = has_only_loaded_data(replication);
        let is_due = context.pending_order.is_none()
            && self.rights_checked_at.is_none_or(|at| at.elapsed() >= SETTINGS_CHECK_INTERVAL);
        let is_undecided = is_stored && matches!(self.stage, Stage::New | Stage::Loading);
        if !replication.loading && (is_due || is_undecided) {
            self.rights_checked_at = Some(Instant::now());
            // A slow disk must not take a running copy out of the hive.
            if let Err(reason) = self.check_rights(context, info).await
                && is_undecided
            {
                return Err(reason.into());
            }
        }
        match self.stage {
            Stage::Complete => Ok(()),
            _ if !is_stored => {
                let remove = |dir: &Path| Ok(fs::remove_file(dir.join(INCOMPLETE)).is_ok());
                // If the file stays, the next start only waits for a master or a person.
                let _ = self.on_disk(context, remove).await;
                self.stage = Stage::Complete;
                Ok(())
            }
            Stage::Loading if replication.loading => Ok(()),
            Stage::New | Stage::Loading => {
                self.stage = self.examine(context, replication).await?;
                self.withhold_incomplete(context, replication.run_id).await
            }
            Stage::Incomplete(_) => self.withhold_incomplete(context, replication.run_id).await,
        }
    }

    async fn examine(
        &self,
        context: &mut TaskContext,
        replication: &ReplicationInfo,
    ) -> Result<Stage, Withheld> {
        let connection = context.connection.clone().ok_or(REDIS_IS_SILENT)?;
        let query = async {
            let settings = read_settings(&connection, replication.version, &AOF_SETTINGS).await?;
            Some((settings.ok()?, has_skipped_commands(&connection).await?))
        };
        let (settings, has_skipped) = wait_for(context, query).await?.ok_or(REDIS_IS_SILENT)?;
        let aof = Aof::locate(&self.data_dir, &settings).map_err(NotDone::Failed)?;
        let (is_loading, is_empty) = (replication.loading, replication.keys == 0);
        let load = Load {
            is_loading,
            is_empty,
            has_skipped,
            trusts_keys: false,
            replay_cure: self.replay_cure.clone(),
        };
        self.on_disk(context, move |dir| load.examine(dir, &aof)).await?.map_err(Withheld::Problem)
    }

    /// Keeps an incomplete copy out of elections. It is only used to follow a running master, or
    /// when a person has removed the file [`INCOMPLETE`].
    async fn withhold_incomplete(
        &mut self,
        context: &mut TaskContext,
        run_id: RunId,
    ) -> Result<(), Withheld> {
        let Some(volume) = context.volume.clone() else { return Ok(()) };
        if self.stage == Stage::Incomplete(Incomplete::Found) {
            wait_for(context, volume.execute(run_id, VolumeOrder::Rescue { keep: false }))
                .await??;
            self.stage = Stage::Incomplete(Incomplete::Rescued);
        }
        if !self.is_incomplete() {
            return Ok(());
        }
        if context.recent_master_info().is_some() {
            if self.stage == Stage::Incomplete(Incomplete::Rescued) {
                wait_for(context, volume.execute(run_id, VolumeOrder::Void)).await??;
                context.send_input(Input::Volume(VolumeInput::RecordErased)).await;
                self.stage = Stage::Incomplete(Incomplete::Unranked);
            }
            return Ok(());
        }
        if self.on_disk(context, |dir| dir.join(INCOMPLETE).try_exists()).await? {
            let file = self.data_dir.join(INCOMPLETE);
            return Err(Withheld::Problem(Problem::new(Code::LoadIncomplete, &[&file.display()])));
        }
        self.stage = Stage::Complete;
        Ok(())
    }

    /// Finds out whether the user `default` may replay the AOF at the next start. The first call
    /// takes back the rights that the start script has given for this start.
    async fn check_rights(
        &mut self,
        context: &mut TaskContext,
        info: &RedisInfo,
    ) -> Result<(), NotDone> {
        let connection = context.connection.clone().ok_or(REDIS_IS_SILENT)?;
        if self.notes.is_none() {
            self.notes = Some(self.finish_start(context, &connection).await?);
        }
        let notes = self.notes.clone().unwrap_or_default();
        if !notes.replay_needs_rights(info) {
            return Ok(());
        }
        let denied = match self.lacks_dry_run {
            true => None,
            false => wait_for(context, find_denied_write(&connection)).await??,
        };
        self.lacks_dry_run = denied.is_none();
        self.replay_cure = notes.into_replay_cure(denied);
        Ok(())
    }

    async fn finish_start(
        &self,
        context: &mut TaskContext,
        connection: &RedisConnection,
    ) -> Result<ScriptNotes, NotDone> {
        let notes = self.on_disk(context, |dir| Ok(ScriptNotes::read(dir))).await?;
        if !notes.is_loading {
            return Ok(notes);
        }
        let access = context.connector.access.clone();
        wait_for(context, notes.take_back_rights(connection, access.username())).await??;
        self.on_disk(context, move |dir| Ok(notes.end_loading(dir))).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        context: &mut TaskContext,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, NotDone> {
        let dir = self.data_dir.clone();
        let result = wait_for(context, spawn_blocking(move || work(&dir))).await?;
        Ok(result.map_err(io::Error::from)??)
    }
}

/// Whether Redis holds nothing but what it has loaded, or is loading, from its volume.
fn has_only_loaded_data(it: &ReplicationInfo) -> bool {
    it.role == RedisRole::Replica && !it.has_backlog && (it.is_detached() || !it.loading)
}

/// Commands of the controller do not end this wait: they are executed after the check.
async fn wait_for<T>(
    context: &mut TaskContext,
    work: impl Future<Output = T>,
) -> Result<T, NotDone> {
    let (deadline, mut work) = (Instant::now() + REPLY_TIMEOUT.get(), Box::pin(work));
    loop {
        match context.wait_until(deadline, &mut work).await {
            WaitResult::Done(result) => return Ok(result),
            WaitResult::Interrupted => {}
            WaitResult::TimedOut | WaitResult::Stopped => {
                return Err(NotDone::Postponed("Redis or its volume does not answer"));
            }
        }
    }
}

/// The name of a write that the user `default` may not run, or `Some(None)` if it may run all.
/// `None` if the user of the hive may not ask.
async fn find_denied_write(
    connection: &RedisConnection,
) -> Result<Option<Option<&'static str>>, NotDone> {
    for write in SAMPLE_WRITES {
        let command: Vec<&str> =
            ["ACL", "DRYRUN", "default"].into_iter().chain(write.split(' ')).collect();
        match connection.query(&command).await {
            RedisReply::Text(reply) if reply != "OK" => return Ok(Some(write.split(' ').next())),
            // The error says that the command is renamed.
            RedisReply::Text(_) | RedisReply::Error(_) => {}
            RedisReply::Denied(_) => return Ok(None),
            _ => return Err(REDIS_IS_SILENT),
        }
    }
    Ok(Some(None))
}

/// Whether Redis has skipped commands of this AOF, or of the AOF from which it was rewritten. Keeps
/// the file [`INCOMPLETE`] exactly as long as that is so. Blocks.
fn note_incomplete(data_dir: &Path, base_number: u64, has_skipped: bool) -> io::Result<bool> {
    let (path, base_number) = (data_dir.join(INCOMPLETE), base_number.to_string());
    match fs::read_to_string(&path) {
        Ok(noted) if has_skipped || noted != base_number => Ok(true),
        Ok(_) => fs::remove_file(&path).map(|()| false).map_err(with_path(&path)),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(with_path(&path)(error)),
        Err(_) if !has_skipped => Ok(false),
        Err(_) => {
            fs::write(&path, base_number).map_err(with_path(&path))?;
            path.ancestors().take(2).try_for_each(sync_path).map(|()| true)
        }
    }
}

fn name_files(files: &[PathBuf]) -> String {
    let names: Vec<_> = files.iter().take(MAX_NAMED_FILES).map(|it| it.to_string_lossy()).collect();
    let more = match files.len().saturating_sub(MAX_NAMED_FILES) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    names.join(", ").replace(char::is_control, " ") + &more
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clean_load_completes_the_same_aof_but_not_its_rewrite() {
        let dir = tempfile::tempdir().unwrap();
        let load = |base_number, has_skipped| note_incomplete(dir.path(), base_number, has_skipped);
        for (base_number, has_skipped, is_incomplete) in [
            (1, false, false),
            (1, true, true),
            (2, false, true),
            (2, true, true),
            (1, false, false),
            (2, false, false),
        ] {
            assert_eq!(load(base_number, has_skipped).unwrap(), is_incomplete, "{base_number}");
        }
    }
}
