//! `--sync-replicas` changes in a running hive as a rollout changes it: one pod after the other is replaced, while clients
//! write through every node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hive_test_support::clients::{Writer, assert_kept};
use hive_test_support::harness::{Agreed, Hive, wait_until};
use redis_hive::cli::dev::nodes::Part;

use super::asks::cli;

/// Without a hurry: an election under quorum waits for leases and silence.
const LONG: Duration = Duration::from_secs(40);
const FLAGS: [&str; 4] =
    ["--quorum=2", "--members=n1,n2,n3", "--hold-timeout=1s", "--drain-timeout=1s"];
/// The setting at first, and after each rollout.
const COPIES: [u8; 4] = [1, 2, 0, 1];
/// As in `docs/endpoints.md`. A connection ends with its node.
const DOCUMENTED: [&str; 4] = ["MASTERDOWN", "NOREPLICAS", "UNCONFIRMED", "closed"];

/// A StatefulSet with three pods.
struct Pods {
    hive: Hive,
    /// The addresses of the pods: a new one has 10 more than the one that it replaces.
    hosts: [u8; 3],
    copies: u8,
    /// Two for each pod and its successors.
    writers: Vec<[Writer; 2]>,
}

impl Pods {
    fn new() -> Option<Pods> {
        let hive = Hive::with(0, |options| options.hive_args = FLAGS.map(String::from).into())?;
        let mut pods = Pods { hive, hosts: [1, 2, 3], copies: COPIES[0], writers: Vec::new() };
        pods.hosts.into_iter().for_each(|host| pods.start(host, COPIES[0]));
        pods.settle();
        pods.writers = pods.hosts.map(|host| pods.write_through(host)).into();
        Some(pods)
    }

    fn start(&mut self, host: u8, copies: u8) {
        let flags = [format!("--member-name=n{}", host % 10), format!("--sync-replicas={copies}")];
        self.hive.start_with(host, &flags.each_ref().map(String::as_str), &[]).expect("start");
    }

    fn write_through(&self, host: u8) -> [Writer; 2] {
        let hosts = (host..).step_by(10).take(COPIES.len());
        let addrs: Vec<_> = hosts.map(|host| self.hive.proxy(host)).collect();
        let keys = format!("through{host}");
        [Writer::start(&self.hive, &keys, &addrs), Writer::count(&self.hive, "counter", &addrs)]
    }

    fn settle(&mut self) -> Agreed {
        self.hive.settle_within(LONG)
    }

    /// Every node reports this in `redis-hive status`; `None`: nothing about copies of writes.
    #[track_caller]
    fn report(&self, hosts: &[u8], copies: Option<&str>) {
        wait_until(&format!("{hosts:?} report {copies:?}"), LONG, || {
            let reports = |host: &u8| {
                let said = cli(&self.hive, *host, &["status", "--all"]).text;
                let line = said.lines().find_map(|line| line.strip_prefix("sync "));
                line.map(str::trim) == copies
            };
            hosts.iter().all(reports).then_some(())
        });
    }

    /// Clients of these pods write.
    #[track_caller]
    fn write(&self, hosts: &[u8]) {
        let mine = hosts.iter().filter_map(|host| self.writers.get(usize::from(host % 10 - 1)));
        mine.flatten().for_each(|writer| writer.wait_for(10));
    }

    /// Replaces one pod after the other, the last one first.
    #[track_caller]
    fn roll_out(&mut self, copies: u8) {
        let (least, most) = (self.copies.min(copies), self.copies.max(copies));
        for place in [2, 1, 0] {
            let old = self.hosts[place];
            assert!(self.hive.stop(old, Part::Both, LONG).expect("stop"), "{old} ends");
            self.hive.remove(old).expect("remove");
            self.hosts[place] = old + 10;
            self.start(old + 10, copies);
            self.settle();
            if place > 0 {
                let (former, new) = self.hosts.split_at(place);
                for (hosts, own) in [(former, self.copies), (new, copies)] {
                    let waits = format!("2 copies confirm writes, {most} needed");
                    let told = if least == 0 { "not yet in force" } else { &waits };
                    self.report(hosts, (own > 0).then_some(told));
                }
            }
            self.write(&self.hosts);
        }
        self.copies = copies;
        self.are_in_force();
    }

    /// All copies confirm writes, and so many are needed.
    #[track_caller]
    fn are_in_force(&self) {
        let told = format!("2 copies confirm writes, {} needed", self.copies);
        self.report(&self.hosts, (self.copies > 0).then_some(&told));
    }

    /// With one replica less than needed no write is acknowledged.
    #[track_caller]
    fn are_needed(&mut self) {
        let place = self.settle();
        let replicas = self.hosts.into_iter().filter(|host| *host != place.master);
        let silent: Vec<u8> = replicas.take(usize::from(3 - self.copies).min(2)).collect();
        silent.iter().for_each(|host| self.hive.freeze(*host, Part::Redis).expect("freeze"));
        let mut client = self.hive.connect(self.hive.proxy(place.leader)).expect("connect");
        let written = redis::cmd("SET").arg(&["alone", "yes"]).exec(&mut client);
        assert_eq!(written.is_ok(), self.copies == 0, "{silent:?} do not answer: {written:?}");
        silent.iter().for_each(|host| self.hive.thaw(*host, Part::Redis).expect("thaw"));
    }

    /// The master's pod dies, and comes back empty.
    #[track_caller]
    fn kill_master(&mut self) {
        let before = self.settle();
        self.hive.kill(before.master, Part::Both).expect("kill");
        let others: Vec<u8> =
            self.hosts.into_iter().filter(|host| *host != before.master).collect();
        let after = self.settle();
        assert_ne!(after.master, before.master);
        self.report(&others, Some(&format!("1 copies confirm writes, {} needed", self.copies)));
        if self.copies < 2 {
            self.write(&others);
        }
        self.hive.revive(before.master, Part::Both).expect("revive");
        self.settle();
        self.are_in_force();
        self.write(&self.hosts);
    }
}

#[test]
fn the_number_of_copies_changes_under_writes() {
    let Some(mut pods) = Pods::new() else { return };
    pods.are_in_force();
    for copies in COPIES.into_iter().skip(1) {
        pods.roll_out(copies);
        pods.are_needed();
        if copies > 0 {
            pods.kill_master();
        }
    }
    let (mut keys, mut results, mut errors) = (Vec::new(), Vec::new(), BTreeMap::new());
    for [writer, counter] in std::mem::take(&mut pods.writers) {
        let (written, counted) = (writer.stop(), counter.stop());
        keys.extend(written.acked);
        results.extend(counted.acked);
        for (kind, count) in written.kinds.into_iter().chain(counted.kinds) {
            *errors.entry(kind).or_insert(0) += count;
        }
    }
    println!("{} writes, {} results of INCR, errors {errors:?}", keys.len(), results.len());
    let after = pods.settle();
    assert_kept(&pods.hive, after.leader, &pods.hosts, &keys);
    let different: BTreeSet<&String> = results.iter().collect();
    assert_eq!(different.len(), results.len(), "INCR returned a result twice");
    let others: Vec<_> = errors.keys().filter(|it| !DOCUMENTED.contains(&it.as_str())).collect();
    assert!(others.is_empty(), "{others:?}");
}
