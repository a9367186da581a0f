//! A client's place at a worker.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use tokio::net::TcpStream;

use super::{TaskFlag, Worker};
use crate::back::DedicatedReason;
use crate::front::meter::ClientStats;
use crate::front::{Session, accept, session};

/// The slot of a session that has no master.
const NO_TASK_ID: u32 = u32::MAX;

/// Where clients arrive: at the write port or the read port.
pub(crate) struct ClientIntake {
    pub(super) worker: Rc<Worker>,
    pub(super) redirected: bool,
}

impl ClientIntake {
    /// Assigns a client that was accepted on this thread to a worker.
    pub(crate) fn handle_accepted(self: &Rc<ClientIntake>, client: TcpStream) {
        let (shared, handle) = (&*self.worker.shared, self.worker.handle());
        shared.counters.accepted.fetch_add(1, Ordering::Relaxed);
        let is_least_loaded =
            accept::least_loaded_worker(shared).is_some_and(|least| std::ptr::eq(least, handle));
        if is_least_loaded && accept::try_reserve_slot(shared, handle, false) {
            return self.start_session(Ok(client));
        }
        // This only fails while the runtime shuts down, which closes the socket.
        match client.into_std() {
            Ok(client) if is_least_loaded => accept::reject_client(client, shared, handle),
            Ok(client) => accept::assign_client(client, shared, false),
            Err(_) => {}
        }
    }

    /// Serves a client that is already included in the counters.
    pub(super) fn start_session(self: &Rc<ClientIntake>, client: io::Result<TcpStream>) {
        let stats = ClientStats::new(self.worker.now());
        let (task_id, busy) = (Cell::new(NO_TASK_ID), Cell::new(false));
        let slot =
            ClientSlot(Box::new(ClientSlotInner { intake: self.clone(), stats, task_id, busy }));
        if let Ok(client) = client {
            tokio::task::spawn_local(session::serve_client(Session::new(client, slot)));
        }
    }
}

/// The place of one client at a worker. The client is counted while this value exists. It is one
/// pointer in size, because the memory of a task grows in steps of 128 bytes.
pub(crate) struct ClientSlot(Box<ClientSlotInner>);

struct ClientSlotInner {
    intake: Rc<ClientIntake>,
    stats: ClientStats,
    task_id: Cell<u32>,
    /// The worker counts this session among those with outstanding replies.
    busy: Cell<bool>,
}

impl ClientSlot {
    pub(crate) fn worker(&self) -> &Rc<Worker> {
        &self.0.intake.worker
    }

    /// What is measured of this client.
    pub(crate) fn stats(&self) -> &ClientStats {
        &self.0.stats
    }

    /// The number by which the worker wakes the session, while it has a master.
    pub(crate) fn task_id(&self) -> u32 {
        self.0.task_id.get()
    }

    /// The session has a master: its task is woken when the route changes. Further calls do nothing.
    #[inline]
    pub(crate) fn register_task(&self, waker: &Waker) {
        if self.task_id() == NO_TASK_ID {
            let worker = self.worker();
            self.0
                .task_id
                .set(worker.tasks.borrow_mut().register(waker.clone(), self.is_redirected()));
            worker.counters().attached.add(1);
            worker.counters().dedicated_attached.add(self.has_dedicated().into());
        }
    }

    /// Undoes [`ClientSlot::register_task`].
    pub(crate) fn unregister_task(&self) {
        self.set_busy(false);
        let worker = self.worker();
        if worker.tasks.borrow_mut().unregister(self.0.task_id.replace(NO_TASK_ID)) {
            worker.counters().attached.decrement();
            if self.has_dedicated() {
                worker.counters().dedicated_attached.decrement();
            }
        }
    }

    /// Sets or clears a flag of the session, while it has a master. Returns whether the flag has changed.
    pub(crate) fn set_flag(&self, flag: TaskFlag, value: bool) -> bool {
        self.worker().tasks.borrow_mut().set_flag(self.task_id(), flag, value)
    }

    /// Whether the session is to end as soon as it has no open requests.
    pub(crate) fn should_drain(&self) -> bool {
        let is_evicted =
            || self.worker().tasks.borrow().has_flag(self.task_id(), TaskFlag::Evicted);
        self.worker().is_draining() || (self.is_redirected() && is_evicted())
    }

    /// Whether replies are outstanding. A hold waits for them.
    #[inline]
    pub(crate) fn set_busy(&self, busy: bool) {
        if self.0.busy.replace(busy) != busy {
            self.worker().update_busy_sessions(busy);
        }
    }

    /// Hands the client to the other proxy of this node if there is no route here, or closes it if
    /// there is no other proxy.
    pub(crate) fn redirect_to_fallback(self, client: TcpStream) {
        let worker = self.worker().clone();
        // Otherwise the client would be counted twice.
        drop(self);
        // `into_std` only fails while the runtime shuts down, which closes the socket.
        if let (Some(fallback), Ok(client)) = (&worker.shared.fallback, client.into_std()) {
            accept::assign_client(client, fallback, true);
        }
    }

    /// Whether the client needs no connection of its own.
    pub(crate) fn uses_pool(&self) -> bool {
        let shared = &self.worker().shared;
        shared.settings.shared_pool
            && shared.fallback.is_none()
            && !self.is_redirected()
            && !self.has_dedicated()
    }

    /// The client gets its own connection, and keeps it. The first final reason stays.
    pub(crate) fn set_dedicated(&self, reason: DedicatedReason) {
        let dedicated = &self.stats().dedicated;
        if dedicated
            .replace(dedicated.get().filter(|it| it.is_permanent()).or(Some(reason)))
            .is_none()
        {
            self.worker().counters().dedicated.add(1);
        }
    }

    /// Whether it has one, or gets one when it needs a master.
    pub(crate) fn has_dedicated(&self) -> bool {
        self.stats().dedicated.get().is_some()
    }

    /// Whether the client came through the read endpoint.
    pub(crate) fn is_redirected(&self) -> bool {
        self.0.intake.redirected
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        let worker = self.worker();
        let counters = &worker.shared.counters;
        worker.handle().clients.fetch_sub(1, Ordering::Relaxed);
        if self.has_dedicated() {
            worker.counters().dedicated.decrement();
        }
        counters.redirected_readers.fetch_sub(usize::from(self.is_redirected()), Ordering::Relaxed);
        counters.clients.fetch_sub(1, Ordering::Relaxed);
        worker.shared.total_clients.fetch_sub(1, Ordering::Relaxed);
    }
}
