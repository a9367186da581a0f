//! The markers of `--sync-replicas` (ELECTION 8.3). A marker is a Pub/Sub message that a node
//! publishes on the master after the writes of its clients. The master passes it on in the
//! replication stream, so a node that receives the marker from its own replica knows that the
//! replica has all earlier writes.
//!
//! Markers use sharded Pub/Sub where Redis has it, because clients that subscribe to a pattern do
//! not see sharded messages.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{
    Epoch, HexId, Incarnation, Input, Marker, Master, NodeId, RedisRole, RedisState, Version,
};
use hive_net::{boot_time_us, lock};
use hive_status::problem::{Code, Problem};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::client::{Connector, RedisConnection, RedisReply, StreamingConnection, StreamingError};
use crate::config::RedisSettings;
use crate::diagnostics::StatusRegistry;
use crate::info::classify_reply;
use crate::skipped_writes::{SkipTracker, parse_unexpected_errors};
use crate::timing::{MARKER_IDLE_TIMEOUT, MARKER_TIMEOUT, MAX_MARKER_AGE, RESUBSCRIBE_DELAY};

pub const MARKER_CHANNEL: &str = "redis-hive:marker";
const MARKER_PREFIX: &str = "redis-hive-marker";
/// The `INFO` that follows every marker.
const MARKER_INFO_COMMAND: [&str; 3] = ["INFO", "replication", "stats"];
/// The first version with `SPUBLISH` and `SSUBSCRIBE`.
const SHARDED_PUBSUB_SINCE: Version = Version { major: 7, minor: 0, patch: 0 };

/// Opens the connections on which markers are published.
#[derive(Clone)]
pub struct MarkerPublisher(pub(crate) RedisSettings);

impl MarkerPublisher {
    /// Returns `None` unless the Redis process with the run id of `master` replies and is a master.
    pub async fn connect(&self, master: &Master) -> Option<MarkerConnection> {
        let connector = self.0.connector(master.addr.into(), "marker-");
        let connect = async {
            let (connection, reply) = connector.connect_and_info().await.ok()?;
            let (state, _, _) = classify_reply(&reply);
            let RedisState::Up(replication) = state else { return None };
            let is_expected_master =
                replication.run_id == master.run_id && replication.role == RedisRole::Master;
            let command =
                if replication.version >= SHARDED_PUBSUB_SINCE { "SPUBLISH" } else { "PUBLISH" };
            is_expected_master.then_some(MarkerConnection { connection, command })
        };
        timeout(MARKER_TIMEOUT, connect).await.ok().flatten()
    }
}

/// A connection to one Redis process that was a master when the connection was opened.
pub struct MarkerConnection {
    connection: Arc<RedisConnection>,
    command: &'static str,
}

impl MarkerConnection {
    /// Publishes a marker. Returns `false` if the master refused it or did not reply in time.
    pub async fn publish(&self, marker: &Marker) -> bool {
        let command = [self.command, MARKER_CHANNEL, &format_marker(marker)];
        // On success Redis replies with the number of subscribers, and `RedisReply` represents
        // every number as `Unexpected`.
        matches!(
            timeout(MARKER_TIMEOUT, self.connection.query(&command)).await,
            Ok(RedisReply::Unexpected)
        )
    }
}

/// Subscribes to the markers at the local Redis and reports them to the election, until the node
/// stops.
pub(crate) async fn run_marker_reader(
    connector: Connector,
    registry: StatusRegistry,
    skips: Arc<Mutex<SkipTracker>>,
    inputs: mpsc::Sender<Input>,
) {
    while !inputs.is_closed() {
        match subscribe_to_markers(&connector, &registry, &skips, &inputs).await {
            Err(StreamingError::Refused(reason)) => {
                registry
                    .add_warning(Problem::new(Code::SyncRights, &[&connector.endpoint, &reason]));
            }
            result => tracing::debug!(ended = ?result, "the subscription to markers has ended"),
        }
        sleep(RESUBSCRIBE_DELAY).await;
    }
}

async fn subscribe_to_markers(
    connector: &Connector,
    registry: &StatusRegistry,
    skips: &Mutex<SkipTracker>,
    inputs: &mpsc::Sender<Input>,
) -> Result<(), StreamingError> {
    let unreachable = || StreamingError::Failed("it cannot be reached".to_owned());
    let Ok(Ok(connection)) = timeout(MARKER_TIMEOUT, connector.connect()).await else {
        return Err(unreachable());
    };
    let mut subscription = StreamingConnection::open(connector, MARKER_TIMEOUT).await?;
    // Redis 6.2 accepts only one section, but has both among its default sections.
    let info_command: &[&str] = match connection.query(&MARKER_INFO_COMMAND).await {
        RedisReply::Text(_) => &MARKER_INFO_COMMAND,
        _ => &["INFO"],
    };
    query_sharded_or_plain(&mut subscription, &["SSUBSCRIBE", MARKER_CHANNEL]).await?;
    registry.remove_warnings(|problem| problem.code == Code::SyncRights);
    subscription.set_idle_timeout(MARKER_IDLE_TIMEOUT);
    loop {
        let line = subscription.read_line().await?;
        let Some(marker) = parse_marker(&line) else { continue };
        // Measure the marker's age on the boot-time clock, which also runs while the machine
        // sleeps.
        let read_at = boot_time_us();
        // A full sync may have replaced the data since the marker arrived. The replication id that
        // is read after the marker shows the election which data the replica has now.
        let position = match connection.query(info_command).await {
            RedisReply::Text(text) => sound_position(&text, skips),
            RedisReply::Busy(_) => None,
            _ => return Err(unreachable()),
        };
        if let Some((replid, offset)) =
            position.filter(|_| Duration::from_micros(boot_time_us() - read_at) < MAX_MARKER_AGE)
            && inputs.send(Input::Marker { marker, replid, offset }).await.is_err()
        {
            return Ok(());
        }
    }
}

/// Tests at the start whether the local Redis allows the commands for markers. Returns the refusal,
/// with the `ACL` command that grants the permissions. Returns `None` also if Redis does not reply:
/// then the subscription reports a refusal later.
pub async fn check_marker_rights(settings: &RedisSettings) -> Option<String> {
    let connector = settings.connector(settings.local.clone()?, "marker-");
    let attempt = timeout(MARKER_TIMEOUT, async {
        let mut connection = StreamingConnection::open(&connector, MARKER_TIMEOUT).await?;
        query_sharded_or_plain(&mut connection, &["SPUBLISH", MARKER_CHANNEL, ""]).await?;
        query_sharded_or_plain(&mut connection, &["SSUBSCRIBE", MARKER_CHANNEL]).await
    });
    let Ok(Err(StreamingError::Refused(reason))) = attempt.await else { return None };
    let acl_rules = match settings.access.username() {
        Some(user) => format!("{user} +@pubsub resetchannels &redis-hive:*"),
        None => "default +@pubsub allchannels".to_owned(),
    };
    reason
        .starts_with("NOPERM")
        .then(|| format!("{reason}. Run on every Redis: ACL SETUSER {acl_rules}"))
}

/// Sends `SPUBLISH` or `SSUBSCRIBE`. Redis 6.2 has no sharded Pub/Sub, and gets the command again
/// without the leading `S`.
async fn query_sharded_or_plain(
    connection: &mut StreamingConnection,
    sharded: &[&str],
) -> Result<String, StreamingError> {
    match connection.query(sharded).await {
        Err(StreamingError::Refused(reason)) if reason.contains("unknown command") => {
            let mut unsharded = sharded.to_vec();
            if let Some(name) = unsharded.first_mut() {
                *name = name.get(1..).unwrap_or_default();
            }
            connection.query(&unsharded).await
        }
        reply => reply,
    }
}

fn format_marker(marker: &Marker) -> String {
    let Marker { node, incarnation, epoch, run_id, number } = marker;
    format!("{MARKER_PREFIX} {node} {:x} {epoch} {run_id} {number}", incarnation.0)
}

fn parse_marker(line: &str) -> Option<Marker> {
    let mut fields = line.split(' ');
    if fields.next() != Some(MARKER_PREFIX) {
        return None;
    }
    let node: SocketAddr = fields.next()?.parse().ok()?;
    Some(Marker {
        node: NodeId::new(node.ip(), node.port()),
        incarnation: Incarnation(u64::from_str_radix(fields.next()?, 16).ok()?),
        epoch: Epoch(fields.next()?.parse().ok()?),
        run_id: HexId::parse(fields.next()?)?,
        number: fields.next()?.parse().ok()?,
    })
}

/// The replication id and the offset in this `INFO`; `None` if Redis has skipped a write, because a marker then
/// does not prove that the earlier writes are there.
fn sound_position(info: &str, skips: &Mutex<SkipTracker>) -> Option<(HexId, u64)> {
    let field = |name: &str| info.split_once(name)?.1.lines().next();
    let errors = parse_unexpected_errors(info);
    let offset = field("\nmaster_repl_offset:")?.parse().ok()?;
    let replid = HexId::parse(field("\nmaster_replid:")?)?;
    lock(skips).confirm(errors.unwrap_or(0), offset).then_some((replid, offset))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::tests::REPLICA_INFO;

    #[test]
    fn a_marker_is_read_as_it_was_sent() {
        for node in ["10.0.0.1:6390", "[fd00::1]:6390"] {
            let addr: SocketAddr = node.parse().expect("an address");
            let marker = Marker {
                node: NodeId::new(addr.ip(), addr.port()),
                incarnation: Incarnation(u64::MAX),
                epoch: Epoch(7),
                run_id: HexId([0xab; 20]),
                number: 99,
            };
            assert_eq!(parse_marker(&format_marker(&marker)), Some(marker));
        }
        assert_eq!(parse_marker("$17"), None);
        assert_eq!(parse_marker("redis-hive-marker 10.0.0.1:6390 1"), None);
    }

    #[test]
    fn only_a_redis_without_new_errors_confirms_a_marker() {
        let replid = |errors| {
            let info = format!("{REPLICA_INFO}unexpected_error_replies:{errors}\r\n");
            sound_position(&info, &Mutex::default()).map(|(replid, _)| replid)
        };
        assert_eq!([replid(0), replid(1)], [Some(HexId([0x22; 20])), None]);
        assert_eq!(sound_position("role:master\r\n", &Mutex::default()), None);
    }
}
