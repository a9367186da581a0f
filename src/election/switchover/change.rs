//! ELECTION 6: the planned change of the master, on the leader's side.
//!
//! Every step before the order has a deadline and a way back; after the order there is none.

mod replace;
mod steps;
mod undo;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use undo::Undoing;

use crate::Core;
use crate::events::{EventKind, Phase};
use crate::frame::{Answer, Message, Verdict};
use crate::io::{OrderError, RedisOrder};
use crate::timing::{
    CATCH_UP, HOLD_ANSWERS, SUCCESSOR_ANSWERS, SUCCESSOR_ASKED, SUCCESSOR_IN_SYNC,
    SWITCHOVER_WHOLE, UNDO_AGAIN, UNDO_WITHIN,
};
use crate::types::{Epoch, NodeId, Passport, RedisAddr, RedisRole, RunId, Time};

/// How many bytes the successor may be behind when the other nodes are asked to hold their clients.
const LAG: u64 = 1 << 20;

/// On whose behalf the master is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// This node started it by itself.
    Nobody,
    /// A person asked this node. The answer depends on the new leadership.
    Person,
    /// A peer passed a request on, with this epoch.
    Peer(NodeId, Epoch),
    /// The successor is in reach of more (4.11): where it cannot be handed the leadership, the leader
    /// resigns in its favour.
    Reach,
}

/// A change under way.
#[derive(Debug)]
pub(crate) struct Change {
    pub to: NodeId,
    /// The successor's Redis.
    redis: RedisAddr,
    run_id: RunId,
    asker: Asker,
    /// The successor has restored data, which is no copy of the master's (2.11).
    replaces: bool,
    /// When it began, and later when the other nodes were asked to hold their clients.
    began: Time,
    step: Step,
    /// The nodes that were asked to hold their clients.
    told: BTreeSet<NodeId>,
    /// The successor's Redis has said how far it is.
    answered: bool,
    /// The successor was too far behind to begin.
    behind: bool,
    /// The order to the master that is out.
    order: Option<u64>,
    /// When it was sent.
    pub sent: Time,
    outcome: Option<Result<Passport, OrderError>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Checking how far the successor's Redis is behind. No clients are held yet.
    Asking,
    /// Waiting for these to hold, and for the own proxies.
    Holding(BTreeSet<NodeId>),
    /// The master's writes are being paused.
    Pausing,
    /// The successor has to have this offset, since then.
    Nearing(u64, Time),
    /// Detaching the master. It does not follow the successor yet: if the successor failed with a
    /// byte missing, the master would receive a full copy that is older than its own.
    Demoting,
    /// The successor has to have the final offset, since then.
    Catching(u64, Time),
    /// The way back, since then.
    Undoing(Undoing, Time),
}

impl Change {
    fn new(to: NodeId, redis: RedisAddr, run_id: RunId, asker: Asker, now: Time) -> Change {
        Change {
            to,
            redis,
            run_id,
            asker,
            replaces: false,
            began: now,
            step: Step::Asking,
            told: BTreeSet::new(),
            answered: false,
            behind: false,
            order: None,
            sent: now,
            outcome: None,
        }
    }

    /// How far it is, for people.
    pub fn step(&self) -> &'static str {
        match self.step {
            Step::Asking => "checking its copy",
            Step::Holding(_) => "clients are being held",
            Step::Pausing => "writes are being paused",
            Step::Nearing(..) | Step::Catching(..) => "waiting for its offset",
            Step::Demoting => "the old master is being detached",
            Step::Undoing(..) => "it is being undone",
        }
    }
}

impl Core {
    /// Starts a switchover, to this node or to the best one.
    ///
    /// # Errors
    ///
    /// Why not, for people.
    pub(crate) fn begin_change(
        &mut self,
        to: Option<NodeId>,
        asker: Asker,
    ) -> Result<(), (Verdict, String)> {
        let conflict = |text: String| Err((Verdict::Conflict, text));
        if self.paused() {
            return conflict(String::from("failovers are paused: run `redis-hive resume` first"));
        }
        let Some(leader) = self.role.leader() else {
            return conflict(format!("{} is not the leader", self.set.me));
        };
        if leader.change.is_some() {
            return conflict(String::from("another switchover is in progress"));
        }
        if leader.rivals.is_met() {
            return conflict(String::from(
                "there is another leader: one of the two steps down first",
            ));
        }
        let master = self.master_copy().map(|copy| copy.passport.role);
        if master != Some(RedisRole::Master) || !self.master_answers() {
            return conflict(String::from("the master does not answer, or is busy with a script"));
        }
        let to = self.successor(to, asker).map_err(|why| (Verdict::Unfit, why))?;
        let Some((redis, run_id)) = self.redis_of(to) else {
            return Err((Verdict::Unfit, format!("the Redis of {to} does not answer")));
        };
        let change = Change::new(to, redis, run_id, asker, self.now());
        if let Some(leader) = self.role.leader_mut() {
            leader.change = Some(change);
        }
        // Its first step is taken by another tick, which nothing else may call for in time.
        self.clock.want_turn();
        let what = format!("the master moves to {to}{}", self.version_note(to));
        self.phase(Phase::Prepare);
        self.report(EventKind::SwitchoverStep, self.epochs.joined(), what);
        Ok(())
    }

    /// Whether the master takes orders now.
    pub(crate) fn master_answers(&self) -> bool {
        if !self.is_regent() {
            return self.local.answers();
        }
        self.copies.watched().is_some_and(|watched| {
            let answered = watched.passport.map(|(_, at)| at);
            !watched.gone && watched.silent_since.is_none() && answered == watched.heard
        })
    }

    fn redis_of(&self, node: NodeId) -> Option<(RedisAddr, RunId)> {
        if node == self.set.me {
            return Some((self.set.redis, self.local.run_id()?));
        }
        let state = self.peers.state(node, self.now())?;
        Some((state.redis?, state.copy?.passport.run_id))
    }

    /// The change under way.
    pub(crate) fn change(&self) -> Option<&Change> {
        self.role.leader()?.change.as_ref()
    }

    fn change_mut(&mut self) -> Option<&mut Change> {
        self.role.leader_mut()?.change.as_mut()
    }

    /// When the change under way began to hold clients.
    pub(crate) fn change_began(&self) -> Option<Time> {
        self.change().filter(|change| change.step != Step::Asking).map(|change| change.began)
    }

    /// Whether the old master has been, or may have been, ordered to be no longer a master.
    pub(crate) fn change_demotes(&self) -> bool {
        self.change().is_some_and(|change| match &change.step {
            Step::Demoting | Step::Catching(..) => true,
            Step::Undoing(undoing, _) => undoing.promote,
            Step::Asking | Step::Holding(_) | Step::Pausing | Step::Nearing(..) => false,
        })
    }

    /// Another node holds its clients.
    pub(crate) fn note_held(&mut self, from: NodeId, epoch: Epoch) {
        let bound = self.epochs.joined();
        if let Some(Change { step: Step::Holding(missing), .. }) = self.change_mut()
            && epoch == bound
        {
            missing.remove(&from);
        }
    }

    /// An order has ended; `true`: it was one of the change.
    pub(crate) fn note_change_done(
        &mut self,
        id: u64,
        outcome: &Result<Passport, OrderError>,
    ) -> bool {
        let Some(change) = self.change_mut().filter(|change| change.order == Some(id)) else {
            return false;
        };
        (change.order, change.outcome) = (None, Some(outcome.clone()));
        true
    }

    /// Continues the current switchover as far as possible. Returns `true` if this node is no
    /// longer the leader.
    pub(crate) fn pursue_change(&mut self) -> bool {
        loop {
            let now = self.now();
            let Some(change) = self.change() else {
                return !self.role.leads();
            };
            let before = change.step.clone();
            let undoing = matches!(before, Step::Undoing(..));
            if !undoing && let Some(why) = self.change_fails(now) {
                self.undo(why);
                continue;
            }
            match before.clone() {
                Step::Asking => self.asked_at(now),
                Step::Holding(missing) => self.hold_on(&missing, now),
                Step::Pausing => {
                    if self.paused_at(now) {
                        return true;
                    }
                }
                Step::Nearing(offset, _) if self.successor_has(offset, now) => {
                    self.order_master(RedisOrder::Park);
                    self.change_to(Step::Demoting);
                }
                Step::Demoting => self.demoted_at(now),
                Step::Catching(offset, _) if self.may_hand_over(offset, now) => {
                    self.hand_over();
                    return true;
                }
                Step::Undoing(undoing, since) => {
                    if self.way_back(undoing, since, now) {
                        return true;
                    }
                }
                Step::Nearing(..) | Step::Catching(..) => {}
            }
            if self.change().is_some_and(|change| change.step == before) {
                return false;
            }
        }
    }

    fn change_to(&mut self, step: Step) {
        if let Some(change) = self.change_mut() {
            change.step = step;
        }
    }

    /// Why the switchover cannot continue.
    fn change_fails(&self, now: Time) -> Option<String> {
        let change = self.change()?;
        if self.paused() {
            return Some(String::from("failovers were paused meanwhile"));
        }
        if change.step != Step::Asking && now.since(change.began) >= SWITCHOVER_WHOLE {
            return Some(String::from("it took too long"));
        }
        let to = change.to;
        if to != self.set.me {
            let state = self.peers.state(to, now);
            let fit = state.is_some_and(|state| {
                state.copy.is_some_and(|copy| copy.passport.run_id == change.run_id)
            });
            if !fit || !self.peers.reaches(to, now) {
                return Some(format!("{to} is no longer reachable, or its Redis has restarted"));
            }
        }
        if let Some(Err(error)) = &change.outcome {
            return Some(format!("the master does not accept commands: {error:?}"));
        }
        let late = |since: Time| now.since(since) >= CATCH_UP;
        match change.step {
            Step::Asking if now.since(change.began) >= SUCCESSOR_IN_SYNC => {
                Some(format!("the copy of {to} is not in sync"))
            }
            Step::Asking if now.since(change.began) >= SUCCESSOR_ANSWERS && !change.answered => {
                Some(format!("the Redis of {to} does not answer"))
            }
            Step::Nearing(_, since) if late(since) => {
                Some(format!("{to} did not catch up in time"))
            }
            Step::Catching(_, since) if late(since) => {
                Some(format!("{to} did not receive the last bytes in time"))
            }
            _ => None,
        }
    }

    /// Sends the result of a switchover to the node that asked for it, if the new leadership does
    /// not show it.
    pub(crate) fn answer_asker(&mut self, asker: Asker, verdict: Verdict, reason: String) {
        match asker {
            Asker::Nobody | Asker::Reach => {}
            Asker::Person => self.settle_asks(verdict, &reason),
            Asker::Peer(node, epoch) => {
                let answer = Answer { epoch, verdict, reason };
                self.send(node, Message::Answer(answer));
            }
        }
    }

    /// When the change has something to do next.
    pub(crate) fn next_of_change(&self) -> Option<Time> {
        let change = self.change()?;
        Some(match &change.step {
            Step::Asking => self.now() + SUCCESSOR_ASKED,
            Step::Holding(_) => change.began + HOLD_ANSWERS,
            Step::Nearing(_, since) | Step::Catching(_, since) => *since + CATCH_UP,
            Step::Pausing | Step::Demoting => change.began + SWITCHOVER_WHOLE,
            Step::Undoing(undoing, since) => match undoing.tried {
                Some(tried) if change.order.is_none() => tried + UNDO_AGAIN,
                _ => *since + UNDO_WITHIN,
            },
        })
    }
}
