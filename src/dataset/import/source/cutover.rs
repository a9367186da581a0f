//! The cutover: the end of the writes to the old server, and their return if the hive does not take over.

use std::fmt::Write;
use std::time::Duration;

use hive_election::{Passport, RedisAddr, RedisRole};
use hive_redis::client::Answer;
pub(crate) use hive_redis::connection::fence::replica_of;
use hive_redis::timing::{
    HELD_WITHIN, LAST_WRITES, LAST_WRITES_READ, OLD_WRITERS_HELD, OLD_WRITERS_PAUSED,
    OLD_WRITERS_RELEASED, PROMOTION_AWAITED,
};
use tokio::time::{Instant, sleep};

use super::OldServer;

/// Sentinels subscribe to this channel at each master that they watch.
const SENTINELS: &str = "__sentinel__:hello";

/// The setting with which a master refuses writes if it has fewer replicas, and a number that no server has.
pub(super) const NEEDS_REPLICAS: &str = "min-replicas-to-write";
pub(super) const TOO_MANY: &str = "2147483647";

/// The setting with which a replica refuses writes.
const READ_ONLY: &str = "replica-read-only";

/// With these commands an old server accepts writes again, whatever a cutover has left there.
pub const REOPEN: &str =
    "REPLICAOF NO ONE, then CLIENT UNPAUSE (before Redis 6.2: CONFIG SET min-replicas-to-write 0)";

/// The setting that refuses writes is only in memory.
pub const UNTIL_RESTART: &str = " until it restarts, so stop it soon";

impl OldServer {
    /// Whether the server would execute the commands of a cutover. Changes nothing there, except that it ends what a cutover that
    /// failed may have left.
    ///
    /// # Errors
    ///
    /// Which command it refuses, as a sentence that says what to do.
    pub async fn rehearse(&mut self) -> Result<(), String> {
        let refused = |why: String| {
            format!(
                "the cutover would fail, because the old server refuses a command ({why}): give the user the rights in \
                 docs/migrate.md, and remove `rename-command`"
            )
        };
        // Another hive ends its writes in its own way.
        if self.is_in_hive().await.map_err(refused)? {
            return Ok(());
        }
        self.has_sentinels().await.map_err(refused)?;
        let present = self.server.setting(READ_ONLY).await.map_err(refused)?;
        self.server.ask(&["CONFIG", "SET", READ_ONLY, &present]).await.map_err(refused)?;
        // The port is not valid, so this is never executed. A Sentinel may be changing the role of the server just now.
        let answer = self.server.ask(&["REPLICAOF", "NO", "PORT"]).await;
        let denied = |why: &String| why.contains("NOPERM") || why.contains("unknown command");
        if let Some(why) = answer.err().filter(denied) {
            return Err(refused(why));
        }
        self.end_pause().await.map(drop).map_err(refused)
    }

    /// Whether Sentinels watch this server. They would make one of its replicas the master.
    ///
    /// # Errors
    ///
    /// It does not answer, or refuses the question.
    pub async fn has_sentinels(&mut self) -> Result<bool, String> {
        let found = self.server.ask(&["PUBSUB", "CHANNELS", SENTINELS]).await?;
        Ok(matches!(found, Answer::List(found) if !found.is_empty()))
    }

    /// Ends the writes to this server. Its writers wait until the local Redis has everything. Then the server is a
    /// replica of nothing: it refuses writes, and still answers reads. If its writers are `held`, they wait instead until
    /// [`OldServer::release`]. Returns the state of the server, which the local copy has too.
    ///
    /// # Errors
    ///
    /// Why not. The server accepts writes again; otherwise the text says so.
    pub async fn end_writes(&mut self, held: bool) -> Result<Passport, String> {
        if self.in_hive {
            return self.hand_over().await;
        }
        let ended = match self.pause(OLD_WRITERS_PAUSED).await {
            Ok(_) => self.drain(held).await,
            Err(why) => Err(why),
        };
        match ended {
            Ok(there) => Ok(there),
            Err(why) => Err(self.undo(why).await),
        }
    }

    /// Whether its writers can wait. Redis before 6.2 can only let all clients wait, also this node, which then could not end the
    /// pause. So it refuses writes instead.
    pub fn lets_writers_wait(&self) -> bool {
        self.needs_replicas.is_none()
    }

    /// Lets the writers wait.
    pub(super) async fn pause(&mut self, limit: Duration) -> Result<Answer, String> {
        if !self.lets_writers_wait() {
            return self.server.ask(&["CONFIG", "SET", NEEDS_REPLICAS, TOO_MANY]).await;
        }
        let limit = limit.as_millis().to_string();
        self.server.ask(&["CLIENT", "PAUSE", &limit, "WRITE"]).await
    }

    async fn end_pause(&mut self) -> Result<Answer, String> {
        match &self.needs_replicas {
            Some(before) => self.server.ask(&["CONFIG", "SET", NEEDS_REPLICAS, before]).await,
            None => self.server.ask(&["CLIENT", "UNPAUSE"]).await,
        }
    }

    async fn drain(&mut self, held: bool) -> Result<Passport, String> {
        // The clock of the server runs on while this machine is suspended. It was last read before another node was asked to
        // watch the cutover.
        let began = self.found.uptime;
        // A copy that could not be loaded may still have the replication id and the offset.
        self.equal(|here| here.link_up).await?;
        if held {
            self.pause(OLD_WRITERS_HELD).await?;
        }
        // A replica that refuses writes does so at once, also during a pause.
        self.read_only(!held).await?;
        self.server.ask(&replica_of(RedisAddr::PARKED)).await?;
        // A ping to its replicas may have come in between.
        let there = self.equal(|_| true).await?;
        let took = self.found.uptime.zip(began).map(|(now, began)| now.saturating_sub(began));
        if held && took.is_some_and(|took| took >= HELD_WITHIN) {
            // The offset does not count writes to a replica.
            return Err("this node was suspended in the cutover, and the old server may have accepted writes: repeat the \
                        cutover"
                .to_owned());
        }
        if there.role == RedisRole::Replica {
            Ok(there)
        } else {
            Err("it is still a master".to_owned())
        }
    }

    /// Waits until the local Redis is `fit` and has everything that the server has. Returns the state of the server.
    pub(super) async fn equal(&mut self, fit: fn(&Passport) -> bool) -> Result<Passport, String> {
        let began = Instant::now();
        loop {
            let (there, here) = self.look().await?;
            if there.offset == here.offset && there.replid == here.replid && fit(&here) {
                return Ok(there);
            }
            if began.elapsed() >= LAST_WRITES {
                let missing = there.offset.saturating_sub(here.offset);
                return Err(format!(
                    "the hive still lacks {missing} bytes after {} s",
                    LAST_WRITES.as_secs()
                ));
            }
            sleep(LAST_WRITES_READ).await;
        }
    }

    /// Waits until the local Redis is a master, or has had its time.
    pub async fn promoted(&mut self) {
        let began = Instant::now();
        while began.elapsed() < PROMOTION_AWAITED {
            let here = self.local.info().await;
            if here.is_ok_and(|here| here.passport.role == RedisRole::Master) {
                return;
            }
            sleep(LAST_WRITES_READ).await;
        }
    }

    /// Ends a pause of the writes to this server.
    pub async fn resume(&mut self) {
        // Without an answer the pause ends by itself.
        let _ = self.end_pause().await;
    }

    /// Lets the server accept writes again. Returns the reason, with a warning if that failed.
    pub async fn undo(&mut self, mut why: String) -> String {
        if self.in_hive {
            // Its nodes forward no request now.
            return why
                + "; the old hive may refuse its clients now: run `redis-hive resume --take-back` there";
        }
        let began = Instant::now();
        // An order without an answer must not be executed later.
        self.server.close();
        while let Err(error) = self.reopen().await {
            if began.elapsed() >= OLD_WRITERS_RELEASED || self.server.is_replaced() {
                // Writing to a String does not fail.
                let _ = write!(
                    why,
                    "; the old server may refuse writes now ({error}): run {REOPEN} there"
                );
                break;
            }
            sleep(LAST_WRITES_READ * 100).await;
        }
        why
    }

    /// Makes the server a master again, and ends the pause of its writers.
    async fn reopen(&mut self) -> Result<(), String> {
        let ordered = self.server.ask(&["REPLICAOF", "NO", "ONE"]).await;
        // A server that refuses this order has refused the one before too, and is still a master.
        if self.is_closed().await? {
            ordered?;
        }
        // `--hold` has changed it. Without an answer the next order fails too.
        let _ = self.read_only(true).await;
        self.end_pause().await.map(drop)
    }

    /// Lets the server refuse writes, and disconnects its clients, so that they look up the address again. Returns until when
    /// it refuses writes, as the end of a sentence.
    pub async fn release(&mut self) -> &'static str {
        if self.in_hive {
            return ", until somebody runs `redis-hive resume --take-back` there";
        }
        // Before the end of the pause, and again while the server does not answer: otherwise it accepts writes.
        let began = Instant::now();
        while self.read_only(true).await.is_err() && began.elapsed() < OLD_WRITERS_RELEASED {
            if self.server.is_replaced() {
                return UNTIL_RESTART;
            }
            sleep(LAST_WRITES_READ * 100).await;
        }
        self.disconnect_clients().await;
        match self.server.ask(&["CONFIG", "REWRITE"]).await {
            Ok(_) => "",
            Err(_) => UNTIL_RESTART,
        }
    }

    /// Whether its address leads to another server now, which gets no orders.
    pub fn is_replaced(&self) -> bool {
        self.server.is_replaced()
    }

    async fn read_only(&mut self, on: bool) -> Result<Answer, String> {
        let on = if on { "yes" } else { "no" };
        self.server.ask(&["CONFIG", "SET", READ_ONLY, on]).await
    }

    /// Disconnects its clients.
    async fn disconnect_clients(&mut self) {
        for kind in ["normal", "pubsub"] {
            // Without this right its clients get errors for their writes instead.
            let _ = self.server.ask(&["CLIENT", "KILL", "TYPE", kind]).await;
        }
        let _ = self.end_pause().await;
    }
}
