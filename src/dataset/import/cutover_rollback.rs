//! The I/O of a [`Watcher`]: the request by which an importing node asks another node to watch its
//! cutover, and what that node reads and reports.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_election_api::{HexId, NodeId, RedisAddr, RedisState, RunId};
use hive_http::client;
use hive_operations::Node;
use hive_operations::old_server::{REPLY_TIMEOUT, Servers};
use hive_operations::watcher::{WatchedServers, Watcher};
use hive_redis::classify_reply;
use hive_redis::client::{ConnectError, Endpoint};
use hive_status::problem::{Code, Problem};
use secrecy::ExposeSecret;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use zeroize::Zeroizing;

use super::ImportTask;
use super::api::WATCH_PATH;
use super::messages::{ImportPhase, ImportStatus, WatchCutover};
use super::old_server::OldServer;

/// How long the watching node may take to connect to the old server. Writes are not paused yet.
const WATCH_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks `watcher` to watch the cutover of the local Redis, which has this run id.
pub(super) async fn request_watcher(
    old_server: &OldServer,
    watcher: NodeId,
    run_id: RunId,
    hold: Duration,
) -> Result<(), String> {
    let OldServer { task, options, .. } = old_server;
    // The password may be that of a Sentinel only.
    let has_password = old_server.server.connector.access.has_password();
    let password = options.password.as_ref().filter(|_| has_password);
    let body = Zeroizing::new(
        serde_json::json!({
            "old": {
                "from": old_server.address().to_string_with_user(),
                "password": password.map(ExposeSecret::expose_secret),
                "ca": options.ca,
            },
            "redis": task.redis_addr,
            "run_id": run_id.to_string(),
            "hold": hold.as_secs(),
        })
        .to_string(),
    );
    let (ip, secrets) = (watcher.ip, task.keyring.secrets());
    let addr = SocketAddr::new(ip, task.http_port).to_string();
    let secret = secrets.first().map(|secret| secret.text());
    let request = client::fetch(&addr, "POST", WATCH_PATH, &body, secret);
    match timeout(WATCH_REQUEST_TIMEOUT, request).await {
        Ok(Ok(Some(response))) if response.code == 200 => Ok(()),
        Ok(Ok(Some(response))) => Err(format!("{ip} answers {}", response.code)),
        Ok(Ok(None)) => Err(format!("{ip} is no node of redis-hive")),
        Ok(Err(error)) => Err(format!("{ip}: {error}")),
        Err(_) => Err(format!("{ip} does not answer")),
    }
}

/// Connects to the old server, and watches the cutover until the returned task is dropped.
pub(super) async fn start_watcher(
    task: &ImportTask,
    WatchCutover { old, redis, run_id, hold }: WatchCutover,
) -> Result<AbortOnDropHandle<()>, String> {
    let run_id = HexId::parse(&run_id).ok_or("run_id is not the run id of a Redis")?;
    let mut old_server = OldServer::connect(task, old).await?;
    old_server.remember_read_only().await;
    let watcher = Watcher {
        redis: RedisAddr::new(redis.ip(), redis.port()),
        run_id,
        hold: Duration::from_secs(hold.min(super::api::MAX_HOLD_SECONDS)),
        old_server: old_server.old_info().await?.replication,
        hive: task.node.view(),
    };
    let node = task.node.clone();
    Ok(AbortOnDropHandle::new(tokio::spawn(
        async move { watcher.run(&node, &mut old_server).await },
    )))
}

impl WatchedServers for OldServer {
    async fn probe(&mut self, redis: RedisAddr) -> RedisState {
        let endpoint = Endpoint { host: redis.ip.to_string(), port: redis.port };
        let connector = self.task.node.redis.connector(endpoint, "import-");
        match timeout(REPLY_TIMEOUT, connector.connect_and_info()).await {
            Ok(Ok((_, reply))) => classify_reply(&reply).0,
            Ok(Err(ConnectError::Refused)) => RedisState::Gone,
            _ => RedisState::Silent,
        }
    }

    fn set_problem(&mut self, lost_node: Option<IpAddr>) {
        let problem = |node| Problem::new(Code::OldServerClosed, &[&self.address(), &node]);
        self.task.problem.send_replace(lost_node.map(problem));
    }

    fn publish_failure(&mut self, reason: &str) {
        let (from, text) = (self.address().to_string(), reason.to_owned());
        // This node may have begun an import of its own by now.
        if !self.task.status.borrow().state.is_running() {
            let state = ImportPhase::Failed;
            self.task.status.send_replace(ImportStatus {
                state,
                from,
                text,
                ..ImportStatus::default()
            });
        }
    }
}
