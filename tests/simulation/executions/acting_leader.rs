//! The sidecar beside the master dies or is cut off, while the master keeps running. Another node
//! then leads with the same master, because a failover would lose writes (ELECTION 4.3).

use std::net::Ipv4Addr;

use hive_election::{RedisAddr, RedisOrder};
use hive_simulation::network::{DnsMode, PathState, Ports};
use hive_simulation::scenario::{A, B, C, D, E, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::quorum_of_two;

/// Each sidecar in turn dies and returns while clients write. A failover would disconnect the
/// clients of the other nodes, and could lose writes or force a full sync.
#[test]
fn sidecars_die_one_after_another_and_the_master_stays() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        let syncs = w.invariants.full_syncs;
        for victim in [A, B, C] {
            let routes: Vec<u32> = (A..=C).map(|host| w.running_sidecar(host).route_no).collect();
            w.crash_sidecar(victim);
            // The downtime stays below 2 s, after which the acting leader would move the master.
            let duration = w.rng.between(50, 1_800) * MS;
            w.run_for(duration);
            for other in (A..=C).filter(|host| *host != victim) {
                assert_eq!(
                    w.running_sidecar(other).route_no,
                    routes[other],
                    "clients of another node were disconnected"
                );
                assert!(w.routes_to(other, A), "a route left the running master");
            }
            w.start_sidecar(victim);
            w.expect(5 * SEC, "the leadership is back beside the master", |w| {
                w.agreed_leader() == Some(A)
            });
            w.run_up_to(SEC);
        }
        w.assert_converges_without_loss(3 * SEC);
        assert_eq!((w.invariants.full_syncs, w.masters_announced()), (syncs, 1));
    });
}

/// C loses the peer port, but still reaches the master's Redis. It must not promote its own Redis,
/// and the leadership must not flap.
#[test]
fn a_node_without_the_peer_port_does_not_promote_its_redis() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        let syncs = w.invariants.full_syncs;
        w.isolate(C, Ports::Peer);
        w.assert_always(10 * SEC, "the master stays", |w| {
            w.is_master(A) && !w.is_master(B) && !w.is_master(C)
        });
        w.heal_network();
        w.assert_converges_without_loss(6 * SEC);
        assert_eq!((w.invariants.full_syncs, w.masters_announced()), (syncs, 1));
        assert!(w.leaderships_started() <= 6, "{} leaderships: it flaps", w.leaderships_started());
    });
}

/// The leader's sidecar restarts during the election that its death caused, and C's sidecar
/// restarts without DNS. Nodes that have forgotten everything must not create a second master.
#[test]
fn sidecars_that_restart_in_an_election_make_no_second_master() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_up_to(SEC);
        let syncs = w.invariants.full_syncs;
        w.crash_sidecar(A);
        let pause = w.rng.between(1, 120) * MS;
        w.run_for(pause);
        w.start_sidecar(A);
        w.run_up_to(100 * MS);
        w.crash_sidecar(C);
        w.dns.set_mode(C, DnsMode::Failing);
        w.run_up_to(200 * MS);
        w.start_sidecar(C);
        w.run_for(2 * SEC);
        w.dns.set_mode(C, DnsMode::Live);
        w.expect(6 * SEC, "one leader, the old master", |w| w.agreed_master() == Some(A));
        w.assert_converges_without_loss(3 * SEC);
        assert_eq!((w.invariants.full_syncs, w.masters_announced()), (syncs, 1));
    });
}

/// All sidecars die, and C's Redis replicates from the master through B's. When C's sidecar returns
/// alone, it must find the master at the end of the chain instead of promoting a replica.
#[test]
fn a_master_without_a_sidecar_is_found_up_the_chain() {
    run_scenario(4, default_config, |w| {
        w.config.has_fence = false;
        w.start_hive_on(&[A, B, C]);
        w.start_writers();
        w.run_up_to(SEC);
        w.stop_writers();
        w.run_for(SEC);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        let through = RedisAddr::new(w.hosts[B].ip, 6379);
        w.send_external_order(C, RedisOrder::Follow(through));
        w.expect(5 * SEC, "the chain replicates", |w| w.is_caught_up(C, A));
        let expected = w.data(A);
        w.hosts[A].listed = w.rng.chance(1, 2);
        w.update_dns();
        w.start_sidecar(C);
        w.expect(8 * SEC, "C finds the master", |w| w.routes_to(C, A));
        assert!(w.is_master(A) && !w.is_master(B) && !w.is_master(C));
        w.run_up_to(3 * SEC);
        w.start_sidecar(B);
        // The sidecar beside the master stays dead, so the acting leader moves the master.
        w.expect(8 * SEC, "the master moves", |w| w.agreed_master().is_some_and(|at| at != A));
        w.hosts[A].listed = true;
        w.update_dns();
        w.start_sidecar(A);
        w.assert_converges_to(6 * SEC, expected);
        assert!(!w.hosts[D].redis.alive);
    });
}

/// B was the acting leader for a moment, and has handed the leadership back. Then B is cut off, and
/// the master restarts empty at the same address. When B returns, it must compare the copies
/// instead of resyncing with the empty master.
#[test]
fn an_acting_leader_does_not_give_its_copy_to_an_empty_master() {
    run_scenario(3, quorum_of_two, |w| {
        w.hosts[C].witness = true;
        w.start_hive_at_once();
        w.write_some(A, 30);
        w.crash_sidecar(A);
        w.expect(5 * SEC, "B leads for A", |w| w.leads(B));
        w.start_sidecar(A);
        w.expect(8 * SEC, "A leads again", |w| w.agreed_leader() == Some(A) && w.copies_equal());
        let expected = w.data(B);
        w.isolate(B, Ports::Both);
        w.crash_node(A);
        w.start_node(A);
        w.expect(25 * SEC, "A leads without data", |w| w.leads(A));
        w.run_up_to(2 * SEC);
        w.heal_network();
        w.assert_converges_to(15 * SEC, expected);
    });
}

/// Gives the nodes high addresses, so that they sort after the dead addresses which
/// `list_dead_addresses` adds to DNS.
fn high_addresses(config: &mut SimConfig) {
    config.first_ip = 200;
}

/// Adds this many silent addresses to DNS, such as those of pods whose machines lost power.
fn list_dead_addresses(w: &mut World, addresses: usize) {
    let before_ours = |number| Ipv4Addr::from(0x0900_0000 + number as u32).into();
    w.dns_extra = (0..addresses).map(before_ours).collect();
    w.update_dns();
}

/// The leader's sidecar dies while DNS lists 120 dead addresses first. A limit on the addresses
/// that a node probes must not hide the running master, or it would be replaced.
#[test]
fn the_surviving_master_is_found_among_many_addresses() {
    run_on_hive(3, high_addresses, |w| {
        w.start_writers();
        list_dead_addresses(w, 120);
        w.run_for(3 * SEC);
        w.crash_sidecar(A);
        w.expect(4 * SEC, "another node leads", |w| [B, C].into_iter().any(|host| w.leads(host)));
        assert_eq!(w.masters_announced(), 1, "the running master was replaced");
        w.run_up_to(SEC);
        w.start_sidecar(A);
        w.expect(8 * SEC, "A leads again", |w| w.agreed_leader() == Some(A));
        assert_eq!(w.masters_announced(), 1);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// All sidecars die among 120 dead addresses, and one returns. It only knows the master from its
/// own Redis, and must probe that address although it sorts last.
#[test]
fn a_starting_node_finds_the_surviving_master_among_many_addresses() {
    run_on_hive(3, high_addresses, |w| {
        list_dead_addresses(w, 120);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        w.run_up_to(300 * MS);
        w.start_sidecar(B);
        w.expect(12 * SEC, "B routes to the running master", |w| w.routes_to(B, A));
        assert_eq!(w.masters_announced(), 1);
        w.start_sidecar(A);
        w.start_sidecar(C);
        w.expect(12 * SEC, "all agree", |w| w.agreed_leader().is_some());
        assert_eq!(w.masters_announced(), 1);
    });
}

/// DNS lists more addresses than a node dials, and all sidecars restart. They must find each other
/// through the addresses that their Redis servers name, or several would lead.
#[test]
fn nodes_find_each_other_among_too_many_addresses() {
    run_on_hive(3, high_addresses, |w| {
        list_dead_addresses(w, 300);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        w.run_up_to(300 * MS);
        (A..=C).for_each(|host| w.start_sidecar(host));
        w.expect(20 * SEC, "all agree", World::copies_equal);
        assert_eq!(w.masters_announced(), 1);
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// Without a quorum, both nodes lead with the master of A. B sets `min-replicas-to-write` for its
/// own replica, and cannot lower it again when it loses the master too.
#[test]
fn an_acting_leader_behind_a_partition_does_not_leave_the_master_refusing_writes() {
    run_scenario(
        2,
        |config| config.min_replicas = 1,
        |w| {
            w.start_hive();
            w.start_writers();
            w.run_for(3 * SEC);
            w.partition(A, B, Ports::Peer);
            w.expect(3 * SEC, "both nodes lead", |w| w.leads(A) && w.leads(B));
            w.run_for(3 * SEC);
            w.partition(A, B, Ports::Redis);
            w.run_for(13 * SEC);
            let since = w.now;
            w.expect(SEC, "A accepts writes", |w| w.hosts[A].last_ack_at > since);
        },
    );
}

/// The leadership does not return to a sidecar in a crash loop, so another node has to move the master.
#[test]
fn a_master_that_stops_under_an_acting_leader_moves_to_a_node_with_priority_0() {
    run_scenario(2, default_config, |w| {
        w.hosts[B].priority = 0;
        w.start_all(50 * MS);
        // A node with an empty Redis would not wait for the move.
        w.start_writers();
        for _ in 0..3 {
            w.run_for(3 * SEC);
            w.crash_sidecar(A);
            w.run_for(300 * MS);
            w.start_sidecar(A);
        }
        w.run_for(2 * SEC);
        assert!(w.is_master(A) && w.leads(B));
        w.stop_node(A);
        w.expect(3 * SEC, "the master has moved", |w| w.is_master(B));
        assert!(w.hosts[A].redis.alive, "a failover may lose writes, unlike a switchover");
    });
}

/// The acting leader cannot reach its master, so only the master's own node sees the demotion or the restart.
/// Clients would get `READONLY` until `--redis-timeout` is over.
#[test]
fn an_acting_leader_believes_the_masters_node_that_its_master_was_demoted() {
    run_on_hive(3, default_config, |w| {
        w.crash_sidecar(A);
        w.expect(3 * SEC, "another node leads", |w| w.leads(B) || w.leads(C));
        let leader = if w.leads(B) { B } else { C };
        w.run_for(300 * MS);
        w.block_redis_port(leader, A, PathState::Dropped);
        w.send_external_order(A, RedisOrder::Detach);
        // It may also have got replication ids that the leader has never seen.
        (0..w.config.seed % 3)
            .for_each(|_| w.send_external_order(A, RedisOrder::DetachForFullSync));
        if w.config.seed % 2 == 1 {
            w.crash_redis(A);
        }
        w.start_node(A);
        w.expect(2 * SEC, "a master serves", |w| {
            (A..=C).any(|master| w.is_master(master) && w.routes_to(A, master))
        });
    });
}

/// When its lease ends, an acting leader pauses the writes of its master. Behind a partition that order
/// only arrives when the paths open, and then another node leads with this master.
#[test]
fn the_pause_of_a_former_acting_leader_does_not_outlast_the_partition() {
    let five_nodes = |config: &mut SimConfig| config.quorum = 3;
    run_scenario(5, five_nodes, |w| {
        w.start_hive_at_once();
        w.start_writers();
        w.isolate(A, Ports::Peer);
        w.expect(4 * SEC, "another node leads", |w| (B..=E).any(|host| w.leads(host)));
        let former = (B..=E).find(|host| w.leads(*host)).expect("a node leads");
        w.run_for(300 * MS);
        // Orders take a while, as on a link that has to resend them.
        w.hosts[former].order_delay = 900 * MS;
        w.isolate(former, Ports::Both);
        w.expect(2 * SEC, "its lease ends", |w| !w.leads(former));
        w.expect(2 * SEC, "the others elect", |w| (B..=E).any(|host| w.leads(host)));
        w.hosts[former].order_delay = 0;
        w.heal_network();
        w.run_for(SEC);
        assert!(w.await_write(former, 300 * MS), "writes are paused");
    });
}

/// Since their restart, B and C have never heard the node beside the master, which leads the other side of a split brain.
#[test]
fn no_node_is_safe_to_stop_while_the_node_of_the_master_was_never_heard() {
    run_on_hive(3, default_config, |w| {
        [B, C].into_iter().for_each(|host| w.partition(A, host, Ports::Peer));
        [B, C].into_iter().for_each(|host| w.crash_sidecar(host));
        [B, C].into_iter().for_each(|host| w.start_sidecar(host));
        w.expect(15 * SEC, "one of them leads", |w| w.leads(B) || w.leads(C));
        w.run_for(3 * SEC);
        let obstacles = w.running_sidecar(B).election.all_stop_obstacles();
        assert!(obstacles.values().all(|it| !it.is_empty()), "{obstacles:?}");
    });
}

/// D has missed two changes of the master, so it shares no replication id with the master. When its
/// sidecar returns, there is no other one to tell it about that master.
#[test]
fn a_stale_replica_keeps_a_master_that_it_has_never_known() {
    run_on_hive(4, default_config, |w| {
        w.crash_sidecar(D);
        for _ in 0..2 {
            let old = w.agreed_master().expect("a master");
            w.crash_node(old);
            w.expect(5 * SEC, "a new master", |w| w.agreed_master().is_some_and(|it| it != old));
            w.run_for(2 * SEC);
        }
        let master = w.agreed_master().expect("a master");
        w.write_some(master, 5);
        let data = w.data(master);
        w.crash_sidecar(master);
        w.start_sidecar(D);
        w.expect(5 * SEC, "D leads", |w| w.leads(D));
        assert!(!w.is_master(D), "the stale copy was promoted beside the running master");
        w.expect(5 * SEC, "D has all writes", |w| w.data(D) == data);
    });
}
