//! How a cutover stops the writes of the old server, and how that is undone (ELECTION 2.12).
//!
//! The old server may be the master of another hive, which would replace a master that refuses
//! writes. So such a master gets a takeover instead: a `REPLICAOF` with a special address, after
//! which its hive elects no master (ELECTION 2.14).

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use hive_election_api::{RedisAddr, RedisRole, ReplicationInfo};

use crate::Node;

/// How long a server may take to accept a connection or to answer a command.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a cutover pauses the writes to the old server. The pause ends by itself after this
/// time, so writers continue if this node dies during the cutover.
const CUTOVER_PAUSE_DURATION: Duration = Duration::from_secs(5);
/// How long a cutover with `--hold` pauses the writes to the old server. The pause must not end by
/// itself, because the old server is a writable replica meanwhile and would accept writes. If this
/// node dies, the node that watches the cutover ends the pause.
const CUTOVER_HOLD_DURATION: Duration = Duration::from_secs(24 * 3600);
/// A cutover with `--hold` is rolled back if it takes this long. After a minute, the node that
/// watches the cutover ends the pause of the writes, so the old server could accept writes that the
/// imported copy lacks.
const HELD_CUTOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a cutover waits for the local Redis to become a master before it disconnects the
/// clients of the old server. It cannot wait longer, because the pause of their writes is then
/// about to end.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the local Redis may take to receive the last writes of the old server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the offsets of both servers are compared in a cutover. Short, because writers wait.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long the old hive may take to show that it elects no new master. Its nodes poll their
/// master several times a second.
const TAKEOVER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the old hive's master must stay detached before the takeover counts as successful. A
/// hive whose version does not know takeovers elects a new master within this time.
const TAKEOVER_STABLE_AFTER: Duration = Duration::from_secs(1);
/// How long, and how often, the commands that roll back or finish a cutover are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The commands that let an old server accept writes again, whatever a cutover has left there.
pub const REOPEN_COMMANDS: &str = "REPLICAOF NO ONE, CLIENT UNPAUSE (before Redis 6.2: CONFIG SET min-replicas-to-write 0) and CONFIG REWRITE";
/// Added to the result of a cutover if the old server's configuration file could not be rewritten.
pub(crate) const UNTIL_RESTART_NOTE: &str = " until it restarts, so stop it soon";
const TAKE_BACK_ADVICE: &str =
    "the old hive may refuse its clients now: run `redis-hive resume --take-back` there";

/// The old server and the local Redis. An error is a sentence that names the server.
pub trait Servers {
    /// Reads `INFO` from whichever Redis answers at the address of the old server.
    async fn old_info(&mut self) -> Result<ServerInfo, String>;
    async fn local_info(&mut self) -> Result<ServerInfo, String>;
    /// Whether another Redis process now answers at the address of the old server.
    fn is_replaced(&self) -> bool;
    /// Sends a command to the old server, but never to a process that has replaced it.
    async fn execute(&mut self, command: Command) -> Result<(), String>;
    /// Closes the connection to the old server, which then drops the commands that it has not read.
    fn disconnect(&mut self);
    /// Whether the old server has `CLIENT PAUSE WRITE`. Redis before 6.2 refuses writes instead.
    fn supports_write_pause(&self) -> bool;
    /// Connects to the old hive as a new client. `None`: it does not answer, or holds its clients.
    async fn probe_hive(&mut self) -> Option<OldHiveState>;
}

/// What a cutover needs of `INFO`.
#[derive(Clone, Copy, Debug)]
pub struct ServerInfo {
    pub replication: ReplicationInfo,
    pub uptime: Option<Duration>,
    /// `unexpected_error_replies`, which counts the commands of a master that a replica skipped.
    pub skipped_commands: u64,
}

/// A command to the old server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    PauseWrites(Duration),
    ResumeWrites,
    /// Sets `replica-read-only`.
    SetReadOnly(bool),
    /// Gives `replica-read-only` the value that it had before the cutover.
    ResetReadOnly,
    ReplicaOf(RedisAddr),
    /// `REPLICAOF NO ONE`
    Promote,
    DisconnectClients,
    /// `CONFIG REWRITE`
    RewriteConfig,
}

/// What a new client of the old hive finds after the takeover.
pub enum OldHiveState {
    /// The nodes refuse the client, because they have no master.
    NoMaster,
    /// The connection leads to the old master itself, which is detached.
    Detached,
    /// The old hive has a master, so the takeover has failed.
    HasMaster,
}

/// Reads the state of the old server and of the local Redis, in this order.
///
/// # Errors
///
/// One of the two does not answer, or the old server has been restarted or replaced.
pub async fn query_both(servers: &mut impl Servers) -> Result<(ServerInfo, ServerInfo), String> {
    let old = servers.old_info().await?;
    if servers.is_replaced() {
        return Err("the old server has restarted, or another one has taken over".to_owned());
    }
    Ok((old, servers.local_info().await?))
}

/// Stops the writes to the old server. Its writers wait until the local Redis has caught up. Then
/// the server is detached: it refuses writes and still answers reads. With `hold_writers`, the
/// writers keep waiting until the clients are released. Returns the server's final state, which the
/// local copy has reached.
///
/// `start_uptime` is the old server's uptime from before another node began to watch the cutover.
/// Unlike the clock of this node, it keeps counting while this machine is suspended.
///
/// # Errors
///
/// Why the writes were not stopped. The server accepts writes again, unless the text says
/// otherwise.
pub async fn stop_writes(
    node: &impl Node,
    servers: &mut impl Servers,
    hold_writers: bool,
    start_uptime: Option<Duration>,
) -> Result<ReplicationInfo, String> {
    let stopped = async {
        servers.execute(Command::PauseWrites(CUTOVER_PAUSE_DURATION)).await?;
        wait_for_catch_up(node, servers, true).await?;
        if hold_writers {
            servers.execute(Command::PauseWrites(CUTOVER_HOLD_DURATION)).await?;
        }
        // The old server is about to become a replica. A read-only replica refuses writes even
        // during a pause, so the server must be writable if its writers are to wait.
        servers.execute(Command::SetReadOnly(!hold_writers)).await?;
        servers.execute(Command::ReplicaOf(RedisAddr::DETACHED)).await?;
        // The old server may have advanced its offset with a `PING` to its replicas meanwhile.
        let old = wait_for_catch_up(node, servers, false).await?;
        let elapsed = old.uptime.zip(start_uptime).map(|(now, start)| now.saturating_sub(start));
        if hold_writers && elapsed.is_some_and(|elapsed| elapsed >= HELD_CUTOVER_TIMEOUT) {
            // The watching node may have ended the pause by now. Comparing offsets would not reveal
            // writes that the old server accepted since, because a replica's offset does not count
            // the writes of its own clients.
            return Err("this node was suspended in the cutover, and the old server may have \
                        accepted writes: repeat the cutover"
                .to_owned());
        }
        match old.replication.role {
            RedisRole::Replica => Ok(old.replication),
            RedisRole::Master => Err("it is still a master".to_owned()),
        }
    };
    match stopped.await {
        Ok(old) => Ok(old),
        Err(reason) => Err(reopen(node, servers, reason).await),
    }
}

/// Waits until the local Redis has the old server's replication id and offset, and returns the
/// state of the old server. `needs_link` also requires that the link is up: after a failed load,
/// the local Redis may still report the right replication id and offset.
async fn wait_for_catch_up(
    node: &impl Node,
    servers: &mut impl Servers,
    needs_link: bool,
) -> Result<ServerInfo, String> {
    let started_at = node.now();
    loop {
        let (old_info, local) = query_both(servers).await?;
        let (old, local) = (old_info.replication, local.replication);
        if (old.replid, old.offset) == (local.replid, local.offset)
            && (local.link_up || !needs_link)
        {
            return Ok(old_info);
        }
        if node.now().since(started_at) >= CATCH_UP_TIMEOUT {
            let (missing, seconds) =
                (old.offset.saturating_sub(local.offset), CATCH_UP_TIMEOUT.as_secs());
            return Err(format!("the hive still lacks {missing} bytes after {seconds} s"));
        }
        node.sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

/// Waits until the local Redis is a master, for at most `PROMOTION_TIMEOUT`. Returns whether it is.
pub(crate) async fn wait_for_promotion(node: &impl Node, servers: &mut impl Servers) -> bool {
    let started_at = node.now();
    while node.now().since(started_at) < PROMOTION_TIMEOUT {
        if servers.local_info().await.is_ok_and(|it| it.replication.role == RedisRole::Master) {
            return true;
        }
        node.sleep(CATCH_UP_POLL_INTERVAL).await;
    }
    false
}

/// Undoes a cutover, so that the old server accepts writes again. Returns `reason`, extended by a
/// warning if that failed.
pub(crate) async fn reopen(node: &impl Node, servers: &mut impl Servers, reason: String) -> String {
    let started_at = node.now();
    // An unanswered command must not be executed after the rollback.
    servers.disconnect();
    while let Err(error) = try_reopen(servers).await {
        if node.now().since(started_at) >= RETRY_TIMEOUT || servers.is_replaced() {
            return format!(
                "{reason}; the old server may refuse writes now ({error}): run {REOPEN_COMMANDS} there"
            );
        }
        node.sleep(RETRY_INTERVAL).await;
    }
    reason
}

async fn try_reopen(servers: &mut impl Servers) -> Result<(), String> {
    let promoted = servers.execute(Command::Promote).await;
    // An error matters only if the server is detached. A server that refuses `REPLICAOF` has also
    // refused to detach, and is still a master.
    if servers.old_info().await?.replication.is_detached() {
        promoted?;
    }
    resume_writes(servers).await
}

/// Ends what a cutover does to the old server before it detaches that server.
pub(crate) async fn resume_writes(servers: &mut impl Servers) -> Result<(), String> {
    // If the server does not answer, the next command fails too.
    let _ = servers.execute(Command::ResetReadOnly).await;
    servers.execute(Command::ResumeWrites).await
}

/// Makes the old server refuse writes, and disconnects its clients so that they resolve its address
/// again. Returns whether it will also refuse writes after a restart.
pub(crate) async fn release_clients(node: &impl Node, servers: &mut impl Servers) -> bool {
    let started_at = node.now();
    // `replica-read-only` must be on before the pause ends, or the detached server would accept
    // writes.
    while servers.execute(Command::SetReadOnly(true)).await.is_err() {
        if servers.is_replaced() || node.now().since(started_at) >= RETRY_TIMEOUT {
            return false;
        }
        node.sleep(RETRY_INTERVAL).await;
    }
    // If the user may not disconnect them, the clients stay and get errors for their writes.
    let _ = servers.execute(Command::DisconnectClients).await;
    let _ = servers.execute(Command::ResumeWrites).await;
    servers.execute(Command::RewriteConfig).await.is_ok()
}

/// Stops the writes to the old hive: its writers wait until the local Redis has caught up, and are
/// refused from then on. Returns the final state of its master, which the local copy has reached.
///
/// # Errors
///
/// Why the takeover failed. The old hive serves its clients again, unless the text says otherwise.
pub(crate) async fn signal_takeover(
    node: &impl Node,
    servers: &mut impl Servers,
) -> Result<ReplicationInfo, String> {
    let paused_at = node.now();
    servers.execute(Command::PauseWrites(CUTOVER_PAUSE_DURATION)).await?;
    let reason = match wait_for_catch_up(node, servers, true).await {
        Err(reason) => reason,
        Ok(old) => {
            // The reply may be lost, because the old hive then disconnects its clients.
            let result = servers.execute(Command::ReplicaOf(RedisAddr::TAKEN_OVER)).await;
            // The offsets cannot be compared again, so they only count if the pause still held.
            let was_paused = node.now().since(paused_at) < CUTOVER_PAUSE_DURATION;
            match confirm_takeover(node, servers).await {
                Some(true) if was_paused => return Ok(old.replication),
                Some(true) => {
                    return Err(advise_take_back("the handover outlasted the pause of writes"));
                }
                None => return Err(advise_take_back("the hive of the old server does not answer")),
                Some(false) => result.err().unwrap_or_else(|| {
                    "the old server belongs to a hive that continues with another master: update \
                     its nodes to the version of this hive first"
                        .to_owned()
                }),
            }
        }
    };
    // If the command fails, the pause ends at its timeout.
    let _ = servers.execute(Command::ResumeWrites).await;
    Err(reason)
}

/// This node cannot undo a takeover, because the nodes of the old hive forward no more commands.
pub(crate) fn advise_take_back(reason: &str) -> String {
    format!("{reason}; {TAKE_BACK_ADVICE}")
}

/// Whether the old hive stays without a master; `None` if that cannot be determined in time.
async fn confirm_takeover(node: &impl Node, servers: &mut impl Servers) -> Option<bool> {
    let (started_at, mut detached_since) = (node.now(), None);
    while node.now().since(started_at) < TAKEOVER_CONFIRM_TIMEOUT {
        match servers.probe_hive().await {
            Some(OldHiveState::NoMaster) => return Some(true),
            Some(OldHiveState::HasMaster) => return Some(false),
            Some(OldHiveState::Detached) => {
                let since = *detached_since.get_or_insert(node.now());
                if node.now().since(since) >= TAKEOVER_STABLE_AFTER {
                    return Some(true);
                }
            }
            None => detached_since = None,
        }
        node.sleep(CATCH_UP_POLL_INTERVAL * 10).await;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `CLIENT PAUSE` at the old server ends after its timeout, so the timeout has to outlast
    /// every step of the cutover that needs the writes to be paused.
    #[test]
    fn writes_stay_paused_until_the_cutover_is_complete() {
        assert!(CATCH_UP_POLL_INTERVAL * 10 < CATCH_UP_TIMEOUT);
        assert!(CATCH_UP_TIMEOUT + REPLY_TIMEOUT < CUTOVER_PAUSE_DURATION);
        assert!(CATCH_UP_TIMEOUT + TAKEOVER_CONFIRM_TIMEOUT < CUTOVER_PAUSE_DURATION);
        assert!(TAKEOVER_STABLE_AFTER < TAKEOVER_CONFIRM_TIMEOUT);
        assert!(PROMOTION_TIMEOUT < CUTOVER_PAUSE_DURATION);
        assert!(CUTOVER_PAUSE_DURATION < RETRY_TIMEOUT);
    }
}
