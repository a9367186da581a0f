//! Imports the data of a Redis outside of the hive, the "old server" (ELECTION 2.12).
//!
//! The Redis of one replica follows the old server through a relay in its sidecar until an operator
//! requests the cutover. Then the old server stops accepting writes, and the election ranks the
//! imported copy above all others, as it does with a restored file.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use hive_election_api::{
    AdminResult, DataSource, NodeId, OperationId, OperationRequest, OperationView, Outcome,
    RedisAddr, RedisRole, ReplId, ReplicationInfo, RunId,
};

use crate::old_server::{
    REOPEN_COMMANDS, ServerInfo, Servers, UNTIL_RESTART_NOTE, advise_take_back, query_both,
    release_clients, reopen, signal_takeover, stop_writes, wait_for_promotion,
};
use crate::{
    Event, IN_SYNC_TIMEOUT, Node, Refusal, Replaced, VIEW_INTERVAL, conflict, failed,
    keys_or_reason, request_with_retries, save_data,
};

/// How often [`Import::poll`] is to be called.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the election may take to notice a copy that the local Redis has just loaded. It learns
/// of the copy from the next `INFO`.
const COPY_DETECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// What an import needs besides the commands to both servers.
pub trait ImportSource: Servers {
    /// Switches to the server to which the address of the old server, or its Sentinel, leads now.
    async fn relocate(&mut self) -> Result<(), String>;
    /// Checks, by the latest `INFO` of both servers, that the local Redis can load the data and has
    /// enough `maxmemory` for it.
    fn check_importable(&self) -> Result<(), String>;
    async fn kind(&mut self) -> Result<OldServerKind, String>;
    /// Requests a full sync, and returns the port on which the relay serves the local Redis.
    async fn open_relay(&mut self) -> Result<RedisAddr, String>;
    fn relay(&self) -> RelayProgress;
    /// Cuts the local Redis off from the old server, so that no full sync can replace its copy.
    fn stop_resync(&mut self);
    /// Asks another node to [watch](crate::watcher) the cutover of the Redis `run_id`.
    async fn request_watcher(
        &mut self,
        node: NodeId,
        run_id: RunId,
        hold: Duration,
    ) -> Result<(), String>;
    /// Shows the progress to operators.
    fn publish(&mut self, progress: &Progress);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldServerKind {
    Standalone,
    /// After a cutover its Sentinels would promote one of its replicas.
    WatchedBySentinels,
    /// It is the master of another hive.
    Hive,
}

/// What the relay has sent to the local Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayProgress {
    pub bytes: u64,
    /// The number of full syncs that were started.
    pub full_syncs: u32,
    /// The number of the last full sync that the local Redis has certainly loaded, because it asked
    /// for the writes after it; 0 if there is none.
    pub loaded_syncs: u32,
    /// The replication id of the stream. It changes when the old server restarts or fails over.
    pub replid: ReplId,
    /// Why the old server sends no stream at present.
    pub stream_error: Option<String>,
    /// Why full syncs are suspended although the old server is available.
    pub load_error: Option<String>,
    /// Why the relay has ended.
    pub failure: Option<String>,
}

/// The state of a running import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub received_bytes: u64,
    /// The local Redis has loaded the newest full sync.
    pub is_complete: bool,
    /// `None` until the copy is complete, and while it lacks writes that will not arrive.
    pub lag_bytes: Option<u64>,
    /// The keys of the copy once it is complete; until then those of the old server.
    pub keys: u64,
    /// Since when the old server has been unreachable or unusable.
    pub away_since: Option<String>,
    /// What keeps the copy from following, or would stop a cutover; empty if nothing does.
    pub obstacle: String,
}

/// What an import may do with keys that the hive already has.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImportOptions {
    pub replace: bool,
    /// They need not be saved.
    pub discard: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct CutoverOptions {
    /// How long the writers of the old server wait after the cutover, before they are disconnected.
    pub hold: Duration,
    /// Use the copy as it is, even if it may lack writes of the old server.
    pub force: bool,
}

pub enum CutoverError {
    /// The import continues, and the cutover can be requested again.
    Retryable(Refusal),
    /// The import has ended. Unless the cutover was forced, the old server refuses writes.
    Fatal(Refusal),
}

impl From<Refusal> for CutoverError {
    fn from((result, reason): Refusal) -> CutoverError {
        CutoverError::Retryable((result, format!("the hive has not taken over: {reason}")))
    }
}

/// A cutover that has succeeded.
pub struct Imported {
    pub replaced: Replaced,
    /// A sentence about the old server.
    pub old_server_note: String,
    /// Writers of the old server wait. [`release_writers`] has to be called with this time.
    pub held_for: Option<Duration>,
}

/// How a cutover has dealt with the old server.
enum WriteStop {
    Detached,
    SiteTakeover,
    /// `--force` went ahead without the old server, for this reason.
    Forced(String),
}

/// Checks that the hive can spare the local Redis for an import.
pub async fn check_hive(node: &impl Node) -> Result<(), Refusal> {
    request_with_retries(node, OperationRequest::CheckImport, IN_SYNC_TIMEOUT).await
}

/// One import. Its owner calls [`Import::check`] and [`Import::start`], then [`Import::poll`] until
/// a cutover succeeds, and in any case [`Import::end`].
pub struct Import {
    id: OperationId,
    options: ImportOptions,
    /// The file to which the hive's previous data was saved.
    saved_file: Option<String>,
    /// The relay's progress at the last time when the local Redis was seen to have loaded the
    /// newest full sync; `None` before the first complete load.
    loaded: Option<RelayProgress>,
    skipped: SkippedCommands,
    /// The old server's uptime at the last poll.
    old_uptime: Option<Duration>,
    progress: Progress,
}

impl Import {
    pub fn new(node: &impl Node, options: ImportOptions) -> Import {
        Import {
            id: node.new_operation(),
            options,
            saved_file: None,
            loaded: None,
            skipped: SkippedCommands::default(),
            old_uptime: None,
            progress: Progress::default(),
        }
    }

    /// Checks the old server and the hive before anything is changed. Returns the number of keys at
    /// the old server.
    pub async fn check(
        &mut self,
        node: &impl Node,
        source: &mut impl ImportSource,
    ) -> Result<u64, Refusal> {
        let unusable = |reason: String| (AdminResult::Ineligible, reason);
        let (old, local) = query_both(source).await.map_err(unusable)?;
        source.check_importable().map_err(unusable)?;
        // The election may not know the latest writes yet, so the keys are those of `INFO`.
        self.check_replace_flags(node, local.replication.keys)?;
        let view = node.view();
        let mut copies = view.copies.iter().map(|(_, copy)| copy).chain(&view.master);
        if copies.any(|copy| copy.info.run_id == old.replication.run_id) {
            return Err(unusable("that server belongs to this hive".to_owned()));
        }
        self.progress.keys = old.replication.keys;
        Ok(old.replication.keys)
    }

    /// Saves the data of the hive, and lets the local Redis follow the old server.
    pub async fn start(
        &mut self,
        node: &impl Node,
        source: &mut impl ImportSource,
    ) -> Result<(), Refusal> {
        let local = source.local_info().await.map_err(failed)?;
        self.skipped.counter = local.skipped_commands;
        // An empty hive is not saved: a standby site would write an empty file at every attempt.
        if local.replication.keys > 0 {
            self.check_replace_flags(node, local.replication.keys)?;
            self.saved_file = save_data(node, self.options.discard).await?;
        }
        source.publish(&self.progress);
        let from = source.open_relay().await.map_err(failed)?;
        let load = OperationRequest::Load { id: self.id, from, source: DataSource::Import };
        request_with_retries(node, load, IN_SYNC_TIMEOUT).await
    }

    /// Reads the state of both servers, and publishes the progress.
    ///
    /// # Errors
    ///
    /// Why the import has failed.
    pub async fn poll(
        &mut self,
        node: &impl Node,
        source: &mut impl ImportSource,
    ) -> Result<(), String> {
        let sent = source.relay();
        if let Some(outcome) = node.view().outcome(self.id) {
            keys_or_reason(node, outcome)?;
        }
        if let Some(reason) = sent.failure {
            return Err(reason);
        }
        let infos = match query_both(source).await {
            Ok((old, local)) if old.replication.role == RedisRole::Master => Ok((old, local)),
            _ => match source.relocate().await {
                Ok(()) => query_both(source).await,
                Err(reason) => Err(reason),
            },
        };
        let local = match &infos {
            Ok((_, local)) => Some(*local),
            Err(_) => source.local_info().await.ok(),
        };
        if let Some(local) = &local {
            self.skipped.record(local, source.relay().full_syncs);
            self.record_loaded(&sent, &local.replication);
        }
        let copy = local.map(|it| it.replication).filter(|local| self.is_complete(&sent, local));
        let old = infos.as_ref().ok().map(|(old, _)| *old);
        let (skipped, away) =
            (self.check_nothing_skipped().err(), infos.err().or(sent.stream_error));
        let blocker =
            source.check_importable().err().map(|it| format!("no cutover is possible: {it}"));
        let lag =
            old.zip(copy).map(|(old, copy)| old.replication.offset.saturating_sub(copy.offset));
        let keys = copy.or(old.map(|old| old.replication)).map(|info| info.keys);
        let away_since = self.progress.away_since.take().unwrap_or_else(|| node.timestamp());
        self.old_uptime = old.and_then(|old| old.uptime);
        self.progress = Progress {
            received_bytes: sent.bytes,
            is_complete: copy.is_some(),
            lag_bytes: lag
                .or(self.progress.lag_bytes)
                .filter(|_| copy.is_some() && skipped.is_none()),
            keys: keys.unwrap_or(self.progress.keys),
            away_since: away.is_some().then_some(away_since),
            obstacle: away.or(skipped).or(sent.load_error).or(blocker).unwrap_or_default(),
        };
        source.publish(&self.progress);
        Ok(())
    }

    /// Stops the writes to the old server, and makes the local copy the data of the hive.
    pub async fn cut_over(
        &mut self,
        node: &impl Node,
        source: &mut impl ImportSource,
        options: CutoverOptions,
    ) -> Result<Imported, CutoverError> {
        self.poll(node, source).await.map_err(|reason| CutoverError::Fatal(failed(reason)))?;
        let before = node.view();
        let copy = self.check_cutover(node, source, &before, options.force).await?;
        let started_at = node.now();
        let (write_stop, replid) =
            match self.stop_old_server(node, source, copy.run_id, options).await {
                Ok(stopped) => stopped,
                Err((_, reason)) if options.force => {
                    source.stop_resync();
                    let copy = self.complete_copy(source).await.map_err(CutoverError::Fatal)?;
                    (WriteStop::Forced(reason), copy.replid)
                }
                Err(refusal) => return Err(refusal.into()),
            };
        if let Err((result, reason)) = self.commit(node, source, replid, options.force).await {
            return Err(match write_stop {
                WriteStop::Detached => (result, reopen(node, source, reason).await).into(),
                WriteStop::SiteTakeover => (result, advise_take_back(&reason)).into(),
                WriteStop::Forced(_) => CutoverError::Fatal((result, reason)),
            });
        }
        // The imported copy can win an election from here on, so the old server must keep refusing
        // writes even if a step fails.
        let is_promoted = wait_for_promotion(node, source).await;
        let took_ms = node.now().since(started_at).as_millis();
        let has_failed = !is_promoted && node.view().outcome(self.id).is_some();
        let is_held = matches!(write_stop, WriteStop::Detached) && !options.hold.is_zero();
        let waited = if source.supports_write_pause() { "waited" } else { "were refused" };
        let closed = format!("Writes {waited} for {took_ms} ms. The old server refuses them now");
        let mut old_server_note = match &write_stop {
            WriteStop::Detached
                if !is_held && !has_failed && release_clients(node, source).await =>
            {
                closed
            }
            WriteStop::Detached => closed + UNTIL_RESTART_NOTE,
            WriteStop::SiteTakeover => {
                closed + ", until somebody runs `redis-hive resume --take-back` there"
            }
            WriteStop::Forced(reason) => format!(
                "The old server took no part ({reason}): stop it, because the hive does not get its writes"
            ),
        };
        if self.skipped.in_copy() > 0 {
            old_server_note += ". The hive lacks writes that its Redis could not execute";
        }
        let outcome = loop {
            match node.view().outcome(self.id) {
                Some(outcome) => break outcome.clone(),
                None => node.sleep(VIEW_INTERVAL).await,
            }
        };
        match keys_or_reason(node, &outcome) {
            Ok(keys) => Ok(Imported {
                replaced: Replaced { keys, before, saved_file: self.saved_file.take() },
                old_server_note,
                held_for: is_held.then_some(options.hold),
            }),
            Err(reason) => {
                Err(CutoverError::Fatal(failed(with_advice(&reason, &outcome, &write_stop))))
            }
        }
    }

    /// If the local Redis still follows the old server, returns it to the hive's master.
    pub async fn end(&self, node: &impl Node) {
        // Only a node that is stopping does not answer.
        let _ = node.request(OperationRequest::Cancel(self.id)).await;
    }

    /// Checks all that can be checked while the old server accepts writes. Returns the state of the
    /// local Redis.
    async fn check_cutover(
        &self,
        node: &impl Node,
        source: &mut impl ImportSource,
        view: &OperationView,
        force: bool,
    ) -> Result<ReplicationInfo, Refusal> {
        // With `--force` the local copy may be the only one left, and `maxmemory` can be raised
        // later.
        if !force {
            self.check_nothing_skipped().and(source.check_importable()).map_err(conflict)?;
        }
        self.check_replace_flags(node, view.master_keys()).map_err(|(result, reason)| {
            let advice = "Or delete these keys in the hive, and repeat the cutover. `redis-hive \
                          import abort`, which a new start needs, discards the copy: do not use \
                          it if the old server is lost";
            (result, format!("{reason}. {advice}"))
        })?;
        let copy = self.complete_copy(source).await?;
        let dry_run = OperationRequest::Cutover { id: self.id, replid: copy.replid, dry_run: true };
        request_with_retries(node, dry_run, COPY_DETECTION_TIMEOUT).await.map(|()| copy)
    }

    /// Stops the writes to the old server. Returns how, and the replication id of its data.
    async fn stop_old_server(
        &self,
        node: &impl Node,
        source: &mut impl ImportSource,
        run_id: RunId,
        CutoverOptions { hold, .. }: CutoverOptions,
    ) -> Result<(WriteStop, ReplId), Refusal> {
        if let Progress { away_since: Some(since), obstacle, .. } = &self.progress {
            return Err(conflict(format!(
                "the old server has been away since {since}: {obstacle}. If it does not return, stop \
                 it, and add --force: then the hive takes over what it has"
            )));
        }
        if !self.progress.is_complete {
            return Err(copy_incomplete());
        }
        match (source.kind().await.map_err(failed)?, hold.is_zero()) {
            (OldServerKind::WatchedBySentinels, _) => Err(conflict(
                "Sentinels watch the old server, and would make one of its replicas the master: \
                 run SENTINEL REMOVE with the name of the master at each of them first",
            )),
            (OldServerKind::Hive, false) => Err(conflict(
                "the old server belongs to a hive, which refuses its clients at once: leave out --hold",
            )),
            (OldServerKind::Hive, true) => Ok((
                WriteStop::SiteTakeover,
                signal_takeover(node, source).await.map_err(failed)?.replid,
            )),
            (OldServerKind::Standalone, false) if !source.supports_write_pause() => Err(conflict(
                "the old server is older than Redis 6.2, and cannot let its writers wait: leave out --hold",
            )),
            (OldServerKind::Standalone, _) => {
                let watched = match choose_watcher(node) {
                    Some(watcher) => source.request_watcher(watcher, run_id, hold).await,
                    None => Err("no other node is reachable".to_owned()),
                };
                watched.unwrap_or_else(|reason| node.report(Event::CutoverUnwatched(&reason)));
                let old = stop_writes(node, source, !hold.is_zero(), self.old_uptime).await;
                Ok((WriteStop::Detached, old.map_err(failed)?.replid))
            }
        }
    }

    /// Lets the election rank the copy. After an error the cutover can still be undone.
    async fn commit(
        &mut self,
        node: &impl Node,
        source: &mut impl ImportSource,
        replid: ReplId,
        force: bool,
    ) -> Result<(), Refusal> {
        // The local Redis may have skipped one of the last writes.
        if !force {
            self.skipped
                .record(&source.local_info().await.map_err(failed)?, source.relay().full_syncs);
            self.check_nothing_skipped().map_err(conflict)?;
        }
        match node.request(OperationRequest::Cutover { id: self.id, replid, dry_run: false }).await
        {
            // Without an answer the election may have accepted the cutover.
            Ok(()) | Err((AdminResult::Failed, _)) => Ok(()),
            Err(refusal) => Err(refusal),
        }
    }

    fn check_nothing_skipped(&self) -> Result<(), String> {
        match self.skipped.in_copy() {
            0 => Ok(()),
            count => Err(skipped_writes(count)),
        }
    }

    /// Refuses to replace the `keys` of the hive unless the options allow it. The error names all
    /// missing flags at once.
    fn check_replace_flags(&self, node: &impl Node, keys: u64) -> Result<(), Refusal> {
        let is_safe = self.options.discard || node.has_rescue_dir();
        let flags = match (self.options.replace, is_safe) {
            _ if keys == 0 => return Ok(()),
            (true, true) => return Ok(()),
            (true, false) => "--discard",
            (false, true) => "--replace",
            (false, false) => "--replace --discard",
        };
        let mut reason = format!(
            "the hive has {keys} keys, which would be replaced: start the import with {flags}"
        );
        if !is_safe {
            reason += ". With --backup-dir or --rescue-dir on all nodes they are saved, and \
                       --discard is not needed";
        }
        Err(conflict(reason))
    }

    /// Records that the local Redis has loaded the newest full sync, if it has. `sent` must have
    /// been read before `local`.
    fn record_loaded(&mut self, sent: &RelayProgress, local: &ReplicationInfo) {
        // A link that is up proves the load. But if the old server was lost while Redis was
        // loading, the link is down, and only the relay knows of the load.
        let loaded = sent.full_syncs > 0 && (local.link_up || sent.loaded_syncs == sent.full_syncs);
        if loaded && !local.loading && local.replid == sent.replid {
            self.loaded = Some(sent.clone());
            self.skipped.record_loaded(sent.full_syncs);
        }
    }

    /// Whether the local Redis has loaded the newest full sync.
    fn is_complete(&self, sent: &RelayProgress, local: &ReplicationInfo) -> bool {
        let loaded = self.loaded.as_ref().is_some_and(|it| it.full_syncs == sent.full_syncs);
        loaded && !local.loading && local.replid == sent.replid
    }

    /// The state of the local Redis, if it has a complete copy: from the newest full sync or from
    /// the previous one. Redis keeps the previous copy until it loads the next one, and has no keys
    /// if that load fails.
    async fn complete_copy(
        &self,
        source: &mut impl ImportSource,
    ) -> Result<ReplicationInfo, Refusal> {
        let sent = source.relay();
        let local = source.local_info().await.ok().map(|it| it.replication);
        let is_previous = |local: &ReplicationInfo| {
            !local.loading
                && local.keys > 0
                && self.loaded.as_ref().is_some_and(|it| it.replid == local.replid)
        };
        local
            .filter(|it| is_previous(it) || self.is_complete(&sent, it))
            .ok_or_else(copy_incomplete)
    }
}

/// Disconnects the writers of the old server once they have been held for `hold`. Returns
/// `false` if the address of the old server leads to another server by then.
pub async fn release_writers(node: &impl Node, servers: &mut impl Servers, hold: Duration) -> bool {
    node.sleep(hold).await;
    release_clients(node, servers).await;
    !servers.is_replaced()
}

/// The leader, or else another node with a Redis.
fn choose_watcher(node: &impl Node) -> Option<NodeId> {
    let view = node.view();
    let others = view.copies.iter().map(|(other, _)| *other).filter(|other| *other != node.id());
    others.min_by_key(|other| view.leadership.is_none_or(|it| it.leader != *other))
}

/// Adds to the reason of a failed cutover how the clients of the old server can write again.
fn with_advice(reason: &str, outcome: &Outcome, write_stop: &WriteStop) -> String {
    let condition = match outcome {
        Outcome::Unconfirmed { .. } => return format!("{reason}. Keep the old server until then"),
        Outcome::Undecided => "If the hive keeps its earlier data, let",
        _ => "Let",
    };
    let commands = match write_stop {
        WriteStop::Detached => REOPEN_COMMANDS,
        WriteStop::SiteTakeover => "`redis-hive resume --take-back`",
        WriteStop::Forced(_) => return format!("the hive has not taken over: {reason}"),
    };
    format!(
        "the hive has not taken over: {reason}. The old server has all data, and refuses writes. \
         {condition} it accept writes again, and import again. To do so, run there: {commands}"
    )
}

pub fn skipped_writes(count: u64) -> String {
    format!(
        "the copy lacks writes, because the Redis of this node could not execute {count} of \
         the old server's commands (its log names them): use the same server and version in \
         the hive, and import again. `import cutover --force` takes the copy as it is"
    )
}

pub fn copy_incomplete() -> Refusal {
    conflict("the copy is not complete yet: `redis-hive import status` shows the progress")
}

/// Counts the commands of the old server that the local Redis could not execute. It advances its
/// offset over them all the same, so equal offsets do not prove equal data.
#[derive(Debug, Default)]
struct SkippedCommands {
    /// The latest value of [`ServerInfo::skipped_commands`].
    counter: u64,
    /// All commands that were skipped during this import.
    total: u64,
    /// The number of the newest full sync, and `total` at the last reading before it began.
    newest_sync: (u32, u64),
    /// The part of `total` that a later full sync has made up for.
    repaired: u64,
}

impl SkippedCommands {
    /// `full_syncs` must have been read after `local`.
    fn record(&mut self, local: &ServerInfo, full_syncs: u32) {
        if full_syncs != self.newest_sync.0 {
            self.newest_sync = (full_syncs, self.total);
        }
        // After `CONFIG RESETSTAT` the counter begins at 0 again.
        let counter = local.skipped_commands;
        self.total =
            self.total.saturating_add(counter.checked_sub(self.counter).unwrap_or(counter));
        self.counter = counter;
    }

    fn record_loaded(&mut self, full_sync: u32) {
        if full_sync == self.newest_sync.0 {
            self.repaired = self.newest_sync.1;
        }
    }

    fn in_copy(&self) -> u64 {
        self.total - self.repaired
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use hive_election_api::examples::copy;

    use super::*;

    #[test]
    fn only_a_new_full_sync_makes_up_for_skipped_commands() {
        let mut skipped = SkippedCommands { counter: 7, ..SkippedCommands::default() };
        let mut read = |skipped_commands, full_syncs, loaded| {
            let replication = copy(1, None).info;
            skipped.record(&ServerInfo { replication, uptime: None, skipped_commands }, full_syncs);
            skipped.record_loaded(loaded);
            skipped.in_copy()
        };
        assert_eq!(read(7, 1, 0), 0, "errors from before the import");
        assert_eq!(read(9, 1, 1), 2);
        assert_eq!(read(0, 1, 1), 2, "CONFIG RESETSTAT repairs nothing");
        assert_eq!(read(1, 1, 1), 3);
        assert_eq!(read(1, 2, 1), 3, "the new copy is not loaded yet");
        assert_eq!(read(1, 2, 2), 0);
        assert_eq!(read(2, 3, 3), 1, "the error may have come after the new copy");
    }

    #[test]
    fn a_failed_cutover_says_whether_the_old_server_may_accept_writes_again() {
        let outcomes =
            [Outcome::Lost, Outcome::Undecided, Outcome::Unconfirmed { copies: 0, needed: 1 }];
        let texts = outcomes.map(|it| with_advice(&format!("{it:?}"), &it, &WriteStop::Detached));
        insta::assert_snapshot!(texts.join("\n"));
    }
}
