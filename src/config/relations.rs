//! Checks flags that depend on each other.

use std::net::SocketAddr;
use std::time::Duration;

use crate::Config;
use crate::read::{Reader, show_duration};

/// Redis answers `-BUSY` only after this time (`busy-reply-threshold`). A busy Redis must not count
/// as dead.
const BUSY_REPLY_DEFAULT: Duration = Duration::from_secs(5);

/// Records an error for every pair of flags that contradict each other.
pub(super) fn judge(read: &mut Reader<'_>, config: &Config) {
    let t = &config.timing;
    let show = show_duration;
    if t.heartbeat * 2 > t.peer_timeout {
        read.error(
            "--heartbeat",
            format!(
                "{} is more than half of --peer-timeout ({}): one late heartbeat would make a \
                 node look dead; lower it to {} or raise --peer-timeout",
                show(t.heartbeat),
                show(t.peer_timeout),
                show(t.peer_timeout / 2)
            ),
        );
    }
    if t.election_timeout >= t.peer_timeout {
        read.error(
            "--election-timeout",
            format!(
                "{} must be below --peer-timeout ({}): an election must end before another node \
                 counts as silent",
                show(t.election_timeout),
                show(t.peer_timeout)
            ),
        );
    }
    if t.bootstrap_timeout < t.peer_timeout {
        read.error(
            "--bootstrap-timeout",
            format!(
                "{} must not be below --peer-timeout ({}): a node without data would become leader \
                 before it knows which nodes are silent",
                show(t.bootstrap_timeout),
                show(t.peer_timeout)
            ),
        );
    }
    if t.redis_timeout < BUSY_REPLY_DEFAULT + Duration::from_secs(1) {
        read.warnings.push(format!(
            "--redis-timeout: {} is less than 1s above Redis's busy-reply-threshold (5s unless it was \
             changed): a slow script can look like a hung Redis",
            show(t.redis_timeout)
        ));
    }
    somebody_to_ask(read, config.services.is_empty() && config.peers.is_empty());
    if config.witness {
        witness(read, config);
    }
    if config.redis_username.is_some()
        && config.redis_password.is_none()
        && !read.errors.iter().any(|e| e.flag == "--redis-password-file")
    {
        read.error(
            "--redis-username",
            "a user needs a password: give --redis-password-file or HIVE_REDIS_PASSWORD",
        );
    }
    viewers(read, config);
    ports(read, config);
}

/// People with a view secret must not be able to change anything.
fn viewers(read: &mut Reader<'_>, config: &Config) {
    let (views, secrets) = (&config.view_secrets.secrets, &config.secrets.secrets);
    if views.is_empty() || read.errors.iter().any(|error| error.flag == "--secret-file") {
        return;
    }
    if secrets.is_empty() {
        read.error(
            "--view-secret-file",
            "it needs --secret-file: without a secret of the hive nothing is refused in the pod",
        );
    } else if views.all().iter().any(|view| secrets.all().contains(view)) {
        read.error(
            "--view-secret-file",
            "one of its secrets is in --secret-file too and allows everything: create another one",
        );
    }
}

/// One of two flags must say how nodes are found.
pub(super) fn somebody_to_ask(read: &mut Reader<'_>, nobody: bool) {
    if nobody && !read.errors.iter().any(|e| e.flag == "--service" || e.flag == "--peer") {
        read.error("--service", "give at least one --service NAME or --peer IP[:PORT]");
    }
}

/// A witness has no Redis, so flags about the local Redis are errors. Credentials are allowed,
/// because a witness connects to the master like every other node.
fn witness(read: &mut Reader<'_>, config: &Config) {
    let redis =
        read.default("--redis").parse().is_ok_and(|usual: SocketAddr| usual != config.redis);
    let backups = config.backup.as_ref().map(|backup| &backup.dir);
    let rescues = config.rescue.as_ref().is_some_and(|rescue| Some(&rescue.dir) != backups);
    let given = [
        (redis, "--redis"),
        (rescues, "--rescue-dir"),
        (config.backup.is_some(), "--backup-dir"),
        (config.restore_from.is_some(), "--restore-from"),
    ];
    for (_, name) in given.into_iter().filter(|(given, _)| *given) {
        read.warnings.push(format!("{name} is not used: a --witness has no Redis"));
    }
}

/// Two listeners of this pod must not use the same port.
fn ports(read: &mut Reader<'_>, config: &Config) {
    let ours = config.ports();
    for (at, (flag, port)) in ours.iter().enumerate() {
        if let Some((other, _)) = ours.iter().take(at).find(|(_, taken)| taken == port) {
            read.error(flag, format!("{port} is the port of {other} too: give each its own"));
        }
        if *port == config.redis.port() && !config.witness {
            read.error(
                flag,
                format!("{port} is the port of Redis (--redis {}): give another", config.redis),
            );
        }
    }
}
