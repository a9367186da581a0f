//! Decodes files with secrets, passwords and certificates from the encodings that editors save,
//! into lines of text.
//!
//! Accepted are UTF-8 with or without a byte-order mark, and UTF-16 as Windows saves it, with any
//! line ends. Errors never contain any of the content.

use std::fmt;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

/// Editors on Windows put this character at the start of a file.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

/// A decoded text. It may hold secrets, so it is wiped when dropped.
pub struct DecodedText {
    /// The text without a byte-order mark.
    pub content: Zeroizing<String>,
    pub encoding: TextEncoding,
}

impl DecodedText {
    /// Detects the encoding by the byte-order mark, or by the NUL bytes of UTF-16.
    pub fn decode(bytes: &[u8]) -> Result<DecodedText, NoText> {
        let big_endian = |pair: [u8; 2]| u16::from_be_bytes(pair);
        let little_endian = |pair: [u8; 2]| u16::from_le_bytes(pair);
        match bytes {
            [0xff, 0xfe, rest @ ..] => decode_utf16(rest, little_endian),
            [0xfe, 0xff, rest @ ..] => decode_utf16(rest, big_endian),
            // UTF-16 without a byte-order mark: a text in UTF-8 has no NUL in its first two bytes.
            [first, 0, ..] if *first != 0 => decode_utf16(bytes, little_endian),
            [0, second, ..] if *second != 0 => decode_utf16(bytes, big_endian),
            _ => decode_utf8(bytes),
        }
    }

    /// The lines with their numbers, without line ends.
    pub fn numbered_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        numbered_lines(&self.content)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextEncoding {
    Utf8,
    Utf8WithBom,
    /// UTF-16, in either byte order.
    Utf16,
}

/// The bytes are neither UTF-8 nor UTF-16. Holds the first invalid line, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {0} is no text: save it as UTF-8")]
pub struct NoText(pub usize);

/// Where a text came from, for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TextSource {
    File(PathBuf),
    /// An environment variable.
    Variable(&'static str),
}

impl TextSource {
    pub fn file(path: &Path) -> TextSource {
        TextSource::File(path.to_owned())
    }
}

impl fmt::Display for TextSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TextSource::File(path) => path.display().fmt(f),
            TextSource::Variable(name) => f.write_str(name),
        }
    }
}

/// The lines of a text with their numbers from 1, without line ends: LF or CRLF, or CR if there is
/// no LF.
pub fn numbered_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines: Vec<&str> = match text.contains('\n') {
        true => text.lines().collect(),
        false => text.split_terminator('\r').collect(),
    };
    (1..).zip(lines)
}

fn decode_utf8(bytes: &[u8]) -> Result<DecodedText, NoText> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let before = bytes.get(..error.valid_up_to()).unwrap_or_default();
        NoText(last_line_number(std::str::from_utf8(before).unwrap_or_default()))
    })?;
    let (content, encoding) = match text.strip_prefix(BYTE_ORDER_MARK) {
        Some(content) => (content, TextEncoding::Utf8WithBom),
        None => (text, TextEncoding::Utf8),
    };
    Ok(DecodedText { content: Zeroizing::new(content.to_owned()), encoding })
}

fn decode_utf16(bytes: &[u8], to_unit: impl Fn([u8; 2]) -> u16) -> Result<DecodedText, NoText> {
    // Two bytes of UTF-16 become at most four bytes of UTF-8. So the buffer does not grow and
    // leaves no copies in memory.
    let mut content = Zeroizing::new(String::with_capacity(bytes.len() * 2));
    let pairs = bytes.chunks_exact(2);
    let is_complete = pairs.remainder().is_empty();
    let units = pairs.map(|pair| to_unit([pair[0], pair[1]]));
    for character in char::decode_utf16(units) {
        match character {
            Ok(character) => content.push(character),
            Err(_) => return Err(NoText(last_line_number(&content))),
        }
    }
    if !is_complete {
        return Err(NoText(last_line_number(&content)));
    }
    Ok(DecodedText { content, encoding: TextEncoding::Utf16 })
}

/// The number of the line in which this text ends.
fn last_line_number(text: &str) -> usize {
    numbered_lines(text).count() + usize::from(text.is_empty() || text.ends_with(['\n', '\r']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_decodes_to_the_same_lines() {
        let text = "first\nzweite Zeile é 🐝\n\nlast";
        let with_bom = format!("{BYTE_ORDER_MARK}{text}");
        let cases = [
            (text.as_bytes().to_vec(), TextEncoding::Utf8),
            (text.replace('\n', "\r\n").into_bytes(), TextEncoding::Utf8),
            (text.replace('\n', "\r").into_bytes(), TextEncoding::Utf8),
            (format!("{text}\n").into_bytes(), TextEncoding::Utf8),
            (with_bom.clone().into_bytes(), TextEncoding::Utf8WithBom),
            (utf16(&with_bom, u16::to_le_bytes), TextEncoding::Utf16),
            (utf16(&with_bom, u16::to_be_bytes), TextEncoding::Utf16),
            (utf16(&text.replace('\n', "\r\n"), u16::to_le_bytes), TextEncoding::Utf16),
            (utf16(text, u16::to_be_bytes), TextEncoding::Utf16),
        ];
        for (bytes, encoding) in cases {
            let decoded = DecodedText::decode(&bytes).expect("text");
            let lines: Vec<_> = decoded.numbered_lines().collect();
            assert_eq!(lines, [(1, "first"), (2, "zweite Zeile é 🐝"), (3, ""), (4, "last")]);
            assert_eq!(decoded.encoding, encoding);
        }
        assert_eq!(DecodedText::decode(b"").expect("nothing").numbered_lines().count(), 0);
    }

    #[test]
    fn invalid_text_is_reported_by_line() {
        for (bytes, line) in [
            (&b"\xff\xff"[..], 1),
            (b"a\xe9b", 1),
            (b"a\n\xe9", 2),
            (b"a\r\n\r\nb\xe9", 3),
            (b"\xff\xfea\0\n\0b", 2),
            (b"\xff\xfe\x00\xd8", 1),
        ] {
            assert_eq!(DecodedText::decode(bytes).err(), Some(NoText(line)), "{bytes:?}");
        }
    }
}
