//! A client without a master: it waits, is being connected, or is refused.

use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use hive_election::{RedisAddr, Route};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::end::End;
use super::notices;
use super::parted::{Leftover, Session};
use crate::back::{Connection, Master};
use crate::worker::{View, Worker, describing};

/// Minimum time for a master to prepare the connection of a client that has already waited.
const PREPARE: Duration = Duration::from_secs(1);

/// Serves a new client: until it has a connection to the master, or is closed.
pub(crate) async fn serve(session: Session) {
    let mut view = session.worker().view();
    let mut waited = Waited::default();
    loop {
        match connect(&session, &mut view, &mut waited).await {
            Ok((connection, generation)) => {
                let new = Leftover::new(session, generation);
                return new.start(connection, Vec::new(), waited.any());
            }
            Err(Miss::Changed) => {}
            Err(Miss::Elsewhere) => return session.seat.hand_over(session.client),
            Err(Miss::TurnedAway(reason)) => return session.turn_away(&reason),
            Err(Miss::Over(end)) => return session.close(end),
        }
    }
}

/// Why a client without a master did not get one.
pub(super) enum Miss {
    /// The route or the state of the master has changed: check again.
    Changed,
    /// This proxy has no route, but another proxy accepts the client.
    Elsewhere,
    /// The client gets an error with this reason.
    TurnedAway(String),
    /// The session ends.
    Over(End),
}

/// The client has closed or reset the connection.
pub(super) const GONE: Miss = Miss::Over(End::Client);

/// Reads the route once. Returns a connection to the master and its generation, or waits for a change.
pub(super) async fn connect(
    session: &Session,
    view: &mut watch::Receiver<View>,
    waited: &mut Waited,
) -> Result<(Connection, u64), Miss> {
    let worker = session.worker();
    let now = view.borrow_and_update().clone();
    let current = &*now.current;
    let error = match &current.route {
        Route::Refuse { reason } if worker.shared().elsewhere.is_none() => {
            return Err(Miss::TurnedAway(reason.clone()));
        }
        Route::Forward { .. } if !worker.gate_is_open() => NoMaster::Unsure,
        Route::Forward { master: addr, .. } if now.probe == 0 => {
            let master = Master::new(worker, current.generation);
            let connected = pin!(master.connect(*addr, session.seat.shares()));
            let connection = waited.during(session, connected).await?.ok_or(Miss::Changed)?;
            return Ok((connection, current.generation));
        }
        Route::Forward { master, .. } => NoMaster::Silent(*master),
        Route::Held { master, .. } => NoMaster::Changing(*master, current.since),
        Route::Hold | Route::Refuse { .. } => NoMaster::Unknown(current.since),
    };
    if worker.shared().elsewhere.is_some() {
        return Err(Miss::Elsewhere);
    }
    if worker.is_draining() && !waited.owed {
        return Err(Miss::Over(End::Drained));
    }
    Err(waited.hold(session, view, error).await)
}

/// When the client was first held, if it was.
#[derive(Default)]
pub(super) struct Waited {
    since: Option<Instant>,
    /// It has sent a request without an answer, so it must not be closed without an error.
    owed: bool,
    /// It has asked for notifications, and does not expect the rest of a reply.
    notified: bool,
}

impl Waited {
    /// A client that was not held yet.
    pub(super) fn new(owed: bool, notified: bool) -> Waited {
        Waited { since: None, owed, notified }
    }

    /// Whether it was held. Its readiness was consumed then, and an end of file means that it gave
    /// up.
    pub(super) fn any(&self) -> bool {
        self.since.is_some()
    }

    /// How long a master may take to prepare a connection for this client. It pauses when it forks to copy its data to a
    /// replica.
    pub(super) fn rest(&self, hold_timeout: Duration) -> Duration {
        let waited = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        hold_timeout.saturating_sub(waited).max(PREPARE)
    }

    /// Runs `inner`, which gets a master for the client, and includes the client in lists meanwhile.
    ///
    /// A client that was never held may have closed its sending side and still wait for replies. A
    /// client that was held and has closed does not wait any longer.
    pub(super) async fn during<T>(
        &self,
        session: &Session,
        inner: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, Miss> {
        tokio::select! {
            biased;
            () = gone(&session.client), if self.any() => Err(GONE),
            done = inner => Ok(done),
            never = describing(session, true) => match never {},
        }
    }

    /// Holds the client until something changes. After `--hold-timeout` the client gets this error.
    pub(super) async fn hold(
        &mut self,
        session: &Session,
        view: &mut watch::Receiver<View>,
        error: NoMaster,
    ) -> Miss {
        let worker = session.worker();
        let since = *self.since.get_or_insert_with(Instant::now);
        if self.notified && !notices::begin(session) {
            return GONE;
        }
        let _counted = Counted::new(worker);
        let changed = pin!(async {
            let until = since + worker.shared().settings.hold_timeout;
            match tokio::time::timeout_at(until, view.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return GONE,
                Err(_) => return Miss::TurnedAway(error.text(since)),
            }
            // The client may have closed before the change: let the runtime poll its socket first.
            tokio::task::yield_now().await;
            Miss::Changed
        });
        self.during(session, changed).await.unwrap_or(GONE)
    }
}

/// Returns when the client has closed or reset the connection, even if unread data came before.
/// This consumes the readiness of the socket, so the next reader must try to read without waiting
/// for it.
async fn gone(client: &TcpStream) {
    loop {
        match client.ready(Interest::READABLE).await {
            Ok(ready) if !ready.is_read_closed() => {
                let drained = || Err::<(), _>(io::Error::from(io::ErrorKind::WouldBlock));
                let _ = client.try_io(Interest::READABLE, drained);
            }
            _ => return,
        }
    }
}

/// Counts a client as held.
struct Counted<'a>(&'a Worker);

impl Counted<'_> {
    fn new(worker: &Worker) -> Counted<'_> {
        worker.tally().held.add(1);
        Counted(worker)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.tally().held.take_one();
    }
}

/// Why there is no master for a client.
pub(super) enum NoMaster {
    Unknown(std::time::Instant),
    Changing(RedisAddr, std::time::Instant),
    Silent(RedisAddr),
    /// The leadership is uncertain, so the gate is closed.
    Unsure,
    /// The master closed the last connection of the session.
    Closed,
}

impl NoMaster {
    fn text(&self, held: Instant) -> String {
        let held = held.elapsed().as_secs_f64();
        match self {
            NoMaster::Unknown(since) => {
                let age = since.elapsed().as_secs_f64();
                format!("no master has been known for {age:.1} s (redis-hive)")
            }
            NoMaster::Changing(master, since) => {
                let age = since.elapsed().as_secs_f64();
                format!(
                    "the planned change of the master {master} has taken {age:.1} s so far (redis-hive)"
                )
            }
            NoMaster::Silent(master) => {
                format!(
                    "the master {master} has accepted no connection for {held:.1} s (redis-hive)"
                )
            }
            NoMaster::Closed => "the master closed and takes no connections (redis-hive)".into(),
            NoMaster::Unsure => {
                format!("no node has confirmed the master for {held:.1} s (redis-hive)")
            }
        }
    }
}
