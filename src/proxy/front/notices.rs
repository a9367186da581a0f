//! Tells a client that its request waits for a master.
//!
//! Client libraries that have sent `CLIENT MAINT_NOTIFICATIONS ON` allow more time for replies between these two messages, so
//! a short timeout does not end the wait. Redis Enterprise sends the same before and after a failover. Its other messages ask
//! clients to reconnect, which ours need not do.

use std::time::Duration;

use super::parted::Session;
use crate::socket;

/// The number of the notification and the list of shards, which libraries only write to their logs.
const NUMBER: u64 = 1;
const SHARDS: &str = "$5\r\n[\"0\"]\r\n";

/// The client, which asked for notifications, has to wait. Returns `false` if it has to be disconnected.
pub(super) fn begin(session: &Session) -> bool {
    tell(session, true)
}

/// A master executes the request of a client that may have been told to wait. Returns as [`begin`].
pub(super) fn end(session: &Session) -> bool {
    tell(session, false)
}

/// Both for a session that has a master: its requests wait while a switchover is prepared. Has to be called before replies are
/// forwarded. `waits`: there is a request that was not sent, and no reply is outstanding. Returns as [`begin`].
pub(super) fn follow_hold(session: &Session, waits: impl FnOnce() -> bool) -> bool {
    let lasts = session.worker().is_held_long();
    tell(session, lasts && session.ledger.wants_notices() && waits())
}

/// Tells the client whether it has to wait, if that is news. The message has room in the buffer of the socket if the client reads
/// its replies. If nothing of it fits, it is left out. If a part fits, the client has to be disconnected: it would read the next
/// reply as the rest.
fn tell(session: &Session, waits: bool) -> bool {
    let told = &session.seat.meter().told;
    if told.get() == waits {
        return true;
    }
    let message = match waits {
        true => begins(session.worker().shared().settings.hold_timeout),
        false => ends(),
    };
    let sent = socket::send(&session.client, message.as_bytes()).unwrap_or(0);
    if sent == message.len() || (sent == 0 && !waits) {
        told.set(waits);
    } else if sent > 0 {
        socket::reset_on_close(&session.client);
        return false;
    }
    true
}

fn begins(most: Duration) -> String {
    let seconds = most.as_secs().max(1);
    format!(">4\r\n$12\r\nFAILING_OVER\r\n:{NUMBER}\r\n:{seconds}\r\n{SHARDS}")
}

fn ends() -> String {
    format!(">3\r\n$11\r\nFAILED_OVER\r\n:{NUMBER}\r\n{SHARDS}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jedis and Lettuce ignore notifications with other fields.
    #[test]
    fn they_have_the_fields_that_libraries_expect() {
        assert_eq!(
            begins(Duration::from_secs(10)),
            ">4\r\n$12\r\nFAILING_OVER\r\n:1\r\n:10\r\n$5\r\n[\"0\"]\r\n"
        );
        assert_eq!(ends(), ">3\r\n$11\r\nFAILED_OVER\r\n:1\r\n$5\r\n[\"0\"]\r\n");
    }
}
