//! The session of a client: what moves from task to task when it gets a master, loses it, or gets a connection of its own.

use std::rc::Rc;

use hive_election::Time;
use tokio::net::TcpStream;
use tokio::task::spawn_local;

use super::relay::Relay;
use super::shared::Sharer;
use crate::back;
use crate::back::{Connection, Own};
use crate::ledger::Ledger;
use crate::worker::{Seat, Worker};

/// The session of a client, with or without a master.
pub(crate) struct Session {
    /// The connection of the client.
    pub(crate) client: TcpStream,
    /// The client's place at the worker.
    pub(crate) seat: Seat,
    /// The session state.
    pub(crate) ledger: Ledger,
    /// When the last reply was released, since [`crate::ProxySettings::origin`]; 0 if there was
    /// none.
    pub(crate) last_reply: Time,
}

impl Session {
    /// The session of a client that has sent nothing yet.
    pub(crate) fn new(client: TcpStream, seat: Seat) -> Session {
        Session { client, seat, ledger: Ledger::default(), last_reply: Time(0) }
    }

    pub(crate) fn worker(&self) -> &Rc<Worker> {
        self.seat.worker()
    }

    /// Reports to the worker after a turn with a master: whether replies are outstanding, which scripts are used, and what a
    /// list of clients shows. `upstream`: its own connection.
    pub(super) fn account(&mut self, upstream: Option<&TcpStream>) {
        self.seat.be_busy(!self.ledger.is_settled());
        let (worker, slot) = (self.seat.worker(), self.seat.slot());
        if worker.is_listing() {
            worker.list_session(self, upstream);
        }
        let is_news = self.ledger.take_script_news();
        if is_news || !self.ledger.scripts().is_empty() {
            back::report_scripts(worker, slot, &self.ledger, is_news);
        }
    }
}

/// A session without a master: what remains when a relay loses its master.
///
/// No data is in transit: released requests were sent, and all replies of the master are here or at the client.
pub(crate) struct Leftover {
    pub(crate) session: Session,
    /// The generation of its last master.
    pub(crate) generation: u64,
    /// Data from the client that the session state has not released.
    pub(crate) tail: Vec<u8>,
    /// Replies that the session state has released and the client has not taken.
    pub(crate) owed: Box<[u8]>,
    /// Why it has no master.
    pub(crate) parted: Parted,
}

impl Leftover {
    /// A new client, before it uses the master of this generation.
    pub(super) fn new(session: Session, generation: u64) -> Leftover {
        let (tail, owed) = Default::default();
        Leftover { session, generation, tail, owed, parted: Parted::New }
    }

    /// Runs the session on this connection, in a new task. `again`: requests that the session state already includes,
    /// which are sent first. `unread`: the client may have sent data for which the runtime will not report readiness again.
    pub(super) fn start(self, connection: Connection, again: Vec<u8>, unread: bool) {
        match connection {
            Connection::Own(own) => drop(spawn_local(Relay::new(self, own, again, unread))),
            Connection::Shared(share) => drop(spawn_local(Sharer::new(self, share, unread))),
        }
    }
}

/// Why a session has no master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parted {
    /// It has not had one yet.
    New,
    /// The route has changed.
    Outdated,
    /// In a switchover the old master did not execute a request. The new one may.
    Undone,
    /// The master closed the connection, or it broke, with no request outstanding. If the master
    /// has failed, the route will change soon. Otherwise the master wanted to disconnect this
    /// client, which has to be closed.
    Lost,
    /// It needs another connection to this master: its own, if there is a reason.
    Shared(Option<Own>),
    /// The reply to a request is too large for a shared connection. The request has to be sent again.
    Again,
}

impl Parted {
    /// Whether the master is not the reason.
    pub(crate) fn keeps_master(self) -> bool {
        matches!(self, Parted::Shared(_) | Parted::Again)
    }

    /// Whether the client waits for a reply, or will as soon as its data is sent.
    pub(crate) fn is_owed(self) -> bool {
        self == Parted::Undone || self.keeps_master()
    }
}
