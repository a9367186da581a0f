//! Lets a switchover wait until the proxies beside applications hold their clients.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Confirmed;

/// How long a switchover waits for proxies to hold their clients. The leader waits for 150 ms for each node.
const HOLD_WAIT: Duration = Duration::from_millis(40);

/// Whether switchovers wait for a proxy.
#[derive(Clone, Copy, Default)]
struct Proxy {
    /// It has not missed a switchover since its last sign.
    prompt: bool,
    /// The current switchover waits for it.
    awaited: bool,
}

/// A switchover that waits for proxies.
#[derive(Clone, Copy)]
struct Hold {
    number: u64,
    missing: usize,
    until: Instant,
}

impl Hold {
    fn without(self, awaited: bool) -> Hold {
        Hold { missing: self.missing.saturating_sub(awaited.into()), ..self }
    }
}

/// The connected proxies, and the switchover that waits for them.
pub(super) struct Waiting {
    proxies: RefCell<HashMap<u64, Proxy>>,
    hold: Cell<Option<Hold>>,
    confirmed: Confirmed,
}

impl Waiting {
    pub fn new(confirmed: Confirmed) -> Waiting {
        Waiting { proxies: RefCell::default(), hold: Cell::new(None), confirmed }
    }

    /// The number of connected proxies.
    pub fn proxies(&self) -> usize {
        self.proxies.borrow().len()
    }

    pub fn join(&self, id: u64) {
        self.proxies.borrow_mut().insert(id, Proxy::default());
    }

    /// When [`Waiting::stop`] has to be called; `None`: no switchover waits.
    pub fn ends(&self) -> Option<Instant> {
        self.hold.get().map(|hold| hold.until)
    }

    /// Confirms this held route as soon as all prompt proxies hold their clients. `None`: the route is not held any more.
    pub fn begin(&self, held: Option<u64>) {
        self.stop();
        let Some(number) = held else { return };
        let mut missing = 0;
        for proxy in self.proxies.borrow_mut().values_mut() {
            proxy.awaited = proxy.prompt;
            missing += usize::from(proxy.prompt);
        }
        self.hold.set(Some(Hold { number, missing, until: Instant::now() + HOLD_WAIT }));
        self.confirm_if_complete();
    }

    /// Confirms the held route. The next switchover does not wait for proxies that have not answered, unless they send a sign.
    pub fn stop(&self) {
        let Some(hold) = self.hold.take() else { return };
        for proxy in self.proxies.borrow_mut().values_mut().filter(|proxy| proxy.awaited) {
            *proxy = Proxy::default();
        }
        (self.confirmed)(hold.number);
    }

    /// A proxy holds its clients as the route with this number demands.
    pub fn signed(&self, id: u64, number: u64) {
        let holds = self.hold.get().is_none_or(|hold| number >= hold.number);
        if let Some(proxy) = self.proxies.borrow_mut().get_mut(&id).filter(|_| holds) {
            let awaited = proxy.awaited;
            *proxy = Proxy { prompt: true, awaited: false };
            self.hold.set(self.hold.get().map(|hold| hold.without(awaited)));
        }
        self.confirm_if_complete();
    }

    pub fn leave(&self, id: u64) {
        let gone = self.proxies.borrow_mut().remove(&id);
        let awaited = gone.is_some_and(|proxy| proxy.awaited);
        self.hold.set(self.hold.get().map(|hold| hold.without(awaited)));
        self.confirm_if_complete();
    }

    fn confirm_if_complete(&self) {
        if self.hold.get().is_some_and(|hold| hold.missing == 0) {
            self.stop();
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
        let confirm = move |number| list.lock().expect("a list").push(number);
        let waiting = Waiting::new(Arc::new(confirm));
        let is_confirmed = |number| confirmed.lock().expect("a list").last() == Some(&number);
        waiting.begin(Some(1));
        assert!(is_confirmed(1), "there are none");
        (1..=3).for_each(|id| waiting.join(id));
        waiting.begin(Some(2));
        assert!(is_confirmed(2), "they have not said anything yet");
        [1, 2].into_iter().for_each(|id| waiting.signed(id, 2));
        waiting.begin(Some(3));
        assert!(!is_confirmed(3));
        waiting.signed(1, 2);
        waiting.signed(1, 3);
        waiting.signed(1, 3);
        assert!(!is_confirmed(3), "the second one forwards still");
        waiting.leave(2);
        assert!(is_confirmed(3));
        waiting.signed(3, 3);
        waiting.begin(Some(4));
        waiting.signed(1, 4);
        assert!(!is_confirmed(4));
        waiting.stop();
        assert!(is_confirmed(4), "its time is over");
        waiting.begin(Some(5));
        assert!(!is_confirmed(5));
        waiting.signed(1, 5);
        assert!(is_confirmed(5), "the third one is not waited for again");
    }
}
