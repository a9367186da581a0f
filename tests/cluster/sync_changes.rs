//! `--sync-replicas` changes in a running hive as a rollout changes it: one pod after the other is replaced, while clients
//! write through every node.

use std::collections::{BTreeMap, BTreeSet};

use hive_test_support::hive::{Agreement, QUORUM_TIMEOUT, TestHive};
use hive_test_support::keys::assert_has_keys;
use hive_test_support::wait;
use hive_test_support::writer::{WriteCommand, Writer, WriterOptions};
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::run_cli;

const ROLLOUT_FLAGS: [&str; 4] =
    ["--quorum=2", "--members=n1,n2,n3", "--hold-timeout=1s", "--drain-timeout=1s"];
/// The setting at first, and after each rollout.
const SYNC_REPLICAS_STEPS: [u8; 4] = [1, 2, 0, 1];
/// As in `docs/endpoints.md`. A connection ends with its node.
const DOCUMENTED_ERRORS: [&str; 4] = ["MASTERDOWN", "NOREPLICAS", "UNCONFIRMED", "closed"];

/// A StatefulSet with three pods.
struct SyncRollout {
    hive: TestHive,
    /// The addresses of the pods: a new one has 10 more than the one that it replaces.
    hosts: [u8; 3],
    copies: u8,
    /// Two for each pod and its successors.
    writers: Vec<[Writer; 2]>,
}

impl SyncRollout {
    fn new() -> Option<SyncRollout> {
        let hive = TestHive::with_options(0, |options| {
            options.sidecar_args = ROLLOUT_FLAGS.map(String::from).into()
        })?;
        let mut rollout = SyncRollout {
            hive,
            hosts: [1, 2, 3],
            copies: SYNC_REPLICAS_STEPS[0],
            writers: Vec::new(),
        };
        rollout.hosts.into_iter().for_each(|host| rollout.start(host, SYNC_REPLICAS_STEPS[0]));
        rollout.wait_until_stable();
        rollout.writers = rollout.hosts.map(|host| rollout.start_writers(host)).into();
        Some(rollout)
    }

    fn start(&mut self, host: u8, copies: u8) {
        let flags = [format!("--member-name=n{}", host % 10), format!("--sync-replicas={copies}")];
        self.hive.start_with(host, &flags.each_ref().map(String::as_str), &[]).expect("start");
    }

    fn start_writers(&self, host: u8) -> [Writer; 2] {
        let hosts = (host..).step_by(10).take(SYNC_REPLICAS_STEPS.len());
        let addrs: Vec<_> = hosts.map(|host| self.hive.write_addr(host)).collect();
        let keys = format!("through{host}");
        let counter = WriterOptions {
            command: WriteCommand::Incr,
            ..WriterOptions::for_hive(&self.hive, &addrs)
        };
        [Writer::start(&self.hive, &keys, &addrs), Writer::start_with("counter", counter)]
    }

    fn wait_until_stable(&mut self) -> Agreement {
        self.hive.wait_until_stable_for(QUORUM_TIMEOUT)
    }

    /// Every node reports this in `redis-hive status`; `None`: nothing about copies of writes.
    #[track_caller]
    fn assert_reported(&self, hosts: &[u8], copies: Option<&str>) {
        wait::within(&format!("{hosts:?} report {copies:?}"), QUORUM_TIMEOUT, || {
            let reports = |host: &u8| {
                let output = run_cli(&self.hive, *host, &["status", "--all"]).text;
                let line = output.lines().find_map(|line| line.strip_prefix("sync "));
                line.map(str::trim) == copies
            };
            hosts.iter().all(reports)
        });
    }

    /// Clients of these pods write.
    #[track_caller]
    fn wait_for_writes(&self, hosts: &[u8]) {
        let writers = hosts.iter().filter_map(|host| self.writers.get(usize::from(host % 10 - 1)));
        writers.flatten().for_each(|writer| writer.wait_for(10));
    }

    /// Replaces one pod after the other, the last one first.
    #[track_caller]
    fn roll_out(&mut self, copies: u8) {
        let (min, max) = (self.copies.min(copies), self.copies.max(copies));
        for index in [2, 1, 0] {
            let old = self.hosts[index];
            assert!(
                self.hive.stop(old, NodePart::Both, QUORUM_TIMEOUT).expect("stop"),
                "{old} ends"
            );
            self.hive.remove(old).expect("remove");
            self.hosts[index] = old + 10;
            self.start(old + 10, copies);
            self.wait_until_stable();
            if index > 0 {
                let (former, new) = self.hosts.split_at(index);
                for (hosts, own) in [(former, self.copies), (new, copies)] {
                    let waiting_text = format!("2 copies confirm writes, {max} needed");
                    let expected = if min == 0 { "not yet in force" } else { &waiting_text };
                    self.assert_reported(hosts, (own > 0).then_some(expected));
                }
            }
            self.wait_for_writes(&self.hosts);
        }
        self.copies = copies;
        self.assert_copies_confirm();
    }

    /// All copies confirm writes, and so many are needed.
    #[track_caller]
    fn assert_copies_confirm(&self) {
        let expected = format!("2 copies confirm writes, {} needed", self.copies);
        self.assert_reported(&self.hosts, (self.copies > 0).then_some(&expected));
    }

    /// With one replica less than needed no write is acknowledged.
    #[track_caller]
    fn assert_copies_required(&mut self) {
        let index = self.wait_until_stable();
        let replicas = self.hosts.into_iter().filter(|host| *host != index.master);
        let frozen: Vec<u8> = replicas.take(usize::from(3 - self.copies).min(2)).collect();
        frozen.iter().for_each(|host| self.hive.freeze(*host, NodePart::Redis).expect("freeze"));
        let mut client = self.hive.connect(self.hive.write_addr(index.leader)).expect("connect");
        let written = redis::cmd("SET").arg(&["alone", "yes"]).exec(&mut client);
        assert_eq!(written.is_ok(), self.copies == 0, "{frozen:?} do not answer: {written:?}");
        frozen.iter().for_each(|host| self.hive.thaw(*host, NodePart::Redis).expect("thaw"));
    }

    /// The master's pod dies, and comes back empty.
    #[track_caller]
    fn kill_master(&mut self) {
        let before = self.wait_until_stable();
        self.hive.kill(before.master, NodePart::Both).expect("kill");
        let others: Vec<u8> =
            self.hosts.into_iter().filter(|host| *host != before.master).collect();
        let after = self.wait_until_stable();
        assert_ne!(after.master, before.master);
        self.assert_reported(
            &others,
            Some(&format!("1 copies confirm writes, {} needed", self.copies)),
        );
        if self.copies < 2 {
            self.wait_for_writes(&others);
        }
        self.hive.restart(before.master, NodePart::Both).expect("revive");
        self.wait_until_stable();
        self.assert_copies_confirm();
        self.wait_for_writes(&self.hosts);
    }
}

#[test]
fn the_number_of_copies_changes_under_writes() {
    let Some(mut rollout) = SyncRollout::new() else { return };
    rollout.assert_copies_confirm();
    for copies in SYNC_REPLICAS_STEPS.into_iter().skip(1) {
        rollout.roll_out(copies);
        rollout.assert_copies_required();
        if copies > 0 {
            rollout.kill_master();
        }
    }
    let (mut keys, mut results, mut errors) = (Vec::new(), Vec::new(), BTreeMap::new());
    for [writer, counter] in std::mem::take(&mut rollout.writers) {
        let (written, counted) = (writer.stop(), counter.stop());
        for (kind, count) in written.errors_by_kind().into_iter().chain(counted.errors_by_kind()) {
            *errors.entry(kind).or_insert(0) += count;
        }
        keys.extend(written.acked);
        results.extend(counted.acked);
    }
    println!("{} writes, {} results of INCR, errors {errors:?}", keys.len(), results.len());
    let after = rollout.wait_until_stable();
    assert_has_keys(&rollout.hive, after.leader, &rollout.hosts, &keys);
    let distinct: BTreeSet<&String> = results.iter().collect();
    assert_eq!(distinct.len(), results.len(), "INCR returned a result twice");
    let others: Vec<_> =
        errors.keys().filter(|it| !DOCUMENTED_ERRORS.contains(&it.as_str())).collect();
    assert!(others.is_empty(), "{others:?}");
}
