//! Finds the ends of requests and replies in a stream, and the arguments of a request.
//!
//! The scanners accept their input in any split, copy no payload, and allocate nothing for
//! announced lengths. They have two ways to read each part: in one step if it is complete and of a
//! common form, and otherwise byte by byte. The fast functions are part of the proxy's innermost
//! loops, hence `inline(always)`; `cargo bench --bench framing` shows the difference.

use std::borrow::Cow;

/// Maximum length of an inline request without its line feed: Redis's `PROTO_INLINE_MAX_SIZE`.
const MAX_INLINE_BYTES: u32 = 64 * 1024;
/// The most arguments that Redis accepts in a request.
const MAX_REQUEST_ARGS: u64 = i32::MAX as u64;
/// Limit on a line of a reply, without its line end. The lines of Redis itself are far shorter, but
/// scripts and modules may answer anything.
const MAX_REPLY_LINE_BYTES: u32 = 64 * 1024;
/// How many bytes of a frame [`Replies::prefix`] returns. That is enough for a script's SHA-1 with
/// its header.
const MAX_PREFIX_BYTES: usize = 48;
/// Maximum number of digits for [`parse_header_fast`]. Integers of this length cannot overflow.
const MAX_FAST_DIGITS: usize = 18;

/// Finds the ends of requests: arrays of bulk strings, and inline requests.
///
/// Input that Redis skips without a reply also counts as a request: an empty or blank line, and an
/// array without elements (`*0`, `*-1`). [`args`] finds no argument in it.
///
/// The scanner follows `processMultibulkBuffer` and `processInlineBuffer` of Redis (networking.c),
/// but is stricter where they do not check: every carriage return must be followed by a line feed,
/// every bulk string by both, and an inline request must not contain a zero byte.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    state: RequestScanState,
    /// Number of array elements that are not complete; 0 until the array's header was read.
    remaining_args: u32,
}

/// What [`Requests::next`] has found at the start of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// A request ends after `end` bytes of the input, which is at least 1.
    Complete { end: usize },
    /// The input ends within a request, or is empty.
    Partial {
        /// The missing bytes of the bulk string in which the input ends, including its line end; 0
        /// if the input does not end in a bulk string.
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
    /// The line with the number of elements, or with the length of an element.
    Length(IntegerParser),
    /// A bulk string of which this many bytes are missing, including its line end.
    Body(u64),
    Inline(QuoteState, u32),
    Invalid,
}

enum RequestScanStep {
    /// This many bytes were consumed, at least 1, and the request continues.
    Consumed(usize),
    /// This many bytes were consumed, at least 1, and they complete the request.
    Complete(usize),
    Invalid,
}

impl Requests {
    /// Scans the next bytes of the stream. After `Complete`, the input of the next call starts at
    /// `end`. After `Invalid`, the result is always `Invalid`.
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

    /// Fast path: skips complete requests as long as `is_plain` accepts their command. Returns
    /// their number and their total length, both 0 in the middle of a request.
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

    /// Records that `bytes` of the current bulk string were forwarded without being scanned. They
    /// must not exceed its missing bytes.
    ///
    /// Returns whether they complete the request, which `next` will then not report.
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

    /// Ends an argument, and returns whether it was the last one of the request.
    fn finish_arg(&mut self) -> bool {
        self.remaining_args -= 1;
        self.state = if self.remaining_args == 0 {
            RequestScanState::Start
        } else {
            RequestScanState::ArgStart
        };
        self.remaining_args == 0
    }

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

/// The length of the request at the start of `input`, if `is_plain` accepts its command. Only
/// handles complete arrays of up to nine elements whose command has up to nine bytes.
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

/// Tracks the quotes of an inline request, as Redis and Valkey do (`sdssplitargs` in sds.c). Input
/// that the two servers parse differently is refused: Valkey 9 lets an argument continue after a
/// closing quote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum QuoteState {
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
    /// Consumes the next byte of the line. Returns `false` if the byte is not allowed here.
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

    fn may_end(self) -> bool {
        matches!(self, QuoteState::Outside | QuoteState::Closed)
    }
}

/// The arguments of a request, in either form (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n` or `GET k\r\n`).
///
/// The request is not validated, so [`Requests`] must have scanned it. An empty request (`\r\n`,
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

/// Iterates over the arguments of a request. A quoted inline argument is unescaped into a new
/// allocation, and all others are borrowed.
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

/// C's `isspace`, which unlike `u8::is_ascii_whitespace` includes the vertical tab.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Appends the unescaped text before the closing `quote` to `arg`, and returns the text after it.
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
/// Two things are not supported. The first is the streamed types of RESP3 (`$?`, `*?`), which no
/// server sends. The second is push messages within another frame, which cannot be parsed reliably.
/// In the reply to EXEC, Redis up to 7.0 inserts messages and invalidations without counting them
/// as elements, while all servers do count the first push message that answers a SUBSCRIBE in the
/// transaction.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    /// How many elements are still missing in the current frame, over all levels of nesting and
    /// including attributes; 0 between frames.
    open_frames: u64,
    state: ReplyScanState,
    /// The type byte of the current or last frame; 0 while only attributes were read.
    kind: u8,
    /// The type byte of the element that is being read, which may be nested.
    line_kind: u8,
    prefix: FramePrefix,
}

/// What [`Replies::next`] has found at the start of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A frame ends after `end` bytes of the input, which is at least 1.
    Complete { end: usize, frame: ReplyFrame },
    /// The input ends within a frame, or is empty.
    Partial {
        /// The missing bytes of the bulk string in which the input ends, including its line end; 0
        /// if the input does not end in a bulk string.
        body_remaining: u64,
    },
    /// This is not RESP. The rest cannot be parsed.
    Invalid,
}

/// What the scanner reports about a complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyFrame {
    /// The type byte: `+`, `-`, `:`, `$`, `*`, `_`, `,`, `#`, `(`, `!`, `=`, `%`, `~` or `>`. An
    /// attribute (`|`) counts as a part of the frame after it.
    pub kind: u8,
    /// The frame's last element, at any depth, if that is an integer. In replies to SUBSCRIBE and
    /// UNSUBSCRIBE this is the number of subscriptions.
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
    /// Any other line, with its length so far, and whether its last byte was a carriage return.
    Line(u32, bool),
    /// A bulk string of which this many bytes are missing, including its line end.
    Body(u64),
    Invalid,
}

enum ReplyScanStep {
    /// This many bytes were consumed, at least 1, and no element is complete.
    Consumed(usize),
    /// This many bytes were consumed, at least 1, and they complete an element. If that is an
    /// integer, its value is included.
    Element(usize, Option<i64>),
    Invalid,
}

impl Replies {
    /// Scans the next bytes of the stream. After `Complete`, the input of the next call starts at
    /// `end`. After `Invalid`, the result is always `Invalid`.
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

    /// Fast path: skips up to `max` complete frames that are neither aggregates nor errors. Returns
    /// their number and their total length, both 0 in the middle of a frame.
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
        // Where the frame starts in this input, after its attributes; 0 if it began in an earlier
        // input.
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

    /// Records that `bytes` of the current bulk string were forwarded without being scanned. They
    /// must not exceed its missing bytes.
    ///
    /// If these bytes complete the frame, returns the frame, and `next` will not report it.
    /// [`Self::prefix`] then ignores its argument, and returns the scanned beginning of that frame.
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

    /// The first bytes (up to 48) of the last complete frame, without attributes, even if the frame
    /// arrived in pieces. `input` is the input of the last call of `next`, up to the returned end.
    #[inline]
    pub fn prefix<'a>(&'a self, input: &'a [u8]) -> &'a [u8] {
        self.prefix.get(input)
    }

    /// Consumes a type byte, and returns whether it is that of a top-level frame, as opposed to a
    /// nested element or an attribute.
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

    /// Continues a line of which `length` bytes were read. `after_cr` is whether the last of them
    /// was a carriage return.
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

    /// Ends an element, and returns the frame if that was its last element.
    fn finish_element(&mut self, last_integer: Option<i64>) -> Option<ReplyFrame> {
        self.state = ReplyScanState::Type;
        self.open_frames -= 1;
        (self.open_frames == 0).then_some(ReplyFrame { kind: self.kind, last_integer })
    }
}

/// The length of the simple frame at the start of `input`, whose header is cached for the next
/// frame. Errors are left to [`Replies::next`], because the proxy counts them.
#[inline]
fn cache_simple_frame(input: &[u8], cached: &mut CachedHeader) -> Option<usize> {
    if input.first() == Some(&b'-') {
        return None;
    }
    let (length, _) = parse_simple_frame(input)?;
    cached.store(input, length);
    Some(length)
}

/// Fast path for a complete frame without elements at the start of `input`: a line, a null, a bulk
/// string or an integer.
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

/// The first bytes of a frame that arrives in pieces. Nothing is allocated for a frame that arrives
/// in one piece, because the caller still has its bytes.
#[derive(Clone, Debug, Default)]
struct FramePrefix(Option<Box<PrefixBuffer>>);

#[derive(Clone, Debug)]
struct PrefixBuffer {
    bytes: [u8; MAX_PREFIX_BYTES],
    length: usize,
    /// How long the prefix may grow: [`MAX_PREFIX_BYTES`] at first. Once bytes of the frame were
    /// forwarded without scanning, the limit is the current length, so that the prefix has no gap.
    limit: usize,
}

impl FramePrefix {
    #[inline]
    fn reset(&mut self) {
        self.0 = None;
    }

    /// Stores the next bytes of the frame, as far as they fit.
    fn append(&mut self, bytes: &[u8]) {
        let buffer = self.buffer_mut();
        let free = buffer.bytes.get_mut(buffer.length..buffer.limit).unwrap_or_default();
        let count = free.len().min(bytes.len());
        if let (Some(free), Some(bytes)) = (free.get_mut(..count), bytes.get(..count)) {
            free.copy_from_slice(bytes);
        }
        buffer.length += count;
    }

    /// Stops the prefix from growing, because the next bytes of the frame were skipped.
    fn seal(&mut self) {
        let buffer = self.buffer_mut();
        buffer.limit = buffer.length;
    }

    /// Stores the last bytes of the frame, `input[from..end]`, unless `input` starts with the whole
    /// frame.
    #[inline]
    fn finish(&mut self, input: &[u8], from: usize, end: usize) {
        if self.0.is_some() || from > 0 {
            self.append(input.get(from..end).unwrap_or_default());
        }
    }

    /// The stored prefix, or the first bytes of `frame` if nothing had to be stored.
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

/// Remembers the headers (such as `$3\r\n`) of up to eight bulk strings of the previous request or
/// message, by their position. In a pipeline they often repeat, and comparing is faster than
/// parsing.
#[derive(Debug, Default)]
pub struct HeaderCache([CachedHeader; 8]);

impl HeaderCache {
    /// The total length of the `count` bulk strings at the start of `input`, if they are complete.
    #[inline(always)]
    pub fn bulks_len(&mut self, count: usize, input: &[u8]) -> Option<usize> {
        let mut end = 0;
        for cached in self.0.get_mut(..count)? {
            end += cached.bulk_len(input.get(end..)?)?;
        }
        Some(end)
    }
}

/// The header of the previous frame. In a pipeline the next header is often the same, and comparing
/// is faster than parsing.
#[derive(Clone, Copy, Debug, Default)]
struct CachedHeader {
    /// The first eight bytes of the frame, of which `mask` keeps those of the header.
    header: u64,
    mask: u64,
    length: usize,
}

impl CachedHeader {
    /// The length of the frame at the start of `input`, if it has the cached header and is
    /// complete.
    #[inline(always)]
    fn matching_len(&self, input: &[u8]) -> Option<usize> {
        let head = u64::from_le_bytes(*input.first_chunk()?);
        let body = input.get(..self.length)?;
        (head & self.mask == self.header && body.ends_with(b"\r\n")).then_some(self.length)
    }

    /// Caches the header of the bulk string or line at the start of `input`, if it fits into 8
    /// bytes.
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

    /// The length of the complete bulk string at the start of `input`. Its header is only parsed if
    /// it differs from the cached header.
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

/// Reads an integer and its line end byte by byte, by the rules of Redis: no plus sign, no leading
/// zeros, and within an `i64`.
#[derive(Clone, Copy, Debug)]
struct IntegerParser {
    value: i64,
    state: IntegerState,
}

/// What an [`IntegerParser`] has read last.
#[derive(Clone, Copy, Debug)]
enum IntegerState {
    Start,
    Minus,
    Zero,
    Positive,
    Negative,
    CarriageReturn,
}

enum IntegerProgress {
    Incomplete,
    Complete(i64),
    Invalid,
}

impl IntegerParser {
    /// The state after the type byte.
    const NEW: IntegerParser = IntegerParser { value: 0, state: IntegerState::Start };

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

/// Fast path for a complete line such as `$12\r\n`: returns its integer and the length of the line.
/// Only handles 1 to 18 digits without a sign, and leaves the rest to [`IntegerParser`].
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

/// The length of the bulk string at the start of `input`, from its type byte to its line end.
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

/// The general case of [`bulk_len`]: a length of three digits or more, or an input below 8 bytes.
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

/// Skips up to `remaining` complete bulk strings, starting at `at`. Returns how many are left, and
/// where the next one starts.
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

/// The length of the line at the start of `input`, including its line end; `None` if it is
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

/// How many bytes of `input` belong to a bulk string that lacks `remaining` bytes, including its
/// line end. `None` if the line end is wrong.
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
