//! Switchovers that people asked this node for, and that have no result yet.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::AdminResult;
use crate::timing::ADMIN_REQUEST_TIMEOUT;
use crate::types::{Epoch, Leadership, NodeId, Time};

/// More people are not served at once.
const MAX_PENDING_SWITCHOVERS: usize = 64;

/// A request that waits for a change of the master.
#[derive(Debug)]
struct PendingSwitchover {
    token: u64,
    /// The leadership when it was asked for.
    leadership: Leadership,
    successor: Option<NodeId>,
    requested_at: Time,
    outcome: Option<(AdminResult, String)>,
}

/// The requests that wait for a result.
#[derive(Debug, Default)]
pub struct PendingSwitchovers(Vec<PendingSwitchover>);

impl PendingSwitchovers {
    /// Whether no other one is taken in.
    pub fn is_full(&self) -> bool {
        self.0.len() >= MAX_PENDING_SWITCHOVERS
    }

    /// A request to end this leadership, in favour of this node or the best one.
    pub fn add(
        &mut self,
        token: u64,
        leadership: Leadership,
        successor: Option<NodeId>,
        requested_at: Time,
    ) {
        self.0.push(PendingSwitchover {
            token,
            leadership,
            successor,
            requested_at,
            outcome: None,
        });
    }

    /// This leader reports the result of the requests to it. With `epoch`, only of requests that were sent in it.
    pub fn record_result(
        &mut self,
        leader: NodeId,
        epoch: Option<Epoch>,
        result: AdminResult,
        reason: &str,
    ) {
        for pending in &mut self.0 {
            let leadership = pending.leadership;
            if leadership.leader == leader && epoch.is_none_or(|epoch| leadership.epoch == epoch) {
                pending.outcome.get_or_insert((result, String::from(reason)));
            }
        }
    }

    /// The results that are known now, by the leadership there is, with the tokens of their requests.
    pub fn take_results(
        &mut self,
        leadership: Option<Leadership>,
        now: Time,
    ) -> Vec<(u64, AdminResult, String)> {
        let mut results = Vec::new();
        self.0.retain_mut(|pending| {
            let outcome = pending.outcome.take().or_else(|| pending.infer_result(leadership, now));
            let Some((result, text)) = outcome else { return true };
            results.push((pending.token, result, text));
            false
        });
        results
    }

    /// When the next one times out.
    pub fn deadline(&self) -> Option<Time> {
        self.0.iter().map(|pending| pending.requested_at + ADMIN_REQUEST_TIMEOUT).min()
    }
}

impl PendingSwitchover {
    /// What has become of the request, by the leadership there is now.
    fn infer_result(
        &self,
        leadership: Option<Leadership>,
        now: Time,
    ) -> Option<(AdminResult, String)> {
        let changed = leadership.filter(|leadership| {
            leadership.epoch > self.leadership.epoch
                && leadership.master.run_id != self.leadership.master.run_id
        });
        if let Some(leadership) = changed {
            let elapsed_ms = now.since(self.requested_at).as_millis();
            let message = format!(
                "{} leads since epoch {}, after {elapsed_ms} ms",
                leadership.leader, leadership.epoch
            );
            return Some(match self.successor {
                Some(successor) if successor != leadership.leader => {
                    (AdminResult::Conflict, format!("another change came first: {message}"))
                }
                _ => (AdminResult::Done, message),
            });
        }
        let renewed = leadership.filter(|leadership| leadership.epoch > self.leadership.epoch);
        if let Some(leadership) = renewed {
            let message = format!(
                "the master did not move: {} leads with it since epoch {}",
                leadership.leader, leadership.epoch
            );
            return Some((AdminResult::Failed, message));
        }
        (now.since(self.requested_at) >= ADMIN_REQUEST_TIMEOUT).then(|| {
            (AdminResult::Failed, String::from("there was no answer to the request in time"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LEADERSHIP, MASTER, NODE_1, NODE_2};

    fn results(
        requests: &mut PendingSwitchovers,
        leadership: Leadership,
        now: Time,
    ) -> Vec<(u64, AdminResult)> {
        let results = requests.take_results(Some(leadership), now);
        results.into_iter().map(|(token, result, _)| (token, result)).collect()
    }

    #[test]
    fn the_new_leadership_or_the_leader_answers() {
        let mut requests = PendingSwitchovers::default();
        requests.add(1, LEADERSHIP, Some(NODE_2), Time(0));
        requests.add(2, LEADERSHIP, Some(NODE_1), Time(0));
        assert_eq!(results(&mut requests, LEADERSHIP, Time(1)), []);
        let run_id = crate::types::HexId([9; 20]);
        let (epoch, master) = (LEADERSHIP.epoch.next(), crate::types::Master { run_id, ..MASTER });
        let next = Leadership { epoch, leader: NODE_2, master, ..LEADERSHIP };
        let expected = [(1, AdminResult::Done), (2, AdminResult::Conflict)];
        assert_eq!(results(&mut requests, next, Time(1)), expected);
        requests.add(3, LEADERSHIP, None, Time(0));
        requests.record_result(
            NODE_1,
            Some(Epoch(99)),
            AdminResult::Ineligible,
            "of another epoch",
        );
        assert_eq!(results(&mut requests, LEADERSHIP, Time(1)), []);
        requests.record_result(NODE_1, None, AdminResult::Ineligible, "nobody is fit");
        assert_eq!(results(&mut requests, LEADERSHIP, Time(1)), [(3, AdminResult::Ineligible)]);
    }

    #[test]
    fn a_request_times_out() {
        let mut requests = PendingSwitchovers::default();
        requests.add(1, LEADERSHIP, None, Time(0));
        let deadline = requests.deadline().expect("one waits");
        assert_eq!(results(&mut requests, LEADERSHIP, deadline), [(1, AdminResult::Failed)]);
        assert_eq!(requests.deadline(), None);
    }
}
