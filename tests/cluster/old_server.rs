//! A server outside of the hive, whose data the hive takes over.

use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use hive_test_support::clients::{Auth, connect};
use hive_test_support::harness::{Hive, SOON, wait_until};
use redis::Connection;
use redis_hive::cli::dev::nodes::{HTTP_PORT, REDIS_PORT};
use redis_hive::cli::dev::process::Process;

use super::restore::{command, said};

/// The last byte of its address.
pub const OLD: u8 = 200;

/// A server outside of the hive.
pub struct Old {
    pub process: Process,
    pub addr: SocketAddr,
    pub auth: Auth,
    /// The program that runs it, the server, and its arguments.
    command: (PathBuf, PathBuf, Vec<String>),
    dir: PathBuf,
}

impl Old {
    /// Starts this program with these arguments, and writes so many keys.
    #[track_caller]
    pub fn start(
        hive: &Hive,
        program: &Path,
        host: u8,
        args: &[&str],
        keys: usize,
    ) -> (Old, Vec<String>) {
        let dir = hive.dir().join(format!("old-{host}"));
        std::fs::create_dir_all(&dir).expect("a folder");
        let (ip, port, at) =
            (hive.ip(host).to_string(), REDIS_PORT.to_string(), dir.to_string_lossy());
        // Otherwise every copy begins five seconds later.
        // Redis 6.2 would keep the file of a copy, and load it when it restarts.
        let own = [
            ["--port", &port],
            ["--bind", &ip],
            ["--dir", &at],
            ["--save", ""],
            ["--repl-diskless-sync", "yes"],
            ["--repl-diskless-sync-delay", "0"],
        ];
        let own = own.as_flattened();
        let password =
            args.windows(2).find_map(|pair| (pair[0] == "--requirepass").then_some(pair[1]));
        let auth = password.map_or(Auth::None, |password| Auth::Password(password.to_owned()));
        let all = own.iter().chain(args).map(|arg| (*arg).to_owned()).collect();
        let command = (hive.options().exe.clone(), program.to_owned(), all);
        let process = run(&command, &dir);
        let old = Old { process, addr: hive.redis(host), auth, command, dir };
        old.answers();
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
    pub fn of(hive: &Hive, args: &[&str], keys: usize) -> (Old, Vec<String>) {
        Old::start(hive, &hive.options().redis_server, OLD, args, keys)
    }

    /// Deletes what `SAVE` has written.
    pub fn forget(&self) {
        std::fs::remove_file(self.dir.join("dump.rdb")).expect("a file");
    }

    /// Starts it again after its death, with what `SAVE` has written.
    #[track_caller]
    pub fn restart(&mut self) {
        self.process = run(&self.command, &self.dir);
        self.answers();
    }

    #[track_caller]
    fn answers(&self) {
        wait_until("the old server answers", SOON, || {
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
pub struct Moving {
    pub addr: SocketAddr,
    target: Arc<Mutex<SocketAddr>>,
}

impl Moving {
    pub fn start(ip: Ipv4Addr, target: SocketAddr) -> Moving {
        let listener = TcpListener::bind((ip, 0)).expect("a port");
        let addr = listener.local_addr().expect("an address");
        let target = Arc::new(Mutex::new(target));
        let moving = Moving { addr, target: target.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let target = *target.lock().expect("the address");
                let Ok(server) = TcpStream::connect(target) else { continue };
                let copies = (client.try_clone(), server.try_clone());
                let (Ok(client_too), Ok(server_too)) = copies else { continue };
                thread::spawn(move || forward(client, server));
                thread::spawn(move || forward(server_too, client_too));
            }
        });
        moving
    }

    /// New connections lead there.
    pub fn lead_to(&self, target: SocketAddr) {
        *self.target.lock().expect("the address") = target;
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    // Any end of one direction is the end of both.
    let _ = std::io::copy(&mut from, &mut to);
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

fn run((exe, program, args): &(PathBuf, PathBuf, Vec<String>), dir: &Path) -> Process {
    Process::start(exe, program, args.clone(), dir.join("redis.log")).expect("a server")
}

pub fn import(hive: &Hive, host: u8, args: &[&str]) -> Command {
    command(hive, host, &[&["import"], args].concat())
}

#[track_caller]
pub fn refused(mut command: Command, reason: &str) {
    let done = command.output().expect("the command");
    let text = said(&done);
    assert!(done.status.code() == Some(1) && text.contains(reason), "{reason}: {text}");
}

/// The node that imports, by the last byte of its address. Any living node says so.
#[track_caller]
pub fn importer(hive: &Hive) -> u8 {
    let named = (1..=3).find_map(|through| {
        let text = said(&import(hive, through, &["status"]).output().ok()?);
        // Where it begins with the node that was asked, that node does not answer.
        (1..=3)
            .filter(|_| !text.contains("cannot reach"))
            .find(|host| text.contains(&format!("{}:{HTTP_PORT} has", hive.ip(*host))))
    });
    named.expect("a node imports")
}
