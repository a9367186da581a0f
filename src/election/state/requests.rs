//! Switchovers that people asked this node for, and that have no result yet.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::Verdict;
use crate::timing::REQUEST_LIMIT;
use crate::types::{Epoch, Leadership, NodeId, Time};

/// More people are not served at once.
const REQUESTS_MAX: usize = 64;

/// A request that waits for a change of the master.
#[derive(Debug)]
struct Waiting {
    token: u64,
    /// The leadership when it was asked for.
    from: Leadership,
    to: Option<NodeId>,
    since: Time,
    outcome: Option<(Verdict, String)>,
}

/// The requests that wait for a result.
#[derive(Debug, Default)]
pub struct Requests(Vec<Waiting>);

impl Requests {
    /// Whether no other one is taken in.
    pub fn are_full(&self) -> bool {
        self.0.len() >= REQUESTS_MAX
    }

    /// A request to end this leadership, in favour of this node or the best one.
    pub fn add(&mut self, token: u64, from: Leadership, to: Option<NodeId>, since: Time) {
        self.0.push(Waiting { token, from, to, since, outcome: None });
    }

    /// This leader reports the result of the requests to it. With `epoch`, only of requests that were sent in it.
    pub fn ended(&mut self, leader: NodeId, epoch: Option<Epoch>, verdict: Verdict, why: &str) {
        for waiting in &mut self.0 {
            let from = waiting.from;
            if from.leader == leader && epoch.is_none_or(|epoch| from.epoch == epoch) {
                waiting.outcome.get_or_insert((verdict, String::from(why)));
            }
        }
    }

    /// The results that are known now, by the leadership there is, with the tokens of their requests.
    pub fn take_results(
        &mut self,
        led: Option<Leadership>,
        now: Time,
    ) -> Vec<(u64, Verdict, String)> {
        let mut results = Vec::new();
        self.0.retain_mut(|person| {
            let outcome = person.outcome.take().or_else(|| person.judge(led, now));
            let Some((verdict, text)) = outcome else { return true };
            results.push((person.token, verdict, text));
            false
        });
        results
    }

    /// When the next one times out.
    pub fn next_limit(&self) -> Option<Time> {
        self.0.iter().map(|waiting| waiting.since + REQUEST_LIMIT).min()
    }
}

impl Waiting {
    /// What has become of the request, by the leadership there is now.
    fn judge(&self, led: Option<Leadership>, now: Time) -> Option<(Verdict, String)> {
        let changed = led.filter(|led| {
            led.epoch > self.from.epoch && led.master.run_id != self.from.master.run_id
        });
        if let Some(led) = changed {
            let took = now.since(self.since).as_millis();
            let told = format!("{} leads since epoch {}, after {took} ms", led.leader, led.epoch);
            return Some(match self.to {
                Some(to) if to != led.leader => {
                    (Verdict::Conflict, format!("another change came first: {told}"))
                }
                _ => (Verdict::Done, told),
            });
        }
        let same = led.filter(|led| led.epoch > self.from.epoch);
        if let Some(led) = same {
            let told = format!(
                "the master did not move: {} leads with it since epoch {}",
                led.leader, led.epoch
            );
            return Some((Verdict::Failed, told));
        }
        (now.since(self.since) >= REQUEST_LIMIT)
            .then(|| (Verdict::Failed, String::from("there was no answer to the request in time")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LED, MASTER, ONE, TWO};

    fn results(requests: &mut Requests, led: Leadership, now: Time) -> Vec<(u64, Verdict)> {
        let results = requests.take_results(Some(led), now);
        results.into_iter().map(|(token, verdict, _)| (token, verdict)).collect()
    }

    #[test]
    fn the_new_leadership_or_the_leader_answers() {
        let mut requests = Requests::default();
        requests.add(1, LED, Some(TWO), Time(0));
        requests.add(2, LED, Some(ONE), Time(0));
        assert_eq!(results(&mut requests, LED, Time(1)), []);
        let run_id = crate::types::Id([9; 20]);
        let (epoch, master) = (LED.epoch.next(), crate::types::Master { run_id, ..MASTER });
        let next = Leadership { epoch, leader: TWO, master, ..LED };
        let expected = [(1, Verdict::Done), (2, Verdict::Conflict)];
        assert_eq!(results(&mut requests, next, Time(1)), expected);
        requests.add(3, LED, None, Time(0));
        requests.ended(ONE, Some(Epoch(99)), Verdict::Unfit, "of another epoch");
        assert_eq!(results(&mut requests, LED, Time(1)), []);
        requests.ended(ONE, None, Verdict::Unfit, "nobody is fit");
        assert_eq!(results(&mut requests, LED, Time(1)), [(3, Verdict::Unfit)]);
    }

    #[test]
    fn nobody_waits_for_ever() {
        let mut requests = Requests::default();
        requests.add(1, LED, None, Time(0));
        let limit = requests.next_limit().expect("one waits");
        assert_eq!(results(&mut requests, LED, limit), [(1, Verdict::Failed)]);
        assert_eq!(requests.next_limit(), None);
    }
}
