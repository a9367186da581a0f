//! `redis-hive clients`.

use hive_http::clients::{Client, Found, List, Lists, User};
use tokio::io::AsyncReadExt as _;

use super::*;

const SECRET: &str = "the-secret-of-this-test";
const VIEW: &str = "the-view-secret-of-this-test";

/// A simulated node with a secret and 3 clients.
fn node() -> (Http, watch::Sender<Arc<Status>>) {
    let (status, seen) = watch::channel(Arc::new(status::follower()));
    let (lists, mut asked) = mpsc::channel::<List>(1);
    tokio::spawn(async move {
        while let Some(List { limit, to }) = asked.recv().await {
            let client = |port| Client {
                addr: ([10, 0, 0, 9], port).into(),
                endpoint: "read".to_owned(),
                user: "shop".to_owned(),
                name: "cart\x1b[2J".to_owned(),
                library: "redis-py".to_owned(),
                version: "5.0.1".to_owned(),
                db: 0,
                state: "blocked".to_owned(),
                age_s: 90,
                idle_s: 1,
                bytes_up: 1_000,
                bytes_down: 2_000_000,
                connection: "shared".to_owned(),
            };
            let users = vec![User { user: "shop".to_owned(), clients: 3 }];
            let clients = (1..=3).map(client).take(limit).collect();
            let _ = to.send(Found { total: 3, users, clients });
        }
    });
    let viewers = Keyring::fixed(Secrets::parse(VIEW).expect("a secret"));
    let sources = Sources { clients: Lists(lists), viewers, ..sources::of(seen) };
    let keyring = Keyring::fixed(Secrets::parse(SECRET).expect("a secret"));
    let http = redis_hive::node::api::start(LOCAL, 0, sources, mpsc::channel(1).0, keyring)
        .expect("a free port");
    (http, status)
}

#[tokio::test]
async fn clients_are_listed_for_people_and_for_programs() {
    let (http, _status) = node();
    let addr = http.addr.to_string();
    let env = [("HIVE_SECRET", SECRET)];
    let ran = hive(&["clients", "--http", &addr, "--limit", "2"], &env).await;
    assert_eq!((ran.code, ran.err.as_str()), (Some(0), ""));
    let lines: Vec<&str> = ran.out.lines().collect();
    assert_eq!(lines.len(), 5, "{}", ran.out);
    assert!(lines[0].starts_with("3 clients of ") && lines[0].ends_with(": shop 3"), "{}", ran.out);
    assert!(lines[2].starts_with("10.0.0.9:1  shop  blocked"), "{}", ran.out);
    assert!(lines[2].ends_with("cart?[2J"), "a pipe gets all columns: {}", ran.out);
    assert!(lines[4].starts_with("1 more"), "{}", ran.out);
    let ran = hive(&["clients", "--json", "--http", &addr], &env).await;
    let json: serde_json::Value = serde_json::from_str(&ran.out).expect("JSON");
    assert_eq!(json["clients"].as_array().map(Vec::len), Some(3));
    assert_eq!((json["left_out"].as_u64(), ran.code), (Some(0), Some(0)));
}

#[tokio::test]
async fn without_the_secret_there_is_a_reason_and_an_exit_code() {
    let (http, _status) = node();
    let ran = hive(&["clients", "--http", &http.addr.to_string()], &[]).await;
    assert_eq!((ran.code, ran.out.as_str()), (Some(1), ""));
    assert!(ran.err.contains("needs the secret of the hive"), "{}", ran.err);
    let (other, _task) = talker(b"-ERR unknown command\r\n").await;
    assert_eq!(hive(&["clients", "--http", &other], &[]).await.code, Some(69));
    assert_eq!(hive(&["clients", "--limit", "10001"], &[]).await.code, Some(64));
}

#[tokio::test]
async fn a_view_secret_shows_everything_and_changes_nothing() {
    let (http, _status) = node();
    let (addr, env) = (http.addr.to_string(), [("HIVE_SECRET", VIEW)]);
    assert_eq!(hive(&["clients", "--http", &addr], &env).await.code, Some(0));
    for command in ["pause", "resume", "switchover"] {
        let ran = hive(&[command, "--http", &addr], &env).await;
        assert_eq!((ran.code, ran.out.as_str()), (Some(1), ""), "{command}");
        let wanted = "this is a view secret, which changes nothing and copies no data: the request needs the \
                      secret of the hive (--secret-file)";
        assert!(ran.err.contains(wanted), "{}", ran.err);
    }
    let ran = hive(&["backup", "-", "--http", &addr], &env).await;
    assert!(ran.code == Some(1) && ran.err.contains("view secret"), "{}", ran.err);
    for (request, code) in [("GET /import", 200), ("POST /import/abort", 403)] {
        let request =
            format!("{request} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {VIEW}\r\n\r\n");
        let mut stream = TcpStream::connect(http.addr).await.expect("it listens");
        stream.write_all(request.as_bytes()).await.expect("written");
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.expect("an answer");
        assert_eq!(answer, format!("HTTP/1.1 {code}").as_bytes());
    }
}
