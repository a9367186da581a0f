//! The parts of requests and replies: integers, bodies and lines.
//!
//! There are two ways to read each of them: byte by byte if it arrives in pieces, otherwise in one
//! step by the short functions. These are part of every loop, hence `inline(always)`;
//! `cargo bench --bench framing` shows the difference.

/// An integer and its line end, as Redis reads them: without a plus sign or leading zeros, and
/// within an `i64`.
#[derive(Clone, Copy, Debug)]
pub(super) struct IntegerParser {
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
pub(super) enum IntegerProgress {
    /// The line continues.
    Incomplete,
    /// The line is complete.
    Complete(i64),
    /// The line is not an integer.
    Invalid,
}

impl IntegerParser {
    /// The state after the type byte.
    pub(super) const NEW: IntegerParser = IntegerParser { value: 0, state: IntegerState::Start };

    /// Processes the next byte of the line.
    pub(super) fn push(&mut self, byte: u8) -> IntegerProgress {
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

/// Maximum number of digits for [`parse_header_fast`]. Integers of this length always fit.
const MAX_FAST_DIGITS: usize = 18;

/// The integer between a type byte, with which `input` starts, and its line end, and their length
/// together. Only for common integers that are complete: without a sign, with 1 to 18 digits.
/// [`IntegerParser`] handles the others.
#[inline(always)]
pub(super) fn parse_header_fast(input: &[u8]) -> Option<(u64, usize)> {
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

fn digit_value(byte: u8) -> u64 {
    u64::from(byte - b'0')
}

/// The length of the bulk string with which `input` starts, from its type byte to its line end.
/// `None` if it is incomplete or not a bulk string.
#[inline(always)]
pub(super) fn bulk_len(input: &[u8]) -> Option<usize> {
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
fn long_bulk_len(input: &[u8]) -> Option<usize> {
    let (length, header_len) = parse_header_fast(input).filter(|_| input.first() == Some(&b'$'))?;
    let end = usize::try_from(length).ok()?.checked_add(header_len)?;
    input.get(end..)?.starts_with(b"\r\n").then_some(end + 2)
}

/// The previous header. In a pipeline the next one is often the same, and comparing is faster than
/// parsing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CachedHeader {
    /// Its first eight bytes, as far as they belong to its line.
    header: u64,
    mask: u64,
    length: usize,
}

impl CachedHeader {
    /// The length of the frame with which `input` starts, if its header is the same.
    #[inline(always)]
    pub(super) fn matching_len(&self, input: &[u8]) -> Option<usize> {
        let head = u64::from_le_bytes(*input.first_chunk()?);
        let body = input.get(..self.length)?;
        (head & self.mask == self.header && body.ends_with(b"\r\n")).then_some(self.length)
    }

    /// Remembers the header of the frame with which `input` starts, a bulk string or a line, if it
    /// is short enough.
    #[inline(always)]
    pub(super) fn store(&mut self, input: &[u8], length: usize) {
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
    pub(super) fn bulk_len(&mut self, input: &[u8]) -> Option<usize> {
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

/// Whether the bytes equal the pattern, in which a question mark stands for any byte.
#[inline(always)]
pub(super) const fn matches_pattern(bytes: &[u8; 8], pattern: &[u8; 8]) -> bool {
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
pub(super) fn skip_bulks(mut remaining: u64, mut at: usize, input: &[u8]) -> (u64, usize) {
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
pub(super) fn line_len(input: &[u8]) -> Option<usize> {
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
pub(super) fn body_len(remaining: u64, input: &[u8]) -> Option<usize> {
    let has_byte = |from_end: u64, expected: u8| {
        let at = remaining.checked_sub(from_end).and_then(|at| usize::try_from(at).ok());
        at.and_then(|at| input.get(at)).is_none_or(|&byte| byte == expected)
    };
    if !has_byte(2, b'\r') || !has_byte(1, b'\n') {
        return None;
    }
    Some(usize::try_from(remaining).map_or(input.len(), |remaining| remaining.min(input.len())))
}
