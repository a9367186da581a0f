//! The session of a client: what moves from task to task when it gets a master, loses it, or gets a connection of its own.

use std::rc::Rc;

use hive_election::Time;
use tokio::net::TcpStream;
use tokio::task::spawn_local;

use super::relay::Relay;
use super::shared::PooledTask;
use crate::back;
use crate::back::{DedicatedReason, Upstream};
use crate::ledger::SessionState;
use crate::worker::{ClientSlot, Worker};

/// The session of a client, with or without a master.
pub(crate) struct Session {
    /// The connection of the client.
    pub(crate) client: TcpStream,
    /// The client's place at the worker.
    pub(crate) slot: ClientSlot,
    /// The session state.
    pub(crate) state: SessionState,
    /// When the last reply was released, since [`crate::ProxySettings::origin`]; 0 if there was
    /// none.
    pub(crate) last_reply_at: Time,
}

impl Session {
    /// The session of a client that has sent nothing yet.
    pub(crate) fn new(client: TcpStream, slot: ClientSlot) -> Session {
        Session { client, slot, state: SessionState::default(), last_reply_at: Time(0) }
    }

    pub(crate) fn worker(&self) -> &Rc<Worker> {
        self.slot.worker()
    }

    /// Reports to the worker after a turn with a master: whether replies are outstanding, which scripts are used, and what a
    /// list of clients shows. `upstream`: its own connection.
    pub(super) fn report_to_worker(&mut self, upstream: Option<&TcpStream>) {
        self.slot.set_busy(!self.state.is_idle());
        let (worker, task_id) = (self.slot.worker(), self.slot.task_id());
        if worker.is_listing() {
            worker.list_session(self, upstream);
        }
        let has_new = self.state.take_has_new_scripts();
        if has_new || !self.state.scripts().is_empty() {
            back::report_scripts(worker, task_id, &self.state, has_new);
        }
    }
}

/// A session without a master: what remains when a relay loses its master.
///
/// No data is in transit: released requests were sent, and all replies of the master are here or at the client.
pub(crate) struct WaitingSession {
    pub(crate) session: Session,
    /// The generation of its last master.
    pub(crate) generation: u64,
    /// Data from the client that the session state has not released.
    pub(crate) unsent_requests: Vec<u8>,
    /// Replies that the session state has released and the client has not taken.
    pub(crate) unsent_replies: Box<[u8]>,
    /// Why it has no master.
    pub(crate) reason: ReconnectReason,
}

impl WaitingSession {
    /// A new client, before it uses the master of this generation.
    pub(super) fn new(session: Session, generation: u64) -> WaitingSession {
        let (unsent_requests, unsent_replies) = Default::default();
        WaitingSession {
            session,
            generation,
            unsent_requests,
            unsent_replies,
            reason: ReconnectReason::New,
        }
    }

    /// Runs the session on this connection, in a new task. `again`: requests that the session state already includes,
    /// which are sent first. `unread`: the client may have sent data for which the runtime will not report readiness again.
    pub(super) fn start(self, upstream: Upstream, retry: Vec<u8>, force_read: bool) {
        match upstream {
            Upstream::Dedicated(stream) => {
                drop(spawn_local(Relay::new(self, stream, retry, force_read)))
            }
            Upstream::Shared(pool_handle) => {
                drop(spawn_local(PooledTask::new(self, pool_handle, force_read)))
            }
        }
    }
}

/// Why a session has no master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReconnectReason {
    /// It has not had one yet.
    New,
    /// The route has changed.
    MasterChanged,
    /// In a switchover the old master did not execute a request. The new one may.
    NotExecuted,
    /// The master closed the connection, or it broke, with no request outstanding. If the master
    /// has failed, the route will change soon. Otherwise the master wanted to disconnect this
    /// client, which has to be closed.
    UpstreamLost,
    /// It needs another connection to this master: its own, if there is a reason.
    SwitchUpstream(Option<DedicatedReason>),
    /// The reply to a request is too large for a shared connection. The request has to be sent again.
    ReplyTooLarge,
}

impl ReconnectReason {
    /// Whether the master is not the reason.
    pub(crate) fn is_same_master(self) -> bool {
        matches!(self, ReconnectReason::SwitchUpstream(_) | ReconnectReason::ReplyTooLarge)
    }

    /// Whether the client waits for a reply, or will as soon as its data is sent.
    pub(crate) fn expects_reply(self) -> bool {
        self == ReconnectReason::NotExecuted || self.is_same_master()
    }
}
