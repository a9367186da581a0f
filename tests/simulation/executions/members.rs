//! With `--members`, the quorum counts names instead of addresses, so that new pods and stale DNS
//! records can neither form a second quorum nor block the first (ELECTION 8.2).

use hive_election::{MembershipStatus, NodeRole};
use hive_simulation::hosts::Host;
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, D, E, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

pub fn three_members(config: &mut SimConfig) {
    config.quorum = 2;
    config.members = 3;
    config.write_interval = 8 * MS;
}

fn no_members_yet(config: &mut SimConfig) {
    three_members(config);
    config.members = 0;
}

/// How many nodes lead and still hold a lease.
fn leased_leaders(w: &World) -> usize {
    let leads = |host: &&Host| {
        let sidecar = host.sidecar.as_ref().filter(|sidecar| sidecar.has_lease(w.now));
        sidecar.is_some_and(|sidecar| sidecar.observed.role == NodeRole::Leader)
    };
    w.hosts.iter().filter(leads).count()
}

fn members_seen_by(w: &World, host: usize) -> MembershipStatus {
    w.running_sidecar(host).election.status().members.unwrap_or_default()
}

fn expect_five_members(w: &mut World) {
    w.expect(3 * SEC, "every node counts five members", |w| {
        (A..=E).all(|host| {
            let status = members_seen_by(w, host);
            status.in_force && status.counted == 5 && status.conflicting.is_empty()
        })
    });
}

/// Cuts off A and B, removes them from DNS, and starts two new pods beside C.
pub fn new_pods_beside_a_minority(w: &mut World) {
    w.start_hive_at_once();
    w.start_writers();
    w.run_up_to(SEC);
    w.partition_groups(&[A, B], &[C]);
    w.run_for(2 * SEC);
    (w.hosts[A].listed, w.hosts[B].listed) = (false, false);
    w.update_dns();
    for _ in 0..2 {
        let new = w.new_pod().expect("the world has room");
        w.partition_groups(&[A, B], &[new]);
    }
    w.assert_always(15 * SEC, "C and the new pods elect no leader", |w| {
        (C..w.hosts.len()).all(|host| !w.leads(host))
    });
    assert_eq!(leased_leaders(w), 1, "A or B leads");
    w.heal_network();
    (w.hosts[A].listed, w.hosts[B].listed) = (true, true);
    w.update_dns();
    w.assert_converges_without_loss(15 * SEC);
}

/// Two members are cut off and leave DNS, and two new pods start beside the third. If the quorum
/// counted addresses, these three pods would be a quorum, and would elect a second master.
#[test]
fn two_new_pods_beside_a_minority_lead_nothing() {
    run_scenario(3, three_members, new_pods_beside_a_minority);
}

/// Lets A vanish while DNS keeps its address, and starts a replacement pod.
pub fn dead_address_stays(w: &mut World) {
    w.start_hive_at_once();
    w.write_some(A, 20);
    w.run_up_to(SEC);
    w.power_off(A);
    w.run_up_to(3 * SEC);
    // The pod of a StatefulSet gets the name of its predecessor. The pod of a Deployment gets a new
    // name.
    let new = match w.rng.chance(1, 2) {
        true => w.new_pod_named(A),
        false => w.new_pod().expect("the world has room"),
    };
    w.expect(8 * SEC, "another node leads", World::copies_equal);
    w.run_for(2 * SEC);
    let leader = w.agreed_leader().expect("the leader stays");
    w.write_some(leader, 20);
    if w.hosts[new].name_index == A {
        w.crash_sidecar(leader);
        w.expect(5 * SEC, "the replacement counts", |w| w.agreed_leader().is_some());
        w.start_sidecar(leader);
    }
    w.assert_converges_without_loss(10 * SEC);
}

/// A vanished node stays in DNS beside its replacement. If the quorum counted addresses, there
/// would be four nodes, a quorum of two would be no majority, and no node could lead.
#[test]
fn a_dead_node_beside_its_replacement_does_not_raise_the_quorum() {
    run_scenario(3, three_members, dead_address_stays);
}

/// The sidecar with the only copy is stopped while another member is down, so it stays for a while.
/// It must count for the quorum until it exits, or writes would stop for that time.
#[test]
fn the_last_data_node_serves_until_it_ends() {
    run_scenario(3, three_members, |w| {
        w.hosts[C].witness = true;
        w.start_hive_at_once();
        w.crash_node(B);
        w.expect(5 * SEC, "A leads alone", |w| w.agreed_leader() == Some(A));
        w.start_writers();
        w.run_for(2 * SEC);
        w.clients.longest_gap = 0;
        w.stop_sidecar(A);
        w.assert_always(20 * SEC, "A leads", |w| w.leads(A));
        let longest_gap = w.clients.longest_gap / MS;
        assert!(longest_gap < 500, "no write for {longest_gap} ms");
        w.start_node(B);
        w.assert_converges_without_loss(60 * SEC);
    });
}

/// Two running nodes have the same member name. Neither may count, or they could give two leaders a
/// quorum. Both report the conflict, and the name counts again when one is gone.
#[test]
fn two_nodes_with_one_name_count_for_nobody() {
    run_on_hive(3, three_members, |w| {
        w.start_writers();
        let twin = w.new_pod_named(C);
        w.expect(5 * SEC, "both nodes report the shared name", |w| {
            [C, twin].into_iter().all(|host| members_seen_by(w, host).same_name.len() == 2)
        });
        w.assert_always(2 * SEC, "A and B are enough", |w| w.agreed_leader() == Some(A));
        w.crash_node(B);
        w.run_for(2 * SEC);
        w.assert_always(5 * SEC, "A alone has no lease", |w| leased_leaders(w) == 0);
        w.delete_pod(twin);
        w.expect(10 * SEC, "C counts again", |w| leased_leaders(w) == 1);
        w.start_node(B);
        w.run_until(30 * SEC, |w| w.hosts[twin].sidecar.is_none());
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// A member vanishes, and its replacement starts at once with the same name. That must not be taken
/// for a conflict, which would cost the hive a vote.
#[test]
fn a_new_incarnation_takes_the_place_of_the_old_one() {
    run_on_hive(3, three_members, |w| {
        w.start_writers();
        w.power_off(C);
        let new = w.new_pod_named(C);
        w.assert_always(4 * SEC, "no node reports a shared name", |w| {
            [A, new].into_iter().all(|host| members_seen_by(w, host).same_name.is_empty())
        });
        w.crash_node(B);
        w.expect(4 * SEC, "A and the new C are enough", |w| leased_leaders(w) == 1);
        w.start_node(B);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// `--members` grows by one member at a time, under load and with partitions at any moment. Nodes
/// with the old and the new list must never form two quorums.
#[test]
fn members_that_are_added_one_by_one_never_form_two_quorums() {
    run_on_hive(3, three_members, |w| {
        w.start_writers();
        for members in [4, 5] {
            let new = w.new_pod().expect("the world has room");
            w.crash_sidecar(new);
            w.restart_with(new, 3, members);
            w.start_writer(new);
            for host in (0..new).rev() {
                w.expect(10 * SEC, "all follow", World::copies_equal);
                w.restart_with(host, 3, members);
                if w.rng.chance(1, 4) {
                    let alone = w.rng.below(members);
                    w.isolate(alone, Ports::Both);
                    w.run_up_to(3 * SEC);
                    w.heal_network();
                }
            }
            w.expect(10 * SEC, "all follow", World::copies_equal);
        }
        expect_five_members(w);
        // An isolated leader acknowledges writes until its lease ends, and these may be lost.
        w.stop_writers();
        w.expect(5 * SEC, "all agree", World::copies_equal);
    });
}

/// Gives three of five nodes a `--members` with all five names, separates them from the other two,
/// and then finishes the rollout.
pub fn members_change_at_once(w: &mut World) {
    w.start_hive_at_once();
    w.start_writers();
    for host in [D, E] {
        let new = w.new_pod().expect("the world has room");
        assert_eq!(new, host);
        w.crash_sidecar(new);
        w.restart_with(new, 3, 5);
    }
    w.restart_with(C, 3, 5);
    w.expect(10 * SEC, "all follow", |w| w.agreed_leader().is_some());
    w.run_for(SEC);
    assert!(w.leads(A) || w.leads(B));
    assert_eq!(members_seen_by(w, A).conflicting, [C, D, E].map(|host| w.node_id(host)));
    w.partition_groups(&[A, B], &[C, D, E]);
    w.assert_always(10 * SEC, "one side leads", |w| leased_leaders(w) <= 1);
    w.heal_network();
    w.expect(10 * SEC, "all follow", |w| w.agreed_leader().is_some());
    // The rollout continues, and must end in a working hive.
    w.restart_with(B, 3, 5);
    w.expect(15 * SEC, "the new settings elect a leader", |w| w.agreed_leader().is_some());
    w.restart_with(A, 3, 5);
    w.expect(15 * SEC, "all follow", World::copies_equal);
    expect_five_members(w);
    w.assert_converges_without_loss(5 * SEC);
}

/// `--members` grows from three to five members at once, which allows two quorums without a common
/// member. The nodes must detect that, so that only one side leads in a partition.
#[test]
fn only_one_side_leads_when_two_members_are_added_at_once() {
    run_scenario(3, three_members, members_change_at_once);
}

/// `--members` is added to a running hive node by node, and then removed again. In some runs the
/// nodes without the list run the first release. The list must be in force exactly while all nodes
/// have it, or nodes would count different quorums.
#[test]
fn the_list_is_in_force_exactly_while_all_nodes_have_it() {
    run_scenario(3, no_members_yet, |w| {
        let older = w.rng.chance(1, 2);
        w.hosts.iter_mut().for_each(|host| host.old_version = older);
        w.start_hive_at_once();
        w.start_writers();
        for members in [3, 0] {
            for host in [C, B, A] {
                w.hosts[host].old_version = older && members == 0;
                w.restart_with(host, 2, members);
                w.expect(10 * SEC, "all follow", World::copies_equal);
                let listed: Vec<usize> = (A..=C).filter(|at| w.hosts[*at].members > 0).collect();
                let in_force = listed.len() == 3;
                w.expect(3 * SEC, "the list is in force exactly if all nodes have it", |w| {
                    listed.iter().all(|at| {
                        let status = members_seen_by(w, *at);
                        let all_have_it = status.without_list.is_empty();
                        (status.in_force, all_have_it, status.counted) == (in_force, in_force, 3)
                    })
                });
                w.run_up_to(SEC);
            }
        }
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// A rollback from five members to three has reached B and C, and is then undone. Kubernetes replaces
/// neither of them before D and E are ready.
#[test]
fn going_back_to_the_last_working_members_ends_the_outage() {
    let five = |config: &mut SimConfig| {
        super::one_sync_replica(config);
        (config.members, config.quorum) = (5, 3);
        config.persistence =
            config.seed.is_multiple_of(2).then_some(hive_simulation::volumes::Fsync::Always);
    };
    run_scenario(5, five, |w| {
        w.hosts[A].priority = 1;
        w.start_sync_hive();
        assert!(w.await_write(A, SEC));
        w.run_for(SEC);
        [B, C, D, E].into_iter().for_each(|host| w.crash_node(host));
        [B, C].into_iter().for_each(|host| w.restart_with(host, 2, 3));
        assert!(!w.await_write(A, 40 * SEC) && w.leader_count() == 0);
        w.start_hosts(&[D, E]);
        assert!(w.await_write(A, 10 * SEC), "the outage has not ended");
        for host in [C, B] {
            w.restart_with(host, 3, 5);
            w.run_for(3 * SEC);
        }
        w.assert_converges_without_loss(10 * SEC);
    });
}
