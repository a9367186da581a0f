//! The replies of the Sentinel port have the same types and fields as those of a real Sentinel.

use std::path::Path;
use std::process::{Command, Stdio};

use hive_test_support::client::connect_with_timeout;
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::ports::free_ports;
use hive_test_support::process::ChildGuard;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::find_server;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis::Value;

use super::harness::{TestSentinel, healthy_topology, topology_without_master};

/// A master, its replica, and two Sentinels.
struct RealSentinel {
    master: RedisServer,
    _replica: RedisServer,
    sentinels: [ChildGuard; 2],
    /// The port of the first Sentinel.
    port: u16,
    _dir: TempDir,
}

impl RealSentinel {
    fn start(binary: &Path) -> RealSentinel {
        let flags = ["--save", "", "--repl-diskless-sync-delay", "0"];
        let [master, replica] = [(); 2].map(|()| RedisServer::on_localhost(binary, &flags));
        // A Sentinel that finds no replica asks the master again only after 10 s.
        replica.follow(&master);
        wait::until("the replica is online", || master.info().contains("state=online"));
        let (dir, ports) = (temp_dir(), free_ports());
        let sentinels = ports.map(|port| {
            // A slow server must not count as down, which would change its fields.
            let config = format!(
                "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor mymaster 127.0.0.1 {} 1\n\
                 sentinel down-after-milliseconds mymaster 3600000\n",
                dir.display(),
                master.addr.port,
            );
            let mut command = Command::new(binary);
            command.arg(dir.write(&format!("{port}.conf"), config)).arg("--sentinel");
            ChildGuard::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()))
        });
        RealSentinel { master, _replica: replica, sentinels, port: ports[0], _dir: dir }
    }

    fn query(&self, args: &[&str]) -> Value {
        query(self.port, args)
    }
}

/// Returns `Nil` if the server is not up yet, or replies with an error.
fn query(port: u16, args: &[&str]) -> Value {
    let connection = connect_with_timeout(([127, 0, 0, 1], port).into(), TIMEOUT);
    connection.and_then(|mut connection| send(&mut connection, args)).unwrap_or(Value::Nil)
}

/// The names in a flat list of names and values.
fn field_names(fields: &Value) -> Vec<String> {
    let text = |value: &Value| redis::from_redis_value_ref::<String>(value).unwrap_or_default();
    match fields {
        Value::Array(all) => all.iter().step_by(2).map(text).collect(),
        Value::Map(all) => all.iter().map(|(name, _)| text(name)).collect(),
        _ => Vec::new(),
    }
}

/// The value for this name in a flat list of names and values.
fn field_value(fields: &Value, name: &str) -> Option<String> {
    let Value::Array(all) = fields else { return None };
    let index = field_names(fields).iter().position(|found| found == name)?;
    redis::from_redis_value_ref(&all[2 * index + 1]).ok()
}

fn first_element(list: Value) -> Value {
    match list {
        Value::Array(mut all) if !all.is_empty() => all.remove(0),
        _ => Value::Nil,
    }
}

/// The sections of `INFO`, each with the names of its lines.
fn info_sections(port: u16) -> Vec<(String, Vec<String>)> {
    let text: String = redis::from_redis_value(query(port, &["INFO"])).unwrap_or_default();
    let mut sections: Vec<(String, Vec<String>)> = Vec::new();
    for line in text.lines() {
        if let Some(section) = line.strip_prefix("# ") {
            sections.push((section.to_owned(), Vec::new()));
        } else if let (Some((name, _)), Some(last)) = (line.split_once(':'), sections.last_mut()) {
            last.1.push(name.to_owned());
        }
    }
    sections
}

#[test]
fn the_fields_are_those_of_a_real_sentinel() {
    // The Sentinel port imitates this version. Later ones have added lines to `INFO`.
    let Some(binary) = find_server("redis-7.0") else { return };
    let mut real = RealSentinel::start(&binary);
    let port = TestSentinel::start();
    port.sentinel.publish(healthy_topology(1));
    let our_port = port.sentinel.addr.port();
    wait::until("the Sentinels know each other and the replica", || {
        let master = real.query(&["SENTINEL", "MASTER", "mymaster"]);
        let count = |name| field_value(&master, name).is_some_and(|count| count == "1");
        let flags = |request| {
            field_value(&first_element(real.query(&["SENTINEL", request, "mymaster"])), "flags")
        };
        count("num-slaves")
            && count("num-other-sentinels")
            && flags("REPLICAS").as_deref() == Some("slave")
            && flags("SENTINELS").as_deref() == Some("sentinel")
    });
    for request in [
        &["SENTINEL", "MASTERS"][..],
        &["SENTINEL", "REPLICAS", "mymaster"],
        &["SENTINEL", "SLAVES", "mymaster"],
        &["SENTINEL", "SENTINELS", "mymaster"],
    ] {
        let (theirs, ours) =
            (first_element(real.query(request)), first_element(query(our_port, request)));
        assert!(field_names(&theirs).len() > 10, "{request:?}: {theirs:?}");
        assert_eq!(field_names(&ours), field_names(&theirs), "{request:?}");
        assert_eq!(field_value(&ours, "flags"), field_value(&theirs, "flags"), "{request:?}");
    }
    let hello = |port| field_names(&query(port, &["HELLO"]));
    assert_eq!(hello(our_port), hello(real.port));
    for request in [&["ROLE"][..], &["SENTINEL", "CKQUORUM", "x"], &["SENTINEL", "MASTER", "x"]] {
        assert_eq!(query(our_port, request), real.query(request), "{request:?}");
    }
    assert_same_info(our_port, real.port);
    assert_same_fields_when_down(&mut real, &port);
}

/// What client libraries send to a Sentinel with their various options, and some mistakes.
const LIBRARY_REQUESTS: &[&str] = &[
    "PING",
    "ROLE",
    "INFO SERVER",
    "CLIENT ID",
    "CLIENT SETNAME shop",
    "CLIENT SETINFO LIB-NAME go-redis(,go1.26)",
    "CLIENT SETINFO LIB-VER 9.24.0",
    "CLIENT TRACKING ON",
    "CLIENT TRACKING ON OPTIN",
    "CLIENT TRACKING ON OPTOUT NOLOOP",
    "CLIENT TRACKING ON PREFIX a: PREFIX b: BCAST",
    "client tracking off",
    "CLIENT TRACKING",
    "CLIENT TRACKING MAYBE",
    "CLIENT NO-EVICT ON",
    "CLIENT NO-EVICT MAYBE",
    "CLIENT MAINT_NOTIFICATIONS ON",
    "SELECT 1",
    "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster",
    "SENTINEL GET-MASTER-ADDR-BY-NAME other",
    "SENTINEL MASTER mymaster",
    "SENTINEL MASTERS",
    "SENTINEL MYID",
];

const VALKEY_REQUESTS: &[&str] = &[
    "SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster",
    "SENTINEL GET-PRIMARY-ADDR-BY-NAME other",
    "SENTINEL PRIMARY mymaster",
    "SENTINEL PRIMARY other",
    "SENTINEL PRIMARY",
    "SENTINEL PRIMARIES",
];

/// The reply on a new connection, without the strings and numbers that differ between servers.
fn reply_shape(port: u16, protocol: &str, request: &str) -> String {
    fn shape(value: &Value) -> String {
        match value {
            Value::Int(_) => "integer".to_owned(),
            // Our `INFO` is a verbatim string in RESP3, as in Redis. Libraries read both.
            Value::BulkString(_) | Value::VerbatimString { .. } => "string".to_owned(),
            Value::Array(all) => format!("{:?}", all.iter().map(shape).collect::<Vec<_>>()),
            Value::Map(_) => field_names(value).join(" "),
            other => format!("{other:?}"),
        }
    }
    let mut connection =
        connect_with_timeout(([127, 0, 0, 1], port).into(), TIMEOUT).expect("the port listens");
    let _: Value = send(&mut connection, &["HELLO", protocol]).expect("a known protocol");
    let args: Vec<_> = request.split(' ').collect();
    send(&mut connection, &args).map_or_else(|error| error.to_string(), |reply| shape(&reply))
}

#[test]
fn libraries_get_the_replies_of_the_newest_sentinels() {
    let ours = TestSentinel::start();
    ours.sentinel.publish(healthy_topology(1));
    for (server, own_requests) in [("newest", &[][..]), ("valkey", VALKEY_REQUESTS)] {
        let Some(binary) = find_server(server) else { continue };
        let real = RealSentinel::start(&binary);
        wait::until("the Sentinel answers", || real.query(&["PING"]) != Value::Nil);
        for request in LIBRARY_REQUESTS.iter().chain(own_requests) {
            for protocol in ["2", "3"] {
                assert_eq!(
                    reply_shape(ours.sentinel.addr.port(), protocol, request),
                    reply_shape(real.port, protocol, request),
                    "{server}, RESP{protocol}: {request}"
                );
            }
        }
    }
}

/// A real Sentinel has every line of our `INFO` but `redis_hive_version`, and our section
/// `Sentinel` is complete.
#[track_caller]
fn assert_same_info(ours: u16, theirs: u16) {
    let (ours, theirs) = (info_sections(ours), info_sections(theirs));
    assert!(ours.len() >= 4, "{ours:?}");
    for (section, lines) in ours {
        let (_, known) = theirs
            .iter()
            .find(|(name, _)| *name == section)
            .expect("a real Sentinel has this section");
        if section == "Sentinel" {
            assert_eq!(lines, *known);
        }
        let is_unknown = |line: &&String| !known.contains(line) && *line != "redis_hive_version";
        assert_eq!(lines.iter().find(is_unknown), None, "{section}");
    }
}

/// A master that is down has more fields.
#[track_caller]
fn assert_same_fields_when_down(real: &mut RealSentinel, port: &TestSentinel) {
    // A failover needs both Sentinels, so the master stays down.
    real.sentinels[1].stop();
    real.master.kill();
    real.query(&["SENTINEL", "SET", "mymaster", "down-after-milliseconds", "100"]);
    port.sentinel.publish(topology_without_master());
    let request = ["SENTINEL", "MASTER", "mymaster"];
    wait::until("the real Sentinel finds its master down", || {
        field_value(&real.query(&request), "o-down-time").is_some()
    });
    let (mut theirs, ours) = (
        field_names(&real.query(&request)),
        field_names(&query(port.sentinel.addr.port(), &request)),
    );
    // The real Sentinel has this field while it attempts a failover.
    theirs.retain(|name| name != "failover-state");
    assert_eq!(ours, theirs);
}
