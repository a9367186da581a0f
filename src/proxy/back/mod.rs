//! The back half: connections to the master.
//!
//! A session has its own connection, which [`replay`] prepares, or uses the shared ones (`--pool-mode shared`).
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
//!
//! This half knows a client only as a [`Guest`].

mod contact;
mod line;
pub(super) mod replay;
pub(super) mod scripts;
mod setups;
mod wire;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::net::TcpStream;

use crate::election::{Time, words};
use crate::proxy::commands::Kind;
use crate::proxy::front::Guest;
use crate::proxy::ledger::{Ledger, Why};
use crate::proxy::worker::Worker;
pub(super) use line::Member;
use line::{Group, Line};
use replay::Failed;
use setups::Setups;

/// Maximum number of shared connections of a worker: two for each login, database and protocol version.
const LINES_MAX: usize = 128;

words! {
    /// Why a session has its own connection.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Own {
        /// `--pool-mode session`, or the read endpoint.
        Mode = "own",
        /// A request that cannot share a connection.
        Command = "command",
        /// A request whose effect or reply belongs to this connection.
        Bound = "bound",
        /// Large values or long pipelines.
        Large = "large",
        /// The client reads its replies slowly.
        Slow = "slow",
        /// Redis does not serve its user on a shared connection, or there are too many users and databases.
        Login = "login",
        /// A switchover interrupted a request.
        Moved = "moved",
    }
}

impl Own {
    /// Whether the session uses only its own connection from now on. Otherwise its ordinary requests can share again.
    pub(super) fn is_final(self) -> bool {
        !matches!(self, Own::Command | Own::Moved)
    }
}

/// Why a client gets no shared connection now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// It has to wait for a master.
    NoMaster,
    /// The master has served no new connection for `--hold-timeout`.
    Busy,
    /// It needs its own.
    Own(Own),
}

/// How long the shared connections count as busy after a batch. Clients that send one request after the other need
/// less, also if the master is in another data centre.
const BUSY: Duration = Duration::from_millis(5);

/// The shared connections of a worker.
#[derive(Default)]
pub(super) struct Pool {
    lines: RefCell<Vec<Rc<Line>>>,
    /// Sessions keep their group while Redis has closed its connections.
    groups: RefCell<Vec<Weak<Group>>>,
    pub(super) setups: Setups,
    /// When a batch was last sent.
    sent: Cell<Time>,
}

impl Pool {
    /// Finds the sessions with which this one may share connections. `is_new`: Redis has not yet decided whether it
    /// needs a login.
    ///
    /// # Errors
    ///
    /// It has to get its own.
    pub(super) fn join(
        &self,
        worker: &Rc<Worker>,
        generation: u64,
        ledger: &Ledger,
        is_new: bool,
    ) -> Result<Member, Own> {
        let new = Group::new(generation, ledger, is_new);
        let mut groups = self.groups.borrow_mut();
        groups.retain(|group| group.strong_count() > 0);
        if let Some(group) = groups.iter().filter_map(Weak::upgrade).find(|it| it.serves(&new)) {
            return Ok(Member::new(group));
        }
        let mut lines = self.lines.borrow_mut();
        lines.retain(|line| line.queue.is_open() && line.group.is_of(generation));
        if lines.len() + 2 > LINES_MAX {
            let unused = lines.extract_if(.., |line| !line.group.is_used());
            unused.for_each(|line| line.queue.close());
        }
        if lines.len() + 2 > LINES_MAX {
            return Err(Own::Login);
        }
        let group = Rc::new(new);
        groups.push(Rc::downgrade(&group));
        if !is_new {
            // Both at once: Redis may refuse the login later.
            lines.extend([true, false].map(|reads| Line::open(worker, &group, reads)));
        }
        Ok(Member::new(group))
    }

    /// Sends the client's piece with the next batch.
    ///
    /// # Errors
    ///
    /// The session has to get its own connection.
    pub(super) fn send(
        &self,
        worker: &Rc<Worker>,
        group: &Rc<Group>,
        kind: Kind,
        guest: Rc<Guest>,
    ) -> Result<(), Own> {
        let reads = kind == Kind::Read;
        if !reads && group.only_reads() {
            return Err(Own::Login);
        }
        self.line(worker, group, reads).queue.send(guest);
        Ok(())
    }

    /// Whether clients are using the shared connections.
    pub(super) fn is_busy(&self, now: Time) -> bool {
        now.since(self.sent.get()) < BUSY
    }

    /// The connection of this group for such requests.
    fn line(&self, worker: &Rc<Worker>, group: &Rc<Group>, reads: bool) -> Rc<Line> {
        let mut lines = self.lines.borrow_mut();
        let is_meant = |line: &&Rc<Line>| {
            Rc::ptr_eq(&line.group, group) && line.reads == reads && line.queue.is_open()
        };
        if let Some(line) = lines.iter().find(is_meant) {
            return line.clone();
        }
        lines.retain(|line| line.queue.is_open());
        let line = Line::open(worker, group, reads);
        lines.push(line.clone());
        line
    }

    /// Whether the other connection of this one's group is open.
    fn has_other(&self, line: &Line) -> bool {
        let is_other = |it: &Rc<Line>| Rc::ptr_eq(&it.group, &line.group) && it.reads != line.reads;
        self.lines.borrow().iter().any(|it| is_other(it) && it.queue.is_open())
    }

    /// The master has closed a connection of this group. If sessions use the group, a new connection shows whether
    /// their login is still valid.
    fn check(&self, worker: &Rc<Worker>, lost: &Rc<Line>) {
        let generation = worker.shared().routes.stamp().generation();
        if lost.group.is_of(generation) && !lost.group.is_refused() && lost.group.is_used() {
            self.line(worker, &lost.group, lost.reads);
        }
    }

    /// Sends the client's piece, which sets up its session, on a connection that no other client uses meanwhile.
    pub(super) fn set_up(&self, worker: &Rc<Worker>, generation: u64, guest: Rc<Guest>) {
        setups::send(worker, generation, guest);
    }

    /// Prepares this new connection for a session. If Redis refuses a login that it has accepted before, the password has
    /// changed, and the session takes over a connection that is logged in. While a script blocks Redis, the names of the session
    /// are refused there, and it continues without them. `moved`: the session comes from another master.
    ///
    /// # Errors
    ///
    /// [`Failed`]
    pub(super) async fn prepare(
        &self,
        master: TcpStream,
        worker: &Worker,
        generation: u64,
        ledger: &Ledger,
        moved: bool,
    ) -> Result<TcpStream, Failed> {
        let replay = async |master: TcpStream, (requests, replies): setups::Requests| {
            let settings = (&requests[..], replies);
            replay::replay(&master, worker, generation, ledger, settings).await?;
            Ok(master)
        };
        let replayed = match ledger.replay() {
            // A new client may speak TLS.
            (_, 0) if !moved && ledger.was_answered() => {
                contact::greet(&master, worker, generation).await.map(|()| master)
            }
            settings => replay(master, settings).await,
        };
        let is_refused =
            matches!(replayed, Err(Failed::Denied | Failed::Busy | Failed::Cut(Why::Refused)));
        // Without a login there may be a password by now, which the client does not know.
        if moved || !is_refused || !ledger.has_login() {
            return replayed;
        }
        let Some((spare, (mut requests, replies))) = self.setups.take_over(generation, ledger)
        else {
            return replayed;
        };
        let (names, more) = ledger.names();
        requests.extend_from_slice(&names);
        replay::rename(&spare, worker, generation, (&requests, replies + more)).await?;
        Ok(spare)
    }

    /// The master has changed: closes the connections to the old one.
    pub(super) fn outdated(&self) {
        self.lines.borrow().iter().for_each(|line| line.queue.wake());
    }
}
