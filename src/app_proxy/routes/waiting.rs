//! Lets a switchover wait until the proxies beside applications hold their clients.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::RouteAckCallback;

/// How long a switchover waits for proxies to hold their clients. The leader waits for 150 ms for each node.
const HOLD_ACK_TIMEOUT: Duration = Duration::from_millis(40);

/// Whether switchovers wait for a proxy.
#[derive(Clone, Copy, Default)]
struct ProxyAckState {
    /// It has not missed a switchover since its last sign.
    is_responsive: bool,
    /// The current switchover waits for it.
    is_awaited: bool,
}

/// A switchover that waits for proxies.
#[derive(Clone, Copy)]
struct PendingHold {
    route_id: u64,
    missing_acks: usize,
    deadline: Instant,
}

impl PendingHold {
    fn count_ack(self, was_awaited: bool) -> PendingHold {
        PendingHold { missing_acks: self.missing_acks.saturating_sub(was_awaited.into()), ..self }
    }
}

/// The connected proxies, and the switchover that waits for them.
pub(super) struct HoldBarrier {
    proxies: RefCell<HashMap<u64, ProxyAckState>>,
    hold: Cell<Option<PendingHold>>,
    on_applied: RouteAckCallback,
}

impl HoldBarrier {
    pub fn new(on_applied: RouteAckCallback) -> HoldBarrier {
        HoldBarrier { proxies: RefCell::default(), hold: Cell::new(None), on_applied }
    }

    /// The number of connected proxies.
    pub fn proxy_count(&self) -> usize {
        self.proxies.borrow().len()
    }

    pub fn add_proxy(&self, id: u64) {
        self.proxies.borrow_mut().insert(id, ProxyAckState::default());
    }

    /// When [`HoldBarrier::finish`] has to be called; `None`: no switchover waits.
    pub fn deadline(&self) -> Option<Instant> {
        self.hold.get().map(|hold| hold.deadline)
    }

    /// Confirms this held route as soon as all prompt proxies hold their clients. `None`: the route is not held any more.
    pub fn start(&self, held_route: Option<u64>) {
        self.finish();
        let Some(route_id) = held_route else { return };
        let mut missing_acks = 0;
        for proxy in self.proxies.borrow_mut().values_mut() {
            proxy.is_awaited = proxy.is_responsive;
            missing_acks += usize::from(proxy.is_responsive);
        }
        self.hold.set(Some(PendingHold {
            route_id,
            missing_acks,
            deadline: Instant::now() + HOLD_ACK_TIMEOUT,
        }));
        self.confirm_if_complete();
    }

    /// Confirms the held route. The next switchover does not wait for proxies that have not answered, unless they send a sign.
    pub fn finish(&self) {
        let Some(hold) = self.hold.take() else { return };
        for proxy in self.proxies.borrow_mut().values_mut().filter(|proxy| proxy.is_awaited) {
            *proxy = ProxyAckState::default();
        }
        (self.on_applied)(hold.route_id);
    }

    /// A proxy holds its clients as the route with this number demands.
    pub fn handle_ack(&self, id: u64, route_id: u64) {
        let is_current = self.hold.get().is_none_or(|hold| route_id >= hold.route_id);
        if let Some(proxy) = self.proxies.borrow_mut().get_mut(&id).filter(|_| is_current) {
            let was_awaited = proxy.is_awaited;
            *proxy = ProxyAckState { is_responsive: true, is_awaited: false };
            self.hold.set(self.hold.get().map(|hold| hold.count_ack(was_awaited)));
        }
        self.confirm_if_complete();
    }

    pub fn remove_proxy(&self, id: u64) {
        let removed = self.proxies.borrow_mut().remove(&id);
        let was_awaited = removed.is_some_and(|proxy| proxy.is_awaited);
        self.hold.set(self.hold.get().map(|hold| hold.count_ack(was_awaited)));
        self.confirm_if_complete();
    }

    fn confirm_if_complete(&self) {
        if self.hold.get().is_some_and(|hold| hold.missing_acks == 0) {
            self.finish();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// A frozen application must not delay every switchover.
    #[test]
    fn a_planned_change_waits_only_for_proxies_that_answer() {
        let confirmed: Arc<Mutex<Vec<u64>>> = Arc::default();
        let list = confirmed.clone();
        let confirm = move |route_id| list.lock().expect("a list").push(route_id);
        let barrier = HoldBarrier::new(Arc::new(confirm));
        let is_confirmed = |route_id| confirmed.lock().expect("a list").last() == Some(&route_id);
        barrier.start(Some(1));
        assert!(is_confirmed(1), "there are none");
        (1..=3).for_each(|id| barrier.add_proxy(id));
        barrier.start(Some(2));
        assert!(is_confirmed(2), "they have not said anything yet");
        [1, 2].into_iter().for_each(|id| barrier.handle_ack(id, 2));
        barrier.start(Some(3));
        assert!(!is_confirmed(3));
        barrier.handle_ack(1, 2);
        barrier.handle_ack(1, 3);
        barrier.handle_ack(1, 3);
        assert!(!is_confirmed(3), "the second one forwards still");
        barrier.remove_proxy(2);
        assert!(is_confirmed(3));
        barrier.handle_ack(3, 3);
        barrier.start(Some(4));
        barrier.handle_ack(1, 4);
        assert!(!is_confirmed(4));
        barrier.finish();
        assert!(is_confirmed(4), "its time is over");
        barrier.start(Some(5));
        assert!(!is_confirmed(5));
        barrier.handle_ack(1, 5);
        assert!(is_confirmed(5), "the third one is not waited for again");
    }
}
