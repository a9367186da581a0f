//! Backup, restore, import and standby site: everything that copies or replaces the whole data set.
//!
//! | module | what it does |
//! |---|---|
//! | [`backup`] | writes RDB files to `--backup-dir`, and serves `GET /backup` |
//! | [`restore`] | replaces the data by an RDB file: `PUT /restore` and `--restore-from` |
//! | [`import`] | replicates from a server outside of the hive until a cutover: `/import` |
//! | [`standby`] | `--standby-of`: keeps an import running, and refuses clients meanwhile |
//! | `local_node` | the clock, the election and the journal, for these operations |
//! | `fake_master` | the port from which the local Redis loads a file or an import |
//!
//! The steps and decisions of restore, import and standby site are in the crate `hive-operations`
//! (`src/operations/`), which has no I/O. The modules here give it sockets and files. The
//! node starts all tasks with [`DatasetServices::start`]. The `api.rs` of each folder turns HTTP
//! requests into requests for the task.

pub mod backup;
mod fake_master;
pub mod import;
mod local_node;
pub mod restore;
pub mod standby;

use std::sync::Arc;

use hive_config::Config;
use hive_election_api::{NodeId, OperationView};
use hive_operations::first_backup::{self, BackupDirectory};
use hive_redis::RedisController;
use hive_secrets::Keyring;
use hive_status::admin::AdminCall;
use hive_status::journal::Journal;
use hive_status::problem::Problem;
use hive_status::{RestoreFromStatus, StandbyStatus, Status};
use restore::empty_hive::RestoreDirectory;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::backup::api::BackupEndpoint;
use crate::backup::store::BackupStore;
use crate::backup::{BackupHandle, BackupReport, BackupTask};
use crate::import::api::ImportEndpoint;
use crate::import::{ImportStatus, ImportTask, OldServerAddress};
use crate::local_node::LocalNode;
use crate::restore::api::RestoreEndpoint;
use crate::standby::StandbyImporter;

/// How many `GET /backup` requests may wait for the backup task.
const BACKUP_REQUEST_QUEUE_SIZE: usize = 8;

/// What the tasks of this crate need from their node.
pub struct DatasetContext<'a> {
    pub config: &'a Config,
    pub me: NodeId,
    pub hive_name: &'a str,
    pub redis: &'a RedisController,
    pub status: watch::Receiver<Arc<Status>>,
    /// Carries requests to the election.
    pub admin_calls: mpsc::Sender<AdminCall>,
    pub journal: Journal,
    /// The secrets of the hive, for HTTP requests to other nodes.
    pub keyring: Keyring,
}

/// The HTTP endpoints of the tasks, for the node's router.
pub struct DatasetEndpoints {
    pub backups: BackupEndpoint,
    pub restores: RestoreEndpoint,
    pub imports: ImportEndpoint,
}

/// The state of the tasks at one moment, for the node's status, problems and metrics.
pub struct DatasetReport {
    pub backup: BackupReport,
    /// Set if another node has died during the cutover of an import, and the server from which it
    /// imported still refuses writes.
    pub import_problem: Option<Problem>,
    /// The backup that this node offers to an empty hive; `None` without `--restore-from`.
    pub initial_restore: Option<RestoreFromStatus>,
    /// Why an empty hive cannot start from a backup, if an operator has to step in.
    pub restore_problem: Option<Problem>,
    /// `None` unless the hive is a standby site that has not been promoted.
    pub standby: Option<StandbyStatus>,
    /// Why this node's copy of the primary site is behind, or why the node has no copy.
    pub standby_lag_reason: Option<String>,
}

/// The running tasks. Dropping this value cancels them.
pub struct DatasetServices {
    pub backups: BackupHandle,
    view: watch::Sender<OperationView>,
    backup: watch::Sender<BackupReport>,
    import: watch::Sender<ImportStatus>,
    import_problem: watch::Sender<Option<Problem>>,
    initial_restore: watch::Sender<Option<RestoreFromStatus>>,
    restore_problem: watch::Sender<Option<Problem>>,
    tasks: JoinSet<()>,
}

impl DatasetServices {
    /// Starts all tasks on the current tokio runtime.
    ///
    /// # Errors
    ///
    /// The address in `--standby-of` is not valid.
    pub fn start(
        context: DatasetContext<'_>,
    ) -> anyhow::Result<(DatasetServices, DatasetEndpoints)> {
        let DatasetContext { config, me, hive_name, redis, status, admin_calls, journal, keyring } =
            context;
        let backup = watch::Sender::default();
        let backup_task =
            BackupTask::new(config, me, hive_name, redis, status.clone(), backup.clone());
        let mut services = DatasetServices {
            backups: backup_task.handle(),
            backup,
            view: watch::Sender::default(),
            import: watch::Sender::default(),
            import_problem: watch::Sender::default(),
            initial_restore: watch::Sender::default(),
            restore_problem: watch::Sender::default(),
            tasks: JoinSet::new(),
        };
        let node = LocalNode {
            me,
            redis: redis.settings().clone(),
            redis_status: redis.status(),
            rescuer: redis.rescuer(),
            view: services.view.subscribe(),
            admin_calls,
            journal,
            last_operation: Arc::default(),
        };

        let (backup_requests, receiver) = mpsc::channel(BACKUP_REQUEST_QUEUE_SIZE);
        services.tasks.spawn(backup_task.run(receiver));

        let (restore_requests, receiver) = mpsc::channel(1);
        services.tasks.spawn(restore::run(node.clone(), hive_name.to_owned(), receiver));

        if let Some(dir) = config.restore_from.clone().filter(|_| !config.witness) {
            let mut directory = RestoreDirectory {
                node: node.clone(),
                // This store is only read, so the node's name and the retention do not matter.
                store: BackupStore::new(dir.clone(), hive_name, "", 1),
                source: dir,
                expected_backup: config.expected_backup.clone(),
                found: Default::default(),
                http_port: config.http_port,
                status: services.initial_restore.clone(),
                problem: services.restore_problem.clone(),
            };
            directory.publish(None);
            let node = node.clone();
            services.tasks.spawn(async move { first_backup::run(&node, &mut directory).await });
        }

        let (import_requests, receiver) = mpsc::channel(1);
        let task = ImportTask {
            node: node.clone(),
            redis_addr: (me.ip, config.redis.port()).into(),
            keyring,
            http_port: config.http_port,
            has_standby_flag: config.standby.is_some(),
            status: services.import.clone(),
            problem: services.import_problem.clone(),
        };
        services.tasks.spawn(task.run(receiver));

        if let Some(standby) = config.standby.clone().filter(|_| !config.witness) {
            OldServerAddress::parse(&standby.of)
                .map_err(|reason| anyhow::anyhow!("--standby-of: {reason}"))?;
            let mut importer = StandbyImporter {
                config: standby,
                import_status: services.import.clone(),
                import_requests: import_requests.clone(),
            };
            services
                .tasks
                .spawn(async move { hive_operations::standby::run(&node, &mut importer).await });
        }

        let endpoints = DatasetEndpoints {
            backups: BackupEndpoint::new(backup_requests),
            restores: RestoreEndpoint::new(restore_requests),
            imports: ImportEndpoint {
                requests: import_requests,
                status: services.import.subscribe(),
            },
        };
        Ok((services, endpoints))
    }

    /// Passes what the election knows to the operations.
    pub fn set_view(&self, view: OperationView) {
        self.view.send_replace(view);
    }

    /// The current state of the tasks. `primary_site` is the address of the primary site while this
    /// hive is its standby site, and `None` otherwise.
    pub fn report(&self, primary_site: Option<&str>) -> DatasetReport {
        let import = self.import.borrow();
        DatasetReport {
            backup: self.backup.borrow().clone(),
            import_problem: self.import_problem.borrow().clone(),
            initial_restore: self.initial_restore.borrow().clone(),
            restore_problem: self.restore_problem.borrow().clone(),
            standby: primary_site.map(|site| standby::standby_status(site, &import)),
            standby_lag_reason: primary_site.and_then(|_| standby::lag_reason(&import)),
        }
    }
}
