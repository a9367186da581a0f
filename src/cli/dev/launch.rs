//! What starting a node needs: free addresses, a server program, arguments, and a directory.

use std::ffi::OsString;
use std::hash::{BuildHasher as _, Hasher as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::nodes::LocalNode;
use super::process::ChildProcess;

/// The local Redis of every node.
pub const REDIS_PORT: u16 = 6379;
/// The write endpoint of every sidecar.
pub const PROXY_PORT: u16 = 6380;
/// The read endpoint of every sidecar.
pub const READ_PORT: u16 = 6381;
/// The peer protocol of every sidecar.
pub const PEER_PORT: u16 = 6390;
/// HTTP of every sidecar.
pub const HTTP_PORT: u16 = 6391;

/// The settings of a test setup. Start from [`LocalHiveOptions::new`].
#[derive(Clone)]
pub struct LocalHiveOptions {
    /// The `redis-hive` program, for sidecars and for `dev --guard`.
    pub exe: PathBuf,
    /// The `redis-server` or `valkey-server` binary.
    pub redis_server: PathBuf,
    /// The first three bytes of all addresses, or `None` for a free network in 127.0.0.0/8, in
    /// which the addresses 1 to 3 are known to be free.
    pub network: Option<[u8; 3]>,
    /// More arguments for every sidecar.
    pub sidecar_args: Vec<String>,
    /// More arguments for every Redis.
    pub redis_args: Vec<String>,
}

impl LocalHiveOptions {
    /// A free network, and no more arguments.
    #[must_use]
    pub fn new(exe: PathBuf, redis_server: PathBuf) -> Self {
        Self { exe, redis_server, network: None, sidecar_args: Vec::new(), redis_args: Vec::new() }
    }
}

/// The flags with which every Redis starts, so that it does not start as a master.
pub const BOOT_FENCE: [&str; 17] = [
    "--replicaof",
    "127.0.0.1",
    "1",
    "--replica-serve-stale-data",
    "no",
    "--save",
    "",
    "--appendonly",
    "no",
    "--repl-diskless-sync",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
    "--repl-backlog-ttl",
    "0",
    "--rdb-del-sync-files",
    "yes",
];

/// Finds `redis-server`, or else `valkey-server`, in PATH.
///
/// # Errors
///
/// A sentence that says how to install one.
pub fn find_redis_server() -> Result<PathBuf, String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    ["redis-server", "valkey-server"]
        .iter()
        .flat_map(|name| std::env::split_paths(&path).map(move |dir| dir.join(name)))
        .find(|candidate| candidate.is_file())
        .ok_or_else(|| {
            "neither redis-server nor valkey-server is in PATH; install one, for example with \
             `sudo apt-get install redis-server` (or `dnf install valkey`)"
                .to_owned()
        })
}

/// Whether all ports of a node are free at this address.
///
/// # Errors
///
/// An error that names the first port in use.
pub(super) fn ensure_ports_free(ip: Ipv4Addr) -> io::Result<()> {
    for port in [REDIS_PORT, PROXY_PORT, READ_PORT, PEER_PORT, HTTP_PORT] {
        TcpListener::bind((ip, port)).map_err(|error| {
            io::Error::new(error.kind(), format!("port {port} of {ip} cannot be used: {error}"))
        })?;
    }
    Ok(())
}

/// A network that is reserved while this value exists: the ports of its first addresses are free,
/// and no other test setup can reserve it.
#[derive(Debug)]
pub(super) struct LoopbackNetwork {
    prefix: [u8; 3],
    /// Two processes that start at the same time both see free ports, but only one can open this
    /// socket.
    _reservation: UdpSocket,
}

impl LoopbackNetwork {
    /// Reserves the network if its first `hosts` addresses are free.
    pub(super) fn reserve(prefix: [u8; 3], hosts: u8) -> io::Result<Self> {
        let [a, b, c] = prefix;
        (1..=hosts).try_for_each(|host| ensure_ports_free(Ipv4Addr::new(a, b, c, host)))?;
        let reservation = UdpSocket::bind((Ipv4Addr::new(a, b, c, 1), PEER_PORT))?;
        Ok(Self { prefix, _reservation: reservation })
    }

    /// Reserves a random network.
    pub(super) fn reserve_random() -> io::Result<Self> {
        let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..50 {
            let [b, c, ..] = random_u64().to_be_bytes();
            // Other servers of the user listen in 127.0.*.
            match Self::reserve([127, b.max(1), c], 3) {
                Ok(network) => return Ok(network),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// The address with this last byte.
    pub(super) fn ip(&self, host: u8) -> Ipv4Addr {
        let [a, b, c] = self.prefix;
        Ipv4Addr::new(a, b, c, host)
    }
}

/// Starts the Redis of a node, empty and detached.
pub(super) fn launch_redis(
    options: &LocalHiveOptions,
    node: &LocalNode,
) -> io::Result<ChildProcess> {
    let data_dir = node.dir.join("redis");
    let _ = fs::remove_dir_all(&data_dir);
    create_private_dir(&data_dir)?;
    let mut args: Vec<OsString> = Vec::new();
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--port", &REDIS_PORT.to_string());
    push("--bind", &node.ip.to_string());
    // All loopback connections come from 127.0.0.1, so the master cannot see this address itself.
    push("--replica-announce-ip", &node.ip.to_string());
    push("--protected-mode", "no");
    push("--dir", &data_dir.to_string_lossy());
    args.extend(BOOT_FENCE.iter().map(OsString::from));
    args.extend(options.redis_args.iter().chain(&node.redis_args).map(OsString::from));
    ChildProcess::start(&options.exe, &options.redis_server, args, node.redis_log())
}

/// Starts a node's sidecar.
pub(super) fn launch_sidecar(
    options: &LocalHiveOptions,
    node: &LocalNode,
) -> io::Result<ChildProcess> {
    let mut args = base_sidecar_args(node.ip);
    let extra_args = || options.sidecar_args.iter().chain(&node.sidecar_args);
    if extra_args().any(|arg| arg == "--redis")
        && let Some(index) = args.iter().position(|arg| arg == "--redis")
    {
        args.drain(index..index + 2);
    }
    args.extend(extra_args().map(OsString::from));
    ChildProcess::start(&options.exe, &options.exe, args, node.sidecar_log())
}

/// The arguments of a sidecar at `ip`, except how it finds the others.
#[must_use]
pub fn base_sidecar_args(ip: Ipv4Addr) -> Vec<OsString> {
    let mut args: Vec<OsString> = vec!["run".into()];
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--advertise", &ip.to_string());
    push("--bind", &ip.to_string());
    push("--redis", &SocketAddr::from((ip, REDIS_PORT)).to_string());
    args
}

pub(super) fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).recursive(true).create(path)
}

/// Unpredictable enough for a directory name; the keys of a hash map come from the kernel.
fn random_u64() -> u64 {
    std::hash::RandomState::new().build_hasher().finish()
}

/// A directory that is deleted when the value is dropped, unless `HIVE_DEV_KEEP` is set.
pub(super) struct TempDir {
    pub(super) path: PathBuf,
}

impl TempDir {
    pub(super) fn new() -> io::Result<Self> {
        let path = std::env::temp_dir().join(format!("redis-hive-{:016x}", random_u64()));
        create_private_dir(&path)?;
        Ok(Self { path })
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::env::var_os("HIVE_DEV_KEEP").is_none() {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}
