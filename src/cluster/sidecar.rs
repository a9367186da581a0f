//! The loop of a sidecar: read the local Redis, publish the report, fetch the others, decide, act.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow};
use hive_discovery::{Discovery, LookupOutcome, ServiceState};
use hive_redis::client::RedisConnection;
use hive_redis::{UserSync, shut_down_if_busy};
use hive_secrets::{RELOAD_INTERVAL, reload_periodically};
use hive_status::problem::{Code, Problem};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::data_set::ShardHistory;
use crate::decider::{Decider, TURN};
use crate::http::{Counters, Published, Router};
use crate::identity::Shard;
use crate::local_redis::LocalRedis;
use crate::local_redis::volume::{LocalVolume, start_failure};
use crate::master_change::MasterChanges;
use crate::peers::{self, Peers, ReportClient, boot_time};
use crate::report::{REPORT_VERSION, RedisState, Refusal, Report};
use crate::rules::{Action, ClaimReason, Decision, Wait};
use crate::settings::{NodeSettings, read_shards_file};
use crate::status::LocalKnowledge;

/// A stopping node that is no longer needed stays until it has redirected no client for this long.
/// Lettuce and Redisson keep sending commands to the old master until their next refresh, and those
/// commands would wait for a pod that is gone.
const REDIRECT_TIME: Duration = Duration::from_secs(2);
/// The limit of that stay, because some clients never refresh.
const MAX_REDIRECT_TIME: Duration = Duration::from_secs(20);
/// How long a script may delay the stop of a master. It is the default `--redis-timeout` of a hive.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(7);
/// How often the cause of a wait is looked for, which costs a login at the master.
const CAUSE_INTERVAL: Duration = Duration::from_secs(2);
/// A wait of a start or a resize is shown as a problem only after this time. Kubernetes can need
/// that much time to deliver a new number of shards to every pod.
const NORMAL_WAIT: Duration = Duration::from_secs(120);
/// A Redis that ends may close its connections before its ports, and would then count as silent.
const EXIT_TIME: Duration = Duration::from_millis(10);

/// Runs the sidecar until SIGTERM or SIGINT, and then until another node has its slots or
/// `--last-copy-timeout` has passed. A second signal ends it at once.
///
/// # Errors
///
/// The HTTP port or the credentials cannot be used.
pub async fn run(settings: NodeSettings) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (stop, stopping) = watch::channel(None);
    let signals = async {
        for _ in 0..2 {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            stop.send_replace(Some(Instant::now()));
        }
    };
    let settings = Arc::new(settings);
    let client = ReportClient::new(&settings.cluster);
    let (publisher, published) = watch::channel(None);
    let (pending, requester) = watch::channel(Weak::new());
    let router = Router::new(settings.clone(), client.clone(), published, pending);
    let port = settings.cluster.http_port;
    let _server = hive_http::server::listen(settings.bind, port, router)
        .with_context(|| format!("--http-port {port}: cannot listen"))?;
    let sidecar = Sidecar::start(settings, client, publisher, stopping, requester).await?;
    tokio::select! {
        () = sidecar.run() => {}
        () = signals => {}
    }
    tracing::info!(event = "stopped", "stopped");
    Ok(())
}

/// The last valid number in `--shards-file`, and why the present content is not valid.
type ShardCount = (Shard, Option<Problem>);

struct Sidecar {
    settings: Arc<NodeSettings>,
    redis: LocalRedis,
    users: Option<UserSync>,
    discovery: Discovery,
    /// The last answer of DNS that had addresses, and `--peer`.
    listed: BTreeSet<IpAddr>,
    peers: Peers,
    decider: Decider,
    shards: watch::Receiver<ShardCount>,
    /// When the signal to stop came.
    stopping: watch::Receiver<Option<Instant>>,
    /// The requester of a pending switchover to this node.
    requester: watch::Receiver<Weak<String>>,
    master_changes: MasterChanges,
    publisher: watch::Sender<Option<Arc<Published>>>,
    counters: Counters,
    last_decision: Decision,
    /// When the cause of the present wait was last looked for, and the result.
    cause_of_wait: (Instant, Option<Problem>),
    /// Since when the sidecar has waited or not, and has wanted this number of shards.
    last_change: (Instant, (bool, Shard)),
    /// The warnings of the last turn.
    logged: Vec<Problem>,
    history: ShardHistory,
}

impl Sidecar {
    async fn start(
        settings: Arc<NodeSettings>,
        client: ReportClient,
        publisher: watch::Sender<Option<Arc<Published>>>,
        stopping: watch::Receiver<Option<Instant>>,
        requester: watch::Receiver<Weak<String>>,
    ) -> anyhow::Result<Sidecar> {
        let cluster = &settings.cluster;
        let access = cluster.read_access().map_err(|error| anyhow!(error))?;
        access.start_reloading(false);
        // Each turn reads the addresses from the state of the discovery instead.
        let (lookups, mut results) = mpsc::channel(1);
        tokio::spawn(async move { while results.recv().await.is_some() {} });
        let (own_user, prefix) =
            (cluster.access.username.as_deref(), cluster.name.replication_user_prefix());
        let start_users = |path| UserSync::start(path, own_user, Some(prefix));
        tracing::info!(
            event = "cluster_started",
            version = env!("CARGO_PKG_VERSION"),
            name = cluster.name.as_str(),
            shard = settings.shard,
            bus_port = cluster.name.bus_port(),
            "started beside a node of Redis Cluster"
        );
        Ok(Sidecar {
            redis: LocalRedis::new(settings.clone(), access),
            users: settings.users_file.clone().map(start_users),
            discovery: hive_discovery::start(cluster.discovery.clone(), lookups),
            listed: cluster.peers.iter().copied().collect(),
            peers: Peers::new(client),
            decider: Decider::new(
                cluster.name.clone(),
                settings.nodes_per_shard,
                peers::REPORT_LIFE.get(),
            ),
            shards: watch_shards(&settings),
            stopping,
            requester,
            master_changes: MasterChanges::default(),
            publisher,
            counters: Counters::default(),
            last_decision: Decision { ask_everyone: true, ..Decision::default() },
            cause_of_wait: (Instant::now(), None),
            last_change: (Instant::now(), (false, settings.shards)),
            logged: Vec::new(),
            history: ShardHistory::open(&settings.data_dir).await,
            settings,
        })
    }

    async fn run(mut self) {
        let mut dispensable_since = None;
        let (mut redirects, mut redirected_at) = (None, Instant::now());
        let mut last_answer = None;
        loop {
            let now = Instant::now();
            let me = self.turn().await;
            if me.redis != RedisState::Silent {
                last_answer = me.server().map(|it| (now, it.replid.clone(), it.offset));
            }
            let stop_time = *self.stopping.borrow();
            if let Some(stop_time) = stop_time.filter(|_| me.stopping) {
                if let Some((since, replid, offset)) = &mut last_answer
                    && stop_time.max(*since).elapsed() >= SCRIPT_TIMEOUT
                    && self.is_replicated(replid.as_deref(), *offset)
                {
                    *since = now;
                    shut_down_if_busy(self.redis.local_connector(true)).await;
                }
                let may_stop = self.last_decision.may_stop;
                dispensable_since = may_stop.then(|| dispensable_since.unwrap_or(now));
                if let Some(since) = dispensable_since {
                    if !me.is_open() || since.elapsed() >= MAX_REDIRECT_TIME {
                        return;
                    }
                    let count = self.redis.count_redirects().await;
                    if count != redirects {
                        (redirects, redirected_at) = (count, now);
                    } else if since.max(redirected_at).elapsed() >= REDIRECT_TIME {
                        return;
                    }
                }
                if stop_time.elapsed() >= self.settings.last_copy_timeout {
                    if !may_stop {
                        tracing::warn!(
                            event = "cluster_stopping_alone",
                            "stopping although no other node has taken over the slots"
                        );
                    }
                    return;
                }
            }
            pause(now + TURN, self.redis.connection().filter(|_| me.server().is_some())).await;
        }
    }

    /// Whether a node that stays has this stream up to this offset.
    fn is_replicated(&self, replid: Option<&str>, offset: u64) -> bool {
        let staying = self.peers.reports().into_iter().filter(|report| !report.stopping);
        staying.filter_map(Report::server).any(|it| it.has_reached(replid, offset))
    }

    async fn turn(&mut self) -> Report {
        let me = self.read_report().await;
        let services = self.discovery.service_states();
        let is_answered = |it: &ServiceState| matches!(it.outcome, Some(LookupOutcome::Complete));
        let dns_fails = !services.iter().all(is_answered);
        if services.iter().any(|service| !service.addresses.is_empty()) {
            self.listed = peers::listed(&self.settings.cluster, services);
        }
        let addresses = self.listed.iter().copied().chain(peers::known_to(&me)).collect();
        let (counters, volume) = (self.counters, self.redis.volume().and_then(LocalVolume::status));
        let (at, json) = (boot_time(), serde_json::to_string(&me).ok());
        let is_without_dns = dns_fails && self.listed.is_empty();
        let local = LocalKnowledge { machines: self.peers.machines(), is_without_dns };
        let published = Published { at, report: me, json, addresses, local, counters, volume };
        let published = Arc::new(published);
        self.publisher.send_replace(Some(published.clone()));
        let Published { report: me, addresses, .. } = &*published;

        let has_reports = self.peers.refresh(me, addresses, self.last_decision.ask_everyone).await;
        // After a suspension of this process, the state of the local Redis may have changed.
        if has_reports && published.age() < peers::REPORT_LIFE.get() {
            let requester = self.requester.borrow().upgrade();
            self.decider.is_requested = requester.is_some();
            let decision = self.decider.turn(boot_time(), me, &self.peers.reports());
            if decision.wait != self.last_decision.wait {
                decision.wait.iter().for_each(log_wait);
                self.cause_of_wait = (Instant::now(), None);
            }
            if decision.has_stale_successor {
                self.count_data_loss("a replica that had long been unreachable has taken over");
            }
            self.execute(&decision.actions, requester.as_deref().map(String::as_str)).await;
            self.last_decision = decision;
        }
        me.clone()
    }

    async fn read_report(&mut self) -> Report {
        let (shards, shards_error) = self.shards.borrow().clone();
        let mut redis = self.redis.read(shards).await;
        if redis != RedisState::Silent
            && self.redis.apply_files(self.users.as_mut()).await.is_none()
        {
            redis = RedisState::Silent;
        }
        self.redis.read_volume(&mut redis).await;
        self.redis.renew_election_timer(&mut redis).await;
        let state = (self.last_decision.wait.is_some(), shards);
        if state != self.last_change.1 {
            self.last_change = (Instant::now(), state);
        }
        let mut report = Report {
            version: REPORT_VERSION,
            cluster: self.settings.cluster.name.as_str().to_owned(),
            member: self.settings.member.clone(),
            ip: self.settings.advertise,
            machine: self.settings.machine.clone(),
            shard: self.settings.shard,
            shards,
            stopping: self.stopping.borrow().is_some(),
            redis,
            waiting: None,
            warning: None,
            notes: Vec::new(),
            problems: Vec::new(),
            has_just_changed: self.last_change.0.elapsed() < NORMAL_WAIT,
            has_tls: Some(self.settings.cluster.access.tls.is_some()),
            data_set: Default::default(),
            master_change: None,
        };
        report.master_change = self.master_changes.update(&report, &self.peers.reports());
        if self.decider.observe(boot_time(), &mut report) {
            self.count_data_loss("a copy that was not current has taken over");
        }
        let cause = self.find_cause_of_wait(&report).await;
        if let Some(wait) = cause.or_else(|| self.last_decision.wait.as_ref().map(Wait::problem)) {
            report.add_wait(&wait);
        }
        self.add_warnings(&mut report, shards_error).await;
        self.redis.load.add_to(&mut report);
        let has_volume = matches!(self.redis.volume(), Some(LocalVolume::Volume { .. }));
        self.history.update(&mut report, &self.peers.reports(), has_volume);
        report
    }

    /// What the rules cannot know: why Redis does not start, cannot copy its master, or cannot move
    /// slots.
    async fn find_cause_of_wait(&mut self, report: &Report) -> Option<Problem> {
        let (wait, (since, cause)) = (&self.last_decision.wait, &mut self.cause_of_wait);
        if let Some(Wait::BatchFailed(_)) = wait {
            return self.redis.blame_io_threads(report.server()?);
        }
        if since.elapsed() >= CAUSE_INTERVAL {
            let master_ip =
                report.server().and_then(|it| it.master_ip).filter(|ip| !ip.is_unspecified());
            let found = match (wait, master_ip) {
                (Some(Wait::RedisGone), _) => start_failure(&self.settings.data_dir).await,
                (Some(Wait::Sync), Some(master)) => self.redis.test_link(master).await,
                _ => None,
            };
            if let Some(what) = found.as_deref().filter(|_| found != *cause) {
                tracing::error!(event = "cluster_blocked", what, "the sidecar needs a person");
            }
            (*since, *cause) = (Instant::now(), found);
        }
        cause.clone()
    }

    /// Adds the problems and notes that no rule knows, and logs the new ones.
    async fn add_warnings(&mut self, report: &mut Report, shards_error: Option<Problem>) {
        let login = self.redis.check_login(&report.redis).await;
        let unsafe_settings = match report.server() {
            Some(_) => self.redis.check_unsafe_settings().await,
            None => Vec::new(),
        };
        let master = report.server().filter(|it| it.open && it.table.myself.has_slots());
        let refusal = master.and_then(|it| it.refusal).filter(|it| !self.redis.load.explains(*it));
        let (expiring, credentials): (Vec<_>, Vec<_>) =
            self.redis.credential_problems().partition(|it| it.code == Code::CertificateEnds);
        let users = self.users.as_ref().and_then(UserSync::problem);
        let volume = self.redis.volume();
        let files: Vec<Problem> = users
            .into_iter()
            .chain(credentials)
            .chain(self.peers.secret_problem())
            .chain(shards_error)
            .chain(volume.and_then(|it| it.problem(&report.member)))
            .collect();
        let settings: Vec<Problem> =
            refusal.map(Refusal::problem).into_iter().chain(login).chain(unsafe_settings).collect();
        let notes: Vec<Problem> = expiring
            .into_iter()
            .chain(volume.and_then(LocalVolume::note))
            .chain(self.redis.timer_problem())
            .collect();
        for what in settings.iter().chain(&notes).filter(|it| !self.logged.contains(it)) {
            tracing::warn!(event = "setting_warning", what = &**what, "a setting needs attention");
        }
        for what in files.iter().filter(|it| !self.logged.contains(it)) {
            tracing::warn!(event = "cluster_file_unusable", what = &**what, "cannot use a file");
        }
        settings.iter().chain(&files).for_each(|problem| report.add_problem(problem));
        notes.iter().for_each(|note| report.add_note(note));
        self.logged = [settings, files, notes].concat();
    }

    fn count_data_loss(&mut self, what: &str) {
        self.counters.data_losses += 1;
        self.history.record_loss(self.settings.shard, what);
        tracing::error!(event = "cluster_data_lost", what, "the shard has lost data");
    }

    async fn execute(&mut self, actions: &[Action], requester: Option<&str>) {
        for action in actions {
            let what = action.to_string();
            if let Err(error) = self.redis.execute(action).await {
                tracing::warn!(
                    event = "cluster_action_failed",
                    what,
                    error,
                    "Redis refuses a change"
                );
                continue;
            }
            self.master_changes.note_action(action, requester);
            if matches!(action, Action::Claim { reason: ClaimReason::NewCluster, .. }) {
                self.counters.formed_at = Some(SystemTime::now());
            }
            match action {
                Action::Record(_) => {}
                Action::Claim { reason, .. } if self.history.record_claim(*reason) => {
                    self.count_data_loss(&what)
                }
                _ => tracing::info!(event = "cluster_action", what, "changed the local Redis"),
            }
        }
    }
}

/// Waits for the next turn. That begins early if a running Redis closes its connection, because the
/// replicas take over as soon as the report shows its end.
async fn pause(until: Instant, redis: Option<&RedisConnection>) {
    let Some(redis) = redis else { return sleep_until(until).await };
    if timeout_at(until, redis.wait_closed()).await.is_ok() {
        sleep(EXIT_TIME).await;
    }
}

fn log_wait(wait: &Wait) {
    let what = wait.to_string();
    match wait {
        Wait::RedisUnusable(_)
        | Wait::ForeignNode(_)
        | Wait::SlotsOwnedElsewhere
        | Wait::Withheld(_)
        | Wait::Flushed
        | Wait::Incomparable { .. }
        | Wait::MarkedSlot(_)
        | Wait::NoRoom { .. }
        | Wait::ServerTooOld => {
            tracing::error!(event = "cluster_blocked", what, "the sidecar needs a person");
        }
        _ => tracing::info!(event = "cluster_waiting", what, "the sidecar waits"),
    }
}

fn watch_shards(settings: &NodeSettings) -> watch::Receiver<ShardCount> {
    let (sender, receiver) = watch::channel((settings.shards, None));
    if let Some(path) = settings.shards_file.clone() {
        let apply = |(shards, error): &mut ShardCount, read: Result<Shard, String>| {
            *shards = *read.as_ref().unwrap_or(shards);
            *error = read.err().map(|it| Problem::new(Code::ClusterShardsFile, &[&it, shards]));
            true
        };
        let read = move || read_shards_file(&path);
        tokio::spawn(reload_periodically(RELOAD_INTERVAL, sender, read, apply));
    }
    receiver
}

#[cfg(test)]
mod tests {
    use hive_redis::client::RedisAccess;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::settings::connector;

    #[tokio::test]
    async fn the_end_of_redis_begins_the_next_turn() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let connector = connector(listener.local_addr().expect("an address"), &RedisAccess::none());
        let accept = async {
            let (mut server, _) = listener.accept().await.expect("a client");
            server.read_u8().await.expect("CLIENT SETNAME");
            server.write_all(b"+OK\r\n+OK\r\n").await.expect("the replies");
            server
        };
        let (redis, server) = tokio::join!(connector.connect(), accept);
        let redis = redis.expect("a connection");
        let mut pause = Box::pin(pause(Instant::now() + Duration::from_secs(3600), Some(&redis)));
        assert!(timeout(TURN, &mut pause).await.is_err(), "the pause ends while Redis runs");
        drop(server);
        timeout(Duration::from_secs(60), pause).await.expect("the pause ends with Redis");
    }
}
