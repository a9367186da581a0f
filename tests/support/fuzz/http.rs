//! The HTTP port.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use hive_http::HttpServer;
use hive_secrets::{Keyring, Secrets};
use hive_status::Status;
use redis_hive::node::api::HttpSources;
use tokio::sync::{mpsc, watch};

use super::{exchange, spawn_forever};
use crate::{sources, status};

/// Nobody guesses it.
const SECRET: &str = "9aed8dc1c1e0f1fb0f4a3e1e0d55b6cc";
/// All codes that there are.
const STATUS_CODES: [&str; 15] = [
    "200", "400", "401", "403", "404", "405", "408", "409", "413", "414", "422", "431", "500",
    "503", "505",
];

/// A hive's pages, and how often somebody got through to the hive itself.
struct FuzzedServer {
    http: HttpServer,
    privileged_requests: Arc<AtomicU64>,
    _status: watch::Sender<Arc<Status>>,
}

impl FuzzedServer {
    fn start(secrets: Secrets) -> FuzzedServer {
        spawn_forever(move || async move {
            let (_status, status_rx) = watch::channel(Arc::new(status::follower_status()));
            let (admin_tx, mut admin_rx) = mpsc::channel::<hive_http::AdminCall>(16);
            let privileged_requests = Arc::new(AtomicU64::new(0));
            let count = Arc::clone(&privileged_requests);
            tokio::spawn(async move {
                while let Some(admin_request) = admin_rx.recv().await {
                    count.fetch_add(1, Ordering::SeqCst);
                    // Whoever asked may have gone.
                    let _ = admin_request.reply.send(Ok(String::new()));
                }
            });
            let (backup_tx, mut backup_request) =
                mpsc::channel::<hive_dataset::backup::api::BackupRequest>(16);
            let count = Arc::clone(&privileged_requests);
            tokio::spawn(async move {
                while let Some(backup_request) = backup_request.recv().await {
                    count.fetch_add(1, Ordering::SeqCst);
                    // The client may have left.
                    let _ = backup_request
                        .reply
                        .send(hive_dataset::backup::api::BackupLookup::Missing("none".into()));
                }
            });
            let sources = HttpSources {
                backups: hive_dataset::backup::api::BackupEndpoint::new(backup_tx),
                ..sources::status_only_sources(status_rx)
            };
            let (local, keyring) = (IpAddr::V4(Ipv4Addr::LOCALHOST), Keyring::fixed(secrets));
            let http = redis_hive::node::api::start(local, 0, sources, admin_tx, keyring);
            FuzzedServer { http: http.expect("a free port"), privileged_requests, _status }
        })
    }

    fn check_response(&self, input: &[u8]) {
        let all = exchange(self.http.addr, input);
        // A request with `Expect` first gets the permission to send its body.
        let response = all.strip_prefix(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&all);
        let line = response.strip_prefix(b"HTTP/1.1 ").or(response.strip_prefix(b"HTTP/1.0 "));
        let is_known = line
            .is_some_and(|line| STATUS_CODES.iter().any(|code| line.starts_with(code.as_bytes())));
        assert!(response.is_empty() || is_known, "{}", response.escape_ascii());
    }
}

/// Whatever is said, the answers are ours, and where there is a secret nobody gets through.
pub fn http(input: &[u8]) {
    static OPEN: LazyLock<FuzzedServer> = LazyLock::new(|| FuzzedServer::start(Secrets::default()));
    static LOCKED: LazyLock<FuzzedServer> =
        LazyLock::new(|| FuzzedServer::start(Secrets::parse(SECRET).expect("a secret")));
    OPEN.check_response(input);
    LOCKED.check_response(input);
    assert_eq!(
        LOCKED.privileged_requests.load(Ordering::SeqCst),
        0,
        "it was asked without the secret"
    );
}
