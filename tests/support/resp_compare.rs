//! The scanners beside the simple reader, over bytes that come in pieces.

use std::cell::RefCell;

use hive_resp::{Replies, Reply, ReplyFrame, Request, Requests, args};

use crate::resp_simple;
use crate::resp_simple::StopReason;

/// How bytes come in.
#[derive(Clone, Copy, Debug)]
pub struct Chunk {
    /// Size of the pieces, at least 1.
    pub bytes: usize,
    /// Where these are a part of a body, they go by unseen.
    pub skip_body: bool,
}

/// Panics unless the scanner finds in `input` what the simple reader does. Returns how many replies.
pub fn compare_replies(input: &[u8], chunks: &[Chunk]) -> usize {
    assert_replies(&resp_simple::parse_replies(input), input, chunks)
}

/// The same, where it is known already what the simple reader finds.
pub fn assert_replies(
    (expected, stop): &(Vec<resp_simple::ParsedReply>, StopReason),
    input: &[u8],
    chunks: &[Chunk],
) -> usize {
    let (count, end) = Replies::default().skip_simple(input, u64::MAX);
    assert_run_end((count, end), expected.iter().map(|reply| reply.end));
    assert_eq!(
        Replies::default().skip_simple(input, count.saturating_sub(1)).0,
        count.saturating_sub(1)
    );
    let mut remaining = expected.iter();
    let mut scanner = ReplyScanner { scanner: Replies::default(), frame: None };
    let ended = feed_scanner(&mut scanner, input, chunks, |scanner, end, tail, nothing_skipped| {
        let (expected, frame) = (remaining.next().expect("no such reply"), scanner.frame.unwrap());
        assert_eq!((end, frame.last_integer), (expected.end, expected.last));
        let (bytes, lead) = (&input[expected.begin..end], scanner.scanner.prefix(tail));
        assert_eq!(frame.kind, bytes[0]);
        assert!(bytes.starts_with(lead), "{:?}", lead.escape_ascii());
        assert!(!nothing_skipped || lead.len() == bytes.len().min(48), "{:?}", lead.escape_ascii());
    });
    assert_eq!((ended, remaining.next()), (*stop, None));
    expected.len()
}

/// Panics unless the scanner finds in `input` what the simple reader does. Returns how many requests
/// have words.
pub fn compare_requests(input: &[u8], chunks: &[Chunk]) -> usize {
    assert_requests(&resp_simple::parse_requests(input), input, chunks)
}

/// The same, where it is known already what the simple reader finds.
pub fn assert_requests(
    (expected, stop): &(Vec<resp_simple::ParsedRequest>, StopReason),
    input: &[u8],
    chunks: &[Chunk],
) -> usize {
    let names = RefCell::new(Vec::new());
    let (count, end) = Requests::default().skip_plain(input, |name| {
        names.borrow_mut().push(name.to_vec());
        true
    });
    assert_run_end((count, end), expected.iter().map(|request| request.end));
    let run = expected.iter().take(count as usize);
    assert!(run.zip(names.take()).all(|(request, name)| request.args[0] == name));
    let (mut remaining, mut begin) = (expected.iter(), 0);
    let ended = feed_scanner(&mut Requests::default(), input, chunks, |_, end, _, _| {
        let expected = remaining.next().expect("no such request");
        assert_eq!(end, expected.end);
        assert!(args(&input[begin..end]).eq(expected.args.iter().map(Vec::as_slice)));
        begin = end;
    });
    assert_eq!((ended, remaining.next()), (*stop, None));
    expected.iter().filter(|request| !request.args.is_empty()).count()
}

/// Panics unless the last of these `count` ends is `end`.
fn assert_run_end((count, end): (u64, usize), mut ends: impl Iterator<Item = usize>) {
    let last = (count as usize).checked_sub(1).map(|last| ends.nth(last).expect("so many"));
    assert_eq!(last.unwrap_or(0), end);
}

/// What both scanners can do.
trait Scanner {
    /// The end of what comes first; an error if it is not there.
    fn next(&mut self, input: &[u8]) -> Result<usize, StopReason>;
    fn skip(&mut self, bytes: u64) -> bool;
    fn is_at_boundary(&self) -> bool;
}

impl Scanner for Requests {
    fn next(&mut self, input: &[u8]) -> Result<usize, StopReason> {
        match self.next(input) {
            Request::Complete { end } => Ok(end),
            Request::Partial { body_remaining: body } => Err(StopReason::Incomplete(body)),
            Request::Invalid => Err(StopReason::Invalid),
        }
    }

    fn skip(&mut self, bytes: u64) -> bool {
        self.skip_body(bytes)
    }

    fn is_at_boundary(&self) -> bool {
        self.is_at_boundary()
    }
}

/// Remembers the frame.
struct ReplyScanner {
    scanner: Replies,
    frame: Option<ReplyFrame>,
}

impl Scanner for ReplyScanner {
    fn next(&mut self, input: &[u8]) -> Result<usize, StopReason> {
        match self.scanner.next(input) {
            Reply::Complete { end, frame } => {
                self.frame = Some(frame);
                Ok(end)
            }
            Reply::Partial { body_remaining: body } => Err(StopReason::Incomplete(body)),
            Reply::Invalid => Err(StopReason::Invalid),
        }
    }

    fn skip(&mut self, bytes: u64) -> bool {
        self.frame = self.scanner.skip_body(bytes);
        self.frame.is_some()
    }

    fn is_at_boundary(&self) -> bool {
        self.scanner.is_at_boundary()
    }
}

/// Gives all of `input` to the scanner. Tells `ended` where something ends, the last bytes given and
/// whether all of its bytes were.
fn feed_scanner<S: Scanner>(
    scanner: &mut S,
    input: &[u8],
    chunks: &[Chunk],
    mut on_end: impl FnMut(&S, usize, &[u8], bool),
) -> StopReason {
    let (mut position, mut in_body, mut nothing_skipped) = (0, 0, true);
    for chunk in chunks.iter().cycle() {
        let mut rest = &input[position..(position + chunk.bytes).min(input.len())];
        let skipped = if chunk.skip_body {
            skippable_len(in_body, rest.len(), &input[position..])
        } else {
            0
        };
        if skipped > 0 {
            position += skipped;
            in_body -= skipped as u64;
            nothing_skipped = false;
            if scanner.skip(skipped as u64) {
                on_end(scanner, position, &[], nothing_skipped);
                nothing_skipped = true;
            }
            continue;
        }
        loop {
            match scanner.next(rest) {
                Ok(end) => {
                    assert!((1..=rest.len()).contains(&end), "{end} of {}", rest.len());
                    assert!(scanner.is_at_boundary());
                    position += end;
                    on_end(scanner, position, &rest[..end], nothing_skipped);
                    rest = &rest[end..];
                    nothing_skipped = true;
                }
                Err(StopReason::Incomplete(body)) => {
                    position += rest.len();
                    in_body = body;
                    break;
                }
                Err(StopReason::Invalid) => {
                    assert_eq!(scanner.next(b"*1\r\n$4\r\nPING\r\n"), Err(StopReason::Invalid));
                    return StopReason::Invalid;
                }
            }
        }
        if position == input.len() {
            return StopReason::Incomplete(in_body);
        }
    }
    unreachable!("there are pieces")
}

/// How many of the next `bytes` can be skipped: those of the body, with its line end only if that
/// is valid, because skipping would hide an error.
fn skippable_len(in_body: u64, bytes: usize, rest: &[u8]) -> usize {
    let left = usize::try_from(in_body).unwrap_or(usize::MAX);
    let is_line_end = left <= rest.len() && b"\r\n".ends_with(&rest[left.saturating_sub(2)..left]);
    bytes.min(if is_line_end { left } else { left.saturating_sub(2) })
}
