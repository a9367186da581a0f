//! Clients that are connected to the local Redis itself, not through a proxy of the hive.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::client::{Dialer, Wire, WireError};
use crate::timing::ANSWER_TIMEOUT;

/// The names of all connections of a hive begin with this.
const OF_THE_HIVE: &str = "redis-hive";
/// How much is read of a line in `CLIENT LIST`, in bytes. The fields that count are in the first 200, unless the name
/// is long.
const LINE: usize = 1 << 10;

/// Lists and closes such connections.
#[derive(Clone)]
pub struct DirectClients(pub(super) Dialer);

/// Connections to the local Redis. The sessions of this node's proxies may be among them.
pub struct Connected {
    wire: Wire,
    found: Vec<Client>,
}

#[derive(Debug, PartialEq, Eq)]
struct Client {
    id: u64,
    addr: SocketAddr,
}

impl DirectClients {
    /// Asks Redis for its clients, except for replicas, its master and sidecars.
    ///
    /// # Errors
    ///
    /// Redis does not answer, is busy, or refuses the question.
    pub async fn list(&self) -> Result<Connected, WireError> {
        let mut wire = Wire::open(&self.0, ANSWER_TIMEOUT).await?;
        // With ten thousand clients the answer has megabytes, so it is read piece by piece.
        let (mut found, mut line) = (Vec::new(), Vec::new());
        let read_lines = |piece: &[u8]| {
            for byte in piece {
                if *byte == b'\n' {
                    found.extend(read(&String::from_utf8_lossy(&line)));
                    line.clear();
                } else if line.len() < LINE {
                    line.push(*byte);
                }
            }
            false
        };
        wire.read_bulk(&["CLIENT", "LIST"], read_lines).await?;
        Ok(Connected { wire, found })
    }
}

impl Connected {
    /// Closes all but the ones from these addresses. Returns how many were closed.
    ///
    /// # Errors
    ///
    /// The same as for the list. Some may be closed.
    pub async fn close_except(mut self, kept: &BTreeSet<SocketAddr>) -> Result<usize, WireError> {
        let mut closed = 0;
        for client in self.found.iter().filter(|client| !kept.contains(&client.addr)) {
            let answer = self.wire.ask(&["CLIENT", "KILL", "ID", &client.id.to_string()]).await?;
            closed += usize::from(answer == ":1");
        }
        Ok(closed)
    }
}

/// Reads a line of `CLIENT LIST`. `None`: a replica, the master, a connection of a hive, or one through a Unix socket,
/// whose client was not sent there by a Sentinel.
fn read(line: &str) -> Option<Client> {
    let field = |name: &str| {
        let mut fields = line.split(' ').filter_map(|field| field.split_once('='));
        fields.find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    };
    let replicates = field("flags").contains(['S', 'M']);
    if replicates || field("name").starts_with(OF_THE_HIVE) {
        return None;
    }
    Some(Client { id: field("id").parse().ok()?, addr: field("addr").parse().ok()? })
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
        let found = |addr: &str, name: &str, flags: &str| read(&line(addr, name, flags));
        for addr in ["10.0.0.9:4711", "[fd00::9]:4711"] {
            let client = Client { id: 7, addr: addr.parse().expect("an address") };
            assert_eq!(found(addr, "", "N"), Some(client), "{addr}");
        }
        for flags in ["P", "b", "x", "O"] {
            assert!(found("10.0.0.9:4711", "cart", flags).is_some(), "{flags}");
        }
        for (addr, name, flags) in [
            ("10.0.0.9:4711", "", "S"),
            ("10.0.0.9:4711", "", "M"),
            ("10.0.0.9:4711", "redis-hive-watch-10.0.0.2:6390", "N"),
            ("10.0.0.9:4711", "redis-hive", "N"),
            ("/run/redis.sock:0", "", "U"),
        ] {
            assert_eq!(found(addr, name, flags), None, "{addr} {name} {flags}");
        }
        assert_eq!(read(""), None);
    }
}
