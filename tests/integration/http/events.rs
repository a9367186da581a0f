//! `/transitions` and `/events`: complete, in order, continued after a given event, and with a
//! limited number of listeners.

use hive_status::journal::{CandidateCopy, Transition};
use hive_test_support::process::built_exe;
use hive_test_support::settings::follower_status;
use hive_test_support::wait;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

fn sample_transition(epoch: u64) -> Transition {
    let copy = CandidateCopy {
        node: LOCALHOST,
        state: Some("complete".to_owned()),
        offset: 1,
        keys: 1,
        priority: 100,
    };
    let kind = "failover".to_owned();
    Transition { epoch, kind, offers: vec![copy], ..Transition::default() }
}

/// A listener, behind the head of its answer.
struct EventStream(BufReader<TcpStream>);

impl EventStream {
    async fn open(server: &TestServer, path: &str, head: &str) -> EventStream {
        let mut stream = TcpStream::connect(server.http.addr).await.expect("it listens");
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n{head}\r\n");
        stream.write_all(request.as_bytes()).await.expect("it reads");
        let mut events = EventStream(BufReader::new(stream));
        let line = events.read_line().await;
        assert!(line.starts_with("HTTP/1.1 200"), "{line}");
        events.read_until("retry: 1000").await;
        events
    }

    async fn read_line(&mut self) -> String {
        let mut line = String::new();
        let read = self.0.read_line(&mut line);
        timeout(Duration::from_secs(15), read).await.expect("in time").expect("it goes on");
        line.trim_end().to_owned()
    }

    async fn read_until(&mut self, prefix: &str) -> String {
        loop {
            let line = self.read_line().await;
            if line.starts_with(prefix) {
                return line;
            }
        }
    }

    /// The next event: its id and its transition.
    async fn next_event(&mut self) -> (String, Transition) {
        let id = self.read_until("id: ").await;
        assert_eq!(self.read_line().await, "event: transition");
        let data = self.read_line().await;
        let data = data.strip_prefix("data: ").expect("data");
        (id["id: ".len()..].to_owned(), serde_json::from_str(data).expect("a transition"))
    }
}

#[tokio::test]
async fn transitions_are_served_with_all_fields() {
    let server = TestServer::start();
    (1..=3).for_each(|epoch| _ = server.journal.push(sample_transition(epoch)));
    let parsed = |body: String| -> Vec<Transition> { serde_json::from_str(&body).expect("JSON") };
    let all = parsed(server.get("/transitions").await.1);
    assert_eq!(all.iter().map(|it| it.seq).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(all[0].offers.len(), 1);
    assert_eq!(parsed(server.get("/transitions?since=2").await.1), all[2..]);
    assert_eq!(parsed(server.get("/transitions?since=99").await.1), []);
    assert_eq!(server.status_code("/transitions?since=last").await, 400);
}

/// A journal of megabytes is sent in several answers, and a client that continues gets all of it.
#[tokio::test]
async fn a_large_journal_is_served_in_pages() {
    let server = TestServer::start();
    let large = |epoch| Transition { why: "x".repeat(10_000), ..sample_transition(epoch) };
    (1..=256).for_each(|epoch| _ = server.journal.push(large(epoch)));
    let (mut all, mut batches) = (Vec::new(), 0);
    loop {
        let since = all.last().map_or(0, |last: &Transition| last.seq);
        let (_, body) = server.get(&format!("/transitions?since={since}")).await;
        assert!(body.len() < 64 * 1024 + 12_000, "{} bytes", body.len());
        let mut batch: Vec<Transition> = serde_json::from_str(&body).expect("JSON");
        if batch.is_empty() {
            break;
        }
        all.append(&mut batch);
        batches += 1;
    }
    assert_eq!(all.iter().map(|it| it.seq).collect::<Vec<_>>(), (1..=256).collect::<Vec<_>>());
    assert!(batches > 20, "{batches}");
}

#[tokio::test]
async fn events_come_as_they_happen_and_when_they_are_completed() {
    let server = TestServer::start();
    let first = server.journal.push(sample_transition(1));
    let mut events = EventStream::open(&server, "/events", "").await;
    let (id, parsed) = events.next_event().await;
    assert_eq!((id.as_str(), parsed.epoch), ("00000000000000ab-1", 1));
    server.journal.push(sample_transition(2));
    assert_eq!(events.next_event().await.1.epoch, 2);
    server.journal.amend(first, |entry| entry.bytes_given_up = Some(5));
    let (id, parsed) = events.next_event().await;
    assert_eq!((id.as_str(), parsed.seq), ("00000000000000ab-3", first));
    assert_eq!(parsed.bytes_given_up, Some(5));
}

#[tokio::test]
async fn a_reconnecting_client_resumes_after_its_last_event() {
    let server = TestServer::start();
    (1..=3).for_each(|epoch| _ = server.journal.push(sample_transition(epoch)));
    let head = "Last-Event-ID: 00000000000000ab-2\r\n";
    assert_eq!(EventStream::open(&server, "/events", head).await.next_event().await.1.epoch, 3);
    let query = "/events?last=00000000000000ab-1";
    assert_eq!(EventStream::open(&server, query, "").await.next_event().await.1.epoch, 2);
    // Of another run, of the future, or nonsense: everything.
    for id in ["00000000000000ac-2", "00000000000000ab-99", "2", "-", ""] {
        let mut reopened =
            EventStream::open(&server, "/events", &format!("Last-Event-ID: {id}\r\n")).await;
        assert_eq!(reopened.next_event().await.1.epoch, 1, "{id}");
    }
}

#[tokio::test]
async fn a_quiet_stream_shows_that_it_lives() {
    let server = TestServer::start();
    let mut events = EventStream::open(&server, "/events", "").await;
    assert_eq!(events.read_until(":").await, ": still here");
}

/// When a listener disconnects, another one can connect. Listeners do not block probes.
#[tokio::test]
async fn event_streams_are_limited() {
    let server = TestServer::start();
    let mut streams = Vec::new();
    for _ in 0..128 {
        streams.push(EventStream::open(&server, "/events", "").await);
    }
    assert_eq!(server.get("/events").await, (503, "too many listen already\n".to_owned()));
    assert_eq!(server.status_code("/livez").await, 200);
    let (_, page) = server.get("/metrics").await;
    assert!(page.contains("redis_hive_event_listeners 128\n"), "{page}");
    streams.pop();
    wait::within_async("a listener has left", Duration::from_secs(5), async || {
        server.get("/metrics").await.1.contains("redis_hive_event_listeners 127\n")
    })
    .await;
    EventStream::open(&server, "/events", "").await;
}

/// What the page lives on: the status at once, every second and after a transition, and transitions
/// without their bulk.
#[tokio::test]
async fn a_brief_stream_tells_the_status_too() {
    let server = TestServer::start();
    server.journal.push(sample_transition(1));
    let mut events = EventStream::open(&server, "/events?brief", "").await;
    assert_eq!(events.read_until("event: ").await, "event: status");
    let data = events.read_line().await;
    let data = data.strip_prefix("data: ").expect("data");
    let parsed: Status = serde_json::from_str(data).expect("a status");
    assert_eq!(parsed, Status { transitions: Vec::new(), ..follower_status() });
    let (id, parsed) = events.next_event().await;
    assert_eq!((id.as_str(), parsed.epoch, parsed.offers.len()), ("00000000000000ab-1", 1, 0));
    server.set_status(|status| status.epoch = 8);
    let started = std::time::Instant::now();
    for _ in 0..3 {
        events.read_until("event: status").await;
        assert!(events.read_line().await.contains("\"epoch\":8"));
    }
    let elapsed = started.elapsed().as_millis();
    assert!((1200..4000).contains(&elapsed), "{elapsed} ms for the next three");
    server.journal.push(sample_transition(2));
    assert_eq!(events.next_event().await.1.epoch, 2);
    let brief = "/events?last=00000000000000ab-1&brief=1";
    assert_eq!(EventStream::open(&server, brief, "").await.next_event().await.1.epoch, 2);
}

/// Sixty megabytes happen while it does not read: none of it is kept for it.
#[tokio::test]
async fn nothing_is_buffered_for_a_client_that_does_not_read() {
    let server = TestServer::start();
    let mut non_reader = EventStream::open(&server, "/events", "Connection: close\r\n").await;
    for epoch in 0..2000 {
        server.journal.push(Transition { why: "x".repeat(30_000), ..sample_transition(epoch) });
        tokio::task::yield_now().await;
    }
    let mut read = Vec::new();
    let end = non_reader.0.read_to_end(&mut read);
    let _ = timeout(Duration::from_secs(15), end).await.expect("its stream is closed");
    // Only as much as the kernel buffered.
    assert!((30_000..20_000_000).contains(&read.len()), "{} bytes", read.len());
}

/// `redis-hive explain` reads the whole journal, from the oldest to the newest entry.
#[tokio::test(flavor = "multi_thread")]
async fn explain_reads_all_of_a_large_journal() {
    let server = TestServer::start();
    let large = |epoch| Transition { why: "x".repeat(10_000), ..sample_transition(epoch) };
    (1..=256).for_each(|epoch| _ = server.journal.push(large(epoch)));
    for (request, parsed) in
        [("1", "Epoch 1 began"), ("256", "Epoch 256 began"), ("999", "epochs 1 to 256")]
    {
        let addr = server.http.addr.to_string();
        let printed = tokio::task::block_in_place(|| {
            let mut explain = std::process::Command::new(built_exe());
            explain.args(["explain", request, "--http", &addr]).output().expect("it runs")
        });
        let text = [printed.stdout, printed.stderr].concat();
        let text = String::from_utf8_lossy(&text).replace('\n', " ");
        assert!(text.contains(parsed), "{}", &text[..text.len().min(500)]);
    }
}
