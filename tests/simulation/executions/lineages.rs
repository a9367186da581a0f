//! Which copies are of one lineage, and which of two lineages wins (ELECTION 2.4).

use hive_election::{AdminRequest, RedisOrder};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, World};

/// C restarts empty while it is cut off, leads alone, and gets more keys than the hive has. With
/// every second seed its sidecar restarts at the end, so that it returns without leading.
pub fn empty_node_leads_alone(w: &mut World) {
    w.start_hive();
    w.write_some(A, 50);
    let expected = w.data(A);
    w.isolate(C, Ports::Both);
    w.crash_node(C);
    w.start_node(C);
    w.expect(15 * SEC, "C leads alone", |w| w.routes_to(C, C));
    w.write_some(C, 200);
    if w.config.seed.is_multiple_of(2) {
        w.crash_sidecar(C);
        w.start_sidecar(C);
    }
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

#[test]
fn data_that_one_node_began_behind_a_partition_does_not_replace_the_hive() {
    run_scenario(3, default_config, empty_node_leads_alone);
}

/// No Redis stores metadata. A is cut off, and its clients write more keys than B and C have. Their
/// sidecars restart, and so forget the lineage id, but their master continues the stream of A.
pub fn lineage_id_is_forgotten(w: &mut World) {
    w.hosts.iter_mut().for_each(|host| host.rejects_metadata = true);
    w.start_hive();
    w.isolate(A, Ports::Both);
    w.expect(5 * SEC, "two leaders", |w| w.leader_count() == 2);
    let master = if w.leads(B) { B } else { C };
    w.expect(5 * SEC, "the replica follows", |w| w.is_caught_up(B + C - master, master));
    w.write_some(A, 100);
    w.write_some(master, 20);
    let expected = w.data(master);
    [B, C].into_iter().for_each(|host| w.crash_sidecar(host));
    [B, C].into_iter().for_each(|host| w.start_sidecar(host));
    w.expect(5 * SEC, "the master leads again", |w| w.leads(master));
    w.run_for(2 * SEC);
    w.heal_network();
    w.assert_converges_to(10 * SEC, expected);
}

/// Two leaders with a common replication id are of one lineage, so the side with more nodes wins
/// instead of the side with more keys.
#[test]
fn two_leaders_with_a_common_stream_are_of_one_lineage() {
    run_scenario(3, default_config, lineage_id_is_forgotten);
}

/// A node of each ranking takes part, and each node in turn hands over or dies.
#[test]
fn nodes_with_three_rankings_elect_one_leader() {
    run_scenario(3, default_config, |w| {
        (w.hosts[B].old_version, w.hosts[C].ranks_by_term_only) = (true, true);
        w.start_hive();
        for host in [A, B, C] {
            w.write_some(host, 10);
            w.expect(SEC, "all have the writes", World::copies_equal);
            w.admin_request(host, AdminRequest::Switchover { to: Some(w.hosts[host].ip) });
            w.expect(5 * SEC, "it leads", |w| w.agreed_master() == Some(host));
            w.crash_node(host);
            w.expect(2 * SEC, "another node leads", |w| w.agreed_leader().is_some());
            w.start_node(host);
            w.expect(5 * SEC, "it follows", World::copies_equal);
            w.run_for(2 * SEC);
        }
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// While its sidecar is dead, a replica gets new replication ids through its former master, and then falls
/// behind. The sidecar hears the leader before it has read its Redis. Without the stored lineage, the old
/// copy would be another data set, and win by its size.
#[test]
fn a_sidecar_that_hears_its_leader_before_its_redis_keeps_the_stored_lineage() {
    run_on_hive(3, default_config, |w| {
        w.write_some(A, 30);
        w.run_for(SEC);
        w.crash_sidecar(C);
        for (from, to) in [(A, B), (B, A), (A, B), (B, A), (A, B), (B, A)] {
            if w.invariants.transfers.len() == 3 {
                w.send_external_order(C, RedisOrder::Detach);
            }
            w.admin_request(from, AdminRequest::Switchover { to: Some(w.hosts[to].ip) });
            w.expect(5 * SEC, "the master moves", |w| w.leads(to));
            w.run_for(2 * SEC);
        }
        w.expire_keys(A, 20);
        w.write_some(A, 3);
        w.freeze_redis(C, 1_500 * MS);
        w.start_sidecar(C);
        w.run_for(4 * SEC);
        w.assert_converges_without_loss(10 * SEC);
    });
}
