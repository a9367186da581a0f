//! Client sessions that continue when the master changes (docs/endpoints.md, sessions). These clients never reconnect.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hive_test_support::client::{Auth, connect};
use hive_test_support::hive::{IDLE_SESSION_AGE, TestHive};
use hive_test_support::process::StopOnDrop;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis::Connection;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::{run_cli, switch_over};

const HOSTS: [u8; 3] = [1, 2, 3];
/// Changes that nobody has to notice, and how many there may be until there were so many: on a
/// machine without time to spare a hive gives a change up, or cuts whom it is not sure of.
const UNNOTICED_CHANGES: usize = 4;
const MAX_CHANGES: usize = 20;

fn query<T: redis::FromRedisValue>(to: &mut Connection, args: &[&str]) -> redis::RedisResult<T> {
    redis::cmd(args[0]).arg(&args[1..]).query(to)
}

/// The log tells then why a session was cut.
fn hive_with_debug_log() -> Option<TestHive> {
    TestHive::with_options(3, |o| {
        o.sidecar_args = ["--log-level", "debug"].map(String::from).into()
    })
}

/// Between two requests of a client: many clients without a pause would leave no time for the hive.
const REQUEST_INTERVAL: Duration = Duration::from_millis(1);

/// What the clients of a test have come to.
#[derive(Default)]
struct SessionCounters {
    done: AtomicBool,
    increments: AtomicU64,
    jobs: AtomicU64,
    errors: AtomicU64,
}

impl SessionCounters {
    fn increments(&self) -> u64 {
        self.increments.load(Ordering::SeqCst)
    }

    /// Works with one connection after the other; each is worth an error, but for the first.
    fn run_client(
        &self,
        connect: impl Fn() -> Connection,
        work: impl Fn(&mut Connection) -> Option<()>,
    ) {
        while !self.done.load(Ordering::SeqCst) {
            let mut client = connect();
            while work(&mut client).is_some() {
                if self.done.load(Ordering::SeqCst) {
                    return;
                }
            }
            self.errors.fetch_add(u64::from(!self.done.load(Ordering::SeqCst)), Ordering::SeqCst);
        }
    }
}

/// Counters are the checker: an INCR that was done twice, or not at all, shows at once. Workers
/// that block on a queue get every job once.
#[test]
fn nobody_notices_planned_changes() {
    hive_with_debug_log().into_iter().for_each(|hive| assert_changes_unnoticed(hive, false));
}

/// The same where those that count share connections.
#[test]
fn nobody_notices_planned_changes_on_shared_connections() {
    let args = ["--log-level", "debug", "--pool-mode", "shared"].map(String::from);
    let hive = TestHive::with_options(3, |options| options.sidecar_args = args.into());
    hive.into_iter().for_each(|hive| assert_changes_unnoticed(hive, true));
}

fn assert_changes_unnoticed(mut hive: TestHive, shared: bool) {
    let counters = SessionCounters::default();
    let proxies = HOSTS.map(|host| hive.write_addr(host));
    let mut unnoticed = 0;
    std::thread::scope(|scope| {
        let _end = StopOnDrop(&counters.done);
        for (n, proxy) in proxies.iter().cycle().take(6).enumerate() {
            let (counters, last) = (&counters, std::cell::Cell::new(None));
            scope.spawn(move || {
                let open = || {
                    last.set(None);
                    let mut client = open_session(*proxy);
                    if !shared {
                        query::<()>(&mut client, &["SELECT", &n.to_string()]).expect("SELECT");
                    }
                    client
                };
                let count = format!("count{n}");
                counters.run_client(open, |client| {
                    let got: u64 = query(client, &["INCR", &count]).ok()?;
                    assert!(last.replace(Some(got)).is_none_or(|last| got == last + 1), "{got}");
                    counters.increments.fetch_add(1, Ordering::SeqCst);
                    std::thread::sleep(REQUEST_INTERVAL);
                    Some(())
                });
            });
        }
        for proxy in proxies {
            let counters = &counters;
            scope.spawn(move || {
                counters.run_client(
                    || open_session(proxy),
                    |client| {
                        let job: Option<(String, u64)> =
                            query(client, &["BLPOP", "queue", "9"]).ok()?;
                        counters.jobs.fetch_add(u64::from(job.is_some()), Ordering::SeqCst);
                        Some(())
                    },
                );
            });
        }
        for change in 0.. {
            let before = hive.wait_until_stable();
            let (errors, target) =
                (counters.errors.load(Ordering::SeqCst), counters.increments() + 200);
            let output = run_cli(&hive, before.leader, &["switchover"]);
            wait::until("they go on", || counters.increments() > target);
            let job = change.to_string();
            let mut pushed = open_session(hive.write_addr(before.leader));
            query::<()>(&mut pushed, &["RPUSH", "queue", &job]).expect("RPUSH");
            wait::until("every job is done once", || {
                counters.jobs.load(Ordering::SeqCst) == change + 1
            });
            let errors = counters.errors.load(Ordering::SeqCst) - errors;
            println!("{errors} errors: {}", output.text.trim_end());
            unnoticed += usize::from(errors == 0 && output.code == Some(0));
            if unnoticed == UNNOTICED_CHANGES {
                break;
            }
            assert!(change < MAX_CHANGES as u64, "{unnoticed} clean changes");
        }
    });
    println!("{} INCR", counters.increments());
    wait::until("every one of them was moved every time", || {
        let moved = |host| hive.status(host)?["proxy"]["migrated"].as_u64();
        let all: u64 = HOSTS.into_iter().filter_map(moved).sum();
        all >= UNNOTICED_CHANGES as u64 * 6
    });
}

/// A connection that does not wait for ever, but longer than a blocking command. While there is no master, clients wait for
/// it longer than one try to connect takes.
fn open_session(proxy: SocketAddr) -> Connection {
    let connection = wait::until("a connection", || connect(proxy, &Auth::None).ok());
    connection.set_read_timeout(Some(TIMEOUT)).expect("a deadline");
    connection
}

/// Clients of the other hives that have asked nothing for a while.
#[test]
fn idle_sessions_outlive_the_death_of_the_master() {
    for part in [NodePart::Both, NodePart::Redis] {
        let Some(mut hive) = hive_with_debug_log() else { return };
        let before = hive.wait_until_stable();
        let others = HOSTS.into_iter().filter(|host| *host != before.leader);
        let mut idle: Vec<_> = others
            .map(|host| {
                let mut client = hive.connect(hive.write_addr(host)).expect("connect");
                query::<()>(&mut client, &["SELECT", "3"]).expect("SELECT");
                query::<()>(&mut client, &["SET", &format!("of{host}"), "mine"]).expect("SET");
                (host, client)
            })
            .collect();
        std::thread::sleep(IDLE_SESSION_AGE);
        hive.kill(before.leader, part).expect("kill");
        let after = hive.wait_until_stable();
        assert_ne!(after.master, before.master);
        for (host, client) in &mut idle {
            let value: String = query(client, &["GET", &format!("of{host}")]).expect("GET");
            assert_eq!(value, "mine");
            wait::until("it is shown", || {
                (hive.status(*host)?["proxy"]["migrated"] == 1).then_some(())
            });
        }
    }
}

/// Every Redis has the scripts that are run before it can be the master; so a session whose hive has
/// never seen the text goes on, too.
#[test]
fn scripts_are_everywhere_before_the_master_changes() {
    let Some(mut hive) = hive_with_debug_log() else { return };
    let before = hive.wait_until_stable();
    let [first, second] = [hive.follower(before), before.leader];
    let mut loader = open_session(hive.write_addr(first));
    let text = "return redis.call('INCR', KEYS[1])";
    let sha: String = query(&mut loader, &["SCRIPT", "LOAD", text]).expect("SCRIPT LOAD");
    let count = |client: &mut Connection| query::<u64>(client, &["EVALSHA", &sha, "1", "scripted"]);
    assert_eq!(count(&mut loader).expect("EVALSHA"), 1);
    let mut runner = open_session(hive.write_addr(second));
    assert_eq!(count(&mut runner).expect("EVALSHA"), 2);
    for host in HOSTS {
        let mut direct = open_session(hive.redis_addr(host));
        wait::until("it is there", || {
            let known: Vec<bool> = query(&mut direct, &["SCRIPT", "EXISTS", &sha]).ok()?;
            (known == [true]).then_some(())
        });
    }
    std::thread::sleep(IDLE_SESSION_AGE);
    switch_over(&mut hive, before);
    assert_eq!(count(&mut loader).expect("it was moved"), 3);
    assert_eq!(count(&mut runner).expect("it was moved"), 4);
}
