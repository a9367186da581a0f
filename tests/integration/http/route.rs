//! `GET /route`: who may have it, and that the connection leaves the server with all that was sent on it.

use hive_app_proxy::routes::api::{Upgraded, Upgrades};

use super::*;

const CLIENT: &str = "secret-of-the-applications";
const HIVE: &str = "secret-of-the-nodes-alone";

/// A server that passes connections on, with this client secret.
fn start(client: Option<&str>) -> (Http, mpsc::Receiver<Upgraded>) {
    let (_, seen) = watch::channel(Arc::new(status::follower()));
    let (to, upgraded) = mpsc::channel(1);
    let parse = |text| Secrets::parse(text).expect("a secret");
    let secrets = client.map(|text| Keyring::fixed(parse(text))).unwrap_or_default();
    let sources = Sources { upgrades: Upgrades { to, secrets }, ..sources::of(seen) };
    let keyring = Keyring::fixed(parse(HIVE));
    let http = redis_hive::node::api::start(LOCAL, 0, sources, mpsc::channel(1).0, keyring)
        .expect("a free port");
    (http, upgraded)
}

fn head(more: &str) -> String {
    format!("GET /route HTTP/1.1\r\nHost: x\r\n{more}\r\n")
}

const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: redis-hive-route\r\n";

#[tokio::test]
async fn the_connection_is_passed_on_with_what_was_read() {
    let (http, mut upgraded) = start(None);
    let mut stream = TcpStream::connect(http.addr).await.expect("it listens");
    stream.write_all((head(UPGRADE) + "12 3\n").as_bytes()).await.expect("sent");
    let passed_on = timeout(Duration::from_secs(5), upgraded.recv()).await.expect("in time");
    let (other, read) = passed_on.expect("the server lives");
    assert_eq!(read, "12 3\n");
    let mut other = TcpStream::from_std(other).expect("it is one of a runtime");
    other.write_all(b"and back").await.expect("sent");
    drop(other);
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("text");
    let (head, rest) = answer.split_once("\r\n\r\n").expect("a head");
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    assert_eq!(rest, "and back");
}

#[tokio::test]
async fn a_client_secret_is_asked_for_where_there_is_one() {
    let code = async |http: &Http, secret: Option<&str>| {
        let line = secret.map(|secret| format!("Authorization: Bearer {secret}\r\n"));
        let asked = head(&(line.unwrap_or_default() + "Connection: close\r\n"));
        exchange(http.addr, asked.as_bytes()).await[9..12].to_owned()
    };
    let (open, _open) = start(None);
    let (locked, _locked) = start(Some(CLIENT));
    // 426: only the upgrade is missing.
    assert_eq!(code(&open, None).await, "426");
    for (secret, answer) in [
        (None, "401"),
        (Some("another-secret-of-clients"), "401"),
        (Some(CLIENT), "426"),
        (Some(HIVE), "426"),
    ] {
        assert_eq!(code(&locked, secret).await, answer, "{secret:?}");
    }
}

/// What opens routes changes nothing.
#[tokio::test]
async fn the_client_secret_asks_for_nothing() {
    let (http, _upgraded) = start(Some(CLIENT));
    let asked = format!(
        "POST /pause HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {CLIENT}\r\nConnection: close\r\n\r\n"
    );
    let answer = exchange(http.addr, asked.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 401 "), "{answer}");
}
