//! The limits that `start-redis.sh` puts on the buffers of clients.

use std::io::{self, Write};
use std::net::TcpStream;

use hive_test_support::redis_server::send;
use hive_test_support::servers::{find_server, servers_with_volumes};
use hive_test_support::wait;

use super::start_redis::{FakeContainer, MODES, PASSWORD, config_echo_container, run_with};

const LIMIT: &str = "HIVE_REDIS_MEMORY_LIMIT";

#[test]
fn clients_get_half_of_the_room_above_maxmemory() {
    // The expected limits in MiB: for all clients together, and for the replies to one client.
    let cases = [
        ("1073741824", "maxmemory 512mb", Some(240), Some(240)),
        ("1GiB\r", "maxmemory 512mb\nrepl-backlog-size 1mb", Some(256), Some(256)),
        ("2048 Mi", "", Some(512), Some(512)),
        ("1GB", "maxmemory 0", Some(238), Some(238)),
        ("1GiB", "maxmemory 900mb", Some(128), Some(128)),
        ("1GiB", "client-output-buffer-limit pubsub 0 0 0", Some(256), Some(256)),
        ("1GiB", "client-output-buffer-limit pubsub 0 0 0 NORMAL 0 0 0", Some(256), None),
        ("1GiB", "MAXMEMORY-CLIENTS 0", None, None),
        ("1GiB", "maxmemory 4gb", None, None),
        ("much", "", None, None),
        ("0", "", None, None),
        ("", "", None, None),
    ];
    for mode in MODES {
        let container = config_echo_container().of(mode);
        for (limit, settings, all, one) in cases {
            container.write("conf/redis.conf", settings);
            let (messages, config) = run_with(&container, LIMIT, limit);
            assert!(!config.is_empty() && !messages.contains("buffer-limit"), "{messages}");
            let found = ["maxmemory-clients ", "client-output-buffer-limit normal "].map(|name| {
                let value = config.lines().find_map(|line| line.strip_prefix(name))?;
                Some(value.split(' ').next()?.parse::<u64>().ok()? >> 20)
            });
            assert_eq!(found, [all, one], "{mode:?}, {limit}: {settings}");
        }
    }
}

/// A master with this memory limit, and a `maxmemory` of half of it.
fn start_master(server: &str, limit_mib: u64) -> Option<FakeContainer> {
    let path = std::fs::canonicalize(find_server(server)?).expect("a program");
    let mut container = FakeContainer::new(Some((&path, "redis-server")));
    container.write("conf/redis.conf", &format!("maxmemory {}mb", limit_mib / 2));
    let mut command = container.command();
    command.env(LIMIT, format!("{limit_mib}MiB"));
    container.start_command(command);
    wait::until("Redis is promoted", || container.query(&[PASSWORD], &["REPLICAOF", "NO", "ONE"]));
    Some(container)
}

#[test]
fn neither_many_replies_nor_a_huge_one_exceed_the_memory_limit() {
    for (server, _) in servers_with_volumes() {
        let Some(container) = start_master(server, 64) else { continue };
        let connect = || container.connect(&[PASSWORD]).expect("a login");
        let mut bystander = connect();
        send(&mut bystander, &["HSET", "hash", "a", &"x".repeat(10_000)]).expect("a write");
        let read =
            |count: i32| redis::cmd("HRANDFIELD").arg(("hash", -count, "WITHVALUES")).clone();

        let mut readers = [(); 20].map(|()| connect());
        for reader in &mut readers {
            reader.send_packed_command(&read(1_000).get_packed_command()).expect("a request");
        }
        assert!(read(10_000).exec(&mut connect()).is_err(), "{server}");

        let info: redis::InfoDict = redis::cmd("INFO").query(&mut bystander).expect("an answer");
        let field = |name| info.get::<u64>(name).expect("a number");
        assert!(field("evicted_clients") > 0, "{server}");
        assert!(field("used_memory_peak") < 64 << 20, "{server}: {}", field("used_memory_peak"));
    }
}

#[test]
fn valkey_disconnects_a_subscriber_that_does_not_read_its_large_messages() {
    let Some(container) = start_master("valkey", 64) else { return };
    let [mut subscriber, mut publisher] =
        [(); 2].map(|()| container.connect(&[PASSWORD]).expect("a login"));
    send(&mut subscriber, &["SUBSCRIBE", "news"]).expect("a subscription");
    let publish = ["PUBLISH", "news", &"x".repeat(100_000)];
    let has_no_receiver = |_| send(&mut publisher, &publish) == Ok(redis::Value::Int(0));
    assert!((0..600).any(has_no_receiver));
}

#[test]
fn a_value_of_100_mib_fits_the_default_limit() {
    let value = vec![b'x'; 100 << 20];
    // Redis 6.2 would refuse to start with `maxmemory-clients`.
    for server in ["hive", "valkey", "oldest"] {
        let Some(container) = start_master(server, 1024) else { continue };
        let mut client = container.connect(&[PASSWORD]).expect("a login");
        redis::cmd("SET").arg("a").arg(&value).exec(&mut client).expect(server);
        // The client library needs minutes to parse such a reply in a debug build.
        let mut raw =
            TcpStream::connect(format!("{}:{}", container.ip, container.port)).expect(server);
        let requests =
            redis::pipe().cmd("AUTH").arg(PASSWORD).get("a").cmd("QUIT").get_packed_pipeline();
        raw.write_all(&requests).expect(server);
        assert!(io::copy(&mut raw, &mut io::sink()).expect(server) > value.len() as u64);
    }
}
