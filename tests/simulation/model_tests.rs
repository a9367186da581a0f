//! Tests of the model itself. Above all, the model of Redis must behave as real servers do
//! (ELECTION 2): otherwise the other tests would prove nothing about real hives.

use hive_election::{Input, NodeId, RedisAddr};
use hive_simulation::fault_model::Boundary;
use hive_simulation::history::{Dataset, WriteHistory};
use hive_simulation::network::{DnsMode, Network, NetworkConditions, PathState, Ports, SimDns};
use hive_simulation::redis::{BACKLOG_BYTES, FullSync, PsyncReply, ReplicaLink, SimRedis};
use hive_simulation::rng::Rng;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario, try_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World};

use crate::executions::{import, leader_first, one_sync_replica, volumes};

fn addr(last: u8) -> RedisAddr {
    RedisAddr::new([10, 0, 0, last].into(), 6379)
}

/// A master with a backlog, and a replica that is caught up with it.
fn master_and_replica(rng: &mut Rng, history: &mut WriteHistory) -> (SimRedis, SimRedis) {
    let mut master = SimRedis::boot(1, rng);
    master.promote(rng);
    master.open_backlog(rng);
    master.data = history.new_lineage();
    write(&mut master, history);
    let mut replica = SimRedis::boot(1, rng);
    replica.follow(addr(1));
    full_sync(&mut replica, &master);
    (master, replica)
}

fn write(master: &mut SimRedis, history: &mut WriteHistory) {
    history.write(&mut master.data);
    master.advance_offset(100);
}

fn sync_from(master: &SimRedis, started_at: u64, ends_at: u64) -> FullSync {
    let SimRedis { replid, offset, data, .. } = *master;
    FullSync { from: (0, 1), replid, offset, data, started_at, ends_at }
}

fn full_sync(replica: &mut SimRedis, master: &SimRedis) {
    let sync = sync_from(master, 0, 0);
    replica.start_transfer(sync);
    replica.start_load(sync);
    replica.finish_load(sync, true);
}

#[test]
fn a_boot_fenced_redis_is_empty_and_refuses_psync() {
    let mut rng = Rng::new(1);
    let (fresh, other) = (SimRedis::boot(1, &mut rng), SimRedis::boot(1, &mut rng));
    let info = fresh.replication_info(0, 0);
    assert!(info.is_detached() && !info.has_backlog && !fresh.is_complete());
    assert_eq!(fresh.psync_reply(&other), PsyncReply::Refused, "-NOMASTERLINK");
}

#[test]
fn writes_count_only_once_a_backlog_exists_and_its_making_changes_the_replid() {
    let (mut rng, mut history) = (Rng::new(2), WriteHistory::default());
    let mut master = SimRedis::boot(1, &mut rng);
    master.promote(&mut rng);
    write(&mut master, &mut history);
    assert_eq!((master.offset, master.data.keys()), (0, 1));
    let before = master.replid;
    master.open_backlog(&mut rng);
    assert_ne!(master.replid, before);
    assert!(master.replid2.is_none());
    write(&mut master, &mut history);
    assert_eq!(master.offset, 100);
}

#[test]
fn detaching_keeps_the_data_and_the_next_resync_is_partial() {
    let (mut rng, mut history) = (Rng::new(3), WriteHistory::default());
    let (mut master, mut replica) = master_and_replica(&mut rng, &mut history);
    let before = (replica.replid, replica.offset, replica.data);
    replica.follow(RedisAddr::DETACHED);
    assert!(replica.is_complete() && !replica.replication_info(0, 0).link_up);
    assert_eq!((replica.replid, replica.offset, replica.data), before);
    write(&mut master, &mut history);
    assert_eq!(master.psync_reply(&replica), PsyncReply::Partial);
    assert_eq!(
        replica.psync_reply(&master),
        PsyncReply::Refused,
        "a detached Redis feeds no replica"
    );
}

#[test]
fn the_second_id_holds_up_to_the_fork_and_not_beyond() {
    let (mut rng, mut history) = (Rng::new(4), WriteHistory::default());
    let (mut old, mut successor) = master_and_replica(&mut rng, &mut history);
    let mut sibling = successor.clone();
    sibling.drop_link();
    successor.promote(&mut rng);
    assert_eq!(successor.replid2, old.replid);
    assert_eq!(successor.psync_reply(&sibling), PsyncReply::Partial, "equal at the fork");
    write(&mut old, &mut history);
    old.follow(addr(2));
    assert_eq!(
        successor.psync_reply(&old),
        PsyncReply::Full,
        "the old master wrote after the fork"
    );
    successor.start_load(FullSync { offset: 0, ..sync_from(&old, 0, 9) });
    assert_eq!(successor.psync_reply(&sibling), PsyncReply::Refused, "-LOADING");
}

#[test]
fn an_aborted_transfer_keeps_the_data_and_forgets_the_cached_master() {
    let (mut rng, mut history) = (Rng::new(5), WriteHistory::default());
    let (master, mut replica) = master_and_replica(&mut rng, &mut history);
    let expected = replica.data;
    let sync = sync_from(&master, 0, 9);
    replica.start_transfer(sync);
    replica.drop_link();
    assert_eq!(replica.data, expected);
    assert!(replica.is_complete());
    assert_eq!(master.psync_reply(&replica), PsyncReply::Full);
}

#[test]
fn a_load_outlives_its_master_and_a_backlog_has_an_end() {
    let (mut rng, mut history) = (Rng::new(6), WriteHistory::default());
    let (mut master, mut replica) = master_and_replica(&mut rng, &mut history);
    let sync = sync_from(&master, 5, 9);
    replica.start_transfer(sync);
    replica.start_load(sync);
    replica.drop_link();
    assert!(replica.is_loading() && !replica.is_complete());
    assert!(
        replica.replication_info(8, 0).loaded_bytes > replica.replication_info(6, 0).loaded_bytes
    );
    replica.finish_load(sync, false);
    assert!(replica.is_complete() && replica.link == ReplicaLink::Down);
    master.advance_offset(BACKLOG_BYTES + 1);
    assert_eq!(master.psync_reply(&replica), PsyncReply::Full);
}

#[test]
fn older_data_may_have_more_keys() {
    let mut history = WriteHistory::default();
    let mut data = history.new_lineage();
    (0..3).for_each(|_| _ = history.write(&mut data));
    let old = data;
    history.delete(&mut data, 2);
    assert_eq!((old.keys(), data.keys()), (3, 1));
    assert!(history.is_prefix(old, data));
}

#[test]
fn copies_that_continue_from_the_same_place_fork() {
    let mut history = WriteHistory::default();
    let mut a = history.new_lineage();
    let first = history.write(&mut a);
    let mut b = a;
    let on_a = history.write(&mut a);
    let on_b = history.write(&mut b);
    [first, on_a, on_b].into_iter().for_each(|write| history.ack(write));

    assert_ne!(a, b);
    assert_eq!(history.lineage(a), history.lineage(b));
    assert!(!history.is_prefix(a, b) && !history.is_prefix(b, a));
    assert_eq!((history.lost(a), history.lost(b)), (1, 1));
    assert_eq!(history.acked_missing_from(a, b), 1);
    assert!(history.is_prefix(Dataset::EMPTY, a));
    let other = history.new_lineage();
    assert_ne!(history.lineage(other), history.lineage(a));
    assert_eq!(history.lost(other), 3);
}

#[test]
fn a_cut_has_a_direction_and_a_port() {
    let mut net = Network::default();
    net.set_path(7, 0, 1, Ports::Peer, PathState::Dropped);
    assert_eq!(net.peer_path(0, 1), PathState::Dropped);
    assert_eq!(net.peer_path(1, 0), PathState::Open);
    assert!(!net.can_reach_peer(1, 0) && net.can_reach_redis(0, 1));
    net.set_firewall(8, 0, 1, PathState::Refused);
    assert!(net.redis_path(0, 1) == PathState::Refused && net.can_reach_redis(1, 0));
    net.set_firewall(8, 0, 1, PathState::Open);
    net.set_path(9, 0, 1, Ports::Peer, PathState::Open);
    assert!(net.is_stable(9 + 5, 1, 0, 5) && !net.is_stable(9 + 4, 1, 0, 5));
}

#[test]
fn bad_conditions_drop_duplicate_and_delay_frames() {
    let (mut net, mut rng) = (Network::default(), Rng::new(3));
    let all_prompt = (0..500).all(|_| net.deliveries(&mut rng)[0].is_some_and(|d| d < MS));
    assert!(all_prompt);
    net.conditions =
        NetworkConditions { loss: 300, duplicated: 300, delayed: 500, max_delay: 40 * MS };
    let all: Vec<_> = (0..500).map(|_| net.deliveries(&mut rng)).collect();
    assert!(all.iter().any(|d| d[0].is_none()));
    assert!(all.iter().any(|d| d[1].is_some()));
    assert!(all.iter().flatten().flatten().any(|d| *d > 20 * MS));
}

#[test]
fn answers_are_live_stale_partial_or_none() {
    let node = |last: u8| NodeId::new([10, 0, 0, last].into(), 6390);
    let mut dns = SimDns::default();
    assert_eq!(dns.resolve(5, 0, node(1)), Input::DnsFailed, "an empty answer counts as a failure");
    dns.set_records(10, vec![node(2), node(1)]);
    dns.set_records(20, vec![node(3)]);
    assert_eq!(dns.resolve(25, 0, node(1)), Input::DnsResolved(vec![node(3)]));
    dns.set_mode(0, DnsMode::Stale(10));
    assert_eq!(dns.resolve(25, 0, node(1)), Input::DnsResolved(vec![node(1), node(2)]));
    dns.set_all_modes(DnsMode::Partial);
    assert_eq!(dns.resolve(15, 0, node(1)), Input::DnsPartiallyResolved(vec![node(1)]));
    dns.set_mode(0, DnsMode::OnlySelf);
    assert_eq!(dns.resolve(25, 0, node(7)), Input::DnsResolved(vec![node(7)]));
}

/// The checks raise no false alarm in a healthy hive.
#[test]
fn a_run_without_faults_violates_nothing() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_for(5 * SEC);
        w.assert_converges_without_loss(2 * SEC);
    });
}

/// Only restored data excuses the end of the last copy. The data that another node began alone does not.
#[test]
fn the_end_of_the_last_copy_is_a_violation_beside_other_data() {
    let result = try_scenario(SimConfig::new(0), 2, |w| {
        w.start_hive_on(&[A]);
        w.write_some(A, 10);
        w.isolate(A, Ports::Both);
        w.start_node(B);
        w.expect(60 * SEC, "B begins its own data", |w| w.leads(B));
        w.write_some(B, 3);
        w.start_drain(A);
    });
    assert!(result.as_ref().is_err_and(|it| it.contains("INV-42")), "{result:?}");
}

/// Restores a file on all nodes, but kills the sidecar that would report the result. Returns the old
/// master, the node that has received the file, and the third one.
fn restore_without_result(w: &mut World) -> [usize; 3] {
    w.start_sync_hive();
    let [old_master, host, other] = leader_first(w, [A, B, C]);
    let (restore, data) = w.restore(host, 10);
    w.expect(5 * SEC, "another node has the file", |w| w.data(other) == data);
    w.crash_sidecar(host);
    w.start_sidecar(host);
    w.expect(10 * SEC, "all copies are equal", World::copies_equal);
    w.run_for(3 * SEC);
    assert!(restore.result() != Some(Ok(())));
    [old_master, host, other]
}

/// Faults must spare the copies of restored data that has acknowledged writes, even if the restore
/// has reported no result and the nodes agree on no master.
#[test]
fn restored_data_with_acknowledged_writes_counts_as_a_copy() {
    run_scenario(3, one_sync_replica, |w| {
        let [old_master, _, other] = restore_without_result(w);
        w.write_some(other, 5);
        w.isolate(old_master, Ports::Peer);
        w.run_for(3 * SEC);
        assert!(w.agreed_master().is_none());
        assert_eq!(w.copies_missing(), 0);
    });
}

/// Without acknowledged writes such data is no copy, but no promise covers the loss of all data.
#[test]
fn faults_spare_restored_data_if_it_is_all_that_the_hive_has() {
    run_scenario(3, one_sync_replica, |w| {
        let [old_master, host, other] = restore_without_result(w);
        w.crash_node(old_master);
        w.crash_node(host);
        w.run_for(3 * SEC);
        assert_eq!(w.copies_missing(), 3);
        assert!(!w.may_lose_copy(other));
    });
}

/// Only a rescue that has the writes excuses their loss in a full sync.
#[test]
fn a_full_sync_over_writes_without_a_rescue_is_a_violation() {
    let is_noticed = |seed| {
        let mut config = SimConfig::new(seed);
        volumes::volumes(&mut config);
        config.ablation.volume_no_rescue = true;
        let result = try_scenario(config, 3, volumes::a_crashed_master_returns);
        result.is_err_and(|it| it.contains("INV-52"))
    };
    assert!((0..24).any(is_noticed));
}

/// An import excuses the loss of a copy only until that Redis has the master's data again.
#[test]
fn the_loss_of_a_copy_that_is_back_from_an_import_is_a_violation() {
    let result = try_scenario(SimConfig::new(0), 2, |w| {
        w.start_hive();
        let SimRedis { generation, replid, offset, data, .. } = w.hosts[A].redis;
        let (from, started_at, ends_at) = ((A, generation), 0, 0);
        let older = FullSync { from, replid, offset, data, started_at, ends_at };
        w.write_some(A, 10);
        import::start_slow_import(w, B).cancel();
        w.expect(5 * SEC, "B follows A again", World::copies_equal);
        w.run_for(2 * SEC);
        w.start_load(B, older, 0);
    });
    assert!(result.as_ref().is_err_and(|it| it.contains("INV-30")), "{result:?}");
}

#[test]
fn the_fault_model_states_each_boundary() {
    let page = include_str!("../../docs/internals/invariants.md");
    for name in Boundary::ALL.map(Boundary::as_str) {
        assert!(page.contains(&format!("| `{name}` |")), "{name} is not explained");
    }
}
