//! The commands with which a replica asks for data. Backups, rescues, imports and standby sites all
//! begin with them.

use std::time::Duration;

use hive_election_api::{HexId, ReplId, Version};

use crate::client::{Connector, StreamingConnection, StreamingError, protocol_error};

/// The version that a transfer to a file announces, because a file may have any format.
const ANY_VERSION: &str = "255.0.0";

/// What receives the data.
#[derive(Clone, Copy, Debug)]
pub enum SyncTarget<'a> {
    /// A file, which needs a full sync and no later writes.
    File,
    /// A server that continues at this position if it can; `?` and `-1` ask for a full sync.
    Replica { valkey_version: Option<Version>, replid: &'a str, offset: &'a str },
}

/// A connection on which a server has accepted `PSYNC`.
pub struct AcceptedSync {
    pub connection: StreamingConnection,
    /// `+FULLRESYNC ...` or `+CONTINUE ...`
    pub reply: String,
    pub replid: ReplId,
    /// The offset of the snapshot that follows; `None` if only writes follow.
    pub full_sync_offset: Option<u64>,
    /// The server closes the connection after the snapshot, instead of sending later writes.
    pub server_closes: bool,
}

/// Connects, and sends everything up to `PSYNC`. No listening port is announced, so that neither
/// the hive nor a Sentinel takes the connection for a replica.
///
/// # Errors
///
/// The server is unreachable or busy, or refuses to send its data.
pub async fn request_sync(
    connector: &Connector,
    idle_timeout: Duration,
    target: SyncTarget<'_>,
) -> Result<AcceptedSync, StreamingError> {
    let (version, known_replid, offset) = match target {
        SyncTarget::File => (Some(ANY_VERSION.to_owned()), "?", "-1"),
        SyncTarget::Replica { valkey_version, replid, offset } => {
            (valkey_version.map(|version| version.to_string()), replid, offset)
        }
    };
    let mut connection = StreamingConnection::open(connector, idle_timeout).await?;
    // Without `capa eof` Redis would first write a file.
    connection.query(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
    // Valkey 9.1 gives a replica without a version an old format, and fails on data that this
    // format cannot hold, such as hash fields that expire.
    if let Some(version) = version {
        offer_option(&mut connection, "version", &version).await?;
    }
    // With `rdb-only`, Redis buffers no later writes for this connection.
    let server_closes = matches!(target, SyncTarget::File)
        && offer_option(&mut connection, "rdb-only", "1").await?;
    let reply = connection.query(&["PSYNC", known_replid, offset]).await?;
    let mut fields = reply.split(' ');
    let (replid, full_sync_offset) = match (fields.next(), fields.next(), fields.next()) {
        (Some("+FULLRESYNC"), Some(replid), Some(offset)) => {
            (replid, Some(offset.parse().map_err(|_| protocol_error())?))
        }
        (Some("+CONTINUE"), replid, _) => (replid.unwrap_or(known_replid), None),
        _ => return Err(protocol_error()),
    };
    let replid = HexId::parse(replid).ok_or_else(protocol_error)?;
    Ok(AcceptedSync { connection, reply, replid, full_sync_offset, server_closes })
}

/// Sends an option that not all servers know, and returns whether this one accepts it.
async fn offer_option(
    connection: &mut StreamingConnection,
    name: &str,
    value: &str,
) -> Result<bool, StreamingError> {
    match connection.query(&["REPLCONF", name, value]).await {
        Ok(_) => Ok(true),
        Err(StreamingError::Refused(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
