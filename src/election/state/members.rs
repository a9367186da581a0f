//! What this node states of itself and the members (ELECTION 8.2).

use alloc::sync::Arc;

use crate::members::Membership;

/// The own settings, and settings of other nodes that outvote them.
#[derive(Debug)]
pub struct MembershipState {
    own: Arc<Membership>,
    outvoted_by: Option<Arc<Membership>>,
}

impl MembershipState {
    /// With these settings.
    pub fn new(own: Membership) -> MembershipState {
        MembershipState { own: Arc::new(own), outvoted_by: None }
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
    pub fn set_outvoted_by(&mut self, theirs: Option<Arc<Membership>>) {
        self.outvoted_by = theirs;
    }
}
