//! Finds the ends of requests.

use std::borrow::Cow;

/// Maximum length of an inline request without its line feed: Redis's `PROTO_INLINE_MAX_SIZE`.
const MAX_INLINE_BYTES: u32 = 64 * 1024;
/// Maximum number of arguments of a request.
const MAX_REQUEST_ARGS: u64 = i32::MAX as u64;
/// Maximum length of a line without its line end. Lines of Redis itself are far shorter, but
/// scripts and modules may answer anything.
const MAX_REPLY_LINE_BYTES: u32 = 64 * 1024;
/// Maximum length.
const MAX_PREFIX_BYTES: usize = 48;
/// Maximum number of digits for [`parse_header_fast`]. Integers of this length always fit.
const MAX_FAST_DIGITS: usize = 18;

/// Finds the ends of requests: arrays of bulk strings, and inline requests.
///
/// Input that Redis skips without a reply also counts as a request: an empty or blank line, and an
/// array without elements (`*0`, `*-1`). [`self`] finds no argument in it.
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
            && let Some((arg_count @ 1..=MAX_REQUEST_ARGS, header_len)) = parse_header_fast(input)
        {
            let (arg_count, at) = skip_bulks(arg_count, header_len, input);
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
    #[inline]
    pub fn is_at_boundary(&self) -> bool {
        matches!(self.state, RequestScanState::Start)
    }

    /// At the start of an element.
    fn scan_arg(&mut self, first: u8, rest: &[u8]) -> RequestScanStep {
        if first != b'$' {
            return RequestScanStep::Invalid;
        }
        let (arg_count, consumed) = skip_bulks(u64::from(self.remaining_args), 0, rest);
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
        let Some(consumed) = body_len(remaining, rest) else {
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
    if !matches_pattern(head, b"*?\r\n$?\r\n") {
        return None;
    }
    let (name, rest) = input.get(8..)?.split_at_checked(usize::from(length - b'0'))?;
    let rest = rest.strip_prefix(b"\r\n")?;
    if !is_plain(name) {
        return None;
    }
    Some(8 + name.len() + 2 + headers.bulks_len(usize::from(count - b'1'), rest)?)
}

/// The position relative to quotes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum QuoteState {
    /// Outside of quotes.
    #[default]
    Outside,
    /// After a `"`.
    Double,
    /// After a `"` and a backslash, which escapes the next byte.
    DoubleEscape,
    /// After a `'`.
    Single,
    /// After a `'` and a backslash, which escapes a `'`.
    SingleEscape,
    /// After a closing quote: the argument must end here.
    Closed,
}

impl QuoteState {
    /// Processes the next byte of the line. Returns false if it is not allowed.
    fn push(&mut self, byte: u8) -> bool {
        *self = match (*self, byte) {
            (QuoteState::Outside, b'"') => QuoteState::Double,
            (QuoteState::Outside, b'\'') => QuoteState::Single,
            (QuoteState::Outside, _) => QuoteState::Outside,
            (QuoteState::Double, b'"') | (QuoteState::Single, b'\'') => QuoteState::Closed,
            (QuoteState::Double, b'\\') => QuoteState::DoubleEscape,
            (QuoteState::Double | QuoteState::DoubleEscape, _) => QuoteState::Double,
            (QuoteState::Single | QuoteState::SingleEscape, b'\\') => QuoteState::SingleEscape,
            (QuoteState::Single | QuoteState::SingleEscape, _) => QuoteState::Single,
            (QuoteState::Closed, b' ' | b'\t' | b'\r') => QuoteState::Outside,
            (QuoteState::Closed, _) => return false,
        };
        true
    }

    /// Whether the line may end here.
    fn may_end(self) -> bool {
        matches!(self, QuoteState::Outside | QuoteState::Closed)
    }
}

/// The arguments of a complete request, in either form (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n` or
/// `GET k\r\n`).
///
/// The request must have been found complete by [`crate::PendingSwitchovers`]. An empty request (`\r\n`,
/// `*0\r\n`) has no arguments.
#[inline]
pub fn args(request: &[u8]) -> ArgIter<'_> {
    match request.first() {
        Some(b'*') => {
            let header_len =
                parse_header_fast(request).map_or(request.len(), |(_, header_len)| header_len);
            ArgIter { rest: request.get(header_len..).unwrap_or_default(), is_inline: false }
        }
        _ => ArgIter { rest: request, is_inline: true },
    }
}

/// Iterates over the arguments. Quotes of the inline form are removed, so an argument is not always
/// a part of the input.
#[derive(Clone, Debug)]
pub struct ArgIter<'a> {
    rest: &'a [u8],
    is_inline: bool,
}

impl<'a> Iterator for ArgIter<'a> {
    type Item = Cow<'a, [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.is_inline { self.next_inline() } else { self.next_bulk().map(Cow::Borrowed) }
    }
}

impl<'a> ArgIter<'a> {
    #[inline]
    fn next_bulk(&mut self) -> Option<&'a [u8]> {
        let (length, header_len) = parse_header_fast(self.rest)?;
        let body = self.rest.get(header_len..)?;
        let arg = body.get(..usize::try_from(length).ok()?)?;
        self.rest = body.get(arg.len() + 2..).unwrap_or_default();
        Some(arg)
    }

    fn next_inline(&mut self) -> Option<Cow<'a, [u8]>> {
        let start = self.rest.iter().position(|&byte| !is_space(byte))?;
        let rest = self.rest.get(start..)?;
        let is_delimiter = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b'"' | b'\'');
        let end = rest.iter().position(is_delimiter).unwrap_or(rest.len());
        let (unquoted, after) = rest.split_at_checked(end)?;
        match after.split_first() {
            Some((&quote @ (b'"' | b'\''), quoted)) => {
                let mut arg = unquoted.to_vec();
                self.rest = unquote(quote, quoted, &mut arg);
                Some(Cow::Owned(arg))
            }
            _ => {
                self.rest = after;
                Some(Cow::Borrowed(unquoted))
            }
        }
    }
}

/// C's `isspace`.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Appends the text before the closing `quote` to `word`, and returns the text after it.
fn unquote<'a>(quote: u8, mut rest: &'a [u8], arg: &mut Vec<u8>) -> &'a [u8] {
    loop {
        let (byte, after) = match (quote, rest) {
            (_, []) => return rest,
            (_, [byte, after @ ..]) if *byte == quote => return after,
            (b'\'', [b'\\', b'\'', after @ ..]) => (b'\'', after),
            (b'"', [b'\\', b'x', high, low, after @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (hex_value(*high) << 4 | hex_value(*low), after)
            }
            (b'"', [b'\\', byte, after @ ..]) => (unescape(*byte), after),
            (_, [byte, after @ ..]) => (*byte, after),
        };
        arg.push(byte);
        rest = after;
    }
}

fn hex_value(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        _ => byte,
    }
}

/// Finds the ends of replies, for all types of RESP2 and RESP3.
///
/// Two things are not supported. No server sends the streamed types of RESP3 (`$?`, `*?`). Push
/// messages within another frame cannot be parsed reliably: in the reply to EXEC, Redis up to 7.0
/// inserts messages and invalidations without counting them as elements, and all servers count the
/// first push message that answers a SUBSCRIBE there.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    /// Number of frames that must end before the current one is complete, including itself; 0
    /// between frames. Frames of an attribute before it count too.
    open_frames: u64,
    state: ReplyScanState,
    /// Type of the current or last frame; 0 while there are only attributes.
    kind: u8,
    /// Type of the current line.
    line_kind: u8,
    prefix: FramePrefix,
}

/// The first thing in a piece of input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The current or next frame ends after this many bytes of the input (at least 1).
    Complete {
        /// Position of its end.
        end: usize,
        /// The frame.
        frame: ReplyFrame,
    },
    /// The input ends within a frame, or is empty.
    Partial {
        /// Missing bytes of the bulk string in which the input ends, including its line end; 0 if
        /// it does not end in one.
        body_remaining: u64,
    },
    /// This is not RESP. The rest cannot be parsed.
    Invalid,
}

/// A complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyFrame {
    /// Its type byte: `+`, `-`, `:`, `$`, `*`, `_`, `,`, `#`, `(`, `!`, `=`, `%`, `~` or `>`. An
    /// attribute (`|`) belongs to the frame after it.
    pub kind: u8,
    /// The last element (at any depth), or the frame itself, if it is an integer. In replies to
    /// SUBSCRIBE and UNSUBSCRIBE this is the number of subscriptions.
    pub last_integer: Option<i64>,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum ReplyScanState {
    /// The type byte of a frame.
    #[default]
    Type,
    /// A line with an integer.
    Integer(IntegerParser),
    /// Any other line: its length up to here, and whether its last byte was a carriage return.
    Line(u32, bool),
    /// A body of which this many bytes are missing.
    Body(u64),
    Invalid,
}

/// The result of a step.
enum ReplyScanStep {
    /// It consumed this many bytes, at least 1, and no element is complete.
    Consumed(usize),
    /// It consumed this many bytes, at least 1, and completed an element: this integer, or
    /// something else.
    Element(usize, Option<i64>),
    Invalid,
}

impl Replies {
    /// Processes the bytes that follow the previous ones. After `Whole`, the next call starts at
    /// `end`. After `Lost`, the result is always `Lost`.
    #[inline(always)]
    pub fn next(&mut self, input: &[u8]) -> Reply {
        if self.open_frames == 0
            && let Some((end, frame)) = parse_simple_frame(input)
        {
            self.prefix.reset();
            return Reply::Complete { end, frame };
        }
        self.scan(input)
    }

    /// Skips up to `most` complete frames of the simplest kinds. Returns their number, and the end
    /// of the last one; 0 within a frame.
    #[inline(always)]
    pub fn skip_simple(&self, input: &[u8], max: u64) -> (u64, usize) {
        let (mut count, mut at) = (0, 0);
        if self.open_frames == 0 {
            let mut cached = CachedHeader::default();
            while count < max
                && let Some(rest) = input.get(at..)
                && let Some(length) =
                    cached.matching_len(rest).or_else(|| cache_simple_frame(rest, &mut cached))
            {
                at += length;
                count += 1;
            }
        }
        (count, at)
    }

    fn scan(&mut self, input: &[u8]) -> Reply {
        let mut at = 0;
        // Where the frame starts or continues in this input.
        let mut from = 0;
        while let Some(rest @ [first, ..]) = input.get(at..) {
            let step = match self.state {
                ReplyScanState::Type => {
                    let is_top_level = self.starts_frame(*first);
                    if is_top_level {
                        from = at;
                    }
                    self.scan_type(*first, is_top_level, rest)
                }
                ReplyScanState::Integer(integer) => self.scan_integer(integer, rest),
                ReplyScanState::Line(length, after_cr) => self.scan_line(length, after_cr, rest),
                ReplyScanState::Body(remaining) => self.scan_body(remaining, rest),
                ReplyScanState::Invalid => ReplyScanStep::Invalid,
            };
            let (consumed, last_integer) = match step {
                ReplyScanStep::Consumed(consumed) => {
                    at += consumed;
                    continue;
                }
                ReplyScanStep::Element(consumed, last_integer) => (consumed, last_integer),
                ReplyScanStep::Invalid => {
                    self.state = ReplyScanState::Invalid;
                    return Reply::Invalid;
                }
            };
            at += consumed;
            if let Some(frame) = self.finish_element(last_integer) {
                self.prefix.finish(input, from, at);
                return Reply::Complete { end: at, frame };
            }
        }
        self.finish_partial(input.get(from..).unwrap_or_default())
    }

    /// `bytes` more of the current body were skipped (spliced). They must not exceed its length.
    ///
    /// Returns the frame if they completed it, because `next` does not report it then.
    /// [`Self::prefix`] of any input returns its first bytes, as far as they were seen.
    #[must_use]
    pub fn skip_body(&mut self, bytes: u64) -> Option<ReplyFrame> {
        let ReplyScanState::Body(remaining) = self.state else { return None };
        debug_assert!(bytes <= remaining, "{bytes} bytes of a body that has {remaining}");
        self.prefix.seal();
        if bytes < remaining {
            self.state = ReplyScanState::Body(remaining - bytes);
            return None;
        }
        self.finish_element(None)
    }

    /// Whether the next byte starts a frame.
    #[inline]
    pub fn is_at_boundary(&self) -> bool {
        self.open_frames == 0
    }

    /// The first bytes (up to 48) of the last complete frame, without attributes, even if it
    /// arrived in pieces. `whole` is the input of the last call of `next`, up to the returned end.
    #[inline]
    pub fn prefix<'a>(&'a self, input: &'a [u8]) -> &'a [u8] {
        self.prefix.get(input)
    }

    /// Whether a top-level frame can start with this type byte.
    fn starts_frame(&mut self, kind: u8) -> bool {
        if self.open_frames == 0 {
            self.open_frames = 1;
            self.kind = 0;
            self.prefix.reset();
        }
        let starts = self.open_frames == 1 && self.kind == 0 && kind != b'|';
        if starts {
            self.kind = kind;
        }
        starts
    }

    fn finish_partial(&mut self, bytes: &[u8]) -> Reply {
        if self.open_frames > 0 && self.kind != 0 {
            self.prefix.append(bytes);
        }
        match self.state {
            ReplyScanState::Invalid => Reply::Invalid,
            ReplyScanState::Body(body_remaining) => Reply::Partial { body_remaining },
            _ => Reply::Partial { body_remaining: 0 },
        }
    }

    /// At a type byte.
    fn scan_type(&mut self, kind: u8, is_top_level: bool, rest: &[u8]) -> ReplyScanStep {
        if let Some((consumed, frame)) = parse_simple_frame(rest) {
            return ReplyScanStep::Element(consumed, frame.last_integer);
        }
        self.line_kind = kind;
        match kind {
            b'+' | b'-' | b',' | b'(' | b'_' | b'#' => self.state = ReplyScanState::Line(0, false),
            b'>' if !is_top_level => return ReplyScanStep::Invalid,
            b':' | b'$' | b'!' | b'=' | b'*' | b'~' | b'%' | b'|' | b'>' => {
                if let Some((value, consumed)) = parse_header_fast(rest) {
                    return self.finish_integer(value as i64, consumed);
                }
                self.state = ReplyScanState::Integer(IntegerParser::NEW);
            }
            _ => return ReplyScanStep::Invalid,
        }
        ReplyScanStep::Consumed(1)
    }

    /// Within the line of an integer.
    fn scan_integer(&mut self, mut integer: IntegerParser, rest: &[u8]) -> ReplyScanStep {
        for (at, &byte) in rest.iter().enumerate() {
            match integer.push(byte) {
                IntegerProgress::Incomplete => {}
                IntegerProgress::Complete(value) => return self.finish_integer(value, at + 1),
                IntegerProgress::Invalid => return ReplyScanStep::Invalid,
            }
        }
        self.state = ReplyScanState::Integer(integer);
        ReplyScanStep::Consumed(rest.len())
    }

    fn finish_integer(&mut self, value: i64, consumed: usize) -> ReplyScanStep {
        self.state = ReplyScanState::Type;
        match (self.line_kind, value) {
            (b':', _) => return ReplyScanStep::Element(consumed, Some(value)),
            (b'$' | b'*', -1) => return ReplyScanStep::Element(consumed, None),
            (_, ..0) => return ReplyScanStep::Invalid,
            (b'$' | b'!' | b'=', _) => {
                self.state = ReplyScanState::Body(value as u64 + 2);
                return ReplyScanStep::Consumed(consumed);
            }
            _ => {}
        }
        let frames_per_item = if matches!(self.line_kind, b'%' | b'|') { 2 } else { 1 };
        let Some(remaining) = self.open_frames.checked_add(value as u64 * frames_per_item) else {
            return ReplyScanStep::Invalid;
        };
        self.open_frames = remaining;
        if self.line_kind == b'|' {
            ReplyScanStep::Consumed(consumed)
        } else {
            ReplyScanStep::Element(consumed, None)
        }
    }

    /// Within a line of which `length` bytes were read. `returned`: the last one was a carriage
    /// return.
    fn scan_line(&mut self, length: u32, mut after_cr: bool, rest: &[u8]) -> ReplyScanStep {
        let max_len = (MAX_REPLY_LINE_BYTES + 2 - length) as usize;
        for (at, &byte) in rest.iter().enumerate().take(max_len) {
            if after_cr && byte == b'\n' {
                self.state = ReplyScanState::Type;
                return match (self.line_kind, length as usize + at - 1) {
                    (b'_', 1..) | (b'#', 0 | 2..) => ReplyScanStep::Invalid,
                    _ => ReplyScanStep::Element(at + 1, None),
                };
            }
            after_cr = byte == b'\r';
        }
        if rest.len() >= max_len {
            return ReplyScanStep::Invalid;
        }
        self.state = ReplyScanState::Line(length + rest.len() as u32, after_cr);
        ReplyScanStep::Consumed(rest.len())
    }

    /// Within a body.
    fn scan_body(&mut self, remaining: u64, rest: &[u8]) -> ReplyScanStep {
        let Some(consumed) = body_len(remaining, rest) else {
            return ReplyScanStep::Invalid;
        };
        if (consumed as u64) < remaining {
            self.state = ReplyScanState::Body(remaining - consumed as u64);
            return ReplyScanStep::Consumed(consumed);
        }
        ReplyScanStep::Element(consumed, None)
    }

    /// Returns the frame if it is complete too.
    fn finish_element(&mut self, last_integer: Option<i64>) -> Option<ReplyFrame> {
        self.state = ReplyScanState::Type;
        self.open_frames -= 1;
        (self.open_frames == 0).then_some(ReplyFrame { kind: self.kind, last_integer })
    }
}

/// The length of the frame with which `input` starts, if it is a simple one. Errors are left to [`Replies::next`],
/// because they are counted.
#[inline]
fn cache_simple_frame(input: &[u8], cached: &mut CachedHeader) -> Option<usize> {
    if input.first() == Some(&b'-') {
        return None;
    }
    let (length, _) = parse_simple_frame(input)?;
    cached.store(input, length);
    Some(length)
}

/// The frame with which `input` starts, if it is complete and of one of the simplest kinds, as most
/// frames are.
#[inline(always)]
fn parse_simple_frame(input: &[u8]) -> Option<(usize, ReplyFrame)> {
    let kind = *input.first()?;
    let (end, last_integer) = match kind {
        b'+' | b'-' => (line_len(input).filter(|end| *end <= MAX_REPLY_LINE_BYTES as usize)?, None),
        b'_' if input.starts_with(b"_\r\n") => (3, None),
        b'$' => (bulk_len(input).or_else(|| input.starts_with(b"$-1\r\n").then_some(5))?, None),
        b':' => {
            let (value, end) = parse_header_fast(input)?;
            (end, Some(value as i64))
        }
        _ => return None,
    };
    Some((end, ReplyFrame { kind, last_integer }))
}

/// The first bytes of a frame that arrives in pieces. Empty if the frame arrived in one piece,
/// because the input has them then. This saves memory in idle sessions.
#[derive(Clone, Debug, Default)]
struct FramePrefix(Option<Box<PrefixBuffer>>);

#[derive(Clone, Debug)]
struct PrefixBuffer {
    bytes: [u8; MAX_PREFIX_BYTES],
    length: usize,
    /// The length at which it is complete. It is less than [`MAX_PREFIX_BYTES`] once bytes were skipped.
    limit: usize,
}

impl FramePrefix {
    /// A frame starts.
    #[inline]
    fn reset(&mut self) {
        self.0 = None;
    }

    /// The frame continues. These bytes of it will not be available later.
    fn append(&mut self, bytes: &[u8]) {
        let buffer = self.buffer_mut();
        let free = buffer.bytes.get_mut(buffer.length..buffer.limit).unwrap_or_default();
        let count = free.len().min(bytes.len());
        if let (Some(free), Some(bytes)) = (free.get_mut(..count), bytes.get(..count)) {
            free.copy_from_slice(bytes);
        }
        buffer.length += count;
    }

    /// The frame continues with skipped bytes. What follows them does not belong to its beginning.
    fn seal(&mut self) {
        let buffer = self.buffer_mut();
        buffer.limit = buffer.length;
    }

    /// The frame ends. Its rest is `input[from..end]`.
    #[inline]
    fn finish(&mut self, input: &[u8], from: usize, end: usize) {
        if self.0.is_some() || from > 0 {
            self.append(input.get(from..end).unwrap_or_default());
        }
    }

    /// The first bytes of a frame that ended with `whole`.
    #[inline]
    fn get<'a>(&'a self, frame: &'a [u8]) -> &'a [u8] {
        let bytes = match &self.0 {
            Some(buffer) => buffer.bytes.get(..buffer.length),
            None => frame.get(..frame.len().min(MAX_PREFIX_BYTES)),
        };
        bytes.unwrap_or_default()
    }

    fn buffer_mut(&mut self) -> &mut PrefixBuffer {
        let new_buffer = || {
            Box::new(PrefixBuffer {
                bytes: [0; MAX_PREFIX_BYTES],
                length: 0,
                limit: MAX_PREFIX_BYTES,
            })
        };
        self.0.get_or_insert_with(new_buffer)
    }
}

/// The last headers of up to eight consecutive bulk strings.
#[derive(Debug, Default)]
pub struct HeaderCache([CachedHeader; 8]);

impl HeaderCache {
    /// The length of the `count` bulk strings with which `input` starts, if they are complete.
    #[inline(always)]
    pub fn bulks_len(&mut self, count: usize, input: &[u8]) -> Option<usize> {
        let mut end = 0;
        for cached in self.0.get_mut(..count)? {
            end += cached.bulk_len(input.get(end..)?)?;
        }
        Some(end)
    }
}

/// The previous header. In a pipeline the next one is often the same, and comparing is faster than
/// parsing.
#[derive(Clone, Copy, Debug, Default)]
struct CachedHeader {
    /// Its first eight bytes, as far as they belong to its line.
    header: u64,
    mask: u64,
    length: usize,
}

impl CachedHeader {
    /// The length of the frame with which `input` starts, if its header is the same.
    #[inline(always)]
    fn matching_len(&self, input: &[u8]) -> Option<usize> {
        let head = u64::from_le_bytes(*input.first_chunk()?);
        let body = input.get(..self.length)?;
        (head & self.mask == self.header && body.ends_with(b"\r\n")).then_some(self.length)
    }

    /// Remembers the header of the frame with which `input` starts, a bulk string or a line, if it
    /// is short enough.
    #[inline(always)]
    fn store(&mut self, input: &[u8], length: usize) {
        let header_len = match input {
            [b'$', ..] if length < 16 => 4,
            [b'$', ..] if length < 100 => 5,
            _ => length,
        };
        if let Some(head) = input.first_chunk()
            && header_len <= head.len()
        {
            self.mask = u64::MAX >> (64 - 8 * header_len);
            self.header = u64::from_le_bytes(*head) & self.mask;
            self.length = length;
        }
    }

    /// Like [`bulk_len`].
    #[inline(always)]
    fn bulk_len(&mut self, input: &[u8]) -> Option<usize> {
        if let Some(length) = self.matching_len(input) {
            return Some(length);
        }
        self.parse_and_store(input)
    }

    #[inline(never)]
    fn parse_and_store(&mut self, input: &[u8]) -> Option<usize> {
        let length = bulk_len(input)?;
        self.store(input, length);
        Some(length)
    }
}

/// An integer and its line end, as Redis reads them: without a plus sign or leading zeros, and
/// within an `i64`.
#[derive(Clone, Copy, Debug)]
struct IntegerParser {
    value: i64,
    state: IntegerState,
}

/// The part of the line that was read.
#[derive(Clone, Copy, Debug)]
enum IntegerState {
    Start,
    Minus,
    Zero,
    Positive,
    Negative,
    CarriageReturn,
}

/// The state of an integer after another byte.
enum IntegerProgress {
    /// The line continues.
    Incomplete,
    /// The line is complete.
    Complete(i64),
    /// The line is not an integer.
    Invalid,
}

impl IntegerParser {
    /// The state after the type byte.
    const NEW: IntegerParser = IntegerParser { value: 0, state: IntegerState::Start };

    /// Processes the next byte of the line.
    fn push(&mut self, byte: u8) -> IntegerProgress {
        self.state = match (self.state, byte) {
            (IntegerState::Start, b'-') => IntegerState::Minus,
            (IntegerState::Start, b'0') => IntegerState::Zero,
            (IntegerState::Start | IntegerState::Positive, b'0'..=b'9') => IntegerState::Positive,
            (IntegerState::Minus, b'1'..=b'9') | (IntegerState::Negative, b'0'..=b'9') => {
                IntegerState::Negative
            }
            (IntegerState::Zero | IntegerState::Positive | IntegerState::Negative, b'\r') => {
                IntegerState::CarriageReturn
            }
            (IntegerState::CarriageReturn, b'\n') => return IntegerProgress::Complete(self.value),
            _ => return IntegerProgress::Invalid,
        };
        match self.state {
            IntegerState::Positive => self.push_digit(i64::from(byte - b'0')),
            IntegerState::Negative => self.push_digit(-i64::from(byte - b'0')),
            _ => IntegerProgress::Incomplete,
        }
    }

    fn push_digit(&mut self, digit: i64) -> IntegerProgress {
        match self.value.checked_mul(10).and_then(|value| value.checked_add(digit)) {
            Some(value) => {
                self.value = value;
                IntegerProgress::Incomplete
            }
            None => IntegerProgress::Invalid,
        }
    }
}

/// The integer between a type byte, with which `input` starts, and its line end, and their length
/// together. Only for common integers that are complete: without a sign, with 1 to 18 digits.
/// [`IntegerParser`] handles the others.
#[inline(always)]
fn parse_header_fast(input: &[u8]) -> Option<(u64, usize)> {
    let (mut value, mut digits, mut rest) = match input {
        [_, byte @ b'0'..=b'9', b'\r', b'\n', ..] => return Some((digit_value(*byte), 4)),
        [_, first @ b'1'..=b'9', second @ b'0'..=b'9', rest @ ..] => {
            (digit_value(*first) * 10 + digit_value(*second), 2, rest)
        }
        _ => return None,
    };
    while let [byte @ b'0'..=b'9', after @ ..] = rest {
        if digits == MAX_FAST_DIGITS {
            return None;
        }
        value = value * 10 + digit_value(*byte);
        digits += 1;
        rest = after;
    }
    match rest {
        [b'\r', b'\n', ..] => Some((value, digits + 3)),
        _ => None,
    }
}

#[inline]
fn digit_value(byte: u8) -> u64 {
    u64::from(byte - b'0')
}

/// The length of the bulk string with which `input` starts, from its type byte to its line end.
/// `None` if it is incomplete or not a bulk string.
#[inline(always)]
fn bulk_len(input: &[u8]) -> Option<usize> {
    let Some(head) = input.first_chunk() else { return long_bulk_len(input) };
    let end = if matches_pattern(head, b"$??\r\n???") {
        let [tens, ones] = [head[1], head[2]].map(|byte| byte.wrapping_sub(b'0'));
        if !(1..=9).contains(&tens) || ones > 9 {
            return None;
        }
        5 + 10 * usize::from(tens) + usize::from(ones)
    } else if matches_pattern(head, b"$?\r\n????") && head[1].is_ascii_digit() {
        4 + usize::from(head[1] - b'0')
    } else {
        return long_bulk_len(input);
    };
    (input.get(end..end + 2)? == b"\r\n").then_some(end + 2)
}

/// The same for a common integer as its length.
#[inline]
fn long_bulk_len(input: &[u8]) -> Option<usize> {
    let (length, header_len) = parse_header_fast(input).filter(|_| input.first() == Some(&b'$'))?;
    let end = usize::try_from(length).ok()?.checked_add(header_len)?;
    input.get(end..)?.starts_with(b"\r\n").then_some(end + 2)
}

/// Whether the bytes equal the pattern, in which a question mark stands for any byte.
#[inline(always)]
const fn matches_pattern(bytes: &[u8; 8], pattern: &[u8; 8]) -> bool {
    let (mut expected, mut mask) = ([0; 8], [0; 8]);
    let mut at = 0;
    while at < 8 {
        if pattern[at] != b'?' {
            (expected[at], mask[at]) = (pattern[at], 0xff);
        }
        at += 1;
    }
    u64::from_le_bytes(*bytes) & u64::from_le_bytes(mask) == u64::from_le_bytes(expected)
}

/// Skips complete bulk strings from `at` on. Returns how many of `words` are left, and where they
/// start.
#[inline(always)]
fn skip_bulks(mut remaining: u64, mut at: usize, input: &[u8]) -> (u64, usize) {
    while remaining > 0
        && let Some(length) = input.get(at..).and_then(bulk_len)
    {
        at += length;
        remaining -= 1;
    }
    (remaining, at)
}

/// The length of the line with which `input` starts, including its line end; `None` if it is
/// incomplete.
#[inline(always)]
fn line_len(input: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        at += input.get(at..)?.iter().position(|&byte| byte == b'\n')? + 1;
        if at > 1 && input.get(at - 2) == Some(&b'\r') {
            return Some(at);
        }
    }
}

/// How many bytes of `input` belong to a body of which `left` bytes are missing, including its line
/// end. `None`: the line end is wrong.
fn body_len(remaining: u64, input: &[u8]) -> Option<usize> {
    let has_byte = |from_end: u64, expected: u8| {
        let at = remaining.checked_sub(from_end).and_then(|at| usize::try_from(at).ok());
        at.and_then(|at| input.get(at)).is_none_or(|&byte| byte == expected)
    };
    if !has_byte(2, b'\r') || !has_byte(1, b'\n') {
        return None;
    }
    Some(usize::try_from(remaining).map_or(input.len(), |remaining| remaining.min(input.len())))
}
