//! When a session with its own connection shares again.
//!
//! Applications keep their connections for days, and sooner or later each of them sends a transaction or a script. So a session
//! returns to the shared connections after some ordinary requests. It keeps its own connection for the next request that needs
//! it: that connection is logged in, also if the password has changed since.

use hive_resp::{Request, Requests, args};

use super::piece;
use super::piece::MAX_CHUNK_BYTES;
use crate::back::DedicatedReason;
use crate::commands;
use crate::commands::PoolableKind;
use crate::ledger::split_requests;
use crate::worker::ClientSlot;

/// Number of ordinary sends in a row after which a session shares again. A change costs about as much as one request.
const POOLABLE_SENDS_TO_RETURN: u8 = 16;
/// More requests than this at once, if they do not fit into one piece, are a long pipeline. Its client stays on its own
/// connection, where requests are not classified.
const LONG_PIPELINE_REQUESTS: usize = 16;

/// Records what a session has sent on its own connection.
#[inline]
pub(crate) fn record_dedicated_send(slot: &ClientSlot, sent: &[u8]) {
    let stats = slot.stats();
    if sent.is_empty() || stats.dedicated.get().is_none_or(DedicatedReason::is_permanent) {
        return;
    }
    match is_poolable_send(sent) {
        Ok(true) => stats.poolable_sends.set(stats.poolable_sends.get().saturating_add(1)),
        Ok(false) => stats.poolable_sends.set(0),
        Err(reason) => {
            stats.poolable_sends.set(0);
            slot.set_dedicated(reason);
        }
    }
}

/// Whether the session has sent only ordinary requests for long enough.
#[inline]
pub(crate) fn has_enough_poolable_sends(slot: &ClientSlot) -> bool {
    slot.stats().poolable_sends.get() >= POOLABLE_SENDS_TO_RETURN
}

/// Whether these requests could have been shared.
///
/// # Errors
///
/// Why the session has to stay on its own connection.
fn is_poolable_send(sent: &[u8]) -> Result<bool, DedicatedReason> {
    let is_small = sent.len() <= MAX_CHUNK_BYTES;
    let mut poolable = is_small;
    let (count, end) = if is_small { (0, 0) } else { skip_repeated_command(sent) };
    if count > LONG_PIPELINE_REQUESTS {
        return Err(DedicatedReason::Large);
    }
    for (index, (scanned, request)) in
        (count..).zip(split_requests(sent.get(end..).unwrap_or_default()))
    {
        match scanned {
            Request::Complete { .. } if is_small || index < LONG_PIPELINE_REQUESTS => {}
            // Only large requests are sent in parts.
            Request::Complete { .. } | Request::Partial { .. } => {
                return Err(DedicatedReason::Large);
            }
            Request::Invalid => return Err(DedicatedReason::Bound),
        }
        let mut argv = args(request);
        if argv.next().is_some_and(|name| commands::pins_connection(&name, || argv.next())) {
            return Err(DedicatedReason::Bound);
        }
        poolable = poolable
            && matches!(
                piece::classify_request(request),
                Some(PoolableKind::Read | PoolableKind::Write)
            );
    }
    Ok(poolable)
}

/// The number and the length of the first requests, if they repeat one command that does not bind the session. Many
/// pipelines do, and that command is checked only once.
fn skip_repeated_command(sent: &[u8]) -> (usize, usize) {
    let is_unpinned =
        |name: &[u8]| commands::is_plain_command(name) && !commands::pins_connection(name, || None);
    let Some(first) = args(sent).next().filter(|name| is_unpinned(name)) else { return (0, 0) };
    let (count, end) = Requests::default().skip_plain(sent, |name| name == &*first);
    (count as usize, end)
}

#[cfg(test)]
mod tests {
    use hive_resp::encode_request;

    use super::*;

    #[test]
    fn a_send_is_poolable_needs_the_connection_or_pins_it() {
        let (get, value) = (encode_request(&["GET", "a"]), "x".repeat(MAX_CHUNK_BYTES));
        let (large, debug) =
            (encode_request(&["SET", "a", &value]), encode_request(&["SCRIPT", "DEBUG", "YES"]));
        for (sent, expected) in [
            ([&get[..], &encode_request(&["INCR", "a"])].concat(), Ok(true)),
            (get.repeat(LONG_PIPELINE_REQUESTS + 1), Ok(true)),
            ([&get[..], &encode_request(&["MULTI"])].concat(), Ok(false)),
            (encode_request(&["SELECT", "1"]).to_vec(), Ok(false)),
            (b"GET a\r\n".to_vec(), Ok(false)),
            (large.repeat(LONG_PIPELINE_REQUESTS), Ok(false)),
            (
                [&large[..], &encode_request(&["CLIENT", "ID"])].concat(),
                Err(DedicatedReason::Bound),
            ),
            (encode_request(&["RENAMED", &value]).repeat(2), Err(DedicatedReason::Bound)),
            (
                [&encode_request(&["SCRIPT", "EXISTS", &value])[..], &debug].concat(),
                Err(DedicatedReason::Bound),
            ),
            (
                [large.repeat(LONG_PIPELINE_REQUESTS), get.to_vec()].concat(),
                Err(DedicatedReason::Large),
            ),
            (get.repeat(100), Err(DedicatedReason::Large)),
            (large[..100].to_vec(), Err(DedicatedReason::Large)),
        ] {
            assert_eq!(is_poolable_send(&sent), expected, "{}", String::from_utf8_lossy(&sent));
        }
    }
}
