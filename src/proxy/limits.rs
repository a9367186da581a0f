//! Limits on the number of clients: by the limit on open files, and for each user.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use hive_net::lock;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// When this many user names are stored, the names without clients are removed.
const USER_CLEANUP_THRESHOLD: usize = 1024;
/// One socket for the client, and one for its connection to Redis.
const FDS_PER_CLIENT: u64 = 2;

/// Raises the limit on open files as far as possible. Returns `max_clients`, or a lower number if
/// the clients would not leave `reserved` descriptors for the rest of the process.
pub fn fit_max_clients(max_clients: usize, reserved: u64) -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    let limit = if raised { maximum } else { current };
    let fitting = clients_within_fd_limit(limit.unwrap_or(u64::MAX), reserved);
    if fitting < max_clients {
        let open_files = limit.unwrap_or_default();
        tracing::warn!(
            event = "max_clients_lowered",
            fitting,
            max_clients,
            open_files,
            "--max-clients is lowered: the limit on open files (ulimit -n) is too low"
        );
    }
    fitting.min(max_clients)
}

/// How many clients fit into `limit` file descriptors, of which `reserved` are kept for other uses.
/// At most half of the limit is reserved, so that some clients fit even into a low limit.
fn clients_within_fd_limit(limit: u64, reserved: u64) -> usize {
    let available = limit - reserved.min(limit / 2);
    usize::try_from(available / FDS_PER_CLIENT).unwrap_or(usize::MAX).max(1)
}

/// Enforces `--max-clients-per-user`, so that one user cannot take all connections. Both endpoints
/// of a node share one limiter.
#[derive(Debug)]
pub(crate) struct UserLimiter {
    /// Maximum number of clients of a user; 0: no limit, and nothing is counted.
    limit: usize,
    entries: Mutex<HashMap<Box<[u8]>, Arc<UserEntry>>>,
}

#[derive(Debug)]
struct UserEntry {
    name: Box<[u8]>,
    clients: AtomicUsize,
}

impl UserLimiter {
    pub(crate) fn new(limit: usize) -> UserLimiter {
        UserLimiter { limit, entries: Mutex::default() }
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.limit > 0
    }

    /// Counts a client of this user. `None` if the user has too many clients.
    pub(crate) fn try_acquire(&self, name: &[u8]) -> Option<UserPermit> {
        let mut entries = lock(&self.entries);
        if entries.len() >= USER_CLEANUP_THRESHOLD {
            entries.retain(|_, user| user.clients.load(Ordering::Relaxed) > 0);
        }
        let user = match entries.get(name) {
            Some(user) => user.clone(),
            None => {
                let user = Arc::new(UserEntry { name: name.into(), clients: AtomicUsize::new(0) });
                entries.insert(name.into(), user.clone());
                user
            }
        };
        let increment = |clients| (clients < self.limit).then_some(clients + 1);
        user.clients.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).ok()?;
        Some(UserPermit(user))
    }
}

/// Counts one client for its user until it is dropped.
#[derive(Debug)]
pub(crate) struct UserPermit(Arc<UserEntry>);

impl UserPermit {
    pub(crate) fn is_for_user(&self, name: &[u8]) -> bool {
        *self.0.name == *name
    }
}

impl Drop for UserPermit {
    fn drop(&mut self) {
        self.0.clients.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_user_has_a_limit_of_its_own() {
        let users = UserLimiter::new(2);
        let (first, second) = (users.try_acquire(b"shop"), users.try_acquire(b"shop"));
        assert!(first.is_some() && second.is_some());
        assert!(users.try_acquire(b"shop").is_none());
        assert!(users.try_acquire(b"jobs").is_some());
        drop(first);
        assert!(users.try_acquire(b"shop").is_some_and(|permit| permit.is_for_user(b"shop")));
    }

    #[test]
    fn names_without_clients_are_forgotten() {
        let users = UserLimiter::new(1);
        let permit = users.try_acquire(b"kept");
        for number in 0..3 * USER_CLEANUP_THRESHOLD {
            drop(users.try_acquire(number.to_string().as_bytes()));
        }
        assert!(
            users.entries.lock().expect("the lock is not poisoned").len() <= USER_CLEANUP_THRESHOLD
        );
        assert!(users.try_acquire(b"kept").is_none(), "a user with a client is not forgotten");
        drop(permit);
    }

    #[test]
    fn clients_leave_the_reserved_descriptors() {
        assert!(clients_within_fd_limit(u64::MAX, 1024) > 1_000_000);
        assert_eq!(clients_within_fd_limit(1_048_576, 1024), 523_776);
        assert_eq!(clients_within_fd_limit(1024, 1024), 256);
        assert_eq!(clients_within_fd_limit(0, 1024), 1);
    }
}
