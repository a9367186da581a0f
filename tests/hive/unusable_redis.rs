//! A sidecar stands beside a Redis that it cannot use, or that only its own pod can use. The node
//! names the reason, is not ready, and does not get the master while another node can.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_status::problem::Code;
use hive_test_support::client::password_auth;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry};
use hive_test_support::namespaces::{configure, isolate};
use hive_test_support::process::exe;
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;

use crate::helpers::checks::assert_warns_without_flooding;
use crate::helpers::commands::{
    assert_succeeds, cli_command, refusal, run_cli, run_to_end, secret_flag, write_file,
};
use crate::helpers::hive::Hive;
use crate::helpers::old_server::OldServer;
use crate::helpers::problems::{
    advised_command, follow_advice, wait_for_first_problem, wait_for_problem, wait_until_healthy,
};
use crate::helpers::servers::{open, query, query_redis};

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_missing_redis_is_reported() {
    assert_reported_and_harmless(Code::RedisAbsent, "6379", |_| ());
}

#[test]
fn another_program_on_the_port_of_redis_is_reported() {
    assert_reported_and_harmless(Code::RedisUnusable, "6379", |hive| {
        start_fake_server(hive.redis_addr(BAD_HOST), |_| "SSH-2.0-OpenSSH_9.2\r\n".to_owned());
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_redis_with_another_password_is_reported() {
    assert_reported_and_harmless(Code::RedisLogin, "NOAUTH", |hive| {
        start_bad_server(hive, &["--requirepass", "unknown"])
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_redis_cluster_node_is_reported() {
    assert_reported_and_harmless(Code::RedisCluster, "6379", |hive| {
        start_bad_server(hive, &["--cluster-enabled", "yes"])
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_redis_that_is_too_old_is_reported() {
    assert_reported_and_harmless(Code::RedisOld, "6.2", |hive| {
        start_fake_server(hive.redis_addr(BAD_HOST), reply_as_redis_6_0);
    });
}

/// The node with the unusable Redis in [`assert_reported_and_harmless`].
const BAD_HOST: u8 = 4;

/// Starts a fourth sidecar in a hive of three, beside the server that `start_server` starts. The
/// sidecar must report `code`, log a warning with `log_word` without repeating it in a loop, keep
/// running, serve clients, and disturb neither the other nodes nor a failover.
#[track_caller]
fn assert_reported_and_harmless<S>(code: Code, log_word: &str, start_server: fn(&Hive) -> S) {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let writer = Writer::start_slow(&hive, "meanwhile", &[hive.write_addr(1)]);
    let _server = start_server(&hive);
    let ip = hive.ip(BAD_HOST);
    hive.dns().list(ip);
    let mut sidecar = hive.start_lone_sidecar(BAD_HOST, &[]);
    wait_for_problem(&hive, BAD_HOST, code, "");
    assert_warns_without_flooding(&sidecar, log_word);
    assert_eq!(http_code(ip, "/livez"), 200);
    assert_eq!(http_code(ip, "/readyz/read"), 503);
    assert_eq!(sidecar.exit_status(), None);
    put_with_retry(&hive, BAD_HOST, "through:4", "yes");
    hive.assert_stable_as(before);
    let written = writer.stop();
    written.assert_no_errors();
    assert_all_have_keys(&mut hive, 2, &written.acked);
    hive.kill(before.leader, NodePart::Both);
    assert_ne!(hive.wait_until_stable().master, before.master);
}

fn start_bad_server(hive: &Hive, args: &[&str]) -> OldServer {
    OldServer::start_program(hive, &hive.options().redis_server, BAD_HOST, args)
}

/// Starts a server that answers each command with `reply_to` of the command's name. It runs until
/// the process ends.
fn start_fake_server(addr: SocketAddr, reply_to: fn(&str) -> String) {
    let listener = TcpListener::bind(addr).expect("the port is free");
    let serve = move |mut stream: TcpStream| {
        let (mut parser, mut reader) = (redis::Parser::new(), stream.try_clone().ok()?);
        loop {
            let args: Vec<String> =
                redis::from_redis_value(parser.parse_value(&mut reader).ok()?).ok()?;
            stream.write_all(reply_to(&args.first()?.to_uppercase()).as_bytes()).ok()?;
        }
    };
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || -> Option<()> { serve(stream) });
        }
    });
}

/// Just enough replies for a sidecar to recognise Redis 6.0.
fn reply_as_redis_6_0(command: &str) -> String {
    const INFO: &str = "# Server\r\nredis_version:6.0.16\r\nredis_mode:standalone\r\n\
        run_id:0123456789abcdef0123456789abcdef01234567\r\n# Persistence\r\n\
        loading:0\r\n# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\
        master_replid:89abcdef0123456789abcdef0123456789abcdef\r\n\
        master_replid2:0000000000000000000000000000000000000000\r\n\
        master_repl_offset:0\r\nsecond_repl_offset:-1\r\n\
        repl_backlog_active:0\r\n# Memory\r\nused_memory_dataset:1000\r\n";
    match command {
        "INFO" => format!("${}\r\n{INFO}\r\n", INFO.len()),
        "PING" => "+PONG\r\n".to_owned(),
        "CONFIG" => "*0\r\n".to_owned(),
        "HELLO" => "-ERR unknown command `HELLO`\r\n".to_owned(),
        _ => "+OK\r\n".to_owned(),
    }
}

fn is_ready(hive: &Hive, host: u8) -> bool {
    http_code(hive.ip(host), "/readyz") == 200
}

#[track_caller]
fn assert_switchover_is_refused(hive: &Hive, to: u8) {
    let args = ["switchover", "--to", &hive.ip(to).to_string()];
    let text = refusal(cli_command(hive, 1, &args)).replace(args[2], "[node]");
    assert_text("switchover_to_an_unusable_redis", text);
}

/// Three of five Redis servers accept only connections from their own machine.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_redis_that_only_its_own_pod_can_use_is_not_ready_and_no_master() {
    // For Redis all of 127.0.0.0/8 is its own machine, so protected mode needs other addresses.
    if !isolate() {
        return;
    }
    configure("ip address add 10.77.0.1/24 dev lo");
    let hive = Hive::with_options(0, |options| options.network = Some([10, 77, 0]));
    let Some(mut hive) = hive else { return };
    // Outside 127.0.0.0/8, a switchover needs a secret.
    let secret = secret_flag(&hive);
    let before = hive.start_nodes(2, &[&secret]);
    if hive.is_too_old("protected mode does not apply beside `bind`") {
        return;
    }
    let acl_file = write_file(&hive, "users.acl", "user app on >of-the-app ~* +@all\n");
    let with_acl_file =
        format!("--bind 127.0.0.5 10.77.0.5 --protected-mode yes --aclfile {acl_file}");
    // The arguments of each Redis, the problem, and the setting that commands must name.
    let restricted = [
        (3, "--bind 127.0.0.3", Code::RedisBound, "bind 127.0.0.3"),
        (
            4,
            "--bind 127.0.0.4 10.77.0.4 --protected-mode yes",
            Code::RedisClosed,
            "protected-mode yes",
        ),
        (5, &with_acl_file, Code::RedisClosed, "ACL file"),
    ];
    let local_addr = |host: u8| format!("127.0.0.{host}:{REDIS_PORT}");
    for (host, redis_args, ..) in restricted {
        let redis_args: Vec<&str> = redis_args.split(' ').collect();
        hive.start_with(host, &[&secret, "--redis", &local_addr(host)], &redis_args);
    }
    for (host, _, code, setting) in restricted {
        hive.wait_until_in_sync(host);
        wait_for_problem(&hive, host, code, "");
        let status = run_cli(&hive, host, &["status"]).unwrapped();
        assert!(status.contains(setting), "{setting}: {status}");
        let mut check = Command::new(exe());
        check.args(["check", "--peer", "10.77.0.1", "--redis", &local_addr(host)]);
        check.args(["--advertise", &hive.ip(host).to_string()]);
        let findings = run_to_end(check).unwrapped();
        assert!(findings.contains(setting), "{setting}: {findings}");
    }
    // A rollout stops at the first pod that never becomes ready.
    wait::holds_for("only nodes 1 and 2 are ready", Duration::from_secs(4), || {
        (1..=5).all(|host| is_ready(&hive, host) == (host <= 2))
    });
    assert_switchover_is_refused(&hive, 4);
    assert_succeeds(cli_command(&hive, 5, &["switchover"]));
    let next_master = 3 - before.master;
    wait::until("the other usable Redis is the master", || {
        hive.agreement(&[1, 2]).filter(|now| now.master == next_master)
    });
    hive.kill(next_master, NodePart::Both);
    let is_back =
        || hive.agreement(&[before.master, 3, 4, 5]).is_some_and(|it| it.master == before.master);
    wait::until("the last usable Redis is the master", is_back);
    wait::holds_for("it stays the master", Duration::from_secs(3), || {
        is_ready(&hive, before.master) && is_back()
    });
}

/// The sidecar and the replicas stay logged in, but new connections are refused.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_master_whose_password_was_changed_by_hand_is_replaced() {
    let Some(mut hive) = Hive::with_options(3, |options| options.auth = password_auth()) else {
        return;
    };
    let before = hive.wait_until_stable();
    let mut connection = open(&hive, hive.redis_addr(before.master));
    let mut set_password = |password: &str| {
        query::<()>(&mut connection, &format!("CONFIG SET requirepass {password}"))
            .expect(password);
    };
    set_password("changed-by-hand");
    wait_for_problem(&hive, before.master, Code::RedisRelogin, "");
    let status = run_cli(&hive, before.master, &["status"]).unwrapped();
    assert!(status.contains("--redis-password-file"), "the cure is not named: {status}");
    // The node tests its Redis every 5 s, and tolerates failures for 10 s.
    wait::within("another Redis is the master", 3 * TIMEOUT, || {
        hive.agreement(&[1, 2, 3]).filter(|now| now.master != before.master)
    });
    wait::until("only the old master's node is not ready", || {
        (1..=3).all(|host| is_ready(&hive, host) == (host != before.master))
    });
    follow_advice(&mut hive, before.master, Code::RedisRelogin, |_| set_password("correct-horse"));
    wait::until("the node is ready again", || is_ready(&hive, before.master));
}

/// The ACL user of the nodes may not replicate from this Redis.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_redis_that_refuses_replicas_serves_only_while_no_other_can() {
    let Some(mut hive) = Hive::with_options(0, |options| {
        options.auth = password_auth();
        options.add_flags(&["--redis-username=hive"]);
    }) else {
        return;
    };
    let user = ["--user", "hive", "on", ">correct-horse", "~*", "&*", "+@all"];
    hive.start_with(1, &[], &[&user[..], &["-replconf"]].concat());
    wait_for_first_problem(&hive, 1, Code::CopyRights);
    wait_for_problem(&hive, 1, Code::CopyRights, "REPLCONF");
    wait::until("a single node is ready", || is_ready(&hive, 1));
    follow_advice(&mut hive, 1, Code::CopyRights, |hive| {
        query_redis(hive, 1, &advised_command(Code::CopyRights).replace("USER +", "hive +"))
    });
    hive.start_with(3, &["--priority=200"], &user);
    wait_until_healthy(&hive, &[1, 3]);

    // By its priority, node 2 would win an election against node 3.
    hive.start_with(2, &[], &[&user[..], &["-psync", "-sync"]].concat());
    let before = hive.wait_until_stable();
    wait_for_problem(&hive, 2, Code::CopyRights, "PSYNC");
    wait::until("only node 2 is not ready", || {
        (1..=3).all(|host| is_ready(&hive, host) == (host != 2))
    });
    for host in [1, 3] {
        wait_for_problem(&hive, host, Code::RedisElsewhere, "");
    }
    assert_switchover_is_refused(&hive, 2);
    // A Redis that grants all rights is tested only once, because it counts each test as an error.
    let psync = hive.info_field(3, "cmdstat_psync").expect("PSYNC was tested");
    let counts = psync.split(',').filter_map(|field| {
        field.strip_prefix("calls=").or(field.strip_prefix("rejected_calls="))?.parse::<u32>().ok()
    });
    assert_eq!(counts.sum::<u32>(), 1, "{psync}");
    assert_eq!(query_redis::<Vec<redis::Value>>(&hive, 3, "ACL LOG"), []);

    hive.kill(before.master, NodePart::Both);
    let next_master = hive.wait_until_stable().master;
    assert_ne!(next_master, 2);
    hive.kill(next_master, NodePart::Both);
    assert_eq!(hive.wait_until_stable().master, 2);
    wait::until("the last node is ready", || is_ready(&hive, 2));
}
