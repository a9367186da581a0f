//! Sends the route of a node to proxies beside applications (`redis-hive proxy`).
//!
//! A proxy requests `GET /route`, and the HTTP port hands the connection to [`Routes::welcome`]. The node then sends a
//! [`Line`] whenever its route changes, and empty lines in between. The proxy sends a [`Sign`] every [`SIGN_EVERY`], and also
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
use hive_election::{Keep, RedisAddr, Route, RunId, Time};
pub use hive_net::boot_time;
pub use line::{Heard, Line, Master, Moves, Notice, Server, Sign, Way};
use office::{Order, Pace};
use tokio::sync::mpsc;

/// Interval of signs from a proxy. The answer of the node relates their clocks.
pub const SIGN_EVERY: Duration = Duration::from_secs(3);

/// Called with the number of each route when the proxies beside applications use it, or do not have to be waited for.
pub type Confirmed = Arc<dyn Fn(u64) + Send + Sync>;

/// The route of a node, and the channel to the thread that sends it.
pub struct Routes {
    notice: Notice,
    /// The run id of the last master.
    run: Option<RunId>,
    /// The [`boot_time`] at which the clock of the control plane was 0.
    zero: u64,
    /// Connections that clients may still open to the master.
    free: Option<u64>,
    pace: Pace,
    confirmed: Confirmed,
    thread: Option<mpsc::UnboundedSender<Order>>,
}

impl Routes {
    /// `hive` is the name of the hive, `origin` the zero of the control plane's clock, and `silence` the time without a line
    /// after which a proxy uses another node.
    pub fn new(hive: String, origin: Instant, silence: Duration, confirmed: Confirmed) -> Routes {
        let started = boot_time();
        let notice = Notice {
            hive,
            started,
            silence_ms: silence.as_millis() as u64,
            number: 0,
            route: Way::Hold,
            lease: None,
            moves: None,
            successors: Vec::new(),
        };
        // If the machine sleeps, converted times are too early, which only closes sessions that could continue.
        let zero = started.saturating_sub(origin.elapsed().as_micros() as u64);
        let pace = Pace::of(silence);
        Routes { notice, run: None, zero, free: None, pace, confirmed, thread: None }
    }

    /// Sends the new route of the node. `keep` selects the sessions that may continue.
    pub fn set(&mut self, number: u64, route: &Route, keep: Keep) {
        if let Some(run) = route.run_id()
            && let Some(from) = self.run.replace(run)
            && from != run
        {
            self.notice.moves = Moves::new(from, keep, self.zero);
        }
        self.notice.number = number;
        self.notice.route = Way::from(route);
        let held = matches!(route, Route::Held { .. });
        if !(self.send() && held) {
            (self.confirmed)(number);
        }
    }

    /// Sends the new end of the lease, on the [`boot_time`]; `None`: there are no leases.
    pub fn lease(&mut self, until: Option<Time>) {
        self.notice.lease = until.map(|until| until.0);
        self.order(|notice| Order::Lease(notice.lease));
    }

    /// Sends which Redis servers may be the next master.
    pub fn successors(&mut self, successors: &[(RedisAddr, RunId)]) {
        let successors: Vec<Server> =
            successors.iter().map(|(addr, run_id)| Server::new(*addr, *run_id)).collect();
        if successors != self.notice.successors {
            self.notice.successors = successors;
            self.send();
        }
    }

    /// Sends how many connections clients may still open to the master; `None`: unknown.
    pub fn free(&mut self, free: Option<u64>) {
        if free != self.free {
            self.free = free;
            self.order(|_| Order::Free(free));
        }
    }

    /// Adds the connection of a proxy. `read` was already read from it.
    pub fn welcome(&mut self, proxy: std::net::TcpStream, read: Bytes) {
        if self.thread.is_none() {
            match office::spawn(self.notice.clone(), self.pace, self.confirmed.clone()) {
                Ok(thread) => {
                    self.thread = Some(thread);
                    let free = self.free;
                    self.order(|_| Order::Free(free));
                }
                // The connection closes, and the proxy uses another node.
                Err(error) => return tracing::debug!(%error, "no thread for routes"),
            }
        }
        self.order(|_| Order::Welcome(proxy, read));
    }

    /// Returns whether there is a thread that sends it.
    fn send(&mut self) -> bool {
        self.order(|notice| Order::Notice(notice.clone()))
    }

    fn order(&mut self, order: impl FnOnce(&Notice) -> Order) -> bool {
        let thread = self.thread.as_ref();
        thread.is_some_and(|thread| thread.send(order(&self.notice)).is_ok())
    }
}
