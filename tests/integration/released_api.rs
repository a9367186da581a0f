//! A Rust program that starts a node, written against the released version (`215ae6a2`).
//!
//! Such programs must keep compiling. If this file stops compiling, restore the path, name or type
//! in `src/` instead of changing this file.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use redis_hive::cli::args::{self, Cli, Command};
use redis_hive::client::TlsFiles;
use redis_hive::config::{
    Announce, BackupSettings, Checked, Config, ConfigError, ConfigErrors, Flags, Forwarding,
    GivenSecret, LogFormat, Outside, ProcessConfig, Rescue, Sentinel, Standby, Timing,
};
use redis_hive::election::{Member, NodeId, Place};
use redis_hive::secrets::{SecretSource, Secrets, SecretsError};
use secrecy::SecretString;

const SECRET: &str = "a-secret-of-32-characters-or-so!";

fn parse_run(flags: &[&str]) -> (Box<Flags>, Outside) {
    let line = ["redis-hive", "run"].iter().chain(flags).copied();
    let (cli, outside): (Cli, Outside) = args::parse(line).expect("a valid command line");
    let Command::Run(flags) = cli.command else { panic!("the command is `run`") };
    (flags, outside)
}

fn valid_config() -> Config {
    let (flags, outside) = parse_run(&["--peer=10.0.0.2", "--priority=7"]);
    let checked: Checked = Config::from_flags(&flags, &outside).expect("valid flags");
    let _: Vec<String> = checked.warnings;
    checked.config
}

/// Reads each field into a variable of the given type, and assigns it back.
macro_rules! read_and_set {
    ($value:expr, { $($field:ident: $type:ty,)* }) => {$(
        let field: $type = $value.$field;
        $value.$field = field;
    )*};
}

#[test]
#[allow(clippy::almost_swapped, reason = "assigning each value back is the test")]
fn every_field_of_the_config_keeps_its_name_and_type() {
    let mut config = valid_config();
    read_and_set!(config, {
        services: Vec<String>,
        peers: Vec<NodeId>,
        advertise: Option<IpAddr>,
        bind: IpAddr,
        peer_port: u16,
        proxy_port: u16,
        read_port: Option<u16>,
        http_port: u16,
        redis: SocketAddr,
        redis_memory_limit: u64,
        redis_username: Option<String>,
        redis_password: Option<SecretString>,
        redis_password_file: Option<PathBuf>,
        redis_tls: Option<TlsFiles>,
        secrets: SecretSource,
        client_secrets: SecretSource,
        view_secrets: SecretSource,
        name: Option<String>,
        timing: Timing,
        priority: u32,
        quorum: u32,
        member_name: String,
        place: Place,
        members: Vec<Member>,
        min_replicas: u32,
        sync_replicas: u32,
        sync_preferred: bool,
        sync_reads: bool,
        rescue: Option<Rescue>,
        restore_from: Option<PathBuf>,
        standby: Option<Standby>,
        backup: Option<BackupSettings>,
        witness: bool,
        forwarding: Forwarding,
        max_clients: usize,
        max_clients_per_user: usize,
        sentinel: Option<Sentinel>,
        process: ProcessConfig,
    });
    read_and_set!(config.timing, {
        heartbeat: Duration,
        peer_timeout: Duration,
        redis_timeout: Duration,
        election_timeout: Duration,
        bootstrap_timeout: Duration,
        hold_timeout: Duration,
        drain_timeout: Duration,
        last_copy_timeout: Duration,
    });
    read_and_set!(config.forwarding, {
        threads: usize,
        splice: bool,
        share: bool,
        move_sessions: bool,
    });
    read_and_set!(config.process, {
        log_format: LogFormat,
        log_level: tracing::Level,
        dns_server: Option<SocketAddr>,
    });
    read_and_set!(config.place, {
        pod: String,
        machine: String,
    });
    read_and_set!(config.secrets, {
        secrets: Arc<Secrets>,
        file: Option<PathBuf>,
    });
    assert_eq!(config.priority, 7);
    assert_eq!(config.peers, [NodeId::new([10, 0, 0, 2].into(), 6390)]);
}

#[test]
fn the_optional_parts_of_the_config_keep_their_fields() {
    let (path, text) = (PathBuf::new, String::new);
    let mut config = valid_config();
    config.peers = vec![NodeId { ip: IpAddr::from([10, 0, 0, 3]), port: 6390_u16 }];
    config.members = vec![Member { name: text(), witness: false }];
    config.redis_tls =
        Some(TlsFiles { ca: path(), pair: Some((path(), path())), server_name: Some(text()) });
    config.rescue = Some(redis_hive::backup::Rescue { dir: path(), max_bytes: 1_u64 });
    config.standby =
        Some(Standby { of: text(), password_file: Some(path()), ca_file: Some(path()) });
    config.backup = Some(BackupSettings { dir: path(), every: Duration::MAX, keep: 1_usize });
    for (announce, log_format) in
        [(Announce::Proxy, LogFormat::Json), (Announce::Master, LogFormat::Text)]
    {
        config.sentinel = Some(Sentinel { port: 26379_u16, name: text(), announce });
        config.process.log_format = log_format;
    }
    assert!(config.announces_master());
}

#[test]
fn a_program_can_supply_the_environment_itself() {
    let (flags, _) = parse_run(&["--peer=10.0.0.2"]);
    let file: Result<Secrets, SecretsError> = Secrets::parse(SECRET);
    let outside = Outside {
        pod_ip: Some("10.0.0.1".to_owned()),
        secret: GivenSecret { variable: Some(Ok(SecretString::from(SECRET))), file: None },
        client_secret: GivenSecret { variable: None, file: Some(file) },
        ..Outside::default()
    };
    let config = Config::from_flags(&flags, &outside).expect("valid flags").config;
    assert_eq!(config.advertise, Some([10, 0, 0, 1].into()));
    assert!(config.secrets.secrets.accepts(SECRET));
    assert!(config.client_secrets.secrets.accepts(SECRET));
}

#[test]
fn an_error_names_its_flag() {
    let (flags, _) = parse_run(&["--peer=10.0.0.2", "--quorum=many"]);
    let Err(ConfigErrors(errors)) = Config::from_flags(&flags, &Outside::default()) else {
        panic!("the quorum is not a number")
    };
    let [ConfigError { flag, problem }] = errors.as_slice() else { panic!("{errors:?}") };
    assert_eq!(*flag, "--quorum", "{problem}");
}

/// Neither runs: `cli::main` would change the limits of the test process, and a future does
/// nothing until it is polled.
#[test]
fn the_entry_points_keep_their_signatures() {
    fn assert_output(_: impl Future<Output = anyhow::Result<()>>) {}
    let _: fn(std::env::ArgsOs) -> ExitCode = redis_hive::cli::main;
    let _: fn(Vec<&'static str>) -> ExitCode = redis_hive::cli::main;
    assert_output(redis_hive::node::run(valid_config()));
}
