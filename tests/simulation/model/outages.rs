//! Outages after which members stay away, and restarts beside a member that is down. The hive has to
//! continue with a quorum of its volumes (ELECTION 9.4, 9.12).

use hive_election::Epoch;

use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::{MS, Micros, SEC, World};

/// How long a quorum of volumes waits for the other members.
pub const VOLUME_WAIT: Micros = 30 * SEC;

/// Loading, an election, a full sync and its rewrite, with the slowest timings of a seeded run.
const RECOVERY_TIMEOUT: Micros = 15 * SEC;

/// Steps.
impl World {
    pub fn start_hosts(&mut self, hosts: &[usize]) {
        for host in hosts {
            self.power_on(*host);
            self.start_node(*host);
        }
    }

    /// Runs until a node begins a later epoch than all that are known now, and then for `events` more.
    pub fn run_into_vote(&mut self, timeout: Micros, events: usize) {
        let epoch = |w: &World| {
            let sidecars = w.hosts.iter().filter_map(|host| host.sidecar.as_ref());
            sidecars.map(|it| it.election.role_summary().1).max().unwrap_or(Epoch(0))
        };
        let (before, mut left) = (epoch(self), events + 1);
        self.run_until(timeout, |w| {
            left -= usize::from(epoch(w) > before);
            left == 0
        });
    }

    /// Whether a client of `host` gets a write acknowledged in time. It writes seldom, and only while
    /// the node has a leader, because each write costs many events.
    pub fn await_write(&mut self, host: usize, timeout: Micros) -> bool {
        let (since, end) = (self.now, self.now + timeout);
        let has_leader = |w: &World| {
            w.hosts[host].sidecar.as_ref().is_some_and(|it| it.observed.leadership.is_some())
        };
        while self.run_until(end.saturating_sub(self.now), has_leader) && self.now < end {
            self.try_write(host);
            if self.run_until(300 * MS, |w| w.hosts[host].last_ack_at > since) {
                return true;
            }
            if self.invariants.is_violated() {
                break;
            }
        }
        false
    }
}

/// Faults of seeded runs.
impl World {
    pub(crate) fn inject_outage(&mut self, fault: Fault, rng: &mut Rng) {
        // Half of them begin in a sound hive, which must then accept writes again (INV-57).
        let must_serve = rng.chance(1, 2) && self.await_counted_volumes();
        self.log(0, || format!("---- {fault:?} ----"));
        let present = self.pick_quorum(rng);
        match fault {
            Fault::RestartBesideDeadMember => self.restart_beside_dead(&present, rng),
            Fault::OutageWithOtherSettings => return self.change_settings_in_outages(rng),
            Fault::OutageInVote => self.cut_power_in_votes(&present, rng),
            _ => self.restart_only(&present),
        }
        let has_served = self.write_without_the_others(&present);
        if must_serve
            && !has_served
            && self.has_enough_copies(&present)
            && !self.invariants.is_violated()
        {
            let snapshot = self.describe_hosts();
            self.log(0, || format!("a quorum of volumes does not serve:\n{snapshot}"));
            self.record_violation("INV-57", 0, || format!("no writes after {fault:?}"));
        }
        self.run_for(rng.between(0, SEC));
        if rng.chance(1, 2) {
            self.cut_all_power();
        }
        if rng.chance(2, 3) {
            self.start_all(rng.between(1, SEC));
        }
    }

    fn await_counted_volumes(&mut self) -> bool {
        self.restart_all();
        self.clear_faults();
        self.hosts.iter_mut().for_each(|host| host.command_delay = 0);
        let counts = |w: &World, host: usize| {
            let record = w.hosts[host].volume.record.as_ref();
            w.hosts[host].witness || record.is_some_and(|it| it.counts_until.is_some())
        };
        self.await_sound_volumes()
            && self.own_hosts().into_iter().all(|host| counts(self, host))
            && !self.any_stopping()
            // An operation voids a record, and a standby site accepts no writes.
            && !self.has_operations()
    }

    /// A random quorum of the hosts, or one more.
    fn pick_quorum(&mut self, rng: &mut Rng) -> Vec<usize> {
        let mut hosts = self.shuffled_hosts();
        hosts.truncate(rng.between(self.config.quorum.into(), hosts.len().max(3) as u64) as usize);
        hosts
    }

    /// Whether these hosts can begin an epoch and confirm a write (ELECTION 8.3).
    fn has_enough_copies(&self, present: &[usize]) -> bool {
        let copies = |hosts: &[usize]| hosts.iter().filter(|it| !self.hosts[**it].witness).count();
        let replicas = self.config.sync_replicas as usize;
        let floor = self.config.min_replicas.min(self.config.quorum - 1) as usize;
        copies(present) > replicas.max(floor)
            && copies(present) + replicas >= copies(&self.own_hosts())
    }

    fn restart_only(&mut self, hosts: &[usize]) {
        self.cut_all_power();
        self.start_hosts(hosts);
    }

    fn restart_beside_dead(&mut self, present: &[usize], rng: &mut Rng) {
        let absent = self.own_hosts().into_iter().filter(|host| !present.contains(host));
        absent.for_each(|host| self.power_off(host));
        self.run_for(rng.between(0, 3 * SEC));
        let host = rng.pick(present);
        match rng.below(3) {
            0 => self.crash_redis(host),
            1 => self.crash_node(host),
            _ => self.power_off(host),
        }
        self.run_for(rng.between(0, 2 * SEC));
        self.start_hosts(&[host]);
    }

    /// The power fails at a random step of a failover, or of a start by a quorum. Other members take
    /// part each time, and at last the `present` ones.
    fn cut_power_in_votes(&mut self, present: &[usize], rng: &mut Rng) {
        if let Some(master) = self.agreed_master() {
            self.power_off(master);
            self.run_into_vote(3 * SEC, rng.below(200));
        }
        for _ in 0..rng.between(0, 3) {
            let voters = self.pick_quorum(rng);
            self.restart_only(&voters);
            self.run_for(VOLUME_WAIT - SEC);
            self.run_into_vote(5 * SEC, rng.below(200));
        }
        self.restart_only(present);
    }

    /// Outages after which a quorum returns with another `--sync-replicas` or without the last member.
    fn change_settings_in_outages(&mut self, rng: &mut Rng) {
        let (members, replicas) = (self.config.members, self.config.sync_replicas);
        if self.hosts.iter().any(|host| host.witness) {
            return;
        }
        for is_changed in [true, rng.chance(1, 2), false] {
            let listed = members - usize::from(is_changed && members > 3 && rng.chance(1, 2));
            let replicas = if is_changed { rng.between(1, 3) as u32 } else { replicas };
            self.hosts
                .iter_mut()
                .for_each(|it| (it.members, it.sync_replicas) = (listed, replicas));
            let mut present =
                if rng.chance(1, 3) { self.own_hosts() } else { self.pick_quorum(rng) };
            present.retain(|host| *host < listed);
            self.restart_only(&present);
            self.write_without_the_others(&present);
            self.run_for(rng.between(0, 2 * SEC));
        }
        self.start_all(SEC);
    }

    fn write_without_the_others(&mut self, present: &[usize]) -> bool {
        self.await_write(present[0], VOLUME_WAIT + RECOVERY_TIMEOUT)
    }
}
