//! Every field is read, and no odd value of one makes a Redis unusable.

use hive_election::{Id, RedisAddr};
use proptest::prelude::*;

use super::*;

pub(crate) const REPLICA: &str = "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\n\
    run_id:1111111111111111111111111111111111111111\r\nuptime_in_seconds:7\r\n\
    # Memory\r\nused_memory:9000\r\nused_memory_dataset:4096\r\nmaxmemory:0\r\n# Persistence\r\nloading:0\r\nasync_loading:0\r\n\
    rdb_changes_since_last_save:3\r\nrdb_last_bgsave_status:ok\r\naof_last_write_status:ok\r\n# Replication\r\nrole:slave\r\n\
    master_host:10.0.0.9\r\nmaster_port:6379\r\nmaster_link_status:up\r\n\
    master_sync_in_progress:0\r\nslave_repl_offset:17\r\nconnected_slaves:0\r\n\
    master_replid:2222222222222222222222222222222222222222\r\n\
    master_replid2:0000000000000000000000000000000000000000\r\nmaster_repl_offset:16\r\n\
    second_repl_offset:-1\r\nrepl_backlog_active:1\r\n# Cluster\r\ncluster_enabled:0\r\n\
    # Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\ndb11:keys=4,expires=0,avg_ttl=0\r\n";

fn without(name: &str) -> String {
    REPLICA.lines().filter(|line| !line.starts_with(name)).map(|l| format!("{l}\r\n")).collect()
}

fn with(name: &str, value: &str) -> String {
    let text = without(&format!("{name}:"));
    format!("{text}{name}:{value}\r\n")
}

#[test]
fn reads_every_part_of_a_replicas_passport() {
    let passport = Info::parse(REPLICA).expect("complete").passport;
    let expected = Passport {
        run_id: Id([0x11; 20]),
        version: Version { major: 7, minor: 0, patch: 15 },
        role: RedisRole::Replica,
        loading: false,
        loaded_bytes: 0,
        backlog: true,
        offset: 16,
        keys: 7,
        dataset_bytes: 4096,
        replid: Id([0x22; 20]),
        replid2: Id::NONE,
        second_offset: 0,
        upstream: Some(RedisAddr::new([10, 0, 0, 9].into(), 6379)),
        link_up: true,
        syncing: false,
        replicas: 0,
    };
    assert_eq!(passport, expected);
    assert_eq!(Info::parse(REPLICA).map(|info| info.databases), Ok(12));
}

#[test]
fn nothing_is_invented_for_a_needed_field() {
    for name in NEEDED {
        let error = Info::parse(&without(&format!("{name}:"))).expect_err(name);
        assert_eq!(error, InfoError::Missing(name));
        for value in ["", "-2", "1e3", "text", "18446744073709551615", &"9".repeat(10_000)] {
            assert_eq!(
                Info::parse(&with(name, value)),
                Err(InfoError::Invalid(name)),
                "{value:.30}"
            );
        }
    }
}

/// What real servers say: a master with a replica, and that replica.
const REAL: [(&str, &str); 6] = [
    ("redis-6.2-master", include_str!("../../../tests/corpus/info/redis-6-2-master")),
    ("redis-6.2-replica", include_str!("../../../tests/corpus/info/redis-6-2-replica")),
    ("redis-8.2-master", include_str!("../../../tests/corpus/info/redis-8-2-master")),
    ("redis-8.2-replica", include_str!("../../../tests/corpus/info/redis-8-2-replica")),
    ("valkey-9.1-master", include_str!("../../../tests/corpus/info/valkey-9-1-master")),
    ("valkey-9.1-replica", include_str!("../../../tests/corpus/info/valkey-9-1-replica")),
];

/// The fields of a text by name, without those that are needed.
fn unneeded(text: &str) -> Vec<&str> {
    let names = text.lines().filter_map(|line| Some(line.split_once(':')?.0));
    names.filter(|name| !NEEDED.contains(name)).collect()
}

/// The text with this field replaced: gone, or with another value.
fn replaced(text: &str, name: &str, value: Option<&str>) -> String {
    let line = |line: &str| match (line.split_once(':'), value) {
        (Some((found, _)), None) if found == name => String::new(),
        (Some((found, _)), Some(value)) if found == name => format!("{name}:{value}\r\n"),
        _ => format!("{line}\r\n"),
    };
    text.lines().map(line).collect()
}

/// What may never come of a value that no Redis can have.
fn stays_plausible(text: &str, real: &Info, what: &str) {
    let info = Info::parse(text).unwrap_or_else(|error| panic!("{what}: {error}"));
    let (it, real) = (&info.passport, &real.passport);
    let identity =
        |it: &Passport| (it.run_id, it.role, it.replid, it.offset, it.loading, it.backlog);
    assert_eq!(identity(it), identity(real), "{what}");
    assert!(it.dataset_bytes <= 1 << 20, "{what}: a data set of {} bytes", it.dataset_bytes);
    assert!(it.keys <= 1 << 20, "{what}: {} keys", it.keys);
    let memory = [info.memory.used, info.memory.resident, info.memory.max, info.memory.system];
    assert!(memory.iter().all(|bytes| *bytes <= 1 << 47), "{what}: {memory:?}");
}

#[test]
fn no_odd_value_of_any_other_field_makes_a_redis_unusable() {
    let (long, lines) = ("x".repeat(10_000), ",".repeat(1000));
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
        Some(&lines),
    ];
    for (server, text) in REAL {
        let real = Info::parse(text).expect(server);
        assert!(real.passport.keys == 20 && real.passport.dataset_bytes > 0, "{server}");
        let names = unneeded(text);
        assert!(names.len() > 100, "{server}: {}", names.len());
        for name in names {
            for value in values {
                let what = format!("{server}, {name}:{:.30}", value.unwrap_or("missing"));
                stays_plausible(&replaced(text, name, value), &real, &what);
            }
        }
    }
}

/// While the buffers of its clients shrink a Redis prints the size of its data as about 2^64.
#[test]
fn a_size_that_underflowed_never_outweighs_another() {
    for (server, text) in REAL {
        for odd in [u64::MAX, u64::MAX - (300 << 20), 900 << 20] {
            let text = replaced(text, "used_memory_dataset", Some(&odd.to_string()));
            assert_eq!(
                Info::parse(&text).expect(server).passport.dataset_bytes,
                0,
                "{server}: {odd}"
            );
        }
    }
}

#[test]
fn an_uptime_is_unknown_after_the_clock_was_set_back() {
    let uptime = |value| Info::parse(&with("uptime_in_seconds", value)).expect("usable").uptime;
    assert_eq!(uptime("-3600"), None);
    assert_eq!(uptime("3600"), Some(Duration::from_secs(3600)));
}

#[test]
fn a_database_with_an_odd_count_still_has_keys() {
    for line in ["db3:keys=x,expires=0", "db3:", "db3:keys=-1", "db3:keys=18446744073709551615"] {
        let text = format!("{}{line}\r\n", without("db"));
        assert_eq!(Info::parse(&text).expect("usable").passport.keys, 1, "{line}");
    }
}

#[test]
fn replicas_are_read_as_far_as_they_can_be() {
    let text = without("nothing")
        + "slave0:ip=10.0.0.2,port=6379,state=online,offset=17,lag=0\r\n\
           slave1:ip=10.0.0.3,port=0,state=send_bulk,offset=0,lag=0\r\n\
           slave2:ip=10.0.0.4,port=6379,state=wait_bgsave,offset=0,lag=0\r\n\
           slave3:nonsense\r\n";
    let attached = Info::parse(&text).expect("readable").attached;
    let read: Vec<_> =
        attached.iter().map(|it| (it.name.as_str(), it.online, it.acknowledged)).collect();
    assert_eq!(read, [("10.0.0.2:6379", true, 17), ("10.0.0.4:6379", false, 0)]);
    assert!(attached.iter().all(|it| it.ack_age == Some(Duration::ZERO)));
}

#[test]
fn copies_are_counted_where_they_are_told() {
    assert_eq!(Info::parse(REPLICA).expect("readable").syncs, None);
    let counts = "sync_full:2\r\nsync_partial_ok:3\r\nsync_partial_err:4\r\n";
    let read = |ago: &str| {
        let text = with("master_last_io_seconds_ago", ago) + counts;
        Info::parse(&text).expect("readable")
    };
    assert_eq!(read("5").syncs, Some(Syncs { full: 2, partial: 3, partial_refused: 4 }));
    assert_eq!(read("5").master_silent, Some(Duration::from_secs(5)));
    assert_eq!(read("-1").master_silent, None);
}

#[test]
fn connections_are_told_or_unknown() {
    assert_eq!(Info::parse(REPLICA).expect("readable").clients, None);
    let text = with("connected_clients", "12") + "maxclients:10000\r\n";
    let clients = Info::parse(&text).expect("readable").clients;
    assert_eq!(clients, Some(Clients { connected: 12, max: 10_000 }));
    let text = with("connected_clients", "many") + "maxclients:10000\r\n";
    assert_eq!(Info::parse(&text).expect("readable").clients, None);
}

#[test]
fn a_master_without_memory_for_writes_is_full() {
    let memory = |used| Memory { used, uncounted: 50, max: 1000, ..Memory::default() };
    assert!(!memory(1050).is_full(), "buffers of replicas do not count");
    assert!(memory(1051).is_full());
    assert!(!Memory { evicts: true, ..memory(2000) }.is_full());
    assert!(!Memory { max: 0, ..memory(2000) }.is_full());
}

#[test]
fn a_master_host_that_is_a_name_is_no_address() {
    let info = Info::parse(&with("master_host", "redis-0.redis")).expect("readable");
    assert_eq!(info.passport.upstream, None);
}

#[test]
fn valkey_states_its_own_version_beside_the_one_it_is_compatible_with() {
    let info = Info::parse(&with("valkey_version", "9.1.2")).expect("readable");
    assert_eq!(info.passport.version, Version { major: 9, minor: 1, patch: 2 });
    assert!(info.valkey);
}

#[test]
fn versions_before_6_2_are_too_old_whatever_else_they_print() {
    let old = Version { major: 6, minor: 0, patch: 16 };
    assert_eq!(Info::parse("redis_version:6.0.16\r\n"), Err(InfoError::TooOld(old)));
    assert_eq!(version("8.4-rc1"), Err(InfoError::Invalid("redis_version")));
    assert_eq!(version("8.4.0-rc1"), Ok(Version { major: 8, minor: 4, patch: 0 }));
}

#[test]
fn a_load_states_how_far_it_is() {
    let text = with("loading", "1") + "loading_loaded_bytes:77\r\n";
    let passport = Info::parse(&text).expect("readable").passport;
    assert_eq!((passport.loading, passport.loaded_bytes), (true, 77));
    let text = with("async_loading", "1") + "loading_loaded_bytes:78\r\n";
    let passport = Info::parse(&text).expect("readable").passport;
    assert_eq!((passport.loading, passport.loaded_bytes), (true, 78));
}

#[test]
fn a_sync_states_how_far_it_is_and_moves_while_what_came_is_loaded() {
    let text = with("master_sync_in_progress", "1") + "master_sync_read_bytes:500\r\n";
    let passport = Info::parse(&text).expect("readable").passport;
    assert_eq!((passport.syncing, passport.loaded_bytes), (true, 500));
    let text = text.replace("\r\nloading:0", "\r\nloading:1") + "loading_loaded_bytes:20\r\n";
    let passport = Info::parse(&text).expect("readable").passport;
    assert_eq!((passport.syncing, passport.loading, passport.loaded_bytes), (true, true, 520));
}

proptest! {
    /// Several odd values at once, of any kind. A small number could be right.
    #[test]
    fn a_redis_whose_needed_fields_are_right_stays_usable(
        server in 0..REAL.len(),
        odd in proptest::collection::vec((any::<proptest::sample::Index>(), "[^\r\n]{0,40}|-[1-9][0-9]{0,24}|[1-9][0-9]{20,24}"), 1..20),
    ) {
        let (name, text) = REAL[server];
        let real = Info::parse(text).expect(name);
        let names = unneeded(text);
        let mut text = text.to_owned();
        for (at, value) in &odd {
            // Both sizes at once may be anything that a machine can have.
            let field = at.get(&names);
            if *field != "used_memory" {
                text = replaced(&text, field, Some(value));
            }
        }
        stays_plausible(&text, &real, &format!("{name}, {odd:?}"));
    }

    #[test]
    fn any_text_is_read_without_a_panic(text in "(?s).{0,400}", at in 0usize..900) {
        let _ = Info::parse(&text);
        let at = at.min(REPLICA.len());
        let _ = Info::parse(&format!("{}{text}{}", &REPLICA[..at], &REPLICA[at..]));
    }
}
