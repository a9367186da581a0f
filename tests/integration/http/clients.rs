//! `GET /clients`: who may see it, and its limit.

use hive_http::clients::{Client, Clients, Found, List, Lists, User};

use super::browser::Browser;
use super::*;

/// A client at this port.
pub fn client(port: u16, user: &str) -> Client {
    Client {
        addr: ([10, 0, 0, 9], port).into(),
        endpoint: "write".to_owned(),
        user: user.to_owned(),
        name: "cart <b>".to_owned(),
        library: "redis-py".to_owned(),
        version: "5.0.1".to_owned(),
        db: 0,
        state: "forwarded".to_owned(),
        age_s: 90,
        idle_s: 1,
        bytes_up: 1_000,
        bytes_down: 2_000_000,
        connection: "shared".to_owned(),
    }
}

/// A site whose proxies have this many clients.
pub fn with_clients(secret: Option<&str>, count: u16) -> (Http, watch::Sender<Arc<Status>>) {
    let (status, seen) = watch::channel(Arc::new(status::follower()));
    let (lists, mut asked) = mpsc::channel::<List>(1);
    tokio::spawn(async move {
        while let Some(List { limit, to }) = asked.recv().await {
            let user = |port: u16| if port.is_multiple_of(3) { "jobs" } else { "shop" };
            let clients = (0..count).map(|port| client(port, user(port))).take(limit).collect();
            let shop = (0..count).filter(|port| user(*port) == "shop").count() as u64;
            let total = count.into();
            let users = [("jobs", total - shop), ("shop", shop)];
            let users = users.map(|(user, clients)| User { user: user.to_owned(), clients }).into();
            let _ = to.send(Found { total, users, clients });
        }
    });
    let sources = Sources { clients: Lists(lists), ..sources::of(seen) };
    let secrets = secret.map(|secret| Secrets::parse(secret).expect("a secret"));
    let keyring = Keyring::fixed(secrets.unwrap_or_default());
    let http = redis_hive::node::api::start(LOCAL, 0, sources, mpsc::channel(1).0, keyring)
        .expect("a free port");
    (http, status)
}

/// `GET` with this line in its head.
async fn get(http: &Http, path: &str, line: &str) -> (u16, String) {
    let asked = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{line}\r\n");
    let answer = exchange(http.addr, asked.as_bytes()).await;
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    (head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a code"), body.to_owned())
}

#[tokio::test]
async fn the_list_has_a_limit_and_counts_what_it_leaves_out() {
    let (http, _status) = with_clients(None, 1_500);
    for (path, listed) in [
        ("/clients", 1_000),
        ("/clients?limit=10000", 1_500),
        ("/clients?limit=1", 1),
        ("/clients?limit=0", 0),
    ] {
        let (code, body) = get(&http, path, "").await;
        assert_eq!(code, 200, "{path}: {body}");
        let found: Clients = serde_json::from_str(&body).expect("the documented form");
        assert_eq!((found.clients.len(), found.total), (listed, 1_500), "{path}");
        assert_eq!(found.left_out, 1_500 - listed as u64, "{path}");
        assert_eq!(found.node, status::follower().node);
        let users: Vec<_> = found.users.iter().map(|it| (&*it.user, it.clients)).collect();
        assert_eq!(users, [("shop", 1_000), ("jobs", 500)], "the largest comes first");
        assert_eq!(found.clients.first().cloned(), (listed > 0).then(|| client(0, "jobs")));
    }
    for path in ["/clients?limit=10001", "/clients?limit=-1", "/clients?limit=all"] {
        assert_eq!(get(&http, path, "").await.0, 400, "{path}");
    }
    assert_eq!(request(http.addr, "POST", "/clients").await.0, 405);
}

#[tokio::test]
async fn the_list_needs_the_secret() {
    let secret = "the-secret-of-this-test";
    let (http, _status) = with_clients(Some(secret), 1);
    let right = format!("Authorization: Bearer {secret}\r\n");
    assert_eq!(get(&http, "/clients", &right).await.0, 200);
    for line in ["", "Authorization: Bearer another-secret-of-this\r\n"] {
        let (code, body) = get(&http, "/clients", line).await;
        assert_eq!(code, 401, "{line}: {body}");
        assert!(!body.contains("10.0.0.9"), "{body}");
    }
    let (http, _status) = with_clients(None, 1);
    let foreign = "Origin: http://elsewhere.example\r\n";
    assert_eq!(get(&http, "/clients", foreign).await.0, 403, "a page of another host");
}

#[tokio::test]
async fn a_node_without_a_list_says_so() {
    let site = Site::start();
    assert_eq!(site.code("/clients").await, 503);
}

const ROWS: &str = "document.querySelectorAll('#crowd tbody tr').length";
const SOON: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn the_page_has_a_table_of_clients() {
    let Some(mut browser) = Browser::start() else { return };
    let (http, _status) = with_clients(None, 130);
    tokio::task::block_in_place(|| {
        for (width, scheme) in [(1200, "light"), (320, "dark")] {
            browser.screen(width, 900, scheme);
            browser.open(&format!("http://{}/", http.addr));
            browser.until("document.querySelectorAll('#nodes tr').length === 3", SOON);
            assert_eq!(browser.eval(ROWS), 0, "nothing is asked before the table is open");
            browser.eval("document.querySelector('#crowd').open = true");
            browser.until(&format!("{ROWS} === 100"), SOON);
            let text = browser.text("#crowd");
            assert!(text.contains("130 clients: shop 86, jobs 44. 30 are not listed"), "{text}");
            assert!(text.contains("cart <b>"), "a name stays text: {text}");
            let wide = browser.eval("document.documentElement.scrollWidth");
            assert!(wide.as_u64().is_some_and(|wide| wide <= u64::from(width)), "{wide}");
            browser.eval("document.querySelector('#crowd').scrollIntoView()");
            browser.picture(&format!("clients-{width}"));
        }
        assert_eq!(browser.complaints(), [] as [&str; 0]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_asks_for_the_secret() {
    let Some(mut browser) = Browser::start() else { return };
    let secret = "the-secret-of-this-test";
    let (http, _status) = with_clients(Some(secret), 3);
    let enter = |browser: &mut Browser, secret: &str| {
        let field = "document.querySelector('#crowd input')";
        browser.until("!document.querySelector('#crowd form').hidden", SOON);
        browser.eval(&format!("{field}.value = '{secret}'"));
        browser.eval("document.querySelector('#crowd form').requestSubmit()");
        assert_eq!(browser.eval(&format!("{field}.value")), "", "it does not stay on the page");
    };
    tokio::task::block_in_place(|| {
        browser.open(&format!("http://{}/", http.addr));
        browser.until("document.querySelectorAll('#nodes tr').length === 3", SOON);
        browser.eval("document.querySelector('#crowd').open = true");
        browser
            .until("document.querySelector('#crowd').innerText.includes('enter the secret')", SOON);
        browser.eval("document.querySelector('#crowd').scrollIntoView()");
        browser.picture("clients-locked");
        enter(&mut browser, "another-secret-of-this-test");
        enter(&mut browser, secret);
        browser.until(&format!("{ROWS} === 3"), SOON);
    });
}
