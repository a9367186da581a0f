//! Finds out whether the sidecar of a master is alive (ELECTION 4.3), by searching the master's
//! `CLIENT LIST` for the sidecar's connection. The reply may have megabytes, so it is read in
//! chunks, on a connection of its own.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use hive_election_api::{HexId, Input, NodeId, RedisAddr, RunId};
use hive_net::lock;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::client::{Connector, StreamingConnection, StreamingError, protocol_error};
use crate::config::CLIENT_NAME_PREFIX;
use crate::timing::SIDECAR_CHECK_TIMEOUT;

/// The maximum number of simultaneous sidecar checks. Further checks are skipped.
const MAX_SIDECAR_CHECKS: usize = 8;
/// The maximum size of the reply to `INFO server`.
const MAX_INFO_SERVER_BYTES: usize = 64 << 10;

pub(crate) struct SidecarChecker {
    inputs: mpsc::Sender<Input>,
    shutdown: CancellationToken,
    in_flight: Arc<Mutex<BTreeSet<(RedisAddr, NodeId)>>>,
}

impl SidecarChecker {
    pub fn new(inputs: mpsc::Sender<Input>, shutdown: CancellationToken) -> SidecarChecker {
        SidecarChecker { inputs, shutdown, in_flight: Arc::default() }
    }

    /// Asks the master at `addr` whether the sidecar of `node` is connected to it. If the same
    /// check is already running, its result serves both requests.
    pub fn start(&self, connector: Connector, addr: RedisAddr, node: NodeId) {
        {
            let mut in_flight = lock(&self.in_flight);
            if in_flight.len() >= MAX_SIDECAR_CHECKS || !in_flight.insert((addr, node)) {
                return;
            }
        }
        let (in_flight, inputs) = (self.in_flight.clone(), self.inputs.clone());
        let check = async move {
            let result =
                timeout(SIDECAR_CHECK_TIMEOUT.get(), query_has_sidecar(&connector, node)).await;
            lock(&in_flight).remove(&(addr, node));
            match result {
                Ok(Ok((run_id, has_sidecar))) => {
                    // Sending only fails while the node is stopping.
                    let _ = inputs
                        .send(Input::SidecarChecked { addr, run_id, node, has_sidecar })
                        .await;
                }
                Ok(Err(error)) => {
                    tracing::debug!(%addr, ?error, "the master does not list its clients");
                }
                Err(_) => tracing::debug!(%addr, "the master does not list its clients in time"),
            }
        };
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(check));
    }
}

async fn query_has_sidecar(
    connector: &Connector,
    node: NodeId,
) -> Result<(RunId, bool), StreamingError> {
    let mut connection = StreamingConnection::open(connector, SIDECAR_CHECK_TIMEOUT.get()).await?;
    let info = connection.query_text(&["INFO", "server"], MAX_INFO_SERVER_BYTES).await?;
    let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:"));
    let run_id = run_id.and_then(|id| HexId::parse(id.trim_end())).ok_or_else(protocol_error)?;
    let mut search = StreamSearch::new(format!(" name={CLIENT_NAME_PREFIX}{node} "));
    let has_sidecar = connection
        .query_bulk_chunks(&["CLIENT", "LIST"], |chunk| search.push_and_match(chunk))
        .await?;
    Ok((run_id, has_sidecar))
}

/// Searches for a text in data that arrives in chunks.
struct StreamSearch {
    needle: Vec<u8>,
    /// The end of the data so far, because a match may begin there and end in the next chunk.
    tail: Vec<u8>,
}

impl StreamSearch {
    /// `needle` must not be empty.
    fn new(needle: String) -> StreamSearch {
        StreamSearch { needle: needle.into_bytes(), tail: Vec::new() }
    }

    fn push_and_match(&mut self, chunk: &[u8]) -> bool {
        self.tail.extend_from_slice(chunk);
        if self.tail.windows(self.needle.len()).any(|window| window == self.needle) {
            return true;
        }
        let searched = (self.tail.len() + 1).saturating_sub(self.needle.len());
        self.tail.drain(..searched);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_across_chunk_boundaries() {
        let list = "id=1 name=redis-hive-watch-10.0.0.1:6390 age=1\nid=2 name=redis-hive-10.0.0.1:6390 age=0\n";
        for size in 1..list.len() {
            let finds = |needle: &str| {
                let mut search = StreamSearch::new(needle.to_owned());
                list.as_bytes().chunks(size).any(|chunk| search.push_and_match(chunk))
            };
            assert!(finds(" name=redis-hive-10.0.0.1:6390 "), "chunks of {size}");
            assert!(!finds(" name=redis-hive-10.0.0.1:639 "), "chunks of {size}");
            assert!(!finds(" name=redis-hive-0.0.0.1:6390 "), "chunks of {size}");
        }
    }
}
