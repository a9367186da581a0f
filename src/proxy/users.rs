//! `--max-clients-per-user`: one user's clients cannot take all connections.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use hive_net::lock;

/// Above this number of names, those without clients are removed.
const NAMES_KEPT: usize = 1024;

/// The number of clients of each user, at both endpoints of a node together.
#[derive(Debug)]
pub(super) struct Users {
    /// Maximum number of clients of a user; 0: no limit, and nothing is counted.
    limit: usize,
    known: Mutex<HashMap<Box<[u8]>, Arc<User>>>,
}

#[derive(Debug)]
struct User {
    name: Box<[u8]>,
    clients: AtomicUsize,
}

/// A client that is counted for its user while this value exists.
#[derive(Debug)]
pub(super) struct Place(Arc<User>);

impl Users {
    /// At most `limit` clients for each user; 0: no limit.
    pub(super) fn new(limit: usize) -> Users {
        Users { limit, known: Mutex::default() }
    }

    /// Whether there is a limit.
    #[inline]
    pub(super) fn are_limited(&self) -> bool {
        self.limit > 0
    }

    /// Counts a client of this user. `None`: the user has too many.
    pub(super) fn enter(&self, name: &[u8]) -> Option<Place> {
        let mut known = lock(&self.known);
        if known.len() >= NAMES_KEPT {
            known.retain(|_, user| user.clients.load(Ordering::Relaxed) > 0);
        }
        let user = match known.get(name) {
            Some(user) => user.clone(),
            None => {
                let user = Arc::new(User { name: name.into(), clients: AtomicUsize::new(0) });
                known.insert(name.into(), user.clone());
                user
            }
        };
        let more = |clients| (clients < self.limit).then_some(clients + 1);
        user.clients.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Place(user))
    }
}

impl Place {
    /// Whether the client is counted for this user.
    pub(super) fn is_of(&self, name: &[u8]) -> bool {
        *self.0.name == *name
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.clients.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_user_has_a_limit_of_its_own() {
        let users = Users::new(2);
        let (first, second) = (users.enter(b"shop"), users.enter(b"shop"));
        assert!(first.is_some() && second.is_some());
        assert!(users.enter(b"shop").is_none());
        assert!(users.enter(b"jobs").is_some());
        drop(first);
        assert!(users.enter(b"shop").is_some_and(|place| place.is_of(b"shop")));
    }

    #[test]
    fn names_without_clients_are_forgotten() {
        let users = Users::new(1);
        let kept = users.enter(b"kept");
        for number in 0..3 * NAMES_KEPT {
            drop(users.enter(number.to_string().as_bytes()));
        }
        assert!(users.known.lock().expect("no panic").len() <= NAMES_KEPT);
        assert!(users.enter(b"kept").is_none(), "it still has its client");
        drop(kept);
    }
}
