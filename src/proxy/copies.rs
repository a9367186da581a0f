//! `--sync-replicas`: replies of a master wait until enough copies have what it wrote.
//!
//! The control plane sends markers to the master, each behind all replies that had come before it. A reply
//! has the number of the next marker, and goes out when that is confirmed. One marker serves all replies
//! that came since the one before.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Time;
use tokio::sync::Notify;

/// Replies that wait, in bytes: beyond it a worker leaves further ones to its masters' sockets.
const HELD_MAX: usize = 32 * 1024 * 1024;

/// The numbers of markers, shared by all threads.
#[derive(Debug)]
pub struct Copies {
    /// Of the marker that comes next.
    next: AtomicU64,
    /// Of the newest one that enough copies have.
    confirmed: AtomicU64,
    /// Of the newest one that a reply waits for.
    wanted: AtomicU64,
    /// Rings when another reply waits,
    bell: Notify,
    /// and when a marker was confirmed.
    confirms: Notify,
}

impl Default for Copies {
    fn default() -> Copies {
        Copies {
            next: AtomicU64::new(1),
            confirmed: AtomicU64::new(0),
            wanted: AtomicU64::new(0),
            bell: Notify::new(),
            confirms: Notify::new(),
        }
    }
}

impl Copies {
    /// The number for what was received before this call.
    pub(super) fn number(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// Whether enough copies have what came before this marker.
    pub fn are_there(&self, number: u64) -> bool {
        number <= self.confirmed.load(Ordering::SeqCst)
    }

    /// A reply waits for this marker.
    pub(super) fn want(&self, number: u64) {
        if self.wanted.fetch_max(number, Ordering::SeqCst) < number {
            self.bell.notify_one();
        }
    }

    pub(super) fn confirm(&self, number: u64) {
        self.confirmed.fetch_max(number, Ordering::SeqCst);
        self.confirms.notify_one();
    }

    /// Whether a reply waits.
    pub fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::SeqCst) > self.confirmed.load(Ordering::SeqCst)
    }

    /// Returns when a reply waits that did not before.
    pub async fn wanted(&self) {
        self.bell.notified().await;
    }

    /// Returns when a marker was confirmed.
    pub async fn rung(&self) {
        self.confirms.notified().await;
    }

    /// The number of a marker that is sent after this call: replies that come from now on have a later one.
    pub fn close(&self) -> u64 {
        self.next.fetch_add(1, Ordering::SeqCst)
    }
}

/// Replies that wait.
#[derive(Debug)]
pub(super) struct Waits {
    pub(super) number: u64,
    pub(super) since: Time,
    /// They are counted there with this size.
    held: Rc<Cell<usize>>,
    bytes: usize,
}

impl Waits {
    /// Replies of this size, which wait for this marker.
    pub(super) fn new(number: u64, since: Time, held: &Held, bytes: usize) -> Waits {
        held.0.set(held.0.get() + bytes);
        Waits { number, since, held: held.0.clone(), bytes }
    }
}

/// Bytes of replies that wait at a worker.
#[derive(Debug, Default)]
pub(super) struct Held(Rc<Cell<usize>>);

impl Held {
    pub(super) fn is_full(&self) -> bool {
        self.0.get() > HELD_MAX
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.held.set(self.held.get().saturating_sub(self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_confirms_what_came_before_it() {
        let copies = Copies::default();
        let early = copies.number();
        copies.want(early);
        assert!(copies.is_wanted() && !copies.are_there(early));
        let marker = copies.close();
        let late = copies.number();
        copies.confirm(marker);
        assert!(copies.are_there(early) && !copies.are_there(late));
        assert!(!copies.is_wanted());
    }

    #[test]
    fn room_is_given_back() {
        let held = Held::default();
        let waits = Waits::new(1, Time(0), &held, HELD_MAX + 1);
        assert!(held.is_full());
        drop(waits);
        assert!(!held.is_full());
    }
}
