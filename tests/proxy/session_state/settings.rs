//! The settings of a session, which the proxy restores on another connection.

use hive_proxy::CloseReason;

use super::{ERR, HELLO_2, HELLO_3, OK, SessionHarness, encode_command, encode_commands};

#[test]
fn settings_are_restored_in_an_order_that_redis_accepts() {
    let mut session = SessionHarness::default();
    session.assert_movable();
    assert_eq!(session.replayed_commands(), [""; 0]);
    session.round_trip("client Setinfo lib-ver 1.2", OK);
    session.round_trip("CLIENT SETINFO LIB-NAME lib", OK);
    session.round_trip("SELECT 3", OK);
    session.round_trip("CLIENT NO-TOUCH on", OK);
    session.round_trip("client setname me", OK);
    session.round_trip("CLIENT NO-EVICT ON", OK);
    session.round_trip("HELLO 3", HELLO_3);
    session.round_trip("AUTH user secret", OK);
    session.assert_movable();
    assert_eq!(
        session.replayed_commands(),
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
    session.state.mark_moved();
    assert_eq!(session.replayed_commands().len(), 8, "the settings stay for the next move");
}

#[test]
fn the_last_accepted_value_of_a_setting_is_restored() {
    let mut session = SessionHarness::default();
    session.round_trip("AUTH first", OK);
    session.round_trip("AUTH user second", OK);
    session.round_trip("AUTH user third", "-WRONGPASS no\r\n");
    session.round_trip("SELECT 1", OK);
    session.round_trip("SELECT 2", OK);
    session.round_trip("SELECT 99", "-ERR DB index is out of range\r\n");
    session.round_trip("CLIENT SETNAME one", OK);
    session.round_trip("CLIENT SETINFO LIB-NAME lib", "-ERR unknown subcommand\r\n");
    session.round_trip("HELLO 3 AUTH user fourth", "-WRONGPASS no\r\n");
    session.assert_movable();
    assert_eq!(session.replayed_commands(), ["AUTH user second", "SELECT 2", "CLIENT SETNAME one"]);
}

#[test]
fn a_setting_with_its_default_value_is_not_restored() {
    let mut session = SessionHarness::default();
    for command in ["SELECT 1", "CLIENT SETNAME me", "CLIENT NO-EVICT ON", "CLIENT NO-TOUCH ON"] {
        session.round_trip(command, OK);
    }
    session.round_trip("HELLO 3", HELLO_3);
    session.round_trip("CLIENT SETINFO LIB-NAME lib", OK);
    assert_eq!(session.replayed_commands().len(), 6);
    for command in ["SELECT 0", "CLIENT SETNAME ''", "CLIENT NO-EVICT off", "CLIENT NO-TOUCH OFF"] {
        session.round_trip(command, OK);
    }
    session.round_trip("HELLO 2", HELLO_2);
    session.round_trip("CLIENT SETINFO LIB-NAME ''", OK);
    assert_eq!(session.replayed_commands(), [""; 0]);
}

#[test]
fn the_options_of_hello_are_settings() {
    let mut session = SessionHarness::default();
    session.round_trip("hello 3 auth default secret setname me", HELLO_3);
    session.round_trip("HELLO", HELLO_3);
    assert_eq!(
        session.replayed_commands(),
        ["AUTH default secret", "HELLO 3", "HELLO 3 SETNAME me"]
    );
    session.round_trip("HELLO 2 SETNAME other", HELLO_2);
    assert_eq!(session.replayed_commands(), ["AUTH default secret", "HELLO 2 SETNAME other"]);
    session.round_trip(
        "HELLO 9 AUTH user pass SETNAME x",
        "-NOPROTO unsupported protocol version\r\n",
    );
    session.round_trip("HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'setname'\r\n");
    assert_eq!(session.replayed_commands(), ["AUTH default secret", "HELLO 2 SETNAME other"]);
    session.assert_movable();
}

/// Up to Redis 7.0 the options before an invalid one still took effect.
#[test]
fn a_refused_hello_that_may_have_logged_in_binds_the_session() {
    for (options, error) in [
        ("AUTH user pass SETNAME b@d\n", "-ERR Client names cannot contain\r\n"),
        ("AUTH user pass SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'\r\n"),
        ("AUTH user pass NOSUCH", "-ERR Syntax error in HELLO option 'NOSUCH'\r\n"),
        ("AUTH user pass AUTH other", "-ERR Syntax error in HELLO option 'AUTH'\r\n"),
        ("AUTH user pass AUTH other wrong", "-WRONGPASS invalid username-password pair\r\n"),
    ] {
        let mut session = SessionHarness::default();
        session.round_trip(&format!("HELLO 3 {options}"), error);
        session.assert_not_movable(CloseReason::Bound);
    }
    let mut session = SessionHarness::default();
    session.round_trip("HELLO 3 NOSUCH", "-ERR Syntax error in HELLO option 'NOSUCH'\r\n");
    session.assert_movable();
}

#[test]
fn reset_clears_everything_except_the_library_name() {
    let mut session = SessionHarness::default();
    session.round_trip("HELLO 3 AUTH user pass SETNAME me", HELLO_3);
    session.round_trip("SELECT 1", OK);
    session.round_trip("CLIENT SETINFO LIB-NAME lib", OK);
    session.round_trip("CLIENT TRACKING ON", OK);
    let confirm = |kind, count| format!("{kind}3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:{count}\r\n");
    session.round_trip("SUBSCRIBE a b", &[confirm('>', 1), confirm('>', 2)].concat());
    session.round_trip("WATCH key", OK);
    session.round_trip("MULTI", OK);
    session.round_trip("RESET", "+RESET\r\n");
    session.assert_movable();
    assert_eq!(session.replayed_commands(), ["CLIENT SETINFO LIB-NAME lib"]);
    session.round_trip("SUBSCRIBE a", &confirm('*', 1));
    session.round_trip("RESET now", "-ERR wrong number of arguments\r\n");
    session.assert_not_movable(CloseReason::Subscribed);
}

/// The memory for settings is limited, including settings that Redis has not confirmed yet.
#[test]
fn a_session_with_too_many_settings_is_not_moved() {
    let name = "x".repeat(6000);
    let mut session = SessionHarness::default();
    for command in ["CLIENT SETNAME", "CLIENT SETINFO LIB-NAME"] {
        session.round_trip(&format!("{command} {name}"), OK);
    }
    session.assert_movable();
    session.client_sends(&encode_command(&format!("CLIENT SETINFO LIB-VER {name}")));
    session.assert_not_movable(CloseReason::Bound);

    let mut session = SessionHarness::default();
    session.round_trip(&format!("CLIENT SETNAME {}", "x".repeat(17_000)), ERR);
    session.assert_movable();
    session.round_trip(&format!("CLIENT SETNAME {}", "x".repeat(17_000)), OK);
    session.assert_not_movable(CloseReason::Bound);
}

/// Redis 8 does not answer a refused login if it has other replies to send at the same time.
#[test]
fn a_login_waits_for_earlier_replies() {
    for login in ["AUTH secret", "HELLO 3 AUTH user secret"] {
        let mut session = SessionHarness::default();
        let (get, both) =
            (encode_command("GET a"), [encode_command(login), encode_command("GET b")].concat());
        assert_eq!(
            session.client_sends(&[&get[..], &both].concat()).released,
            get.len(),
            "{login}"
        );
        assert!(session.state.is_request_deferred());
        session.master_sends("$1\r\na\r\n");
        assert!(!session.state.is_request_deferred());
        assert_eq!(session.client_sends(b"").released, both.len(), "{login}");
    }
    let mut session = SessionHarness::default();
    let hello = encode_commands(&["GET a", "HELLO 3"]);
    assert_eq!(session.client_sends(&hello).released, hello.len());
}

/// The password must not reach a log, neither as text nor as a list of bytes.
#[test]
fn debug_output_has_no_password() {
    let mut session = SessionHarness::default();
    session.round_trip("AUTH hidden", OK);
    session.client_sends(&encode_command("AUTH hidden"));
    let text = format!("{:?}", session.state);
    assert!(!text.contains("hidden") && !text.contains("104, 105"), "{text}");
}
