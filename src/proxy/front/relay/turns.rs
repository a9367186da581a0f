//! Turns between a client with long pipelines and the clients that share connections.
//!
//! Redis executes all requests that have arrived on a connection before it reads the next one. Thousands of them would
//! delay all other clients. So while others share connections, such a client sends a few requests at a time.

use super::Link;
use crate::back::Own;

/// Size of the requests in one turn, in bytes. Redis executes that many small ones within a tenth of a millisecond.
pub(super) const BYTES: usize = 4 * 1024;
/// Number of outstanding requests above which the next turn has to wait. Some remain, so that Redis has work until the
/// next ones arrive.
const OWED: u64 = 64;

impl Link {
    /// Whether this client has long pipelines, and others share connections.
    pub(super) fn takes_turns(&self) -> bool {
        let worker = self.session.worker();
        self.session.seat.meter().own.get() == Some(Own::Large) && worker.back.is_busy(worker.now())
    }

    /// Whether replies have to come before the next requests are read. They wake this relay. A client that does not read its
    /// replies may wait until all of its requests are taken.
    pub(super) fn has_had_its_turn(&self) -> bool {
        self.session.ledger.owed() > OWED
            && self.session.ledger.is_simple()
            && self.down.is_empty()
            // What waits to be sent has not reached the master, and no reply would come.
            && !self.up.is_committed()
            && self.takes_turns()
    }
}
