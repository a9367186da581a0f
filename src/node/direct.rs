//! With `--sentinel-announce master`, clients are connected to the master's Redis itself. When it becomes a replica, they
//! would receive `READONLY` for ever. So they are disconnected, as Sentinel does it, and ask for the next master.

use std::collections::BTreeSet;

use hive_election::{RedisAddr, RedisRole, Route};
use hive_proxy::ClientLister;
use hive_redis::DirectClients;
use hive_redis::client::StreamingError;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::timing::{DIRECT_CLOSE_DELAY, DIRECT_CLOSE_RETRY_DELAY};

/// Disconnects the direct clients of the local Redis, once after each time as a master.
pub(super) struct DirectClientCloser {
    clients: DirectClients,
    /// Lists the clients of the read endpoint, whose sessions stay at this Redis.
    readers: Option<ClientLister>,
    local_redis: RedisAddr,
    tenure: MasterTenure,
    /// Is cancelled when the local Redis becomes a master again.
    task: Option<AbortOnDropHandle<()>>,
}

/// Whether the local Redis has direct clients from its time as the master.
#[derive(Default)]
struct MasterTenure {
    /// It is a master, or has been one and still has these clients.
    was_master: bool,
    /// Clients of Sentinel receive the address of another master.
    replaced: bool,
}

impl DirectClientCloser {
    /// `local` is the address of the local Redis in routes.
    pub fn new(
        clients: DirectClients,
        readers: Option<ClientLister>,
        local_redis: RedisAddr,
    ) -> DirectClientCloser {
        DirectClientCloser {
            clients,
            readers,
            local_redis,
            tenure: MasterTenure::default(),
            task: None,
        }
    }

    /// The write endpoint has a new route.
    pub fn handle_route(&mut self, route: &Route) {
        self.tenure.replaced =
            matches!(route, Route::Forward { master, .. } if *master != self.local_redis);
    }

    /// The role of the local Redis in its latest answer. Must be called within a tokio runtime.
    pub fn handle_role(&mut self, role: RedisRole) {
        if role == RedisRole::Master {
            self.task = None;
        }
        if self.tenure.should_disconnect(role) {
            let task = disconnect_direct_clients(self.clients.clone(), self.readers.clone());
            self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
        }
    }
}

impl MasterTenure {
    /// Whether the clients have to leave now. True once after each time as a master.
    fn should_disconnect(&mut self, role: RedisRole) -> bool {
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
async fn disconnect_direct_clients(clients: DirectClients, readers: Option<ClientLister>) {
    sleep(DIRECT_CLOSE_DELAY).await;
    loop {
        match try_disconnect(&clients, readers.as_ref()).await {
            Ok(0) => return,
            Ok(count) => {
                return tracing::info!(
                    event = "direct_clients_closed",
                    count,
                    "disconnected the direct clients of the old master"
                );
            }
            Err(StreamingError::Refused(reason)) => {
                let message = format!(
                    "cannot disconnect the direct clients of the old master, so they cannot write: {reason}"
                );
                return tracing::warn!(
                    event = "redis_warning",
                    what = message,
                    "Redis needs attention"
                );
            }
            Err(StreamingError::Busy | StreamingError::Failed(_)) => {
                sleep(DIRECT_CLOSE_RETRY_DELAY).await
            }
        }
    }
}

async fn try_disconnect(
    clients: &DirectClients,
    readers: Option<&ClientLister>,
) -> Result<usize, StreamingError> {
    let connected = clients.list().await?;
    // Listed later, so that no reader is missing here that Redis has listed.
    let sessions = match readers {
        Some(readers) => readers.list(usize::MAX).await.clients,
        None => Vec::new(),
    };
    let read_upstreams: BTreeSet<_> =
        sessions.iter().filter_map(|client| client.upstream).collect();
    connected.close_except(&read_upstreams).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In a switchover the role changes first; after a partition the old master hears of the new one first.
    #[test]
    fn clients_leave_once_when_their_master_is_a_replica_and_another_one_is_known() {
        use RedisRole::{Master, Replica};
        let mut tenure = MasterTenure::default();
        for (step, (replaced, role, should_disconnect)) in [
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
            tenure.replaced = replaced;
            assert_eq!(tenure.should_disconnect(role), should_disconnect, "step {step}");
        }
    }
}
