//! Executions about numbers that only grow: one frame with a huge one must not use them up.

use hive_election::frame::{Claim, Pause, Promise, State, Verdict};
use hive_election::{
    Ask, Epoch, Frame, Incarnation, Input, Message, NodeId, NodeRole, Troubles, Version, Wall,
};

use crate::hosts::{PEER_PORT, ip};
use crate::scenario::{A, B, C, execution, plain};
use crate::world::{MS, SEC, World};

/// The highest epoch a frame can carry.
const LAST: Epoch = Epoch(Epoch::MAX.0 - 1);

/// What a node without a Redis and without a leader says of itself.
fn state(epoch: Epoch, pause: Option<Pause>) -> State {
    State {
        epoch,
        role: NodeRole::Candidate,
        start_age_ms: 1,
        stopping: false,
        asks: false,
        witness: true,
        priority: 100,
        failed_promotion: false,
        redis: None,
        copy: None,
        redis_answers: false,
        follows: None,
        since: Some(Wall(1)),
        promise: None,
        living: None,
        resignations: Vec::new(),
        leaders: Vec::new(),
        sheets: Vec::new(),
        hears: Vec::new(),
        usable: Vec::new(),
        pause,
        reach: 0,
        clock: Wall(1),
        version: Version::default(),
        troubles: Troubles::default(),
        states_terms: true,
        hears_terms: true,
        term: None,
        master_term: None,
        sheet_terms: Vec::new(),
        membership: Default::default(),
        abstains: false,
        sync: Default::default(),
        place: Default::default(),
        pause_left_ms: None,
        peer_timeout_ms: 1_000,
        handed_over: false,
    }
}

/// Asks for votes in the last epoch.
fn claim() -> Claim {
    Claim { epoch: LAST, since: Wall(1), copy: None, living: None, by_term: true, term: None }
}

impl World {
    /// One frame of a node that nobody has heard before, and will not hear again, reaches these hosts.
    fn stray_frame(&mut self, hosts: &[usize], message: Message) {
        let node = NodeId::new(ip(250, 0), PEER_PORT);
        let incarnation = Incarnation(self.rng.next());
        for host in hosts {
            let life = self.running(*host).life;
            let frame = Frame { node, incarnation, number: 1, message: message.clone() };
            self.deliver(*host, life, Input::Frame(Box::new(frame)));
        }
    }

    /// The last epoch there is, said in one of the ways a frame can say it, to one node or to all.
    fn last_epoch_is_heard(&mut self) {
        let claim = claim();
        let promise = Promise { epoch: LAST, to: self.node(B) };
        let message = match self.rng.below(3) {
            0 => Message::Claim(claim),
            1 => Message::State(Box::new(state(LAST, None))),
            _ => {
                let state = State { promise: Some(promise), ..state(LAST, None) };
                Message::State(Box::new(state))
            }
        };
        let one = self.rng.below(3);
        let all = self.rng.chance(1, 2);
        self.stray_frame(if all { &[A, B, C] } else { std::slice::from_ref(&one) }, message);
    }
}

#[test]
fn x39_one_frame_does_not_use_up_the_epochs() {
    execution(3, plain, |w| {
        w.settled();
        w.last_epoch_is_heard();
        w.run_for(3 * SEC);
        assert_eq!(w.agreed(), Some(A), "nothing has moved");
        w.crash_both(A);
        w.expect(2 * SEC, "another node leads", |w| matches!(w.agreed(), Some(B | C)));
        w.start_both(A);
        w.expect(6 * SEC, "A follows", |w| w.agreed().is_some() && w.equal());
        let next = w.agreed().expect("they agree");
        w.crash_both(next);
        w.expect(2 * SEC, "and again", |w| w.agreed().is_some_and(|at| at != next));
        w.ends_whole(6 * SEC);
    });
}

/// Also while there is no leader, when nodes vote.
#[test]
fn x39_nor_does_it_during_an_election() {
    execution(3, plain, |w| {
        w.settled();
        w.crash_both(A);
        w.moment(30 * MS);
        let claim = claim();
        w.stray_frame(&[B, C], Message::State(Box::new(state(LAST, None))));
        w.stray_frame(&[B, C], Message::Claim(claim));
        w.expect(3 * SEC, "another node leads", |w| matches!(w.agreed(), Some(B | C)));
        w.start_both(A);
        w.ends_whole(8 * SEC);
    });
}

/// A node that believes every number, as released ones do, is no obstacle to the others.
#[test]
fn x39_a_node_that_believes_it_is_no_obstacle() {
    execution(3, plain, |w| {
        let credulous = w.rng.below(3);
        w.hosts[credulous].credulous = true;
        w.settled();
        let claim = claim();
        w.stray_frame(&[A, B, C], Message::Claim(claim));
        w.run_for(3 * SEC);
        assert_eq!(w.agreed(), Some(A), "nothing has moved");
        let before = w.announcements();
        w.run_for(3 * SEC);
        assert_eq!(w.announcements(), before, "nobody outbids it");
        w.crash_both(A);
        w.expect(4 * SEC, "another node leads", |w| matches!(w.agreed(), Some(B | C)));
        w.start_both(A);
        w.ends_whole(8 * SEC);
    });
}

/// Whoever was away for long has missed many leaderships.
#[test]
fn epochs_of_many_years_are_believed() {
    execution(3, plain, |w| {
        w.settled_with(&[A, B]);
        let years = Epoch(w.rng.between(1, 2_000_000_000));
        w.stray_frame(&[A, B], Message::State(Box::new(state(years, None))));
        w.crash_both(A);
        w.expect(3 * SEC, "B leads", |w| w.agreed() == Some(B));
        assert!(w.highest_epoch() > years);
        w.start_both(C);
        w.start_both(A);
        w.expect(8 * SEC, "all follow", |w| w.agreed() == Some(B) && w.equal());
        w.crash_both(B);
        w.expect(3 * SEC, "another node leads", |w| matches!(w.agreed(), Some(A | C)));
    });
}

/// The counter of pause mode can be counted further, whatever one frame says.
#[test]
fn x39_one_frame_does_not_pause_for_ever() {
    execution(3, plain, |w| {
        w.settled();
        let pause = Pause { counter: 1 << 48, node: w.node(B), paused: true };
        w.stray_frame(&[A, B, C], Message::State(Box::new(state(Epoch(1), Some(pause)))));
        w.run_for(SEC);
        for ask in [Ask::Pause { lasting: None }, Ask::Resume] {
            let asked = w.rng.below(3);
            let token = w.ask(asked, ask);
            w.expect(SEC, "an answer", |w| w.verdict(token) == Some(Verdict::Done));
            w.run_for(SEC);
            let paused = |w: &World, host: usize| w.running(host).core.view().paused;
            let all = (A..=C).all(|host| paused(w, host) == (ask == Ask::Pause { lasting: None }));
            assert!(all, "{ask:?} holds everywhere");
        }
        w.crash_both(A);
        w.expect(2 * SEC, "another node leads", |w| matches!(w.agreed(), Some(B | C)));
    });
}
