//! Nodes without data start beside nodes that have data, or may have some. An empty master would
//! wipe every copy that replicates from it (ELECTION 2.7).

use hive_election::NodeRole;
use hive_simulation::history::Dataset;
use hive_simulation::network::{DnsMode, PathState, Ports};
use hive_simulation::redis::ReplicaLink;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::one_sync_replica;

/// C holds the data behind a partition, while the new, empty nodes A and B elect a leader. When the
/// partition heals, their majority must not wipe C's data.
#[test]
fn data_behind_a_partition_win_over_an_empty_bootstrap() {
    run_scenario(3, default_config, |w| alone_behind_a_partition(w, false));
}

/// C holds the data behind a partition while the empty nodes elect a leader. When the partition
/// heals, C's sidecar has just restarted and does not lead, so no two leaders compare their data. C
/// must not simply follow the empty leader.
#[test]
fn the_holder_of_the_data_does_not_follow_an_empty_leader() {
    run_scenario(3, default_config, |w| alone_behind_a_partition(w, true));
}

/// C holds the data, and the empty nodes have elected a leader of which C only hears through the
/// third node. That leader does not hear C and cannot step down for it, so C must refuse to follow.
#[test]
fn the_holder_of_the_data_refuses_an_empty_leader_that_does_not_hear_it() {
    run_scenario(3, default_config, empty_leader_is_known_through_a_peer);
}

fn alone_behind_a_partition(w: &mut World, leaderless: bool) {
    let expected = create_two_lineages(w, leaderless);
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

/// Heals the partition between two lineages, except between C and the leader of the empty side.
pub fn empty_leader_is_known_through_a_peer(w: &mut World) {
    let expected = create_two_lineages(w, true);
    let leader = if w.leads(A) { A } else { B };
    w.heal_network();
    w.partition(leader, C, Ports::Peer);
    w.assert_always(4 * SEC, "C keeps its copy", |w| w.data(C) == expected);
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

/// Isolates C with the data, and lets A and B begin a lineage of their own. With `leaderless`, C's
/// sidecar restarts at the end. Returns C's data.
fn create_two_lineages(w: &mut World, leaderless: bool) -> Dataset {
    w.start_node(C);
    w.expect(15 * SEC, "C leads", |w| w.agreed_leader() == Some(C));
    w.write_some(C, 200);
    w.isolate(C, Ports::Both);
    w.start_node(A);
    w.start_node(B);
    let empty_leads = |w: &World| w.leads(A) || w.leads(B);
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

/// The sidecar beside the only copy dies while the other nodes are in their first sync. If an empty
/// node took over, the only copy would resync from it.
#[test]
fn no_empty_node_takes_over_from_the_only_copy_without_a_sidecar() {
    run_scenario(
        3,
        |config| config.transfer_time = (8 * SEC, 8 * SEC),
        |w| {
            w.start_node(A);
            w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
            w.write_some(A, 20);
            (B..=C).for_each(|host| w.start_node(host));
            let syncing = |w: &World, host: usize| {
                matches!(w.hosts[host].redis.link, ReplicaLink::Transfer(_))
            };
            w.expect(5 * SEC, "B and C sync", |w| syncing(w, B) && syncing(w, C));
            w.run_up_to(2 * SEC);
            let expected = w.data(A);
            w.crash_sidecar(A);
            w.assert_always(3 * SEC, "no empty node becomes master", |w| {
                !w.is_master(B) && !w.is_master(C)
            });
            w.start_sidecar(A);
            w.assert_always(4 * SEC, "no empty node becomes master", |w| {
                !w.is_master(B) && !w.is_master(C)
            });
            w.assert_converges_to(20 * SEC, expected);
            assert_eq!(w.masters_announced(), 1);
        },
    );
}

/// The master dies while B loads its first copy and C is still receiving one. C is empty, and must
/// wait for B's load instead of becoming master.
#[test]
fn an_empty_node_waits_for_the_only_copy_to_load() {
    let configure = |config: &mut SimConfig| {
        config.transfer_time = (300 * MS, 320 * MS);
        config.load_time = (2 * SEC, 2 * SEC);
    };
    run_scenario(3, configure, |w| {
        w.start_node(A);
        w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
        w.write_some(A, 20);
        w.start_node(B);
        w.expect(3 * SEC, "B loads", |w| w.hosts[B].redis.is_loading());
        w.start_node(C);
        let syncs = |w: &World| matches!(w.hosts[C].redis.link, ReplicaLink::Transfer(_));
        w.expect(SEC, "C syncs while B loads", |w| syncs(w) && w.hosts[B].redis.is_loading());
        let ReplicaLink::Loading(sync) = w.hosts[B].redis.link else { unreachable!("B loads") };
        w.crash_node(A);
        w.assert_always(SEC, "C waits", |w| !w.is_master(C) && !w.is_master(B));
        w.expect(6 * SEC, "B leads", |w| w.agreed_leader() == Some(B));
        w.assert_converges_to(6 * SEC, sync.data);
    });
}

/// Three empty nodes start while DNS fails. None of them can know whether other nodes hold data, so
/// none may lead before DNS answers.
#[test]
fn no_empty_node_leads_before_dns_answers() {
    run_scenario(3, default_config, |w| {
        w.dns.set_all_modes(DnsMode::Failing);
        (A..=C).for_each(|host| w.start_node(host));
        let starting = |w: &World| (A..=C).all(|host| w.role(host) == Some(NodeRole::Starting));
        w.assert_always(25 * SEC, "all are starting", starting);
        w.dns.set_all_modes(DnsMode::Live);
        w.expect(5 * SEC, "one leader", |w| w.agreed_leader().is_some());
        w.assert_converges_without_loss(5 * SEC);
        assert_eq!(w.masters_announced(), 1);
    });
}

/// Replaces C by an empty node whose connections the network rejects, in both directions.
fn start_rejected_node(w: &mut World) {
    w.crash_node(C);
    for (from, to) in [(A, C), (B, C), (C, A), (C, B)] {
        w.set_path(from, to, Ports::Both, PathState::Refused);
    }
    w.start_node(C);
}

/// The network lets a new node reach DNS late, and the other nodes later still. The time in which
/// it knew no address must not count as waiting for them.
#[test]
fn an_empty_node_waits_for_an_address_from_when_it_learns_of_it() {
    run_on_hive(3, default_config, |w| {
        w.dns.set_mode(C, DnsMode::Failing);
        start_rejected_node(w);
        w.run_for(25 * SEC);
        w.dns.set_mode(C, DnsMode::Live);
        w.assert_always(9 * SEC, "C waits", |w| !w.is_master(C));
        w.heal_network();
        w.assert_converges_without_loss(10 * SEC);
    });
}

#[test]
fn with_a_quorum_a_rejected_node_waits_without_a_limit() {
    run_scenario(3, one_sync_replica, |w| {
        w.start_sync_hive();
        start_rejected_node(w);
        w.start_writers();
        w.assert_always(40 * SEC, "C waits", |w| !w.is_master(C));
        w.heal_network();
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// A rejection that lasts is a partition, in which both sides serve. The new node has more keys
/// in the end, and must still lose.
#[test]
fn without_a_quorum_a_rejected_node_never_replaces_the_older_data() {
    run_on_hive(3, default_config, |w| {
        let expected = w.data(A);
        start_rejected_node(w);
        w.expect(15 * SEC, "C starts empty", |w| w.routes_to(C, C));
        w.write_some(C, 50);
        w.heal_network();
        w.assert_converges_to(10 * SEC, expected);
    });
}

/// The DNS name does not exist, but `--peer` lists all nodes. That answer must count as final, or
/// the nodes would wait for DNS forever.
#[test]
fn a_service_that_does_not_exist_holds_up_no_fixed_peers() {
    run_scenario(
        3,
        |config| config.fixed_peers = true,
        |w| {
            w.dns.set_all_modes(DnsMode::NxDomain);
            w.start_hive();
            (A..=C).for_each(|host| w.crash_sidecar(host));
            w.run_up_to(SEC);
            (A..=C).for_each(|host| w.start_sidecar(host));
            w.expect(12 * SEC, "all agree again", World::copies_equal);
            assert_eq!(w.masters_announced(), 1);
        },
    );
}

/// DNS at first shows each of two empty nodes only its own address. They must end with one leader
/// instead of staying two separate hives.
#[test]
fn nodes_that_first_see_only_themselves_end_with_one_leader() {
    run_scenario(2, default_config, |w| {
        w.dns.set_all_modes(DnsMode::OnlySelf);
        w.start_node(A);
        w.run_up_to(50 * MS);
        w.start_node(B);
        w.run_for(300 * MS);
        w.dns.set_all_modes(DnsMode::Live);
        w.expect(8 * SEC, "one leader", World::copies_equal);
        w.assert_always(2 * SEC, "there is still one leader", |w| w.leader_count() == 1);
    });
}

/// The node with the only copy freezes while B is in its first sync. B must not take the silence
/// for a death and become an empty master.
#[test]
fn an_empty_node_does_not_replace_the_frozen_holder_of_the_only_copy() {
    run_scenario(
        2,
        |config| config.transfer_time = (6 * SEC, 6 * SEC),
        |w| {
            w.start_node(A);
            w.expect(15 * SEC, "A leads", |w| w.agreed_leader() == Some(A));
            w.write_some(A, 50);
            w.start_node(B);
            let syncs = |w: &World| matches!(w.hosts[B].redis.link, ReplicaLink::Transfer(_));
            w.expect(5 * SEC, "B syncs", syncs);
            w.run_up_to(SEC);
            let expected = w.data(A);
            let duration = [1_500, 1_500, 4_000][w.rng.below(3)] * MS;
            match w.rng.below(3) {
                0 => {
                    w.freeze_sidecar(A, duration);
                    w.freeze_redis(A, duration);
                }
                1 => w.freeze_sidecar(A, duration),
                _ => w.freeze_redis(A, duration),
            }
            w.assert_always(12 * SEC, "B is never master", |w| !w.is_master(B));
            w.assert_converges_to(15 * SEC, expected);
        },
    );
}

/// All nodes return seconds apart after a power cut, with RDB files of different ages. The newest
/// file must win, although it has the fewest keys and its node starts last.
#[test]
fn the_newest_file_wins_when_all_servers_return() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        let old = w.hosts[A].redis.clone();
        w.expire_keys(A, 20);
        w.write_some(A, 5);
        w.expect(SEC, "B is caught up", |w| w.is_caught_up(B, A));
        let new = w.hosts[B].redis.clone();
        (A..=C).for_each(|host| w.crash_node(host));
        w.run_up_to(SEC);
        for (host, file) in [(C, &old), (A, &old), (B, &new)] {
            w.run_up_to(4 * SEC);
            w.start_from_file(host, file);
        }
        w.assert_converges_to(15 * SEC, new.data);
    });
}

/// After a power cut only B still has its file. A and C rank first by address, but must not become
/// an empty master.
#[test]
fn a_file_wins_over_none() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.expect(SEC, "B is caught up", |w| w.is_caught_up(B, A));
        let expected = w.hosts[B].redis.clone();
        (A..=C).for_each(|host| w.crash_node(host));
        w.run_up_to(SEC);
        w.start_node(A);
        w.start_from_file(B, &expected);
        w.start_node(C);
        w.assert_converges_to(15 * SEC, expected.data);
    });
}

/// B's Redis hangs right after its first sync, so its sidecar last saw it empty. Then the master
/// restarts empty. A must wait for B's Redis, which has the only copy.
#[test]
fn an_empty_master_waits_for_a_replica_that_hangs_with_its_first_copy() {
    run_on_hive(2, default_config, |w| {
        w.write_some(A, 30);
        let expected = w.data(A);
        w.crash_redis(B);
        w.start_redis(B);
        w.expect(5 * SEC, "B has the data", |w| w.data(B) == expected && w.is_caught_up(B, A));
        w.run_slow_script(B, 4 * SEC);
        w.crash_node(A);
        w.run_up_to(SEC);
        w.start_node(A);
        w.assert_converges_to(10 * SEC, expected);
    });
}
