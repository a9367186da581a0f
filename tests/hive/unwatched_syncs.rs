//! Redis copies whatever runs at the address of its master, also while a sidecar is suspended or
//! dead. Such a copy must not get a rank with which it replaces better data.

use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_test_support::keys::{assert_all_have_keys, missing_keys_at, put_with_retry, write_keys};
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::namespaces::{isolate, set_firewall};
use hive_test_support::process::exe;
use hive_test_support::releases::find_release;
use hive_test_support::wait;

use crate::helpers::checks::assert_lacks_keys;
use crate::helpers::commands::{
    assert_succeeds, restore_command, secret_flag, take_backup, write_file,
};
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, QUORUM_FLAGS, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but,
};
use crate::helpers::old_server::OldServer;
use crate::helpers::problems::wait_for_status;
use crate::helpers::servers::{
    SILENT_LOAD_REASON, SLOW_KEY_COUNT, SLOW_LOAD_ARGS, first_reply_line, open, query, query_redis,
    speed_up_loading, wait_for_loading_redis, write_keys_at_once,
};
use crate::helpers::switchover::{switch_over, switch_over_to};
use crate::helpers::volumes::{recorded, require_volumes, start_persistent, wait_until_recorded};

const KEY_COUNT: usize = 200;

/// A persistent hive in which only the master and one replica have the acknowledged keys. The
/// sidecar of that replica is suspended, and the other replica cannot replicate.
struct SuspendedReplica {
    hive: Hive,
    master: u8,
    suspended: u8,
    lagging: u8,
    keys: Vec<String>,
}

impl SuspendedReplica {
    /// Returns `None` outside the network namespace in which the test runs again.
    fn start(configure: impl FnOnce(&mut Hive)) -> Option<Self> {
        isolate().then_some(())?;
        let mut hive = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG])?;
        require_volumes(&hive)?;
        configure(&mut hive);
        start_persistent(&mut hive, &[]);
        wait_until_recorded(&hive, &[1, 2, 3]);
        put_with_retry(&hive, 1, "probe", "first");
        let master = hive.wait_until_stable().master;
        let [suspended, lagging] = all_but(master);
        write_keys(&hive, master, "flushed", 10 * KEY_COUNT, 2);

        block_replication(&hive, lagging);
        // The replica that lags has the most data, so no ranking by size keeps the keys by chance.
        query::<()>(&mut open(&hive, hive.write_addr(master)), "FLUSHALL").expect("a write");
        let keys = write_keys(&hive, master, "confirmed", KEY_COUNT, 1);
        hive.freeze(suspended, NodePart::Sidecar);
        Some(Self { hive, master, suspended, lagging, keys })
    }

    /// Waits until the Redis at the master's address has served the replica without a sidecar, or
    /// has refused its login.
    fn wait_until_copied_or_refused(&self) {
        let Self { hive, master, suspended, .. } = self;
        wait::until("the replica has copied, or was refused", || {
            let has =
                |field, value: &str| hive.info_field(*suspended, field).as_deref() == Some(value);
            let has_copied = has("master_replid", &hive.info_field(*master, "master_replid")?)
                && has("master_link_status", "up")
                && has("aof_rewrite_scheduled", "0")
                && has("aof_rewrite_in_progress", "0");
            let log: Vec<Vec<redis::Value>> = query_redis(hive, *master, "ACL LOG");
            let failed_login = redis::Value::BulkString(b"auth".to_vec());
            (has_copied || log.concat().contains(&failed_login)).then_some(())
        });
    }

    /// The master's Redis restarts from its volume, is elected again, and dies.
    fn restart_master_for_a_while(&mut self) {
        self.hive.kill(self.master, NodePart::Redis);
        self.hive.restart(self.master, NodePart::Redis);
        wait::within("the master is elected again", LONG_TIMEOUT, || {
            self.hive.info_field(self.master, "role").as_deref() == Some("master")
                && self.hive.agreement(&[self.master, self.lagging]).is_some()
        });
        // A refusal before the promotion says nothing about the new master.
        query_redis::<()>(&self.hive, self.master, "ACL LOG RESET");
        self.wait_until_copied_or_refused();
        self.hive.kill(self.master, NodePart::Redis);
    }

    /// The master's pod dies, and a Redis with more data has its address for a while.
    fn replace_master_by_stranger(&mut self) {
        self.hive.kill(self.master, NodePart::Both);
        let server = &self.hive.options().redis_server;
        let stranger = OldServer::start_program(&self.hive, server, self.master, &[]);
        stranger.fill(100 * KEY_COUNT);
        self.wait_until_copied_or_refused();
        stranger.query::<u8>("WAIT 1 1000").expect("the stranger answers");
    }

    /// The replicas may elect one of them if it still has the keys, and must otherwise wait for the
    /// master's volume. So the master returns after their first write, or after the time of
    /// several elections.
    #[track_caller]
    fn assert_keys_survive(mut self) {
        set_firewall("");
        self.hive.thaw(self.suspended, NodePart::Sidecar);
        let addr = self.hive.write_addr(self.lagging);
        let served = wait::try_within("a write", 4 * SHORT_PEER_TIMEOUT, || {
            first_reply_line(addr, "SET probe later", SHORT_PEER_TIMEOUT).as_deref() == Some("+OK")
        });
        if served.is_ok() {
            assert_client_reads(&self.hive, self.lagging, &self.keys);
        }
        self.hive.restart(self.master, NodePart::Both);
        assert_recovers_with(&mut self.hive, &self.keys);
    }
}

/// Ends the replication link of this node, and refuses new ones. All other connections on loopback
/// come from 127.0.0.1, so the rule spares them.
fn block_replication(hive: &Hive, replica: u8) {
    let ip = hive.ip(replica);
    set_firewall(&format!("ip saddr {ip} tcp dport {REDIS_PORT} drop"));
    query_redis::<()>(hive, replica, &format!("CONFIG SET bind-source-addr {ip}"));
    query_redis::<()>(hive, replica, "CLIENT KILL TYPE master");
}

#[track_caller]
fn assert_client_reads(hive: &Hive, host: u8, keys: &[String]) {
    let lost = missing_keys_at(hive, hive.write_addr(host), keys).len();
    assert!(lost == 0, "{lost} of {} acknowledged keys are lost", keys.len());
}

#[track_caller]
fn assert_recovers_with(hive: &mut Hive, keys: &[String]) {
    let master = hive.wait_until_stable_for(LONG_TIMEOUT).master;
    put_with_retry(hive, master, "probe", "last");
    assert_client_reads(hive, master, keys);
    assert_all_have_keys(hive, master, keys);
}

#[test]
fn confirmed_writes_survive_a_restart_of_the_master_while_a_sidecar_is_suspended() {
    let Some(mut scenario) = SuspendedReplica::start(|_| {}) else { return };
    scenario.restart_master_for_a_while();
    scenario.assert_keys_survive();
}

/// This hive cannot keep its replicas from copying, because that takes a user for each stream.
#[test]
#[ignore = "a part of `tests/run all`"]
fn confirmed_writes_survive_a_restart_of_the_master_without_acl_setuser() {
    let scenario = SuspendedReplica::start(|hive| {
        let password = format!("--redis-password-file={}", write_file(hive, "password", "sesame"));
        let user = ["--user", "hive", "on", ">sesame"].into_iter().chain(documented_acl_rules());
        let options = hive.options_mut();
        options.redis_args.extend(user.chain(["-acl|setuser", "-acl|deluser"]).map(String::from));
        options.sidecar_args.extend(["--redis-username=hive".to_owned(), password]);
    });
    let Some(mut scenario) = scenario else { return };
    scenario.restart_master_for_a_while();
    scenario.assert_keys_survive();
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_stranger_at_the_masters_address_replaces_nothing_when_the_sidecar_wakes() {
    let Some(mut scenario) = SuspendedReplica::start(|_| {}) else { return };
    scenario.replace_master_by_stranger();
    scenario.assert_keys_survive();
}

/// The record on the replica's volume still describes the data of the hive.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_stranger_at_the_masters_address_replaces_nothing_when_the_pod_restarts() {
    let Some(mut scenario) = SuspendedReplica::start(|_| {}) else { return };
    scenario.replace_master_by_stranger();
    scenario.hive.kill(scenario.suspended, NodePart::Both);
    scenario.hive.restart(scenario.suspended, NodePart::Both);
    scenario.assert_keys_survive();
}

/// Starts members with volumes and without `--sync-replicas`, and restores a backup. Then both
/// replicas restart while the master's sidecar is down, so that no sidecar knows of the restore.
/// Returns keys that are written two switchovers later.
fn restart_replicas_after_a_restore(hive: &mut Hive) -> Option<Vec<String>> {
    require_volumes(hive)?;
    hive.options_mut().persistence = true;
    let secret = secret_flag(hive);
    for host in 1..=3 {
        let name = format!("--member-name=n{host}");
        hive.start_with(host, &["--members=n1,n2,n3", &name, &secret], &[]);
    }
    wait_until_recorded(hive, &[1, 2, 3]);
    write_keys(hive, 1, "restored", KEY_COUNT, 2);
    assert_succeeds(restore_command(hive, 1, &take_backup(hive), &["--discard"]));
    let master = hive.wait_until_stable_for(LONG_TIMEOUT).master;
    wait_until_recorded(hive, &[1, 2, 3]);

    (1..=3).for_each(|host| hive.kill(host, NodePart::Sidecar));
    for replica in all_but(master) {
        hive.kill(replica, NodePart::Redis);
        hive.restart(replica, NodePart::Both);
    }
    hive.wait_until_stable_for(LONG_TIMEOUT);
    wait_until_recorded(hive, &all_but(master));
    hive.restart(master, NodePart::Sidecar);
    wait::until("the master's own sidecar leads", || {
        let agreed = hive.wait_until_stable();
        agreed.leader == agreed.master
    });
    for _ in 0..2 {
        wait_until_recorded(hive, &[1, 2, 3]);
        let before = hive.wait_until_stable();
        switch_over(hive, before);
    }
    Some(write_keys(hive, 1, "later", KEY_COUNT, 2))
}

/// Restarts a pod as a rollout does. Its volume lacks the keys that this adds meanwhile.
#[track_caller]
fn assert_restart_keeps_keys(hive: &mut Hive, host: u8, keys: &mut Vec<String>) {
    hive.stop_gracefully(host, NodePart::Both);
    let master = hive.wait_until_stable_for(LONG_TIMEOUT).master;
    keys.extend(write_keys(hive, master, &format!("after-{}", keys.len()), KEY_COUNT, 1));
    hive.restart(host, NodePart::Both);
    assert_recovers_with(hive, keys);
    wait_until_recorded(hive, &[1, 2, 3]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_restarted_pod_does_not_set_back_a_restored_hive_that_had_an_acting_leader() {
    let Some(mut hive) = Hive::with_flags(0, &QUORUM_FLAGS) else { return };
    let Some(mut keys) = restart_replicas_after_a_restore(&mut hive) else { return };
    let [replica, _] = all_but(hive.wait_until_stable().master);
    assert_restart_keeps_keys(&mut hive, replica, &mut keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_still_loads_old_data_does_not_undo_a_restore() {
    let Some(mut hive) = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let secret = secret_flag(&hive);
    let source = hive.start_nodes(2, &[&secret]).master;
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let mut keys = write_keys(&hive, source, "restored", KEY_COUNT, 1);
    let file = take_backup(&hive);
    let mut client = open(&hive, hive.write_addr(source));
    let old_keys = write_keys_at_once(&mut client, "old", 3 * SLOW_KEY_COUNT, 8);

    // The sidecar itself orders this full sync, so the master has no reason to refuse it.
    hive.start_with(3, &[&secret], &SLOW_LOAD_ARGS);
    wait_for_loading_redis(&hive, &[3]);
    hive.kill(3, NodePart::Sidecar);
    // Only a replica loads a file, and it then becomes the master.
    switch_over_to(&mut hive, all_but(source)[0]);
    assert_succeeds(restore_command(&hive, source, &file, &["--discard"]));
    assert_eq!(hive.wait_until_stable().master, source);
    keys.extend(write_keys(&hive, source, "later", KEY_COUNT, 1));

    // The next full sync takes two seconds, so that the sidecar sees the old data before it.
    query_redis::<()>(&hive, source, "CONFIG SET rdb-key-save-delay 5000");
    hive.restart(3, NodePart::Sidecar);
    wait::until("the sidecar follows", || hive.agreement(&[1, 2, 3]));
    wait_for_status(&hive, 3, "it has read its Redis", |status| status.redis.up);
    wait_for_loading_redis(&hive, &[3]);
    speed_up_loading(&hive, 3);
    assert_recovers_with(&mut hive, &keys);
    assert_lacks_keys(&hive, &[1, 2, 3], &old_keys);
}

/// Version 0.4.0 forgets the restore in its running copies. Its records then outrank these copies,
/// and no longer advance. `order` gets the master and the replicas.
fn upgrade_with_records_that_outrank_the_copies(order: fn(u8, [u8; 2]) -> [u8; 3]) {
    let Some(released) = find_release("5c09dc77") else { return };
    let Some(mut hive) = Hive::with_flags(0, &QUORUM_FLAGS) else { return };
    hive.set_sidecar_exe(released);
    let Some(mut keys) = restart_replicas_after_a_restore(&mut hive) else { return };
    let agreed = hive.wait_until_stable();
    wait::holds_for("the records of the release do not advance", SHORT_PEER_TIMEOUT, || {
        (1..=3).all(|host| recorded(&hive, host, "epoch").is_some_and(|it| it < agreed.epoch))
    });

    hive.set_sidecar_exe(exe());
    let hosts = order(agreed.master, all_but(agreed.master));
    // The fourth restart shows that the upgrade has not merely postponed the loss.
    for host in hosts.into_iter().cycle().take(4) {
        assert_restart_keeps_keys(&mut hive, host, &mut keys);
    }
}

#[test]
#[ignore = "needs 5c09dc77: a part of `tests/run all`"]
fn an_upgrade_with_stale_records_loses_nothing_if_a_replica_is_first() {
    upgrade_with_records_that_outrank_the_copies(|master, [one, two]| [one, two, master]);
}

#[test]
#[ignore = "needs 5c09dc77: a part of `tests/run all`"]
fn an_upgrade_with_stale_records_loses_nothing_if_the_master_is_first() {
    upgrade_with_records_that_outrank_the_copies(|master, [one, two]| [master, one, two]);
}
