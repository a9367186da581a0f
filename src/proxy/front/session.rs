//! A client without a master: it waits, is being connected, or is refused.

use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use hive_election::{RedisAddr, Route};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::end::SessionEnd;
use super::notices;
use super::parted::{Session, WaitingSession};
use crate::back::{Upstream, UpstreamMaster};
use crate::worker::{RouteSnapshot, Worker, list_while_waiting};

/// Minimum time for a master to prepare the connection of a client that has already waited.
const MIN_PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a new client: until it has a connection to the master, or is closed.
pub(crate) async fn serve_client(session: Session) {
    let mut route_rx = session.worker().watch_route();
    let mut hold = ClientHold::default();
    loop {
        match connect_or_hold(&session, &mut route_rx, &mut hold).await {
            Ok((upstream, generation)) => {
                let waiting = WaitingSession::new(session, generation);
                return waiting.start(upstream, Vec::new(), hold.was_held());
            }
            Err(ConnectFailure::Retry) => {}
            Err(ConnectFailure::Redirect) => {
                return session.slot.redirect_to_fallback(session.client);
            }
            Err(ConnectFailure::Refused(reason)) => return session.refuse(&reason),
            Err(ConnectFailure::Ended(end)) => return session.close(end),
        }
    }
}

/// Why a client without a master did not get one.
pub(super) enum ConnectFailure {
    /// The route or the state of the master has changed: check again.
    Retry,
    /// This proxy has no route, but another proxy accepts the client.
    Redirect,
    /// The client gets an error with this reason.
    Refused(String),
    /// The session ends.
    Ended(SessionEnd),
}

/// The client has closed or reset the connection.
pub(super) const CLIENT_GONE: ConnectFailure = ConnectFailure::Ended(SessionEnd::ClientGone);

/// Reads the route once. Returns a connection to the master and its generation, or waits for a change.
pub(super) async fn connect_or_hold(
    session: &Session,
    route_rx: &mut watch::Receiver<RouteSnapshot>,
    hold: &mut ClientHold,
) -> Result<(Upstream, u64), ConnectFailure> {
    let worker = session.worker();
    let snapshot = route_rx.borrow_and_update().clone();
    let current = &*snapshot.active;
    let no_master = match &current.route {
        Route::Refuse { reason } if worker.shared().fallback.is_none() => {
            return Err(ConnectFailure::Refused(reason.clone()));
        }
        Route::Forward { .. } if !worker.check_gate() => NoMasterReason::GateClosed,
        Route::Forward { master: addr, .. } if snapshot.probe_id == 0 => {
            let master = UpstreamMaster::new(worker, current.generation);
            let connected = pin!(master.connect(*addr, session.slot.uses_pool()));
            let upstream =
                hold.unless_disconnected(session, connected).await?.ok_or(ConnectFailure::Retry)?;
            return Ok((upstream, current.generation));
        }
        Route::Forward { master, .. } => NoMasterReason::Unreachable(*master),
        Route::Held { master, .. } => NoMasterReason::Switchover(*master, current.since),
        Route::Hold | Route::Refuse { .. } => NoMasterReason::Unknown(current.since),
    };
    if worker.shared().fallback.is_some() {
        return Err(ConnectFailure::Redirect);
    }
    if worker.is_draining() && !hold.expects_reply {
        return Err(ConnectFailure::Ended(SessionEnd::Drained));
    }
    Err(hold.wait_for_change(session, route_rx, no_master).await)
}

/// When the client was first held, if it was.
#[derive(Default)]
pub(super) struct ClientHold {
    since: Option<Instant>,
    /// It has sent a request without an answer, so it must not be closed without an error.
    expects_reply: bool,
    /// It has asked for notifications, and does not expect the rest of a reply.
    wants_notifications: bool,
}

impl ClientHold {
    /// A client that was not held yet.
    pub(super) fn new(expects_reply: bool, wants_notifications: bool) -> ClientHold {
        ClientHold { since: None, expects_reply, wants_notifications }
    }

    /// Whether it was held. Its readiness was consumed then, and an end of file means that it gave
    /// up.
    pub(super) fn was_held(&self) -> bool {
        self.since.is_some()
    }

    /// How long a master may take to prepare a connection for this client. It pauses when it forks to copy its data to a
    /// replica.
    pub(super) fn prepare_timeout(&self, hold_timeout: Duration) -> Duration {
        let elapsed = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        hold_timeout.saturating_sub(elapsed).max(MIN_PREPARE_TIMEOUT)
    }

    /// Runs `inner`, which gets a master for the client, and includes the client in lists meanwhile.
    ///
    /// A client that was never held may have closed its sending side and still wait for replies. A
    /// client that was held and has closed does not wait any longer.
    pub(super) async fn unless_disconnected<T>(
        &self,
        session: &Session,
        future: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, ConnectFailure> {
        tokio::select! {
            biased;
            () = wait_for_disconnect(&session.client), if self.was_held() => Err(CLIENT_GONE),
            output = future => Ok(output),
            never = list_while_waiting(session, true) => match never {},
        }
    }

    /// Holds the client until something changes. After `--hold-timeout` the client gets this error.
    pub(super) async fn wait_for_change(
        &mut self,
        session: &Session,
        route_rx: &mut watch::Receiver<RouteSnapshot>,
        no_master: NoMasterReason,
    ) -> ConnectFailure {
        let worker = session.worker();
        let since = *self.since.get_or_insert_with(Instant::now);
        if self.wants_notifications && !notices::notify_hold_started(session) {
            return CLIENT_GONE;
        }
        let _guard = HeldClientGuard::new(worker);
        let changed = pin!(async {
            let deadline = since + worker.shared().settings.hold_timeout;
            match tokio::time::timeout_at(deadline, route_rx.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return CLIENT_GONE,
                Err(_) => return ConnectFailure::Refused(no_master.message(since)),
            }
            // The client may have closed before the change: let the runtime poll its socket first.
            tokio::task::yield_now().await;
            ConnectFailure::Retry
        });
        self.unless_disconnected(session, changed).await.unwrap_or(CLIENT_GONE)
    }
}

/// Returns when the client has closed or reset the connection, even if unread data came before.
/// This consumes the readiness of the socket, so the next reader must try to read without waiting
/// for it.
async fn wait_for_disconnect(client: &TcpStream) {
    loop {
        match client.ready(Interest::READABLE).await {
            Ok(ready) if !ready.is_read_closed() => {
                let would_block = || Err::<(), _>(io::Error::from(io::ErrorKind::WouldBlock));
                let _ = client.try_io(Interest::READABLE, would_block);
            }
            _ => return,
        }
    }
}

/// Counts a client as held.
struct HeldClientGuard<'a>(&'a Worker);

impl HeldClientGuard<'_> {
    fn new(worker: &Worker) -> HeldClientGuard<'_> {
        worker.counters().held.add(1);
        HeldClientGuard(worker)
    }
}

impl Drop for HeldClientGuard<'_> {
    fn drop(&mut self) {
        self.0.counters().held.decrement();
    }
}

/// Why there is no master for a client.
pub(super) enum NoMasterReason {
    Unknown(std::time::Instant),
    Switchover(RedisAddr, std::time::Instant),
    Unreachable(RedisAddr),
    /// The leadership is uncertain, so the gate is closed.
    GateClosed,
    /// The master closed the last connection of the session.
    Closed,
}

impl NoMasterReason {
    fn message(&self, held: Instant) -> String {
        let held = held.elapsed().as_secs_f64();
        match self {
            NoMasterReason::Unknown(since) => {
                let age = since.elapsed().as_secs_f64();
                format!("no master has been known for {age:.1} s (redis-hive)")
            }
            NoMasterReason::Switchover(master, since) => {
                let age = since.elapsed().as_secs_f64();
                format!(
                    "the planned change of the master {master} has taken {age:.1} s so far (redis-hive)"
                )
            }
            NoMasterReason::Unreachable(master) => {
                format!(
                    "the master {master} has accepted no connection for {held:.1} s (redis-hive)"
                )
            }
            NoMasterReason::Closed => {
                "the master closed and takes no connections (redis-hive)".into()
            }
            NoMasterReason::GateClosed => {
                format!("no node has confirmed the master for {held:.1} s (redis-hive)")
            }
        }
    }
}
