//! Other leaders, as a leader sees them while two of them compare their data (ELECTION 5).

use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::{LeaderSummary, StepDown};
use crate::timing::MAX_SPLIT_BRAIN_HOLD;
use crate::types::{Epoch, Incarnation, Leadership, NodeId, Time};

/// The other leaders that this one has met.
#[derive(Debug, Default)]
pub struct RivalLeaders {
    first_seen: Vec<((NodeId, Incarnation), Time)>,
    /// The own facts for each of them, frozen when they were first asked for.
    summaries: Vec<LeaderSummary>,
    /// The ones that stepped down in favour of this leader, and to which it has answered with a new epoch.
    handled_step_downs: Vec<StepDown>,
    /// The ones that do not hear this leader.
    one_way_since: Vec<(NodeId, Time)>,
}

impl RivalLeaders {
    /// When this leader first heard of another one.
    pub fn record(&mut self, rival: &Leadership, now: Time) -> Time {
        let key = (rival.leader, rival.incarnation);
        if let Some((_, seen_at)) = self.first_seen.iter().find(|(known, _)| *known == key) {
            return *seen_at;
        }
        self.first_seen.retain(|((node, _), _)| *node != rival.leader);
        self.first_seen.push((key, now));
        now
    }

    /// Whether there is another leader now.
    pub fn any(&self) -> bool {
        !self.first_seen.is_empty()
    }

    /// The own facts for this pair, if they were frozen in this epoch.
    pub fn summary_for(&self, rival: &Leadership, epoch: Epoch) -> Option<LeaderSummary> {
        let mut summaries = self.summaries.iter();
        summaries.find(|it| is_summary_for(it, rival) && it.leadership.epoch == epoch).copied()
    }

    /// Freezes the own facts for one pair.
    pub fn store_summary(&mut self, summary: LeaderSummary) {
        self.summaries.retain(|known| known.rival != summary.rival);
        self.summaries.push(summary);
    }

    /// The own facts, as they are sent.
    pub fn summaries(&self) -> &[LeaderSummary] {
        &self.summaries
    }

    /// Only these are left.
    pub fn retain(&mut self, rivals: &[Leadership]) {
        let is_rival = |node: NodeId| rivals.iter().any(|rival| rival.leader == node);
        self.summaries.retain(|summary| is_rival(summary.rival));
        self.first_seen.retain(|((node, _), _)| is_rival(*node));
    }

    /// Whether clients are held because one of them was met a moment ago.
    pub fn should_hold_clients(&self, now: Time) -> bool {
        self.first_seen.iter().any(|(_, seen_at)| now.since(*seen_at) < MAX_SPLIT_BRAIN_HOLD)
    }

    /// Whether this resignation was answered with a new epoch.
    pub fn is_handled(&self, step_down: &StepDown) -> bool {
        self.handled_step_downs.contains(step_down)
    }

    /// The new epoch answers this resignation.
    pub fn mark_handled(&mut self, step_down: StepDown) {
        self.handled_step_downs.push(step_down);
    }

    /// `deaf` are the leaders that do not hear this one now. Returns the first of them that has not heard it for `span`
    /// and leads in a later epoch than `epoch`.
    pub fn find_one_way_winner(
        &mut self,
        timeout: Duration,
        one_way: &[Leadership],
        epoch: Epoch,
        now: Time,
    ) -> Option<Leadership> {
        self.one_way_since.retain(|(node, _)| one_way.iter().any(|rival| rival.leader == *node));
        for rival in one_way.iter().filter(|rival| rival.epoch > epoch) {
            let since = self.one_way_since.iter().find(|(node, _)| *node == rival.leader);
            match since.map(|(_, since)| *since) {
                Some(since) if now.since(since) >= timeout => return Some(*rival),
                Some(_) => {}
                None => self.one_way_since.push((rival.leader, now)),
            }
        }
        None
    }

    /// When clients are released, or one of them has been deaf for `span`.
    pub fn deadline(&self, timeout: Duration, now: Time) -> Option<Time> {
        let hold_ends = self.first_seen.iter().map(|(_, seen_at)| *seen_at + MAX_SPLIT_BRAIN_HOLD);
        let one_way = self.one_way_since.iter().map(|(_, since)| *since + timeout);
        hold_ends.chain(one_way).filter(|at| *at > now).min()
    }
}

/// Whether these are facts for a comparison with this leadership.
pub fn is_summary_for(summary: &LeaderSummary, leadership: &Leadership) -> bool {
    summary.rival == leadership.leader
        && summary.rival_incarnation == leadership.incarnation
        && summary.rival_epoch == leadership.epoch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LEADERSHIP, NODE_2};

    #[test]
    fn clients_are_held_for_a_moment_when_a_leader_is_met() {
        let mut rivals = RivalLeaders::default();
        assert_eq!(
            (rivals.record(&LEADERSHIP, Time(5)), rivals.record(&LEADERSHIP, Time(9))),
            (Time(5), Time(5))
        );
        assert!(
            rivals.should_hold_clients(Time(5))
                && !rivals.should_hold_clients(Time(5) + MAX_SPLIT_BRAIN_HOLD)
        );
        let restarted = Leadership { incarnation: Incarnation(9), ..LEADERSHIP };
        assert_eq!(rivals.record(&restarted, Time(9)), Time(9), "it may have other data");
        rivals.retain(&[]);
        assert_eq!(rivals.deadline(MAX_SPLIT_BRAIN_HOLD, Time(0)), None);
    }

    #[test]
    fn only_a_later_leader_that_keeps_not_hearing_this_one_wins() {
        let (timeout, mut rivals) = (Duration::from_secs(1), RivalLeaders::default());
        let other = Leadership { leader: NODE_2, epoch: Epoch(9), ..LEADERSHIP };
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[LEADERSHIP, other], Epoch(5), Time(0)),
            None
        );
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[], Epoch(5), Time(1)),
            None,
            "it hears again"
        );
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[LEADERSHIP, other], Epoch(5), Time(2)),
            None
        );
        let later = Time(2) + timeout;
        assert_eq!(
            rivals.find_one_way_winner(timeout, &[LEADERSHIP, other], Epoch(5), later),
            Some(other)
        );
    }
}
