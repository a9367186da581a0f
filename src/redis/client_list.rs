//! The two uses of `CLIENT LIST`: closing the clients that are connected directly to the local
//! Redis, and finding out whether the master's sidecar is alive (ELECTION 4.3).
//!
//! With ten thousand clients the reply has megabytes. So it is read in chunks, on a separate
//! connection where it does not delay `INFO`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use hive_election::{HexId, Input, NodeId, RedisAddr, RunId};
use hive_net::lock;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::client::{Connector, StreamingConnection, StreamingError, protocol_error};
use crate::config::CLIENT_NAME_PREFIX;
use crate::timing::{REPLY_TIMEOUT, SIDECAR_CHECK_TIMEOUT};

/// The client names of all connections of redis-hive begin with this prefix.
const HIVE_NAME_PREFIX: &str = "redis-hive";
/// How many bytes of a line of `CLIENT LIST` are kept. The needed fields are within the first 200,
/// unless the client's name is long.
const MAX_CLIENT_LINE_BYTES: usize = 1 << 10;

/// The maximum number of simultaneous sidecar checks. Further checks are skipped.
const MAX_SIDECAR_CHECKS: usize = 8;
/// The maximum size of the reply to `INFO server`.
const MAX_INFO_SERVER_BYTES: usize = 64 << 10;

/// Lists the clients that are connected to the local Redis itself, so that they can be closed.
#[derive(Clone)]
pub struct DirectClients(pub(crate) Connector);

impl DirectClients {
    /// Asks Redis for its clients, except for replicas, its master and sidecars.
    ///
    /// # Errors
    ///
    /// Redis does not reply, is busy, or refuses the command.
    pub async fn list(&self) -> Result<DirectClientList, StreamingError> {
        let mut connection = StreamingConnection::open(&self.0, REPLY_TIMEOUT).await?;
        let (mut clients, mut line) = (Vec::new(), Vec::new());
        let read_lines = |chunk: &[u8]| {
            for byte in chunk {
                if *byte == b'\n' {
                    clients.extend(parse_client_line(&String::from_utf8_lossy(&line)));
                    line.clear();
                } else if line.len() < MAX_CLIENT_LINE_BYTES {
                    line.push(*byte);
                }
            }
            false
        };
        connection.query_bulk_chunks(&["CLIENT", "LIST"], read_lines).await?;
        Ok(DirectClientList { connection, clients })
    }
}

/// The clients of the local Redis at one moment. The connections of this node's proxy may be among
/// them.
pub struct DirectClientList {
    connection: StreamingConnection,
    clients: Vec<DirectClient>,
}

#[derive(Debug, PartialEq, Eq)]
struct DirectClient {
    id: u64,
    addr: SocketAddr,
}

impl DirectClientList {
    /// Closes the listed clients, except for the clients with these addresses. Returns how many
    /// were closed.
    ///
    /// # Errors
    ///
    /// Redis does not reply, is busy, or refuses the command. Some clients may have been closed
    /// before.
    pub async fn close_except(
        mut self,
        exempt: &BTreeSet<SocketAddr>,
    ) -> Result<usize, StreamingError> {
        let mut closed = 0;
        for client in self.clients.iter().filter(|client| !exempt.contains(&client.addr)) {
            let reply =
                self.connection.query(&["CLIENT", "KILL", "ID", &client.id.to_string()]).await?;
            closed += usize::from(reply == ":1");
        }
        Ok(closed)
    }
}

/// Parses a line of `CLIENT LIST`. Returns `None` for the clients that must stay connected:
/// replicas, the master, the connections of redis-hive, and clients on a Unix socket, which cannot
/// have got this address from a Sentinel.
fn parse_client_line(line: &str) -> Option<DirectClient> {
    let field = |name: &str| {
        let mut fields = line.split(' ').filter_map(|field| field.split_once('='));
        fields.find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    };
    let is_replication = field("flags").contains(['S', 'M']);
    if is_replication || field("name").starts_with(HIVE_NAME_PREFIX) {
        return None;
    }
    Some(DirectClient { id: field("id").parse().ok()?, addr: field("addr").parse().ok()? })
}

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
            let result = timeout(SIDECAR_CHECK_TIMEOUT, query_has_sidecar(&connector, node)).await;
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
    let mut connection = StreamingConnection::open(connector, SIDECAR_CHECK_TIMEOUT).await?;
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
    fn only_ordinary_clients_are_found() {
        let line = |addr: &str, name: &str, flags: &str| {
            format!(
                "id=7 addr={addr} laddr=10.0.0.1:6379 fd=9 name={name} age=3 idle=0 flags={flags} db=0 sub=0"
            )
        };
        let parse =
            |addr: &str, name: &str, flags: &str| parse_client_line(&line(addr, name, flags));
        for addr in ["10.0.0.9:4711", "[fd00::9]:4711"] {
            let client = DirectClient { id: 7, addr: addr.parse().expect("an address") };
            assert_eq!(parse(addr, "", "N"), Some(client), "{addr}");
        }
        for flags in ["P", "b", "x", "O"] {
            assert!(parse("10.0.0.9:4711", "cart", flags).is_some(), "{flags}");
        }
        for (addr, name, flags) in [
            ("10.0.0.9:4711", "", "S"),
            ("10.0.0.9:4711", "", "M"),
            ("10.0.0.9:4711", "redis-hive-watch-10.0.0.2:6390", "N"),
            ("10.0.0.9:4711", "redis-hive", "N"),
            ("/run/redis.sock:0", "", "U"),
        ] {
            assert_eq!(parse(addr, name, flags), None, "{addr} {name} {flags}");
        }
        assert_eq!(parse_client_line(""), None);
    }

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
