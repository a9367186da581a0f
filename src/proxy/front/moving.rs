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

use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::notices;
use super::parted::{Leftover, Parted};
use super::relay::Relay;
use super::session::{self, Held, Leave, Looked, Waited};
use super::shared::Sharer;
use crate::election::Route;
use crate::proxy::back::replay::Failed;
use crate::proxy::ledger::{Again, Change, Why};
use crate::proxy::socket;
use crate::proxy::worker::{View, Worker, describing, listed};

/// How long the route may take to change after a master closed an idle connection and still
/// answers. Then it has not crashed (CLIENT KILL, `timeout`, too many clients), and the client is
/// closed too.
const NOTICE: Duration = Duration::from_millis(50);
/// Pause before the next try, if the master serves no new connection.
const AGAIN: Duration = Duration::from_millis(250);

/// Keeps the client of a session until the session can continue, or closes it. The connection to
/// the old master is already closed.
pub(in crate::proxy) fn outlive(leftover: Leftover) {
    let mut session = Detached::new(leftover);
    if session.closed_by.is_some() && !session.may_move() {
        return;
    }
    match session.judge() {
        Ok(()) => {
            tokio::task::spawn_local(Box::new(session).run());
        }
        Err(why) => session.cut(why),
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

/// How the wait ends.
enum End {
    /// The session continues with this master, which first receives these bytes.
    To(TcpStream, Vec<u8>),
    /// It continues on shared connections.
    Shared,
    /// The client has closed or reset the connection.
    Gone,
    /// The client is closed, because the master closed its connection.
    Closed,
    Cut(Why),
    Leave(Leave),
}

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

    fn cut(self, why: Why) {
        self.worker().count_cut(why);
        socket::reset_on_close(&self.left.session.client);
    }

    // Boxed, because there may be ten thousand idle sessions, and a future has the size of its
    // largest state.
    async fn run(mut self: Box<Self>) {
        let mut view = self.worker().view();
        let end = loop {
            if let Some(end) = self.step(&mut view).await {
                break end;
            }
        };
        if matches!(end, End::Shared | End::To(..)) && !notices::end(&self.left.session) {
            return;
        }
        match end {
            End::Shared => {
                self.count_moved();
                tokio::task::spawn_local(Sharer::resume(self.left, None));
            }
            End::To(master, again) => {
                let generation = self.left.generation;
                self.count_moved();
                tokio::task::spawn_local(Relay::resume(self.left, again, master, generation));
            }
            End::Closed => tracing::debug!("the master's close is passed on"),
            End::Gone => {}
            End::Cut(why) => self.cut(why),
            End::Leave(how) => Box::pin(self.leave(how)).await,
        }
    }

    /// Closes the client, after the rest of a reply of which it has taken a part: it would read an error as that rest.
    async fn leave(&self, how: Leave) {
        if self.tell(&self.left.owed).await.is_ok() {
            session::leave(&self.left.session.client, &self.left.session.seat, how).await;
        }
    }

    fn count_moved(&self) {
        self.worker().tally().moved.add(u64::from(self.moved));
    }

    /// Reads the route once, and waits for a change.
    async fn step(&mut self, view: &mut watch::Receiver<View>) -> Option<End> {
        if let Err(why) = self.judge() {
            return Some(End::Cut(why));
        }
        let now = view.borrow_and_update().clone();
        if now.current.generation != self.left.generation {
            // This worker has not read the newest route yet.
            return view.changed().await.err().map(|_| End::Gone);
        }
        if let Route::Refuse { reason } = &now.current.route {
            return Some(End::Leave(Leave::TurnedAway(reason.clone())));
        }
        if self.worker().is_draining() && !self.left.parted.is_owed() {
            return Some(End::Leave(Leave::Drained));
        }
        if self.closed_by == Some(self.left.generation) {
            return Box::pin(self.doubt(&now, view)).await;
        }
        if !self.wants {
            return self.idle(view).await;
        }
        let gone_on = Box::pin(self.go_on(view)).await;
        gone_on.map_or_else(|end| end, |(master, again)| Some(End::To(master, again)))
    }

    /// Called if the master that closed the session is still the current one.
    async fn doubt(&mut self, now: &View, view: &mut watch::Receiver<View>) -> Option<End> {
        let (Route::Forward { master, .. } | Route::Held { master, .. }) = now.current.route else {
            return Some(End::Closed);
        };
        let worker = self.worker().clone();
        if now.probe != 0 {
            self.alive_since = None;
            return self.wait(view).await;
        }
        let Some(since) = self.alive_since else {
            let generation = self.left.generation;
            let alive = tokio::select! {
                biased;
                end = self.wait(view) => return end,
                alive = worker.is_alive(generation, master) => alive,
            };
            self.alive_since = alive.then(Instant::now);
            return None;
        };
        let waited = tokio::time::timeout_at(since + NOTICE, self.wait(view)).await;
        waited.unwrap_or(Some(End::Closed))
    }

    /// Waits like a held client if there is something to send, otherwise until there is.
    async fn wait(&mut self, view: &mut watch::Receiver<View>) -> Option<End> {
        if !self.wants {
            return self.idle(view).await;
        }
        let held = session::hold(&self.left.session, view, &mut self.waited);
        let held = listed(&self.left.session, pin!(held)).await;
        match held {
            Held::Changed => None,
            Held::Gone => Some(End::Gone),
            Held::TooLong => {
                let reason = "the master closed and takes no connections (redis-hive)".to_owned();
                Some(End::Leave(Leave::TurnedAway(reason)))
            }
        }
    }

    /// Waits, without a limit, until the client sends something or the route changes.
    async fn idle(&mut self, view: &mut watch::Receiver<View>) -> Option<End> {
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
            changed = view.changed() => changed.err().map(|_| End::Gone),
            sent = sent => {
                self.wants = sent;
                (!sent).then_some(End::Gone)
            }
            never = listed => match never {},
        }
    }

    /// Connects to the master, and prepares the connection for this session.
    ///
    /// # Errors
    ///
    /// The end of the session, or `None` to check again.
    async fn go_on(
        &mut self,
        view: &mut watch::Receiver<View>,
    ) -> Result<(TcpStream, Vec<u8>), Option<End>> {
        let looked = session::look(&self.left.session, view, &mut self.waited);
        let looked = listed(&self.left.session, pin!(looked)).await;
        let (master, generation) = match looked {
            Looked::Shared(generation) => {
                if self.judge().is_err() || self.left.generation != generation {
                    return Err(None);
                }
                if self.moved {
                    self.left.session.ledger.moved();
                }
                return Err(Some(End::Shared));
            }
            Looked::Master(master, generation) => (master, generation),
            Looked::Changed => return Err(None),
            Looked::Gone => return Err(Some(End::Gone)),
            Looked::Over(how) => return Err(Some(End::Leave(how))),
            // The settings of a session cannot be handed to the other proxy.
            Looked::Elsewhere => return Err(Some(End::Closed)),
        };
        if self.judge().is_err() || self.left.generation != generation {
            return Err(None);
        }
        let worker = self.worker().clone();
        let ledger = &self.left.session.ledger;
        let prepare = async {
            let prepare = worker.pool.prepare(master, &worker, generation, ledger, self.moved);
            listed(&self.left.session, pin!(prepare)).await
        };
        let rest = self.waited.rest(worker.shared().settings.hold_timeout);
        let prepared = tokio::select! {
            biased;
            () = session::gone(&self.left.session.client), if self.waited.any() => {
                return Err(Some(End::Gone));
            }
            _ = view.wait_for(|view| view.current.generation != generation) => {
                return Err(None);
            }
            prepared = tokio::time::timeout(rest, prepare) => {
                prepared.unwrap_or(Err(Failed::Cut(Why::Refused)))
            }
        };
        if !worker.may_ask(generation) {
            return Err(None);
        }
        let master = match prepared {
            Ok(master) => master,
            Err(Failed::Outdated) => return Err(None),
            Err(Failed::Denied) => return Err(Some(End::Cut(Why::Refused))),
            Err(Failed::Busy) => {
                let waited = tokio::time::timeout(AGAIN, self.wait(view)).await;
                return Err(waited.unwrap_or(None));
            }
            Err(Failed::Cut(why)) => return Err(Some(End::Cut(why))),
            Err(Failed::Closed) => {
                // The view is changed below, so it must not be borrowed then.
                let current = view.borrow().current.clone();
                if let Route::Forward { master, .. } = current.route {
                    worker.master_is_silent(generation, master);
                }
                return Err(None);
            }
        };
        if self.moved {
            self.left.session.ledger.moved();
        }
        // There must be no await between the check of the master and this point.
        let again = match self.left.session.ledger.again(worker.millis()) {
            Some(Again::Request(request)) => self.begin(&master, request)?,
            Some(Again::Reply(reply)) => {
                self.left.owed = [&self.left.owed, reply].concat().into_boxed_slice();
                Vec::new()
            }
            None => Vec::new(),
        };
        Ok((master, again))
    }

    /// Sends what can be sent at once, which a hold no longer stops. Returns the rest.
    fn begin(&self, master: &TcpStream, mut request: Vec<u8>) -> Result<Vec<u8>, Option<End>> {
        let sent = socket::send(master, &request).map_err(|_| End::Cut(Why::Outstanding))?;
        self.worker().tally().up.add(sent as u64);
        Ok(request.split_off(sent))
    }

    /// Sends a reply to the client.
    async fn tell(&self, mut reply: &[u8]) -> Result<(), Option<End>> {
        while !reply.is_empty() {
            self.left.session.client.writable().await.map_err(|_| End::Gone)?;
            let sent = socket::send(&self.left.session.client, reply).map_err(|_| End::Gone)?;
            self.worker().tally().down.add(sent as u64);
            reply = reply.get(sent..).unwrap_or_default();
        }
        Ok(())
    }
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
