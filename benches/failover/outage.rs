//! One round of one fault: from a healthy hive, through the outage, back to a healthy hive.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::missing_keys_at;
use hive_test_support::wait;
use hive_test_support::writer::{WriteHistory, Writer, wait_for_writes};
use redis_hive::cli::dev::nodes::NodePart;

use crate::client::writer_options;
use crate::faults::Fault;

/// Writes that a client has done before the fault, and after it.
pub const WRITES_PER_PHASE: u64 = 100;
/// All nodes of the hive.
pub const HOSTS: [u8; 3] = [1, 2, 3];

/// What one round gave.
pub struct OutageResult {
    /// Of the client of another node's proxy.
    pub other_client_outage: Duration,
    /// Of the client of the node's own proxy, which then goes to another one.
    pub own_client_outage: Option<Duration>,
    /// Errors that the client of another node's proxy saw.
    pub errors: usize,
    /// Acknowledged writes that the hive does not have afterwards.
    pub lost_writes: usize,
    /// What there is to read about it.
    pub logs: RoundLogs,
}

/// What a reader needs to find out where the time went.
pub struct RoundLogs {
    summary: String,
    log_offsets: Vec<(PathBuf, usize)>,
}

/// Runs one round. The hive is healthy before and afterwards.
///
/// `number` decides which of the two other nodes the client uses: the one that wins the election,
/// or the other one.
pub fn measure_outage(hive: &mut TestHive, fault: &Fault, number: usize) -> OutageResult {
    let before = reset_hive(hive);
    let log_offsets = log_lengths(hive);
    let host = before.leader;
    let mut others: Vec<u8> = HOSTS.into_iter().filter(|other| *other != host).collect();
    others.rotate_left(number % 2);
    let proxies: Vec<_> = others.iter().map(|other| hive.write_addr(*other)).collect();
    let mut clients = vec![Writer::spawn("others", writer_options(&proxies[..1]))];
    if fault.own_client_budget.is_some() {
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
    assert_eq!(after.master == before.master, !fault.changes_master(), "{}", fault.description);
    if fault.exits_after_drain() {
        wait::until("the stopping hive has ended", || {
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
    hive.restart(host, NodePart::Both).expect("revive");
    wait_until_healthy(hive);
    round
}

/// A healthy hive without keys.
pub fn reset_hive(hive: &mut TestHive) -> Agreement {
    let agreed = wait_until_healthy(hive);
    flush_all(hive, agreed);
    agreed
}

/// Waits until all agree, all copies are current, and the leader is beside its master.
pub fn wait_until_healthy(hive: &mut TestHive) -> Agreement {
    wait::until("a leader beside its master", || {
        let agreed = hive.wait_until_stable();
        (agreed.leader == agreed.master).then_some(agreed)
    })
}

/// The keys of earlier rounds would only make copies slow.
fn flush_all(hive: &TestHive, agreed: Agreement) {
    let mut connection =
        hive.connect(hive.redis_addr(agreed.master)).expect("connect to the master");
    redis::cmd("FLUSHALL").exec(&mut connection).expect("FLUSHALL");
    wait::until("both replicas are empty", || {
        let replica_count =
            redis::cmd("WAIT").arg(2).arg(500).query::<usize>(&mut connection).ok()?;
        (replica_count == 2).then_some(())
    });
}

fn describe_outage(
    summary: &mut String,
    name: &str,
    history: &WriteHistory,
    fault_at: Instant,
    wall: SystemTime,
) {
    let since = |time: Instant| {
        let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
        if time >= fault_at { ms(time - fault_at) } else { -ms(fault_at - time) }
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

/// The time of day (UTC) as in the logs.
pub fn format_time_of_day(at: SystemTime) -> String {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (seconds, micros) = (since.as_secs() % 86_400, since.subsec_micros());
    format!("{:02}:{:02}:{:02}.{micros:06}Z", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// How long every log is now.
pub fn log_lengths(hive: &TestHive) -> Vec<(PathBuf, usize)> {
    let log_offsets = hive.nodes().iter().flat_map(|node| [node.sidecar_log(), node.redis_log()]);
    log_offsets.map(|log| (log.clone(), std::fs::read(&log).map_or(0, |text| text.len()))).collect()
}

impl RoundLogs {
    /// What a round has to say itself, and the logs with their lengths when it began.
    pub fn new(summary: String, log_offsets: Vec<(PathBuf, usize)>) -> RoundLogs {
        RoundLogs { summary, log_offsets }
    }

    /// The head and what every log got since the round began.
    pub fn render(&self) -> String {
        let mut text = self.summary.clone();
        for (log, from) in &self.log_offsets {
            let all = std::fs::read(log).unwrap_or_default();
            let new = String::from_utf8_lossy(all.get(*from..).unwrap_or_default());
            let _ = write!(text, "\n---- {}\n{new}", log.display());
        }
        text
    }
}
