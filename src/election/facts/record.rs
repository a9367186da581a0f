//! Inputs become facts here; nothing is judged before the tick (ELECTION 3).

use alloc::collections::BTreeSet;

use crate::Core;
use crate::events::EventKind;
use crate::frame::{Frame, Message};
use crate::io::{Dialled, Input, OrderError, RedisOrder, RedisView};
use crate::state::ADDRESSES_MAX;
use crate::types::{NodeId, Passport, RedisAddr, Route, Time};

impl Core {
    pub(crate) fn record(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Tick => {}
            Input::Dns(addresses) => self.record_dns(&addresses, true, now),
            Input::DnsPartly(addresses) => self.record_dns(&addresses, false, now),
            Input::DnsFailed => {}
            Input::Dialled { addr, outcome } => self.record_dial(addr, outcome, now),
            Input::LinkDown { node, incarnation } => self.peers.link_down(node, incarnation),
            Input::Frame(frame) => self.record_frame(*frame, now),
            Input::Redis(view) => self.record_redis(view, now),
            Input::Watched { addr, view } => self.record_watched(addr, view, now),
            Input::Probed { addr, view } => self.record_probed(addr, view, now),
            Input::Feeds { run_id, replicas } => self.outside.record_rights(run_id, replicas),
            Input::Kept { run_id, kept, own } => self.record_kept(run_id, kept, own),
            Input::Routed { id } => self.record_routed(id, now),
            Input::Done { id, outcome } => self.record_done(id, outcome, now),
            Input::Tended { addr, run_id, tended, .. } => self.note_tended(addr, run_id, tended),
            Input::Marker { .. } => {}
            Input::Ask { token, ask } => self.inbox.ask(token, ask),
            Input::Stop => self.stop.ask(),
        }
    }

    fn record_routed(&mut self, id: u64, now: Time) {
        let known = self.route.is_everywhere();
        self.route.confirm(id);
        if let Route::Forward { epoch, master, .. } = *self.route.now()
            && !known
            && self.route.is_everywhere()
        {
            let held = self.route.serves(now);
            self.report(EventKind::ClientsServed { master, held }, epoch, "");
        }
    }

    fn record_dns(&mut self, addresses: &[NodeId], full: bool, now: Time) {
        let crowded = addresses.len() > ADDRESSES_MAX;
        let named = if crowded { self.targets().named } else { BTreeSet::new() };
        let named = |ip| named.iter().any(|addr| addr.ip == ip);
        self.roster.resolved(addresses, full, named, now);
    }

    fn record_dial(&mut self, addr: NodeId, outcome: Dialled, now: Time) {
        match outcome {
            // News of a run that is over comes late sometimes.
            Dialled::Node { node, incarnation } if self.peers.is_over(node, incarnation) => return,
            Dialled::Node { node, incarnation } => self.peers.replaced_by(node, incarnation, now),
            Dialled::Refused => self.peers.refused(addr, now),
            Dialled::Myself | Dialled::Silent | Dialled::Foreign => {}
        }
        self.roster.dialled(addr, outcome, now);
    }

    fn record_frame(&mut self, mut frame: Frame, now: Time) {
        if !self.set.ablation.no_terms {
            frame.message.join_terms();
        }
        if !self.peers.accept(&mut frame, now) {
            return;
        }
        let from = frame.node;
        self.note_led_on(from);
        match frame.message {
            Message::State(state) => {
                self.epochs.mentioned(state.epoch);
                if state.asks {
                    self.speech.answer_soon();
                }
                if let Some(promise) = state.promise.filter(|promise| promise.to == from) {
                    self.story.peer_is_ordered(from, promise.epoch);
                }
                let ends = state.pause_left_ms.map(|ms| self.pause_end(ms));
                self.pause.learn(state.pause, ends);
                self.note_led(from, frame.incarnation, &state);
                if let Some(copy) = &state.copy {
                    self.sessions.demoted(&copy.passport);
                }
                for resignation in &state.resignations {
                    self.note_resignation(*resignation, now);
                }
            }
            Message::Claim(claim) => {
                self.epochs.mentioned(claim.epoch);
                if let Some(candidate) = self.role.candidate_mut() {
                    candidate.sees_claim(from, now);
                }
                self.inbox.claim(from, claim, now);
            }
            Message::Grant(grant) => self.record_grant(from, grant),
            Message::Denial(denial) => self.record_denial(from, denial),
            Message::Withdrawal(withdrawal) => self.record_withdrawal(from, withdrawal),
            Message::Order(order) => {
                // Its lease counts from what its sender had heard when it was written.
                let state = self.peers.state(from, now);
                let echo = state.and_then(|state| self.peers.echo(state));
                self.inbox.order((from, order, echo));
            }
            Message::Hold(hold) => self.inbox.hold(from, hold),
            Message::Held(held) => self.note_held(from, held.epoch),
            Message::Request(request) => self.inbox.request(from, request),
            Message::Answer(answer) => {
                self.requests.ended(from, Some(answer.epoch), answer.verdict, &answer.reason);
            }
            Message::Confirm(_) => {}
        }
    }

    fn record_redis(&mut self, view: RedisView, now: Time) {
        match view {
            RedisView::Up(passport) => {
                self.see_passport(passport, now);
                self.sessions.heard(&passport, now);
            }
            RedisView::Busy => self.local.unanswered(false, now),
            RedisView::Silent => self.local.unanswered(true, now),
            // It refuses to be asked: the copy it last stated is still there.
            RedisView::Unfit if self.local.passport().is_some() => self.local.unanswered(true, now),
            RedisView::Gone | RedisView::Unfit => self.lose_redis(),
        }
    }

    fn see_passport(&mut self, passport: Passport, now: Time) {
        if self.local.run_id().is_some_and(|run_id| run_id != passport.run_id) {
            self.lose_redis();
        }
        let before = self.local.passport();
        let began = passport.syncing && !before.is_some_and(|before| before.syncing);
        self.local.see(passport, now);
        if began {
            self.note_sync();
        }
    }

    fn lose_redis(&mut self) {
        self.local.lost();
        self.sync.forget_copy();
        self.orders.redis_lost();
    }

    fn record_probed(&mut self, addr: RedisAddr, view: RedisView, now: Time) {
        if addr == self.set.redis {
            return self.outside.record(view);
        }
        self.look.answer(addr, view, now);
        if let (RedisView::Up(passport), Some(answer)) = (view, self.look.at(addr, now)) {
            self.sessions.read(&passport, answer.asked);
        }
    }

    fn record_watched(&mut self, addr: RedisAddr, view: RedisView, now: Time) {
        if self.copies.see(addr, view, now)
            && let RedisView::Up(passport) = view
        {
            self.sessions.heard(&passport, now);
        }
    }

    /// What an order of a planned change left behind.
    fn note_master(&mut self, outcome: Result<Passport, OrderError>, now: Time) {
        let Ok(passport) = outcome else { return };
        if let Some(sent) = self.change().map(|change| change.sent) {
            self.sessions.read(&passport, sent);
        }
        let own = self.local.run_id() == Some(passport.run_id);
        if own {
            self.see_passport(passport, now);
        } else {
            self.copies.read(passport, now);
        }
    }

    fn record_done(&mut self, id: u64, outcome: Result<Passport, OrderError>, now: Time) {
        if self.note_change_done(id, &outcome) {
            return self.note_master(outcome, now);
        }
        let Some((order, sent)) = self.orders.ended(id, outcome.is_ok(), now) else { return };
        if let Ok(passport) = &outcome {
            self.see_passport(*passport, now);
        }
        if order == RedisOrder::Rescue {
            self.orders.rescued(self.local.passport());
        }
        if let RedisOrder::Promote { .. } = order {
            let wanted = self.role.claiming().is_some_and(|claiming| claiming.promotes());
            // A master without a leader is detached by `steer`.
            if outcome.is_ok() && !wanted {
                self.local.overrule(true);
            }
            if outcome.is_ok() {
                let took = now.since(sent);
                self.report(EventKind::Promoted { took }, self.epochs.joined(), "");
            }
            self.record_promotion(outcome);
        }
    }
}
