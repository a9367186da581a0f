//! Planned changes of the master, which must lose no write and pause clients briefly (ELECTION 6).

use std::ops::RangeInclusive;

use hive_election::{AdminRequest, AdminResult, MovePolicy, RedisOrder, Route};
use hive_simulation::hosts::host_ip;
use hive_simulation::network::{DnsMode, PathState, Ports};
use hive_simulation::scenario::{A, B, C, D, E, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, Micros, SEC, SimConfig, World};

use crate::executions::{frequent_writes, move_policy, one_sync_replica, take_master_changes};

/// Asks the node `at` for a switchover, to a given host or to any. Returns the token.
fn request_switchover(w: &mut World, at: usize, to: Option<usize>) -> u64 {
    let to = to.map(|to| w.hosts[to].ip);
    w.admin_request(at, AdminRequest::Switchover { to })
}

/// Whether any node holds its clients for a switchover.
fn any_holds_clients(w: &World) -> bool {
    w.hosts.iter().any(|machine| {
        machine
            .sidecar
            .as_ref()
            .is_some_and(|sidecar| matches!(sidecar.route, Route::HoldAtMaster { .. }))
    })
}

/// Starts a hive with clients and a switchover, and returns when A has ordered its successor to
/// lead.
fn run_until_transfer_sent(w: &mut World) {
    w.start_hive();
    w.start_writers();
    w.run_up_to(SEC);
    let orders = w.invariants.transfers.len();
    request_switchover(w, A, None);
    w.expect(2 * SEC, "the order to lead is sent", |w| w.invariants.transfers.len() > orders);
}

/// The host that was last ordered to lead.
fn successor(w: &World) -> usize {
    w.invariants.transfers.last().expect("an order was sent").to
}

/// A switchover under load causes no client error, no full sync, no disconnected session, and no
/// pause of more than 60 ms.
#[test]
fn a_switchover_loses_nothing_and_pauses_for_milliseconds() {
    run_on_hive(3, frequent_writes, |w| {
        w.start_writers();
        w.run_for(SEC);
        let (errors, syncs) = (w.clients.errors, w.invariants.full_syncs);
        w.clients.longest_gap = 0;
        let target = w.rng.below(3);
        let (token, started) = (request_switchover(w, target, Some(C)), w.now);
        w.expect(3 * SEC, "C leads", |w| w.agreed_leader() == Some(C));
        w.expect_answer(SEC, token, AdminResult::Done);
        let late = w.now - started;
        assert!(late <= 60 * MS, "agreed after {} ms", late / MS);
        let (longest_gap, errors) = (w.clients.longest_gap / MS, w.clients.errors - errors);
        assert!(longest_gap <= 60, "a pause of {longest_gap} ms");
        assert!(errors == 0, "{errors} clients saw an error");
        assert_eq!(w.invariants.full_syncs, syncs, "every resync is partial");
        for host in [A, B, C] {
            let move_policy = move_policy(w, host);
            assert_eq!(move_policy, MovePolicy::Lossless, "all sessions move at {host}");
        }
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// A switchover between sites with round trips of 80 ms. The time limits of its steps must allow
/// for that latency, or it would always be undone.
#[test]
fn a_switchover_between_distant_sites_is_not_undone() {
    run_on_hive(3, frequent_writes, |w| {
        w.net.extra_latency = 40 * MS;
        w.start_writers();
        w.run_for(3 * SEC);
        w.run_up_to(2 * SEC);
        w.clients.longest_gap = 0;
        let target = w.rng.below(3);
        let token = request_switchover(w, target, Some(C));
        w.expect_answer(3 * SEC, token, AdminResult::Done);
        w.expect(SEC, "C leads", |w| w.agreed_leader() == Some(C));
        let longest_gap = w.clients.longest_gap / MS;
        assert!(longest_gap <= 600, "a pause of {longest_gap} ms");
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// A switchover is requested right after the start. A master may begin to feed a new replica a
/// second after the replica reports its link as up. The leader must wait for that before it holds
/// clients, or the switchover would be undone.
#[test]
fn a_switchover_right_after_the_start_is_not_undone() {
    run_scenario(3, frequent_writes, |w| {
        (A..=C).for_each(|host| w.start_node(host));
        w.expect(15 * SEC, "one leads, all follow", |w| w.agreed_leader().is_some());
        let master = w.agreed_leader().expect("the nodes agree");
        w.start_writers();
        // The leader must first hear that the replicas have copies.
        w.run_for(200 * MS);
        w.run_up_to(300 * MS);
        w.clients.longest_gap = 0;
        let target = w.rng.below(3);
        let token = request_switchover(w, target, None);
        w.expect_answer(4 * SEC, token, AdminResult::Done);
        w.expect(SEC, "another node leads", |w| w.agreed_leader().is_some_and(|at| at != master));
        let longest_gap = w.clients.longest_gap / MS;
        assert!(longest_gap <= 60, "a pause of {longest_gap} ms");
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// A frozen replica returns. The master only counts it for `min-replicas-to-write` a while later,
/// so raising that setting at once would refuse writes.
#[test]
fn no_write_is_refused_when_a_replica_comes_back() {
    let configure = |config: &mut SimConfig| config.min_replicas = 1;
    run_scenario(2, configure, |w| {
        w.start_hive();
        w.run_for(4 * SEC);
        assert_eq!(w.hosts[A].redis.min_replicas, 1);
        w.start_writer(A);
        let duration = w.rng.between(11, 16) * SEC;
        w.freeze_redis(B, duration);
        if w.rng.chance(1, 2) {
            w.freeze_sidecar(B, duration);
        }
        w.run_for(duration + 2 * SEC);
        assert_eq!(w.clients.errors, 0, "writes were refused");
        w.expect(8 * SEC, "a write needs the replica again", |w| {
            w.hosts[A].redis.min_replicas == 1
        });
        w.run_for(2 * SEC);
        assert_eq!(w.clients.errors, 0, "writes were refused");
    });
}

/// A pause undoes a switchover whose master is already detached. Its promotion disconnects the
/// replicas, so it must not refuse writes for `min-replicas-to-write` until they are back.
#[test]
fn no_write_is_refused_after_an_undone_switchover() {
    let without_quorum = |config: &mut SimConfig| config.min_replicas = 1;
    for configure in [without_quorum, quorum_with_min_replicas, one_sync_replica] {
        run_scenario(3, configure, |w| {
            let master = start_switchover_with_min_replicas(w);
            w.expect(SEC, "the master is detached", |w| w.is_detached(master));
            w.admin_request(master, AdminRequest::Pause { duration: None });
            assert_serves_again(w, master);
        });
    }
}

/// The successor dies with its order to lead, and the old master is elected again. Clients must
/// wait until it has a replica, as after any election.
#[test]
fn no_write_is_refused_when_the_old_master_is_elected_again() {
    run_scenario(3, quorum_with_min_replicas, |w| {
        let master = start_switchover_with_min_replicas(w);
        w.expect(SEC, "the order to lead is sent", |w| !w.invariants.transfers.is_empty());
        w.crash_node(successor(w));
        assert_serves_again(w, master);
    });
}

fn quorum_with_min_replicas(config: &mut SimConfig) {
    (config.quorum, config.min_replicas) = (2, 1);
}

/// Waits until a write needs a replica, and requests a switchover under load. Returns the master.
fn start_switchover_with_min_replicas(w: &mut World) -> usize {
    (A..=C).for_each(|host| w.start_node(host));
    w.expect(30 * SEC, "all follow", World::copies_equal);
    w.run_for(4 * SEC);
    let master = w.agreed_leader().expect("the nodes agree");
    assert_eq!(w.hosts[master].redis.min_replicas, 1);
    w.config.write_interval = MS;
    w.start_writers();
    w.run_up_to(100 * MS);
    request_switchover(w, master, None);
    master
}

/// Waits until the detached `master` is promoted again, and lets its replicas reconnect 100 ms late.
/// It must refuse no write, and need a replica again in the end.
fn assert_serves_again(w: &mut World, master: usize) {
    w.expect(5 * SEC, "the master is promoted", |w| w.is_master(master));
    (A..=C).filter(|host| *host != master).for_each(|host| w.freeze_redis(host, 50 * MS));
    w.expect(5 * SEC, "the master is back", |w| w.agreed_master() == Some(master));
    w.run_for(100 * MS);
    assert_eq!(w.clients.refused, 0, "writes were refused");
    w.stop_writers();
    w.expect(4 * SEC, "a write needs a replica", |w| w.hosts[master].redis.min_replicas == 1);
    w.assert_converges_without_loss(3 * SEC);
}

/// The successor hears of the leader's resignation through another node, before the order to lead
/// arrives. It must wait for the order instead of starting an election.
#[test]
fn a_successor_waits_for_its_order() {
    run_on_hive(3, frequent_writes, |w| {
        w.run_for(SEC);
        let (token, vote_requests) =
            (request_switchover(w, A, Some(C)), w.invariants.vote_requests);
        w.expect(SEC, "C holds", |w| {
            w.hosts[C]
                .sidecar
                .as_ref()
                .is_some_and(|it| matches!(it.route, Route::HoldAtMaster { .. }))
        });
        // C's confirmation of the hold is on its way. All later frames from A to C are delayed.
        w.delay_frames(A, C, 25 * MS);
        w.expect(SEC, "C leads", |w| w.agreed_leader() == Some(C));
        w.expect_answer(SEC, token, AdminResult::Done);
        assert_eq!(w.invariants.vote_requests, vote_requests, "no node requested votes");
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// The successor's Redis does not answer the leader's first probe. No client is held yet, so the
/// leader probes again instead of failing the switchover.
#[test]
fn a_successor_that_is_slow_at_first_is_asked_again() {
    run_scenario(3, default_config, |w| successor_is_silent_at_first(w, PathState::Dropped, 2..=3));
}

/// Probes of the successor's Redis fail at once with "no route to host". The leader must wait
/// between its retries instead of probing in a tight loop.
#[test]
fn a_successor_without_a_route_is_asked_again_after_a_while() {
    run_scenario(3, default_config, |w| successor_is_silent_at_first(w, PathState::NoRoute, 3..=6));
}

/// Blocks the leader's path to the successor's Redis for the first 400 ms of a switchover.
/// `expected_probes` is how often the leader may probe that Redis in this time, including the
/// regular probe that it sends every two seconds.
fn successor_is_silent_at_first(
    w: &mut World,
    path: PathState,
    expected_probes: RangeInclusive<u64>,
) {
    w.start_hive();
    w.block_redis_port(A, C, path);
    let probes =
        |w: &World| w.invariants.probes.get(&(A, w.redis_addr(C))).copied().unwrap_or_default();
    let before = probes(w);
    let token = request_switchover(w, A, Some(C));
    w.run_for(400 * MS);
    assert!(!any_holds_clients(w), "no client is held meanwhile");
    let probes = probes(w) - before;
    assert!(expected_probes.contains(&probes), "{probes} probes");
    w.block_redis_port(A, C, PathState::Open);
    w.expect_answer(SEC, token, AdminResult::Done);
    w.expect(SEC, "C leads", |w| w.agreed_leader() == Some(C));
    w.assert_converges_without_loss(3 * SEC);
}

/// The node with the oldest Redis is chosen as the successor, because older versions cannot
/// replicate from newer ones. The reported text must explain that choice.
#[test]
fn the_oldest_version_takes_over() {
    run_on_hive(3, default_config, |w| {
        for host in [A, B] {
            w.hosts[host].redis.version.minor = 4;
        }
        w.run_for(2 * SEC);
        request_switchover(w, A, None);
        w.expect(3 * SEC, "C leads", |w| w.agreed_leader() == Some(C));
        let reason =
            w.running_sidecar(A).switchover_steps.first().expect("A reports the switchover");
        assert!(reason.contains("7.0.15") && !reason.contains("7.4."), "{reason}");
    });
}

/// A switchover to an unknown or stopping node, in a pause, or during another switchover is refused
/// with the matching result, instead of starting and moving the master.
#[test]
fn a_switchover_that_cannot_be_is_refused() {
    run_on_hive(3, default_config, |w| {
        let before = w.leaderships_started();
        let unknown = w.admin_request(B, AdminRequest::Switchover { to: Some(host_ip(240, 0)) });
        w.expect_answer(10 * SEC, unknown, AdminResult::Ineligible);
        w.stop_sidecar(C);
        w.run_for(10 * MS);
        let stops = request_switchover(w, A, Some(C));
        w.expect_answer(10 * SEC, stops, AdminResult::Ineligible);
        assert_eq!(w.leaderships_started(), before, "nothing moved");
        w.run_for(3 * SEC);
        w.start_node(C);
        w.expect(10 * SEC, "C is back", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        w.run_for(2 * SEC);
        let pause = w.admin_request(C, AdminRequest::Pause { duration: None });
        w.expect_answer(10 * SEC, pause, AdminResult::Done);
        w.run_for(SEC);
        let paused = request_switchover(w, B, None);
        w.expect_answer(10 * SEC, paused, AdminResult::Conflict);
        let resume = w.admin_request(B, AdminRequest::Resume);
        w.expect_answer(10 * SEC, resume, AdminResult::Done);
        w.run_for(SEC);
        let first = request_switchover(w, A, Some(B));
        let second = request_switchover(w, A, Some(C));
        w.expect(10 * SEC, "both requests are answered", |w| {
            w.admin_result(first) == Some(AdminResult::Done)
                && w.admin_result(second) == Some(AdminResult::Conflict)
        });
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The successor is cut off just when the order to lead is sent. The old leader cannot know whether
/// the order arrived, and the hive must still end with one master and all data.
#[test]
fn a_link_that_breaks_right_after_the_order_leaves_one_master() {
    run_scenario(3, default_config, |w| {
        run_until_transfer_sent(w);
        let (to, expected) = (successor(w), w.data(A));
        w.stop_writers();
        w.run_up_to(600);
        if w.rng.chance(1, 2) {
            w.partition(A, to, Ports::Peer);
        } else {
            w.isolate(to, Ports::Both);
        }
        w.run_up_to(4 * SEC);
        w.heal_network();
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// The successor freezes and reads the order to lead late, perhaps after another election. A stale
/// order must not make a second master.
#[test]
fn a_stale_order_makes_no_second_master() {
    run_scenario(3, default_config, |w| {
        run_until_transfer_sent(w);
        let to = successor(w);
        let duration = w.rng.between(50 * MS, 3 * SEC);
        w.freeze_sidecar(to, duration);
        if w.rng.chance(1, 2) {
            w.freeze_redis(to, duration);
        }
        w.run_for(duration + SEC);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The leader dies while all clients are held for its switchover. The hold must end by itself, or
/// the clients would wait forever.
#[test]
fn a_hold_ends_by_itself_when_the_leader_dies() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        request_switchover(w, A, None);
        w.expect(2 * SEC, "clients are held", any_holds_clients);
        w.run_up_to(8 * MS);
        let expected = w.data(B);
        let sidecar_only = w.rng.chance(1, 2);
        if sidecar_only {
            w.crash_sidecar(A);
        } else {
            w.crash_node(A);
        }
        w.run_for(1_500 * MS);
        assert!(!any_holds_clients(w), "clients are still held for a dead leader");
        w.expect(6 * SEC, "another node leads", |w| w.agreed_leader().is_some());
        if sidecar_only {
            w.assert_converges_without_loss(6 * SEC);
        } else {
            w.assert_converges_to(6 * SEC, expected);
        }
    });
}

/// A node with priority 0 holds the only copy, and B's Redis cannot be promoted. The first node
/// must lead until C can take over, without interrupting clients again and again to try B.
#[test]
fn a_low_priority_node_leads_while_no_other_can() {
    run_scenario(3, default_config, |w| {
        w.hosts[A].priority = 0;
        w.hosts[B].cannot_promote = true;
        w.start_hive_on(&[A]);
        w.start_node(B);
        w.start_writers();
        w.run_for(25 * SEC);
        let tried = w.invariants.transfers.len();
        assert!(tried <= 2, "B was ordered to lead {tried} times");
        w.expect(2 * SEC, "A has the master", |w| w.agreed_master() == Some(A));
        w.start_node(C);
        w.expect(12 * SEC, "C takes over", |w| w.agreed_master() == Some(C));
        w.assert_converges_without_loss(3 * SEC);
    });
}

/// An acting leader moves the master, and a fault strikes at each step of that switchover. No step
/// may leave two masters or lose a write.
#[test]
fn no_fault_in_the_switchover_of_an_acting_leader_leaves_two_masters() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        w.crash_sidecar(A);
        w.expect(3 * SEC, "an acting leader leads", |w| w.leader_count() == 1);
        let acting_leader = if w.leads(B) { B } else { C };
        match w.rng.below(4) {
            0 => w.expect(8 * SEC, "clients are held", any_holds_clients),
            1 => w.expect(8 * SEC, "writes wait", |w| w.hosts[A].redis.paused_until > w.now),
            2 => w.expect(8 * SEC, "the old master follows", |w| !w.is_master(A)),
            _ => w.expect(8 * SEC, "the new master", |w| w.is_master(B) || w.is_master(C)),
        }
        w.run_up_to(3 * MS);
        match w.rng.below(5) {
            0 => w.start_sidecar(A),
            1 => w.crash_sidecar(acting_leader),
            2 => w.freeze_sidecar(acting_leader, 1_500 * MS),
            3 => w.partition(A, acting_leader, Ports::Both),
            _ => {
                w.start_sidecar(A);
                w.freeze_sidecar(acting_leader, 400 * MS);
            }
        }
        w.run_up_to(3 * SEC);
        w.heal_network();
        w.start_sidecar(A);
        w.start_sidecar(acting_leader);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// Checks the model of Redis: a master that is made a replica of its own replica keeps its data,
/// and resyncs partially once that replica is promoted. Switchovers rely on both.
#[test]
fn a_circle_of_replicas_moves_nothing() {
    run_on_hive(3, default_config, |w| {
        (A..=C).for_each(|host| w.crash_sidecar(host));
        let (expected, offset) = (w.data(A), w.hosts[A].redis.offset);
        let syncs = w.invariants.full_syncs;
        let to = w.redis_addr(B);
        w.send_external_order(A, RedisOrder::Follow(to));
        w.run_for(SEC);
        assert!(
            (A..=C).all(|host| w.data(host) == expected && w.hosts[host].redis.offset == offset)
        );
        w.send_external_order(B, RedisOrder::Promote { was_empty: false });
        w.run_for(2 * SEC);
        assert!(w.is_caught_up(A, B) && w.is_caught_up(C, A));
        assert_eq!(w.invariants.full_syncs, syncs, "every resync is partial");
    });
}

/// Runs one switchover for each ordered pair of nodes. From a random moment of it, the frames from
/// the first node to the second are delayed by up to `max_delay`. Every node must report each
/// switchover as planned.
fn switchovers_with_late_frames(w: &mut World, max_delay: Micros) {
    w.start_hive();
    w.start_writers();
    let paths = (A..=D).flat_map(|from| (A..=D).map(move |to| (from, to)));
    for (from, to) in paths.filter(|(from, to)| from != to) {
        w.run_for(2 * SEC);
        let (before, target) = (w.agreed_leader(), w.rng.below(4));
        let token = w.admin_request(target, AdminRequest::Switchover { to: None });
        w.run_up_to(15 * MS);
        let duration = w.rng.between(0, max_delay);
        w.delay_frames(from, to, duration);
        w.expect_answer(3 * SEC, token, AdminResult::Done);
        w.expect(SEC, "another node leads", |w| {
            w.agreed_leader().is_some() && w.agreed_leader() != before
        });
        assert_eq!(
            take_master_changes(w),
            [A, B, C, D].map(|host| (host, true)),
            "late: {from} to {to}"
        );
    }
}

/// Every node reports a switchover as planned. Otherwise the alert for flapping, which counts
/// failovers, would fire during a rollout.
#[test]
fn every_node_reports_a_switchover_as_planned() {
    run_scenario(4, frequent_writes, |w| switchovers_with_late_frames(w, 0));
}

/// A node that hears of the new leader before the old leader's frames arrive must still report the
/// change as planned.
#[test]
fn every_node_reports_it_as_planned_when_frames_are_late() {
    run_scenario(4, frequent_writes, |w| switchovers_with_late_frames(w, 30 * MS));
    run_scenario(4, frequent_writes, |w| switchovers_with_late_frames(w, 300 * MS));
}

/// One node has a better copy from the other side of a partition, and still does not reach the leader.
/// A switchover cannot know of that copy. As after any split brain, the writes of one side remain.
#[test]
fn a_switchover_ignores_a_better_copy_that_the_leader_does_not_reach() {
    run_on_hive(4, default_config, |w| {
        w.partition_groups(&[A, B], &[C, D]);
        w.expect(5 * SEC, "the other side has a leader", |w| w.leads(C) || w.leads(D));
        let (leader, replica) = if w.leads(C) { (C, D) } else { (D, C) };
        w.run_for(3 * SEC);
        w.write_some(leader, 50);
        let sides = [w.data(A), w.data(replica)];
        // A sidecar that wakes listens first, so it learns of A before it could elect itself.
        w.freeze_sidecar(replica, 1_500 * MS);
        w.crash_node(leader);
        w.heal_network();
        w.partition(A, replica, Ports::Peer);
        w.run_for(4 * SEC);
        assert!(w.leads(A) && w.is_detached(replica));
        request_switchover(w, A, Some(B));
        w.expect(SEC, "the master moves", |w| w.is_master(B));
        w.heal_network();
        w.start_node(leader);
        w.expect(10 * SEC, "all copies are equal", World::copies_equal);
        assert!(sides.iter().any(|side| w.history.is_prefix(*side, w.data(A))));
    });
}

/// B is cut off from the leader, and DNS has told neither B nor C of the other. After a switchover to C,
/// both lead the same epoch. They have the same master, so no write is lost.
#[test]
fn two_nodes_that_do_not_know_each_other_lead_with_the_same_master() {
    run_on_hive(2, default_config, |w| {
        w.dns.set_all_modes(DnsMode::Failing);
        w.dns.set_mode(A, DnsMode::Live);
        w.partition(A, B, Ports::Peer);
        w.run_for(3 * SEC);
        assert_eq!(w.new_pod(), Some(C));
        w.expect_in_sync(C);
        w.start_writers();
        request_switchover(w, A, Some(C));
        w.expect(3 * SEC, "both lead", |w| w.leads(B) && w.leads(C) && w.routes_to(B, C));
        w.dns.set_all_modes(DnsMode::Live);
        w.heal_network();
        w.run_for(3 * SEC);
        w.stop_writers();
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// C cannot read either new master, so it waits before it follows. D has an old copy and reaches only C.
/// At the second switchover D is already a candidate, so its wait for C begins together with C's own.
#[test]
fn a_stale_copy_is_not_promoted_while_a_better_one_waits_to_follow() {
    run_on_hive(5, default_config, |w| {
        for (one, other) in [(D, A), (D, B), (D, E), (C, B), (C, E)] {
            w.partition(one, other, Ports::Both);
        }
        w.write_some(A, 5);
        w.run_for(1_500 * MS);
        for (old, new) in [(A, B), (B, E)] {
            request_switchover(w, old, Some(new));
            w.expect(3 * SEC, "the successor leads", |w| w.leads(new));
            w.assert_always(1_500 * MS, "D does not lead", |w| !w.leads(D));
        }
    });
}
