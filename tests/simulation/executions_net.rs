//! Executions of ELECTION 9 about partitions, one-way links, DNS and addresses.

use hive_election::NodeRole;

use crate::dns::DnsMode;
use crate::history::Dataset;
use crate::network::PathState;
use crate::scenario::{A, B, C, D, default_config, run_scenario};
use crate::world::{MS, SEC, World};

fn alone_behind_a_partition(w: &mut World, leaderless: bool) {
    let expected = create_two_lineages(w, leaderless);
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

/// The leader of the empty side hears nothing of C; C hears of it through the third node.
pub fn empty_leader_is_known_through_a_peer(w: &mut World) {
    let expected = create_two_lineages(w, true);
    let leader = if w.role(A) == Some(NodeRole::Leader) { A } else { B };
    w.heal_network();
    w.partition(leader, C, true, false);
    w.assert_always(4 * SEC, "C keeps its copy", |w| w.data(C) == expected);
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

/// C holds the data behind a partition, with or without a leader; A and B began anew. What C holds.
fn create_two_lineages(w: &mut World, leaderless: bool) -> Dataset {
    w.start_node(C);
    w.expect(15 * SEC, "the holder leads", |w| w.agreed_leader() == Some(C));
    w.write_some(C, 200);
    w.isolate(C, true, true);
    w.start_node(A);
    w.start_node(B);
    let empty_leads =
        |w: &World| w.role(A) == Some(NodeRole::Leader) || w.role(B) == Some(NodeRole::Leader);
    w.expect(25 * SEC, "the empty side bootstraps", empty_leads);
    w.run_for(SEC);
    w.write_some(A, 10);
    w.run_up_to(SEC);
    if leaderless {
        w.crash_sidecar(C);
        w.run_up_to(200 * MS);
        w.start_sidecar(C);
        w.run_up_to(200 * MS);
    }
    w.data(C)
}

#[test]
fn x1_data_behind_a_partition_win_over_an_empty_bootstrap() {
    run_scenario(3, default_config, |w| alone_behind_a_partition(w, false));
}

#[test]
fn x1_also_when_their_holder_comes_without_a_leader() {
    run_scenario(3, default_config, |w| alone_behind_a_partition(w, true));
}

#[test]
fn x1_also_when_the_other_leader_does_not_hear_it() {
    run_scenario(3, default_config, empty_leader_is_known_through_a_peer);
}

#[test]
fn x6_no_dns_no_leader() {
    run_scenario(3, default_config, |w| {
        w.dns.set_all_modes(DnsMode::Failing);
        (A..=C).for_each(|h| w.start_node(h));
        let starting = |w: &World| (A..=C).all(|h| w.role(h) == Some(NodeRole::Starting));
        w.assert_always(25 * SEC, "all are starting", starting);
        w.dns.set_all_modes(DnsMode::Live);
        w.expect(5 * SEC, "one leader", |w| w.agreed_leader().is_some());
        w.assert_converges_without_loss(5 * SEC);
        assert_eq!(w.masters_announced(), 1);
    });
}

/// `--peer` is given, too, and says enough.
#[test]
fn x6_a_service_that_does_not_exist_holds_up_no_fixed_peers() {
    run_scenario(
        3,
        |config| config.fixed_peers = true,
        |w| {
            w.dns.set_all_modes(DnsMode::NxDomain);
            w.start_hive();
            (A..=C).for_each(|host| w.crash_sidecar(host));
            w.run_up_to(SEC);
            (A..=C).for_each(|host| w.start_sidecar(host));
            w.expect(12 * SEC, "all agree again", |w| {
                w.agreed_leader().is_some() && w.copies_equal()
            });
            assert_eq!(w.masters_announced(), 1);
        },
    );
}

#[test]
fn x7_dns_shows_each_only_itself_at_first() {
    run_scenario(2, default_config, |w| {
        w.dns.set_all_modes(DnsMode::OnlySelf);
        w.start_node(A);
        w.run_up_to(50 * MS);
        w.start_node(B);
        w.run_for(300 * MS);
        w.dns.set_all_modes(DnsMode::Live);
        w.expect(8 * SEC, "one leader", |w| w.agreed_leader().is_some() && w.copies_equal());
        w.assert_always(2 * SEC, "it stays", |w| w.leader_count() == 1);
    });
}

#[test]
fn x11_two_copies_beat_an_isolated_higher_epoch() {
    run_scenario(4, default_config, isolated_higher_epoch);
}

/// C led alone, A led B and D in an earlier epoch and had more: A dies as C returns.
pub fn isolated_higher_epoch(w: &mut World) {
    w.start_hive();
    w.isolate(C, true, true);
    w.expect(6 * SEC, "C leads alone", |w| w.role(C) == Some(NodeRole::Leader));
    w.write_some(C, 3);
    w.write_some(A, 60);
    w.expect(SEC, "B and D have all", |w| w.is_caught_up(B, A) && w.is_caught_up(D, A));
    let expected = w.data(B);
    w.power_off(A);
    w.run_up_to(300 * MS);
    w.heal_network();
    w.assert_converges_to(12 * SEC, expected);
}

#[test]
fn x13_peer_port_cut_for_one_node_only() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        let syncs = w.invariants.full_syncs;
        w.isolate(C, true, false);
        w.assert_always(10 * SEC, "the master stays", |w| {
            w.is_master(A) && !w.is_master(B) && !w.is_master(C)
        });
        w.heal_network();
        w.assert_converges_without_loss(6 * SEC);
        assert_eq!((w.invariants.full_syncs, w.masters_announced()), (syncs, 1));
        assert!(w.leaderships_started() <= 6, "{} leaderships: it flaps", w.leaderships_started());
    });
}

#[test]
fn x19_two_leaders_whose_summaries_change() {
    run_scenario(4, default_config, |w| {
        w.start_hive();
        w.start_writers();
        for (a, b) in [(A, C), (A, D), (B, C), (B, D)] {
            w.partition(a, b, true, true);
        }
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.run_up_to(2 * SEC);
        w.heal_network();
        w.expect(6 * SEC, "one remains", |w| w.agreed_leader().is_some());
        assert_highest_epoch_leads(w);
    });
}

#[test]
fn x19_two_leaders_that_only_a_third_node_hears() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.isolate(C, true, true);
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.write_some(A, 5);
        // B hears both; A and C never hear each other.
        w.set_path(B, C, true, true, PathState::Open);
        w.set_path(C, B, true, true, PathState::Open);
        w.set_path(A, C, false, true, PathState::Open);
        w.set_path(C, A, false, true, PathState::Open);
        w.expect(8 * SEC, "one remains", |w| w.agreed_leader().is_some());
        w.assert_always(3 * SEC, "and stays", |w| w.leader_count() == 1);
        assert_highest_epoch_leads(w);
    });
}

fn assert_highest_epoch_leads(w: &mut World) {
    let leader = w.agreed_leader().expect("they agree");
    let leadership = w.running_sidecar(leader).observed.leadership.expect("a leader leads");
    assert_eq!(leadership.epoch, w.highest_epoch(), "its epoch is the highest");
    w.stop_writers();
    w.expect(4 * SEC, "all are equal", |w| w.agreed_leader().is_some() && w.copies_equal());
}

/// Only the loser's clients are cut: the others wait, and their sessions go on.
#[test]
fn x19_the_winner_keeps_its_clients() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        w.start_writers();
        w.isolate(C, true, true);
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.run_up_to(2 * SEC);
        let routes = [A, B].map(|host| w.running_sidecar(host).route_no);
        w.heal_network();
        w.expect(6 * SEC, "A remains", |w| w.agreed_leader() == Some(A));
        assert_eq!([A, B].map(|host| w.running_sidecar(host).route_no), routes, "clients were cut");
        w.stop_writers();
        w.expect(4 * SEC, "all are equal", |w| w.agreed_leader().is_some() && w.copies_equal());
    });
}

#[test]
fn x20_a_link_that_works_one_way() {
    run_scenario(2, default_config, one_way_link);
}

/// A hears B, B hears nothing.
pub fn one_way_link(w: &mut World) {
    w.start_hive();
    w.set_path(A, B, true, false, PathState::Dropped);
    w.run_for(6 * SEC);
    w.assert_always(5 * SEC, "one leader", |w| w.leader_count() == 1);
    assert_eq!(w.masters_announced(), 1);
    w.heal_network();
    w.assert_converges_without_loss(6 * SEC);
}

#[test]
fn x24_a_broken_link_moves_nothing_for_an_hour() {
    run_scenario(
        3,
        |c| c.write_interval = 2 * SEC,
        |w| {
            w.start_hive();
            w.start_writers();
            let (before, held) = (w.leaderships_started(), w.clients.held);
            w.partition(B, C, true, false);
            let hour = if w.config.seed == 0 { 3_600 } else { 60 };
            w.run_for(hour * SEC);
            assert_eq!((w.leaderships_started(), w.clients.held), (before, held));
            w.heal_network();
            w.assert_converges_without_loss(5 * SEC);
            assert_eq!(w.leaderships_started(), before);
        },
    );
}

#[test]
fn x27_a_vote_for_a_candidate_that_never_leads() {
    run_scenario(3, default_config, |w| {
        w.start_hive();
        for b in [B, C] {
            w.partition(A, b, true, true);
        }
        w.expect(6 * SEC, "one grants", |w| {
            w.invariants.votes_sent_by(B) + w.invariants.votes_sent_by(C) > 0
        });
        let candidate = if w.invariants.votes_sent_by(B) > 0 { C } else { B };
        w.crash_node(candidate);
        w.heal_network();
        let voter = B + C - candidate;
        w.expect(3 * SEC, "it follows again", |w| {
            w.agreed_leader() == Some(A) && w.routes_to(voter, A)
        });
        w.start_node(candidate);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// The figure that people read, from both sides: what the loser wrote alone, and no more. Also where the
/// other side has changed its master twice, and no Redis there remembers the loser's stream.
fn assert_lost_bytes_reported(w: &mut World, twice: bool) {
    w.start_hive();
    w.write_some(A, 300);
    w.run_for(SEC);
    let before = w.hosts[A].redis.offset;
    w.isolate(A, true, true);
    let leads = |w: &World| [B, C, D].into_iter().find(|it| w.role(*it) == Some(NodeRole::Leader));
    w.expect(6 * SEC, "two leaders", |w| leads(w).is_some());
    let mut winner = leads(w).expect("it was just seen");
    if twice {
        w.write_some(winner, 5);
        let first = winner;
        w.crash_node(first);
        w.expect(6 * SEC, "the next one", |w| leads(w).is_some_and(|it| it != first));
        winner = leads(w).expect("it was just seen");
    }
    w.write_some(A, 3);
    w.write_some(winner, 60);
    w.run_for(SEC);
    w.heal_network();
    w.expect(6 * SEC, "A gives way", |w| w.running_sidecar(A).reported_lost_bytes.is_some());
    let alone = w.hosts[A].redis.offset - before;
    let lost = w.running_sidecar(A).reported_lost_bytes.expect("a figure");
    assert!(lost > 0 && lost <= alone + 200, "{lost} bytes; alone it wrote {alone}");
    if !twice {
        w.expect(SEC, "the winner tells it too", |w| {
            w.running_sidecar(winner)
                .reported_lost_bytes
                .is_some_and(|reported| reported.abs_diff(lost) <= 200)
        });
    }
}

#[test]
fn two_leaders_report_the_lost_bytes() {
    run_scenario(4, default_config, |w| assert_lost_bytes_reported(w, false));
}

#[test]
fn lost_bytes_are_reported_after_a_second_change_of_master() {
    run_scenario(4, default_config, |w| assert_lost_bytes_reported(w, true));
}

/// Clients wait for the comparison, which needs what both masters have at that moment. Regular readings come every 200 ms.
#[test]
fn x19_two_leaders_compare_their_data_at_once() {
    let busy = |config: &mut crate::world::SimConfig| config.write_interval = 2 * MS;
    run_scenario(2, busy, |w| {
        w.start_hive();
        w.isolate(B, true, true);
        w.expect(6 * SEC, "both lead", |w| w.leader_count() == 2);
        w.start_writers();
        w.run_for(2 * SEC);
        w.run_up_to(SEC);
        w.clients.longest_gap = 0;
        w.heal_network();
        w.expect(5 * SEC, "one remains", |w| w.agreed_leader().is_some());
        let longest_gap = w.clients.longest_gap / MS;
        assert!(longest_gap < 100, "no write for {longest_gap} ms");
        w.stop_writers();
        w.expect(10 * SEC, "all copies are equal", World::copies_equal);
    });
}
