//! Helpers for scripted tests: run a script with several seeds, start a hive, wait and assert.

use hive_election::frame::TransferLeadership;
use hive_election::{AdminResult, Frame, Input, Master, Message};

use crate::history::Dataset;
use crate::hosts::Host;
use crate::world::{MS, Micros, SEC, SimConfig, World, host_name};

pub const A: usize = 0;

pub const B: usize = 1;

pub const C: usize = 2;

pub const D: usize = 3;

pub const E: usize = 4;

/// How many seeds, and so how many different timings, each scenario is run with, unless
/// `HIVE_SIM_TIMINGS` is set.
const SEEDS_PER_SCENARIO: u64 = 12;

/// Runs `body` in a new world of `hosts` hosts, once for each seed, or only for `HIVE_SIM_SEED`.
/// Panics with the log of the first seed that fails.
pub fn run_scenario(hosts: usize, configure: fn(&mut SimConfig), body: fn(&mut World)) {
    run_with_each_seed(hosts, configure, &body);
}

/// Like [`run_scenario`], but first starts all hosts in the way that the settings need. A leads,
/// except with `--sync-replicas`, where any node may.
pub fn run_on_hive(hosts: usize, configure: fn(&mut SimConfig), body: fn(&mut World)) {
    run_with_each_seed(hosts, configure, &|w| {
        match (w.config.quorum, w.config.sync_replicas) {
            (1, 0) => w.start_hive(),
            (_, 0) => w.start_hive_at_once(),
            _ => w.start_sync_hive(),
        }
        body(w);
    });
}

fn run_with_each_seed(hosts: usize, configure: fn(&mut SimConfig), body: &dyn Fn(&mut World)) {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let all = 0..number("HIVE_SIM_TIMINGS").unwrap_or(SEEDS_PER_SCENARIO);
    for seed in number("HIVE_SIM_SEED").map_or(all, |seed| seed..seed + 1) {
        let mut config = SimConfig::new(seed);
        configure(&mut config);
        if let Err(reason) = try_scenario(config.clone(), hosts, body) {
            let logged = try_scenario(SimConfig { logging: true, ..config }, hosts, body);
            let log = logged.err().unwrap_or_default();
            panic!("seed {seed} (HIVE_SIM_SEED={seed} replays it): {reason}\n{log}");
        }
    }
}

/// Runs `body` in one new world. If it panics or violates an invariant, returns an error with the
/// log of the run, if it keeps one, followed by the reason.
pub fn try_scenario(
    config: SimConfig,
    hosts: usize,
    body: impl Fn(&mut World),
) -> Result<(), String> {
    let mut world = World::new(config, hosts);
    let result = catch_panic(|| body(&mut world));
    let violation = world.invariants.violations.first().cloned();
    match violation.or(result.err()) {
        Some(reason) => Err(format!("{}\n{reason}", world.run_log.text())),
        None => Ok(()),
    }
}

/// Runs a function, and returns the message of its panic as an error.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        text.unwrap_or_else(|| "a panic".into())
    })
}

pub fn default_config(_: &mut SimConfig) {}

/// Steps.
impl World {
    /// Starts A, lets it lead and write a few keys, and then starts all other hosts. Returns when
    /// they all follow A with equal copies.
    pub fn start_hive(&mut self) {
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        self.start_hive_on(&all);
    }

    /// Starts the first of these hosts, lets it lead and write a few keys, and then starts the
    /// others. Waits until all copies are equal, and then runs for another 1.2 to 1.9 s.
    pub fn start_hive_on(&mut self, hosts: &[usize]) {
        let first = hosts[0];
        self.start_node(first);
        self.expect(15 * SEC, "the first node leads", |w| w.agreed_leader() == Some(first));
        self.write_some(first, 5);
        hosts[1..].iter().for_each(|host| self.start_node(*host));
        self.expect(30 * SEC, "all follow", |w| {
            w.agreed_leader() == Some(first) && w.copies_equal()
        });
        let duration = self.rng.between(1_200, 1_900) * MS;
        self.run_for(duration);
    }

    /// Starts all hosts 300 ms apart, and waits until A leads and all copies are equal. A hive with
    /// a quorum needs this start, because its first node cannot lead alone.
    pub fn start_hive_at_once(&mut self) {
        (0..self.hosts.len()).for_each(|host| {
            self.start_node(host);
            self.run_for(300 * MS);
        });
        self.expect(30 * SEC, "A leads", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        self.run_for(2_500 * MS);
    }

    /// Starts all hosts at once, and waits until `--sync-replicas` is in force. Any node may lead.
    pub fn start_sync_hive(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.start_node(host));
        self.expect(30 * SEC, "all follow", World::copies_equal);
        self.expect(10 * SEC, "writes are confirmed", |w| {
            (0..w.hosts.len()).all(|host| w.sync_seen_by(host).in_force)
        });
        self.run_for(1_500 * MS);
    }

    /// Stops a sidecar gracefully, and restarts it with another `--quorum` and `--members`.
    pub fn restart_with(&mut self, host: usize, quorum: u32, members: usize) {
        (self.hosts[host].quorum, self.hosts[host].members) = (quorum, members);
        if self.hosts[host].sidecar.is_some() {
            self.stop_sidecar(host);
            self.expect(20 * SEC, "the sidecar ends", |w| w.hosts[host].sidecar.is_none());
        }
        self.start_node(host);
    }

    /// Sends writes through the proxy of a host, and waits up to 20 ms for the reply to each.
    pub fn write_some(&mut self, host: usize, writes: usize) {
        for _ in 0..writes {
            let before = self.history.acknowledged();
            self.try_write(host);
            self.run_until(20 * MS, |world| world.history.acknowledged() > before);
        }
    }

    /// Runs for a random time of up to `longest`, so that the next step of a test happens at a
    /// different moment with each seed.
    pub fn run_up_to(&mut self, longest: Micros) {
        let duration = self.rng.between(0, longest);
        self.run_for(duration);
    }

    /// Delivers a stale order to lead from `leader` to the follower `to`. The order names the
    /// current epoch, which already has a leader.
    pub fn send_stale_transfer(&mut self, leader: usize, to: usize) {
        let sidecar = self.running_sidecar(leader);
        let from = sidecar.observed.leadership.expect("the sender is the leader");
        let redis = &self.hosts[to].redis;
        let (run_id, replid) = (redis.run_id, redis.replid);
        let master =
            Master { addr: self.redis_addr(to), run_id, replid, lineage: from.master.lineage };
        let transfer =
            TransferLeadership { epoch: from.epoch, previous: from, master, lease_ms: None };
        let frame = Frame {
            node: sidecar.me,
            incarnation: sidecar.incarnation,
            seq: sidecar.heartbeat_seq + 1,
            message: Message::TransferLeadership(transfer),
        };
        let generation = self.running_sidecar(to).generation;
        self.deliver(to, generation, Input::Frame(Box::new(frame)));
    }
}

/// Waits and assertions.
impl World {
    /// Runs until the condition holds. Fails the test if that takes longer than `timeout`.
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

    /// Waits until the election of this host regards its copy as in sync.
    pub fn expect_in_sync(&mut self, host: usize) {
        self.expect(5 * SEC, "the copy is in sync", |w| {
            let sidecar = w.hosts[host].sidecar.as_ref();
            sidecar
                .and_then(|sidecar| sidecar.election.local_copy().0)
                .is_some_and(|copy| copy.in_sync)
        });
    }

    /// Waits for the answer to an admin request, which must be `expected`.
    pub fn expect_answer(&mut self, timeout: Micros, token: u64, expected: AdminResult) {
        self.expect(timeout, "the request is answered", |w| w.admin_result(token).is_some());
        let request = &self.invariants.admin_requests[token as usize - 1];
        assert_eq!(request.result, Some(expected), "{}", request.text);
    }

    /// Waits until all copies are equal and contain `data`.
    pub fn expect_restored(&mut self, data: Dataset) {
        self.expect(10 * SEC, "all have the data of the file", |w| {
            let has_data = |host: &Host| w.history.is_prefix(data, host.redis.data);
            w.copies_equal() && w.hosts.iter().filter(|host| host.sidecar.is_some()).all(has_data)
        });
    }

    /// Runs for `duration`. Fails the test if the condition is false after any event.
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

    /// Stops the clients and waits until all copies are equal. Returns the host of the master.
    fn expect_convergence(&mut self, timeout: Micros) -> usize {
        self.stop_writers();
        self.expect(timeout, "all nodes agree and all copies are equal", World::copies_equal);
        self.agreed_master().expect("the nodes agree")
    }

    /// Asserts that all nodes agree in time, with equal copies that contain `expected`.
    pub fn assert_converges_to(&mut self, timeout: Micros, expected: Dataset) {
        let master = self.expect_convergence(timeout);
        let contains = self.history.is_prefix(expected, self.data(master));
        assert!(contains, "the master {} lacks the expected data", host_name(master));
    }

    /// Asserts that all nodes agree in time, with equal copies that hold every acknowledged write
    /// that no restore or import has replaced.
    pub fn assert_converges_without_loss(&mut self, timeout: Micros) {
        let master = self.expect_convergence(timeout);
        self.check_operations(self.data(master));
        let lost = self.lost_writes(self.data(master));
        assert_eq!(lost, 0, "acknowledged writes were lost");
    }
}
