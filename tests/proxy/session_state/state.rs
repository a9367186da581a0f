//! What requests and their replies make of the state of a session.

use hive_proxy::protocol::{CloseReason, SessionState};

use super::conversation::*;

const OK: &str = "+OK\r\n";
const HELLO_3: &str = "%1\r\n$5\r\nproto\r\n:3\r\n";
const HELLO_2: &str = "*2\r\n$5\r\nproto\r\n:2\r\n";
const ERR: &str = "-ERR no\r\n";
const QUEUED: &str = "+QUEUED\r\n";

#[test]
fn session_state_is_small() {
    assert!(size_of::<SessionState>() <= 192, "{} bytes", size_of::<SessionState>());
}

/// What has no heap says so: all that needs some is in one place.
#[test]
fn a_session_without_settings_uses_no_heap() {
    let mut it = SessionHarness::default();
    let has_none = |it: &SessionHarness| format!("{:?}", it.state).contains("extended: None");
    it.round_trip("GET key", "$-1\r\n");
    it.round_trip("EVAL script 0", "$-1\r\n");
    it.round_trip("SCAN 17", "*2\r\n$1\r\n0\r\n*0\r\n");
    it.round_trip("XREAD STREAMS key 0", "*-1\r\n");
    it.client_sends(b"*2\r\n$3\r\nGET\r\n$3\r\nk");
    assert!(has_none(&it), "{:?}", it.state);
    it.client_sends(b"ey\r\n");
    it.round_trip("SELECT 1", OK);
    assert!(!has_none(&it), "{:?}", it.state);
}

/// Row 1 of the table.
#[test]
fn what_is_set_is_set_again_in_an_order_that_is_accepted() {
    let mut it = SessionHarness::default();
    it.assert_movable();
    assert_eq!(it.replayed_commands(), [""; 0]);
    it.round_trip("client Setinfo lib-ver 1.2", OK);
    it.round_trip("CLIENT SETINFO LIB-NAME lib", OK);
    it.round_trip("SELECT 3", OK);
    it.round_trip("CLIENT NO-TOUCH on", OK);
    it.round_trip("client setname me", OK);
    it.round_trip("CLIENT NO-EVICT ON", OK);
    it.round_trip("HELLO 3", HELLO_3);
    it.round_trip("AUTH user secret", OK);
    it.assert_movable();
    assert_eq!(
        it.replayed_commands(),
        [
            "AUTH user secret",
            "HELLO 3",
            "SELECT 3",
            "CLIENT SETNAME me",
            "CLIENT SETINFO LIB-NAME lib",
            "CLIENT SETINFO LIB-VER 1.2",
            "CLIENT NO-EVICT ON",
            "CLIENT NO-TOUCH on",
        ]
    );
    it.state.mark_moved();
    assert_eq!(it.replayed_commands().len(), 8, "it is kept for the next move");
}

#[test]
fn the_last_that_was_accepted_counts() {
    let mut it = SessionHarness::default();
    it.round_trip("AUTH first", OK);
    it.round_trip("AUTH user second", OK);
    it.round_trip("AUTH user third", "-WRONGPASS no\r\n");
    it.round_trip("SELECT 1", OK);
    it.round_trip("SELECT 2", OK);
    it.round_trip("SELECT 99", "-ERR DB index is out of range\r\n");
    it.round_trip("CLIENT SETNAME one", OK);
    it.round_trip("CLIENT SETINFO LIB-NAME lib", "-ERR unknown subcommand\r\n");
    it.round_trip("HELLO 3 AUTH user fourth", "-WRONGPASS no\r\n");
    it.assert_movable();
    assert_eq!(it.replayed_commands(), ["AUTH user second", "SELECT 2", "CLIENT SETNAME one"]);
}

#[test]
fn what_is_taken_back_is_not_set_again() {
    let mut it = SessionHarness::default();
    for command in ["SELECT 1", "CLIENT SETNAME me", "CLIENT NO-EVICT ON", "CLIENT NO-TOUCH ON"] {
        it.round_trip(command, OK);
    }
    it.round_trip("HELLO 3", HELLO_3);
    it.round_trip("CLIENT SETINFO LIB-NAME lib", OK);
    assert_eq!(it.replayed_commands().len(), 6);
    for command in ["SELECT 0", "CLIENT SETNAME ''", "CLIENT NO-EVICT off", "CLIENT NO-TOUCH OFF"] {
        it.round_trip(command, OK);
    }
    it.round_trip("HELLO 2", HELLO_2);
    it.round_trip("CLIENT SETINFO LIB-NAME ''", OK);
    assert_eq!(it.replayed_commands(), [""; 0]);
}

#[test]
fn hello_sets_by_its_options() {
    let mut it = SessionHarness::default();
    it.round_trip("hello 3 auth default secret setname me", HELLO_3);
    it.round_trip("HELLO", HELLO_3);
    assert_eq!(it.replayed_commands(), ["AUTH default secret", "HELLO 3", "CLIENT SETNAME me"]);
    it.round_trip("HELLO 2 SETNAME other", HELLO_2);
    assert_eq!(it.replayed_commands(), ["AUTH default secret", "CLIENT SETNAME other"]);
    it.round_trip("HELLO 9 AUTH user pass SETNAME x", "-NOPROTO unsupported protocol version\r\n");
    it.round_trip("HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'setname'\r\n");
    assert_eq!(it.replayed_commands(), ["AUTH default secret", "CLIENT SETNAME other"]);
    it.assert_movable();
}

/// Up to Redis 7.0 the options before an invalid one still took effect.
#[test]
fn a_hello_that_may_be_half_done_binds() {
    for (options, error) in [
        ("AUTH user pass SETNAME b@d\n", "-ERR Client names cannot contain\r\n"),
        ("AUTH user pass SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'\r\n"),
        ("AUTH user pass NOSUCH", "-ERR Syntax error in HELLO option 'NOSUCH'\r\n"),
        ("AUTH user pass AUTH other", "-ERR Syntax error in HELLO option 'AUTH'\r\n"),
        ("AUTH user pass AUTH other wrong", "-WRONGPASS invalid username-password pair\r\n"),
    ] {
        let mut it = SessionHarness::default();
        it.round_trip(&format!("HELLO 3 {options}"), error);
        it.assert_not_movable(CloseReason::Bound);
    }
    let mut it = SessionHarness::default();
    it.round_trip("HELLO 3 NOSUCH", "-ERR Syntax error in HELLO option 'NOSUCH'\r\n");
    it.assert_movable();
}

#[test]
fn reset_takes_back_all_but_the_library() {
    let mut it = SessionHarness::default();
    it.round_trip("HELLO 3 AUTH user pass SETNAME me", HELLO_3);
    it.round_trip("SELECT 1", OK);
    it.round_trip("CLIENT SETINFO LIB-NAME lib", OK);
    it.round_trip("CLIENT TRACKING ON", OK);
    let confirm = |kind, count| format!("{kind}3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:{count}\r\n");
    it.round_trip("SUBSCRIBE a b", &[confirm('>', 1), confirm('>', 2)].concat());
    it.round_trip("WATCH key", OK);
    it.round_trip("MULTI", OK);
    it.round_trip("RESET", "+RESET\r\n");
    it.assert_movable();
    assert_eq!(it.replayed_commands(), ["CLIENT SETINFO LIB-NAME lib"]);
    it.round_trip("SUBSCRIBE a", &confirm('*', 1));
    it.round_trip("RESET now", "-ERR wrong number of arguments\r\n");
    it.assert_not_movable(CloseReason::Subscribed);
}

#[test]
fn a_transaction_is_moved_neither_before_nor_in_multi() {
    let mut it = SessionHarness::default();
    for end in ["EXEC", "DISCARD", "RESET"] {
        it.round_trip("WATCH key", OK);
        it.assert_not_movable(CloseReason::Transaction);
        assert!(it.state.is_mid_request_or_transaction() && !it.state.is_idle());
        it.round_trip("GET key", "$1\r\nv\r\n");
        it.round_trip("MULTI", OK);
        it.round_trip("SET key value", QUEUED);
        it.assert_not_movable(CloseReason::Transaction);
        it.round_trip(end, "*1\r\n+OK\r\n");
        it.assert_movable();
    }
    it.round_trip("WATCH key", OK);
    it.client_sends(&encode_command("UNWATCH"));
    assert!(!it.state.is_mid_request_or_transaction() && !it.state.is_idle());
    it.master_sends(OK);
    it.assert_movable();
}

#[test]
fn a_transaction_ends_only_where_redis_ends_it() {
    let mut it = SessionHarness::default();
    it.round_trip("MULTI now", ERR);
    it.round_trip("WATCH", ERR);
    it.assert_movable();
    it.round_trip("WATCH key", OK);
    it.round_trip("EXEC", "-ERR EXEC without MULTI\r\n");
    it.round_trip("DISCARD", "-ERR DISCARD without MULTI\r\n");
    it.assert_not_movable(CloseReason::Transaction);
    assert!(it.state.is_mid_request_or_transaction());
    it.round_trip("MULTI", OK);
    it.round_trip("UNWATCH", QUEUED);
    it.round_trip("MULTI", "-ERR MULTI calls can not be nested\r\n");
    it.round_trip("WATCH key", "-ERR WATCH inside MULTI is not allowed\r\n");
    it.round_trip("DISCARD it", ERR);
    it.assert_not_movable(CloseReason::Transaction);
    assert!(!it.state.is_idle());
    it.round_trip("EXEC", "-EXECABORT Transaction discarded\r\n");
    it.assert_movable();
}

/// Whether requests continue during a hold depends on the requests alone.
#[test]
fn a_transaction_in_one_packet_is_one_piece() {
    let mut it = SessionHarness::default();
    it.client_sends(&encode_command("MULTI"));
    assert!(it.state.is_mid_request_or_transaction());
    it.client_sends(&[encode_command("SET a b"), encode_command("EXEC")].concat());
    assert!(!it.state.is_mid_request_or_transaction() && !it.state.is_idle());
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("+OK\r\n+QUEUED\r\n");
    it.assert_not_movable(CloseReason::Transaction);
    it.master_sends("*1\r\n+OK\r\n");
    it.assert_movable();
}

#[test]
fn what_sets_something_in_multi_binds_unless_it_is_harmless() {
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
        let mut it = SessionHarness::default();
        it.round_trip("MULTI", OK);
        it.round_trip(command, QUEUED);
        it.round_trip("EXEC", "*1\r\n+OK\r\n");
        match reason {
            None => it.assert_movable(),
            Some(reason) => it.assert_not_movable(reason),
        }
        let mut refused = SessionHarness::default();
        refused.round_trip("MULTI", OK);
        refused.round_trip(command, ERR);
        refused.round_trip("EXEC", "-EXECABORT\r\n");
        refused.assert_movable();
    }
}

#[test]
fn tracking_and_monitor() {
    let mut it = SessionHarness::default();
    it.round_trip("CLIENT TRACKING ON", ERR);
    it.assert_movable();
    it.round_trip("CLIENT TRACKING on OPTIN", OK);
    it.assert_not_movable(CloseReason::Tracking);
    it.round_trip("CLIENT CACHING YES", OK);
    it.round_trip("CLIENT TRACKING OFF", OK);
    it.assert_movable();
    it.round_trip("MONITOR", ERR);
    it.assert_movable();
    it.round_trip("MONITOR", OK);
    it.master_sends("+1700000000.1 [0 127.0.0.1:1] \"get\" \"a\"\r\n");
    it.assert_not_movable(CloseReason::Subscribed);
}

#[test]
fn waiting_for_copies_counts_in_a_crash() {
    for command in ["WAIT 1 100", "waitaof 1 1 100"] {
        let mut it = SessionHarness::default();
        it.client_sends(&encode_command(command));
        assert!(!it.state.is_idle());
        it.assert_not_movable(CloseReason::Outstanding);
        it.master_sends(":1\r\n");
        assert_eq!(it.may_move(), [Ok(()), Err(CloseReason::Waited)]);
        it.state.mark_moved();
        assert_eq!(it.may_move(), [Ok(()), Err(CloseReason::Waited)]);
    }
}

#[test]
fn what_cannot_be_repeated_binds_if_it_is_not_refused() {
    let binding = ["CLIENT WHATEVER", "CLIENT IMPORT-SOURCE ON"];
    let binding = binding.into_iter().chain(["DEBUG SLEEP 0", "SCRIPT DEBUG YES"]);
    for command in binding.chain(["CLIENT SETINFO WHATEVER 1", "HIMPORT PREPARE a b c"]) {
        let mut it = SessionHarness::default();
        it.round_trip(command, ERR);
        it.assert_movable();
        it.round_trip(command, OK);
        it.assert_not_movable(CloseReason::Bound);
    }
    let harmless =
        ["CLIENT ID", "CLIENT INFO", "CLIENT LIST", "CLIENT GETNAME", "CLIENT KILL TYPE pubsub"];
    for command in
        harmless.into_iter().chain(["READONLY", "ASKING", "READWRITE", "CLIENT UNBLOCK 1"])
    {
        let mut it = SessionHarness::default();
        it.round_trip(command, OK);
        it.assert_movable();
    }
}

#[test]
fn a_connection_that_copies_is_followed_no_further() {
    for command in ["SYNC", "PSYNC ? -1", "REPLCONF listening-port 1", "CLUSTER SYNCSLOTS X"] {
        let mut it = SessionHarness::default();
        it.round_trip(command, "\n\n$5\r\nabcde");
        it.assert_not_movable(CloseReason::Bound);
        it.round_trip("GET a", "anything");
    }
}

#[test]
fn a_reply_that_nobody_asked_for_makes_it_a_tunnel() {
    let mut it = SessionHarness::default();
    it.round_trip("GET a", "$1\r\na\r\n");
    it.round_trip("GET a", "$1\r\na\r\n+OK\r\n");
    it.assert_not_movable(CloseReason::Tunnel);
    it.round_trip("GET a", "$1\r\na\r\n");
    assert!(it.state.is_idle() && !it.state.is_mid_request_or_transaction());
}

#[test]
fn a_push_is_no_reply_but_half_of_one_is_in_the_way() {
    let mut it = SessionHarness::default();
    it.master_sends(">2\r\n$6\r\nMOVING\r\n");
    assert!(!it.state.is_idle());
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends(":15\r\n");
    it.assert_movable();
    it.client_sends(&encode_command("GET a"));
    it.master_sends(">2\r\n$6\r\nMOVING\r\n:15\r\n");
    it.assert_not_movable(CloseReason::Outstanding);
    it.master_sends("$-1\r\n");
    it.assert_movable();
}

/// What a session has set is bounded, also while it is not confirmed.
#[test]
fn a_session_with_too_many_settings_is_not_moved() {
    let name = "x".repeat(6000);
    let mut it = SessionHarness::default();
    for description in ["CLIENT SETNAME", "CLIENT SETINFO LIB-NAME"] {
        it.round_trip(&format!("{description} {name}"), OK);
    }
    it.assert_movable();
    it.client_sends(&encode_command(&format!("CLIENT SETINFO LIB-VER {name}")));
    it.assert_not_movable(CloseReason::Bound);

    let mut it = SessionHarness::default();
    it.round_trip(&format!("CLIENT SETNAME {}", "x".repeat(17_000)), ERR);
    it.assert_movable();
    it.round_trip(&format!("CLIENT SETNAME {}", "x".repeat(17_000)), OK);
    it.assert_not_movable(CloseReason::Bound);
}

#[test]
fn a_pipeline_of_too_many_specials_is_followed_no_further() {
    let mut it = SessionHarness::default();
    let many = [encode_command("MULTI"), encode_command("EXEC")].concat().repeat(1024);
    it.client_sends(&many);
    it.assert_not_movable(CloseReason::Outstanding);
    it.client_sends(&encode_command("MULTI"));
    it.assert_not_movable(CloseReason::Bound);
    assert_eq!(it.to_master.len(), many.len() + encode_command("MULTI").len());
}

/// Redis 8 does not answer a refused login if it has other replies to send at the same time.
#[test]
fn a_login_waits_for_earlier_replies() {
    for login in ["AUTH secret", "HELLO 3 AUTH user secret"] {
        let mut it = SessionHarness::default();
        let (get, both) =
            (encode_command("GET a"), [encode_command(login), encode_command("GET b")].concat());
        assert_eq!(it.client_sends(&[&get[..], &both].concat()).released, get.len(), "{login}");
        assert!(it.state.is_request_deferred());
        it.master_sends("$1\r\na\r\n");
        assert!(!it.state.is_request_deferred());
        assert_eq!(it.client_sends(b"").released, both.len(), "{login}");
    }
    let mut it = SessionHarness::default();
    let hello = [encode_command("GET a"), encode_command("HELLO 3")].concat();
    assert_eq!(it.client_sends(&hello).released, hello.len());
}

/// Names and passwords never get into a log.
#[test]
fn session_state_shows_no_secret() {
    let mut it = SessionHarness::default();
    it.round_trip("AUTH hidden", OK);
    it.client_sends(&encode_command("AUTH hidden"));
    let text = format!("{:?}", it.state);
    assert!(!text.contains("hidden") && !text.contains("104, 105"), "{text}");
}
