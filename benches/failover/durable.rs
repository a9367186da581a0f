//! What clients of a hive with `--sync-replicas 1` see of two faults of the master's node.

use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, wait_for_writes};

use crate::round::{HOSTS, WRITES_PER_PHASE, reset_hive};
use crate::support::millis;
use crate::support::table::{Budget, Metric};
use crate::support::writer::writer_options;

/// Longer than the lease, and shorter than `--peer-timeout`.
const STALL: Duration = Duration::from_millis(700);

pub fn measure_durable(rounds: usize, configure: impl Fn(&mut HiveOptions)) -> [Metric; 3] {
    let mut hive = TestHive::empty(|options| {
        options.add_flags(&["--members=n1,n2,n3", "--quorum=2", "--sync-replicas=1"]);
        configure(options);
    })
    .expect("a Redis server");
    for host in HOSTS {
        hive.start_with(host, &[&format!("--member-name=n{host}")], &[]).expect("a node");
    }
    let mut table = [
        Metric::new("durable, master's sidecar killed: outage", "ms", 0)
            .with_budget(Budget::median(1300.0)),
        Metric::new("durable, master's node stalls for 0.7 s: outage", "ms", 0),
        Metric::new("durable, master's node stalls for 0.7 s: errors", "", 0)
            .with_budget(Budget::max(0.0)),
    ];
    for number in 1..=rounds {
        let (killed, _) = measure_fault(&mut hive, |hive, master| {
            hive.kill(master, NodePart::Sidecar).expect("the node exists");
        });
        let (stalled, errors) = measure_fault(&mut hive, |hive, master| {
            hive.freeze(master, NodePart::Both).expect("the node exists");
            std::thread::sleep(STALL);
            hive.thaw(master, NodePart::Both).expect("the node exists");
        });
        eprintln!("{number:3} durable          killed {killed:.0} ms, stalled {stalled:.0} ms");
        for (metric, sample) in table.iter_mut().zip([killed, stalled, errors as f64]) {
            metric.add(sample);
        }
    }
    table
}

/// The longest outage in milliseconds of a client of each other node, and the errors of both.
fn measure_fault(hive: &mut TestHive, inject: impl Fn(&mut TestHive, u8)) -> (f64, usize) {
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
    hive.restart(master, NodePart::Both).expect("restart what has ended");
    let outage = histories.iter().map(|history| history.outage_after(fault_at).1).max();
    (millis(outage.unwrap_or_default()), histories.iter().map(|it| it.errors.len()).sum())
}
