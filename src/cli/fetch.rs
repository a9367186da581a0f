//! Sends one HTTP request to a node, with limits on time and size.

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

pub(super) use hive_http::client::Fetched;
use hive_http::{Outcome, client};
use hive_status::Status;
use secrecy::SecretString;
use serde::de::DeserializeOwned;

use super::dev::launch::HTTP_PORT;
use super::text::clean;
use super::{EXIT_FAILED, EXIT_UNAVAILABLE};

/// Timeout of a GET request.
const GET_DEADLINE: Duration = Duration::from_secs(3);
/// Timeout of a POST request: longer than the node's own limit, so that its answer arrives.
const POST_DEADLINE: Duration = Duration::from_secs(20);

/// Why a command failed: the exit code, and the reason in one or more lines.
pub(super) type Failure = (u8, String);

/// There is no answer for this reason.
pub(super) fn no_node(why: String) -> Failure {
    (EXIT_UNAVAILABLE, format!("{why}; name a node with --http IP:PORT"))
}

/// Waits for an exchange with the node at this address. `None` means that something else listens there.
///
/// # Errors
///
/// Why it failed, as a sentence that names the address.
pub(super) async fn within<T>(
    addr: &str,
    limit: Duration,
    exchange: impl Future<Output = std::io::Result<Option<T>>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, exchange).await {
        Ok(Ok(Some(done))) => Ok(done),
        Ok(Ok(None)) => Err(foreign(addr)),
        Ok(Err(error)) => Err(format!("cannot reach {addr}: {error}")),
        Err(_) => Err(format!("{addr} does not answer within {} s", limit.as_secs())),
    }
}

/// There was no answer that a node gives.
pub(super) fn foreign(addr: &str) -> String {
    format!("{addr} closed the connection, or is not a redis-hive node")
}

/// `GET path` from `addr`, which is `HOST:PORT`, `HOST` (port 6391), or an `http://` URL of it.
///
/// # Errors
///
/// As [`within`].
pub(super) async fn get(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
) -> Result<Fetched, String> {
    let addr = normal(addr);
    within(&addr, GET_DEADLINE, client::ask(&addr, "GET", path, "", secret)).await
}

/// Reads the JSON of an answer.
///
/// # Errors
///
/// Why this version cannot read it, as a sentence that names the address.
pub(super) fn read<T: DeserializeOwned>(addr: &str, fetched: &Fetched) -> Result<T, String> {
    let Fetched { code, body, .. } = fetched;
    serde_json::from_str(body).map_err(|error| {
        format!("{addr} answers {code}, and this version cannot read the answer: {error}")
    })
}

/// Reads what a node shows. `lacks`: what versions without this page do not do.
///
/// # Errors
///
/// Why the node refused it, or why this version cannot read it.
pub(super) fn shown<T: DeserializeOwned>(
    addr: &str,
    fetched: &Fetched,
    lacks: &str,
) -> Result<T, Failure> {
    match fetched.code {
        200 => read(addr, fetched).map_err(no_node),
        _ => Err(refusal(addr, fetched, lacks)),
    }
}

/// Reads the result of a request: a sentence. `lacks`: what versions without this request do not do.
///
/// # Errors
///
/// Why the request was refused or failed.
pub(super) fn outcome(addr: &str, fetched: &Fetched, lacks: &str) -> Result<String, Failure> {
    match serde_json::from_str::<Outcome>(&fetched.body) {
        Ok(outcome) if fetched.code == 200 => Ok(clean(&outcome.text)),
        _ => Err(refusal(addr, fetched, lacks)),
    }
}

fn refusal(addr: &str, fetched: &Fetched, lacks: &str) -> Failure {
    let Fetched { code, body, .. } = fetched;
    let why = match serde_json::from_str::<Outcome>(body) {
        Ok(outcome) => clean(&outcome.text),
        Err(_) if *code == 404 => format!("{addr} runs a version that {lacks}"),
        Err(_) => format!("{addr} answers {code}: {}", clean(body.trim_end())),
    };
    (EXIT_FAILED, why)
}

/// The status of the node at this address, if one answers.
pub(super) async fn status(addr: &str) -> Option<Status> {
    read(addr, &get(addr, "/status", None).await.ok()?).ok()
}

/// `POST path` without a body, otherwise as [`get`].
///
/// # Errors
///
/// As [`within`].
pub(super) async fn post(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
) -> Result<Fetched, String> {
    let addr = normal(addr);
    within(&addr, POST_DEADLINE, client::ask(&addr, "POST", path, "", secret)).await
}

/// The HTTP addresses of the nodes that the node at this address reaches. All use the same port.
pub(super) fn neighbours(addr: &str, status: &Status) -> Vec<SocketAddr> {
    let port = normal(addr).rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let port = port.unwrap_or(HTTP_PORT);
    let peers = status.peers.iter().filter(|peer| peer.reachable);
    peers.map(|peer| SocketAddr::new(peer.addr.ip(), port)).collect()
}

/// The address of the node with this name or pod, from the node at the usual address. `None`: that node does
/// not know it, so it may be a name in DNS.
pub(super) async fn locate(name: &str) -> Option<String> {
    let here = std::env::var("HIVE_HTTP").ok().filter(|here| !here.is_empty());
    let here = normal(here.as_deref().unwrap_or("127.0.0.1"));
    let (name, given) = name.split_once(':').unwrap_or((name, ""));
    let port = if given.is_empty() { here.rsplit_once(':')?.1 } else { given };
    let ip = status(&here).await?.directory().find(name).ok()?;
    Some(SocketAddr::new(ip, port.parse().ok()?).to_string())
}

/// `addr`, if it can be the name of a node: it has no dot, so hardly any DNS server knows it.
pub(super) fn only_a_name(addr: &str) -> Option<&str> {
    let host = addr.split(':').next().unwrap_or_default();
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_name = !host.is_empty() && host != "localhost" && host.chars().all(fits);
    (is_name && !addr.contains('/') && addr.matches(':').count() <= 1).then_some(addr)
}

/// `HOST:PORT` of what a person may type.
pub(super) fn normal(addr: &str) -> String {
    let addr = addr.trim().strip_prefix("http://").unwrap_or(addr.trim()).trim_end_matches('/');
    match addr.parse::<std::net::IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, HTTP_PORT).to_string(),
        Err(_) if addr.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) => {
            addr.to_owned()
        }
        Err(_) => format!("{addr}:{HTTP_PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_as_people_type_them() {
        assert_eq!(normal("10.0.0.1"), "10.0.0.1:6391");
        assert_eq!(normal("fd00::1"), "[fd00::1]:6391");
        assert_eq!(normal("[fd00::1]:7"), "[fd00::1]:7");
        assert_eq!(normal("http://redis-0:6391/"), "redis-0:6391");
        assert_eq!(normal("redis-0"), "redis-0:6391");
    }

    #[test]
    fn a_refusal_says_why() {
        let judged = |code, body: &str| {
            let fetched = Fetched { code, body: body.to_owned(), elsewhere: None };
            outcome("x", &fetched, "has no list").map_err(|(_, why)| why)
        };
        let refused = r#"{"verdict":"refused","text":"the request needs the secret"}"#;
        assert_eq!(judged(401, refused), Err("the request needs the secret".to_owned()));
        assert_eq!(judged(404, ""), Err("x runs a version that has no list".to_owned()));
        assert_eq!(judged(503, "busy\n"), Err("x answers 503: busy".to_owned()));
        assert_eq!(judged(200, r#"{"verdict":"done","text":"moved"}"#), Ok("moved".to_owned()));
    }

    #[test]
    fn addresses_are_no_names() {
        for name in ["redis-0", "redis-0:7", "worker_1"] {
            assert_eq!(only_a_name(name), Some(name));
        }
        for addr in
            ["", "localhost:6391", "10.0.0.1", "redis-0.peers", "fd00::1", "::1", "http://a"]
        {
            assert_eq!(only_a_name(addr), None, "{addr}");
        }
    }
}
