//! What ends leaderships.

use crate::words;

words! {
    /// Why a leadership ended, as far as this node can see: a fixed set, for people and metrics.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub enum Cause {
        /// None has ended: this node has just started.
        #[default]
        Started = "started",
        /// The leader is silent or gone.
        Silent = "leader_silent",
        /// The leader was restarted or replaced.
        Restarted = "leader_restarted",
        /// The leader resigned, or says that it does not lead. It knows why.
        Resigned = "leader_resigned",
        /// The master's Redis is gone, hung, restarted or demoted.
        Redis = "redis_lost",
        /// The leader slept longer than the peer timeout.
        Slept = "slept",
        /// The leader's lease ended, or its quorum is too small.
        Lease = "lease_ended",
        /// Another node has a better copy.
        Better = "better_copy",
        /// There were two leaders.
        Rivals = "two_leaders",
        /// Another node reaches more nodes.
        Reach = "reach",
        /// An acting leader handed over to the node that has the master.
        Regent = "regent",
        /// A planned change: asked for, or because the leader stops.
        Planned = "planned",
        /// None has ended: the leader continues in a new epoch.
        Renewed = "new_epoch",
    }
}
