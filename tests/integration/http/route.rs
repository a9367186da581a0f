//! `GET /route`: who may have it, and that the connection leaves the server with all that was sent on it.

use hive_app_proxy::route_publisher::{RouteEndpoint, UpgradedConnection};
use hive_test_support::settings::{follower_status, status_only_sources};
use hive_test_support::wait::TIMEOUT;

use super::*;

const CLIENT_SECRET: &str = "secret-of-the-applications";
const HIVE_SECRET: &str = "secret-of-the-nodes-alone";

/// A server that passes connections on, with this client secret.
fn start_route_server(client: Option<&str>) -> (HttpServer, mpsc::Receiver<UpgradedConnection>) {
    let (_, status_rx) = watch::channel(Arc::new(follower_status()));
    let (upgrade_tx, upgraded) = mpsc::channel(1);
    let parse = |text| Secrets::parse(text).expect("a secret");
    let secrets = client.map(|text| Keyring::fixed(parse(text))).unwrap_or_default();
    let sources = HttpSources {
        routes: RouteEndpoint { connections: upgrade_tx, client_keyring: secrets },
        ..status_only_sources(status_rx)
    };
    let keyring = Keyring::fixed(parse(HIVE_SECRET));
    let http = redis_hive::node::api::start(LOCALHOST, 0, sources, mpsc::channel(1).0, keyring)
        .expect("a free port");
    (http, upgraded)
}

fn route_request(extra_headers: &str) -> String {
    format!("GET /route HTTP/1.1\r\nHost: x\r\n{extra_headers}\r\n")
}

const UPGRADE_HEADERS: &str = "Connection: upgrade\r\nUpgrade: redis-hive-route\r\n";

#[tokio::test]
async fn the_connection_is_passed_on_with_what_was_read() {
    let (http, mut upgraded) = start_route_server(None);
    let mut stream = TcpStream::connect(http.addr).await.expect("it listens");
    stream.write_all((route_request(UPGRADE_HEADERS) + "12 3\n").as_bytes()).await.expect("sent");
    let passed_on = timeout(TIMEOUT, upgraded.recv()).await.expect("in time");
    let (other, read) = passed_on.expect("the server lives");
    assert_eq!(read, "12 3\n");
    let mut other = TcpStream::from_std(other).expect("it is one of a runtime");
    other.write_all(b"and back").await.expect("sent");
    drop(other);
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("text");
    let (head, rest) = response.split_once("\r\n\r\n").expect("a head");
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    assert_eq!(rest, "and back");
}

#[tokio::test]
async fn a_client_secret_is_asked_for_where_there_is_one() {
    let code = async |http: &HttpServer, secret: Option<&str>| {
        let header = secret.map(|secret| format!("Authorization: Bearer {secret}\r\n"));
        let request = route_request(&(header.unwrap_or_default() + "Connection: close\r\n"));
        exchange(http.addr, request.as_bytes()).await[9..12].to_owned()
    };
    let (open, _open) = start_route_server(None);
    let (locked, _locked) = start_route_server(Some(CLIENT_SECRET));
    // 426: only the upgrade is missing.
    assert_eq!(code(&open, None).await, "426");
    for (secret, response) in [
        (None, "401"),
        (Some("another-secret-of-clients"), "401"),
        (Some(CLIENT_SECRET), "426"),
        (Some(HIVE_SECRET), "426"),
    ] {
        assert_eq!(code(&locked, secret).await, response, "{secret:?}");
    }
}

/// What opens routes changes nothing.
#[tokio::test]
async fn the_client_secret_allows_no_admin_request() {
    let (http, _upgraded) = start_route_server(Some(CLIENT_SECRET));
    let request = format!(
        "POST /pause HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {CLIENT_SECRET}\r\nConnection: close\r\n\r\n"
    );
    let response = exchange(http.addr, request.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
}
