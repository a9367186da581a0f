//! Turns between a client with long pipelines and the clients that share connections.
//!
//! Redis executes all requests that have arrived on a connection before it reads the next one. Thousands of them would
//! delay all other clients. So while others share connections, such a client sends a few requests at a time.

use super::RelayState;
use crate::back::DedicatedReason;

/// Size of the requests in one turn, in bytes. Redis executes that many small ones within a tenth of a millisecond.
pub(super) const THROTTLED_BUDGET_BYTES: usize = 4 * 1024;
/// Number of outstanding requests above which the next turn has to wait. Some remain, so that Redis has work until the
/// next ones arrive.
const MAX_THROTTLED_OUTSTANDING: u64 = 64;

impl RelayState {
    /// Whether this client has long pipelines, and others share connections.
    pub(super) fn is_throttled(&self) -> bool {
        let worker = self.session.worker();
        self.session.slot.stats().dedicated.get() == Some(DedicatedReason::Large)
            && worker.upstream.is_pool_busy(worker.now())
    }

    /// Whether replies have to come before the next requests are read. They wake this relay. A client that does not read its
    /// replies may wait until all of its requests are taken.
    pub(super) fn is_over_budget(&self) -> bool {
        self.session.state.outstanding() > MAX_THROTTLED_OUTSTANDING
            && self.session.state.has_only_plain_outstanding()
            && self.replies.is_empty()
            // What waits to be sent has not reached the master, and no reply would come.
            && !self.requests.is_committed()
            && self.is_throttled()
    }
}
