//! Helpers for scripted tests: run a script with several seeds, start a hive, wait and assert.

use hive_election::frame::TransferLeadership;
use hive_election::{Frame, Input, Master, Message, RedisAddr};

use crate::history::Dataset;
use crate::hosts::{Host, REDIS_PORT};
use crate::world::{MS, Micros, SEC, SimConfig, World, host_name};

pub const A: usize = 0;

pub const B: usize = 1;

pub const C: usize = 2;

pub const D: usize = 3;

pub const E: usize = 4;

pub const LOADER_ADDR: RedisAddr = RedisAddr { ip: RedisAddr::LOADER_IP, port: REDIS_PORT };

/// Timings each execution is tried with.
const SEEDS_PER_SCENARIO: u64 = 12;

/// Runs an execution over several timings; the first that fails is told.
pub fn run_scenario(hosts: usize, configure: fn(&mut SimConfig), body: fn(&mut World)) {
    let only: Option<u64> = std::env::var("HIVE_SIM_SEED").ok().and_then(|s| s.parse().ok());
    for seed in only.map_or(0..SEEDS_PER_SCENARIO, |seed| seed..seed + 1) {
        let mut config = SimConfig::new(seed);
        configure(&mut config);
        if let Err(reason) = try_scenario(config.clone(), hosts, body) {
            let logged = try_scenario(SimConfig { logging: true, ..config }, hosts, body);
            let log = logged.err().unwrap_or_default();
            panic!("seed {seed} (HIVE_SIM_SEED={seed} replays it): {reason}\n{log}");
        }
    }
}

pub fn try_scenario(config: SimConfig, hosts: usize, body: fn(&mut World)) -> Result<(), String> {
    let mut world = World::new(config, hosts);
    let result = catch_panic(|| body(&mut world));
    let violation = world.invariants.violations.first().cloned();
    match violation.or(result.err()) {
        Some(reason) => Err(format!("{}\n{reason}", world.run_log.text())),
        None => Ok(()),
    }
}

pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        text.unwrap_or_else(|| "a panic".into())
    })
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

    /// All hosts start at once, A first; it leads.
    pub fn start_hive_at_once(&mut self) {
        (0..self.hosts.len()).for_each(|host| {
            self.start_node(host);
            self.run_for(300 * MS);
        });
        self.expect(30 * SEC, "A leads", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        self.run_for(2_500 * MS);
    }

    /// All start at once, and writes are confirmed.
    pub fn start_sync_hive(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.start_node(host));
        self.expect(30 * SEC, "all follow", World::copies_equal);
        self.expect(10 * SEC, "writes are confirmed", |w| {
            (0..w.hosts.len()).all(|host| w.sync_seen_by(host).in_force)
        });
        self.run_for(1_500 * MS);
    }

    /// A sidecar sends a file with so many keys. Returns its host and its content.
    pub fn add_loader(&mut self, keys: usize) -> (usize, Dataset) {
        let at = self.hosts.len();
        self.add_host(at);
        (self.hosts[at].ip, self.hosts[at].listed) = (LOADER_ADDR.ip, false);
        self.start_redis(at);
        let mut data = self.history.new_lineage();
        (0..keys).for_each(|_| _ = self.history.write(&mut data));
        let redis = &mut self.hosts[at].redis;
        (redis.upstream, redis.data) = (None, data);
        redis.open_backlog(&mut self.rng);
        self.invariants.restored_lineage = Some(self.history.lineage(data));
        (at, data)
    }

    /// The sidecar is stopped and starts again with other settings.
    pub fn restart_with(&mut self, host: usize, quorum: u32, members: usize) {
        (self.hosts[host].quorum, self.hosts[host].members) = (quorum, members);
        if self.hosts[host].sidecar.is_some() {
            self.stop_sidecar(host);
            self.expect(20 * SEC, "the sidecar ends", |w| w.hosts[host].sidecar.is_none());
        }
        self.start_node(host);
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
            seq: sidecar.heartbeat_seq + 1,
            message: Message::TransferLeadership(transfer),
        };
        let generation = self.running_sidecar(to).generation;
        self.deliver(to, generation, Input::Frame(Box::new(frame)));
    }
}

impl World {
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

    pub fn expect_in_sync(&mut self, host: usize) {
        self.expect(5 * SEC, "its copy is in sync", |w| {
            let sidecar = w.hosts[host].sidecar.as_ref();
            sidecar
                .and_then(|sidecar| sidecar.election.local_copy().0)
                .is_some_and(|copy| copy.in_sync)
        });
    }

    pub fn expect_restored(&mut self, data: Dataset) {
        self.expect(10 * SEC, "all have the data of the file", |w| {
            let has_data = |host: &Host| w.history.is_prefix(data, host.redis.data);
            w.copies_equal() && w.hosts.iter().filter(|host| host.sidecar.is_some()).all(has_data)
        });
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

    fn expect_convergence(&mut self, timeout: Micros) -> usize {
        self.stop_writers();
        self.expect(timeout, "all nodes agree and all copies are equal", World::copies_equal);
        self.agreed_master().expect("the nodes agree")
    }

    pub fn assert_converges_to(&mut self, timeout: Micros, expected: Dataset) {
        let master = self.expect_convergence(timeout);
        let contains = self.history.is_prefix(expected, self.data(master));
        assert!(contains, "the copy that had to win has not: {} is master", host_name(master));
    }

    /// As [`World::assert_converges_to`], and no acknowledged write is missing.
    pub fn assert_converges_without_loss(&mut self, timeout: Micros) {
        let master = self.expect_convergence(timeout);
        let lost = self.history.lost(self.data(master));
        assert_eq!(lost, 0, "acknowledged writes were lost");
    }

    /// All copies are equal, and have every acknowledged write of their history: the old one or that of the file.
    pub fn assert_no_loss_in_lineage(&mut self, timeout: Micros) {
        let master = self.expect_convergence(timeout);
        let lost = self.history.lost_in_lineage(self.data(master));
        assert_eq!(lost, 0, "acknowledged writes were lost");
    }
}
