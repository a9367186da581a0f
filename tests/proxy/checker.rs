//! Read-your-writes, and nothing done twice, while the master of real servers changes at random.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hive_test_support::prerequisites::find_server;
use hive_test_support::process::StopOnDrop;
use hive_test_support::rng::Rng;
use hive_test_support::wait;

use crate::fake::{RespClient, encode_request};
use crate::pair::{CrashKind, MasterChange, ReplicatedPair};
use crate::support::*;

const CLIENTS: usize = 12;
const ROUNDS: usize = 15;

/// What all clients together have come to.
#[derive(Default)]
struct Totals {
    requests: AtomicU64,
    sessions: AtomicU64,
}

/// One session: whatever it has seen of a key it never sees undone.
struct CheckedSession<'a> {
    client: RespClient,
    /// The newest value seen of each client's key.
    newest_values: [u64; CLIENTS],
    /// The last reply to its INCR.
    last_count: Option<u64>,
    totals: &'a Totals,
}

impl CheckedSession<'_> {
    fn query(&mut self, args: &[&str]) -> io::Result<String> {
        use io::Write;
        self.client.stream.write_all(&encode_request(args))?;
        let reply = self.client.read_frame()?;
        self.totals.requests.fetch_add(1, Ordering::Relaxed);
        Ok(reply)
    }

    fn read(&mut self, key: usize) -> io::Result<()> {
        let value = self.query(&["GET", &format!("key{key}")])?;
        let value = if value == "nil" { 0 } else { value.parse().expect(&value) };
        assert!(
            value >= self.newest_values[key],
            "key{key} went back from {} to {value}",
            self.newest_values[key]
        );
        self.newest_values[key] = value;
        Ok(())
    }

    fn write(&mut self, key: usize, value: u64) -> io::Result<()> {
        let reply = self.query(&["SET", &format!("key{key}"), &value.to_string()])?;
        assert_eq!(reply, "OK");
        self.newest_values[key] = value;
        Ok(())
    }

    /// Nobody else counts here, so that a count done twice or lost shows at once.
    fn increment(&mut self, key: usize) -> io::Result<()> {
        let count: u64 = self.query(&["INCR", &format!("count{key}")])?.parse().expect("a number");
        if let Some(last) = self.last_count {
            assert_eq!(count, last + 1, "count{key}");
        }
        self.last_count = Some(count);
        Ok(())
    }
}

/// One client of many sessions: opens the next one when one is cut.
fn run_client(proxy: SocketAddr, client_id: usize, seed: u64, stop: &AtomicBool, totals: &Totals) {
    let mut rng = Rng::new(seed.wrapping_add(client_id as u64));
    // Half of them hardly ever ask anything: those outlive crashes.
    let pause = if client_id.is_multiple_of(2) { 400 } else { 4 };
    let mut value = 0;
    while !stop.load(Ordering::SeqCst) {
        let client = RespClient::new(dial(proxy));
        totals.sessions.fetch_add(1, Ordering::Relaxed);
        let mut session =
            CheckedSession { client, newest_values: [0; CLIENTS], last_count: None, totals };
        let mut run_session = || -> io::Result<()> {
            while !stop.load(Ordering::SeqCst) {
                match rng.below(4) {
                    // With shared connections, the session changes to its own one and back.
                    _ if client_id % 4 == 1 && rng.chance(1, 25) => {
                        drop(session.query(&["LPOP", "none"])?)
                    }
                    0 => {
                        value += 1;
                        session.write(client_id, value)?;
                    }
                    1 => session.increment(client_id)?,
                    2 => session.read(client_id)?,
                    _ => session.read(rng.below(CLIENTS))?,
                }
                std::thread::sleep(Duration::from_millis(rng.between(0, pause)));
            }
            Ok(())
        };
        // It was cut.
        let _ = run_session();
    }
}

/// Runs clients, and these changes one after the other. Returns how many sessions there were, and how many were cut.
fn run_checker(share: bool, next_change: fn(&mut Rng) -> MasterChange) -> Option<(u64, u64)> {
    let (binary, seed) = (find_server("redis-system")?, seed());
    let mut pair = ReplicatedPair::start_with(&binary, |settings| settings.shared_pool = share);
    let (stop, totals, mut rng) = (AtomicBool::new(false), Totals::default(), Rng::new(seed));
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for client_id in 0..CLIENTS {
            let (proxy, stop, totals) = (pair.hive.proxy.addresses()[0], &stop, &totals);
            scope.spawn(move || run_client(proxy, client_id, seed, stop, totals));
        }
        for _ in 0..ROUNDS {
            let requests_before = totals.requests.load(Ordering::Relaxed);
            wait::until("they go on", || {
                totals.requests.load(Ordering::Relaxed) > requests_before + 100
            });
            std::thread::sleep(Duration::from_millis(rng.between(0, 200)));
            let (change, before) = (next_change(&mut rng), pair.hive.now());
            match change {
                MasterChange::Failover if rng.below(2) == 0 => {
                    pair.crash(before, CrashKind::Killed)
                }
                MasterChange::Failover => pair.crash(before, CrashKind::Frozen),
                other => pair.change_master(other),
            }
        }
    });
    let sessions = totals.sessions.load(Ordering::Relaxed);
    let counters = pair.counters();
    println!(
        "{} requests, {sessions} sessions, {counters:?}",
        totals.requests.load(Ordering::Relaxed)
    );
    assert!(counters.moved_total > 0);
    Some((sessions, counters.cut_total))
}

fn random_change(rng: &mut Rng) -> MasterChange {
    rng.pick(&[
        MasterChange::Switchover,
        MasterChange::Switchover,
        MasterChange::Failover,
        MasterChange::Failover,
        MasterChange::SplitBrain,
    ])
}

/// Planned changes alone: every session lasts to the end.
fn assert_no_session_is_cut(share: bool) {
    let Some(sessions_and_cuts) = run_checker(share, |_| MasterChange::Switchover) else { return };
    assert_eq!(sessions_and_cuts, (CLIENTS as u64, 0));
}

#[test]
fn no_moved_session_sees_anything_undone() {
    run_checker(false, random_change);
}

#[test]
fn no_moved_session_sees_anything_undone_on_shared_connections() {
    run_checker(true, random_change);
}

#[test]
fn planned_changes_cut_nobody() {
    assert_no_session_is_cut(false);
}

#[test]
fn planned_changes_cut_nobody_on_shared_connections() {
    assert_no_session_is_cut(true);
}
