//! What ends leaderships.

use crate::string_enum;

string_enum! {
    /// Why a leadership ended, as far as this node can see: a fixed set, for people and metrics.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub enum Cause {
        /// None has ended: this node has just started.
        #[default]
        Started = "started",
        /// The leader is silent or gone.
        LeaderSilent = "leader_silent",
        /// The leader was restarted or replaced.
        LeaderRestarted = "leader_restarted",
        /// The leader resigned, or says that it does not lead. It knows why.
        LeaderSteppedDown = "leader_resigned",
        /// The master's Redis is gone, hung, restarted or demoted.
        RedisLost = "redis_lost",
        /// The leader slept longer than the peer timeout.
        Suspended = "slept",
        /// The leader's lease ended, or its quorum is too small.
        LeaseExpired = "lease_ended",
        /// Another node has a better copy.
        BetterCopy = "better_copy",
        /// There were two leaders.
        SplitBrain = "two_leaders",
        /// Another node reaches more nodes.
        BetterReach = "reach",
        /// An acting leader handed over to the node that has the master.
        ActingLeader = "regent",
        /// A planned change: asked for, or because the leader stops.
        Planned = "planned",
        /// None has ended: the leader continues in a new epoch.
        NewEpoch = "new_epoch",
    }
}
