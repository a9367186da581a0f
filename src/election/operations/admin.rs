//! Requests of operators ([`AdminRequest`]): pause and resume, and the answers to requests for a
//! switchover. Other requests pass to the file that implements them.
//!
//! Any node accepts a request for a switchover. A follower forwards it to the leader, and answers when
//! it sees the new leadership, a refusal or a timeout.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::net::IpAddr;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::SwitchoverRequest;
use crate::journal_events::EventKind;
use crate::operations::switchover::SwitchoverInitiator;
use crate::roles::role_change::{OldMaster, RoleChange};
use crate::rules::pause;
use crate::timers::ADMIN_REQUEST_TIMEOUT;
use crate::{
    AdminRequest, AdminResult, Cause, Election, Epoch, Leadership, MAX_PAUSE, Message, NodeId,
    Time, WaitReason,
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
                    if self.pause.is_taken_over() =>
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
        let (leadership, now) = (self.facts.leadership(), self.facts.now());
        for (token, result, message) in self.pending_switchovers.take_results(leadership, now) {
            self.respond(token, result, message);
        }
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
            return Err(conflict(pause::PAUSED_MESSAGE));
        }
        let leadership =
            self.facts.leadership().ok_or_else(|| conflict("there is no leader now"))?;
        let to = to.map(|ip| node_with_ip(&self.facts, ip)).transpose()?;
        if to == Some(leadership.leader) && leadership.master.addr.ip == leadership.leader.ip {
            let message = format!("{} is already the leader", leadership.leader);
            return Err((AdminResult::Done, message));
        }
        if self.pending_switchovers.0.len() >= MAX_PENDING_SWITCHOVERS {
            return Err(conflict("too many requests are waiting"));
        }
        if leadership.leader == self.facts.settings.me {
            self.start_switchover(to, SwitchoverInitiator::Admin)?;
        } else {
            let request = SwitchoverRequest { epoch: leadership.epoch, successor: to };
            self.send(leadership.leader, Message::SwitchoverRequest(request));
        }
        self.pending_switchovers.add(token, leadership, to, self.facts.now());
        Ok(())
    }

    /// Starts the switchover that a follower has forwarded, or sends the follower a refusal.
    fn handle_switchover_request(&mut self, from: NodeId, request: SwitchoverRequest) {
        let SwitchoverRequest { epoch, successor } = request;
        let initiator = SwitchoverInitiator::Peer(from, epoch);
        let conflict = |reason| Err((AdminResult::Conflict, reason));
        let started = match self.facts.role.own_leadership().map(|own| own.epoch) {
            None => conflict(format!("{} is no longer the leader", self.facts.settings.me)),
            Some(own) if own != epoch => {
                conflict(format!("the epoch is {own}, not {epoch}: another change came first"))
            }
            Some(_) => self.start_switchover(successor, initiator.clone()),
        };
        if let Err((result, reason)) = started {
            self.notify_initiator(initiator, result, reason);
        }
    }

    /// Begins a pause, or changes its end.
    fn handle_pause(&mut self, token: u64, duration: Option<Duration>) {
        let duration = duration.map(|duration| duration.min(MAX_PAUSE));
        let end = duration
            .map(|duration| pause::pause_end_after(&self.facts, duration.as_millis() as u32));
        let changed = self.pause.start(end, self.facts.settings.me);
        let message = match duration.map(|duration| duration.as_secs()) {
            None if !changed => String::from("failovers were already paused"),
            None => String::from("failovers are paused until `redis-hive resume`"),
            Some(seconds) if seconds >= 60 && seconds % 60 == 0 => {
                format!("failovers are paused for {} min", seconds / 60)
            }
            Some(seconds) => format!("failovers are paused for {seconds} s"),
        };
        self.respond(token, AdminResult::Done, message);
    }

    /// Ends the pause, and takes the data back if another hive has taken it over.
    fn handle_resume(&mut self, token: u64) {
        self.pause.end_takeover();
        let message = match self.pause.resume(self.facts.settings.me) {
            true => "pause mode is off",
            false => "failovers were not paused",
        };
        self.respond(token, AdminResult::Done, message);
    }

    /// Ends a pause whose time is over, and reports when a pause began or ended, whichever node
    /// changed it.
    pub(crate) fn refresh_pause(&mut self) {
        self.pause.expire(self.facts.clock.boot(), self.facts.settings.me);
        if let Some(on) = self.pause.take_change() {
            self.heartbeats.request();
            let text = if on { "pause mode is on" } else { "pause mode is off" };
            self.report_now(EventKind::Paused { on }, text);
            if !on {
                self.report_wait_reason(WaitReason::default());
            }
        }
    }

    /// Keeps this node from having a master while another hive has its data.
    pub(crate) fn refresh_takeover(&mut self) -> Option<RoleChange> {
        if !self.pause.track_takeover(&self.facts) {
            return None;
        }
        if self.pause.must_detach_master(&self.facts) {
            self.facts.local.depose();
        }
        self.facts.role.is_leader().then(|| {
            let reason = String::from("another hive has taken over the data");
            RoleChange::StepDown(Cause::RedisLost, reason, None, OldMaster::Closed)
        })
    }

    /// Refuses to end or limit the pause of a takeover, so that this hive accepts no writes by
    /// mistake.
    fn refuse_resume(&mut self, token: u64) {
        let message = "another hive has taken over the data of this one, and serves the clients. \
                       If that hive has failed, run `redis-hive resume --take-back`: \
                       this hive then continues with its data from before";
        self.respond(token, AdminResult::Conflict, message);
    }
}

fn node_with_ip(facts: &Facts, ip: IpAddr) -> Result<NodeId, (AdminResult, String)> {
    let ip = ip.to_canonical();
    let all = facts.heartbeats().map(|(node, _, _)| node).chain([facts.settings.me]);
    all.into_iter().find(|node| node.ip == ip).ok_or_else(|| {
        (AdminResult::Ineligible, format!("{ip} is not a known node: see `redis-hive status`"))
    })
}

impl PendingSwitchovers {
    /// Adds a request to end this leadership. Without a `successor`, the leader chooses one.
    fn add(&mut self, token: u64, leadership: Leadership, successor: Option<NodeId>, now: Time) {
        let (requested_at, outcome) = (now, None);
        self.0.push(PendingSwitchover { token, leadership, successor, requested_at, outcome });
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
