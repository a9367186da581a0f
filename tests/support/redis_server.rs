//! Starts and stops real Redis and Valkey servers. Each gets a loopback address of its own, so that
//! the address of a dead server keeps refusing connections and no test meets another test's server.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use hive_election::{RedisAddr, ReplicationInfo};
use hive_local::nodes::{BOOT_FENCE, LoopbackNetwork};
use hive_net::lock;
use hive_redis::RedisInfo;
use rustix::process::Signal;

use crate::files::{TempDir, temp_dir};
use crate::ports::free_ports;
use crate::process::{ChildGuard, send_signal, wait_until_frozen};
use crate::wait;
use crate::wait::TIMEOUT;

/// The port of every server that has an address of its own.
pub const PORT: u16 = 6379;

/// The flags that make a Redis start detached ([`BOOT_FENCE`]). For Redis 6.2 they omit
/// `--replica-serve-stale-data no`, because with that flag the replicas of a fenced server lose
/// their backlog.
pub fn boot_flags(binary: &Path) -> Vec<&'static str> {
    let mut flags = BOOT_FENCE.to_vec();
    if binary.ends_with("redis-6.2") {
        flags.drain(3..5);
    }
    flags
}

/// A running server. Dropping it kills the process and removes its directory.
pub struct RedisServer {
    binary: PathBuf,
    child: ChildGuard,
    /// The working directory of the server, with its `log`.
    pub dir: TempDir,
    /// The arguments for the next start. The first one may be a config file.
    pub flags: Vec<String>,
    password: Option<String>,
    /// A Unix socket, through which tests reach a server whose port speaks only TLS.
    socket: Option<PathBuf>,
    pub addr: RedisAddr,
}

impl RedisServer {
    /// Starts a server like every Redis of a hive, with the boot fence.
    pub fn fenced(binary: &Path) -> RedisServer {
        RedisServer::start(binary, &boot_flags(binary))
    }

    /// Starts a fenced server and promotes it.
    pub fn master(binary: &Path) -> RedisServer {
        let server = RedisServer::fenced(binary);
        server.query(&["REPLICAOF", "NO", "ONE"]);
        server
    }

    /// Starts a server with these flags and waits until it answers.
    pub fn start(binary: &Path, flags: &[&str]) -> RedisServer {
        RedisServer::start_with_password(binary, flags, None)
    }

    /// Starts a server with these flags and waits until it answers. If the flags give the default
    /// user a password, `password` must repeat it, so that this value can log in.
    pub fn start_with_password(
        binary: &Path,
        flags: &[&str],
        password: Option<&str>,
    ) -> RedisServer {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        RedisServer::launch(binary, unused_address(), flags, password.map(str::to_owned), false)
    }

    /// Starts a fenced server whose `flags` make it speak only TLS.
    pub fn with_tls(binary: &Path, flags: &[String]) -> RedisServer {
        let fence = boot_flags(binary).into_iter().map(str::to_owned);
        let all = fence.chain(flags.iter().cloned()).collect();
        RedisServer::launch(binary, unused_address(), all, None, true)
    }

    /// Starts a server on a free port of 127.0.0.1, for a node that advertises that address.
    pub fn on_localhost(binary: &Path, flags: &[&str]) -> RedisServer {
        let [port] = free_ports();
        RedisServer::at(binary, (Ipv4Addr::LOCALHOST, port).into(), flags)
    }

    /// Starts a server at an address that the caller has reserved, and logs in with the password of
    /// `--requirepass`.
    pub fn at(binary: &Path, addr: SocketAddr, flags: &[&str]) -> RedisServer {
        let password = flags.windows(2).find(|it| it[0] == "--requirepass").map(|it| it[1].into());
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        RedisServer::launch(binary, RedisAddr::new(addr.ip(), addr.port()), flags, password, false)
    }

    pub fn socket_addr(&self) -> SocketAddr {
        (self.addr.ip, self.addr.port).into()
    }

    /// Kills the server and waits until it is gone.
    pub fn kill(&mut self) {
        self.child.stop();
    }

    /// Kills the server if it still runs, and starts it again with the same address and flags but
    /// without its RDB files.
    pub fn restart(&mut self) {
        self.kill();
        for entry in std::fs::read_dir(&self.dir).expect("the directory of the server").flatten() {
            if entry.path().extension().is_some_and(|extension| extension == "rdb") {
                std::fs::remove_file(entry.path()).expect("a file of the server");
            }
        }
        self.restart_with_data();
    }

    /// Like [`Self::restart`], with the data of the last `SAVE`.
    pub fn restart_with_data(&mut self) {
        self.kill();
        // A child that the killed server had just forked still holds the listening socket.
        wait::until("the address is free", || {
            TcpStream::connect((self.addr.ip, self.addr.port)).is_err()
        });
        self.child = spawn_server(&self.binary, self.addr, &self.dir, &self.flags);
        self.wait_until_up();
    }

    pub fn wait_until_loaded(&self) {
        wait::until("the server has loaded its file", || self.info_field("loading") == "0");
    }

    /// Sends SIGSTOP and waits until the process is stopped.
    pub fn freeze(&self) {
        self.freeze_handle().freeze();
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        send_signal(self.child.id(), Signal::CONT);
    }

    pub fn freeze_handle(&self) -> FreezeHandle {
        FreezeHandle(self.child.id())
    }

    /// Opens a new connection.
    pub fn client(&self) -> redis::Connection {
        let client = self.redis_client();
        let connection = wait::until("the server accepts a connection", || {
            client.get_connection_with_timeout(TIMEOUT).ok()
        });
        connection.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        connection
    }

    /// Sends one command on a new connection, and panics if it fails.
    pub fn query(&self, args: &[&str]) -> redis::Value {
        self.try_query(args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    /// Sends one command on a new connection.
    pub fn try_query(&self, args: &[&str]) -> redis::RedisResult<redis::Value> {
        send(&mut self.client(), args)
    }

    /// Sends a command that must fail, and returns the first word of the error.
    pub fn error_code(&self, args: &[&str]) -> String {
        let error = self.try_query(args).expect_err("the server refuses the command");
        error.code().unwrap_or_default().to_owned()
    }

    /// The reply to a plain `INFO`.
    pub fn info(&self) -> String {
        self.query_text(&["INFO"])
    }

    /// One field of `INFO`, or an empty string if there is no such field.
    pub fn info_field(&self, name: &str) -> String {
        info_value(&self.info(), name).unwrap_or_default().to_owned()
    }

    /// One field of `INFO section`, or an empty string. This is for sections that a plain `INFO`
    /// omits.
    pub fn section_field(&self, section: &str, name: &str) -> String {
        info_value(&self.query_text(&["INFO", section]), name).unwrap_or_default().to_owned()
    }

    pub fn replication_info(&self) -> ReplicationInfo {
        RedisInfo::parse(&self.info()).expect("INFO of a real server is readable").replication
    }

    pub fn client_list(&self) -> String {
        self.query_text(&["CLIENT", "LIST"])
    }

    pub fn config_get(&self, name: &str) -> String {
        let pair =
            redis::from_redis_value::<(String, String)>(self.query(&["CONFIG", "GET", name]));
        pair.expect("the server has this setting").1
    }

    pub fn config_set(&self, name: &str, value: &str) {
        self.query(&["CONFIG", "SET", name, value]);
    }

    /// Sends `REPLICAOF` and returns at once.
    pub fn replicate_from(&self, master: RedisAddr) {
        self.query(&["REPLICAOF", &master.ip.to_string(), &master.port.to_string()]);
    }

    /// Makes this server a replica of `master`, and waits until the link is up.
    pub fn follow(&self, master: &RedisServer) {
        self.replicate_from(master.addr);
        wait::until("the link is up", || self.replication_info().link_up);
    }

    /// Waits until this replica has the master's offset.
    pub fn wait_for_sync_with(&self, master: &RedisServer) {
        wait::until("the replica has caught up", || {
            self.replication_info().offset == master.replication_info().offset
        });
    }

    fn launch(
        binary: &Path,
        addr: RedisAddr,
        mut flags: Vec<String>,
        password: Option<String>,
        tls: bool,
    ) -> RedisServer {
        let dir = temp_dir();
        let socket = tls.then(|| dir.join("socket"));
        if let Some(socket) = &socket {
            flags.extend(["--unixsocket".to_owned(), socket.to_string_lossy().into_owned()]);
        }
        let child = spawn_server(binary, addr, &dir, &flags);
        let binary = binary.to_owned();
        let server = RedisServer { binary, child, dir, flags, password, socket, addr };
        server.wait_until_up();
        server
    }

    fn query_text(&self, args: &[&str]) -> String {
        redis::from_redis_value(self.query(args)).expect("the reply is text")
    }

    fn redis_client(&self) -> redis::Client {
        let auth = self.password.as_ref().map_or(String::new(), |it| format!(":{it}@"));
        let url = match &self.socket {
            Some(socket) => format!("redis+unix://{}", socket.display()),
            None => format!("redis://{auth}{}/", self.addr),
        };
        redis::Client::open(url).expect("a valid address")
    }

    fn wait_until_up(&self) {
        wait::until("the server answers", || {
            let connection = self.redis_client().get_connection_with_timeout(TIMEOUT);
            match connection.and_then(|mut connection| send(&mut connection, &["INFO"])) {
                // A server that demands a password which the test has not given us is up too.
                Err(error) if error.code() != Some("NOAUTH") => {
                    Err(std::fs::read_to_string(self.dir.join("log")).unwrap_or_default())
                }
                _ => Ok(()),
            }
        });
    }
}

/// A loopback address that no other test on this machine uses while this process lives.
pub fn unused_address() -> RedisAddr {
    /// The reserved networks, and the number of addresses that were taken from them.
    static TAKEN: Mutex<(Vec<LoopbackNetwork>, usize)> = Mutex::new((Vec::new(), 0));
    let (networks, count) = &mut *lock(&TAKEN);
    // One process runs all tests, and they need more than 254 addresses.
    let (index, host) = (*count / 254, *count % 254 + 1);
    if index == networks.len() {
        networks.push(LoopbackNetwork::reserve_random().expect("a network is free"));
    }
    *count += 1;
    RedisAddr::new(networks[index].ip(host as u8).into(), PORT)
}

/// Freezes a server from another thread.
pub struct FreezeHandle(u32);

impl FreezeHandle {
    /// Sends SIGSTOP and waits until the process is stopped. The server must still exist, because
    /// another process could otherwise have its id.
    pub fn freeze(&self) {
        send_signal(self.0, Signal::STOP);
        wait_until_frozen(self.0);
    }
}

/// Sends one command on this connection.
pub fn send(connection: &mut redis::Connection, args: &[&str]) -> redis::RedisResult<redis::Value> {
    redis::Cmd::new().arg(args).query(connection)
}

/// The value of the field `name` in a reply to `INFO`.
pub fn info_value<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim_end)
}

/// Whether a reply to `INFO` is that of a replica whose link to the master at `master` is up.
pub fn is_linked_to(info: &str, master: Ipv4Addr) -> bool {
    info_value(info, "master_host") == Some(&master.to_string())
        && info_value(info, "master_link_status") == Some("up")
}

fn spawn_server(binary: &Path, addr: RedisAddr, dir: &Path, flags: &[String]) -> ChildGuard {
    let log = std::fs::File::create(dir.join("log")).expect("a log");
    let mut command = Command::new(binary);
    let (file, flags) = flags.split_at(flags.first().is_some_and(|it| it.starts_with('/')).into());
    command
        .args(file)
        .args(["--bind", &addr.ip.to_string(), "--port", &addr.port.to_string()])
        .args(["--protected-mode", "no", "--dir"])
        .arg(dir)
        .args(flags)
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(Stdio::null());
    ChildGuard::spawn(&mut command)
}
