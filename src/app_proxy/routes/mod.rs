//! Sends the route of a node to proxies beside applications (`redis-hive proxy`).
//!
//! A proxy requests `GET /route`, and the HTTP port hands the connection to [`RoutePublisher::add_connection`]. The node then sends a
//! [`RouteMessage`] whenever its route changes, and empty lines in between. The proxy sends a [`RoutePing`] every [`PING_INTERVAL`], and also
//! as soon as it holds its clients: a switchover waits for that, as it waits for the proxy of the node.
//!
//! A separate thread, started with the first connection, serves all of them. So many or slow proxies cannot delay an
//! election: the control plane sends one message to that thread for each change.

pub mod api;
mod line;
mod office;
mod waiting;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hive_election::{MovePolicy, RedisAddr, Route, RunId, Time};
pub use hive_net::boot_time_us;
pub use line::{
    PublishedRoute, RouteMaster, RouteMessage, RouteNotice, RoutePing, RoutePong, RouteServer,
    SessionMoves,
};
use office::{KeepaliveIntervals, PublisherCommand};
use tokio::sync::mpsc;

/// Interval of signs from a proxy. The answer of the node relates their clocks.
pub const PING_INTERVAL: Duration = Duration::from_secs(3);

/// Called with the number of each route when the proxies beside applications use it, or do not have to be waited for.
pub type RouteAckCallback = Arc<dyn Fn(u64) + Send + Sync>;

/// The route of a node, and the channel to the thread that sends it.
pub struct RoutePublisher {
    notice: RouteNotice,
    /// The run id of the last master.
    master_run_id: Option<RunId>,
    /// The [`boot_time_us`] at which the clock of the control plane was 0.
    clock_origin: u64,
    /// Connections that clients may still open to the master.
    free_connections: Option<u64>,
    intervals: KeepaliveIntervals,
    on_applied: RouteAckCallback,
    commands: Option<mpsc::UnboundedSender<PublisherCommand>>,
}

impl RoutePublisher {
    /// `hive` is the name of the hive, `origin` the zero of the control plane's clock, and `silence` the time without a line
    /// after which a proxy uses another node.
    pub fn new(
        hive: String,
        origin: Instant,
        peer_timeout: Duration,
        on_applied: RouteAckCallback,
    ) -> RoutePublisher {
        let started = boot_time_us();
        let notice = RouteNotice {
            hive,
            started,
            silence_ms: peer_timeout.as_millis() as u64,
            number: 0,
            route: PublishedRoute::Hold,
            lease: None,
            moves: None,
            successors: Vec::new(),
        };
        // If the machine sleeps, converted times are too early, which only closes sessions that could continue.
        let clock_origin = started.saturating_sub(origin.elapsed().as_micros() as u64);
        let intervals = KeepaliveIntervals::from_peer_timeout(peer_timeout);
        RoutePublisher {
            notice,
            master_run_id: None,
            clock_origin,
            free_connections: None,
            intervals,
            on_applied,
            commands: None,
        }
    }

    /// Sends the new route of the node. `keep` selects the sessions that may continue.
    pub fn set_route(&mut self, number: u64, route: &Route, move_policy: MovePolicy) {
        if let Some(run_id) = route.run_id()
            && let Some(from) = self.master_run_id.replace(run_id)
            && from != run_id
        {
            self.notice.moves = SessionMoves::new(from, move_policy, self.clock_origin);
        }
        self.notice.number = number;
        self.notice.route = PublishedRoute::from(route);
        let is_held = matches!(route, Route::Held { .. });
        if !(self.send_notice() && is_held) {
            (self.on_applied)(number);
        }
    }

    /// Sends the new end of the lease, on the [`boot_time_us`]; `None`: there are no leases.
    pub fn set_lease(&mut self, until: Option<Time>) {
        self.notice.lease = until.map(|until| until.0);
        self.send_command(|notice| PublisherCommand::Lease(notice.lease));
    }

    /// Sends which Redis servers may be the next master.
    pub fn set_successors(&mut self, successors: &[(RedisAddr, RunId)]) {
        let successors: Vec<RouteServer> =
            successors.iter().map(|(addr, run_id)| RouteServer::new(*addr, *run_id)).collect();
        if successors != self.notice.successors {
            self.notice.successors = successors;
            self.send_notice();
        }
    }

    /// Sends how many connections clients may still open to the master; `None`: unknown.
    pub fn set_free_connections(&mut self, free_connections: Option<u64>) {
        if free_connections != self.free_connections {
            self.free_connections = free_connections;
            self.send_command(|_| PublisherCommand::FreeConnections(free_connections));
        }
    }

    /// Adds the connection of a proxy. `read` was already read from it.
    pub fn add_connection(&mut self, stream: std::net::TcpStream, buffered: Bytes) {
        if self.commands.is_none() {
            match office::spawn_publisher_thread(
                self.notice.clone(),
                self.intervals,
                self.on_applied.clone(),
            ) {
                Ok(commands) => {
                    self.commands = Some(commands);
                    let free_connections = self.free_connections;
                    self.send_command(|_| PublisherCommand::FreeConnections(free_connections));
                }
                // The connection closes, and the proxy uses another node.
                Err(error) => return tracing::debug!(%error, "no thread for routes"),
            }
        }
        self.send_command(|_| PublisherCommand::AddConnection(stream, buffered));
    }

    /// Returns whether there is a thread that sends it.
    fn send_notice(&mut self) -> bool {
        self.send_command(|notice| PublisherCommand::Notice(notice.clone()))
    }

    fn send_command(
        &mut self,
        make_command: impl FnOnce(&RouteNotice) -> PublisherCommand,
    ) -> bool {
        let commands = self.commands.as_ref();
        commands.is_some_and(|commands| commands.send(make_command(&self.notice)).is_ok())
    }
}
