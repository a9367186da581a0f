//! Requests that the proxy adds, or sends in place of those of the client.

use super::conversation::*;
use super::ledger::edits::MARK;
use super::ledger::{Edit, Why};

const OK: &str = "+OK\r\n";
const NOPERM: &str = "-NOPERM this user has no permissions to run the 'swapdb' command\r\n";

/// What the proxy sends after the bytes that it releases, as words.
fn added(edit: Option<Edit>) -> Option<(usize, String)> {
    edit.map(|edit| (edit.without, words_of(edit.with).join("; ")))
}

/// The client sends this request, and the master answers like this to what the proxy sends before it.
#[track_caller]
fn after_mark(it: &mut Conversation, words: &str, reply: &str) {
    let up = it.send(&request(words));
    assert_eq!((up.send, up.edit), (0, Some(Edit { without: 0, with: MARK })), "{words}");
    assert!(it.ledger.is_early(), "it waits for the reply");
    assert_eq!(it.send(b"").send, 0, "{words}");
    // Messages may come before that.
    let (push, rest) = (">2\r\n+MOVING\r\n:1\r\n", reply.split_at(reply.len() / 2));
    assert_eq!(it.answer(format!("{push}{}", rest.0)).edit, None, "{words}: it is not complete");
    assert!(it.to_client.ends_with(push.as_bytes()), "{words}");
    let down = it.answer(rest.1);
    assert_eq!((down.send, added(down.edit)), (0, Some((reply.len(), String::new()))), "{words}");
    it.down.clear();
    assert!(!it.ledger.is_early());
}

/// Its replicas may still be receiving the earlier writes.
#[test]
fn a_new_master_hears_of_earlier_writes_before_wait() {
    for (words, reply) in [("WAIT 1 100", OK), ("WAITAOF 0 1 100", OK), ("WAIT 1 100", NOPERM)] {
        let mut it = Conversation::default();
        it.ask("SET a 1", OK);
        it.ask(words, ":1\r\n");
        it.ledger.moved();
        it.ask("AUTH secret", OK);
        it.ask("SET a 2", OK);
        after_mark(&mut it, words, reply);
        assert_eq!(it.send(b"").send, request(words).len(), "also if that is refused");
        it.answer(":1\r\n");
        it.ask(words, ":1\r\n");
    }
}

/// The master can count replicas that lack these writes.
#[test]
fn writes_on_shared_connections_are_never_forgotten_by_wait() {
    let written = || {
        let mut it = Conversation::default();
        it.ledger.writes_shared();
        it.ask("GET a", "$-1\r\n");
        it
    };
    let mut it = written();
    after_mark(&mut it, "WAIT 1 100", OK);
    assert_eq!(it.send(b"").cut, None);
    let mut it = written();
    after_mark(&mut it, "WAIT 1 100", NOPERM);
    assert_eq!(it.send(b"").cut, Some(Why::Waited));
    // The next user may not have the right.
    for (reply, cut) in [(OK, None), (NOPERM, Some(Why::Waited))] {
        let mut it = written();
        after_mark(&mut it, "AUTH user secret", reply);
        assert_eq!(it.send(b"").send, request("AUTH user secret").len());
        it.answer(OK);
        assert_eq!(it.send(&request("WAIT 1 100")).cut, cut);
    }
    // After these, the reply to a request of the proxy could not be told from others.
    for words in ["MULTI", "CLIENT REPLY SKIP"] {
        let mut it = written();
        after_mark(&mut it, words, OK);
        assert_eq!(it.send(b"").send, request(words).len());
    }
}

#[test]
fn earlier_requests_are_answered_first() {
    let mut it = Conversation::default();
    it.ledger.moved();
    let (set, wait) = (request("SET a 1"), request("WAIT 1 100"));
    let up = it.send(&[&set[..], &wait].concat());
    assert_eq!((up.send, up.edit), (set.len(), None));
    assert!(it.ledger.is_early());
    it.answer(OK);
    assert!(it.send(b"").edit.is_some());
    // The master changes before its reply.
    it.ledger.moved();
    assert!(it.send(b"").edit.is_some());
}

/// A Valkey that is no longer the master would redirect such a client to the next one.
#[test]
fn the_master_does_not_learn_that_a_client_follows_redirections() {
    let mut it = Conversation::default();
    let (get, capa) = (request("GET a"), request("CLIENT CAPA redirect"));
    let up = it.send(&[&get[..], &capa, &get].concat());
    assert_eq!(up.send, get.len());
    assert_eq!(added(up.edit), Some((capa.len(), "CLIENT CAPA -".into())));
    it.up.drain(..capa.len());
    assert_eq!(it.send(b"").send, get.len());
    it.answer("$-1\r\n+OK\r\n$-1\r\n");
    it.assert_free();
}

/// The proxy sends the notifications, and the master would refuse to.
#[test]
fn the_master_is_not_asked_for_notifications() {
    let mut it = Conversation::default();
    for value in ["ON moving-endpoint-type internal-fqdn", "off"] {
        let asked = request(&format!("CLIENT MAINT_NOTIFICATIONS {value}"));
        let edit = it.send(&asked).edit;
        assert_eq!(added(edit), Some((asked.len(), "CLIENT REPLY ON".into())));
        let refused = edit.map(|edit| it.ledger.refuse_notices(edit));
        assert_eq!(added(refused), Some((asked.len(), "CLIENT MAINT_NOTIFICATIONS".into())));
        it.up.clear();
        it.answer(OK);
        it.assert_free();
    }
    it.ask("CLIENT MAINT_NOTIFICATIONS maybe", "-ERR unknown subcommand\r\n");
    it.assert_free();
    assert_eq!(it.replayed(), [""; 0]);
    it.ask("MULTI", OK);
    it.ask("CLIENT MAINT_NOTIFICATIONS ON", "-ERR unknown subcommand\r\n");
}
