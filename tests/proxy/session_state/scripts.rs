//! Scripts: which were used, and the texts that went by.

use hive_proxy::protocol::{CloseReason, script_texts};

use super::conversation::*;

const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

fn tracked_shas(it: &SessionHarness) -> Vec<String> {
    it.state.scripts().iter().map(|sha| String::from_utf8_lossy(sha).into_owned()).collect()
}

#[test]
fn scripts_are_noted_by_their_sha() {
    let mut it = SessionHarness::default();
    it.round_trip("EVAL body 0", "$-1\r\n");
    assert_eq!(tracked_shas(&it), [""; 0]);
    it.round_trip(&format!("evalsha {} 0", SHA.to_uppercase()), "$-1\r\n");
    it.round_trip(&format!("EVALSHA_RO {SHA} 0"), "$-1\r\n");
    assert_eq!(tracked_shas(&it), [SHA]);
    it.round_trip("EVALSHA short 0", "-NOSCRIPT no\r\n");
    it.round_trip(&format!("EVALSHA {} 0", "z".repeat(40)), "-NOSCRIPT no\r\n");
    assert_eq!(tracked_shas(&it), [SHA]);
    let loaded = "0".repeat(40);
    it.round_trip("SCRIPT LOAD body", &format!("$40\r\n{loaded}\r\n"));
    it.round_trip("SCRIPT LOAD body", "-ERR Error compiling script\r\n");
    it.round_trip("SCRIPT EXISTS x", "*1\r\n:0\r\n");
    assert_eq!(tracked_shas(&it), [SHA.to_owned(), loaded]);
    it.assert_movable();
    it.state.mark_moved();
    assert_eq!(tracked_shas(&it).len(), 2, "they are kept for the next move");
}

#[test]
fn scripts_in_a_transaction_are_noted() {
    let mut it = SessionHarness::default();
    it.round_trip("MULTI", "+OK\r\n");
    it.round_trip(&format!("EVALSHA {SHA} 0"), "+QUEUED\r\n");
    it.round_trip("EXEC", "*1\r\n$-1\r\n");
    it.assert_movable();
    assert_eq!(tracked_shas(&it), [SHA]);
}

#[test]
fn a_session_with_too_many_scripts_is_not_moved() {
    let mut it = SessionHarness::default();
    for number in 0..64 {
        it.round_trip(&format!("EVALSHA {number:040x} 0"), "$-1\r\n");
    }
    it.round_trip(&format!("EVALSHA {:040x} 0", 63), "$-1\r\n");
    it.assert_movable();
    it.round_trip(&format!("EVALSHA {:040x} 0", 64), "$-1\r\n");
    it.assert_not_movable(CloseReason::Script);
    assert_eq!(tracked_shas(&it).len(), 64);
}

/// A session may run a script by its SHA-1 after it has sent the text, and does not depend on that.
#[test]
fn the_last_texts_are_noted_apart_from_scripts_that_were_run() {
    let mut it = SessionHarness::default();
    let sha = |number: u8| [b'0' + number; 40];
    (0..70).for_each(|number| it.state.record_eval_script(sha(number)));
    it.state.record_eval_script(sha(69));
    assert_eq!(it.state.eval_scripts(), (6..70).map(sha).collect::<Vec<_>>());
    it.round_trip(&format!("EVALSHA {} 0", "7".repeat(40)), "$-1\r\n");
    it.state.record_eval_script(sha(7));
    assert_eq!((tracked_shas(&it), it.state.eval_scripts().len()), (vec!["7".repeat(40)], 63));
    it.assert_movable();
}

#[test]
fn texts_are_offered_as_they_are_sent() {
    let mut it = SessionHarness::default();
    let plain =
        [encode_command("GET a"), encode_command("EVALSHA x 0"), encode_command("SCRIPT EXISTS x")]
            .concat();
    assert_eq!(it.client_sends(&plain).first_script_at, None);
    let scripts =
        [encode_command("EVAL one 0"), encode_command("script load two"), encode_command("GET a")]
            .concat();
    let up = it
        .client_sends(&[&plain[..], &scripts, &encode_command("eval_ro three 1 k")[..10]].concat());
    assert_eq!((up.first_script_at, up.released), (Some(plain.len()), plain.len() + scripts.len()));
    let found: Vec<_> = script_texts(&scripts).collect();
    assert_eq!(found, [&b"one"[..], b"two"]);
    let up = it.client_sends(&encode_command("eval_ro three 1 k")[10..]);
    assert_eq!(up.first_script_at, Some(0));
    assert_eq!(
        script_texts(&encode_command("eval_ro three 1 k")).collect::<Vec<_>>(),
        [&b"three"[..]]
    );
    assert_eq!(
        script_texts(b"EVAL 'a b' 0\r\nSCRIPT\r\nSCRIPT LOAD\r\nEVAL").collect::<Vec<_>>(),
        [&b"a b"[..]]
    );
}

/// A script behind the end of a large request that was sent in pieces.
#[test]
fn texts_begin_at_a_request() {
    let mut it = SessionHarness::default();
    let large = encode_args(&[b"SET", b"key", &[b'x'; 100_000]]);
    it.client_sends(&large[..60_000]);
    let rest = [&large[60_000..], &encode_command("EVAL one 0")].concat();
    let up = it.client_sends(&rest);
    assert_eq!(
        (up.first_script_at, up.released),
        (Some(40_000 + large.len() - 100_000), rest.len())
    );
}

/// A script is waited for, so that its text is there in one piece; not for ever.
#[test]
fn a_large_script_comes_in_one_piece() {
    let (body, value) = (vec![b'-'; 200_000], vec![b'x'; 2_000_000]);
    let mut it = SessionHarness::default();
    let eval = encode_args(&[b"EVAL", &body, b"0"]);
    assert_eq!(it.client_sends(&eval[..150_000]).released, 0);
    it.assert_movable();
    let up = it.client_sends(&eval[150_000..]);
    assert_eq!((up.released, up.first_script_at), (eval.len(), Some(0)));
    it.master_sends("$-1\r\n");

    let evalsha = encode_args(&[b"EVALSHA", SHA.as_bytes(), b"0", &value]);
    assert_eq!(it.client_sends(&evalsha[..100_000]).released, 100_000, "too large to wait for");
    it.assert_not_movable(CloseReason::HalfRequest);
    it.client_sends(&evalsha[100_000..]);
    it.master_sends("$-1\r\n");
    it.assert_movable();
    assert_eq!(tracked_shas(&it), [SHA]);

    let eval = encode_args(&[b"EVAL", b"text", b"0", &value]);
    let up = it.client_sends(&eval[..40_000]);
    assert_eq!((up.released, up.first_script_at), (40_000, Some(0)), "its text is here");
    assert_eq!(script_texts(&eval[..40_000]).collect::<Vec<_>>(), [&b"text"[..]]);
    assert_eq!(it.client_sends(&eval[40_000..]).first_script_at, None);
    it.master_sends("$-1\r\n");
    it.assert_movable();

    let eval = encode_args(&[b"EVAL", &value, b"0"]);
    assert_eq!(
        (
            it.client_sends(&eval[..20_000]).released,
            it.client_sends(&eval[20_000..]).first_script_at
        ),
        (20_000, None)
    );
    it.master_sends("$-1\r\n");
    it.assert_movable();
    let load = encode_args(&[b"SCRIPT", b"LOAD", &value]);
    let mut it = SessionHarness::default();
    assert_eq!(it.client_sends(&load[..20_000]).released, 20_000);
    it.assert_not_movable(CloseReason::Bound);
}
