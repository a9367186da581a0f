//! Subscriptions are counted by their confirmations, which must be distinguished from messages.

use hive_proxy::protocol::CloseReason;

use super::conversation::*;

fn confirmation(kind: char, command: &str, channel: &str, count: u32) -> String {
    let channel = match channel {
        "" if kind == '>' => "_".to_owned(),
        "" => "$-1".to_owned(),
        _ => format!("${}\r\n{channel}", channel.len()),
    };
    format!("{kind}3\r\n${}\r\n{command}\r\n{channel}\r\n:{count}\r\n", command.len())
}

fn session_with_protocol(kind: char) -> SessionHarness {
    let mut it = SessionHarness::default();
    if kind == '>' {
        it.round_trip("HELLO 3", "%1\r\n$5\r\nproto\r\n:3\r\n");
    }
    it
}

#[test]
fn the_reply_that_says_0_frees() {
    for kind in ['*', '>'] {
        let mut it = session_with_protocol(kind);
        it.round_trip("SUBSCRIBE a", &confirmation(kind, "subscribe", "a", 1));
        it.assert_not_movable(CloseReason::Subscribed);
        assert!(it.state.is_idle());
        it.round_trip("UNSUBSCRIBE a", &confirmation(kind, "unsubscribe", "a", 0));
        it.assert_movable();
    }
}

#[test]
fn each_channel_gets_a_reply() {
    for kind in ['*', '>'] {
        let mut it = session_with_protocol(kind);
        it.client_sends(&encode_command("SUBSCRIBE a b a"));
        for (channel, count) in [("a", 1), ("b", 2), ("a", 2)] {
            it.assert_not_movable(if count == 1 && channel == "a" {
                CloseReason::Outstanding
            } else {
                CloseReason::Subscribed
            });
            assert!(!it.state.is_idle());
            it.master_sends(confirmation(kind, "subscribe", channel, count));
        }
        assert!(it.state.is_idle());
        it.client_sends(&encode_command("UNSUBSCRIBE c b"));
        it.master_sends(confirmation(kind, "unsubscribe", "c", 2));
        assert!(!it.state.is_idle());
        it.master_sends(confirmation(kind, "unsubscribe", "b", 1));
        assert!(it.state.is_idle());
        it.assert_not_movable(CloseReason::Subscribed);
    }
}

/// Without words there is a reply for each channel, at least one, and it depends on what was before.
#[test]
fn all_of_a_kind_are_left_at_once() {
    for kind in ['*', '>'] {
        let mut it = session_with_protocol(kind);
        it.client_sends(
            &[
                encode_command("SUBSCRIBE a b"),
                encode_command("PSUBSCRIBE p"),
                encode_command("SSUBSCRIBE s"),
            ]
            .concat(),
        );
        it.client_sends(
            &[
                encode_command("UNSUBSCRIBE"),
                encode_command("PUNSUBSCRIBE"),
                encode_command("UNSUBSCRIBE"),
            ]
            .concat(),
        );
        it.client_sends(&encode_command("SUNSUBSCRIBE"));
        let replies = [
            ("subscribe", "a", 1),
            ("subscribe", "b", 2),
            ("psubscribe", "p", 3),
            ("ssubscribe", "s", 1),
            ("unsubscribe", "b", 2),
            ("unsubscribe", "a", 1),
            ("punsubscribe", "p", 0),
            ("unsubscribe", "", 0),
            ("sunsubscribe", "s", 0),
        ];
        for (command, channel, count) in replies {
            assert!(!it.state.is_idle());
            it.master_sends(confirmation(kind, command, channel, count));
        }
        it.assert_movable();
    }
}

#[test]
fn a_refused_one_has_one_reply() {
    for kind in ['*', '>'] {
        let mut it = session_with_protocol(kind);
        it.round_trip("SUBSCRIBE a b", "-NOPERM no\r\n");
        it.round_trip("SUBSCRIBE", "-ERR wrong number of arguments for 'subscribe' command\r\n");
        it.round_trip("SSUBSCRIBE a", "-ERR unknown command\r\n");
        it.assert_movable();
    }
}

#[test]
fn messages_are_no_replies() {
    let mut it = session_with_protocol('*');
    it.round_trip("SUBSCRIBE a", &confirmation('*', "subscribe", "a", 1));
    it.master_sends("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    it.client_sends(&encode_command("PSUBSCRIBE p"));
    it.master_sends("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n:3\r\n");
    assert!(!it.state.is_idle());
    it.master_sends(confirmation('*', "psubscribe", "p", 2));
    it.master_sends("*4\r\n$8\r\npmessage\r\n$1\r\np\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(it.state.is_idle());
    it.client_sends(&encode_command("PING"));
    it.master_sends("*3\r\n$8\r\nsmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(!it.state.is_idle());
    it.master_sends("*2\r\n$4\r\npong\r\n$0\r\n\r\n");
    assert!(it.state.is_idle());
    it.round_trip("GET a", "-ERR Can't execute 'get'\r\n");
    it.round_trip("UNSUBSCRIBE a", &confirmation('*', "unsubscribe", "a", 1));
    it.round_trip("PUNSUBSCRIBE p", &confirmation('*', "punsubscribe", "p", 0));
    it.assert_movable();
}

/// In RESP3 everything may be asked while subscribed, and messages are pushes.
#[test]
fn an_array_that_looks_like_a_message_is_a_reply_in_resp3() {
    let mut it = session_with_protocol('>');
    it.round_trip("SUBSCRIBE a", &confirmation('>', "subscribe", "a", 1));
    it.client_sends(&encode_command("LRANGE list 0 -1"));
    it.master_sends(">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(!it.state.is_idle());
    it.master_sends("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(it.state.is_idle());
    it.round_trip("LRANGE list 0 -1", &confirmation('*', "unsubscribe", "a", 0));
    it.round_trip("MULTI", "+OK\r\n");
    it.round_trip("GET a", "+QUEUED\r\n");
    it.round_trip("EXEC", "*1\r\n$7\r\nmessage\r\n");
    it.assert_not_movable(CloseReason::Subscribed);
    it.round_trip("UNSUBSCRIBE", &confirmation('>', "unsubscribe", "a", 0));
    it.assert_movable();
}

#[test]
fn an_array_that_looks_like_a_confirmation_is_a_reply_before_it() {
    let mut it = session_with_protocol('*');
    it.client_sends(&[encode_command("LRANGE list 0 -1"), encode_command("SUBSCRIBE a")].concat());
    it.master_sends(confirmation('*', "subscribe", "a", 1));
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends(confirmation('*', "subscribe", "a", 1));
    it.assert_not_movable(CloseReason::Subscribed);
}

/// A server that takes a channel away says so unasked.
#[test]
fn an_unasked_push_is_counted() {
    let mut it = session_with_protocol('>');
    it.round_trip("SSUBSCRIBE a", &confirmation('>', "ssubscribe", "a", 1));
    it.master_sends(confirmation('>', "sunsubscribe", "a", 0));
    it.assert_movable();
}

#[test]
fn counts_that_cannot_be_make_it_a_tunnel() {
    for reply in [
        confirmation('*', "subscribe", "a", 2),
        confirmation('*', "psubscribe", "a", 1),
        confirmation('*', "unsubscribe", "a", 0),
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:-1\r\n".to_owned(),
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n$1\r\n1\r\n".to_owned(),
        "+OK\r\n".to_owned(),
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n".to_owned(),
    ] {
        let mut it = session_with_protocol('*');
        it.round_trip("SUBSCRIBE a", &reply);
        it.assert_not_movable(CloseReason::Tunnel);
    }
}

/// They are gone over many at a time, which must not swallow what stands between them.
#[test]
fn messages_do_nothing_wherever_they_are_cut() {
    for (kind, pong) in [('*', "*2\r\n$4\r\npong\r\n$0\r\n\r\n"), ('>', "+PONG\r\n")] {
        let message = |text: &str| {
            let array = String::from_utf8(encode_command(text)).unwrap();
            array.replacen('*', &kind.to_string(), 1)
        };
        let messages =
            ["message a text", "message a other", "pmessage ? a text", "smessage a text"]
                .map(message)
                .concat();
        let leave = confirmation(kind, "unsubscribe", "a", 0);
        let replies_sent = [&messages, pong, &messages, &leave, pong].concat();
        for cut in 0..replies_sent.len() {
            let mut it = session_with_protocol(kind);
            it.round_trip("SUBSCRIBE a", &confirmation(kind, "subscribe", "a", 1));
            it.client_sends(
                &[encode_command("PING"), encode_command("UNSUBSCRIBE a"), encode_command("PING")]
                    .concat(),
            );
            it.master_sends(&replies_sent[..cut]);
            assert!(!it.state.is_idle(), "{kind} {cut}");
            it.master_sends(&replies_sent[cut..]);
            it.assert_movable();
        }
    }
}
