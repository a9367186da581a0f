//! Spreads the retries of clients that a living master has disconnected together.
//!
//! At `maxmemory-clients`, Redis closes many connections in the middle of their requests. If all
//! these clients repeated their requests at once, they would fill its buffers again before the
//! remaining replies have left, and Redis would refuse all writes for as long as they retry.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use hive_election_api::Route;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::{Session, SessionEnd};

/// Disconnects that follow each other within this time belong to one burst.
const BURST_WINDOW: Duration = Duration::from_secs(1);
/// Redis needs up to this long to build a gigabyte of replies. A retry that arrives earlier prolongs the
/// burst, during which Redis answers no other client.
const MIN_DELAY: Duration = Duration::from_secs(4);
/// The retries must arrive more slowly than their replies leave. This spreads a gigabyte to 125 MB/s.
const MAX_JITTER_MS: u64 = 8_000;

/// Notes that the master has closed this session's connection. Returns whether the client is part of
/// a burst: it waits for an ordinary reply, and so did another client that was closed just before.
pub(super) fn record(session: &Session) -> bool {
    if !session.state.has_only_plain_outstanding() {
        return false;
    }
    let now = session.worker().now();
    let previous = session.slot.intake.last_disconnect.replace(Some(now));
    previous.is_some_and(|at| now.since(at) < BURST_WINDOW)
}

/// Closes the client after a random delay. A master that dies closes its connections in the same
/// way, so the delay ends as soon as the master of this generation is no longer in service.
pub(super) fn close_later(session: Session, generation: u64) {
    let jitter = Duration::from_millis(RandomState::new().hash_one(()) % MAX_JITTER_MS);
    let mut route_rx = session.worker().watch_route();
    spawn_local(async move {
        let master_lost = route_rx.wait_for(|it| {
            let is_served = matches!(it.active.route, Route::Forward { .. }) && it.probe_id == 0;
            !is_served || it.active.generation != generation
        });
        let _ = timeout(MIN_DELAY + jitter, master_lost).await;
        session.close(SessionEnd::Drained);
    });
}
