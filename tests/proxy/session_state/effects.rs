//! Requests that leave state in a connection, and so decide whether a session may move:
//! transactions, subscriptions, CLIENT REPLY, scripts, cursors and client ids.

use hive_proxy::CloseReason;
use hive_proxy::protocol::script_texts;

use super::{ERR, HELLO_3, OK, QUEUED, SessionHarness, encode_command, encode_commands};
use crate::support::encode_args;

#[test]
fn a_session_does_not_move_from_watch_to_the_end_of_its_transaction() {
    let mut session = SessionHarness::default();
    for end in ["EXEC", "DISCARD", "RESET"] {
        session.round_trip("WATCH key", OK);
        session.assert_not_movable(CloseReason::Transaction);
        assert!(session.state.is_mid_request_or_transaction() && !session.state.is_idle());
        session.round_trip("GET key", "$1\r\nv\r\n");
        session.round_trip("MULTI", OK);
        session.round_trip("SET key value", QUEUED);
        session.assert_not_movable(CloseReason::Transaction);
        session.round_trip(end, "*1\r\n+OK\r\n");
        session.assert_movable();
    }
    session.round_trip("WATCH key", OK);
    session.client_sends(&encode_command("UNWATCH"));
    assert!(!session.state.is_mid_request_or_transaction() && !session.state.is_idle());
    session.master_sends(OK);
    session.assert_movable();
}

#[test]
fn a_transaction_ends_only_where_redis_ends_it() {
    let mut session = SessionHarness::default();
    session.round_trip("MULTI now", ERR);
    session.round_trip("WATCH", ERR);
    session.assert_movable();
    session.round_trip("WATCH key", OK);
    session.round_trip("EXEC", "-ERR EXEC without MULTI\r\n");
    session.round_trip("DISCARD", "-ERR DISCARD without MULTI\r\n");
    session.assert_not_movable(CloseReason::Transaction);
    assert!(session.state.is_mid_request_or_transaction());
    session.round_trip("MULTI", OK);
    session.round_trip("UNWATCH", QUEUED);
    session.round_trip("MULTI", "-ERR MULTI calls can not be nested\r\n");
    session.round_trip("WATCH key", "-ERR WATCH inside MULTI is not allowed\r\n");
    session.round_trip("DISCARD it", ERR);
    session.assert_not_movable(CloseReason::Transaction);
    assert!(!session.state.is_idle());
    session.round_trip("EXEC", "-EXECABORT Transaction discarded\r\n");
    session.assert_movable();
}

/// A hold lets an open transaction continue. It ends with the request EXEC, before any reply.
#[test]
fn a_hold_stops_a_session_once_its_exec_is_sent() {
    let mut session = SessionHarness::default();
    session.client_sends(&encode_command("MULTI"));
    assert!(session.state.is_mid_request_or_transaction());
    session.client_sends(&encode_commands(&["SET a b", "EXEC"]));
    assert!(!session.state.is_mid_request_or_transaction() && !session.state.is_idle());
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends("+OK\r\n+QUEUED\r\n");
    session.assert_not_movable(CloseReason::Transaction);
    session.master_sends("*1\r\n+OK\r\n");
    session.assert_movable();
}

#[test]
fn a_setting_inside_a_transaction_binds_the_session() {
    let free =
        ["EVALSHA 0123456789012345678901234567890123456789 0", "UNWATCH", "BLPOP a 0", "GET a"];
    let cases = free.iter().map(|command| (*command, None)).chain([
        ("SELECT 1", Some(CloseReason::Bound)),
        ("AUTH secret", Some(CloseReason::Bound)),
        ("CLIENT SETNAME x", Some(CloseReason::Bound)),
        ("CLIENT TRACKING ON", Some(CloseReason::Bound)),
        ("CLIENT WHATEVER", Some(CloseReason::Bound)),
        ("DEBUG SLEEP 0", Some(CloseReason::Bound)),
        ("HELLO 3", Some(CloseReason::Bound)),
        ("SUBSCRIBE a b", Some(CloseReason::Bound)),
        ("MONITOR", Some(CloseReason::Bound)),
        ("SCRIPT LOAD text", Some(CloseReason::Script)),
    ]);
    for (command, reason) in cases {
        let mut session = SessionHarness::default();
        session.round_trip("MULTI", OK);
        session.round_trip(command, QUEUED);
        session.round_trip("EXEC", "*1\r\n+OK\r\n");
        match reason {
            None => session.assert_movable(),
            Some(reason) => session.assert_not_movable(reason),
        }
        let mut refused = SessionHarness::default();
        refused.round_trip("MULTI", OK);
        refused.round_trip(command, ERR);
        refused.round_trip("EXEC", "-EXECABORT\r\n");
        refused.assert_movable();
    }
}

#[test]
fn tracking_and_monitor_prevent_a_move() {
    let mut session = SessionHarness::default();
    session.round_trip("CLIENT TRACKING ON", ERR);
    session.assert_movable();
    session.round_trip("CLIENT TRACKING on OPTIN", OK);
    session.assert_not_movable(CloseReason::Tracking);
    session.round_trip("CLIENT CACHING YES", OK);
    session.round_trip("CLIENT TRACKING OFF", OK);
    session.assert_movable();
    session.round_trip("MONITOR", ERR);
    session.assert_movable();
    session.round_trip("MONITOR", OK);
    session.master_sends("+1700000000.1 [0 127.0.0.1:1] \"get\" \"a\"\r\n");
    session.assert_not_movable(CloseReason::Subscribed);
}

#[test]
fn wait_prevents_a_move_in_every_later_failover() {
    for command in ["WAIT 1 100", "waitaof 1 1 100"] {
        let mut session = SessionHarness::default();
        session.client_sends(&encode_command(command));
        assert!(!session.state.is_idle());
        session.assert_not_movable(CloseReason::Outstanding);
        session.master_sends(":1\r\n");
        assert_eq!(session.may_move(), [Ok(()), Err(CloseReason::Waited)]);
        session.state.mark_moved();
        assert_eq!(session.may_move(), [Ok(()), Err(CloseReason::Waited)]);
    }
}

#[test]
fn a_command_with_an_unknown_effect_binds_unless_it_is_refused() {
    let binding = ["CLIENT WHATEVER", "CLIENT IMPORT-SOURCE ON"];
    let binding = binding.into_iter().chain(["DEBUG SLEEP 0", "SCRIPT DEBUG YES"]);
    for command in binding.chain(["CLIENT SETINFO WHATEVER 1", "HIMPORT PREPARE a b c"]) {
        let mut session = SessionHarness::default();
        session.round_trip(command, ERR);
        session.assert_movable();
        session.round_trip(command, OK);
        session.assert_not_movable(CloseReason::Bound);
    }
    let harmless =
        ["CLIENT ID", "CLIENT INFO", "CLIENT LIST", "CLIENT GETNAME", "CLIENT KILL TYPE pubsub"];
    for command in
        harmless.into_iter().chain(["READONLY", "ASKING", "READWRITE", "CLIENT UNBLOCK 1"])
    {
        let mut session = SessionHarness::default();
        session.round_trip(command, OK);
        session.assert_movable();
    }
}

#[test]
fn a_replication_stream_is_not_parsed() {
    for command in ["SYNC", "PSYNC ? -1", "REPLCONF listening-port 1", "CLUSTER SYNCSLOTS X"] {
        let mut session = SessionHarness::default();
        session.round_trip(command, "\n\n$5\r\nabcde");
        session.assert_not_movable(CloseReason::Bound);
        session.round_trip("GET a", "anything");
    }
}

#[test]
fn too_many_outstanding_requests_with_an_effect_bind_the_session() {
    let mut session = SessionHarness::default();
    let many = encode_commands(&["MULTI", "EXEC"]).repeat(1024);
    session.client_sends(&many);
    session.assert_not_movable(CloseReason::Outstanding);
    session.client_sends(&encode_command("MULTI"));
    session.assert_not_movable(CloseReason::Bound);
    assert_eq!(session.to_master.len(), many.len() + encode_command("MULTI").len());
}

/// The reply to a command such as SUBSCRIBE for one channel. `kind` is `*` in RESP2 and `>` in
/// RESP3, and `count` is the number of subscriptions afterwards.
fn confirmation(kind: char, command: &str, channel: &str, count: u32) -> String {
    let channel = match channel {
        "" if kind == '>' => "_".to_owned(),
        "" => "$-1".to_owned(),
        _ => format!("${}\r\n{channel}", channel.len()),
    };
    format!("{kind}3\r\n${}\r\n{command}\r\n{channel}\r\n:{count}\r\n", command.len())
}

/// A session whose confirmations and messages start with `kind`.
fn session_with_protocol(kind: char) -> SessionHarness {
    let mut session = SessionHarness::default();
    if kind == '>' {
        session.round_trip("HELLO 3", HELLO_3);
    }
    session
}

#[test]
fn a_session_may_move_after_its_last_unsubscribe() {
    for kind in ['*', '>'] {
        let mut session = session_with_protocol(kind);
        session.round_trip("SUBSCRIBE a", &confirmation(kind, "subscribe", "a", 1));
        session.assert_not_movable(CloseReason::Subscribed);
        assert!(session.state.is_idle());
        session.round_trip("UNSUBSCRIBE a", &confirmation(kind, "unsubscribe", "a", 0));
        session.assert_movable();
    }
}

#[test]
fn each_channel_gets_a_reply() {
    for kind in ['*', '>'] {
        let mut session = session_with_protocol(kind);
        session.client_sends(&encode_command("SUBSCRIBE a b a"));
        for (channel, count) in [("a", 1), ("b", 2), ("a", 2)] {
            session.assert_not_movable(if count == 1 && channel == "a" {
                CloseReason::Outstanding
            } else {
                CloseReason::Subscribed
            });
            assert!(!session.state.is_idle());
            session.master_sends(confirmation(kind, "subscribe", channel, count));
        }
        assert!(session.state.is_idle());
        session.client_sends(&encode_command("UNSUBSCRIBE c b"));
        session.master_sends(confirmation(kind, "unsubscribe", "c", 2));
        assert!(!session.state.is_idle());
        session.master_sends(confirmation(kind, "unsubscribe", "b", 1));
        assert!(session.state.is_idle());
        session.assert_not_movable(CloseReason::Subscribed);
    }
}

/// There is one reply even if the session has no subscription of that kind.
#[test]
fn unsubscribe_without_channels_gets_a_reply_for_each_subscription() {
    for kind in ['*', '>'] {
        let mut session = session_with_protocol(kind);
        session.client_sends(&encode_commands(&["SUBSCRIBE a b", "PSUBSCRIBE p", "SSUBSCRIBE s"]));
        session.client_sends(&encode_commands(&["UNSUBSCRIBE", "PUNSUBSCRIBE", "UNSUBSCRIBE"]));
        session.client_sends(&encode_command("SUNSUBSCRIBE"));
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
            assert!(!session.state.is_idle());
            session.master_sends(confirmation(kind, command, channel, count));
        }
        session.assert_movable();
    }
}

#[test]
fn a_refused_subscribe_has_one_reply() {
    for kind in ['*', '>'] {
        let mut session = session_with_protocol(kind);
        session.round_trip("SUBSCRIBE a b", "-NOPERM no\r\n");
        session
            .round_trip("SUBSCRIBE", "-ERR wrong number of arguments for 'subscribe' command\r\n");
        session.round_trip("SSUBSCRIBE a", "-ERR unknown command\r\n");
        session.assert_movable();
    }
}

#[test]
fn messages_do_not_count_as_replies() {
    let mut session = session_with_protocol('*');
    session.round_trip("SUBSCRIBE a", &confirmation('*', "subscribe", "a", 1));
    session.master_sends("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    session.client_sends(&encode_command("PSUBSCRIBE p"));
    session.master_sends("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n:3\r\n");
    assert!(!session.state.is_idle());
    session.master_sends(confirmation('*', "psubscribe", "p", 2));
    session.master_sends("*4\r\n$8\r\npmessage\r\n$1\r\np\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(session.state.is_idle());
    session.client_sends(&encode_command("PING"));
    session.master_sends("*3\r\n$8\r\nsmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(!session.state.is_idle());
    session.master_sends("*2\r\n$4\r\npong\r\n$0\r\n\r\n");
    assert!(session.state.is_idle());
    session.round_trip("GET a", "-ERR Can't execute 'get'\r\n");
    session.round_trip("UNSUBSCRIBE a", &confirmation('*', "unsubscribe", "a", 1));
    session.round_trip("PUNSUBSCRIBE p", &confirmation('*', "punsubscribe", "p", 0));
    session.assert_movable();
}

/// In RESP3 a subscriber may send any command, and messages are pushes instead of arrays.
#[test]
fn an_array_that_looks_like_a_message_is_a_reply_in_resp3() {
    let mut session = session_with_protocol('>');
    session.round_trip("SUBSCRIBE a", &confirmation('>', "subscribe", "a", 1));
    session.client_sends(&encode_command("LRANGE list 0 -1"));
    session.master_sends(">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(!session.state.is_idle());
    session.master_sends("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(session.state.is_idle());
    session.round_trip("LRANGE list 0 -1", &confirmation('*', "unsubscribe", "a", 0));
    session.round_trip("MULTI", OK);
    session.round_trip("GET a", QUEUED);
    session.round_trip("EXEC", "*1\r\n$7\r\nmessage\r\n");
    session.assert_not_movable(CloseReason::Subscribed);
    session.round_trip("UNSUBSCRIBE", &confirmation('>', "unsubscribe", "a", 0));
    session.assert_movable();
}

#[test]
fn an_earlier_reply_that_looks_like_a_confirmation_is_no_confirmation() {
    let mut session = session_with_protocol('*');
    session.client_sends(&encode_commands(&["LRANGE list 0 -1", "SUBSCRIBE a"]));
    session.master_sends(confirmation('*', "subscribe", "a", 1));
    session.assert_not_movable(CloseReason::Outstanding);
    session.master_sends(confirmation('*', "subscribe", "a", 1));
    session.assert_not_movable(CloseReason::Subscribed);
}

/// A server that loses the slot of a shard channel ends the subscription by itself.
#[test]
fn an_unsubscribe_by_the_server_is_counted() {
    let mut session = session_with_protocol('>');
    session.round_trip("SSUBSCRIBE a", &confirmation('>', "ssubscribe", "a", 1));
    session.master_sends(confirmation('>', "sunsubscribe", "a", 0));
    session.assert_movable();
}

#[test]
fn an_impossible_confirmation_makes_the_session_a_tunnel() {
    for reply in [
        confirmation('*', "subscribe", "a", 2),
        confirmation('*', "psubscribe", "a", 1),
        confirmation('*', "unsubscribe", "a", 0),
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:-1\r\n".to_owned(),
        "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n$1\r\n1\r\n".to_owned(),
        "+OK\r\n".to_owned(),
        "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n".to_owned(),
    ] {
        let mut session = session_with_protocol('*');
        session.round_trip("SUBSCRIBE a", &reply);
        session.assert_not_movable(CloseReason::Tunnel);
    }
}

/// A fast path skips many messages at once, and must stop at each reply.
#[test]
fn replies_between_messages_are_found_wherever_the_data_is_split() {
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
            let mut session = session_with_protocol(kind);
            session.round_trip("SUBSCRIBE a", &confirmation(kind, "subscribe", "a", 1));
            session.client_sends(&encode_commands(&["PING", "UNSUBSCRIBE a", "PING"]));
            session.master_sends(&replies_sent[..cut]);
            assert!(!session.state.is_idle(), "{kind} {cut}");
            session.master_sends(&replies_sent[cut..]);
            session.assert_movable();
        }
    }
}

/// A session that has sent `CLIENT REPLY` with this mode.
fn muted_session(mode: &str) -> SessionHarness {
    let mut session = SessionHarness::default();
    session.client_sends(&encode_command(&format!("CLIENT REPLY {mode}")));
    assert!(session.state.is_idle(), "no reply is outstanding");
    session.assert_not_movable(CloseReason::Bound);
    session
}

#[test]
fn client_reply_off_lasts_until_on() {
    let mut session = muted_session("OFF");
    for command in ["GET a", "CLIENT REPLY SKIP", "CLIENT REPLY", "GET a"] {
        session.client_sends(&encode_command(command));
    }
    assert!(session.state.is_idle());
    session.round_trip("client reply on", OK);
    session.assert_movable();
    session.round_trip("GET a", "$-1\r\n");
    session.assert_movable();
}

#[test]
fn client_reply_off_lasts_until_reset() {
    let mut session = muted_session("off");
    session.round_trip("RESET", "+RESET\r\n");
    session.assert_movable();
}

#[test]
fn client_reply_skip_applies_to_the_next_request() {
    for skipped in ["GET a", "CLIENT REPLY", "CLIENT REPLY WHAT"] {
        let mut session = muted_session("SKIP");
        session.client_sends(&encode_command(skipped));
        assert!(session.state.is_idle());
        session.client_sends(&encode_command("GET a"));
        session.assert_not_movable(CloseReason::Bound);
        assert!(!session.state.is_idle());
        session.master_sends("$-1\r\n");
        session.round_trip("CLIENT REPLY ON", OK);
        session.assert_movable();
    }
    let mut session = muted_session("SKIP");
    session.client_sends(&encode_commands(&["CLIENT REPLY SKIP", "GET a"]));
    assert!(session.state.is_idle());
    session.round_trip("CLIENT REPLY SKIP", "");
    session.round_trip("CLIENT REPLY ON", OK);
    session.assert_movable();
}

#[test]
fn a_refused_client_reply_suppresses_nothing() {
    let mut session = SessionHarness::default();
    session.round_trip("CLIENT REPLY WHAT", "-ERR syntax error\r\n");
    session.round_trip("CLIENT REPLY", "-ERR wrong number of arguments\r\n");
    session.assert_movable();
    // The proxy expects no reply to a valid request, so it loses count if one comes.
    session.client_sends(&encode_command("CLIENT REPLY OFF"));
    session.master_sends("-NOPERM no\r\n");
    session.assert_not_movable(CloseReason::Tunnel);
}

/// Without the reply it is unknown whether the command has succeeded.
#[test]
fn a_command_with_an_effect_binds_if_its_reply_is_suppressed() {
    for command in ["SELECT 1", "SUBSCRIBE a", "MULTI", "EVALSHA x 0", "HELLO 3", "BLPOP a 0"] {
        for mode in ["OFF", "SKIP"] {
            let mut session = muted_session(mode);
            session.client_sends(&encode_command(command));
            session.assert_not_movable(CloseReason::Bound);
            session.round_trip("CLIENT REPLY ON", OK);
            session.assert_not_movable(CloseReason::Bound);
        }
    }
    let mut session = muted_session("SKIP");
    session.round_trip("RESET", "");
    session.round_trip("CLIENT REPLY ON", OK);
    session.assert_not_movable(CloseReason::Bound);
}

/// Some servers queue the command, and others refuse it.
#[test]
fn client_reply_in_a_transaction_binds_the_session() {
    let mut session = SessionHarness::default();
    session.round_trip("MULTI", OK);
    session.client_sends(&encode_command("CLIENT REPLY OFF"));
    session.assert_not_movable(CloseReason::Bound);
}

#[test]
fn client_reply_skip_applies_to_a_request_that_is_forwarded_in_parts() {
    let mut session = muted_session("SKIP");
    let large = encode_args(&[b"SET", b"key", &[b'x'; 100_000]]);
    session.client_sends(&large[..50_000]);
    session.assert_not_movable(CloseReason::HalfRequest);
    session.client_sends(&large[50_000..]);
    assert!(session.state.is_idle());
    session.round_trip("GET key", "$-1\r\n");
    session.round_trip("CLIENT REPLY ON", OK);
    session.assert_movable();
}

const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

fn tracked_shas(session: &SessionHarness) -> Vec<String> {
    session.state.scripts().iter().map(|sha| String::from_utf8_lossy(sha).into_owned()).collect()
}

#[test]
fn scripts_are_tracked_by_their_sha() {
    let mut session = SessionHarness::default();
    session.round_trip("EVAL body 0", "$-1\r\n");
    assert_eq!(tracked_shas(&session), [""; 0]);
    session.round_trip(&format!("evalsha {} 0", SHA.to_uppercase()), "$-1\r\n");
    session.round_trip(&format!("EVALSHA_RO {SHA} 0"), "$-1\r\n");
    assert_eq!(tracked_shas(&session), [SHA]);
    session.round_trip("EVALSHA short 0", "-NOSCRIPT no\r\n");
    session.round_trip(&format!("EVALSHA {} 0", "z".repeat(40)), "-NOSCRIPT no\r\n");
    assert_eq!(tracked_shas(&session), [SHA]);
    let loaded = "0".repeat(40);
    session.round_trip("SCRIPT LOAD body", &format!("$40\r\n{loaded}\r\n"));
    session.round_trip("SCRIPT LOAD body", "-ERR Error compiling script\r\n");
    session.round_trip("SCRIPT EXISTS x", "*1\r\n:0\r\n");
    assert_eq!(tracked_shas(&session), [SHA.to_owned(), loaded]);
    session.assert_movable();
    session.state.mark_moved();
    assert_eq!(tracked_shas(&session).len(), 2, "the scripts stay for the next move");
}

#[test]
fn scripts_in_a_transaction_are_tracked() {
    let mut session = SessionHarness::default();
    session.round_trip("MULTI", OK);
    session.round_trip(&format!("EVALSHA {SHA} 0"), QUEUED);
    session.round_trip("EXEC", "*1\r\n$-1\r\n");
    session.assert_movable();
    assert_eq!(tracked_shas(&session), [SHA]);
}

#[test]
fn a_session_with_too_many_scripts_is_not_moved() {
    let mut session = SessionHarness::default();
    for number in 0..64 {
        session.round_trip(&format!("EVALSHA {number:040x} 0"), "$-1\r\n");
    }
    session.round_trip(&format!("EVALSHA {:040x} 0", 63), "$-1\r\n");
    session.assert_movable();
    session.round_trip(&format!("EVALSHA {:040x} 0", 64), "$-1\r\n");
    session.assert_not_movable(CloseReason::Script);
    assert_eq!(tracked_shas(&session).len(), 64);
}

/// The client may never run these scripts by their SHA-1, so their number cannot prevent a move.
#[test]
fn the_last_scripts_of_eval_are_tracked_separately() {
    let mut session = SessionHarness::default();
    let sha = |number: u8| [b'0' + number; 40];
    (0..70).for_each(|number| session.state.record_eval_script(sha(number)));
    session.state.record_eval_script(sha(69));
    assert_eq!(session.state.eval_scripts(), (6..70).map(sha).collect::<Vec<_>>());
    session.round_trip(&format!("EVALSHA {} 0", "7".repeat(40)), "$-1\r\n");
    session.state.record_eval_script(sha(7));
    assert_eq!(
        (tracked_shas(&session), session.state.eval_scripts().len()),
        (vec!["7".repeat(40)], 63)
    );
    session.assert_movable();
}

#[test]
fn the_texts_of_scripts_are_found_in_the_released_bytes() {
    let mut session = SessionHarness::default();
    let plain = encode_commands(&["GET a", "EVALSHA x 0", "SCRIPT EXISTS x"]);
    assert_eq!(session.client_sends(&plain).first_script_at, None);
    let scripts = encode_commands(&["EVAL one 0", "script load two", "GET a"]);
    let decision = session
        .client_sends(&[&plain[..], &scripts, &encode_command("eval_ro three 1 k")[..10]].concat());
    assert_eq!(
        (decision.first_script_at, decision.released),
        (Some(plain.len()), plain.len() + scripts.len())
    );
    let found: Vec<_> = script_texts(&scripts).collect();
    assert_eq!(found, [&b"one"[..], b"two"]);
    let decision = session.client_sends(&encode_command("eval_ro three 1 k")[10..]);
    assert_eq!(decision.first_script_at, Some(0));
    assert_eq!(
        script_texts(&encode_command("eval_ro three 1 k")).collect::<Vec<_>>(),
        [&b"three"[..]]
    );
    assert_eq!(
        script_texts(b"EVAL 'a b' 0\r\nSCRIPT\r\nSCRIPT LOAD\r\nEVAL").collect::<Vec<_>>(),
        [&b"a b"[..]]
    );
}

#[test]
fn a_text_is_found_after_the_rest_of_a_large_request() {
    let mut session = SessionHarness::default();
    let large = encode_args(&[b"SET", b"key", &[b'x'; 100_000]]);
    session.client_sends(&large[..60_000]);
    let rest = [&large[60_000..], &encode_command("EVAL one 0")].concat();
    let decision = session.client_sends(&rest);
    assert_eq!(
        (decision.first_script_at, decision.released),
        (Some(40_000 + large.len() - 100_000), rest.len())
    );
}

#[test]
fn a_script_is_buffered_until_its_text_is_complete_unless_it_is_too_large() {
    let (body, value) = (vec![b'-'; 200_000], vec![b'x'; 2_000_000]);
    let mut session = SessionHarness::default();
    let eval = encode_args(&[b"EVAL", &body, b"0"]);
    assert_eq!(session.client_sends(&eval[..150_000]).released, 0);
    session.assert_movable();
    let decision = session.client_sends(&eval[150_000..]);
    assert_eq!((decision.released, decision.first_script_at), (eval.len(), Some(0)));
    session.master_sends("$-1\r\n");

    let evalsha = encode_args(&[b"EVALSHA", SHA.as_bytes(), b"0", &value]);
    assert_eq!(
        session.client_sends(&evalsha[..100_000]).released,
        100_000,
        "the request is too large to buffer"
    );
    session.assert_not_movable(CloseReason::HalfRequest);
    session.client_sends(&evalsha[100_000..]);
    session.master_sends("$-1\r\n");
    session.assert_movable();
    assert_eq!(tracked_shas(&session), [SHA]);

    let eval = encode_args(&[b"EVAL", b"text", b"0", &value]);
    let decision = session.client_sends(&eval[..40_000]);
    assert_eq!(
        (decision.released, decision.first_script_at),
        (40_000, Some(0)),
        "the text is complete"
    );
    assert_eq!(script_texts(&eval[..40_000]).collect::<Vec<_>>(), [&b"text"[..]]);
    assert_eq!(session.client_sends(&eval[40_000..]).first_script_at, None);
    session.master_sends("$-1\r\n");
    session.assert_movable();

    let eval = encode_args(&[b"EVAL", &value, b"0"]);
    assert_eq!(
        (
            session.client_sends(&eval[..20_000]).released,
            session.client_sends(&eval[20_000..]).first_script_at
        ),
        (20_000, None)
    );
    session.master_sends("$-1\r\n");
    session.assert_movable();
    let load = encode_args(&[b"SCRIPT", b"LOAD", &value]);
    let mut session = SessionHarness::default();
    assert_eq!(session.client_sends(&load[..20_000]).released, 20_000);
    session.assert_not_movable(CloseReason::Bound);
}

/// A session that got the cursor 17 from its previous master.
fn moved_session() -> SessionHarness {
    let mut session = SessionHarness::default();
    session.round_trip("SCAN 0", "*2\r\n$2\r\n17\r\n*0\r\n");
    session.state.mark_moved();
    session
}

/// Asserts that this command ends the session, and that only the requests before it are released.
#[track_caller]
fn assert_cut(session: &mut SessionHarness, command: &str) {
    session.to_master.clear();
    let before = encode_command("GET a");
    let decision = session.client_sends(&[&before[..], &encode_command(command), &before].concat());
    assert_eq!(
        (decision.released, decision.cut),
        (before.len(), Some(CloseReason::Foreign)),
        "{command}"
    );
    assert_eq!(session.to_master, before);
}

#[test]
fn client_ids_of_the_old_server_cut_the_session() {
    for command in [
        "CLIENT KILL ID 7",
        "client kill type normal id 7",
        "CLIENT KILL 127.0.0.1:1",
        "CLIENT KILL ADDR 127.0.0.1:1",
        "CLIENT KILL LADDR 127.0.0.1:1",
        "CLIENT KILL NOT-ID 7",
        "CLIENT UNBLOCK 7 ERROR",
        "CLIENT LIST ID 7",
        "CLIENT TRACKING ON redirect 7",
        "FT.CURSOR READ index 7",
    ] {
        assert_cut(&mut moved_session(), command);
        let mut session = SessionHarness::default();
        session.round_trip(command, OK);
        session.round_trip("CLIENT TRACKING OFF", OK);
        session.assert_movable();
    }
}

#[test]
fn client_commands_without_an_id_pass() {
    for command in
        ["CLIENT KILL TYPE pubsub", "CLIENT LIST", "CLIENT LIST TYPE normal", "CLIENT ID"]
    {
        let mut session = moved_session();
        session.round_trip(command, ":1\r\n");
        session.assert_movable();
    }
    let mut session = moved_session();
    session.round_trip("CLIENT TRACKING ON", OK);
    session.assert_not_movable(CloseReason::Tracking);
}

#[test]
fn a_cursor_is_valid_only_on_the_master_that_returned_it() {
    for scan in ["SCAN", "HSCAN key", "sscan key", "ZSCAN key"] {
        assert_cut(&mut moved_session(), &format!("{scan} 17 COUNT 10"));
        assert_cut(&mut moved_session(), &format!("{scan} what"));
        let mut session = moved_session();
        session.round_trip(&format!("{scan} 0"), "*2\r\n$20\r\n18446744073709551615\r\n*0\r\n");
        session.round_trip(&format!("{scan} 18446744073709551615"), "*2\r\n$1\r\n5\r\n*0\r\n");
        session.round_trip(&format!("{scan} 5"), "-ERR no\r\n");
        session.round_trip(&format!("{scan} 5"), "*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n");
        session.assert_movable();
        assert_cut(&mut session, &format!("{scan} 6"));
        let mut session = moved_session();
        session.round_trip(&format!("{scan} 0"), "*2\r\n$1\r\n5\r\n*0\r\n");
        session.state.mark_moved();
        assert_cut(&mut session, &format!("{scan} 5"));
    }
}

#[test]
fn a_cursor_in_the_reply_to_exec_is_not_tracked() {
    let mut session = moved_session();
    session.round_trip("MULTI", OK);
    session.round_trip("SCAN 0", QUEUED);
    session.round_trip("EXEC", "*1\r\n*2\r\n$1\r\n5\r\n*0\r\n");
    session.assert_movable();
    assert_cut(&mut session, "SCAN 5");
}

#[test]
fn the_oldest_cursors_are_forgotten() {
    let mut session = moved_session();
    for cursor in 100..165 {
        session.round_trip("SCAN 0", &format!("*2\r\n$3\r\n{cursor}\r\n*0\r\n"));
    }
    session.round_trip("SCAN 101", "*2\r\n$3\r\n164\r\n*0\r\n");
    assert_cut(&mut session, "SCAN 100");
}

/// The request begins before the move and ends after it, so its cursor is from the old master.
#[test]
fn a_request_is_classified_once_it_is_complete() {
    let mut session = SessionHarness::default();
    let scan = encode_command("SCAN 17");
    assert_eq!(session.client_sends(&scan[..10]).released, 0);
    session.state.mark_moved();
    let decision = session.client_sends(&scan[10..]);
    assert_eq!((decision.released, decision.cut), (0, Some(CloseReason::Foreign)));
}
