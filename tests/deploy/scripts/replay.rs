//! What a Redis has written to its volume, it loads: every kind of command, under the settings and
//! users of the chart and the manual.

use std::time::{Duration, SystemTime};

use hive_test_support::chaos::data_types::{Digest, write_all_types};
use hive_test_support::redis_server::send;
use hive_test_support::servers::servers_with_volumes;
use hive_test_support::wait;
use redis::{Connection, Value};

use super::cluster_node;
use super::start_redis::{FakeContainer, PASSWORD};

/// The clients' user in all setups. `APP` stands for its rule, and `ACL` for a file with the rules
/// after the bar.
const APP_RULE: &str = "user app on >secret ~* &* +@all";

/// The settings of Redis, the user of the hive, and one more variable of the start script.
type Setup = (&'static str, &'static str, (&'static str, &'static str));

/// `tests/run` uses the first two.
const SETUPS: [Setup; 11] = [
    ("APP\nuser default off", "hive", ("REDIS_APPENDFSYNC", "always")),
    ("APP", "", ("REDIS_APPENDFSYNC", "everysec")),
    ("APP", "", ("REDIS_PASSWORD_FILE", "")),
    ("APP", "hive", ("REDIS_EXPORTER_LOGIN_FILE", "exporter.json")),
    ("APP\nUSER \"default\" reset >x ~app:* +get\r", "hive", ("REDIS_MODULES", "")),
    ("APP\nuser default off ~* &* +@all", "hive", ("REDIS_MODULES", "")),
    ("APP\nuser default on >x ~* +@all -@admin -keys", "hive", ("REDIS_MODULES", "")),
    (
        "aclfile ACL|APP\nuser hive on >x\nuser default off ~* &* +@all",
        "hive",
        ("REDIS_MODULES", ""),
    ),
    ("APP\naof-use-rdb-preamble no\naof-timestamp-enabled yes", "", ("REDIS_MODULES", "")),
    ("APP\nmaxmemory 64mb\nmaxmemory-policy allkeys-lru\ndatabases 32", "", ("REDIS_MODULES", "")),
    ("APP\nnotify-keyspace-events KEA\nrename-command FLUSHALL \"\"", "", ("REDIS_MODULES", "")),
];

/// How long keys live that must not outlive a restart, or whose end is put off.
const SHORT_LIFE: Duration = Duration::from_millis(300);

/// Writes that Redis stores as other commands, or as a transaction. `SHORT` stands for
/// [`SHORT_LIFE`]. A server skips the commands that it does not know.
const WRITES: &str = "\
    SELECT 2; SET flushed 1; FLUSHDB; SET swapped 1; SWAPDB 2 3; SELECT 0
    MULTI; INCR counter; SELECT 1; RPUSH queue a b c d e; SELECT 0; INCRBYFLOAT float 0.1; EXEC
    EVAL redis.call('SET','random',redis.call('TIME')[2]);redis.call('INCR','counter') 0
    FUNCTION LOAD REPLACE LIBRARY; FCALL write 1 of-function; FUNCTION DELETE writer
    SADD set 1 2 3 4 5 6; SPOP set 2; SORT set STORE sorted; COPY set copy DB 4 REPLACE
    SET moved 1; MOVE moved 6; SET old 1; RENAME old new; SETRANGE new 5 x; GETDEL float
    SELECT 1; BLMOVE queue done LEFT RIGHT 1; BLPOP queue 1; LMPOP 1 queue RIGHT; SELECT 0
    ZADD ranks 1 a 2 b 3 c; BZPOPMIN ranks 1; ZINCRBY ranks 0.1 b; ZUNIONSTORE union 1 ranks
    SET gone 1 PX SHORT; SET kept 1 PX SHORT; PERSIST kept; SET longer 1 PX SHORT; INCR longer
    EXPIRE longer 9999; SETEX relative 9999 1; GETEX new EX 9999
    HSET hash gone 1 long 1 plain 1; HPEXPIRE hash SHORT FIELDS 1 gone
    HEXPIRE hash 9999 FIELDS 1 long; HINCRBY hash long 1; HINCRBYFLOAT hash plain 0.5
    DEL events; XGROUP CREATE events group $ MKSTREAM; XADD events * a 1; XADD events * a 2
    XADD events MAXLEN ~ 9 * a 3; XREADGROUP GROUP group first COUNT 2 STREAMS events >
    XAUTOCLAIM events group second 0 0 COUNT 1; XGROUP CREATECONSUMER events group idle";
const LIBRARY: &str = "#!lua name=writer\nredis.register_function('write', function(keys) \
    redis.call('INCR', keys[1]) redis.call('LPUSH', 'calls', keys[1]) end)";
/// Replies that show what `DEBUG DIGEST` leaves out, after it.
const READS: &str = "SELECT 0; DEBUG DIGEST; PEXPIRETIME longer; PEXPIRETIME relative
    HPEXPIRETIME hash FIELDS 2 long plain; XPENDING events group";

struct Server {
    container: FakeContainer,
    variable: (&'static str, &'static str),
}

impl Server {
    fn new(name: &str, (settings, username, variable): Setup) -> Option<Server> {
        let mut container = FakeContainer::with_volume(name)?;
        let settings = settings.replace("APP", APP_RULE);
        let (settings, users) = settings.split_once('|').unwrap_or((&settings, ""));
        let acl_file = container.dir.write("users.acl", users);
        let settings = settings.replace("ACL", &acl_file.to_string_lossy());
        container.write("conf/redis.conf", &format!("enable-debug-command yes\n{settings}\n"));
        container.write("secrets/redis-password", &format!("{PASSWORD}\nnext\n"));
        container.username = username;
        Some(Server { container, variable })
    }

    /// Kills the server if it runs, and starts it as a master.
    fn restart(&mut self) -> Connection {
        let container = &mut self.container;
        container.child = None;
        // A sidecar does this, and without it the script loads the AOF twice.
        let _ = std::fs::remove_file(container.dir.join("data/start-redis.loading"));
        let mut command = container.command();
        command.env(self.variable.0, self.variable.1).current_dir(&container.dir);
        container.start_command(command);
        let mut connection = container.connect(&["app", "secret"]).expect("a login");
        wait::until("Redis has loaded", || send(&mut connection, &["REPLICAOF", "NO", "ONE"]));
        connection
    }
}

fn run(connection: &mut Connection, commands: &str) -> Vec<Value> {
    let short = SHORT_LIFE.as_millis().to_string();
    let lines = commands.lines().flat_map(|line| line.trim().split("; "));
    let run_line = |line: &str| {
        let word = |word| match word {
            "SHORT" => &short,
            "LIBRARY" => LIBRARY,
            word => word,
        };
        match send(connection, &line.split(' ').map(word).collect::<Vec<_>>()) {
            Err(error) if error.to_string().contains("unknown command") => Value::Nil,
            reply => reply.expect(line),
        }
    };
    lines.map(run_line).collect()
}

/// Runs the commands, and waits until the times of [`SHORT_LIFE`] have passed.
fn run_and_outlive(connection: &mut Connection, commands: &str) {
    run(connection, commands);
    let end = SystemTime::now() + SHORT_LIFE;
    wait::until("the short times have passed", || SystemTime::now() > end);
}

fn read_all(connection: &mut Connection) -> (Vec<Value>, Digest) {
    // `DEBUG DIGEST` includes what has expired until something deletes it.
    run(connection, "SELECT 0; GET gone; HGET hash gone");
    (run(connection, READS), Digest::read(connection).expect("a digest"))
}

/// The first round is loaded from the commands of the AOF, the second from a base and commands.
fn assert_loads_what_it_wrote(name: &str, setup: Setup) {
    let Some(mut server) = Server::new(name, setup) else { return };
    let mut connection = server.restart();
    for round in ["commands", "base"] {
        write_all_types(&mut connection, round).expect("the writes");
        if round == "base" {
            run(&mut connection, "BGREWRITEAOF");
            wait::until("the rewrite has ended", || {
                let info = format!("{:?}", run(&mut connection, "INFO persistence"));
                info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrites:1")
            });
        }
        run_and_outlive(&mut connection, WRITES);
        let (replies, digest) = read_all(&mut connection);
        // With `everysec` and a busy disk, Redis holds writes back.
        wait::until("Redis has written its buffer", || {
            format!("{:?}", run(&mut connection, "INFO persistence"))
                .contains("aof_buffer_length:0")
        });
        connection = server.restart();
        let (loaded_replies, loaded_digest) = read_all(&mut connection);
        assert_eq!(loaded_digest.compare(&digest), Ok(()), "{name}, {setup:?}, {round}");
        assert_eq!(loaded_replies, replies, "{name}, {setup:?}, {round}");
        // The sidecar takes an error for a skipped write.
        let stats = format!("{:?}", run(&mut connection, "INFO stats"));
        assert!(stats.contains("unexpected_error_replies:0"), "{name}, {setup:?}, {round}");
    }
}

#[test]
fn redis_and_valkey_load_what_they_wrote() {
    assert_loads_what_it_wrote("hive", SETUPS[0]);
    assert_loads_what_it_wrote("cluster", SETUPS[0]);
    assert_loads_what_it_wrote("newest", SETUPS[1]);
}

#[test]
#[ignore = "takes minutes: tests/run all matrix"]
fn every_server_loads_what_it_wrote_under_every_setup() {
    for (name, _) in servers_with_volumes() {
        SETUPS.into_iter().for_each(|setup| assert_loads_what_it_wrote(name, setup));
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn every_server_of_a_cluster_loads_a_table_without_addresses() {
    servers_with_volumes().for_each(|(name, _)| cluster_node::assert_addresses_are_cleared(name));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn every_server_of_a_cluster_repeats_a_restore_that_has_not_loaded() {
    servers_with_volumes().for_each(|(name, _)| cluster_node::assert_restores_are_repeated(name));
}

/// The reference names these losses, and has to change when the servers do.
#[test]
fn the_servers_lose_the_documented_writes_to_hash_fields_that_expire() {
    let always =
        [("redis-7.4", 0, 6), ("redis-8.2", 0, 6), ("redis-8.8", 0, 6), ("valkey-9.1", 1, 1)];
    let on_request = servers_with_volumes().filter(|(name, _)| *name == "redis-8.10");
    for (name, kept, sum) in always.into_iter().chain(on_request.map(|(name, _)| (name, 0, 6))) {
        let Some(mut server) = Server::new(name, SETUPS[0]) else { continue };
        let mut connection = server.restart();
        let writes = "HSET hash a 1 b 1 c 1; MULTI; HPEXPIRE hash SHORT FIELDS 2 a b
            HPERSIST hash FIELDS 1 a; HEXPIRE hash 9999 FIELDS 1 b; EXEC
            HSET fields a 1; HEXPIRE fields 9999 FIELDS 1 a; HINCRBY fields a 5";
        run_and_outlive(&mut connection, writes);
        let reads = "HEXISTS hash a; HEXISTS hash b; HGET fields a";
        let replies = |kept, sum: u8| {
            [Value::Int(kept), Value::Int(1), Value::BulkString(sum.to_string().into())]
        };
        assert_eq!(run(&mut connection, reads), replies(1, 6), "{name}");
        assert_eq!(run(&mut server.restart(), reads), replies(kept, sum), "{name}");
    }
    let page = crate::checkout::read_file("docs/reference/lost-writes.md");
    for words in ["Redis 7.4 to 8.10", "`HPERSIST`", "Valkey 9.0 and 9.1", "`HINCRBY`"] {
        assert!(page.contains(words), "{words}");
    }
}
