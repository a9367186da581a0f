//! A Redis room under test, and what may stand between it and a server.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use hive_election::{Input, Master, OrderError, Passport, RedisAddr, RedisRole, RedisView};
use hive_redis::client::{Access, Endpoint};
use hive_redis::{Crowd, Facts, Redis, RedisSettings, start};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::servers::{self, PATIENCE, Server, send, unused_address};

/// A room under test with what comes out of it.
pub struct Room {
    /// The handle.
    pub redis: Redis,
    /// Its messages.
    pub inputs: mpsc::Receiver<Input>,
}

pub fn settings(addr: RedisAddr) -> RedisSettings {
    RedisSettings {
        local: Some(Endpoint::from(addr)),
        access: Access::none(),
        redis_timeout: Duration::from_secs(7),
        election_timeout: Duration::from_millis(250),
        heartbeat: Duration::from_millis(200),
        node_name: "test".to_owned(),
        rescue: None,
        sync: false,
    }
}

impl Room {
    pub fn open(settings: RedisSettings) -> Room {
        let (sender, inputs) = mpsc::channel(1024);
        Room { redis: start(settings, sender), inputs }
    }

    pub fn at(addr: RedisAddr) -> Room {
        Room::open(settings(addr))
    }

    /// Kills the server and starts it anew: its death is seen at once, and then another run than the `first`.
    pub async fn sees_another_run(&mut self, server: &mut Server, first: &Passport) {
        let mut run_id = first.run_id;
        let mut took = Vec::new();
        // Only the quickest counts, because the machine may be busy. The next heartbeat would come after 200 ms.
        while took.iter().all(|it| *it >= Duration::from_millis(150)) {
            assert!(took.len() < 5, "its death is seen after {took:?}");
            self.clear();
            self.up("the run", |it| it.run_id == run_id).await;
            let killed = Instant::now();
            server.kill();
            self.view(RedisView::Gone).await;
            took.push(killed.elapsed());
            server.revive();
            run_id = self.up("another run", |it| it.run_id != run_id).await.run_id;
        }
    }

    /// Probes this address until a Redis answers. On a busy machine, the first answer may be too late for its probe.
    pub async fn reaches(&mut self, addr: RedisAddr) {
        let begun = Instant::now();
        loop {
            self.redis.probe(addr);
            let view = self.probed(addr).await;
            if matches!(view, RedisView::Up(_)) {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "{view:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits for the first input of this kind.
    pub async fn expect<T>(&mut self, what: &str, mut pick: impl FnMut(&Input) -> Option<T>) -> T {
        let found = timeout(PATIENCE, async {
            loop {
                let input = self.inputs.recv().await.expect("the room is open");
                if let Some(found) = pick(&input) {
                    return found;
                }
            }
        });
        found.await.unwrap_or_else(|_| panic!("it never told: {what}"))
    }

    pub async fn view(&mut self, expected: RedisView) {
        let what = format!("{expected:?}");
        self.expect(&what, |input| (*input == Input::Redis(expected)).then_some(())).await;
    }

    pub async fn up(&mut self, what: &str, mut fits: impl FnMut(&Passport) -> bool) -> Passport {
        self.expect(what, |input| match input {
            Input::Redis(RedisView::Up(passport)) if fits(passport) => Some(*passport),
            _ => None,
        })
        .await
    }

    pub async fn watched(
        &mut self,
        what: &str,
        mut fits: impl FnMut(&RedisView) -> bool,
    ) -> RedisView {
        self.expect(what, |input| match input {
            Input::Watched { view, .. } if fits(view) => Some(*view),
            _ => None,
        })
        .await
    }

    pub async fn done(&mut self, id: u64) -> Result<Passport, OrderError> {
        self.expect("the order's end", |input| match input {
            Input::Done { id: ended, outcome } if *ended == id => Some(outcome.clone()),
            _ => None,
        })
        .await
    }

    pub async fn probed(&mut self, asked: RedisAddr) -> RedisView {
        self.expect("the probe's end", |input| match input {
            Input::Probed { addr, view } if *addr == asked => Some(*view),
            _ => None,
        })
        .await
    }

    pub async fn facts(&self, what: &str, fits: impl FnMut(&Facts) -> bool) -> Facts {
        let mut facts = self.redis.facts();
        let found = timeout(PATIENCE, facts.wait_for(fits)).await;
        let Ok(found) = found else {
            panic!("it never knew: {what}; it knows {:?}", self.redis.facts().borrow());
        };
        found.expect("open").clone()
    }

    /// Drops all messages so far.
    pub fn clear(&mut self) {
        while self.inputs.try_recv().is_ok() {}
    }
}

/// Waits until `look` finds something, while the tasks run.
pub async fn soon(what: &str, mut look: impl FnMut() -> Option<()>) {
    let found = timeout(PATIENCE, async {
        while look().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    found.await.unwrap_or_else(|_| panic!("it never came to this: {what}"));
}

/// Lets clients take all connections of this room's Redis, and its own away from the room: as the local Redis and as
/// the watched master it must count as alive.
pub async fn assert_alive_when_full(mut room: Room, server: &Server) {
    server.ask(&["REPLICAOF", "NO", "ONE"]);
    let passport = room.up("the server", |it| it.role == RedisRole::Master).await;
    let (run_id, replid) = (passport.run_id, passport.replid);
    room.redis.watch(Some(Master { addr: server.addr, run_id, replid, root: replid }));
    let is_up = |view: &RedisView| matches!(view, RedisView::Up(_));
    room.watched("the master", is_up).await;

    let mut client = server.client();
    send(&mut client, &["CONFIG", "SET", "maxclients", "1"]).expect("it is taken");
    soon("both have seen it", || {
        let facts = room.redis.facts();
        let facts = facts.borrow();
        let full = |crowd: Option<Crowd>| crowd.is_some_and(|crowd| crowd.clients.max == 1);
        (full(facts.crowd) && full(facts.master_crowd)).then_some(())
    })
    .await;
    room.clear();
    send(&mut client, &["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).expect("they end");
    let (mut own, mut watched) = (0, 0);
    while own < 10 || watched < 10 {
        let view = room.expect("a view", |input| match input {
            Input::Redis(view) => Some((*view, true)),
            Input::Watched { view, .. } => Some((*view, false)),
            _ => None,
        });
        let (view, is_own) = view.await;
        // What was on its way when the connection ended.
        if !is_up(&view) {
            assert_eq!(view, RedisView::Busy);
            *(if is_own { &mut own } else { &mut watched }) += 1;
        }
    }
    let facts = room.facts("the reason", |it| !it.problems.is_empty()).await;
    assert!(facts.problems[0].contains("accepts no further connections"), "{facts:?}");

    send(&mut client, &["CONFIG", "SET", "maxclients", "100"]).expect("it is taken");
    room.up("the same run", |it| it.run_id == run_id).await;
    soon("nothing is wrong", || room.redis.facts().borrow().problems.is_empty().then_some(()))
        .await;
}

/// A server that sends the same answer to every client.
pub struct Stranger;

impl Stranger {
    pub fn speaking(words: &'static [u8]) -> RedisAddr {
        let addr = unused_address();
        let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut heard = [0; 512];
                    while let Ok(count @ 1..) = stream.read(&mut heard) {
                        // A client may send several commands at once, each of them an array.
                        let commands = heard[..count].iter().filter(|byte| **byte == b'*').count();
                        if stream.write_all(&words.repeat(commands.max(1))).is_err() {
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
pub fn turning_away(words: &'static [u8]) -> RedisAddr {
    let addr = unused_address();
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A client that has already disconnected tries again.
            let _ = stream.write_all(words);
        }
    });
    addr
}

/// A relay before a server that stops the server right before it passes on the first order.
pub struct Relay {
    /// Where it listens.
    pub addr: RedisAddr,
    seen: std::sync::Mutex<Option<tokio::sync::oneshot::Receiver<()>>>,
}

impl Relay {
    pub fn before(server: &Server) -> Relay {
        let addr = unused_address();
        let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
        let (target, freezer) = (server.addr, server.freezer());
        let (sender, seen) = tokio::sync::oneshot::channel();
        let trap = std::sync::Arc::new(std::sync::Mutex::new(Some((freezer, sender))));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = std::net::TcpStream::connect((target.ip, target.port));
                let Ok(server) = server else { continue };
                client.set_nodelay(true).expect("a live socket");
                server.set_nodelay(true).expect("a live socket");
                let (mut back, mut client_back) =
                    (server.try_clone().expect("a clone"), client.try_clone().expect("a clone"));
                std::thread::spawn(move || std::io::copy(&mut back, &mut client_back));
                let trap = trap.clone();
                std::thread::spawn(move || forward(client, server, &trap));
            }
        });
        Relay { addr, seen: std::sync::Mutex::new(Some(seen)) }
    }

    pub async fn stopped(&self, _server: &Server) {
        let seen = self.seen.lock().expect("one test").take().expect("asked once");
        timeout(PATIENCE, seen).await.expect("in time").expect("the relay saw an order");
    }
}

type Trap = std::sync::Mutex<Option<(servers::Freezer, tokio::sync::oneshot::Sender<()>)>>;

pub fn forward(mut client: std::net::TcpStream, mut server: std::net::TcpStream, trap: &Trap) {
    let mut bytes = [0; 4096];
    loop {
        let Ok(count) = client.read(&mut bytes) else { return };
        if count == 0 {
            return;
        }
        let heard = &bytes[..count];
        let order = heard.windows(9).any(|word| word == b"REPLICAOF");
        let sprung = if order { trap.lock().expect("no panic").take() } else { None };
        if let Some((freezer, _)) = &sprung {
            freezer.freeze();
        }
        if server.write_all(heard).is_err() {
            return;
        }
        if let Some((_, seen)) = sprung {
            let _ = seen.send(());
        }
    }
}
