//! The settings of the election, and the switches with which tests turn off single rules.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::types::{Incarnation, NodeId, RedisAddr, Version};

/// Settings the core decides with. Validated where flags are read.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address of this node.
    pub me: NodeId,
    /// This run of it.
    pub incarnation: Incarnation,
    /// The version of this program.
    pub version: Version,
    /// Where others reach the local Redis.
    pub redis: RedisAddr,
    /// `--priority`: lower wins between equal copies.
    pub priority: u32,
    /// `--witness`: takes part without a Redis.
    pub witness: bool,
    /// `--peer` addresses: the list that never leaves.
    pub fixed_peers: Vec<NodeId>,
    /// Whether a `--service` is resolved: then a successful answer is waited for.
    pub uses_dns: bool,
    /// `--heartbeat`
    pub heartbeat_interval: Duration,
    /// `--peer-timeout`
    pub peer_timeout: Duration,
    /// `--redis-timeout`
    pub redis_timeout: Duration,
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// `--bootstrap-timeout`
    pub bootstrap_timeout: Duration,
    /// `--last-copy-timeout`
    pub last_copy_timeout: Duration,
    /// `--quorum`: 1 means none.
    pub quorum: u32,
    /// `--member-name`
    pub member_name: String,
    /// `--pod-name` and `--machine-name`, for people.
    pub place: Arc<Place>,
    /// `--members`, in the order of their names; empty: addresses count.
    pub members: Vec<Member>,
    /// `--min-replicas-to-write`
    pub min_replicas: u32,
    /// `--sync-replicas`; 0: replies wait for no copies.
    pub sync_replicas: u32,
    /// `--sync-mode preferred`: copies that are lost are not waited for.
    pub sync_preferred: bool,
    /// `--rescue-dir` is given: a diverged copy is saved before it is overwritten.
    pub has_rescue_dir: bool,
    /// `--restore-from` is given: an empty hive begins with a backup.
    pub has_restore_source: bool,
    /// Seeds the few random waits (5 to 40 ms between two claims).
    pub seed: u64,
}

/// Where a node runs, for people. No decision depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Place {
    /// `--pod-name`; may be empty.
    pub pod: String,
    /// `--machine-name`; may be empty.
    pub machine: String,
}

/// A node that counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// Its `--member-name`.
    pub name: String,
    /// It has no Redis.
    pub witness: bool,
}

/// The settings of a node about itself and the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    /// `--member-name`; empty from a node older than protocol 1.5.
    pub name: String,
    /// `--quorum`
    pub quorum: u32,
    /// `--members`; empty without.
    pub members: Vec<Member>,
}

impl Membership {
    /// Whether a node of this name counts.
    pub fn lists(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name)
    }

    /// The rule for changes: every quorum under these settings shares a member with every quorum
    /// under the others.
    pub fn overlaps(&self, other: &Membership) -> bool {
        let additional = other.members.iter().filter(|member| !self.lists(&member.name)).count();
        let all = (self.members.len() + additional) as u64;
        u64::from(self.quorum) + u64::from(other.quorum) > all
    }
}

/// Rules that a test can switch off, and bugs that it can add. All are off in a running node: no
/// flag and no message can change them.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ablation {
    /// 4.3: no living master is looked for.
    pub no_surviving_master: bool,
    /// 4.5: grants are given without cutting the route and parking.
    pub no_detach_before_vote: bool,
    /// 4.6b: copy states in votes are not compared.
    pub no_frozen_copies: bool,
    /// 3: gaps count as silence.
    pub no_gap_counting: bool,
    /// 4.7: only leaders that also hear this node are followed.
    pub no_one_way_deference: bool,
    /// 4.7: a leader that is heard is left for one of a higher epoch.
    pub leave_heard_leader: bool,
    /// 4.8: a leader does not step down for a candidate with better data.
    pub no_step_down_for_better_copy: bool,
    /// 2.8: a copy is pointed at a smaller one of another root.
    pub no_lineage_guard: bool,
    /// 2.8: a copy follows whatever leader there is, also when it ranks before that one's.
    pub discard_unread: bool,
    /// 2.6: this node uses no terms, like nodes of the first release.
    pub no_terms: bool,
    /// 2.6: a sidecar that restarts does not read the term of its copy.
    pub forget_terms: bool,
    /// 2.4: nor the lineage.
    pub forget_lineages: bool,
    /// 4.5: promises never end by themselves.
    pub no_vote_expiry: bool,
    /// 6: orders of any epoch are obeyed.
    pub no_transfer_epoch_check: bool,
    /// 4.10: every epoch that is mentioned is believed.
    pub accepts_any_epoch: bool,
    /// 8: leases do not end.
    pub no_lease: bool,
    /// 8.2: settings that allow two quorums without a common member are not noted.
    pub no_members_rule: bool,
    /// 8.3: an epoch begins whatever copies are in reach.
    pub sync_any_epoch: bool,
    /// 8.3: a copy that was lost counts as soon as it is in sync.
    pub sync_counts_at_once: bool,
    /// 8.3: every marker that comes by is confirmed.
    pub sync_confirms_always: bool,
    /// 8.3: a larger K holds for elections at once.
    pub sync_raises_at_once: bool,
    /// 8.3: votes and confirmations do not wait until Redis has stored them.
    pub sync_forgets: bool,
    /// Added bug: an epoch is granted to every node that asks.
    pub vote_twice: bool,
    /// Planted: data do not count in the rank.
    pub ignore_data_in_rank: bool,
    /// Planted: addresses are compared as text.
    pub ips_as_text: bool,
    /// Planted: the Redis is promoted before the grants are in.
    pub promote_before_votes: bool,
    /// Planted: a leader does not notice that its Redis restarted.
    pub keep_leading_after_restart: bool,
    /// Added bug: an empty node leads without looking for copies.
    pub empty_bootstraps_at_once: bool,
}
