//! What an RDB file says of itself before its data: the version of its format, and the memory that the data took.

use super::reader::{RdbError, RdbVersion, parse_rdb_version};

/// The opcode before a name and a value.
const OPCODE_AUX: u8 = 0xfa;
/// The server writes its facts first, in far fewer bytes than this.
pub const MAX_METADATA_BYTES: usize = 1 << 10;

/// The facts of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbMetadata {
    /// The version of its format.
    pub version: RdbVersion,
    /// `used_memory` of the server that wrote it, in bytes; `None`: another program wrote it.
    pub used_memory: Option<u64>,
}

impl RdbMetadata {
    /// Reads the first [`MAX_METADATA_BYTES`] bytes of a file, or all of a shorter one.
    ///
    /// # Errors
    ///
    /// It does not begin like an RDB file.
    pub fn parse(input: &[u8]) -> Result<RdbMetadata, RdbError> {
        let (version, mut rest) = parse_rdb_version(input)?;
        let mut used_memory = None;
        while let Some((&OPCODE_AUX, fields)) = rest.split_first()
            && let Some((name, after)) = parse_rdb_string(fields)
            && let Some((value, after)) = parse_rdb_string(after)
        {
            if name.bytes == b"used-mem" {
                used_memory = parse_rdb_integer(value);
            }
            rest = after;
        }
        Ok(RdbMetadata { version, used_memory })
    }
}

/// A string or a number as the format writes it.
#[derive(Clone, Copy)]
struct RdbString<'a> {
    /// The bytes are a little-endian number.
    is_integer: bool,
    bytes: &'a [u8],
}

/// `None`: it is longer than `from`, or compressed, which no fact is.
fn parse_rdb_string(input: &[u8]) -> Option<(RdbString<'_>, &[u8])> {
    let (&first, rest) = input.split_first()?;
    let (is_integer, length, rest) = match first >> 6 {
        0 => (false, usize::from(first), rest),
        1 => {
            let (&second, rest) = rest.split_first()?;
            (false, usize::from(first & 0x3f) << 8 | usize::from(second), rest)
        }
        3 if first & 0x3f < 3 => (true, 1 << (first & 0x3f), rest),
        _ => return None,
    };
    let (bytes, rest) = rest.split_at_checked(length)?;
    Some((RdbString { is_integer, bytes }, rest))
}

fn parse_rdb_integer(value: RdbString<'_>) -> Option<u64> {
    if value.is_integer {
        // Numbers are signed, and memory above 2 GiB is written as text.
        let mut padded = [0; 8];
        padded.get_mut(..value.bytes.len())?.copy_from_slice(value.bytes);
        return Some(u64::from_le_bytes(padded));
    }
    std::str::from_utf8(value.bytes).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_found_however_it_is_written() {
        let metadata = |value: &[u8]| {
            let other_fields = b"\xfa\x09redis-ver\x057.0.1\xfa\x0aredis-bits\xc0\x40";
            let file = [
                b"REDIS0010",
                &other_fields[..],
                b"\xfa\x08used-mem",
                value,
                b"\xfa\x01x\x01y\xfe",
            ];
            RdbMetadata::parse(&file.concat()).map(|metadata| metadata.used_memory)
        };
        assert_eq!(metadata(b"\xc2\x00\x00\x10\x00"), Ok(Some(1 << 20)));
        assert_eq!(metadata(b"\x0a5000000000"), Ok(Some(5_000_000_000)));
        assert_eq!(metadata(b"\xc3"), Ok(None), "not a number");
        assert_eq!(
            RdbMetadata::parse(b"REDIS0010\xfa\x40"),
            RdbMetadata::parse(b"REDIS0010"),
            "cut off"
        );
        assert_eq!(RdbMetadata::parse(b"GIF89a...").map(|_| ()), Err(RdbError::NotRdb));
    }
}
