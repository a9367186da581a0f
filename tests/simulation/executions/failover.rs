//! The master is lost, and the remaining nodes elect a new one (ELECTION 4).

use hive_election::{MovePolicy, RedisAddr, RedisOrder};
use hive_simulation::network::{NetworkConditions, PathState, Ports};
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::{
    add_site_latency, frequent_writes, leader_first, move_policy, one_sync_replica,
    take_master_changes,
};

/// The Redis of the winner restarts empty between the votes and its promotion. Promoting the new
/// process would wipe the remaining copy, so the other node must lead.
#[test]
fn a_winner_that_restarts_empty_is_not_promoted() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(C);
        w.crash_node(A);
        (B..=C).for_each(|host| w.hosts[host].order_delay = 8 * MS);
        let promotes = |w: &World, host: usize| {
            let promotes = |order: &RedisOrder| matches!(order, RedisOrder::Promote { .. });
            w.hosts[host]
                .sidecar
                .as_ref()
                .is_some_and(|sidecar| sidecar.has_pending_order(promotes))
        };
        let waits = |w: &World| (B..=C).find(|host| promotes(w, *host) && !w.is_master(*host));
        w.expect(3 * SEC, "the winner orders its promotion", |w| waits(w).is_some());
        let winner = waits(w).expect("the test waited for it");
        w.crash_redis(winner);
        w.start_redis(winner);
        w.assert_converges_to(8 * SEC, expected);
        assert!(w.is_master(B + C - winner), "the node that kept its copy is master");
    });
}

/// The master vanishes while B is 53 KB ahead of C. C has the earlier election timestamp, but must
/// not win by it, or acknowledged writes would be lost.
#[test]
fn the_copy_that_is_ahead_wins() {
    run_on_hive(3, default_config, |w| {
        w.partition(A, C, Ports::Redis);
        w.partition(B, C, Ports::Redis);
        while w.hosts[B].redis.offset < w.hosts[C].redis.offset + 53_000 {
            w.write_some(A, 1);
        }
        w.expect(SEC, "B is caught up", |w| w.is_caught_up(B, A));
        w.hosts[C].clock_skew_ms = -5_000;
        w.power_off(A);
        w.heal_network();
        let expected = w.data(B);
        w.assert_converges_to(5 * SEC, expected);
        assert!(w.is_master(B) && !w.is_master(C));
        w.power_on(A);
        w.start_node(A);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// An operator turns the master into a replica. The hive must elect a new master instead of sending
/// clients to a read-only Redis.
#[test]
fn a_master_that_somebody_demotes_is_replaced() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        let epoch = w.highest_epoch();
        let to = if w.rng.chance(1, 2) { RedisAddr::DETACHED } else { w.redis_addr(B) };
        w.send_external_order(A, RedisOrder::Follow(to));
        w.expect(3 * SEC, "a new leadership", |w| w.highest_epoch() > epoch);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// The leader's machine vanishes, so the followers last heard it at different times. The follower
/// that notices later must not delay the election by another timeout.
#[test]
fn the_follower_that_notices_last_does_not_delay_the_election() {
    run_on_hive(3, default_config, |w| {
        let (expected, before) = (w.data(B), w.leaderships_started());
        w.run_up_to(200 * MS);
        w.power_off(A);
        let limit = 1_300 * MS;
        w.expect(limit, "elected within peer-timeout + 300 ms", |w| {
            w.leaderships_started() > before
        });
        w.assert_converges_to(3 * SEC, expected);
    });
}

/// One follower never sends its vote, or the best candidate never requests votes. Waiting for that
/// node must not block the election.
#[test]
fn a_node_that_never_votes_or_requests_votes_blocks_no_election() {
    run_on_hive(3, default_config, |w| {
        let before = w.leaderships_started();
        if w.rng.chance(1, 2) {
            let silent = if w.rng.chance(1, 2) { B } else { C };
            w.hosts[silent].drops_votes = true;
        } else {
            w.hosts[B].drops_vote_requests = true;
        }
        w.crash_node(A);
        w.expect(SEC, "elected within 1 s", |w| w.leaderships_started() > before);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// Four equal candidates lose their leader at once. Competing vote requests must not keep the hive
/// without a leader.
#[test]
fn a_split_vote_ends_with_a_leader() {
    run_on_hive(5, default_config, |w| {
        let before = w.leaderships_started();
        // Only their addresses may distinguish the candidates: their copies are equal, and nodes
        // that notice the crash in the same millisecond have equal election timestamps.
        w.crash_node(A);
        w.expect(SEC, "elected within 1 s", |w| w.leaderships_started() > before);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// A follower votes while it is cut off from the leader, and its candidate dies. The vote must
/// expire, or the follower could never follow the old leader again.
#[test]
fn a_vote_for_a_candidate_that_never_leads_expires() {
    run_on_hive(3, default_config, |w| {
        for b in [B, C] {
            w.partition(A, b, Ports::Both);
        }
        w.expect(6 * SEC, "a follower votes", |w| {
            w.invariants.votes_sent_by(B) + w.invariants.votes_sent_by(C) > 0
        });
        let candidate = if w.invariants.votes_sent_by(B) > 0 { C } else { B };
        w.crash_node(candidate);
        w.heal_network();
        let voter = B + C - candidate;
        w.expect(3 * SEC, "the voter follows A again", |w| {
            w.agreed_leader() == Some(A) && w.routes_to(voter, A)
        });
        w.start_node(candidate);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// Equal candidates rank by IP address as a number. Compared as text, .10 would beat .9.
#[test]
fn equal_candidates_rank_by_their_address_as_a_number() {
    run_scenario(3, addresses_8_to_10, nine_before_ten);
}

/// The addresses end in .8, .9 and .10. Wall clocks stand still, so election timestamps are equal.
pub fn addresses_8_to_10(config: &mut SimConfig) {
    config.first_ip = 8;
    config.clock_frozen = true;
}

/// The leader at .8 dies, and only their addresses distinguish the other two nodes.
pub fn nine_before_ten(w: &mut World) {
    w.start_hive();
    w.crash_node(A);
    w.expect(5 * SEC, "one leader", |w| w.agreed_leader().is_some());
    assert_eq!(w.agreed_leader(), Some(B), ".9 wins");
}

/// One command needs too much memory, and kills the master and then a replica. Both restart empty
/// at once. The only remaining copy must win, although the empty nodes are the majority.
#[test]
fn the_only_copy_wins_over_two_servers_that_restarted_empty() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.expect(SEC, "all copies are equal", World::copies_equal);
        let expected = w.data(C);
        for host in [A, B] {
            w.crash_redis(host);
            w.run_up_to(100 * MS);
            w.start_redis(host);
        }
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// A command kills the master, and clients repeat it on the next master. Two empty restarts in a
/// row must not wipe the remaining copies.
#[test]
fn a_command_that_kills_two_masters_in_a_row_wipes_no_other_copy() {
    run_on_hive(4, default_config, |w| {
        w.write_some(A, 30);
        w.expect(SEC, "all copies are equal", World::copies_equal);
        let expected = w.data(C);
        for _ in 0..2 {
            w.expect(5 * SEC, "there is a master", |w| w.agreed_leader().is_some());
            let master = w.agreed_master().expect("the nodes agree");
            w.crash_redis(master);
            w.run_up_to(100 * MS);
            w.start_redis(master);
        }
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// The master dies while round trips take 80 ms. The election must finish within its timeouts, and
/// the latency must not cause further elections.
#[test]
fn a_failover_between_distant_sites_causes_no_further_election() {
    run_on_hive(3, frequent_writes, |w| {
        add_site_latency(w);
        match w.rng.chance(1, 2) {
            true => w.crash_node(A),
            false => w.power_off(A),
        }
        w.expect(2 * SEC, "another node leads", |w| w.agreed_leader().is_some_and(|at| at != A));
        let before = w.highest_epoch();
        w.run_for(20 * SEC);
        assert_eq!(w.highest_epoch(), before, "the new leader stays");
    });
}

/// The master dies while orders and frames take up to 250 ms. Candidates must wait for the late
/// votes that the quorum needs, or every attempt would time out.
#[test]
fn busy_machines_elect_a_leader() {
    run_on_hive(3, one_sync_replica, |w| {
        let [leader, ..] = leader_first(w, [A, B, C]);
        let slow = 250 * MS;
        w.hosts.iter_mut().for_each(|host| host.order_delay = slow);
        w.net.conditions =
            NetworkConditions { delayed: 700, max_delay: slow, ..NetworkConditions::PERFECT };
        w.crash_node(leader);
        w.run_up_to(SEC);
        w.start_node(leader);
        w.expect(30 * SEC, "another node leads", |w| w.agreed_leader().is_some());
    });
}

/// C votes without its copy, because its Redis runs a script. The script ends while B still waits for the
/// vote of A, which is lost.
#[test]
fn a_copy_that_answers_again_before_the_promotion_is_compared() {
    run_on_hive(3, default_config, |w| {
        w.block_redis_port(B, A, PathState::Dropped);
        w.hosts[A].drops_votes = true;
        w.write_some(A, 5);
        w.expect(SEC, "C has the writes", |w| w.data(C) == w.data(A));
        w.run_slow_script(C, 60 * SEC);
        w.run_for(500 * MS);
        let expected = w.data(C);
        w.crash_redis(A);
        w.run_into_vote(2 * SEC, 0);
        w.run_slow_script(C, 10 * MS);
        w.expect(5 * SEC, "a node leads", |w| w.leads(B) || w.leads(C));
        assert!(w.leads(C) && w.data(C) == expected);
    });
}

/// After a crash of the master, sessions that have been idle for long enough move to the new
/// master. The required idle time must stay below a second, or nearly all clients would be
/// disconnected.
#[test]
fn idle_sessions_survive_a_crash() {
    run_on_hive(3, frequent_writes, |w| {
        w.start_writers();
        w.run_for(2 * SEC);
        let dead = w.now;
        w.crash_node(A);
        w.expect(3 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(B | C)));
        for host in [B, C] {
            let clock = w.hosts[host].sidecar.as_ref().map_or(0, |sidecar| sidecar.clock_offset);
            let MovePolicy::Failover { replied_before: before } = move_policy(w, host) else {
                panic!("at {host}: {:?}", move_policy(w, host));
            };
            let idle = (dead + clock).saturating_sub(before.0) / MS;
            assert!((0..=1_000).contains(&idle), "idle for {idle} ms at {host}");
        }
    });
}

/// Every survivor reports a crash of the master as unplanned. Otherwise the alert for flapping,
/// which counts failovers, would miss it.
#[test]
fn no_node_reports_a_failover_as_planned() {
    run_on_hive(3, default_config, |w| {
        w.crash_node(A);
        w.expect(3 * SEC, "another node leads", |w| {
            w.agreed_leader().is_some_and(|host| host != A)
        });
        assert_eq!(take_master_changes(w), [(B, false), (C, false)]);
    });
}

/// A new master dies while the voter's order to follow it is unanswered. The voter's last `INFO` still
/// shows a detached Redis, but it must detach it again, or its promotion fails.
#[test]
fn a_candidate_detaches_a_redis_that_is_about_to_follow() {
    run_on_hive(3, default_config, |w| {
        w.hosts.iter_mut().for_each(|host| host.order_delay = 40 * MS);
        let is_attaching = |w: &World, host| {
            w.running_sidecar(host).has_pending_order(|it| matches!(it, RedisOrder::Follow(_)))
        };
        w.crash_redis(A);
        w.crash_sidecar(A);
        w.expect(3 * SEC, "the voter follows", |w| is_attaching(w, B) || is_attaching(w, C));
        let (voter, winner) = if is_attaching(w, B) { (B, C) } else { (C, B) };
        w.crash_redis(winner);
        w.crash_sidecar(winner);
        w.expect(2 * SEC, "the voter is promoted", |w| w.is_master(voter));
    });
}
