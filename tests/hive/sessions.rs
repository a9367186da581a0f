//! Clients keep their connections when the master changes (`docs/reference/sessions.md`).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;
use redis::{Connection, RedisResult};

use crate::helpers::hive::{Hive, all_but};
use crate::helpers::problems::{read_status, wait_for_status};
use crate::helpers::servers::{open, query, query_redis, wait_until_sessions_are_idle};
use crate::helpers::switchover::switch_over;

/// The debug log shows why a session was closed, if a test fails.
const DEBUG_LOG_FLAG: &str = "--log-level=debug";

#[test]
#[ignore = "a part of `tests/run all`"]
fn busy_clients_do_not_notice_switchovers() {
    assert_switchovers_are_unnoticed(false);
}

#[test]
fn busy_clients_on_shared_connections_do_not_notice_switchovers() {
    assert_switchovers_are_unnoticed(true);
}

/// What the clients of [`assert_switchovers_are_unnoticed`] have done so far.
#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    increments: AtomicU64,
    jobs: AtomicU64,
    errors: AtomicU64,
}

impl Progress {
    /// Runs `session` until the test stops. Each end before that counts as an error.
    fn repeat_session(&self, session: impl Fn() -> RedisResult<()>) {
        while self.is_running() {
            if let Err(error) = session() {
                println!("a session ended: {error}");
                self.errors.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::SeqCst)
    }

    /// Increments a key of its own. An `INCR` that was executed twice or was lost shows at once.
    fn increment(&self, client: &mut Connection, key: &str) -> RedisResult<()> {
        let mut last = None;
        while self.is_running() {
            let value: u64 = query(client, &format!("INCR {key}"))?;
            assert!(last.is_none_or(|last| value == last + 1), "{value} follows {last:?}");
            last = Some(value);
            self.increments.fetch_add(1, Ordering::SeqCst);
            // Without a pause, the clients would take all CPU time from the hive.
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Takes jobs from a queue with a blocking command.
    fn work(&self, client: &mut Connection) -> RedisResult<()> {
        while self.is_running() {
            let job: Option<(String, String)> = query(client, "BLPOP queue 9")?;
            self.jobs.fetch_add(u64::from(job.is_some()), Ordering::SeqCst);
        }
        Ok(())
    }
}

/// At each node two clients increment counters, and a worker blocks on a queue.
fn assert_switchovers_are_unnoticed(shares_connections: bool) {
    const SWITCHOVERS: usize = 4;
    const COUNTERS: usize = 6;
    let pool_flags = if shares_connections { &["--pool-mode", "shared"][..] } else { &[] };
    let flags = [&[DEBUG_LOG_FLAG], pool_flags].concat();
    let Some(mut hive) = Hive::with_flags(3, &flags) else { return };
    let (progress, login) = (&Progress::default(), &hive.login());
    let addrs = [1, 2, 3].map(|host| hive.write_addr(host));
    thread::scope(|scope| {
        let stop = StopOnDrop(&progress.stop);
        for (number, addr) in addrs.into_iter().cycle().take(COUNTERS).enumerate() {
            let session = move || {
                let mut client = login.connect(addr)?;
                if !shares_connections {
                    query::<()>(&mut client, &format!("SELECT {number}"))?;
                }
                progress.increment(&mut client, &format!("counter{number}"))
            };
            scope.spawn(move || progress.repeat_session(session));
        }
        for addr in addrs {
            scope.spawn(move || {
                progress.repeat_session(|| progress.work(&mut login.connect(addr)?))
            });
        }
        let wait_for_increments = || {
            let target = progress.increments.load(Ordering::SeqCst) + 200;
            wait::until("the counters grow", || {
                progress.increments.load(Ordering::SeqCst) > target
            });
        };
        for round in 0..SWITCHOVERS {
            let before = hive.wait_until_stable();
            wait::until("all workers block", || {
                hive.info_counter(before.master, "blocked_clients") == 3
            });
            wait_for_increments();
            let after = switch_over(&mut hive, before);
            wait_for_increments();
            query_redis::<()>(&hive, after.master, "RPUSH queue job");
            wait::until("every job is done once", || {
                progress.jobs.load(Ordering::SeqCst) == round as u64 + 1
            });
            assert_eq!(progress.errors.load(Ordering::SeqCst), 0, "sessions have ended");
        }
        drop(stop);
        // These jobs end the blocking commands of the workers.
        query::<()>(&mut open(&hive, addrs[0]), "RPUSH queue end end end").expect("a write");
    });
    wait::until("every counter was moved every time", || {
        let moved: u64 = (1..=3).map(|host| read_status(&hive, host).proxy.migrated).sum();
        moved >= (SWITCHOVERS * COUNTERS) as u64
    });
}

/// The whole node of the master dies, or only its Redis. The clients are those of the other nodes.
#[test]
fn idle_sessions_outlive_the_death_of_the_master() {
    let Some(mut hive) = Hive::with_flags(3, &[DEBUG_LOG_FLAG]) else { return };
    for part in [NodePart::Both, NodePart::Redis] {
        let before = hive.wait_until_stable();
        let sessions = all_but(before.master).map(|host| {
            let mut client = open(&hive, hive.write_addr(host));
            for command in ["SELECT 3", &format!("SET of{host} {part:?}")] {
                query::<()>(&mut client, command).expect(command);
            }
            (host, client, read_status(&hive, host).proxy.migrated)
        });
        wait_until_sessions_are_idle(&hive, before.master);
        hive.kill(before.master, part);
        assert_ne!(hive.wait_until_stable().master, before.master);
        for (host, mut client, moved) in sessions {
            assert_eq!(query(&mut client, &format!("GET of{host}")), Ok(format!("{part:?}")));
            wait_for_status(&hive, host, "the move is counted", |it| {
                it.proxy.migrated == moved + 1
            });
        }
        hive.restart(before.master, part);
    }
}

/// A script is loaded into every Redis before it is needed there. So a session also continues at a
/// node that has never seen the text of the script.
#[test]
fn scripts_are_everywhere_before_the_master_changes() {
    let Some(mut hive) = Hive::with_flags(3, &[DEBUG_LOG_FLAG]) else { return };
    let before = hive.wait_until_stable();
    let [mut loader, mut runner] =
        [hive.follower(before), before.leader].map(|host| open(&hive, hive.write_addr(host)));
    let sha: String = query(&mut loader, "SCRIPT LOAD return(redis.call('INCR',KEYS[1]))")
        .expect("a valid script");
    let run_script = format!("EVALSHA {sha} 1 counter");
    assert_eq!(query(&mut loader, &run_script), Ok(1));
    assert_eq!(query(&mut runner, &run_script), Ok(2));
    for host in 1..=3 {
        wait::until(&format!("the Redis of node {host} has the script"), || {
            query_redis::<Vec<bool>>(&hive, host, &format!("SCRIPT EXISTS {sha}")) == [true]
        });
    }
    wait_until_sessions_are_idle(&hive, before.master);
    switch_over(&mut hive, before);
    assert_eq!(query(&mut loader, &run_script), Ok(3));
    assert_eq!(query(&mut runner, &run_script), Ok(4));
}
