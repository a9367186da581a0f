//! Stops tokio's clock for a part of a test that uses real sockets.
//!
//! `#[tokio::test(start_paused = true)]` does not serve there: it jumps to the next timer whenever
//! the runtime waits for a socket, so every timeout would expire at once.

use std::time::Instant;

use crate::wait::TIMEOUT;

/// Runs `future` while tokio's clock stands still, unless `future` calls `tokio::time::advance`. No
/// timer of this runtime comes due, however slow the machine is. So nothing times out, and whatever
/// happens meanwhile was not caused by a timer.
///
/// The runtime must have a single thread. `future` must not sleep, which `wait::until_async` does.
///
/// # Panics
///
/// After [`TIMEOUT`] of real time.
pub async fn with_stopped_clock<T>(future: impl Future<Output = T>) -> T {
    // tokio does not advance a paused clock while a blocking task runs.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    let watchdog = tokio::task::spawn_blocking(move || ended.recv_timeout(TIMEOUT));
    tokio::time::pause();
    let output = tokio::select! { biased;
        _ = watchdog => panic!("the awaited event does not come while the clock stands still"),
        output = future => output,
    };
    // A node also uses timers of the kernel, so tokio's clock must not stay behind.
    let lag = Instant::now().saturating_duration_since(tokio::time::Instant::now().into_std());
    tokio::time::advance(lag).await;
    tokio::time::resume();
    output
}

/// Lets the other tasks of a single-threaded runtime read what has arrived, pass it on among them,
/// and write their responses.
pub async fn run_ready_tasks() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}
