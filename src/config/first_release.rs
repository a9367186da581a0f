//! The names under which the first release (`bac9fb5`) offered settings that have moved since. Rust
//! programs that were written for it still read and set them.

/// The name of [`TlsFiles`](hive_redis::client::TlsFiles) in the first release.
pub use hive_redis::client::TlsFiles as RedisTls;

use crate::Config;

impl Config {
    /// Moves what a program has set under a name of the first release to the field that a node
    /// reads. If the program has set both, the newer field wins.
    #[doc(hidden)]
    pub fn apply_first_release_fields(&mut self) {
        fn apply<T: PartialEq>(field: &mut T, old_field: T, parsed: T) {
            if *field == parsed {
                *field = old_field;
            }
        }
        let (forwarding, process) = self.as_parsed;
        apply(&mut self.forwarding.threads, self.proxy_threads, forwarding.threads);
        apply(&mut self.forwarding.splice, self.splice, forwarding.splice);
        apply(&mut self.forwarding.move_sessions, self.move_sessions, forwarding.move_sessions);
        apply(&mut self.process.log_format, self.log_format, process.log_format);
        apply(&mut self.process.log_level, self.log_level, process.log_level);
        apply(&mut self.process.dns_server, self.dns_server, process.dns_server);
    }
}

/// The defaults of the flags of the first release. Each constant has the name of its flag.
pub mod defaults {
    pub const BIND: &str = "::";
    pub const PEER_PORT: &str = "6390";
    pub const PROXY_PORT: &str = "6380";
    pub const READ_PORT: &str = "6381";
    pub const HTTP_PORT: &str = "6391";
    pub const REDIS: &str = "127.0.0.1:6379";
    pub const REDIS_MEMORY_LIMIT: &str = "0";
    pub const HEARTBEAT: &str = "200ms";
    pub const PEER_TIMEOUT: &str = "1s";
    pub const REDIS_TIMEOUT: &str = "7s";
    pub const ELECTION_TIMEOUT: &str = "250ms";
    pub const BOOTSTRAP_TIMEOUT: &str = "10s";
    pub const HOLD_TIMEOUT: &str = "10s";
    pub const DRAIN_TIMEOUT: &str = "15s";
    pub const LAST_COPY_TIMEOUT: &str = "60s";
    pub const QUORUM: &str = "1";
    pub const MIN_REPLICAS_TO_WRITE: &str = "0";
    pub const RESCUE_MAX_BYTES: &str = "1GiB";
    pub const PRIORITY: &str = "100";
    pub const PROXY_THREADS: &str = "2";
    pub const SPLICE: &str = "auto";
    pub const MOVE_SESSIONS: &str = "on";
    pub const MAX_CLIENTS: &str = "10000";
    pub const SENTINEL_PORT: &str = "0";
    pub const SENTINEL_NAME: &str = "mymaster";
    pub const SENTINEL_ANNOUNCE: &str = "proxy";
    pub const LOG_LEVEL: &str = "info";
    pub const NAME: &str = crate::DEFAULT_NAME;
}
