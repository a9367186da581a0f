//! A Rust program that starts a node, written against the first release (`bac9fb5`). The fields
//! that both releases have are in `released_api`.
//!
//! Such programs must keep compiling. If this file stops compiling, restore the path, name or type
//! in `src/` instead of changing this file.

use std::net::SocketAddr;

use hive_test_support::dns::FakeDns;
use hive_test_support::ports::free_ports;
use hive_test_support::wait;
use redis_hive::cli::args::{self, Command};
use redis_hive::config::{Config, LogFormat, RedisTls, defaults, parse_duration};

fn config_of(flags: &[&str]) -> Config {
    let line = ["redis-hive", "run", "--service=peers.test."].iter().chain(flags).copied();
    let (cli, outside) = args::parse(line).expect("a valid command line");
    let Command::Run(flags) = cli.command else { panic!("the command is `run`") };
    Config::from_flags(&flags, &outside).expect("valid flags").config
}

#[test]
fn the_moved_fields_are_read_under_their_first_names() {
    let config = config_of(&[
        "--proxy-threads=1",
        "--splice=off",
        "--move-sessions=off",
        "--log-format=json",
        "--log-level=debug",
        "--dns-server=127.0.0.1:5353",
    ]);
    let forwarding: (usize, bool, bool) =
        (config.proxy_threads, config.splice, config.move_sessions);
    assert_eq!(forwarding, (1, false, false));
    assert_eq!((config.log_format, config.log_level), (LogFormat::Json, tracing::Level::DEBUG));
    assert_eq!(config.dns_server, Some(SocketAddr::from(([127, 0, 0, 1], 5353))));
    let tls: Option<RedisTls> = config.redis_tls;
    assert_eq!(tls.map(|RedisTls { ca, pair, server_name }| (ca, pair, server_name)), None);
    assert_eq!(config.peer_port.to_string(), defaults::PEER_PORT);
    assert_eq!(parse_duration(defaults::PEER_TIMEOUT), Some(config.timing.peer_timeout));
}

#[test]
fn a_field_that_is_set_under_either_name_is_used() {
    let mut config =
        Config { proxy_threads: 7, splice: false, move_sessions: false, ..config_of(&[]) };
    config.process.log_level = tracing::Level::TRACE;
    config.apply_first_release_fields();
    let forwarding = config.forwarding;
    assert_eq!(
        (forwarding.threads, forwarding.splice, forwarding.move_sessions),
        (7, false, false)
    );
    assert_eq!(config.process.log_level, tracing::Level::TRACE);
}

#[tokio::test]
async fn a_node_runs_with_what_the_program_has_set() {
    let (of_flag, of_program) = (FakeDns::start().await, FakeDns::start().await);
    let dns_flag = format!("--dns-server={}", of_flag.addr);
    let mut config =
        config_of(&["--witness", "--bind=127.0.0.1", "--advertise=127.0.0.1", &dns_flag]);
    [config.peer_port, config.proxy_port, config.http_port] = free_ports();
    config.read_port = None;
    config.dns_server = Some(of_program.addr);
    let asked = wait::until_async("the node asks DNS", async || !of_program.queries().is_empty());
    tokio::select! {
        result = redis_hive::node::run(config) => panic!("the node has ended: {result:?}"),
        () = asked => assert!(of_flag.queries().is_empty()),
    }
}
