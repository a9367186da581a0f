//! Runs the Redis driver of `hive-redis` without an election, and waits for what it reports.

use std::time::{Duration, Instant};

use hive_election::{Input, Master, OrderError, RedisAddr, RedisRole, RedisState, ReplicationInfo};
use hive_redis::{LocalRedisStatus, RedisClientCounts, RedisController, RedisSettings, start};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::redis_server::{RedisServer, send};
use crate::settings::redis_settings;
use crate::wait;
use crate::wait::TIMEOUT;

/// A running driver and the inputs that it would send to the election.
pub struct RedisDriverHarness {
    pub redis: RedisController,
    pub inputs: mpsc::Receiver<Input>,
}

impl RedisDriverHarness {
    pub fn start(settings: RedisSettings) -> RedisDriverHarness {
        let (sender, inputs) = mpsc::channel(1024);
        RedisDriverHarness { redis: start(settings, sender), inputs }
    }

    pub fn for_addr(addr: RedisAddr) -> RedisDriverHarness {
        RedisDriverHarness::start(redis_settings(addr))
    }

    /// Kills and restarts the server, whose state was `first`. The driver must report the death
    /// without waiting for a heartbeat, and then a new run id.
    pub async fn assert_restart_detected(
        &mut self,
        server: &mut RedisServer,
        first: &ReplicationInfo,
    ) {
        let mut run_id = first.run_id;
        let mut took = Vec::new();
        // One quick attempt of five is enough, because the machine may be busy. The next heartbeat
        // would come after 200 ms.
        while took.iter().all(|it| *it >= Duration::from_millis(150)) {
            assert!(took.len() < 5, "the death of the server was noticed only after {took:?}");
            self.drain_inputs();
            self.expect_up("the run", |it| it.run_id == run_id).await;
            let killed = Instant::now();
            server.kill();
            self.expect_state(RedisState::Gone).await;
            took.push(killed.elapsed());
            server.restart();
            run_id = self.expect_up("another run", |it| it.run_id != run_id).await.run_id;
        }
    }

    /// Probes `addr` until a Redis answers. On a busy machine the first probe may time out.
    pub async fn wait_reachable(&mut self, addr: RedisAddr) {
        wait::until_async("a Redis answers the probe", async || {
            self.redis.probe(addr);
            match self.expect_probe_result(addr).await {
                RedisState::Up(_) => Ok(()),
                state => Err(format!("{state:?}")),
            }
        })
        .await;
    }

    /// Discards inputs until `pick` accepts one.
    pub async fn expect<T>(
        &mut self,
        description: &str,
        mut pick: impl FnMut(&Input) -> Option<T>,
    ) -> T {
        let found = timeout(TIMEOUT, async {
            loop {
                let input = self.inputs.recv().await.expect("the driver runs");
                if let Some(found) = pick(&input) {
                    return found;
                }
            }
        });
        found.await.unwrap_or_else(|_| panic!("the driver never reported: {description}"))
    }

    pub async fn expect_state(&mut self, expected: RedisState) {
        let description = format!("{expected:?}");
        self.expect(&description, |input| (*input == Input::LocalRedis(expected)).then_some(()))
            .await;
    }

    pub async fn expect_up(
        &mut self,
        description: &str,
        mut predicate: impl FnMut(&ReplicationInfo) -> bool,
    ) -> ReplicationInfo {
        self.expect(description, |input| match input {
            Input::LocalRedis(RedisState::Up(info)) if predicate(info) => Some(*info),
            _ => None,
        })
        .await
    }

    pub async fn expect_watched(
        &mut self,
        description: &str,
        mut predicate: impl FnMut(&RedisState) -> bool,
    ) -> RedisState {
        self.expect(description, |input| match input {
            Input::WatchedMaster { state, .. } if predicate(state) => Some(*state),
            _ => None,
        })
        .await
    }

    pub async fn expect_order_result(&mut self, id: u64) -> Result<ReplicationInfo, OrderError> {
        self.expect("the result of the order", |input| match input {
            Input::OrderDone { id: ended, result: outcome } if *ended == id => {
                Some(outcome.clone())
            }
            _ => None,
        })
        .await
    }

    pub async fn expect_probe_result(&mut self, target: RedisAddr) -> RedisState {
        self.expect("the result of the probe", |input| match input {
            Input::ProbeResult { addr, state } if *addr == target => Some(*state),
            _ => None,
        })
        .await
    }

    pub async fn expect_status(
        &self,
        description: &str,
        predicate: impl FnMut(&LocalRedisStatus) -> bool,
    ) -> LocalRedisStatus {
        let mut status = self.redis.status();
        let found = timeout(TIMEOUT, status.wait_for(predicate)).await;
        let Ok(found) = found else {
            panic!("no status with {description}; it is {:?}", self.redis.status().borrow());
        };
        found.expect("the driver runs").clone()
    }

    /// Discards the inputs that have arrived so far.
    pub fn drain_inputs(&mut self) {
        while self.inputs.try_recv().is_ok() {}
    }
}

/// Lowers `maxclients` and closes the driver's connections, so that it cannot reconnect. The driver
/// must report the server as busy and not as dead, both as its local Redis and as the watched
/// master.
pub async fn assert_alive_when_full(mut driver: RedisDriverHarness, server: &RedisServer) {
    server.query(&["REPLICAOF", "NO", "ONE"]);
    let info = driver.expect_up("the server", |it| it.role == RedisRole::Master).await;
    let (run_id, replid) = (info.run_id, info.replid);
    driver.redis.watch(Some(Master { addr: server.addr, run_id, replid, lineage: replid }));
    let is_up = |state: &RedisState| matches!(state, RedisState::Up(_));
    driver.expect_watched("the master", is_up).await;

    let mut client = server.client();
    send(&mut client, &["CONFIG", "SET", "maxclients", "1"]).expect("the limit is set");
    wait::until_async("the driver sees the new limit", async || {
        let status = driver.redis.status();
        let status = status.borrow();
        let full = |counts: Option<RedisClientCounts>| {
            counts.is_some_and(|counts| counts.clients.max == 1)
        };
        full(status.client_counts) && full(status.master_client_counts)
    })
    .await;
    driver.drain_inputs();
    send(&mut client, &["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"])
        .expect("the connections are closed");
    let (mut own, mut watched) = (0, 0);
    while own < 10 || watched < 10 {
        let state = driver.expect("a state", |input| match input {
            Input::LocalRedis(state) => Some((*state, true)),
            Input::WatchedMaster { state, .. } => Some((*state, false)),
            _ => None,
        });
        let (state, is_own) = state.await;
        // `Up` comes from replies that were under way when the connections were closed.
        if !is_up(&state) {
            assert_eq!(state, RedisState::Busy);
            *(if is_own { &mut own } else { &mut watched }) += 1;
        }
    }
    let status = driver.expect_status("the reason", |it| !it.problems.is_empty()).await;
    assert!(status.problems[0].contains("accepts no further connections"), "{status:?}");

    send(&mut client, &["CONFIG", "SET", "maxclients", "100"]).expect("the limit is set");
    driver.expect_up("the same run", |it| it.run_id == run_id).await;
    wait::until_async("nothing is wrong", async || {
        driver.redis.status().borrow().problems.is_empty()
    })
    .await;
}
