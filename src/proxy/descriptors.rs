//! Limits the number of clients by the limit on open files, so that enough descriptors remain for the process itself.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A client and its connection to a Redis.
const FDS_PER_CLIENT: u64 = 2;

/// Raises the limit on open files as far as possible. Returns `max_clients`, or the number that fits beside
/// `own` files for other purposes.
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

/// Number of clients that fit. If the limit is low, half of it stays reserved.
fn clients_within_fd_limit(limit: u64, reserved: u64) -> usize {
    let available = limit - reserved.min(limit / 2);
    usize::try_from(available / FDS_PER_CLIENT).unwrap_or(usize::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_enough_for_the_hive() {
        assert!(clients_within_fd_limit(u64::MAX, 1024) > 1_000_000);
        assert_eq!(clients_within_fd_limit(1_048_576, 1024), 523_776);
        assert_eq!(clients_within_fd_limit(1024, 1024), 256);
        assert_eq!(clients_within_fd_limit(0, 1024), 1);
    }
}
