//! Inputs become facts here; nothing is judged before the tick (ELECTION 3).

use alloc::collections::BTreeSet;

use crate::Election;
use crate::events::EventKind;
use crate::frame::{Frame, Message};
use crate::io::{DialResult, Input, OrderError, RedisOrder, RedisState};
use crate::state::MAX_ADDRESSES;
use crate::types::{NodeId, RedisAddr, ReplicationInfo, Route, Time};

impl Election {
    pub(crate) fn record_input(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Tick => {}
            Input::DnsResolved(addresses) => self.record_dns(&addresses, true, now),
            Input::DnsPartiallyResolved(addresses) => self.record_dns(&addresses, false, now),
            Input::DnsFailed => {}
            Input::DialResult { addr, result } => self.record_dial(addr, result, now),
            Input::LinkDown { node, incarnation } => self.peers.record_link_down(node, incarnation),
            Input::Frame(frame) => self.record_frame(*frame, now),
            Input::LocalRedis(state) => self.record_local_state(state, now),
            Input::WatchedMaster { addr, state } => self.record_watched_state(addr, state, now),
            Input::ProbeResult { addr, state } => self.record_probe_result(addr, state, now),
            Input::ReplicationAccess { run_id, allowed } => {
                self.reachability.record_replication_access(run_id, allowed)
            }
            Input::MetadataRead { run_id, metadata, is_local } => {
                self.record_metadata(run_id, metadata, is_local)
            }
            Input::RouteConfirmed { id } => self.record_route_confirmed(id, now),
            Input::OrderDone { id, result } => self.record_order_done(id, result, now),
            Input::SidecarChecked { addr, run_id, has_sidecar, .. } => {
                self.record_sidecar_check(addr, run_id, has_sidecar)
            }
            Input::Marker { .. } => {}
            Input::AdminRequest { token, request } => self.inbox.push_admin_request(token, request),
            Input::Stop => self.shutdown.request(),
        }
    }

    fn record_route_confirmed(&mut self, id: u64, now: Time) {
        let was_applied = self.routing.is_applied();
        self.routing.confirm(id);
        if let Route::Forward { epoch, master, .. } = *self.routing.current()
            && !was_applied
            && self.routing.is_applied()
        {
            let held_for = self.routing.record_served(now);
            self.report(EventKind::ClientsServed { master, held_for }, epoch, "");
        }
    }

    fn record_dns(&mut self, addresses: &[NodeId], is_complete: bool, now: Time) {
        let overflows = addresses.len() > MAX_ADDRESSES;
        let likely_masters =
            if overflows { self.probe_targets().likely_masters } else { BTreeSet::new() };
        let likely_masters = |ip| likely_masters.iter().any(|addr| addr.ip == ip);
        self.addresses.record_dns_answer(addresses, is_complete, likely_masters, now);
    }

    fn record_dial(&mut self, addr: NodeId, result: DialResult, now: Time) {
        match result {
            // News of a run that is over comes late sometimes.
            DialResult::Node { node, incarnation }
                if self.peers.was_replaced(node, incarnation) =>
            {
                return;
            }
            DialResult::Node { node, incarnation } => {
                self.peers.record_incarnation(node, incarnation, now)
            }
            DialResult::Refused => self.peers.record_refused(addr, now),
            DialResult::Myself | DialResult::Silent | DialResult::Foreign => {}
        }
        self.addresses.record_dial(addr, result, now);
    }

    fn record_frame(&mut self, mut frame: Frame, now: Time) {
        if !self.settings.ablation.no_terms {
            frame.message.merge_terms();
        }
        if !self.peers.accept(&mut frame, now) {
            return;
        }
        let from = frame.node;
        self.extend_leader_lease(from);
        match frame.message {
            Message::Heartbeat(heartbeat) => {
                self.epochs.observe(heartbeat.epoch);
                if heartbeat.wants_reply {
                    self.heartbeats.request_send();
                }
                if let Some(voted_for) =
                    heartbeat.voted_for.filter(|voted_for| voted_for.candidate == from)
                {
                    self.event_log.record_peer_transfer(from, voted_for.epoch);
                }
                let ends = heartbeat.pause_left_ms.map(|ms| self.pause_end_after(ms));
                self.pause.merge(heartbeat.pause, ends);
                self.record_leader_lease(from, frame.incarnation, &heartbeat);
                if let Some(copy) = &heartbeat.copy {
                    self.sessions.record_if_demoted(&copy.info);
                }
                for step_down in &heartbeat.step_downs {
                    self.record_step_down(*step_down, now);
                }
            }
            Message::VoteRequest(request) => {
                self.epochs.observe(request.epoch);
                if let Some(candidate) = self.role.candidate_mut() {
                    candidate.record_vote_request(from, now);
                }
                self.inbox.push_vote_request(from, request, now);
            }
            Message::Vote(vote) => self.record_vote(from, vote),
            Message::VoteRefusal(refusal) => self.record_vote_refusal(from, refusal),
            Message::VoteRequestWithdrawal(withdrawal) => {
                self.record_vote_withdrawal(from, withdrawal)
            }
            Message::TransferLeadership(transfer) => {
                // Its lease counts from what its sender had heard when it was written.
                let heartbeat = self.peers.heartbeat(from, now);
                let acked_seq = heartbeat.and_then(|heartbeat| self.peers.acked_seq(heartbeat));
                self.inbox.push_transfer((from, transfer, acked_seq));
            }
            Message::Hold(hold) => self.inbox.push_hold(from, hold),
            Message::Held(held) => self.record_held(from, held.epoch),
            Message::SwitchoverRequest(request) => {
                self.inbox.push_switchover_request(from, request)
            }
            Message::SwitchoverResponse(response) => {
                self.pending_switchovers.record_result(
                    from,
                    Some(response.epoch),
                    response.result,
                    &response.reason,
                );
            }
            Message::MarkerAck(_) => {}
        }
    }

    fn record_local_state(&mut self, state: RedisState, now: Time) {
        match state {
            RedisState::Up(info) => {
                self.record_local_info(info, now);
                self.sessions.record_poll(&info, now);
            }
            RedisState::Busy => self.local.record_unresponsive(false, now),
            RedisState::Silent => self.local.record_unresponsive(true, now),
            // It refuses to be asked: the copy it last stated is still there.
            RedisState::Unusable if self.local.info().is_some() => {
                self.local.record_unresponsive(true, now)
            }
            RedisState::Gone | RedisState::Unusable => self.record_local_gone(),
        }
    }

    fn record_local_info(&mut self, info: ReplicationInfo, now: Time) {
        if self.local.run_id().is_some_and(|run_id| run_id != info.run_id) {
            self.record_local_gone();
        }
        let before = self.local.info();
        let sync_started = info.syncing && !before.is_some_and(|before| before.syncing);
        self.local.record_info(info, now);
        if sync_started {
            self.record_sync_origin();
        }
    }

    fn record_local_gone(&mut self) {
        self.local.record_gone();
        self.sync.forget_copy();
        self.orders.record_redis_gone();
    }

    fn record_probe_result(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if addr == self.settings.redis {
            return self.reachability.record_probe(state);
        }
        self.probes.record(addr, state, now);
        if let (RedisState::Up(info), Some(probe)) = (state, self.probes.fresh(addr, now)) {
            self.sessions.record_reading(&info, probe.sent_at);
        }
    }

    fn record_watched_state(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if self.remote_copies.record_state(addr, state, now)
            && let RedisState::Up(info) = state
        {
            self.sessions.record_poll(&info, now);
        }
    }

    /// What an order of a planned change left behind.
    fn record_switchover_info(&mut self, result: Result<ReplicationInfo, OrderError>, now: Time) {
        let Ok(info) = result else { return };
        if let Some(sent_at) = self.switchover().map(|switchover| switchover.order_sent_at) {
            self.sessions.record_reading(&info, sent_at);
        }
        let is_local = self.local.run_id() == Some(info.run_id);
        if is_local {
            self.record_local_info(info, now);
        } else {
            self.remote_copies.record_info(info, now);
        }
    }

    fn record_order_done(
        &mut self,
        id: u64,
        result: Result<ReplicationInfo, OrderError>,
        now: Time,
    ) {
        if self.record_switchover_order_done(id, &result) {
            return self.record_switchover_info(result, now);
        }
        let Some((order, sent_at)) = self.orders.complete(id, result.is_ok(), now) else { return };
        if let Ok(info) = &result {
            self.record_local_info(*info, now);
        }
        if order == RedisOrder::Rescue {
            self.orders.set_rescued(self.local.info());
        }
        if let RedisOrder::Promote { .. } = order {
            let expected = self.role.candidacy().is_some_and(|candidacy| candidacy.is_promoting());
            // A master without a leader is detached by `steer`.
            if result.is_ok() && !expected {
                self.local.set_deposed(true);
            }
            if result.is_ok() {
                let duration = now.since(sent_at);
                self.report(EventKind::Promoted { duration }, self.epochs.joined(), "");
            }
            self.record_promotion(result);
        }
    }
}
