//! With `--sentinel-announce master`, clients are connected to the master's Redis itself. When it becomes a replica, they
//! would receive `READONLY` for ever. So they are disconnected, as Sentinel does it, and ask for the next master.

use std::collections::BTreeSet;

use hive_election::{RedisAddr, RedisRole, Route};
use hive_proxy::Lister;
use hive_redis::DirectClients;
use hive_redis::client::WireError;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::timing::{DIRECT_AGAIN, SESSIONS_LEAVE};

/// Disconnects the direct clients of the local Redis, once after each time as a master.
pub(super) struct Direct {
    clients: DirectClients,
    /// Lists the clients of the read endpoint, whose sessions stay at this Redis.
    readers: Option<Lister>,
    local: RedisAddr,
    past: Past,
    /// Is cancelled when the local Redis becomes a master again.
    task: Option<AbortOnDropHandle<()>>,
}

/// Whether the local Redis has direct clients from its time as the master.
#[derive(Default)]
struct Past {
    /// It is a master, or has been one and still has these clients.
    was_master: bool,
    /// Clients of Sentinel receive the address of another master.
    replaced: bool,
}

impl Direct {
    /// `local` is the address of the local Redis in routes.
    pub fn new(clients: DirectClients, readers: Option<Lister>, local: RedisAddr) -> Direct {
        Direct { clients, readers, local, past: Past::default(), task: None }
    }

    /// The write endpoint has a new route.
    pub fn routed(&mut self, route: &Route) {
        self.past.replaced =
            matches!(route, Route::Forward { master, .. } if *master != self.local);
    }

    /// The role of the local Redis in its latest answer. Must be called within a tokio runtime.
    pub fn look(&mut self, role: RedisRole) {
        if role == RedisRole::Master {
            self.task = None;
        }
        if self.past.ends(role) {
            let work = disconnect(self.clients.clone(), self.readers.clone());
            self.task = Some(AbortOnDropHandle::new(tokio::spawn(work)));
        }
    }
}

impl Past {
    /// Whether the clients have to leave now. True once after each time as a master.
    fn ends(&mut self, role: RedisRole) -> bool {
        match role {
            RedisRole::Master => {
                self.was_master = true;
                false
            }
            RedisRole::Replica => self.replaced && std::mem::take(&mut self.was_master),
        }
    }
}

/// Disconnects all clients but those of the read endpoint. Those of other proxies have left before.
async fn disconnect(clients: DirectClients, readers: Option<Lister>) {
    sleep(SESSIONS_LEAVE).await;
    loop {
        match attempt(&clients, readers.as_ref()).await {
            Ok(0) => return,
            Ok(count) => {
                return tracing::info!(
                    event = "direct_clients_closed",
                    count,
                    "disconnected the direct clients of the old master"
                );
            }
            Err(WireError::Refused(reason)) => {
                let what = format!(
                    "cannot disconnect the direct clients of the old master, so they cannot write: {reason}"
                );
                return tracing::warn!(event = "redis_warning", what, "Redis needs attention");
            }
            Err(WireError::Busy | WireError::Broken(_)) => sleep(DIRECT_AGAIN).await,
        }
    }
}

async fn attempt(clients: &DirectClients, readers: Option<&Lister>) -> Result<usize, WireError> {
    let connected = clients.list().await?;
    // Listed later, so that no reader is missing here that Redis has listed.
    let sessions = match readers {
        Some(readers) => readers.list(usize::MAX).await.clients,
        None => Vec::new(),
    };
    let kept: BTreeSet<_> = sessions.iter().filter_map(|client| client.upstream).collect();
    connected.close_except(&kept).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In a switchover the role changes first; after a partition the old master hears of the new one first.
    #[test]
    fn clients_leave_once_when_their_master_is_a_replica_and_another_one_is_known() {
        use RedisRole::{Master, Replica};
        let mut past = Past::default();
        for (step, (replaced, role, leave)) in [
            (true, Replica, false),
            (false, Master, false),
            (false, Replica, false),
            (true, Replica, true),
            (true, Replica, false),
            (false, Master, false),
            (true, Master, false),
            (true, Replica, true),
            (false, Replica, false),
            (true, Replica, false),
        ]
        .into_iter()
        .enumerate()
        {
            past.replaced = replaced;
            assert_eq!(past.ends(role), leave, "step {step}");
        }
    }
}
