//! Text: what Redis says of itself, and what people write.

use clap::Parser;
use hive_config::{Checked, Config, Outside};
use hive_redis::{MIN_REDIS_VERSION, RedisInfo};
use redis_hive::cli::args::{Cli, Command};

/// The body of an `INFO`: lines that nobody knows change nothing.
pub fn info(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let parsed = RedisInfo::parse(&text);
    if let Ok(info) = &parsed {
        assert!(info.replication.version >= MIN_REDIS_VERSION);
        assert!(info.attached_replicas.len() <= 64);
    }
    assert_eq!(RedisInfo::parse(&format!("unknown_field:1\r\n{text}\r\n# Unknown\r\n")), parsed);
}

/// Flags of `run`, one a line; a line `env NAME` says that the value came from the environment, and
/// `POD_IP VALUE` is the variable. Settings that pass keep what the rooms rely on, and every error
/// names its flag.
pub fn config(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let mut outside = Outside::default();
    let mut args = vec!["redis-hive", "run"];
    for line in text.lines() {
        match line.split_once(' ') {
            Some(("env", name)) => _ = outside.from_env.insert(name.to_owned()),
            Some(("POD_IP", ip)) => outside.pod_ip = Some(ip.to_owned()),
            _ => args.push(line),
        }
    }
    let Ok(Cli { command: Command::Run(flags) }) = Cli::try_parse_from(args) else { return };
    match Config::from_flags(&flags, &outside) {
        Ok(checked) => assert_config_invariants(&checked),
        Err(errors) => {
            assert!(!errors.0.is_empty());
            for error in &errors.0 {
                assert!(error.to_string().starts_with("--"), "{error}");
            }
        }
    }
}

fn assert_config_invariants(Checked { config, .. }: &Checked) {
    let timing = &config.timing;
    assert!(timing.heartbeat * 2 <= timing.peer_timeout);
    assert!(timing.election_timeout < timing.peer_timeout);
    assert!(timing.bootstrap_timeout >= timing.peer_timeout);
    assert!(config.max_clients > 0 && config.forwarding.threads > 0 && config.quorum > 0);
    let ports = config.ports();
    for (index, (_, port)) in ports.iter().enumerate() {
        assert!(*port > 0 && ports.iter().skip(index + 1).all(|(_, other)| other != port));
    }
}
