//! When and why the master of a shard last changed. The new master notes it, and the other members
//! repeat it in their reports, so that it outlives a restart of that sidecar.

use std::time::Duration;

use hive_status::timestamp_now;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::identity::NodeId;
use crate::report::{RedisState, Report};
use crate::rules::{Action, ClaimReason, FailoverReason};
use crate::table::Node;

/// Redis abandons a failover after 5 s, so an older attempt has not caused a change.
const FAILOVER_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterChange {
    /// The new master.
    pub id: NodeId,
    pub at: String,
    pub reason: String,
    /// A person has asked for it.
    pub requested: bool,
}

#[derive(Default)]
pub(crate) struct MasterChanges {
    last: Option<MasterChange>,
    /// `None` until this sidecar has seen the state of its Redis.
    was_master: Option<bool>,
    /// The master of this node in the last turn.
    followed: Option<NodeId>,
    /// The last action that can make this node the master: its time, its reason, and whether a
    /// person has asked for it.
    cause: Option<(Instant, String, bool)>,
}

impl MasterChanges {
    pub fn note_action(&mut self, action: &Action, requester: Option<&str>) {
        let reason = match action {
            Action::Failover(FailoverReason::Requested) => {
                format!("{} asked for a switchover", requester.unwrap_or("somebody"))
            }
            Action::Failover(reason) => reason.cause().to_owned(),
            Action::Claim { reason, .. } if *reason != ClaimReason::WrongEpoch => {
                reason.cause().to_owned()
            }
            Action::OpenAsMaster { .. } if self.cause.is_none() => {
                "the shard had no master, and this node had the best copy".to_owned()
            }
            _ => return,
        };
        let requested = *action == Action::Failover(FailoverReason::Requested);
        self.cause = Some((Instant::now(), reason, requested));
    }

    /// Returns the change that the present master of this node's shard stems from, if it is known.
    pub fn update(&mut self, me: &Report, others: &[&Report]) -> Option<MasterChange> {
        let Some(server) = me.server() else {
            if me.is_conclusive() && me.redis != (RedisState::Loading { open: true }) {
                (self.was_master, self.cause) = (Some(false), None);
            }
            return self.last.clone();
        };
        let (myself, is_master) = (&server.table.myself, server.open && server.is_master());
        if self.was_master.replace(is_master) == Some(false) && is_master {
            // Valkey can win a vote between two turns, so only the table shows its cause.
            let former = self.followed.and_then(|id| server.table.get(id));
            let is_vote = former.is_some_and(Node::is_suspected);
            let cause = self.cause.take().filter(|(.., requested)| !(is_vote && *requested));
            let other_cause = match is_vote {
                true => "the master was silent, and the others voted",
                false => "a failover that no sidecar has started",
            };
            let (reason, requested) =
                cause.map_or((other_cause.to_owned(), false), |it| (it.1, it.2));
            self.last =
                Some(MasterChange { id: myself.id, at: timestamp_now(), reason, requested });
        }
        self.cause
            .take_if(|it| is_master || (!server.is_master() && it.0.elapsed() > FAILOVER_TIME));
        let master = myself.master().unwrap_or(myself.id);
        self.followed = myself.master();
        let known = others.iter().filter_map(|it| it.master_change.as_ref()).chain(&self.last);
        let last = known.filter(|it| it.id == master).max_by_key(|it| &it.at).cloned();
        self.last.clone_from(&last);
        last
    }
}
