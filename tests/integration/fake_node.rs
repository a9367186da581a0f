//! The HTTP server of a node without the node. The test sets the status and answers the requests
//! that would go to the event loop.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hive_app_proxy::node_route_server::{RouteEndpoint, UpgradedConnection};
use hive_dataset::backup::BackupRequest;
use hive_dataset::backup::api::BackupEndpoint;
use hive_election::{AdminRequest, AdminResult};
use hive_http::admin::ClientsEndpoint;
use hive_http::server::HttpServer;
use hive_secrets::{Keyring, Secrets};
use hive_status::admin::{
    AdminCall, ClientListEntry, ClientListRequest, ClientsSnapshot, UserClientCount,
};
use hive_status::chart_history::ChartHistory;
use hive_status::journal::Journal;
use hive_status::metrics::MetricsSource;
use hive_status::{Liveness, Status};
use hive_test_support::clock::step_clock;
use hive_test_support::settings::{follower_status, status_only_sources};
use hive_test_support::wait::TIMEOUT;
use redis_hive::node::http_routes;
use redis_hive::node::http_routes::{HttpError, HttpSources};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

pub const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
pub const SECRET: &str = "the-secret-of-this-test";

/// The default is a free port of 127.0.0.1, without secrets and without a list of clients.
#[derive(Default)]
pub struct FakeNodeOptions {
    pub addr: Option<SocketAddr>,
    pub secret: Option<&'static str>,
    pub view_secret: Option<&'static str>,
    pub client_secret: Option<&'static str>,
    /// What `/clients` lists.
    pub clients: Option<Vec<ClientListEntry>>,
}

/// Starts with the [`follower_status`]. Dropping it closes the port.
pub struct FakeNode {
    pub addr: SocketAddr,
    pub status: watch::Sender<Arc<Status>>,
    pub liveness: Arc<Liveness>,
    pub metrics: watch::Sender<Arc<dyn MetricsSource>>,
    pub journal: Journal,
    pub history: ChartHistory,
    /// Has space for two requests.
    pub admin_calls: mpsc::Receiver<AdminCall>,
    pub backup_requests: mpsc::Receiver<BackupRequest>,
    pub route_connections: mpsc::Receiver<UpgradedConnection>,
    _server: HttpServer,
}

impl FakeNode {
    pub fn start() -> FakeNode {
        FakeNode::start_with(FakeNodeOptions::default())
    }

    pub fn start_on(addr: impl Into<SocketAddr>) -> FakeNode {
        FakeNode::start_with(FakeNodeOptions { addr: Some(addr.into()), ..Default::default() })
    }

    pub fn with_secret(secret: &'static str) -> FakeNode {
        FakeNode::start_with(FakeNodeOptions { secret: Some(secret), ..Default::default() })
    }

    pub fn start_with(options: FakeNodeOptions) -> FakeNode {
        FakeNode::try_start(options).expect("the port is free")
    }

    /// In a runtime with a single thread, this also calls [`step_clock`].
    pub fn try_start(options: FakeNodeOptions) -> Result<FakeNode, HttpError> {
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            step_clock();
        }
        let keyring = |secret: Option<&str>| {
            let secrets = secret.map(|text| Secrets::parse(text).expect("a valid secret"));
            Keyring::fixed(secrets.unwrap_or_default())
        };
        let (status, status_rx) = watch::channel(Arc::new(follower_status()));
        let (metrics, metrics_rx) = watch::channel(Arc::new(()) as Arc<dyn MetricsSource>);
        let (admin_tx, admin_calls) = mpsc::channel(2);
        let (backup_tx, backup_requests) = mpsc::channel(2);
        let (connections, route_connections) = mpsc::channel(1);
        let defaults = status_only_sources(status_rx);
        let sources = HttpSources {
            metrics: metrics_rx,
            journal: Journal::new("00000000000000ab".to_owned()),
            backups: BackupEndpoint::new(backup_tx),
            routes: RouteEndpoint { connections, client_keyring: keyring(options.client_secret) },
            clients: options.clients.map_or(defaults.clients, serve_clients),
            view_keyring: keyring(options.view_secret),
            ..defaults
        };
        let HttpSources { liveness, journal, history, .. } = sources.clone();
        let addr = options.addr.unwrap_or((LOCALHOST, 0).into());
        let server =
            http_routes::start(addr.ip(), addr.port(), sources, admin_tx, keyring(options.secret))?;
        Ok(FakeNode {
            addr: server.addr,
            status,
            liveness,
            metrics,
            journal,
            history,
            admin_calls,
            backup_requests,
            route_connections,
            _server: server,
        })
    }

    /// The flag that makes a command use this node.
    pub fn http_flag(&self) -> String {
        format!("--http={}", self.addr)
    }

    /// Publishes the [`follower_status`] with these changes.
    pub fn set_status(&self, modify: impl FnOnce(&mut Status)) {
        let mut status = follower_status();
        modify(&mut status);
        self.status.send_replace(Arc::new(status));
    }

    pub async fn next_admin_call(&mut self) -> AdminCall {
        let call = timeout(TIMEOUT, self.admin_calls.recv()).await.expect("a request arrives");
        call.expect("the server runs")
    }

    /// Answers the next switchover, pause or resume, and returns the request.
    pub async fn answer_admin_call(&mut self, result: AdminResult, text: &str) -> AdminRequest {
        let (AdminCall { request, reply, .. }, text) = (self.next_admin_call().await, text.into());
        let result = if result == AdminResult::Done { Ok(text) } else { Err((result, text)) };
        reply.send(result).expect("the client still waits");
        request
    }
}

/// A client of the user `shop` at this port of 10.0.0.9.
pub fn sample_client(port: u16) -> ClientListEntry {
    ClientListEntry {
        addr: ([10, 0, 0, 9], port).into(),
        endpoint: "write".to_owned(),
        user: "shop".to_owned(),
        name: "cart <b>".to_owned(),
        library: "redis-py".to_owned(),
        version: "5.0.1".to_owned(),
        db: 0,
        state: "blocked".to_owned(),
        age_s: 90,
        idle_s: 1,
        bytes_up: 1_000,
        bytes_down: 2_000_000,
        connection: "shared".to_owned(),
    }
}

/// Clients at the ports from 0 on, of which every third belongs to the user `jobs`.
pub fn clients_of_two_users(count: u16) -> Vec<ClientListEntry> {
    let user = |port: u16| if port.is_multiple_of(3) { "jobs" } else { "shop" }.to_owned();
    (0..count).map(|port| ClientListEntry { user: user(port), ..sample_client(port) }).collect()
}

fn serve_clients(all: Vec<ClientListEntry>) -> ClientsEndpoint {
    let (sender, mut requests) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Some(ClientListRequest { limit, reply }) = requests.recv().await {
            let users = ["jobs", "shop"].map(|user| UserClientCount {
                user: user.to_owned(),
                clients: all.iter().filter(|client| client.user == user).count() as u64,
            });
            let users = users.into_iter().filter(|user| user.clients > 0).collect();
            let clients = all.iter().take(limit).cloned().collect();
            let _ = reply.send(ClientsSnapshot { total: all.len() as u64, users, clients });
        }
    });
    ClientsEndpoint(sender)
}
