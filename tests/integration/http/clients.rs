//! `GET /clients`: who may see it, and its limit.

use hive_http::admin::ClientsEndpoint;
use hive_status::admin::{
    ClientList, ClientListEntry, ClientListRequest, ClientsSnapshot, UserClientCount,
};
use hive_test_support::browser::Browser;
use hive_test_support::settings::{follower_status, status_only_sources};

use super::*;

/// A client at this port.
pub fn sample_client(port: u16, user: &str) -> ClientListEntry {
    ClientListEntry {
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
pub fn serve_with_clients(
    secret: Option<&str>,
    count: u16,
) -> (HttpServer, watch::Sender<Arc<Status>>) {
    let (status, status_rx) = watch::channel(Arc::new(follower_status()));
    let (list_tx, mut list_rx) = mpsc::channel::<ClientListRequest>(1);
    tokio::spawn(async move {
        while let Some(ClientListRequest { limit, reply: reply_tx }) = list_rx.recv().await {
            let user = |port: u16| if port.is_multiple_of(3) { "jobs" } else { "shop" };
            let clients =
                (0..count).map(|port| sample_client(port, user(port))).take(limit).collect();
            let shop = (0..count).filter(|port| user(*port) == "shop").count() as u64;
            let total = count.into();
            let users = [("jobs", total - shop), ("shop", shop)];
            let users = users
                .map(|(user, clients)| UserClientCount { user: user.to_owned(), clients })
                .into();
            let _ = reply_tx.send(ClientsSnapshot { total, users, clients });
        }
    });
    let sources =
        HttpSources { clients: ClientsEndpoint(list_tx), ..status_only_sources(status_rx) };
    let secrets = secret.map(|secret| Secrets::parse(secret).expect("a secret"));
    let keyring = Keyring::fixed(secrets.unwrap_or_default());
    let http = redis_hive::node::api::start(LOCALHOST, 0, sources, mpsc::channel(1).0, keyring)
        .expect("a free port");
    (http, status)
}

/// `GET` with this line in its head.
async fn get_with_header(http: &HttpServer, path: &str, header: &str) -> (u16, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{header}\r\n");
    let response = exchange(http.addr, request.as_bytes()).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a code"), body.to_owned())
}

#[tokio::test]
async fn the_list_has_a_limit_and_counts_what_it_leaves_out() {
    let (http, _status) = serve_with_clients(None, 1_500);
    for (path, listed) in [
        ("/clients", 1_000),
        ("/clients?limit=10000", 1_500),
        ("/clients?limit=1", 1),
        ("/clients?limit=0", 0),
    ] {
        let (code, body) = get_with_header(&http, path, "").await;
        assert_eq!(code, 200, "{path}: {body}");
        let found: ClientList = serde_json::from_str(&body).expect("the documented form");
        assert_eq!((found.clients.len(), found.total), (listed, 1_500), "{path}");
        assert_eq!(found.left_out, 1_500 - listed as u64, "{path}");
        assert_eq!(found.node, follower_status().node);
        let users: Vec<_> = found.users.iter().map(|it| (&*it.user, it.clients)).collect();
        assert_eq!(users, [("shop", 1_000), ("jobs", 500)], "the largest comes first");
        assert_eq!(found.clients.first().cloned(), (listed > 0).then(|| sample_client(0, "jobs")));
    }
    for path in ["/clients?limit=10001", "/clients?limit=-1", "/clients?limit=all"] {
        assert_eq!(get_with_header(&http, path, "").await.0, 400, "{path}");
    }
    assert_eq!(http_request(http.addr, "POST", "/clients").await.0, 405);
}

#[tokio::test]
async fn the_list_needs_the_secret() {
    let secret = "the-secret-of-this-test";
    let (http, _status) = serve_with_clients(Some(secret), 1);
    let right = format!("Authorization: Bearer {secret}\r\n");
    assert_eq!(get_with_header(&http, "/clients", &right).await.0, 200);
    for header in ["", "Authorization: Bearer another-secret-of-this\r\n"] {
        let (code, body) = get_with_header(&http, "/clients", header).await;
        assert_eq!(code, 401, "{header}: {body}");
        assert!(!body.contains("10.0.0.9"), "{body}");
    }
    let (http, _status) = serve_with_clients(None, 1);
    let foreign = "Origin: http://elsewhere.example\r\n";
    assert_eq!(get_with_header(&http, "/clients", foreign).await.0, 403, "a page of another host");
}

#[tokio::test]
async fn a_node_without_a_list_says_so() {
    let server = TestServer::start();
    assert_eq!(server.status_code("/clients").await, 503);
}

const ROW_COUNT_SCRIPT: &str = "document.querySelectorAll('#client-list tbody tr').length";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_has_a_table_of_clients() {
    let Some(mut browser) = Browser::start() else { return };
    let (http, _status) = serve_with_clients(None, 130);
    tokio::task::block_in_place(|| {
        for (width, scheme) in [(1200, "light"), (320, "dark")] {
            browser.set_screen(width, 900, scheme);
            browser.open(&format!("http://{}/", http.addr));
            browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
            assert_eq!(
                browser.eval(ROW_COUNT_SCRIPT),
                0,
                "nothing is asked before the table is open"
            );
            browser.eval("document.querySelector('#client-list').open = true");
            browser.wait_until(&format!("{ROW_COUNT_SCRIPT} === 100"));
            let text = browser.text("#client-list");
            assert!(text.contains("130 clients: shop 86, jobs 44. 30 are not listed"), "{text}");
            assert!(text.contains("cart <b>"), "a name stays text: {text}");
            let wide = browser.eval("document.documentElement.scrollWidth");
            assert!(wide.as_u64().is_some_and(|wide| wide <= u64::from(width)), "{wide}");
            browser.eval("document.querySelector('#client-list').scrollIntoView()");
            browser.screenshot(&format!("clients-{width}"));
        }
        assert_eq!(browser.errors(), [] as [&str; 0]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_asks_for_the_secret() {
    let Some(mut browser) = Browser::start() else { return };
    let secret = "the-secret-of-this-test";
    let (http, _status) = serve_with_clients(Some(secret), 3);
    let enter = |browser: &mut Browser, secret: &str| {
        let field = "document.querySelector('#client-list input')";
        browser.wait_until("!document.querySelector('#client-list form').hidden");
        browser.eval(&format!("{field}.value = '{secret}'"));
        browser.eval("document.querySelector('#client-list form').requestSubmit()");
        assert_eq!(browser.eval(&format!("{field}.value")), "", "it does not stay on the page");
    };
    tokio::task::block_in_place(|| {
        browser.open(&format!("http://{}/", http.addr));
        browser.wait_until("document.querySelectorAll('#nodes tr').length === 3");
        browser.eval("document.querySelector('#client-list').open = true");
        browser.wait_until(
            "document.querySelector('#client-list').innerText.includes('enter the secret')",
        );
        browser.eval("document.querySelector('#client-list').scrollIntoView()");
        browser.screenshot("clients-locked");
        enter(&mut browser, "another-secret-of-this-test");
        enter(&mut browser, secret);
        browser.wait_until(&format!("{ROW_COUNT_SCRIPT} === 3"));
    });
}
