//! Checks of held clients and of the requests of operators.

use hive_election::AdminResult;

use crate::fault_model::Boundary;
use crate::world::{MS, Micros, SEC, World};

/// How long clients may be held (INV-39): one second, plus a margin for a late event loop and for
/// the interval of the periodic checks.
const MAX_HOLD: Micros = 1_400 * MS;

/// How long the answer to an operator's request may take (INV-41).
const ADMIN_REQUEST_TIMEOUT: Micros = 10 * SEC + 300 * MS;

impl World {
    /// Restarts the time limit for held clients, because a frozen sidecar could not release them.
    pub(crate) fn restart_hold_timer(&mut self, host: usize) {
        let now = self.now;
        let Some(sidecar) = self.hosts[host].sidecar.as_mut() else { return };
        sidecar.held_since = sidecar.held_since.map(|(epoch, _)| (epoch, now));
    }

    /// INV-39: clients are held only briefly. INV-41: requests of operators are answered in time.
    pub(super) fn check_planned_changes(&mut self) {
        let now = self.now;
        for host in 0..self.hosts.len() {
            let throttled = self.hosts[host].throttled;
            let Some(sidecar) = self.hosts[host].sidecar.as_ref().filter(|sidecar| !sidecar.frozen)
            else {
                continue;
            };
            // After a recent fault the limit is doubled: the message that releases the clients of
            // an undone switchover may have been lost, and the next switchover can then begin while
            // they are still held.
            let lost =
                (0..self.hosts.len()).any(|at| self.net.had_fault(now, host, at, 2 * MAX_HOLD));
            let held_for = sidecar.held_since.map_or(0, |(_, since)| now - since);
            let longest = if lost { 2 * MAX_HOLD } else { MAX_HOLD };
            if held_for > MAX_HOLD
                && !self.excuses(Boundary::Settling, held_for <= longest)
                && !self
                    .excuses(Boundary::FailedProcess, throttled && held_for <= longest + 400 * MS)
            {
                self.record_violation("INV-39", host, || {
                    "clients are held for longer than a second".into()
                });
            }
        }
        for token in 0..self.invariants.admin_requests.len() {
            self.check_admin_timeout(token, now);
        }
    }

    /// Records the answer to an operator's request. INV-41: each request is answered only once.
    pub(crate) fn handle_admin_response(
        &mut self,
        host: usize,
        token: u64,
        result: AdminResult,
        text: &str,
    ) {
        self.log(host, || format!("answers {token}: {result:?}, {text}"));
        let generation = self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.generation);
        let request = self.invariants.admin_requests.get_mut((token as usize).wrapping_sub(1));
        let error = match request
            .filter(|request| request.host == host && Some(request.generation) == generation)
        {
            None => Some("answered without a request"),
            Some(request) => {
                request.text = text.to_owned();
                request.result.replace(result).map(|_| "answered twice")
            }
        };
        if let Some(error) = error {
            self.record_violation("INV-41", host, || format!("token {token}: {error}"));
        }
    }

    fn check_admin_timeout(&mut self, token: usize, now: Micros) {
        let request = &mut self.invariants.admin_requests[token];
        if request.abandoned || request.result.is_some() {
            return;
        }
        let (host, generation) = (request.host, request.generation);
        match self.hosts[host].sidecar.as_ref().filter(|sidecar| sidecar.generation == generation) {
            None => request.abandoned = true,
            Some(sidecar) if sidecar.frozen => request.since += 200 * MS,
            Some(_) if self.hosts[host].throttled => request.since += 200 * MS,
            Some(_) if now - request.since > ADMIN_REQUEST_TIMEOUT => {
                request.abandoned = true;
                self.record_violation("INV-41", host, || {
                    format!("token {} was not answered", token + 1)
                });
            }
            Some(_) => {}
        }
    }
}
