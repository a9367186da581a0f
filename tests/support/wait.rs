//! Waiting for a condition, in place of a polling loop or a fixed sleep.
//!
//! A test calls [`until`], whose limit is far longer than anything should take, so that the result
//! does not depend on the load of the machine. It calls [`within`] only if the limit is itself the
//! assertion, or if the product needs longer by design.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The limit for anything that should take a second or two: conditions, replies and sockets.
///
/// It must stay below 30 s. After that time a node forgets silent peers and gives up stalled
/// transfers, so a wait would end even though the mechanism under test is broken.
pub const TIMEOUT: Duration = Duration::from_secs(20);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a condition returns: `bool`, `Option<T>` or `Result<T, E>`. If the wait fails, its message
/// shows the last `E`.
pub trait Outcome {
    type Value;

    /// The awaited value, or the text that is appended to the message of a failed wait.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Display> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!(": {error}"))
    }
}

/// Polls `condition` until it is met and returns its value. Panics after [`TIMEOUT`].
#[track_caller]
pub fn until<O: Outcome>(description: &str, condition: impl FnMut() -> O) -> O::Value {
    within(description, TIMEOUT, condition)
}

/// Polls `condition` until it is met and returns its value. Panics after `limit`.
#[track_caller]
pub fn within<O: Outcome>(
    description: &str,
    limit: Duration,
    condition: impl FnMut() -> O,
) -> O::Value {
    // With `unwrap_or_else`, the panic would name the closure's location instead of the caller's.
    match try_within(description, limit, condition) {
        Ok(value) => value,
        Err(message) => panic!("{message}"),
    }
}

/// Polls `condition` until it is met and returns its value. After `limit`, returns an error
/// message.
pub fn try_within<O: Outcome>(
    description: &str,
    limit: Duration,
    mut condition: impl FnMut() -> O,
) -> Result<O::Value, String> {
    let started = Instant::now();
    loop {
        let polled = Instant::now();
        match condition().into_result() {
            Ok(value) => return Ok(value),
            Err(last) if started.elapsed() >= limit => {
                return Err(timeout_message(description, limit, &last));
            }
            Err(_) => std::thread::sleep(poll_interval(started, polled)),
        }
    }
}

/// Polls an async `condition` until it is met and returns its value. Other tasks run between two
/// polls. Panics after [`TIMEOUT`].
pub async fn until_async<O: Outcome>(
    description: &str,
    condition: impl AsyncFnMut() -> O,
) -> O::Value {
    within_async(description, TIMEOUT, condition).await
}

/// Polls an async `condition` until it is met and returns its value. Panics after `limit`, even if
/// a poll hangs.
pub async fn within_async<O: Outcome>(
    description: &str,
    limit: Duration,
    mut condition: impl AsyncFnMut() -> O,
) -> O::Value {
    let (started, mut last) = (Instant::now(), String::new());
    let polling = async {
        loop {
            let polled = Instant::now();
            match condition().await.into_result() {
                Ok(value) => return value,
                Err(text) => last = text,
            }
            tokio::time::sleep(poll_interval(started, polled)).await;
        }
    };
    let result = tokio::time::timeout(limit, polling).await;
    result.unwrap_or_else(|_| panic!("{}", timeout_message(description, limit, &last)))
}

/// Polls `condition` for all of `duration`, and panics as soon as it is false.
#[track_caller]
pub fn holds_for(description: &str, duration: Duration, mut condition: impl FnMut() -> bool) {
    let broken = try_within(description, duration, || !condition()).is_ok();
    assert!(!broken, "this did not hold for {duration:?}: {description}");
}

/// The pause before the next poll. It starts short, so that a short wait ends promptly. It grows
/// with the time waited and with the duration of the last poll, so that polling does not take the
/// CPU from the nodes under test.
fn poll_interval(started: Instant, polled: Instant) -> Duration {
    let interval = (polled.elapsed() * 3).max(started.elapsed() / 25);
    interval.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Whether `text` is the message of a wait that has reached its limit.
pub fn is_timeout_message(text: &str) -> bool {
    text.starts_with("waited ") && text.contains(" in vain for ")
}

fn timeout_message(description: &str, limit: Duration, last: &str) -> String {
    format!("waited {limit:?} in vain for \"{description}\"{last}")
}
