//! Nodes of a released version and of this one form one hive. No write is lost in rollouts in both
//! directions, with switchovers, killed sidecars and killed masters in between.
//!
//! `HIVE_RELEASED_BIN` names the released program; the default is the latest release, which
//! `tests/released` builds. `HIVE_VERSIONS_ROUNDS` is the number of upgrades, each with a downgrade
//! (default 1).

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hive_local::nodes::NodePart;
use hive_test_support::agreement::Agreement;
use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::hive::http_code;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys, write_replicated};
use hive_test_support::process::{combined_output, exe, run_for_stdout};
use hive_test_support::releases::released_exe;
use hive_test_support::wait;
use hive_test_support::writer::WriterGroup;

use crate::helpers::checks::assert_failover_works;
use crate::helpers::commands::{
    SECRET, assert_succeeds, create_dir, rescue_dir, restore_command, run_cli, secret_flag,
    sorted_files, start_with_rescue_dir, take_backup, write_file,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::servers::query_redis;
use crate::helpers::volumes::{recorded, require_volumes};

#[test]
#[ignore = "needs the latest release: a part of `tests/run all`"]
fn the_released_version_and_this_one_form_one_hive() {
    let Some(released) = released_exe() else { return };
    let hive = Hive::with_options(3, |options| options.exe = released.clone());
    let Some(mut hive) = hive else { return };
    // Both versions have the time limits of a real rollout.
    hive.options_mut().sidecar_env.clear();
    let rounds = std::env::var("HIVE_VERSIONS_ROUNDS").ok().and_then(|text| text.parse().ok());
    let mut hosts = [1, 2, 3];
    let mut keys = write_keys(&hive, 1, "kept", 500, 2);
    for program in (0..rounds.unwrap_or(1)).flat_map(|_| [exe(), released.clone()]) {
        hive.set_sidecar_exe(program);
        let new_hosts = hosts.map(|host| if host > 200 { host - 200 } else { host + 10 });
        // A master of the outgoing version dies beside nodes of both versions.
        hive.start(new_hosts[0]);
        switch_over_to(&mut hive, hosts[0]);
        keys.extend(assert_failover_works(&mut hive, &format!("mixed:{}", new_hosts[0])));
        keys.extend(roll_out(&mut hive, hosts, new_hosts));
        hosts = new_hosts;
        keys.extend(assert_failover_works(&mut hive, &format!("replaced:{}", hosts[0])));
    }
    assert_all_have_keys(&mut hive, hosts[0], &keys);
}

/// The release leaves an old disk, and two that it has started without that one. This version must
/// choose as the release would, and the release must read what this version records.
#[test]
#[ignore = "needs the latest release: a part of `tests/run all`"]
fn volumes_and_users_survive_an_upgrade_and_a_rollback_in_total_outages() {
    const USERS: &str = "# The shop.\n\
        user shop on password-file=shop-password ~shop:* &shop:* +@all -@dangerous +info\n\
        user retired off password-file=shop-password ~* +@read\n";
    let Some(released) = released_exe() else { return };
    let Some(mut hive) = Hive::with_options(0, |options| {
        (options.exe, options.persistence) = (released.clone(), true);
        // The release waits for good if its lease ends right after `start-without`.
        options.add_flags(&["--quorum=2", "--peer-timeout=8s"]);
        options.add_flags(&["--members=n1,n2,n3", "--sync-replicas=1"]);
        options.add_redis_args(&["--appendfsync", "always"]);
    }) else {
        return;
    };
    let Some(()) = require_volumes(&hive) else { return };
    write_file(&hive, "shop-password", "sesame");
    let users_flag = format!("--users-file={}", write_file(&hive, "users.acl", USERS));
    let secret = secret_flag(&hive);
    for host in 1..=3 {
        hive.start_with(host, &[&format!("--member-name=n{host}"), &users_flag, &secret], &[]);
    }
    let mut keys = write_as_shop(&mut hive, "shop:first");
    let users = read_users(&hive, 2);
    restart_all_as(&mut hive, &released, &[2, 3]);
    wait::within("the release starts without a member", LONG_TIMEOUT, || {
        let mut command = Command::new(&released);
        command.args(["start-without", "n1", "--http", &hive.http_addr(2).to_string()]);
        let output = command.env("HIVE_SECRET", SECRET).output().expect("the program exists");
        // The command may time out before the election. The hive then still starts.
        hive.agreement(&[2, 3]).ok_or_else(|| combined_output(&output))
    });
    keys.extend(write_as_shop(&mut hive, "shop:without"));

    for (program, prefix) in [(exe(), "shop:upgraded"), (released.clone(), "shop:rolled-back")] {
        let version = run_for_stdout(Command::new(&program).arg("--version"), b"");
        restart_all_as(&mut hive, &program, &[1, 2, 3]);
        keys.extend(write_as_shop(&mut hive, prefix));
        assert_all_have_keys(&mut hive, 1, &keys);
        for host in 1..=3 {
            assert_eq!(read_users(&hive, host), users, "{prefix}");
            // Version 0.2.0 must read a record with this line, and must not leave the line behind.
            wait::until(&format!("{prefix}: only later versions say that a copy counts"), || {
                recorded(&hive, host, "counts-until").is_some() != version.contains("0.2.0")
            });
            assert!(!hive.sidecar_log(host).contains("record_void"), "{prefix}");
        }
    }
}

/// The rules of each user. Redis 7.0 lists commands in another order after every start.
fn read_users(hive: &Hive, host: u8) -> Vec<BTreeSet<String>> {
    let users = query_redis::<Vec<String>>(hive, host, "ACL LIST");
    let lasting = users.iter().filter(|rules| !rules.starts_with("user redis-hive-stream-"));
    lasting.map(|rules| rules.split(' ').map(str::to_owned).collect()).collect()
}

/// Kills all three nodes, and starts `hosts` from their volumes with this sidecar.
fn restart_all_as(hive: &mut Hive, program: &Path, hosts: &[u8]) {
    for host in hive.running_hosts() {
        hive.freeze(host, NodePart::Both);
    }
    (1..=3).for_each(|host| hive.kill(host, NodePart::Both));
    hive.set_sidecar_exe(program.to_owned());
    hosts.iter().for_each(|host| hive.restart(*host, NodePart::Both));
}

/// Waits until all running nodes are ready, and so have recorded their copies. Then writes keys as
/// a user of the users file.
fn write_as_shop(hive: &mut Hive, prefix: &str) -> Vec<String> {
    let master = hive.wait_until_stable_for(LONG_TIMEOUT).master;
    for host in hive.running_hosts() {
        wait::until(&format!("{host} is ready"), || http_code(hive.ip(host), "/readyz") == 200);
    }
    put_with_retry(hive, master, "probe", prefix);
    let auth = Auth::User { name: "shop".into(), password: "sesame".into() };
    let client = ClientConfig { auth, ..hive.login() }.connect(hive.write_addr(master));
    write_replicated(&mut client.expect("the user exists"), prefix, 100, 1)
}

/// The name `a_b` gives backups other file names now than in the release.
#[test]
#[ignore = "needs 215ae6a2 in HIVE_RELEASED_BIN: a part of `tests/run all`"]
fn the_backups_and_rescued_copies_of_a_release_are_used() {
    let Some(released) = released_exe() else { return };
    let Some(mut hive) = Hive::with_options(0, |options| options.exe = released) else { return };
    let dir = create_dir(&hive, "backups");
    let dir_flag = format!("--backup-dir={}", dir.display());
    let flags = ["--name=a_b", &dir_flag, "--backup-every=10s", "--backup-keep=1"];
    start_with_rescue_dir(&mut hive, 2, &flags);
    hive.wait_until_stable();
    let keys = write_keys(&hive, 1, "kept", 100, 1);
    let file = take_backup(&hive);
    let rescued_keys = write_keys(&hive, 1, "rescued", 100, 1);
    assert_succeeds(restore_command(&hive, 1, &file, &[]));
    let before = hive.wait_until_stable_for(LONG_TIMEOUT);
    let rescued = sorted_files(&rescue_dir(&hive)).pop().expect("a rescued copy");
    // The first backup may be older than the last key.
    let first = wait_for_backup_other_than(&dir, Path::new(""));
    let backup = wait_for_backup_other_than(&dir, &first);
    let mut empty_hive = hive.second_hive();
    let from = create_dir(&empty_hive, "from");
    fs::copy(&backup, from.join(backup.file_name().expect("a name"))).expect("a copy");

    // Only the text in each Redis shows a new sidecar the epoch, and the number of restores.
    (1..=2).for_each(|host| hive.kill(host, NodePart::Sidecar));
    hive.set_sidecar_exe(exe());
    (1..=2).for_each(|host| hive.restart(host, NodePart::Sidecar));
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert!(after.master == before.master && after.epoch > before.epoch, "{before:?} {after:?}");

    wait::within("the backups of the release are pruned", LONG_TIMEOUT, || {
        let names = sorted_files(&dir).into_iter().map(|file| file.display().to_string());
        let names: Vec<String> = names.filter(|name| name.ends_with(".rdb")).collect();
        matches!(&names[..], [only] if !only.contains("backup_a-b_"))
    });
    query_redis::<()>(&hive, after.master, "FLUSHALL");
    assert_succeeds(restore_command(&hive, 1, &rescued.to_string_lossy(), &[]));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &rescued_keys);

    empty_hive.start_nodes(1, &["--name=a_b", "--restore-from", &from.to_string_lossy()]);
    assert_all_have_keys(&mut empty_hive, 1, &keys);
}

fn wait_for_backup_other_than(dir: &Path, old: &Path) -> PathBuf {
    wait::within("a backup is written", LONG_TIMEOUT, || {
        let is_new = |file: &PathBuf| file != old && file.extension().is_some_and(|it| it == "rdb");
        sorted_files(dir).into_iter().find(is_new)
    })
}

/// Repeats a switchover until the node `to` has the master. A release cannot stretch its time limits,
/// so it undoes a switchover on a busy machine.
#[track_caller]
fn switch_over_to(hive: &mut Hive, to: u8) -> Agreement {
    let target = hive.ip(to).to_string();
    wait::within(&format!("node {to} has the master"), LONG_TIMEOUT, || {
        let now = hive.wait_until_stable();
        match now.master == to {
            true => Ok(now),
            false => Err(run_cli(hive, now.leader, &["switchover", "--to", &target]).text),
        }
    })
}

/// Replaces each old node by an empty new one, while clients write. The first new node runs
/// already. Returns the acknowledged keys.
fn roll_out(hive: &mut Hive, old_hosts: [u8; 3], new_hosts: [u8; 3]) -> Vec<String> {
    let name = format!("rollout:{}", new_hosts[0]);
    let writers = WriterGroup::start(hive, &name, &[old_hosts, new_hosts].concat(), 4);
    for (step, (old, new)) in old_hosts.into_iter().zip(new_hosts).enumerate() {
        if step > 0 {
            hive.start(new);
            hive.wait_until_in_sync(new);
        }
        if step == 1 {
            // The master moves from one version to the other and back.
            switch_over_to(hive, new);
            let leader = switch_over_to(hive, old).leader;
            hive.kill(leader, NodePart::Sidecar);
            hive.restart(leader, NodePart::Sidecar);
            hive.wait_until_stable();
        }
        hive.delete_pod(old);
        writers.wait_for(10);
    }
    let after = hive.wait_until_stable();
    let keys = writers.stop().acked;
    assert_all_have_keys(hive, after.leader, &keys);
    keys
}
