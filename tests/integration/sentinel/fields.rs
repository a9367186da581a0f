//! The names of all fields, compared with a real Sentinel.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::ports::free_ports;
use hive_test_support::prerequisites::find_redis;
use hive_test_support::process::ChildGuard;
use hive_test_support::wait;
use redis::Value;

use super::talk::{TestSentinel, healthy_topology, topology_without_master};

/// A master, its replica, and two Sentinels, in a folder of their own.
struct RealSentinel {
    _servers: Vec<ChildGuard>,
    ports: [u16; 4],
    _dir: TempDir,
}

impl RealSentinel {
    /// `None`, with a message, if there is no server.
    fn start() -> Option<RealSentinel> {
        let binary = find_redis()?;
        let ports: [u16; 4] = free_ports();
        let [master, replica, ..] = ports;
        let dir = temp_dir();
        let mut servers = vec![
            spawn_server(&binary, &dir, &format!("port {master}\n"), &[]),
            spawn_server(
                &binary,
                &dir,
                &format!("port {replica}\nreplicaof 127.0.0.1 {master}\n"),
                &[],
            ),
        ];
        // A Sentinel that asks the master before the replica is there asks again after 10 s.
        wait::until("the replica has its copy", || {
            let replication = query(master, &["INFO", "replication"]);
            let text: String = redis::from_redis_value(replication).unwrap_or_default();
            text.contains("state=online")
        });
        for port in &ports[2..] {
            let config = format!(
                "port {port}\nsentinel monitor mymaster 127.0.0.1 {master} 1\n\
                 sentinel down-after-milliseconds mymaster 1000\n"
            );
            servers.push(spawn_server(&binary, &dir, &config, &["--sentinel"]));
        }
        Some(RealSentinel { _servers: servers, ports, _dir: dir })
    }

    fn query(&self, args: &[&str]) -> Value {
        query(self.ports[2], args)
    }
}

fn spawn_server(binary: &Path, dir: &Path, config: &str, flags: &[&str]) -> ChildGuard {
    // The port is in its first line.
    let file = dir.join(config.lines().next().expect("a line").replace(' ', "-") + ".conf");
    let config = format!("{config}bind 127.0.0.1\nsave \"\"\ndir {}\n", dir.display());
    let config = if flags.is_empty() { config } else { config.replace("save \"\"\n", "") };
    fs::write(&file, config).expect("a configuration");
    let mut command = Command::new(binary);
    let null = || Stdio::null();
    command.arg(&file).args(flags).stdin(null()).stdout(null()).stderr(null());
    ChildGuard::spawn(&mut command)
}

fn query(port: u16, args: &[&str]) -> Value {
    let reply = || -> redis::RedisResult<Value> {
        let client = redis::Client::open(("127.0.0.1", port))?;
        let mut command = redis::Cmd::new();
        args.iter().for_each(|arg| {
            command.arg(arg);
        });
        command.query(&mut client.get_connection()?)
    };
    reply().unwrap_or(Value::Nil)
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

/// The value of a name in such a list.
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
    let Some(real) = RealSentinel::start() else { return };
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
    assert_eq!(hello(our_port), hello(real.ports[2]));
    for request in [&["ROLE"][..], &["SENTINEL", "CKQUORUM", "x"], &["SENTINEL", "MASTER", "x"]] {
        assert_eq!(query(our_port, request), real.query(request), "{request:?}");
    }
    assert_same_info(our_port, real.ports[2]);
    assert_same_fields_when_down(&real, &port);
}

/// Every line of ours is one of theirs but our version, and of `# Sentinel` all are there.
#[track_caller]
fn assert_same_info(ours: u16, theirs: u16) {
    let (ours, theirs) = (info_sections(ours), info_sections(theirs));
    assert!(ours.len() >= 4, "{ours:?}");
    for (section, lines) in ours {
        let (_, known) = theirs.iter().find(|(name, _)| *name == section).expect("a section");
        if section == "Sentinel" {
            assert_eq!(lines, *known);
        }
        let is_unknown = |line: &&String| !known.contains(line) && *line != "redis_hive_version";
        assert_eq!(lines.iter().find(is_unknown), None, "{section}");
    }
}

/// A master that is down has more fields.
#[track_caller]
fn assert_same_fields_when_down(real: &RealSentinel, port: &TestSentinel) {
    // Both Sentinels would be needed for a failover.
    query(real.ports[3], &["SHUTDOWN", "NOSAVE"]);
    query(real.ports[0], &["SHUTDOWN", "NOSAVE"]);
    port.sentinel.publish(topology_without_master());
    let request = ["SENTINEL", "MASTER", "mymaster"];
    wait::until("the real one is down", || {
        field_value(&real.query(&request), "o-down-time").is_some()
    });
    let (mut theirs, ours) = (
        field_names(&real.query(&request)),
        field_names(&query(port.sentinel.addr.port(), &request)),
    );
    // While it tries a failover, which it cannot finish.
    theirs.retain(|name| name != "failover-state");
    assert_eq!(ours, theirs);
}
