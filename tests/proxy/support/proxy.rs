//! A proxy whose routes the test sets, in this process or in a child process.

use std::io;
use std::io::{BufRead, BufReader, Lines, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Deref;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use hive_election::{Epoch, HexId, MovePolicy, RedisAddr, Route, Time};
use hive_proxy::{
    ClientListing, CloseReason, Proxy, ProxyCounters, ProxyError, ProxySettings, RouteCallback,
};
use hive_test_support::process::{ChildGuard, raise_open_files, test_exe};
use hive_test_support::redis_server::unused_address;
use hive_test_support::settings::{is_shared_mode, proxy_settings};
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::{ClockId, clock_gettime};

use super::{FakeMaster, HOUR, RespClient, dial};

/// Enough clients that each of two workers wakes them in several batches.
pub const MANY_CLIENTS: usize = 200;

/// A running proxy. Dropping it closes all clients.
pub struct TestProxy {
    proxy: Proxy,
    origin: Instant,
    /// The ids of the routes that all workers have applied.
    applied: Mutex<mpsc::Receiver<u64>>,
    next_route_id: AtomicU64,
}

impl Deref for TestProxy {
    type Target = Proxy;

    fn deref(&self) -> &Proxy {
        &self.proxy
    }
}

impl TestProxy {
    /// Starts a proxy without a route, which holds all clients.
    pub fn start() -> TestProxy {
        TestProxy::start_with(|_| {})
    }

    pub fn start_with(configure: impl FnOnce(&mut ProxySettings)) -> TestProxy {
        TestProxy::launch(configure, hive_proxy::start)
    }

    pub fn forwarding_to(master: SocketAddr) -> TestProxy {
        TestProxy::forwarding_with(master, |_| {})
    }

    /// Starts a proxy that forwards to `master` in epoch 1, with an open gate.
    pub fn forwarding_with(
        master: SocketAddr,
        configure: impl FnOnce(&mut ProxySettings),
    ) -> TestProxy {
        let proxy = TestProxy::start_with(configure);
        proxy.set_route(forward_route(1, master));
        proxy.refresh_gate(boot_time() + HOUR);
        proxy
    }

    /// Starts the proxy of the read endpoint that belongs to this one.
    pub fn start_read_endpoint(&self, configure: impl FnOnce(&mut ProxySettings)) -> TestProxy {
        TestProxy::launch(configure, |settings, on_applied| {
            hive_proxy::start_read_proxy(settings, on_applied, self)
        })
    }

    fn launch(
        configure: impl FnOnce(&mut ProxySettings),
        start: impl FnOnce(ProxySettings, RouteCallback) -> Result<Proxy, ProxyError>,
    ) -> TestProxy {
        raise_open_files();
        // On an address of its own, no other test can take the port after the proxy has closed it.
        let listen = vec![SocketAddr::new(unused_address().ip, 0)];
        let mut settings =
            ProxySettings { listen, shared_pool: is_shared_mode(), ..proxy_settings() };
        configure(&mut settings);
        let origin = settings.origin;
        let (sender, applied) = mpsc::channel();
        let on_applied = Arc::new(move |id| sender.send(id).unwrap_or(()));
        let proxy = start(settings, on_applied).expect("the proxy starts");
        TestProxy { proxy, origin, applied: Mutex::new(applied), next_route_id: AtomicU64::new(1) }
    }

    pub fn addr(&self) -> SocketAddr {
        self.addresses()[0]
    }

    pub fn client(&self) -> TcpStream {
        dial(self.addr())
    }

    pub fn resp_client(&self) -> RespClient {
        RespClient::new(self.client())
    }

    /// A client that has received one reply from the master.
    pub fn pinged_client(&self) -> RespClient {
        let mut client = self.resp_client();
        assert_eq!(client.call(&["PING"]), "PONG");
        client
    }

    /// Sets a route and waits until it is applied. If the master changes, all sessions are closed.
    #[track_caller]
    pub fn set_route(&self, route: Route) {
        self.set_route_with_policy(route, MovePolicy::None);
    }

    #[track_caller]
    pub fn set_route_with_policy(&self, route: Route, policy: MovePolicy) {
        self.await_applied(self.submit_route(route, policy));
        assert!(!self.has_applied_route(), "the route was reported twice");
    }

    /// Forwards to another master, as the last step of a switchover.
    #[track_caller]
    pub fn switch_to(&self, epoch: u64, master: SocketAddr) {
        self.set_route_with_policy(forward_route(epoch, master), self.switchover_policy());
    }

    /// Sets routes faster than the workers can follow, and waits until all of them are applied.
    #[track_caller]
    pub fn set_routes_at_once(&self, routes: impl IntoIterator<Item = Route>) {
        let submit = |route| self.submit_route(route, MovePolicy::None);
        for id in Vec::from_iter(routes.into_iter().map(submit)) {
            self.await_applied(id);
        }
    }

    /// Sets a route without waiting, and returns its id.
    pub fn submit_route(&self, route: Route, policy: MovePolicy) -> u64 {
        let id = self.next_route_id.fetch_add(1, Ordering::Relaxed);
        self.proxy.set_route(id, route, policy);
        id
    }

    /// Waits for the next report of an applied route, which must have this id.
    #[track_caller]
    pub fn await_applied(&self, id: u64) {
        assert_eq!(self.applied.lock().unwrap().recv_timeout(TIMEOUT), Ok(id));
    }

    /// Takes the next report of an applied route, and returns whether there was one.
    pub fn has_applied_route(&self) -> bool {
        self.applied.lock().unwrap().try_recv().is_ok()
    }

    /// The current time on the clock of a [`MovePolicy`].
    pub fn now(&self) -> Time {
        Time(self.origin.elapsed().as_micros() as u64)
    }

    /// States that the next master has all data that replies have shown until now.
    pub fn switchover_policy(&self) -> MovePolicy {
        MovePolicy::Switchover { replied_before: self.now() }
    }

    /// Like [`Self::switchover_policy`], but the stricter rules of a failover apply.
    pub fn failover_policy(&self) -> MovePolicy {
        MovePolicy::Failover { replied_before: self.now() }
    }

    pub fn list_clients(&self, limit: usize) -> ClientListing {
        block_on(self.lister().list(limit))
    }

    /// The number of sessions that were closed for this reason instead of moved.
    pub fn cut_count(&self, reason: CloseReason) -> u64 {
        self.counters().cut_by_reason[reason as usize]
    }

    /// Waits until the counters meet a condition.
    #[track_caller]
    pub fn wait_for(&self, description: &str, is_met: impl Fn(&ProxyCounters) -> bool) {
        wait::until(description, || {
            let counters = self.counters();
            if is_met(&counters) { Ok(()) } else { Err(format!("{counters:?}")) }
        });
    }

    /// Returns when every session has run, and has seen what was sent to its sockets before this
    /// call. That also wakes sessions which wait, so it can hide a lost wake-up.
    pub fn settle(&self) {
        // A listing runs each session and then polls the sockets, so it takes two of them.
        for _ in 0..2 {
            self.list_clients(0);
        }
    }

    /// The bytes that were forwarded in both directions together.
    pub fn forwarded_bytes(&self) -> u64 {
        let counters = self.counters();
        counters.bytes_up + counters.bytes_down
    }

    /// Lets every session run, and returns whether none of them has forwarded anything.
    pub fn is_quiet(&self) -> bool {
        let before = self.forwarded_bytes();
        self.settle();
        self.forwarded_bytes() == before
    }

    /// Waits until `sender` is full because the proxy no longer reads from it.
    #[track_caller]
    pub fn wait_for_backpressure(&self, sender: &TcpStream) {
        let is_full = || {
            let mut socket = [PollFd::new(sender, PollFlags::OUT)];
            poll(&mut socket, Some(&Timespec::default())) == Ok(0)
        };
        wait::until("the proxy stops the sender", || is_full() && self.is_quiet() && is_full());
    }
}

/// A proxy that forwards to `master`, and a client that has received one reply from it.
pub fn proxy_with_client(master: &FakeMaster) -> (TestProxy, RespClient) {
    proxy_with_client_using(master, |_| {})
}

pub fn proxy_with_client_using(
    master: &FakeMaster,
    configure: impl FnOnce(&mut ProxySettings),
) -> (TestProxy, RespClient) {
    let proxy = TestProxy::forwarding_with(master.addr, configure);
    let client = proxy.pinged_client();
    (proxy, client)
}

/// For tests that need a dedicated connection for each client, whatever the pool mode of the run.
pub fn disable_sharing(settings: &mut ProxySettings) {
    settings.shared_pool = false;
}

/// Sets a short `--hold-timeout`. It normally also limits the time in which the master has to
/// prepare a connection, which a slow master of the test would exceed.
pub fn set_short_hold_timeout(settings: &mut ProxySettings) {
    settings.hold_timeout = SHORT_HOLD_TIMEOUT;
    settings.timers.setup_timeout = Some(HOUR);
}

pub const SHORT_HOLD_TIMEOUT: Duration = Duration::from_millis(300);

/// Asserts that `text` is the error after [`SHORT_HOLD_TIMEOUT`], with this reason and the seconds
/// that have passed. `started` is a time before the proxy lost its master.
#[track_caller]
pub fn assert_hold_timed_out(text: &str, snapshot: &str, started: Instant) {
    assert_text(snapshot, text.strip_prefix("-MASTERDOWN ").expect(text));
    let seconds: f64 = text.split(' ').find_map(|word| word.parse().ok()).expect(text);
    let elapsed = started.elapsed();
    assert!(elapsed >= SHORT_HOLD_TIMEOUT, "{text} after {elapsed:?}");
    // The message rounds to a tenth of a second.
    let possible = SHORT_HOLD_TIMEOUT.as_secs_f64() - 0.05..elapsed.as_secs_f64() + 0.05;
    assert!(possible.contains(&seconds), "{text} after {elapsed:?}");
}

pub fn forward_route(epoch: u64, to: SocketAddr) -> Route {
    forward_route_with_run(epoch, to, 1)
}

pub fn forward_route_with_run(epoch: u64, to: SocketAddr, run: u8) -> Route {
    let master = RedisAddr::new(to.ip(), to.port());
    Route::Forward { epoch: Epoch(epoch), master, run_id: HexId([run; 20]) }
}

/// The route to this master while a switchover holds the clients.
pub fn held_route(epoch: u64, to: SocketAddr) -> Route {
    held_route_with_run(epoch, to, 1)
}

pub fn held_route_with_run(epoch: u64, to: SocketAddr, run: u8) -> Route {
    let master = RedisAddr::new(to.ip(), to.port());
    Route::HoldAtMaster { epoch: Epoch(epoch), master, run_id: HexId([run; 20]) }
}

pub fn refuse_route(reason: &str) -> Route {
    Route::Refuse { reason: reason.into() }
}

/// The current time on the clock of the gate and of leases.
pub fn boot_time() -> Time {
    let now = clock_gettime(ClockId::Boottime);
    Time(now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000)
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

/// A proxy in a process of its own, for tests that limit or trace that process. Dropping it kills
/// the process.
pub struct ChildProxy {
    pub addr: SocketAddr,
    pub process: ChildGuard,
    lines: Lines<BufReader<ChildStdout>>,
}

/// Makes [`run_child_proxy`] start a proxy. With the value `true` that proxy has one worker and no
/// pool.
const CHILD_VARIABLE: &str = "HIVE_TEST_CHILD_PROXY";
/// Makes the proxy of [`run_child_proxy`] use the pool in any case.
const SHARING_VARIABLE: &str = "HIVE_TEST_CHILD_SHARES";
/// The limit of [`ChildProxy::with_few_files`].
pub const FEW_FILES: usize = 64;

impl ChildProxy {
    /// Starts the proxy through `wrapper`, such as `strace`. If `is_simple`, the proxy has one
    /// worker and no pool.
    pub fn start(wrapper: &mut Command, is_simple: bool) -> ChildProxy {
        let (_crate, module) = module_path!().split_once("::").unwrap();
        wrapper
            .arg(test_exe())
            .args(["--ignored", "--exact", &format!("{module}::run_child_proxy"), "--nocapture"])
            .env(CHILD_VARIABLE, is_simple.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = ChildGuard::spawn(wrapper);
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        ChildProxy { addr: read_answer(&mut lines).parse().unwrap(), process, lines }
    }

    /// Starts a proxy that may open only [`FEW_FILES`] descriptors.
    pub fn with_few_files(is_simple: bool) -> ChildProxy {
        let script = format!("ulimit -n {FEW_FILES}; exec \"$0\" \"$@\"");
        ChildProxy::start(Command::new("sh").args(["-c", &script]), is_simple)
    }

    /// Starts a proxy with one worker and a pool.
    pub fn sharing() -> ChildProxy {
        ChildProxy::start(Command::new("env").env(SHARING_VARIABLE, "1"), true)
    }

    /// The memory that the child has allocated and touched, in MiB.
    pub fn resident_mib(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
    }

    /// Lets the child execute one of the commands of [`run_child_proxy`], and returns its answer.
    pub fn run(&mut self, command: &str) -> String {
        writeln!(self.process.stdin.as_mut().unwrap(), "{command}").unwrap();
        read_answer(&mut self.lines)
    }

    pub fn forward_to(&mut self, master: SocketAddr) {
        self.run(&format!("forward {master}"));
    }

    /// Ends the child, which must not have failed.
    pub fn stop(mut self) {
        // `wait` closes the child's input.
        assert!(self.process.wait().unwrap().success());
    }
}

fn read_answer(lines: &mut Lines<BufReader<ChildStdout>>) -> String {
    let answer = |line: String| Some(line.split_once("answer=")?.1.to_owned());
    lines.map_while(Result::ok).find_map(answer).expect("the child answers")
}

/// The process of a [`ChildProxy`]. It answers each line of its input, and ends with that input.
#[test]
#[ignore = "other tests run this in a child process"]
fn run_child_proxy() {
    let Ok(is_simple) = std::env::var(CHILD_VARIABLE) else { return };
    let proxy = TestProxy::start_with(|settings| {
        // As in a node, the gate is checked before every write.
        settings.needs_refresh = true;
        if is_simple == "true" {
            (settings.threads, settings.shared_pool) = (1, false);
        }
        settings.shared_pool |= std::env::var_os(SHARING_VARIABLE).is_some();
    });
    proxy.refresh_gate(boot_time() + HOUR);
    println!("answer={}", proxy.addr());
    let mut files = Vec::new();
    for line in io::stdin().lines().map_while(Result::ok) {
        let mut answer = String::new();
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("forward", master) => proxy.set_route(forward_route(1, master.parse().unwrap())),
            ("refuse", reason) => proxy.set_route(refuse_route(reason)),
            ("use-up-files", _) => {
                files.extend(std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()));
                answer = files.len().to_string();
            }
            ("settle", _) => proxy.settle(),
            ("spliced-bytes", _) => answer = proxy.counters().bytes_spliced.to_string(),
            ("worker-thread", _) => answer = first_worker_thread(),
            _ => panic!("unknown command: {line}"),
        }
        println!("answer={answer}");
    }
}

/// The id that the kernel has for the thread of the first worker.
fn first_worker_thread() -> String {
    let is_worker = |task: &std::fs::DirEntry| {
        let name = std::fs::read_to_string(task.path().join("comm"));
        name.is_ok_and(|name| name.trim() == "hive-proxy-0")
    };
    let mut tasks = std::fs::read_dir("/proc/self/task").unwrap().map_while(Result::ok);
    tasks.find(is_worker).expect("the worker has a thread").file_name().into_string().unwrap()
}
