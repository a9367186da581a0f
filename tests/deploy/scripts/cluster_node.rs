//! `start-redis.sh` for a node of a cluster, with one server and no sidecar. `start_redis.rs` has
//! the guards that a hive and a cluster share.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use hive_test_support::files::copy_dir;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{ChildGuard, combined_output, run_for_stdout};
use hive_test_support::promql::{CLUSTER_DASHBOARD, parse_references, queries_of};
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::releases::stored_by;
use hive_test_support::servers::find_server;
use hive_test_support::snapshots::{Texts, assert_text};
use hive_test_support::{http, wait};

use super::start_redis::{
    FakeContainer, INCR_FILE, Mode, PASSWORD, config_echo_container, effective_config,
    install_script, run_with,
};

const NODES: &str = "data/nodes.conf";
const NOTES: &str = "data/start-redis.notes";
const RECORD: &str = "data/redis-hive.record";

fn node(server: &str) -> Option<FakeContainer> {
    Some(FakeContainer::with_volume(server)?.of(Mode::Cluster))
}

/// A node whose server only prints its settings.
fn echo_node() -> FakeContainer {
    let mut container = config_echo_container().of(Mode::Cluster);
    container.persistence = "aof";
    container
}

/// An [`echo_node`] with the volume that a release has left of the master of shard 0.
fn stored_node() -> FakeContainer {
    let container = echo_node();
    fs::remove_dir(container.dir.join("data")).expect("an empty folder");
    copy_dir(&stored_by("5962851e").join("cluster/shard0-0"), &container.dir.join("data"));
    container
}

fn text(container: &FakeContainer, file: &str) -> String {
    String::from_utf8(container.read(file)).expect("text")
}

/// All files but the notes.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path());
    let content = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), fs::read(path).expect("a file"))]),
    };
    paths.filter(|path| !path.ends_with(NOTES)).flat_map(content).collect()
}

#[track_caller]
fn refusal_without_change(container: &FakeContainer, command: &mut Command) -> String {
    let before = files(&container.dir.join("data"));
    let output = command.output().expect("a shell");
    let message = combined_output(&output);
    assert_eq!((output.status.code(), message.lines().count()), (Some(64), 1), "{message}");
    assert!(files(&container.dir.join("data")) == before, "{message}");
    message
}

#[test]
fn transactions_return_although_the_user_default_is_off_and_the_aof_is_torn() {
    let Some(mut container) = node("cluster") else { return };
    container.username = "hive";
    container.write("conf/redis.conf", "user default off\nuser app on >secret ~* +@all\n");
    container.start_as_master();
    container.child = None;
    container.append_to_aof("key", "value");
    let whole = container.read(INCR_FILE);
    for end in [&b""[..], b"*3\r\n$3\r\nSE\0\0\0"] {
        container.dir.write(INCR_FILE, [&whole, end].concat());
        container.start_as_master();
        assert_eq!(container.key_count(&["app", "secret"]), 1);
        assert_eq!(text(&container, NOTES), "lent \n");
        container.child = None;
    }
}

#[test]
fn always_in_the_settings_wins_and_the_backlog_takes_no_room_from_the_data() {
    let Some(mut container) = node("cluster") else { return };
    container.username = "hive";
    let settings =
        "\u{feff}appendfsync always\r\nmaxmemory 64mb\ndir /nowhere\nuser default-ro on >x";
    container.write("conf/redis.conf", settings);
    container.start_as_master();
    let mut sidecar = container.connect(&["hive", PASSWORD]).expect("a login");
    for (name, value) in [("appendfsync", "always"), ("maxmemory", &(68 << 20).to_string())] {
        let reply = send(&mut sidecar, &["CONFIG", "GET", name]).expect("a reply");
        assert_eq!(redis::from_redis_value::<Vec<String>>(reply).expect("a pair"), [name, value]);
    }
    for command in [&["FUNCTION", "DUMP"][..], &["CLIENT", "KILL", "TYPE", "replica"]] {
        send(&mut sidecar, command).expect("the sidecar has the right");
    }
    assert_eq!(send(&mut sidecar, &["GET", "key"]).expect_err("no keys").code(), Some("NOPERM"));
    assert_eq!(container.query(&[], &["DBSIZE"]).expect_err("no login").code(), Some("NOAUTH"));
}

#[test]
fn the_exporter_reports_what_the_dashboard_shows_and_cannot_change_the_cluster() {
    let Some(mut container) = node("cluster") else { return };
    let mut command = container.command();
    command.env("REDIS_EXPORTER_LOGIN_FILE", container.dir.join("login.json"));
    container.start_command(command);
    container.await_load();
    let passwords: BTreeMap<String, String> =
        serde_json::from_slice(&container.read("login.json")).expect("JSON");
    let login = ["redis-hive-exporter", &passwords["redis://127.0.0.1:6379"]];
    let refusal = container.query(&login, &["CLUSTER", "RESET"]).expect_err("it only reads");
    assert_eq!(refusal.code(), Some("NOPERM"));

    let Some(exporter) = find_tool("prometheus-redis-exporter") else { return };
    let address = format!("{}:9121", container.ip);
    let mut command = Command::new(exporter);
    command.env_clear().envs([("REDIS_USER", login[0]), ("REDIS_PASSWORD", login[1])]);
    command.env("REDIS_ADDR", format!("redis://{}:6379", container.ip));
    command.env("REDIS_EXPORTER_WEB_LISTEN_ADDRESS", &address).stderr(Stdio::null());
    let _exporter = ChildGuard::spawn(&mut command);
    let address = address.parse().expect("an address");
    let (_, page) =
        wait::until("metrics", || http::get(address, "/metrics", Duration::from_secs(5)));
    let selectors = queries_of(CLUSTER_DASHBOARD)
        .into_iter()
        .flat_map(|it| parse_references(&it.text).selectors);
    let names = selectors.map(|it| it.name).filter(|name| !name.starts_with("redis_hive"));
    for name in names.chain(["redis_cluster_known_nodes".to_owned()]) {
        assert!(page.contains(&format!("# TYPE {name} ")), "no {name} in {page}");
    }
}

/// A hive refuses each of these. The released script started a cluster with them.
#[test]
fn an_update_stops_no_running_cluster() {
    let mut texts = Texts::new("start_cluster_warnings");
    for (file, contents) in [
        ("conf/redis.conf", "include /etc/other.conf"),
        ("conf/redis.conf", "user default on >x ~* &* +@all"),
        ("conf/redis.conf", "user default on >x ~app:* +@all"),
        ("conf/redis.conf", "appendfsync no"),
        ("data/dump.rdb", "REDIS0011"),
    ] {
        let container = stored_node();
        container.write(file, contents);
        let (messages, config) = run_with(&container, "REDIS_MODULES", "");
        assert!(config.contains("cluster-enabled yes"), "{messages}");
        texts.add(contents, messages);
    }
    let container = stored_node();
    container.write("conf/a.conf", "bind 127.0.0.1");
    let (messages, config) = run_with(&container, "REDIS_PASSWORD_FILE", "");
    assert!(config.contains("cluster-enabled yes"), "{messages}");
    texts.add("bind 127.0.0.1", messages);
    assert!(!config.contains("bind *"), "without a password, Redis would accept any client");
}

/// Each setting of a hive's script is also one of a cluster, or is listed here with the reason.
#[test]
fn a_cluster_has_every_setting_of_a_hive_but_these() {
    const ONLY_IN_A_HIVE: [(&str, &str); 6] = [
        ("replicaof", "Redis refuses it in a cluster, where the side port is the fence"),
        ("replica-serve-stale-data", "a closed node has no clients"),
        ("repl-backlog-ttl", "only the election of a hive needs a backlog without replicas"),
        ("rdb-del-sync-files", "the script deletes full-sync.rdb, and loads no RDB file"),
        ("requirepass", "the rule of the user default has the passwords"),
        ("user redis-hive-exporter", "in a cluster that user has further rights"),
    ];
    let [hive, cluster] = [Mode::Hive, Mode::Cluster].map(|mode| {
        let container = echo_node().of(mode);
        install_script(&container, "bin/module.so", "");
        container.write("conf/redis.conf", "maxmemory 64mb\nbind localhost");
        let mut command = container.command();
        command.env("REDIS_MODULES", container.dir.join("bin"));
        command.env("REDIS_EXPORTER_LOGIN_FILE", container.dir.join("exporter.json"));
        run_for_stdout(&mut command, b"").replace(container.dir.to_str().expect("text"), "")
    });
    let missing: Vec<_> =
        hive.lines().filter(|it| !cluster.lines().any(|line| line == *it)).collect();
    assert_eq!(missing.len(), ONLY_IN_A_HIVE.len(), "{missing:?}");
    for (setting, _reason) in ONLY_IN_A_HIVE {
        assert!(missing.iter().any(|line| line.starts_with(setting)), "{setting}: {missing:?}");
    }
}

/// The released script read the files by name alone, and left the defaults to an included file.
#[test]
fn the_files_of_a_cluster_keep_their_order_and_an_included_file_its_effect() {
    let container = echo_node();
    install_script(&container, "bin/module.so", "");
    container.write("conf/redis.conf", "maxmemory 64mb\ninclude /etc/other.conf");
    let (_, config) =
        run_with(&container, "REDIS_MODULES", &container.dir.join("bin").to_string_lossy());
    let (before, after) = config.split_once("/redis.conf").expect("the file is read");
    for text in ["/a.conf", "cluster-node-timeout", "repl-backlog-size"] {
        assert!(before.contains(text) && !after.contains(text), "{text}: {config}");
    }
    assert!(!after.contains("maxmemory") && !after.contains("loadmodule"), "{config}");
}

#[test]
fn bad_and_foreign_files_get_one_error_and_stay() {
    let container = stored_node();
    let mut texts = Texts::new("start_cluster_volumes");
    let mut refused = |case: &str, command: &mut Command| {
        texts.add(case, refusal_without_change(&container, command));
    };
    refused("an empty shard", container.command().env("HIVE_SHARD", ""));
    refused("another shard", container.command().env("HIVE_SHARD", "1"));
    let mut of_hive = container.command();
    refused("a node of a hive", of_hive.env_remove("HIVE_SHARD"));
    refused("only HIVE_SHARDS", of_hive.env("HIVE_SHARDS", "3"));
    assert!(!container.dir.join(NOTES).exists(), "the volume of another node gets no note");
    let whole = text(&container, NODES);
    let without_epochs = &whole[..whole.find("vars").expect("the last line")];
    for damaged in [without_epochs, &whole.repeat(2), &whole.replace("8192-", "x")] {
        container.write(NODES, damaged);
        refused("a damaged table", &mut container.command());
        assert!(text(&container, NOTES).starts_with("failed "));
    }
    container.write(NODES, &whole);
    fs::remove_file(container.dir.join("data/appendonlydir/appendonly.aof.manifest")).unwrap();
    refused("no manifest", &mut container.command());
    // The volume of a hive, also with another `appenddirname`.
    fs::remove_file(container.dir.join(NODES)).expect("a file");
    container.write(RECORD, "of a hive");
    container.write("data/appendonlydir/appendonly.aof.manifest", "x");
    refused("a hive's volume", &mut container.command());
    fs::rename(container.dir.join("data/appendonlydir"), container.dir.join("data/aof")).unwrap();
    refused("a hive's volume with appenddirname", &mut container.command());
}

#[test]
fn the_sidecar_keeps_its_files_and_can_read_the_others() {
    let container = stored_node();
    run_for_stdout(Command::new("chmod").args(["-R", "go="]).arg(container.dir.join("data")), b"");
    for file in [RECORD, "data/temp-record.rdb", "data/temp-1.rdb"] {
        container.write(file, "x");
    }
    effective_config(&container);
    let exists = |file| container.dir.join(file).exists();
    assert!(exists(RECORD) && exists("data/temp-record.rdb") && !exists("data/temp-1.rdb"));
    for file in [NODES, INCR_FILE, "data/appendonlydir", "data/start-redis.loading"] {
        let mode = fs::metadata(container.dir.join(file)).expect("a file").permissions().mode();
        assert_eq!(mode & 0o047, 0o040, "{file}");
    }
    let new = echo_node();
    new.write(RECORD, "of an earlier node");
    effective_config(&new);
    assert!(!new.dir.join(RECORD).exists());
}

/// No installed server has this setting, and the other tests show that they start without it. The
/// fake server answers a wrong value as Redis does for each setting that takes `yes` or `no`.
#[test]
fn without_tls_the_protected_mode_of_the_bus_is_off_unless_the_settings_have_it() {
    const SETTING: &str = "cluster-bus-port-protected-mode";
    let container = echo_node();
    container.write("conf/redis.conf", &format!("{SETTING} yes"));
    assert!(!effective_config(&container).concat().contains(SETTING), "the server lacks it");
    let server = format!(
        r#"case $* in
        *--{SETTING}*) echo "argument must be 'yes' or 'no'" >&2; exit 1 ;;
        -) cat ;;
        esac"#
    );
    install_script(&container, "bin/redis-server", &server);
    let config = effective_config(&container).join("\n");
    let (before, after) = config.split_once("/redis.conf").expect("the file is read");
    assert!(before.contains(&format!("{SETTING} no\n")) && !after.contains(SETTING), "{config}");
    let (_, with_tls) = run_with(&container, "HIVE_REDIS_TLS", "true");
    assert!(with_tls.contains("tls-cluster yes") && !with_tls.contains(SETTING), "{with_tls}");
}

// Names and ports for clients

const HOSTNAME: (&str, &str) = ("HIVE_ANNOUNCE_HOSTNAME", "node-0.example.com");

/// Redirects would name `?` if the node preferred names before all others have one.
#[test]
fn a_node_announces_its_name_and_port_but_still_prefers_addresses() {
    let Some(mut container) = node("cluster") else { return };
    container.write("conf/redis.conf", "cluster-preferred-endpoint-type hostname");
    let mut command = container.command();
    command.envs([HOSTNAME, ("REDIS_ANNOUNCE_PORT", "30010")]);
    container.start_command(command);
    container.await_load();
    let reply = container.query(&[PASSWORD], &["CONFIG", "GET", "cluster-*"]).expect("a reply");
    let settings: BTreeMap<String, String> = redis::from_redis_value(reply).expect("pairs");
    for (name, value) in [
        ("announce-hostname", HOSTNAME.1),
        ("announce-client-port", "30010"),
        ("announce-client-tls-port", "30010"),
        ("announce-port", "6379"),
        ("preferred-endpoint-type", "ip"),
    ] {
        assert_eq!(settings[&format!("cluster-{name}")], value, "{name}");
    }
    let config = effective_config(&echo_node()).join("\n");
    assert!(!config.contains("hostname") && !config.contains("announce-client"), "{config}");
}

#[test]
fn a_name_or_a_port_that_cannot_work_gets_one_error() {
    let container = echo_node();
    let mut texts = Texts::new("start_cluster_names");
    let mut refused = |variables: &[(&str, &str)]| {
        let text = refusal_without_change(&container, container.command().envs(variables.to_vec()));
        texts.add(format!("{variables:?}"), text);
    };
    refused(&[(HOSTNAME.0, "$(POD).example.com")]);
    refused(&[("REDIS_ANNOUNCE_PORT", "30010")]);
    for port in ["0", "65536", "3001x"] {
        refused(&[HOSTNAME, ("REDIS_ANNOUNCE_PORT", port)]);
    }
    for version in ["Redis server v=8.8.0", "Redis server v=9.0.0", "Valkey server v=8.1.4"] {
        install_script(&container, "bin/redis-server", &format!("echo '{version} sha=0:0'"));
        refused(&[HOSTNAME, ("REDIS_ANNOUNCE_PORT", "65535")]);
    }
    for line in ["cluster-announce-client-ipv4 192.0.2.1", "\"Cluster-Announce-Client-IPv6\" ::1"] {
        container.write("conf/redis.conf", line);
        refused(&[]);
    }
}

// Addresses

/// The node is a replica. Each server first writes the file in its own format.
pub(super) fn assert_addresses_are_cleared(server: &str) {
    let Some(mut container) = node(server) else { return };
    container.start_as_master();
    container.child = None;
    let written = text(&container, NODES);
    let (id, rest) = written.split_once(' ').expect("this node");
    let [master, other, handshake] = ["a", "b", "c"].map(|digit| digit.repeat(40));
    let own_address = rest.split(' ').next().expect("an address");
    let fields = own_address.find(',').map_or("", |at| &own_address[at..]);
    let [fields, other_fields] = [&master, &other].map(|it| fields.replace(id, it));
    // No server listens on this port of the test's own address.
    let address = format!("{}:1@1", container.ip);
    container.write(
        NODES,
        &format!(
            "{master} {address}{fields} master - 0 0 5 connected 0-99 200\n\
             {id} {own_address} myself,slave {master} 0 0 5 connected\n\
             {other} {address}{other_fields} master,fail?,noaddr - 0 0 6 disconnected 100-199\n\
             {handshake} {address} handshake - 0 0 0 disconnected\n\
             vars currentEpoch 7 lastVoteEpoch 6\n"
        ),
    );
    for _ in 0..2 {
        container.start_as_master();
        let table = container.query(&[PASSWORD], &["CLUSTER", "NODES"]).expect("a reply");
        let table: String = redis::from_redis_value(table).expect("text");
        container.child = None;
        assert_eq!(table.lines().count(), 3, "{server}: {table}");
        for (id, end) in [(&master, "connected 0-99 200"), (&other, "connected 100-199")] {
            let line = table.lines().find(|it| it.starts_with(&format!("{id} 0.0.0.0:0@0")));
            let is_cleared = line.is_some_and(|it| !it.contains("noaddr") && it.ends_with(end));
            assert!(is_cleared, "{server}: {table}");
        }
        let file = text(&container, NODES);
        assert!(file.contains("vars currentEpoch 7 lastVoteEpoch 6"), "{server}: {file}");
        assert!(file.contains(&format!("{other} 0.0.0.0:0@0{other_fields} ")), "{server}: {file}");
    }
}

#[test]
fn a_node_starts_without_the_addresses_of_others() {
    assert_addresses_are_cleared("newest");
}

// Restores

/// An RDB file of Redis 7.0, which every server reads, with one key in each of these databases.
fn backup_with(databases: &[&str]) -> Option<Vec<u8>> {
    let server = RedisServer::master(&find_server("redis-7.0")?);
    let mut client = server.client();
    for database in databases {
        send(&mut client, &["SELECT", database]).expect("a database");
        send(&mut client, &["SET", "key", &"value".repeat(3)]).expect("a write");
    }
    send(&mut client, &["SAVE"]).expect("a file");
    fs::read(server.dir.join("dump.rdb")).ok()
}

fn restoring(container: &FakeContainer, backup: &[u8]) -> Command {
    let mut command = container.command();
    command.env("REDIS_RESTORE_FROM", container.dir.write("backup.rdb", backup));
    command
}

pub(super) fn assert_restores_are_repeated(server: &str) {
    let Some(mut container) = node(server) else { return };
    let Some((good, two_databases)) = backup_with(&["0"]).zip(backup_with(&["0", "1"])) else {
        return;
    };
    let newer = [b"REDIS0099", &good[9..]].concat();
    for (backup, cause) in [
        (&good[..good.len() - 15], "Unexpected EOF"),
        (&newer, "RDB format version 99"),
        (&two_databases, "database 0"),
    ] {
        container.start_command(restoring(&container, backup));
        container.await_log(cause);
        let status = container.child.as_mut().expect("the script").wait().expect("our child");
        let note = text(&container, NOTES);
        assert_eq!(status.code(), Some(64), "{server}");
        assert!(note.starts_with("failed ") && note.contains(cause), "{server}: {note}");
    }
    assert_text(
        "start_backup_no_rdb",
        refusal_without_change(&container, &mut restoring(&container, b"text")),
    );
    // Once the node has slots, it keeps its data whatever the variable names.
    for backup in [&good, &two_databases] {
        container.start_command(restoring(&container, backup));
        container.await_load();
        assert_eq!(container.key_count(&[PASSWORD]), 1, "{server}");
        container.child = None;
    }
    container.start_as_master();
    assert_eq!(container.key_count(&[PASSWORD]), 1, "{server}");
}

#[test]
fn a_backup_that_cannot_be_loaded_is_named_and_the_restore_is_repeated() {
    assert_restores_are_repeated("cluster");
}

#[test]
fn without_the_variable_only_a_node_that_was_never_used_drops_its_backup() {
    let container = echo_node();
    effective_config(&container);
    let unused = text(&container, NODES);
    let peer = format!("{} 0.0.0.0:0@0 master - 0 0 0 connected\n{unused}", "a".repeat(40));
    fs::create_dir(container.dir.join("data/appendonlydir")).expect("a folder");
    let backup = "data/appendonlydir/appendonly.aof";
    for (nodes, writes, is_kept) in [
        (&unused.replace("connected", "connected 7"), "", true),
        (&peer, "", true),
        (&unused, "*1\r\n$8\r\nFLUSHALL\r\n", true),
        (&unused, "", false),
    ] {
        let manifest = format!("{backup}.manifest");
        for (file, contents) in
            [(NODES, &**nodes), (INCR_FILE, writes), (backup, "REDIS"), (&manifest, "x")]
        {
            container.write(file, contents);
        }
        fs::remove_file(container.dir.join("data/start-redis.loading")).expect("the mark");
        effective_config(&container);
        for file in [backup, &manifest] {
            assert_eq!(container.dir.join(file).exists(), is_kept, "{nodes}{writes}");
        }
    }
}
