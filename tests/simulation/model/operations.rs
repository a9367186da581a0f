//! Restores, imports, standby sites and first backups. Their steps are the real ones, from
//! `hive-operations`. This file models what `src/dataset` gives them, and checks their results.
//!
//! Two hosts lie outside of the hive. The *old server* is the source of an import, and has a client
//! that keeps writing. The *loader* stands for the port of a sidecar from which its Redis gets new
//! data: it is a master with the data of a file, or a replica of the old server. It serves one
//! operation at a time, and freezes and dies with the sidecar of that operation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use hive_election::{
    AdminRequest, AdminResult, BackupOffer, NodeId, OperationId, OperationRequest, OperationView,
    Outcome, RedisAddr, RedisState, ReplId, RunId, Time,
};
use hive_operations::first_backup::{self, Backup, BackupDirectory, Search};
use hive_operations::import::{
    self, CutoverError, CutoverOptions, Import, ImportOptions, ImportSource, OldServerKind,
    Progress, RelayProgress,
};
use hive_operations::old_server::{Command, OldHiveState, REPLY_TIMEOUT, ServerInfo, Servers};
use hive_operations::restore::{RdbFile, restore};
use hive_operations::standby::{self, ImportState, Importer};
use hive_operations::watcher::{WatchedServers, Watcher};
use hive_operations::{Event, Node, Refusal, keys_or_reason};

use crate::fault_model::Boundary;
use crate::history::{Dataset, WriteId};
use crate::hosts::REDIS_PORT;
use crate::redis::{FullSync, ReplicaLink, SimRedis};
use crate::rng::Rng;
use crate::tasks::{Task, TaskHandle};
use crate::world::{MS, Micros, ProcessId, SEC, World};

const LOADER_ADDR: RedisAddr = RedisAddr { ip: RedisAddr::LOADER_IP, port: REDIS_PORT };

/// How often the loader looks at its sidecar, and the client of the old server writes.
const TICK: Micros = 10 * MS;

/// A sidecar gives up sending a file after this time.
const TRANSFER_TIMEOUT: Micros = 40 * SEC;

pub const BROKEN_UPLOAD: &str = "the file did not arrive";

/// The state of all operations in a world.
#[derive(Default)]
pub struct Operations {
    pub(crate) tasks: Vec<Option<Task>>,
    /// All restores and imports, in the order in which they were requested.
    all: Vec<Operation>,
    /// The data sets that operations have offered to a Redis, oldest first.
    replacements: Vec<Replacement>,
    last_id: u64,
    loader: Option<usize>,
    /// The loader has a loopback address, so only the Redis of this host reaches it.
    pub(crate) loader_owner: usize,
    /// The transfer that the loader serves.
    transfer: Weak<RefCell<Transfer>>,
    pub old_server: Option<OldServer>,
    /// The files in `--restore-from` of each host.
    pub backups: BTreeMap<usize, Vec<BackupFile>>,
    /// Whether the nodes have `--standby-of`.
    is_standby: bool,
    /// `unexpected_error_replies`, which is the same at every Redis.
    pub skipped_commands: u64,
    /// The hosts that report the problem `old-server-closed`.
    pub closed_problems: Vec<usize>,
}

/// What the Redis of the old server does not hold.
#[derive(Clone, Copy, Debug)]
pub struct OldServer {
    pub host: usize,
    /// `replica-read-only`
    pub read_only: bool,
    /// The data of the old server when it last acknowledged a write.
    pub acknowledged: Dataset,
}

#[derive(Clone, Copy, Debug)]
pub struct BackupFile {
    pub started_at: u64,
    pub keys: usize,
    pub damaged: bool,
}

/// A data set that is meant to replace the data of the hive.
struct Replacement {
    lineage: u32,
    /// What the receiving Redis had before.
    replaced: Dataset,
    /// How many writes any Redis had executed when this data was first promoted.
    promoted_after: Option<WriteId>,
    operation: Operation,
}

/// A restore or an import, as the person who requested it sees it.
#[derive(Clone, Default)]
pub struct Operation(Rc<RefCell<OperationState>>);

#[derive(Default)]
struct OperationState {
    process: ProcessId,
    result: Option<Result<(), String>>,
    /// The outcome in the election, if the error has told the person of it.
    outcome: Option<Outcome>,
    /// The person has ended the command, or aborted the import.
    is_cancelled: bool,
    is_forced: bool,
    progress: Progress,
    cutover: Option<CutoverOptions>,
    /// Why the last cutover was refused.
    refusal: Option<String>,
}

impl Operation {
    pub fn host(&self) -> usize {
        self.0.borrow().process.0
    }

    /// `None` while the operation runs, and if its sidecar has died.
    pub fn result(&self) -> Option<Result<(), String>> {
        self.0.borrow().result.clone()
    }

    pub fn cancel(&self) {
        self.0.borrow_mut().is_cancelled = true;
    }

    pub fn progress(&self) -> Progress {
        self.0.borrow().progress.clone()
    }

    pub fn request_cutover(&self, options: CutoverOptions) {
        let mut state = self.0.borrow_mut();
        (state.cutover, state.refusal) = (Some(options), None);
    }

    pub fn refusal(&self) -> Option<String> {
        self.0.borrow().refusal.clone()
    }

    fn has_succeeded(&self) -> bool {
        self.result() == Some(Ok(()))
    }

    /// Whether the person was told that the hive has its earlier data, without a doubt.
    fn has_failed(&self) -> bool {
        let is_open = matches!(
            self.0.borrow().outcome,
            Some(Outcome::Undecided | Outcome::Unconfirmed { .. })
        );
        matches!(self.result(), Some(Err(_))) && !is_open
    }
}

/// What the loader has done for one operation. Dropping it stops the loader.
#[derive(Default)]
struct Transfer {
    relay: RelayProgress,
    file_result: Option<Result<(), Refusal>>,
}

/// Starting operations.
impl World {
    /// Sends a file with this many keys to a node. Returns the restore and the data of the file.
    pub fn restore(&mut self, host: usize, keys: usize) -> (Operation, Dataset) {
        let (operation, data) = (self.new_operation(host), self.new_data(keys));
        let owned = operation.clone();
        self.spawn_on(host, move |node| async move {
            let mut file = SimFile::new(&node, Some(data), Some(owned.clone()));
            let result = restore(&node, &mut file, !node.has_rescue_dir).await;
            node.finish(&owned, result.map(drop).map_err(|(_, reason)| reason));
        });
        (operation, data)
    }

    /// Lets a node import from the old server, which is started if there is none.
    pub fn import(&mut self, host: usize) -> Operation {
        self.start_old_server();
        let operation = self.new_operation(host);
        let owned = operation.clone();
        self.spawn_on(host, move |node| run_import(node, owned));
        operation
    }

    /// The import that a node runs now.
    pub fn running_import(&self) -> Option<Operation> {
        let imports = |it: &&Operation| self.is_running(it) && it.progress().keys > 0;
        self.operations.all.iter().rev().find(imports).cloned()
    }

    /// Gives all present and future sidecars `--standby-of`.
    pub fn make_standby_site(&mut self) {
        self.start_old_server();
        self.operations.is_standby = true;
        self.spawn_on_each_sidecar(|node| async move {
            standby::run(&node, &mut SimImporter { node: node.clone(), import: None }).await;
        });
    }

    /// Lets all present and future sidecars search [`Operations::backups`].
    pub fn search_backups(&mut self) {
        assert!(self.config.restores, "the nodes need --restore-from");
        self.spawn_on_each_sidecar(|node| async move {
            first_backup::run(&node, &mut SimDirectory { node: node.clone(), files: Vec::new() })
                .await;
        });
    }

    /// Starts a master with ten keys outside of the hive, and a client that writes to it.
    pub fn start_old_server(&mut self) -> usize {
        if let Some(old) = self.operations.old_server {
            return old.host;
        }
        let (host, data) = (self.add_outside_host([10, 0, 1, 1].into()), self.new_data(10));
        self.start_master(host, data);
        self.operations.old_server = Some(OldServer { host, read_only: true, acknowledged: data });
        self.spawn(None, |task| async move {
            loop {
                task.sleep(TICK).await;
                task.defer(World::write_to_old_server);
            }
        });
        host
    }

    pub fn old_server(&self) -> OldServer {
        self.operations.old_server.expect("an old server was started")
    }

    pub fn old_server_accepts_writes(&self) -> bool {
        let OldServer { host, read_only, .. } = self.old_server();
        let redis = &self.hosts[host].redis;
        redis.is_serving(self.now)
            && redis.paused_until <= self.now
            && (redis.is_master() || !read_only)
    }

    /// Closes the connection over which a file arrives.
    pub fn break_upload(&mut self) {
        self.crash_redis(self.operations.loader.expect("a file is being sent"));
    }

    /// A writable replica executes a write too, but passes it to no other server.
    fn write_to_old_server(&mut self) {
        if self.old_server_accepts_writes() {
            let Some(old) = &mut self.operations.old_server else { return };
            let (host, redis) = (old.host, &mut self.hosts[old.host].redis);
            self.history.write(&mut redis.data);
            old.acknowledged = redis.data;
            if redis.is_master() {
                redis.advance_offset(100);
                self.send_stream_to_all(host);
            }
        }
    }

    fn new_operation(&mut self, host: usize) -> Operation {
        let process = (host, self.running_sidecar(host).generation);
        let operation =
            Operation(Rc::new(RefCell::new(OperationState { process, ..Default::default() })));
        self.operations.all.push(operation.clone());
        operation
    }

    fn is_running(&self, operation: &Operation) -> bool {
        let (host, generation) = operation.0.borrow().process;
        let sidecar = self.hosts[host].sidecar.as_ref();
        operation.result().is_none() && sidecar.is_some_and(|it| it.generation == generation)
    }

    /// A new lineage with this many keys.
    pub fn new_data(&mut self, keys: usize) -> Dataset {
        let mut data = self.history.new_lineage();
        (0..keys).for_each(|_| _ = self.history.write(&mut data));
        data
    }

    fn spawn_on<F: Future<Output = ()> + 'static>(
        &mut self,
        host: usize,
        run: impl FnOnce(SimNode) -> F,
    ) {
        let sidecar = self.running_sidecar(host);
        let (me, process, has_rescue_dir) =
            (sidecar.me, (host, sidecar.generation), self.config.rescue);
        // Each task gets a range of ids, because it cannot ask the world for one without waiting.
        self.operations.last_id += 1 << 32;
        let last_id = Rc::new(RefCell::new(self.operations.last_id));
        self.spawn(Some(process), |task| {
            run(SimNode { task, me, process, has_rescue_dir, last_id })
        });
    }

    fn spawn_on_each_sidecar<F: Future<Output = ()> + 'static>(&mut self, run: fn(SimNode) -> F) {
        self.spawn(None, |task| async move {
            let mut served = Vec::new();
            loop {
                let spawn_missing = move |world: &mut World| {
                    for host in world.own_hosts() {
                        let machine = &world.hosts[host];
                        let sidecar = machine.sidecar.as_ref().filter(|_| !machine.witness);
                        let process = sidecar.map(|sidecar| (host, sidecar.generation));
                        if let Some(process) = process.filter(|it| !served.contains(it)) {
                            served.push(process);
                            world.spawn_on(host, run);
                        }
                    }
                    served
                };
                served = task.call(spawn_missing).await;
                task.sleep(100 * MS).await;
            }
        });
    }

    fn add_outside_host(&mut self, ip: IpAddr) -> usize {
        let host = self.hosts.len();
        self.add_host(host);
        let machine = &mut self.hosts[host];
        (machine.ip, machine.listed, machine.outside) = (ip, false, true);
        host
    }

    fn start_master(&mut self, host: usize, data: Dataset) {
        self.start_redis(host);
        let redis = &mut self.hosts[host].redis;
        (redis.upstream, redis.data) = (None, data);
        redis.open_backlog(&mut self.rng);
    }
}

/// The loader.
impl World {
    /// Starts the loader with the data of a file, or without one as a relay of the old server.
    /// `operation` is `None` for a backup, which is not meant to replace any data.
    fn start_loader(
        &mut self,
        owner: ProcessId,
        file: Option<Dataset>,
        operation: Option<Operation>,
    ) -> Result<(Rc<RefCell<Transfer>>, ReplId), String> {
        if self.operations.loader.is_some_and(|it| self.hosts[it].redis.alive) {
            return Err("the only loader of the model is in use".into());
        }
        let loader =
            self.operations.loader.unwrap_or_else(|| self.add_outside_host(LOADER_ADDR.ip));
        (self.operations.loader, self.operations.loader_owner) = (Some(loader), owner.0);
        self.start_master(loader, file.unwrap_or(Dataset::EMPTY));
        if file.is_none() {
            let old = self.old_server().host;
            let (source, addr) = (&self.hosts[old].redis, self.redis_addr(old));
            let (from, replid, offset, data) =
                ((old, source.generation), source.replid, source.offset, source.data);
            let redis = &mut self.hosts[loader].redis;
            redis.follow(addr);
            redis.finish_load(
                FullSync { from, replid, offset, data, started_at: 0, ends_at: 0 },
                true,
            );
        }
        let (lineage, replid) =
            (self.history.lineage(self.data(loader)), self.hosts[loader].redis.replid);
        let replaced = self.data(owner.0);
        let replacement = operation.map(|operation| Replacement {
            lineage,
            replaced,
            promoted_after: None,
            operation,
        });
        self.operations.replacements.extend(replacement);
        let relay = RelayProgress { replid, full_syncs: 1, ..RelayProgress::default() };
        let transfer = Rc::new(RefCell::new(Transfer { relay, file_result: None }));
        self.operations.transfer = Rc::downgrade(&transfer);
        let (started_at, generation) = (self.now, self.hosts[loader].redis.generation);
        self.spawn(None, |task| async move {
            while task
                .call(move |world| world.tick_loader((loader, generation), owner, started_at))
                .await
            {
                task.sleep(TICK).await;
            }
        });
        Ok((transfer, replid))
    }

    /// Returns whether the loader still runs.
    fn tick_loader(
        &mut self,
        (loader, run): ProcessId,
        (host, generation): ProcessId,
        started_at: Micros,
    ) -> bool {
        if self.hosts[loader].redis.generation != run {
            return false;
        }
        let frozen = self.sidecar(host, generation).map(|sidecar| sidecar.frozen);
        let Some((transfer, frozen)) = self.operations.transfer.upgrade().zip(frozen) else {
            self.crash_redis(loader);
            return false;
        };
        self.hosts[loader].redis.frozen = frozen;
        let (source, redis) = (&self.hosts[loader].redis, &self.hosts[host].redis);
        let Transfer { relay, file_result } = &mut *transfer.borrow_mut();
        relay.replid = source.replid;
        relay.stream_error = (source.link == ReplicaLink::Down).then(|| "it sends nothing".into());
        let has_loaded = redis.replid == source.replid && !redis.is_loading();
        relay.loaded_syncs |= u32::from(has_loaded);
        let is_late = self.now - started_at > TRANSFER_TIMEOUT;
        if relay.loaded_syncs > 0 && !redis.follows_loader() {
            *file_result = Some(Ok(()));
        } else if !source.alive || is_late {
            *file_result = Some(Err((AdminResult::Failed, BROKEN_UPLOAD.into())));
        }
        source.alive
    }
}

/// Operations among the faults of seeded runs.
impl World {
    /// A person restores a file, and may end the command at any moment.
    pub(crate) fn inject_restore(&mut self, rng: &mut Rng) {
        let Some(host) = self.pick_receiver(rng) else { return };
        let (operation, _) = self.restore(host, rng.between(6, 60) as usize);
        let patience = if rng.chance(1, 4) { rng.between(0, SEC) } else { 60 * SEC };
        self.spawn(None, |task| async move {
            task.sleep(patience).await;
            operation.cancel();
        });
    }

    /// A person starts an import unless one runs, and requests its cutover or aborts it.
    pub(crate) fn inject_import(&mut self, rng: &mut Rng) {
        let is_imported =
            |it: &Replacement| it.operation.progress().keys > 0 && it.promoted_after.is_some();
        // The checks know each data set by its lineage, so the old server is only imported once.
        let may_start =
            !self.operations.is_standby && !self.operations.replacements.iter().any(is_imported);
        let operation = self.running_import().or_else(|| {
            let host = self.pick_receiver(rng).filter(|_| may_start)?;
            Some(self.import(host))
        });
        let Some(operation) = operation else { return };
        let hold = Duration::from_secs(rng.pick(&[0, 0, 1]));
        let (delay, aborts) = (rng.between(0, 2 * SEC), rng.chance(1, 6));
        self.spawn(None, |task| async move {
            task.sleep(delay).await;
            for _ in 0..if aborts { 0 } else { 5 } {
                operation.request_cutover(CutoverOptions { hold, force: false });
                task.sleep(SEC).await;
            }
            operation.cancel();
        });
    }

    /// A node whose Redis is a replica, and whose copy `--sync-replicas` can spare.
    pub(crate) fn pick_receiver(&self, rng: &mut Rng) -> Option<usize> {
        let is_replica = |host: &usize| {
            self.hosts[*host].sidecar.is_some()
                && self.hosts[*host].redis.alive
                && !self.is_master(*host)
        };
        let replicas: Vec<usize> = self.own_hosts().into_iter().filter(is_replica).collect();
        (!replicas.is_empty()).then(|| rng.pick(&replicas)).filter(|host| self.may_lose_copy(*host))
    }

    /// Whether an operation may replace the copy of this host at any moment, or has replaced it by
    /// data that the hive has not adopted. An acknowledged write shows that it has.
    pub(crate) fn is_receiver(&self, host: usize) -> bool {
        let is_unadopted = |(_, it): (usize, &Replacement)| {
            !it.operation.has_succeeded()
                && self
                    .agreed_master()
                    .is_none_or(|at| self.history.lineage(self.data(at)) != it.lineage)
                && self.history.acked_missing_from(self.data(host), Dataset::EMPTY) == 0
        };
        self.operations.all.iter().any(|it| it.host() == host && self.is_running(it))
            || self.replacement(self.data(host)).is_some_and(is_unadopted)
    }

    /// Aborts all imports, and waits until every operation has a result (INV-41).
    pub(crate) fn finish_operations(&mut self) {
        let is_idle = |world: &World| !world.operations.all.iter().any(|it| world.is_running(it));
        if std::mem::take(&mut self.operations.is_standby) {
            self.start_writers();
        }
        // An empty hive waits for each backup that it has seen, so a person copies those of lost pods.
        let hosts = self.own_hosts();
        let lost = self.operations.backups.iter().filter(|(owner, _)| !hosts.contains(owner));
        let files: Vec<BackupFile> = lost.flat_map(|(_, files)| files.clone()).collect();
        if let Some(host) = hosts.first()
            && self.excuses(Boundary::NeedsPerson, !files.is_empty())
        {
            self.operations.backups.entry(*host).or_default().extend(files);
        }
        self.operations.all.iter().for_each(Operation::cancel);
        if !self.run_until(90 * SEC, is_idle) && !self.invariants.is_violated() {
            let snapshot = self.describe_hosts();
            self.log(0, || format!("an operation still runs:\n{snapshot}"));
            self.record_violation("INV-41", 0, || "an operation does not end".into());
        }
        self.restart_redis_with_unfinished_load();
    }

    /// The keys of a load that did not finish never become the master's (ELECTION 2.12). If the hive
    /// has no other Redis, `status` asks a person to restart this one.
    fn restart_redis_with_unfinished_load(&mut self) {
        let mut servers = self.own_hosts();
        servers.retain(|host| !self.hosts[*host].witness);
        let is_abandoned = |redis: &SimRedis| {
            redis.follows_loader() || redis.metadata.is_some_and(|it| it.is_abandoned)
        };
        if let [host] = servers[..]
            && self.excuses(Boundary::NeedsPerson, is_abandoned(&self.hosts[host].redis))
        {
            self.crash_redis(host);
            self.start_redis(host);
        }
    }

    /// Whether an operation runs, or a standby site will start one.
    pub(crate) fn has_operations(&self) -> bool {
        self.operations.is_standby || self.operations.all.iter().any(|it| it.result().is_none())
    }

    /// How many restores and imports have succeeded.
    pub(crate) fn successful_operations(&self) -> usize {
        self.operations.all.iter().filter(|it| it.has_succeeded()).count()
    }
}

/// Checks.
impl World {
    /// Waits until an operation has ended, and returns what the person was told.
    pub fn expect_result(&mut self, operation: &Operation) -> Result<(), String> {
        self.expect(45 * SEC, "the operation ends", |_| operation.result().is_some());
        operation.result().expect("the operation has ended")
    }

    /// Waits until the operation has failed, and the hive keeps its earlier data. `reason` is a flag, a
    /// command, or a message that the product exports, so that a new wording changes no test.
    pub fn expect_failure(&mut self, operation: &Operation, reason: &str) {
        let text = self.expect_result(operation).expect_err("the operation fails");
        assert!(operation.has_failed() && text.contains(reason), "{text}");
    }

    /// Waits until the operation ends with the error that explains this outcome.
    pub fn expect_outcome(&mut self, operation: &Operation, outcome: Outcome) {
        let result = self.expect_result(operation);
        assert_eq!(operation.0.borrow().outcome, Some(outcome), "{result:?}");
    }

    /// The operation that brought this data, and its number: 1 for the first one.
    fn replacement(&self, data: Dataset) -> Option<(usize, &Replacement)> {
        let lineage = self.history.lineage(data);
        let all = self.operations.replacements.iter().enumerate();
        all.rev().find(|(_, it)| it.lineage == lineage).map(|(index, it)| (index + 1, it))
    }

    /// Whether an operation has brought `data` to replace `earlier`.
    pub(crate) fn replaces(&self, data: Dataset, earlier: Dataset) -> bool {
        let number = |data| self.replacement(data).map(|(number, _)| number);
        number(data) > number(earlier)
    }

    /// Whether an operation brought `earlier`, and `data` has not replaced it, not even through
    /// other data: the two were loaded on different sides of a split brain.
    pub(crate) fn is_loaded_apart(&self, data: Dataset, earlier: Dataset) -> bool {
        let mut chain = std::iter::successors(self.replacement(data), |(number, it)| {
            self.replacement(it.replaced).filter(|(before, _)| before < number)
        });
        self.replacement(earlier).is_some_and(|(number, _)| chain.all(|it| it.0 != number))
    }

    /// Whether a person was told that the hive has this data.
    pub(crate) fn is_reported_as_restored(&self, data: Dataset) -> bool {
        self.replacement(data).is_some_and(|(_, it)| it.operation.has_succeeded())
    }

    /// Whether a person was told that the hive has kept its earlier data instead of this.
    pub(crate) fn is_reported_as_not_restored(&self, data: Dataset) -> bool {
        self.replacement(data).is_some_and(|(_, it)| it.operation.has_failed())
    }

    pub(crate) fn record_promoted_data(&mut self, host: usize) {
        if let Some((number, _)) = self.replacement(self.data(host)) {
            let next_write = self.history.next_write();
            self.operations.replacements[number - 1].promoted_after.get_or_insert(next_write);
        }
    }

    /// How many acknowledged writes the final `data` lacks. An operation discards only those writes
    /// on purpose that were executed on earlier data before its own data became the master's.
    pub fn lost_writes(&self, data: Dataset) -> usize {
        self.unserved_writes(data).len()
    }

    pub(crate) fn unserved_writes(&self, data: Dataset) -> Vec<WriteId> {
        let promoted_after = self.replacement(data).and_then(|(_, it)| it.promoted_after);
        let is_replaced = |write: &WriteId| {
            let is_earlier = self.replaces(data, self.history.dataset_after(*write));
            self.excuses(Boundary::DiscardedByPerson, Some(*write) < promoted_after && is_earlier)
        };
        self.history.lost_writes(data).filter(|write| !is_replaced(write)).collect()
    }

    /// INV-48: imported data has every write that the old server acknowledged, so that server has
    /// accepted none since the cutover. The final `data` also agrees with all that persons were told.
    pub fn check_operations(&mut self, data: Dataset) {
        let (number, last) =
            self.replacement(data).map_or((0, None), |(n, it)| (n, Some(&it.operation)));
        let old = self.operations.old_server.map(|old| old.acknowledged);
        let lacks_old_writes = old.is_some_and(|old| {
            self.history.lineage(old) == self.history.lineage(data)
                && !self.history.is_prefix(old, data)
                && last.is_some_and(|it| {
                    !it.has_failed()
                        && !self.excuses(Boundary::DiscardedByPerson, it.0.borrow().is_forced)
                })
        });
        let gave_up_writes =
            || self.excuses(Boundary::DiscardedByPerson, self.people.gave_up_writes);
        let later = &self.operations.replacements[number..];
        let is_unguarded = || self.excuses(Boundary::NoFence, self.invariants.has_unguarded_load);
        let error = if lacks_old_writes && !is_unguarded() {
            "the hive has imported data that lacks writes of the old server"
        } else if later.iter().any(|it| it.operation.has_succeeded())
            && !self.excuses(Boundary::UnconfirmedWrites, self.config.sync_replicas == 0)
            && !gave_up_writes()
        {
            "the hive lacks the data of an operation that succeeded"
        } else if last.is_some_and(Operation::has_failed) && !gave_up_writes() && !is_unguarded() {
            "the hive has the data of an operation that failed"
        } else {
            return;
        };
        self.record_violation("INV-48", 0, || error.into());
    }
}

/// One sidecar, as its operations see it.
#[derive(Clone)]
struct SimNode {
    task: TaskHandle,
    me: NodeId,
    process: ProcessId,
    has_rescue_dir: bool,
    last_id: Rc<RefCell<u64>>,
}

impl SimNode {
    fn log(&self, message: String) {
        let host = self.process.0;
        self.task.defer(move |world| world.log(host, || message));
    }

    fn finish(&self, operation: &Operation, result: Result<(), String>) {
        self.log(format!("==== the operation ends: {result:?}"));
        if result.is_ok() {
            // A standby site serves its clients from now on.
            self.task.defer(|world| {
                if world.operations.is_standby {
                    world.start_writers()
                }
            });
        }
        let is_told = |outcome: &Outcome| match (&result, keys_or_reason(self, outcome)) {
            (Err(text), Err(reason)) => text.contains(&reason),
            _ => false,
        };
        let id = OperationId(*self.last_id.borrow() - 1);
        let mut state = operation.0.borrow_mut();
        state.outcome = self.view().outcome(id).cloned().filter(is_told);
        state.result = Some(result);
    }

    /// Sends a command to the Redis of `server`. The command or its reply may be lost.
    async fn query<T: 'static>(
        &self,
        server: usize,
        run: impl FnOnce(&mut World) -> T + 'static,
    ) -> Result<T, String> {
        let host = self.process.0;
        let reach = move |world: &mut World| {
            let state = world.probe(host, world.redis_addr(server));
            (state, world.net.delay(&mut world.rng))
        };
        self.task.sleep(self.task.call(reach).await.1).await;
        let reply = match self.task.call(reach).await {
            (RedisState::Up(_), delay) => {
                let reply = self.task.call(run).await;
                self.task.sleep(delay).await;
                self.task
                    .call(move |world| world.net.can_reach_redis(host, server))
                    .await
                    .then_some(reply)
            }
            (RedisState::Silent, _) => None,
            (state, _) => return Err(format!("it is {state:?}")),
        };
        if reply.is_none() {
            self.sleep(REPLY_TIMEOUT).await;
        }
        reply.ok_or("it does not answer".into())
    }

    async fn info(&self, server: usize) -> Result<ServerInfo, String> {
        self.query(server, move |world| ServerInfo {
            replication: world.hosts[server].redis.replication_info(world.now, 0),
            uptime: Some(Duration::from_secs(world.now / SEC)),
            skipped_commands: world.operations.skipped_commands,
        })
        .await
    }
}

impl Node for SimNode {
    fn id(&self) -> NodeId {
        self.me
    }

    fn now(&self) -> Time {
        Time(self.task.now())
    }

    fn timestamp(&self) -> String {
        self.task.now().to_string()
    }

    async fn sleep(&self, duration: Duration) {
        self.task.sleep(duration.as_micros() as Micros).await;
    }

    fn new_operation(&self) -> OperationId {
        OperationId(self.last_id.replace_with(|id| *id + 1))
    }

    fn view(&self) -> OperationView {
        self.task.view()
    }

    async fn request(&self, request: OperationRequest) -> Result<(), Refusal> {
        let (host, request) = (self.process.0, AdminRequest::Operation(request));
        let token = self.task.call(move |world| world.admin_request(host, request)).await;
        let read = move |world: &mut World| {
            Some((
                world.admin_result(token)?,
                world.invariants.admin_requests[token as usize - 1].text.clone(),
            ))
        };
        loop {
            self.task.sleep(MS).await;
            match self.task.call(read).await {
                Some((AdminResult::Done, _)) => return Ok(()),
                Some(refusal) => return Err(refusal),
                None => {}
            }
        }
    }

    fn has_rescue_dir(&self) -> bool {
        self.has_rescue_dir
    }

    async fn save_data(&self) -> Result<String, String> {
        self.task.sleep(self.task.call(|world| world.rng.between(100, 300) * MS).await).await;
        self.info(self.process.0).await.map(|_| "a file".into())
    }

    fn report(&self, event: Event<'_>) {
        self.log(format!("{event:?}"));
    }
}

/// An uploaded file or a backup.
struct SimFile {
    node: SimNode,
    /// `None` if the file is damaged.
    data: Option<Dataset>,
    operation: Option<Operation>,
    transfer: Rc<RefCell<Transfer>>,
}

impl SimFile {
    fn new(node: &SimNode, data: Option<Dataset>, operation: Option<Operation>) -> SimFile {
        SimFile { node: node.clone(), data, operation, transfer: Rc::default() }
    }
}

impl RdbFile for SimFile {
    async fn open(&mut self) -> Result<(RedisAddr, ReplId), Refusal> {
        let data = self.data.ok_or((AdminResult::Ineligible, "it is damaged".into()))?;
        let (owner, operation) = (self.node.process, self.operation.clone());
        let started =
            self.node.task.call(move |world| world.start_loader(owner, Some(data), operation));
        let (transfer, replid) = started.await.map_err(|reason| (AdminResult::Conflict, reason))?;
        self.transfer = transfer;
        Ok((LOADER_ADDR, replid))
    }

    fn send(&mut self) {}

    fn result(&mut self) -> Option<Result<(), Refusal>> {
        self.transfer.borrow().file_result.clone()
    }

    fn is_cancelled(&self) -> bool {
        self.operation.as_ref().is_some_and(|operation| operation.0.borrow().is_cancelled)
    }
}

struct SimDirectory {
    node: SimNode,
    /// The last listing: when each backup began, and its data.
    files: Vec<(u64, Option<Dataset>)>,
}

impl BackupDirectory for SimDirectory {
    type File = SimFile;

    async fn list(&mut self) -> Result<(Vec<Backup>, Vec<String>), String> {
        let host = self.node.process.0;
        // Each load begins a lineage of its own, as it does for the election.
        let list = move |world: &mut World| {
            let files = world.operations.backups.get(&host).cloned().unwrap_or_default();
            files
                .iter()
                .map(|it| (it.started_at, (!it.damaged).then(|| world.new_data(it.keys))))
                .collect()
        };
        self.files = self.node.task.call(list).await;
        let to_backup =
            |(at, _): &(u64, _)| Backup { started_at: *at, name: at.to_string(), bytes: 1 };
        Ok((self.files.iter().map(to_backup).collect(), Vec::new()))
    }

    fn file(&mut self, backup: &Backup) -> SimFile {
        let file = self.files.iter().find(|(started_at, _)| *started_at == backup.started_at);
        SimFile::new(&self.node, file.and_then(|(_, data)| *data), None)
    }

    async fn offer_of(&mut self, _: NodeId) -> Option<BackupOffer> {
        unreachable!("all simulated nodes have their offers in their heartbeats")
    }

    fn publish(&mut self, _: Option<&Search>) {}
}

/// Does what the import task of a sidecar does.
async fn run_import(node: SimNode, operation: Operation) {
    let mut servers = SimServers::new(&node, operation.clone()).await;
    let options = ImportOptions { replace: true, discard: !node.has_rescue_dir };
    let mut import = Import::new(&node, options);
    let result = async {
        import::check_hive(&node).await?;
        import.check(&node, &mut servers).await?;
        import.start(&node, &mut servers).await?;
        let mut polled_at = Time(0);
        while !operation.0.borrow().is_cancelled {
            let cutover = operation.0.borrow_mut().cutover.take();
            if let Some(options) = cutover {
                node.log(format!("==== {options:?}"));
                operation.0.borrow_mut().is_forced = options.force;
                match import.cut_over(&node, &mut servers, options).await {
                    Ok(imported) => return Ok(imported.held_for),
                    Err(CutoverError::Fatal(refusal)) => return Err(refusal),
                    Err(CutoverError::Retryable((_, reason))) => {
                        node.log(reason.clone());
                        operation.0.borrow_mut().refusal = Some(reason);
                    }
                }
            } else if node.now().since(polled_at) >= import::POLL_INTERVAL {
                polled_at = node.now();
                import.poll(&node, &mut servers).await.map_err(|it| (AdminResult::Failed, it))?;
            }
            node.task.sleep(TICK).await;
        }
        Err((AdminResult::Failed, "the import is aborted".into()))
    };
    let result: Result<Option<Duration>, Refusal> = result.await;
    servers.transfer = Rc::default();
    import.end(&node).await;
    node.finish(&operation, result.clone().map(drop).map_err(|(_, reason)| reason));
    if let Ok(Some(hold)) = result {
        import::release_writers(&node, &mut servers, hold).await;
    }
}

/// The old server and the local Redis, as an import or a watcher reaches them.
struct SimServers {
    node: SimNode,
    old: OldServer,
    operation: Operation,
    transfer: Rc<RefCell<Transfer>>,
}

impl SimServers {
    async fn new(node: &SimNode, operation: Operation) -> SimServers {
        let old = node.task.call(|world| world.old_server()).await;
        SimServers { node: node.clone(), old, operation, transfer: Rc::default() }
    }
}

impl Servers for SimServers {
    async fn old_info(&mut self) -> Result<ServerInfo, String> {
        self.node.info(self.old.host).await
    }

    async fn local_info(&mut self) -> Result<ServerInfo, String> {
        self.node.info(self.node.process.0).await
    }

    fn is_replaced(&self) -> bool {
        false
    }

    async fn execute(&mut self, command: Command) -> Result<(), String> {
        let OldServer { host, read_only: original, .. } = self.old;
        let run = move |world: &mut World| {
            world.log(host, || format!("the old server executes {command:?}"));
            let (now, redis) = (world.now, &mut world.hosts[host].redis);
            let Some(old) = &mut world.operations.old_server else { return };
            match command {
                Command::PauseWrites(duration) => {
                    redis.paused_until =
                        redis.paused_until.max(now + duration.as_micros() as Micros);
                }
                Command::ResumeWrites => redis.paused_until = 0,
                Command::SetReadOnly(enabled) => old.read_only = enabled,
                Command::ResetReadOnly => old.read_only = original,
                Command::ReplicaOf(master) => world.follow(host, master),
                Command::Promote => world.promote(host, false),
                Command::DisconnectClients | Command::RewriteConfig => {}
            }
        };
        self.node.query(host, run).await
    }

    fn disconnect(&mut self) {}

    fn supports_write_pause(&self) -> bool {
        true
    }

    async fn probe_hive(&mut self) -> Option<OldHiveState> {
        unreachable!("the old server of the model is no hive")
    }
}

impl ImportSource for SimServers {
    async fn relocate(&mut self) -> Result<(), String> {
        let is_master = self.old_info().await?.replication.upstream.is_none();
        if is_master { Ok(()) } else { Err("it accepts no writes since an earlier import".into()) }
    }

    fn check_importable(&self) -> Result<(), String> {
        Ok(())
    }

    async fn kind(&mut self) -> Result<OldServerKind, String> {
        self.old_info().await.map(|_| OldServerKind::Standalone)
    }

    async fn open_relay(&mut self) -> Result<RedisAddr, String> {
        self.relocate().await?;
        let (owner, operation) = (self.node.process, Some(self.operation.clone()));
        (self.transfer, _) =
            self.node.task.call(move |world| world.start_loader(owner, None, operation)).await?;
        Ok(LOADER_ADDR)
    }

    fn relay(&self) -> RelayProgress {
        self.transfer.borrow().relay.clone()
    }

    fn stop_resync(&mut self) {
        self.node.task.defer(World::break_upload);
    }

    async fn request_watcher(
        &mut self,
        node: NodeId,
        run_id: RunId,
        hold: Duration,
    ) -> Result<(), String> {
        let (host, old_server) = (self.node.process.0, self.old_info().await?.replication);
        let start = move |world: &mut World| {
            let reachable = |at: &usize| world.is_awake(*at) && world.net.can_reach_peer(host, *at);
            let at = world.host_at(node.ip).filter(reachable).ok_or("it does not answer")?;
            let (redis, hive) =
                (world.redis_addr(host), world.running_sidecar(at).election.operation_view());
            world.spawn_on(at, move |node| async move {
                let mut servers = SimServers::new(&node, Operation::default()).await;
                Watcher { redis, run_id, hold, old_server, hive }.run(&node, &mut servers).await;
            });
            Ok(())
        };
        self.node.task.call(start).await
    }

    fn publish(&mut self, progress: &Progress) {
        self.operation.0.borrow_mut().progress = progress.clone();
    }
}

impl WatchedServers for SimServers {
    async fn probe(&mut self, redis: RedisAddr) -> RedisState {
        let host = self.node.process.0;
        self.node.task.call(move |world| world.probe(host, redis)).await
    }

    fn set_problem(&mut self, lost_node: Option<IpAddr>) {
        let host = self.node.process.0;
        self.node.task.defer(move |world| {
            world.operations.closed_problems.retain(|other| *other != host);
            world.operations.closed_problems.extend(lost_node.map(|_| host));
        });
    }

    fn publish_failure(&mut self, _: &str) {}
}

struct SimImporter {
    node: SimNode,
    import: Option<Operation>,
}

impl Importer for SimImporter {
    fn state(&self) -> ImportState {
        let Some(import) = &self.import else { return ImportState::Idle };
        match import.result() {
            None if import.progress().is_complete => ImportState::Following,
            None => ImportState::Copying,
            Some(Ok(())) => ImportState::Idle,
            Some(Err(_)) => ImportState::Failed,
        }
    }

    async fn start(&mut self) -> Result<bool, String> {
        let host = self.node.process.0;
        let start =
            move |world: &mut World| world.operations.is_standby.then(|| world.import(host));
        self.import = self.node.task.call(start).await;
        Ok(self.import.is_some())
    }

    async fn abort(&mut self) {
        self.import.iter().for_each(Operation::cancel);
    }

    fn publish_obstacle(&mut self, _: Option<String>) {}
}
