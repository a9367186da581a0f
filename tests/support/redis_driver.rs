//! A Redis room under test, and what may stand between it and a server.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use hive_election::{Input, Master, OrderError, RedisAddr, RedisRole, RedisState, ReplicationInfo};
use hive_redis::{LocalRedisStatus, RedisClientCounts, RedisController, RedisSettings, start};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::redis_server::{RedisServer, send, unused_address};
use crate::settings::redis_settings;
use crate::wait::TIMEOUT;
use crate::{redis_server, wait};

/// A room under test with what comes out of it.
pub struct RedisDriverHarness {
    /// The handle.
    pub redis: RedisController,
    /// Its messages.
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

    /// Kills the server and starts it anew: its death is seen at once, and then another run than the `first`.
    pub async fn assert_restart_detected(
        &mut self,
        server: &mut RedisServer,
        first: &ReplicationInfo,
    ) {
        let mut run_id = first.run_id;
        let mut took = Vec::new();
        // Only the quickest counts, because the machine may be busy. The next heartbeat would come after 200 ms.
        while took.iter().all(|it| *it >= Duration::from_millis(150)) {
            assert!(took.len() < 5, "its death is seen after {took:?}");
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

    /// Probes this address until a Redis answers. On a busy machine, the first answer may be too late for its probe.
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

    /// Waits for the first input of this kind.
    pub async fn expect<T>(
        &mut self,
        description: &str,
        mut pick: impl FnMut(&Input) -> Option<T>,
    ) -> T {
        let found = timeout(TIMEOUT, async {
            loop {
                let input = self.inputs.recv().await.expect("the room is open");
                if let Some(found) = pick(&input) {
                    return found;
                }
            }
        });
        found.await.unwrap_or_else(|_| panic!("it never told: {description}"))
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
        self.expect("the order's end", |input| match input {
            Input::OrderDone { id: ended, result: outcome } if *ended == id => {
                Some(outcome.clone())
            }
            _ => None,
        })
        .await
    }

    pub async fn expect_probe_result(&mut self, target: RedisAddr) -> RedisState {
        self.expect("the probe's end", |input| match input {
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
            panic!("it never knew: {description}; it knows {:?}", self.redis.status().borrow());
        };
        found.expect("open").clone()
    }

    /// Drops all messages so far.
    pub fn drain_inputs(&mut self) {
        while self.inputs.try_recv().is_ok() {}
    }
}

/// Lets clients take all connections of this room's Redis, and its own away from the room: as the local Redis and as
/// the watched master it must count as alive.
pub async fn assert_alive_when_full(mut driver: RedisDriverHarness, server: &RedisServer) {
    server.query(&["REPLICAOF", "NO", "ONE"]);
    let info = driver.expect_up("the server", |it| it.role == RedisRole::Master).await;
    let (run_id, replid) = (info.run_id, info.replid);
    driver.redis.watch(Some(Master { addr: server.addr, run_id, replid, lineage: replid }));
    let is_up = |state: &RedisState| matches!(state, RedisState::Up(_));
    driver.expect_watched("the master", is_up).await;

    let mut client = server.client();
    send(&mut client, &["CONFIG", "SET", "maxclients", "1"]).expect("it is taken");
    wait::until_async("both have seen it", async || {
        let status = driver.redis.status();
        let status = status.borrow();
        let full = |counts: Option<RedisClientCounts>| {
            counts.is_some_and(|counts| counts.clients.max == 1)
        };
        full(status.client_counts) && full(status.master_client_counts)
    })
    .await;
    driver.drain_inputs();
    send(&mut client, &["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).expect("they end");
    let (mut own, mut watched) = (0, 0);
    while own < 10 || watched < 10 {
        let state = driver.expect("a view", |input| match input {
            Input::LocalRedis(state) => Some((*state, true)),
            Input::WatchedMaster { state, .. } => Some((*state, false)),
            _ => None,
        });
        let (state, is_own) = state.await;
        // What was on its way when the connection ended.
        if !is_up(&state) {
            assert_eq!(state, RedisState::Busy);
            *(if is_own { &mut own } else { &mut watched }) += 1;
        }
    }
    let status = driver.expect_status("the reason", |it| !it.problems.is_empty()).await;
    assert!(status.problems[0].contains("accepts no further connections"), "{status:?}");

    send(&mut client, &["CONFIG", "SET", "maxclients", "100"]).expect("it is taken");
    driver.expect_up("the same run", |it| it.run_id == run_id).await;
    wait::until_async("nothing is wrong", async || {
        driver.redis.status().borrow().problems.is_empty()
    })
    .await;
}

/// A server that sends the same answer to every client.
pub struct CannedServer;

impl CannedServer {
    pub fn replying(reply: &'static [u8]) -> RedisAddr {
        let addr = unused_address();
        let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut received = [0; 512];
                    while let Ok(count @ 1..) = stream.read(&mut received) {
                        // A client may send several commands at once, each of them an array.
                        let commands =
                            received[..count].iter().filter(|byte| **byte == b'*').count();
                        if stream.write_all(&reply.repeat(commands.max(1))).is_err() {
                            return;
                        }
                    }
                });
            }
        });
        addr
    }
}

/// A server that sends this to every client without a request and closes, as Redis does when it
/// refuses connections.
pub fn start_refusing_server(reply: &'static [u8]) -> RedisAddr {
    let addr = unused_address();
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A client that has already disconnected tries again.
            let _ = stream.write_all(reply);
        }
    });
    addr
}

/// A relay before a server that stops the server right before it passes on the first order.
pub struct FreezingRelay {
    /// Where it listens.
    pub addr: RedisAddr,
    triggered: std::sync::Mutex<Option<tokio::sync::oneshot::Receiver<()>>>,
}

impl FreezingRelay {
    pub fn in_front_of(server: &RedisServer) -> FreezingRelay {
        let addr = unused_address();
        let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
        let (target, freezer) = (server.addr, server.freeze_handle());
        let (sender, triggered) = tokio::sync::oneshot::channel();
        let trigger = std::sync::Arc::new(std::sync::Mutex::new(Some((freezer, sender))));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = std::net::TcpStream::connect((target.ip, target.port));
                let Ok(server) = server else { continue };
                client.set_nodelay(true).expect("a live socket");
                server.set_nodelay(true).expect("a live socket");
                let (mut from_server, mut to_client) =
                    (server.try_clone().expect("a clone"), client.try_clone().expect("a clone"));
                std::thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
                let trigger = trigger.clone();
                std::thread::spawn(move || forward_and_freeze(client, server, &trigger));
            }
        });
        FreezingRelay { addr, triggered: std::sync::Mutex::new(Some(triggered)) }
    }

    pub async fn wait_until_frozen(&self, _server: &RedisServer) {
        let triggered = self.triggered.lock().expect("one test").take().expect("asked once");
        timeout(TIMEOUT, triggered).await.expect("in time").expect("the relay saw an order");
    }
}

type FreezeTrigger =
    std::sync::Mutex<Option<(redis_server::FreezeHandle, tokio::sync::oneshot::Sender<()>)>>;

pub fn forward_and_freeze(
    mut client: std::net::TcpStream,
    mut server: std::net::TcpStream,
    trigger: &FreezeTrigger,
) {
    let mut bytes = [0; 4096];
    loop {
        let Ok(count) = client.read(&mut bytes) else { return };
        if count == 0 {
            return;
        }
        let received = &bytes[..count];
        let is_order = received.windows(9).any(|window| window == b"REPLICAOF");
        let fired = if is_order { trigger.lock().expect("no panic").take() } else { None };
        if let Some((freezer, _)) = &fired {
            freezer.freeze();
        }
        if server.write_all(received).is_err() {
            return;
        }
        if let Some((_, triggered)) = fired {
            let _ = triggered.send(());
        }
    }
}
