//! Executions of ELECTION 9 about reach: who is better placed leads.

use hive_election::frame::Verdict;
use hive_election::{Ask, Input, NodeRole};

use crate::network::Path;
use crate::scenario::{A, B, C, D, execution, plain};
use crate::world::{SEC, World};

fn shut_port_of_the_master(w: &mut World, path: Path) {
    w.settled();
    w.start_writers();
    w.moment(SEC);
    [B, C].into_iter().for_each(|client| w.shut_door(client, A, path));
    w.stop_writers();
    w.run_for(100_000);
    let kept = w.data(B);
    w.expect(7 * SEC, "another one leads", |w| {
        let leader = w.agreed();
        leader == Some(B) || leader == Some(C)
    });
    w.start_writers();
    w.always(5 * SEC, "and stays", |w| w.role(A) != Some(NodeRole::Leader));
    w.ends_with(2 * SEC, kept);
}

#[test]
fn x25_the_masters_redis_port_drops_what_comes() {
    execution(3, plain, |w| shut_port_of_the_master(w, Path::Dropped));
}

#[test]
fn x25_the_masters_redis_port_refuses_what_comes() {
    execution(3, plain, |w| shut_port_of_the_master(w, Path::Refused));
}

#[test]
fn x35_in_a_chain_one_in_the_middle_leads() {
    execution(4, plain, |w| {
        w.settled();
        w.start_writers();
        for (a, b) in [(A, C), (A, D), (B, D)] {
            w.part(a, b, true, false);
        }
        w.run_for(15 * SEC);
        // Where the first try came to nothing the next one is a minute later.
        w.expect(75 * SEC, "B or C leads", |w| {
            w.leaders() == 1
                && [B, C].into_iter().any(|host| w.role(host) == Some(NodeRole::Leader))
        });
        w.run_for(2 * SEC);
        let before = w.announcements();
        w.run_for(60 * SEC);
        assert_eq!(w.announcements(), before, "it stays there");
        w.mend();
        w.ends_whole(6 * SEC);
    });
}

#[test]
fn x24_the_leader_behind_a_broken_link_is_replaced_once() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        let before = w.announcements();
        w.part(A, B, true, false);
        w.run_for(120 * SEC);
        assert!(w.announcements() <= before + 1, "the master is passed to and fro");
        w.mend();
        w.ends_whole(5 * SEC);
    });
}

#[test]
fn x36_two_nodes_without_peer_ports_do_not_pass_the_master_to_and_fro() {
    execution(2, plain, |w| {
        w.settled();
        w.start_writers();
        w.cut(A, B, true, false, Path::Refused);
        w.cut(B, A, true, false, Path::Refused);
        w.always(150 * SEC, "the master stays", |w| w.is_master(A) && !w.is_master(B));
        w.mend();
        w.ends_whole(6 * SEC);
        assert_eq!(w.masters_announced(), 1);
    });
}

/// Only A can tell that nobody gets in at B.
#[test]
fn of_two_nodes_the_one_that_is_shut_is_of_no_use() {
    execution(2, plain, |w| {
        w.settled_with(&[A]);
        w.shut_door(A, B, Path::Dropped);
        w.start_both(B);
        w.expect(5 * SEC, "B has a copy", |w| w.agreed() == Some(A) && w.equal());
        w.always(20 * SEC, "only A is of use", |w| w.of_use(A) && !w.of_use(B));
        w.shut_door(A, B, Path::Open);
        w.expect(3 * SEC, "both are", |w| w.of_use(A) && w.of_use(B));
        w.shut_door(A, B, Path::Refused);
        w.expect(20 * SEC, "B is not any more", |w| !w.of_use(B));
        w.always(5 * SEC, "A is", |w| w.of_use(A));
        w.crash_both(A);
        w.expect(5 * SEC, "the last one serves", |w| w.agreed() == Some(B) && w.of_use(B));
    });
}

/// One of them has a broken network: it cannot be told which.
#[test]
fn of_two_nodes_that_cannot_use_each_other_one_stays_of_use() {
    execution(2, plain, |w| {
        w.settled();
        w.part(A, B, false, true);
        w.always(60 * SEC, "one of them is", |w| w.of_use(A) || w.of_use(B));
    });
}

/// B would win by its address. It has a copy, and nobody could get one from it.
#[test]
fn a_redis_that_refuses_all_other_nodes_makes_no_master() {
    execution(3, plain, |w| b_is_shut(w, Path::Refused));
}

#[test]
fn a_redis_that_is_silent_to_all_other_nodes_makes_no_master() {
    execution(3, plain, |w| b_is_shut(w, Path::Dropped));
}

fn b_is_shut(w: &mut World, path: Path) {
    w.settled();
    [A, C].into_iter().for_each(|client| w.shut_door(client, B, path));
    w.run_for(20 * SEC);
    w.crash_both(A);
    w.expect(5 * SEC, "C leads", |w| w.agreed() == Some(C));
    w.always(5 * SEC, "and stays", |w| w.is_master(C) && !w.is_master(B));
}

/// B received data while only C was cut off, so its link seemed to be slow when it was cut off too.
#[test]
fn x84_the_masters_redis_port_is_closed_to_one_node_after_the_other() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        w.shut_door(C, A, Path::Dropped);
        w.run_for(3 * SEC);
        w.moment(5 * SEC);
        // With some timings the leadership has moved by now.
        if w.is_master(A) {
            w.shut_door(B, A, Path::Dropped);
            w.hosts[A].redis.wrote(2 << 20);
        }
        w.expect(9 * SEC, "B leads", |w| w.agreed() == Some(B));
        w.ends_with(2 * SEC, w.data(B));
    });
}

/// A may not lead for 30 s after the first change. When it may, C has been ahead of B for a while.
#[test]
fn x86_a_second_follower_becomes_fit_while_the_first_one_is_ahead() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        [B, C].into_iter().for_each(|client| w.shut_door(client, A, Path::Dropped));
        w.expect(7 * SEC, "B or C leads", |w| w.agreed().is_some_and(|host| host != A));
        let (leader, other) = if w.agreed() == Some(B) { (B, C) } else { (C, B) };
        [B, C].into_iter().for_each(|client| w.shut_door(client, A, Path::Open));
        w.run_for(23 * SEC);
        w.moment(8 * SEC);
        w.stop_writers();
        w.run_for(100_000);
        let kept = w.data(other);
        [A, other].into_iter().for_each(|client| w.shut_door(client, leader, Path::Dropped));
        w.expect(7 * SEC, "another one leads", |w| w.agreed().is_some_and(|host| host != leader));
        w.ends_with(6 * SEC, kept);
    });
}

/// The sidecar of this host finds that its Redis refuses the commands of replicas.
fn refuses_replicas(w: &mut World, host: usize) {
    let (life, run_id) = (w.running(host).life, w.hosts[host].redis.run_id);
    w.deliver(host, life, Input::Feeds { run_id, replicas: false });
}

#[test]
fn a_master_that_refuses_new_replicas_hands_over() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        [A, B].into_iter().for_each(|host| refuses_replicas(w, host));
        w.expect(8 * SEC, "C leads", |w| w.agreed() == Some(C));
        w.always(5 * SEC, "only C is of use", |w| w.of_use(C) && !w.of_use(A) && !w.of_use(B));
        w.ends_whole(3 * SEC);
    });
}

#[test]
fn nodes_that_all_refuse_new_replicas_serve_and_switch_over() {
    execution(3, plain, |w| {
        w.settled();
        w.start_writers();
        (A..=C).for_each(|host| refuses_replicas(w, host));
        w.run_for(SEC);
        w.always(30 * SEC, "all are of use, and A stays", |w| {
            (A..=C).all(|host| w.of_use(host)) && w.agreed() == Some(A)
        });
        let token = w.ask(B, Ask::Switchover { to: None });
        w.expect(3 * SEC, "the switchover is done", |w| w.verdict(token) == Some(Verdict::Done));
        w.ends_whole(3 * SEC);
    });
}
