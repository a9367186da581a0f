//! A proxy to test, servers for it to forward to, and clients.

use std::io::{self, BufRead, BufReader, Lines, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, mpsc};
use std::time::{Duration, Instant};

use hive_election::{Epoch, HexId, MovePolicy, RedisAddr, Route, Time};
use hive_proxy::{Proxy, ProxyCounters, ProxySettings};
use hive_test_support::process::{ChildGuard, test_exe};
use hive_test_support::settings::{is_shared_mode, proxy_settings};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use rustix::time::{ClockId, clock_gettime};
use socket2::SockRef;

/// The seed of random tests: `HIVE_SEED`, or 1.
pub fn seed() -> u64 {
    std::env::var("HIVE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}

/// For tests of a connection to the master that belongs to one client.
pub fn disable_sharing(settings: &mut ProxySettings) {
    settings.shared_pool = false;
}

/// The clock of leases and signs of life.
pub fn boot_time() -> Time {
    let now = clock_gettime(ClockId::Boottime);
    Time(now.tv_sec as u64 * 1_000_000 + now.tv_nsec as u64 / 1_000)
}

/// This test binary, running one of its ignored tests as another process. Ends with this value.
pub struct ChildTest {
    process: ChildGuard,
    stdin: Option<ChildStdin>,
    lines: Lines<BufReader<ChildStdout>>,
}

impl ChildTest {
    /// Runs the ignored `test` behind `command`, a wrapper such as `strace`, with `master` as its master.
    pub fn start(command: &mut Command, test: &str, master: SocketAddr) -> ChildTest {
        command
            .arg(test_exe())
            .args(["--ignored", "--exact", test, "--nocapture"])
            .env("HIVE_TEST_MASTER", master.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = ChildGuard::spawn(command);
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        // The test runner takes a name that matches no test for a success.
        let header = lines.by_ref().map_while(Result::ok).find(|line| line.starts_with("running "));
        assert_eq!(header.as_deref(), Some("running 1 test"), "{test}");
        let stdin = process.stdin.take();
        ChildTest { process, stdin, lines }
    }

    /// Reads a line with this word from the child, and returns the number after it.
    pub fn read_number(&mut self, label: &str) -> u64 {
        let mut lines = self.lines.by_ref().map_while(Result::ok);
        let number = lines.find_map(|line| line.split(label).nth(1)?.parse().ok());
        number.unwrap_or_else(|| panic!("the child does not tell its {label}"))
    }

    /// Connects a client to the port that the child reports.
    pub fn client(&mut self) -> TcpStream {
        dial(SocketAddr::from((Ipv4Addr::LOCALHOST, self.read_number("port=") as u16)))
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Gives it a line.
    pub fn send_line(&mut self, line: &str) {
        writeln!(self.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Ends its input: its last order.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Waits for it; it must have succeeded.
    pub fn assert_success(mut self) {
        self.close_stdin();
        assert!(self.process.wait().unwrap().success());
    }
}

/// A proxy on loopback, which ends with this value.
pub struct TestProxy {
    pub proxy: Proxy,
    origin: Instant,
    confirmed: mpsc::Receiver<u64>,
    next_route_id: AtomicUsize,
}

impl TestProxy {
    pub fn start() -> TestProxy {
        TestProxy::start_with(|_| {})
    }

    pub fn start_with(configure: impl FnOnce(&mut ProxySettings)) -> TestProxy {
        let mut settings = ProxySettings { shared_pool: is_shared_mode(), ..proxy_settings() };
        configure(&mut settings);
        let origin = settings.origin;
        let (confirm_tx, confirmed) = mpsc::channel();
        let routed = Arc::new(move |id| confirm_tx.send(id).unwrap_or(()));
        let proxy = hive_proxy::start(settings, routed).expect("the proxy starts");
        TestProxy { proxy, origin, confirmed, next_route_id: AtomicUsize::new(1) }
    }

    /// The time that `Keep` is stated in.
    pub fn now(&self) -> Time {
        Time(self.origin.elapsed().as_micros() as u64)
    }

    /// Sets a route and waits for its confirmation, which has to be the next one and the only.
    /// Returns how long that took.
    pub fn set_route(&self, route: Route) -> Duration {
        self.set_route_with_policy(route, MovePolicy::None)
    }

    /// The same, with sessions that live on.
    pub fn set_route_with_policy(&self, route: Route, policy: MovePolicy) -> Duration {
        let id = self.next_route_id.fetch_add(1, Ordering::Relaxed) as u64;
        let started = Instant::now();
        self.proxy.set_route(id, route, policy);
        assert_eq!(self.confirmed.recv_timeout(TIMEOUT), Ok(id));
        let elapsed = started.elapsed();
        assert!(self.confirmed.try_recv().is_err(), "confirmed twice");
        elapsed
    }

    /// Sets routes faster than the threads can follow, and waits until all are confirmed.
    pub fn set_routes_at_once(&self, routes: impl IntoIterator<Item = Route>) {
        let submit = |route| {
            let id = self.next_route_id.fetch_add(1, Ordering::Relaxed) as u64;
            self.proxy.set_route(id, route, MovePolicy::None);
            id
        };
        let ids: Vec<_> = routes.into_iter().map(submit).collect();
        ids.iter().for_each(|id| assert_eq!(self.confirmed.recv_timeout(TIMEOUT), Ok(*id)));
    }

    pub fn client(&self) -> TcpStream {
        dial(self.proxy.addresses()[0])
    }

    /// Waits for the counters to become so.
    #[track_caller]
    pub fn wait_for(&self, description: &str, done: impl Fn(&ProxyCounters) -> bool) {
        wait::until(description, || {
            let counters = self.proxy.counters();
            if done(&counters) { Ok(()) } else { Err(format!("{counters:?}")) }
        });
    }
}

/// A connection whose reads and writes fail rather than hang.
pub fn dial(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).expect("connect");
    set_timeouts(&stream);
    stream
}

fn set_timeouts(stream: &TcpStream) {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
}

pub fn forward_route(epoch: u64, to: SocketAddr) -> Route {
    forward_route_with_run(epoch, to, 1)
}

pub fn forward_route_with_run(epoch: u64, to: SocketAddr, run: u8) -> Route {
    let master = RedisAddr::new(to.ip(), to.port());
    Route::Forward { epoch: Epoch(epoch), master, run_id: HexId([run; 20]) }
}

/// The route of [`forward_route`] while a planned change is under way.
pub fn held_route(epoch: u64, to: SocketAddr) -> Route {
    held_route_with_run(epoch, to, 1)
}

pub fn held_route_with_run(epoch: u64, to: SocketAddr, run: u8) -> Route {
    let master = RedisAddr::new(to.ip(), to.port());
    Route::Held { epoch: Epoch(epoch), master, run_id: HexId([run; 20]) }
}

/// A server that returns all data, and sends additional data on command.
pub struct PushServer {
    pub server: TestServer,
    streams: Arc<Mutex<Vec<TcpStream>>>,
}

impl PushServer {
    pub fn start() -> PushServer {
        let streams = Arc::<Mutex<Vec<TcpStream>>>::default();
        let list = streams.clone();
        let server = TestServer::start(move |stream| {
            list.lock().unwrap().push(stream.try_clone().unwrap());
            echo(stream);
        });
        PushServer { server, streams }
    }

    /// Sends these bytes on every connection.
    pub fn push(&self, bytes: &[u8]) {
        for mut stream in self.streams.lock().unwrap().iter() {
            stream.write_all(bytes).unwrap();
        }
    }
}

/// How many clients fit if each needs this many descriptors, besides those of other tests.
pub fn max_clients_for_fds(descriptors: usize) -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().nth(3)?.parse().ok());
    (soft.unwrap_or(1024_usize).saturating_sub(400) / descriptors).clamp(50, 2_000)
}

/// Nothing is there to be read for a while.
pub fn expect_silence(stream: &TcpStream, description: &str) {
    stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    let early = (&*stream).read(&mut [0; 16]).map_err(|error| error.kind());
    assert_eq!(early, Err(io::ErrorKind::WouldBlock), "{description}");
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
}

/// A server with a thread for each connection, which ends with this value.
pub struct TestServer {
    pub addr: SocketAddr,
    pub accepted: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl TestServer {
    pub fn start(serve: impl Fn(TcpStream) + Clone + Send + 'static) -> TestServer {
        TestServer::start_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("bind"), serve)
    }

    pub fn start_on(
        listener: TcpListener,
        serve: impl Fn(TcpStream) + Clone + Send + 'static,
    ) -> TestServer {
        let addr = listener.local_addr().unwrap();
        let (stop, accepted) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let (stop_flag, accept_counter) = (stop.clone(), accepted.clone());
        let thread = std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if stop_flag.load(Ordering::SeqCst) {
                    return;
                }
                set_timeouts(&stream);
                accept_counter.fetch_add(1, Ordering::SeqCst);
                let serve = serve.clone();
                std::thread::spawn(move || serve(stream));
            }
        });
        TestServer { addr, accepted, stop, thread: Some(thread) }
    }

    /// Sends everything back, and the end of file after it.
    pub fn echo() -> TestServer {
        TestServer::start(echo)
    }

    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        // Without a free local port the thread cannot be woken, and a failed test would wait for ever.
        let woken = TcpStream::connect(self.addr).is_ok();
        if let Some(thread) = self.thread.take().filter(|_| woken) {
            let _ = thread.join();
        }
    }
}

pub fn echo(mut stream: TcpStream) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(n @ 1..) = stream.read(&mut buffer) {
        if stream.write_all(&buffer[..n]).is_err() {
            return;
        }
    }
    let _ = stream.shutdown(Shutdown::Write);
}

/// Random bytes, made once: unoptimised code takes seconds for those of all tests. Their number is a prime, so no buffer
/// repeats where they do.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(1_000_003).collect()
});

/// The sequence of bytes that belongs to `seed`: [`NOISE`] from some place on, again and again. Any piece of it can be checked.
#[derive(Clone)]
pub struct BytePattern(usize);

impl BytePattern {
    pub fn new(seed: u64) -> BytePattern {
        BytePattern(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) as usize % NOISE.len())
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        let mut filled = 0;
        while filled < bytes.len() {
            let rest = &NOISE[self.0..];
            let size = rest.len().min(bytes.len() - filled);
            bytes[filled..filled + size].copy_from_slice(&rest[..size]);
            filled += size;
            self.0 = (self.0 + size) % NOISE.len();
        }
    }

    /// Writes this many bytes of the sequence.
    pub fn write(&mut self, mut to: &TcpStream, mut bytes: usize) -> io::Result<()> {
        let mut chunk = vec![0; 100_000];
        while bytes > 0 {
            let size = bytes.min(chunk.len());
            self.fill(&mut chunk[..size]);
            to.write_all(&chunk[..size])?;
            bytes -= size;
        }
        Ok(())
    }

    /// Reads this many bytes, and checks each one.
    pub fn read_and_verify(&mut self, mut from: &TcpStream, mut bytes: usize) {
        let (mut chunk, mut expected) = (vec![0; 100_000], vec![0; 100_000]);
        while bytes > 0 {
            let max_len = bytes.min(chunk.len());
            let size = from.read(&mut chunk[..max_len]).expect("read");
            assert!(size > 0, "the stream ends {bytes} bytes early");
            self.fill(&mut expected[..size]);
            assert!(chunk[..size] == expected[..size], "wrong bytes");
            bytes -= size;
        }
    }
}

/// Sends a line and reads it back.
pub fn ping(mut stream: &TcpStream) {
    stream.write_all(b"ping\r\n").expect("write");
    expect_bytes(stream, b"ping\r\n");
}

pub fn expect_bytes(mut stream: &TcpStream, bytes: &[u8]) {
    let mut received = vec![0; bytes.len()];
    stream.read_exact(&mut received).expect("read");
    assert_eq!(String::from_utf8_lossy(&received), String::from_utf8_lossy(bytes));
}

pub fn expect_eof(mut stream: &TcpStream) {
    assert_eq!(stream.read(&mut [0; 16]).expect("an end, not an error"), 0);
}

/// The connection must have been reset.
pub fn expect_reset(mut stream: &TcpStream) {
    let error = stream.read(&mut [0; 16]).expect_err("a reset");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
}

/// Everything until the end of file.
pub fn read_all(mut stream: &TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("text and an end");
    text
}

/// Closes with a reset.
pub fn close_with_reset(stream: TcpStream) {
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
}
