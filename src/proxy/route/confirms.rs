//! Which threads have confirmed the route.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use hive_net::lock;

use crate::Routed;

/// Reports each route when all workers have confirmed it.
pub(crate) struct Confirms {
    state: Mutex<State>,
    routed: Routed,
}

struct State {
    /// Routes that some workers have not confirmed yet, oldest first: their count and the id for
    /// the control plane.
    waiting: VecDeque<(u64, u64)>,
    /// The count that each worker has confirmed.
    applied: Vec<u64>,
    /// A thread is calling `routed`. This keeps the calls in order without holding the lock.
    calling: bool,
}

impl Confirms {
    pub(super) fn new(workers: usize, routed: Routed) -> Confirms {
        let (waiting, applied, calling) = (VecDeque::new(), vec![0; workers], false);
        Confirms { state: Mutex::new(State { waiting, applied, calling }), routed }
    }

    /// All workers have to confirm the route with this count, which has this id for the control plane.
    pub(super) fn await_all(&self, count: u64, id: u64) {
        lock(&self.state).waiting.push_back((count, id));
    }

    /// Worker `index` uses the route with this count, or a newer one.
    pub(crate) fn confirm(&self, index: usize, count: u64) {
        let mut state = lock(&self.state);
        if let Some(applied) = state.applied.get_mut(index) {
            *applied = count.max(*applied);
        }
        self.call(state);
    }

    /// Confirms all routes, because all workers have ended.
    pub(crate) fn confirm_all(&self) {
        let mut state = lock(&self.state);
        state.applied.fill(u64::MAX);
        self.call(state);
    }

    fn call<'a>(&'a self, mut state: MutexGuard<'a, State>) {
        if state.calling {
            return;
        }
        state.calling = true;
        while let Some(id) = state.next() {
            drop(state);
            (self.routed)(id);
            state = lock(&self.state);
        }
        state.calling = false;
    }
}

impl State {
    fn next(&mut self) -> Option<u64> {
        let all = self.applied.iter().copied().min().unwrap_or(u64::MAX);
        let (count, id) = self.waiting.front().copied()?;
        (count <= all).then(|| self.waiting.pop_front())?;
        Some(id)
    }
}
