//! Makes a list of this worker's clients: wakes their tasks a few at a time, and each describes itself.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use hive_election::{Route, Time};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::yield_now;

use super::Worker;
use crate::clients::{Ask, Client, ClientState, Listing};
use crate::front::Session;

/// The list that is being made.
#[derive(Default)]
pub(super) struct Lists {
    /// A list is being made.
    running: Cell<bool>,
    limit: Cell<usize>,
    found: RefCell<Found>,
    /// One list at a time.
    turn: Mutex<()>,
}

#[derive(Default)]
struct Found {
    listing: Listing,
    /// The slots whose clients it includes.
    seen: BTreeSet<u32>,
}

impl Lists {
    /// Adds the client of this slot to the list, unless it is included.
    fn add(&self, slot: u32, client: impl FnOnce() -> Option<Client>) {
        let mut found = self.found.borrow_mut();
        if found.seen.insert(slot)
            && let Some(client) = client()
        {
            found.listing.push(client, self.limit.get());
        }
    }
}

impl Worker {
    /// Makes a list, while sessions continue.
    pub(super) async fn list(self: Rc<Worker>, ask: Ask) {
        let _turn = self.lists.turn.lock().await;
        self.lists.limit.set(ask.limit);
        self.lists.running.set(true);
        let mut slot = Some(0);
        while let Some(from) = slot {
            slot = self.relays.borrow().wake_from(from, |_| true);
            yield_now().await;
        }
        // Tasks run in the order in which they were woken, so all of them have had their turn.
        self.lists.running.set(false);
        // The client of the list may have disconnected.
        let _ = ask.to.send(self.lists.found.take().listing);
    }

    /// The time since [`crate::ProxySettings::origin`].
    pub(crate) fn now(&self) -> Time {
        Time(self.shared.settings.origin.elapsed().as_micros() as u64)
    }

    /// Whether sessions have to describe themselves now.
    #[inline]
    pub(crate) fn is_listing(&self) -> bool {
        self.lists.running.get()
    }

    /// Adds a client with a master to the list. `upstream`: its own connection.
    pub(crate) fn list_session(&self, session: &Session, upstream: Option<&TcpStream>) {
        let slot = session.seat.slot();
        let held = self.relays.borrow().is_held(slot).then_some(ClientState::Held);
        self.lists.add(slot, || {
            let client = Client::of(session, held)?;
            let upstream = upstream.and_then(|upstream| upstream.local_addr().ok());
            Some(Client { upstream, ..client })
        });
    }

    /// The state of a client without a relay that needs a master.
    fn state_without_master(&self) -> ClientState {
        let view = self.view.borrow();
        match view.current.route {
            Route::Forward { .. } if view.probe == 0 && self.shared.gate.is_open() => {
                ClientState::Connecting
            }
            _ => ClientState::Held,
        }
    }
}

/// Never ends, and includes a client without a relay in lists meanwhile. `wants`: it needs a master now.
pub(crate) fn describing(session: &Session, wants: bool) -> impl Future<Output = Infallible> {
    let mut place = None;
    poll_fn(move |cx| {
        let worker = session.worker();
        let slot = place.get_or_insert_with(|| Place::new(worker, cx.waker().clone())).slot;
        if worker.is_listing() {
            let state = if wants { worker.state_without_master() } else { ClientState::Waiting };
            let client = || Client::of(session, Some(state));
            worker.lists.add(slot, client);
        }
        Poll::Pending
    })
}

/// The slot of a client without a relay.
struct Place<'a> {
    worker: &'a Worker,
    slot: u32,
}

impl Place<'_> {
    fn new(worker: &Worker, waker: Waker) -> Place<'_> {
        Place { worker, slot: worker.relays.borrow_mut().enrol(waker, false) }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.worker.relays.borrow_mut().leave(self.slot);
    }
}
