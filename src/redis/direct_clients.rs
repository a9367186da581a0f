//! Closes the clients that are connected directly to the local Redis, as clients of Sentinel are.
//!
//! With ten thousand clients the reply to `CLIENT LIST` has megabytes. So it is read in chunks, on
//! a separate connection where it does not delay `INFO`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::client::{Connector, StreamingConnection, StreamingError};
use crate::timing::REPLY_TIMEOUT;

/// The client names of all connections of redis-hive begin with this prefix.
const HIVE_NAME_PREFIX: &str = "redis-hive";
/// How many bytes of a line of `CLIENT LIST` are kept. The needed fields are within the first 200,
/// unless the client's name is long.
const MAX_CLIENT_LINE_BYTES: usize = 1 << 10;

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
        let mut connection = StreamingConnection::open(&self.0, REPLY_TIMEOUT.get()).await?;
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
}
