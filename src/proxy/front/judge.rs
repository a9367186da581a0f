//! What happens to every piece of data beside its inspection: the client is measured, and its user's clients are
//! limited.

use super::end::SessionEnd;
use super::pass::{Direction, ForwardDecision, ForwardFilter, ForwardPermit};
use crate::ledger::SessionState;

impl ForwardFilter<'_> {
    /// Lets the session state inspect bytes that may be forwarded, and measures the session.
    pub(crate) fn inspect_and_measure(
        &self,
        state: &mut SessionState,
        input: &[u8],
        permit: &ForwardPermit,
    ) -> ForwardDecision {
        let (stats, requests) = (self.slot.stats(), &self.worker.counters().requests);
        stats.record_activity(permit.now);
        let is_reply = self.direction == Direction::Replies;
        let (outstanding, answered) = (state.outstanding(), state.answered());
        let is_sampled =
            !is_reply && self.worker.latency_sampler.should_sample() && outstanding == 0;
        if is_reply && let Some(latency) = stats.request_timer.take_elapsed(permit.now) {
            requests.record_latency(latency);
        }
        let decision = self.inspect(state, input, permit);
        if is_reply {
            requests.answered.add(state.answered().saturating_sub(answered));
        } else if is_sampled && state.has_only_plain_outstanding() {
            stats.request_timer.start(permit.now);
        }
        if self.worker.shared().users.is_enabled() && !self.check_user_limit(state) {
            let outstanding = if is_reply { outstanding } else { state.outstanding() };
            return ForwardDecision {
                end: Some(SessionEnd::OverUserLimit(outstanding)),
                ..ForwardDecision::default()
            };
        }
        decision
    }

    /// Whether the user of this session may have this client. The user is known after a login, or when a request
    /// is sent without one.
    fn check_user_limit(&self, state: &SessionState) -> bool {
        let Some(user) = state.user_for_limit() else { return true };
        let user_permit = &self.slot.stats().user_permit;
        let current = user_permit.take().filter(|user_permit| user_permit.is_for_user(user));
        let next = current.or_else(|| self.worker.shared().users.try_acquire(user));
        let is_allowed = next.is_some();
        user_permit.set(next);
        is_allowed
    }
}
