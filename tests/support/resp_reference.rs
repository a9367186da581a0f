//! A simple RESP parser, and its comparison with the scanners of `hive-resp`. The parser is
//! recursive and sees the whole input at once, while the scanners get it in chunks.

use std::cell::RefCell;

use hive_resp::{Replies, Reply, ReplyFrame, Request, Requests, args};

/// Why parsing stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The input ends, and this many bytes of a bulk string are missing.
    Incomplete(u64),
    Invalid,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedReply {
    /// The offset of the reply's first byte, after any attributes.
    pub begin: usize,
    pub end: usize,
    /// The value of the reply, or of its last element, if that is an integer.
    pub last: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedRequest {
    pub end: usize,
    pub args: Vec<Vec<u8>>,
}

/// The longest valid line, which includes inline requests.
const MAX_LINE_LEN: usize = 65536;

/// Returns all complete replies in `input`, and why there are no more.
pub fn parse_replies(input: &[u8]) -> (Vec<ParsedReply>, StopReason) {
    let (mut reader, mut found) = (ReferenceParser { input, position: 0, begin: 0 }, Vec::new());
    loop {
        match reader.element(1, true) {
            Ok(last) => found.push(ParsedReply { begin: reader.begin, end: reader.position, last }),
            Err(stop) => return (found, stop),
        }
    }
}

/// Returns all complete requests in `input`, and why there are no more.
pub fn parse_requests(input: &[u8]) -> (Vec<ParsedRequest>, StopReason) {
    let (mut reader, mut found) = (ReferenceParser { input, position: 0, begin: 0 }, Vec::new());
    loop {
        let args = match reader.input.get(reader.position) {
            Some(b'*') => reader.array(),
            _ => reader.inline_request(),
        };
        match args {
            Ok(args) => found.push(ParsedRequest { end: reader.position, args }),
            Err(stop) => return (found, stop),
        }
    }
}

struct ReferenceParser<'a> {
    input: &'a [u8],
    position: usize,
    begin: usize,
}

impl<'a> ReferenceParser<'a> {
    /// Parses one element and returns its last integer. `pending` is the number of elements that
    /// are still expected, including this one. The scanner keeps that number in 64 bits, so a
    /// larger one is invalid.
    fn element(&mut self, pending: u128, is_top_level: bool) -> Result<Option<i64>, StopReason> {
        let begin = self.position;
        let kind = self.byte()?;
        if is_top_level {
            self.begin = begin;
        }
        let per_entry = match kind {
            b'+' | b'-' | b',' | b'(' => return self.line().map(|_| None),
            b'_' => return self.fixed_length_line(0),
            b'#' => return self.fixed_length_line(1),
            b':' => return self.integer().map(Some),
            b'$' | b'!' | b'=' => {
                let length = self.integer()?;
                if !(kind == b'$' && length == -1) {
                    self.body(length)?;
                }
                return Ok(None);
            }
            b'>' if !is_top_level => return Err(StopReason::Invalid),
            b'*' | b'~' | b'>' => 1,
            b'%' | b'|' => 2,
            _ => return Err(StopReason::Invalid),
        };
        let count = match self.integer()? {
            -1 if kind == b'*' => return Ok(None),
            count => u128::try_from(count).map_err(|_| StopReason::Invalid)? * per_entry,
        };
        if pending + count > u128::from(u64::MAX) {
            return Err(StopReason::Invalid);
        }
        let pending_after = if kind == b'|' { pending } else { pending - 1 };
        let mut last = None;
        for left in (1..=count).rev() {
            last = self.element(pending_after + left, false)?;
        }
        if kind == b'|' { self.element(pending, is_top_level) } else { Ok(last) }
    }

    fn array(&mut self) -> Result<Vec<Vec<u8>>, StopReason> {
        self.position += 1;
        let count = self.integer()?;
        if count > i64::from(i32::MAX) {
            return Err(StopReason::Invalid);
        }
        let mut args = Vec::new();
        for _ in 0..count {
            match self.byte()? {
                b'$' => {}
                _ => return Err(StopReason::Invalid),
            }
            let length = self.integer()?;
            args.push(self.body(length)?.to_vec());
        }
        Ok(args)
    }

    fn inline_request(&mut self) -> Result<Vec<Vec<u8>>, StopReason> {
        let rest = &self.input[self.position..];
        let end = rest.iter().position(|&byte| byte == b'\n');
        let line = &rest[..end.unwrap_or(rest.len())];
        if line.contains(&0) || line.len() > MAX_LINE_LEN {
            return Err(StopReason::Invalid);
        }
        let Some(end) = end else {
            return match split_inline_args(line) {
                Err(QuoteError::TrailingText) => Err(StopReason::Invalid),
                _ => Err(StopReason::Incomplete(0)),
            };
        };
        self.position += end + 1;
        split_inline_args(line.strip_suffix(b"\r").unwrap_or(line)).map_err(|_| StopReason::Invalid)
    }

    fn byte(&mut self) -> Result<u8, StopReason> {
        let byte = *self.input.get(self.position).ok_or(StopReason::Incomplete(0))?;
        self.position += 1;
        Ok(byte)
    }

    fn line(&mut self) -> Result<&'a [u8], StopReason> {
        let rest = &self.input[self.position..];
        match rest.windows(2).position(|pair| pair == b"\r\n") {
            Some(length) if length <= MAX_LINE_LEN => {
                self.position += length + 2;
                Ok(&rest[..length])
            }
            None if rest.len() < MAX_LINE_LEN + 2 => Err(StopReason::Incomplete(0)),
            _ => Err(StopReason::Invalid),
        }
    }

    fn fixed_length_line(&mut self, length: usize) -> Result<Option<i64>, StopReason> {
        if self.line()?.len() == length { Ok(None) } else { Err(StopReason::Invalid) }
    }

    fn integer(&mut self) -> Result<i64, StopReason> {
        let rest = &self.input[self.position..];
        let is_part = |byte: &u8| matches!(byte, b'-' | b'0'..=b'9');
        let length = rest.iter().position(|byte| !is_part(byte)).unwrap_or(rest.len());
        let text = std::str::from_utf8(&rest[..length]).unwrap();
        let value = text.parse::<i64>().ok().filter(|value| value.to_string() == text);
        match (value, &rest[length..]) {
            (Some(value), [b'\r', b'\n', ..]) => {
                self.position += length + 2;
                Ok(value)
            }
            (Some(_), [] | [b'\r']) => Err(StopReason::Incomplete(0)),
            (None, []) if text.is_empty() || text == "-" => Err(StopReason::Incomplete(0)),
            _ => Err(StopReason::Invalid),
        }
    }

    fn body(&mut self, length: i64) -> Result<&'a [u8], StopReason> {
        let length = u64::try_from(length).map_err(|_| StopReason::Invalid)?;
        let rest = &self.input[self.position..];
        let available = rest.len().min(usize::try_from(length).unwrap());
        let (body, trailer) = rest.split_at(available);
        match trailer {
            [] | [b'\r'] => Err(StopReason::Incomplete(length + 2 - rest.len() as u64)),
            [b'\r', b'\n', ..] => {
                self.position += available + 2;
                Ok(body)
            }
            _ => Err(StopReason::Invalid),
        }
    }
}

enum QuoteError {
    /// A quote is still open at the end of the line.
    Unclosed,
    /// A closing quote is followed by something other than a space.
    TrailingText,
}

fn split_inline_args(line: &[u8]) -> Result<Vec<Vec<u8>>, QuoteError> {
    let (mut args, mut position) = (Vec::new(), 0);
    loop {
        while line.get(position).is_some_and(|byte| b" \t\n\x0b\x0c\r".contains(byte)) {
            position += 1;
        }
        if position == line.len() {
            return Ok(args);
        }
        let mut arg = Vec::new();
        while let Some(&byte) = line.get(position) {
            position += 1;
            match byte {
                b' ' | b'\t' | b'\r' => break,
                b'"' | b'\'' => {
                    position += parse_quoted(byte, &line[position..], &mut arg)
                        .ok_or(QuoteError::Unclosed)?;
                    match line.get(position) {
                        None | Some(b' ' | b'\t' | b'\r') => break,
                        _ => return Err(QuoteError::TrailingText),
                    }
                }
                _ => arg.push(byte),
            }
        }
        args.push(arg);
    }
}

/// Appends the unescaped text to `arg`, and returns the number of bytes up to and including the
/// closing quote.
fn parse_quoted(quote: u8, text: &[u8], arg: &mut Vec<u8>) -> Option<usize> {
    let mut position = 0;
    loop {
        let rest = &text[position..];
        let hex = rest.get(2..4).and_then(|digits| std::str::from_utf8(digits).ok());
        let hex = hex.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let (byte, length) = match (*rest.first()?, rest.get(1)) {
            (byte, _) if byte == quote => return Some(position + 1),
            (b'\\', Some(b'x')) if quote == b'"' && hex.is_some() => {
                (u8::from_str_radix(hex?, 16).unwrap(), 4)
            }
            (b'\\', Some(&escaped)) if quote == b'"' => {
                let from = b"nrtba".iter().position(|&byte| byte == escaped);
                (from.map_or(escaped, |index| b"\n\r\t\x08\x07"[index]), 2)
            }
            (b'\\', Some(b'\'')) => (b'\'', 2),
            (byte, _) => (byte, 1),
        };
        arg.push(byte);
        position += length;
    }
}

/// One read from a socket. A list of chunks is repeated until the input ends.
#[derive(Clone, Copy, Debug)]
pub struct Chunk {
    /// The number of bytes that the read returns, at least 1.
    pub bytes: usize,
    /// If this read falls inside a bulk string, the scanner gets only the number of bytes and not
    /// the bytes themselves, as when the proxy forwards them with `splice`.
    pub skip_body: bool,
}

/// Panics unless the scanner and the reference parser find the same replies. Returns their number.
pub fn compare_replies(input: &[u8], chunks: &[Chunk]) -> usize {
    assert_replies(&parse_replies(input), input, chunks)
}

/// Panics unless the scanner's result for `input` equals the given result of the reference parser.
/// Passing that result in saves parsing a large input again for each list of chunks.
pub fn assert_replies(
    (expected, stop): &(Vec<ParsedReply>, StopReason),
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

/// Panics unless the scanner and the reference parser find the same requests. Returns the number of
/// those that are not empty.
pub fn compare_requests(input: &[u8], chunks: &[Chunk]) -> usize {
    assert_requests(&parse_requests(input), input, chunks)
}

/// Panics unless the scanner's result for `input` equals the given result of the reference parser.
/// Passing that result in saves parsing a large input again for each list of chunks.
pub fn assert_requests(
    (expected, stop): &(Vec<ParsedRequest>, StopReason),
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

/// Checks the result of a scanner's fast path: the `count` frames that it skipped must end at
/// `end`.
fn assert_run_end((count, end): (u64, usize), mut ends: impl Iterator<Item = usize>) {
    let last =
        (count as usize).checked_sub(1).map(|last| ends.nth(last).expect("that many were parsed"));
    assert_eq!(last.unwrap_or(0), end);
}

/// What the scanners of requests and of replies have in common.
trait Scanner {
    /// Returns the end of the first frame in `input`.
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

/// Keeps the last complete frame, which [`Scanner::next`] does not return.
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

/// Feeds all of `input` to the scanner. At the end of each frame, `on_end` gets its end offset, its
/// bytes in the last chunk, and whether the scanner has seen all of its bytes.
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
    unreachable!("there is at least one chunk")
}

/// How many of the next `bytes` can be skipped inside a bulk string of which `in_body` bytes are
/// left. The closing CRLF is only included if it is valid, because skipping a wrong one would hide
/// the error.
fn skippable_len(in_body: u64, bytes: usize, rest: &[u8]) -> usize {
    let left = usize::try_from(in_body).unwrap_or(usize::MAX);
    let is_line_end = left <= rest.len() && b"\r\n".ends_with(&rest[left.saturating_sub(2)..left]);
    bytes.min(if is_line_end { left } else { left.saturating_sub(2) })
}
