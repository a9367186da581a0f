//! Controls the local Redis, watches the master, and asks other Redis servers for their state.
//!
//! Results arrive as [`Input`]s. Requests are methods of [`Redis`], which never wait.

mod board;
pub mod client;
pub mod connection;
pub mod copies;
mod direct;
mod facts;
pub mod info;
mod markers;
pub mod probes;
pub mod rdb;
mod settings;
pub mod timing;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use board::Board;
use client::{Access, Dialer, Endpoint, Who};
use connection::keeper::{Charge, Command, Job, Keeper, Local, Stale};
use connection::limit::Limit;
pub use copies::copier::Copier;
pub use copies::loader::{Loader, Source};
use copies::shelf::Shelf;
pub use copies::shelf::Title;
pub use direct::DirectClients;
pub use facts::{BootFence, Crowd, Facts};
use hive_election::{
    Input, Kept, Master, NodeId, OrderError, RedisAddr, RedisOrder, RedisView, RunId, Target,
};
use hive_net::{boot_time, lock};
use hive_status::problem::{Code, Problem};
pub use info::{Attached, Clients, Info, InfoError, Memory, NEEDED, OLDEST, Syncs};
pub use markers::{Channel, MARKER_CHANNEL, Publisher, refusal};
pub use probes::contact::ask_local;
use probes::outside;
pub use probes::outside::usable_at;
use probes::remote::Probes;
use probes::rights::{Rights, Tested};
pub use probes::rights::{problem as copy_problem, refused as refused_copy};
use probes::tended::Tending;
pub use rdb::Rescue;
use settings::carry::Successors;
pub use settings::checks::{LIVE, READ, oddities};
use settings::kept::Keep;
pub use settings::values::{Values, read as read_settings};
use settings::wishes::MinReplicas;
use timing::{CLOSED_CHECKED, CREDENTIALS_CHECKED};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The start of the names of our connections. The connection of a node to its own Redis has only
/// the node's name after it, which identifies the node; other names also state their purpose.
pub const CLIENT_NAME: &str = "redis-hive-";
/// The name of the connections of `redis-hive check`.
pub const CHECK_NAME: &str = "redis-hive-check";

/// How to reach Redis servers.
#[derive(Clone, Debug)]
pub struct RedisSettings {
    /// The local Redis. A witness has none, and gets no `Input::Redis`.
    pub local: Option<Endpoint>,
    /// Credentials and TLS for all Redis servers of the hive.
    pub access: Access,
    /// `--redis-timeout`; compared with the server's `busy-reply-threshold`.
    pub redis_timeout: Duration,
    /// `--election-timeout`: the deadline of a probe.
    pub election_timeout: Duration,
    /// `--heartbeat`: the interval of `INFO`.
    pub heartbeat: Duration,
    /// Part of the name in `CLIENT SETNAME`; contains no spaces.
    pub node_name: String,
    /// Where a copy is saved before it is discarded ([`RedisOrder::Rescue`]); `None`: copies are
    /// not saved.
    pub rescue: Option<Rescue>,
    /// `--sync-replicas` is given: the markers of the local Redis are read.
    pub sync: bool,
}

/// When the local Redis is next asked without a login, and which run of it was asked last.
type OpenAgain = (Instant, Option<RunId>);

/// Controls this module's tasks. Dropping it resets all connections, which also removes fences.
pub struct Redis {
    settings: RedisSettings,
    inputs: mpsc::Sender<Input>,
    local: Option<mpsc::UnboundedSender<Command>>,
    board: Board,
    facts: watch::Receiver<Facts>,
    watched: Mutex<Option<Watched>>,
    fences: Mutex<CancellationToken>,
    probes: Probes,
    tending: Tending,
    shelf: Option<Shelf>,
    successors: Successors,
    /// `None`: it has not been asked without a login yet.
    open_again: Arc<Mutex<Option<OpenAgain>>>,
    rights: Rights,
    end: CancellationToken,
}

struct Watched {
    addr: RedisAddr,
    commands: mpsc::UnboundedSender<Command>,
}

/// Connects to the local Redis and keeps the connection. Must be called within a tokio runtime.
pub fn start(settings: RedisSettings, inputs: mpsc::Sender<Input>) -> Redis {
    settings.access.start(settings.local.is_some());
    let (board, facts) = Board::new();
    let end = CancellationToken::new();
    let shelf = settings.rescue.clone().map(|rescue| Shelf::new(rescue, &settings.node_name));
    if let Some(shelf) = shelf.clone() {
        tokio::spawn(end.clone().run_until_cancelled_owned(shelf.keep_tidy()));
    }
    let successors = Successors::default();
    let local = settings.local.clone().map(|endpoint| {
        let (local, commands) = mpsc::unbounded_channel();
        let charge = Charge::Local(Box::new(Local {
            redis_timeout: settings.redis_timeout,
            stale: Stale::Refused,
        }));
        let dialer = dialer(&settings, endpoint, Some(Who::Local), "");
        let (board, inputs) = (board.clone(), inputs.clone());
        let mut keeper = Keeper::new(dialer, settings.heartbeat, charge, board, inputs, commands);
        keeper.shelf.clone_from(&shelf);
        keeper.carry.successors = successors.clone();
        tokio::spawn(end.clone().run_until_cancelled_owned(keeper.run()));
        local
    });
    if let Some(endpoint) = settings.local.clone().filter(|_| settings.sync) {
        let dialer = dialer(&settings, endpoint, None, "marker-");
        let read = markers::read(dialer, board.clone(), inputs.clone());
        tokio::spawn(end.clone().run_until_cancelled_owned(read));
    }
    let probes = Probes::new(settings.election_timeout, inputs.clone(), end.clone());
    let tending = Tending::new(inputs.clone(), end.clone());
    let fences = Mutex::new(end.child_token());
    Redis {
        settings,
        inputs,
        local,
        board,
        facts,
        watched: Mutex::new(None),
        fences,
        probes,
        tending,
        shelf,
        successors,
        open_again: Arc::default(),
        rights: Rights::default(),
        end,
    }
}

pub fn dialer(
    settings: &RedisSettings,
    endpoint: Endpoint,
    who: Option<Who>,
    purpose: &str,
) -> Dialer {
    Dialer {
        endpoint,
        access: settings.access.clone(),
        who,
        client_name: format!("{CLIENT_NAME}{purpose}{}", settings.node_name),
    }
}

impl Redis {
    /// Sends an order to a Redis if it still has this run id. `Input::Done` with `id` reports the
    /// result, unless a newer order to the same Redis replaces this one. The order is repeated
    /// while Redis is busy or loading. It fails if Redis does not answer for a second, or if the
    /// master is no longer watched. [`RedisOrder::Follow`] does not fail for the second reason.
    pub fn order(&self, id: u64, at: Target, run_id: RunId, order: RedisOrder) {
        if !self.command(at, Command::Order(Job { id, run_id, order, limit: Limit::start() })) {
            let inputs = self.inputs.clone();
            let gone = Input::Done { id, outcome: Err(OrderError::Gone) };
            let told = async move {
                // An error means that the node is ending.
                let _ = inputs.send(gone).await;
            };
            tokio::spawn(self.end.clone().run_until_cancelled_owned(told));
        }
    }

    /// Sends a command to the keeper of that Redis. Returns `false` if there is none.
    fn command(&self, at: Target, command: Command) -> bool {
        match at {
            Target::Own => self.local.as_ref().is_some_and(|local| local.send(command).is_ok()),
            Target::Watched => {
                let watched = lock(&self.watched);
                watched.as_ref().is_some_and(|watched| watched.commands.send(command).is_ok())
            }
        }
    }

    /// Sets `min-replicas-to-write` of a master. Repeats it until Redis has accepted the latest
    /// number, or until the master is no longer watched.
    pub fn min_replicas(&self, at: Target, run_id: RunId, replicas: u32) {
        self.command(at, Command::MinReplicas(MinReplicas { run_id, replicas }));
    }

    /// Lets this run of a Redis keep something for its node, before it executes a later order; the newest counts.
    pub fn keep(&self, at: Target, run_id: RunId, kept: Kept) {
        self.command(at, Command::Keep(Keep { run_id, kept }));
    }

    /// Sends markers to masters.
    pub fn publisher(&self) -> Publisher {
        Publisher(self.settings.clone())
    }

    /// Asks the watched master whether this node is connected to it. `Input::Tended` reports the
    /// answer; there is none if that Redis does not answer or is not watched.
    pub fn ask_tended(&self, addr: RedisAddr, node: NodeId) {
        let watched = lock(&self.watched);
        if watched.as_ref().is_some_and(|watched| watched.addr == addr) {
            self.tending.begin(dialer(&self.settings, addr.into(), None, "tended-"), addr, node);
        }
    }

    /// Keeps a connection to this master only. `Input::Watched` reports its state at every change
    /// and every second heartbeat. A different run id at this address is only reported.
    pub fn watch(&self, master: Option<Master>) {
        let mut watched = lock(&self.watched);
        let Some(addr) = master.map(|master| master.addr) else {
            *watched = None;
            self.settings.access.watching(false);
            return;
        };
        if watched.as_ref().is_some_and(|watched| watched.addr == addr) {
            return;
        }
        self.settings.access.watching(true);
        let (commands, receiver) = mpsc::unbounded_channel();
        let dialer = dialer(&self.settings, addr.into(), Some(Who::Watched), "watch-");
        let mut keeper = Keeper::new(
            dialer,
            // A lost connection is noticed at once anyway, and asking half as often halves the idle
            // cost.
            self.settings.heartbeat * 2,
            Charge::Watched(addr),
            self.board.clone(),
            self.inputs.clone(),
            receiver,
        );
        keeper.shelf.clone_from(&self.shelf);
        tokio::spawn(self.end.clone().run_until_cancelled_owned(keeper.run()));
        *watched = Some(Watched { addr, commands });
    }

    /// Sends `REPLICAOF to` to `master`, over the existing connection on which its run id was read.
    /// The unread command stays there until [`Redis::lift_fence`]. Without such a connection
    /// nothing is sent.
    pub fn fence(&self, master: Master, to: RedisAddr) {
        let lifted = {
            let fences = lock(&self.fences);
            fences.child_token()
        };
        let (run_id, ordered) = (master.run_id, boot_time());
        let command = || Command::Fence { run_id, to, ordered, lifted: lifted.clone() };
        self.command(Target::Own, command());
        self.command(Target::Watched, command());
    }

    /// Resets the connections with unread fence commands. A stopped Redis still executes a command
    /// that its kernel has already received.
    pub fn lift_fence(&self) {
        let mut fences = lock(&self.fences);
        fences.cancel();
        *fences = self.end.child_token();
    }

    /// Asks the Redis at this address for its state. `Input::Probed` reports it within the election
    /// timeout.
    pub fn probe(&self, addr: RedisAddr) {
        let until = Instant::now() + self.settings.election_timeout;
        let watched = lock(&self.watched);
        if let Some(watched) = watched.as_ref().filter(|watched| watched.addr == addr)
            && watched.commands.send(Command::Probe { until }).is_ok()
        {
            return;
        }
        self.probes.begin(dialer(&self.settings, addr.into(), None, "probe-"), addr);
    }

    /// Tests the local Redis at `addr`, the address that other nodes use. `Input::Probed` reports
    /// the result, and [`Facts::shut`] names the setting that refuses other nodes. Before that,
    /// `Input::Feeds` reports whether replicas may copy from it.
    pub fn try_outside(&self, addr: RedisAddr) {
        let Some(endpoint) = self.settings.local.clone() else { return };
        let (board, inputs) = (self.board.clone(), self.inputs.clone());
        let purpose = "probe-";
        let local = dialer(&self.settings, endpoint, None, purpose);
        let others = dialer(&self.settings, addr.into(), None, purpose);
        let limit = self.settings.election_timeout;
        let (again, rights) = (self.open_again.clone(), self.rights.clone());
        let look = async move {
            let asked = outside::ask(&others, limit).await;
            let tested = rights.test(&asked, limit).await;
            let outside::Outcome { view, shut } = outside::look(local, &others, asked).await;
            board.shut(shut.or_else(|| copy_problem(&addr, &tested.as_ref()?.refused)));
            if let Some(Tested { run_id, refused, .. }) = tested {
                let _ = inputs.send(Input::Feeds { run_id, replicas: refused.is_empty() }).await;
            }
            let run = match view {
                RedisView::Up(passport) => Some(passport.run_id),
                _ => None,
            };
            // An error means that the node is ending.
            let _ = inputs.send(Input::Probed { addr, view }).await;
            let now = Instant::now();
            if lock(&again).is_some_and(|(at, of)| now < at && of == run) {
                return;
            }
            *lock(&again) = Some((now + CREDENTIALS_CHECKED, run));
            if let Some(open) = outside::is_open(&others, limit).await {
                board.open(open.then(|| Problem::new(Code::RedisOpen, &[&addr])));
                if !open {
                    *lock(&again) = Some((now + CLOSED_CHECKED, run));
                }
            }
        };
        tokio::spawn(self.end.clone().run_until_cancelled_owned(look));
    }

    /// Lets the local Redis serve data while it has no master. Called when its copy is complete and
    /// in sync for the first time; further calls do nothing.
    pub fn serve_stale(&self) {
        self.command(Target::Own, Command::ServeStale);
    }

    /// Names the servers that may become the next master, with their run ids. Settings that clients
    /// change on the local Redis while it is the master are copied to them.
    pub fn successors(&self, all: &[(RedisAddr, RunId)]) {
        let mut successors = lock(&self.successors);
        if *successors != all {
            all.clone_into(&mut successors);
        }
    }

    /// Receives copies of the data, for backups.
    pub fn copier(&self) -> Copier {
        Copier { settings: self.settings.clone(), end: self.end.clone() }
    }

    /// Lists and closes connections to the local Redis; `None` for a witness.
    pub fn direct_clients(&self) -> Option<DirectClients> {
        let endpoint = self.settings.local.clone()?;
        Some(DirectClients(dialer(&self.settings, endpoint, None, "direct-")))
    }

    /// Loads files into the local Redis.
    pub fn loader(&self) -> Loader {
        Loader {
            settings: self.settings.clone(),
            shelf: self.shelf.clone(),
            board: self.board.clone(),
            facts: self.facts.clone(),
        }
    }

    /// Credentials and TLS for Redis servers.
    pub fn access(&self) -> &Access {
        &self.settings.access
    }

    /// What is known of the local Redis besides its copy state.
    pub fn facts(&self) -> watch::Receiver<Facts> {
        self.facts.clone()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.end.cancel();
    }
}
