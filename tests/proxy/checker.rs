//! Read-your-writes, and nothing done twice, while the master of real servers changes at random.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::fake::{Client, request};
use crate::pair::{Column, Death, Pair};
use crate::rng::Rng;
use crate::servers;
use crate::support::*;

const CLIENTS: usize = 12;
const ROUNDS: usize = 15;

/// What all clients together have come to.
#[derive(Default)]
struct Sum {
    asked: AtomicU64,
    sessions: AtomicU64,
}

/// One session: whatever it has seen of a key it never sees undone.
struct Session<'a> {
    client: Client,
    /// The newest value seen of each client's key.
    seen: [u64; CLIENTS],
    /// The last reply to its INCR.
    count: Option<u64>,
    sum: &'a Sum,
}

impl Session<'_> {
    fn ask(&mut self, words: &[&str]) -> io::Result<String> {
        use io::Write;
        self.client.stream.write_all(&request(words))?;
        let answer = self.client.frame()?;
        self.sum.asked.fetch_add(1, Ordering::Relaxed);
        Ok(answer)
    }

    fn read(&mut self, key: usize) -> io::Result<()> {
        let value = self.ask(&["GET", &format!("key{key}")])?;
        let value = if value == "nil" { 0 } else { value.parse().expect(&value) };
        assert!(value >= self.seen[key], "key{key} went back from {} to {value}", self.seen[key]);
        self.seen[key] = value;
        Ok(())
    }

    fn write(&mut self, key: usize, value: u64) -> io::Result<()> {
        let answer = self.ask(&["SET", &format!("key{key}"), &value.to_string()])?;
        assert_eq!(answer, "OK");
        self.seen[key] = value;
        Ok(())
    }

    /// Nobody else counts here, so that a count done twice or lost shows at once.
    fn count(&mut self, key: usize) -> io::Result<()> {
        let count: u64 = self.ask(&["INCR", &format!("count{key}")])?.parse().expect("a number");
        if let Some(last) = self.count {
            assert_eq!(count, last + 1, "count{key}");
        }
        self.count = Some(count);
        Ok(())
    }
}

/// One client of many sessions: opens the next one when one is cut.
fn live(proxy: SocketAddr, me: usize, seed: u64, over: &AtomicBool, sum: &Sum) {
    let mut random = Rng::new(seed.wrapping_add(me as u64));
    // Half of them hardly ever ask anything: those outlive crashes.
    let pause = if me.is_multiple_of(2) { 400 } else { 4 };
    let mut value = 0;
    while !over.load(Ordering::SeqCst) {
        let client = Client::new(dial(proxy));
        sum.sessions.fetch_add(1, Ordering::Relaxed);
        let mut session = Session { client, seen: [0; CLIENTS], count: None, sum };
        let mut turn = || -> io::Result<()> {
            while !over.load(Ordering::SeqCst) {
                match random.below(4) {
                    // With shared connections, the session changes to its own one and back.
                    _ if me % 4 == 1 && random.chance(1, 25) => {
                        drop(session.ask(&["LPOP", "none"])?)
                    }
                    0 => {
                        value += 1;
                        session.write(me, value)?;
                    }
                    1 => session.count(me)?,
                    2 => session.read(me)?,
                    _ => session.read(random.below(CLIENTS))?,
                }
                std::thread::sleep(Duration::from_millis(random.between(0, pause)));
            }
            Ok(())
        };
        // It was cut.
        let _ = turn();
    }
}

/// Runs clients, and these changes one after the other. Returns how many sessions there were, and how many were cut.
fn check(share: bool, next: fn(&mut Rng) -> Column) -> Option<(u64, u64)> {
    let (binary, seed) = (servers::binary("redis-system")?, seed());
    let mut pair = Pair::with(&binary, |settings| settings.share = share);
    let (over, sum, mut random) = (AtomicBool::new(false), Sum::default(), Rng::new(seed));
    std::thread::scope(|scope| {
        let _end = Raise(&over);
        for me in 0..CLIENTS {
            let (proxy, over, sum) = (pair.hive.proxy.addresses()[0], &over, &sum);
            scope.spawn(move || live(proxy, me, seed, over, sum));
        }
        for _ in 0..ROUNDS {
            let asked = sum.asked.load(Ordering::Relaxed);
            wait_until("they go on", || sum.asked.load(Ordering::Relaxed) > asked + 100);
            std::thread::sleep(Duration::from_millis(random.between(0, 200)));
            let (column, before) = (next(&mut random), pair.hive.now());
            match column {
                Column::Crash if random.below(2) == 0 => pair.crash(before, Death::Killed),
                Column::Crash => pair.crash(before, Death::Frozen),
                other => pair.change(other),
            }
        }
    });
    let sessions = sum.sessions.load(Ordering::Relaxed);
    let counters = pair.counters();
    println!("{} requests, {sessions} sessions, {counters:?}", sum.asked.load(Ordering::Relaxed));
    assert!(counters.moved_total > 0);
    Some((sessions, counters.cut_total))
}

fn any_change(random: &mut Rng) -> Column {
    random.pick(&[Column::Planned, Column::Planned, Column::Crash, Column::Crash, Column::Healed])
}

/// Planned changes alone: every session lasts to the end.
fn cuts_nobody(share: bool) {
    let Some(sessions_and_cuts) = check(share, |_| Column::Planned) else { return };
    assert_eq!(sessions_and_cuts, (CLIENTS as u64, 0));
}

#[test]
fn no_moved_session_sees_anything_undone() {
    check(false, any_change);
}

#[test]
fn no_moved_session_sees_anything_undone_on_shared_connections() {
    check(true, any_change);
}

#[test]
fn planned_changes_cut_nobody() {
    cuts_nobody(false);
}

#[test]
fn planned_changes_cut_nobody_on_shared_connections() {
    cuts_nobody(true);
}
