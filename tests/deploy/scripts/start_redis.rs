//! `start-redis.sh`, which starts Redis in a container: the boot fence, passwords and ACL users,
//! and configuration files that were written for a whole machine. Tests with [`MODES`] also start a
//! node of a cluster.

use std::ffi::OsString;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use hive_local::nodes::BOOT_FENCE;
use hive_redis::client::PasswordList;
use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::skip;
use hive_test_support::process::{ChildGuard, run_for_stdout, send_signal};
use hive_test_support::redis_server::{RedisServer, send, unused_address};
use hive_test_support::servers::{find_redis, find_server, servers_with_volumes, tested_servers};
use hive_test_support::snapshots::{Texts, assert_text, has_words};
use hive_test_support::wait;
use secrecy::ExposeSecret as _;

use crate::checkout::read_file;

/// The password in the file, unless a test writes others. It has characters that need quoting.
pub(super) const PASSWORD: &str = r#"a "quoted" \x41 $word 'and' more"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Hive,
    /// Shard 0 of the cluster `dev`.
    Cluster,
}

pub(super) const MODES: [Mode; 2] = [Mode::Hive, Mode::Cluster];

/// What the script sees of a container: folders for settings, secrets and data, and few programs.
pub(super) struct FakeContainer {
    // Fields are dropped in order, and the server must end before its files are removed.
    pub child: Option<ChildGuard>,
    /// Has the folders `bin`, `conf`, `data` and `secrets`.
    pub dir: TempDir,
    /// The sidecar's ACL user, or empty for the default user.
    pub username: &'static str,
    /// `HIVE_PERSISTENCE`. In a cluster, `aof` sets `REDIS_APPENDFSYNC`.
    pub persistence: &'static str,
    mode: Mode,
    pub ip: String,
    pub port: u16,
}

impl FakeContainer {
    /// `server` is the path of a server's binary, and the name under which the script finds it.
    pub fn new(server: Option<(&Path, &str)>) -> FakeContainer {
        let ip = unused_address().ip.to_string();
        let dir = temp_dir();
        for folder in ["bin", "conf", "data", "secrets"] {
            std::fs::create_dir_all(dir.join(folder)).expect("a folder");
        }
        let of_cluster = "cat chmod cut od sha1sum sync".split(' ');
        for program in
            "rm mkfifo sed tr flock wc head tail dd mv date sleep".split(' ').chain(of_cluster)
        {
            let candidates = ["/usr/bin", "/bin"].map(|bin_dir| Path::new(bin_dir).join(program));
            let found = candidates.into_iter().find(|path| path.exists()).expect("a usual program");
            symlink(found, dir.join("bin").join(program)).expect("a link");
        }
        if let Some((binary, name)) = server {
            symlink(binary, dir.join("bin").join(name)).expect("a link");
        }
        let container = FakeContainer {
            dir,
            username: "",
            persistence: "",
            mode: Mode::Hive,
            ip,
            port: 6379,
            child: None,
        };
        container.write("conf/a.conf", &format!("bind {}\n", container.ip));
        container.write("secrets/redis-password", PASSWORD);
        container
    }

    pub fn of(self, mode: Mode) -> FakeContainer {
        FakeContainer { mode, ..self }
    }

    pub fn write(&self, file: &str, text: &str) {
        self.dir.write(file, text);
    }

    /// The script with the environment of the container.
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
            .env("HIVE_PERSISTENCE", self.persistence)
            .stdin(Stdio::null());
        if self.mode == Mode::Cluster {
            command.envs([("HIVE_NAME", "dev"), ("HIVE_SHARD", "0"), ("POD_IP", &self.ip)]);
            command.env("HIVE_SIDE_PORT", self.port.to_string()).env_remove("HIVE_PERSISTENCE");
            command.envs((self.persistence == "aof").then_some(("REDIS_APPENDFSYNC", "everysec")));
        }
        command
    }

    /// For cases in which the script or the server exits by itself.
    fn run_to_exit(&self) -> Output {
        self.command().output().expect("a shell")
    }

    /// Starts the script in the background. Its output goes to the file `log`.
    pub fn start(&mut self) {
        self.start_command(self.command());
    }

    /// Like [`Self::start`], with a changed [`Self::command`].
    pub fn start_command(&mut self, mut command: Command) {
        let log = std::fs::File::create(self.dir.join("log")).expect("a log");
        command.stdout(log.try_clone().expect("the log")).stderr(log);
        self.child = Some(ChildGuard::spawn(&mut command));
    }

    fn pid(&self) -> u32 {
        self.child.as_ref().expect("the script was started").id()
    }

    /// Waits for the server, and sends `AUTH` with the arguments `login` if there are any.
    pub fn connect(&self, login: &[&str]) -> redis::RedisResult<redis::Connection> {
        let address = format!("redis://{}:{}/", self.ip, self.port);
        let client = redis::Client::open(address).expect("an address");
        let mut connection =
            wait::until("the server accepts a connection", || client.get_connection().ok());
        if !login.is_empty() {
            send(&mut connection, &[&["AUTH"], login].concat())?;
        }
        Ok(connection)
    }

    pub fn query(&self, login: &[&str], args: &[&str]) -> redis::RedisResult<redis::Value> {
        send(&mut self.connect(login)?, args)
    }

    fn config_get(&self, name: &str) -> String {
        self.config_get_as(&[PASSWORD], name)
    }

    fn config_get_as(&self, login: &[&str], name: &str) -> String {
        let reply = self.query(login, &["CONFIG", "GET", name]).expect("an answer");
        let (_, value): (String, String) = redis::from_redis_value(reply).expect("a pair");
        value
    }
}

/// For each installed server, prepares and starts a container, and calls `check` with the server's
/// name.
fn for_each_server(prepare: impl Fn(&mut FakeContainer), check: impl Fn(&str, &FakeContainer)) {
    for (name, path) in tested_servers() {
        let program = if name.starts_with("valkey") { "valkey-server" } else { "redis-server" };
        let path = std::fs::canonicalize(path).expect("a program");
        let mut container = FakeContainer::new(Some((&path, program)));
        prepare(&mut container);
        container.start();
        check(name, &container);
    }
}

fn start_script() -> PathBuf {
    repo_root().join("deploy/kubernetes/base/config/start-redis.sh")
}

/// A container whose `redis-server` only prints the configuration that it gets.
pub(super) fn config_echo_container() -> FakeContainer {
    let container = FakeContainer::new(None);
    install_script(
        &container,
        "bin/redis-server",
        "while IFS= read -r line; do echo \"$line\"; done",
    );
    container
}

pub(super) fn install_script(container: &FakeContainer, file: &str, text: &str) {
    write_script(&container.dir.join(file), &format!("#!/bin/sh\n{text}\n"));
}

/// Runs a [`config_echo_container`], and returns the lines of the configuration.
#[track_caller]
pub(super) fn effective_config(container: &FakeContainer) -> Vec<String> {
    let output = container.run_to_exit();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    String::from_utf8(output.stdout).expect("text").lines().map(str::to_owned).collect()
}

/// The script must exit with 64 (bad usage) and print `expected`.
#[track_caller]
fn refusal(container: &FakeContainer) -> String {
    let output = container.run_to_exit();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{stderr}");
    stderr.into_owned()
}

const NEXT_PASSWORD: &str = "the-one-after";
/// Settings that would undo the boot fence if the script let them win.
const FENCE_BREAKING_CONF: &str = "save 60 1\nappendonly yes\nreplica-serve-stale-data yes\nrepl-backlog-ttl 3600\n\
    dbfilename kept\nrepl-diskless-load swapdb\nrequirepass other\nmaxmemory 64mb\nrepl-backlog-size 1mb";

#[test]
fn no_setting_undoes_the_boot_fence() {
    let prepare =
        |container: &mut FakeContainer| container.write("conf/redis.conf", FENCE_BREAKING_CONF);
    for_each_server(prepare, |name, container| {
        let role = container.query(&[PASSWORD], &["ROLE"]).expect("a role");
        let role_text = format!("{role:?}");
        assert!(
            role_text.contains("slave")
                && role_text.contains("127.0.0.1")
                && role_text.contains("int(1)"),
            "{role_text}"
        );
        let [_, ip, port, settings @ ..] = BOOT_FENCE;
        assert_eq!((ip, port), ("127.0.0.1", "1"));
        for pair in settings.chunks(2) {
            let setting = pair[0].trim_start_matches("--");
            assert_eq!(container.config_get(setting), pair[1], "{name}: {setting}");
        }
        for (setting, value) in [("repl-diskless-load", "disabled"), ("dbfilename", "dump.rdb")] {
            assert_eq!(container.config_get(setting), value, "{name}: {setting}");
        }
        assert_eq!(
            container.config_get("maxmemory"),
            (64 << 20).to_string(),
            "{name}: other settings are kept"
        );
    });
}

/// This includes files whose names sort before `redis.conf`.
#[test]
fn files_beside_redis_conf_win_over_it() {
    let prepare = |container: &mut FakeContainer| {
        container.write("conf/my.conf", "maxmemory 32mb\nrepl-backlog-size 1mb\n");
        container.write("conf/redis.conf", "maxmemory 64mb\nmaxclients 99\n");
        container.write("conf/tls.conf", "maxclients 98\n");
    };
    for_each_server(prepare, |name, container| {
        assert_eq!(container.config_get("maxmemory"), (32 << 20).to_string(), "{name}");
        assert_eq!(container.config_get("maxclients"), "98", "{name}");
    });
}

#[test]
fn all_passwords_of_the_file_are_accepted_and_the_first_is_used() {
    let both = format!("{PASSWORD}\n\n{NEXT_PASSWORD}\n");
    for (file, second_works) in [(PASSWORD, false), (both.as_str(), true)] {
        let prepare =
            |container: &mut FakeContainer| container.write("secrets/redis-password", file);
        for_each_server(prepare, |name, container| {
            assert!(container.query(&[PASSWORD], &["ROLE"]).is_ok(), "{name}");
            let second = container.query(&[NEXT_PASSWORD], &["ROLE"]);
            assert_eq!(second.is_ok(), second_works, "{name}: {second:?}");
            let anonymous_error =
                container.query(&[], &["ROLE"]).expect_err("a password is required");
            assert_eq!(anonymous_error.code(), Some("NOAUTH"), "{name}");
            assert_eq!(container.config_get("masterauth"), PASSWORD, "{name}");
        });
    }
}

#[test]
fn no_password_is_in_arguments_environment_or_files() {
    for_each_server(
        |_| {},
        |name, container| {
            assert!(container.query(&[PASSWORD], &["ROLE"]).is_ok(), "{name}");
            for file in ["cmdline", "environ"] {
                let text = std::fs::read(format!("/proc/{}/{file}", container.pid()))
                    .expect("the server runs");
                let text = String::from_utf8_lossy(&text);
                assert!(!text.contains("quoted"), "{name}: {file}: {text}");
            }
            let left: Vec<OsString> = std::fs::read_dir(container.dir.join("data"))
                .expect("a folder")
                .map(|entry| entry.expect("an entry").file_name())
                .collect();
            assert!(left.is_empty(), "{name}: {left:?}");
        },
    );
}

/// Otherwise signals would reach a shell instead of the server.
#[test]
fn the_server_takes_the_place_of_the_shell() {
    for_each_server(
        |_| {},
        |name, container| {
            assert!(container.query(&[PASSWORD], &["ROLE"]).is_ok(), "{name}");
            let pid = container.pid().to_string();
            let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
            assert_eq!(children.expect("the server runs").trim(), "", "{name}");
            let info = container.query(&[PASSWORD], &["INFO", "server"]).expect("an answer");
            let info: String = redis::from_redis_value(info).expect("text");
            assert!(info.contains(&format!("process_id:{pid}\r\n")), "{name}: {info}");
        },
    );
}

#[test]
fn files_of_a_former_run_are_removed() {
    let prepare = |container: &mut FakeContainer| {
        for file in ["dump.rdb", "temp-123.rdb", ".settings"] {
            container.write(&format!("data/{file}"), "REDIS0009 what was once");
        }
    };
    for_each_server(prepare, |name, container| {
        assert!(container.query(&[PASSWORD], &["ROLE"]).is_ok(), "{name}");
        let left = std::fs::read_dir(container.dir.join("data")).expect("a folder").count();
        assert_eq!(left, 0, "{name}");
    });
}

#[test]
fn without_a_password_file_others_may_connect() {
    let Some(path) = find_redis() else { return };
    let mut container = FakeContainer::new(Some((&path, "redis-server")));
    let mut command = container.command();
    command.env_remove("REDIS_PASSWORD_FILE");
    container.start_command(command);
    let mode = container.query(&[], &["CONFIG", "GET", "protected-mode"]).expect("an answer");
    assert_eq!(
        redis::from_redis_value::<Vec<String>>(mode).expect("a pair"),
        ["protected-mode", "no"]
    );
}

#[test]
fn what_cannot_work_is_refused_with_the_reason() {
    let server = Some((Path::new("/bin/false"), "redis-server"));
    let mut texts = Texts::new("start_refusals");
    for prepare in [
        "rename-command CONFIG \"\"",
        "  Rename-Command \"replicaof\" x",
        "maxmemory 1gb\nrename-command client hidden",
        "\"rename-command\" CONFIG \"\"",
        "'Rename-Command' 'Script' x\r\n",
        "maxmemory 1gb\ninclude \"/etc/other.conf\"",
    ] {
        let container = FakeContainer::new(server);
        container.write("conf/redis.conf", prepare);
        texts.add(prepare.escape_debug(), refusal(&container));
    }
    texts.add("no server", refusal(&FakeContainer::new(None)));
}

#[test]
fn other_commands_may_be_renamed() {
    let Some(path) = find_redis() else { return };
    let mut container = FakeContainer::new(Some((&path, "redis-server")));
    container
        .write("conf/redis.conf", "rename-command FLUSHALL \"\"\n# rename-command CONFIG \"\"\n");
    container.start();
    assert!(container.query(&[PASSWORD], &["ROLE"]).is_ok());
    let error = container.query(&[PASSWORD], &["FLUSHALL"]).expect_err("FLUSHALL is renamed");
    assert!(error.to_string().contains("unknown command"), "{error}");
}

/// Lines of the redis.conf that Redis and Debian ship.
const DEBIAN_BIND_CONF: &str = "bind 127.0.0.1 -::1\nprotected-mode yes\n";
/// The lines of Debian's redis.conf that cannot work in a container.
const DEBIAN_HOST_CONF: &str = "daemonize yes\npidfile /run/redis/redis-server.pid\n\
    logfile /nowhere/redis-server.log\ndir /nowhere\n";
/// Where Debian installs its redis.conf.
const INSTALLED_CONF_PATH: &str = "/etc/redis/redis.conf";
const BYTE_ORDER_MARK: char = '\u{feff}';

#[test]
fn with_a_password_the_redis_conf_of_debian_lets_others_in() {
    let prepare = |container: &mut FakeContainer| {
        // This server listens on all addresses, where other tests already use the default port.
        [container.port] = free_ports();
        container.write("conf/a.conf", &format!("{DEBIAN_BIND_CONF}port {}\n", container.port));
    };
    for_each_server(prepare, |name, container| {
        assert_eq!(container.config_get("bind"), "* -::*", "{name}");
        assert_eq!(container.config_get("protected-mode"), "no", "{name}");
    });
}

/// The file is larger than the buffer of a pipe, and begins with a byte order mark.
#[test]
fn a_file_that_was_written_for_a_machine_starts_a_container() {
    let comments = "# A comment of the file.\n".repeat(4_000);
    let text =
        format!("{BYTE_ORDER_MARK}{comments}{DEBIAN_BIND_CONF}{DEBIAN_HOST_CONF}maxclients 99");
    let prepare = |container: &mut FakeContainer| container.write("conf/redis.conf", &text);
    for_each_server(prepare, |name, container| {
        assert_eq!(container.config_get("maxclients"), "99", "{name}");
        assert_eq!(container.config_get("dir"), container.dir.join("data").to_string_lossy());
        let log = std::fs::read_to_string(container.dir.join("log")).expect("a log");
        assert!(log.contains("eady to accept connections"), "{name}: {log}");
    });
}

#[test]
fn the_installed_redis_conf_starts_a_container() {
    let Some(path) = find_redis() else { return };
    let Ok(text) = std::fs::read_to_string(INSTALLED_CONF_PATH) else {
        return skip(format!("this user cannot read {INSTALLED_CONF_PATH}"));
    };
    let mut container = FakeContainer::new(Some((&path, "redis-server")));
    container.write("conf/redis.conf", &text);
    container.start();
    assert_eq!(container.config_get("logfile"), "");
}

/// Redis must report the right line, even if the script passes the file on through a pipe.
#[test]
fn an_error_in_a_file_is_found_by_its_line() {
    for mode in MODES {
        let Some(path) = find_redis() else { return };
        for before in ["maxclients 99\n", "dir /nowhere\n", "logfile /nowhere/log\n"] {
            let container = FakeContainer::new(Some((&path, "redis-server"))).of(mode);
            container.write("conf/0.conf", &format!("# A comment.\n{before}\nmaxclients many\n"));
            let output = container.run_to_exit();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(stderr.contains("at line 4\n>>> 'maxclients many'"), "{before}: {stderr}");
        }
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_long_file_is_read_by_redis_itself() {
    for mode in MODES {
        let container = config_echo_container().of(mode);
        container.write("conf/redis.conf", &format!("dir ./\n{}", "maxclients 99\n".repeat(4_000)));
        let config = effective_config(&container);
        assert!(config.iter().any(|line| line.starts_with("include ")), "{config:?}");
    }
}

#[test]
fn only_a_bind_that_shuts_others_out_is_replaced() {
    for mode in MODES {
        for (written, replaced) in [
            ("bind 127.0.0.1 -::1", true),
            ("  BIND \"127.0.0.1\"\r", true),
            ("bind 10.0.0.7\nbind localhost", true),
            ("bind localhost\nbind 10.0.0.7", false),
            ("bind 127.0.0.1 10.0.0.7", false),
            ("bind * -::*", false),
            ("# bind 127.0.0.1", false),
            ("maxmemory 1gb", false),
        ] {
            let container = config_echo_container().of(mode);
            container.write("conf/a.conf", written);
            let config = effective_config(&container);
            assert_eq!(config.iter().any(|line| line == "bind * -::*"), replaced, "{written:?}");
            assert!(config.iter().any(|line| line == "protected-mode no"), "{written:?}");
        }
    }
}

/// Without a password, replacing the `bind` would open Redis to everybody.
#[test]
fn without_a_password_a_bind_to_loopback_is_refused() {
    let container = config_echo_container();
    container.write("conf/a.conf", DEBIAN_BIND_CONF);
    let output = container.command().env_remove("REDIS_PASSWORD_FILE").output().expect("a shell");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{stderr}");
    assert_text("start_bind", stderr);
}

#[test]
fn an_acl_file_must_define_the_default_user_and_the_sidecars_user() {
    let app = "user app on >of-the-app ~* +@all\n";
    for (username, users, snapshot) in [
        ("", app.to_owned(), Some("start_acl_lacks_default")),
        ("hive", format!("{app}user default off\n"), Some("start_acl_lacks_hive")),
        ("hive", format!("user default off\n{app}user hive on >x +@all"), None),
        ("", "user default on >x ~* &* +@all".to_owned(), None),
    ] {
        let mut container = config_echo_container();
        container.username = username;
        container.write("data/users.acl", &users);
        for path in [container.dir.join("data/users.acl").as_path(), Path::new("users.acl")] {
            container.write("conf/users.conf", &format!("aclfile '{}'", path.display()));
            match snapshot {
                Some(name) => assert_text(name, refusal(&container)),
                None => drop(effective_config(&container)),
            }
        }
    }
}

/// The script replaces the entrypoint of the official image, which loads these modules.
#[test]
fn modules_of_the_image_are_loaded_once() {
    for mode in MODES {
        let container = config_echo_container().of(mode);
        for module in ["a.so", "rejson.so", "not-a-module.txt"] {
            install_script(&container, &format!("data/{module}"), "");
        }
        container.write("data/empty.so", "");
        container.write("data/not-executable.so", "x");
        container.write("conf/modules.conf", "loadmodule /elsewhere/ReJSON.so\n");
        let folder = container.dir.join("data");
        // The official images keep their modules in different folders.
        let other = container.dir.join("other");
        std::fs::create_dir(&other).expect("a folder");
        install_script(&container, "other/libjson.so", "");
        let folders = format!("/nowhere:{}:{}", folder.display(), other.display());
        let output = container.command().env("REDIS_MODULES", folders).output().expect("a shell");
        let config = String::from_utf8(output.stdout).expect("text");
        let loaded: Vec<&str> =
            config.lines().filter(|line| line.starts_with("loadmodule")).collect();
        let module =
            |folder: &std::path::Path, name| format!("loadmodule \"{}/{name}\"", folder.display());
        assert_eq!(loaded, [module(&folder, "a.so"), module(&other, "libjson.so")]);
        for missing_dir in ["", "/nowhere"] {
            let output =
                container.command().env("REDIS_MODULES", missing_dir).output().expect("a shell");
            assert!(output.status.success());
            assert!(!String::from_utf8_lossy(&output.stdout).contains("loadmodule"));
        }
    }
}

/// The contents of a password file, and its passwords. An empty list means that it is refused.
const PASSWORD_FILE_CASES: &[(&str, &[&str])] = &[
    ("one", &["one"]),
    ("one\n", &["one"]),
    ("one\r\n", &["one"]),
    ("one\ntwo", &["one", "two"]),
    ("one\r\ntwo\r\n", &["one", "two"]),
    ("one\n\n\r\ntwo\n\n", &["one", "two"]),
    // Only the CR directly before an LF belongs to the line end.
    ("one\r\r\ntw\ro", &["one\r", "tw\ro"]),
    (" one \n\ttwo", &[" one ", "\ttwo"]),
    ("one\ntwo\nthree\nfour\n", &["one", "two", "three", "four"]),
    ("one\ntwo\nthree\nfour\nfive\n", &[]),
    // A byte order mark is removed. The password with the mark is accepted too, because released
    // versions send it.
    ("\u{feff}one\r\ntwo\n", &["one", "two", "\u{feff}one"]),
    ("one\n  \n\t\n", &["one"]),
    ("  \n", &["  "]),
    ("#one\n", &["#one"]),
    ("\u{feff}\n", &[]),
    ("\none\n", &[]),
    ("\r\none\n", &[]),
    ("\n\n", &[]),
    ("", &[]),
];

/// The passwords that the script gives to Redis, or its error if it refuses the file.
fn script_passwords(mode: Mode, file: &[u8]) -> Result<Vec<String>, String> {
    let container = config_echo_container().of(mode);
    container.dir.write("secrets/redis-password", file);
    let output = container.run_to_exit();
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains("password"), "{file:?}: {stderr}");
        return Err(stderr);
    }
    let config = String::from_utf8(output.stdout).expect("text");
    // This works because no password of the test cases contains a quote.
    let quoted = |line: &str| -> Vec<String> {
        let fields = line.split('"').skip(1).step_by(2);
        fields.map(|field| field.trim_start_matches('>').to_owned()).collect()
    };
    let line = |start: &str| config.lines().find(|line| line.starts_with(start)).map(quoted);
    let used = line("masterauth").expect("Redis logs in to its master");
    let accepted = line("user default").unwrap_or_else(|| used.clone());
    assert_eq!(accepted.first(), used.first(), "{file:?}");
    Ok(accepted)
}

fn sidecar_passwords(path: &Path) -> Vec<String> {
    let all = PasswordList::read(path).map(|found| found.passwords).unwrap_or_default();
    all.iter().map(|password| password.expose_secret().to_owned()).collect()
}

#[test]
fn the_script_and_the_sidecar_read_the_same_passwords() {
    for (file, passwords) in PASSWORD_FILE_CASES {
        let from_script = script_passwords(Mode::Hive, file.as_bytes()).unwrap_or_default();
        assert_eq!(from_script, *passwords, "the script: {file:?}");
        let container = FakeContainer::new(None);
        container.write("secrets/redis-password", file);
        let used = sidecar_passwords(&container.dir.join("secrets/redis-password"));
        assert_eq!(used, *passwords, "the sidecar: {file:?}");
    }
}

/// Released nodes take a lone CR for a part of the password, so that form stays the first one.
#[test]
fn a_lone_carriage_return_ends_a_password() {
    for (file, passwords) in [
        ("one\r", "one\r,one"),
        ("one\ntwo\r", "one,two\r,two"),
        ("one\rtwo", "one\rtwo,one,two"),
        ("one\r\r \rtwo\r", "one\r\r \rtwo\r,one,two,one\r\r \rtwo"),
        ("\u{feff}one\r", "one\r,\u{feff}one\r,one"),
        ("one\n\r", "one"),
        ("one\n \r", "one"),
    ] {
        for mode in [Mode::Hive, Mode::Cluster] {
            let accepted = script_passwords(mode, file.as_bytes()).expect("passwords");
            assert_eq!(accepted.join(","), passwords, "{file:?}");
        }
    }
}

/// A cluster accepts more than a hive, because its released script did.
#[test]
fn a_cluster_accepts_the_passwords_that_its_released_script_accepted() {
    for (file, passwords) in [
        ("\u{feff}one\r\n \ntwo\r", Some("one,two\r,\u{feff}one,two")),
        ("1\n2\n3\n4\n5\n", Some("1,2,3,4,5")),
        ("\none", None),
        ("o\0n\0e\0", None),
    ] {
        let accepted = script_passwords(Mode::Cluster, file.as_bytes()).map(|it| it.join(","));
        assert_eq!(accepted.ok().as_deref(), passwords, "{file:?}");
    }
}

/// Notepad and PowerShell can save UTF-16. A shell would drop its zero bytes, and take the byte
/// order mark for a part of the password.
#[test]
fn the_script_refuses_utf_16_and_says_what_to_do() {
    for text in ["\u{feff}one\r\n", "one", "\u{feff}пароль"] {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
            let stderr = script_passwords(Mode::Hive, &file).expect_err("UTF-16 is refused");
            assert_text("start_utf_16", stderr);
        }
    }
}

const SIDECAR_USER: &str = "hive";

/// Gives the sidecar an ACL user with two passwords, as during a rotation.
fn use_two_passwords(container: &mut FakeContainer) {
    container.username = SIDECAR_USER;
    container.write("secrets/redis-password", &format!("{PASSWORD}\n{NEXT_PASSWORD}\n"));
}

/// What follows `ACL SETUSER hive on >PASSWORD` in the documentation.
fn documented_rights() -> String {
    let text = read_file("docs/reference/redis.md");
    let prefix = "ACL SETUSER hive on >PASSWORD ";
    let rights = text.lines().find_map(|line| line.trim().strip_prefix(prefix));
    rights.expect("the page lists the rights").to_owned()
}

/// The sidecar's user must be able to manage replication with both passwords, but not read keys.
fn assert_sidecar_user(name: &str, container: &FakeContainer) {
    for password in [PASSWORD, NEXT_PASSWORD] {
        let login = [SIDECAR_USER, password];
        let info = container.query(&login, &["INFO", "replication"]);
        assert!(info.is_ok(), "{name}: {info:?}");
        let error = container
            .query(&login, &["GET", "key"])
            .expect_err("the sidecar's user may not read keys");
        assert_eq!(error.code(), Some("NOPERM"), "{name}: {error}");
    }
    assert_eq!(
        container.config_get_as(&[SIDECAR_USER, PASSWORD], "masteruser"),
        SIDECAR_USER,
        "{name}"
    );
    assert_eq!(
        container.config_get_as(&[SIDECAR_USER, PASSWORD], "masterauth"),
        PASSWORD,
        "{name}"
    );
    let anonymous_error =
        container.query(&[], &["GET", "key"]).expect_err("a password is required");
    assert_eq!(anonymous_error.code(), Some("NOAUTH"), "{name}");
}

#[test]
fn the_sidecars_user_has_all_passwords_and_the_documented_rights() {
    let script = std::fs::read_to_string(start_script()).expect("the script");
    assert!(
        script.contains(&format!("rights='{}'", documented_rights())),
        "the script grants other rights"
    );
    for_each_server(use_two_passwords, |name, container| {
        assert_sidecar_user(name, container);
        // The default user accepts both passwords too.
        for password in [PASSWORD, NEXT_PASSWORD] {
            assert!(container.query(&[password], &["ROLE"]).is_ok(), "{name}");
        }
    });
}

#[test]
fn other_users_are_those_of_the_settings() {
    let prepare = |container: &mut FakeContainer| {
        use_two_passwords(container);
        let users = "user default off\nuser app on >of-the-app ~app:* +get\n";
        container.write("conf/users.conf", users);
    };
    for_each_server(prepare, |name, container| {
        assert_sidecar_user(name, container);
        assert!(container.query(&[PASSWORD], &["ROLE"]).is_err(), "{name}: default is off");
        let app = ["app", "of-the-app"];
        let denied = container
            .query(&app, &["GET", "other"])
            .expect_err("the key is outside the user's pattern");
        assert_eq!(denied.code(), Some("NOPERM"), "{name}: {denied}");
    });
}

/// To Redis these are other users, so `default` still needs its password.
#[test]
fn users_with_names_like_default_leave_its_password_in_force() {
    let prepare = |container: &mut FakeContainer| {
        use_two_passwords(container);
        container.write("conf/users.conf", "user Default on >a +get\nuser default-ro on >b +get");
    };
    for_each_server(prepare, assert_sidecar_user);
}

/// With one password, a hive starts even if it has taken the rights from that user.
#[test]
fn the_username_default_names_the_default_user_with_all_its_rights() {
    let Some(server) = find_server("valkey") else { return };
    for mode in MODES {
        for passwords in [PASSWORD.to_owned(), format!("{NEXT_PASSWORD}\n{PASSWORD}")] {
            let mut container = FakeContainer::new(Some((&server, "valkey-server"))).of(mode);
            container.username = "default";
            container.write("secrets/redis-password", &passwords);
            container.start();
            let user = container.query(&["default", PASSWORD], &["ACL", "GETUSER", "default"]);
            let user = format!("{user:?}");
            assert!(user.contains("+@all") && user.contains("~*"), "{mode:?}: {user}");
            let refusal = container.query(&[], &["ROLE"]).expect_err("a password is required");
            assert_eq!(refusal.code(), Some("NOAUTH"), "{mode:?}");
        }
    }
}

#[test]
fn the_sidecar_cannot_have_the_name_of_another_user_that_the_script_makes() {
    for (mode, username) in [
        (Mode::Hive, "redis-hive-exporter"),
        (Mode::Cluster, "redis-hive-exporter"),
        (Mode::Cluster, "dev-shard-0"),
    ] {
        let mut container = config_echo_container().of(mode);
        container.username = username;
        let login_file = container.dir.join("login.json");
        let output = container.command().env("REDIS_EXPORTER_LOGIN_FILE", login_file).output();
        let output = output.expect("a shell");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(64), "{username}: {stderr}");
        assert!(stderr.contains("HIVE_REDIS_USERNAME"), "{stderr}");
        assert!(stderr.contains(&format!("'{username}'")), "{stderr}");
    }
}

/// The SHA-256 of a password, in the syntax of an ACL rule.
fn acl_password_hash(password: &str) -> String {
    let sum = run_for_stdout(&mut Command::new("sha256sum"), password.as_bytes());
    format!("#{}", sum.split_whitespace().next().expect("a sum"))
}

/// Redis refuses to start if users are defined both in an ACL file and in its configuration.
#[test]
fn beside_an_acl_file_no_user_is_made() {
    let prepare = |container: &mut FakeContainer| {
        use_two_passwords(container);
        let file = container.dir.join("users.acl");
        // An ACL file has no quoting, so a password with spaces is given by its hash.
        let [one, two] = [PASSWORD, NEXT_PASSWORD].map(acl_password_hash);
        let rights = documented_rights();
        let users = format!("user default off\nuser {SIDECAR_USER} on {one} {two} {rights}\n");
        std::fs::write(&file, users).expect("a file");
        container.write("conf/users.conf", &format!("aclfile \"{}\"\n", file.display()));
    };
    for_each_server(prepare, assert_sidecar_user);
}

#[test]
fn the_settings_must_not_define_the_sidecars_user() {
    let mut texts = Texts::new("start_own_user");
    for (username, setting) in
        [("", "user default on nopass ~* +@all"), ("Hive", "\"user\" 'Hive' on nopass")]
    {
        let mut container = FakeContainer::new(Some((Path::new("/bin/false"), "redis-server")));
        container.username = username;
        container.write("conf/redis.conf", setting);
        texts.add(setting, refusal(&container));
    }
}

// Volumes

pub(super) const INCR_FILE: &str = "data/appendonlydir/appendonly.aof.1.incr.aof";
const MANIFEST: &str = "data/appendonlydir/appendonly.aof.manifest";

impl FakeContainer {
    /// A container with `HIVE_PERSISTENCE=aof` and this server, which is not started yet.
    pub fn with_volume(name: &str) -> Option<FakeContainer> {
        let path = std::fs::canonicalize(find_server(name)?).expect("a program");
        let mut container = FakeContainer::new(Some((&path, "redis-server")));
        container.persistence = "aof";
        Some(container)
    }

    /// Starts the server, and promotes it when it has loaded its data. A node of a cluster is a
    /// master already.
    pub fn start_as_master(&mut self) {
        self.start();
        if self.mode == Mode::Cluster {
            return self.await_load();
        }
        let role = format!("{:?}", self.query(&[PASSWORD], &["ROLE"]));
        assert!(role.contains("slave"), "the boot fence is missing: {role}");
        wait::until("Redis is promoted", || self.query(&[PASSWORD], &["REPLICAOF", "NO", "ONE"]));
    }

    /// Also removes the script's mark, as a sidecar does. Until the server runs, a trial load of a
    /// cluster's node may listen on its port.
    pub fn await_load(&self) {
        self.await_log("eady to accept");
        let _ = std::fs::remove_file(self.dir.join("data/start-redis.loading"));
    }

    /// Appends a transaction to the AOF of a stopped server. A node of a cluster would refuse writes
    /// for two seconds after its start.
    pub fn append_to_aof(&self, key: &str, value: &str) {
        let mut commands = redis::pipe();
        commands.atomic().set(key, value);
        self.dir.write(INCR_FILE, [self.read(INCR_FILE), commands.get_packed_pipeline()].concat());
    }

    pub fn key_count(&self, login: &[&str]) -> usize {
        redis::from_redis_value(self.query(login, &["DBSIZE"]).expect("a reply")).expect("a number")
    }

    /// The code 1 is from the script's trap, without which a container's first process ignores the signal.
    #[track_caller]
    fn assert_ends_on_sigterm(&mut self) {
        send_signal(self.pid(), rustix::process::Signal::TERM);
        let child = self.child.as_mut().expect("the script was started");
        let status = wait::until("the script ends", || child.try_wait().expect("our child"));
        assert_eq!(status.code(), Some(1));
    }

    fn get(&self, key: &str) -> Option<String> {
        redis::from_redis_value(self.query(&[PASSWORD], &["GET", key]).expect("a reply")).unwrap()
    }

    pub fn read(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.dir.join(file)).expect("the file exists")
    }

    #[track_caller]
    pub fn await_log(&self, expected: &str) {
        wait::until(expected, || String::from_utf8_lossy(&self.read("log")).contains(expected));
    }

    /// Waits for a line of the script that names `subject`, and compares it with a snapshot.
    fn assert_warns(&self, subject: &str, snapshot: &str) {
        let line = wait::until(snapshot, || {
            let log = String::from_utf8_lossy(&self.read("log")).into_owned();
            log.lines()
                .find(|it| it.starts_with("start-redis") && it.contains(subject))
                .map(str::to_owned)
        });
        assert_text(snapshot, line);
    }
}

#[test]
fn with_a_volume_the_data_returns_even_if_the_aof_ends_in_zeros() {
    for (name, _) in servers_with_volumes() {
        let Some(mut container) = FakeContainer::with_volume(name) else { continue };
        container
            .write("conf/redis.conf", "appendonly no\nAppendFsync ALWAYS\naof-load-truncated no");
        container.start_as_master();
        assert_eq!(container.config_get("appendfsync"), "always", "{name}");
        container.query(&[PASSWORD], &["SET", "key", "a\0\0"]).expect("a write");
        container.child = None;
        let whole = container.read(INCR_FILE);
        for (half_command, zeros) in [(&b""[..], 1), (b"*3\r\n$3\r\nSE", 70_001)] {
            container.dir.write(INCR_FILE, [&whole, half_command, &vec![0; zeros]].concat());
            container.start_as_master();
            container.assert_warns(&format!(" {zeros} "), &format!("start_{zeros}_zeros"));
            assert_eq!(container.get("key").as_deref(), Some("a\0\0"), "{name}");
            assert_eq!(container.read(INCR_FILE), whole, "{name}");
            container.child = None;
        }
    }
}

#[test]
fn a_lone_dump_becomes_the_aof_and_a_dump_beside_an_aof_is_kept() {
    for (name, binary) in servers_with_volumes() {
        let old = RedisServer::master(&binary);
        old.query(&["SET", "key", "old"]);
        old.query(&["SAVE"]);
        let dump = std::fs::read(old.dir.join("dump.rdb")).expect("a file");
        let Some(mut container) = FakeContainer::with_volume(name) else { continue };
        container.dir.write("data/redis.rdb", &dump);
        assert_text("start_other_rdb_name", refusal(&container));
        let [from, to] = ["data/redis.rdb", "data/dump.rdb"].map(|file| container.dir.join(file));
        std::fs::rename(from, to).expect("the file is still there");
        container.start_as_master();
        assert_eq!(container.get("key").as_deref(), Some("old"), "{name}");
        container.query(&[PASSWORD], &["SET", "key", "new"]).expect("a write");
        container.child = None;
        container.dir.write("data/dump.rdb", &dump);
        container.start_as_master();
        container.assert_warns("`redis-hive restore`", "start_dump_ignored");
        assert_eq!(container.get("key").as_deref(), Some("new"), "{name}");
        container.query(&[PASSWORD], &["SAVE"]).expect("a file is written");
        assert_eq!(container.read("data/dump.rdb"), dump, "{name}");
    }
}

#[test]
fn a_damaged_aof_stays_as_it_is() {
    for mode in MODES {
        let Some(mut container) = FakeContainer::with_volume("hive").map(|it| it.of(mode)) else {
            return;
        };
        container.start_as_master();
        container.child = None;
        container.append_to_aof("key", "value");
        container.write("data/start-redis.loading", "");
        let damaged = [b"damage", &container.read(INCR_FILE)[..]].concat();
        container.dir.write(INCR_FILE, &damaged);
        container.start();
        wait::until("the script logs the reason", || {
            let log = String::from_utf8_lossy(&container.read("log")).into_owned();
            log.lines().any(|it| it.starts_with("start-redis") && it.contains("Bad file format"))
        });
        container.await_log("appendonly.aof.1.incr.aof");
        wait::until("the sidecar can read the reason", || {
            let notes = std::fs::read_to_string(container.dir.join("data/start-redis.notes"));
            notes.is_ok_and(|it| it.starts_with("failed ") && it.contains("Bad file format"))
        });
        container.assert_ends_on_sigterm();
        container.child = None;
        std::fs::remove_file(container.dir.join(MANIFEST)).expect("the file exists");
        let kind = if container.mode == Mode::Hive { "hive" } else { "cluster" };
        assert_text(&format!("start_{kind}_without_manifest"), refusal(&container));
        assert_eq!(container.read(INCR_FILE), damaged);
    }
}

/// A pod that is deleted by force still runs while its successor starts.
#[test]
fn a_second_redis_waits_for_the_volume() {
    let Some(mut container) = FakeContainer::with_volume("hive") else { return };
    container.start_as_master();
    let first = container.child.take();
    container.start();
    container.assert_warns("/data", "start_volume_locked");
    container.query(&[PASSWORD], &["SET", "key", "last"]).expect("a write");
    drop(first);
    wait::until("Redis is promoted", || container.query(&[PASSWORD], &["REPLICAOF", "NO", "ONE"]));
    assert_eq!(container.get("key").as_deref(), Some("last"));
}

#[test]
fn a_script_that_waits_for_the_volume_ends_on_sigterm() {
    for mode in MODES {
        let mut container = config_echo_container().of(mode);
        container.persistence = "aof";
        let lock = std::fs::File::create(container.dir.join("data/redis.lock")).expect("a file");
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).expect("the lock");
        container.start();
        container.assert_warns("/data", "start_volume_locked");
        container.assert_ends_on_sigterm();
    }
}

#[test]
fn wrong_settings_for_a_volume_are_refused_and_an_ignored_aof_is_reported() {
    let mut container = config_echo_container();
    container.write("conf/redis.conf", "appendonly yes\nappendfsync no\n");
    let stderr = String::from_utf8(container.run_to_exit().stderr).expect("text");
    let mut texts = Texts::new("start_volume_settings");
    texts.add("appendonly without a volume", stderr);
    container.persistence = "aof";
    texts.add("appendfsync no", refusal(&container));
    container.persistence = "yes";
    texts.add("persistence yes", refusal(&container));
    let Some(old) = FakeContainer::with_volume("redis-6.2") else { return };
    assert_text("start_volume_of_redis_6", refusal(&old));
}

/// The messages of a [`config_echo_container`] with this variable, and its configuration.
pub(super) fn run_with(container: &FakeContainer, name: &str, value: &str) -> (String, String) {
    let output = container.command().env(name, value).output().expect("a shell");
    let [stderr, stdout] = [output.stderr, output.stdout].map(|it| String::from_utf8(it).unwrap());
    (stderr, stdout)
}

#[test]
fn always_wins_and_every_overridden_setting_is_named() {
    let mut container = config_echo_container();
    container.persistence = "aof";
    let settings = "appendfsync always\nno-appendfsync-on-rewrite yes\nSAVE 60 1\ndir /old\n\
                    slaveof old 6379\nrequirepass hidden\ndaemonize no\n";
    container.write("conf/redis.conf", settings);
    let (messages, config) = run_with(&container, "REDIS_APPENDFSYNC", "everysec");
    assert!(!config.contains("appendfsync everysec"), "{config}");
    assert!(!messages.contains("hidden"), "{messages}");
    let mut texts = Texts::new("start_overridden_settings");
    texts.add("everysec in the variable", messages);
    container.write("conf/redis.conf", "appendfsync everysec\n");
    let (messages, config) = run_with(&container, "REDIS_APPENDFSYNC", "always");
    assert!(config.contains("appendfsync always"), "{config}");
    texts.add("always in the variable", messages);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_default_user_that_cannot_replay_is_refused_on_a_new_volume_and_reported_on_a_used_one() {
    for mode in MODES {
        for (rule, in_acl_file, is_denied) in [
            ("off", false, false),
            ("off", true, true),
            ("off ~* &* +@all", true, false),
            ("on >x allkeys allcommands -config -@admin", false, false),
            ("on >x ~* +@read", false, true),
            ("off ON >x ~app:* +@all", false, true),
            ("on >x ~* +@all -@dangerous", false, true),
            ("on >x ~* +@all resetkeys", false, true),
            ("on >x ~* +@all db=0", false, true),
            ("off (~* +get)", false, true),
        ] {
            if in_acl_file && mode == Mode::Cluster {
                continue;
            }
            let mut container = config_echo_container().of(mode);
            (container.persistence, container.username) = ("aof", SIDECAR_USER);
            let mut file = "conf/users.conf";
            if in_acl_file {
                container.write(file, "aclfile users.acl\n");
                file = "data/users.acl";
            }
            let other = if in_acl_file { "user hive on >x" } else { "# The users." };
            container.write(file, &format!("{other}\nuser default {rule}\n"));
            let path = container.dir.join(file).display().to_string();
            let has_cure = |text: &str| has_words(text, &["2", &path, "+@all"]);
            if is_denied {
                assert!(has_cure(&refusal(&container)), "{rule}");
            }
            container.write("data/redis-hive.record", "x");
            let (messages, config) = run_with(&container, "REDIS_MODULES", "");
            assert_eq!(has_cure(&messages), is_denied, "{rule}: {messages}");
            assert_eq!(config.contains("auto-aof-rewrite-min-size"), is_denied, "{rule}: {config}");
            assert_eq!(config.contains("(~* &* +@all)"), rule == "off" && !in_acl_file, "{config}");
        }
    }
}

#[test]
fn nothing_is_changed_while_a_data_file_cannot_be_read() {
    for mode in MODES {
        let other = if mode == Mode::Hive { "dump.rdb" } else { "nodes.conf" };
        for unreadable in ["appendonlydir", "appendonlydir/appendonly.aof.manifest", other] {
            let mut container = config_echo_container().of(mode);
            container.persistence = "aof";
            std::fs::create_dir(container.dir.join("data/appendonlydir")).expect("a folder");
            for file in [MANIFEST, &format!("data/{other}"), "data/temp-1.rdb"] {
                container.write(file, "data");
            }
            let script =
                container.dir.write("start-redis.sh", read_file(start_script().to_str().unwrap()));
            run_for_stdout(Command::new("chmod").args(["-R", "a+rwX"]).arg(&*container.dir), b"");
            let (data, permissions) = (container.dir.join("data"), std::fs::Permissions::from_mode);
            std::fs::set_permissions(data.join(unreadable), permissions(0)).expect("a file");
            let mut command = Command::new("/bin/sh");
            let usual = container.command();
            command.arg(script).envs(usual.get_envs().filter_map(|(name, it)| Some((name, it?))));
            // Root reads every file.
            if rustix::process::geteuid().is_root() {
                command.uid(65534).gid(65534);
            }
            let output = command.output().expect("a shell");
            std::fs::set_permissions(data.join(unreadable), permissions(0o700))
                .expect("the same file");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_text("start_unreadable", stderr.replace(unreadable, "[file]"));
            assert_eq!(std::fs::read_dir(data).expect("a folder").count(), 3, "{unreadable}");
        }
    }
}

#[test]
fn redis_starts_on_a_volume_that_cannot_hold_a_pipe() {
    for mode in MODES {
        let container = config_echo_container().of(mode);
        let mkfifo = std::fs::read_link(container.dir.join("bin/mkfifo")).expect("a link");
        std::fs::remove_file(container.dir.join("bin/mkfifo")).expect("a link");
        let script =
            format!("case $1 in \"$REDIS_DATA\"/*) exit 1 ;; esac\n{} \"$1\"", mkfifo.display());
        install_script(&container, "bin/mkfifo", &script);
        assert!(effective_config(&container).iter().any(|line| line == "daemonize no"));
    }
}

#[test]
fn a_line_end_after_the_value_of_a_variable_is_dropped() {
    for mode in MODES {
        let mut container = config_echo_container().of(mode);
        (container.persistence, container.username) = ("aof", SIDECAR_USER);
        container.write("exporter.json", "{\"a\": \"password\"}");
        install_script(&container, "bin/module.so", "");
        let run = |end: &str| {
            let mut command = container.command();
            command.env("REDIS_APPENDFSYNC", "always").env("REDIS_RESTORE_FROM", "");
            command.env("REDIS_MODULES", container.dir.join("bin"));
            command.env("REDIS_EXPORTER_LOGIN_FILE", container.dir.join("exporter.json"));
            let values = command.get_envs().filter(|(name, _)| *name != "PATH");
            let values = values
                .map(|(name, it)| (name.to_owned(), format!("{}{end}", it.unwrap().display())));
            let values: Vec<_> = values.collect();
            command.envs(values).output().expect("a shell")
        };
        let plain = run("");
        assert!(plain.status.success(), "{plain:?}");
        for end in ["\r", "\r\n", "\n"] {
            assert_eq!(run(end), plain, "{end:?}");
        }
        let stderr = String::from_utf8(run("\rmore").stderr).expect("text");
        assert_text("start_line_end", stderr);
    }
}

/// The second server has the backlog that Redis has by itself, as the user's own setting.
#[test]
fn the_backlog_holds_a_burst_and_takes_no_room_from_the_data() {
    let Some(binary) = find_redis() else { return };
    let value = "x".repeat(30_000);
    let run = |settings: &str| {
        let mut container = FakeContainer::new(Some((&binary, "redis-server")));
        container.write("conf/redis.conf", settings);
        container.start_as_master();
        let replica = RedisServer::start(&binary, &["--masterauth", PASSWORD]);
        replica.query(&["REPLICAOF", &container.ip, "6379"]);
        let mut master = container.connect(&[PASSWORD]).expect("a login");
        let await_replica = |master: &mut redis::Connection| {
            send(master, &["INCR", "counter"]).expect("a write");
            wait::until("the replica has every write", || {
                send(master, &["WAIT", "1", "100"]).is_ok_and(|it| it == redis::Value::Int(1))
            });
        };
        await_replica(&mut master);
        await_replica(&mut master);
        let mut burst = redis::pipe();
        burst.atomic().cmd("CLIENT").arg(("KILL", "TYPE", "replica"));
        (0..100).for_each(|_| _ = burst.set("burst", &value));
        burst.exec(&mut master).expect("the writes");
        await_replica(&mut master);
        let stats = format!("{:?}", send(&mut master, &["INFO", "stats"]));
        let fits = |key: &u32| send(&mut master, &["SET", &key.to_string(), &value]).is_ok();
        (stats.contains("sync_full:1\\r"), (0..).take_while(fits).count())
    };
    let (continues, keys) = run("maxmemory 64mb");
    let (continues_with_own, keys_with_own) = run("maxmemory 64mb\nrepl-backlog-size 1mb");
    assert!(continues && !continues_with_own, "{continues}, {continues_with_own}");
    assert!(keys >= keys_with_own, "{keys} keys, and {keys_with_own} with the small backlog");
}
