//! The route of all threads.

mod changes;
mod confirms;

use std::mem::discriminant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use changes::Changes;
use confirms::Confirms;
use hive_election::{Epoch, Keep, Route, Time};
use hive_net::lock;

use crate::Routed;
use crate::ledger::{Change, Why};

/// A route as the worker threads use it.
#[derive(Debug)]
pub(super) struct Current {
    /// Every session belongs to one generation. A new generation begins when the route changes to
    /// another master, or to another run of the same master, whether clients are forwarded to it or
    /// held for it.
    pub(super) generation: u64,
    /// What to do with clients.
    pub(super) route: Route,
    /// When this kind of route began.
    pub(super) since: Instant,
}

/// The current generation, whether clients are held, and whether replies wait for copies, in one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp(u64);

impl Stamp {
    fn of(generation: u64, route: &Route, awaits: bool) -> Stamp {
        let held = matches!(route, Route::Held { .. });
        Stamp(generation << 2 | u64::from(awaits) << 1 | u64::from(held))
    }

    /// The only generation that may forward bytes.
    pub(super) fn generation(self) -> u64 {
        self.0 >> 2
    }

    /// Whether clients are held: replies are forwarded, but no requests.
    pub(super) fn is_held(self) -> bool {
        self.0 & 1 == 1
    }

    /// Replies to writes wait until enough copies have these (`--sync-replicas`).
    pub(super) fn awaits_copies(self) -> bool {
        self.0 & 2 == 2
    }
}

/// How a session continues after a change of the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fate {
    /// The newest generation at the time of the decision.
    pub(super) generation: u64,
    /// What happened since the generation of the session. A crash outweighs a switchover.
    pub(super) change: Change,
}

/// The route. The control plane sets it, and the workers confirm it.
pub(super) struct Routes {
    /// The [`Stamp`] of the newest route. It is read before every write, so that a change applies
    /// to all threads at once, before they are woken.
    stamp: AtomicU64,
    newest: Mutex<Newest>,
    pub(super) confirms: Confirms,
}

struct Newest {
    current: Arc<Current>,
    /// The highest epoch that clients were ever forwarded in.
    epoch: Epoch,
    /// Number of routes that were set, including ignored ones.
    count: u64,
    /// Replies wait for copies.
    awaits: bool,
    changes: Changes,
}

impl Routes {
    /// Starts with all clients held, for this many workers. `awaits`: replies wait for copies.
    pub(super) fn new(workers: usize, awaits: bool, routed: Routed) -> Routes {
        let current = Current { generation: 0, route: Route::Hold, since: Instant::now() };
        Routes {
            stamp: AtomicU64::new(Stamp::of(0, &Route::Hold, awaits).0),
            newest: Mutex::new(Newest {
                current: Arc::new(current),
                epoch: Epoch::default(),
                count: 0,
                awaits,
                changes: Changes::default(),
            }),
            confirms: Confirms::new(workers, routed),
        }
    }

    /// Sets the newest route, unless it belongs to an older epoch. The caller has to wake the
    /// workers.
    ///
    /// If the route begins a new generation, `keep` says which sessions may enter it.
    pub(super) fn set(&self, id: u64, route: Route, keep: Keep) {
        let mut newest = lock(&self.newest);
        newest.count += 1;
        let epoch = match &route {
            Route::Forward { epoch, .. } | Route::Held { epoch, .. } => *epoch,
            Route::Hold | Route::Refuse { .. } => newest.epoch,
        };
        if epoch >= newest.epoch {
            newest.epoch = epoch;
            let old = newest.current.clone();
            let lives_on = continues(&old.route, &route);
            if !lives_on {
                newest.changes.add(keep);
            }
            let generation = if lives_on { old.generation } else { old.generation + 1 };
            let same_kind = lives_on && discriminant(&old.route) == discriminant(&route);
            let since = if same_kind { old.since } else { Instant::now() };
            let stamp = Stamp::of(generation, &route, newest.awaits);
            newest.current = Arc::new(Current { generation, route, since });
            // SeqCst here and in `stamp`: a worker uses the new stamp for every write after this
            // moment, and has finished all earlier writes when it confirms the route.
            self.stamp.store(stamp.0, Ordering::SeqCst);
        }
        self.confirms.await_all(newest.count, id);
    }

    /// From now on replies wait for copies, or do not.
    pub(super) fn await_copies(&self, awaits: bool) {
        let mut newest = lock(&self.newest);
        newest.awaits = awaits;
        let stamp = Stamp::of(newest.current.generation, &newest.current.route, awaits);
        self.stamp.store(stamp.0, Ordering::SeqCst);
    }

    /// The current stamp. Read before every write.
    pub(super) fn stamp(&self) -> Stamp {
        Stamp(self.stamp.load(Ordering::SeqCst))
    }

    /// The newest route, and the count with which a worker confirms it.
    pub(super) fn newest(&self) -> (u64, Arc<Current>) {
        let newest = lock(&self.newest);
        (newest.count, newest.current.clone())
    }

    /// Decides whether a session of generation `from` may continue. `last_reply` is the time of its
    /// last reply since the origin. Every change since then must allow it.
    ///
    /// # Errors
    ///
    /// The reason why the session is closed.
    pub(super) fn fate(&self, from: u64, last_reply: Time) -> Result<Fate, Why> {
        let newest = lock(&self.newest);
        let generation = newest.current.generation;
        let change = newest.changes.fate(newest.missed(from), last_reply)?;
        Ok(Fate { generation, change })
    }

    /// Whether the newest master has all that the master of generation `from` had sent before this time. `None`:
    /// there is no master yet.
    pub(super) fn inherits(&self, from: u64, time: Time) -> Option<bool> {
        let newest = lock(&self.newest);
        let has = newest.changes.inherit(newest.missed(from), time);
        let is_there = matches!(newest.current.route, Route::Forward { .. } | Route::Held { .. });
        (is_there || !has).then_some(has)
    }

    /// Whether the master of generation `from` was demoted before each change since then, and the next one has all that
    /// it had. So its last replies may still go out.
    pub(super) fn has_whole(&self, from: u64) -> bool {
        let newest = lock(&self.newest);
        newest.changes.are_whole(newest.missed(from))
    }
}

impl Newest {
    /// Number of generations that began after this one.
    fn missed(&self, generation: u64) -> usize {
        self.current.generation.saturating_sub(generation) as usize
    }
}

/// Whether sessions continue when the route changes. That depends on the master, not on the epoch.
fn continues(old: &Route, new: &Route) -> bool {
    match (old, new) {
        (
            Route::Forward { master: a, run_id: x, .. } | Route::Held { master: a, run_id: x, .. },
            Route::Forward { master: b, run_id: y, .. } | Route::Held { master: b, run_id: y, .. },
        ) => a == b && x == y,
        (Route::Hold, Route::Hold) | (Route::Refuse { .. }, Route::Refuse { .. }) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hive_election::{Id, RedisAddr};

    use super::*;

    pub fn forward(epoch: u64, port: u16, run: u8) -> Route {
        Route::Forward {
            epoch: Epoch(epoch),
            master: RedisAddr::new(Ipv4Addr::LOCALHOST.into(), port),
            run_id: Id([run; 20]),
        }
    }

    fn held(epoch: u64, port: u16, run: u8) -> Route {
        match forward(epoch, port, run) {
            Route::Forward { epoch, master, run_id } => Route::Held { epoch, master, run_id },
            other => other,
        }
    }

    pub fn routes(workers: usize) -> (Routes, Arc<Mutex<Vec<u64>>>) {
        let called: Arc<Mutex<Vec<u64>>> = Arc::default();
        let list = called.clone();
        (Routes::new(workers, false, Arc::new(move |id| lock(&list).push(id))), called)
    }

    /// The generation moves exactly when the master or its run does, or there is none any more.
    #[test]
    fn a_generation_is_one_run_of_one_master() {
        let (routes, _) = routes(1);
        let steps = [
            (Route::Hold, 0),
            (forward(3, 1, 1), 1),
            (forward(4, 1, 1), 1),
            (forward(4, 2, 1), 2),
            (forward(5, 2, 2), 3),
            (forward(4, 9, 9), 3),
            (Route::Hold, 4),
            (forward(4, 9, 9), 4),
            (forward(5, 2, 2), 5),
            (Route::Refuse { reason: "x".into() }, 6),
            (Route::Refuse { reason: "y".into() }, 6),
            (held(5, 2, 2), 7),
            (forward(5, 2, 2), 7),
            (held(6, 2, 2), 7),
            (held(5, 9, 9), 7),
            (forward(6, 2, 2), 7),
            (held(6, 2, 3), 8),
            (Route::Hold, 9),
        ];
        for (step, (route, generation)) in steps.into_iter().enumerate() {
            routes.set(0, route, Keep::None);
            assert_eq!(routes.stamp().generation(), generation, "step {step}");
            let newest = routes.newest().1;
            assert_eq!(newest.generation, generation, "step {step}");
            let held = matches!(newest.route, Route::Held { .. });
            assert_eq!(routes.stamp().is_held(), held, "step {step}");
        }
    }

    #[test]
    fn replies_wait_under_every_route_until_they_need_not() {
        let routes = Routes::new(1, true, Arc::new(|_| {}));
        routes.set(0, forward(3, 1, 1), Keep::None);
        assert!(routes.stamp().awaits_copies() && !routes.stamp().is_held());
        routes.await_copies(false);
        routes.set(0, held(3, 1, 1), Keep::None);
        assert!(!routes.stamp().awaits_copies() && routes.stamp().is_held());
        assert_eq!(routes.stamp().generation(), 1);
    }

    /// Every id is called once, in order, when the slowest worker has confirmed it.
    #[test]
    fn all_workers_confirm_before_the_driver_hears() {
        let (routes, called) = routes(2);
        routes.set(10, forward(5, 1, 1), Keep::None);
        routes.set(11, forward(4, 2, 2), Keep::None);
        routes.confirms.confirm(0, 2);
        assert!(lock(&called).is_empty());
        routes.confirms.confirm(1, 1);
        assert_eq!(*lock(&called), [10]);
        routes.set(12, Route::Hold, Keep::None);
        routes.confirms.confirm(1, 3);
        assert_eq!(*lock(&called), [10, 11]);
        routes.confirms.confirm(0, 3);
        routes.confirms.confirm(0, 3);
        assert_eq!(*lock(&called), [10, 11, 12]);
    }
}
