//! Limits on the number of clients: by the limit on open files, and for each user.

use std::collections::HashMap;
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
    /// Each client holds a clone of its user's name, so the reference count is their number plus 1.
    entries: Mutex<HashMap<Box<[u8]>, UserPermit>>,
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
            entries.retain(|_, user| Arc::strong_count(user) > 1);
        }
        let user = entries.entry(name.into()).or_insert_with(|| Arc::new(name.into()));
        (Arc::strong_count(user) <= self.limit).then(|| user.clone())
    }
}

/// The name of a user. Counts one client for that user until it is dropped.
pub(crate) type UserPermit = Arc<Box<[u8]>>;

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
        assert!(users.try_acquire(b"shop").is_some_and(|permit| permit[..] == *b"shop"));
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
