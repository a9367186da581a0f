//! The main loop of a node: takes one input at a time, passes it to the election core, and executes
//! the resulting actions in order.

mod actions;
mod announce;
pub mod api;
mod asks;
mod confirms;
mod direct;
mod figures;
mod journal;
mod judge;
mod markers;
mod problems;
mod reads;
mod room;
mod settings;
mod show;
mod start;
mod stopping;
mod successors;
mod timing;
mod troubles;
mod waits;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use announce::Announcer;
use asks::Asks;
use confirms::Confirms;
use direct::Direct;
use figures::Meter;
use hive_app_proxy::routes::Routes;
use hive_app_proxy::routes::api::Upgraded;
use hive_config::Config;
use hive_dataset::backup::Backups;
use hive_dataset::import::Imports;
use hive_dataset::restore::{First, Restores};
use hive_dataset::standby::{Copying, Standby};
use hive_discovery::Discovery;
use hive_election::{Action, Clocks, Core, Input, RedisAddr, Route, RunId, Time, View, Wall};
use hive_http::{Asked, Http, Pulse};
use hive_net::{Alarm, boot_time, let_others_read};
use hive_peer::Peers;
use hive_proxy::Proxy;
use hive_redis::{Facts, Redis};
use hive_secrets::Keyring;
use hive_status::history::History;
use journal::Journal;
use judge::Local;
use markers::Markers;
use reads::Reads;
use room::{Present, Room, Share};
use settings::Endpoint;
pub use settings::{access as redis_access, discovery_settings};
use show::Shown;
use stopping::{Phase, Stopping};
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};
use waits::Waits;

use crate::node::timing::{DRAIN_EVERY, SHOW_EVERY};

/// Length of the input queue. While it is full, links and connections are not read.
const INPUTS: usize = 1024;

/// Runs the sidecar until SIGTERM or SIGINT. A second signal ends it at once.
///
/// # Errors
///
/// A port in use, an unknown own address, a missing name server: the error names the flag. All
/// tasks have ended when this returns an error.
pub async fn run(config: Config) -> anyhow::Result<()> {
    let Some(mut node) = Node::start(config).await? else { return Ok(()) };
    node.turn_until_stopped().await;
    node.end().await;
    Ok(())
}

/// All parts of a node.
struct Node {
    core: Core,
    inputs: mpsc::Receiver<Input>,
    routed: mpsc::UnboundedReceiver<(Endpoint, u64)>,
    confirms: Confirms,
    asked: mpsc::Receiver<Asked>,
    asks: Asks,
    peers: Peers,
    redis: Redis,
    proxy: Proxy,
    reads: Option<Reads>,
    /// Sends routes to proxies beside applications.
    routes: Routes,
    beside: mpsc::Receiver<Upgraded>,
    /// With `--sync-replicas`.
    markers: Option<Markers>,
    waits: Waits,
    room: Room,
    backups: Backups,
    _restores: Restores,
    imports: Imports,
    first: First,
    standby: Standby,
    copying: Copying,
    discovery: Discovery,
    _http: Http,
    announcer: Option<Announcer>,
    /// With `--sentinel-announce master`.
    direct: Option<Direct>,
    /// The route has changed, and the endpoints do not have it yet.
    route_due: bool,
    pulse: Arc<Pulse>,
    terminate: Signal,
    interrupt: Signal,
    journal: Journal,
    shown: Shown,
    keyring: Keyring,
    status: watch::Sender<Arc<hive_status::Status>>,
    history: History,
    status_at: Instant,
    meter: Meter,
    origin: Instant,
    /// How long the proxies keep working without a sign of life from this loop.
    fresh_for: Duration,
    stopping: Stopping,
    /// The address of the local Redis in routes.
    local: RedisAddr,
    /// When the election core wants to be called next.
    alarm: Alarm,
    /// The Redis process whose copy was in sync at least once.
    current_run: Option<RunId>,
    out: Vec<Action>,
}

impl Node {
    /// Runs until the node may end. After each input, all others that wait are handled, and then the timers.
    async fn turn_until_stopped(&mut self) {
        while !self.may_end() {
            let deadline = self.deadline();
            tokio::select! {
                biased;
                _ = self.terminate.recv() => self.told_to_stop(),
                _ = self.interrupt.recv() => self.told_to_stop(),
                Some(asked) = self.asked.recv() => {
                    if let Some(input) = self.asks.take(asked, self.core.view().epoch) {
                        self.take(input);
                    }
                }
                Some(input) = self.inputs.recv() => {
                    self.take(input);
                    self.turn().await;
                }
                Some((endpoint, id)) = self.routed.recv() => self.confirmed(endpoint, id),
                Some((proxy, read)) = self.beside.recv() => self.routes.welcome(proxy, read),
                () = self.alarm.reached(deadline) => self.turn().await,
                () = tokio::time::sleep(DRAIN_EVERY), if self.stopping.draining() => {}
            }
        }
    }

    /// Handles all waiting inputs, and calls the core for its timers if they are due.
    async fn turn(&mut self) {
        // This process may be suspended anywhere below: it then knows what it knew at this time.
        let read = Time(boot_time());
        let_others_read().await;
        while let Ok((endpoint, id)) = self.routed.try_recv() {
            self.confirmed(endpoint, id);
        }
        // Limited, so that a peer that sends without a pause cannot delay the timers.
        for _ in 0..INPUTS {
            let Ok(input) = self.inputs.try_recv() else { break };
            self.take(input);
        }
        if self.is_due() {
            self.tick(read);
        }
    }

    /// When the election wants its next turn.
    fn deadline(&self) -> Instant {
        self.origin + Duration::from_micros(self.core.deadline().0)
    }

    fn is_due(&self) -> bool {
        self.deadline() <= Instant::now()
    }

    /// Calls the core for its timers. Messages were last received at the time `read`, or later.
    fn tick(&mut self, read: Time) {
        self.take(Input::Tick);
        self.pulse.beat();
        // Set after the actions, so that a loop that was suspended replaces its route before the
        // proxies continue.
        let fresh = read + self.fresh_for;
        self.proxy.touch(fresh);
        let local = self.local_copy();
        if let Some(reads) = &mut self.reads {
            reads.turn(fresh, local, &self.proxy);
        }
        self.open_local();
        if self.stopping.says_why(Instant::now()) {
            let change = self.core.view().change;
            if !change.is_empty() {
                tracing::info!(
                    event = "stop_delayed",
                    reason = change,
                    "received a stop signal, but this node is still needed"
                );
            }
        }
        self.show();
    }

    /// The copy that the read endpoint serves.
    fn local_copy(&self) -> Option<Local> {
        let answered = self.core.answered().map(|at| self.origin + Duration::from_micros(at.0));
        Local::of(self.core.copy(), answered)
    }

    /// Lets the local Redis serve data without a master once its copy was in sync.
    fn open_local(&mut self) {
        let (copy, _) = self.core.copy();
        let current = copy.filter(|copy| copy.current).map(|copy| copy.passport.run_id);
        if current.is_some() && current != self.current_run {
            self.current_run = current;
            self.redis.serve_stale();
        }
    }

    /// An endpoint has started to use this route.
    fn confirmed(&mut self, endpoint: Endpoint, id: u64) {
        if let Some(id) = self.confirms.take(endpoint, id) {
            self.take(Input::Routed { id });
        }
    }

    fn take(&mut self, input: Input) {
        let mut out = std::mem::take(&mut self.out);
        let clocks = clocks(self.origin);
        self.core.handle(clocks, input, &mut out);
        out.drain(..).for_each(|action| self.execute(action));
        self.out = out;
        if let (Some(direct), (Some(copy), _)) = (&mut self.direct, self.core.copy()) {
            direct.look(copy.passport.role);
        }
        let events = self.core.take_events();
        if !events.is_empty() {
            self.journal.write(events, &self.core.view(), clocks.now);
            self.status_at = self.origin;
        }
        if std::mem::take(&mut self.route_due)
            && let Some(announcer) = &mut self.announcer
        {
            announcer.publish(&self.core.view());
        }
    }

    fn told_to_stop(&mut self) {
        if self.stopping.told() > 1 {
            tracing::warn!(event = "stop_forced", "second stop signal: stopping at once");
        }
        self.take(Input::Stop);
    }

    /// Whether the process may end. Disconnects the clients when it is time.
    fn may_end(&mut self) -> bool {
        let readers = self.reads.as_ref().map_or(0, |reads| reads.counters().clients);
        let clients = self.proxy.counters().clients + readers;
        let phase = self.stopping.phase(Instant::now(), clients);
        if matches!(phase, Phase::Drain | Phase::End) {
            self.reads.iter().for_each(Reads::drain);
            self.proxy.stop_accepting();
            self.proxy.drain();
        }
        // If this process was suspended, the election takes its turn first.
        phase == Phase::End
            && (self.stopping.is_forced() || (!self.is_due() && self.core.may_end()))
    }

    fn show(&mut self) {
        if self.status_at.elapsed() < SHOW_EVERY && self.status_at != self.origin {
            return;
        }
        let view = self.core.view();
        self.status_at = Instant::now();
        self.review_route(&view);
        if let Some(announcer) = &mut self.announcer {
            announcer.publish(&view);
        }
        let facts = Arc::new(self.redis.facts().borrow().clone());
        self.make_room(&view, &facts);
        let successors = successors::of(&view, self.local);
        self.redis.successors(&successors);
        self.routes.successors(&successors);
        self.proxy.successors(successors);
        self.proxy.mixed(view.by_offset);
        let sources = show::Sources {
            view: View { route: self.standby.in_force(view.route), ..view },
            facts: &facts,
            access: self.redis.access().problems(SystemTime::now()),
            proxy: self.proxy.counters(),
            reads: self.reads.as_ref().map(|reads| (reads.counters(), reads.is_local())),
            dns: self.discovery.last(),
            journal: &self.journal,
            refused: self.peers.refused(),
            secret: self.keyring.problem(),
            current_run: self.current_run,
            backup: self.backups.report(),
            import: self.imports.problem(),
            standby: self.standby.of().map(|of| self.copying.status(of)),
            behind: self.standby.of().and_then(|_| self.copying.reason()),
            first: self.first.shown(),
            other_backups: self.first.problem(),
            confirmed_in: self.markers.as_ref().and_then(Markers::took),
        };
        self.meter.read(&sources, self.peers.counters(), self.redis.access().ages());
        let troubles = self.shown.troubles(&sources);
        let mut status = self.shown.status(sources, troubles);
        self.waits.note(&mut status);
        self.history.note(&status, self.status_at);
        self.status.send_replace(Arc::new(status));
        self.core.tell(troubles);
    }

    /// Limits the clients so that 64 connections of the master and of the local Redis stay free for other programs
    /// (docs/endpoints.md, limits).
    fn make_room(&mut self, view: &View, facts: &Facts) {
        let run = view.route.run_id();
        let mut crowds = [facts.crowd, facts.master_crowd].into_iter().flatten();
        let crowd = crowds.find(|crowd| Some(crowd.run_id) == run);
        self.routes.free(crowd.map(|crowd| room::free(&crowd)));
        let hives = 1 + view.peers.iter().filter(|peer| peer.reachable).count() as u64;
        let local = self.reads.as_ref().is_some_and(Reads::is_at_master);
        // Then both endpoints of this node lead to the same Redis.
        let share = Share { crowd, among: if local { 2 * hives } else { hives } };
        let here = Present::of(&self.proxy.counters());
        self.proxy.limit(self.room.limit(Instant::now(), here, share));
        if let Some(reads) = &mut self.reads {
            reads.make_room(if local { share } else { Share { crowd: facts.crowd, among: 1 } });
        }
    }

    async fn end(&mut self) {
        self.reads.iter().for_each(Reads::shutdown);
        self.proxy.shutdown();
        self.peers.shutdown().await;
        tracing::info!(event = "stopped", "stopped");
    }
}

fn clocks(origin: Instant) -> Clocks {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Clocks {
        now: Time(origin.elapsed().as_micros() as u64),
        boot: Time(boot_time()),
        wall: Wall(wall.as_millis() as u64),
    }
}

/// Whether the route names a master for clients, perhaps after a planned change.
fn is_open(route: &Route) -> bool {
    matches!(route, Route::Forward { .. } | Route::Held { .. })
}
