//! The data of an HTTP server, for tests that need little of it.

use std::sync::Arc;

use hive_app_proxy::route_publisher::RouteEndpoint;
use hive_dataset::backup::api::BackupEndpoint;
use hive_dataset::import::ImportStatus;
use hive_dataset::import::api::ImportEndpoint;
use hive_dataset::restore::api::RestoreEndpoint;
use hive_http::admin::ClientsEndpoint;
use hive_secrets::Keyring;
use hive_status::Status;
use hive_status::history::ChartHistory;
use hive_status::journal::Journal;
use hive_status::metrics::MetricsSource;
use redis_hive::node::api::HttpSources;
use tokio::sync::{mpsc, watch};

/// Only a status. Requests for other things are answered as if the node were stopping.
pub fn status_only_sources(status: watch::Receiver<Arc<Status>>) -> HttpSources {
    let journal = Journal::new(status.borrow().incarnation.clone());
    let import_status = watch::channel(ImportStatus::default()).1;
    HttpSources {
        status,
        metrics: watch::channel(Arc::new(()) as Arc<dyn MetricsSource>).1,
        journal,
        history: ChartHistory::default(),
        liveness: Arc::default(),
        routes: RouteEndpoint {
            connections: mpsc::channel(1).0,
            client_keyring: Keyring::default(),
        },
        backups: BackupEndpoint::new(mpsc::channel(1).0),
        restores: RestoreEndpoint::new(mpsc::channel(1).0),
        imports: ImportEndpoint { requests: mpsc::channel(1).0, status: import_status },
        clients: ClientsEndpoint(mpsc::channel(1).0),
        view_keyring: Keyring::default(),
    }
}

/// A follower of 10.0.0.1 with a current copy.
pub fn follower_status() -> Status {
    serde_json::from_str(include_str!("status.json")).expect("the example is a status")
}
