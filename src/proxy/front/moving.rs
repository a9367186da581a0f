//! A session between two masters: its client waits, and continues if it cannot notice the change.
//!
//! The connection to the new master is only opened when the session needs it. So a change of master
//! costs idle sessions nothing, and the new master does not receive all connections at once. The
//! route may change again in the meantime. Every change is checked, and a session that may not
//! continue is closed at once, not at its next request.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use hive_election::Route;
use tokio::io::ReadBuf;
use tokio::sync::watch;
use tokio::time::Instant;

use super::end::End;
use super::parted::{Leftover, Parted};
use super::session::{GONE, Miss, NoMaster, Waited};
use super::{notices, session};
use crate::back::{Connection, Failed, Master};
use crate::ledger::{Again, Change, Why};
use crate::socket;
use crate::worker::{View, Worker, describing};

/// How long the route may take to change after a master closed an idle connection and still
/// answers. Then it has not crashed (CLIENT KILL, `timeout`, too many clients), and the client is
/// closed too.
const NOTICE: Duration = Duration::from_millis(50);
/// Pause before the next try, if the master serves no new connection.
const AGAIN: Duration = Duration::from_millis(250);

/// Keeps the client of a session until the session can continue, or closes it. The connection to
/// the old master is already closed.
pub(super) fn outlive(leftover: Leftover) {
    let mut session = Detached::new(leftover);
    if session.closed_by.is_some() && !session.may_move() {
        return;
    }
    match session.judge() {
        Ok(()) => {
            tokio::task::spawn_local(Box::new(session).run());
        }
        Err(why) => session.left.session.close(End::Cut(why)),
    }
}

/// A session without a master.
struct Detached {
    left: Leftover,
    /// How the master has changed since then.
    change: Change,
    /// The generation whose master closed this session. It does not reconnect to that one.
    closed_by: Option<u64>,
    /// When the master that closed the session was found to be alive.
    alive_since: Option<Instant>,
    /// There is, or was, something to send.
    wants: bool,
    waited: Waited,
    /// The master has changed since the session parted from it.
    moved: bool,
}

/// The connection on which the session continues, and the bytes that the master receives first.
type Next = (Connection, Vec<u8>);

impl Detached {
    fn new(left: Leftover) -> Detached {
        let closed_by = (left.parted == Parted::Lost).then_some(left.generation);
        let wants = left.parted.is_owed() || !left.tail.is_empty() || !left.owed.is_empty();
        // Nothing may come between the parts of a reply.
        let notified = left.owed.is_empty() && left.session.ledger.wants_notices();
        let waited = Waited::new(left.parted.is_owed(), notified);
        let moved = !left.parted.keeps_master();
        let change = Change::Planned;
        Detached { left, change, closed_by, alive_since: None, wants, waited, moved }
    }

    fn worker(&self) -> &Rc<Worker> {
        self.left.session.worker()
    }

    fn may_move(&self) -> bool {
        self.worker().shared().settings.move_sessions
    }

    /// Follows the route to its newest generation, if every change allows this session to continue.
    fn judge(&mut self) -> Result<(), Why> {
        let routes = &self.left.session.worker().shared().routes;
        self.moved |= routes.stamp().generation() != self.left.generation;
        if !self.moved {
            return Ok(());
        }
        if !self.may_move() {
            return Err(Why::Off);
        }
        let fate = routes.fate(self.left.generation, self.left.session.last_reply)?;
        if fate.change == Change::Crash {
            self.change = Change::Crash;
        }
        self.left.generation = fate.generation;
        self.left.session.ledger.may_move(self.change)?;
        // If a script is unknown here, either the next master has it or no node does. Check at
        // once, so that the session is closed now and not when it needs the script.
        self.wants |= !self.worker().shared().scripts.have(self.left.session.ledger.scripts());
        Ok(())
    }

    // Boxed, because there may be ten thousand idle sessions, and a future has the size of its
    // largest state.
    async fn run(mut self: Box<Self>) {
        let mut view = self.worker().view();
        let miss = loop {
            match self.step(&mut view).await {
                Ok(_) if !notices::end(&self.left.session) => return,
                Ok((connection, again)) => {
                    self.worker().tally().moved.add(u64::from(self.moved));
                    return self.left.start(connection, again, true);
                }
                Err(Miss::Changed) => {}
                Err(miss) => break miss,
            }
        };
        // The client would read an error as the rest of a reply of which it has taken a part.
        let is_told = matches!(miss, Miss::TurnedAway(_) | Miss::Over(End::Drained));
        if is_told && Box::pin(self.send_owed()).await.is_err() {
            return;
        }
        match miss {
            Miss::TurnedAway(reason) => self.left.session.turn_away(&reason),
            Miss::Over(end) if end != End::Master => self.left.session.close(end),
            // The settings of a session cannot be handed to the other proxy either.
            _ => tracing::debug!("the master's close is passed on"),
        }
    }

    /// Reads the route once, and waits for a change.
    async fn step(&mut self, view: &mut watch::Receiver<View>) -> Result<Next, Miss> {
        self.judge().map_err(cut)?;
        let now = view.borrow_and_update().clone();
        if now.current.generation != self.left.generation {
            // This worker has not read the newest route yet.
            return Err(view.changed().await.map_or(GONE, |()| Miss::Changed));
        }
        if let Route::Refuse { reason } = &now.current.route {
            return Err(Miss::TurnedAway(reason.clone()));
        }
        if self.worker().is_draining() && !self.left.parted.is_owed() {
            return Err(Miss::Over(End::Drained));
        }
        if self.closed_by == Some(self.left.generation) {
            return Err(Box::pin(self.doubt(&now, view)).await);
        }
        if !self.wants {
            return Err(self.idle(view).await);
        }
        Box::pin(self.go_on(view)).await
    }

    /// Called if the master that closed the session is still the current one.
    async fn doubt(&mut self, now: &View, view: &mut watch::Receiver<View>) -> Miss {
        let (Route::Forward { master, .. } | Route::Held { master, .. }) = now.current.route else {
            return Miss::Over(End::Master);
        };
        if now.probe != 0 {
            self.alive_since = None;
            return self.wait(view).await;
        }
        let Some(since) = self.alive_since else {
            let (worker, generation) = (self.worker().clone(), self.left.generation);
            let alive = tokio::select! {
                biased;
                miss = self.wait(view) => return miss,
                alive = Master::new(&worker, generation).is_alive(master) => alive,
            };
            self.alive_since = alive.then(Instant::now);
            return Miss::Changed;
        };
        let waited = tokio::time::timeout_at(since + NOTICE, self.wait(view)).await;
        waited.unwrap_or(Miss::Over(End::Master))
    }

    /// Waits like a held client if there is something to send, otherwise until there is.
    async fn wait(&mut self, view: &mut watch::Receiver<View>) -> Miss {
        if !self.wants {
            return self.idle(view).await;
        }
        self.waited.hold(&self.left.session, view, NoMaster::Closed).await
    }

    /// Waits, without a limit, until the client sends something or the route changes.
    async fn idle(&mut self, view: &mut watch::Receiver<View>) -> Miss {
        // The relay may have consumed the readiness of the socket, so the first read does not wait
        // for it.
        let mut first = Some(socket::peek_now(&self.left.session.client));
        let sent = poll_fn(|cx| match first.take() {
            Some(Ok(sent)) => Poll::Ready(sent > 0),
            Some(Err(error)) if !socket::is_retry(&error) => Poll::Ready(false),
            _ => {
                let peeked = self.left.session.client.poll_peek(cx, &mut ReadBuf::new(&mut [0]));
                peeked.map(|peeked| matches!(peeked, Ok(1..)))
            }
        });
        let listed = describing(&self.left.session, false);
        tokio::select! {
            biased;
            changed = view.changed() => changed.map_or(GONE, |()| Miss::Changed),
            sent = sent => {
                self.wants = sent;
                if sent { Miss::Changed } else { GONE }
            }
            never = listed => match never {},
        }
    }

    /// Gets a connection to the master that is prepared for this session.
    async fn go_on(&mut self, view: &mut watch::Receiver<View>) -> Result<Next, Miss> {
        let (connection, generation) =
            session::connect(&self.left.session, view, &mut self.waited).await?;
        if self.judge().is_err() || self.left.generation != generation {
            return Err(Miss::Changed);
        }
        let (worker, session) = (self.worker().clone(), &self.left.session);
        let limit = self.waited.rest(worker.shared().settings.hold_timeout);
        let master = Master::new(&worker, generation);
        let prepare = master.prepare(connection, &session.ledger, self.moved, limit);
        let prepared = self.waited.during(session, pin!(prepare)).await?;
        let connection = match prepared {
            Ok(connection) => connection,
            Err(Failed::Outdated | Failed::Closed) => return Err(Miss::Changed),
            Err(Failed::Denied) => return Err(cut(Why::Refused)),
            Err(Failed::Cut(why)) => return Err(cut(why)),
            Err(Failed::Busy) => {
                let waited = tokio::time::timeout(AGAIN, self.wait(view)).await;
                return Err(waited.unwrap_or(Miss::Changed));
            }
        };
        if self.moved {
            self.left.session.ledger.moved();
        }
        let Connection::Own(own) = &connection else { return Ok((connection, Vec::new())) };
        // There must be no await between the check of the master and this point.
        let again = match self.left.session.ledger.again(worker.millis()) {
            // A hold does not stop what is sent at once.
            Some(Again::Request(mut request)) => {
                let sent = socket::send(own, &request).map_err(|_| cut(Why::Outstanding))?;
                worker.tally().up.add(sent as u64);
                request.split_off(sent)
            }
            Some(Again::Reply(reply)) => {
                self.left.owed = [&self.left.owed, reply].concat().into_boxed_slice();
                Vec::new()
            }
            None => Vec::new(),
        };
        Ok((connection, again))
    }

    /// Sends the replies that the client has not taken yet.
    async fn send_owed(&self) -> std::io::Result<()> {
        let (client, mut rest) = (&self.left.session.client, &self.left.owed[..]);
        while !rest.is_empty() {
            client.writable().await?;
            let sent = socket::send(client, rest)?;
            self.worker().tally().down.add(sent as u64);
            rest = rest.get(sent..).unwrap_or_default();
        }
        Ok(())
    }
}

fn cut(why: Why) -> Miss {
    Miss::Over(End::Cut(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_future<A, F>(_: fn(A) -> F) -> usize {
        size_of::<F>()
    }

    /// After a change of master there are as many of these as there are idle clients.
    #[test]
    fn a_session_that_waits_is_small() {
        let size = size_of_future(Detached::run) + size_of::<Detached>();
        assert!(size <= 720, "{size} bytes");
    }
}
