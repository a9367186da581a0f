//! Planned ends: a hive that is told to stop, a pod that is deleted, a pod that replaces another one.

use hive_election::Input;

use crate::world::{MS, Micros, SimEvent, World};

/// New pods are started as long as there are no more hosts than this: larger worlds only take longer.
const MAX_PODS: usize = 12;

impl World {
    /// SIGTERM for the hive alone; a second one ends it at once.
    pub fn stop_sidecar(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        let (generation, second_signal) =
            (sidecar.generation, sidecar.stopping_since.replace(now).is_some());
        if second_signal {
            self.log(host, || "hive is told to stop once more".into());
            return self.exit_sidecar(host);
        }
        self.log(host, || "hive is told to stop".into());
        self.deliver(host, generation, Input::Stop);
    }

    /// The pod is deleted: its hive is told to stop, its Redis stops after it, its address goes.
    pub fn delete_pod(&mut self, host: usize) {
        if self.hosts[host].terminating {
            return;
        }
        self.hosts[host].terminating = true;
        if self.hosts[host].sidecar.is_none() {
            return self.exit_sidecar(host);
        }
        self.stop_sidecar(host);
    }

    /// The hive gave up everything it held: it ends when its clients have gone.
    pub fn start_drain(&mut self, host: usize) {
        let (shortest, longest) = self.config.drain_time;
        let drain = self.rng.between(shortest, longest);
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.exits_at = Some(self.now + drain);
        let generation = sidecar.generation;
        self.log(host, || format!("hive may end, in {} ms", drain / MS));
        // It stays after all when it reads that the first key was written.
        let copy = self.running_sidecar(host).election.local_copy().0.map(|copy| copy.info);
        if !copy.is_some_and(|it| it.upstream.is_none() && it.keys == 0) {
            self.check_last_copy(host);
        }
        self.schedule_in(drain, SimEvent::DrainEnd { host, generation });
    }

    /// Other hives need it again.
    pub fn cancel_drain(&mut self, host: usize) {
        let now = self.now;
        if let Some(sidecar) = self.hosts[host].sidecar.as_mut() {
            sidecar.exits_at = None;
            sidecar.stopping_since = Some(now);
            self.log(host, || "hive must stay".into());
        }
    }

    /// Whether a hive that was told to stop may end as soon as its clients have gone.
    pub fn is_draining(&self, host: usize) -> bool {
        self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| sidecar.exits_at.is_some())
    }

    pub fn handle_drain_end(&mut self, host: usize, generation: u32) {
        let now = self.now;
        let Some(sidecar) = self.sidecar(host, generation) else { return };
        if sidecar.exits_at.is_none_or(|at| now < at) {
            return;
        }
        if sidecar.frozen
            || sidecar.election.deadline().0 <= now + sidecar.clock_offset
            || !sidecar.election.confirm_exit()
        {
            return self.schedule_in(50 * MS, SimEvent::DrainEnd { host, generation });
        }
        self.check_last_copy(host);
        self.exit_sidecar(host);
    }

    pub fn exit_sidecar(&mut self, host: usize) {
        self.crash_sidecar(host);
        if self.hosts[host].terminating && !self.hosts[host].deleted {
            self.crash_redis(host);
            self.hosts[host].deleted = true;
            self.hosts[host].has_writer = false;
            // The network forgets the address; nobody answers there any more.
            self.power_off(host);
            self.update_dns();
        }
    }

    /// A new, empty pod on an address of its own. `None` where the world has no room for it.
    pub fn new_pod(&mut self) -> Option<usize> {
        let host = self.add_pod_host()?;
        self.start_node(host);
        Some(host)
    }

    /// A new, empty pod on an address of its own, with the name of an older one.
    pub fn new_pod_named(&mut self, name_index: usize) -> usize {
        let host = self.add_pod_host().expect("the test left room");
        self.hosts[host].name_index = name_index;
        self.start_node(host);
        host
    }

    /// A new pod whose hive has another name.
    pub fn new_pod_of_other_hive(&mut self) -> usize {
        let host = self.add_pod_host().expect("the test left room");
        self.hosts[host].other_hive_name = true;
        self.start_node(host);
        host
    }

    fn add_pod_host(&mut self) -> Option<usize> {
        let host = self.hosts.len();
        if host >= MAX_PODS {
            return None;
        }
        self.add_host(host);
        let taken = |ip| self.hosts[..host].iter().any(|machine| machine.host_ip == ip);
        let free = (0..60).map(|n| crate::hosts::host_ip(180, n)).find(|ip| !taken(*ip));
        self.hosts[host].host_ip = free.unwrap_or(self.hosts[host].host_ip);
        self.net.record_host_fault(self.now, host);
        self.update_dns();
        let ip = self.hosts[host].host_ip;
        self.log(host, || format!("a new pod, {ip}"));
        Some(host)
    }

    /// One step of a rolling replacement: a new pod starts, is waited for or not, and the old one is
    /// told to stop. The new one.
    pub fn replace_pod(&mut self, old: usize, wait: Micros) -> Option<usize> {
        let new = self.new_pod()?;
        if self.hosts[old].has_writer {
            self.start_writer(new);
        }
        self.run_until(wait, |world| world.is_in_sync(new));
        self.delete_pod(old);
        Some(new)
    }

    /// Whether this Redis holds what the master that its hive follows holds.
    pub fn is_in_sync(&self, host: usize) -> bool {
        let leadership =
            self.hosts[host].sidecar.as_ref().and_then(|sidecar| sidecar.observed.leadership);
        let run_id = leadership.map(|leadership| leadership.master.run_id);
        let master = self.hosts.iter().position(|machine| Some(machine.redis.run_id) == run_id);
        master.is_some_and(|master| self.is_caught_up(host, master))
    }

    /// Whether a hive that was told to stop still runs.
    pub fn any_stopping(&self) -> bool {
        let is_stopping = |host: &crate::hosts::Host| {
            host.sidecar.as_ref().is_some_and(|sidecar| sidecar.stopping_since.is_some())
        };
        self.hosts.iter().any(is_stopping)
    }
}
