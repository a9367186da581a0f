//! Makes tokio's clock independent of the CPU, for tests that run a part of a node in their own
//! runtime and over real sockets. The runtime must have a single thread.
//!
//! `#[tokio::test(start_paused = true)]` does not work for such tests: it jumps to the next timer
//! whenever the runtime waits for a socket, so every timeout would expire at once.

use std::cell::Cell;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;

use crate::wait::TIMEOUT;

const STEP: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Real,
    Stepped,
    Stopped,
}

thread_local!(static MODE: Cell<Mode> = const { Cell::new(Mode::Real) });

/// Lets tokio's clock advance in steps of 10 ms until the runtime ends. Each step waits for 10 ms
/// of real time and for [`run_ready_tasks`]. The time in which the test gets no CPU does not count,
/// so a timeout only expires if its event really does not come. A test may also skip time with
/// `tokio::time::advance`.
///
/// Further calls do nothing.
pub fn step_clock() {
    struct ResetOnDrop;
    impl Drop for ResetOnDrop {
        fn drop(&mut self) {
            MODE.set(Mode::Real);
        }
    }
    if MODE.get() != Mode::Real {
        return;
    }
    MODE.set(Mode::Stepped);
    let (running, ended) = mpsc::channel::<()>();
    // tokio does not advance a paused clock by itself while a blocking task runs.
    spawn_blocking(move || ended.recv());
    tokio::time::pause();
    let guards = (running, ResetOnDrop);
    tokio::spawn(async move {
        let _guards = guards;
        while spawn_blocking(|| std::thread::sleep(STEP)).await.is_ok() {
            run_ready_tasks().await;
            if MODE.get() == Mode::Stepped {
                tokio::time::advance(STEP).await;
            }
        }
    });
}

/// Runs `future` while tokio's clock stands still, unless `future` calls `tokio::time::advance`. No
/// timer comes due, however slow the machine is. So nothing times out, and whatever happens
/// meanwhile was not caused by a timer.
///
/// `future` must not sleep, so it cannot use `wait::until_async`.
///
/// # Panics
///
/// After [`TIMEOUT`] of real time.
pub async fn with_stopped_clock<T>(future: impl Future<Output = T>) -> T {
    let (_running, ended) = mpsc::channel::<()>();
    // The watchdog is a blocking task, and tokio does not advance a paused clock by itself while
    // one runs.
    let watchdog = spawn_blocking(move || ended.recv_timeout(TIMEOUT));
    let previous = MODE.replace(Mode::Stopped);
    if previous == Mode::Real {
        tokio::time::pause();
    }
    let output = tokio::select! { biased;
        _ = watchdog => panic!("the awaited event does not come while the clock stands still"),
        output = future => output,
    };
    MODE.set(previous);
    if previous == Mode::Real {
        // A node also uses timers of the kernel, so tokio's clock must not stay behind.
        let lag = Instant::now().saturating_duration_since(tokio::time::Instant::now().into_std());
        tokio::time::advance(lag).await;
        tokio::time::resume();
    }
    output
}

/// Lets the other tasks read what has arrived, pass it on among them, and write their responses.
pub async fn run_ready_tasks() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}
