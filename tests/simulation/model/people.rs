//! What people do to a hive with volumes: they mount wrong volumes, start it without members, and
//! choose when it asks them to.

use hive_election::{
    AdminRequest, AdminResult, DataSetHolders, Epoch, LineageId, Position, Record, Term, WaitKind,
    WallTime, WriteLevel,
};

use crate::fault_model::Boundary;
use crate::faults::Fault;
use crate::history::Dataset;
use crate::rng::Rng;
use crate::volumes::SimVolume;
use crate::world::{MS, SEC, World, host_name};

#[derive(Debug, Default)]
pub struct People {
    /// A person has started the hive although `status` said that this may lose writes.
    pub gave_up_writes: bool,
    /// The members that a running `start-without` names.
    pub(crate) named: Vec<usize>,
    /// The lineages of the volumes that came from outside.
    pub(crate) foreign_lineages: Vec<u32>,
    /// The rescued copies on the volumes that were lost or taken away.
    destroyed: Vec<Dataset>,
}

/// Single acts.
impl World {
    /// Gives another volume to a host whose processes have ended. Returns its earlier one.
    pub fn replace_volume(&mut self, host: usize, volume: SimVolume) -> SimVolume {
        self.forget_reported_rank(host);
        let earlier = std::mem::replace(&mut self.hosts[host].volume, volume);
        self.people.destroyed.extend(&earlier.rescued);
        // An old snapshot claims to have writes that it lacks.
        self.protected_write.take_if(|_| self.hosts[host].volume.record.is_some());
        earlier
    }

    /// The volume of the master of another hive with these members.
    pub fn foreign_volume(&mut self, keys: usize, term: Term, members: &[&str]) -> SimVolume {
        let data = self.new_data(keys);
        self.people.foreign_lineages.push(self.history.lineage(data));
        let lineage = LineageId::new_lineage(self.rng.id(), false, WallTime(1));
        let (replid, offset) = (self.rng.id(), self.rng.between(0, 1 << 20));
        let record = Record {
            tolerated_losses: self.config.sync_replicas,
            position: Position { lineage, replid, term, offset, epoch: term.epoch },
            was_master: true,
            site_takeovers: 0,
            last_write: term,
            members: members.iter().map(|name| (*name).to_owned()).collect(),
            writes: WriteLevel::Confirmed,
            counts_until: Some(Epoch(term.epoch.0 + 20)),
        };
        SimVolume::with_copy(data, record)
    }

    /// Runs `redis-hive start-without` at `host`, and returns its answer.
    pub fn start_without(&mut self, host: usize, named: &[usize]) -> (AdminResult, String) {
        let names = named.iter().map(|other| host_name(*other).to_owned()).collect();
        let token = self.admin_request(host, AdminRequest::StartWithout(names));
        for other in named {
            self.allow_discarding(*other, Boundary::DiscardedByPerson);
            self.hosts[*other].volume.named = Some(self.data(*other));
        }
        self.people.named = named.into();
        self.run_until(10 * SEC, |w| w.admin_result(token).is_some());
        self.people.named.clear();
        let text = self.invariants.admin_requests[token as usize - 1].text.clone();
        (self.admin_result(token).unwrap_or(AdminResult::Failed), text)
    }

    /// The data sets among which the `status` of this node asks a person to choose.
    pub fn conflict_seen_by(&self, host: usize) -> Vec<DataSetHolders> {
        let status = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.election.status());
        status.map_or(Vec::new(), |status| status.conflict)
    }

    /// If `status` asks a person to choose, discards the volumes that came from outside.
    pub(crate) fn choose_own_data(&mut self) {
        let is_foreign = |w: &World, host: &usize| {
            w.people.foreign_lineages.contains(&w.history.lineage(w.hosts[*host].volume.files))
        };
        let asks = |w: &World| {
            let mut with_redis = w.own_hosts().into_iter().filter(|it| !w.hosts[*it].witness);
            with_redis.find(|it| !w.conflict_seen_by(*it).is_empty())
        };
        for _ in 0..4 {
            let foreign: Vec<usize> =
                self.own_hosts().into_iter().filter(|host| is_foreign(self, host)).collect();
            if !foreign.is_empty()
                && self.run_until(4 * SEC, |w| asks(w).is_some() || w.copies_equal())
                && let Some(host) = asks(self)
                && self.excuses(Boundary::NeedsPerson, true)
            {
                self.start_without(host, &foreign);
                self.run_for(SEC);
            }
        }
    }

    /// If `status` asks which of several volumes without a record is the newest, names the others.
    /// That follows a power cut before the first record of a hive.
    pub fn choose_newest_volume(&mut self) {
        let mut rivals = self.own_hosts();
        let is_rival = |volume: &SimVolume| volume.record.is_none() && !volume.files.is_empty();
        rivals.retain(|host| is_rival(&self.hosts[*host].volume));
        rivals.sort_by_key(|host| self.hosts[*host].volume.files.keys());
        let Some(newest) = rivals.pop().filter(|_| !rivals.is_empty()) else { return };
        let asks = |w: &World| {
            let mut sidecars = w.hosts.iter().filter_map(|host| host.sidecar.as_ref());
            sidecars.any(|it| it.election.status().wait_reason.kind == WaitKind::NewestDisk)
        };
        if self.run_until(10 * SEC, |w| asks(w) || w.agreed_leader().is_some())
            && self.excuses(Boundary::NeedsPerson, asks(self))
        {
            // A node that has just started takes the others for missing, and refuses.
            self.run_for(3 * SEC);
            self.start_without(newest, &rivals);
        }
    }

    /// INV-54: every acknowledged write that `data` lacks is on a volume, where `status` names it:
    /// in a copy that is held back, kept, or the newest rescued one. Only a person may destroy it.
    pub fn check_unserved_writes(&mut self, data: Dataset) {
        let mut named = self.people.destroyed.clone();
        for host in self.own_hosts() {
            let volume = &self.hosts[host].volume;
            named.extend(volume.kept.iter().chain(volume.rescued.last()));
            let mut holders = self.conflict_seen_by(host).into_iter().flat_map(|set| set.members);
            named.extend(holders.any(|name| name == host_name(host)).then_some(volume.files));
        }
        let mut missing = self.unserved_writes(data);
        missing.retain(|write| {
            let data = self.history.dataset_after(*write);
            let is_named = named.iter().any(|copy| self.history.is_prefix(data, *copy));
            !self.excuses(Boundary::DiscardedByPerson, is_named)
        });
        if !missing.is_empty() {
            self.record_violation("INV-54", 0, || format!("{} writes are erased", missing.len()));
        }
    }
}

/// Acts among the faults of seeded runs. Each begins in a sound hive, because the promise covers
/// only as many lost volumes at a time as `--sync-replicas` says.
impl World {
    pub(crate) fn inject_act(&mut self, act: Fault, rng: &mut Rng) {
        self.restart_all();
        self.clear_faults();
        self.choose_own_data();
        if !self.await_sound_volumes() {
            return;
        }
        self.log(0, || format!("---- {act:?} ----"));
        let mut members = self.own_hosts();
        members.retain(|host| !self.hosts[*host].witness);
        let host = rng.pick(&members);
        match act {
            // Any copy replaces a hive that has never had a write.
            Fault::ForeignVolume
                if self.history.acknowledged() > 0 && self.data(host).keys() > 0 =>
            {
                let term = Term {
                    data_version: rng.pick(&[0, 0, 1, 256]),
                    epoch: Epoch(rng.between(1, 60)),
                };
                let names: &[&str] = if rng.chance(1, 2) { &["A", "B", "C"] } else { &["X", "Y"] };
                let volume = self.foreign_volume(rng.pick(&[1, 30, 2_000]), term, names);
                self.restart_with_volumes(&[host], rng, |w| drop(w.replace_volume(host, volume)));
            }
            Fault::OldSnapshot => {
                self.write_files(host);
                let snapshot = self.hosts[host].volume.clone();
                self.inject_fault(rng.pick(&[Fault::Switchover, Fault::TotalPowerCut]), false, rng);
                self.run_for(rng.between(0, 2 * SEC));
                if self.await_sound_volumes() {
                    // The flag comes before the snapshot (`docs/operate/volumes.md#a-volume-is-lost`).
                    self.hosts[host].waits_for_all_volumes = true;
                    self.restart_with_volumes(&[host], rng, |w| {
                        drop(w.replace_volume(host, snapshot))
                    });
                    self.hosts[host].waits_for_all_volumes = !self.await_sound_volumes();
                }
            }
            Fault::SwappedVolumes => {
                let other = rng.pick(&members);
                self.restart_with_volumes(&[host, other], rng, |w| {
                    let volume = w.hosts[host].volume.clone();
                    w.hosts[host].volume = std::mem::replace(&mut w.hosts[other].volume, volume);
                });
            }
            Fault::StartWithout => self.start_without_repeatedly(&members, rng),
            Fault::OutageAtOperation => self.cut_power_at_operation(rng),
            _ => {}
        }
    }

    pub(crate) fn await_sound_volumes(&mut self) -> bool {
        let is_sound = |w: &World| {
            let has_copy = |host: usize| w.is_recorded(host) && !w.is_receiver(host);
            w.copies_equal()
                && w.copies_missing() == 0
                && w.own_hosts().into_iter().all(|host| w.hosts[host].witness || has_copy(host))
        };
        // Asking every node for its status is slow, so it is not done after each event.
        (0..50).any(|_| {
            self.run_for(100 * MS);
            is_sound(self)
        })
    }

    /// Kills these nodes, or all, changes volumes, and starts the nodes again.
    fn restart_with_volumes(
        &mut self,
        hosts: &[usize],
        rng: &mut Rng,
        change: impl FnOnce(&mut World),
    ) {
        match rng.chance(1, 3) {
            true => self.cut_all_power(),
            false => hosts.iter().for_each(|host| self.crash_node(*host)),
        }
        change(self);
        self.run_for(rng.pick(&[30 * MS, 2 * SEC]));
        self.start_all(rng.between(1, SEC));
    }

    fn start_without_repeatedly(&mut self, members: &[usize], rng: &mut Rng) {
        let spare = self.own_hosts().len() - self.config.quorum as usize;
        for _ in 0..rng.between(1, 4) {
            self.cut_all_power();
            let mut missing: Vec<usize> = (0..spare).map(|_| rng.pick(members)).collect();
            missing.sort_unstable();
            missing.dedup();
            for host in self.own_hosts().into_iter().filter(|host| !missing.contains(host)) {
                self.power_on(host);
                self.start_node(host);
            }
            self.run_for(3 * SEC);
            let present: Vec<usize> =
                members.iter().copied().filter(|host| !missing.contains(host)).collect();
            let unrecorded = present.iter().filter(|it| self.hosts[**it].volume.record.is_none());
            let unusable = missing.len() + unrecorded.count();
            self.people.gave_up_writes |= unusable > self.config.sync_replicas as usize;
            self.start_without(rng.pick(&present), &missing);
            let longest = rng.pick(&[50 * MS, 3 * SEC]);
            self.run_for(rng.between(0, longest));
        }
        if rng.chance(1, 2) {
            self.cut_all_power();
        }
        self.start_all(rng.between(1, SEC));
    }

    /// An operation that has succeeded also survives the loss of the volume that received it.
    fn cut_power_at_operation(&mut self, rng: &mut Rng) {
        let Some(host) = self.pick_receiver(rng) else { return };
        let operation = if rng.chance(1, 3) {
            self.inject_import(rng);
            self.run_for(SEC);
            self.running_import()
        } else {
            Some(self.restore(host, rng.between(6, 60) as usize).0)
        };
        let result = || operation.as_ref().and_then(|operation| operation.result());
        let patience = if rng.chance(1, 2) { rng.between(0, SEC) } else { 10 * SEC };
        self.run_until(patience, |_| result().is_some());
        self.cut_all_power();
        if let (Some(Ok(())), Some(operation)) = (result(), &operation) {
            self.lose_volume(operation.host());
        }
        self.start_all(rng.between(1, SEC));
    }
}
