//! Executions of ELECTION 9 about pause mode: nobody fails over, and writes go on while the master lives.

use std::time::Duration;

use hive_election::frame::Verdict;
use hive_election::{Ask, NodeRole};

use crate::scenario::{A, B, C, execution, plain};
use crate::world::{Config, MS, SEC, World};

fn quorum(config: &mut Config) {
    config.quorum = 2;
}

impl World {
    /// Somebody pauses the hive, at any node, and all know it.
    fn pause_somewhere(&mut self) {
        let asked = self.rng.below(self.hosts.len());
        let token = self.ask(asked, Ask::Pause { lasting: None });
        self.expect(SEC, "paused", |w| w.verdict(token) == Some(Verdict::Done));
        self.run_for(SEC);
    }

    fn all_route_to(&self, master: usize) -> bool {
        (0..self.hosts.len()).all(|host| self.routes_to(host, master))
    }

    /// The sidecar beside the master restarts while the hive is paused: it has to lead again, and every
    /// node has to take writes, within this time of its start.
    fn restart_leader_paused(&mut self, within: u64) {
        self.pause_somewhere();
        self.crash_hive(A);
        self.moment(3 * SEC);
        self.start_hive(A);
        self.expect(within, "A leads again", |w| w.agreed() == Some(A) && w.all_route_to(A));
        let asked = self.now;
        let served = |w: &World, host: usize| w.clients.last_ack[host] >= asked;
        for host in [A, B, C] {
            // With a quorum a write waits until the new lease has reached this node.
            let mut tries = 0..10;
            while !served(self, host) {
                assert!(tries.next().is_some(), "no write through {}", crate::story::name(host));
                self.try_write(host);
                self.run_until(20 * MS, |w| served(w, host));
            }
        }
        assert_eq!(self.masters_announced(), 1);
    }
}

/// The copies of an idle hive are equal: nothing but the right to lead tells the nodes apart.
#[test]
fn x37_an_idle_hives_leader_restarts_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        w.restart_leader_paused(800 * MS);
        w.ends_whole(6 * SEC);
    });
}

/// Without a lease nobody may write, so the time until the restarted node leads is an outage: what the
/// old lease takes to end, and no more.
#[test]
fn x37_the_same_with_a_quorum() {
    execution(3, quorum, |w| {
        w.settled_together();
        if w.rng.chance(1, 2) {
            w.start_writers();
        }
        w.restart_leader_paused(1_800 * MS);
        w.ends_whole(6 * SEC);
    });
}

/// Several sidecars restart at once, as a rollout of a new image does it, and the last one that knew of
/// the pause is gone: no other Redis may become master all the same.
fn several_restart(w: &mut World) {
    w.pause_somewhere();
    let kept = w.data(A);
    for host in [A, B, C] {
        if host == A || w.rng.chance(2, 3) {
            w.crash_hive(host);
            w.moment(200 * MS);
        }
    }
    w.moment(2 * SEC);
    for host in [B, C, A] {
        w.start_hive(host);
        w.moment(300 * MS);
    }
    w.expect(4 * SEC, "A leads again", |w| w.agreed() == Some(A) && w.all_route_to(A));
    assert_eq!(w.masters_announced(), 1);
    w.ends_with(4 * SEC, kept);
}

#[test]
fn x37_several_sidecars_restart_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        several_restart(w);
    });
}

#[test]
fn x37_several_sidecars_restart_with_a_quorum() {
    execution(3, quorum, |w| {
        w.settled_together();
        several_restart(w);
    });
}

/// Another node leads for the master when the pause begins: its sidecar restarts, or the master's returns.
#[test]
fn x37_an_acting_leader_restarts_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        w.crash_hive(A);
        w.expect(3 * SEC, "an acting leader", |w| w.leaders() == 1);
        let acting = if w.role(B) == Some(NodeRole::Leader) { B } else { C };
        let token = w.ask(acting, Ask::Pause { lasting: None });
        w.expect(SEC, "paused", |w| w.verdict(token) == Some(Verdict::Done));
        w.run_for(400 * MS);
        w.crash_hive(acting);
        w.moment(SEC);
        w.start_hive(A);
        w.moment(SEC);
        w.start_hive(acting);
        w.expect(4 * SEC, "A leads again", |w| w.agreed() == Some(A) && w.all_route_to(A));
        assert_eq!(w.masters_announced(), 1);
        w.ends_whole(4 * SEC);
    });
}

#[test]
fn x37_the_leaders_hive_restarts_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        let asked = w.rng.below(3);
        let token = w.ask(asked, Ask::Pause { lasting: None });
        w.expect(SEC, "paused", |w| w.verdict(token) == Some(Verdict::Done));
        w.run_for(SEC);
        w.crash_hive(A);
        let span = w.rng.between(50 * MS, 6 * SEC);
        w.always(span, "writes go on", |w| w.routes_to(B, A) && w.routes_to(C, A));
        w.start_hive(A);
        w.always(4 * SEC, "writes go on", |w| w.routes_to(B, A) && w.routes_to(C, A));
        assert!(w.routes_to(A, A), "A's own clients are served again");
        assert_eq!(w.masters_announced(), 1);
        let token = w.ask(C, Ask::Resume);
        w.expect(SEC, "resumed", |w| w.verdict(token) == Some(Verdict::Done));
        w.ends_whole(6 * SEC);
    });
}

#[test]
fn x37_nobody_fails_over_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        let kept = w.data(B);
        w.ask(B, Ask::Pause { lasting: None });
        w.run_for(SEC);
        w.crash_redis(A);
        w.always(8 * SEC, "no other master", |w| !w.is_master(B) && !w.is_master(C));
        w.start_redis(A);
        w.always(3 * SEC, "no empty master", |w| (A..=C).all(|host| !w.is_master(host)));
        w.ask(C, Ask::Resume);
        w.ends_with(8 * SEC, kept);
    });
}

/// The node that was asked and the leader may die: every node ends the pause by itself, and then one of them
/// replaces the master that was lost.
#[test]
fn x37_a_pause_with_an_end_needs_nobody_to_end_it() {
    execution(3, plain, |w| {
        w.settled();
        let lasting = Some(Duration::from_secs(5));
        let asked = w.rng.below(3);
        let token = w.ask(asked, Ask::Pause { lasting });
        w.expect(SEC, "paused", |w| w.verdict(token) == Some(Verdict::Done));
        w.run_for(SEC);
        w.crash_both(A);
        w.always(3 * SEC, "no other master", |w| !w.is_master(B) && !w.is_master(C));
        w.expect(4 * SEC, "another node leads", |w| matches!(w.agreed(), Some(B | C)));
        let paused = |w: &World, host: usize| w.running(host).core.view().paused;
        assert!(!paused(w, B) && !paused(w, C));
    });
}

/// A and C lead, each on its side, when the hive is paused; or C has forgotten the pause, because its sidecar restarted while it
/// was cut off. When they meet, one of them remains.
#[test]
fn x96_two_leaders_meet_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        let forgets = w.rng.chance(1, 2);
        if forgets {
            w.pause_somewhere();
        }
        w.isolate(C, true, true);
        if forgets {
            w.crash_hive(C);
            w.moment(SEC);
            w.start_hive(C);
        }
        w.expect(12 * SEC, "C leads alone", |w| w.role(C) == Some(NodeRole::Leader));
        if !forgets {
            let token = w.ask(A, Ask::Pause { lasting: None });
            w.expect(SEC, "paused", |w| w.verdict(token) == Some(Verdict::Done));
        }
        w.write_some(C, 20);
        w.write_some(A, 60);
        w.expect(SEC, "B has all", |w| w.replicates(B, A));
        let kept = w.data(A);
        w.mend();
        w.expect(3 * SEC, "one of them remains", |w| w.leaders() == 1 && w.all_route_to(A));
        w.expect(SEC, "one master", |w| !w.is_master(C));
        // The proxies of A may learn only now that they hold their clients for the comparison.
        w.run_for(20 * MS);
        w.always(5 * SEC, "it stays", |w| w.all_route_to(A) && !w.is_master(C));
        w.ask(C, Ask::Resume);
        w.ends_with(15 * SEC, kept);
    });
}

/// The leader hears of the pause before it has ordered the successor to lead: nothing moves.
#[test]
fn x100_a_pause_undoes_a_switchover() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        let asked = w.ask(A, Ask::Switchover { to: None });
        let changes = |w: &World| !w.running(A).core.view().change.is_empty();
        w.expect(SEC, "it begins", changes);
        w.moment(3 * MS);
        if !changes(w) {
            return;
        }
        let token = w.ask(A, Ask::Pause { lasting: None });
        w.expect(SEC, "it is undone", |w| w.verdict(asked).is_some_and(|it| it != Verdict::Done));
        assert_eq!(w.verdict(token), Some(Verdict::Done));
        w.expect(SEC, "A leads", |w| w.agreed() == Some(A));
        assert_eq!(w.masters_announced(), 1);
        w.ends_whole(SEC);
    });
}

/// Another node hears of it first, at any moment of the switchover.
#[test]
fn x100_a_pause_begins_during_a_switchover() {
    let tune = |config: &mut Config| (config.quorum, config.min_replicas) = (2, 2);
    execution(3, tune, |w| {
        w.settled_together();
        let leader = w.agreed().expect("they agree");
        w.start_writers();
        w.ask(leader, Ask::Switchover { to: None });
        w.moment(12 * MS);
        let asked = w.rng.below(3);
        w.ask(asked, Ask::Pause { lasting: None });
        w.expect(3 * SEC, "all replicate from one master", |w| w.agreed().is_some());
        w.ends_whole(SEC);
    });
}

/// The same while the others elect a new master: there is none until the end of the pause, or it has its replica.
#[test]
fn x100_a_pause_begins_during_a_failover() {
    execution(3, plain, |w| {
        w.settled();
        w.crash_both(A);
        w.moment(30 * MS);
        let asked = w.rng.between(B as u64, C as u64 + 1) as usize;
        let token = w.ask(asked, Ask::Pause { lasting: None });
        w.run_for(3 * SEC);
        let masters = (A..=C).filter(|host| w.is_master(*host)).count();
        assert!(masters == 0 || w.agreed().is_some(), "a master without its replica");
        assert_eq!(w.verdict(token), Some(Verdict::Done));
        w.ask(asked, Ask::Resume);
        w.ends_whole(6 * SEC);
    });
}

/// Two data sets that never were one meet in a pause that outlasts everything that the nodes remember of each other.
/// Meanwhile most keys of the winner expire.
#[test]
fn x101_a_verdict_outlives_a_long_pause() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 60);
        w.isolate(C, true, true);
        w.crash_both(C);
        w.run_for(SEC);
        w.start_both(C);
        w.expect(20 * SEC, "C begins anew", |w| w.role(C) == Some(NodeRole::Leader));
        w.write_some(C, 20);
        w.ask(A, Ask::Pause { lasting: None });
        w.run_for(SEC);
        w.mend();
        w.expect(3 * SEC, "A wins", |w| w.leaders() == 1 && w.all_route_to(A));
        w.expect(SEC, "one master", |w| !w.is_master(C));
        w.expire(A, 55);
        let pause = w.rng.between(30, 200) * SEC;
        w.run_for(pause);
        let kept = w.data(A);
        let asked = w.rng.below(3);
        w.ask(asked, Ask::Resume);
        w.always(5 * SEC, "A stays master", |w| w.is_master(A));
        w.ends_with(10 * SEC, kept);
    });
}

/// The sidecar beside the master does not come back for a while: another node leads for it, with the same master.
fn leader_is_lost_paused(w: &mut World) {
    w.pause_somewhere();
    w.crash_hive(A);
    w.expect(3 * SEC, "another node leads", |w| w.leaders() == 1);
    for host in [B, C] {
        let asked = w.now;
        w.write_some(host, 20);
        assert!(w.clients.last_ack[host] >= asked, "no write through {}", crate::story::name(host));
    }
    w.always(5 * SEC, "A stays master", |w| w.routes_to(B, A) && w.routes_to(C, A));
    w.start_hive(A);
    w.expect(3 * SEC, "A leads again", |w| w.agreed() == Some(A) && w.all_route_to(A));
    assert_eq!(w.masters_announced(), 1);
    w.ends_whole(SEC);
}

#[test]
fn x102_the_leaders_sidecar_is_lost_in_pause_mode() {
    execution(3, plain, |w| {
        w.settled();
        leader_is_lost_paused(w);
    });
}

#[test]
fn x102_the_same_with_a_quorum() {
    execution(3, quorum, |w| {
        w.settled_together();
        leader_is_lost_paused(w);
    });
}
