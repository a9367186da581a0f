//! Epochs and the counter of pauses only grow. One frame with a huge number must not use them up,
//! or the hive could never elect a leader or resume again (ELECTION 4.10).

use hive_election::frame::{Heartbeat, Pause, VoteRequest, VotedFor};
use hive_election::{
    AdminRequest, AdminResult, Epoch, Frame, Incarnation, Input, Message, NodeId, NodeProblems,
    NodeRole, Version, WallTime,
};
use hive_simulation::hosts::{PEER_PORT, host_ip};
use hive_simulation::scenario::{A, B, C, default_config, run_on_hive, run_scenario};
use hive_simulation::world::{MS, SEC, World};

/// The highest epoch that a frame can carry.
const LAST_EPOCH: Epoch = Epoch(Epoch::MAX.0 - 1);

/// The heartbeat of a node without a Redis and without a leader.
fn bare_heartbeat(epoch: Epoch, pause: Option<Pause>) -> Heartbeat {
    Heartbeat {
        epoch,
        role: NodeRole::Candidate,
        start_age_ms: 1,
        stopping: false,
        wants_reply: false,
        witness: true,
        priority: 100,
        failed_promotion: false,
        redis: None,
        copy: None,
        redis_responsive: false,
        following: None,
        election_timestamp: Some(WallTime(1)),
        voted_for: None,
        surviving_master: None,
        step_downs: Vec::new(),
        leaders: Vec::new(),
        summaries: Vec::new(),
        heard_peers: Vec::new(),
        usable_peers: Vec::new(),
        pause,
        reach: 0,
        wall_time: WallTime(1),
        version: Version::default(),
        problems: NodeProblems::default(),
        supports_terms: true,
        peers_support_terms: true,
        term: None,
        master_term: None,
        summary_terms: Vec::new(),
        ranking: 3,
        peers_ranking: 3,
        summary_replid2s: Vec::new(),
        last_write: Default::default(),
        handover: None,
        volume: None,
        data_set: None,
        counts_stored_copies: false,
        started_from: None,
        awaits_second_copy: false,
        history: None,
        membership: Default::default(),
        abstains: false,
        sync: Default::default(),
        place: Default::default(),
        pause_left_ms: None,
        peer_timeout_ms: 1_000,
        handed_over: false,
        backup_offer: None,
    }
}

fn last_epoch_vote_request() -> VoteRequest {
    VoteRequest {
        epoch: LAST_EPOCH,
        election_timestamp: WallTime(1),
        copy: None,
        surviving_master: None,
        ranks_by_term: true,
        ranking: 3,
        term: None,
    }
}

/// Delivers one frame to these hosts, from an unknown node that is never heard again.
fn inject_stray_frame(w: &mut World, hosts: &[usize], message: Message) {
    let node = NodeId::new(host_ip(250, 0), PEER_PORT);
    let incarnation = Incarnation(w.rng.next_u64());
    for host in hosts {
        let generation = w.running_sidecar(*host).generation;
        let frame = Frame { node, incarnation, seq: 1, message: message.clone() };
        w.deliver(*host, generation, Input::Frame(Box::new(frame)));
    }
}

/// Sends a stray frame with the highest possible epoch to one node or to all. The epoch is in a
/// vote request, in a heartbeat, or in the vote that a heartbeat reports.
fn inject_last_epoch(w: &mut World) {
    let vote_request = last_epoch_vote_request();
    let voted_for = VotedFor { epoch: LAST_EPOCH, candidate: w.node_id(B) };
    let message = match w.rng.below(3) {
        0 => Message::VoteRequest(vote_request),
        1 => Message::Heartbeat(Box::new(bare_heartbeat(LAST_EPOCH, None))),
        _ => {
            let heartbeat =
                Heartbeat { voted_for: Some(voted_for), ..bare_heartbeat(LAST_EPOCH, None) };
            Message::Heartbeat(Box::new(heartbeat))
        }
    };
    let one = w.rng.below(3);
    let all = w.rng.chance(1, 2);
    inject_stray_frame(w, if all { &[A, B, C] } else { std::slice::from_ref(&one) }, message);
}

/// A stray frame mentions the highest possible epoch, and then two leaders die in a row. If the
/// nodes had adopted that epoch, none would be left for these elections.
#[test]
fn one_frame_does_not_use_up_the_epochs() {
    run_on_hive(3, default_config, |w| {
        inject_last_epoch(w);
        w.run_for(3 * SEC);
        assert_eq!(w.agreed_leader(), Some(A), "nothing has moved");
        w.crash_node(A);
        w.expect(2 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(B | C)));
        w.start_node(A);
        w.expect(6 * SEC, "A follows", World::copies_equal);
        let next = w.agreed_leader().expect("the nodes agree");
        w.crash_node(next);
        w.expect(2 * SEC, "a third leader is elected", |w| {
            w.agreed_leader().is_some_and(|at| at != next)
        });
        w.assert_converges_without_loss(6 * SEC);
    });
}

/// Stray frames with the highest possible epoch arrive during an election, when nodes are willing
/// to vote. A vote in that epoch would make it the hive's last election.
#[test]
fn one_frame_does_not_use_up_the_epochs_during_an_election() {
    run_on_hive(3, default_config, |w| {
        w.crash_node(A);
        w.run_up_to(30 * MS);
        let vote_request = last_epoch_vote_request();
        inject_stray_frame(
            w,
            &[B, C],
            Message::Heartbeat(Box::new(bare_heartbeat(LAST_EPOCH, None))),
        );
        inject_stray_frame(w, &[B, C], Message::VoteRequest(vote_request));
        w.expect(3 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(B | C)));
        w.start_node(A);
        w.assert_converges_without_loss(8 * SEC);
    });
}

/// One node adopts the highest possible epoch from a stray frame, as the first release does. The
/// other nodes must neither adopt it from that node nor keep starting new epochs to outbid it.
#[test]
fn a_node_with_the_highest_epoch_does_not_disturb_the_others() {
    run_scenario(3, default_config, |w| {
        let host = w.rng.below(3);
        w.hosts[host].accepts_any_epoch = true;
        w.start_hive();
        let vote_request = last_epoch_vote_request();
        inject_stray_frame(w, &[A, B, C], Message::VoteRequest(vote_request));
        w.run_for(3 * SEC);
        assert_eq!(w.agreed_leader(), Some(A), "nothing has moved");
        let before = w.leaderships_started();
        w.run_for(3 * SEC);
        assert_eq!(w.leaderships_started(), before, "no node starts a new epoch");
        w.crash_node(A);
        w.expect(4 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(B | C)));
        w.start_node(A);
        w.assert_converges_without_loss(8 * SEC);
    });
}

/// A node that was away for long has missed many epochs. The guard against huge epochs must still
/// accept any number that a hive can reach in years.
#[test]
fn epochs_of_many_years_are_believed() {
    run_scenario(3, default_config, |w| {
        w.start_hive_on(&[A, B]);
        let large_epoch = Epoch(w.rng.between(1, 2_000_000_000));
        inject_stray_frame(
            w,
            &[A, B],
            Message::Heartbeat(Box::new(bare_heartbeat(large_epoch, None))),
        );
        w.crash_node(A);
        w.expect(3 * SEC, "B leads", |w| w.agreed_leader() == Some(B));
        assert!(w.highest_epoch() > large_epoch);
        w.start_node(C);
        w.start_node(A);
        w.expect(8 * SEC, "all follow", |w| w.agreed_leader() == Some(B) && w.copies_equal());
        w.crash_node(B);
        w.expect(3 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(A | C)));
    });
}

/// A stray frame pauses the hive with the highest counter. If the nodes adopted that counter, no
/// operator could end the pause.
#[test]
fn one_frame_does_not_pause_for_ever() {
    run_on_hive(3, default_config, |w| {
        let pause = Pause { counter: 1 << 48, node: w.node_id(B), paused: true };
        inject_stray_frame(
            w,
            &[A, B, C],
            Message::Heartbeat(Box::new(bare_heartbeat(Epoch(1), Some(pause)))),
        );
        w.run_for(SEC);
        for request in [AdminRequest::Pause { duration: None }, AdminRequest::Resume] {
            let target = w.rng.below(3);
            let token = w.admin_request(target, request.clone());
            w.expect_answer(SEC, token, AdminResult::Done);
            w.run_for(SEC);
            let paused = |w: &World, host: usize| w.running_sidecar(host).election.status().paused;
            let all = (A..=C)
                .all(|host| paused(w, host) == (request == AdminRequest::Pause { duration: None }));
            assert!(all, "{request:?} holds everywhere");
        }
        w.crash_node(A);
        w.expect(2 * SEC, "another node leads", |w| matches!(w.agreed_leader(), Some(B | C)));
    });
}
