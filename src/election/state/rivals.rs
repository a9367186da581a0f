//! Other leaders, as a leader sees them while two of them compare their data (ELECTION 5).

use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::{FactSheet, Resignation};
use crate::timing::COMPARE_HOLD;
use crate::types::{Epoch, Incarnation, Leadership, NodeId, Time};

/// The other leaders that this one has met.
#[derive(Debug, Default)]
pub struct Rivals {
    met: Vec<((NodeId, Incarnation), Time)>,
    /// The own facts for each of them, frozen when they were first asked for.
    sheets: Vec<FactSheet>,
    /// The ones that stepped down in favour of this leader, and to which it has answered with a new epoch.
    answered: Vec<Resignation>,
    /// The ones that do not hear this leader.
    deaf: Vec<(NodeId, Time)>,
}

impl Rivals {
    /// When this leader first heard of another one.
    pub fn meet(&mut self, rival: &Leadership, now: Time) -> Time {
        let key = (rival.leader, rival.incarnation);
        if let Some((_, met)) = self.met.iter().find(|(known, _)| *known == key) {
            return *met;
        }
        self.met.retain(|((node, _), _)| *node != rival.leader);
        self.met.push((key, now));
        now
    }

    /// Whether there is another leader now.
    pub fn is_met(&self) -> bool {
        !self.met.is_empty()
    }

    /// The own facts for this pair, if they were frozen in this epoch.
    pub fn sheet_for(&self, rival: &Leadership, epoch: Epoch) -> Option<FactSheet> {
        let mut sheets = self.sheets.iter();
        sheets.find(|it| is_against(it, rival) && it.leadership.epoch == epoch).copied()
    }

    /// Freezes the own facts for one pair.
    pub fn freeze(&mut self, sheet: FactSheet) {
        self.sheets.retain(|known| known.against != sheet.against);
        self.sheets.push(sheet);
    }

    /// The own facts, as they are sent.
    pub fn sheets(&self) -> &[FactSheet] {
        &self.sheets
    }

    /// Only these are left.
    pub fn keep(&mut self, rivals: &[Leadership]) {
        let there = |node: NodeId| rivals.iter().any(|rival| rival.leader == node);
        self.sheets.retain(|sheet| there(sheet.against));
        self.met.retain(|((node, _), _)| there(*node));
    }

    /// Whether clients are held because one of them was met a moment ago.
    pub fn hold_clients(&self, now: Time) -> bool {
        self.met.iter().any(|(_, met)| now.since(*met) < COMPARE_HOLD)
    }

    /// Whether this resignation was answered with a new epoch.
    pub fn has_answered(&self, resignation: &Resignation) -> bool {
        self.answered.contains(resignation)
    }

    /// The new epoch answers this resignation.
    pub fn answer(&mut self, resignation: Resignation) {
        self.answered.push(resignation);
    }

    /// `deaf` are the leaders that do not hear this one now. Returns the first of them that has not heard it for `span`
    /// and leads in a later epoch than `epoch`.
    pub fn deaf_for(
        &mut self,
        span: Duration,
        deaf: &[Leadership],
        epoch: Epoch,
        now: Time,
    ) -> Option<Leadership> {
        self.deaf.retain(|(node, _)| deaf.iter().any(|rival| rival.leader == *node));
        for rival in deaf.iter().filter(|rival| rival.epoch > epoch) {
            let since = self.deaf.iter().find(|(node, _)| *node == rival.leader);
            match since.map(|(_, since)| *since) {
                Some(since) if now.since(since) >= span => return Some(*rival),
                Some(_) => {}
                None => self.deaf.push((rival.leader, now)),
            }
        }
        None
    }

    /// When clients are released, or one of them has been deaf for `span`.
    pub fn next(&self, span: Duration, now: Time) -> Option<Time> {
        let holds = self.met.iter().map(|(_, met)| *met + COMPARE_HOLD);
        let deaf = self.deaf.iter().map(|(_, since)| *since + span);
        holds.chain(deaf).filter(|at| *at > now).min()
    }
}

/// Whether these are facts for a comparison with this leadership.
pub fn is_against(sheet: &FactSheet, leadership: &Leadership) -> bool {
    sheet.against == leadership.leader
        && sheet.against_incarnation == leadership.incarnation
        && sheet.against_epoch == leadership.epoch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::{LED, TWO};

    #[test]
    fn clients_are_held_for_a_moment_when_a_leader_is_met() {
        let mut rivals = Rivals::default();
        assert_eq!((rivals.meet(&LED, Time(5)), rivals.meet(&LED, Time(9))), (Time(5), Time(5)));
        assert!(rivals.hold_clients(Time(5)) && !rivals.hold_clients(Time(5) + COMPARE_HOLD));
        let restarted = Leadership { incarnation: Incarnation(9), ..LED };
        assert_eq!(rivals.meet(&restarted, Time(9)), Time(9), "it may have other data");
        rivals.keep(&[]);
        assert_eq!(rivals.next(COMPARE_HOLD, Time(0)), None);
    }

    #[test]
    fn only_a_later_leader_that_stays_deaf_wins_by_that() {
        let (span, mut rivals) = (Duration::from_secs(1), Rivals::default());
        let other = Leadership { leader: TWO, epoch: Epoch(9), ..LED };
        assert_eq!(rivals.deaf_for(span, &[LED, other], Epoch(5), Time(0)), None);
        assert_eq!(rivals.deaf_for(span, &[], Epoch(5), Time(1)), None, "it hears again");
        assert_eq!(rivals.deaf_for(span, &[LED, other], Epoch(5), Time(2)), None);
        let later = Time(2) + span;
        assert_eq!(rivals.deaf_for(span, &[LED, other], Epoch(5), later), Some(other));
    }
}
