//! Relays the replication stream of the old server to the local Redis: first a full sync, then
//! every write. Neither server needs to reach the other, or to know its password.
//!
//! The relay also guards the imported copy, which may be the last one: it lets no full sync through
//! from an old server that has lost its data.

use std::time::Duration;

use hive_election_api::{HexId, ReplId, Version};
use hive_operations::import::RelayProgress;
use hive_redis::client::{Connector, StreamingError};
use hive_redis::rdb::{AcceptedSync, SyncTarget, request_sync};
use hive_redis::{MIN_RESYNC_BACKOFF, RedisInfo};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, split};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::connection::{ControlConnection, ServerLocator};
use super::old_server::{OldServer, check_compatible};
use crate::fake_master::{FakeMaster, PsyncRequest};

/// If the local Redis has failed to load this many full syncs in a row, the relay aborts the import
/// or pauses, because the next one would probably fail too.
const MAX_LOAD_ATTEMPTS: u32 = 3;
/// The connection to the old server is closed if no data arrives for this long. A Redis pings its
/// replicas every ten seconds, and may send less while it prepares a full sync.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two attempts to connect to the old server. The waiting local Redis gets an
/// empty line at the same interval, so that it does not time out.
const STREAM_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause after full syncs that the old server broke off. Each one costs it a fork.
const MAX_BROKEN_SYNC_PAUSE: Duration = Duration::from_secs(60);
const RELAY_BUFFER_SIZE: usize = 64 << 10;

/// A running relay. Dropping this value ends it.
pub(super) struct RelayHandle {
    pub progress: watch::Receiver<RelayProgress>,
    /// Cancelling this token cuts the local Redis off from the old server, so that its copy stays
    /// as it is. The relay still keeps Redis waiting for an answer, because Redis 6.2 discards its
    /// copy if the connection closes during `PSYNC`.
    pub disconnect: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

/// Connects each replication request of the local Redis to the old server.
pub(super) struct ImportRelay {
    locator: ServerLocator,
    local: ControlConnection,
    /// The number of databases of the local Redis; `None` if unknown.
    databases: Option<u32>,
    /// The version of the local server, if that is Valkey.
    valkey_version: Option<Version>,
    fake_master: FakeMaster,
    first_stream: Option<AcceptedSync>,
    progress: watch::Sender<RelayProgress>,
    attempts: LoadAttempts,
    /// How many full syncs in a row the old server has broken off.
    broken_syncs: u32,
    data_loss: Option<DataLoss>,
    /// Once cancelled, nothing more is requested from the old server.
    disconnect: CancellationToken,
}

impl ImportRelay {
    /// Requests a full sync from the old server. The local Redis will get it from `fake_master`.
    ///
    /// # Errors
    ///
    /// Why the old server sends no data, as a sentence.
    pub async fn start(
        old_server: &OldServer,
        fake_master: FakeMaster,
    ) -> Result<RelayHandle, String> {
        let mut local = ControlConnection::new(old_server.local.connector.clone());
        let local_info = local.info().await?;
        let valkey_version = local_info.valkey.then_some(local_info.replication.version);
        let connector = &old_server.server.connector;
        let first_stream = open_replication_stream(connector, valkey_version, "?", "-1").await?;
        let progress = watch::Sender::new(RelayProgress {
            replid: first_stream.replid,
            ..RelayProgress::default()
        });
        let disconnect = CancellationToken::new();
        let relay = ImportRelay {
            locator: old_server.locator.clone(),
            local,
            databases: old_server.databases,
            valkey_version,
            fake_master,
            first_stream: Some(first_stream),
            progress: progress.clone(),
            attempts: LoadAttempts::default(),
            broken_syncs: 0,
            data_loss: None,
            disconnect: disconnect.clone(),
        };
        let receiver = progress.subscribe();
        let task = tokio::spawn(async move {
            let failure = Some(relay.run().await);
            progress.send_modify(|progress| progress.failure = failure);
        });
        Ok(RelayHandle { progress: receiver, disconnect, _task: AbortOnDropHandle::new(task) })
    }

    /// Relays until the local Redis cannot follow any more, and returns the reason. After an outage
    /// or restart of the old server, the local Redis continues at its offset or gets a new full
    /// sync.
    async fn run(mut self) -> String {
        let mut old_server_closed = false;
        loop {
            let mut request = match self.fake_master.accept_replica().await {
                Ok(request) => request,
                Err(reason) if self.first_stream.is_some() => return reason,
                // Keep waiting for the local Redis. It does not connect while it loads a full sync,
                // and its copy may be the only one left. If Redis exits, the election ends the
                // import.
                Err(_) => continue,
            };
            let id = request.psync.get(1);
            let needs_full_sync = id.is_some_and(|id| id == "?");
            self.progress
                .send_modify(|progress| record_psync(progress, id.and_then(|id| HexId::parse(id))));
            let RelayProgress { loaded_syncs, full_syncs, .. } = *self.progress.borrow();
            if loaded_syncs == full_syncs {
                self.broken_syncs = 0;
            } else if std::mem::take(&mut old_server_closed) {
                self.pause_after_broken_sync(&mut request).await;
            }
            let has_copy = loaded_syncs > 0;
            let reason = || "the local Redis does not load the copy: see its log".to_owned();
            match self.attempts.next_action(needs_full_sync, has_copy) {
                RelayAction::Send => {}
                RelayAction::Abort => return reason(),
                RelayAction::BackOff => {
                    self.progress.send_modify(|progress| progress.load_error = Some(reason()));
                    drop(request);
                    sleep(MIN_RESYNC_BACKOFF).await;
                    continue;
                }
            }
            let stream = match self.first_stream.take() {
                Some(first_stream) => first_stream,
                None => match self.reconnect(&mut request).await {
                    Some(stream) => stream,
                    None => continue,
                },
            };
            let is_full_sync = stream.full_sync_offset.is_some();
            self.progress.send_modify(|progress| {
                progress.full_syncs += u32::from(is_full_sync);
                (progress.replid, progress.stream_error, progress.load_error) =
                    (stream.replid, None, None);
            });
            let relayed = relay_stream(request.stream, stream, &self.progress);
            let local_closed = self.disconnect.run_until_cancelled(relayed).await;
            self.attempts.last_rejected = local_closed == Some(true) && is_full_sync;
            old_server_closed = local_closed == Some(false) && is_full_sync;
        }
    }

    /// Reports that the old server has broken off a full sync, and keeps the local Redis waiting,
    /// which would otherwise request the next one at once. The pause doubles each time.
    async fn pause_after_broken_sync(&mut self, request: &mut PsyncRequest) {
        self.broken_syncs = self.broken_syncs.saturating_add(1);
        let old = async { ControlConnection::new(self.locator.resolve().await?).info().await };
        let cause = match old.await {
            Ok(old) if !old.saves_ok => {
                "it cannot write its RDB file: repair its disk, or run CONFIG SET repl-diskless-sync yes there"
            }
            _ => "its log has the reason",
        };
        let count = self.broken_syncs;
        let reason = format!("the old server broke off the full sync (attempt {count}); {cause}");
        self.progress.send_modify(|progress| progress.stream_error = Some(reason));
        let pause = STREAM_RETRY_INTERVAL.saturating_mul(2_u32.saturating_pow(count));
        let until = Instant::now() + pause.min(MAX_BROKEN_SYNC_PAUSE);
        while Instant::now() < until && request.stream.write_all(b"\n").await.is_ok() {
            sleep(STREAM_RETRY_INTERVAL).await;
        }
    }

    /// Repeats the `PSYNC` of the local Redis at the old server until it succeeds. `None`: the
    /// local Redis has disconnected.
    async fn reconnect(&mut self, request: &mut PsyncRequest) -> Option<AcceptedSync> {
        let disconnect = self.disconnect.clone();
        loop {
            match disconnect.run_until_cancelled(self.request_stream(&request.psync)).await {
                Some(Ok(stream)) => return Some(stream),
                Some(Err(reason)) => {
                    tracing::debug!("no data from the old server: {reason}");
                    self.progress.send_modify(|progress| progress.stream_error = Some(reason));
                }
                None => {}
            }
            sleep(STREAM_RETRY_INTERVAL).await;
            // Empty lines keep Redis from timing out while it waits for the answer.
            request.stream.write_all(b"\n").await.ok()?;
        }
    }

    async fn request_stream(&mut self, psync: &[String]) -> Result<AcceptedSync, String> {
        let [_, id, offset] = psync else { return Err("Redis names no offset".to_owned()) };
        let connector = self.locator.resolve().await?;
        if self.progress.borrow().loaded_syncs == 0 {
            return open_replication_stream(&connector, self.valkey_version, id, offset).await;
        }
        let (old, local) =
            (ControlConnection::new(connector.clone()).info().await?, self.local.info().await?);
        let old_ids = replids(&old);
        // If the old server does not know the local replication id, or has lost data, `PSYNC` may
        // start a full sync, which costs that server a fork. So check beforehand that its data may
        // replace the local copy.
        if !old_ids.contains(&local.replication.replid)
            || self.data_loss.is_some_and(|it| it.matches(old_ids))
        {
            self.check_replaceable(&old, &local)?;
        }
        let stream = open_replication_stream(&connector, self.valkey_version, id, offset).await?;
        if stream.full_sync_offset.is_some() {
            if old.replication.replid != stream.replid {
                return Err("the old server is changing its role".to_owned());
            }
            self.check_replaceable(&old, &local)?;
        }
        Ok(stream)
    }

    /// Checks that a full sync from the old server may replace the local copy. If the old server
    /// has lost its data, the local copy may be the only one left.
    fn check_replaceable(&mut self, old: &RedisInfo, local: &RedisInfo) -> Result<(), String> {
        let compatible = check_compatible(old, local, self.databases);
        compatible.map_err(|reason| format!("the old server has changed: {reason}"))?;
        let local_keys = local.replication.keys;
        self.data_loss =
            DataLoss::detect(self.data_loss, replids(old), old.replication.keys, local_keys);
        let Some(DataLoss { keys, .. }) = self.data_loss else { return Ok(()) };
        Err(format!(
            "the old server has lost data: it returned with {keys} keys, and the copy has \
             {local_keys}. The copy is kept. To copy that server anew, run `redis-hive import \
             abort` and start again"
        ))
    }
}

/// Records the replication id in a `PSYNC` of the local Redis. Redis knows the id of a full sync
/// only after it has loaded that data.
fn record_psync(progress: &mut RelayProgress, id: Option<ReplId>) {
    if progress.full_syncs > 0 && id == Some(progress.replid) {
        progress.loaded_syncs = progress.full_syncs;
    }
}

/// Sends `PSYNC replid offset` to the old server.
async fn open_replication_stream(
    connector: &Connector,
    valkey_version: Option<Version>,
    replid: &str,
    offset: &str,
) -> Result<AcceptedSync, String> {
    let target = SyncTarget::Replica { valkey_version, replid, offset };
    request_sync(connector, STREAM_IDLE_TIMEOUT, target).await.map_err(|error| {
        let endpoint = &connector.endpoint;
        match error {
            StreamingError::Busy => format!("{endpoint}: it is busy"),
            StreamingError::Failed(reason) => format!("{endpoint}: {reason}"),
            StreamingError::Refused(reason) => format!("{endpoint} sends no copy: {reason}"),
        }
    })
}

/// Copies bytes in both directions until one side closes. Returns whether that side was the local
/// Redis.
async fn relay_stream(
    redis: TcpStream,
    stream: AcceptedSync,
    progress: &watch::Sender<RelayProgress>,
) -> bool {
    let (mut from_redis, mut to_redis) = split(redis);
    let (mut from_old, mut to_old) = split(stream.connection.into_stream());
    let to_replica = async {
        let mut buffer = vec![0; RELAY_BUFFER_SIZE];
        if to_redis.write_all(format!("{}\r\n", stream.reply).as_bytes()).await.is_err() {
            return true;
        }
        while let Ok(Ok(count @ 1..)) =
            timeout(STREAM_IDLE_TIMEOUT, from_old.read(&mut buffer)).await
        {
            progress.send_modify(|progress| progress.bytes += count as u64);
            if to_redis.write_all(buffer.get(..count).unwrap_or_default()).await.is_err() {
                return true;
            }
        }
        false
    };
    let to_master = async {
        if copy(&mut from_redis, &mut to_old).await.is_err() {
            // The old server has closed the connection, but data from it may still be unread.
            std::future::pending::<()>().await;
        }
    };
    tokio::select! { local_closed = to_replica => local_closed, () = to_master => true }
}

/// Counts the full syncs in a row that the local Redis has not loaded.
#[derive(Debug, Default)]
struct LoadAttempts {
    failed: u32,
    /// The local Redis closed the connection of the last full sync.
    last_rejected: bool,
}

/// What the relay does with a `PSYNC` of the local Redis.
#[derive(Debug, PartialEq, Eq)]
enum RelayAction {
    Send,
    /// Wait, and then try one more full sync. Redis may still have an earlier copy, which would be
    /// lost if the import ended.
    BackOff,
    Abort,
}

impl LoadAttempts {
    /// Decides how to answer a `PSYNC` of the local Redis. `needs_full_sync` is `true` if Redis
    /// asks for a full sync, and `has_copy` if Redis has loaded an earlier full sync of this
    /// import.
    fn next_action(&mut self, needs_full_sync: bool, has_copy: bool) -> RelayAction {
        self.failed = if needs_full_sync { self.failed + u32::from(self.last_rejected) } else { 0 };
        match has_copy {
            _ if self.failed < MAX_LOAD_ATTEMPTS => RelayAction::Send,
            false => RelayAction::Abort,
            true => {
                *self = LoadAttempts { failed: MAX_LOAD_ATTEMPTS - 1, last_rejected: false };
                RelayAction::BackOff
            }
        }
    }
}

/// Identifies an old server that has lost its data. The relay accepts no full sync from that
/// server, even after clients have written new keys to it.
#[derive(Clone, Copy)]
struct DataLoss {
    replid: ReplId,
    /// The server's number of keys when the loss was last seen.
    keys: u64,
}

impl DataLoss {
    /// Whether the server with these replication ids is the server that lost its data, or its
    /// successor after a failover.
    fn matches(self, replids: [ReplId; 2]) -> bool {
        replids.contains(&self.replid)
    }

    /// Detects a loss: the server has fewer than half as many `keys` as the local Redis, or it is
    /// the server of the `previous` loss.
    fn detect(
        previous: Option<DataLoss>,
        replids: [ReplId; 2],
        keys: u64,
        local_keys: u64,
    ) -> Option<DataLoss> {
        let [replid, _] = replids;
        if keys < local_keys / 2 {
            return Some(DataLoss { replid, keys });
        }
        previous.filter(|it| it.matches(replids)).map(|it| DataLoss { replid, ..it })
    }
}

/// A server's current replication id, and its id before the last failover.
fn replids(server: &RedisInfo) -> [ReplId; 2] {
    [server.replication.replid, server.replication.replid2]
}

#[cfg(test)]
mod tests {

    use super::*;

    const OLD: ReplId = HexId([1; 20]);
    const NEW: ReplId = HexId([2; 20]);

    #[test]
    fn only_a_redis_that_knows_the_id_of_its_copy_has_loaded_it() {
        let mut progress = RelayProgress { replid: OLD, ..RelayProgress::default() };
        record_psync(&mut progress, Some(OLD));
        assert_eq!(progress.loaded_syncs, 0, "nothing was sent");
        progress.full_syncs = 1;
        // A `PSYNC` with another id or without one means that Redis still has the data of the hive,
        // or no data.
        for id in [Some(NEW), None] {
            record_psync(&mut progress, id);
            assert_eq!(progress.loaded_syncs, 0);
        }
        record_psync(&mut progress, Some(OLD));
        assert_eq!(progress.loaded_syncs, 1);
        (progress.full_syncs, progress.replid) = (2, NEW);
        record_psync(&mut progress, None);
        assert_eq!(progress.loaded_syncs, 1, "Redis still has the first copy");
    }

    #[test]
    fn an_import_ends_only_if_there_is_no_earlier_copy() {
        let actions_after = |refusals, has_copy| {
            let mut attempts = LoadAttempts::default();
            assert_eq!(attempts.next_action(true, has_copy), RelayAction::Send);
            let actions = (0..refusals).map(|_| {
                attempts.last_rejected = true;
                attempts.next_action(true, has_copy)
            });
            actions.collect::<Vec<_>>()
        };
        assert_eq!(
            actions_after(3, false),
            [RelayAction::Send, RelayAction::Send, RelayAction::Abort]
        );
        // After each pause Redis gets one more full sync.
        let backoffs =
            [RelayAction::Send, RelayAction::Send, RelayAction::BackOff, RelayAction::BackOff];
        assert_eq!(actions_after(4, true), backoffs);
        let mut loaded = LoadAttempts { failed: 2, last_rejected: true };
        assert_eq!(loaded.next_action(false, true), RelayAction::Send);
        assert_eq!(loaded.failed, 0);
    }

    #[test]
    fn a_server_that_has_lost_its_data_stays_refused() {
        let without_history = |id| [id, HexId::NONE];
        assert!(DataLoss::detect(None, without_history(OLD), 250, 500).is_none());
        assert!(DataLoss::detect(None, without_history(OLD), 0, 0).is_none());
        let loss = DataLoss::detect(None, without_history(OLD), 3, 500);
        assert_eq!(loss.map(|it| it.keys), Some(3));
        let refilled = DataLoss::detect(loss, without_history(OLD), 600, 500);
        assert_eq!(refilled.map(|it| it.keys), Some(3), "clients have refilled the server");
        let after_failover = DataLoss::detect(refilled, [NEW, OLD], 600, 500);
        assert!(
            after_failover.is_some_and(|it| it.matches(without_history(NEW))),
            "after a failover too"
        );
        assert!(
            DataLoss::detect(refilled, without_history(NEW), 600, 500).is_none(),
            "a server with another history is accepted"
        );
    }
}
