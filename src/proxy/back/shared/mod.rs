//! Connections that sessions share (`--pool-mode shared`).
//!
//! Redis needs far less time for requests that arrive together. So ordinary requests of all clients of a worker with
//! the same login, database and protocol version travel on two connections, one for requests that only read and one
//! for all others: a master that pauses writes still answers the first.
//!
//! The first request of a client without a login travels with those of other new clients: Redis may need a login now.
//!
//! ```text
//! front/shared.rs: clients --pieces--> line.rs: a batch each turn (wire.rs) --------------> master
//!                                  --> setups.rs: HELLO, AUTH, SELECT, one client at a time ->
//! ```

mod line;
mod setups;
mod wire;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use hive_election::{Route, Time};
use line::{Group, Line, Member};
use setups::Setups;
pub(super) use setups::take_over;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::talk::Asks;
use super::{Connection, Failed, Master, Own};
use crate::commands::Kind;
use crate::front::Guest;
use crate::ledger::Ledger;
use crate::socket;

/// Maximum number of shared connections of a worker: two for each login, database and protocol version.
const LINES_MAX: usize = 128;
/// How long the shared connections count as busy after a batch. Clients that send one request after the other need
/// less, also if the master is in another data centre.
const BUSY: Duration = Duration::from_millis(5);
/// Pause before the next try, if the master serves no new connection.
const AGAIN: Duration = Duration::from_millis(100);

/// A session's place on the shared connections.
pub(crate) struct Share {
    /// The sessions with which it shares connections.
    group: Option<Member>,
    /// A connection that is as if only this client had used it: its own, or the one on which the last piece has set up the
    /// session, until it is known whether others may use that one.
    own: Option<Box<TcpStream>>,
}

impl Share {
    pub(super) fn new(own: Option<TcpStream>) -> Share {
        Share { group: None, own: own.map(Box::new) }
    }

    /// Sends the client's piece: with the next batch, or alone if it sets up the session. `is_new`: Redis has not yet
    /// decided whether the client needs a login.
    ///
    /// # Errors
    ///
    /// The session has to get its own connection.
    pub(crate) fn send(
        &mut self,
        master: Master<'_>,
        guest: &Rc<Guest>,
        kind: Kind,
        ledger: &Ledger,
        is_new: bool,
    ) -> Result<(), Own> {
        if kind == Kind::Setup {
            self.group = None;
            setups::send(master, guest.clone());
            return Ok(());
        }
        if self.group.is_none() {
            self.group = master.pool().join(master, ledger, is_new);
        }
        let reads = kind == Kind::Read;
        let group = self.group.as_ref().filter(|it| reads || !it.only_reads.get());
        master.pool().line(master, group.ok_or(Own::Login)?, reads).queue.send(guest.clone());
        Ok(())
    }

    /// Redis has served the client without a login: it no longer shares with new clients.
    pub(crate) fn admit(&mut self, master: Master<'_>, ledger: &Ledger) {
        if self.group.take_if(|group| group.is_new).is_some() {
            self.group = master.pool().join(master, ledger, false);
        }
    }

    /// Whether the session has to end, because Redis closed a connection and refuses the login now.
    pub(crate) fn is_refused(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.refused.get())
    }

    /// Keeps the connection on which the last piece has set up the session.
    pub(crate) fn keep(&mut self, stream: TcpStream) {
        self.own = Some(Box::new(stream));
    }

    /// Lets other clients set up their sessions on that connection.
    pub(crate) fn give_back(&mut self, master: Master<'_>, guest: &Rc<Guest>, ledger: &Ledger) {
        if let Some(stream) = self.own.take() {
            master.pool().setups.keep(*stream, master.generation, guest, ledger);
        }
    }

    /// Undoes [`Share::give_back`], if no other client has used the connection since.
    pub(crate) fn take_back(&mut self, master: Master<'_>, guest: &Rc<Guest>) {
        self.own = master.pool().setups.take_back(master.generation, guest).map(Box::new);
    }

    /// The session leaves. If it `goes_alone`, returns the connection that only this client has used.
    pub(crate) fn leave(&mut self, goes_alone: bool) -> Option<Connection> {
        // Redis may have closed it (`timeout`).
        let own = self.own.take_if(|own| goes_alone && socket::is_quiet(own));
        self.own.iter().for_each(|unused| socket::reset_on_close(unused));
        own.map(|own| Connection::Own(*own))
    }
}

/// The shared connections of a worker.
#[derive(Default)]
pub(super) struct Pool {
    lines: RefCell<Vec<Rc<Line>>>,
    /// Sessions keep their group while Redis has closed its connections.
    groups: RefCell<Vec<Weak<Group>>>,
    setups: Setups,
    /// When a batch was last sent.
    sent: Cell<Time>,
}

impl Pool {
    /// Finds the sessions with which this one may share connections. `None`: there are too many users and databases.
    fn join(&self, master: Master<'_>, ledger: &Ledger, is_new: bool) -> Option<Member> {
        let new = Group::new(master.generation, ledger, is_new);
        let mut groups = self.groups.borrow_mut();
        groups.retain(|group| group.strong_count() > 0);
        if let Some(group) = groups.iter().filter_map(Weak::upgrade).find(|it| it.serves(&new)) {
            return Some(Member::new(group));
        }
        let mut lines = self.lines.borrow_mut();
        lines.retain(|line| line.queue.is_open() && line.group.generation == master.generation);
        if lines.len() + 2 > LINES_MAX {
            let unused = lines.extract_if(.., |line| !line.group.is_used());
            unused.for_each(|line| line.queue.close());
        }
        if lines.len() + 2 > LINES_MAX {
            return None;
        }
        let group = Rc::new(new);
        groups.push(Rc::downgrade(&group));
        if !is_new {
            // Both at once: Redis may refuse the login later.
            lines.extend([true, false].map(|reads| Line::open(master, &group, reads)));
        }
        Some(Member::new(group))
    }

    /// The open connection of this group for such requests.
    fn find(&self, group: &Rc<Group>, reads: bool) -> Option<Rc<Line>> {
        let is_meant = |line: &&Rc<Line>| {
            Rc::ptr_eq(&line.group, group) && line.reads == reads && line.queue.is_open()
        };
        self.lines.borrow().iter().find(is_meant).cloned()
    }

    /// The same, opened if there is none.
    fn line(&self, master: Master<'_>, group: &Rc<Group>, reads: bool) -> Rc<Line> {
        self.find(group, reads).unwrap_or_else(|| {
            let (line, mut lines) = (Line::open(master, group, reads), self.lines.borrow_mut());
            lines.retain(|line| line.queue.is_open());
            lines.push(line.clone());
            line
        })
    }

    pub(super) fn is_busy(&self, now: Time) -> bool {
        now.since(self.sent.get()) < BUSY
    }

    pub(super) fn outdated(&self) {
        self.lines.borrow().iter().for_each(|line| line.queue.wake());
    }
}

impl<'a> Master<'a> {
    fn pool(self) -> &'a Pool {
        &self.worker.back.pool
    }

    /// Opens a connection that belongs to no client, and sends these requests. None may fail.
    ///
    /// # Errors
    ///
    /// [`Failed::Outdated`] also while there is no master.
    async fn open(self, requests: Asks<'_>) -> Result<TcpStream, Failed> {
        let Route::Forward { master: addr, .. } = self.worker.view.borrow().current.route else {
            return Err(Failed::Outdated);
        };
        let Ok(stream) = self.unless_outdated(socket::connect(addr)).await? else {
            self.is_silent();
            return Err(Failed::Outdated);
        };
        match requests {
            (_, 0) => self.greet(&stream).await?,
            _ => self.ask(&stream, requests).await?,
        }
        Ok(stream)
    }

    /// Tries this again while the master closes new connections or is too busy for them, until `--hold-timeout` has passed
    /// since then. Clients that wait for the same connection need no other one.
    async fn insist<T>(
        self,
        since: Instant,
        attempt: impl AsyncFn() -> Result<T, Failed>,
    ) -> Result<T, Failed> {
        let until = since + self.worker.shared().settings.hold_timeout;
        loop {
            match attempt().await {
                Err(Failed::Closed | Failed::Busy) if Instant::now() < until => {
                    tokio::time::sleep(AGAIN).await;
                }
                done => return done,
            }
        }
    }
}
