//! Markers of `--sync-replicas` (ELECTION 8.3): messages that a master passes on in its stream, so that a
//! node that reads one from its replica knows that all earlier writes are there.
//!
//! They go through channels of a shard where there are any: clients that subscribe to a pattern do not see them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{
    Epoch, Id, Incarnation, Input, Marker, Master, NodeId, RedisRole, RedisView, Version,
};
use hive_net::boot_time;
use hive_status::problem::{Code, Problem};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::board::Board;
use crate::client::{Answer, Dialer, Link, Wire, WireError};
use crate::probes::contact::view_of;
use crate::timing::{MARKER_DEADLINE, MARKER_FRESH, MARKERS_SILENT, SUBSCRIBED_AGAIN};
use crate::{RedisSettings, dialer};

/// The channel of the markers.
pub const MARKER_CHANNEL: &str = "redis-hive:marker";
/// How a marker begins.
const MARK: &str = "redis-hive-marker";
/// Since this version there are channels of a shard.
const SHARDED: Version = Version { major: 7, minor: 0, patch: 0 };

/// Opens connections to masters for markers.
#[derive(Clone)]
pub struct Publisher(pub(super) RedisSettings);

/// A connection to one run of a master.
pub struct Channel {
    link: Arc<Link>,
    command: &'static str,
}

impl Publisher {
    /// A connection to this very run, if it is there and a master.
    pub async fn open(&self, master: &Master) -> Option<Channel> {
        let dialer = dialer(&self.0, master.addr.into(), None, "marker-");
        let opened = async {
            let (link, answer) = dialer.contact().await.ok()?;
            let (view, _, _) = view_of(&answer);
            let RedisView::Up(passport) = view else { return None };
            let meant = passport.run_id == master.run_id && passport.role == RedisRole::Master;
            let command = if passport.version >= SHARDED { "SPUBLISH" } else { "PUBLISH" };
            meant.then_some(Channel { link, command })
        };
        timeout(MARKER_DEADLINE, opened).await.ok().flatten()
    }
}

impl Channel {
    /// Sends a marker; `false`: the master did not take it.
    pub async fn send(&self, marker: &Marker) -> bool {
        let command = [self.command, MARKER_CHANNEL, &print(marker)];
        // The answer is a number. No other question on this connection has such an answer.
        matches!(timeout(MARKER_DEADLINE, self.link.ask(&command)).await, Ok(Answer::Foreign))
    }
}

fn print(marker: &Marker) -> String {
    let Marker { node, incarnation, epoch, run_id, number } = marker;
    format!("{MARK} {node} {:x} {epoch} {run_id} {number}", incarnation.0)
}

fn parse(line: &str) -> Option<Marker> {
    let mut words = line.split(' ');
    if words.next() != Some(MARK) {
        return None;
    }
    let node: SocketAddr = words.next()?.parse().ok()?;
    Some(Marker {
        node: NodeId::new(node.ip(), node.port()),
        incarnation: Incarnation(u64::from_str_radix(words.next()?, 16).ok()?),
        epoch: Epoch(words.next()?.parse().ok()?),
        run_id: Id::parse(words.next()?)?,
        number: words.next()?.parse().ok()?,
    })
}

/// Reads the markers that the local Redis passes on, for ever.
pub async fn read(dialer: Dialer, board: Board, inputs: mpsc::Sender<Input>) {
    while !inputs.is_closed() {
        match follow(&dialer, &board, &inputs).await {
            Err(WireError::Refused(why)) => {
                board.warn(Problem::new(Code::SyncRights, &[&dialer.endpoint, &why]));
            }
            ended => tracing::debug!(?ended, "the subscription to markers has ended"),
        }
        sleep(SUBSCRIBED_AGAIN).await;
    }
}

/// Sends this command, or the one without the first letter to Redis 6.2, which has no channels of a shard.
async fn either(wire: &mut Wire, sharded: &[&str]) -> Result<String, WireError> {
    match wire.ask(sharded).await {
        Err(WireError::Refused(why)) if why.contains("unknown command") => {
            let mut plain = sharded.to_vec();
            if let Some(name) = plain.first_mut() {
                *name = name.get(1..).unwrap_or_default();
            }
            wire.ask(&plain).await
        }
        answer => answer,
    }
}

/// Why the local Redis refuses the rights that `--sync-replicas` needs, with the command that grants them.
/// `None` if it does not, or does not answer: then [`read`] reports it later.
pub async fn refusal(settings: &RedisSettings) -> Option<String> {
    let dialer = dialer(settings, settings.local.clone()?, None, "marker-");
    let tried = timeout(MARKER_DEADLINE, async {
        let mut wire = Wire::open(&dialer, MARKER_DEADLINE).await?;
        either(&mut wire, &["SPUBLISH", MARKER_CHANNEL, ""]).await?;
        either(&mut wire, &["SSUBSCRIBE", MARKER_CHANNEL]).await
    });
    let Ok(Err(WireError::Refused(why))) = tried.await else { return None };
    let grant = match settings.access.username() {
        Some(user) => format!("{user} +@pubsub resetchannels &redis-hive:*"),
        None => "default +@pubsub allchannels".to_owned(),
    };
    why.starts_with("NOPERM").then(|| format!("{why}. Run on every Redis: ACL SETUSER {grant}"))
}

async fn follow(
    dialer: &Dialer,
    board: &Board,
    inputs: &mpsc::Sender<Input>,
) -> Result<(), WireError> {
    let gone = || WireError::Broken("it cannot be reached".to_owned());
    let Ok(Ok(link)) = timeout(MARKER_DEADLINE, dialer.enter()).await else { return Err(gone()) };
    let mut wire = Wire::open(dialer, MARKER_DEADLINE).await?;
    either(&mut wire, &["SSUBSCRIBE", MARKER_CHANNEL]).await?;
    board.withdraw(|problem| problem.code == Code::SyncRights);
    wire.be_patient(MARKERS_SILENT);
    loop {
        let line = wire.line().await?;
        let Some(marker) = parse(&line) else { continue };
        // This clock also runs while the machine sleeps.
        let read = boot_time();
        // The replication id is read after the marker, because the copy may have been replaced.
        let replid = match link.ask(&["INFO", "replication"]).await {
            Answer::Text(text) => replid(&text),
            Answer::Busy(_) => None,
            _ => return Err(gone()),
        };
        if let Some(replid) =
            replid.filter(|_| Duration::from_micros(boot_time() - read) < MARKER_FRESH)
            && inputs.send(Input::Marker { marker, replid }).await.is_err()
        {
            return Ok(());
        }
    }
}

fn replid(info: &str) -> Option<Id> {
    Id::parse(info.lines().find_map(|line| line.strip_prefix("master_replid:"))?.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_is_read_as_it_was_sent() {
        for node in ["10.0.0.1:6390", "[fd00::1]:6390"] {
            let addr: SocketAddr = node.parse().expect("an address");
            let marker = Marker {
                node: NodeId::new(addr.ip(), addr.port()),
                incarnation: Incarnation(u64::MAX),
                epoch: Epoch(7),
                run_id: Id([0xab; 20]),
                number: 99,
            };
            assert_eq!(parse(&print(&marker)), Some(marker));
        }
        assert_eq!(parse("$17"), None);
        assert_eq!(parse("redis-hive-marker 10.0.0.1:6390 1"), None);
    }

    #[test]
    fn the_stream_is_read_from_info() {
        let info = format!("# Replication\r\nrole:slave\r\nmaster_replid:{}\r\n", Id([2; 20]));
        assert_eq!(replid(&info), Some(Id([2; 20])));
        assert_eq!(replid("role:master\r\n"), None);
    }
}
