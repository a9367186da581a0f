//! Planned ends: a hive that is told to stop, a pod that is deleted, a pod that replaces another one.

use hive_election::Input;

use crate::world::{Event, MS, Micros, World};

/// New pods are started as long as there are no more hosts than this: larger worlds only take longer.
const MOST_HOSTS: usize = 12;

impl World {
    /// SIGTERM for the hive alone; a second one ends it at once.
    pub fn stop(&mut self, host: usize) {
        let now = self.now;
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        let (life, again) = (hive.life, hive.stopping.replace(now).is_some());
        if again {
            self.tell(host, || "hive is told to stop once more".into());
            return self.end(host);
        }
        self.tell(host, || "hive is told to stop".into());
        self.deliver(host, life, Input::Stop);
    }

    /// The pod is deleted: its hive is told to stop, its Redis stops after it, its address goes.
    pub fn retire(&mut self, host: usize) {
        if self.hosts[host].retiring {
            return;
        }
        self.hosts[host].retiring = true;
        if self.hosts[host].hive.is_none() {
            return self.end(host);
        }
        self.stop(host);
    }

    /// The hive gave up everything it held: it ends when its clients have gone.
    pub fn may_end(&mut self, host: usize) {
        let (shortest, longest) = self.config.drain;
        let drain = self.rng.between(shortest, longest);
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        hive.ends_at = Some(self.now + drain);
        let life = hive.life;
        self.tell(host, || format!("hive may end, in {} ms", drain / MS));
        // It stays after all when it reads that the first key was written.
        let copy = self.running(host).core.copy().0.map(|copy| copy.passport);
        if !copy.is_some_and(|it| it.upstream.is_none() && it.keys == 0) {
            self.check_last_copy(host);
        }
        self.after(drain, Event::Ends { host, life });
    }

    /// Other hives need it again.
    pub fn must_stay(&mut self, host: usize) {
        let now = self.now;
        if let Some(hive) = self.hosts[host].hive.as_mut() {
            hive.ends_at = None;
            hive.stopping = Some(now);
            self.tell(host, || "hive must stay".into());
        }
    }

    /// Whether a hive that was told to stop may end as soon as its clients have gone.
    pub fn is_leaving(&self, host: usize) -> bool {
        self.hosts[host].hive.as_ref().is_some_and(|hive| hive.ends_at.is_some())
    }

    pub fn ends(&mut self, host: usize, life: u32) {
        let now = self.now;
        let Some(hive) = self.hive(host, life) else { return };
        if hive.ends_at.is_none_or(|at| now < at) {
            return;
        }
        if hive.frozen || hive.core.deadline().0 <= now + hive.origin || !hive.core.may_end() {
            return self.after(50 * MS, Event::Ends { host, life });
        }
        self.check_last_copy(host);
        self.end(host);
    }

    pub fn end(&mut self, host: usize) {
        self.crash_hive(host);
        if self.hosts[host].retiring && !self.hosts[host].gone {
            self.crash_redis(host);
            self.hosts[host].gone = true;
            self.hosts[host].writes = false;
            // The network forgets the address; nobody answers there any more.
            self.power_off(host);
            self.relist();
        }
    }

    /// A new, empty pod on an address of its own. `None` where the world has no room for it.
    pub fn new_pod(&mut self) -> Option<usize> {
        let host = self.new_address()?;
        self.start_both(host);
        Some(host)
    }

    /// A new, empty pod on an address of its own, with the name of an older one.
    pub fn new_pod_named(&mut self, as_host: usize) -> usize {
        let host = self.new_address().expect("the test left room");
        self.hosts[host].named = as_host;
        self.start_both(host);
        host
    }

    /// A new pod whose hive has another name.
    pub fn new_stranger_pod(&mut self) -> usize {
        let host = self.new_address().expect("the test left room");
        self.hosts[host].other_name = true;
        self.start_both(host);
        host
    }

    fn new_address(&mut self) -> Option<usize> {
        let host = self.hosts.len();
        if host >= MOST_HOSTS {
            return None;
        }
        self.add_host(host);
        let taken = |ip| self.hosts[..host].iter().any(|there| there.ip == ip);
        let free = (0..60).map(|n| crate::hosts::ip(180, n)).find(|ip| !taken(*ip));
        self.hosts[host].ip = free.unwrap_or(self.hosts[host].ip);
        self.net.disturb_all(self.now, host);
        self.relist();
        let ip = self.hosts[host].ip;
        self.tell(host, || format!("a new pod, {ip}"));
        Some(host)
    }

    /// One step of a rolling replacement: a new pod starts, is waited for or not, and the old one is
    /// told to stop. The new one.
    pub fn replace(&mut self, old: usize, wait: Micros) -> Option<usize> {
        let new = self.new_pod()?;
        if self.hosts[old].writes {
            self.start_writer(new);
        }
        self.run_until(wait, |world| world.current(new));
        self.retire(old);
        Some(new)
    }

    /// Whether this Redis holds what the master that its hive follows holds.
    pub fn current(&self, host: usize) -> bool {
        let led = self.hosts[host].hive.as_ref().and_then(|hive| hive.seen.leadership);
        let run = led.map(|led| led.master.run_id);
        let master = self.hosts.iter().position(|there| Some(there.redis.run_id) == run);
        master.is_some_and(|master| self.replicates(host, master))
    }

    /// Whether a hive that was told to stop still runs.
    pub fn stopping(&self) -> bool {
        let stops = |host: &crate::hosts::Host| {
            host.hive.as_ref().is_some_and(|hive| hive.stopping.is_some())
        };
        self.hosts.iter().any(stops)
    }
}
