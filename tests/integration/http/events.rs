//! `/transitions` and `/events`: the journal arrives complete and in order, a client can continue
//! after a given event, and the number of subscribers is limited.

use std::time::Duration;

use hive_status::Status;
use hive_status::journal::{CandidateCopy, Transition, TransitionKind};
use hive_test_support::clock::{run_ready_tasks, with_stopped_clock};
use hive_test_support::settings::follower_status;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{advance, timeout};

use super::{get, read_to_end, send};
use crate::fake_node::{FakeNode, LOCALHOST};

/// The maximum number of subscribers.
pub const MAX_STREAMS: usize = 128;

fn failover(epoch: u64) -> Transition {
    let state = Some("complete".to_owned());
    let copy = CandidateCopy { node: LOCALHOST, state, offset: 1, keys: 1, priority: 100 };
    Transition {
        epoch,
        kind: TransitionKind::Failover,
        offers: vec![copy],
        ..Transition::default()
    }
}

/// A node whose journal has failovers to the epochs from 1 to `count`.
fn node_with_failovers(count: u64) -> FakeNode {
    let node = FakeNode::start();
    (1..=count).for_each(|epoch| _ = node.journal.push(failover(epoch)));
    node
}

/// A subscriber that has read the head of its response.
pub struct EventStream(BufReader<TcpStream>);

impl EventStream {
    pub async fn open(node: &FakeNode, query: &str, headers: &str) -> EventStream {
        let request = format!("GET /events{query} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        let mut events = EventStream(BufReader::new(send(node.addr, request).await));
        assert_eq!(events.read_line().await, "HTTP/1.1 200 OK");
        assert_eq!(events.read_field("retry").await, "1000");
        events
    }

    async fn read_line(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(TIMEOUT, self.0.read_line(&mut line)).await.expect("a line arrives");
        assert!(read.is_ok_and(|len| len > 0), "the stream has ended");
        line.trim_end().to_owned()
    }

    /// Skips to the next field with this name, and returns its value.
    async fn read_field(&mut self, name: &str) -> String {
        loop {
            if let Some(value) = self.read_line().await.strip_prefix(&format!("{name}: ")) {
                return value.to_owned();
            }
        }
    }

    /// Skips to the next transition, and returns it with the id of its event.
    async fn next_transition(&mut self) -> (String, Transition) {
        let id = self.read_field("id").await;
        assert_eq!(self.read_line().await, "event: transition");
        (id, serde_json::from_str(&self.read_field("data").await).expect("a transition"))
    }

    async fn next_epoch(&mut self) -> u64 {
        self.next_transition().await.1.epoch
    }

    /// The next event, which must be a status.
    async fn next_status(&mut self) -> Status {
        assert_eq!(self.read_field("event").await, "status");
        serde_json::from_str(&self.read_field("data").await).expect("a status")
    }
}

#[tokio::test]
async fn transitions_are_served_with_all_fields() {
    let node = node_with_failovers(3);
    let all: Vec<Transition> = get(node.addr, "/transitions").await.json();
    assert_eq!(all.iter().map(|it| it.seq).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(all[0].offers.len(), 1);
    assert_eq!(get(node.addr, "/transitions?since=2").await.json::<Vec<Transition>>(), all[2..]);
    assert_eq!(get(node.addr, "/transitions?since=99").await.json::<Vec<Transition>>(), []);
    assert_eq!(get(node.addr, "/transitions?since=last").await.code, 400);
}

#[tokio::test]
async fn a_journal_of_megabytes_is_served_in_pages() {
    let node = FakeNode::start();
    for epoch in 1..=256 {
        node.journal.push(Transition { why: "x".repeat(10_000), ..failover(epoch) });
    }
    let mut numbers: Vec<u64> = Vec::new();
    loop {
        let since = numbers.last().unwrap_or(&0);
        let response = get(node.addr, &format!("/transitions?since={since}")).await;
        // The last entry may exceed the limit.
        assert!(response.body.len() < 64 * 1024 + 12_000, "{} bytes", response.body.len());
        let page: Vec<Transition> = response.json();
        if page.is_empty() {
            break;
        }
        numbers.extend(page.iter().map(|it| it.seq));
    }
    assert_eq!(numbers, (1..=256).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_transition_is_sent_when_it_happens_and_again_when_it_is_amended() {
    let node = node_with_failovers(1);
    with_stopped_clock(async {
        let mut events = EventStream::open(&node, "", "").await;
        let (id, first) = events.next_transition().await;
        assert_eq!((id.as_str(), first.epoch), ("00000000000000ab-1", 1));
        node.journal.push(failover(2));
        assert_eq!(events.next_epoch().await, 2);
        node.journal.amend(first.seq, |entry| entry.bytes_given_up = Some(5));
        let (id, amended) = events.next_transition().await;
        assert_eq!(id, "00000000000000ab-3");
        assert_eq!((amended.seq, amended.bytes_given_up), (first.seq, Some(5)));
    })
    .await;
}

#[tokio::test]
async fn a_reconnecting_client_resumes_after_its_last_event() {
    let node = node_with_failovers(3);
    let first_epoch_after = async |id: &str| {
        EventStream::open(&node, "", &format!("Last-Event-ID: {id}\r\n")).await.next_epoch().await
    };
    assert_eq!(first_epoch_after("00000000000000ab-2").await, 3);
    // With an id of another run, of the future, or an invalid one, the client gets everything.
    for id in ["00000000000000ac-2", "00000000000000ab-99", "2", "-", ""] {
        assert_eq!(first_epoch_after(id).await, 1, "{id}");
    }
    for query in ["?last=00000000000000ab-1", "?last=00000000000000ab-1&brief=1"] {
        assert_eq!(EventStream::open(&node, query, "").await.next_epoch().await, 2, "{query}");
    }
}

#[tokio::test]
async fn an_idle_stream_gets_a_comment_every_ten_seconds() {
    let node = FakeNode::start();
    with_stopped_clock(async {
        let mut events = EventStream::open(&node, "", "").await;
        advance(Duration::from_millis(10_001)).await;
        assert!(!events.read_field("").await.is_empty());
    })
    .await;
}

#[tokio::test]
async fn the_number_of_streams_is_limited_and_probes_still_get_through() {
    let node = FakeNode::start();
    let mut streams = Vec::new();
    for _ in 0..MAX_STREAMS {
        streams.push(EventStream::open(&node, "", "").await);
    }
    assert_eq!(get(node.addr, "/events").await.code, 503);
    node.liveness.record_turn();
    assert_eq!(get(node.addr, "/livez").await.code, 200);
    let has_streams = async |count: usize| {
        let line = format!("\nredis_hive_event_listeners {count}\n");
        get(node.addr, "/metrics").await.body.contains(&line)
    };
    assert!(has_streams(MAX_STREAMS).await);
    streams.pop();
    // This is shorter than the interval of the comments, whose failure would end the stream too.
    let limit = Duration::from_secs(5);
    wait::within_async("a stream has ended", limit, async || has_streams(MAX_STREAMS - 1).await)
        .await;
    EventStream::open(&node, "", "").await;
}

/// The web page uses this stream.
#[tokio::test]
async fn a_brief_stream_has_the_status_every_second_and_transitions_without_details() {
    let node = node_with_failovers(1);
    with_stopped_clock(async {
        let mut events = EventStream::open(&node, "?brief", "").await;
        assert_eq!(events.next_status().await, Status { transitions: vec![], ..follower_status() });
        let (id, first) = events.next_transition().await;
        assert_eq!((id.as_str(), first.epoch, first.offers.len()), ("00000000000000ab-1", 1, 0));

        // The status follows a transition after a quarter of a second, and then comes every second.
        // A status that came too early would have the epoch 0.
        for (epoch, interval_ms) in [(8, 250), (9, 1_000), (10, 1_000)] {
            node.set_status(|status| status.epoch = 0);
            advance(Duration::from_millis(interval_ms - 10)).await;
            run_ready_tasks().await;
            node.set_status(|status| status.epoch = epoch);
            advance(Duration::from_millis(11)).await;
            assert_eq!(events.next_status().await.epoch, epoch);
        }
        node.journal.push(failover(2));
        assert_eq!(events.next_epoch().await, 2);
    })
    .await;
}

#[tokio::test]
async fn a_subscriber_that_does_not_read_is_disconnected_instead_of_buffered_for() {
    let node = FakeNode::start();
    let mut subscriber = EventStream::open(&node, "", "Connection: close\r\n").await;
    // 60 MB in all.
    for epoch in 0..2000 {
        node.journal.push(Transition { why: "x".repeat(30_000), ..failover(epoch) });
        tokio::task::yield_now().await;
    }
    // The subscriber gets only what the kernel has buffered.
    let received = read_to_end(&mut subscriber.0).await.len();
    assert!((30_000..20_000_000).contains(&received), "{received} bytes");
}
