//! Starts all parts of a node, and connects them.

use std::sync::Arc;
use std::time::Instant;

use hive_app_proxy::routes::api::Upgrades;
use hive_app_proxy::traffic::start_lists;
use hive_config::Config;
use hive_dataset::backup::Backups;
use hive_dataset::import::{Imports, Neighbours};
use hive_dataset::replacing::Replacing;
use hive_dataset::restore::{First, Restores};
use hive_dataset::standby::{Copying, Standby};
use hive_discovery::Search;
use hive_election::{Core, Incarnation, RedisAddr};
use hive_http::Pulse;
use hive_net::Alarm;
use hive_proxy::Proxy;
use hive_secrets::{Allows, Keyring};
use hive_status::history::History;
use hive_status::problem::{Code, Problem};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use super::announce::Announcer;
use super::api::Sources;
use super::asks::Asks;
use super::confirms::Confirms;
use super::direct::Direct;
use super::figures::Meter;
use super::journal::Journal;
use super::markers::Markers;
use super::reads::Reads;
use super::room::Room;
use super::show::Shown;
use super::stopping::Stopping;
use super::waits::Waits;
use super::{INPUTS, Node, clocks, settings};

/// Length of the queue of requests from the HTTP server.
const ASKED: usize = 16;
/// Length of the queue of proxies that ask for routes.
const BESIDE: usize = 256;

impl Node {
    /// `None` if a signal ends it before it has an address.
    pub(super) async fn start(config: Config) -> anyhow::Result<Option<Node>> {
        // First of all: the first process of a container ignores signals that it does not handle.
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let search = Search::system();
        let me = tokio::select! {
            me = settings::identity(&config, &search) => me?,
            _ = terminate.recv() => return Ok(None),
            _ = interrupt.recv() => return Ok(None),
        };
        let incarnation = Incarnation(hive_net::random());
        let name = settings::hive_name(&config, &search);
        let (sender, inputs) = mpsc::channel(INPUTS);
        let keyring = Keyring::start(config.secrets.clone(), Allows::Everything);
        let links =
            settings::peer_settings(&config, me, incarnation, name.clone(), keyring.clone());
        let peers = hive_peer::start(links, sender.clone()).await?;
        let (routed_in, routed) = mpsc::unbounded_channel();
        let origin = Instant::now();
        let (proxy, reads) = settings::start_proxies(&config, origin, &routed_in)?;
        let readers = reads.as_ref().map(Proxy::lister);
        let lists = start_lists(proxy.lister(), readers.clone());
        let local = RedisAddr::new(me.ip, config.redis.port());
        let reads = reads.map(|read| Reads::new(read, local, config.timing.peer_timeout));
        let reached = settings::redis_settings(&config, me)?;
        if config.sync_replicas > 0
            && let Some(why) = hive_redis::refusal(&reached).await
        {
            anyhow::bail!("--sync-replicas: {why}");
        }
        let redis = hive_redis::start(reached, sender.clone());
        let markers = (config.sync_replicas > 0)
            .then(|| Markers::start(me, incarnation, proxy.copies(), redis.publisher()));
        let resolved = settings::discovery_settings(&config, search, Some(me.ip));
        let discovery = hive_discovery::start(resolved, sender);
        let core = Core::new(settings::core_settings(&config, me, incarnation), clocks(origin));
        let shown = Shown::new(me, incarnation, name.clone(), &config);
        let pulse = Arc::new(Pulse::default());
        let (status, shown_now) = watch::channel(Arc::new(shown.first()));
        let (asked_in, asked) = mpsc::channel(ASKED);
        let pages = hive_status::journal::Journal::new(format!("{:016x}", incarnation.0));
        let (meter, measured) = Meter::new(keyring.clone());
        let history = History::default();
        let (upgraded, beside) = mpsc::channel(BESIDE);
        let secrets = Keyring::start(config.client_secrets.clone(), Allows::Routes);
        let viewers = Keyring::start(config.view_secrets.clone(), Allows::View);
        let (backups, wanted) =
            Backups::start(&config, me, &name, redis.copier(), shown_now.clone());
        let replacing = Replacing {
            loader: redis.loader(),
            status: shown_now.clone(),
            asks: asked_in.clone(),
            journal: pages.clone(),
        };
        let (restores, uploads) = Restores::start(replacing.clone());
        let dir = config.restore_from.as_deref().filter(|_| !config.witness);
        let first = First::start(replacing.clone(), dir, &name, config.http_port);
        let (imports, wishes, imported) = Imports::start(
            replacing,
            Neighbours { keyring: keyring.clone(), port: config.http_port },
        );
        let site = config.standby.clone();
        let standby = Standby::new(site.as_ref().map(|site| site.of.clone()));
        let site = site.filter(|_| !config.witness);
        let copying = Copying::start(site, shown_now.clone(), imported.clone(), wishes.clone())?;
        let sources = Sources {
            status: shown_now,
            measured,
            journal: pages.clone(),
            history: history.clone(),
            pulse: pulse.clone(),
            upgrades: Upgrades { to: upgraded, secrets },
            backups: hive_dataset::backup::api::Backups::new(wanted),
            restores: hive_dataset::restore::api::Restores::new(uploads),
            imports: hive_dataset::import::api::Imports {
                wanted: wishes,
                shown: imported.subscribe(),
            },
            clients: lists,
            viewers,
        };
        let (bind, port) = (config.bind, config.http_port);
        let http = super::api::start(bind, port, sources, asked_in, keyring.clone())?;
        if config.is_open() {
            let problem = Problem::new(Code::NoSecret, &[&me.ip]);
            tracing::warn!(
                event = "setting_warning",
                what = &*problem,
                "a setting needs attention"
            );
        }
        let direct = redis.direct_clients().filter(|_| config.announces_master());
        let direct = direct.map(|clients| Direct::new(clients, readers, local));
        let access = redis.access().clone();
        let routes = settings::routes(&config, name.clone(), origin, &routed_in);
        let announcer =
            Announcer::start(&config, me, incarnation, name.clone(), keyring.clone(), access)?;
        tracing::info!(
            event = "started",
            version = env!("CARGO_PKG_VERSION"), node = %me, name,
            proxy_port = config.proxy_port, http_port = config.http_port, "started"
        );
        Ok(Some(Node {
            core,
            inputs,
            routed,
            confirms: Confirms::new(reads.is_some()),
            asked,
            asks: Asks::default(),
            peers,
            redis,
            proxy,
            reads,
            routes,
            beside,
            markers,
            waits: Waits::default(),
            room: Room::default(),
            backups,
            _restores: restores,
            imports,
            first,
            standby,
            copying,
            discovery,
            _http: http,
            announcer,
            direct,
            route_due: false,
            pulse,
            terminate,
            interrupt,
            journal: Journal::new(pages, me.ip, shown.names.clone()),
            shown,
            keyring,
            status,
            history,
            status_at: origin,
            meter,
            origin,
            fresh_for: config.timing.peer_timeout - config.timing.heartbeat,
            stopping: Stopping::new(config.timing.drain_timeout),
            local,
            alarm: Alarm::new(),
            current_run: None,
            out: Vec::new(),
        }))
    }
}
