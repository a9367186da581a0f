//! A Redis outside the hive, as the source of an import, and the state of that import.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use hive_dataset::import::{ImportPhase, ImportStatus};
use hive_test_support::keys::assert_all_have_keys;
use hive_test_support::redis_server::{RedisServer, info_value};
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{http, wait};
use redis::{Connection, FromRedisValue, RedisResult};

use crate::helpers::commands::{SECRET, assert_succeeds, import_command, run_to_end};
use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::servers::{query, write_keys_at_once};

/// The last byte of the old server's address.
pub const OLD_HOST: u8 = 200;

/// A Redis without a sidecar, which starts as a master.
pub struct OldServer {
    pub process: RedisServer,
    pub addr: SocketAddr,
}

impl OldServer {
    /// Starts the same kind of server as the hive has, at [`OLD_HOST`].
    #[track_caller]
    pub fn start(hive: &Hive, args: &[&str]) -> OldServer {
        OldServer::start_program(hive, &hive.options().redis_server, OLD_HOST, args)
    }

    /// Starts `program` at the address of `host`, and waits until it answers.
    #[track_caller]
    pub fn start_program(hive: &Hive, program: &Path, host: u8, args: &[&str]) -> OldServer {
        // Without a diskless sync, Redis 6.2 would load the file of a full sync when it restarts. And
        // by default every full sync begins five seconds late.
        let flags =
            ["--save", "", "--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"];
        let addr = hive.redis_addr(host);
        let process = RedisServer::at(program, addr, &[&flags, args].concat());
        process.wait_until_loaded();
        OldServer { process, addr }
    }

    /// Kills the server and starts it again, with the data of its last `SAVE`.
    pub fn restart(&mut self) {
        self.process.restart_with_data();
        self.process.wait_until_loaded();
    }

    /// The file that `SAVE` writes.
    pub fn dump_file(&self) -> PathBuf {
        self.process.dir.join("dump.rdb")
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }

    #[track_caller]
    pub fn connect(&self) -> Connection {
        self.process.client()
    }

    /// Sends a command, whose arguments are separated by spaces, on a new connection.
    pub fn query<T: FromRedisValue>(&self, command: &str) -> RedisResult<T> {
        query(&mut self.connect(), command)
    }

    pub fn info_field(&self, field: &str) -> Option<String> {
        info_value(&self.query::<String>("INFO").ok()?, field).map(str::to_owned)
    }

    /// Writes the keys `old:0` to `old:{count - 1}`, and returns them.
    #[track_caller]
    pub fn fill(&self, count: usize) -> Vec<String> {
        write_keys_at_once(&mut self.connect(), "old", count, 8)
    }

    /// Writes one key, which must succeed, and returns it.
    #[track_caller]
    pub fn write(&self, key: &str) -> String {
        self.query::<()>(&format!("SET {key} 1")).expect("the old server accepts writes");
        key.to_owned()
    }

    /// Waits until the server refuses writes, as after a cutover. Until then it may disconnect
    /// clients, but must not acknowledge a write.
    #[track_caller]
    pub fn assert_read_only(&self) {
        wait::until("the old server is read-only", || {
            let error = self.query::<()>("SET late 1").expect_err("the old server took a write");
            error.code() == Some("READONLY")
        });
    }
}

/// Waits until `redis-hive import status` at a node prints `expected`, and returns its output.
#[track_caller]
pub fn wait_for_import_text(hive: &Hive, host: u8, expected: &str) -> String {
    wait::within(&format!("the status of the import has {expected:?}"), LONG_TIMEOUT, || {
        let text = run_to_end(import_command(hive, host, &["status"])).unwrapped();
        if text.contains(expected) { Ok(text) } else { Err(text) }
    })
}

/// Waits until the Redis of a node has the copy and receives the writes of the old server. Returns
/// that node.
#[track_caller]
pub fn wait_until_following(hive: &mut Hive) -> u8 {
    wait_for_import(hive, |it| it.state == ImportPhase::Following && it.away_since.is_none()).0
}

/// Waits until the import of a node meets a condition, and returns that node and its import.
#[track_caller]
pub fn wait_for_import(
    hive: &mut Hive,
    condition: impl Fn(&ImportStatus) -> bool,
) -> (u8, ImportStatus) {
    let hosts = hive.running_hosts();
    let matches = |host: &u8| {
        let response =
            http::request(hive.http_addr(*host), "GET", "/import", &[&bearer(SECRET)], TIMEOUT);
        let import = serde_json::from_slice(&response.ok()?.body).ok()?;
        condition(&import).then_some((*host, import))
    };
    wait::within("the import has the expected state", LONG_TIMEOUT, || {
        hosts.iter().find_map(matches)
    })
}

/// The HTTP header that proves a secret.
pub fn bearer(secret: &str) -> String {
    format!("Authorization: Bearer {secret}")
}

/// Runs `redis-hive import cutover` at node 1, and waits until all nodes have these keys of the old
/// server. Returns the output of the command.
#[track_caller]
pub fn assert_cutover_succeeds(hive: &mut Hive, more_args: &[&str], keys: &[String]) -> String {
    let output = assert_succeeds(import_command(hive, 1, &[&["cutover"], more_args].concat()));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(hive, 1, keys);
    output
}

/// An address that can lead to another server later, like a Kubernetes Service.
pub struct Relay {
    pub addr: SocketAddr,
    state: Arc<Mutex<RelayState>>,
}

struct RelayState {
    target: SocketAddr,
    reply_hook: Box<dyn FnMut() + Send>,
}

impl Relay {
    /// Listens at the address after [`OLD_HOST`] until the process ends.
    pub fn start(hive: &Hive, target: SocketAddr) -> Relay {
        let listener = TcpListener::bind((hive.ip(OLD_HOST + 1), 0)).expect("a port is free");
        let addr = listener.local_addr().expect("the socket is bound");
        let state = Arc::new(Mutex::new(RelayState { target, reply_hook: Box::new(|| ()) }));
        let relay = Relay { addr, state: Arc::clone(&state) };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let target = state.lock().expect("no panic").target;
                let Ok(server) = TcpStream::connect(target) else { continue };
                let clones = (client.try_clone(), server.try_clone());
                let (Ok(client_clone), Ok(server_clone)) = clones else { continue };
                let state = Arc::clone(&state);
                let hook = move || (state.lock().expect("no panic").reply_hook)();
                thread::spawn(move || forward(client, server, || ()));
                thread::spawn(move || forward(server_clone, client_clone, hook));
            }
        });
        relay
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }

    /// Sends new connections to `target`. Open connections stay where they are.
    pub fn set_target(&self, target: SocketAddr) {
        self.state.lock().expect("no panic").target = target;
    }

    /// Calls `hook` whenever the server has sent something, before the client receives it.
    pub fn before_each_reply(&self, hook: impl FnMut() + Send + 'static) {
        self.state.lock().expect("no panic").reply_hook = Box::new(hook);
    }
}

/// Copies one direction of a connection. Its end closes both directions.
fn forward(mut from: TcpStream, mut to: TcpStream, before_write: impl Fn()) {
    let mut chunk = [0; 16 * 1024];
    let _ = to.set_nodelay(true);
    while let Ok(len @ 1..) = from.read(&mut chunk) {
        before_write();
        if to.write_all(&chunk[..len]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
