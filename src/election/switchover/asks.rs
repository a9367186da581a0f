//! Requests of people to a node (ELECTION 6), and their results.

use alloc::format;
use alloc::string::String;
use core::net::IpAddr;

use crate::Election;
use crate::frame::{AdminResult, Message, SwitchoverRequest, SwitchoverResponse};
use crate::io::{Action, AdminRequest};
use crate::switchover::change::SwitchoverInitiator;
use crate::types::NodeId;

impl Election {
    /// Processes requests, and reports their results.
    pub(crate) fn handle_admin_requests(&mut self) {
        for (token, request) in self.inbox.take_admin_requests() {
            match request {
                AdminRequest::Pause { duration: Some(_) } | AdminRequest::Resume
                    if self.pause.is_handed_over() =>
                {
                    self.refuse_resume(token);
                }
                AdminRequest::Pause { duration } => self.handle_pause(token, duration),
                AdminRequest::Resume | AdminRequest::ForceResume => self.handle_resume(token),
                AdminRequest::Restore { from, replid } => {
                    self.start_restore(token, from, Some(replid))
                }
                AdminRequest::Import { from } => self.start_restore(token, from, None),
                AdminRequest::CheckImport => self.handle_check_import(token),
                AdminRequest::Cutover { replid, dry_run } => {
                    self.handle_cutover(token, replid, dry_run)
                }
                AdminRequest::Bootstrap(data) => self.handle_bootstrap(token, data),
                AdminRequest::EndRestore => self.handle_end_restore(token),
                AdminRequest::Switchover { to } => {
                    if let Err((result, message)) = self.request_switchover(token, to) {
                        self.actions.push(Action::AdminResponse { token, result, message });
                    }
                }
            }
        }
        for (from, request) in self.inbox.take_switchover_requests() {
            self.handle_switchover_request(from, request);
        }
        self.send_switchover_results();
    }

    fn request_switchover(
        &mut self,
        token: u64,
        to: Option<IpAddr>,
    ) -> Result<(), (AdminResult, String)> {
        let conflict = |message: &str| (AdminResult::Conflict, String::from(message));
        if self.is_paused() {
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

    /// A peer passes a request on.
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

    /// Reports the result of the switchover that people requested from this node.
    pub(crate) fn record_switchover_result(&mut self, result: AdminResult, reason: &str) {
        self.pending_switchovers.record_result(self.settings.me, None, result, reason);
    }

    fn send_switchover_results(&mut self) {
        for (token, result, message) in
            self.pending_switchovers.take_results(self.leadership(), self.now())
        {
            self.actions.push(Action::AdminResponse { token, result, message });
        }
    }
}
