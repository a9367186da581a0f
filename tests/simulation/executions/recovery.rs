//! States in which the parts of members have failed separately, and stay so. The search over lasting
//! states has found them; each test is the shortest way into one.

use hive_election::{AdminRequest, RedisOrder};
use hive_simulation::hosts::{ForeignRedis, host_ip};
use hive_simulation::network::{PathState, Ports};
use hive_simulation::outages::VOLUME_WAIT;
use hive_simulation::redis::Server;
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, SimConfig, World, host_name};
use hive_status::problem::{Code, Loss};

use super::volumes::{durable_volumes, start};
use super::{leader_first, one_sync_replica, two_sync_replicas};

/// Fails unless a write through this host succeeds in time, and the master has all earlier ones.
fn assert_serves_without_loss(w: &mut World, host: usize, seconds: u64) {
    assert!(w.await_write(host, seconds * SEC), "writes stay down");
    let leadership = w.running_sidecar(host).observed.leadership.expect("it has a leader");
    let master = w.host_of_run(leadership.master.run_id).expect("the master runs");
    assert_eq!(w.history.lost(w.data(master)), 0, "acknowledged writes are lost");
}

/// The peers still watch the master's old process, which says nothing about its new one.
#[test]
fn every_redis_restarts_beside_its_running_sidecar() {
    run_scenario(3, durable_volumes, |w| {
        let [master, early, late] = start(w);
        (A..=C).for_each(|host| w.crash_redis(host));
        w.start_redis(master);
        w.start_redis(early);
        w.run_for(20 * SEC);
        assert!(!w.running_sidecar(master).election.status().redis_unreachable);
        w.start_redis(late);
        assert_serves_without_loss(w, master, 3);
    });
}

/// The others cannot use the Redis with the best volume, and cannot begin an epoch without it. They
/// must not withdraw in its favour again and again while its node ranks itself last.
#[test]
fn a_node_that_ranks_last_leads_if_the_others_withdraw_for_it() {
    run_scenario(3, durable_volumes, |w| {
        let [master, second, third] = start(w);
        (A..=C).for_each(|host| w.crash_redis(host));
        w.lose_volume(third);
        (A..=C).for_each(|host| w.block_redis_port(host, master, PathState::Refused));
        [master, second].iter().for_each(|host| w.start_redis(*host));
        w.run_for(15 * SEC);
        assert!(w.running_sidecar(master).election.status().redis_unreachable);
        w.start_redis(third);
        w.expect(3 * SEC, "the node with the best volume leads", |w| w.leads(master));
    });
}

/// A master hands over for its volume only once a minute, but a switchover that was undone is no handover.
#[test]
fn a_master_without_a_volume_hands_over_after_a_failed_attempt() {
    run_scenario(3, durable_volumes, |w| {
        let [master, second, _] = start(w);
        w.lose_volume(master);
        w.start_writer(master);
        w.expect(10 * SEC, "a switchover begins", |w| {
            !w.running_sidecar(master).switchover_steps.is_empty()
        });
        w.isolate(master, Ports::Peer);
        w.expect(2 * SEC, "the lease ends", |w| !w.leads(master));
        w.heal_network();
        w.run_for(2 * SEC);
        assert!(w.await_write(second, 10 * SEC));
    });
}

/// With `--sync-mode preferred`, restarted servers do not count, so the node that has just handed over wins.
#[test]
fn a_master_without_a_volume_that_is_elected_again_hands_over_within_a_minute() {
    run_scenario(3, durable_volumes, |w| {
        w.config.sync_preferred = true;
        let [master, second, third] = start(w);
        w.lose_volume(master);
        w.start_writer(master);
        w.expect(10 * SEC, "the master moves", |w| w.leads(second) || w.leads(third));
        w.stop_writers();
        w.run_for(2 * SEC);
        for host in [second, third] {
            w.crash_redis(host);
            w.start_redis(host);
        }
        w.expect(10 * SEC, "the master returns", |w| w.leads(master));
        assert_serves_without_loss(w, second, 60);
    });
}

/// A copy that hangs takes no part in an election, so it must not count as a running one either.
#[test]
fn two_volumes_start_beside_a_hung_redis() {
    run_scenario(3, durable_volumes, |w| {
        let [master, second, hung] = start(w);
        w.freeze_redis(hung, 100 * SEC);
        w.run_for(SEC);
        [master, second].iter().for_each(|host| w.crash_node(*host));
        w.start_hosts(&[master, second]);
        assert_serves_without_loss(w, master, VOLUME_WAIT / SEC + 3);
        w.thaw_redis(hung);
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// The master has served alone, so the volume of the replica lacks acknowledged writes.
#[test]
fn status_promises_only_what_the_records_prove() {
    let preferred = |config: &mut SimConfig| {
        durable_volumes(config);
        config.sync_preferred = true;
    };
    run_scenario(3, preferred, |w| {
        w.hosts[C].witness = true;
        w.start_sync_hive();
        let master = w.agreed_master().expect("the nodes agree");
        let replica = A + B - master;
        w.write_some(master, 10);
        w.stop_node(replica);
        w.expect(10 * SEC, "the replica has stopped", |w| w.hosts[replica].sidecar.is_none());
        assert!(w.await_write(master, SEC));
        w.power_off(master);
        w.start_node(replica);
        w.run_for(3 * SEC);
        let first = w.read_status(replica).remove(0).problem;
        assert_eq!(first.offers[0].loss, Loss::AfterReplica(host_name(replica).into()), "{first}");
    });
}

/// The metadata in Redis shows that the copy is not lost, but which copy it has only after the load.
#[test]
fn a_sidecar_restarts_during_a_full_sync_while_the_third_member_is_dead() {
    run_scenario(3, durable_volumes, |w| {
        let [master, replica, dead] = start(w);
        w.power_off(dead);
        w.crash_redis(replica);
        w.start_redis(replica);
        w.hosts[replica].slow_load = Some(5 * SEC);
        w.expect(3 * SEC, "the full sync is loaded", |w| {
            w.hosts[replica].redis.is_loading() && !w.is_detached(replica)
        });
        // The restart comes during the load, or before the first record of the new copy.
        w.run_up_to(6 * SEC);
        w.crash_sidecar(replica);
        w.run_up_to(2 * SEC);
        w.start_sidecar(replica);
        assert_serves_without_loss(w, master, 8);
    });
}

/// The sidecar finds a new Redis in one step, and reads its record before its first `INFO`. The
/// position of the old process must not be recorded for the files of the new one.
#[test]
fn a_new_redis_gets_no_record_of_the_old_one() {
    run_scenario(3, durable_volumes, |w| {
        let [master, ..] = start(w);
        w.crash_redis(master);
        w.lose_volume(master);
        w.start_redis(master);
        w.assert_always(SEC, "the empty volume has no record", |w| {
            w.hosts[master].volume.record.is_none() || w.data(master).keys() > 0
        });
        w.assert_converges_without_loss(10 * SEC);
    });
}

/// Both replicas have a Redis that more nodes can use than the master's, but only one of them can
/// take over without an election.
#[test]
fn the_leader_hands_over_to_the_replica_that_reaches_its_redis() {
    run_on_hive(3, one_sync_replica, |w| {
        let [master, cut_off, in_sync] = leader_first(w, [A, B, C]);
        let vote_requests = w.invariants.vote_requests;
        w.start_writer(master);
        w.block_redis_port(cut_off, master, PathState::Dropped);
        w.expect(10 * SEC, "the master moves", |w| w.agreed_leader() == Some(in_sync));
        assert_eq!(w.invariants.vote_requests, vote_requests, "there was an election");
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// Leaves two replicas that have flushed their data for a full sync which they cannot read, and
/// loses the volume of their master. Returns the master and the replicas.
fn lose_the_master_of_flushed_replicas(w: &mut World) -> [usize; 3] {
    let hosts @ [master, one, other] = start(w);
    w.hosts[master].redis.set_server(Server::REDIS_8_8);
    // Redis asks for this full sync by itself, while no sidecar can prevent it.
    for replica in [one, other] {
        w.freeze_sidecar(replica, SEC / 2);
        w.force_full_sync(replica);
    }
    w.expect(SEC, "both have flushed", |w| w.has_flushed(one) && w.has_flushed(other));
    w.crash_node(master);
    w.lose_volume(master);
    w.start_node(master);
    hosts
}

#[test]
fn a_hive_does_not_start_empty_beside_volumes_with_writes() {
    run_scenario(3, durable_volumes, |w| {
        let [master, one, other] = lose_the_master_of_flushed_replicas(w);
        w.assert_always(2 * VOLUME_WAIT, "no node leads", |w| w.leader_count() == 0);
        let first = w.read_status(master).remove(0).problem;
        assert_eq!(first.code, Code::DataFlushed, "{first}");
        for replica in [one, other] {
            w.crash_redis(replica);
            w.start_redis(replica);
        }
        assert_serves_without_loss(w, master, 3);
    });
}

/// The election has a planted fault, and promotes the Redis whose volume was lost.
#[test]
fn a_fault_of_the_election_erases_no_flushed_volume() {
    let configure = |config: &mut SimConfig| {
        durable_volumes(config);
        (config.ablation.empty_bootstraps_at_once, config.ablation.volume_any_members) =
            (true, true);
        config.ablation.sync_any_epoch = true;
    };
    run_scenario(3, configure, |w| {
        let [_, one, other] = lose_the_master_of_flushed_replicas(w);
        w.expect(30 * SEC, "the hive has started empty", World::copies_equal);
        for replica in [one, other] {
            let kept = &w.hosts[replica].volume.kept;
            assert!(kept.iter().any(|it| w.history.lost(*it) == 0), "the files are not kept");
        }
    });
}

#[test]
fn a_full_sync_that_would_fail_is_not_started() {
    run_scenario(3, durable_volumes, |w| {
        let [master, one, other] = start(w);
        w.hosts[master].server = Server::REDIS_8_8;
        (0..3).for_each(|host| w.crash_node(host));
        (0..3).for_each(|host| w.start_node(host));
        w.expect(10 * SEC, "the newest server leads", |w| w.is_master(master));
        w.assert_always(VOLUME_WAIT, "the old servers keep their data", |w| {
            !w.has_flushed(one) && !w.has_flushed(other)
        });
        let first = w.read_status(master).remove(0).problem;
        assert_eq!(first.code, Code::CopyFormat, "{first}");
        assert!(first.contains("7.0.15") && first.contains("8.8.0"), "{first}");

        w.crash_node(master);
        w.lose_volume(master);
        w.start_node(master);
        assert_serves_without_loss(w, master, 3);
    });
}

/// A rollback restarts the one old pod that has the list of four, and deletes the fourth.
#[test]
fn a_member_stays_only_for_the_lists_of_the_others() {
    run_scenario(3, durable_volumes, |w| {
        let [_, _, changed] = start(w);
        let added = w.new_pod().expect("the world has room");
        w.crash_sidecar(added);
        w.restart_with(added, 3, 4);
        w.restart_with(changed, 3, 4);
        w.expect(15 * SEC, "all follow", World::copies_equal);
        w.run_for(2 * SEC);
        for host in [added, changed] {
            w.stop_node(host);
            w.expect(5 * SEC, "it has exited", |w| w.hosts[host].sidecar.is_none());
        }
        let remaining = (A..=C).find(|host| *host != changed).expect("two remain");
        assert_serves_without_loss(w, remaining, 3);
    });
}

/// The sidecar of the master is dead, and the only other copy takes long to load. No epoch can
/// begin meanwhile, and each failed switchover would begin a stream that this copy cannot continue.
#[test]
fn no_switchover_begins_while_a_needed_copy_loads() {
    run_scenario(3, durable_volumes, |w| {
        let [master, acting, slow] = start(w);
        w.crash_redis(slow);
        w.crash_sidecar(master);
        w.hosts[slow].slow_load = Some(10 * SEC);
        w.start_redis(slow);
        assert_serves_without_loss(w, acting, 24);
    });
}

fn five_durable_members(config: &mut SimConfig) {
    (config.quorum, config.members, config.sync_replicas) = (3, 5, 2);
}

/// The master's node hears one other node, which must not return the leadership to it.
#[test]
fn a_node_that_hears_no_quorum_gets_no_leadership() {
    run_on_hive(5, five_durable_members, |w| {
        w.start_writers();
        w.run_for(2 * SEC);
        let master = w.agreed_master().expect("the nodes agree");
        let [dead, one, other, between] = [1, 2, 3, 4].map(|step| (master + step) % 5);
        w.crash_sidecar(dead);
        [one, other].into_iter().for_each(|host| w.partition(master, host, Ports::Both));
        w.run_for(10 * SEC);
        assert_serves_without_loss(w, between, 1);
        let epoch = w.highest_epoch();
        w.assert_always(10 * SEC, "the leader stays", |w| w.highest_epoch() == epoch);
    });
}

/// The node that is asked hears both others, and so misses no member itself.
#[test]
fn status_names_a_cut_between_two_other_nodes() {
    run_scenario(3, durable_volumes, |w| {
        let [master, between, far] = start(w);
        w.partition(master, far, Ports::Both);
        w.crash_redis(between);
        w.lose_volume(between);
        w.start_redis(between);
        w.run_for(10 * SEC);
        let first = w.read_status(between).remove(0).problem;
        let mut ends = [master, far].map(|host| w.hosts[host].ip);
        ends.sort();
        assert_eq!((first.code, &first.nodes[..]), (Code::LinkCut, &ends[..]), "{first}");
    });
}

/// The witness knows that the replica's copy is lost, and the master's node does not.
#[test]
fn a_witness_reports_that_the_master_waits_for_a_replica() {
    let configure = |config: &mut SimConfig| {
        (config.quorum, config.members) = (2, 3);
        (config.sync_replicas, config.sync_preferred) = (1, true);
    };
    run_scenario(3, configure, |w| {
        w.hosts[C].witness = true;
        w.start_sync_hive();
        w.start_writers();
        let master = w.agreed_master().expect("the nodes agree");
        let replica = if master == A { B } else { A };
        w.partition(master, replica, Ports::Both);
        w.crash_redis(replica);
        w.start_redis(replica);
        w.run_for(10 * SEC);
        let problems = w.read_status(C);
        assert!(problems.iter().any(|it| it.problem.code == Code::MasterRefuses), "{problems:?}");
    });
}

/// The master's own disk cannot store an epoch, and the copy that could has begun to load. Each
/// demotion would begin a stream that this copy cannot continue.
#[test]
fn a_switchover_demotes_no_master_before_its_epoch_is_stored() {
    run_scenario(3, durable_volumes, |w| {
        let [master, other, slow] = start(w);
        w.hosts[slow].slow_load = Some(15 * SEC);
        w.force_full_sync(slow);
        w.hosts[master].volume.failing = true;
        w.run_for(8 * SEC);
        assert_serves_without_loss(w, other, 12);
    });
}

/// The two others can begin an epoch, and the node between them must not vote for ever for one that
/// cannot.
#[test]
fn a_node_whose_disk_fails_ranks_last() {
    run_scenario(3, durable_volumes, |w| {
        let [master, between, far] = start(w);
        w.freeze_sidecar(between, 10 * SEC);
        w.partition(master, far, Ports::Both);
        w.hosts[master].volume.failing = true;
        w.run_for(5 * SEC);
        w.send_external_order(master, RedisOrder::Detach);
        w.run_for(5 * SEC);
        assert_serves_without_loss(w, between, 10);
    });
}

/// After a split brain, the better copy hangs beside its running sidecar.
#[test]
fn a_copy_that_hangs_does_not_outrank_a_master_that_answers() {
    run_on_hive(3, default_config, |w| {
        w.start_writers();
        w.run_for(SEC);
        w.crash_sidecar(A);
        w.isolate(A, Ports::Both);
        w.expect(10 * SEC, "another master is elected", |w| w.is_master(B) || w.is_master(C));
        let (hung, dead) = if w.is_master(B) { (B, C) } else { (C, B) };
        w.run_for(2 * SEC);
        w.crash_node(dead);
        w.freeze_redis(hung, 1_000 * SEC);
        w.run_for(15 * SEC);
        w.heal_network();
        w.start_sidecar(A);
        assert!(w.await_write(A, 12 * SEC), "writes stay down");
    });
}

#[test]
fn a_witness_reports_two_data_sets() {
    run_scenario(3, durable_volumes, |w| {
        w.hosts[C].witness = true;
        w.start_sync_hive();
        w.write_some(A, 5);
        (A..=C).for_each(|host| w.crash_node(host));
        let other = w.foreign_volume(5, Default::default(), &["A", "B"]);
        w.replace_volume(B, other);
        (A..=C).for_each(|host| w.start_node(host));
        w.run_for(5 * SEC);
        let first = w.read_status(C).remove(0).problem;
        assert_eq!(first.code, Code::LineageConflict, "{first}");
    });
}

/// The former master hangs until the fence for it is lost. It is probed while the only volume with
/// the later writes is still being loaded.
#[test]
fn a_former_master_does_not_survive_a_volume_with_later_writes() {
    run_scenario(3, durable_volumes, |w| {
        let [former, one, other] = start(w);
        w.freeze_redis(former, 1_000 * SEC);
        w.run_for(8 * SEC);
        assert!(w.await_write(one, 5 * SEC), "there is no failover");
        w.run_for(2 * SEC);
        (A..=C).for_each(|host| w.crash_sidecar(host));
        [one, other].into_iter().for_each(|host| w.crash_redis(host));
        w.thaw_redis(former);
        w.hosts[one].slow_load = Some(5 * SEC);
        [former, one].into_iter().for_each(|host| w.start_node(host));
        w.run_for(6 * SEC);
        w.start_node(other);
        assert_serves_without_loss(w, one, 20);
    });
}

/// A loading Redis cannot be detached, and asks the address of its master for the next full sync by
/// itself. A planted fault has promoted an empty Redis there.
#[test]
fn files_are_rescued_before_a_full_sync_that_no_order_has_begun() {
    let configure = |config: &mut SimConfig| {
        durable_volumes(config);
        (config.ablation.empty_bootstraps_at_once, config.ablation.sync_any_epoch) = (true, true);
        (config.ablation.ignore_data_in_rank, config.ablation.volume_any_members) = (true, true);
    };
    run_scenario(3, configure, |w| {
        let [master, loading, other] = start(w);
        w.invariants.has_wrong_election = true;
        w.stop_writers();
        w.expect(SEC, "all have the data", World::copies_equal);
        let data = w.data(master);
        w.hosts[loading].slow_load = Some(10 * SEC);
        w.force_full_sync(loading);
        w.expect(SEC, "it loads", |w| w.hosts[loading].redis.is_loading());
        for host in [master, other] {
            w.crash_redis(host);
            w.lose_volume(host);
        }
        w.isolate(loading, Ports::Both);
        w.start_redis(master);
        w.expect(5 * SEC, "the empty Redis is promoted", |w| w.is_master(master));
        w.heal_network();
        w.run_for(25 * SEC);
        assert_eq!(w.hosts[loading].volume.kept, [data]);
    });
}

/// Redis has not noticed yet that its link is dead, and a planted fault has promoted an empty Redis at
/// the address of its master.
#[test]
fn a_link_to_an_earlier_master_approves_no_full_sync() {
    let configure = |config: &mut SimConfig| {
        durable_volumes(config);
        (config.ablation.empty_bootstraps_at_once, config.ablation.sync_any_epoch) = (true, true);
        (config.ablation.volume_any_members, config.ablation.discard_unread) = (true, true);
        config.ablation.ignore_data_in_rank = true;
    };
    run_scenario(3, configure, |w| {
        let [master, absent, other] = start(w);
        w.invariants.has_wrong_election = true;
        w.stop_writers();
        w.expect(SEC, "all have the data", World::copies_equal);
        let data = w.data(master);
        w.freeze_sidecar(absent, 1_000 * SEC);
        w.isolate(absent, Ports::Both);
        for host in [master, other] {
            w.crash_redis(host);
            w.lose_volume(host);
        }
        w.start_redis(master);
        w.expect(5 * SEC, "the empty Redis is promoted", |w| w.is_master(master));
        w.set_path(absent, master, Ports::Peer, PathState::Open);
        w.set_path(master, absent, Ports::Peer, PathState::Open);
        w.thaw_sidecar(absent);
        w.expect(5 * SEC, "it follows", |w| w.routes_to(absent, master));
        w.heal_network();
        w.run_for(5 * SEC);
        assert!(
            w.data(absent) == data || w.hosts[absent].volume.kept == [data],
            "the files are erased"
        );
    });
}

/// The backlog is too small for the writes that arrive while the replica loads.
#[test]
fn an_acting_leader_lets_the_only_other_copy_finish_its_full_sync() {
    let configure = |config: &mut SimConfig| {
        durable_volumes(config);
        config.backlog_bytes = 2_000;
    };
    run_scenario(3, configure, |w| {
        let [master, acting, slow] = start(w);
        w.crash_redis(slow);
        w.crash_sidecar(master);
        w.hosts[slow].slow_load = Some(20 * SEC);
        w.start_redis(slow);
        assert_serves_without_loss(w, acting, 45);
    });
}

/// Without a quorum, the only sidecar that is left elects its own copy. The better copy has had no
/// sidecar, so it has an older term when its sidecar returns. The hive must report that loss.
#[test]
fn a_replica_that_has_hung_is_promoted_beside_a_better_copy_without_a_sidecar() {
    run_on_hive(3, default_config, |w| {
        w.freeze_redis(B, 1_000 * SEC);
        [A, C].into_iter().for_each(|host| w.crash_sidecar(host));
        w.start_writer(B);
        w.run_for(5 * SEC);
        let kept = w.data(B);
        w.crash_redis(A);
        w.thaw_redis(B);
        [A, C].into_iter().for_each(|host| w.start_node(host));
        w.assert_converges_to(5 * SEC, kept);
        let is_reported = w.running_sidecar(B).reported_lost_bytes.is_some_and(|bytes| bytes > 0);
        assert!(w.history.lost(w.data(B)) == 0 || is_reported, "writes are lost without a report");
    });
}

/// A replica without a sidecar stays with a former master, and copies the stranger that gets its
/// address. That is one lost copy, which must not win when the sidecar returns.
#[test]
fn a_copy_of_a_stranger_loses_when_its_sidecar_returns() {
    for configure in [default_config, one_sync_replica, durable_volumes] {
        run_scenario(3, configure, |w| {
            w.config.has_fence = false;
            w.start_all(50 * MS);
            w.expect(30 * SEC, "all follow", World::copies_equal);
            w.run_for(3 * SEC);
            let [former, other, unguarded] = leader_first(w, [A, B, C]);
            w.write_some(former, 60);
            w.crash_sidecar(unguarded);
            w.run_for(2 * SEC);
            w.admin_request(former, AdminRequest::Switchover { to: None });
            w.expect(5 * SEC, "the master moves", |w| w.leads(other));
            w.run_for(SEC);
            let ip = w.hosts[former].ip;
            w.crash_node(former);
            w.move_to(former, host_ip(100, former));
            w.start_node(former);
            let stranger = w.add_foreign_redis(ip, ForeignRedis::Accepts);
            w.expect(5 * SEC, "it copies the stranger", |w| w.data(unguarded) == w.data(stranger));
            w.run_for(SEC);
            if w.rng.chance(1, 2) {
                w.crash_sidecar(other);
            }
            w.start_node(unguarded);
            w.run_for(3 * SEC);
            w.start_node(other);
            w.run_for(5 * SEC);
            w.assert_converges_without_loss(20 * SEC);
        });
    }
}

/// The leader keeps its lease with the two followers that it hears, but only one of them has a copy.
#[test]
fn a_master_that_reaches_too_few_replicas_moves_to_a_node_that_reaches_more() {
    run_scenario(5, five_members_with_two_sync_replicas, |w| cut_master_from_replicas(w, false));
}

/// Of the nodes that the leader hears, fewer can use the Redis of that follower than its own.
#[test]
fn a_master_that_reaches_too_few_replicas_moves_although_its_followers_are_apart() {
    run_scenario(5, five_members_with_two_sync_replicas, |w| cut_master_from_replicas(w, true));
}

fn five_members_with_two_sync_replicas(config: &mut SimConfig) {
    two_sync_replicas(config);
    (config.quorum, config.members, config.write_interval) = (3, 5, 400 * MS);
}

fn cut_master_from_replicas(w: &mut World, are_followers_apart: bool) {
    w.start_sync_hive();
    w.start_writers();
    w.run_for(SEC);
    let master = w.agreed_master().expect("a master");
    let [sound, hung, far @ ..] = [1, 2, 3, 4].map(|it| (master + it) % 5);
    far.iter().for_each(|host| w.partition(master, *host, Ports::Both));
    if are_followers_apart {
        w.partition(sound, hung, Ports::Both);
    }
    w.run_up_to(3 * SEC);
    w.freeze_redis(hung, 100 * SEC);
    w.run_for(SEC);
    assert_serves_without_loss(w, sound, 9);
    w.assert_always(20 * SEC, "the master stays", |w| w.is_master(sound));
}

/// The best volume is full, so its Redis exits at the first write each time that it is elected.
#[test]
fn a_master_that_keeps_exiting_does_not_restart_the_wait_for_its_volume() {
    run_scenario(3, durable_volumes, |w| {
        let [master, second, third] = start(w);
        w.write_some(master, 5);
        w.kill_all();
        w.hosts[master].volume.is_full = true;
        [second, third].iter().for_each(|it| w.block_redis_port(*it, master, PathState::Refused));
        w.start_hosts(&[master, second, third]);
        w.start_writers();
        assert_serves_without_loss(w, second, VOLUME_WAIT / SEC + 5);
    });
}

/// Both volumes that have confirmed the last writes are lost. A third one has these writes too, but its
/// sidecar was dead, so its record is older than the winner's record.
#[test]
fn writes_beyond_the_record_of_a_replica_are_rescued() {
    let five_members = |config: &mut SimConfig| {
        durable_volumes(config);
        (config.quorum, config.members) = (3, 5);
    };
    run_on_hive(5, five_members, |w| {
        let master = w.agreed_master().expect("a master");
        let [second, unrecorded, behind @ ..] = [1, 2, 3, 4].map(|it| (master + it) % 5);
        w.write_some(master, 5);
        w.crash_sidecar(unrecorded);
        w.write_some(master, 5);
        w.run_for(100 * MS);
        behind.iter().for_each(|host| w.crash_node(*host));
        w.start_sidecar(behind[0]);
        w.write_some(master, 5);
        w.run_for(10 * MS);
        let data = w.data(unrecorded);
        w.kill_all();
        [master, second].iter().for_each(|host| w.lose_volume(*host));
        w.start_all(10 * MS);
        w.expect(20 * SEC, "all follow", World::copies_equal);
        assert!(w.hosts[unrecorded].volume.rescued.contains(&data));
    });
}
