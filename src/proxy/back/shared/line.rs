//! The connections that sessions with the same login, database and protocol version share.

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::Instant;

use super::wire::{Queue, Wire};
use crate::back::talk::{Asks, RESET};
use crate::back::{Failed, Master};
use crate::ledger::edits::MARK;
use crate::ledger::{Ledger, Setup};
use crate::worker::Worker;

/// Finds out whether a new connection may be used without a login. (Redis refuses PING while it cannot save its data.)
const ECHO: Asks<'_> = (b"*2\r\n$4\r\nECHO\r\n$0\r\n\r\n", 1);
/// Shows people whose connection it is. Some users may not do that.
const NAME: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$7\r\nSETNAME\r\n$10\r\nredis-hive\r\n";
/// How long the route may take to change after a master closed a connection.
const NOTICE: Duration = Duration::from_millis(50);

/// What sessions have in common that share connections. Its login is that of the first one; the others sent the same,
/// and Redis accepted it.
pub(super) struct Group {
    pub(super) generation: u64,
    setup: Setup,
    has_login: bool,
    /// Its sessions have not logged in, and Redis has not yet served them. A connection that was opened before a password
    /// was set stays usable without one, so these connections are made like new ones before each batch.
    pub(super) is_new: bool,
    /// The user may not execute what `WAIT` needs after writes on these connections.
    pub(super) only_reads: Cell<bool>,
    /// The login is no longer valid.
    pub(super) refused: Cell<bool>,
    /// Number of sessions.
    sessions: Cell<usize>,
}

/// A shared connection.
pub(super) struct Line {
    pub(super) group: Rc<Group>,
    /// It carries requests that change nothing.
    pub(super) reads: bool,
    pub(super) queue: Queue,
}

impl Group {
    pub(super) fn new(generation: u64, ledger: &Ledger, is_new: bool) -> Group {
        Group {
            generation,
            setup: ledger.common(),
            has_login: ledger.has_login(),
            is_new,
            only_reads: Cell::new(false),
            refused: Cell::new(false),
            sessions: Cell::new(0),
        }
    }

    /// Whether sessions of `other` may use its connections.
    pub(super) fn serves(&self, other: &Group) -> bool {
        self.generation == other.generation
            && self.setup == other.setup
            && self.is_new == other.is_new
            && !self.refused.get()
    }

    /// Whether it has sessions.
    pub(super) fn is_used(&self) -> bool {
        self.sessions.get() > 0
    }
}

/// A session's place in a group.
pub(super) struct Member(Rc<Group>);

impl Member {
    pub(super) fn new(group: Rc<Group>) -> Member {
        group.sessions.set(group.sessions.get() + 1);
        Member(group)
    }
}

impl Deref for Member {
    type Target = Rc<Group>;

    fn deref(&self) -> &Rc<Group> {
        &self.0
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.0.sessions.set(self.0.sessions.get() - 1);
    }
}

impl Line {
    /// Opens a connection. Clients may use it at once.
    pub(super) fn open(master: Master<'_>, group: &Rc<Group>, reads: bool) -> Rc<Line> {
        let line = Rc::new(Line { group: group.clone(), reads, queue: Queue::default() });
        tokio::task::spawn_local(run(line.clone(), master.worker.clone()));
        line
    }

    /// Returns a new connection, and whether it can be used for writes.
    async fn connect(&self, master: Master<'_>) -> Result<(TcpStream, bool), Failed> {
        let group = &*self.group;
        let setup = match group.setup.1 {
            // The first requests show whether new clients need a login.
            _ if group.is_new => RESET,
            0 => ECHO,
            replies => (&group.setup.0[..], replies),
        };
        let stream = master.open(setup).await?;
        let may_write = self.reads || may_mark(master, &stream).await?;
        Ok((stream, may_write))
    }

    /// Connects, and serves clients until the connection is lost.
    ///
    /// # Errors
    ///
    /// The clients cannot use it.
    async fn serve(&self, master: Master<'_>) -> Result<(), Failed> {
        let group = &self.group;
        let connected = master.insist(Instant::now(), async || self.connect(master).await).await;
        // Clients that logged in before a password was changed keep what is open.
        let is_denied = group.has_login && matches!(connected, Err(Failed::Denied));
        if is_denied && master.pool().find(group, !self.reads).is_none() {
            group.refused.set(true);
            master.worker.wake_all();
        }
        let (stream, may_write) = connected?;
        if !may_write {
            group.only_reads.set(true);
            return Err(Failed::Denied);
        }
        let mut wire = Wire::new(&self.queue, master, stream);
        // Redis may refuse a login that it has accepted before.
        wire.may_retire = !group.has_login;
        if group.is_new {
            let (requests, replies) = RESET;
            wire.begin_batches([requests, &group.setup.0].concat(), replies + group.setup.1);
        } else {
            wire.begin_with(NAME);
        }
        wire.run().await;
        Ok(())
    }
}

async fn run(line: Rc<Line>, worker: Rc<Worker>) {
    let (group, master) = (&line.group, Master::new(&worker, line.group.generation));
    if let Err(why) = line.serve(master).await {
        return line.queue.refuse(why);
    }
    // Redis closes the connections of a deleted user. The sessions of that user must end even if they send nothing, so
    // a new connection shows whether their login is still valid.
    if group.has_login {
        tokio::time::sleep(NOTICE).await;
        if !master.is_outdated() && !group.refused.get() && group.is_used() {
            master.pool().line(master, group, line.reads);
        }
    }
}

/// Whether the user of this connection may execute [`MARK`]. While writes are paused, the answer waits as they do.
async fn may_mark(master: Master<'_>, stream: &TcpStream) -> Result<bool, Failed> {
    match master.unless_outdated(master.talk(stream).ask((MARK, 1))).await? {
        // Redis checks rights first, so any other refusal is a yes.
        Ok(_) | Err(Failed::Busy | Failed::Cut(_)) => Ok(true),
        Err(Failed::Denied) => Ok(false),
        Err(failed) => Err(failed),
    }
}
