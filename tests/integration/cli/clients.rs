//! `redis-hive clients`.

use hive_http::admin::ClientsEndpoint;
use hive_status::admin::{ClientListEntry, ClientListRequest, ClientsSnapshot, UserClientCount};
use hive_test_support::settings::{follower_status, status_only_sources};
use tokio::io::AsyncReadExt as _;

use super::*;

const SECRET: &str = "the-secret-of-this-test";
const VIEW_SECRET: &str = "the-view-secret-of-this-test";

/// A simulated node with a secret and 3 clients.
fn serve_client_list() -> (HttpServer, watch::Sender<Arc<Status>>) {
    let (status, status_rx) = watch::channel(Arc::new(follower_status()));
    let (list_tx, mut list_rx) = mpsc::channel::<ClientListRequest>(1);
    tokio::spawn(async move {
        while let Some(ClientListRequest { limit, reply: reply_tx }) = list_rx.recv().await {
            let client = |port| ClientListEntry {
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
            let users = vec![UserClientCount { user: "shop".to_owned(), clients: 3 }];
            let clients = (1..=3).map(client).take(limit).collect();
            let _ = reply_tx.send(ClientsSnapshot { total: 3, users, clients });
        }
    });
    let viewers = Keyring::fixed(Secrets::parse(VIEW_SECRET).expect("a secret"));
    let sources = HttpSources {
        clients: ClientsEndpoint(list_tx),
        view_keyring: viewers,
        ..status_only_sources(status_rx)
    };
    let keyring = Keyring::fixed(Secrets::parse(SECRET).expect("a secret"));
    let http = redis_hive::node::api::start(LOCALHOST, 0, sources, mpsc::channel(1).0, keyring)
        .expect("a free port");
    (http, status)
}

#[tokio::test]
async fn clients_are_listed_for_people_and_for_programs() {
    let (http, _status) = serve_client_list();
    let addr = http.addr.to_string();
    let env = [("HIVE_SECRET", SECRET)];
    let output = run_cli(&["clients", "--http", &addr, "--limit", "2"], &env).await;
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!(lines.len(), 5, "{}", output.stdout);
    assert!(
        lines[0].starts_with("3 clients of ") && lines[0].ends_with(": shop 3"),
        "{}",
        output.stdout
    );
    assert!(lines[2].starts_with("10.0.0.9:1  shop  blocked"), "{}", output.stdout);
    assert!(lines[2].ends_with("cart?[2J"), "a pipe gets all columns: {}", output.stdout);
    assert!(lines[4].starts_with("1 more"), "{}", output.stdout);
    let output = run_cli(&["clients", "--json", "--http", &addr], &env).await;
    let json: serde_json::Value = serde_json::from_str(&output.stdout).expect("JSON");
    assert_eq!(json["clients"].as_array().map(Vec::len), Some(3));
    assert_eq!((json["left_out"].as_u64(), output.code), (Some(0), Some(0)));
}

#[tokio::test]
async fn without_the_secret_there_is_a_reason_and_an_exit_code() {
    let (http, _status) = serve_client_list();
    let output = run_cli(&["clients", "--http", &http.addr.to_string()], &[]).await;
    assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""));
    assert!(output.stderr.contains("needs the secret of the hive"), "{}", output.stderr);
    let (other, _task) = fixed_reply_server(b"-ERR unknown command\r\n").await;
    assert_eq!(run_cli(&["clients", "--http", &other], &[]).await.code, Some(69));
    assert_eq!(run_cli(&["clients", "--limit", "10001"], &[]).await.code, Some(64));
}

#[tokio::test]
async fn a_view_secret_shows_everything_and_changes_nothing() {
    let (http, _status) = serve_client_list();
    let (addr, env) = (http.addr.to_string(), [("HIVE_SECRET", VIEW_SECRET)]);
    assert_eq!(run_cli(&["clients", "--http", &addr], &env).await.code, Some(0));
    for command in ["pause", "resume", "switchover"] {
        let output = run_cli(&[command, "--http", &addr], &env).await;
        assert_eq!((output.code, output.stdout.as_str()), (Some(1), ""), "{command}");
        let expected = "this is a view secret, which changes nothing and copies no data: the request needs the \
                      secret of the hive (--secret-file)";
        assert!(output.stderr.contains(expected), "{}", output.stderr);
    }
    let output = run_cli(&["backup", "-", "--http", &addr], &env).await;
    assert!(output.code == Some(1) && output.stderr.contains("view secret"), "{}", output.stderr);
    for (request, code) in [("GET /import", 200), ("POST /import/abort", 403)] {
        let request =
            format!("{request} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {VIEW_SECRET}\r\n\r\n");
        let mut stream = TcpStream::connect(http.addr).await.expect("it listens");
        stream.write_all(request.as_bytes()).await.expect("written");
        let mut response = [0; 12];
        stream.read_exact(&mut response).await.expect("an answer");
        assert_eq!(response, format!("HTTP/1.1 {code}").as_bytes());
    }
}
