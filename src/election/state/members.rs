//! What this node states of itself and the members (ELECTION 8.2).

use alloc::sync::Arc;

use crate::members::Membership;

/// The own settings, and settings of other nodes that outvote them.
#[derive(Debug)]
pub struct Members {
    own: Arc<Membership>,
    outvoted_by: Option<Arc<Membership>>,
}

impl Members {
    /// With these settings.
    pub fn new(own: Membership) -> Members {
        Members { own: Arc::new(own), outvoted_by: None }
    }

    /// The own settings.
    pub fn own(&self) -> &Arc<Membership> {
        &self.own
    }

    /// Settings that break the rule for changes, of nodes that can still elect a leader.
    pub fn outvoted_by(&self) -> Option<&Arc<Membership>> {
        self.outvoted_by.as_ref()
    }

    /// Replaces them.
    pub fn outvote(&mut self, theirs: Option<Arc<Membership>>) {
        self.outvoted_by = theirs;
    }
}
