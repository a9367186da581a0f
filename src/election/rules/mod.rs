//! The second layer: what is allowed, and what is best.
//!
//! A rule is a function of [`Facts`](crate::facts::Facts), or a type with private state. It takes the
//! lower rules that it needs as arguments, and returns an answer. It changes no fact and emits no
//! action.

mod better_reach;
pub(crate) mod bootstrap;
pub(crate) mod candidacy;
pub(crate) mod cold_start;
pub(crate) mod compat;
mod copy_count;
mod data_loss;
mod failover_backoff;
mod lease;
pub(crate) mod master_move;
pub(crate) mod min_replicas;
pub(crate) mod pause;
pub(crate) mod quorum;
pub(crate) mod ranking;
pub(crate) mod recorded_count;
mod replication_links;
mod rescue;
pub(crate) mod stop_obstacles;
pub(crate) mod stored_copy;
pub(crate) mod successor;
pub(crate) mod surviving_master;
mod sync_replicas;
pub(crate) mod volume;

pub(crate) use better_reach::ReachTracker;
pub(crate) use copy_count::CountEvent;
pub(crate) use data_loss::HistoryTracker;
pub(crate) use failover_backoff::FailoverBackoff;
pub(crate) use lease::Lease;
pub(crate) use master_move::MoveReason;
pub(crate) use min_replicas::MinReplicas;
pub(crate) use pause::PauseState;
pub(crate) use ranking::CandidateRank;
pub(crate) use replication_links::ReplicationLinks;
pub(crate) use rescue::RescueState;
pub(crate) use stop_obstacles::StayReason;
pub(crate) use successor::{Objection, Succession};
pub(crate) use sync_replicas::{MarkerAcks, SyncReplicas};
pub(crate) use volume::{RecordFate, Recorder};
