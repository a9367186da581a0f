//! Requests of the commands to the HTTP port of a node: addresses, the secret, timeouts, and the
//! conversion of responses into results and error messages.

use std::future::Future;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use hive_cluster::status::ClusterStatus;
use hive_http::client;
pub(super) use hive_http::client::FetchedResponse;
use hive_secrets::Secrets;
use hive_status::Status;
use hive_status::admin::AdminResponseBody;
use secrecy::{ExposeSecret, SecretString};
use serde::de::DeserializeOwned;

use super::args::{AskArgs, ChangeArgs};
use super::error::{CommandError, EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE};
use super::terminal::{ProgressReporter, print_line, sanitize};

/// The default of `--http-port`.
pub(super) const DEFAULT_HTTP_PORT: u16 = 6391;
const GET_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a POST request. It is longer than the node's own limit for a switchover, so that
/// the node's explanation of a failure still arrives.
const POST_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between two status requests while a command shows its progress.
pub(super) const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Progress is only shown for requests that take longer than this.
pub(super) const PROGRESS_DELAY: Duration = Duration::from_millis(150);

/// The error for a node that gives no usable response, with the advice to name another node.
pub(super) fn node_unavailable(reason: String) -> CommandError {
    (EXIT_UNAVAILABLE, format!("{reason}; name a node with --http IP:PORT"))
}

/// Waits at most `timeout` for a request to the node at `addr`. If `exchange` yields `None`,
/// something other than a node listens there.
///
/// # Errors
///
/// Why the request failed, as a sentence that names the address.
pub(super) async fn with_timeout<T>(
    addr: &str,
    timeout: Duration,
    exchange: impl Future<Output = std::io::Result<Option<T>>>,
) -> Result<T, String> {
    match tokio::time::timeout(timeout, exchange).await {
        Ok(Ok(Some(value))) => Ok(value),
        Ok(Ok(None)) => Err(not_a_node_message(addr)),
        Ok(Err(error)) => Err(format!("cannot reach {addr}: {error}")),
        Err(_) => Err(format!("{addr} does not answer within {} s", timeout.as_secs())),
    }
}

pub(super) fn not_a_node_message(addr: &str) -> String {
    format!("{addr} closed the connection, or is not a redis-hive node")
}

/// Sends `GET path` to `addr`, which is `HOST:PORT`, `HOST` (port 6391), or either as an `http://`
/// URL.
///
/// # Errors
///
/// The node cannot be reached, does not answer within 3 s, or is no redis-hive node.
pub(super) async fn get(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
) -> Result<FetchedResponse, String> {
    let addr = normalize_addr(addr);
    with_timeout(&addr, GET_TIMEOUT, client::fetch(&addr, "GET", path, "", secret)).await
}

/// Why a check before an upgrade or a rollback got no status.
pub(super) enum Unanswered {
    /// Nothing has accepted the connection, or answered in time. The change may be what repairs that.
    Silent(String),
    /// The connection was accepted and then closed or reset. The nodes may be healthy behind a proxy
    /// that refuses the check, so the check must fail with this error.
    Dropped(CommandError),
}

/// Repeats a check for `period` while nothing answers it.
pub(super) async fn retry_silent<T>(
    period: Duration,
    check: impl AsyncFn() -> Result<T, Unanswered>,
) -> Result<T, Unanswered> {
    let started = Instant::now();
    loop {
        match check().await {
            Err(Unanswered::Silent(reason)) if started.elapsed() < period => {
                print_line(&format!("trying again: {reason}"));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

/// Sends `GET /status` to `addr`, for a check before an upgrade or a rollback.
pub(super) async fn get_status_for_check(addr: &str) -> Result<FetchedResponse, Unanswered> {
    let addr = normalize_addr(addr);
    let exchange = async {
        match client::fetch(&addr, "GET", "/status", "", None).await {
            Err(error) if matches!(error.kind(), ConnectionReset | BrokenPipe) => Ok(Some(None)),
            other => other.map(Some),
        }
    };
    let response = with_timeout(&addr, GET_TIMEOUT, exchange).await.map_err(Unanswered::Silent)?;
    response.ok_or_else(|| {
        let error = format!(
            "{addr} accepts the connection and closes it without an answer, so nothing was \
             checked. A service mesh that demands mTLS does that: let it admit plain connections \
             to this port, as docs/connect/networks.md#in-a-service-mesh describes"
        );
        Unanswered::Dropped((EXIT_FAILED, error))
    })
}

/// Parses the body of a response as JSON, whatever its status code.
///
/// # Errors
///
/// Why the body cannot be parsed, as a sentence that names the address.
pub(super) fn parse_json<T: DeserializeOwned>(
    addr: &str,
    response: &FetchedResponse,
) -> Result<T, String> {
    let FetchedResponse { code, body, .. } = response;
    serde_json::from_str(body).map_err(|error| {
        format!("{addr} answers {code}, and this version cannot read the answer: {error}")
    })
}

/// Parses the JSON of a successful response. A node that is too old to know the path answers 404;
/// the error is then "ADDR runs a version that " followed by `unsupported`.
///
/// # Errors
///
/// Why the node refused the request, or why the body cannot be parsed.
pub(super) fn parse_success_json<T: DeserializeOwned>(
    addr: &str,
    response: &FetchedResponse,
    unsupported: &str,
) -> Result<T, CommandError> {
    match response.code {
        200 => parse_json(addr, response).map_err(node_unavailable),
        _ => Err(refusal_error(addr, response, unsupported)),
    }
}

/// Returns the sentence in which a node reports the success of a change. A node that is too old to
/// know the path answers 404; the error is then "ADDR runs a version that " followed by
/// `unsupported`.
///
/// # Errors
///
/// Why the request was refused or failed.
pub(super) fn parse_outcome(
    addr: &str,
    response: &FetchedResponse,
    unsupported: &str,
) -> Result<String, CommandError> {
    match serde_json::from_str::<AdminResponseBody>(&response.body) {
        Ok(outcome) if response.code == 200 => Ok(sanitize(&outcome.text)),
        _ => Err(refusal_error(addr, response, unsupported)),
    }
}

fn refusal_error(addr: &str, response: &FetchedResponse, unsupported: &str) -> CommandError {
    let FetchedResponse { code, body, .. } = response;
    let reason = match serde_json::from_str::<AdminResponseBody>(body) {
        Ok(outcome) => sanitize(&outcome.text),
        Err(_) if *code == 404 => format!("{addr} runs a version that {unsupported}"),
        Err(_) => format!("{addr} answers {code}: {}", sanitize(body.trim_end())),
    };
    (EXIT_FAILED, reason)
}

/// The status of the node at this address, if one answers.
pub(super) async fn fetch_status(addr: &str) -> Option<Status> {
    parse_json(addr, &get(addr, "/status", None).await.ok()?).ok()
}

/// The status of the Redis Cluster at this address, if a node of one answers.
pub(super) async fn fetch_cluster_status(addr: &str) -> Option<ClusterStatus> {
    parse_json(addr, &get(addr, "/status", None).await.ok()?).ok()
}

/// Sends `POST path` without a body to `addr`, which is `HOST:PORT`, `HOST` (port 6391), or either
/// as an `http://` URL.
///
/// # Errors
///
/// The node cannot be reached, does not answer within 20 s, or is no redis-hive node.
async fn post(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
) -> Result<FetchedResponse, String> {
    let addr = normalize_addr(addr);
    with_timeout(&addr, POST_TIMEOUT, client::fetch(&addr, "POST", path, "", secret)).await
}

/// The HTTP addresses of the reachable peers in `status`. A status has no HTTP ports, so the peers
/// are assumed to use the port of `addr`.
pub(super) fn peer_http_addrs(addr: &str, status: &Status) -> Vec<SocketAddr> {
    let peers = status.peers.iter().filter(|peer| peer.reachable);
    peers.map(|peer| SocketAddr::new(peer.addr.ip(), http_port(addr))).collect()
}

pub(super) fn http_port(addr: &str) -> u16 {
    let port = normalize_addr(addr).rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.unwrap_or(DEFAULT_HTTP_PORT)
}

/// Finds the HTTP address of the node with this node name or pod name, by asking the node at
/// `HIVE_HTTP` or on this machine. `None` if no node has the name, which may then be a DNS name.
pub(super) async fn resolve_node_name(name: &str) -> Option<String> {
    let default_addr =
        std::env::var("HIVE_HTTP").ok().filter(|default_addr| !default_addr.is_empty());
    let default_addr = normalize_addr(default_addr.as_deref().unwrap_or("127.0.0.1"));
    let (name, explicit_port) = name.split_once(':').unwrap_or((name, ""));
    let port =
        if explicit_port.is_empty() { default_addr.rsplit_once(':')?.1 } else { explicit_port };
    let response = get(&default_addr, "/status", None).await.ok()?;
    let ip = match parse_json::<ClusterStatus>(&default_addr, &response) {
        Ok(cluster) => cluster.nodes().find(|node| node.name == name)?.address,
        Err(_) => {
            parse_json::<Status>(&default_addr, &response).ok()?.directory().find(name).ok()?
        }
    };
    Some(SocketAddr::new(ip, port.parse().ok()?).to_string())
}

/// Returns `addr` if it may be the name of a node: a host without a dot, which DNS is unlikely to
/// know.
pub(super) fn as_node_name(addr: &str) -> Option<&str> {
    let host = addr.split(':').next().unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_name = !host.is_empty() && host != "localhost" && host.chars().all(is_allowed);
    (is_name && !addr.contains('/') && addr.matches(':').count() <= 1).then_some(addr)
}

/// Converts an address as a user may type it (a host, with or without port or `http://`) to
/// `HOST:PORT`.
pub(super) fn normalize_addr(addr: &str) -> String {
    let addr = addr.trim().strip_prefix("http://").unwrap_or(addr.trim()).trim_end_matches('/');
    match addr.parse::<std::net::IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, DEFAULT_HTTP_PORT).to_string(),
        Err(_) if addr.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) => {
            addr.to_owned()
        }
        Err(_) => format!("{addr}:{DEFAULT_HTTP_PORT}"),
    }
}

/// The secret from `--secret-file` or `HIVE_SECRET`, or `None` if neither is set.
pub(super) fn load_secret(args: &AskArgs) -> Result<Option<SecretString>, CommandError> {
    read_secret(args.secret_file.as_deref())
        .map_err(|problem| (EXIT_USAGE, format!("--secret-file: {problem}")))
}

fn read_secret(file: Option<&str>) -> Result<Option<SecretString>, String> {
    let file = file.map(str::trim).filter(|path| !path.is_empty());
    let secrets = match (file, hive_secrets::secret_from_env("HIVE_SECRET")) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return Err("HIVE_SECRET is set too: give the secret in one place only".to_owned());
        }
        (Some(file), None) => Secrets::read(Path::new(file)),
        (None, Some(text)) => text.and_then(|text| Secrets::parse(text.expose_secret())),
    };
    let secrets = secrets.map_err(|error| error.to_string())?;
    Ok(secrets.first().map(|secret| secret.text().clone()))
}

/// Builds a path with a query from `params`, `--by` and `--reason`. Parameters without a value are
/// left out.
pub(super) fn request_path(
    path: &str,
    params: &[(&str, Option<&str>)],
    requester: &ChangeArgs,
) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    let requester = [("by", requester.by.as_deref()), ("reason", requester.reason.as_deref())];
    for (key, value) in params.iter().chain(&requester) {
        query.extend_pairs(value.iter().map(|value| (key, value)));
    }
    let query = query.finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Sends a POST request, and prints the node's response and `next_step`.
pub(super) async fn request_change(
    args: ChangeArgs,
    endpoint: &str,
    params: &[(&str, Option<&str>)],
    next_step: &str,
) -> Result<(), CommandError> {
    let path = request_path(endpoint, params, &args);
    let describe_progress = |_| "waiting for an answer".to_owned();
    let outcome =
        post_with_progress(&args.hive, &path, &mut ProgressReporter::new(), describe_progress)
            .await;
    print_line(&outcome?);
    print_line(next_step);
    Ok(())
}

/// Sends a POST request and returns the node's sentence about the result. While waiting, polls the
/// node's status and shows the progress text that `describe_progress` builds from it.
pub(super) async fn post_with_progress(
    args: &AskArgs,
    path: &str,
    progress: &mut ProgressReporter,
    describe_progress: impl Fn(Option<Status>) -> String,
) -> Result<String, CommandError> {
    let secret = load_secret(args)?;
    let addr = args.http.as_str();
    let result = {
        let request = post(addr, path, secret.as_ref());
        tokio::pin!(request);
        loop {
            tokio::select! {
                result = &mut request => break result,
                status = poll_status(addr) => if progress.elapsed() >= PROGRESS_DELAY {
                    progress.show_step(&describe_progress(status));
                },
            }
        }
    };
    progress.clear();
    parse_admin_response(addr, &result.map_err(node_unavailable)?)
}

fn parse_admin_response(addr: &str, response: &FetchedResponse) -> Result<String, CommandError> {
    let outcome: AdminResponseBody = parse_json(addr, response).map_err(node_unavailable)?;
    let text = sanitize(&outcome.text);
    if response.code == 200 && outcome.verdict == "done" {
        return Ok(text);
    }
    let next_step =
        next_step_hint(&outcome.verdict).map(|next_step| format!("\nnext: {next_step}"));
    Err((EXIT_FAILED, text + &next_step.unwrap_or_default()))
}

/// What the user should do after a refusal or a failure. A missing or wrong secret needs no hint
/// here, because the node's response has one.
fn next_step_hint(result: &str) -> Option<&'static str> {
    match result {
        "conflict" => Some("nothing was changed; `redis-hive status` shows the present state"),
        "unfit" => Some("nothing was changed; `redis-hive status` shows which copies are in sync"),
        "failed" => Some("look at `redis-hive status`, and at the logs of the sidecars"),
        _ => None,
    }
}

async fn poll_status(addr: &str) -> Option<Status> {
    tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    fetch_status(addr).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_as_people_type_them() {
        assert_eq!(normalize_addr("10.0.0.1"), "10.0.0.1:6391");
        assert_eq!(normalize_addr("fd00::1"), "[fd00::1]:6391");
        assert_eq!(normalize_addr("[fd00::1]:7"), "[fd00::1]:7");
        assert_eq!(normalize_addr("http://redis-0:6391/"), "redis-0:6391");
        assert_eq!(normalize_addr("redis-0"), "redis-0:6391");
    }

    #[test]
    fn a_refusal_includes_its_reason() {
        let parse = |code, body: &str| {
            let response = FetchedResponse { code, body: body.to_owned(), redirect: None };
            parse_outcome("x", &response, "has no list").map_err(|(_, reason)| reason)
        };
        let refused = r#"{"verdict":"refused","text":"the request needs the secret"}"#;
        assert_eq!(parse(401, refused), Err("the request needs the secret".to_owned()));
        let texts = [parse(404, ""), parse(503, "busy\n")].map(Result::unwrap_err);
        insta::assert_snapshot!(texts.join("\n"));
        assert_eq!(parse(200, r#"{"verdict":"done","text":"moved"}"#), Ok("moved".to_owned()));
    }

    #[test]
    fn addresses_are_no_names() {
        for name in ["redis-0", "redis-0:7", "worker_1"] {
            assert_eq!(as_node_name(name), Some(name));
        }
        for addr in
            ["", "localhost:6391", "10.0.0.1", "redis-0.peers", "fd00::1", "::1", "http://a"]
        {
            assert_eq!(as_node_name(addr), None, "{addr}");
        }
    }

    #[test]
    fn every_unsuccessful_result_has_a_next_step() {
        for result in ["conflict", "unfit", "failed"] {
            assert!(next_step_hint(result).is_some_and(|it| it.contains("redis-hive")), "{result}");
        }
    }
}
