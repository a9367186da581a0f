//! Starts all parts of a node, and connects them.

use std::sync::Arc;
use std::time::Instant;

use hive_app_proxy::client_stats::start_client_lister;
use hive_app_proxy::route_publisher::RouteEndpoint;
use hive_config::Config;
use hive_dataset::backup::BackupService;
use hive_dataset::fetcher::RdbFetcher;
use hive_dataset::import::{ImportService, PeerHttpClient};
use hive_dataset::loader::RdbLoader;
use hive_dataset::replacing::DataReplacer;
use hive_dataset::restore::{InitialRestore, RestoreService};
use hive_dataset::standby::{StandbyGate, StandbyImporter};
use hive_discovery::DnsSearch;
use hive_election::{Election, Incarnation, RedisAddr};
use hive_http::Liveness;
use hive_net::DeadlineTimer;
use hive_proxy::Proxy;
use hive_secrets::{Keyring, SecretKind};
use hive_status::history::ChartHistory;
use hive_status::problem::{Code, Problem};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use super::announce::SentinelAnnouncer;
use super::api::HttpSources;
use super::asks::PendingRequests;
use super::confirms::RouteAcks;
use super::direct::DirectClientCloser;
use super::figures::MetricsCollector;
use super::journal::JournalRecorder;
use super::markers::MarkerService;
use super::reads::ReadEndpoint;
use super::room::ConnectionBudget;
use super::show::StatusBuilder;
use super::stopping::Shutdown;
use super::waits::SyncWaitTracker;
use super::{INPUT_QUEUE_SIZE, Node, read_clocks, settings};

/// Length of the queue of requests from the HTTP server.
const ADMIN_QUEUE_SIZE: usize = 16;
/// Length of the queue of proxies that ask for routes.
const APP_PROXY_QUEUE_SIZE: usize = 256;

impl Node {
    /// `None` if a signal ends it before it has an address.
    pub(super) async fn start(config: Config) -> anyhow::Result<Option<Node>> {
        // First of all: the first process of a container ignores signals that it does not handle.
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let search = DnsSearch::system();
        let me = tokio::select! {
            me = settings::resolve_node_id(&config, &search) => me?,
            _ = terminate.recv() => return Ok(None),
            _ = interrupt.recv() => return Ok(None),
        };
        let incarnation = Incarnation(hive_net::random_u64());
        let name = settings::hive_name(&config, &search);
        let (input_tx, inputs) = mpsc::channel(INPUT_QUEUE_SIZE);
        let keyring = Keyring::start(config.secrets.clone(), SecretKind::Hive);
        let peer_settings =
            settings::peer_settings(&config, me, incarnation, name.clone(), keyring.clone());
        let peers = hive_peer::start(peer_settings, input_tx.clone()).await?;
        let (applied_routes_tx, applied_routes) = mpsc::unbounded_channel();
        let clock_origin = Instant::now();
        let (proxy, read_endpoint) =
            settings::start_proxies(&config, clock_origin, &applied_routes_tx)?;
        let readers = read_endpoint.as_ref().map(Proxy::lister);
        let client_lists = start_client_lister(proxy.lister(), readers.clone());
        let local_redis = RedisAddr::new(me.ip, config.redis.port());
        let read_endpoint = read_endpoint.map(|read_proxy| {
            ReadEndpoint::new(read_proxy, local_redis, config.timing.peer_timeout)
        });
        let redis_settings = settings::redis_settings(&config, me)?;
        if config.sync_replicas > 0
            && let Some(reason) = hive_redis::check_marker_rights(&redis_settings).await
        {
            anyhow::bail!("--sync-replicas: {reason}");
        }
        let redis = hive_redis::start(redis_settings, input_tx.clone());
        let markers = (config.sync_replicas > 0).then(|| {
            MarkerService::start(me, incarnation, proxy.markers(), redis.marker_publisher())
        });
        let discovery_settings = settings::discovery_settings(&config, search, Some(me.ip));
        let discovery = hive_discovery::start(discovery_settings, input_tx);
        let election = Election::new(
            settings::election_settings(&config, me, incarnation),
            read_clocks(clock_origin),
        );
        let status_builder = StatusBuilder::new(me, incarnation, name.clone(), &config);
        let liveness = Arc::new(Liveness::default());
        let (status_tx, status_rx) = watch::channel(Arc::new(status_builder.initial_status()));
        let (admin_tx, admin_calls) = mpsc::channel(ADMIN_QUEUE_SIZE);
        let journal_entries = hive_status::journal::Journal::new(format!("{:016x}", incarnation.0));
        let (metrics, metrics_rx) = MetricsCollector::new(keyring.clone());
        let history = ChartHistory::default();
        let (upgraded_tx, app_proxy_connections) = mpsc::channel(APP_PROXY_QUEUE_SIZE);
        let client_keyring = Keyring::start(config.client_secrets.clone(), SecretKind::Client);
        let view_keyring = Keyring::start(config.view_secrets.clone(), SecretKind::View);
        let (backups, backup_requests) =
            BackupService::start(&config, me, &name, RdbFetcher::new(&redis), status_rx.clone());
        let replacer = DataReplacer {
            loader: RdbLoader::new(&redis),
            status: status_rx.clone(),
            admin_calls: admin_tx.clone(),
            journal: journal_entries.clone(),
        };
        let (restores, uploads) = RestoreService::start(replacer.clone());
        let restore_dir = config.restore_from.as_deref().filter(|_| !config.witness);
        let initial_restore =
            InitialRestore::start(replacer.clone(), restore_dir, &name, config.http_port);
        let (imports, import_requests, import_status) = ImportService::start(
            replacer,
            PeerHttpClient { keyring: keyring.clone(), port: config.http_port },
        );
        let standby_config = config.standby.clone();
        let standby = StandbyGate::new(
            standby_config.as_ref().map(|standby_config| standby_config.of.clone()),
        );
        let standby_config = standby_config.filter(|_| !config.witness);
        let standby_importer = StandbyImporter::start(
            standby_config,
            status_rx.clone(),
            import_status.clone(),
            import_requests.clone(),
        )?;
        let sources = HttpSources {
            status: status_rx,
            metrics: metrics_rx,
            journal: journal_entries.clone(),
            history: history.clone(),
            liveness: liveness.clone(),
            routes: RouteEndpoint { connections: upgraded_tx, client_keyring },
            backups: hive_dataset::backup::api::BackupEndpoint::new(backup_requests),
            restores: hive_dataset::restore::api::RestoreEndpoint::new(uploads),
            imports: hive_dataset::import::api::ImportEndpoint {
                requests: import_requests,
                status: import_status.subscribe(),
            },
            clients: client_lists,
            view_keyring,
        };
        let (bind, port) = (config.bind, config.http_port);
        let http = super::api::start(bind, port, sources, admin_tx, keyring.clone())?;
        if config.is_open() {
            let problem = Problem::new(Code::NoSecret, &[&me.ip]);
            tracing::warn!(
                event = "setting_warning",
                what = &*problem,
                "a setting needs attention"
            );
        }
        let direct_clients = redis.direct_clients().filter(|_| config.announces_master());
        let direct_clients =
            direct_clients.map(|clients| DirectClientCloser::new(clients, readers, local_redis));
        let access = redis.access().clone();
        let route_publisher =
            settings::route_publisher(&config, name.clone(), clock_origin, &applied_routes_tx);
        let announcer = SentinelAnnouncer::start(
            &config,
            me,
            incarnation,
            name.clone(),
            keyring.clone(),
            access,
        )?;
        tracing::info!(
            event = "started",
            version = env!("CARGO_PKG_VERSION"), node = %me, name,
            proxy_port = config.proxy_port, http_port = config.http_port, "started"
        );
        Ok(Some(Node {
            election,
            inputs,
            applied_routes,
            route_acks: RouteAcks::new(read_endpoint.is_some()),
            admin_calls,
            pending_requests: PendingRequests::default(),
            peers,
            redis,
            proxy,
            read_endpoint,
            route_publisher,
            app_proxy_connections,
            markers,
            sync_waits: SyncWaitTracker::default(),
            budget: ConnectionBudget::default(),
            backups,
            _restores: restores,
            imports,
            initial_restore,
            standby,
            standby_importer,
            discovery,
            _http: http,
            announcer,
            direct_clients,
            route_changed: false,
            liveness,
            terminate,
            interrupt,
            journal: JournalRecorder::new(journal_entries, me.ip, status_builder.names.clone()),
            status_builder,
            keyring,
            status_tx,
            history,
            status_published_at: clock_origin,
            metrics,
            clock_origin,
            freshness_timeout: config.timing.peer_timeout - config.timing.heartbeat,
            shutdown: Shutdown::new(config.timing.drain_timeout),
            local_redis,
            timer: DeadlineTimer::new(),
            synced_run_id: None,
            actions: Vec::new(),
        }))
    }
}
