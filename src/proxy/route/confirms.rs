//! Which threads have confirmed the route.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use hive_net::lock;

use crate::RouteCallback;

/// Reports each route when all workers have confirmed it.
pub(crate) struct WorkerRouteAcks {
    state: Mutex<RouteAckState>,
    on_applied: RouteCallback,
}

struct RouteAckState {
    /// Routes that some workers have not confirmed yet, oldest first: their count and the id for
    /// the control plane.
    pending: VecDeque<(u64, u64)>,
    /// The count that each worker has confirmed.
    applied: Vec<u64>,
    /// A thread is calling `routed`. This keeps the calls in order without holding the lock.
    in_callback: bool,
}

impl WorkerRouteAcks {
    pub(super) fn new(workers: usize, on_applied: RouteCallback) -> WorkerRouteAcks {
        let (pending, applied, in_callback) = (VecDeque::new(), vec![0; workers], false);
        WorkerRouteAcks {
            state: Mutex::new(RouteAckState { pending, applied, in_callback }),
            on_applied,
        }
    }

    /// All workers have to confirm the route with this count, which has this id for the control plane.
    pub(super) fn register(&self, sequence: u64, id: u64) {
        lock(&self.state).pending.push_back((sequence, id));
    }

    /// Worker `index` uses the route with this count, or a newer one.
    pub(crate) fn ack(&self, index: usize, sequence: u64) {
        let mut state = lock(&self.state);
        if let Some(applied) = state.applied.get_mut(index) {
            *applied = sequence.max(*applied);
        }
        self.run_callbacks(state);
    }

    /// Confirms all routes, because all workers have ended.
    pub(crate) fn ack_all(&self) {
        let mut state = lock(&self.state);
        state.applied.fill(u64::MAX);
        self.run_callbacks(state);
    }

    fn run_callbacks<'a>(&'a self, mut state: MutexGuard<'a, RouteAckState>) {
        if state.in_callback {
            return;
        }
        state.in_callback = true;
        while let Some(id) = state.pop_applied() {
            drop(state);
            (self.on_applied)(id);
            state = lock(&self.state);
        }
        state.in_callback = false;
    }
}

impl RouteAckState {
    fn pop_applied(&mut self) -> Option<u64> {
        let applied_by_all = self.applied.iter().copied().min().unwrap_or(u64::MAX);
        let (sequence, id) = self.pending.front().copied()?;
        (sequence <= applied_by_all).then(|| self.pending.pop_front())?;
        Some(id)
    }
}
