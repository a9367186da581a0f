//! The first layer: what this node knows. Nothing here names a rule or emits an action.
//!
//! The rules get `&Facts`, so the compiler keeps them from changing any of it.

pub(crate) mod clock;
pub(crate) mod epochs;
pub(crate) mod local_redis;
pub(crate) mod members;
pub(crate) mod orders;
pub(crate) mod own_role;
pub(crate) mod peers;
pub(crate) mod reachability;
pub(crate) mod remote_redis;
pub(crate) mod step_downs;
pub(crate) mod streams;
pub(crate) mod terms;
#[cfg(test)]
pub(crate) mod test_facts;
pub(crate) mod volume;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::facts::clock::ElectionClock;
use crate::facts::epochs::Epochs;
use crate::facts::local_redis::{LocalRedis, MetadataCache};
use crate::facts::orders::OrderTracker;
use crate::facts::own_role::OwnRole;
use crate::facts::peers::{KnownPeers, PeerAddresses};
use crate::facts::reachability::{PeerProbes, RedisReachability};
use crate::facts::remote_redis::{MasterWatch, ProbeCache};
use crate::facts::step_downs::StepDownLog;
use crate::facts::volume::Volume;
use crate::{Clocks, Membership, Position, Settings, Term, Time};

/// What this node knows of itself, its Redis, its peers and the time.
#[derive(Debug)]
pub(crate) struct Facts {
    pub(crate) settings: Settings,
    pub(crate) clock: ElectionClock,
    pub(crate) role: OwnRole,
    pub(crate) epochs: Epochs,
    pub(crate) step_downs: StepDownLog,

    pub(crate) peers: KnownPeers,
    pub(crate) addresses: PeerAddresses,
    /// The number of this node's first frame after its start, or after its last long suspension.
    first_seq_since_wake: u64,
    /// This node's `--member-name`, `--quorum` and `--members`.
    pub(crate) membership: Arc<Membership>,
    /// The `--members` and `--quorum` of the last leader, if they conflict with this node's. This
    /// node counts for no quorum while enough nodes may have those settings to elect a
    /// leader (rule 8.2).
    outvoted_by: Option<Arc<Membership>>,
    start_without: Vec<String>,

    pub(crate) local: LocalRedis,
    pub(crate) metadata: MetadataCache,
    pub(crate) volume: Volume,
    pub(crate) orders: OrderTracker,
    /// The local Redis refuses the subscription to markers.
    markers_refused: bool,
    /// The `min-replicas-to-write` that the user has given Redis itself.
    redis_min_replicas: u32,
    restoring: bool,
    last_write: Term,
    started_from: Option<Position>,
    /// When this node last knew of a copy anywhere, or started.
    copy_seen_at: Time,
    /// With `--restore-from`: no node has a backup, so the hive may start empty (rule 2.13).
    bootstrap_empty: bool,

    pub(crate) watch: MasterWatch,
    pub(crate) probes: ProbeCache,
    pub(crate) reachability: RedisReachability,
    peer_probes: PeerProbes,

    #[cfg(feature = "testing")]
    ablation: crate::Ablation,
}

impl Facts {
    pub(crate) fn new(settings: Settings, clocks: Clocks) -> Facts {
        let (now, me) = (clocks.now, settings.me);
        Facts {
            clock: ElectionClock::new(clocks, settings.seed),
            role: OwnRole::new(now, clocks.wall),
            epochs: Epochs::default(),
            step_downs: StepDownLog::default(),
            peers: KnownPeers::new(me, settings.incarnation, settings.peer_timeout),
            addresses: PeerAddresses::new(me, &settings.fixed_peers, settings.uses_dns, now),
            first_seq_since_wake: 1,
            membership: Arc::new(Membership {
                name: settings.member_name.clone(),
                quorum: settings.quorum,
                members: settings.members.clone(),
            }),
            outvoted_by: None,
            start_without: Vec::new(),
            local: LocalRedis::default(),
            metadata: MetadataCache::default(),
            volume: Volume::default(),
            orders: OrderTracker::default(),
            markers_refused: false,
            redis_min_replicas: 0,
            restoring: false,
            last_write: Term::default(),
            started_from: None,
            copy_seen_at: now,
            bootstrap_empty: false,
            watch: MasterWatch::default(),
            probes: ProbeCache::default(),
            reachability: RedisReachability::default(),
            peer_probes: PeerProbes::default(),
            settings,
            #[cfg(feature = "testing")]
            ablation: crate::Ablation::default(),
        }
    }

    #[cfg(feature = "testing")]
    pub(crate) fn ablate(&mut self, ablation: crate::Ablation) {
        self.ablation = ablation;
        self.clock.count_gaps(!ablation.no_gap_counting);
        self.epochs.accept_any(ablation.accepts_any_epoch);
    }

    #[cfg(feature = "testing")]
    pub(crate) fn ablation(&self) -> &crate::Ablation {
        &self.ablation
    }
}
