//! What is compared: Redis itself, the peers and the hive in front of it, started and stopped.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use hive_test_support::prerequisites::redis_binary;
use hive_test_support::process::built_exe;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::{LocalHive, LocalHiveOptions, NodePart, PROXY_PORT, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;

use crate::peers::{COMPETITORS, Competitor, LaunchParams};
use crate::talk::{self, Exchange};
use crate::{bare, meter};

/// The hive that is compared with the peers.
pub const HIVE: &str = "hive";
/// The hive whose clients share connections to Redis.
pub const SHARED: &str = "hive-shared";
/// Redis without anything in front of it.
pub const DIRECT: &str = "direct";
/// The least that a proxy with shared connections can do.
pub const BARE: &str = "bare";
/// The hive with a lease, and a witness beside it.
pub const LEASED: &str = "hive-quorum";

/// Where the first peer listens; each has the next port.
const FIRST_PORT: u16 = 7001;
/// Connections beside the idle ones.
const SPARE_CLIENTS: usize = 100;
/// Descriptors that none of the idle connections takes: a hive keeps 1,024 for other things, and those
/// of the other clients.
const SPARE_DESCRIPTORS: u64 = 1024 + 2 * SPARE_CLIENTS as u64;

/// What the systems are started with.
pub struct Setup {
    /// The sidecar under test.
    pub binary: PathBuf,
    /// More arguments for every sidecar.
    pub hive_args: Vec<String>,
    pub threads: usize,
    /// Idle connections that each has to bear.
    pub idle_connections: usize,
    /// Descriptors that a process may open.
    pub descriptors: u64,
}

impl Setup {
    /// The most idle connections that leave each proxy two descriptors for each of them.
    pub fn max_idle_connections(descriptors: u64) -> usize {
        (descriptors.saturating_sub(SPARE_DESCRIPTORS) / 2) as usize
    }

    fn max_clients(&self) -> usize {
        self.idle_connections + SPARE_CLIENTS
    }
}

/// One of the systems, running.
pub struct System {
    pub name: String,
    /// Where its clients connect to.
    pub addr: SocketAddr,
    /// The Redis behind it.
    pub redis: SocketAddr,
    /// The process of that.
    pub redis_pid: u32,
    kind: SystemKind,
}

enum SystemKind {
    Direct,
    External {
        program: PathBuf,
        arguments: Vec<OsString>,
        log: PathBuf,
        process: Option<ChildProcess>,
    },
    Hive(Box<LocalHive>),
}

impl System {
    /// A sidecar in front of a Redis of its own, with a witness if it is to have a lease. `words`:
    /// another binary, or nothing, and more arguments.
    pub fn start_hive(name: &str, args: &[String], setup: &Setup) -> io::Result<System> {
        let exe = args.first().filter(|arg| !arg.is_empty());
        let exe = exe.map_or_else(|| setup.binary.clone(), PathBuf::from);
        let server = redis_binary().map_err(io::Error::other)?;
        let mut options = LocalHiveOptions::new(exe, server);
        options.sidecar_args = setup.hive_args.clone();
        options.sidecar_args.extend(args.iter().skip(1).cloned());
        let mut push = |key: &str, value: String| options.sidecar_args.extend([key.into(), value]);
        push("--proxy-threads", setup.threads.to_string());
        push("--max-clients", setup.max_clients().to_string());
        let clients = setup.descriptors.saturating_sub(100).to_string();
        let redis_args = ["--maxclients", &clients, "--tcp-backlog", "4096"];
        options.redis_args.extend(redis_args.map(str::to_owned));
        let quorum: &[&str] = if name == LEASED { &["--quorum", "2"] } else { &[] };
        let mut hive = LocalHive::new(options)?;
        hive.set_peers(if name == LEASED { 1..=2 } else { 1..=1 });
        hive.start_with(1, quorum, &[])?;
        if name == LEASED {
            hive.start_with(2, &["--quorum", "2", "--witness"], &[])?;
            hive.kill(2, NodePart::Redis)?;
        }
        let node = hive.node(1)?;
        let (addr, redis) = (node.addr(PROXY_PORT), node.addr(REDIS_PORT));
        let (name, redis_pid) = (name.to_owned(), node.pids().first().copied());
        let kind = SystemKind::Hive(Box::new(hive));
        let mut system = System { name, addr, redis, redis_pid: redis_pid.unwrap_or(0), kind };
        if redis_pid.is_none() {
            let log = system.log_tail();
            return Err(io::Error::other(format!("{}: Redis does not start\n{log}", system.name)));
        }
        system.wait_until_serving()?;
        talk::store_values(redis)?;
        Ok(system)
    }

    /// The Redis of a hive.
    pub fn direct(hive: &System) -> System {
        let System { redis, redis_pid, .. } = *hive;
        System { name: DIRECT.to_owned(), addr: redis, redis, redis_pid, kind: SystemKind::Direct }
    }

    /// A peer in front of the Redis of a hive; its files are in a new directory below `room`.
    pub fn start_competitor(
        competitor: &Competitor,
        hive: &System,
        temp_dir: &Path,
        setup: &Setup,
    ) -> io::Result<System> {
        let index =
            COMPETITORS.iter().position(|other| other.name == competitor.name).unwrap_or_default();
        let addr = SocketAddr::new(hive.redis.ip(), FIRST_PORT + index as u16);
        let dir = temp_dir.join(format!("{}-{}", competitor.name, setup.threads));
        std::fs::create_dir_all(&dir)?;
        let params = LaunchParams {
            listen: addr,
            redis: hive.redis,
            dir: &dir,
            threads: setup.threads,
            clients: setup.max_clients(),
            descriptors: setup.descriptors,
        };
        System::start_program(
            competitor.name,
            competitor.command(&params)?,
            addr,
            hive,
            dir.join("log"),
        )
    }

    /// The proxy of [`start_bare`] in front of the Redis of a hive.
    pub fn start_bare(hive: &System, temp_dir: &Path) -> io::Result<System> {
        let addr = SocketAddr::new(hive.redis.ip(), FIRST_PORT + COMPETITORS.len() as u16);
        let arguments = [bare::BARE_FLAG.to_owned(), addr.to_string(), hive.redis.to_string()];
        let command = (std::env::current_exe()?, arguments.map(OsString::from).into());
        System::start_program(BARE, command, addr, hive, temp_dir.join("bare.log"))
    }

    /// A program with these arguments, which listens at `addr`.
    fn start_program(
        name: &str,
        (program, arguments): (PathBuf, Vec<OsString>),
        addr: SocketAddr,
        hive: &System,
        log: PathBuf,
    ) -> io::Result<System> {
        let kind = SystemKind::External { program, arguments, log, process: None };
        let System { redis, redis_pid, .. } = *hive;
        let mut system = System { name: name.to_owned(), addr, redis, redis_pid, kind };
        system.restart()?;
        Ok(system)
    }

    /// Whether it is a sidecar.
    pub fn is_hive(&self) -> bool {
        matches!(self.kind, SystemKind::Hive(_))
    }

    /// Sets the program with which [`System::restart`] starts the sidecar. Returns the one before.
    pub fn replace_program(&mut self, program: PathBuf) -> io::Result<PathBuf> {
        let SystemKind::Hive(hive) = &mut self.kind else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        Ok(std::mem::replace(&mut hive.options_mut().exe, program))
    }

    /// Whether anything stands before Redis.
    pub fn is_proxy(&self) -> bool {
        !matches!(self.kind, SystemKind::Direct)
    }

    /// The processes of the proxy; none if there is none.
    pub fn processes(&mut self) -> Vec<u32> {
        let root_pid = match &mut self.kind {
            SystemKind::Direct => None,
            SystemKind::External { process, .. } => process.as_ref().map(ChildProcess::id),
            SystemKind::Hive(hive) => {
                hive.node(1).ok().and_then(|node| node.pids().get(1).copied())
            }
        };
        root_pid.map(meter::process_tree).unwrap_or_default()
    }

    /// Starts the proxy anew and waits until it serves; Redis stays as it is.
    ///
    /// # Errors
    ///
    /// It does not serve; with the end of its log.
    pub fn restart(&mut self) -> io::Result<()> {
        match &mut self.kind {
            SystemKind::Direct => {}
            SystemKind::External { program, arguments, log, process } => {
                *process = None;
                let guard = &built_exe();
                *process = Some(ChildProcess::start(guard, program, arguments, log.clone())?);
            }
            SystemKind::Hive(hive) => {
                hive.kill(1, NodePart::Sidecar)?;
                hive.restart(1, NodePart::Sidecar)?;
            }
        }
        self.wait_until_serving()
    }

    fn wait_until_serving(&mut self) -> io::Result<()> {
        let description = format!("{} serves", self.name);
        wait::try_within(&description, wait::TIMEOUT, || Exchange::ping().run_once(self.addr))
            .map_err(|message| io::Error::other(format!("{message}\n{}", self.log_tail())))
    }

    /// The end of its log.
    pub fn log_tail(&mut self) -> String {
        let path = match &mut self.kind {
            SystemKind::Direct => return String::new(),
            SystemKind::External { log, .. } => log.clone(),
            SystemKind::Hive(hive) => match hive.node(1) {
                Ok(node) => node.sidecar_log(),
                Err(_) => return String::new(),
            },
        };
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}
