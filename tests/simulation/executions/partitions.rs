//! Partitions and broken links, and how two leaders resolve a split brain (ELECTION 5).

use hive_simulation::network::{PathState, Ports};
use hive_simulation::scenario::{A, B, C, D, E, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

/// The master gets 1,000 writes before its first replica attaches. Redis only counts them in its
/// offset if a backlog exists, so the sidecar must create one, or the ranking would miss them.
#[test]
fn writes_before_the_first_replica_count() {
    run_scenario(2, default_config, |w| {
        w.start_node(A);
        w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
        w.write_some(A, 1_000);
        assert!(w.hosts[A].redis.offset > 40_000, "the offset misses these writes");
        w.start_node(B);
        w.expect(5 * SEC, "B follows", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        w.run_for(2 * SEC);
        w.isolate(A, Ports::Both);
        w.expect(5 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.write_some(B, 10);
        w.write_some(A, 100);
        let expected = w.data(A);
        w.heal_network();
        w.assert_converges_to(8 * SEC, expected);
    });
}

/// C led alone in a higher epoch, and returns when the leader of the other side dies. The higher
/// epoch must not beat the two copies with more data.
#[test]
fn two_copies_beat_an_isolated_higher_epoch() {
    run_scenario(4, default_config, isolated_higher_epoch);
}

/// C leads alone, while A leads B and D with more writes. A vanishes just before C returns.
pub fn isolated_higher_epoch(w: &mut World) {
    w.start_hive();
    w.isolate(C, Ports::Both);
    w.expect(6 * SEC, "C leads alone", |w| w.leads(C));
    w.write_some(C, 3);
    w.write_some(A, 60);
    w.expect(SEC, "B and D are caught up", |w| w.is_caught_up(B, A) && w.is_caught_up(D, A));
    let expected = w.data(B);
    w.power_off(A);
    w.run_up_to(300 * MS);
    w.heal_network();
    w.assert_converges_to(12 * SEC, expected);
}

/// Two leaders meet while clients write to both masters. If they compared offsets from different
/// moments, both could step down, or neither.
#[test]
fn one_of_two_leaders_steps_down_while_clients_write_to_both() {
    run_on_hive(4, default_config, |w| {
        w.start_writers();
        for (a, b) in [(A, C), (A, D), (B, C), (B, D)] {
            w.partition(a, b, Ports::Both);
        }
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.run_up_to(2 * SEC);
        w.heal_network();
        w.expect(6 * SEC, "one leader remains", |w| w.agreed_leader().is_some());
        assert_highest_epoch_leads(w);
    });
}

/// Two leaders never hear each other, and only a third node hears both. They must resolve the split
/// brain through that node.
#[test]
fn two_leaders_resolve_the_split_brain_through_a_third_node() {
    run_on_hive(3, default_config, |w| {
        w.isolate(C, Ports::Both);
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.write_some(A, 5);
        // B hears both leaders, but A and C never hear each other.
        w.set_path(B, C, Ports::Both, PathState::Open);
        w.set_path(C, B, Ports::Both, PathState::Open);
        w.set_path(A, C, Ports::Redis, PathState::Open);
        w.set_path(C, A, Ports::Redis, PathState::Open);
        w.expect(8 * SEC, "one leader remains", |w| w.agreed_leader().is_some());
        w.assert_always(3 * SEC, "there is still one leader", |w| w.leader_count() == 1);
        assert_highest_epoch_leads(w);
    });
}

/// The nodes form a line. D requests no votes because C still has a leader, which E cannot know.
#[test]
fn a_better_candidate_that_waits_for_a_distant_leader_is_not_left_out() {
    run_on_hive(5, default_config, |w| {
        w.partition(A, E, Ports::Both);
        w.write_some(A, 5);
        w.run_for(500 * MS);
        for (one, other) in [(A, C), (A, D), (B, D), (B, E), (C, E)] {
            w.partition(one, other, Ports::Both);
        }
        w.assert_always(4 * SEC, "E does not lead", |w| !w.leads(E));
        w.crash_node(A);
        w.crash_node(B);
        w.expect(5 * SEC, "the others agree on a leader", |w| w.agreed_leader().is_some());
    });
}

/// A remembers an earlier incarnation of C, which says nothing about the one that B hears now.
#[test]
fn a_leader_that_restarted_behind_a_broken_link_is_still_a_rival() {
    run_on_hive(3, default_config, |w| {
        w.isolate(C, Ports::Both);
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.crash_sidecar(C);
        w.start_sidecar(C);
        w.expect(15 * SEC, "C leads again", |w| w.leads(C));
        w.write_some(A, 5);
        w.heal_network();
        w.partition(A, C, Ports::Peer);
        w.expect(3 * SEC, "one leader remains", |w| w.agreed_leader().is_some());
    });
}

/// C hears the leader only through B.
#[test]
fn a_leader_that_restarted_behind_a_broken_link_is_followed() {
    run_scenario(3, default_config, |w| restart_behind_broken_link(w, PathState::Open));
}

/// C also misses that B was without a leader in between.
#[test]
fn a_leader_that_restarted_behind_a_broken_link_unnoticed_is_followed() {
    run_scenario(3, default_config, |w| restart_behind_broken_link(w, PathState::Dropped));
}

fn restart_behind_broken_link(w: &mut World, from_b_to_c: PathState) {
    w.start_hive();
    w.partition(A, C, Ports::Peer);
    w.run_for(1_500 * MS);
    w.set_path(B, C, Ports::Peer, from_b_to_c);
    w.crash_sidecar(A);
    w.start_sidecar(A);
    w.run_for(700 * MS);
    w.set_path(B, C, Ports::Peer, PathState::Open);
    w.expect(5 * SEC, "all follow the new sidecar", |w| {
        let leadership = |host| w.running_sidecar(host).observed.leadership;
        w.agreed_leader() == Some(A) && leadership(C) == leadership(A)
    });
}

/// Two leaders meet. Only the loser's clients may be disconnected: the winner's master stays, so
/// its sessions must continue.
#[test]
fn the_winner_keeps_its_clients() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.isolate(C, Ports::Both);
        w.expect(6 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.run_up_to(2 * SEC);
        let routes = [A, B].map(|host| w.running_sidecar(host).route_no);
        w.heal_network();
        w.expect(6 * SEC, "A remains", |w| w.agreed_leader() == Some(A));
        assert_eq!(
            [A, B].map(|host| w.running_sidecar(host).route_no),
            routes,
            "clients were disconnected"
        );
        w.stop_writers();
        w.expect(4 * SEC, "all copies are equal", World::copies_equal);
    });
}

/// Clients are held while two leaders compare their data. Each leader must read its master at once,
/// because waiting for the next regular poll would pause writes for up to 200 ms.
#[test]
fn two_leaders_compare_their_data_at_once() {
    let busy = |config: &mut SimConfig| config.write_interval = 2 * MS;
    run_scenario(2, busy, |w| {
        w.start_hive();
        w.isolate(B, Ports::Both);
        w.expect(6 * SEC, "both lead", |w| w.leader_count() == 2);
        w.start_writers();
        w.run_for(2 * SEC);
        w.run_up_to(SEC);
        w.clients.longest_gap = 0;
        w.heal_network();
        w.expect(5 * SEC, "one leader remains", |w| w.agreed_leader().is_some());
        let longest_gap = w.clients.longest_gap / MS;
        assert!(longest_gap < 100, "no write for {longest_gap} ms");
        w.stop_writers();
        w.expect(10 * SEC, "all copies are equal", World::copies_equal);
    });
}

fn assert_highest_epoch_leads(w: &mut World) {
    let leader = w.agreed_leader().expect("the nodes agree");
    let leadership =
        w.running_sidecar(leader).observed.leadership.expect("a leader has a leadership");
    assert_eq!(leadership.epoch, w.highest_epoch(), "the leader has the highest epoch");
    w.stop_writers();
    w.expect(4 * SEC, "all copies are equal", World::copies_equal);
}

/// B no longer hears the leader, but the leader hears B. They cannot compare their data, so one
/// must defer to the other, or both would lead forever.
#[test]
fn a_link_that_works_one_way_leaves_one_leader() {
    run_scenario(2, default_config, one_way_link);
}

/// Drops the frames from A to B for 11 s, and then heals the path.
pub fn one_way_link(w: &mut World) {
    w.start_hive();
    w.set_path(A, B, Ports::Peer, PathState::Dropped);
    w.run_for(6 * SEC);
    w.assert_always(5 * SEC, "one leader", |w| w.leader_count() == 1);
    assert_eq!(w.masters_announced(), 1);
    w.heal_network();
    w.assert_converges_without_loss(6 * SEC);
}

/// B hears nothing from A any more, and leads a later epoch with other data. A hears that, but must keep
/// its better data until both can compare.
fn assert_one_way_rival_loses(w: &mut World) {
    w.expect(15 * SEC, "B leads", |w| w.leads(B));
    w.run_for(3 * SEC);
    w.write_some(A, 5);
    let expected = w.data(A);
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

#[test]
fn a_leader_does_not_give_its_data_up_for_an_empty_one_that_it_hears_one_way() {
    run_on_hive(2, default_config, |w| {
        w.set_path(A, B, Ports::Both, PathState::Dropped);
        w.crash_redis(B);
        w.start_redis(B);
        assert_one_way_rival_loses(w);
    });
}

#[test]
fn a_leader_does_not_give_restored_data_up_for_a_leader_that_it_hears_one_way() {
    run_scenario(2, default_config, |w| {
        w.start_hive_on(&[B, A]);
        w.config.transfer_time = (500 * MS, 500 * MS);
        let (restore, _) = w.restore(A, 10);
        assert_eq!(w.expect_result(&restore), Ok(()));
        w.set_path(A, B, Ports::Both, PathState::Dropped);
        assert_one_way_rival_loses(w);
    });
}

/// The link between two followers is broken for an hour (only seed 0 runs that long, the others run
/// for a minute). That must neither cause an election nor hold any client.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_broken_link_moves_nothing_for_an_hour() {
    run_scenario(
        3,
        |config| config.write_interval = 2 * SEC,
        |w| {
            w.start_hive();
            w.start_writers();
            let (before, held) = (w.leaderships_started(), w.clients.held);
            w.partition(B, C, Ports::Peer);
            let hour = if w.config.seed == 0 { 3_600 } else { 60 };
            w.run_for(hour * SEC);
            assert_eq!((w.leaderships_started(), w.clients.held), (before, held));
            w.heal_network();
            w.assert_converges_without_loss(5 * SEC);
            assert_eq!(w.leaderships_started(), before);
        },
    );
}

/// Isolates A while both sides write, and lets it lose the split brain. With `twice`, the other
/// side also changes its master a second time.
fn assert_lost_bytes_reported(w: &mut World, twice: bool) {
    w.start_hive();
    w.write_some(A, 300);
    w.run_for(SEC);
    let before = w.hosts[A].redis.offset;
    w.isolate(A, Ports::Both);
    let leads = |w: &World| [B, C, D].into_iter().find(|host| w.leads(*host));
    w.expect(6 * SEC, "two leaders", |w| leads(w).is_some());
    let mut winner = leads(w).expect("the test waited for it");
    if twice {
        w.write_some(winner, 5);
        let first = winner;
        w.crash_node(first);
        w.expect(6 * SEC, "a second node of that side leads", |w| {
            leads(w).is_some_and(|it| it != first)
        });
        winner = leads(w).expect("the test waited for it");
    }
    w.write_some(A, 3);
    w.write_some(winner, 60);
    w.run_for(SEC);
    w.heal_network();
    w.expect(6 * SEC, "A steps down", |w| w.running_sidecar(A).reported_lost_bytes.is_some());
    let alone = w.hosts[A].redis.offset - before;
    let lost = w.running_sidecar(A).reported_lost_bytes.expect("A has reported lost bytes");
    assert!(lost > 0 && lost <= alone + 200, "{lost} bytes; alone it wrote {alone}");
    if !twice {
        w.expect(SEC, "the winner reports them too", |w| {
            w.running_sidecar(winner)
                .reported_lost_bytes
                .is_some_and(|reported| reported.abs_diff(lost) <= 200)
        });
    }
}

/// Both leaders report how many bytes the loser wrote alone. Operators judge the damage by this
/// number, so it must not include the writes from before the partition.
#[test]
fn two_leaders_report_the_lost_bytes() {
    run_scenario(4, default_config, |w| assert_lost_bytes_reported(w, false));
}

/// After two changes of master, no Redis of the winning side remembers the loser's replication id.
/// The loser must still report only the bytes that it wrote alone.
#[test]
fn lost_bytes_are_reported_after_a_second_change_of_master() {
    run_scenario(4, default_config, |w| assert_lost_bytes_reported(w, true));
}

/// A stopping node loses a split brain with the only copy of its data. That data is replaced in any
/// case, so the node need not stay for it.
#[test]
fn the_loser_of_a_split_brain_may_stop() {
    run_scenario(2, default_config, |w| {
        w.partition(A, B, Ports::Both);
        w.start_node(A);
        w.start_node(B);
        w.expect(15 * SEC, "both lead", |w| w.routes_to(A, A) && w.routes_to(B, B));
        w.write_some(A, 20);
        w.write_some(B, 10);
        let expected = w.data(A);
        w.stop_sidecar(B);
        w.assert_always(2 * SEC, "B stays for its data", |w| w.role(B).is_some());
        w.heal_network();
        w.expect(5 * SEC, "B ends", |w| w.role(B).is_none());
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// The smaller side of a partition has the longer copies. When its leader has lost the split brain,
/// its replica must follow the winner too, instead of making it step down.
#[test]
fn the_replica_of_the_losing_side_discards_its_copy() {
    run_on_hive(5, default_config, |w| {
        w.partition_groups(&[A, B, C], &[D, E]);
        w.expect(5 * SEC, "two leaders", |w| w.leader_count() == 2);
        w.run_for(2 * SEC);
        w.write_some(D, 50);
        w.write_some(A, 5);
        let expected = w.data(A);
        w.crash_sidecar(if w.leads(D) { E } else { D });
        (D..=E).for_each(|host| w.start_sidecar(host));
        w.heal_network();
        w.assert_always(3 * SEC, "A stays the master", |w| w.is_master(A));
        w.assert_converges_to(5 * SEC, expected);
    });
}

/// The master dies while its last writes wait for a broken path to C. They arrive after B was
/// chosen, and must neither replace what B has written since nor keep C from following.
#[test]
fn writes_that_arrive_after_the_choice_of_the_master_are_discarded() {
    run_on_hive(3, default_config, |w| {
        w.isolate(C, Ports::Both);
        w.freeze_sidecar(C, 3 * SEC);
        w.partition(A, B, Ports::Redis);
        w.write_some(A, 3);
        w.crash_node(A);
        w.expect(3 * SEC, "B leads", |w| w.routes_to(B, B));
        w.write_some(B, 50);
        let expected = w.data(B);
        w.heal_network();
        w.assert_converges_to(8 * SEC, expected);
    });
}
