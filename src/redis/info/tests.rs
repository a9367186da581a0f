//! Every field is read, and no odd value of one makes a Redis unusable.

use hive_election::{HexId, RedisAddr};
use proptest::prelude::*;

use super::*;

pub(crate) const REPLICA_INFO: &str = "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\n\
    run_id:1111111111111111111111111111111111111111\r\nuptime_in_seconds:7\r\n\
    # Memory\r\nused_memory:9000\r\nused_memory_dataset:4096\r\nmaxmemory:0\r\n# Persistence\r\nloading:0\r\nasync_loading:0\r\n\
    rdb_changes_since_last_save:3\r\nrdb_last_bgsave_status:ok\r\naof_last_write_status:ok\r\n# Replication\r\nrole:slave\r\n\
    master_host:10.0.0.9\r\nmaster_port:6379\r\nmaster_link_status:up\r\n\
    master_sync_in_progress:0\r\nslave_repl_offset:17\r\nconnected_slaves:0\r\n\
    master_replid:2222222222222222222222222222222222222222\r\n\
    master_replid2:0000000000000000000000000000000000000000\r\nmaster_repl_offset:16\r\n\
    second_repl_offset:-1\r\nrepl_backlog_active:1\r\n# Cluster\r\ncluster_enabled:0\r\n\
    # Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\ndb11:keys=4,expires=0,avg_ttl=0\r\n";

fn without_field(name: &str) -> String {
    REPLICA_INFO
        .lines()
        .filter(|line| !line.starts_with(name))
        .map(|l| format!("{l}\r\n"))
        .collect()
}

fn with_field(name: &str, value: &str) -> String {
    let text = without_field(&format!("{name}:"));
    format!("{text}{name}:{value}\r\n")
}

#[test]
fn reads_every_field_of_a_replicas_replication_info() {
    let replication = RedisInfo::parse(REPLICA_INFO).expect("complete").replication;
    let expected = ReplicationInfo {
        run_id: HexId([0x11; 20]),
        version: Version { major: 7, minor: 0, patch: 15 },
        role: RedisRole::Replica,
        loading: false,
        loaded_bytes: 0,
        has_backlog: true,
        offset: 16,
        keys: 7,
        dataset_bytes: 4096,
        replid: HexId([0x22; 20]),
        replid2: HexId::NONE,
        second_offset: 0,
        upstream: Some(RedisAddr::new([10, 0, 0, 9].into(), 6379)),
        link_up: true,
        syncing: false,
        replicas: 0,
    };
    assert_eq!(replication, expected);
    assert_eq!(RedisInfo::parse(REPLICA_INFO).map(|info| info.databases), Ok(12));
}

#[test]
fn a_missing_or_invalid_required_field_is_an_error() {
    for name in REQUIRED_INFO_FIELDS {
        let error = RedisInfo::parse(&without_field(&format!("{name}:"))).expect_err(name);
        assert_eq!(error, InfoError::Missing(name));
        for value in ["", "-2", "1e3", "text", "18446744073709551615", &"9".repeat(10_000)] {
            assert_eq!(
                RedisInfo::parse(&with_field(name, value)),
                Err(InfoError::Invalid(name)),
                "{value:.30}"
            );
        }
    }
}

/// What real servers say: a master with a replica, and that replica.
const REAL_INFOS: [(&str, &str); 6] = [
    ("redis-6.2-master", include_str!("../../../tests/corpus/info/redis-6-2-master")),
    ("redis-6.2-replica", include_str!("../../../tests/corpus/info/redis-6-2-replica")),
    ("redis-8.2-master", include_str!("../../../tests/corpus/info/redis-8-2-master")),
    ("redis-8.2-replica", include_str!("../../../tests/corpus/info/redis-8-2-replica")),
    ("valkey-9.1-master", include_str!("../../../tests/corpus/info/valkey-9-1-master")),
    ("valkey-9.1-replica", include_str!("../../../tests/corpus/info/valkey-9-1-replica")),
];

/// The fields of a text by name, without those that are needed.
fn optional_fields(text: &str) -> Vec<&str> {
    let names = text.lines().filter_map(|line| Some(line.split_once(':')?.0));
    names.filter(|name| !REQUIRED_INFO_FIELDS.contains(name)).collect()
}

/// The text with this field replaced: gone, or with another value.
fn replace_field(text: &str, name: &str, value: Option<&str>) -> String {
    let line = |line: &str| match (line.split_once(':'), value) {
        (Some((key, _)), None) if key == name => String::new(),
        (Some((key, _)), Some(value)) if key == name => format!("{name}:{value}\r\n"),
        _ => format!("{line}\r\n"),
    };
    text.lines().map(line).collect()
}

/// What may never come of a value that no Redis can have.
fn assert_plausible(text: &str, real: &RedisInfo, context: &str) {
    let info = RedisInfo::parse(text).unwrap_or_else(|error| panic!("{context}: {error}"));
    let (it, real) = (&info.replication, &real.replication);
    let identity = |it: &ReplicationInfo| {
        (it.run_id, it.role, it.replid, it.offset, it.loading, it.has_backlog)
    };
    assert_eq!(identity(it), identity(real), "{context}");
    assert!(it.dataset_bytes <= 1 << 20, "{context}: a data set of {} bytes", it.dataset_bytes);
    assert!(it.keys <= 1 << 20, "{context}: {} keys", it.keys);
    let memory = [info.memory.used, info.memory.rss, info.memory.max, info.memory.total_system];
    assert!(memory.iter().all(|bytes| *bytes <= 1 << 47), "{context}: {memory:?}");
}

#[test]
fn no_invalid_optional_field_makes_a_redis_unusable() {
    let (long, commas) = ("x".repeat(10_000), ",".repeat(1000));
    let values = [
        None,
        Some(""),
        Some("-1"),
        Some("18446744073709551615"),
        Some("18446744073709551616"),
        Some("1e3"),
        Some("text"),
        Some("keys=18446744073709551615,expires=-1"),
        Some(&long),
        Some(&commas),
    ];
    for (server, text) in REAL_INFOS {
        let real = RedisInfo::parse(text).expect(server);
        assert!(real.replication.keys == 20 && real.replication.dataset_bytes > 0, "{server}");
        let names = optional_fields(text);
        assert!(names.len() > 100, "{server}: {}", names.len());
        for name in names {
            for value in values {
                let context = format!("{server}, {name}:{:.30}", value.unwrap_or("missing"));
                assert_plausible(&replace_field(text, name, value), &real, &context);
            }
        }
    }
}

/// While the buffers of its clients shrink a Redis prints the size of its data as about 2^64.
#[test]
fn a_size_that_underflowed_never_outweighs_another() {
    for (server, text) in REAL_INFOS {
        for invalid in [u64::MAX, u64::MAX - (300 << 20), 900 << 20] {
            let text = replace_field(text, "used_memory_dataset", Some(&invalid.to_string()));
            assert_eq!(
                RedisInfo::parse(&text).expect(server).replication.dataset_bytes,
                0,
                "{server}: {invalid}"
            );
        }
    }
}

#[test]
fn an_uptime_is_unknown_after_the_clock_was_set_back() {
    let uptime =
        |value| RedisInfo::parse(&with_field("uptime_in_seconds", value)).expect("usable").uptime;
    assert_eq!(uptime("-3600"), None);
    assert_eq!(uptime("3600"), Some(Duration::from_secs(3600)));
}

#[test]
fn a_database_with_an_invalid_count_still_has_keys() {
    for line in ["db3:keys=x,expires=0", "db3:", "db3:keys=-1", "db3:keys=18446744073709551615"] {
        let text = format!("{}{line}\r\n", without_field("db"));
        assert_eq!(RedisInfo::parse(&text).expect("usable").replication.keys, 1, "{line}");
    }
}

#[test]
fn replicas_are_read_as_far_as_they_can_be() {
    let text = without_field("nothing")
        + "slave0:ip=10.0.0.2,port=6379,state=online,offset=17,lag=0\r\n\
           slave1:ip=10.0.0.3,port=0,state=send_bulk,offset=0,lag=0\r\n\
           slave2:ip=10.0.0.4,port=6379,state=wait_bgsave,offset=0,lag=0\r\n\
           slave3:nonsense\r\n";
    let attached = RedisInfo::parse(&text).expect("readable").attached_replicas;
    let parsed: Vec<_> =
        attached.iter().map(|it| (it.name.as_str(), it.online, it.ack_offset)).collect();
    assert_eq!(parsed, [("10.0.0.2:6379", true, 17), ("10.0.0.4:6379", false, 0)]);
    assert!(attached.iter().all(|it| it.ack_age == Some(Duration::ZERO)));
}

#[test]
fn sync_counters_are_parsed_if_present() {
    assert_eq!(RedisInfo::parse(REPLICA_INFO).expect("readable").syncs, None);
    let counts = "sync_full:2\r\nsync_partial_ok:3\r\nsync_partial_err:4\r\n";
    let parse = |ago: &str| {
        let text = with_field("master_last_io_seconds_ago", ago) + counts;
        RedisInfo::parse(&text).expect("readable")
    };
    assert_eq!(parse("5").syncs, Some(SyncCounters { full: 2, partial: 3, partial_refused: 4 }));
    assert_eq!(parse("5").master_silence, Some(Duration::from_secs(5)));
    assert_eq!(parse("-1").master_silence, None);
}

#[test]
fn client_counts_are_parsed_or_unknown() {
    assert_eq!(RedisInfo::parse(REPLICA_INFO).expect("readable").clients, None);
    let text = with_field("connected_clients", "12") + "maxclients:10000\r\n";
    let clients = RedisInfo::parse(&text).expect("readable").clients;
    assert_eq!(clients, Some(ClientsInfo { connected: 12, max: 10_000 }));
    let text = with_field("connected_clients", "many") + "maxclients:10000\r\n";
    assert_eq!(RedisInfo::parse(&text).expect("readable").clients, None);
}

#[test]
fn a_master_without_memory_for_writes_is_full() {
    let memory =
        |used| MemoryInfo { used, not_counted_for_evict: 50, max: 1000, ..MemoryInfo::default() };
    assert!(!memory(1050).is_full(), "buffers of replicas do not count");
    assert!(memory(1051).is_full());
    assert!(!MemoryInfo { evicts: true, ..memory(2000) }.is_full());
    assert!(!MemoryInfo { max: 0, ..memory(2000) }.is_full());
}

#[test]
fn a_master_host_that_is_a_name_is_no_address() {
    let info = RedisInfo::parse(&with_field("master_host", "redis-0.redis")).expect("readable");
    assert_eq!(info.replication.upstream, None);
}

#[test]
fn valkey_version_takes_precedence_over_redis_version() {
    let info = RedisInfo::parse(&with_field("valkey_version", "9.1.2")).expect("readable");
    assert_eq!(info.replication.version, Version { major: 9, minor: 1, patch: 2 });
    assert!(info.valkey);
}

#[test]
fn versions_before_6_2_are_too_old_whatever_else_they_print() {
    let old = Version { major: 6, minor: 0, patch: 16 };
    assert_eq!(RedisInfo::parse("redis_version:6.0.16\r\n"), Err(InfoError::TooOld(old)));
    assert_eq!(parse_version("8.4-rc1"), Err(InfoError::Invalid("redis_version")));
    assert_eq!(parse_version("8.4.0-rc1"), Ok(Version { major: 8, minor: 4, patch: 0 }));
}

#[test]
fn loading_progress_is_parsed() {
    let text = with_field("loading", "1") + "loading_loaded_bytes:77\r\n";
    let replication = RedisInfo::parse(&text).expect("readable").replication;
    assert_eq!((replication.loading, replication.loaded_bytes), (true, 77));
    let text = with_field("async_loading", "1") + "loading_loaded_bytes:78\r\n";
    let replication = RedisInfo::parse(&text).expect("readable").replication;
    assert_eq!((replication.loading, replication.loaded_bytes), (true, 78));
}

#[test]
fn sync_progress_keeps_growing_while_the_copy_is_loaded() {
    let text = with_field("master_sync_in_progress", "1") + "master_sync_read_bytes:500\r\n";
    let replication = RedisInfo::parse(&text).expect("readable").replication;
    assert_eq!((replication.syncing, replication.loaded_bytes), (true, 500));
    let text = text.replace("\r\nloading:0", "\r\nloading:1") + "loading_loaded_bytes:20\r\n";
    let replication = RedisInfo::parse(&text).expect("readable").replication;
    assert_eq!(
        (replication.syncing, replication.loading, replication.loaded_bytes),
        (true, true, 520)
    );
}

proptest! {
    /// Several odd values at once, of any kind. A small number could be right.
    #[test]
    fn a_redis_with_valid_required_fields_stays_usable(
        server in 0..REAL_INFOS.len(),
        invalid in proptest::collection::vec((any::<proptest::sample::Index>(), "[^\r\n]{0,40}|-[1-9][0-9]{0,24}|[1-9][0-9]{20,24}"), 1..20),
    ) {
        let (name, text) = REAL_INFOS[server];
        let real = RedisInfo::parse(text).expect(name);
        let names = optional_fields(text);
        let mut text = text.to_owned();
        for (at, value) in &invalid {
            // Both sizes at once may be anything that a machine can have.
            let field = at.get(&names);
            if *field != "used_memory" {
                text = replace_field(&text, field, Some(value));
            }
        }
        assert_plausible(&text, &real, &format!("{name}, {invalid:?}"));
    }

    #[test]
    fn any_text_is_read_without_a_panic(text in "(?s).{0,400}", at in 0usize..900) {
        let _ = RedisInfo::parse(&text);
        let at = at.min(REPLICA_INFO.len());
        let _ = RedisInfo::parse(&format!("{}{text}{}", &REPLICA_INFO[..at], &REPLICA_INFO[at..]));
    }
}
