//! Links between hives that behave, and die.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hive_election::frame::{Held, Message};
use hive_election::{DialResult, Epoch, Frame, Input, NodeId};
use hive_peer::{PeerListenError, start};
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::peer::net::{
    TestPeer, connect, connect_with_hello, exchange_heartbeats, fake_hello, free_node_id,
    read_until_closed,
};

#[tokio::test]
async fn one_way_dialability_gives_a_link_in_both_directions() {
    let mut a = TestPeer::start(free_node_id([127, 70, 1, 1]), 1).await;
    let mut b = TestPeer::start(free_node_id([127, 70, 1, 2]), 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    a.expect_dial_result(b.id, b.dial_result()).await;
    exchange_heartbeats(&mut a, &mut b).await;
    assert_eq!(a.peers.counters().dialled, 1);
    assert_eq!(b.peers.counters().dialled, 0);
}

#[tokio::test]
async fn a_link_survives_the_restart_of_either_side() {
    let mut a = TestPeer::start(free_node_id([127, 70, 2, 1]), 1).await;
    let mut b = TestPeer::start(free_node_id([127, 70, 2, 2]), 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    exchange_heartbeats(&mut a, &mut b).await;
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
        // B was never told to dial A: it looks once, to tell a death from a broken link.
        assert_eq!(b.next_dial_result(a.id).await, DialResult::Refused);
        a = TestPeer::start(a.id, run).await;
        a.peers.set_dial_targets(vec![b.id]);
        exchange_heartbeats(&mut a, &mut b).await;
    }
}

#[tokio::test]
async fn a_death_is_seen_at_once() {
    let mut a = TestPeer::start(free_node_id([127, 70, 3, 1]), 1).await;
    let mut quickest = Duration::MAX;
    for run in 0..5 {
        let mut b = TestPeer::start(free_node_id([127, 70, 3, 2]), 2 + run).await;
        a.peers.set_dial_targets(vec![b.id]);
        exchange_heartbeats(&mut a, &mut b).await;
        // Steady enough for its address to be dialled without a pause when it ends.
        tokio::time::sleep(Duration::from_millis(120)).await;
        let start = Instant::now();
        let TestPeer { id, peers, .. } = b;
        drop(peers);
        a.expect_dial_result(id, DialResult::Refused).await;
        quickest = quickest.min(start.elapsed());
    }
    assert!(quickest < Duration::from_millis(15), "the quickest of five took {quickest:?}");
}

/// Both dial each other in the same instant: one connection stays, and nobody sees a loss.
#[tokio::test]
async fn of_two_connections_one_stays_and_nothing_is_lost_or_doubled() {
    for round in 0..10 {
        let mut a = TestPeer::start(free_node_id([127, 70, 4, 1]), 100 + round).await;
        let mut b = TestPeer::start(free_node_id([127, 70, 4, 2]), 200 + round).await;
        if round % 2 == 0 {
            a.peers.set_dial_targets(vec![b.id]);
            b.peers.set_dial_targets(vec![a.id]);
        } else {
            // The higher one is first, so that its link is replaced in use.
            b.peers.set_dial_targets(vec![a.id]);
            a.wait_for_link(&b).await;
            a.peers.set_dial_targets(vec![b.id]);
            b.peers.set_dial_targets(vec![a.id]);
        }
        a.wait_for_link(&b).await;
        b.wait_for_link(&a).await;
        for number in 1..=30 {
            for hive in [&a, &b] {
                let (node, incarnation) = (hive.id, hive.incarnation);
                let message = Message::Held(Held { epoch: Epoch(number) });
                hive.peers.broadcast(&Frame { node, incarnation, seq: number, message });
            }
            tokio::task::yield_now().await;
        }
        for hive in [&mut a, &mut b] {
            let mut numbers = Vec::new();
            while numbers.len() < 30 {
                let input = hive.next_matching("input", |input| Some(input.clone())).await;
                assert!(!matches!(input, Input::LinkDown { .. }), "round {round}: a link was lost");
                if let Input::Frame(frame) = input {
                    numbers.push(frame.seq);
                }
            }
            numbers.sort_unstable();
            assert!(numbers.into_iter().eq(1..=30), "round {round}");
            assert_eq!(hive.peers.linked_nodes().len(), 1);
        }
        outlive_the_second_connection(&mut a, &mut b).await;
    }
}

/// Heartbeats for longer than a retired connection lasts: if the two had kept different ones, both
/// would end by then.
async fn outlive_the_second_connection(a: &mut TestPeer, b: &mut TestPeer) {
    let end = Instant::now() + Duration::from_millis(250);
    while Instant::now() < end {
        deliver_heartbeat(a, b).await;
        deliver_heartbeat(b, a).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn deliver_heartbeat(from: &TestPeer, to: &mut TestPeer) {
    let frame = crate::peer::frames::heartbeat_frame(from.id, from.incarnation, 1000);
    from.peers.broadcast(&frame);
    to.next_matching("heartbeat", |input| match input {
        Input::Frame(received) => (received.seq == 1000).then_some(()),
        Input::LinkDown { .. } => panic!("the link was lost"),
        _ => None,
    })
    .await;
}

/// A hive that is listed under two addresses is one hive with one link.
#[tokio::test]
async fn a_hive_under_two_addresses_is_one_hive() {
    let mut a = TestPeer::start(free_node_id([127, 70, 5, 1]), 1).await;
    let id = free_node_id([127, 70, 5, 2]);
    let bind = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let mut b =
        TestPeer::start_with(hive_peer::PeerSettings { bind, ..peer_settings(id, 2) }).await;
    let alias = NodeId::new([127, 70, 5, 3].into(), id.port);
    a.peers.set_dial_targets(vec![alias, id]);
    let mut found = [false; 2];
    while found != [true; 2] {
        let input = a.next_matching("input", |input| Some(input.clone())).await;
        assert!(!matches!(input, Input::LinkDown { .. }));
        for (found, at) in found.iter_mut().zip([alias, id]) {
            *found |= input == Input::DialResult { addr: at, result: b.dial_result() };
        }
    }
    exchange_heartbeats(&mut a, &mut b).await;
    let dials = a.peers.counters().dialled;
    exchange_heartbeats(&mut a, &mut b).await;
    assert_eq!(a.peers.linked_nodes().len(), 1);
    assert_eq!(a.peers.counters().dialled, dials, "a linked hive is dialled again");
}

#[tokio::test]
async fn a_hive_knows_itself() {
    let mut a = TestPeer::start(free_node_id([127, 70, 6, 1]), 1).await;
    let dead = free_node_id([127, 70, 6, 2]);
    a.peers.set_dial_targets(vec![a.id, dead]);
    assert_eq!(a.next_dial_result(a.id).await, DialResult::Myself);
    for _ in 0..5 {
        assert_eq!(a.next_dial_result(dead).await, DialResult::Refused);
    }
    assert!(a.peers.linked_nodes().is_empty());
    let is_redial =
        |input: &Input| matches!(input, Input::DialResult { addr, .. } if *addr == a.id);
    let reported: Vec<Input> = std::iter::from_fn(|| a.inputs.try_recv().ok()).collect();
    assert!(!reported.iter().any(is_redial), "it dials itself again");
}

#[tokio::test]
async fn a_dead_address_is_reported_again_and_again_until_it_is_unwanted() {
    let mut a = TestPeer::start(free_node_id([127, 70, 7, 1]), 1).await;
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
            .next_matching("outcome", |input| match input {
                Input::DialResult { addr, .. } => Some(*addr),
                _ => None,
            })
            .await;
        assert_eq!(addr, two, "an unwanted address is dialled");
    }
}

#[tokio::test]
async fn a_silent_listener_is_not_reported_as_absent() {
    let mut a = TestPeer::start(free_node_id([127, 70, 8, 1]), 1).await;
    let silent_listener = TcpListener::bind("127.70.8.2:0").await.unwrap();
    let addr = silent_listener.local_addr().unwrap();
    let addr = NodeId::new(addr.ip(), addr.port());
    a.peers.set_dial_targets(vec![addr]);
    let start = Instant::now();
    assert_eq!(a.next_dial_result(addr).await, DialResult::Foreign);
    assert!(start.elapsed() < Duration::from_millis(1500), "after {:?}", start.elapsed());
}

/// It takes its link and never reads: the others get every frame, and its link ends.
#[tokio::test]
async fn a_peer_that_does_not_read_costs_nobody_else_anything() {
    let mut a = TestPeer::start(free_node_id([127, 70, 9, 1]), 1).await;
    let mut b = TestPeer::start(free_node_id([127, 70, 9, 2]), 2).await;
    a.peers.set_dial_targets(vec![b.id]);
    exchange_heartbeats(&mut a, &mut b).await;
    let non_reader = connect_with_hello(a.id, &fake_hello(9, 9)).await;
    wait::until_async("second link", async || a.peers.linked_nodes().len() == 2).await;

    let large = crate::peer::frames::largest_heartbeat();
    let (node, incarnation) = (a.id, a.incarnation);
    let start = Instant::now();
    let mut number = 0;
    // Its queue overflows; on a slow machine the kernel gives up on it first.
    while a.peers.linked_nodes().len() == 2 {
        assert!(start.elapsed() < Duration::from_secs(60), "the deaf peer is never given up");
        number += 1;
        let message = Message::Held(Held { epoch: Epoch(number) });
        a.peers.broadcast(&Frame { node, incarnation, seq: number, message });
        let message = large.message.clone();
        a.peers.send(fake_hello(9, 9).node, &Frame { node, incarnation, seq: number, message });
        assert_eq!(b.next_frame().await.seq, number, "the good peer missed a frame");
        // Or its link would be idle.
        let heartbeat = b.next_heartbeat();
        b.peers.broadcast(&heartbeat);
        a.expect_frame(&heartbeat).await;
    }
    exchange_heartbeats(&mut a, &mut b).await;
    drop(non_reader);
}

/// The core stands still: its links wait, and everything arrives when it goes on.
#[tokio::test]
async fn an_election_that_does_not_read_holds_its_links_back() {
    let id = free_node_id([127, 70, 10, 1]);
    let (sender, mut inputs) = mpsc::channel(1);
    let peers = start(peer_settings(id, 1), sender).await.unwrap();
    let mut b = TestPeer::start(free_node_id([127, 70, 10, 2]), 2).await;
    b.peers.set_dial_targets(vec![id]);
    wait::until_async("link", async || b.peers.linked_nodes().len() == 1).await;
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
    assert_eq!(last.await.expect("the newest state").seq, 50);
}

#[tokio::test]
async fn what_was_said_before_a_shutdown_arrives() {
    for round in 0..10 {
        let mut a = TestPeer::start(free_node_id([127, 70, 11, 1]), 100 + round).await;
        let mut b = TestPeer::start(free_node_id([127, 70, 11, 2]), 200 + round).await;
        a.peers.set_dial_targets(vec![b.id]);
        exchange_heartbeats(&mut a, &mut b).await;
        let last = a.next_heartbeat();
        a.peers.broadcast(&last);
        let start = Instant::now();
        a.peers.shutdown().await;
        assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
        assert_eq!(b.next_frame().await, last);
        b.expect_link_down(&a).await;
    }
}

#[tokio::test]
async fn an_idle_link_is_closed() {
    let peer_timeout = Duration::from_millis(50);
    let id = free_node_id([127, 70, 12, 1]);
    let a = TestPeer::start_with(hive_peer::PeerSettings { peer_timeout, ..peer_settings(id, 1) })
        .await;
    let mut quiet = connect_with_hello(id, &fake_hello(12, 12)).await;
    let start = Instant::now();
    read_until_closed(&mut quiet).await;
    assert!(start.elapsed() >= Duration::from_millis(400), "closed after {:?}", start.elapsed());
    wait::until_async("count", async || a.peers.counters().idle == 1).await;
}

#[tokio::test]
async fn a_dual_stack_port_takes_both_families() {
    let id = free_node_id([127, 70, 13, 1]);
    let bind = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let mut b =
        TestPeer::start_with(hive_peer::PeerSettings { bind, ..peer_settings(id, 2) }).await;
    let mut a = TestPeer::start(free_node_id([127, 70, 13, 2]), 1).await;
    a.peers.set_dial_targets(vec![id]);
    a.expect_dial_result(id, b.dial_result()).await;
    exchange_heartbeats(&mut a, &mut b).await;
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        drop(connect(NodeId::new(Ipv6Addr::LOCALHOST.into(), id.port)).await);
    }
}

#[tokio::test]
async fn a_taken_port_and_a_long_name_are_told_with_their_flags() {
    let a = TestPeer::start(free_node_id([127, 70, 14, 1]), 1).await;
    let error = |settings| async {
        start(settings, mpsc::channel(1).0).await.map(drop).expect_err("an error")
    };
    let taken = error(peer_settings(a.id, 2)).await;
    assert!(matches!(taken, PeerListenError::PortInUse { .. }), "{taken:?}");
    let text = taken.to_string();
    assert!(text.contains(&a.id.to_string()) && text.contains("--peer-port"), "{text}");

    let name = "n".repeat(256);
    let long = error(hive_peer::PeerSettings { name, ..peer_settings(a.id, 2) }).await;
    assert!(long.to_string().contains("--name"), "{long}");
}
