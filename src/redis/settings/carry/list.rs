//! Which settings are copied to the next master, which are only compared, and which are ignored.
//!
//! Clients change the copied ones at run time and rely on them, and they have the same meaning on every server. Replication
//! and persistence are set by redis-hive or the operator, and ports, addresses and TLS belong to the pod: they are ignored.
//! Copied passwords and users could restore access that was removed on purpose. All other settings are compared: a change
//! that the next master lacks is reported.

/// Settings that are copied. Unknown ones are skipped, because not every server has all of them.
pub(super) const COPIED_SETTINGS: &[&str] = &[
    // Applications wait for these events. Spring Session, for example, switches them on when it
    // starts.
    "notify-keyspace-events",
    // Applications rely on what is evicted when memory is short.
    "maxmemory-policy",
    "maxmemory-samples",
    "maxmemory-eviction-tenacity",
    "lfu-log-factor",
    "lfu-decay-time",
    // For finding slow commands.
    "slowlog-log-slower-than",
    "slowlog-max-len",
    "latency-monitor-threshold",
    "latency-tracking",
    "latency-tracking-info-percentiles",
    "commandlog-request-larger-than",
    "commandlog-large-request-max-len",
    "commandlog-reply-larger-than",
    "commandlog-large-reply-max-len",
    // Limits for clients and requests.
    "timeout",
    "tcp-keepalive",
    "proto-max-bulk-len",
    "client-query-buffer-limit",
    OUTPUT_BUFFER_SETTING,
    "maxmemory-clients",
    "tracking-table-max-keys",
    // How values are stored and deleted, by the names before 7.0, which later servers also accept.
    "hash-max-ziplist-entries",
    "hash-max-ziplist-value",
    "list-max-ziplist-size",
    "list-compress-depth",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "zset-max-ziplist-entries",
    "zset-max-ziplist-value",
    "hll-sparse-max-bytes",
    "stream-node-max-bytes",
    "stream-node-max-entries",
    "lazyfree-lazy-eviction",
    "lazyfree-lazy-expire",
    "lazyfree-lazy-server-del",
    "lazyfree-lazy-user-del",
    "lazyfree-lazy-user-flush",
];

/// The limits of clients, subscribers and replicas. Only the first two are copied: the node itself raises the last one.
const OUTPUT_BUFFER_SETTING: &str = "client-output-buffer-limit";

/// The beginnings of the names of settings that are ignored.
const IGNORED_PREFIXES: &[&str] = &[
    // Replication and Redis Cluster, whose settings the node uses for a text of its own.
    "cluster-",
    "dual-channel-",
    "import-mode",
    "master",
    "min-",
    "primary",
    "repl",
    "slave",
    // Persistence.
    "aof",
    "append",
    "auto-aof-",
    "dbfilename",
    "dir",
    "no-appendfsync-",
    "rdb",
    "save",
    "stop-writes-",
    // Addresses and access.
    "acl",
    "bind",
    "port",
    "protected-mode",
    "requirepass",
    "tls-",
    "unixsocket",
    // Other names of settings in this file.
    "commandlog-execution-",
    "commandlog-slow-",
    "hash-max-listpack-",
    "list-max-listpack-",
    "lua-time-limit",
    "zset-max-listpack-",
];

/// Patterns for `CONFIG GET` that match all settings but those of TLS and those with passwords.
pub(super) const ALL_SETTINGS_PATTERNS: &[&str] =
    &["[^mprt]*", "m[^a]*", "ma[^s]*", "p[^r]*", "pr[^i]*", "r[^e]*", "re[^q]*", "t[^l]*"];

/// Whether a change of this setting is reported if the next master lacks it.
pub(super) fn is_compared(name: &str) -> bool {
    !COPIED_SETTINGS.contains(&name)
        && !IGNORED_PREFIXES.iter().any(|ignored| name.starts_with(ignored))
}

/// Leaves out the part of a value that belongs to one server.
pub(super) fn portable_value(name: &str, value: String) -> String {
    if name != OUTPUT_BUFFER_SETTING {
        return value;
    }
    let fields: Vec<&str> = value.split_whitespace().collect();
    let limits = fields.chunks(4).filter(|it| !matches!(it.first(), Some(&"slave" | &"replica")));
    limits.flatten().copied().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_copied_compared_or_ignored() {
        for name in ["maxmemory", "maxclients", "hz", "loglevel", "search-timeout"] {
            assert!(is_compared(name), "{name}");
        }
        let ignored =
            ["replica-read-only", "cluster-announce-hostname", "masterauth", "save", "port"];
        for name in ignored.iter().chain(COPIED_SETTINGS) {
            assert!(!is_compared(name), "{name}");
        }
    }

    #[test]
    fn the_limit_of_replicas_is_not_copied() {
        let value = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";
        let portable = portable_value(OUTPUT_BUFFER_SETTING, value.to_owned());
        assert_eq!(portable, "normal 0 0 0 pubsub 33554432 8388608 60");
        assert_eq!(portable_value("save", "3600 1  300 100".to_owned()), "3600 1  300 100");
    }
}
