//! Which requests of a client are sent next, if they may travel on a connection that many clients share.
//!
//! They are complete, small, and in the array form that every library sends. Their commands leave the connection open
//! and as it was.

use hive_resp::{Request, Requests, args};

use crate::commands;
use crate::commands::PoolableKind;
use crate::ledger::split_requests;

/// Maximum size of the requests of one client in a batch, in bytes: others need not wait for more.
pub(super) const MAX_CHUNK_BYTES: usize = 1024;

/// Redis closes a connection that needs a login, and has none, if a request has more words.
const MAX_UNAUTHENTICATED_ARGS: usize = 10;

/// What a client has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextChunk {
    /// The first bytes are complete requests of one kind.
    Poolable(PoolableKind, usize),
    /// Nothing, or the beginning of a request.
    Incomplete,
    /// A request that needs the session's own connection.
    NeedsDedicated,
}

/// The requests that may be sent next, at most [`MAX_CHUNK_BYTES`] bytes.
pub(super) fn next_chunk(input: &[u8]) -> NextChunk {
    let (mut scanner, mut chunk_kind, mut at) = (Requests::default(), None, 0);
    while let Some(rest @ [first, ..]) = input.get(at..) {
        let scanned = match scanner.next(rest) {
            Request::Complete { end } if at + end <= MAX_CHUNK_BYTES => {
                rest.get(..end).and_then(classify_request).map(|kind| (kind, at + end))
            }
            Request::Partial { body_remaining }
                if *first == b'*'
                    && rest.len() as u64 + body_remaining <= MAX_CHUNK_BYTES as u64 =>
            {
                break;
            }
            _ => None,
        };
        match (scanned, chunk_kind) {
            // Alone: other connections would not have its effect. (Redis 8 also leaves a refused login without an
            // answer if it has other replies to send.)
            (Some((PoolableKind::Setup, end)), None) => {
                return NextChunk::Poolable(PoolableKind::Setup, end);
            }
            (Some((kind, end)), None) => (chunk_kind, at) = (Some(kind), end),
            (Some((kind, end)), Some(first)) if kind == first => at = end,
            (None, None) => return NextChunk::NeedsDedicated,
            _ => break,
        }
    }
    chunk_kind.map_or(NextChunk::Incomplete, |kind| NextChunk::Poolable(kind, at))
}

/// The complete requests.
pub(super) fn complete_requests(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    split_requests(input)
        .filter_map(|(scanned, it)| matches!(scanned, Request::Complete { .. }).then_some(it))
}

/// Whether Redis may close the connection because of a request in a piece of this length.
pub(super) fn exceeds_unauthenticated_limit(input: &[u8], length: usize) -> bool {
    let mut requests = complete_requests(input.get(..length).unwrap_or_default());
    requests.any(|request| args(request).count() > MAX_UNAUTHENTICATED_ARGS)
}

/// Whether the first request, of this length, may change the user.
pub(super) fn chunk_has_auth(input: &[u8], length: usize) -> bool {
    let mut argv = args(input.get(..length).unwrap_or_default());
    argv.any(|arg| arg.eq_ignore_ascii_case(b"AUTH"))
}

/// The kind of a complete request. `None`: it needs the session's own connection.
pub fn classify_request(request: &[u8]) -> Option<PoolableKind> {
    let mut argv = args(request);
    let name = argv.next().filter(|_| request.starts_with(b"*"))?;
    let kind = commands::poolable_kind(&name, || args(request).nth(1))?;
    // SET with the option GET returns a value, which may be large. (This also finds a key or value of that name.)
    let is_set = name.eq_ignore_ascii_case(b"SET");
    // A request with a dollar sign alone is not repeated on another connection (ledger).
    let needs_dedicated = |arg: &[u8]| arg == b"$" || (is_set && arg.eq_ignore_ascii_case(b"GET"));
    (kind == PoolableKind::Setup || !argv.any(|arg| needs_dedicated(&arg))).then_some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(argv: &[&str]) -> Vec<u8> {
        let mut request = format!("*{}\r\n", argv.len()).into_bytes();
        argv.iter().for_each(|arg| {
            request.extend(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
        });
        request
    }

    #[test]
    fn only_known_requests_share() {
        for (argv, kind) in [
            (&["get", "a"][..], PoolableKind::Read),
            (&["SET", "a", "1", "EX", "10"], PoolableKind::Write),
            (&["CLIENT", "SETNAME", "a"], PoolableKind::Setup),
            (&["HELLO", "3", "AUTH", "default", "$"], PoolableKind::Setup),
        ] {
            let request = encode(argv);
            assert_eq!(next_chunk(&request), NextChunk::Poolable(kind, request.len()), "{argv:?}");
        }
        for argv in [
            &["SET", "a", "1", "get"][..],
            &["GET", "$"],
            &["CLIENT"],
            &["CLIENT", "ID"],
            &["MULTI"],
            &["QUIT"],
        ] {
            assert_eq!(next_chunk(&encode(argv)), NextChunk::NeedsDedicated, "{argv:?}");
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
            assert_eq!(
                next_chunk(input),
                NextChunk::NeedsDedicated,
                "{}",
                String::from_utf8_lossy(input)
            );
        }
    }

    #[test]
    fn a_chunk_has_one_kind_and_is_small() {
        let (get, set) = (encode(&["GET", "a"]), encode(&["SET", "a", "1"]));
        let all = [&get[..], &get, &set, &get, b"*2\r\n$3"].concat();
        assert_eq!(next_chunk(&all), NextChunk::Poolable(PoolableKind::Read, 2 * get.len()));
        assert_eq!(
            next_chunk(&all[2 * get.len()..]),
            NextChunk::Poolable(PoolableKind::Write, set.len())
        );
        let many = get.repeat(1000);
        let NextChunk::Poolable(PoolableKind::Read, length) = next_chunk(&many) else {
            panic!("they share")
        };
        assert!(length <= MAX_CHUNK_BYTES && length + get.len() > MAX_CHUNK_BYTES);
        let hello = encode(&["HELLO", "3"]);
        assert_eq!(
            next_chunk(&hello.repeat(2)),
            NextChunk::Poolable(PoolableKind::Setup, hello.len())
        );
        assert_eq!(complete_requests(&all).count(), 4);
        let large = encode(&["SET", "a", &"x".repeat(MAX_CHUNK_BYTES)]);
        assert_eq!(next_chunk(&large), NextChunk::NeedsDedicated);
        assert_eq!(
            next_chunk(&large[..40]),
            NextChunk::NeedsDedicated,
            "its rest need not be here"
        );
    }

    /// Wherever a request is cut, it is incomplete, and never a shorter one.
    #[test]
    fn the_beginning_of_a_request_waits() {
        let request = encode(&["SET", "key", "a value", "PX", "1000"]);
        for end in 0..request.len() {
            assert_eq!(next_chunk(&request[..end]), NextChunk::Incomplete, "{end}");
        }
    }
}
