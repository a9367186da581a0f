//! Requests of operators ([`AdminRequest`]): passes each to the file that implements it, and
//! answers requests for a switchover.
//!
//! Any node accepts such a request. A follower forwards it to the leader, and answers when it sees
//! the new leadership, a refusal or a timeout.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::net::IpAddr;

use crate::frame::{SwitchoverRequest, SwitchoverResponse};
use crate::switchover::SwitchoverInitiator;
use crate::timers::ADMIN_REQUEST_TIMEOUT;
use crate::{
    Action, AdminRequest, AdminResult, Election, Epoch, Leadership, Message, NodeId, Time,
};

/// Limits the memory that waiting requests can take. Further requests are refused.
const MAX_PENDING_SWITCHOVERS: usize = 64;

/// The switchover requests that this node has accepted and not yet answered.
#[derive(Debug, Default)]
pub(crate) struct PendingSwitchovers(Vec<PendingSwitchover>);

#[derive(Debug)]
struct PendingSwitchover {
    token: u64,
    /// The leadership at the time of the request. A later one shows how the switchover ended.
    leadership: Leadership,
    successor: Option<NodeId>,
    requested_at: Time,
    outcome: Option<(AdminResult, String)>,
}

impl Election {
    /// Executes the requests that arrived since the last tick, and answers the switchover requests
    /// that have a result.
    pub(crate) fn handle_admin_requests(&mut self) {
        for (token, request) in mem::take(&mut self.inbox.admin_requests) {
            match request {
                AdminRequest::Pause { duration: Some(_) } | AdminRequest::Resume
                    if self.pause.is_handed_over() =>
                {
                    self.refuse_resume(token);
                }
                AdminRequest::Pause { duration } => self.handle_pause(token, duration),
                AdminRequest::Resume | AdminRequest::ForceResume => self.handle_resume(token),
                AdminRequest::StartWithout(names) => self.handle_start_without(token, names),
                AdminRequest::Operation(request) => self.handle_operation(token, request),
                AdminRequest::Switchover { to } => {
                    if let Err((result, message)) = self.request_switchover(token, to) {
                        self.respond(token, result, message);
                    }
                }
            }
        }
        for (from, request) in mem::take(&mut self.inbox.switchover_requests) {
            self.handle_switchover_request(from, request);
        }
        self.send_switchover_results();
    }

    /// Answers the request that came with this token.
    pub(crate) fn respond(&mut self, token: u64, result: AdminResult, message: impl Into<String>) {
        self.actions.push(Action::AdminResponse { token, result, message: message.into() });
    }

    /// Starts a switchover or forwards the request to the leader. `Err` is the immediate answer if
    /// neither is possible or needed.
    fn request_switchover(
        &mut self,
        token: u64,
        to: Option<IpAddr>,
    ) -> Result<(), (AdminResult, String)> {
        let conflict = |message: &str| (AdminResult::Conflict, String::from(message));
        if self.pause.is_on() {
            return Err(conflict("failovers are paused: run `redis-hive resume` first"));
        }
        let leadership = self.leadership().ok_or_else(|| conflict("there is no leader now"))?;
        let to = to.map(|ip| self.node_with_ip(ip)).transpose()?;
        if to == Some(leadership.leader) && leadership.master.addr.ip == leadership.leader.ip {
            return Err((
                AdminResult::Done,
                format!("{} is already the leader", leadership.leader),
            ));
        }
        if self.pending_switchovers.is_full() {
            return Err(conflict("too many requests are waiting"));
        }
        if leadership.leader == self.settings.me {
            self.start_switchover(to, SwitchoverInitiator::Admin)?;
        } else {
            let request = SwitchoverRequest { epoch: leadership.epoch, successor: to };
            self.send(leadership.leader, Message::SwitchoverRequest(request));
        }
        let requested_at = self.now();
        self.pending_switchovers.add(token, leadership, to, requested_at);
        Ok(())
    }

    fn node_with_ip(&self, ip: IpAddr) -> Result<NodeId, (AdminResult, String)> {
        let ip = ip.to_canonical();
        let all =
            self.peers.heartbeats(self.now()).map(|(node, _, _)| node).chain([self.settings.me]);
        all.into_iter().find(|node| node.ip == ip).ok_or_else(|| {
            (AdminResult::Ineligible, format!("{ip} is not a known node: see `redis-hive status`"))
        })
    }

    /// Starts the switchover that a follower has forwarded, or sends the follower a refusal.
    fn handle_switchover_request(&mut self, from: NodeId, request: SwitchoverRequest) {
        let leadership =
            self.leadership().filter(|leadership| leadership.leader == self.settings.me);
        let started = match leadership {
            None => Err((
                AdminResult::Conflict,
                format!("{} is no longer the leader", self.settings.me),
            )),
            Some(leadership) if leadership.epoch != request.epoch => Err((
                AdminResult::Conflict,
                format!(
                    "the epoch is {}, not {}: another change came first",
                    leadership.epoch, request.epoch
                ),
            )),
            Some(_) => self.start_switchover(
                request.successor,
                SwitchoverInitiator::Peer(from, request.epoch),
            ),
        };
        if let Err((result, reason)) = started {
            let response = SwitchoverResponse { epoch: request.epoch, result, reason };
            self.send(from, Message::SwitchoverResponse(response));
        }
    }

    /// Reports a failed switchover to the node or operator that requested it. A success needs no
    /// message, because the new leadership shows it.
    pub(crate) fn notify_initiator(
        &mut self,
        initiator: SwitchoverInitiator,
        result: AdminResult,
        reason: String,
    ) {
        match initiator {
            SwitchoverInitiator::Automatic | SwitchoverInitiator::BetterReach => {}
            SwitchoverInitiator::Admin => {
                self.pending_switchovers.record_result(self.settings.me, None, result, &reason)
            }
            SwitchoverInitiator::Peer(node, epoch) => {
                let response = SwitchoverResponse { epoch, result, reason };
                self.send(node, Message::SwitchoverResponse(response));
            }
        }
    }

    fn send_switchover_results(&mut self) {
        for (token, result, message) in
            self.pending_switchovers.take_results(self.leadership(), self.now())
        {
            self.respond(token, result, message);
        }
    }
}

impl PendingSwitchovers {
    fn is_full(&self) -> bool {
        self.0.len() >= MAX_PENDING_SWITCHOVERS
    }

    /// Adds a request to end this leadership. Without a `successor`, the leader chooses one.
    fn add(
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

    /// Records the result that `leader` reports for the requests sent to it. With `epoch`, it
    /// applies only to the requests of that epoch.
    pub(crate) fn record_result(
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

    /// Removes the requests that have a result, given the current leadership. Returns each with its
    /// token and a message.
    fn take_results(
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

    /// When the oldest request times out.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0.iter().map(|pending| pending.requested_at + ADMIN_REQUEST_TIMEOUT).min()
    }
}

impl PendingSwitchover {
    /// Derives the result from the current leadership, or from the timeout. `None` while the
    /// switchover may still be running.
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
    use crate::examples::{LEADERSHIP, MASTER, NODE_1, NODE_2};
    use crate::{HexId, Master};

    fn results(
        requests: &mut PendingSwitchovers,
        leadership: Leadership,
        now: Time,
    ) -> Vec<(u64, AdminResult)> {
        let results = requests.take_results(Some(leadership), now);
        results.into_iter().map(|(token, result, _)| (token, result)).collect()
    }

    #[test]
    fn the_result_comes_from_the_new_leadership_or_from_the_leader() {
        let mut requests = PendingSwitchovers::default();
        requests.add(1, LEADERSHIP, Some(NODE_2), Time(0));
        requests.add(2, LEADERSHIP, Some(NODE_1), Time(0));
        assert_eq!(results(&mut requests, LEADERSHIP, Time(1)), []);
        let run_id = HexId([9; 20]);
        let (epoch, master) = (LEADERSHIP.epoch.next(), Master { run_id, ..MASTER });
        let next = Leadership { epoch, leader: NODE_2, master, ..LEADERSHIP };
        let expected = [(1, AdminResult::Done), (2, AdminResult::Conflict)];
        assert_eq!(results(&mut requests, next, Time(1)), expected);
        requests.add(3, LEADERSHIP, None, Time(0));
        requests.record_result(
            NODE_1,
            Some(Epoch(99)),
            AdminResult::Ineligible,
            "a result of another epoch",
        );
        assert_eq!(results(&mut requests, LEADERSHIP, Time(1)), []);
        requests.record_result(NODE_1, None, AdminResult::Ineligible, "no node is eligible");
        assert_eq!(results(&mut requests, LEADERSHIP, Time(1)), [(3, AdminResult::Ineligible)]);
    }

    #[test]
    fn a_request_times_out() {
        let mut requests = PendingSwitchovers::default();
        requests.add(1, LEADERSHIP, None, Time(0));
        let deadline = requests.deadline().expect("one request is pending");
        assert_eq!(results(&mut requests, LEADERSHIP, deadline), [(1, AdminResult::Failed)]);
        assert_eq!(requests.deadline(), None);
    }
}
