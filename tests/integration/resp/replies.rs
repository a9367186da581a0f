//! The scanner of replies: where a reply ends, what type it has, and what is invalid.

use hive_resp::{Replies, Reply, ReplyFrame};

/// Scans `input` in chunks. Returns the end, the frame and the prefix of each reply, and the final
/// state.
fn scan_replies(input: &[u8], chunk_len: usize) -> (Vec<(usize, ReplyFrame, Vec<u8>)>, Reply) {
    let (mut scanner, mut found, mut consumed) = (Replies::default(), Vec::new(), 0);
    for mut part in input.chunks(chunk_len) {
        while !part.is_empty() {
            match scanner.next(part) {
                Reply::Complete { end, frame } => {
                    assert!((1..=part.len()).contains(&end), "{end} of {}", part.len());
                    assert!(scanner.is_at_boundary());
                    consumed += end;
                    found.push((consumed, frame, scanner.prefix(&part[..end]).to_vec()));
                    part = &part[end..];
                }
                Reply::Partial { .. } => {
                    assert!(!scanner.is_at_boundary());
                    consumed += part.len();
                    part = &[];
                }
                Reply::Invalid => return (found, Reply::Invalid),
            }
        }
    }
    (found, scanner.next(&[]))
}

#[test]
fn every_type_is_found_in_any_split() {
    let replies: &[(&[u8], &[u8], Option<i64>)] = &[
        (b"", b"+OK\r\n", None),
        (b"", b"+\r\n", None),
        (b"", b"-ERR a \r b \n c\r\r\n", None),
        (b"", b":-9223372036854775808\r\n", Some(i64::MIN)),
        (b"", b":0\r\n", Some(0)),
        (b"", b"$-1\r\n", None),
        (b"", b"$0\r\n\r\n", None),
        (b"", b"$4\r\n\r\n\r\n\r\n", None),
        (b"", b"*-1\r\n", None),
        (b"", b"*0\r\n", None),
        (b"", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n", Some(1)),
        (b"", b"*2\r\n:1\r\n*0\r\n", None),
        (b"", b"*2\r\n*1\r\n*2\r\n+a\r\n_\r\n~1\r\n:7\r\n", Some(7)),
        (b"", b"%2\r\n+a\r\n%0\r\n+b\r\n#t\r\n", None),
        (b"", b"_\r\n", None),
        (b"", b",-inf\r\n", None),
        (b"", b"#f\r\n", None),
        (b"", b"(3492890328409238509324850943850943825024385\r\n", None),
        (b"", b"!5\r\nERR x\r\n", None),
        (b"", b"=7\r\ntxt:abc\r\n", None),
        (b"", b">2\r\n+invalidate\r\n*1\r\n$1\r\nk\r\n", None),
        (
            b"|1\r\n+ttl\r\n|1\r\n+a\r\n+b\r\n:3600\r\n",
            b"*2\r\n|0\r\n:1\r\n|1\r\n+x\r\n:1\r\n:2\r\n",
            Some(2),
        ),
        (b"|1\r\n+a\r\n+b\r\n|1\r\n+c\r\n+d\r\n", b"+OK\r\n", None),
    ];
    let (mut all, mut expected) = (Vec::new(), Vec::new());
    for (attribute, frame, last) in replies {
        all.extend_from_slice(attribute);
        all.extend_from_slice(frame);
        let prefix = frame[..frame.len().min(48)].to_vec();
        expected.push((all.len(), ReplyFrame { kind: frame[0], last_integer: *last }, prefix));
    }
    for chunk_len in 1..=all.len() {
        let (found, end) = scan_replies(&all, chunk_len);
        assert_eq!(found, expected, "{chunk_len}");
        assert_eq!(end, Reply::Partial { body_remaining: 0 });
    }
}

#[test]
fn invalid_replies_are_detected_in_any_split() {
    let refused: &[&[u8]] = &[
        b"x",
        b"\r\n",
        b"$?\r\n",
        b"*?\r\n",
        b";4\r\n",
        b".\r\n",
        b"$-2\r\n",
        b"*-2\r\n",
        b"%-1\r\n",
        b"!-1\r\n",
        b":\r\n",
        b":1x",
        b":01",
        b"_x\r\n",
        b"#\r\n",
        b"$1\r\nab",
        b"$1\r\na\rb",
        b"*1\r\n>0\r\n",
        b">1\r\n>0\r\n",
        b"|1\r\n>0\r\n",
        b"%9223372036854775807\r\n%9223372036854775807\r\n",
    ];
    for reply in refused {
        for chunk_len in 1..=reply.len() {
            let text = reply.escape_ascii();
            assert_eq!(
                scan_replies(reply, chunk_len),
                (vec![], Reply::Invalid),
                "{text} by {chunk_len}"
            );
        }
    }
}

/// Long lines are forwarded as they arrive, but a line without an end is not accepted as a reply.
#[test]
fn the_length_of_a_line_is_limited() {
    for length in [65535, 65536, 65537] {
        for kind in ["+", "-", "(", ",", "*2\r\n+"] {
            let line = format!("{kind}{}\r\n", "x".repeat(length));
            for chunk_len in [1, 1000, line.len()] {
                let (found, end) = scan_replies(line.as_bytes(), chunk_len);
                let is_valid = kind.len() == 1 && length <= 65536;
                assert_eq!(found.len(), usize::from(is_valid), "{kind} of {length} by {chunk_len}");
                assert_eq!(
                    end == Reply::Invalid,
                    length > 65536,
                    "{kind} of {length} by {chunk_len}"
                );
            }
        }
    }
}

/// The scanner allocates nothing, whatever length a reply announces.
#[test]
fn announced_lengths_are_only_counted() {
    let bytes = size_of::<Replies>();
    assert!(bytes <= 40, "{bytes}");
    let mut scanner = Replies::default();
    assert_eq!(
        scanner.next(b"$9223372036854775807\r\n"),
        Reply::Partial { body_remaining: (1 << 63) + 1 }
    );
    assert_eq!(scanner.skip_body(1 << 63), None);
    let frame = ReplyFrame { kind: b'$', last_integer: None };
    assert_eq!(scanner.next(b"\n+"), Reply::Complete { end: 1, frame });

    let nested = b"*9223372036854775807\r\n".repeat(2);
    assert_eq!(scan_replies(&nested, 7), (vec![], Reply::Partial { body_remaining: 0 }));
    let nested = b"*9223372036854775807\r\n".repeat(3);
    assert_eq!(scan_replies(&nested, 7), (vec![], Reply::Invalid));
}

#[test]
fn skipped_bytes_are_not_in_the_prefix() {
    let mut scanner = Replies::default();
    assert_eq!(scanner.next(b"*2\r\n$1000\r\nab"), Reply::Partial { body_remaining: 1000 });
    assert_eq!(scanner.skip_body(998), None);
    assert_eq!(scanner.next(b"\r\n:5"), Reply::Partial { body_remaining: 0 });
    let frame = ReplyFrame { kind: b'*', last_integer: Some(5) };
    assert_eq!(scanner.next(b"\r\n"), Reply::Complete { end: 2, frame });
    assert_eq!(scanner.prefix(b"\r\n"), b"*2\r\n$1000\r\nab");

    assert_eq!(scanner.next(b"$1000\r\n"), Reply::Partial { body_remaining: 1002 });
    assert_eq!(scanner.skip_body(1002), Some(ReplyFrame { kind: b'$', last_integer: None }));
    assert_eq!(scanner.prefix(b""), b"$1000\r\n");
    assert!(scanner.is_at_boundary());
}
