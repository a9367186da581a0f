//! The scanner of requests: where a request ends, what arguments it has, and what is invalid.

use hive_resp::{Request, Requests, args};

/// Scans `input` in chunks. Returns the end of each request, and the final state.
fn scan_request_ends(input: &[u8], chunk_len: usize) -> (Vec<usize>, Request) {
    let (mut scanner, mut ends, mut consumed) = (Requests::default(), Vec::new(), 0);
    for mut part in input.chunks(chunk_len) {
        while !part.is_empty() {
            match scanner.next(part) {
                Request::Complete { end } => {
                    assert!((1..=part.len()).contains(&end), "{end} of {}", part.len());
                    assert!(scanner.is_at_boundary());
                    part = &part[end..];
                    consumed += end;
                    ends.push(consumed);
                }
                Request::Partial { .. } => {
                    assert!(!scanner.is_at_boundary());
                    consumed += part.len();
                    part = &[];
                }
                Request::Invalid => return (ends, Request::Invalid),
            }
        }
    }
    (ends, scanner.next(&[]))
}

fn parse_args(request: &[u8]) -> Vec<Vec<u8>> {
    args(request).map(|arg| arg.into_owned()).collect()
}

#[test]
fn requests_are_found_in_any_split() {
    let requests: &[&[u8]] = &[
        b"*1\r\n$4\r\nPING\r\n",
        b"PING\r\n",
        b"\r\n",
        b"\n",
        b"  \t \r\n",
        b"*0\r\n",
        b"*-1\r\n",
        b"*-9223372036854775808\r\n",
        b"set \"a\\\"\\x41\\n\" 'b\\' c'\n",
        b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$13\r\n\r\n*1\r\n$1\r\nx\r\n\r\n",
    ];
    let all = requests.concat();
    let mut expected = Vec::new();
    for request in requests {
        expected.push(expected.last().unwrap_or(&0) + request.len());
    }
    for chunk_len in 1..=all.len() {
        assert_eq!(
            scan_request_ends(&all, chunk_len),
            (expected.clone(), Request::Partial { body_remaining: 0 }),
            "{chunk_len}"
        );
    }
}

/// Redis answers these with an error and closes.
pub const REFUSED_REQUESTS: &[&[u8]] = &[
    b"*01\r\n",
    b"*+1\r\n",
    b"*\r\n",
    b"*-\r\n",
    b"*-0\r\n",
    b"*1x\r\n",
    b"*2147483648\r\n",
    b"*9223372036854775808\r\n",
    b"*1\r\n$-1\r\n",
    b"*1\r\n$01\r\n",
    b"*1\r\n:1\r\n",
    b"*1\r\nPING\r\n",
    b"*1\r\n$9223372036854775808\r\n",
    b"get \"a\n",
    b"get \"a\\\n",
    b"get 'a b\n",
];

/// Some servers accept these, but not all of them with the same meaning.
const AMBIGUOUS_REQUESTS: &[&[u8]] = &[
    b"*1\rx$4\r\nPING\r\n",
    b"*1\r\n$4\r\nPINGxx",
    b"*1\r\n$4\r\nPING\r\r",
    b"get 'a\\'\n",
    b"get \"a\"b\n",
    b"get \"a\"\x0bb\n",
    b"get a\0\n",
];

#[test]
fn refused_and_ambiguous_requests_are_invalid() {
    for request in [REFUSED_REQUESTS, AMBIGUOUS_REQUESTS].concat() {
        for chunk_len in 1..=request.len() {
            let text = request.escape_ascii();
            assert_eq!(
                scan_request_ends(request, chunk_len),
                (vec![], Request::Invalid),
                "{text} by {chunk_len}"
            );
        }
    }
}

/// The limit is that of Redis.
#[test]
fn the_length_of_an_inline_request_is_limited() {
    for (length, found) in [(65535, 1), (65536, 1), (65537, 0)] {
        let line = format!("{}\n", "x".repeat(length));
        for chunk_len in [1, 1000, line.len()] {
            let (ends, end) = scan_request_ends(line.as_bytes(), chunk_len);
            assert_eq!((ends.len(), end == Request::Invalid), (found, found == 0), "{length}");
        }
    }
}

/// The scanner allocates nothing, whatever length a request announces.
#[test]
fn announced_lengths_are_only_counted() {
    assert_copy_of_at_most::<Requests>(24);
    let mut scanner = Requests::default();
    assert_eq!(scanner.next(b"*2147483647\r\n"), Request::Partial { body_remaining: 0 });
    let body = (1 << 63) + 1;
    assert_eq!(
        scanner.next(b"$9223372036854775807\r\n"),
        Request::Partial { body_remaining: body }
    );
    assert!(!scanner.skip_body(body));
    assert_eq!(scanner.next(b"$1\r\nx\r\n"), Request::Partial { body_remaining: 0 });

    let mut scanner = Requests::default();
    assert_eq!(scanner.next(b"*1\r\n$5\r\nab"), Request::Partial { body_remaining: 5 });
    assert!(!scanner.skip_body(4) && !scanner.is_at_boundary());
    assert!(scanner.skip_body(1) && scanner.is_at_boundary());
}

/// A type that is `Copy` owns no memory on the heap.
fn assert_copy_of_at_most<T: Copy>(bytes: usize) {
    assert!(size_of::<T>() <= bytes, "{}", size_of::<T>());
}

#[test]
fn args_are_parsed() {
    assert_eq!(parse_args(b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n"), [&b"GET"[..], b""]);
    for (line, expected) in QUOTED_REQUESTS {
        assert_eq!(parse_args(line.as_bytes()), *expected, "{line:?}");
        assert_eq!(scan_request_ends(line.as_bytes(), 1).0, [line.len()], "{line:?}");
    }
    for empty in [b"\r\n".as_slice(), b"\n", b" \n", b"*0\r\n", b"*-1\r\n"] {
        assert_eq!(parse_args(empty), Vec::<Vec<u8>>::new());
    }
}

/// Inline requests with their arguments.
pub const QUOTED_REQUESTS: &[(&str, &[&[u8]])] = &[
    ("  get\tk \r\n", &[b"get", b"k"]),
    ("get a\x0bb \x0bc\r d\n", &[b"get", b"a\x0bb", b"c", b"d"]),
    ("get a\"b c\" 'd e'\n", &[b"get", b"ab c", b"d e"]),
    ("get \"\" ''\r\n", &[b"get", b"", b""]),
    ("get \"\\n\\r\\t\\b\\a\\q\\\\\\\"\"\n", &[b"get", b"\n\r\t\x08\x07q\\\""]),
    ("get \"\\x4a\\xG1\\x1G\\xFf\"\n", &[b"get", b"JxG1x1G\xff"]),
    ("get '\\'\\n' '\\\\''\n", &[b"get", b"'\\n", b"\\'"]),
];
