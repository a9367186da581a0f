//! The request `redis-hive start-without` and its answer (ELECTION 9.6).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::rules::cold_start;
use crate::timers::START_WITHOUT_TIMEOUT;
use crate::{AdminResult, Election, Leadership, Time};

/// A `start-without` that this node has accepted. Its heartbeats pass it on to the other nodes,
/// because any of them may have the best copy.
#[derive(Debug)]
pub(crate) struct StartRequest {
    token: u64,
    received_at: Time,
}

impl Election {
    pub(crate) fn handle_start_without(&mut self, token: u64, names: Vec<String>) {
        match cold_start::validate_start_without(
            &self.facts,
            &self.sync,
            &names,
            self.start_request.is_some(),
        ) {
            Ok(()) => {
                self.start_request = Some(StartRequest { token, received_at: self.facts.now() });
                self.facts.name_members(names);
                self.facts.clock.request_tick();
            }
            Err(reason) => self.respond(token, AdminResult::Conflict, reason),
        }
    }

    /// Answers `start-without` when the master has no discarded copy, and the named members that run
    /// have given theirs up, or when its time is over.
    pub(crate) fn finish_start_without(&mut self) {
        let Some(request) = &self.start_request else { return };
        let mut named = cold_start::present_members(&self.facts, |_| true);
        named.retain(|(name, _)| self.facts.own_start_without().iter().any(|it| it == name));
        let is_discarded =
            |it: &Leadership| named.iter().any(|(_, copy)| copy.info.run_id == it.master.run_id);
        let leadership = self.facts.leadership().filter(|it| !is_discarded(it));
        let is_done = leadership.is_some_and(|it| {
            named.iter().all(|(_, copy)| copy.info.upstream == Some(it.master.addr))
        });
        let is_late = self.facts.elapsed(request.received_at) >= START_WITHOUT_TIMEOUT;
        let Some(request) = self.start_request.take_if(|_| is_done || is_late) else { return };
        let names = self.facts.name_members(Vec::new()).join(" and ");
        let (result, message) = match leadership {
            Some(it) => (
                AdminResult::Done,
                format!("the hive has started without the data of {names}: {} leads", it.leader),
            ),
            None if self.facts.leadership().is_some() => {
                (AdminResult::Failed, format!("the master still has the data of {names}"))
            }
            None => {
                let reason = &self.event_log.wait_reason().text;
                (AdminResult::Failed, format!("no leader was elected in time: {reason}"))
            }
        };
        self.respond(request.token, result, message);
    }
}
