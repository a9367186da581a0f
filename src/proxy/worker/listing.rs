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
use crate::clients::{ClientInfo, ClientListing, ClientState, ListRequest};
use crate::front::Session;

/// The list that is being made.
#[derive(Default)]
pub(super) struct ListingState {
    /// A list is being made.
    running: Cell<bool>,
    limit: Cell<usize>,
    collected: RefCell<CollectedClients>,
    /// One list at a time.
    lock: Mutex<()>,
}

#[derive(Default)]
struct CollectedClients {
    list: ClientListing,
    /// The slots whose clients it includes.
    task_ids: BTreeSet<u32>,
}

impl ListingState {
    /// Adds the client of this slot to the list, unless it is included.
    fn add(&self, task_id: u32, client: impl FnOnce() -> Option<ClientInfo>) {
        let mut collected = self.collected.borrow_mut();
        if collected.task_ids.insert(task_id)
            && let Some(client) = client()
        {
            collected.list.push(client, self.limit.get());
        }
    }
}

impl Worker {
    /// Makes a list, while sessions continue.
    pub(super) async fn list_clients(self: Rc<Worker>, request: ListRequest) {
        let _guard = self.listing.lock.lock().await;
        self.listing.limit.set(request.limit);
        self.listing.running.set(true);
        let mut next = Some(0);
        while let Some(from) = next {
            next = self.tasks.borrow().wake_batch_from(from, |_| true);
            yield_now().await;
        }
        // Tasks run in the order in which they were woken, so all of them have had their turn.
        self.listing.running.set(false);
        // The client of the list may have disconnected.
        let _ = request.reply_to.send(self.listing.collected.take().list);
    }

    /// The time since [`crate::ProxySettings::origin`].
    pub(crate) fn now(&self) -> Time {
        Time(self.shared.settings.origin.elapsed().as_micros() as u64)
    }

    /// Whether sessions have to describe themselves now.
    #[inline]
    pub(crate) fn is_listing(&self) -> bool {
        self.listing.running.get()
    }

    /// Adds a client with a master to the list. `upstream`: its own connection.
    pub(crate) fn list_session(&self, session: &Session, upstream: Option<&TcpStream>) {
        let task_id = session.slot.task_id();
        let held = self.tasks.borrow().is_held(task_id).then_some(ClientState::Held);
        self.listing.add(task_id, || {
            let client = ClientInfo::from_session(session, held)?;
            let upstream = upstream.and_then(|upstream| upstream.local_addr().ok());
            Some(ClientInfo { upstream, ..client })
        });
    }

    /// The state of a client without a relay that needs a master.
    fn state_without_master(&self) -> ClientState {
        let view = self.route_tx.borrow();
        match view.active.route {
            Route::Forward { .. } if view.probe_id == 0 && self.shared.gate.is_open() => {
                ClientState::Connecting
            }
            _ => ClientState::Held,
        }
    }
}

/// Never ends, and includes a client without a relay in lists meanwhile. `wants`: it needs a master now.
pub(crate) fn list_while_waiting(
    session: &Session,
    needs_upstream: bool,
) -> impl Future<Output = Infallible> {
    let mut registration = None;
    poll_fn(move |cx| {
        let worker = session.worker();
        let task_id = registration
            .get_or_insert_with(|| TaskRegistration::new(worker, cx.waker().clone()))
            .task_id;
        if worker.is_listing() {
            let state =
                if needs_upstream { worker.state_without_master() } else { ClientState::Waiting };
            let client = || ClientInfo::from_session(session, Some(state));
            worker.listing.add(task_id, client);
        }
        Poll::Pending
    })
}

/// The slot of a client without a relay.
struct TaskRegistration<'a> {
    worker: &'a Worker,
    task_id: u32,
}

impl TaskRegistration<'_> {
    fn new(worker: &Worker, waker: Waker) -> TaskRegistration<'_> {
        TaskRegistration { worker, task_id: worker.tasks.borrow_mut().register(waker, false) }
    }
}

impl Drop for TaskRegistration<'_> {
    fn drop(&mut self) {
        self.worker.tasks.borrow_mut().unregister(self.task_id);
    }
}
