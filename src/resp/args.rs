//! The arguments of one request.

use std::borrow::Cow;

use crate::pieces;
use crate::quotes::is_space;

/// The arguments of a complete request, in either form (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n` or
/// `GET k\r\n`).
///
/// The request must have been found complete by [`crate::PendingSwitchovers`]. An empty request (`\r\n`,
/// `*0\r\n`) has no arguments.
pub fn args(request: &[u8]) -> ArgIter<'_> {
    match request.first() {
        Some(b'*') => {
            let header_len = pieces::parse_header_fast(request)
                .map_or(request.len(), |(_, header_len)| header_len);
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

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_inline { self.next_inline() } else { self.next_bulk().map(Cow::Borrowed) }
    }
}

impl<'a> ArgIter<'a> {
    fn next_bulk(&mut self) -> Option<&'a [u8]> {
        let (length, header_len) = pieces::parse_header_fast(self.rest)?;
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
