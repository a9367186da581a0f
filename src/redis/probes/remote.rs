//! Single questions to other Redis servers: connect, log in, `INFO`, disconnect.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{Input, RedisAddr, RedisRole, RedisState, RunId, StoredMetadata};
use hive_net::lock;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::contact::{classify_result, connect_and_query_info};
use crate::client::Connector;
use crate::settings::kept;

/// Maximum number of simultaneous probes. Further ones wait, within their own time limit.
const MAX_CONCURRENT_PROBES: usize = 64;
/// Maximum number of addresses with a running probe. Further questions count as unanswered.
const MAX_PROBED_ADDRESSES: usize = 1024;

pub(crate) struct RedisProber {
    timeout: Duration,
    inputs: mpsc::Sender<Input>,
    shutdown: CancellationToken,
    permits: Arc<Semaphore>,
    in_flight: Arc<Mutex<BTreeSet<RedisAddr>>>,
}

impl RedisProber {
    pub fn new(
        timeout: Duration,
        inputs: mpsc::Sender<Input>,
        shutdown: CancellationToken,
    ) -> RedisProber {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_PROBES));
        RedisProber { timeout, inputs, shutdown, permits, in_flight: Arc::default() }
    }

    /// Probes this address. If a probe is already running, its answer serves both.
    pub fn start(&self, connector: Connector, addr: RedisAddr) {
        let at_capacity = {
            let mut in_flight = lock(&self.in_flight);
            let at_capacity = in_flight.len() >= MAX_PROBED_ADDRESSES;
            if !at_capacity && !in_flight.insert(addr) {
                return;
            }
            at_capacity
        };
        let (permits, in_flight) = (self.permits.clone(), self.in_flight.clone());
        let (inputs, probe_timeout) = (self.inputs.clone(), self.timeout);
        let probe = async move {
            let (state, metadata) = if at_capacity {
                (RedisState::Silent, None)
            } else {
                let query = timeout(probe_timeout, async {
                    let _permit = permits.acquire().await;
                    probe_with_metadata(connector, probe_timeout / 4).await
                });
                let result = query.await.unwrap_or((RedisState::Silent, None));
                lock(&in_flight).remove(&addr);
                result
            };
            if let Some((run_id, metadata)) = metadata {
                let _ = inputs
                    .send(Input::MetadataRead { run_id, metadata: Some(metadata), is_local: false })
                    .await;
            }
            // Without a receiver the node is stopping.
            let _ = inputs.send(Input::ProbeResult { addr, state }).await;
        };
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(probe));
    }
}

/// What is at this address; of a master also its stored text, which shows the rank of its copy when its own node
/// does not.
async fn probe_with_metadata(
    connector: Connector,
    metadata_timeout: Duration,
) -> (RedisState, Option<(RunId, StoredMetadata)>) {
    let result = connect_and_query_info(connector).await;
    let (state, _, _) = classify_result(&result);
    let (Ok((connection, _)), RedisState::Up(replication)) = (result, state) else {
        return (state, None);
    };
    if replication.role != RedisRole::Master {
        return (state, None);
    }
    let metadata =
        timeout(metadata_timeout, kept::read_metadata(&connection, replication.run_id)).await;
    let metadata = metadata.ok().flatten().flatten();
    (state, metadata.map(|metadata| (replication.run_id, metadata)))
}
