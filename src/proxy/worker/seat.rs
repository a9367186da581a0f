//! A client's place at a worker.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use tokio::net::TcpStream;

use super::{Flag, Worker};
use crate::back::Own;
use crate::front::meter::Meter;
use crate::front::{Session, accept, session};

/// The slot of a session that has no master.
const NO_SLOT: u32 = u32::MAX;

/// Where clients arrive: at the write port or the read port.
pub(crate) struct Door {
    pub(super) worker: Rc<Worker>,
    pub(super) visitors: bool,
}

impl Door {
    /// Assigns a client that was accepted on this thread to a worker.
    pub(crate) fn receive(self: &Rc<Door>, client: TcpStream) {
        let (shared, desk) = (&*self.worker.shared, self.worker.desk());
        shared.tally.accepted.fetch_add(1, Ordering::Relaxed);
        let is_here = accept::least_loaded(shared).is_some_and(|least| std::ptr::eq(least, desk));
        if is_here && accept::seat(shared, desk, false) {
            return self.admit(Ok(client));
        }
        // This only fails while the runtime shuts down, which closes the socket.
        match client.into_std() {
            Ok(client) if is_here => accept::turn_away(client, shared, desk),
            Ok(client) => accept::place(client, shared, false),
            Err(_) => {}
        }
    }

    /// Serves a client that is already included in the counters.
    pub(super) fn admit(self: &Rc<Door>, client: io::Result<TcpStream>) {
        let meter = Meter::new(self.worker.now());
        let (slot, busy) = (Cell::new(NO_SLOT), Cell::new(false));
        let seat = Seat(Box::new(Place { door: self.clone(), meter, slot, busy }));
        if let Ok(client) = client {
            tokio::task::spawn_local(session::serve(Session::new(client, seat)));
        }
    }
}

/// The place of one client at a worker. The client is counted while this value exists. It is one
/// pointer in size, because the memory of a task grows in steps of 128 bytes.
pub(crate) struct Seat(Box<Place>);

struct Place {
    door: Rc<Door>,
    meter: Meter,
    slot: Cell<u32>,
    /// The worker counts this session among those with outstanding replies.
    busy: Cell<bool>,
}

impl Seat {
    pub(crate) fn worker(&self) -> &Rc<Worker> {
        &self.0.door.worker
    }

    /// What is measured of this client.
    pub(crate) fn meter(&self) -> &Meter {
        &self.0.meter
    }

    /// The number by which the worker wakes the session, while it has a master.
    pub(crate) fn slot(&self) -> u32 {
        self.0.slot.get()
    }

    /// The session has a master: its task is woken when the route changes. Further calls do nothing.
    #[inline]
    pub(crate) fn enrol(&self, waker: &Waker) {
        if self.slot() == NO_SLOT {
            let worker = self.worker();
            self.0.slot.set(worker.relays.borrow_mut().enrol(waker.clone(), self.is_visitor()));
            worker.tally().attached.add(1);
            worker.tally().linked.add(self.has_own().into());
        }
    }

    /// Undoes [`Seat::enrol`].
    pub(crate) fn leave(&self) {
        self.be_busy(false);
        let worker = self.worker();
        if worker.relays.borrow_mut().leave(self.0.slot.replace(NO_SLOT)) {
            worker.tally().attached.take_one();
            if self.has_own() {
                worker.tally().linked.take_one();
            }
        }
    }

    /// Sets or clears a flag of the session, while it has a master. Returns whether the flag has changed.
    pub(crate) fn set(&self, flag: Flag, to: bool) -> bool {
        self.worker().relays.borrow_mut().set(self.slot(), flag, to)
    }

    /// Whether the session is to end as soon as it has no open requests.
    pub(crate) fn is_sent_away(&self) -> bool {
        let sent_home = || self.worker().relays.borrow().has(self.slot(), Flag::SentHome);
        self.worker().is_draining() || (self.is_visitor() && sent_home())
    }

    /// Whether replies are outstanding. A hold waits for them.
    #[inline]
    pub(crate) fn be_busy(&self, busy: bool) {
        if self.0.busy.replace(busy) != busy {
            self.worker().count_busy(busy);
        }
    }

    /// Hands the client to the other proxy of this node if there is no route here, or closes it if
    /// there is no other proxy.
    pub(crate) fn hand_over(self, client: TcpStream) {
        let worker = self.worker().clone();
        // Otherwise the client would be counted twice.
        drop(self);
        // `into_std` only fails while the runtime shuts down, which closes the socket.
        if let (Some(elsewhere), Ok(client)) = (&worker.shared.elsewhere, client.into_std()) {
            accept::place(client, elsewhere, true);
        }
    }

    /// Whether the client needs no connection of its own.
    pub(crate) fn shares(&self) -> bool {
        let shared = &self.worker().shared;
        shared.settings.share && shared.elsewhere.is_none() && !self.is_visitor() && !self.has_own()
    }

    /// The client gets its own connection, and keeps it. The first final reason stays.
    pub(crate) fn give_own(&self, why: Own) {
        let own = &self.meter().own;
        if own.replace(own.get().filter(|it| it.is_final()).or(Some(why))).is_none() {
            self.worker().tally().own.add(1);
        }
    }

    /// Whether it has one, or gets one when it needs a master.
    pub(crate) fn has_own(&self) -> bool {
        self.meter().own.get().is_some()
    }

    /// Whether the client came through the read endpoint.
    pub(crate) fn is_visitor(&self) -> bool {
        self.0.door.visitors
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let worker = self.worker();
        let tally = &worker.shared.tally;
        worker.desk().load.fetch_sub(1, Ordering::Relaxed);
        if self.has_own() {
            worker.tally().own.take_one();
        }
        tally.visitors.fetch_sub(usize::from(self.is_visitor()), Ordering::Relaxed);
        tally.clients.fetch_sub(1, Ordering::Relaxed);
        worker.shared.seats.fetch_sub(1, Ordering::Relaxed);
    }
}
