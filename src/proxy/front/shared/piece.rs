//! Which requests of a client are sent next, if they may travel on a connection that many clients share.
//!
//! They are complete, small, and in the array form that every library sends. Their commands leave the connection open
//! and as it was.

use hive_resp::{Request, Requests, args};

use crate::commands;
use crate::commands::Kind;
use crate::ledger::split;

/// Maximum size of the requests of one client in a batch, in bytes: others need not wait for more.
pub(super) const PIECE_MAX: usize = 1024;

/// Redis closes a connection that needs a login, and has none, if a request has more words.
const WORDS_BEFORE_LOGIN: usize = 10;

/// What a client has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The first bytes are complete requests of one kind.
    Piece(Kind, usize),
    /// Nothing, or the beginning of a request.
    Part,
    /// A request that needs the session's own connection.
    Special,
}

/// The requests that may be sent next, at most [`PIECE_MAX`] bytes.
pub(super) fn next(input: &[u8]) -> Next {
    let (mut scanner, mut piece, mut at) = (Requests::default(), None, 0);
    while let Some(rest @ [first, ..]) = input.get(at..) {
        let found = match scanner.next(rest) {
            Request::Whole { end } if at + end <= PIECE_MAX => {
                rest.get(..end).and_then(kind).map(|kind| (kind, at + end))
            }
            Request::Part { body }
                if *first == b'*' && rest.len() as u64 + body <= PIECE_MAX as u64 =>
            {
                break;
            }
            _ => None,
        };
        match (found, piece) {
            // Alone: other connections would not have its effect. (Redis 8 also leaves a refused login without an
            // answer if it has other replies to send.)
            (Some((Kind::Setup, end)), None) => return Next::Piece(Kind::Setup, end),
            (Some((kind, end)), None) => (piece, at) = (Some(kind), end),
            (Some((kind, end)), Some(first)) if kind == first => at = end,
            (None, None) => return Next::Special,
            _ => break,
        }
    }
    piece.map_or(Next::Part, |kind| Next::Piece(kind, at))
}

/// The complete requests.
pub(super) fn requests(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    split(input).filter_map(|(found, it)| matches!(found, Request::Whole { .. }).then_some(it))
}

/// Whether Redis may close the connection because of a request in a piece of this length.
pub(super) fn is_long(input: &[u8], length: usize) -> bool {
    let mut requests = requests(input.get(..length).unwrap_or_default());
    requests.any(|request| args(request).count() > WORDS_BEFORE_LOGIN)
}

/// Whether the first request, of this length, may change the user.
pub(super) fn logs_in(input: &[u8], length: usize) -> bool {
    let mut words = args(input.get(..length).unwrap_or_default());
    words.any(|word| word.eq_ignore_ascii_case(b"AUTH"))
}

/// The kind of a complete request. `None`: it needs the session's own connection.
pub fn kind(request: &[u8]) -> Option<Kind> {
    let mut words = args(request);
    let name = words.next().filter(|_| request.starts_with(b"*"))?;
    let kind = commands::kind(&name, || args(request).nth(1))?;
    // SET with the option GET returns a value, which may be large. (This also finds a key or value of that name.)
    let is_set = name.eq_ignore_ascii_case(b"SET");
    // A request with a dollar sign alone is not repeated on another connection (ledger).
    let is_special = |word: &[u8]| word == b"$" || (is_set && word.eq_ignore_ascii_case(b"GET"));
    (kind == Kind::Setup || !words.any(|word| is_special(&word))).then_some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(words: &[&str]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        words.iter().for_each(|word| {
            request.extend(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
        });
        request
    }

    #[test]
    fn only_known_requests_share() {
        for (words, kind) in [
            (&["get", "a"][..], Kind::Read),
            (&["SET", "a", "1", "EX", "10"], Kind::Write),
            (&["CLIENT", "SETNAME", "a"], Kind::Setup),
            (&["HELLO", "3", "AUTH", "default", "$"], Kind::Setup),
        ] {
            let request = request(words);
            assert_eq!(next(&request), Next::Piece(kind, request.len()), "{words:?}");
        }
        for words in [
            &["SET", "a", "1", "get"][..],
            &["GET", "$"],
            &["CLIENT"],
            &["CLIENT", "ID"],
            &["MULTI"],
            &["QUIT"],
        ] {
            assert_eq!(next(&request(words)), Next::Special, "{words:?}");
        }
    }

    /// Redis closes the connection because of some of these, or sends no reply.
    #[test]
    fn an_unusual_form_does_not_share() {
        for input in [
            &b"PING\r\n"[..],
            b"\r\n",
            b"*0\r\n",
            b"*-1\r\n",
            b"*01\r\n$4\r\nPING\r\n",
            b"*1\r\n$04\r\nPING\r\n",
            b"*1\r\n$+4\r\nPING\r\n",
            b"*1\r\n$4\r\nPING\n\n",
            b"*1\r\r$4\r\nPING\r\n",
            b"*1\r\n:4\r\nPING\r\n",
            b"\x16\x03\x01",
        ] {
            assert_eq!(next(input), Next::Special, "{}", String::from_utf8_lossy(input));
        }
    }

    #[test]
    fn a_piece_has_one_kind_and_is_small() {
        let (get, set) = (request(&["GET", "a"]), request(&["SET", "a", "1"]));
        let all = [&get[..], &get, &set, &get, b"*2\r\n$3"].concat();
        assert_eq!(next(&all), Next::Piece(Kind::Read, 2 * get.len()));
        assert_eq!(next(&all[2 * get.len()..]), Next::Piece(Kind::Write, set.len()));
        let many = get.repeat(1000);
        let Next::Piece(Kind::Read, length) = next(&many) else { panic!("they share") };
        assert!(length <= PIECE_MAX && length + get.len() > PIECE_MAX);
        let hello = request(&["HELLO", "3"]);
        assert_eq!(next(&hello.repeat(2)), Next::Piece(Kind::Setup, hello.len()));
        assert_eq!(requests(&all).count(), 4);
        let large = request(&["SET", "a", &"x".repeat(PIECE_MAX)]);
        assert_eq!(next(&large), Next::Special);
        assert_eq!(next(&large[..40]), Next::Special, "its rest need not be here");
    }

    /// Wherever a request is cut, it is incomplete, and never a shorter one.
    #[test]
    fn the_beginning_of_a_request_waits() {
        let request = request(&["SET", "key", "a value", "PX", "1000"]);
        for end in 0..request.len() {
            assert_eq!(next(&request[..end]), Next::Part, "{end}");
        }
    }
}
