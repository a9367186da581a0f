//! Stands for the room that the account of a session belongs to.

use std::cell::RefCell;
use std::hint::black_box;

use hive_proxy::protocol::{CloseReason, MasterChangeKind, SessionState};

use crate::resp::{Replies, Reply, Request, Requests};

/// How many requests `input` has.
pub fn count_requests(input: &[u8]) -> usize {
    let (mut scanner, mut rest, mut count) = (Requests::default(), input, 0);
    while let Request::Complete { end } = scanner.next(rest) {
        rest = &rest[end..];
        count += 1;
    }
    count
}

/// How many replies `input` has; looks at the beginning of each.
pub fn count_replies(input: &[u8]) -> usize {
    let (mut scanner, mut rest, mut count) = (Replies::default(), input, 0);
    while let Reply::Complete { end, frame } = scanner.next(rest) {
        black_box((frame, scanner.prefix(&rest[..end]).first()));
        rest = &rest[end..];
        count += 1;
    }
    count
}

/// What the account of a session takes, scanners included: 64 requests and the replies to them.
/// Returns 64, if the session could be moved then.
pub fn track_session(input: &[u8], replies: &[u8]) -> usize {
    let mut state = SessionState::default();
    let up = state.inspect_requests(black_box(input), 0);
    let down = state.inspect_replies(black_box(replies), false);
    assert!((up.released, down.released) == (input.len(), replies.len()));
    usize::from(state.check_move(MasterChangeKind::Switchover).is_ok()) * 64
}

/// What the account of a session takes that has subscribed to a channel, for 32 messages: a function
/// that returns 32.
pub fn subscribed_session(protocol: &str) -> impl Fn(&[u8]) -> usize {
    let mut state = SessionState::default();
    let (map, kind) = if protocol == "3" { ("%", ">") } else { ("*", "*") };
    let hello = format!("*2\r\n$5\r\nHELLO\r\n$1\r\n{protocol}\r\n");
    state.inspect_requests(hello.as_bytes(), 0);
    state.inspect_replies(format!("{map}0\r\n").as_bytes(), false);
    state.inspect_requests(b"SUBSCRIBE bench:news\r\n", 0);
    let confirmation = format!("{kind}3\r\n$9\r\nsubscribe\r\n$10\r\nbench:news\r\n:1\r\n");
    state.inspect_replies(confirmation.as_bytes(), false);
    assert_eq!(state.check_move(MasterChangeKind::Switchover), Err(CloseReason::Subscribed));
    let state = RefCell::new(state);
    move |input| {
        let down = state.borrow_mut().inspect_replies(black_box(input), false);
        assert_eq!(down.released, input.len());
        32
    }
}
