//! Finds the ends of requests.

use crate::pieces;
use crate::pieces::{HeaderCache, IntegerParser, IntegerProgress};
use crate::quotes::QuoteState;

/// Maximum length of an inline request without its line feed: Redis's `PROTO_INLINE_MAX_SIZE`.
const MAX_INLINE_BYTES: u32 = 64 * 1024;
/// Maximum number of arguments of a request.
const MAX_REQUEST_ARGS: u64 = i32::MAX as u64;

/// Finds the ends of requests: arrays of bulk strings, and inline requests.
///
/// Input that Redis skips without a reply also counts as a request: an empty or blank line, and an
/// array without elements (`*0`, `*-1`). [`crate::args`] finds no argument in it.
///
/// It follows Redis's own `processMultibulkBuffer` and `processInlineBuffer` (networking.c), but is
/// stricter where they do not check: every carriage return must be followed by a line feed, every
/// bulk string by both, and an inline request must not contain a zero byte.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    state: RequestScanState,
    /// Number of array elements that are not complete; 0 until their count was read.
    remaining_args: u32,
}

/// The first thing in a piece of input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// The current or next request ends after this many bytes of the input (at least 1).
    Complete {
        /// Position of its end.
        end: usize,
    },
    /// The input ends within a request, or is empty.
    Partial {
        /// Missing bytes of the bulk string in which the input ends, including its line end; 0 if
        /// it does not end in one.
        body_remaining: u64,
    },
    /// This is not RESP, or exceeds the limits of Redis. The rest cannot be parsed.
    Invalid,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum RequestScanState {
    #[default]
    Start,
    /// The type byte of an array element.
    ArgStart,
    /// The number of elements, or the length of an element.
    Length(IntegerParser),
    /// An element of which this many bytes are missing.
    Body(u64),
    Inline(QuoteState, u32),
    Invalid,
}

/// The result of a step.
enum RequestScanStep {
    /// It consumed this many bytes, at least 1, and the request continues.
    Consumed(usize),
    /// It consumed this many bytes, at least 1, and the request is complete.
    Complete(usize),
    Invalid,
}

impl Requests {
    /// Processes the bytes that follow the previous ones. After `Whole`, the next call starts at
    /// `end`. After `Lost`, the result is always `Lost`.
    #[inline(always)]
    pub fn next(&mut self, input: &[u8]) -> Request {
        if let RequestScanState::Start = self.state
            && let [b'*', ..] = input
            && let Some((arg_count @ 1..=MAX_REQUEST_ARGS, header_len)) =
                pieces::parse_header_fast(input)
        {
            let (arg_count, at) = pieces::skip_bulks(arg_count, header_len, input);
            if arg_count == 0 {
                return Request::Complete { end: at };
            }
            self.remaining_args = arg_count as u32;
            self.state = RequestScanState::ArgStart;
            return self.scan(at, input);
        }
        self.scan(0, input)
    }

    /// Skips complete requests whose command is `plain`. Returns their number, and the end of the
    /// last one; 0 within a request.
    #[inline(always)]
    pub fn skip_plain(&self, input: &[u8], is_plain: impl Fn(&[u8]) -> bool) -> (u64, usize) {
        let (mut count, mut at) = (0, 0);
        if let RequestScanState::Start = self.state {
            let mut headers = HeaderCache::default();
            while let Some(rest) = input.get(at..)
                && let Some(length) = plain_request_len(rest, &is_plain, &mut headers)
            {
                at += length;
                count += 1;
            }
        }
        (count, at)
    }

    fn scan(&mut self, mut at: usize, input: &[u8]) -> Request {
        while let Some(rest @ [first, ..]) = input.get(at..) {
            let step = match self.state {
                RequestScanState::Start if *first == b'*' => {
                    self.state = RequestScanState::Length(IntegerParser::NEW);
                    RequestScanStep::Consumed(1)
                }
                RequestScanState::Start => self.scan_inline(QuoteState::default(), 0, rest),
                RequestScanState::ArgStart => self.scan_arg(*first, rest),
                RequestScanState::Length(length) => self.scan_length(length, rest),
                RequestScanState::Body(remaining) => self.scan_body(remaining, rest),
                RequestScanState::Inline(quotes, length) => self.scan_inline(quotes, length, rest),
                RequestScanState::Invalid => RequestScanStep::Invalid,
            };
            match step {
                RequestScanStep::Consumed(consumed) => at += consumed,
                RequestScanStep::Complete(consumed) => {
                    self.state = RequestScanState::Start;
                    return Request::Complete { end: at + consumed };
                }
                RequestScanStep::Invalid => {
                    self.state = RequestScanState::Invalid;
                    return Request::Invalid;
                }
            }
        }
        match self.state {
            RequestScanState::Invalid => Request::Invalid,
            RequestScanState::Body(body_remaining) => Request::Partial { body_remaining },
            _ => Request::Partial { body_remaining: 0 },
        }
    }

    /// `bytes` more of the current body were skipped (spliced). They must not exceed its length.
    ///
    /// Returns whether they completed the request, because `next` does not report it then.
    #[must_use]
    pub fn skip_body(&mut self, bytes: u64) -> bool {
        let RequestScanState::Body(remaining) = self.state else { return false };
        debug_assert!(bytes <= remaining, "{bytes} bytes of a body that has {remaining}");
        if bytes < remaining {
            self.state = RequestScanState::Body(remaining - bytes);
            return false;
        }
        self.finish_arg()
    }

    /// Whether the next byte starts a request.
    pub fn is_at_boundary(&self) -> bool {
        matches!(self.state, RequestScanState::Start)
    }

    /// At the start of an element.
    fn scan_arg(&mut self, first: u8, rest: &[u8]) -> RequestScanStep {
        if first != b'$' {
            return RequestScanStep::Invalid;
        }
        let (arg_count, consumed) = pieces::skip_bulks(u64::from(self.remaining_args), 0, rest);
        self.remaining_args = arg_count as u32;
        if arg_count == 0 {
            return RequestScanStep::Complete(consumed);
        }
        if consumed > 0 {
            return RequestScanStep::Consumed(consumed);
        }
        self.state = RequestScanState::Length(IntegerParser::NEW);
        RequestScanStep::Consumed(1)
    }

    /// Within the line of an integer.
    fn scan_length(&mut self, mut length: IntegerParser, rest: &[u8]) -> RequestScanStep {
        for (at, &byte) in rest.iter().enumerate() {
            match length.push(byte) {
                IntegerProgress::Incomplete => {}
                IntegerProgress::Complete(value) => return self.finish_length(value, at + 1),
                IntegerProgress::Invalid => return RequestScanStep::Invalid,
            }
        }
        self.state = RequestScanState::Length(length);
        RequestScanStep::Consumed(rest.len())
    }

    fn finish_length(&mut self, value: i64, consumed: usize) -> RequestScanStep {
        match (self.remaining_args, u64::try_from(value)) {
            (0, Ok(0) | Err(_)) => return RequestScanStep::Complete(consumed),
            (0, Ok(arg_count @ 1..=MAX_REQUEST_ARGS)) => {
                self.remaining_args = arg_count as u32;
                self.state = RequestScanState::ArgStart;
            }
            (1.., Ok(length)) => self.state = RequestScanState::Body(length + 2),
            _ => return RequestScanStep::Invalid,
        }
        RequestScanStep::Consumed(consumed)
    }

    /// Within an element.
    fn scan_body(&mut self, remaining: u64, rest: &[u8]) -> RequestScanStep {
        let Some(consumed) = pieces::body_len(remaining, rest) else {
            return RequestScanStep::Invalid;
        };
        if (consumed as u64) < remaining {
            self.state = RequestScanState::Body(remaining - consumed as u64);
            return RequestScanStep::Consumed(consumed);
        }
        if self.finish_arg() {
            RequestScanStep::Complete(consumed)
        } else {
            RequestScanStep::Consumed(consumed)
        }
    }

    /// Returns whether the request is complete too.
    fn finish_arg(&mut self) -> bool {
        self.remaining_args -= 1;
        self.state = if self.remaining_args == 0 {
            RequestScanState::Start
        } else {
            RequestScanState::ArgStart
        };
        self.remaining_args == 0
    }

    /// Within an inline request of which `length` bytes were read.
    fn scan_inline(&mut self, mut quotes: QuoteState, length: u32, rest: &[u8]) -> RequestScanStep {
        let max_len = (MAX_INLINE_BYTES - length) as usize;
        for (at, &byte) in rest.iter().enumerate() {
            match byte {
                b'\n' if quotes.may_end() => return RequestScanStep::Complete(at + 1),
                b'\n' | 0 => return RequestScanStep::Invalid,
                _ if at == max_len || !quotes.push(byte) => return RequestScanStep::Invalid,
                _ => {}
            }
        }
        self.state = RequestScanState::Inline(quotes, length + rest.len() as u32);
        RequestScanStep::Consumed(rest.len())
    }
}

/// The length of the request with which `input` starts, if its command is `plain`. Only for common
/// requests that are complete: arrays of up to nine elements, of which the first has up to nine
/// bytes.
#[inline(always)]
fn plain_request_len(
    input: &[u8],
    is_plain: impl Fn(&[u8]) -> bool,
    headers: &mut HeaderCache,
) -> Option<usize> {
    let head = input.first_chunk()?;
    let &[_, count @ b'1'..=b'9', _, _, _, length @ b'1'..=b'9', _, _] = head else { return None };
    if !pieces::matches_pattern(head, b"*?\r\n$?\r\n") {
        return None;
    }
    let (name, rest) = input.get(8..)?.split_at_checked(usize::from(length - b'0'))?;
    let rest = rest.strip_prefix(b"\r\n")?;
    if !is_plain(name) {
        return None;
    }
    Some(8 + name.len() + 2 + headers.bulks_len(usize::from(count - b'1'), rest)?)
}
