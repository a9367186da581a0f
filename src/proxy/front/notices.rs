//! Tells a client that its request waits for a master.
//!
//! Client libraries that have sent `CLIENT MAINT_NOTIFICATIONS ON` allow more time for replies between these two messages, so
//! a short timeout does not end the wait. Redis Enterprise sends the same before and after a failover. Its other messages ask
//! clients to reconnect, which ours need not do.

use std::time::Duration;

use super::parted::Session;
use crate::socket;

/// The number of the notification and the list of shards, which libraries only write to their logs.
const NOTIFICATION_ID: u64 = 1;
const NOTIFICATION_SHARDS: &str = "$5\r\n[\"0\"]\r\n";

/// The client, which asked for notifications, has to wait. Returns `false` if it has to be disconnected.
pub(super) fn notify_hold_started(session: &Session) -> bool {
    send_hold_notification(session, true)
}

/// A master executes the request of a client that may have been told to wait. Returns as [`notify_hold_started`].
pub(super) fn notify_hold_ended(session: &Session) -> bool {
    send_hold_notification(session, false)
}

/// Both for a session that has a master: its requests wait while a switchover is prepared. Has to be called before replies are
/// forwarded. `waits`: there is a request that was not sent, and no reply is outstanding. Returns as [`notify_hold_started`].
pub(super) fn update_hold_notification(
    session: &Session,
    is_waiting: impl FnOnce() -> bool,
) -> bool {
    let is_long_hold = session.worker().is_long_hold();
    send_hold_notification(
        session,
        is_long_hold && session.state.wants_notifications() && is_waiting(),
    )
}

/// Tells the client whether it has to wait, if that is news. The message has room in the buffer of the socket if the client reads
/// its replies. If nothing of it fits, it is left out. If a part fits, the client has to be disconnected: it would read the next
/// reply as the rest.
fn send_hold_notification(session: &Session, is_waiting: bool) -> bool {
    let notified = &session.slot.stats().hold_notified;
    if notified.get() == is_waiting {
        return true;
    }
    let message = match is_waiting {
        true => failing_over_message(session.worker().shared().settings.hold_timeout),
        false => failed_over_message(),
    };
    let sent = socket::send(&session.client, message.as_bytes()).unwrap_or(0);
    if sent == message.len() || (sent == 0 && !is_waiting) {
        notified.set(is_waiting);
    } else if sent > 0 {
        socket::reset_on_close(&session.client);
        return false;
    }
    true
}

fn failing_over_message(timeout: Duration) -> String {
    let seconds = timeout.as_secs().max(1);
    format!(
        ">4\r\n$12\r\nFAILING_OVER\r\n:{NOTIFICATION_ID}\r\n:{seconds}\r\n{NOTIFICATION_SHARDS}"
    )
}

fn failed_over_message() -> String {
    format!(">3\r\n$11\r\nFAILED_OVER\r\n:{NOTIFICATION_ID}\r\n{NOTIFICATION_SHARDS}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jedis and Lettuce ignore notifications with other fields.
    #[test]
    fn notifications_have_the_fields_that_libraries_expect() {
        assert_eq!(
            failing_over_message(Duration::from_secs(10)),
            ">4\r\n$12\r\nFAILING_OVER\r\n:1\r\n:10\r\n$5\r\n[\"0\"]\r\n"
        );
        assert_eq!(failed_over_message(), ">3\r\n$11\r\nFAILED_OVER\r\n:1\r\n$5\r\n[\"0\"]\r\n");
    }
}
