//! The data of an HTTP server, for tests that need little of it.

use std::sync::Arc;

use hive_app_proxy::routes::api::Upgrades;
use hive_dataset::backup::api::Backups;
use hive_dataset::import::api::{ImportStatus, Imports};
use hive_dataset::restore::api::Restores;
use hive_http::clients::Lists;
use hive_secrets::Keyring;
use hive_status::Status;
use hive_status::history::History;
use hive_status::journal::Journal;
use hive_status::metrics::Measured;
use redis_hive::node::api::Sources;
use tokio::sync::{mpsc, watch};

/// Only a status. Requests for other things are answered as if the node were stopping.
pub fn of(status: watch::Receiver<Arc<Status>>) -> Sources {
    let journal = Journal::new(status.borrow().incarnation.clone());
    let shown = watch::channel(ImportStatus::default()).1;
    Sources {
        status,
        measured: watch::channel(Arc::new(()) as Arc<dyn Measured>).1,
        journal,
        history: History::default(),
        pulse: Arc::default(),
        upgrades: Upgrades { to: mpsc::channel(1).0, secrets: Keyring::default() },
        backups: Backups::new(mpsc::channel(1).0),
        restores: Restores::new(mpsc::channel(1).0),
        imports: Imports { wanted: mpsc::channel(1).0, shown },
        clients: Lists(mpsc::channel(1).0),
        viewers: Keyring::default(),
    }
}
