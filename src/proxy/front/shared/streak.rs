//! When a session with its own connection shares again.
//!
//! Applications keep their connections for days, and sooner or later each of them sends a transaction or a script. So a session
//! returns to the shared connections after some ordinary requests. It keeps its own connection for the next request that needs
//! it: that connection is logged in, also if the password has changed since.

use hive_resp::{Request, Requests, args};

use super::piece;
use super::piece::PIECE_MAX;
use crate::back::Own;
use crate::commands;
use crate::commands::Kind;
use crate::ledger::split;
use crate::worker::Seat;

/// Number of ordinary sends in a row after which a session shares again. A change costs about as much as one request.
const STREAK: u8 = 16;
/// More requests than this at once, if they do not fit into one piece, are a long pipeline. Its client stays on its own
/// connection, where requests are not classified.
const PIPELINE: usize = 16;

/// Records what a session has sent on its own connection.
#[inline]
pub(crate) fn note(seat: &Seat, sent: &[u8]) {
    let meter = seat.meter();
    if sent.is_empty() || meter.own.get().is_none_or(Own::is_final) {
        return;
    }
    match is_ordinary(sent) {
        Ok(true) => meter.streak.set(meter.streak.get().saturating_add(1)),
        Ok(false) => meter.streak.set(0),
        Err(why) => {
            meter.streak.set(0);
            seat.give_own(why);
        }
    }
}

/// Whether the session has sent only ordinary requests for long enough.
#[inline]
pub(crate) fn is_complete(seat: &Seat) -> bool {
    seat.meter().streak.get() >= STREAK
}

/// Whether these requests could have been shared.
///
/// # Errors
///
/// Why the session has to stay on its own connection.
fn is_ordinary(sent: &[u8]) -> Result<bool, Own> {
    let is_small = sent.len() <= PIECE_MAX;
    let mut ordinary = is_small;
    let (count, end) = if is_small { (0, 0) } else { repeated(sent) };
    if count > PIPELINE {
        return Err(Own::Large);
    }
    for (before, (found, request)) in (count..).zip(split(sent.get(end..).unwrap_or_default())) {
        match found {
            Request::Whole { .. } if is_small || before < PIPELINE => {}
            // Only large requests are sent in parts.
            Request::Whole { .. } | Request::Part { .. } => return Err(Own::Large),
            Request::Lost => return Err(Own::Bound),
        }
        let mut words = args(request);
        if words.next().is_some_and(|name| commands::binds(&name, || words.next())) {
            return Err(Own::Bound);
        }
        ordinary = ordinary && matches!(piece::kind(request), Some(Kind::Read | Kind::Write));
    }
    Ok(ordinary)
}

/// The number and the length of the first requests, if they repeat one command that does not bind the session. Many
/// pipelines do, and that command is checked only once.
fn repeated(sent: &[u8]) -> (usize, usize) {
    let is_free = |name: &[u8]| commands::is_plain(name) && !commands::binds(name, || None);
    let Some(first) = args(sent).next().filter(|name| is_free(name)) else { return (0, 0) };
    let (count, end) = Requests::default().run(sent, |name| name == &*first);
    (count as usize, end)
}

#[cfg(test)]
mod tests {
    use hive_resp::request;

    use super::*;

    #[test]
    fn a_send_is_ordinary_needs_the_connection_or_binds_to_it() {
        let (get, value) = (request(&["GET", "a"]), "x".repeat(PIECE_MAX));
        let (large, debug) = (request(&["SET", "a", &value]), request(&["SCRIPT", "DEBUG", "YES"]));
        for (sent, expected) in [
            ([&get[..], &request(&["INCR", "a"])].concat(), Ok(true)),
            (get.repeat(PIPELINE + 1), Ok(true)),
            ([&get[..], &request(&["MULTI"])].concat(), Ok(false)),
            (request(&["SELECT", "1"]).to_vec(), Ok(false)),
            (b"GET a\r\n".to_vec(), Ok(false)),
            (large.repeat(PIPELINE), Ok(false)),
            ([&large[..], &request(&["CLIENT", "ID"])].concat(), Err(Own::Bound)),
            (request(&["RENAMED", &value]).repeat(2), Err(Own::Bound)),
            ([&request(&["SCRIPT", "EXISTS", &value])[..], &debug].concat(), Err(Own::Bound)),
            ([large.repeat(PIPELINE), get.to_vec()].concat(), Err(Own::Large)),
            (get.repeat(100), Err(Own::Large)),
            (large[..100].to_vec(), Err(Own::Large)),
        ] {
            assert_eq!(is_ordinary(&sent), expected, "{}", String::from_utf8_lossy(&sent));
        }
    }
}
