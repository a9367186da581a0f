//! Switchovers on a busy machine.
//!
//! The steps of a switchover have fixed limits of 40 to 900 ms, because clients wait meanwhile. If
//! a process gets no CPU for that long, the leader undoes the switchover, or the late node
//! disconnects its clients. Both are correct, and neither loses an acknowledged write.

use std::net::SocketAddr;
use std::process::Command;

use hive_status::admin::AdminResponseBody;
use hive_test_support::hive::Agreement;
use hive_test_support::{http, wait};

use crate::helpers::commands::{run_cli, run_to_end};
use crate::helpers::hive::{Hive, LONG_TIMEOUT};

/// The refusals that a slow process can cause. No code tells them from other refusals.
const SLOWNESS_REASONS: [&str; 2] = ["was undone", "does not answer"];

/// Whether a switchover has failed only because a process was too slow.
pub fn was_too_slow(response: &str) -> bool {
    let response = response.split_whitespace().collect::<Vec<_>>().join(" ");
    SLOWNESS_REASONS.iter().any(|reason| response.contains(reason))
}

/// Runs a command for a switchover, again if it [`was_too_slow`] and until the hive has recovered
/// from that. Any other refusal fails the test. Returns the output of the command that succeeded.
#[track_caller]
pub fn run_switchover(mut command: impl FnMut() -> Command) -> String {
    let mut was_slow = false;
    wait::within("a switchover is not undone", LONG_TIMEOUT, || {
        let output = run_to_end(command());
        was_slow |= was_too_slow(&output.text);
        assert!(output.code == Some(0) || was_slow, "{output:?}");
        if output.code == Some(0) { Ok(output.text) } else { Err(output.text) }
    })
}

/// Requests switchovers until the master has moved, and returns the new stable leadership.
#[track_caller]
pub fn switch_over(hive: &mut Hive, before: Agreement) -> Agreement {
    wait::within("the master has moved", LONG_TIMEOUT, || {
        let output = run_cli(hive, before.leader, &["switchover"]);
        let after = hive.wait_until_stable();
        if after.master != before.master { Ok(after) } else { Err(output.text) }
    })
}

/// Like [`switch_over`], to the node `to`. Does nothing if that node has the master.
#[track_caller]
pub fn switch_over_to(hive: &mut Hive, to: u8) -> Agreement {
    let target = hive.ip(to).to_string();
    wait::within(&format!("node {to} has the master"), LONG_TIMEOUT, || {
        let now = hive.wait_until_stable();
        match now.master == to {
            true => Ok(now),
            false => Err(run_cli(hive, now.leader, &["switchover", "--to", &target]).text),
        }
    })
}

/// Calls `change` with the number of the round until it has returned `true` `needed` times, which
/// means that the change has disturbed no client. Fails the test after five times as many rounds.
///
/// `change` itself asserts what must hold however slow the machine is.
#[track_caller]
pub fn repeat_until_unnoticed(needed: usize, mut change: impl FnMut(usize) -> bool) {
    let rounds = 5 * needed;
    let unnoticed = (0..rounds).filter(|round| change(*round)).take(needed).count();
    assert_eq!(unnoticed, needed, "too few of {rounds} changes went unnoticed");
}

#[test]
#[should_panic(expected = "too few of 10 changes went unnoticed")]
fn changes_that_mostly_disturb_clients_fail_in_spite_of_the_repetitions() {
    repeat_until_unnoticed(2, |round| round == 3 || round >= 10);
}

/// For what a switchover skips if Redis needs more than 100 ms for it: two of three rounds must
/// return `true`. One would be too few, because periodic work may do the same by chance.
#[track_caller]
pub fn assert_mostly(description: &str, mut round: impl FnMut(usize) -> bool) {
    let successes = (0..3).filter(|number| round(*number)).take(2).count();
    assert_eq!(successes, 2, "too rarely: {description}");
}

#[test]
#[should_panic(expected = "too rarely")]
fn one_success_in_three_rounds_fails() {
    assert_mostly("it succeeds", |round| round == 0);
}

/// Sends a POST request to a node. Returns the status code and the body of the response.
#[track_caller]
pub fn post(addr: SocketAddr, path: &str) -> (u16, AdminResponseBody) {
    let (code, body) = http::post(addr, path, LONG_TIMEOUT).expect("the node responds with JSON");
    (code, serde_json::from_value(body).expect("the response has a verdict"))
}
