//! Checks flags that depend on each other.

use std::net::SocketAddr;
use std::time::Duration;

use crate::Config;
use crate::read::{FlagReader, format_duration};

/// Redis answers `-BUSY` only after this time (`busy-reply-threshold`). A busy Redis must not count
/// as dead.
const DEFAULT_BUSY_REPLY_THRESHOLD: Duration = Duration::from_secs(5);

/// Records an error for every pair of flags that contradict each other.
pub(super) fn validate_flag_relations(reader: &mut FlagReader<'_>, config: &Config) {
    let timing = &config.timing;
    let format = format_duration;
    if timing.heartbeat * 2 > timing.peer_timeout {
        reader.add_error(
            "--heartbeat",
            format!(
                "{} is more than half of --peer-timeout ({}): one late heartbeat would make a \
                 node look dead; lower it to {} or raise --peer-timeout",
                format(timing.heartbeat),
                format(timing.peer_timeout),
                format(timing.peer_timeout / 2)
            ),
        );
    }
    if timing.election_timeout >= timing.peer_timeout {
        reader.add_error(
            "--election-timeout",
            format!(
                "{} must be below --peer-timeout ({}): an election must end before another node \
                 counts as silent",
                format(timing.election_timeout),
                format(timing.peer_timeout)
            ),
        );
    }
    if timing.bootstrap_timeout < timing.peer_timeout {
        reader.add_error(
            "--bootstrap-timeout",
            format!(
                "{} must not be below --peer-timeout ({}): a node without data would become leader \
                 before it knows which nodes are silent",
                format(timing.bootstrap_timeout),
                format(timing.peer_timeout)
            ),
        );
    }
    if timing.redis_timeout < DEFAULT_BUSY_REPLY_THRESHOLD + Duration::from_secs(1) {
        reader.warnings.push(format!(
            "--redis-timeout: {} is less than 1s above Redis's busy-reply-threshold (5s unless it was \
             changed): a slow script can look like a hung Redis",
            format(timing.redis_timeout)
        ));
    }
    require_service_or_peer(reader, config.services.is_empty() && config.peers.is_empty());
    if config.witness {
        warn_unused_witness_flags(reader, config);
    }
    if config.redis_username.is_some()
        && config.redis_password.is_none()
        && !reader.errors.iter().any(|error| error.flag == "--redis-password-file")
    {
        reader.add_error(
            "--redis-username",
            "a user needs a password: give --redis-password-file or HIVE_REDIS_PASSWORD",
        );
    }
    validate_view_secrets(reader, config);
    validate_ports(reader, config);
}

/// People with a view secret must not be able to change anything.
fn validate_view_secrets(reader: &mut FlagReader<'_>, config: &Config) {
    let (view_secrets, secrets) = (&config.view_secrets.secrets, &config.secrets.secrets);
    if view_secrets.is_empty() || reader.errors.iter().any(|error| error.flag == "--secret-file") {
        return;
    }
    if secrets.is_empty() {
        reader.add_error(
            "--view-secret-file",
            "it needs --secret-file: without a secret of the hive nothing is refused in the pod",
        );
    } else if view_secrets.all().iter().any(|secret| secrets.all().contains(secret)) {
        reader.add_error(
            "--view-secret-file",
            "one of its secrets is in --secret-file too and allows everything: create another one",
        );
    }
}

/// One of two flags must say how nodes are found.
pub(super) fn require_service_or_peer(reader: &mut FlagReader<'_>, has_no_peers: bool) {
    if has_no_peers
        && !reader.errors.iter().any(|error| error.flag == "--service" || error.flag == "--peer")
    {
        reader.add_error("--service", "give at least one --service NAME or --peer IP[:PORT]");
    }
}

/// A witness has no Redis, so flags about the local Redis are errors. Credentials are allowed,
/// because a witness connects to the master like every other node.
fn warn_unused_witness_flags(reader: &mut FlagReader<'_>, config: &Config) {
    let has_custom_redis = reader
        .default_value("--redis")
        .parse()
        .is_ok_and(|default: SocketAddr| default != config.redis);
    let backup_dir = config.backup.as_ref().map(|backup| &backup.dir);
    let has_rescue_dir =
        config.rescue.as_ref().is_some_and(|rescue| Some(&rescue.dir) != backup_dir);
    let is_set = [
        (has_custom_redis, "--redis"),
        (has_rescue_dir, "--rescue-dir"),
        (config.backup.is_some(), "--backup-dir"),
        (config.restore_from.is_some(), "--restore-from"),
    ];
    for (_, name) in is_set.into_iter().filter(|(is_set, _)| *is_set) {
        reader.warnings.push(format!("{name} is not used: a --witness has no Redis"));
    }
}

/// Two listeners of this pod must not use the same port.
fn validate_ports(reader: &mut FlagReader<'_>, config: &Config) {
    let ports = config.ports();
    for (index, (flag, port)) in ports.iter().enumerate() {
        if let Some((other, _)) = ports.iter().take(index).find(|(_, used)| used == port) {
            reader.add_error(flag, format!("{port} is the port of {other} too: give each its own"));
        }
        if *port == config.redis.port() && !config.witness {
            reader.add_error(
                flag,
                format!("{port} is the port of Redis (--redis {}): give another", config.redis),
            );
        }
    }
}
