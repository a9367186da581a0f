//! The cutover: the end of the writes to the old server, and their return if the hive does not take over.

use std::fmt::Write;
use std::time::Duration;

use hive_election::{RedisAddr, RedisRole, ReplicationInfo};
use hive_redis::client::RedisReply;
pub(crate) use hive_redis::connection::fence::replicaof_command;
use hive_redis::timing::{
    CATCH_UP_POLL_INTERVAL, CATCH_UP_TIMEOUT, CUTOVER_HOLD_DURATION, CUTOVER_PAUSE_DURATION,
    CUTOVER_RELEASE_TIMEOUT, HELD_CUTOVER_TIMEOUT, PROMOTION_TIMEOUT,
};
use tokio::time::{Instant, sleep};

use super::ExternalServer;

/// Sentinels subscribe to this channel at each master that they watch.
const SENTINEL_CHANNEL: &str = "__sentinel__:hello";

/// The setting with which a master refuses writes if it has fewer replicas, and a number that no server has.
pub(super) const MIN_REPLICAS_TO_WRITE: &str = "min-replicas-to-write";
pub(super) const IMPOSSIBLE_REPLICA_COUNT: &str = "2147483647";

/// The setting with which a replica refuses writes.
const READ_ONLY_SETTING: &str = "replica-read-only";

/// With these commands an old server accepts writes again, whatever a cutover has left there.
pub const REOPEN_COMMANDS: &str =
    "REPLICAOF NO ONE, then CLIENT UNPAUSE (before Redis 6.2: CONFIG SET min-replicas-to-write 0)";

/// The setting that refuses writes is only in memory.
pub const UNTIL_RESTART_NOTE: &str = " until it restarts, so stop it soon";

impl ExternalServer {
    /// Whether the server would execute the commands of a cutover. Changes nothing there, except that it ends what a cutover that
    /// failed may have left.
    ///
    /// # Errors
    ///
    /// Which command it refuses, as a sentence that says what to do.
    pub async fn check_cutover_rights(&mut self) -> Result<(), String> {
        let refusal_message = |reason: String| {
            format!(
                "the cutover would fail, because the old server refuses a command ({reason}): give the user the rights in \
                 docs/migrate.md, and remove `rename-command`"
            )
        };
        // Another hive ends its writes in its own way.
        if self.detect_hive().await.map_err(refusal_message)? {
            return Ok(());
        }
        self.has_sentinels().await.map_err(refusal_message)?;
        let current = self.server.get_setting(READ_ONLY_SETTING).await.map_err(refusal_message)?;
        self.server
            .query(&["CONFIG", "SET", READ_ONLY_SETTING, &current])
            .await
            .map_err(refusal_message)?;
        // The port is not valid, so this is never executed. A Sentinel may be changing the role of the server just now.
        let reply = self.server.query(&["REPLICAOF", "NO", "PORT"]).await;
        let is_denied =
            |reason: &String| reason.contains("NOPERM") || reason.contains("unknown command");
        if let Some(reason) = reply.err().filter(is_denied) {
            return Err(refusal_message(reason));
        }
        self.unpause_writes().await.map(drop).map_err(refusal_message)
    }

    /// Whether Sentinels watch this server. They would make one of its replicas the master.
    ///
    /// # Errors
    ///
    /// It does not answer, or refuses the question.
    pub async fn has_sentinels(&mut self) -> Result<bool, String> {
        let channels = self.server.query(&["PUBSUB", "CHANNELS", SENTINEL_CHANNEL]).await?;
        Ok(matches!(channels, RedisReply::List(channels) if !channels.is_empty()))
    }

    /// Ends the writes to this server. Its writers wait until the local Redis has everything. Then the server is a
    /// replica of nothing: it refuses writes, and still answers reads. If its writers are `held`, they wait instead until
    /// [`ExternalServer::release_clients`]. Returns the state of the server, which the local copy has too.
    ///
    /// # Errors
    ///
    /// Why not. The server accepts writes again; otherwise the text says so.
    pub async fn stop_writes(&mut self, hold_writers: bool) -> Result<ReplicationInfo, String> {
        if self.in_hive {
            return self.hand_over().await;
        }
        let result = match self.pause_writes(CUTOVER_PAUSE_DURATION).await {
            Ok(_) => self.drain_and_detach(hold_writers).await,
            Err(reason) => Err(reason),
        };
        match result {
            Ok(remote) => Ok(remote),
            Err(reason) => Err(self.roll_back(reason).await),
        }
    }

    /// Whether its writers can wait. Redis before 6.2 can only let all clients wait, also this node, which then could not end the
    /// pause. So it refuses writes instead.
    pub fn supports_write_pause(&self) -> bool {
        self.original_min_replicas.is_none()
    }

    /// Lets the writers wait.
    pub(super) async fn pause_writes(&mut self, duration: Duration) -> Result<RedisReply, String> {
        if !self.supports_write_pause() {
            return self
                .server
                .query(&["CONFIG", "SET", MIN_REPLICAS_TO_WRITE, IMPOSSIBLE_REPLICA_COUNT])
                .await;
        }
        let duration = duration.as_millis().to_string();
        self.server.query(&["CLIENT", "PAUSE", &duration, "WRITE"]).await
    }

    async fn unpause_writes(&mut self) -> Result<RedisReply, String> {
        match &self.original_min_replicas {
            Some(original) => {
                self.server.query(&["CONFIG", "SET", MIN_REPLICAS_TO_WRITE, original]).await
            }
            None => self.server.query(&["CLIENT", "UNPAUSE"]).await,
        }
    }

    async fn drain_and_detach(&mut self, hold_writers: bool) -> Result<ReplicationInfo, String> {
        // The clock of the server runs on while this machine is suspended. It was last read before another node was asked to
        // watch the cutover.
        let start_uptime = self.server_info.uptime;
        // A copy that could not be loaded may still have the replication id and the offset.
        self.wait_for_catch_up(|local| local.link_up).await?;
        if hold_writers {
            self.pause_writes(CUTOVER_HOLD_DURATION).await?;
        }
        // A replica that refuses writes does so at once, also during a pause.
        self.set_read_only(!hold_writers).await?;
        self.server.query(&replicaof_command(RedisAddr::DETACHED)).await?;
        // A ping to its replicas may have come in between.
        let remote = self.wait_for_catch_up(|_| true).await?;
        let elapsed = self
            .server_info
            .uptime
            .zip(start_uptime)
            .map(|(uptime, start_uptime)| uptime.saturating_sub(start_uptime));
        if hold_writers && elapsed.is_some_and(|elapsed| elapsed >= HELD_CUTOVER_TIMEOUT) {
            // The offset does not count writes to a replica.
            return Err("this node was suspended in the cutover, and the old server may have accepted writes: repeat the \
                        cutover"
                .to_owned());
        }
        if remote.role == RedisRole::Replica {
            Ok(remote)
        } else {
            Err("it is still a master".to_owned())
        }
    }

    /// Waits until the local Redis is `fit` and has everything that the server has. Returns the state of the server.
    pub(super) async fn wait_for_catch_up(
        &mut self,
        is_ready: fn(&ReplicationInfo) -> bool,
    ) -> Result<ReplicationInfo, String> {
        let started = Instant::now();
        loop {
            let (remote, local) = self.query_both().await?;
            if remote.offset == local.offset && remote.replid == local.replid && is_ready(&local) {
                return Ok(remote);
            }
            if started.elapsed() >= CATCH_UP_TIMEOUT {
                let missing = remote.offset.saturating_sub(local.offset);
                return Err(format!(
                    "the hive still lacks {missing} bytes after {} s",
                    CATCH_UP_TIMEOUT.as_secs()
                ));
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Waits until the local Redis is a master, or has had its time.
    pub async fn wait_for_promotion(&mut self) {
        let started = Instant::now();
        while started.elapsed() < PROMOTION_TIMEOUT {
            let local = self.local.info().await;
            if local.is_ok_and(|local| local.replication.role == RedisRole::Master) {
                return;
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Ends a pause of the writes to this server.
    pub async fn resume_writes(&mut self) {
        // Without an answer the pause ends by itself.
        let _ = self.unpause_writes().await;
    }

    /// Lets the server accept writes again. Returns the reason, with a warning if that failed.
    pub async fn roll_back(&mut self, mut reason: String) -> String {
        if self.in_hive {
            // Its nodes forward no request now.
            return reason
                + "; the old hive may refuse its clients now: run `redis-hive resume --take-back` there";
        }
        let started = Instant::now();
        // An order without an answer must not be executed later.
        self.server.close();
        while let Err(error) = self.restore_master().await {
            if started.elapsed() >= CUTOVER_RELEASE_TIMEOUT || self.server.is_replaced() {
                // Writing to a String does not fail.
                let _ = write!(
                    reason,
                    "; the old server may refuse writes now ({error}): run {REOPEN_COMMANDS} there"
                );
                break;
            }
            sleep(CATCH_UP_POLL_INTERVAL * 100).await;
        }
        reason
    }

    /// Makes the server a master again, and ends the pause of its writers.
    async fn restore_master(&mut self) -> Result<(), String> {
        let result = self.server.query(&["REPLICAOF", "NO", "ONE"]).await;
        // A server that refuses this order has refused the one before too, and is still a master.
        if self.is_detached().await? {
            result?;
        }
        // `--hold` has changed it. Without an answer the next order fails too.
        let _ = self.set_read_only(true).await;
        self.unpause_writes().await.map(drop)
    }

    /// Lets the server refuse writes, and disconnects its clients, so that they look up the address again. Returns until when
    /// it refuses writes, as the end of a sentence.
    pub async fn release_clients(&mut self) -> &'static str {
        if self.in_hive {
            return ", until somebody runs `redis-hive resume --take-back` there";
        }
        // Before the end of the pause, and again while the server does not answer: otherwise it accepts writes.
        let started = Instant::now();
        while self.set_read_only(true).await.is_err() && started.elapsed() < CUTOVER_RELEASE_TIMEOUT
        {
            if self.server.is_replaced() {
                return UNTIL_RESTART_NOTE;
            }
            sleep(CATCH_UP_POLL_INTERVAL * 100).await;
        }
        self.disconnect_clients().await;
        match self.server.query(&["CONFIG", "REWRITE"]).await {
            Ok(_) => "",
            Err(_) => UNTIL_RESTART_NOTE,
        }
    }

    /// Whether its address leads to another server now, which gets no orders.
    pub fn is_replaced(&self) -> bool {
        self.server.is_replaced()
    }

    async fn set_read_only(&mut self, enabled: bool) -> Result<RedisReply, String> {
        let enabled = if enabled { "yes" } else { "no" };
        self.server.query(&["CONFIG", "SET", READ_ONLY_SETTING, enabled]).await
    }

    /// Disconnects its clients.
    async fn disconnect_clients(&mut self) {
        for kind in ["normal", "pubsub"] {
            // Without this right its clients get errors for their writes instead.
            let _ = self.server.query(&["CLIENT", "KILL", "TYPE", kind]).await;
        }
        let _ = self.unpause_writes().await;
    }
}
