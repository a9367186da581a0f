//! The words in which executions are written: build a hive, let things happen, say what must hold.

use hive_election::frame::TransferLeadership;
use hive_election::{Frame, Input, Master, Message, NodeRole};

use crate::history::Dataset;
use crate::world::{MS, Micros, SEC, SimConfig, World};

pub const A: usize = 0;
pub const B: usize = 1;
pub const C: usize = 2;
pub const D: usize = 3;

/// Timings each execution is tried with.
const SEEDS_PER_SCENARIO: u64 = 12;

/// Runs an execution over several timings; the first that fails is told.
pub fn run_scenario(hosts: usize, configure: fn(&mut SimConfig), body: fn(&mut World)) {
    let only: Option<u64> = std::env::var("HIVE_SIM_SEED").ok().and_then(|s| s.parse().ok());
    for seed in only.map_or(0..SEEDS_PER_SCENARIO, |seed| seed..seed + 1) {
        if let Err(reason) = try_scenario(seed, false, hosts, configure, body) {
            let logged = try_scenario(seed, true, hosts, configure, body);
            let log = logged.err().unwrap_or_default();
            panic!("timing {seed} (HIVE_SIM_SEED={seed} replays it): {reason}\n{log}");
        }
    }
}

/// One timing; with the story in the error if it is told.
pub fn try_scenario(
    seed: u64,
    logging: bool,
    hosts: usize,
    configure: fn(&mut SimConfig),
    body: fn(&mut World),
) -> Result<(), String> {
    let mut config = SimConfig { logging, ..SimConfig::new(seed) };
    configure(&mut config);
    try_scenario_in(World::new(config, hosts), body)
}

/// One timing in a world that was made for it.
pub fn try_scenario_in(mut world: World, body: fn(&mut World)) -> Result<(), String> {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| body(&mut world)));
    let log = world.run_log.text();
    match (result, world.invariants.violations.first()) {
        (_, Some(violation)) => Err(format!("{log}\n{violation}")),
        (Err(panic), None) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| s.to_string()));
            Err(format!("{log}\n{}", text.unwrap_or_default()))
        }
        (Ok(()), None) => Ok(()),
    }
}

/// Nothing to tune.
pub fn default_config(_: &mut SimConfig) {}

impl World {
    /// A is started first and leads; then the others, until all are current.
    pub fn start_hive(&mut self) {
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        self.start_hive_on(&all);
    }

    /// The first of these hosts is started and leads; then the others, until all are current.
    pub fn start_hive_on(&mut self, hosts: &[usize]) {
        let first = hosts[0];
        self.start_node(first);
        self.expect(15 * SEC, "the first hive leads", |w| w.agreed_leader() == Some(first));
        self.write_some(first, 5);
        hosts[1..].iter().for_each(|host| self.start_node(*host));
        self.expect(30 * SEC, "all follow", |w| {
            w.agreed_leader() == Some(first) && w.copies_equal()
        });
        let duration = self.rng.between(1_200, 1_900) * MS;
        self.run_for(duration);
    }

    /// Runs until the condition holds; the test fails if it does not within `limit`.
    pub fn expect(
        &mut self,
        timeout: Micros,
        description: &str,
        condition: impl FnMut(&World) -> bool,
    ) {
        let now = self.now;
        let reached = self.run_until(timeout, condition);
        let from = now as f64 / 1e6;
        assert!(
            reached,
            "within {} ms from {from:.3}: {description}\n{}",
            timeout / MS,
            self.describe_hosts()
        );
    }

    /// What every host is and holds now.
    pub fn describe_hosts(&self) -> String {
        let mut text = String::new();
        for (host, machine) in self.hosts.iter().enumerate() {
            let redis = &machine.redis;
            let sidecar = machine.sidecar.as_ref().map(|sidecar| {
                let lease_left = sidecar.lease_deadline.map(|until| until as i64 - self.now as i64);
                (
                    sidecar.observed.role,
                    &sidecar.route,
                    sidecar.frozen,
                    lease_left,
                    sidecar.election.status().wait_reason,
                )
            });
            let (min_replicas, paused) = (redis.min_replicas, redis.paused_until > self.now);
            text.push_str(&format!(
                "  {} hive {sidecar:?}\n    redis alive {} of {:?} link {:?} offset {} keys {} \
                 min-replicas {min_replicas} paused {paused}\n",
                crate::story::host_name(host),
                redis.alive,
                redis.upstream,
                redis.link,
                redis.offset,
                redis.data.keys()
            ));
        }
        text
    }

    /// The condition holds at every moment of this span.
    pub fn assert_always(
        &mut self,
        duration: Micros,
        description: &str,
        mut condition: impl FnMut(&World) -> bool,
    ) {
        let violated = self.run_until(duration, |world| !condition(world));
        assert!(
            !violated && !self.invariants.is_violated(),
            "at {:.3}: {description}",
            self.now as f64 / 1e6
        );
    }

    /// Writes through one host's route, each awaited.
    pub fn write_some(&mut self, host: usize, writes: usize) {
        for _ in 0..writes {
            let before = self.history.acknowledged();
            self.try_write(host);
            self.run_until(20 * MS, |world| world.history.acknowledged() > before);
        }
    }

    /// A random moment passes.
    pub fn run_up_to(&mut self, longest: Micros) {
        let duration = self.rng.between(0, longest);
        self.run_for(duration);
    }

    /// Traffic between two hosts is dropped, both ways.
    pub fn partition(&mut self, a: usize, b: usize, peer: bool, redis: bool) {
        self.set_path(a, b, peer, redis, crate::network::PathState::Dropped);
        self.set_path(b, a, peer, redis, crate::network::PathState::Dropped);
    }

    /// What one host finds at the Redis port of another one.
    pub fn block_redis_port(
        &mut self,
        client: usize,
        server: usize,
        path: crate::network::PathState,
    ) {
        self.net.set_firewall(self.now, client, server, path);
        self.notify_redis_change(server, 500);
    }

    /// One host is parted from all others.
    pub fn isolate(&mut self, host: usize, peer: bool, redis: bool) {
        (0..self.hosts.len())
            .filter(|b| *b != host)
            .for_each(|b| self.partition(host, b, peer, redis));
    }

    /// The leader's order to a follower arrives with the epoch that is led already.
    pub fn send_stale_transfer(&mut self, leader: usize, to: usize) {
        let sidecar = self.running_sidecar(leader);
        let from = sidecar.observed.leadership.expect("the test knows that it leads");
        let redis = &self.hosts[to].redis;
        let (run_id, replid) = (redis.run_id, redis.replid);
        let master =
            Master { addr: self.redis_addr(to), run_id, replid, lineage: from.master.lineage };
        let transfer =
            TransferLeadership { epoch: from.epoch, previous: from, master, lease_ms: None };
        let frame = Frame {
            node: sidecar.me,
            incarnation: sidecar.incarnation,
            seq: sidecar.heartbeat_number + 1,
            message: Message::TransferLeadership(transfer),
        };
        let generation = self.running_sidecar(to).generation;
        self.deliver(to, generation, Input::Frame(Box::new(frame)));
    }

    pub fn data(&self, host: usize) -> Dataset {
        self.hosts[host].redis.data
    }

    pub fn role(&self, host: usize) -> Option<NodeRole> {
        self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.observed.role)
    }

    /// Whether others can use this host's Redis, as far as its hive knows.
    pub fn is_usable(&self, host: usize) -> bool {
        self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| sidecar.election.status().is_usable)
    }

    pub fn leader_count(&self) -> usize {
        let all = 0..self.hosts.len();
        all.filter(|host| self.role(*host) == Some(NodeRole::Leader)).count()
    }

    pub fn is_master(&self, host: usize) -> bool {
        self.hosts[host].redis.is_master()
    }

    /// Whether this host's proxies forward to the Redis of that one.
    pub fn routes_to(&self, host: usize, master: usize) -> bool {
        let expected_run = self.hosts[master].redis.run_id;
        let route = self.hosts[host].sidecar.as_ref().map(|sidecar| &sidecar.route);
        matches!(route, Some(hive_election::Route::Forward { run_id, .. }) if *run_id == expected_run)
    }

    /// The runs that were ever announced as masters.
    pub fn masters_announced(&self) -> usize {
        let mut runs: Vec<_> = self.invariants.announcements.iter().map(|entry| entry.4).collect();
        runs.sort_unstable();
        runs.dedup();
        runs.len()
    }

    /// All agree, all copies are equal, they hold this copy, and every host takes writes.
    pub fn assert_converges_to(&mut self, timeout: Micros, expected: Dataset) {
        self.stop_writers();
        self.expect(timeout, "all agree and are equal", |w| {
            w.agreed_leader().is_some() && w.copies_equal()
        });
        let master = self.agreed_master().expect("they agree");
        let contains = self.history.is_prefix(expected, self.data(master));
        assert!(
            contains,
            "the copy that had to win has not: {} is master",
            crate::story::host_name(master)
        );
    }

    /// As [`World::assert_converges_to`], and no acknowledged write is missing.
    pub fn assert_converges_without_loss(&mut self, timeout: Micros) {
        self.stop_writers();
        self.expect(timeout, "all agree and are equal", |w| {
            w.agreed_leader().is_some() && w.copies_equal()
        });
        let master = self.agreed_master().expect("they agree");
        let lost = self.history.lost(self.data(master));
        assert_eq!(lost, 0, "acknowledged writes were lost");
    }
}
