//! Starts and restarts the systems that are compared: Redis itself, and each proxy in front of it.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use hive_local::nodes::{LocalHive, LocalHiveOptions, NodePart, PROXY_PORT, REDIS_PORT};
use hive_local::process::ChildProcess;
use hive_test_support::process::built_exe;
use hive_test_support::servers::server_path;
use hive_test_support::wait;

use crate::bare;
use crate::competitors::{COMPETITORS, Competitor, LaunchParams};
use crate::support::exchange::{self, Exchange};
use crate::support::usage;

/// redis-hive with its default settings.
pub const HIVE: &str = "hive";
/// The hive whose clients share connections to Redis.
pub const SHARED: &str = "hive-shared";
/// Redis without a proxy.
pub const DIRECT: &str = "direct";
/// The proxy in [`crate::bare`].
pub const BARE: &str = "bare";
/// The hive with a lease, and a witness beside it.
pub const LEASED: &str = "hive-quorum";

/// The port of the first competitor. The others use the following ports.
const FIRST_PORT: u16 = 7001;
/// The number of clients that a system must accept besides the idle connections.
const SPARE_CLIENTS: usize = 100;
/// The file descriptors that idle connections cannot use: a sidecar reserves 1,024, and each other
/// client takes two.
const SPARE_DESCRIPTORS: u64 = 1024 + 2 * SPARE_CLIENTS as u64;

/// What the systems are started with.
pub struct Setup {
    /// The sidecar under test.
    pub binary: PathBuf,
    /// More arguments for every sidecar.
    pub hive_args: Vec<String>,
    pub threads: usize,
    /// The number of idle connections that each system must accept.
    pub idle_connections: usize,
    /// The limit on open files of each process.
    pub descriptors: u64,
}

impl Setup {
    /// A proxy needs two file descriptors for each connection.
    pub fn max_idle_connections(descriptors: u64) -> usize {
        (descriptors.saturating_sub(SPARE_DESCRIPTORS) / 2) as usize
    }

    fn max_clients(&self) -> usize {
        self.idle_connections + SPARE_CLIENTS
    }
}

pub struct System {
    pub name: String,
    /// The address for clients.
    pub addr: SocketAddr,
    /// The address of the Redis to which the system forwards.
    pub redis: SocketAddr,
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
    /// Starts a sidecar with a Redis of its own, and for [`LEASED`] also a witness. The first of
    /// `args` is another binary, or empty. The others are arguments for the sidecar.
    pub fn start_hive(name: &str, args: &[String], setup: &Setup) -> io::Result<System> {
        let exe = args.first().filter(|arg| !arg.is_empty());
        let exe = exe.map_or_else(|| setup.binary.clone(), PathBuf::from);
        let server = server_path("hive").map_err(io::Error::other)?;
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
        exchange::store_values(redis)?;
        Ok(system)
    }

    /// The Redis of `hive`, without its proxy.
    pub fn direct(hive: &System) -> System {
        let System { redis, redis_pid, .. } = *hive;
        System { name: DIRECT.to_owned(), addr: redis, redis, redis_pid, kind: SystemKind::Direct }
    }

    /// Starts a competitor in front of the Redis of `hive`.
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

    /// Starts the [`BARE`] proxy in front of the Redis of `hive`.
    pub fn start_bare(hive: &System, temp_dir: &Path) -> io::Result<System> {
        let addr = SocketAddr::new(hive.redis.ip(), FIRST_PORT + COMPETITORS.len() as u16);
        let arguments = [bare::BARE_FLAG.to_owned(), addr.to_string(), hive.redis.to_string()];
        let command = (std::env::current_exe()?, arguments.map(OsString::from).into());
        System::start_program(BARE, command, addr, hive, temp_dir.join("bare.log"))
    }

    /// Starts a program that listens at `addr`.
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

    pub fn is_hive(&self) -> bool {
        matches!(self.kind, SystemKind::Hive(_))
    }

    /// Sets the program with which [`System::restart`] starts the sidecar, and returns the previous
    /// one.
    pub fn replace_program(&mut self, program: PathBuf) -> io::Result<PathBuf> {
        let SystemKind::Hive(hive) = &mut self.kind else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        Ok(std::mem::replace(&mut hive.options_mut().exe, program))
    }

    pub fn is_proxy(&self) -> bool {
        !matches!(self.kind, SystemKind::Direct)
    }

    /// The ids of all processes of the proxy. Empty for [`DIRECT`].
    pub fn processes(&mut self) -> Vec<u32> {
        let root_pid = match &mut self.kind {
            SystemKind::Direct => None,
            SystemKind::External { process, .. } => process.as_ref().map(ChildProcess::id),
            SystemKind::Hive(hive) => {
                hive.node(1).ok().and_then(|node| node.pids().get(1).copied())
            }
        };
        root_pid.map(usage::process_tree).unwrap_or_default()
    }

    /// Restarts the proxy, but not Redis, and waits until the proxy serves. An error includes the
    /// end of its log.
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
