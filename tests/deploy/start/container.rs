//! A container around the script that starts Redis, as far as the script sees one.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use hive_test_support::files::{TempDir, repo_root, temp_dir};
use hive_test_support::prerequisites::find_server;
use hive_test_support::process::ChildGuard;
use hive_test_support::redis_server::{send, unused_address};
use hive_test_support::wait;

const SERVERS: [(&str, &str); 4] = [
    ("redis-6.2", "redis-server"),
    ("redis-system", "redis-server"),
    ("redis-8.8", "redis-server"),
    ("valkey-9.1", "valkey-server"),
];

/// The first password, and all there is unless a test writes others.
pub const PASSWORD: &str = r#"a "quoted" \x41 $word 'and' more"#;

/// What a container has: folders for settings, secrets and data, and few programs.
pub struct FakeContainer {
    // The first field is dropped first: the server must end before its files are removed.
    child: Option<ChildGuard>,
    /// Where they are: `bin`, `conf`, `data`, `secrets`.
    pub dir: TempDir,
    /// The ACL user of the hive; empty: the default one.
    pub username: &'static str,
    ip: String,
    /// Where the server listens.
    pub port: u16,
}

impl FakeContainer {
    /// With this server under this name, if any.
    pub fn new(server: Option<(&Path, &str)>) -> FakeContainer {
        let ip = unused_address().ip.to_string();
        let dir = temp_dir();
        for folder in ["bin", "conf", "data", "secrets"] {
            std::fs::create_dir_all(dir.join(folder)).expect("a folder");
        }
        for program in ["rm", "mkfifo", "sed", "tr"] {
            let candidates = ["/usr/bin", "/bin"].map(|bin_dir| Path::new(bin_dir).join(program));
            let found = candidates.into_iter().find(|path| path.exists()).expect("a usual program");
            symlink(found, dir.join("bin").join(program)).expect("a link");
        }
        if let Some((binary, name)) = server {
            symlink(binary, dir.join("bin").join(name)).expect("a link");
        }
        let container = FakeContainer { dir, username: "", ip, port: 6379, child: None };
        container.write("conf/a.conf", &format!("bind {}\n", container.ip));
        container.write("secrets/redis-password", PASSWORD);
        container
    }

    /// Makes a file below its folder.
    pub fn write(&self, file: &str, text: &str) {
        std::fs::write(self.dir.join(file), text).expect("a file");
    }

    /// The script, as the container starts it.
    pub fn command(&self) -> Command {
        let mut command = Command::new("/bin/sh");
        command
            .arg(start_script())
            .env_clear()
            .env("PATH", self.dir.join("bin"))
            .env("REDIS_CONF_DIR", self.dir.join("conf"))
            .env("REDIS_DATA", self.dir.join("data"))
            .env("REDIS_PASSWORD_FILE", self.dir.join("secrets/redis-password"))
            .env("HIVE_REDIS_USERNAME", self.username)
            .stdin(Stdio::null());
        command
    }

    /// Runs it to an end that comes by itself.
    pub fn run_to_exit(&self) -> Output {
        self.command().output().expect("a shell")
    }

    /// Starts it; what it says goes to a file `log`.
    pub fn start(&mut self) {
        self.start_command(self.command());
    }

    /// Starts this in its place.
    pub fn start_command(&mut self, mut command: Command) {
        let log = std::fs::File::create(self.dir.join("log")).expect("a log");
        command.stdout(log.try_clone().expect("the log")).stderr(log);
        self.child = Some(ChildGuard::spawn(&mut command));
    }

    /// The process that was started.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("it was started").id()
    }

    /// Sends a command once the server answers, after AUTH with these words, if any.
    pub fn query(&self, login: &[&str], args: &[&str]) -> redis::RedisResult<redis::Value> {
        let address = format!("redis://{}:{}/", self.ip, self.port);
        let client = redis::Client::open(address).expect("an address");
        let mut connection =
            wait::until("the server takes a connection", || client.get_connection().ok());
        if !login.is_empty() {
            send(&mut connection, &[&["AUTH"], login].concat())?;
        }
        send(&mut connection, args)
    }

    /// What the server has for a setting.
    pub fn config_get(&self, name: &str) -> String {
        self.config_get_as(&[PASSWORD], name)
    }

    /// The same, after AUTH with these words.
    pub fn config_get_as(&self, login: &[&str], name: &str) -> String {
        let reply = self.query(login, &["CONFIG", "GET", name]).expect("an answer");
        let (_, value): (String, String) = redis::from_redis_value(reply).expect("a pair");
        value
    }
}

/// A container of each server, started, with what it says where a check fails.
pub fn for_each_server(prepare: impl Fn(&mut FakeContainer), check: impl Fn(&str, &FakeContainer)) {
    for (name, program) in SERVERS {
        let Some(path) = find_server(name) else { continue };
        let path = std::fs::canonicalize(path).expect("a program");
        let mut container = FakeContainer::new(Some((&path, program)));
        prepare(&mut container);
        container.start();
        check(name, &container);
    }
}

/// Where it is.
pub fn start_script() -> PathBuf {
    repo_root().join("deploy/kubernetes/base/config/start-redis.sh")
}
