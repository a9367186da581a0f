//! A hive with volumes never starts from less data than its volumes have. Each Redis is started by
//! `start-redis.sh`, unless a test says otherwise.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::client::Auth;
use hive_test_support::hive::use_start_script;
use hive_test_support::process::{exe, run_for_stdout};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, find_server, product_and_version};
use hive_test_support::wait;

use crate::helpers::commands::{assert_refused, create_dir, run_to_end, sorted_files, write_file};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, all_but};
use crate::helpers::problems::{
    follow_advice, has_problem, problems_with, read_status, wait_for_problem,
};
use crate::helpers::servers::{query, query_redis};
use crate::helpers::volumes::{self, recorded};

const ONE_MEMBER: [&str; 1] = ["--members=n1"];
const APP_RULE: &str = "user app on >secret ~* &* +@all";

/// A server that loads its AOF with the rights of the user `default`. Redis 8.8 and later ignore
/// these rights while they load, so an older Redis takes their place.
fn server_that_checks_replay() -> &'static str {
    let is_unchecked = |server: PathBuf| {
        let (product, version) = product_and_version(&server);
        product == "Redis" && version >= [8, 8]
    };
    if find_redis().is_some_and(is_unchecked) { "redis-8.2" } else { "hive" }
}

/// A hive with volumes and without nodes. Its clients are the user `app`, if they have a login.
fn hive_with_volumes(server: &str, flags: &[&str], has_login: bool) -> Option<Hive> {
    let server = find_server(server)?;
    Hive::with_options(0, |options| {
        (options.persistence, options.redis_server) = (true, server);
        options.add_flags(flags);
        options.add_redis_args(&["--appendfsync", "always"]);
        if has_login {
            options.auth = Auth::User { name: "app".into(), password: "secret".into() };
        }
    })
}

/// Lets the start script start every Redis from now on, with these settings and variables.
fn use_script(hive: &mut Hive, server: &Path, settings: &str, variables: &str) {
    let (dir, variables) =
        (create_dir(hive, "bin"), format!("REDIS_APPENDFSYNC=always {variables}"));
    hive.options_mut().redis_server = server.into();
    use_start_script(hive.options_mut(), &dir, settings, &variables);
}

fn start_members(hive: &mut Hive, count: u8) {
    (1..=count).for_each(|host| hive.start_with(host, &[&format!("--member-name=n{host}")], &[]));
}

/// Waits until all nodes are stable and have recorded their copies, and returns the master.
#[track_caller]
fn wait_until_recorded(hive: &mut Hive) -> u8 {
    let master = hive.wait_until_stable_for(LONG_TIMEOUT).master;
    let hosts = hive.running_hosts();
    volumes::wait_until_recorded(hive, &hosts);
    master
}

fn volume(hive: &Hive, host: u8) -> PathBuf {
    hive.dir().join(format!("node-{host}/redis"))
}

/// `redis-hive check`, with the flags of a node.
fn check_command(hive: &Hive, host: u8) -> Command {
    let mut check = Command::new(exe());
    check.args(["check", "--persistence=aof", &format!("--member-name=n{host}"), "--data-dir"]);
    check.arg(volume(hive, host)).args(&hive.sidecar_args(hive.ip(host))[1..]);
    check
}

/// Writes two keys in a transaction, and two in a script.
fn write_transactions(hive: &Hive, master: u8) {
    let mut client = hive.connect(hive.write_addr(master)).expect("a connection");
    redis::pipe().atomic().set("a", 1).set("b", 1).exec(&mut client).expect("a transaction");
    let script = "EVAL redis.call('SET','c',1);redis.call('SET','d',1) 0";
    query::<()>(&mut client, script).expect("a script");
}

/// Kills the nodes 1 to `count`, and starts them again after `meanwhile`.
fn restart_all(hive: &mut Hive, count: u8, meanwhile: impl FnOnce(&mut Hive)) {
    (1..=count).for_each(|host| hive.freeze(host, NodePart::Both));
    (1..=count).for_each(|host| hive.kill(host, NodePart::Both));
    meanwhile(hive);
    (1..=count).for_each(|host| hive.restart(host, NodePart::Both));
}

#[track_caller]
fn assert_serves(hive: &mut Hive, keys: u32) {
    let master = wait_until_recorded(hive);
    assert_eq!(query_redis::<u32>(hive, master, "DBSIZE"), keys);
}

#[test]
fn a_default_user_that_is_off_has_all_rights_only_while_redis_loads() {
    for name in ["hive", "cluster"] {
        let Some(mut hive) = hive_with_volumes(name, &ONE_MEMBER, true) else { continue };
        let (server, password) = (hive.options().redis_server.clone(), hive.dir().join("password"));
        let login = hive.options_mut().sidecar_args.iter_mut();
        login.filter(|it| it.ends_with("=app")).for_each(|it| *it = it.replace("=app", "=hive"));
        let variables =
            format!("HIVE_REDIS_USERNAME=hive REDIS_PASSWORD_FILE={}", password.display());
        let users = format!("user default off >old ~* +get\n{APP_RULE}\n");
        use_script(&mut hive, &server, &users, &variables);
        start_members(&mut hive, 1);
        assert_serves(&mut hive, 0);
        write_transactions(&hive, 1);
        restart_all(&mut hive, 1, |_| {});
        assert_serves(&mut hive, 4);
        assert!(!has_problem(&read_status(&hive, 1), Code::ReplayDenied), "{name}");
        let check = run_to_end(check_command(&hive, 1));
        assert_eq!(check.code, Some(0), "{name}: {}", check.text);
        query_redis::<()>(&hive, 1, "ACL SETUSER default on");
        for (user_and_command, is_allowed) in [("default GET a", true), ("default SET a 2", false)]
        {
            let reply: String = query_redis(&hive, 1, &format!("ACL DRYRUN {user_and_command}"));
            assert_eq!(reply == "OK", is_allowed, "{name}: {user_and_command}: {reply}");
        }
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_rewrite_and_a_second_start_do_not_hide_a_truncated_aof() {
    let flags = [&QUORUM_FLAGS[..], &["--members=n1,n2,n3", "--sync-replicas=1"]].concat();
    let Some(mut hive) = hive_with_volumes("hive", &flags, false) else { return };
    let server = hive.options().redis_server.clone();
    use_script(&mut hive, &server, "", "");
    start_members(&mut hive, 3);
    let master = wait_until_recorded(&mut hive);
    write_transactions(&hive, master);
    let (name, dir) = ("appendonly.aof.1.incr.aof", volume(&hive, master).join("appendonlydir"));
    let length = fs::metadata(dir.join(name)).expect(name).len();
    wait::until("the master has recorded the writes, and no replica is ahead", || {
        recorded(&hive, master, &format!("file {name}")) >= Some(length)
            && (1..=3).all(|it| recorded(&hive, it, "offset") <= recorded(&hive, master, "offset"))
    });

    restart_all(&mut hive, 3, |hive| {
        fs::write(dir.join(name), "").unwrap();
        hive.restart(master, NodePart::Redis);
        wait::until("Redis runs", || hive.info_field(master, "loading").as_deref() == Some("0"));
        query_redis::<()>(hive, master, "CONFIG SET replica-serve-stale-data yes");
        query_redis::<()>(hive, master, "BGREWRITEAOF");
        wait::until("the truncated file is gone", || !dir.join(name).exists());
        hive.kill(master, NodePart::Redis);
    });
    assert_serves(&mut hive, 4);
    assert!(hive.sidecar_log(master).contains("record_void"));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_copy_that_has_skipped_writes_follows_a_master_but_is_not_promoted() {
    let flags = [&QUORUM_FLAGS[..], &["--members=n1,n2,n3", "--sync-replicas=1"]].concat();
    let Some(mut hive) = hive_with_volumes(server_that_checks_replay(), &flags, true) else {
        return;
    };
    let set_default = |hive: &Hive, rights: &str| {
        write_file(hive, "users.acl", format!("{APP_RULE}\nuser default off {rights}\n"))
    };
    let (server, acl_file) = (hive.options().redis_server.clone(), set_default(&hive, "~* +@all"));
    use_script(&mut hive, &server, &format!("aclfile {acl_file}\n"), "");
    start_members(&mut hive, 3);
    let master = wait_until_recorded(&mut hive);
    write_transactions(&hive, master);
    let replica = all_but(master)[0];
    wait::until("the replica has the writes", || query_redis::<u32>(&hive, replica, "DBSIZE") == 4);

    set_default(&hive, "");
    hive.kill(replica, NodePart::Both);
    hive.restart(replica, NodePart::Both);
    wait_for_problem(&hive, replica, Code::ReplayDenied, &acl_file);
    wait_for_problem(&hive, replica, Code::ReplayDenied, " 2 ");
    let master = wait_until_recorded(&mut hive);
    assert_eq!(query_redis::<u32>(&hive, replica, "DBSIZE"), 4);
    assert_eq!(sorted_files(&volume(&hive, replica).join("rescued")).len(), 1);
    assert_refused(check_command(&hive, replica), &acl_file);

    restart_all(&mut hive, 3, |_| {});
    wait_for_problem(&hive, master, Code::LoadIncomplete, "redis-hive.incomplete");
    assert_eq!(sorted_files(&volume(&hive, master).join("rescued")).len(), 1);
    wait_for_problem(&hive, replica, Code::WaitsForDisks, &format!("n{master}"));
    follow_advice(&mut hive, master, Code::LoadIncomplete, |hive| {
        restart_all(hive, 3, |hive| drop(set_default(hive, "~* &* +@all")));
    });
    assert_serves(&mut hive, 4);
}

/// Without the start script.
#[test]
fn a_new_node_refuses_a_default_user_that_cannot_replay_and_a_person_can_accept_a_loss() {
    let Some(mut hive) = hive_with_volumes(server_that_checks_replay(), &ONE_MEMBER, true) else {
        return;
    };
    let all_rights = hive.options().redis_args.clone();
    let restrict = |hive: &mut Hive| {
        let args = &mut hive.options_mut().redis_args;
        *args.iter_mut().find(|it| *it == "+@all").expect("the rights of default") =
            "+@read".into();
    };
    restrict(&mut hive);
    start_members(&mut hive, 1);
    wait_for_problem(&hive, 1, Code::ReplayDenied, "'~* &* +@all'");
    wait_for_problem(&hive, 1, Code::WaitsForDisks, "n1");
    assert_refused(check_command(&hive, 1), "'~* &* +@all'");
    follow_advice(&mut hive, 1, Code::ReplayDenied, |hive| {
        restart_all(hive, 1, |hive| hive.options_mut().redis_args = all_rights.clone());
    });
    assert_serves(&mut hive, 0);
    write_transactions(&hive, 1);
    for command in ["SET plain 1", "COPY plain other DB 5"] {
        query_redis::<()>(&hive, 1, command);
    }

    restart_all(&mut hive, 1, |hive| {
        hive.options_mut().redis_args.extend(["--databases", "1"].map(String::from));
    });
    follow_advice(&mut hive, 1, Code::LoadIncomplete, |hive| {
        restart_all(hive, 1, |hive| hive.options_mut().redis_args = all_rights);
    });
    assert_serves(&mut hive, 5);

    restart_all(&mut hive, 1, restrict);
    follow_advice(&mut hive, 1, Code::LoadIncomplete, |hive| {
        fs::remove_file(volume(hive, 1).join("redis-hive.incomplete")).expect("the file exists");
    });
    assert_serves(&mut hive, 1);
}

#[test]
fn a_node_waits_and_names_data_that_redis_does_not_load() {
    let Some(mut hive) = hive_with_volumes("hive", &ONE_MEMBER, false) else { return };
    let server = hive.options().redis_server.clone();
    let old = RedisServer::start(&server, &["--appendonly", "yes", "--appendfilename", "shop.aof"]);
    old.query(&["MSET", "x", "1", "y", "1"]);
    old.query(&["SAVE"]);
    use_script(&mut hive, &server, "", "");
    start_members(&mut hive, 1);
    assert_serves(&mut hive, 0);
    let data = volume(&hive, 1);
    let put = |file: &str| _ = fs::copy(old.dir.join(file), data.join(file)).expect("a file");
    let expect_wait = |hive: &mut Hive, file: &str| {
        wait_for_problem(hive, 1, Code::DataNotLoaded, &data.join(file).display().to_string());
        assert!(read_status(hive, 1).leader.is_none(), "{file}");
        follow_advice(hive, 1, Code::DataNotLoaded, |_| {
            let rescued = data.join("rescued");
            fs::create_dir_all(&rescued).expect("a directory");
            fs::rename(data.join(file), rescued.join("file")).expect("the file is still there");
        });
    };

    // The record of an empty AOF shows nothing.
    for file in ["dump.rdb", "appendonlydir/shop.aof.1.incr.aof"] {
        restart_all(&mut hive, 1, |_| put(file));
        expect_wait(&mut hive, file);
        assert_serves(&mut hive, 0);
    }
    write_transactions(&hive, 1);
    restart_all(&mut hive, 1, |_| put("dump.rdb"));
    assert_serves(&mut hive, 4);
    // Without its record the AOF may be older than the dump.
    restart_all(&mut hive, 1, |_| fs::remove_file(data.join("redis-hive.record")).unwrap());
    expect_wait(&mut hive, "dump.rdb");
    assert_serves(&mut hive, 4);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn status_names_why_redis_cannot_load_its_aof_and_the_command_that_sets_it_aside() {
    let Some(reader) = find_redis() else { return };
    for (writer, settings, cause) in [
        ("hive", "rename-command SET \"\"\n", "Unknown command 'SET'"),
        ("newest", "", "Can't handle RDB format version"),
    ] {
        let Some(mut hive) = hive_with_volumes(writer, &ONE_MEMBER, false) else { continue };
        let writer = hive.options().redis_server.clone();
        use_script(&mut hive, &writer, "", "");
        start_members(&mut hive, 1);
        assert_serves(&mut hive, 0);
        write_transactions(&hive, 1);
        restart_all(&mut hive, 1, |hive| use_script(hive, &reader, settings, ""));
        wait::until("Redis ends", || !hive.node(1).unwrap().is_running(NodePart::Redis));
        hive.restart(1, NodePart::Redis);
        wait_for_problem(&hive, 1, Code::RedisCannotStart, cause);
        let status = read_status(&hive, 1);
        let text = &problems_with(&status, Code::RedisCannotStart).next().unwrap().text;
        let command = &text[text.find("sh -c").expect("a command")..];
        follow_advice(&mut hive, 1, Code::RedisCannotStart, |_| {
            run_for_stdout(Command::new("sh").args(["-c", command]), b"");
        });
        assert_serves(&mut hive, 0);
        let [aside] = &sorted_files(&volume(&hive, 1).join("rescued"))[..] else { panic!() };
        assert!(aside.join("appendonlydir/appendonly.aof.manifest").exists());
    }
}
