//! The hive of these tests: its timeouts suit a busy machine, and a fault that cannot be injected
//! fails the test.

use std::ffi::OsStr;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_local::process::ChildProcess;
use hive_test_support::agreement::Agreement;
use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::process::{exe, stretched_limits, wait_until_frozen};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

/// The limit for waits that include a lease, a full sync or several elections.
pub const LONG_TIMEOUT: Duration = TIMEOUT.saturating_mul(2);

/// For tests that need `--peer-timeout` to expire. It is three times the default, and the tests
/// assume that no process is without a CPU for that long.
pub const SHORT_PEER_TIMEOUT_FLAG: &str = "--peer-timeout=3s";
pub const SHORT_PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// A quorum needs the short timeout, because every election waits for that time.
pub const QUORUM_FLAGS: [&str; 2] = ["--quorum=2", SHORT_PEER_TIMEOUT_FLAG];
/// The length of a lease with [`QUORUM_FLAGS`].
pub const SHORT_LEASE: Duration = Duration::from_millis(1_800);
/// For tests with a quorum in which a held client must get an error. It is longer than
/// [`SHORT_LEASE`], so a machine that can keep a lease does not trigger it by accident.
pub const SHORT_HOLD_TIMEOUT_FLAG: &str = "--hold-timeout=2s";
pub const SHORT_HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// Every sidecar gets those of these flags that the test does not set.
const DEFAULT_FLAGS: [&str; 7] = [
    // The default depends on whether the tests run in a container.
    "--log-format=json",
    // Longer than `LONG_TIMEOUT`, so that nothing that a test waits for can be caused by them.
    "--peer-timeout=60s",
    "--redis-timeout=60s",
    "--bootstrap-timeout=60s",
    "--hold-timeout=60s",
    // An election ignores a node that answers later than this, even if it has the best copy. It
    // cannot be much longer, because two candidates with split votes wait for it twice.
    "--election-timeout=1s",
    // Only saves time. A stopping node has handed over before this begins.
    "--drain-timeout=1s",
];

/// A [`TestHive`] with [`DEFAULT_FLAGS`] and stretched limits, whose clients wait for [`TIMEOUT`].
pub struct Hive(TestHive);

impl Hive {
    /// Starts the nodes 1 to `nodes`, if any, and waits until they are stable. Returns `None` if
    /// the test is skipped because there is no Redis.
    #[track_caller]
    pub fn with_nodes(nodes: u8) -> Option<Hive> {
        Hive::with_flags(nodes, &[])
    }

    /// Like [`Self::with_nodes`], with flags for every sidecar.
    #[track_caller]
    pub fn with_flags(nodes: u8, flags: &[&str]) -> Option<Hive> {
        Hive::with_options(nodes, |options| options.add_flags(flags))
    }

    /// Like [`Self::with_nodes`], with options that `configure` changes.
    #[track_caller]
    pub fn with_options(nodes: u8, configure: impl FnOnce(&mut HiveOptions)) -> Option<Hive> {
        let mut hive = Hive(TestHive::empty(|options| {
            configure(options);
            add_defaults(options);
        })?);
        if nodes > 0 {
            hive.start_nodes(nodes, &[]);
        }
        Some(hive)
    }

    /// Another hive without nodes, for a test with two sites.
    pub fn second_hive(&self) -> Hive {
        Hive(self.0.second_hive(add_defaults))
    }

    /// Starts the nodes 1 to `nodes` with more flags, and waits until they are stable.
    #[track_caller]
    pub fn start_nodes(&mut self, nodes: u8, flags: &[&str]) -> Agreement {
        (1..=nodes).for_each(|host| self.start_with(host, flags, &[]));
        self.wait_until_stable_for(LONG_TIMEOUT)
    }

    /// Starts an empty node and lists it in DNS.
    pub fn start(&mut self, host: u8) {
        self.start_with(host, &[], &[]);
    }

    /// Like [`Self::start`], with more arguments for the sidecar and for Redis. Restarts keep them.
    pub fn start_with(&mut self, host: u8, flags: &[&str], redis_args: &[&str]) {
        self.0.start_with(host, flags, redis_args).expect("the node starts");
    }

    /// Starts a sidecar with `--witness`, and no Redis.
    pub fn start_witness(&mut self, host: u8) {
        self.start_with(host, &["--witness"], &[]);
        self.kill(host, NodePart::Redis);
    }

    /// Starts a sidecar without a Redis at the address of `host`. It is no node of this value, and
    /// DNS does not list it.
    pub fn start_lone_sidecar(&self, host: u8, more_flags: &[&str]) -> ChildProcess {
        let mut args = self.sidecar_args(self.ip(host));
        args.extend(more_flags.iter().map(Into::into));
        self.start_program(args, &format!("lone-{host}.log"))
    }

    /// Starts `redis-hive` with the variables of the sidecars, and a log of this name beside theirs.
    pub fn start_program(&self, args: Vec<impl AsRef<OsStr>>, log: &str) -> ChildProcess {
        let (env, log) = (&self.options().sidecar_env, self.dir().join(log));
        ChildProcess::start_with_env(&exe(), &exe(), args, env, log).expect("the program starts")
    }

    /// Starts the processes that are not running. Redis starts empty.
    pub fn restart(&mut self, host: u8, part: NodePart) {
        self.0.restart(host, part).expect("the node starts");
    }

    /// Sends SIGKILL, and waits for the end.
    pub fn kill(&mut self, host: u8, part: NodePart) {
        self.0.kill(host, part).expect("the node exists");
    }

    /// Sends SIGSTOP, and waits until the processes have stopped.
    pub fn freeze(&mut self, host: u8, part: NodePart) {
        self.0.freeze(host, part).expect("the node exists");
        let node = self.node(host).expect("the node exists");
        let running =
            [NodePart::Redis, NodePart::Sidecar].map(|it| node.is_running(it).then_some(it));
        for (running_part, pid) in running.into_iter().flatten().zip(node.pids()) {
            if node.is_frozen(running_part) {
                wait_until_frozen(pid);
            }
        }
    }

    /// Sends SIGCONT.
    pub fn thaw(&mut self, host: u8, part: NodePart) {
        self.0.thaw(host, part).expect("the node exists");
    }

    /// Sends SIGTERM to the sidecar, and returns at once.
    pub fn send_sigterm(&mut self, host: u8) {
        self.stop(host, NodePart::Sidecar, Duration::ZERO).expect("the node exists");
    }

    /// Sends SIGTERM, and waits for the end. As in a pod, the sidecar ends before Redis.
    #[track_caller]
    pub fn stop_gracefully(&mut self, host: u8, part: NodePart) {
        let has_ended = self.stop(host, part, LONG_TIMEOUT).expect("the node exists");
        assert!(has_ended, "node {host} does not end after SIGTERM");
    }

    /// Kills a node, and removes it from DNS.
    pub fn remove(&mut self, host: u8) {
        self.0.remove(host).expect("the node exists");
    }

    /// Stops a node gracefully, and removes it from DNS.
    #[track_caller]
    pub fn delete_pod(&mut self, host: u8) {
        self.stop_gracefully(host, NodePart::Both);
        self.remove(host);
    }

    #[track_caller]
    pub fn wait_until_in_sync(&self, host: u8) {
        wait::until(&format!("node {host} is in sync"), || self.is_in_sync(host));
    }
}

impl Deref for Hive {
    type Target = TestHive;

    fn deref(&self) -> &TestHive {
        &self.0
    }
}

impl DerefMut for Hive {
    fn deref_mut(&mut self) -> &mut TestHive {
        &mut self.0
    }
}

fn add_defaults(options: &mut HiveOptions) {
    add_missing_flags(&mut options.sidecar_args, &DEFAULT_FLAGS);
    options.sidecar_env.push(stretched_limits());
    options.client_timeout = TIMEOUT;
}

/// Adds each of the `--name=value` flags that `args` does not set, because a repeated flag is an
/// error.
pub fn add_missing_flags(args: &mut Vec<String>, flags: &[&str]) {
    for flag in flags {
        if !args.iter().any(|arg| arg.split('=').next() == flag.split('=').next()) {
            args.push((*flag).to_owned());
        }
    }
}

/// The nodes 1 to 3 without `host`.
pub fn all_but(host: u8) -> [u8; 2] {
    match host {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    }
}
