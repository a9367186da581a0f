//! The HTTP port.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use hive_http::Http;
use hive_secrets::{Keyring, Secrets};
use hive_status::Status;
use redis_hive::node::api::Sources;
use tokio::sync::{mpsc, watch};

use super::{exchange, forever};
use crate::{sources, status};

/// Nobody guesses it.
const SECRET: &str = "9aed8dc1c1e0f1fb0f4a3e1e0d55b6cc";
/// All codes that there are.
const CODES: [&str; 15] = [
    "200", "400", "401", "403", "404", "405", "408", "409", "413", "414", "422", "431", "500",
    "503", "505",
];

/// A hive's pages, and how often somebody got through to the hive itself.
struct Site {
    http: Http,
    asked: Arc<AtomicU64>,
    _status: watch::Sender<Arc<Status>>,
}

impl Site {
    fn start(secrets: Secrets) -> Site {
        forever(move || async move {
            let (_status, seen) = watch::channel(Arc::new(status::follower()));
            let (asks, mut questions) = mpsc::channel::<hive_http::Asked>(16);
            let asked = Arc::new(AtomicU64::new(0));
            let count = Arc::clone(&asked);
            tokio::spawn(async move {
                while let Some(question) = questions.recv().await {
                    count.fetch_add(1, Ordering::SeqCst);
                    // Whoever asked may have gone.
                    let _ = question.reply.send(Ok(String::new()));
                }
            });
            let (backups, mut wanted) = mpsc::channel::<hive_dataset::backup::api::Wanted>(16);
            let count = Arc::clone(&asked);
            tokio::spawn(async move {
                while let Some(wanted) = wanted.recv().await {
                    count.fetch_add(1, Ordering::SeqCst);
                    // The client may have left.
                    let _ =
                        wanted.found.send(hive_dataset::backup::api::Found::Missing("none".into()));
                }
            });
            let sources = Sources {
                backups: hive_dataset::backup::api::Backups::new(backups),
                ..sources::of(seen)
            };
            let (local, keyring) = (IpAddr::V4(Ipv4Addr::LOCALHOST), Keyring::fixed(secrets));
            let http = redis_hive::node::api::start(local, 0, sources, asks, keyring);
            Site { http: http.expect("a free port"), asked, _status }
        })
    }

    fn exchange(&self, input: &[u8]) {
        let all = exchange(self.http.addr, input);
        // A request with `Expect` first gets the permission to send its body.
        let answer = all.strip_prefix(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&all);
        let line = answer.strip_prefix(b"HTTP/1.1 ").or(answer.strip_prefix(b"HTTP/1.0 "));
        let known =
            line.is_some_and(|line| CODES.iter().any(|code| line.starts_with(code.as_bytes())));
        assert!(answer.is_empty() || known, "{}", answer.escape_ascii());
    }
}

/// Whatever is said, the answers are ours, and where there is a secret nobody gets through.
pub fn http(input: &[u8]) {
    static OPEN: LazyLock<Site> = LazyLock::new(|| Site::start(Secrets::default()));
    static LOCKED: LazyLock<Site> =
        LazyLock::new(|| Site::start(Secrets::parse(SECRET).expect("a secret")));
    OPEN.exchange(input);
    LOCKED.exchange(input);
    assert_eq!(LOCKED.asked.load(Ordering::SeqCst), 0, "it was asked without the secret");
}
