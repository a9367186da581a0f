//! Runs the Redis driver without an election, and waits for what it reports.
//!
//! The tasks of a driver run on the thread of the test. So they stand still during a blocking call,
//! and `std::thread::sleep` simulates a suspended process.

use std::path::Path;
use std::time::Duration;

use hive_election::{
    Input, Master, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo,
    RunId, Target,
};
use hive_local::nodes::BOOT_FENCE;
use hive_redis::client::{RedisAccess, TlsFiles};
use hive_redis::{LocalRedisStatus, RedisClientCounts, RedisController, RedisSettings};
use hive_status::problem::{Code, Problem};
use hive_test_support::certificates::{CertFiles, SERVER_NAME};
use hive_test_support::clock::with_stopped_clock;
use hive_test_support::files::SecretMount;
use hive_test_support::redis_server::{PORT, RedisServer, send};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub const PASSWORD: &str = "sesame";
pub const PROMOTE: RedisOrder = RedisOrder::Promote { was_empty: false };
/// A pause that does not end by itself during a test.
pub const PAUSE: RedisOrder = RedisOrder::PauseWrites { ms: 3_600_000 };

/// A running driver and the inputs that it would send to the election.
pub struct Driver {
    pub redis: RedisController,
    inputs: mpsc::Receiver<Input>,
    last_order_id: u64,
}

impl Driver {
    pub fn start(settings: RedisSettings) -> Driver {
        let (sender, inputs) = mpsc::channel(1024);
        Driver { redis: hive_redis::start(settings, sender), inputs, last_order_id: 0 }
    }

    pub fn for_addr(addr: RedisAddr) -> Driver {
        Driver::start(redis_settings(addr))
    }

    pub fn with_access(addr: RedisAddr, access: RedisAccess) -> Driver {
        Driver::start(RedisSettings { access, ..redis_settings(addr) })
    }

    /// A driver without a local Redis.
    pub fn witness() -> Driver {
        Driver::start(RedisSettings { local: None, ..redis_settings(RedisAddr::DETACHED) })
    }

    /// Sends an order and returns its id.
    pub fn send(&mut self, target: Target, run_id: RunId, order: RedisOrder) -> u64 {
        self.last_order_id += 1;
        self.redis.send_order(self.last_order_id, target, run_id, order);
        self.last_order_id
    }

    /// Sends an order to the local Redis and waits for its result.
    pub async fn order(&mut self, run_id: RunId, order: RedisOrder) -> OrderResult {
        let id = self.send(Target::Local, run_id, order);
        self.expect_order_result(id).await
    }

    /// Promotes the local Redis, which is empty. The order waits for the backlog, and the stopped
    /// clock makes sure that the backlog ends this wait, not its short timeout.
    pub async fn promote_empty(&mut self, run_id: RunId) -> ReplicationInfo {
        let order = self.order(run_id, RedisOrder::Promote { was_empty: true });
        with_stopped_clock(order).await.expect("Redis is promoted")
    }

    /// Sends an order to the watched master and waits for its result.
    pub async fn order_watched(&mut self, run_id: RunId, order: RedisOrder) -> OrderResult {
        let id = self.send(Target::Watched, run_id, order);
        self.expect_order_result(id).await
    }

    /// Watches this server and waits for its first reply.
    pub async fn watch(&mut self, server: &RedisServer) -> Master {
        let master = master_of(server);
        self.redis.watch(Some(master));
        self.expect_watched("the master is up", is_up).await;
        master
    }

    pub async fn probe(&mut self, addr: RedisAddr) -> RedisState {
        self.redis.probe(addr);
        self.expect_probe_result(addr).await
    }

    pub async fn assert_reachable(&mut self, addr: RedisAddr) {
        let state = self.probe(addr).await;
        assert!(is_up(&state), "the probe of {addr} found {state:?}");
    }

    /// Discards inputs until `pick` accepts one.
    pub async fn expect<T>(
        &mut self,
        description: &str,
        mut pick: impl FnMut(&Input) -> Option<T>,
    ) -> T {
        let found = timeout(TIMEOUT, async {
            loop {
                let input = self.inputs.recv().await.expect("the driver runs");
                if let Some(found) = pick(&input) {
                    return found;
                }
            }
        });
        found.await.unwrap_or_else(|_| panic!("the driver never reported: {description}"))
    }

    /// The next state of the local Redis.
    pub async fn next_state(&mut self) -> RedisState {
        self.expect("a state of the local Redis", |input| match input {
            Input::LocalRedis(state) => Some(*state),
            _ => None,
        })
        .await
    }

    pub async fn expect_state(&mut self, expected: RedisState) {
        let description = format!("{expected:?}");
        self.expect(&description, |input| (*input == Input::LocalRedis(expected)).then_some(()))
            .await;
    }

    pub async fn expect_up(
        &mut self,
        description: &str,
        mut predicate: impl FnMut(&ReplicationInfo) -> bool,
    ) -> ReplicationInfo {
        self.expect(description, |input| match input {
            Input::LocalRedis(RedisState::Up(info)) if predicate(info) => Some(*info),
            _ => None,
        })
        .await
    }

    /// Waits until the local Redis replies, and returns its run id.
    pub async fn expect_run(&mut self) -> RunId {
        self.expect_up("the local Redis is up", |_| true).await.run_id
    }

    /// Waits until the local Redis has replied to this many further polls.
    pub async fn expect_polls(&mut self, count: usize) {
        self.drain_inputs();
        for _ in 0..count {
            self.expect_run().await;
        }
    }

    pub async fn expect_watched(
        &mut self,
        description: &str,
        mut predicate: impl FnMut(&RedisState) -> bool,
    ) -> RedisState {
        self.expect(description, |input| match input {
            Input::WatchedMaster { state, .. } if predicate(state) => Some(*state),
            _ => None,
        })
        .await
    }

    pub async fn expect_order_result(&mut self, order_id: u64) -> OrderResult {
        self.expect("the result of the order", |input| match input {
            Input::OrderDone { id, result } if *id == order_id => Some(result.clone()),
            _ => None,
        })
        .await
    }

    pub async fn expect_probe_result(&mut self, target: RedisAddr) -> RedisState {
        self.expect("the result of the probe", |input| match input {
            Input::ProbeResult { addr, state } if *addr == target => Some(*state),
            _ => None,
        })
        .await
    }

    /// Discards the inputs that have arrived so far.
    pub fn drain_inputs(&mut self) {
        while self.inputs.try_recv().is_ok() {}
    }

    pub fn status(&self) -> LocalRedisStatus {
        self.redis.status().borrow().clone()
    }

    pub async fn expect_status(
        &self,
        description: &str,
        predicate: impl FnMut(&LocalRedisStatus) -> bool,
    ) -> LocalRedisStatus {
        self.expect_status_within(description, TIMEOUT, predicate).await
    }

    /// [`Self::expect_status`] for a change that takes the driver long by design.
    pub async fn expect_status_within(
        &self,
        description: &str,
        limit: Duration,
        predicate: impl FnMut(&LocalRedisStatus) -> bool,
    ) -> LocalRedisStatus {
        let mut status = self.redis.status();
        let Ok(found) = timeout(limit, status.wait_for(predicate)).await else {
            panic!("the status never showed \"{description}\": {:?}", self.status());
        };
        found.expect("the driver runs").clone()
    }

    /// Waits until the driver has checked the settings of the local Redis.
    pub async fn expect_settings_checked(&self) -> LocalRedisStatus {
        self.expect_status("the settings are checked", |it| it.run_id.is_some()).await
    }

    pub async fn expect_problem(&self, code: Code) -> Problem {
        let has_problem = |status: &LocalRedisStatus| find(&status.problems, code).is_some();
        let status = self.expect_status(code.entry().id, has_problem).await;
        find(&status.problems, code).expect("the status has the problem").clone()
    }

    pub async fn expect_no_problems(&self) {
        self.expect_status("no problem is left", |it| it.problems.is_empty()).await;
    }

    /// Kills and restarts the local Redis. The driver must report its death without waiting for a
    /// heartbeat, and then a new run id.
    pub async fn assert_restart_detected(&mut self, server: &mut RedisServer) {
        let run_id = self.expect_run().await;
        with_stopped_clock(async {
            server.kill();
            self.expect_state(RedisState::Gone).await;
        })
        .await;
        server.restart();
        self.expect_up("a new run id", |it| it.run_id != run_id).await;
    }
}

pub type OrderResult = Result<ReplicationInfo, OrderError>;

/// Lowers `maxclients` and closes the driver's connections, so that it cannot reconnect. The driver
/// must report the server as busy and not as dead, both as its local Redis and as the watched
/// master.
pub async fn assert_alive_when_full(server: &RedisServer, access: RedisAccess) {
    server.query(&["REPLICAOF", "NO", "ONE"]);
    let mut driver = Driver::with_access(server.addr, access);
    let run_id = driver.expect_run().await;
    driver.watch(server).await;

    let mut client = server.client();
    send(&mut client, &["CONFIG", "SET", "maxclients", "1"]).expect("the limit is set");
    wait::until_async("the driver sees the new limit", async || {
        let status = driver.status();
        let is_full = |counts: Option<RedisClientCounts>| {
            counts.is_some_and(|counts| counts.clients.max == 1)
        };
        is_full(status.client_counts) && is_full(status.master_client_counts)
    })
    .await;
    driver.drain_inputs();
    send(&mut client, &["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"])
        .expect("the connections are closed");
    let (mut local, mut watched) = (0, 0);
    while local < 10 || watched < 10 {
        let report = driver.expect("a state", |input| match input {
            Input::LocalRedis(state) => Some((*state, true)),
            Input::WatchedMaster { state, .. } => Some((*state, false)),
            _ => None,
        });
        let (state, is_local) = report.await;
        // `Up` comes from replies that were under way when the connections were closed.
        if !is_up(&state) {
            assert_eq!(state, RedisState::Busy);
            *(if is_local { &mut local } else { &mut watched }) += 1;
        }
    }
    driver.expect_problem(Code::RedisFull).await;

    send(&mut client, &["CONFIG", "SET", "maxclients", "100"]).expect("the limit is set");
    driver
        .expect_up("the same master", |it| (it.run_id, it.role) == (run_id, RedisRole::Master))
        .await;
    driver.expect_no_problems().await;
}

pub fn master_of(server: &RedisServer) -> Master {
    let ReplicationInfo { run_id, replid, .. } = server.replication_info();
    Master { addr: server.addr, run_id, replid, lineage: replid }
}

pub fn is_up(state: &RedisState) -> bool {
    matches!(state, RedisState::Up(_))
}

pub fn find(problems: &[Problem], code: Code) -> Option<&Problem> {
    problems.iter().find(|problem| problem.code == code)
}

pub fn login(username: Option<&str>, password: &str) -> RedisAccess {
    RedisAccess::fixed(username.map(str::to_owned), Some(password.into()))
}

/// A fenced server whose default user has the [`PASSWORD`].
pub fn server_with_password(binary: &Path) -> RedisServer {
    let flags = [&BOOT_FENCE[..], &["--requirepass", PASSWORD]].concat();
    RedisServer::start_with_password(binary, &flags, Some(PASSWORD))
}

/// A fenced server that speaks only TLS, with the files in `mount`.
pub fn tls_server(binary: &Path, mount: &SecretMount) -> RedisServer {
    RedisServer::with_tls(binary, &CertFiles::in_dir(mount.dir()).redis_flags(PORT))
}

/// The TLS settings of a node that has the files in `mount`.
pub fn tls_files(mount: &SecretMount) -> TlsFiles {
    let CertFiles { ca, cert, key } = CertFiles::in_dir(mount.dir());
    TlsFiles { ca, pair: Some((cert, key)), server_name: Some(SERVER_NAME.to_owned()) }
}

/// Sets the keys `key0`, `key1` and so on, with values of this many bytes.
pub fn write_keys(master: &RedisServer, count: usize, value_len: usize) {
    let (value, mut pipeline) = ("x".repeat(value_len), redis::pipe());
    for key in 0..count {
        pipeline.set(format!("key{key}"), &value).ignore();
    }
    pipeline.exec(&mut master.client()).expect("the master accepts the writes");
}

/// Adds keys to the master, and makes the replica load its next full sync so slowly that it only
/// ends after [`finish_load`].
///
/// Redis 6.2 refuses `CONFIG SET` while it loads, so there the load ends by itself after two
/// seconds.
pub fn prepare_slow_load(master: &RedisServer, replica: &RedisServer) {
    master.config_set("rdbcompression", "no");
    // A loading server answers requests only each time it has read this many bytes: by default, and
    // always on 6.2, every 2 MiB.
    let interval = ["CONFIG", "SET", "loading-process-events-interval-bytes", "1024"];
    match replica.try_query(&interval) {
        Ok(_) => write_keys(master, 2_000, 1_024),
        Err(_) => write_keys(master, 100, 200_000),
    }
    // In microseconds per key.
    replica.config_set("key-load-delay", "20000");
}

/// Lets the load of [`prepare_slow_load`] continue at full speed.
pub fn finish_load(replica: &RedisServer) {
    let _ = replica.try_query(&["CONFIG", "SET", "key-load-delay", "0"]);
}

/// Runs an endless script, and waits until the server answers `-BUSY`. `SCRIPT KILL` ends it.
pub fn start_endless_script(server: &RedisServer) -> std::thread::JoinHandle<()> {
    // This is the name before 7.0, which later versions still accept.
    server.config_set("lua-time-limit", "50");
    let mut client = server.client();
    let script =
        std::thread::spawn(move || _ = send(&mut client, &["EVAL", "while true do end", "0"]));
    wait::until("the server is busy", || {
        server.try_query(&["INFO"]).is_err_and(|error| error.code() == Some("BUSY"))
    });
    script
}
