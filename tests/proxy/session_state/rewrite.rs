//! Requests that the proxy adds, or sends in place of the client's requests.

use hive_proxy::CloseReason;
use hive_proxy::protocol::{Rewrite, WAIT_BARRIER_REQUEST};

use super::{OK, SessionHarness, decode_commands, encode_command};

const NOPERM: &str = "-NOPERM this user has no permissions to run the 'swapdb' command\r\n";

/// The number of bytes that a rewrite removes, and the requests that it inserts.
fn describe_rewrite(rewrite: Option<Rewrite>) -> Option<(usize, String)> {
    rewrite.map(|rewrite| (rewrite.remove, decode_commands(rewrite.insert).join("; ")))
}

/// Asserts that the proxy sends the barrier for WAIT before this command, and keeps `reply`, the
/// master's answer to the barrier, from the client.
#[track_caller]
fn assert_barrier_precedes(session: &mut SessionHarness, command: &str, reply: &str) {
    let decision = session.client_sends(&encode_command(command));
    assert_eq!(
        (decision.released, decision.rewrite),
        (0, Some(Rewrite { remove: 0, insert: WAIT_BARRIER_REQUEST })),
        "{command}"
    );
    assert!(session.state.is_request_deferred(), "the command waits for the reply to the barrier");
    assert_eq!(session.client_sends(b"").released, 0, "{command}");
    // A push message may arrive before that reply.
    let (push, rest) = (">2\r\n+MOVING\r\n:1\r\n", reply.split_at(reply.len() / 2));
    assert_eq!(
        session.master_sends(format!("{push}{}", rest.0)).rewrite,
        None,
        "{command}: the reply is incomplete"
    );
    assert!(session.to_client.ends_with(push.as_bytes()), "{command}");
    let decision = session.master_sends(rest.1);
    assert_eq!(
        (decision.released, describe_rewrite(decision.rewrite)),
        (0, Some((reply.len(), String::new()))),
        "{command}"
    );
    session.pending_replies.clear();
    assert!(!session.state.is_request_deferred());
}

/// The replicas of the new master may still be receiving the session's earlier writes.
#[test]
fn the_first_wait_after_a_move_follows_a_barrier() {
    for (command, reply) in [("WAIT 1 100", OK), ("WAITAOF 0 1 100", OK), ("WAIT 1 100", NOPERM)] {
        let mut session = SessionHarness::default();
        session.round_trip("SET a 1", OK);
        session.round_trip(command, ":1\r\n");
        session.state.mark_moved();
        session.round_trip("AUTH secret", OK);
        session.round_trip("SET a 2", OK);
        assert_barrier_precedes(&mut session, command, reply);
        assert_eq!(
            session.client_sends(b"").released,
            encode_command(command).len(),
            "the command is sent even if the barrier was refused"
        );
        session.master_sends(":1\r\n");
        session.round_trip(command, ":1\r\n");
    }
}

/// Without the barrier, WAIT could count replicas that lack these writes.
#[test]
fn wait_after_pooled_writes_needs_a_successful_barrier() {
    let written = || {
        let mut session = SessionHarness::default();
        session.state.record_shared_write();
        session.round_trip("GET a", "$-1\r\n");
        session
    };
    let mut session = written();
    assert_barrier_precedes(&mut session, "WAIT 1 100", OK);
    assert_eq!(session.client_sends(b"").cut, None);
    let mut session = written();
    assert_barrier_precedes(&mut session, "WAIT 1 100", NOPERM);
    assert_eq!(session.client_sends(b"").cut, Some(CloseReason::Waited));
    // The next user may lack the right for the barrier, so it is sent before a login.
    for (reply, cut) in [(OK, None), (NOPERM, Some(CloseReason::Waited))] {
        let mut session = written();
        assert_barrier_precedes(&mut session, "AUTH user secret", reply);
        assert_eq!(session.client_sends(b"").released, encode_command("AUTH user secret").len());
        session.master_sends(OK);
        assert_eq!(session.client_sends(&encode_command("WAIT 1 100")).cut, cut);
    }
    // After this command the barrier would get no reply.
    assert_barrier_precedes(&mut written(), "CLIENT REPLY SKIP", OK);
    // In a transaction it would be queued.
    for (command, needs_barrier) in [("WAIT 1 0", true), ("GET a", false)] {
        let requests = ["MULTI", command, "EXEC"].map(encode_command).concat();
        assert_eq!(written().client_sends(&requests).rewrite.is_some(), needs_barrier, "{command}");
    }
    assert_barrier_precedes(&mut written(), "MULTI", OK);
}

#[test]
fn the_barrier_waits_for_earlier_replies() {
    let mut session = SessionHarness::default();
    session.state.mark_moved();
    let (set, wait) = (encode_command("SET a 1"), encode_command("WAIT 1 100"));
    let decision = session.client_sends(&[&set[..], &wait].concat());
    assert_eq!((decision.released, decision.rewrite), (set.len(), None));
    assert!(session.state.is_request_deferred());
    session.master_sends(OK);
    assert!(session.client_sends(b"").rewrite.is_some());
    // The master changes before it has answered the barrier, so the next one gets it again.
    session.state.mark_moved();
    assert!(session.client_sends(b"").rewrite.is_some());
}

/// A demoted Valkey would redirect such a client to the next master, past the proxy.
#[test]
fn the_master_does_not_learn_that_a_client_follows_redirections() {
    let mut session = SessionHarness::default();
    let (get, capa) = (encode_command("GET a"), encode_command("CLIENT CAPA redirect"));
    let decision = session.client_sends(&[&get[..], &capa, &get].concat());
    assert_eq!(decision.released, get.len());
    assert_eq!(describe_rewrite(decision.rewrite), Some((capa.len(), "CLIENT CAPA -".into())));
    session.pending_requests.drain(..capa.len());
    assert_eq!(session.client_sends(b"").released, get.len());
    session.master_sends("$-1\r\n+OK\r\n$-1\r\n");
    session.assert_movable();
}

/// The proxy sends the notifications itself, and the master would refuse the command.
#[test]
fn the_master_is_not_asked_for_notifications() {
    let mut session = SessionHarness::default();
    for value in ["ON moving-endpoint-type internal-fqdn", "off"] {
        let notifications_request = encode_command(&format!("CLIENT MAINT_NOTIFICATIONS {value}"));
        let rewrite = session.client_sends(&notifications_request).rewrite;
        assert_eq!(describe_rewrite(rewrite), Some((notifications_request.len(), String::new())));
        let refused = rewrite.map(|rewrite| session.state.refuse_notifications(rewrite));
        assert_eq!(
            describe_rewrite(refused),
            Some((notifications_request.len(), "CLIENT MAINT_NOTIFICATIONS".into()))
        );
        session.pending_requests.clear();
        session.master_sends(OK);
        session.assert_movable();
    }
    session.round_trip("CLIENT MAINT_NOTIFICATIONS maybe", "-ERR unknown subcommand\r\n");
    session.assert_movable();
    assert_eq!(session.replayed_commands(), [""; 0]);
    session.round_trip("MULTI", OK);
    session.round_trip("CLIENT MAINT_NOTIFICATIONS ON", "-ERR unknown subcommand\r\n");
}
