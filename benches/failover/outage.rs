//! The faults of the leader's node, and one round of a fault: from a healthy hive through the
//! outage back to a healthy hive.

use std::fmt::Write as _;
use std::time::{Duration, Instant, SystemTime};

use hive_local::nodes::NodePart;
use hive_test_support::hive::TestHive;
use hive_test_support::keys::missing_keys_at;
use hive_test_support::wait;
use hive_test_support::writer::{WriteHistory, Writer, wait_for_writes};

use crate::round::{
    HOSTS, RoundLogs, WRITES_PER_PHASE, format_time_of_day, log_lengths, reset_hive,
    wait_until_healthy,
};
use crate::support::millis;
use crate::support::writer::writer_options;

pub struct Fault {
    /// The name for `--only`.
    pub name: &'static str,
    pub description: &'static str,
    action: FaultAction,
    pub part: NodePart,
    /// A round with a longer outage saves its logs.
    pub slow_millis: f64,
}

enum FaultAction {
    Kill,
    Terminate,
    Freeze,
}

pub const SLOW_SWITCHOVER_MILLIS: f64 = 20.0;

pub const FAULTS: [Fault; 6] = [
    Fault {
        name: "node-killed",
        description: "sidecar and Redis killed",
        action: FaultAction::Kill,
        part: NodePart::Both,
        slow_millis: 100.0,
    },
    Fault {
        name: "redis-killed",
        description: "Redis killed",
        action: FaultAction::Kill,
        part: NodePart::Redis,
        slow_millis: 100.0,
    },
    Fault {
        name: "hive-killed",
        description: "sidecar killed",
        action: FaultAction::Kill,
        part: NodePart::Sidecar,
        slow_millis: 100.0,
    },
    Fault {
        name: "hive-terminated",
        description: "sidecar stopped by SIGTERM",
        action: FaultAction::Terminate,
        part: NodePart::Sidecar,
        slow_millis: SLOW_SWITCHOVER_MILLIS,
    },
    Fault {
        name: "hive-frozen",
        description: "sidecar frozen",
        action: FaultAction::Freeze,
        part: NodePart::Sidecar,
        slow_millis: 10.0,
    },
    Fault {
        name: "node-vanished",
        description: "sidecar and Redis frozen",
        action: FaultAction::Freeze,
        part: NodePart::Both,
        slow_millis: 1300.0,
    },
];

impl Fault {
    /// A killed process has ended when this returns.
    pub fn inject(&self, hive: &mut TestHive, host: u8) {
        let result = match self.action {
            FaultAction::Kill => hive.kill(host, self.part),
            FaultAction::Terminate => hive.stop(host, self.part, Duration::ZERO).map(|_| ()),
            FaultAction::Freeze => hive.freeze(host, self.part),
        };
        result.expect("the node exists");
    }

    /// Whether the sidecar serves its clients for `--drain-timeout` before it exits.
    pub fn exits_after_drain(&self) -> bool {
        matches!(self.action, FaultAction::Terminate)
    }

    /// Whether another Redis must be the master afterwards. Otherwise the old one stays, unless its
    /// sidecar has died for the third time in a minute (ELECTION 4.3).
    pub fn changes_master(&self) -> bool {
        self.part != NodePart::Sidecar || self.hands_over()
    }

    /// Whether the leader does a switchover, which must lose no write.
    pub fn hands_over(&self) -> bool {
        matches!(self.action, FaultAction::Terminate)
    }
}

pub struct OutageResult {
    /// The outage of a client of another node.
    pub other_client_outage: Duration,
    /// The outage of a client of the faulty node, which reconnects to another one.
    pub own_client_outage: Option<Duration>,
    /// The number of errors that the client of another node saw.
    pub errors: usize,
    /// Acknowledged writes that the hive does not have afterwards.
    pub lost_writes: usize,
    pub logs: RoundLogs,
}

/// Runs one round. The hive is healthy before and afterwards.
///
/// The round's `number` alternates the client between the two other nodes: the one that wins the
/// election, and the one that does not.
pub fn measure_outage(hive: &mut TestHive, fault: &Fault, number: usize) -> OutageResult {
    let before = reset_hive(hive);
    let log_offsets = log_lengths(hive);
    let host = before.leader;
    let mut others: Vec<u8> = HOSTS.into_iter().filter(|other| *other != host).collect();
    others.rotate_left(number % 2);
    let proxies: Vec<_> = others.iter().map(|other| hive.write_addr(*other)).collect();
    let mut clients = vec![Writer::spawn("others", writer_options(&proxies[..1]))];
    // A client of a frozen sidecar would only measure its own timeout.
    if !matches!(fault.action, FaultAction::Freeze) {
        clients.push(Writer::spawn("own", writer_options(&[hive.write_addr(host), proxies[1]])));
    }
    wait_for_writes(&clients, WRITES_PER_PHASE);

    let (fault_at, wall) = (Instant::now(), SystemTime::now());
    fault.inject(hive, host);
    let injection_time = fault_at.elapsed();
    wait_for_writes(&clients, WRITES_PER_PHASE);
    let after = wait::until("the others agree on another leader", || {
        hive.agreement(&others)
            .filter(|agreed| agreed.epoch > before.epoch && agreed.leader != host)
    });
    assert!(after.master != before.master || !fault.changes_master(), "{}", fault.description);
    if fault.exits_after_drain() {
        wait::until("the stopping sidecar has ended", || {
            let node = hive.node(host).expect("the node exists");
            !node.is_running(NodePart::Sidecar)
        });
    }
    wait_for_writes(&clients, WRITES_PER_PHASE);

    let history: Vec<WriteHistory> = clients.into_iter().map(Writer::stop).collect();
    let keys: Vec<String> = history.iter().flat_map(|history| history.acked.clone()).collect();
    let lost = missing_keys_at(hive, proxies[0], &keys).len();
    let mut summary =
        format!("{}: node {host} led, struck in {injection_time:?}\n", fault.description);
    let _ = writeln!(summary, "fault at {}", format_time_of_day(wall));
    for (name, history) in ["others", "own"].iter().zip(&history) {
        describe_outage(&mut summary, name, history, fault_at, wall);
    }
    let mut outages = history.iter().map(|history| history.outage_after(fault_at).1);
    let round = OutageResult {
        other_client_outage: outages.next().unwrap_or_default(),
        own_client_outage: outages.next(),
        errors: history.first().map_or(0, |history| history.errors.len()),
        lost_writes: lost,
        logs: RoundLogs::new(summary, log_offsets),
    };
    hive.kill(host, fault.part).expect("kill what is frozen or stopping");
    hive.restart(host, NodePart::Both).expect("restart the node");
    wait_until_healthy(hive);
    round
}

fn describe_outage(
    summary: &mut String,
    name: &str,
    history: &WriteHistory,
    fault_at: Instant,
    wall: SystemTime,
) {
    let since = |time: Instant| {
        if time >= fault_at { millis(time - fault_at) } else { -millis(fault_at - time) }
    };
    let (start, length) = history.outage_after(fault_at);
    let end = wall + (start + length).saturating_duration_since(fault_at);
    let _ = writeln!(
        summary,
        "{name}: no write for {length:?}, from {:.1} ms to {:.1} ms after the fault, until {}",
        since(start),
        since(start + length),
        format_time_of_day(end)
    );
    for error in history.errors.iter().take(20) {
        let _ = writeln!(summary, "  {:9.1} ms: {}", since(error.at), error.text);
    }
}
