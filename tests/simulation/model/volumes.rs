//! The volumes of `--persistence`: append-only files, the record, and the faults that end all
//! processes.
//!
//! The files follow the data of Redis, except between a full sync and the end of its rewrite. With
//! `everysec` only a record syncs them, which is the worst that a power cut can find.

use hive_election::{Input, Record, RunId, VolumeInput, VolumeOrder, VolumeResult};

use crate::fault_model::Boundary;
use crate::history::Dataset;
use crate::redis::FullSync;
use crate::rng::Rng;
use crate::world::{MS, Micros, SEC, SimEvent, World};

/// `appendfsync`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    EverySec,
    Always,
}

#[derive(Clone, Debug)]
pub struct SimVolume {
    pub record: Option<Record>,
    /// The data in the files, as of the last call of `World::write_files`.
    pub(crate) files: Dataset,
    /// What a power cut leaves of `files`.
    synced: Dataset,
    /// After a full sync: when the rewrite ends. The files hold the earlier data until then.
    rewritten_at: Option<Micros>,
    /// Every copy that was ever rescued, oldest first.
    pub rescued: Vec<Dataset>,
    /// Those of them that only a person deletes.
    pub kept: Vec<Dataset>,
    /// The files that a full sync has replaced while no sidecar could act.
    pub(crate) unguarded: Vec<Dataset>,
    /// The data that Redis had when a routine rescue could not save it.
    unsaved: Vec<Dataset>,
    /// The data that Redis had when a person last named this member in `start-without`.
    pub(crate) named: Option<Dataset>,
    /// A fault: there is no room for a rescue.
    pub rescue_fails: bool,
    /// The longest time that an order takes.
    pub delay: Micros,
    /// A fault: every order fails.
    pub failing: bool,
    /// A fault: there is no room for a write, the file of a full sync, or a rescue. The record has
    /// its room already.
    pub is_full: bool,
    /// How often Redis has exited because the volume was full.
    exits: u32,
    /// A fault: this volume has replaced the one on which the running Redis has opened its files.
    pub(crate) is_unused: bool,
    /// The rescued copies that were lost with the volume that this one has replaced.
    lost_rescues: Vec<Dataset>,
    /// Redis is shut down when its sidecar has exited.
    pub(crate) stops_redis: bool,
}

impl Default for SimVolume {
    fn default() -> SimVolume {
        SimVolume {
            record: None,
            files: Dataset::EMPTY,
            synced: Dataset::EMPTY,
            rewritten_at: None,
            rescued: Vec::new(),
            kept: Vec::new(),
            unguarded: Vec::new(),
            unsaved: Vec::new(),
            named: None,
            rescue_fails: false,
            delay: 8 * MS,
            failing: false,
            is_full: false,
            exits: 0,
            is_unused: false,
            lost_rescues: Vec::new(),
            stops_redis: false,
        }
    }
}

impl SimVolume {
    pub(crate) fn with_copy(data: Dataset, record: Record) -> SimVolume {
        SimVolume { record: Some(record), files: data, synced: data, ..SimVolume::default() }
    }
}

/// What Redis does with its files.
impl World {
    /// Brings the files up to date with the data of Redis. Returns whether they hold that data.
    pub(crate) fn write_files(&mut self, host: usize) -> bool {
        let (now, machine) = (self.now, &mut self.hosts[host]);
        let (volume, redis) = (&mut machine.volume, &machine.redis);
        let rewrites = volume.rewritten_at.is_some_and(|at| now < at);
        let has_volume = self.config.persistence.is_some() && !machine.outside && !volume.is_unused;
        if !has_volume || !redis.alive || redis.is_loading() || rewrites {
            return false;
        }
        volume.files = redis.data;
        if volume.rewritten_at.take().is_some() || self.config.persistence == Some(Fsync::Always) {
            volume.synced = volume.files;
        }
        true
    }

    /// A new Redis process loads the files, if there are any.
    pub(crate) fn load_files(&mut self, host: usize) {
        let volume = &mut self.hosts[host].volume;
        (volume.rewritten_at, volume.is_unused) = (None, false);
        let files = volume.files;
        if !files.is_empty() {
            let duration = self.draw_load_time(host);
            self.load_from_disk(host, files, duration);
        }
    }

    /// Redis flushes its data for a full sync that fails. It leaves its files as they are until a
    /// full sync succeeds, or it is promoted.
    pub(crate) fn switch_files_off(&mut self, host: usize) {
        self.write_files(host);
        self.hosts[host].volume.rewritten_at = Some(Micros::MAX);
    }

    /// A promotion after a failed full sync rewrites the files with what Redis has in memory.
    pub(crate) fn switch_files_on(&mut self, host: usize) {
        if self.has_flushed(host) {
            self.hosts[host].volume.rewritten_at = Some(self.now + self.config.rewrite_time.0);
        }
    }

    /// Whether Redis has flushed its data for a full sync that has failed.
    pub fn has_flushed(&self, host: usize) -> bool {
        self.hosts[host].redis.alive && self.hosts[host].volume.rewritten_at == Some(Micros::MAX)
    }

    /// With `appendfsync always`, Redis exits if it cannot append a write. Kubernetes restarts it at
    /// once, then after 10 s, and then doubles that time. Returns whether Redis has exited.
    pub(crate) fn exits_on_full_disk(&mut self, host: usize) -> bool {
        let volume = &mut self.hosts[host].volume;
        if !volume.is_full || self.config.persistence != Some(Fsync::Always) {
            return false;
        }
        let delay = if volume.exits == 0 { SEC } else { (5 * SEC) << volume.exits.min(6) };
        volume.exits += 1;
        self.log(host, || "redis cannot write its AOF".into());
        self.crash_redis(host);
        self.schedule_in(delay, SimEvent::RestartRedis { host });
        true
    }

    /// Redis flushes its data for a full sync, and will rewrite the files when it has loaded.
    pub(crate) fn begin_rewrite(&mut self, host: usize, sync: FullSync, loaded_at: Micros) {
        if self.config.persistence.is_some() {
            self.write_files(host);
            self.check_overwrite(host, sync);
            let (shortest, longest) = self.config.rewrite_time;
            self.hosts[host].volume.rewritten_at =
                Some(loaded_at + self.rng.between(shortest, longest));
        }
    }

    /// INV-52: acknowledged writes that a full sync would erase are rescued first.
    /// INV-53: no record remains that would describe the data of a restore or of another lineage.
    fn check_overwrite(&mut self, host: usize, sync: FullSync) {
        let (volume, redis) = (&self.hosts[host].volume, &self.hosts[host].redis);
        let lost = self.history.acked_missing_from(redis.data, sync.data);
        let is_abandoned = self.invariants.abandoned_loads.contains(&host);
        let is_running = redis.is_complete() && !is_abandoned;
        let is_stored_replica =
            !is_running && !volume.record.as_ref().is_some_and(|it| it.was_master);
        // A replica that cannot reach the new master stays with the old one, which rescues for both.
        let volumes = [volume, &self.hosts[sync.from.0].volume];
        let holds_data = |copy: &Dataset| self.history.is_prefix(redis.data, *copy);
        let is_unsaved = volumes.iter().flat_map(|it| &it.unsaved).any(holds_data);
        let holds_acked = |copy: &Dataset| self.history.acked_missing_from(redis.data, *copy) == 0;
        let is_given_up = volume.named == Some(redis.data) && (volume.is_unused || volume.is_full);
        let lost_rescues = volume.lost_rescues.iter().filter(|_| volume.is_unused);
        let is_everysec = self.config.persistence == Some(Fsync::EverySec);
        if lost > 0
            && !volumes.iter().flat_map(|it| &it.rescued).chain(lost_rescues).any(holds_acked)
            && !self.excuses(Boundary::UnconfirmedWrites, is_unsaved)
            && !self.excuses(Boundary::DiscardedByPerson, is_given_up)
            && !self.excuses(Boundary::DiscardedByPerson, is_stored_replica && is_abandoned)
            && !self.excuses(
                Boundary::DiscardedByPerson,
                is_stored_replica && self.replaces(sync.data, redis.data),
            )
            && !self.excuses(Boundary::UnconfirmedWrites, is_stored_replica && is_everysec)
            && !self.excuses(Boundary::NoFence, is_running && self.is_unguarded(host))
        {
            return self.record_violation("INV-52", host, || format!("{lost} writes are erased"));
        }
        if redis.follows_loader() && volume.record.is_some() {
            self.record_violation("INV-53", host, || "loads a file under its old record".into());
        }
    }

    /// Loses what the disk has not synced.
    pub(crate) fn cut_volume_power(&mut self, host: usize) {
        self.write_files(host);
        let volume = &mut self.hosts[host].volume;
        volume.files = volume.synced;
    }

    /// Ends Redis with SIGTERM, which syncs its files.
    pub(crate) fn shut_down_redis(&mut self, host: usize) {
        self.crash_redis(host);
        let volume = &mut self.hosts[host].volume;
        volume.synced = volume.files;
    }
}

/// What the sidecar does with the volume.
impl World {
    pub(crate) fn read_record(&mut self, host: usize, generation: u32, run_id: RunId) {
        if let Some(fsync) = self.config.persistence {
            let record = self.hosts[host].volume.record.clone();
            let always = VolumeInput::FsyncsAlways(fsync == Fsync::Always);
            for input in [always, VolumeInput::Read { run_id, record }] {
                self.deliver(host, generation, Input::Volume(input));
            }
        }
    }

    pub(crate) fn send_volume_order(
        &mut self,
        host: usize,
        id: u64,
        run_id: RunId,
        order: VolumeOrder,
    ) {
        let (generation, longest) =
            (self.running_sidecar(host).generation, self.hosts[host].volume.delay);
        let delay = self.rng.between(longest / 2, longest);
        let order = Box::new(order);
        self.schedule_in(delay, SimEvent::VolumeOrder { host, generation, id, run_id, order });
    }

    pub(crate) fn execute_volume_order(
        &mut self,
        (host, generation): (usize, u32),
        id: u64,
        run_id: RunId,
        order: VolumeOrder,
    ) {
        if self.sidecar(host, generation).is_none() {
            return;
        }
        let is_written = self.write_files(host);
        let machine = &mut self.hosts[host];
        let (volume, redis) = (&mut machine.volume, &machine.redis);
        let is_ready = is_written && redis.is_serving(self.now);
        let is_failing = volume.failing || volume.is_unused;
        let result = match &order {
            _ if redis.run_id != run_id => VolumeResult::Postponed,
            VolumeOrder::Rescue { keep } if is_failing || volume.rescue_fails || volume.is_full => {
                volume.unsaved.extend((!keep).then_some(redis.data));
                VolumeResult::Failed
            }
            _ if is_failing => VolumeResult::Failed,
            VolumeOrder::Write(_) if !is_ready => VolumeResult::Postponed,
            VolumeOrder::Write(record) => {
                volume.record = Some(record.clone());
                if !self.config.records_without_fsync {
                    volume.synced = volume.files;
                }
                VolumeResult::Done
            }
            VolumeOrder::CountUntil(epoch) => {
                volume
                    .record
                    .iter_mut()
                    .for_each(|it| it.counts_until = it.counts_until.and(*epoch));
                VolumeResult::Done
            }
            VolumeOrder::Void => {
                volume.record = None;
                VolumeResult::Done
            }
            VolumeOrder::Rescue { keep } => {
                volume.rescued.push(volume.files);
                volume.kept.extend(keep.then_some(volume.files));
                // Until the rewrite after a full sync has ended, the files lack the data of Redis.
                volume.unsaved.extend((!is_written).then_some(redis.data));
                VolumeResult::Done
            }
        };
        if self.config.sync_replicas == 0 || !matches!(order, VolumeOrder::Write(_)) {
            self.log(host, || format!("volume: {result:?} {order:?}"));
        }
        self.deliver(host, generation, Input::Volume(VolumeInput::Done { id, result }));
    }

    /// Whether this node says that its volume has its copy, and a record of it.
    pub fn is_recorded(&self, host: usize) -> bool {
        let status = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.election.status());
        status.and_then(|status| status.volume).is_some_and(|volume| volume.recorded)
    }
}

/// Stops and starts of the whole hive.
impl World {
    /// Sends SIGTERM to the sidecar, and to Redis when the sidecar has exited.
    pub fn stop_node(&mut self, host: usize) {
        match self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.stopping_since) {
            None => self.shut_down_redis(host),
            Some(Some(_)) => {}
            Some(None) => {
                self.hosts[host].volume.stops_redis = true;
                self.stop_sidecar(host);
            }
        }
    }

    /// Stops all nodes cleanly, in a random order and up to `gap` apart, and waits for their end.
    pub fn stop_all(&mut self, gap: Micros) {
        for host in self.shuffled_hosts() {
            self.stop_node(host);
            self.run_up_to(gap);
        }
        self.expect(90 * SEC, "all nodes have stopped", |w| {
            w.invariants.is_violated() || w.hosts.iter().all(|host| host.sidecar.is_none())
        });
    }

    pub fn kill_all(&mut self) {
        self.own_hosts().into_iter().for_each(|host| self.crash_node(host));
    }

    pub fn cut_all_power(&mut self) {
        self.own_hosts().into_iter().for_each(|host| self.power_off(host));
    }

    /// Starts all nodes, in a random order and up to `gap` apart.
    pub fn start_all(&mut self, gap: Micros) {
        for host in self.shuffled_hosts() {
            self.power_on(host);
            self.start_node(host);
            self.run_up_to(gap);
        }
    }

    /// Replaces the volume by an empty one. A running Redis uses that only after a restart.
    pub fn lose_volume(&mut self, host: usize) {
        let is_unused = self.hosts[host].redis.alive;
        let lost_rescues = self.hosts[host].volume.rescued.clone();
        self.replace_volume(host, SimVolume { is_unused, lost_rescues, ..SimVolume::default() });
        self.log(host, || "its volume is lost".into());
    }

    /// Deletes the files of a Redis that does not run. The sidecar then finds its record void.
    pub fn delete_files(&mut self, host: usize) {
        let volume = &mut self.hosts[host].volume;
        (volume.files, volume.synced, volume.record) = (Dataset::EMPTY, Dataset::EMPTY, None);
    }

    /// Cuts the power of all machines. In some runs a volume is lost too, if all are recorded.
    pub(crate) fn inject_total_power_cut(&mut self, host: usize, rng: &mut Rng) {
        let is_sound = |host: usize| self.hosts[host].witness || self.is_recorded(host);
        let may_lose = self.own_hosts().into_iter().all(is_sound) && !self.config.sync_preferred;
        self.cut_all_power();
        if may_lose && rng.chance(1, 3) {
            self.lose_volume(host);
        }
        self.start_all(rng.between(1, 2 * SEC));
    }

    pub(crate) fn shuffled_hosts(&mut self) -> Vec<usize> {
        let mut hosts = self.own_hosts();
        for end in (1..hosts.len()).rev() {
            hosts.swap(end, self.rng.below(end + 1));
        }
        hosts
    }
}
