//! The old server is the master of another hive. Its nodes would replace a master that refuses writes, so they have to know
//! that this hive takes over (ELECTION 2.14).

use hive_election::{RedisAddr, RedisRole, ReplicationInfo};
use hive_redis::CLIENT_NAME_PREFIX;
use hive_redis::client::{BusyReason, ConnectError, NO_TLS_MESSAGE, RedisReply};
pub(crate) use hive_redis::connection::fence::replicaof_command;
use hive_redis::timing::{
    CATCH_UP_POLL_INTERVAL, CUTOVER_PAUSE_DURATION, EXTERNAL_REPLY_TIMEOUT,
    HANDOVER_CONFIRM_TIMEOUT, HANDOVER_STABLE_AFTER,
};
use tokio::time::{Instant, sleep, timeout};

use super::{ExternalServer, classify_reply, connect_and_query_info};

/// What a new client of that hive finds.
enum OldHiveState {
    /// The nodes refuse it, because they have no master.
    NoMaster,
    /// The connection leads to the old master itself, which is detached.
    Detached,
    /// A master.
    HasMaster,
}

impl ExternalServer {
    /// Whether this server belongs to another hive.
    ///
    /// # Errors
    ///
    /// It does not answer, or refuses the question.
    pub async fn detect_hive(&mut self) -> Result<bool, String> {
        let clients = self.server.query(&["CLIENT", "LIST", "TYPE", "normal"]).await?;
        let RedisReply::Text(clients) = clients else { return Ok(false) };
        let mut names = clients.split(' ').filter_map(|field| field.strip_prefix("name="));
        self.in_hive = names.any(|name| {
            let purpose = name.strip_prefix(CLIENT_NAME_PREFIX);
            // The import itself has such names too.
            purpose.is_some_and(|purpose| !purpose.starts_with("import-"))
        });
        Ok(self.in_hive)
    }

    /// Ends the writes to that hive: its writers wait until the local Redis has everything, and are refused from then on.
    /// Returns the state of its master, which the local copy has too.
    ///
    /// # Errors
    ///
    /// Why not. The hive continues to serve its clients; otherwise the text says so.
    pub async fn hand_over(&mut self) -> Result<ReplicationInfo, String> {
        self.pause_writes(CUTOVER_PAUSE_DURATION).await?;
        let remote = match self.wait_for_catch_up(|local| local.link_up).await {
            Ok(remote) => remote,
            Err(reason) => {
                self.resume_writes().await;
                return Err(reason);
            }
        };
        // The reply may get lost, because the clients of that hive are disconnected.
        let result = self.server.query(&replicaof_command(RedisAddr::HANDED_OVER)).await;
        match (self.confirm_handover().await, result) {
            (Some(true), _) => Ok(remote),
            (Some(false), result) => {
                self.resume_writes().await;
                let update_advice = "the old server belongs to a hive that continues with another master: update its nodes to the \
                             version of this hive first";
                Err(result.err().unwrap_or_else(|| update_advice.to_owned()))
            }
            (None, _) => {
                Err(self.roll_back("the hive of the old server does not answer".to_owned()).await)
            }
        }
    }

    /// Whether that hive continues without a master; `None`: it is not known.
    async fn confirm_handover(&mut self) -> Option<bool> {
        let started = Instant::now();
        let mut detached_since = None;
        while started.elapsed() < HANDOVER_CONFIRM_TIMEOUT {
            match self.probe_hive().await {
                Some(OldHiveState::NoMaster) => return Some(true),
                Some(OldHiveState::HasMaster) => return Some(false),
                // That it has not been promoted yet says little.
                Some(OldHiveState::Detached) => {
                    let since = *detached_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= HANDOVER_STABLE_AFTER {
                        return Some(true);
                    }
                }
                None => {}
            }
            sleep(CATCH_UP_POLL_INTERVAL * 10).await;
        }
        None
    }

    /// Connects as a new client. `None`: there is no answer, or clients have to wait.
    async fn probe_hive(&mut self) -> Option<OldHiveState> {
        let query = connect_and_query_info(self.server.connector.clone());
        let (Ok((_, reply)) | Err(ConnectError::Failed(reply))) =
            timeout(EXTERNAL_REPLY_TIMEOUT, query).await.ok()?
        else {
            return None;
        };
        match &reply {
            RedisReply::Busy(BusyReason::MasterDown) => return Some(OldHiveState::NoMaster),
            // There was TLS until now.
            RedisReply::TlsRefused(reason) if reason.starts_with(NO_TLS_MESSAGE) => {
                return Some(OldHiveState::NoMaster);
            }
            _ => {}
        }
        let remote = classify_reply(&reply).1?.replication;
        Some(if remote.role == RedisRole::Master {
            OldHiveState::HasMaster
        } else {
            OldHiveState::Detached
        })
    }
}
