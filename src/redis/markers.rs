//! The markers of `--sync-replicas` (ELECTION 8.3). A marker is a Pub/Sub message that a node
//! publishes on the master after the writes of its clients. The master passes it on in the
//! replication stream, so a node that receives the marker from its own replica knows that the
//! replica has all earlier writes.
//!
//! Markers use sharded Pub/Sub where Redis has it, because clients that subscribe to a pattern do
//! not see sharded messages.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election_api::{
    Epoch, HexId, Incarnation, Input, Marker, Master, NodeId, RedisRole, RedisState, Version,
};
use hive_net::{boot_time_us, lock};
use hive_status::problem::{Code, Problem};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use zeroize::Zeroizing;

use crate::client::{Connector, RedisConnection, RedisReply, StreamingConnection, StreamingError};
use crate::config::RedisSettings;
use crate::diagnostics::StatusRegistry;
use crate::info::{classify_reply, info_field};
use crate::skipped_writes::{SkipTracker, parse_unexpected_errors};
use crate::timing::{MARKER_IDLE_TIMEOUT, MARKER_TIMEOUT, MAX_MARKER_AGE, RESUBSCRIBE_DELAY};

pub const MARKER_CHANNEL: &str = "redis-hive:marker";
const MARKER_PREFIX: &str = "redis-hive-marker";
/// The `INFO` with which a replica follows the markers that it has read.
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
            let user = self.0.access.username().unwrap_or("default").to_owned();
            let (encoder, replies) = (MarkerEncoder { command, user }, VecDeque::new());
            is_expected_master.then_some(MarkerConnection { connection, encoder, replies })
        };
        timeout(MARKER_TIMEOUT.get(), connect).await.ok().flatten()
    }
}

/// How markers are published on one master.
#[derive(Clone)]
pub struct MarkerEncoder {
    command: &'static str,
    /// The Redis user of the nodes.
    user: String,
}

impl MarkerEncoder {
    /// Whether a connection of this user is known to have the right to publish markers.
    pub fn permits(&self, user: &[u8]) -> bool {
        user == self.user.as_bytes()
    }

    /// The request that publishes this marker. It gets one reply.
    pub fn encode(&self, marker: &Marker) -> Zeroizing<Vec<u8>> {
        hive_resp::encode_request(&[self.command, MARKER_CHANNEL, &format_marker(marker)])
    }
}

/// A connection to one Redis process that was a master when the connection was opened.
pub struct MarkerConnection {
    connection: Arc<RedisConnection>,
    pub encoder: MarkerEncoder,
    /// The outstanding replies, each with its deadline.
    replies: VecDeque<(Instant, oneshot::Receiver<RedisReply>)>,
}

impl MarkerConnection {
    /// Publishes a marker, without waiting for the reply.
    pub fn publish(&mut self, marker: &Marker) {
        let (reply_tx, reply) = oneshot::channel();
        self.connection.send(self.encoder.encode(marker), vec![reply_tx]);
        self.replies.push_back((Instant::now() + MARKER_TIMEOUT.get(), reply));
    }

    /// Returns when the master has refused a marker, has not replied in time, or has closed the
    /// connection. The future may be dropped before that.
    pub async fn wait_for_failure(&mut self) {
        while let Some((deadline, reply)) = self.replies.front_mut() {
            // On success Redis replies with the number of subscribers.
            if !matches!(timeout_at(*deadline, reply).await, Ok(Ok(RedisReply::Integer(_)))) {
                return;
            }
            self.replies.pop_front();
        }
        self.connection.wait_closed().await;
    }
}

/// Subscribes to the markers at the local Redis, and reports them to the election.
pub(crate) struct MarkerReader {
    pub connector: Connector,
    pub registry: StatusRegistry,
    pub skips: Arc<Mutex<SkipTracker>>,
    /// The master's node needs the position of a marker too, for its record (ELECTION 9.8).
    pub has_volume: bool,
    /// Whether this node can confirm markers.
    pub is_wanted: Arc<AtomicBool>,
    pub inputs: mpsc::Sender<Input>,
}

impl MarkerReader {
    /// Runs until the node stops.
    pub async fn run(self) {
        let mut is_refused = false;
        while !self.inputs.is_closed() {
            match self.subscribe(&mut is_refused).await {
                Err(StreamingError::Refused(reason)) => {
                    let endpoint = &self.connector.endpoint;
                    self.registry.add_warning(Problem::new(Code::SyncRights, &[endpoint, &reason]));
                    // Other refusals, such as `-BUSY`, end by themselves.
                    self.report_refusal(&mut is_refused, reason.starts_with("NOPERM")).await;
                }
                result => tracing::debug!(ended = ?result, "the subscription to markers has ended"),
            }
            sleep(RESUBSCRIBE_DELAY).await;
        }
    }

    async fn report_refusal(&self, reported: &mut bool, is_refused: bool) {
        if std::mem::replace(reported, is_refused) != is_refused {
            // Sending only fails while the node is stopping.
            let _ = self.inputs.send(Input::MarkersRefused(is_refused)).await;
        }
    }

    async fn subscribe(&self, is_refused: &mut bool) -> Result<(), StreamingError> {
        let unreachable = || StreamingError::Failed("it cannot be reached".to_owned());
        let Ok(Ok(connection)) = timeout(MARKER_TIMEOUT.get(), self.connector.connect()).await
        else {
            return Err(unreachable());
        };
        let mut subscription =
            StreamingConnection::open(&self.connector, MARKER_TIMEOUT.get()).await?;
        // Redis 6.2 accepts only one section, but has both among its default sections.
        let info_command: &[&str] = match connection.query(&MARKER_INFO_COMMAND).await {
            RedisReply::Text(_) => &MARKER_INFO_COMMAND,
            _ => &["INFO"],
        };
        // The older connection still answers, so both lead to the process with this run id.
        let run_id = match connection.query(&["INFO", "server"]).await {
            RedisReply::Text(text) => info_field(&text, "run_id").and_then(HexId::parse),
            _ => None,
        };
        query_sharded_or_plain(&mut subscription, &["SSUBSCRIBE", MARKER_CHANNEL]).await?;
        self.registry.remove_warnings(|problem| problem.code == Code::SyncRights);
        self.report_refusal(is_refused, false).await;
        subscription.set_idle_timeout(MARKER_IDLE_TIMEOUT);
        loop {
            let markers = newest_markers(&subscription.read_lines().await?);
            if !self.is_wanted.load(Ordering::Relaxed) {
                continue;
            }
            // The master has executed the writes itself, so its `INFO` would prove nothing more.
            let needs_info = |marker: &Marker| self.has_volume || Some(marker.run_id) != run_id;
            let mut position = None;
            if markers.iter().any(needs_info) {
                // The boot-time clock also runs while the machine sleeps.
                let read_at = boot_time_us();
                // A full sync may have replaced the data since the markers arrived. The replication
                // id that is read after them shows the election which data the replica has now.
                position = match connection.query(info_command).await {
                    RedisReply::Text(text) => sound_position(&text, &self.skips),
                    RedisReply::Busy(_) => None,
                    _ => return Err(unreachable()),
                };
                let age = Duration::from_micros(boot_time_us() - read_at);
                if position.is_none() || age >= MAX_MARKER_AGE {
                    continue;
                }
            }
            for marker in markers {
                if self.inputs.send(Input::Marker { marker, position }).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

/// Parses the lines of a subscription, and keeps the highest marker of each sender and epoch.
/// Confirming that marker confirms the lower ones too.
fn newest_markers(lines: &str) -> Vec<Marker> {
    let mut markers: Vec<Marker> = Vec::new();
    for marker in lines.lines().filter_map(parse_marker) {
        match markers.iter_mut().find(|it| Marker { number: it.number, ..marker } == **it) {
            Some(known) => known.number = known.number.max(marker.number),
            None => markers.push(marker),
        }
    }
    markers
}

/// Tests at the start whether the local Redis allows the commands for markers. Returns the refusal,
/// with the `ACL` command that grants the permissions. Returns `None` also if Redis does not reply:
/// then the subscription reports a refusal later.
pub async fn check_marker_rights(settings: &RedisSettings) -> Option<String> {
    let connector = settings.connector(settings.local.clone()?, "marker-");
    let attempt = timeout(MARKER_TIMEOUT.get(), async {
        let mut connection = StreamingConnection::open(&connector, MARKER_TIMEOUT.get()).await?;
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

/// The replication id and the offset in this `INFO`; `None` if Redis has skipped a write, because a
/// marker then does not prove that the earlier writes are there.
fn sound_position(info: &str, skips: &Mutex<SkipTracker>) -> Option<(HexId, u64)> {
    let errors = parse_unexpected_errors(info);
    let offset = info_field(info, "master_repl_offset")?.parse().ok()?;
    let replid = HexId::parse(info_field(info, "master_replid")?)?;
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
    fn only_the_highest_marker_of_each_sender_and_epoch_is_reported() {
        let marker = |incarnation, epoch, number| Marker {
            node: NodeId::new([10, 0, 0, 1].into(), 6390),
            incarnation: Incarnation(incarnation),
            epoch: Epoch(epoch),
            run_id: HexId([0xab; 20]),
            number,
        };
        let read = [marker(1, 1, 6), marker(2, 1, 3), marker(1, 1, 5), marker(1, 2, 7)];
        let lines = read.map(|marker| format!("$99\r\n{}\r\n", format_marker(&marker))).concat();
        assert_eq!(newest_markers(&lines), [read[0], read[1], read[3]]);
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
