//! Clients read and write while the master of real servers changes at random. No session may see a
//! write undone or executed twice. `HIVE_SEED=7` tries other changes.

use std::io;
use std::io::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hive_test_support::process::StopOnDrop;
use hive_test_support::rng::Rng;
use hive_test_support::servers::find_redis;
use hive_test_support::wait;

use super::pair::{CrashKind, MasterChange, ReplicatedPair};
use crate::support::*;

const CLIENTS: usize = 12;
const ROUNDS: usize = 15;

#[test]
fn no_moved_session_sees_anything_undone() {
    run_checker(false, random_change);
}

#[test]
fn no_moved_session_sees_anything_undone_on_shared_connections() {
    run_checker(true, random_change);
}

#[test]
fn switchovers_cut_no_session() {
    assert_no_session_is_cut(false);
}

#[test]
fn switchovers_cut_no_session_on_shared_connections() {
    assert_no_session_is_cut(true);
}

fn assert_no_session_is_cut(share: bool) {
    let Some(sessions_and_cuts) = run_checker(share, |_| MasterChange::Switchover) else { return };
    assert_eq!(sessions_and_cuts, (CLIENTS as u64, 0));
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

/// Changes the master [`ROUNDS`] times while the clients run. Returns the number of sessions and of
/// cut sessions, or `None` if the test is skipped.
fn run_checker(share: bool, next_change: fn(&mut Rng) -> MasterChange) -> Option<(u64, u64)> {
    let (binary, seed) = (find_redis()?, seed());
    let mut pair = ReplicatedPair::start_with(&binary, |settings| {
        settings.shared_pool = share;
        // A session whose reply misses the hold may rightly be cut, or get an error of a replica.
        settings.timers.hold_ack_timeout = HOUR;
    });
    let (stop, totals, mut rng) = (AtomicBool::new(false), Totals::default(), Rng::new(seed));
    std::thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&stop);
        for client_id in 0..CLIENTS {
            let (proxy, stop, totals) = (pair.proxy.addr(), &stop, &totals);
            scope.spawn(move || run_client(proxy, client_id, seed, stop, totals));
        }
        for _ in 0..ROUNDS {
            let requests_before = totals.requests.load(Ordering::Relaxed);
            wait::until("the clients make progress", || {
                totals.requests.load(Ordering::Relaxed) > requests_before + 100
            });
            std::thread::sleep(Duration::from_millis(rng.between(0, 200)));
            let (change, before) = (next_change(&mut rng), pair.proxy.now());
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
    let counters = pair.proxy.counters();
    println!(
        "{} requests, {sessions} sessions, {counters:?}",
        totals.requests.load(Ordering::Relaxed)
    );
    assert!(counters.moved_total > 0);
    Some((sessions, counters.cut_total))
}

/// Sums over all clients.
#[derive(Default)]
struct Totals {
    requests: AtomicU64,
    sessions: AtomicU64,
}

/// Sends random requests until `stop` is set, and opens a new session whenever one is cut.
fn run_client(proxy: SocketAddr, client_id: usize, seed: u64, stop: &AtomicBool, totals: &Totals) {
    let mut rng = Rng::new(seed.wrapping_add(client_id as u64));
    // Half of the clients are idle most of the time, so their sessions survive failovers.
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
                    // With the pool, LPOP moves the session to a dedicated connection for a while.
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
        // An error means that the session was cut.
        let _ = run_session();
    }
}

/// A session that checks every reply against its earlier replies.
struct CheckedSession<'a> {
    client: RespClient,
    /// The newest value seen of each client's key.
    newest_values: [u64; CLIENTS],
    /// The reply to this session's last INCR.
    last_count: Option<u64>,
    totals: &'a Totals,
}

impl CheckedSession<'_> {
    fn query(&mut self, args: &[&str]) -> io::Result<String> {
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

    /// No other client uses this counter, so a lost or repeated INCR shows in the next reply.
    fn increment(&mut self, key: usize) -> io::Result<()> {
        let count: u64 = self.query(&["INCR", &format!("count{key}")])?.parse().expect("a number");
        if let Some(last) = self.last_count {
            assert_eq!(count, last + 1, "count{key}");
        }
        self.last_count = Some(count);
        Ok(())
    }
}
