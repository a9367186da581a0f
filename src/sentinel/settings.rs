//! The settings of the Sentinel port, and its limits for clients.

use std::sync::Arc;
use std::time::Duration;

use hive_secrets::Keyring;

#[derive(Clone, Debug)]
pub struct SentinelSettings {
    /// `--sentinel-name`: the name of the master that clients ask for.
    pub name: String,
    /// Identifies this node as a Sentinel: forty hexadecimal digits.
    pub id: String,
    /// Identifies this start of the sidecar: forty hexadecimal digits.
    pub run_id: String,
    /// `--quorum`; 1 means that no quorum is required.
    pub quorum: u32,
    /// Reported as `down-after-milliseconds`: how long a node may be silent before it counts as
    /// down.
    pub down_after: Duration,
    /// Reported as `failover-timeout`.
    pub failover_timeout: Duration,
    /// The secrets that `AUTH` accepts. No command requires a login.
    pub keyring: Keyring,
    /// `AUTH` also accepts the password of Redis.
    pub redis_password: RedisPasswordCheck,
    pub limits: SentinelLimits,
}

/// Checks whether a text is the password of Redis. Many clients, such as those in Bitnami's chart,
/// send the same password to Redis and to the Sentinels.
#[derive(Clone)]
pub struct RedisPasswordCheck(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl RedisPasswordCheck {
    /// `accepts` is called for every check, because the password may change.
    pub fn new(accepts: impl Fn(&str) -> bool + Send + Sync + 'static) -> RedisPasswordCheck {
        RedisPasswordCheck(Arc::new(accepts))
    }

    pub(crate) fn accepts(&self, password: &str) -> bool {
        (self.0)(password)
    }

    /// The check for a Redis without a password.
    pub fn none() -> RedisPasswordCheck {
        RedisPasswordCheck::new(|_| false)
    }
}

impl std::fmt::Debug for RedisPasswordCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RedisPassword")
    }
}

/// Limits for clients. The parser also limits a request to 8 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentinelLimits {
    /// Further connections receive an error and are closed.
    pub max_connections: usize,
    /// How long a client may take to complete a request, and to send its first one.
    pub request_timeout: Duration,
    /// A client without subscriptions is closed after this time without a request.
    pub idle_timeout: Duration,
    /// A client that does not read for this long is closed.
    pub write_timeout: Duration,
    /// A subscriber is closed if more events than this wait for it.
    pub max_queued_events: usize,
}

impl SentinelLimits {
    pub const MAX_CONNECTIONS: usize = 1024;
}

impl Default for SentinelLimits {
    fn default() -> SentinelLimits {
        SentinelLimits {
            max_connections: SentinelLimits::MAX_CONNECTIONS,
            request_timeout: Duration::from_secs(10),
            // Client libraries keep their connection to a Sentinel open, and take its end for a
            // failure of the Sentinel.
            idle_timeout: Duration::from_secs(3600),
            write_timeout: Duration::from_secs(5),
            max_queued_events: 256,
        }
    }
}

/// The settings of a node in a hive of three with `--quorum 2`.
#[cfg(test)]
pub(crate) fn example_settings() -> SentinelSettings {
    SentinelSettings {
        name: "mymaster".to_owned(),
        id: "1".repeat(40),
        run_id: "2".repeat(40),
        quorum: 2,
        down_after: Duration::from_secs(1),
        failover_timeout: Duration::from_secs(10),
        keyring: Keyring::fixed(hive_secrets::Secrets::default()),
        redis_password: RedisPasswordCheck::none(),
        limits: SentinelLimits::default(),
    }
}
