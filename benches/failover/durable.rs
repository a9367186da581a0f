//! What clients of a hive with `--sync-replicas 1` see of two faults of the master's node.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::keys::missing_keys_at;
use hive_test_support::wait;
use hive_test_support::writer::{Writer, wait_for_writes};

use crate::round::{HOSTS, WRITES_PER_PHASE, reset_hive};
use crate::support::millis;
use crate::support::table::Table;
use crate::support::writer::writer_options;
use crate::{ERRORS, LOST, OUTAGE};

/// Longer than the lease, and shorter than `--peer-timeout`.
const STALL: Duration = Duration::from_millis(700);

pub fn measure_durable(rounds: usize, configure: impl Fn(&mut HiveOptions), table: &mut Table) {
    let mut hive = TestHive::empty(|options| {
        options.add_flags(&["--members=n1,n2,n3", "--quorum=2", "--sync-replicas=1"]);
        configure(options);
    })
    .expect("a Redis server");
    for host in HOSTS {
        hive.start_with(host, &[&format!("--member-name=n{host}")], &[]).expect("a node");
    }
    for _ in 0..rounds {
        measure_fault(&mut hive, table, "durable mode: sidecar killed", |hive, master| {
            hive.kill(master, NodePart::Sidecar).expect("the node exists");
        });
        measure_fault(&mut hive, table, "durable mode: both frozen for 0.7 s", |hive, master| {
            hive.freeze(master, NodePart::Both).expect("the node exists");
            std::thread::sleep(STALL);
            hive.thaw(master, NodePart::Both).expect("the node exists");
        });
    }
}

/// Each other node has a client. Adds the longer outage, and the errors and losses of both.
fn measure_fault(hive: &mut TestHive, table: &mut Table, row: &str, inject: fn(&mut TestHive, u8)) {
    let master = reset_hive(hive).master;
    wait::until("both replicas confirm writes", || {
        hive.status(master).is_some_and(|status| status["sync"]["confirming"] == 2)
    });
    let others = HOSTS.into_iter().filter(|host| *host != master);
    let spawn = |host| Writer::spawn(&format!("{host}"), writer_options(&[hive.write_addr(host)]));
    let clients: Vec<Writer> = others.map(spawn).collect();
    wait_for_writes(&clients, WRITES_PER_PHASE);
    let fault_at = Instant::now();
    inject(hive, master);
    wait_for_writes(&clients, WRITES_PER_PHASE);
    let histories: Vec<_> = clients.into_iter().map(Writer::stop).collect();
    let keys: Vec<String> = histories.iter().flat_map(|history| history.acked.clone()).collect();
    let lost = missing_keys_at(hive, hive.write_addr(master % 3 + 1), &keys).len();
    hive.restart(master, NodePart::Both).expect("restart what has ended");
    let outage = histories.iter().map(|history| history.outage_after(fault_at).1).max();
    let outage = millis(outage.unwrap_or_default());
    eprintln!("    {row}: {outage:.0} ms, lost {lost}");
    table.add(row, OUTAGE, outage);
    table.count(row, ERRORS, histories.iter().map(|it| it.errors.len()).sum());
    table.count(row, LOST, lost);
}
