//! The web page at `/`: its files and their security headers, and what a browser shows.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_status::journal::{Transition, TransitionKind};
use hive_status::problem::{Code, Problem, sort_by_cause};
use hive_status::{
    Diagnosis, Mode, Outage, PeerStatus, ReportedRole, RouteKind, Status, StopAdvice,
    SyncReplicasStatus,
};
use hive_test_support::browser::Browser;
use hive_test_support::settings::follower_status;
use hive_test_support::snapshots::{Texts, assert_text, has_words};

use super::admin::node_with_clients;
use super::events::{EventStream, MAX_STREAMS};
use super::{Response, get, request};
use crate::fake_node::{FakeNode, SECRET};

/// HTML that changes the title if the page ever interprets it.
const XSS_PAYLOAD: &str =
    "<img src=x onerror=\"document.title='owned'\"><script>document.title='owned'</script>";

/// The diagnosis that a node sends for these problems.
pub fn diagnoses(problems: &[Problem]) -> Vec<Diagnosis> {
    sort_by_cause(problems.to_vec()).iter().map(Diagnosis::from).collect()
}

fn page_url(node: &FakeNode) -> String {
    format!("http://{}/", node.addr)
}

#[tokio::test]
async fn every_file_has_the_security_headers() {
    let node = FakeNode::start();
    let html = get(node.addr, "/").await.body;
    let mut paths = vec!["/".to_owned()];
    for part in html.split(['"']).filter(|part| part.starts_with("page/")) {
        paths.push(format!("/{part}"));
    }
    let script = get(node.addr, "/page/main.js").await.body;
    for part in script.split('\'').filter(|part| part.starts_with("./")) {
        paths.push(format!("/page/{}", &part[2..]));
    }
    assert_eq!(paths.len(), 12, "{paths:?}");
    for path in paths {
        let Response { head, body, .. } = get(node.addr, &path).await;
        let head = head.to_ascii_lowercase();
        assert!(head.starts_with("http/1.1 200"), "{path}: {head}");
        assert!(!body.is_empty(), "{path}");
        let kind = match path.rsplit_once('.') {
            None => "text/html; charset=utf-8",
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some(_) => "image/svg+xml",
        };
        for line in [
            &format!("content-type: {kind}"),
            "content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'; ",
            "frame-ancestors 'none'",
            "x-content-type-options: nosniff",
            "referrer-policy: no-referrer",
            "x-frame-options: deny",
        ] {
            assert!(head.contains(line), "{path}: no {line} in {head}");
        }
        assert!(!head.contains("unsafe"), "{path}: {head}");
        assert_eq!(request(node.addr, &format!("POST {path}"), "", "").await.code, 405, "{path}");
        let response = request(node.addr, &format!("HEAD {path}"), "", "").await;
        assert_eq!((response.code, response.body.as_str()), (200, ""), "{path}");
    }
    for path in ["/page", "/page/", "/page/none.js", "/page/../status", "/index.html"] {
        assert_eq!(get(node.addr, path).await.code, 404, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_pod_keeps_its_place_and_the_cause_of_an_old_wait_is_left_out() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    node.set_status(|status| {
        status.names.member = "redis-2".into();
        status.peers[0].names.member = "redis-0".into();
        let mut names = status.peers.remove(1).names;
        (names.member, names.machine) = ("redis-1".into(), "worker-3".into());
        (status.missing, status.mode) = (vec![names], Some(Mode::Persistent));
        let (since, why) = (status.at.clone(), "an old cause".to_owned());
        let last_wait = Some(Outage { until: Some(since.clone()), since, ms: 1, why });
        status.sync = Some(SyncReplicasStatus { in_force: true, last_wait, ..Default::default() });
    });
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelectorAll('#drawing .node').length === 3");
        let row = browser.text("#nodes tr:nth-child(2)");
        assert!(["redis-1", "on worker-3", "missing"].iter().all(|it| row.contains(it)), "{row}");
        assert_eq!(browser.text("#mode"), "persistent");
        assert_text("page_copies", browser.text("#copies"));
        assert_eq!(browser.errors(), [] as [String; 0]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn text_from_the_network_is_never_interpreted_as_html() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    node.set_status(|status| {
        status.peers.clear();
        status.diagnosis = diagnoses(&[Problem::new(Code::MissingFlag, &[&XSS_PAYLOAD])]);
        status.name = XSS_PAYLOAD.to_owned();
        status.change = XSS_PAYLOAD.to_owned();
        status.version = XSS_PAYLOAD.to_owned();
    });
    let text = || XSS_PAYLOAD.to_owned();
    node.journal.push(Transition {
        kind: TransitionKind::Failover,
        reason: text(),
        why: text(),
        at: text(),
        ..Transition::default()
    });
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelectorAll('#timeline li').length === 1");
        browser.wait_until("document.querySelector('#problems').innerText.includes('<img')");
        // Every part shows the payload as text, also after its details are opened.
        for selector in ["#name", "#where", "#problem-list", "#why", "#timeline .what", "#timeline"]
        {
            let found = browser.text(selector);
            assert!(
                selector == "#timeline .what" || found.contains("<script>"),
                "{selector}: {found}"
            );
        }
        browser.eval("document.querySelector('#timeline summary').focus()");
        browser.press_key("Enter");
        browser.eval("document.querySelector('#timeline details').open = true");
        browser.wait_until("document.querySelector('.more').innerText.includes('leader')");
        let injected = "document.querySelectorAll('img, iframe, [onerror], body script').length";
        assert_eq!(browser.eval(injected), 0);
        let title = browser.eval("document.title").to_string();
        assert!(title.contains("1 problem · <img"), "{title}");
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

fn sample_peer(status: &Status, host: u8) -> PeerStatus {
    let mut peer = status.peers[0].clone();
    peer.addr = SocketAddr::from(([10, 0, 1, host], 6390));
    let mut redis = status.redis.clone();
    redis.addr = Some(SocketAddr::from(([10, 0, 1, host], 6379)));
    (peer.role, peer.reachable, peer.redis) = (Some(ReportedRole::Follower), true, Some(redis));
    peer
}

#[tokio::test(flavor = "multi_thread")]
async fn fifty_nodes_fit_a_desktop_and_a_phone() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    node.set_status(|status| {
        let peers = (1..=50).map(|host| sample_peer(status, host)).collect();
        status.peers = peers;
        for (host, peer) in status.peers.iter_mut().enumerate() {
            peer.names.member = format!("redis-hive-7d9f8b6c5d-x{host}x4q");
            peer.names.machine = format!("ip-10-0-1-{host}.eu-central-1.compute.internal");
        }
        status.peers[7].reachable = false;
        status.peers[7].role = Some(ReportedRole::Leader);
        status.redis.addr = Some(SocketAddr::from(([10, 0, 0, 2], 6379)));
        let long = "2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff".parse().expect("an IP");
        status.peers[8].addr.set_ip(long);
    });
    tokio::task::block_in_place(|| {
        for (width, scheme) in [(1200, "light"), (320, "dark")] {
            browser.set_screen(width, 800, scheme);
            browser.open(&page_url(&node));
            browser.wait_until("document.querySelectorAll('#nodes tr').length === 52");
            let page_width = browser.eval("document.documentElement.scrollWidth");
            assert!(page_width.as_u64().is_some_and(|it| it <= width.into()), "{page_width}");
            // A master whose sidecar is unreachable is also drawn.
            assert_eq!(browser.eval("document.querySelectorAll('#drawing .node').length"), 52);
            assert_eq!(
                browser.eval("document.querySelectorAll('#drawing .ghost.master').length"),
                1
            );
            let overlap = "(() => { const boxes = [...document.querySelectorAll('#drawing rect')]\
                .map((it) => it.getBoundingClientRect()); \
                return boxes.some((a, i) => boxes.some((b, j) => i < j && a.left < b.right \
                && b.left < a.right && a.top < b.bottom && b.top < a.bottom)); })()";
            assert_eq!(browser.eval(overlap), false, "boxes overlap");
            browser.screenshot(&format!("fifty-{width}"));
        }
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_charts_begin_with_the_last_minutes() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    let mut status = node.status.borrow().as_ref().clone();
    let opened = std::time::Instant::now();
    for ago in (1..=60).rev().map(|step| Duration::from_secs(2 * step)) {
        status.redis.offset += 4_000;
        status.proxy.bytes_down += 20_000;
        let sample_time = opened.checked_sub(ago).expect("the machine has run for two minutes");
        node.history.record(&status, sample_time);
    }
    node.status.send_replace(Arc::new(status));
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        let points = |key: &str, line: u8| {
            format!(
                "document.querySelector('[data-key={key}] path.line-{line}')\
                 .getAttribute('d').match(/[ML]/g).length"
            )
        };
        for (key, line) in [("lag", 0), ("lag", 1), ("writes", 0), ("traffic", 1)] {
            browser.wait_until(&format!("{} >= 58", points(key, line)));
        }
        let label_script =
            "document.querySelector('[data-key=traffic] svg').getAttribute('aria-label')";
        browser.wait_until(&format!("{label_script}.includes('10 kB/s')"));
        let label = browser.eval("document.querySelector('[data-key=writes] svg').ariaLabel");
        assert!(label.as_str().is_some_and(|it| it.contains("2.0 kB/s")), "{label}");
        browser.screenshot("opened-just-now");
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

/// While all event streams are taken, the page polls. It opens a stream as soon as one is free.
#[tokio::test(flavor = "multi_thread")]
async fn without_events_the_page_polls() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    let no_leader = Problem::new(Code::NoLeader, &[]);
    let paused = Problem::new(Code::Paused, &[&"`redis-hive resume`"]);
    node.set_status(|status| {
        (status.master, status.route) = (None, RouteKind::Hold);
        status.diagnosis = diagnoses(&[no_leader.clone(), paused.clone()]);
    });
    let mut streams = Vec::new();
    for _ in 0..MAX_STREAMS {
        streams.push(EventStream::open(&node, "", "").await);
    }
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelector('#live').dataset.state === 'polling'");
        let (cause, meaning) = (paused.to_string(), Code::Paused.entry().meaning);
        let shown_text = browser.text("#problems");
        let shown_text = shown_text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(shown_text.contains(&format!("{cause} {no_leader} {meaning}")), "{shown_text}");
        let mut texts = Texts::new("page_outage");
        texts.add("the problems", shown_text);
        let more = browser.eval("document.querySelector('#problem-list a').getAttribute('href')");
        assert_eq!(more, "help?problem=paused");
        assert_eq!(browser.text("#why"), cause);
        assert_eq!(browser.text("#master"), "none");
        texts.add("the summary", browser.text("#summary"));
        node.set_status(|_| {});
        browser.wait_until("document.querySelector('#master').innerText === '10.0.0.1:6379'");
        texts.add("the summary afterwards", browser.text("#summary"));
        assert_eq!(browser.eval("document.querySelectorAll('#timeline li').length"), 1);
        drop(streams);
        browser.wait_until("document.querySelector('#live').dataset.state === 'live'");
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

/// The page's answer to whether a machine can be drained, if the node reports these obstacles for
/// itself and for its peers. An empty one means that the node may stop.
fn drain_advice(browser: &mut Browser, obstacles: &[&str]) -> String {
    let advice =
        |why: &&str| StopAdvice { safe: why.is_empty(), why: (*why).to_owned(), permanent: false };
    let (mut status, mut all) = (follower_status(), obstacles.iter().map(advice));
    status.stop = all.next();
    status.peers.truncate(all.len());
    status.peers.iter_mut().for_each(|peer| peer.stop = all.next());
    let status = serde_json::to_string(&status).expect("valid JSON");
    let script =
        format!("import('/page/model.js').then((it) => it.drainWords(it.nodes({status})))");
    browser.eval(&script).as_str().expect("the result is text").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_is_called_safe_only_where_the_node_says_so() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
        let mut texts = Texts::new("page_drain_advice");
        for obstacles in [
            &["", "", ""][..],
            &["", ""],
            &["", "a pause", ""],
            &["no master", "no master"],
            &["this", "that"],
        ] {
            texts.add(format!("{obstacles:?}"), drain_advice(&mut browser, obstacles));
        }
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_is_described_correctly() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
        let mut loss_text = |kind: TransitionKind, lost_bytes| {
            let from = "10.0.0.1:6379".parse().ok();
            let it = Transition { kind, from, bytes_given_up: lost_bytes, ..Transition::default() };
            let it = serde_json::to_string(&it).expect("valid JSON");
            let script = format!("import('/page/model.js').then((it) => it.loss({it}).words)");
            browser.eval(&script).as_str().expect("the result is text").to_owned()
        };
        use TransitionKind::{Failover, Leads, Switchover};
        let mut texts = Texts::new("page_losses");
        for (kind, bytes) in [
            (Switchover, Some(0)),
            (Failover, Some(0)),
            (Failover, None),
            (Leads, None),
            (Failover, Some(71_234)),
            (Switchover, Some(71_234)),
        ] {
            texts.add(format!("{kind:?}, {bytes:?}"), loss_text(kind, bytes));
        }
    });
}

#[tokio::test]
async fn the_node_serves_the_documentation_of_a_problem() {
    let node = FakeNode::start();
    let Response { head, body, .. } = get(node.addr, "/help?problem=paused").await;
    assert!(head.contains("content-type: text/plain"), "{head}");
    let message = Code::Paused.entry().template.split("{}").next().unwrap_or_default();
    assert!(body.starts_with(message) && body.contains("## Pause failovers"), "{body}");
    assert_eq!(get(node.addr, "/help?problem=none").await.code, 404);
}

/// Without a quorum no election can succeed, so the page must not let people wait for one.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_quorum_is_not_called_an_election() {
    let Some(mut browser) = Browser::start() else { return };
    let node = FakeNode::start();
    let without_master = |problems: &[Problem]| {
        node.set_status(|status| {
            (status.master, status.route) = (None, RouteKind::Hold);
            status.diagnosis = diagnoses(problems);
        });
    };
    let no_leader = Problem::new(Code::NoLeader, &[]);
    let no_quorum = Problem::new(Code::NoQuorum, &[&"10.0.0.2", &"only 1 node is reachable"]);
    without_master(&[no_leader.clone(), no_quorum.clone()]);
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelector('#master')?.innerText === 'none'");
        assert_eq!(browser.text("#why"), no_quorum.to_string());
        without_master(&[no_leader]);
        browser.wait_until("document.querySelector('#why').innerText.includes('an election')");
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

// The table of clients

const ROW_COUNT_SCRIPT: &str = "document.querySelectorAll('#client-list tbody tr').length";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_has_a_table_of_clients() {
    let Some(mut browser) = Browser::start() else { return };
    let node = node_with_clients(None, 130);
    tokio::task::block_in_place(|| {
        for (width, scheme) in [(1200, "light"), (320, "dark")] {
            browser.set_screen(width, 900, scheme);
            browser.open(&page_url(&node));
            browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
            assert_eq!(
                browser.eval(ROW_COUNT_SCRIPT),
                0,
                "the list was fetched before the table was opened"
            );
            browser.eval("document.querySelector('#client-list').open = true");
            browser.wait_until(&format!("{ROW_COUNT_SCRIPT} === 100"));
            let text = browser.text("#client-list");
            assert!(
                text.lines()
                    .any(|it| it.contains("shop 86, jobs 44") && has_words(it, &["130", "30"])),
                "{text}"
            );
            assert!(text.contains("cart <b>"), "a name was interpreted as HTML: {text}");
            let page_width = browser.eval("document.documentElement.scrollWidth");
            assert!(page_width.as_u64().is_some_and(|it| it <= width.into()), "{page_width}");
            browser.eval("document.querySelector('#client-list').scrollIntoView()");
            browser.screenshot(&format!("clients-{width}"));
        }
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_asks_for_the_secret() {
    let Some(mut browser) = Browser::start() else { return };
    let node = node_with_clients(Some(SECRET), 3);
    let enter = |browser: &mut Browser, secret: &str| {
        let field = "document.querySelector('#client-list input')";
        browser.wait_until("!document.querySelector('#client-list form').hidden");
        browser.eval(&format!("{field}.value = '{secret}'"));
        browser.eval("document.querySelector('#client-list form').requestSubmit()");
        assert_eq!(browser.eval(&format!("{field}.value")), "", "the secret stays in the field");
    };
    tokio::task::block_in_place(|| {
        browser.open(&page_url(&node));
        browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
        browser.eval("document.querySelector('#client-list').open = true");
        browser.wait_until(
            "document.querySelector('#client-list').innerText.includes('enter the secret')",
        );
        browser.eval("document.querySelector('#client-list').scrollIntoView()");
        browser.screenshot("clients-locked");
        enter(&mut browser, "another-secret-of-this-test");
        enter(&mut browser, SECRET);
        browser.wait_until(&format!("{ROW_COUNT_SCRIPT} === 3"));
    });
}
