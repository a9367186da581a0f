//! Requests that the proxy adds, or sends in place of those of the client.

use hive_proxy::protocol::{CloseReason, Rewrite, WAIT_BARRIER_REQUEST};

use super::conversation::*;

const OK: &str = "+OK\r\n";
const NOPERM: &str = "-NOPERM this user has no permissions to run the 'swapdb' command\r\n";

/// What the proxy sends after the bytes that it releases, as words.
fn edit_summary(edit: Option<Rewrite>) -> Option<(usize, String)> {
    edit.map(|edit| (edit.remove, decode_commands(edit.insert).join("; ")))
}

/// The client sends this request, and the master answers like this to what the proxy sends before it.
#[track_caller]
fn assert_marker_precedes(it: &mut SessionHarness, command: &str, reply: &str) {
    let up = it.client_sends(&encode_command(command));
    assert_eq!(
        (up.released, up.rewrite),
        (0, Some(Rewrite { remove: 0, insert: WAIT_BARRIER_REQUEST })),
        "{command}"
    );
    assert!(it.state.is_request_deferred(), "it waits for the reply");
    assert_eq!(it.client_sends(b"").released, 0, "{command}");
    // Messages may come before that.
    let (push, rest) = (">2\r\n+MOVING\r\n:1\r\n", reply.split_at(reply.len() / 2));
    assert_eq!(
        it.master_sends(format!("{push}{}", rest.0)).rewrite,
        None,
        "{command}: it is not complete"
    );
    assert!(it.to_client.ends_with(push.as_bytes()), "{command}");
    let down = it.master_sends(rest.1);
    assert_eq!(
        (down.released, edit_summary(down.rewrite)),
        (0, Some((reply.len(), String::new()))),
        "{command}"
    );
    it.pending_replies.clear();
    assert!(!it.state.is_request_deferred());
}

/// Its replicas may still be receiving the earlier writes.
#[test]
fn a_new_master_hears_of_earlier_writes_before_wait() {
    for (command, reply) in [("WAIT 1 100", OK), ("WAITAOF 0 1 100", OK), ("WAIT 1 100", NOPERM)] {
        let mut it = SessionHarness::default();
        it.round_trip("SET a 1", OK);
        it.round_trip(command, ":1\r\n");
        it.state.mark_moved();
        it.round_trip("AUTH secret", OK);
        it.round_trip("SET a 2", OK);
        assert_marker_precedes(&mut it, command, reply);
        assert_eq!(
            it.client_sends(b"").released,
            encode_command(command).len(),
            "also if that is refused"
        );
        it.master_sends(":1\r\n");
        it.round_trip(command, ":1\r\n");
    }
}

/// The master can count replicas that lack these writes.
#[test]
fn writes_on_shared_connections_are_never_forgotten_by_wait() {
    let written = || {
        let mut it = SessionHarness::default();
        it.state.record_shared_write();
        it.round_trip("GET a", "$-1\r\n");
        it
    };
    let mut it = written();
    assert_marker_precedes(&mut it, "WAIT 1 100", OK);
    assert_eq!(it.client_sends(b"").cut, None);
    let mut it = written();
    assert_marker_precedes(&mut it, "WAIT 1 100", NOPERM);
    assert_eq!(it.client_sends(b"").cut, Some(CloseReason::Waited));
    // The next user may not have the right.
    for (reply, cut) in [(OK, None), (NOPERM, Some(CloseReason::Waited))] {
        let mut it = written();
        assert_marker_precedes(&mut it, "AUTH user secret", reply);
        assert_eq!(it.client_sends(b"").released, encode_command("AUTH user secret").len());
        it.master_sends(OK);
        assert_eq!(it.client_sends(&encode_command("WAIT 1 100")).cut, cut);
    }
    // After these, the reply to a request of the proxy could not be told from others.
    for command in ["MULTI", "CLIENT REPLY SKIP"] {
        let mut it = written();
        assert_marker_precedes(&mut it, command, OK);
        assert_eq!(it.client_sends(b"").released, encode_command(command).len());
    }
}

#[test]
fn earlier_requests_are_answered_first() {
    let mut it = SessionHarness::default();
    it.state.mark_moved();
    let (set, wait) = (encode_command("SET a 1"), encode_command("WAIT 1 100"));
    let up = it.client_sends(&[&set[..], &wait].concat());
    assert_eq!((up.released, up.rewrite), (set.len(), None));
    assert!(it.state.is_request_deferred());
    it.master_sends(OK);
    assert!(it.client_sends(b"").rewrite.is_some());
    // The master changes before its reply.
    it.state.mark_moved();
    assert!(it.client_sends(b"").rewrite.is_some());
}

/// A Valkey that is no longer the master would redirect such a client to the next one.
#[test]
fn the_master_does_not_learn_that_a_client_follows_redirections() {
    let mut it = SessionHarness::default();
    let (get, capa) = (encode_command("GET a"), encode_command("CLIENT CAPA redirect"));
    let up = it.client_sends(&[&get[..], &capa, &get].concat());
    assert_eq!(up.released, get.len());
    assert_eq!(edit_summary(up.rewrite), Some((capa.len(), "CLIENT CAPA -".into())));
    it.pending_requests.drain(..capa.len());
    assert_eq!(it.client_sends(b"").released, get.len());
    it.master_sends("$-1\r\n+OK\r\n$-1\r\n");
    it.assert_movable();
}

/// The proxy sends the notifications, and the master would refuse to.
#[test]
fn the_master_is_not_asked_for_notifications() {
    let mut it = SessionHarness::default();
    for value in ["ON moving-endpoint-type internal-fqdn", "off"] {
        let notifications_request = encode_command(&format!("CLIENT MAINT_NOTIFICATIONS {value}"));
        let edit = it.client_sends(&notifications_request).rewrite;
        assert_eq!(
            edit_summary(edit),
            Some((notifications_request.len(), "CLIENT REPLY ON".into()))
        );
        let refused = edit.map(|edit| it.state.refuse_notifications(edit));
        assert_eq!(
            edit_summary(refused),
            Some((notifications_request.len(), "CLIENT MAINT_NOTIFICATIONS".into()))
        );
        it.pending_requests.clear();
        it.master_sends(OK);
        it.assert_movable();
    }
    it.round_trip("CLIENT MAINT_NOTIFICATIONS maybe", "-ERR unknown subcommand\r\n");
    it.assert_movable();
    assert_eq!(it.replayed_commands(), [""; 0]);
    it.round_trip("MULTI", OK);
    it.round_trip("CLIENT MAINT_NOTIFICATIONS ON", "-ERR unknown subcommand\r\n");
}
