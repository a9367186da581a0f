//! A server outside of the hive, whose data the hive takes over.

use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use hive_test_support::client::{Auth, connect};
use hive_test_support::hive::TestHive;
use hive_test_support::wait;
use redis::Connection;
use redis_hive::cli::dev::nodes::{HTTP_PORT, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;

use super::restore::{cli_command, output_text};

/// The last byte of its address.
pub const SOURCE_HOST: u8 = 200;

/// A server outside of the hive.
pub struct SourceServer {
    pub process: ChildProcess,
    pub addr: SocketAddr,
    pub auth: Auth,
    /// The program that runs it, the server, and its arguments.
    command: (PathBuf, PathBuf, Vec<String>),
    dir: PathBuf,
}

impl SourceServer {
    /// Starts this program with these arguments, and writes so many keys.
    #[track_caller]
    pub fn start(
        hive: &TestHive,
        program: &Path,
        host: u8,
        args: &[&str],
        keys: usize,
    ) -> (SourceServer, Vec<String>) {
        let dir = hive.dir().join(format!("old-{host}"));
        std::fs::create_dir_all(&dir).expect("a folder");
        let (ip, port, at) =
            (hive.ip(host).to_string(), REDIS_PORT.to_string(), dir.to_string_lossy());
        // Otherwise every copy begins five seconds later.
        // Redis 6.2 would keep the file of a copy, and load it when it restarts.
        let base_args = [
            ["--port", &port],
            ["--bind", &ip],
            ["--dir", &at],
            ["--save", ""],
            ["--repl-diskless-sync", "yes"],
            ["--repl-diskless-sync-delay", "0"],
        ];
        let base_args = base_args.as_flattened();
        let password =
            args.windows(2).find_map(|pair| (pair[0] == "--requirepass").then_some(pair[1]));
        let auth = password.map_or(Auth::None, |password| Auth::Password(password.to_owned()));
        let all = base_args.iter().chain(args).map(|arg| (*arg).to_owned()).collect();
        let command = (hive.options().exe.clone(), program.to_owned(), all);
        let process = spawn_source(&command, &dir);
        let old = SourceServer { process, addr: hive.redis_addr(host), auth, command, dir };
        old.wait_until_up();
        let names: Vec<String> = (0..keys).map(|n| format!("old:{n}")).collect();
        let mut pipe = redis::pipe();
        pipe.cmd("PING").ignore();
        for name in &names {
            pipe.cmd("SET").arg(name).arg(name).ignore();
        }
        pipe.exec(&mut old.connect()).expect("fill");
        (old, names)
    }

    /// The same with the server of the hive.
    #[track_caller]
    pub fn start_default(
        hive: &TestHive,
        args: &[&str],
        keys: usize,
    ) -> (SourceServer, Vec<String>) {
        SourceServer::start(hive, &hive.options().redis_server, SOURCE_HOST, args, keys)
    }

    /// Deletes what `SAVE` has written.
    pub fn delete_dump(&self) {
        std::fs::remove_file(self.dir.join("dump.rdb")).expect("a file");
    }

    /// Starts it again after its death, with what `SAVE` has written.
    #[track_caller]
    pub fn restart(&mut self) {
        self.process = spawn_source(&self.command, &self.dir);
        self.wait_until_up();
    }

    #[track_caller]
    fn wait_until_up(&self) {
        wait::until("the old server answers", || {
            redis::cmd("PING").exec(&mut connect(self.addr, &self.auth).ok()?).ok()
        });
    }

    #[track_caller]
    pub fn connect(&self) -> Connection {
        connect(self.addr, &self.auth).expect("connect to the old server")
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }

    pub fn set(&self, key: &str) -> redis::RedisResult<()> {
        redis::cmd("SET").arg(key).arg(key).exec(&mut self.connect())
    }
}

/// An address that leads to another server later, like a Service. Open connections stay where they are.
pub struct SwitchableRelay {
    pub addr: SocketAddr,
    target: Arc<Mutex<SocketAddr>>,
}

impl SwitchableRelay {
    pub fn start(ip: Ipv4Addr, target: SocketAddr) -> SwitchableRelay {
        let listener = TcpListener::bind((ip, 0)).expect("a port");
        let addr = listener.local_addr().expect("an address");
        let target = Arc::new(Mutex::new(target));
        let relay = SwitchableRelay { addr, target: target.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let target = *target.lock().expect("the address");
                let Ok(server) = TcpStream::connect(target) else { continue };
                let copies = (client.try_clone(), server.try_clone());
                let (Ok(client_clone), Ok(server_clone)) = copies else { continue };
                thread::spawn(move || copy_until_closed(client, server));
                thread::spawn(move || copy_until_closed(server_clone, client_clone));
            }
        });
        relay
    }

    /// New connections lead there.
    pub fn set_target(&self, target: SocketAddr) {
        *self.target.lock().expect("the address") = target;
    }
}

fn copy_until_closed(mut from: TcpStream, mut to: TcpStream) {
    // Any end of one direction is the end of both.
    let _ = std::io::copy(&mut from, &mut to);
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

fn spawn_source(
    (exe, program, args): &(PathBuf, PathBuf, Vec<String>),
    dir: &Path,
) -> ChildProcess {
    ChildProcess::start(exe, program, args.clone(), dir.join("redis.log")).expect("a server")
}

pub fn import_command(hive: &TestHive, host: u8, args: &[&str]) -> Command {
    cli_command(hive, host, &[&["import"], args].concat())
}

#[track_caller]
pub fn assert_refused(mut command: Command, reason: &str) {
    let done = command.output().expect("the command");
    let text = output_text(&done);
    assert!(done.status.code() == Some(1) && text.contains(reason), "{reason}: {text}");
}

/// The node that imports, by the last byte of its address. Any living node says so.
#[track_caller]
pub fn importing_node(hive: &TestHive) -> u8 {
    let named = (1..=3).find_map(|through| {
        let text = output_text(&import_command(hive, through, &["status"]).output().ok()?);
        // Where it begins with the node that was asked, that node does not answer.
        (1..=3)
            .filter(|_| !text.contains("cannot reach"))
            .find(|host| text.contains(&format!("{}:{HTTP_PORT} has", hive.ip(*host))))
    });
    named.expect("a node imports")
}
