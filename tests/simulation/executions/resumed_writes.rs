//! Writes resume by themselves beside a quorum with K + 1 sound copies, and none is lost (ELECTION
//! 2.3, 2.8, 8.3, 9.7).

use hive_election::reasons::CANNOT_CONFIRM_MESSAGE;
use hive_election::{AdminRequest, AdminResult, HexId, Input};
use hive_simulation::network::Ports;
use hive_simulation::scenario::{A, B, C, E, run_on_hive, run_scenario};
use hive_simulation::world::{MS, Micros, SEC, SimConfig, World, host_name};

use super::volumes::durable_volumes;
use super::{leader_first, one_sync_replica};

/// Lets a client write through this host until a new write is acknowledged.
#[track_caller]
fn expect_writes(w: &mut World, host: usize, timeout: Micros) {
    w.stop_writers();
    w.run_for(100 * MS);
    let before = w.history.acknowledged();
    w.start_writer(host);
    w.expect(timeout, "a write is acknowledged", |w| w.history.acknowledged() > before);
    w.stop_writers();
}

/// Starts three members, and confirms a write. Returns the hosts, the leader first.
fn start(w: &mut World) -> [usize; 3] {
    w.start_sync_hive();
    expect_writes(w, A, SEC);
    w.run_for(1_500 * MS);
    leader_first(w, [A, B, C])
}

fn is_in_sync(w: &World, host: usize) -> bool {
    w.running_sidecar(host).election.local_copy().0.is_some_and(|copy| copy.in_sync)
}

#[test]
fn three_of_five_copies_elect_beside_a_member_that_has_restarted_empty() {
    let five_members = |config: &mut SimConfig| {
        (config.members, config.quorum, config.sync_replicas) = (5, 3, 2);
    };
    run_on_hive(5, five_members, |w| {
        expect_writes(w, A, SEC);
        let master = w.agreed_master().expect("the nodes agree");
        let dead = if master == E { A } else { E };
        w.crash_node(dead);
        w.run_up_to(2 * SEC);
        w.crash_node(master);
        w.start_node(master);
        expect_writes(w, master, 5 * SEC);
        w.expect(5 * SEC, "the new copy counts", |w| w.sync_seen_by(master).confirming == 3);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn a_hive_that_has_started_without_a_member_outlives_the_loss_of_its_lease() {
    run_scenario(3, durable_volumes, |w| {
        let [missing, one, two] = start(w);
        w.kill_all();
        [one, two].into_iter().for_each(|host| w.start_node(host));
        w.run_for(3 * SEC);
        let names = vec![host_name(missing).to_owned()];
        let token = w.admin_request(one, AdminRequest::StartWithout(names));
        w.expect_answer(8 * SEC, token, AdminResult::Done);
        expect_writes(w, one, 5 * SEC);
        assert!(w.sync_seen_by(one).in_force);
        w.run_for(8 * SEC);
        w.freeze_sidecar(if w.leads(one) { two } else { one }, 3 * SEC);
        w.run_for(3 * SEC);
        expect_writes(w, one, 5 * SEC);
        w.start_node(missing);
        w.assert_converges_without_loss(10 * SEC);
    });
}

#[test]
fn replies_wait_for_fewer_copies_only_when_every_record_has_the_lower_number() {
    let two_copies = |config: &mut SimConfig| {
        durable_volumes(config);
        config.sync_replicas = 2;
    };
    run_scenario(3, two_copies, |w| {
        let [_, _, failing] = start(w);
        w.hosts[failing].volume.failing = true;
        for host in [A, B, C] {
            w.hosts[host].sync_replicas = 1;
            w.crash_sidecar(host);
            w.start_sidecar(host);
            w.run_for(4 * SEC);
        }
        assert_eq!(w.sync_seen_by(A).required_copies, 2);
        w.hosts[failing].volume.failing = false;
        w.expect(2 * SEC, "one copy is enough", |w| w.sync_seen_by(A).required_copies == 1);
        let recorded = |host: usize| Some(w.hosts[host].volume.record.as_ref()?.tolerated_losses);
        assert_eq!([A, B, C].map(recorded), [Some(1); 3]);
        w.assert_converges_without_loss(5 * SEC);
    });
}

/// Gives A and B of a default hive the durable settings, and stops C, which is a replica.
fn roll_out_until_the_last_pod_is_away(w: &mut World) {
    w.hosts.iter_mut().for_each(|it| (it.quorum, it.members, it.sync_replicas) = (1, 0, 0));
    w.start_hive();
    for host in [A, B, C] {
        if host == C && w.leads(C) {
            w.admin_request(A, AdminRequest::Switchover { to: Some(w.hosts[A].ip) });
            w.expect(5 * SEC, "A leads", |w| w.agreed_master() == Some(A));
        }
        w.stop_sidecar(host);
        w.expect(20 * SEC, "the sidecar ends", |w| w.hosts[host].sidecar.is_none());
        w.power_off(host);
        (w.hosts[host].quorum, w.hosts[host].members, w.hosts[host].sync_replicas) = (2, 3, 1);
        if host != C {
            w.power_on(host);
            w.start_node(host);
            w.expect(10 * SEC, "all follow", World::copies_equal);
            w.run_for(2 * SEC);
        }
    }
    w.run_for(3 * SEC);
}

#[test]
fn the_first_activation_waits_for_the_last_pod_of_a_rollout() {
    run_scenario(3, one_sync_replica, |w| {
        roll_out_until_the_last_pod_is_away(w);
        w.start_writers();
        w.run_for(5 * SEC);
        assert!(w.sync_seen_by(A).activates_in.is_some());
        w.power_on(C);
        w.start_node(C);
        w.expect(5 * SEC, "the mode is in force", |w| w.sync_seen_by(A).in_force);
        w.run_for(SEC);
        assert!(w.clients.longest_gap < SEC, "no write for {} ms", w.clients.longest_gap / MS);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn the_wait_for_the_last_pod_ends_and_a_restart_does_not_begin_it_again() {
    run_scenario(3, one_sync_replica, |w| {
        roll_out_until_the_last_pod_is_away(w);
        w.run_for(120 * SEC);
        w.partition(A, B, Ports::Redis);
        let before = w.history.acknowledged();
        w.start_writers();
        w.run_for(SEC);
        for host in [A, B] {
            assert_eq!(w.sync_seen_by(host).activates_in, None);
            w.crash_sidecar(host);
            w.start_sidecar(host);
            w.run_for(3 * SEC);
        }
        assert_eq!(w.history.acknowledged(), before, "a write was acknowledged without a copy");
    });
}

#[test]
fn an_elected_master_whose_rewrite_does_not_end_hands_over() {
    run_scenario(3, durable_volumes, |w| {
        let [master, rewriting, sound] = start(w);
        let usual = std::mem::replace(&mut w.config.rewrite_time, (600 * SEC, 601 * SEC));
        w.hosts[rewriting].priority = 1;
        w.crash_node(rewriting);
        w.start_node(rewriting);
        w.expect(5 * SEC, "its copy counts", |w| w.copies_equal() && w.copies_missing() == 0);
        w.config.rewrite_time = usual;
        w.run_for(SEC);
        w.crash_node(master);
        w.expect(5 * SEC, "it is elected", |w| w.leads(rewriting));
        w.start_node(master);
        expect_writes(w, sound, 8 * SEC);
        assert!(!w.is_master(rewriting));
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn a_master_that_cannot_record_stays_in_a_pause_and_beside_disks_that_hang_too() {
    run_scenario(3, durable_volumes, |w| {
        let [master, ..] = start(w);
        w.admin_request(master, AdminRequest::Pause { duration: None });
        w.hosts[master].volume.delay = 600 * SEC;
        w.start_writer(master);
        w.assert_always(5 * SEC, "the master stays in the pause", |w| w.is_master(master));
        w.hosts.iter_mut().for_each(|host| host.volume.delay = 600 * SEC);
        w.run_for(2 * SEC);
        w.stop_writers();
        w.admin_request(master, AdminRequest::Resume);
        w.assert_always(5 * SEC, "the master stays", |w| w.is_master(master));
    });
}

#[test]
fn the_master_does_not_keep_moving_between_slow_disks() {
    run_scenario(3, durable_volumes, |w| {
        start(w);
        let before = w.leaderships_started();
        w.config.write_interval = 500 * MS;
        w.hosts.iter_mut().for_each(|host| host.volume.delay = 8 * SEC);
        w.start_writer(A);
        w.run_for(55 * SEC);
        let handovers = w.leaderships_started() - before;
        assert!(handovers <= 3, "{handovers} handovers in a minute");
    });
}

/// After an outage, `fault` hits the replica that receives the first full sync.
fn first_full_sync_after_an_outage(w: &mut World, fault: fn(&mut World, usize)) -> usize {
    let [master, ..] = start(w);
    w.kill_all();
    (w.config.one_transfer_at_a_time, w.config.transfer_time) = (true, (SEC, SEC + MS));
    w.start_all(50 * MS);
    w.expect(10 * SEC, "a full sync begins", |w| !w.receivers_of(master).is_empty());
    w.run_up_to(500 * MS);
    fault(w, w.receivers_of(master)[0]);
    master
}

#[test]
fn a_full_sync_that_stands_still_does_not_block_the_other_replica() {
    run_scenario(3, durable_volumes, |w| {
        let fault: fn(&mut World, usize) = match w.config.seed % 3 {
            0 => |w, host| w.isolate(host, Ports::Both),
            1 => |w, host| w.isolate(host, Ports::Redis),
            _ => |w, host| w.freeze_redis(host, 15 * SEC),
        };
        let master = first_full_sync_after_an_outage(w, fault);
        expect_writes(w, master, 10 * SEC);
        w.heal_network();
        w.assert_converges_without_loss(20 * SEC);
    });
}

#[test]
fn a_long_full_sync_that_makes_progress_is_not_ended() {
    run_scenario(3, durable_volumes, |w| {
        let before = w.invariants.full_syncs;
        first_full_sync_after_an_outage(w, |w, _| w.config.transfer_time = (8 * SEC, 9 * SEC));
        w.assert_converges_without_loss(15 * SEC);
        let after_start = w.invariants.full_syncs;
        let [_, one, two] = leader_first(w, [A, B, C]);
        for host in [one, two] {
            w.crash_redis(host);
            w.start_node(host);
        }
        w.run_for(2 * SEC);
        w.assert_converges_without_loss(25 * SEC);
        assert_eq!((after_start - before, w.invariants.full_syncs - after_start), (4, 2));
    });
}

/// `DEBUG CHANGE-REPL-ID` leaves the links of the replicas up.
#[test]
fn replicas_reconnect_when_their_master_has_another_replication_id() {
    for configure in [one_sync_replica, durable_volumes] {
        run_scenario(3, configure, |w| {
            let [master, ..] = start(w);
            (w.hosts[master].redis.replid, w.hosts[master].redis.replid2) =
                (w.rng.id(), HexId::NONE);
            w.expect(SEC, "no copy confirms", |w| w.sync_seen_by(master).confirming == 0);
            expect_writes(w, master, 8 * SEC);
            w.assert_converges_without_loss(5 * SEC);
        });
    }
}

#[test]
fn replicas_whose_links_deliver_nothing_reconnect_without_a_full_sync() {
    run_scenario(3, one_sync_replica, |w| {
        let [master, one, two] = start(w);
        let full_syncs = w.invariants.full_syncs;
        w.config.write_interval = 100 * MS;
        [one, two].into_iter().for_each(|host| w.stall_stream(host));
        expect_writes(w, master, 7 * SEC);
        w.assert_converges_without_loss(5 * SEC);
        assert_eq!((w.invariants.full_syncs, w.agreed_master()), (full_syncs, Some(master)));
    });
}

#[test]
fn a_replica_is_not_in_sync_while_its_redis_or_its_volume_keeps_it_from_confirming() {
    run_scenario(3, durable_volumes, |w| {
        let [master, replica, other] = start(w);
        let set_fault = |w: &mut World, is_on: bool| match w.config.seed % 3 {
            0 => w.hosts[replica].volume.failing = is_on,
            1 => w.hosts[replica].rejects_metadata = is_on,
            _ => w.deliver(
                replica,
                w.running_sidecar(replica).generation,
                Input::MarkersRefused(is_on),
            ),
        };
        set_fault(w, true);
        // The new epoch gives the replica something to store.
        w.admin_request(master, AdminRequest::Switchover { to: Some(w.hosts[other].ip) });
        w.config.write_interval = 100 * MS;
        w.start_writer(master);
        w.run_for(9 * SEC);
        w.assert_always(3 * SEC, "it is not in sync", |w| !is_in_sync(w, replica));
        assert_eq!(w.sync_seen_by(other).confirming, 1);
        set_fault(w, false);
        w.expect_in_sync(replica);
        w.assert_converges_without_loss(5 * SEC);
    });
}

#[test]
fn a_switchover_reports_the_reason_for_which_it_began_even_if_that_has_ended() {
    run_scenario(3, one_sync_replica, |w| {
        let [master, ..] = start(w);
        let generation = w.running_sidecar(master).generation;
        w.deliver(master, generation, Input::MarkersRefused(true));
        w.expect(SEC, "the status shows the reason", |w| {
            let status = w.running_sidecar(master).election.status();
            status.activity.contains(CANNOT_CONFIRM_MESSAGE)
        });
        w.deliver(master, generation, Input::MarkersRefused(false));
        w.expect(3 * SEC, "the master moves", |w| w.agreed_master().is_some_and(|it| it != master));
        let reason = &w.running_sidecar(master).step_down_reason;
        assert!(reason.contains(CANNOT_CONFIRM_MESSAGE), "{reason}");
    });
}
