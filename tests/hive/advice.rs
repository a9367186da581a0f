//! Advice works: each test causes problems, does what `status` advises, and sees them end. Tests of
//! other subjects do the same for the problems that they cause anyway.

use std::net::{Ipv4Addr, TcpListener};
use std::thread;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::client::password_auth;
use hive_test_support::keys::get;
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::namespaces::{configure, isolate};
use hive_test_support::wait;

use crate::helpers::commands::{assert_succeeds, cli_command, create_dir, secret_flag, write_file};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, all_but};
use crate::helpers::problems::{
    advised_command, follow_advice, has_problem, problems_with, read_status, wait_for_problem,
    wait_until_healthy,
};
use crate::helpers::servers::{open, query, query_redis};

/// Starts a node anew. `args` has the flags of the sidecar, and after a `|` the arguments of Redis,
/// in which `''` is an empty one.
fn replace(hive: &mut Hive, host: u8, args: &str) {
    fn words(text: &str) -> Vec<&str> {
        text.split_whitespace().map(|word| word.trim_matches('\'')).collect()
    }
    if hive.node(host).is_ok() {
        hive.remove(host);
    }
    let (flags, redis_args) = args.split_once('|').unwrap_or((args, ""));
    hive.start_with(host, &words(flags), &words(redis_args));
}

/// For each case, starts a single node with the wrong arguments and then with the advised ones. It
/// must then accept writes, without that problem.
#[track_caller]
fn assert_new_arguments_help(hive: &mut Hive, cases: &[(Code, &str, &str)]) {
    for (code, wrong, advised) in cases {
        replace(hive, 1, wrong);
        follow_advice(hive, 1, *code, |hive| replace(hive, 1, advised));
        wait::within(&format!("the advice for {code:?} has helped"), LONG_TIMEOUT, || {
            let status = read_status(hive, 1);
            let is_well = status.is_writable() && !has_problem(&status, *code);
            if is_well { Ok(()) } else { Err(format!("{:#?}", status.problems)) }
        });
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn other_arguments_of_redis_help() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let advised = |code| format!("| {}", advised_command(code).replace("\"\"", "''"));
    let (no_config, unfenced) = ("| --rename-command CONFIG ''", "| --replicaof no one");
    let cluster = format!("{unfenced} --cluster-enabled yes");
    let login = format!("--redis-password-file={}", write_file(&hive, "password", "sesame"));
    let protected = format!("{login} | --requirepass sesame");
    let user = format!("--redis-username=hive {login} | --user hive on >sesame ~* &* +@all");
    assert_new_arguments_help(
        &mut hive,
        &[
            (Code::RedisCluster, &cluster, &advised(Code::RedisCluster)),
            (Code::NoBootFence, unfenced, &advised(Code::NoBootFence)),
            (Code::Persistent, "| --save 60 1", &advised(Code::Persistent)),
            (Code::BusyThreshold, "| --lua-time-limit 70000", "| --lua-time-limit 5000"),
            (Code::MemoryFull, "| --maxmemory 1", "| --maxmemory 100mb"),
            (Code::RedisUnusable, "| --rename-command INFO ''", ""),
            (Code::SettingUnknown, no_config, ""),
            (Code::SettingRefused, no_config, ""),
            (Code::MasterAuth, &format!("{protected} --rename-command CONFIG ''"), &protected),
            (Code::RedisOpen, &user, &format!("{user} --user default on resetpass >other")),
        ],
    );
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn other_flags_of_the_sidecar_help() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let no_redis = TcpListener::bind((hive.ip(1), 6378)).expect("the port is free");
    thread::spawn(move || no_redis.incoming().for_each(drop));
    let [closing, absent] = [6378, 6377].map(|port| format!("--redis {}:{port}", hive.ip(1)));
    let login = format!("--redis-password-file={}", write_file(&hive, "password", "sesame"));
    let backups = create_dir(&hive, "backups");
    write_file(&hive, "backups/backup_other_20260101T000000Z_1.rdb", "REDIS");
    let backup_dir = format!("--backup-dir={}", backups.display());
    assert_new_arguments_help(
        &mut hive,
        &[
            (Code::RedisAbsent, &absent, ""),
            (Code::RedisCloses, &closing, ""),
            (
                Code::RedisLogin,
                "| --requirepass sesame",
                &format!("{login} | --requirepass sesame"),
            ),
            (Code::MemoryShort, "--redis-memory-limit=1MiB", "--redis-memory-limit=1GiB"),
            (Code::WaitsForDns, "--service=missing.invalid", ""),
            (Code::OtherBackups, &format!("--restore-from={}", backups.display()), ""),
            (Code::BackupFails, &format!("{backup_dir}/missing"), &backup_dir),
        ],
    );
}

/// For Redis and for the nodes all of 127.0.0.0/8 is the same machine, so this needs other
/// addresses.
#[test]
fn other_network_settings_help() {
    if !isolate() {
        return;
    }
    configure("ip address add 10.77.0.1/16 dev lo");
    let hive = Hive::with_options(0, |options| options.network = Some([10, 77, 0]));
    let Some(mut hive) = hive else { return };
    let secret = secret_flag(&hive);
    let unreachable = format!("{secret} --redis 10.99.0.1:6379");
    assert_new_arguments_help(
        &mut hive,
        &[(Code::NoSecret, "", &secret), (Code::RedisUnreachable, &unreachable, &secret)],
    );

    let others = || (0..=255).map(|host| Ipv4Addr::new(10, 99, 0, host));
    others().for_each(|ip| hive.dns().list(ip));
    follow_advice(&mut hive, 1, Code::TooManyAddresses, |hive| {
        others().for_each(|ip| hive.dns().unlist(ip));
    });

    if hive.is_too_old("protected mode does not apply beside `bind`") {
        return;
    }
    let local = format!("{secret} --redis 127.0.0.1:6379 | --bind 127.0.0.1");
    let closed = format!("{local} 10.77.0.1 --protected-mode");
    let opened = format!("{secret} | {}", advised_command(Code::RedisProtected));
    assert_new_arguments_help(
        &mut hive,
        &[
            (Code::RedisProtected, &format!("{secret} | --protected-mode yes"), &opened),
            (Code::RedisClosed, &format!("{closed} yes"), &format!("{closed} no")),
            (Code::RedisBound, &local, &format!("{local} --{}", advised_command(Code::RedisBound))),
        ],
    );
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn commands_for_a_running_node_help() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let write_users = |hive: &Hive, rule: &str| {
        write_file(hive, "users.acl", format!("user shop off ~* {rule}\n"))
    };
    let flag = format!("--users-file={}", write_users(&hive, "+gte"));
    hive.start_with(1, &[&flag], &["--lua-time-limit", "10"]);
    follow_advice(&mut hive, 1, Code::UsersMissing, |hive| _ = write_users(hive, "+get"));
    write_users(&hive, "+gte");
    follow_advice(&mut hive, 1, Code::UsersFile, |hive| _ = write_users(hive, "+get"));
    hive.wait_until_stable();

    assert_succeeds(cli_command(&hive, 1, &["pause"]));
    follow_advice(&mut hive, 1, Code::Paused, |hive| {
        let status = read_status(hive, 1);
        let paused = problems_with(&status, Code::Paused).next().expect("the pause");
        let args: Vec<&str> = paused.steps[0].commands[0].split(' ').skip(1).collect();
        assert_succeeds(cli_command(hive, 1, &args));
    });

    let mut client = open(&hive, hive.redis_addr(1));
    let script = redis::cmd("EVAL").arg("while true do end").arg(0).get_packed_command();
    for code in [Code::RedisBusy, Code::RedisSilent] {
        client.send_packed_command(&script).expect("the script is sent");
        wait_for_problem(&hive, 1, Code::RedisBusy, "");
        follow_advice(&mut hive, 1, code, |hive| query_redis(hive, 1, "SCRIPT KILL"));
        client.recv_response().expect("the script ends");
    }

    for command in ["CONFIG SET maxclients 1", "CLIENT KILL TYPE normal"] {
        query::<()>(&mut client, command).expect(command);
    }
    follow_advice(&mut hive, 1, Code::RedisFull, |_| {
        query::<()>(&mut client, "CONFIG SET maxclients 1000").expect("the connection is open");
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_rights_in_the_manual_and_the_setting_in_the_message_help() {
    let Some(mut hive) = Hive::with_options(0, |options| options.auth = password_auth()) else {
        return;
    };
    let rule = format!("on >correct-horse {}", documented_acl_rules().join(" "));
    let user = format!("--user hive {}", rule.replace("+config|set", ""));
    replace(&mut hive, 1, &format!("--redis-username=hive | --replica-ignore-maxmemory no {user}"));
    // The node looks at both only every ten seconds, so the two waits overlap.
    follow_advice(&mut hive, 1, Code::MetadataRefused, |hive| {
        query_redis::<()>(hive, 1, &format!("ACL SETUSER hive {rule}"));
        follow_advice(hive, 1, Code::UnsafeSetting, |hive| {
            for problem in problems_with(&read_status(hive, 1), Code::UnsafeSetting) {
                let setting = problem.text.rsplit('`').nth(1).expect("a setting is quoted");
                query_redis::<()>(hive, 1, &format!("CONFIG SET {setting}"));
            }
        });
    });
}

/// The replica keeps the login for the stream of its earlier master.
#[test]
#[ignore = "a part of `tests/run all`"]
fn giving_config_back_lets_a_replica_follow_the_next_master() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let master = hive.wait_until_stable().master;
    let replicas = all_but(master);
    for host in replicas {
        query_redis::<()>(&hive, host, "ACL SETUSER default -config +config|get");
    }
    hive.kill(master, NodePart::Both);
    let successor = wait::until("a replica is promoted", || {
        replicas.into_iter().find(|it| hive.info_field(*it, "role").as_deref() == Some("master"))
    });
    wait::until("the login of the other replica is refused", || {
        let log: Vec<Vec<redis::Value>> = query_redis(&hive, successor, "ACL LOG");
        log.concat().contains(&redis::Value::BulkString(b"auth".to_vec()))
    });
    let replica = replicas[0] + replicas[1] - successor;
    follow_advice(&mut hive, replica, Code::MetadataRefused, |hive| {
        for host in replicas {
            query_redis::<()>(hive, host, "ACL SETUSER default +config");
        }
        hive.wait_until_stable_for(Duration::from_secs(90));
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn giving_a_second_node_the_settings_of_the_first_helps() {
    let Some(mut hive) = Hive::with_nodes(1) else { return };
    replace(&mut hive, 2, "--name=another");
    wait_for_problem(&hive, 2, Code::PeerRefused, "");
    follow_advice(&mut hive, 2, Code::WaitsForNode, |hive| replace(hive, 2, ""));
    let secret = secret_flag(&hive);
    replace(&mut hive, 2, &secret);
    follow_advice(&mut hive, 1, Code::PeerRefused, |hive| replace(hive, 2, ""));

    replace(&mut hive, 2, "| --rename-command APPEND ''");
    hive.wait_until_stable();
    // The first skipped write only causes a new full sync.
    query_redis::<()>(&hive, 1, "APPEND text a");
    wait::until("the replica has a new copy", || get(&hive, hive.redis_addr(2), "text").ok()?);
    hive.wait_until_stable();
    query_redis::<()>(&hive, 1, "APPEND text b");
    follow_advice(&mut hive, 2, Code::CopySkips, |hive| replace(hive, 2, ""));
    wait_until_healthy(&hive, &[1, 2]);

    query_redis::<()>(&hive, 1, "MOVE text 5");
    // The sidecar has to see the transfer before Redis exits.
    query_redis::<()>(&hive, 1, "CONFIG SET rdb-key-save-delay 1500000");
    replace(&mut hive, 2, "| --databases 1");
    wait::within("the replica keeps exiting", LONG_TIMEOUT, || {
        hive.restart(2, NodePart::Redis);
        has_problem(&read_status(&hive, 2), Code::CopyEnds)
    });
    follow_advice(&mut hive, 2, Code::CopyEnds, |hive| replace(hive, 2, "| --databases 16"));
    hive.wait_until_stable();
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn creating_a_user_on_every_redis_helps() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    replace(&mut hive, 1, "| --user bob on nopass +get");
    hive.wait_until_stable();
    hive.start(2);
    follow_advice(&mut hive, 1, Code::UsersDiffer, |hive| {
        query_redis(hive, 2, "ACL SETUSER bob on nopass +get")
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn giving_all_members_their_names_and_the_same_settings_helps() {
    let Some(mut hive) = Hive::with_options(0, |options| {
        options.auth = password_auth();
        options.add_flags(&[&QUORUM_FLAGS[..], &["--redis-username=hive"]].concat());
    }) else {
        return;
    };
    let start = |hive: &mut Hive, host: u8, name: &str, flags: &str| {
        let user = "--user hive on >correct-horse ~* &* +@all";
        replace(hive, host, &format!("--member-name={name} {flags} | {user}"));
    };
    let (listed, durable) = ("--members=n1,n2,n3", "--members=n1,n2,n3 --sync-replicas=1");
    start(&mut hive, 1, "n1", durable);
    start(&mut hive, 3, "n3", "");
    follow_advice(&mut hive, 1, Code::MembersPending, |hive| start(hive, 3, "n3", listed));
    start(&mut hive, 2, "n7", durable);
    follow_advice(&mut hive, 1, Code::MemberUnlisted, |hive| start(hive, 2, "n2", durable));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    start(&mut hive, 4, "n3", durable);
    follow_advice(&mut hive, 1, Code::MemberTwice, |hive| hive.remove(4));
    follow_advice(&mut hive, 1, Code::SyncPending, |hive| start(hive, 3, "n3", durable));
    hive.wait_until_in_sync(3);
    query_redis::<()>(&hive, 3, "ACL SETUSER hive resetchannels");
    follow_advice(&mut hive, 3, Code::SyncRights, |hive| {
        query_redis(hive, 3, &advised_command(Code::SyncRights).replace("USER +", "hive +"))
    });
    wait_until_healthy(&hive, &[1, 2, 3]);
}
