//! What an RDB file says of itself before its data: the version of its format, and the memory that the data took.

use super::reader::{Fault, Version, version};

/// The opcode before a name and a value.
const AUX: u8 = 0xfa;
/// The server writes its facts first, in far fewer bytes than this.
pub const FACTS_MAX: usize = 1 << 10;

/// The facts of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The version of its format.
    pub version: Version,
    /// `used_memory` of the server that wrote it, in bytes; `None`: another program wrote it.
    pub memory: Option<u64>,
}

impl Facts {
    /// Reads the first [`FACTS_MAX`] bytes of a file, or all of a shorter one.
    ///
    /// # Errors
    ///
    /// It does not begin like an RDB file.
    pub fn read(start: &[u8]) -> Result<Facts, Fault> {
        let (version, mut rest) = version(start)?;
        let mut memory = None;
        while let Some((&AUX, fields)) = rest.split_first()
            && let Some((name, after)) = text(fields)
            && let Some((value, after)) = text(after)
        {
            if name.bytes == b"used-mem" {
                memory = number(value);
            }
            rest = after;
        }
        Ok(Facts { version, memory })
    }
}

/// A string or a number as the format writes it.
#[derive(Clone, Copy)]
struct Text<'a> {
    /// The bytes are a little-endian number.
    number: bool,
    bytes: &'a [u8],
}

/// `None`: it is longer than `from`, or compressed, which no fact is.
fn text(from: &[u8]) -> Option<(Text<'_>, &[u8])> {
    let (&first, rest) = from.split_first()?;
    let (number, length, rest) = match first >> 6 {
        0 => (false, usize::from(first), rest),
        1 => {
            let (&second, rest) = rest.split_first()?;
            (false, usize::from(first & 0x3f) << 8 | usize::from(second), rest)
        }
        3 if first & 0x3f < 3 => (true, 1 << (first & 0x3f), rest),
        _ => return None,
    };
    let (bytes, rest) = rest.split_at_checked(length)?;
    Some((Text { number, bytes }, rest))
}

fn number(value: Text<'_>) -> Option<u64> {
    if value.number {
        // Numbers are signed, and memory above 2 GiB is written as text.
        let mut wide = [0; 8];
        wide.get_mut(..value.bytes.len())?.copy_from_slice(value.bytes);
        return Some(u64::from_le_bytes(wide));
    }
    std::str::from_utf8(value.bytes).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_found_however_it_is_written() {
        let facts = |value: &[u8]| {
            let other = b"\xfa\x09redis-ver\x057.0.1\xfa\x0aredis-bits\xc0\x40";
            let file =
                [b"REDIS0010", &other[..], b"\xfa\x08used-mem", value, b"\xfa\x01x\x01y\xfe"];
            Facts::read(&file.concat()).map(|facts| facts.memory)
        };
        assert_eq!(facts(b"\xc2\x00\x00\x10\x00"), Ok(Some(1 << 20)));
        assert_eq!(facts(b"\x0a5000000000"), Ok(Some(5_000_000_000)));
        assert_eq!(facts(b"\xc3"), Ok(None), "not a number");
        assert_eq!(Facts::read(b"REDIS0010\xfa\x40"), Facts::read(b"REDIS0010"), "cut off");
        assert_eq!(Facts::read(b"GIF89a...").map(|_| ()), Err(Fault::Foreign));
    }
}
