//! What happens to every piece of data beside its inspection: the client is measured, and its user's clients are
//! limited.

use super::end::End;
use super::pass::{Pass, Permit, Verdict, Way};
use crate::ledger::Ledger;

impl Pass<'_> {
    /// Lets the session state inspect bytes that may be forwarded, and measures the session.
    pub(crate) fn judge(&self, ledger: &mut Ledger, input: &[u8], permit: &Permit) -> Verdict {
        let (meter, requests) = (self.seat.meter(), &self.worker.tally().requests);
        meter.touch(permit.now);
        let is_reply = self.way == Way::Replies;
        let (owed, answered) = (ledger.owed(), ledger.answered());
        let timed = !is_reply && self.worker.timer.is_due() && owed == 0;
        if is_reply && let Some(took) = meter.asked.take(permit.now) {
            requests.took(took);
        }
        let verdict = self.inspect(ledger, input, permit);
        if is_reply {
            requests.answered.add(ledger.answered().saturating_sub(answered));
        } else if timed && ledger.is_simple() {
            meter.asked.set(permit.now);
        }
        if self.worker.shared().users.are_limited() && !self.has_room(ledger) {
            let owed = if is_reply { owed } else { ledger.owed() };
            return Verdict { stop: Some(End::Crowded(owed)), ..Verdict::default() };
        }
        verdict
    }

    /// Whether the user of this session may have this client. The user is known after a login, or when a request
    /// is sent without one.
    fn has_room(&self, ledger: &Ledger) -> bool {
        let Some(user) = ledger.whose() else { return true };
        let place = &self.seat.meter().place;
        let current = place.take().filter(|place| place.is_of(user));
        let next = current.or_else(|| self.worker.shared().users.enter(user));
        let has_room = next.is_some();
        place.set(next);
        has_room
    }
}
