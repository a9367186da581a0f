//! Links between nodes that follow the protocol, and that stop, restart or fall behind.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hive_election::frame::{Held, Message};
use hive_election::{DialResult, Epoch, Frame, Input, NodeId};
use hive_peer::{PeerListenError, PeerSettings, start};
use hive_test_support::clock::with_stopped_clock;
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::peer::examples;
use crate::peer::harness::{
    TestPeer, connect, connect_with_hello, exchange_heartbeats, fake_hello, free_node_id,
    linked_pair, raw_listener, read_until_closed,
};

#[tokio::test]
async fn a_link_that_one_side_dials_works_in_both_directions() {
    let mut a = TestPeer::on_ip([127, 70, 1, 1], 1).await;
    let mut b = TestPeer::on_ip([127, 70, 1, 2], 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    a.expect_dial_result(b.id, b.dial_result()).await;
    exchange_heartbeats(&mut a, &mut b).await;
    assert_eq!(a.peers.counters().dialled, 1);
    assert_eq!(b.peers.counters().dialled, 0);
}

#[tokio::test]
async fn a_link_survives_the_restart_of_either_side() {
    let (mut a, mut b) = linked_pair([127, 70, 2]).await;
    for run in 3..8 {
        b.peers.shutdown().await;
        a.expect_link_down(&b).await;
        a.expect_dial_result(b.id, DialResult::Refused).await;
        b = TestPeer::start(b.id, run).await;
        a.expect_dial_result(b.id, b.dial_result()).await;
        exchange_heartbeats(&mut a, &mut b).await;
    }
    for run in 8..12 {
        a.peers.shutdown().await;
        b.expect_link_down(&a).await;
        // B is not A's dialer. It dials A once, to tell a death from a broken link.
        assert_eq!(b.next_dial_result(a.id).await, DialResult::Refused);
        a = TestPeer::start(a.id, run).await;
        a.peers.set_dial_targets(vec![b.id]);
        exchange_heartbeats(&mut a, &mut b).await;
    }
}

#[tokio::test]
async fn a_death_is_reported_without_waiting_for_a_timer() {
    let (mut a, TestPeer { id, peers, .. }) = linked_pair([127, 70, 3]).await;
    // The end of a younger link counts as a failed attempt, which is repeated only after a pause.
    tokio::time::sleep(Duration::from_millis(120)).await;
    drop(peers);
    with_stopped_clock(a.expect_dial_result(id, DialResult::Refused)).await;
}

/// Both nodes dial each other at the same moment.
#[tokio::test]
async fn of_two_connections_one_stays_and_nothing_is_lost_or_doubled() {
    for round in 0..10 {
        let mut a = TestPeer::on_ip([127, 70, 4, 1], 100 + round).await;
        let mut b = TestPeer::on_ip([127, 70, 4, 2], 200 + round).await;
        if round % 2 == 0 {
            a.peers.set_dial_targets(vec![b.id]);
            b.peers.set_dial_targets(vec![a.id]);
        } else {
            // The higher node dials first, so that its connection is replaced while it is in use.
            b.peers.set_dial_targets(vec![a.id]);
            a.wait_for_link(&b).await;
            a.peers.set_dial_targets(vec![b.id]);
        }
        a.wait_for_link(&b).await;
        b.wait_for_link(&a).await;
        for number in 1..=30 {
            for peer in [&a, &b] {
                let (node, incarnation) = (peer.id, peer.incarnation);
                let message = Message::Held(Held { epoch: Epoch(number) });
                peer.peers.broadcast(&Frame { node, incarnation, seq: number, message });
            }
            tokio::task::yield_now().await;
        }
        for peer in [&mut a, &mut b] {
            let mut numbers = Vec::new();
            while numbers.len() < 30 {
                let input = peer.next_matching("any input", |input| Some(input.clone())).await;
                assert!(!matches!(input, Input::LinkDown { .. }), "round {round}: a link was lost");
                if let Input::Frame(frame) = input {
                    numbers.push(frame.seq);
                }
            }
            numbers.sort_unstable();
            assert!(numbers.into_iter().eq(1..=30), "round {round}");
            assert_eq!(peer.peers.linked_nodes().len(), 1);
        }
        outlive_the_second_connection(&mut a, &mut b).await;
    }
}

/// Exchanges heartbeats for longer than a retired connection lasts. If the nodes had kept different
/// connections, both would have ended by then.
async fn outlive_the_second_connection(a: &mut TestPeer, b: &mut TestPeer) {
    let end = Instant::now() + Duration::from_millis(250);
    while Instant::now() < end {
        a.deliver_heartbeat(b).await;
        b.deliver_heartbeat(a).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_node_under_two_addresses_has_one_link() {
    let mut a = TestPeer::on_ip([127, 70, 5, 1], 1).await;
    let id = free_node_id([127, 70, 5, 2]);
    let bind = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let mut b = TestPeer::start_with(PeerSettings { bind, ..peer_settings(id, 2) }).await;
    let alias = NodeId::new([127, 70, 5, 3].into(), id.port);
    a.peers.set_dial_targets(vec![alias, id]);
    let mut found = [false; 2];
    while found != [true; 2] {
        let input = a.next_matching("any input", |input| Some(input.clone())).await;
        assert!(!matches!(input, Input::LinkDown { .. }));
        for (found, at) in found.iter_mut().zip([alias, id]) {
            *found |= input == Input::DialResult { addr: at, result: b.dial_result() };
        }
    }
    exchange_heartbeats(&mut a, &mut b).await;
    let dials = a.peers.counters().dialled;
    exchange_heartbeats(&mut a, &mut b).await;
    assert_eq!(a.peers.linked_nodes().len(), 1);
    assert_eq!(a.peers.counters().dialled, dials, "a linked node was dialled again");
}

#[tokio::test]
async fn a_node_recognises_itself_and_stops_dialling() {
    let mut a = TestPeer::on_ip([127, 70, 6, 1], 1).await;
    let dead = free_node_id([127, 70, 6, 2]);
    a.peers.set_dial_targets(vec![a.id, dead]);
    assert_eq!(a.next_dial_result(a.id).await, DialResult::Myself);
    for _ in 0..5 {
        assert_eq!(a.next_dial_result(dead).await, DialResult::Refused);
    }
    assert!(a.peers.linked_nodes().is_empty());
    let reported = a.drain_inputs();
    let is_redial =
        |input: &Input| matches!(input, Input::DialResult { addr, .. } if *addr == a.id);
    assert!(!reported.iter().any(is_redial), "the node has dialled itself again");
}

#[tokio::test]
async fn a_dead_address_is_reported_again_and_again_until_it_is_unwanted() {
    let mut a = TestPeer::on_ip([127, 70, 7, 1], 1).await;
    let (one, two) = (free_node_id([127, 70, 7, 2]), free_node_id([127, 70, 7, 3]));
    a.peers.set_dial_targets(vec![one]);
    let start = Instant::now();
    for _ in 0..6 {
        assert_eq!(a.next_dial_result(one).await, DialResult::Refused);
    }
    assert!(start.elapsed() < Duration::from_secs(2), "six attempts took {:?}", start.elapsed());
    a.peers.set_dial_targets(vec![two]);
    a.drain_inputs();
    for _ in 0..5 {
        let addr = a
            .next_matching("a dial result", |input| match input {
                Input::DialResult { addr, .. } => Some(*addr),
                _ => None,
            })
            .await;
        assert_eq!(addr, two, "an unwanted address is dialled");
    }
}

#[tokio::test]
async fn a_silent_listener_is_not_reported_as_absent() {
    let mut a = TestPeer::on_ip([127, 70, 8, 1], 1).await;
    let (_listener, addr) = raw_listener([127, 70, 8, 2]).await;
    a.peers.set_dial_targets(vec![addr]);
    let start = Instant::now();
    assert_eq!(a.next_dial_result(addr).await, DialResult::Foreign);
    assert!(start.elapsed() < Duration::from_millis(1500), "after {:?}", start.elapsed());
}

/// The link of that peer ends, and the other peer gets every frame.
#[tokio::test]
async fn a_peer_that_does_not_read_delays_no_other() {
    let (mut a, mut b) = linked_pair([127, 70, 9]).await;
    let non_reader = connect_with_hello(a.id, &fake_hello(9, 9)).await;
    wait::until_async("the second link", async || a.peers.linked_nodes().len() == 2).await;

    let large = examples::largest_heartbeat();
    let (node, incarnation) = (a.id, a.incarnation);
    let start = Instant::now();
    let mut number = 0;
    // The queue of the link overflows. On a slow machine the kernel aborts the connection first.
    while a.peers.linked_nodes().len() == 2 {
        assert!(
            start.elapsed() < Duration::from_secs(60),
            "the link to the peer that does not read never ends"
        );
        number += 1;
        let message = Message::Held(Held { epoch: Epoch(number) });
        a.peers.broadcast(&Frame { node, incarnation, seq: number, message });
        let message = large.message.clone();
        a.peers.send(fake_hello(9, 9).node, &Frame { node, incarnation, seq: number, message });
        assert_eq!(b.next_frame().await.seq, number, "the good peer missed a frame");
        // Otherwise the good link would be closed as idle.
        let heartbeat = b.next_heartbeat();
        b.peers.broadcast(&heartbeat);
        a.expect_frame(&heartbeat).await;
    }
    exchange_heartbeats(&mut a, &mut b).await;
    drop(non_reader);
}

/// The links wait for the election, and the newest heartbeat arrives when it reads again.
#[tokio::test]
async fn an_election_that_does_not_read_holds_its_links_back() {
    let id = free_node_id([127, 70, 10, 1]);
    let (sender, mut inputs) = mpsc::channel(1);
    let peers = start(peer_settings(id, 1), sender).await.unwrap();
    let mut b = TestPeer::on_ip([127, 70, 10, 2], 2).await;
    b.peers.set_dial_targets(vec![id]);
    wait::until_async("the link", async || b.peers.linked_nodes().len() == 1).await;
    for _ in 0..50 {
        let frame = b.next_heartbeat();
        b.peers.broadcast(&frame);
        tokio::task::yield_now().await;
    }
    // The handle still answers.
    peers.set_dial_targets(vec![b.id]);
    assert_eq!(peers.linked_nodes().len(), 1);
    let last = tokio::time::timeout(TIMEOUT, async {
        loop {
            match inputs.recv().await {
                Some(Input::Frame(frame)) if frame.seq == 50 => return frame,
                Some(_) => {}
                None => panic!("the links ended"),
            }
        }
    });
    assert_eq!(last.await.expect("the newest heartbeat arrives").seq, 50);
}

#[tokio::test]
async fn frames_that_are_queued_before_a_shutdown_arrive() {
    for round in 0..10 {
        let mut a = TestPeer::on_ip([127, 70, 11, 1], 100 + round).await;
        let mut b = TestPeer::on_ip([127, 70, 11, 2], 200 + round).await;
        a.peers.set_dial_targets(vec![b.id]);
        exchange_heartbeats(&mut a, &mut b).await;
        let last = a.next_heartbeat();
        a.peers.broadcast(&last);
        with_stopped_clock(a.peers.shutdown()).await;
        assert_eq!(b.next_frame().await, last);
        b.expect_link_down(&a).await;
    }
}

#[tokio::test]
async fn an_idle_link_is_closed() {
    let peer_timeout = Duration::from_millis(50);
    let id = free_node_id([127, 70, 12, 1]);
    let a = TestPeer::start_with(PeerSettings { peer_timeout, ..peer_settings(id, 1) }).await;
    let mut quiet = connect_with_hello(id, &fake_hello(12, 12)).await;
    let start = Instant::now();
    read_until_closed(&mut quiet).await;
    assert!(start.elapsed() >= Duration::from_millis(400), "closed after {:?}", start.elapsed());
    wait::until_async("the counter", async || a.peers.counters().idle == 1).await;
}

#[tokio::test]
async fn a_dual_stack_port_takes_both_families() {
    let id = free_node_id([127, 70, 13, 1]);
    let bind = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let mut b = TestPeer::start_with(PeerSettings { bind, ..peer_settings(id, 2) }).await;
    let mut a = TestPeer::on_ip([127, 70, 13, 2], 1).await;
    a.peers.set_dial_targets(vec![id]);
    a.expect_dial_result(id, b.dial_result()).await;
    exchange_heartbeats(&mut a, &mut b).await;
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        drop(connect(NodeId::new(Ipv6Addr::LOCALHOST.into(), id.port)).await);
    }
}

#[tokio::test]
async fn a_taken_port_and_a_long_name_are_reported_with_their_flags() {
    let a = TestPeer::on_ip([127, 70, 14, 1], 1).await;
    let error = |settings| async {
        start(settings, mpsc::channel(1).0).await.map(drop).expect_err("an error")
    };
    let taken = error(peer_settings(a.id, 2)).await;
    assert!(matches!(taken, PeerListenError::PortInUse { .. }), "{taken:?}");
    let text = taken.to_string();
    assert!(text.contains(&a.id.to_string()) && text.contains("--peer-port"), "{text}");

    let name = "n".repeat(256);
    let long = error(PeerSettings { name, ..peer_settings(a.id, 2) }).await;
    assert!(long.to_string().contains("--name"), "{long}");
}
