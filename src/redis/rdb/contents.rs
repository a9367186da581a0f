//! What the bytes of an RDB file show without a server: the fields of its header, and how much
//! memory its keys can take.

use hive_election_api::Version;

use super::format::{OPCODE_EOF, RdbError, RdbVersion, parse_rdb_version};
use crate::info::parse_version;

/// How many bytes are searched for auxiliary fields. A server writes them first, in far fewer
/// bytes.
pub(super) const MAX_METADATA_BYTES: usize = 1 << 10;
/// The opcode of an auxiliary field, which is a name and a value.
pub(super) const OPCODE_AUX: u8 = 0xfa;

/// The memory of a Redis without keys.
const EMPTY_SERVER_BYTES: u64 = 1 << 20;
/// What Redis needs beside the bytes of a string, at most. An element of a large sorted set needs
/// the most.
const STRING_OVERHEAD_BYTES: u64 = 100;
/// The memory that one byte of a file can become. The compression of RDB reaches 88.
const MAX_EXPANSION: u64 = 100;

/// What the header of an RDB file states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RdbMetadata {
    pub version: RdbVersion,
    /// The server that wrote the file, such as `Redis 7.2.4`.
    pub server: Option<String>,
    /// `used_memory` of that server in bytes, which includes its buffers.
    pub used_memory: Option<u64>,
    /// The file is the beginning of an append-only file, and later writes are not in it.
    pub is_aof_base: bool,
}

impl RdbMetadata {
    /// Reads the first [`MAX_METADATA_BYTES`] bytes of a file, or all of a shorter one.
    pub(super) fn parse(input: &[u8]) -> Result<RdbMetadata, RdbError> {
        let (version, rest) = parse_rdb_version(input)?;
        let mut file = RdbMetadata { version, server: None, used_memory: None, is_aof_base: false };
        let mut parser = RdbParser(rest);
        while parser.byte() == Some(OPCODE_AUX)
            && let Some(RdbString::Bytes(name)) = parser.string()
            && let Some(value) = parser.string()
        {
            match name {
                b"redis-ver" => file.server = value.version().map(|it| format!("Redis {it}")),
                b"valkey-ver" => file.server = value.version().map(|it| format!("Valkey {it}")),
                b"used-mem" => file.used_memory = value.number(),
                b"aof-base" | b"aof-preamble" => file.is_aof_base = value.number() == Some(1),
                _ => {}
            }
        }
        Ok(file)
    }

    /// The version of the server that wrote the file.
    pub(super) fn server_version(&self) -> Option<Version> {
        parse_version(self.server.as_ref()?.split_once(' ')?.1).ok()
    }
}

/// Whether anything but its end follows the header of the file with these first bytes. `None` if it
/// is no RDB file.
pub(crate) fn has_data(head: &[u8]) -> Option<bool> {
    let mut parser = RdbParser(parse_rdb_version(head).ok()?.1);
    let mut opcode = parser.byte();
    while opcode == Some(OPCODE_AUX) {
        opcode = parser.string().and(parser.string()).and(parser.byte());
    }
    // In an AOF, commands follow the checksum.
    Some(opcode != Some(OPCODE_EOF) || parser.0.len() > size_of::<u64>())
}

/// Whether the file with these first bytes certainly has no key. Its size does not tell, because
/// functions and the data of modules outlive a `FLUSHALL`.
pub(super) fn has_no_keys(head: &[u8]) -> bool {
    let first = parse_rdb_version(head).ok().and_then(|(_, it)| RdbParser(it).skip_to_first_key());
    first == Some(OPCODE_EOF)
}

/// An upper limit for the memory of a server that has loaded this whole file.
pub(super) fn max_memory_of(file: &[u8]) -> u64 {
    let mut parser = RdbParser(parse_rdb_version(file).map_or(file, |(_, rest)| rest));
    let mut memory = EMPTY_SERVER_BYTES;
    while parser.0.first().is_some_and(|opcode| *opcode != OPCODE_EOF) {
        let remaining = parser.0.len() as u64;
        match parser.entry_memory() {
            Some(entry) => memory = memory.saturating_add(entry),
            None => return memory.saturating_add(remaining * MAX_EXPANSION),
        }
    }
    memory
}

/// A value in the string encoding of RDB.
#[derive(Clone, Copy)]
enum RdbString<'a> {
    Bytes(&'a [u8]),
    /// A little-endian number of at most four bytes.
    Integer(&'a [u8]),
    Compressed {
        length: u64,
    },
}

impl<'a> RdbString<'a> {
    /// Integers are signed, but the fields that are read here are never negative: a size above 2
    /// GiB is written as text.
    fn number(self) -> Option<u64> {
        match self {
            RdbString::Integer(bytes) => Some(big_endian(bytes.iter().rev())),
            RdbString::Bytes(text) => std::str::from_utf8(text).ok()?.parse().ok(),
            RdbString::Compressed { .. } => None,
        }
    }

    /// Other characters than those of a version must not reach a terminal or a log.
    fn version(self) -> Option<&'a str> {
        let RdbString::Bytes(text) = self else { return None };
        let is_version = text.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.');
        std::str::from_utf8(text).ok().filter(|_| is_version)
    }
}

/// The bytes of a file that are not read yet. Each method returns `None` if they end too early, or
/// have a form that is not known here.
struct RdbParser<'a>(&'a [u8]);

impl<'a> RdbParser<'a> {
    fn take(&mut self, count: u64) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(usize::try_from(count).ok()?)?;
        self.0 = rest;
        Some(bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn length(&mut self) -> Option<u64> {
        match self.byte()? {
            length @ ..0x40 => Some(length.into()),
            high @ 0x40..0x80 => Some(big_endian(&[high & 0x3f, self.byte()?])),
            0x80 => self.take(4).map(big_endian),
            0x81 => self.take(8).map(big_endian),
            _ => None,
        }
    }

    fn string(&mut self) -> Option<RdbString<'a>> {
        if *self.0.first()? < 0xc0 {
            let length = self.length()?;
            return self.take(length).map(RdbString::Bytes);
        }
        match self.byte()? & 0x3f {
            size @ ..3 => self.take(1 << size).map(RdbString::Integer),
            3 => {
                let (compressed, length) = (self.length()?, self.length()?);
                self.take(compressed).map(|_| RdbString::Compressed { length })
            }
            _ => None,
        }
    }

    /// Skips all that is known to be no key, and returns the next opcode.
    fn skip_to_first_key(&mut self) -> Option<u8> {
        loop {
            match self.byte()? {
                OPCODE_AUX => self.string().and(self.string()).map(drop),
                // A library of functions.
                0xf5 => self.string().map(drop),
                // The number of a database, and the sizes of its tables.
                0xfe => self.length().map(drop),
                0xfb => self.length().and(self.length()).map(drop),
                0xf7 => self.skip_module_data(),
                // The id and the field names of a hash template, from Redis 8.10 on.
                0xf2 => {
                    let fields = self.length().and(self.length())?;
                    (0..fields).try_for_each(|_| self.string().map(drop))
                }
                opcode => return Some(opcode),
            }?;
        }
    }

    /// The id of the module is followed by integers, floats, doubles and strings, each after its type.
    fn skip_module_data(&mut self) -> Option<()> {
        self.length()?;
        loop {
            match self.length()? {
                0 => return Some(()),
                1 | 2 => self.length().map(drop),
                3 => self.take(4).map(drop),
                4 => self.take(8).map(drop),
                5 => self.string().map(drop),
                _ => None,
            }?;
        }
    }

    /// The allocator rounds a size up by a quarter at most.
    fn string_memory(&mut self) -> Option<u64> {
        let length = match self.string()? {
            RdbString::Bytes(bytes) | RdbString::Integer(bytes) => bytes.len() as u64,
            RdbString::Compressed { length } => length,
        };
        length.checked_add(length / 4 + STRING_OVERHEAD_BYTES)
    }

    /// Reads a key with its value, or another opcode with its operands. Streams, the types of
    /// modules and some rare types are not known here.
    fn entry_memory(&mut self) -> Option<u64> {
        let element: fn(&mut Self) -> Option<u64> = match self.byte()? {
            // The access frequency of the next key, and its expiry in milliseconds.
            0xf9 => return self.take(1).map(|_| 0),
            0xfc => return self.take(8).map(|_| 0),
            // The idle time of the next key, the number of a database, and the sizes of its tables.
            0xf8 | 0xfe => return self.length().map(|_| 0),
            0xfb => return self.length().and(self.length()).map(|_| 0),
            // A library of functions.
            0xf5 => return self.string_memory(),
            // A string, or a small collection that is packed into one.
            OPCODE_AUX | 0 | 9..=13 | 16 | 17 | 20 => return self.pair_memory(),
            // Lists and sets.
            1 | 2 | 14 => Self::string_memory,
            18 => |list: &mut Self| list.length().and(list.string_memory()),
            // A hash.
            4 => Self::pair_memory,
            // A sorted set, in which a score follows each member.
            5 => |set: &mut Self| set.string_memory().filter(|_| set.take(8).is_some()),
            _ => return None,
        };
        let key = self.string_memory()?;
        (0..self.length()?).try_fold(key, |sum, _| sum.checked_add(element(self)?))
    }

    fn pair_memory(&mut self) -> Option<u64> {
        self.string_memory()?.checked_add(self.string_memory()?)
    }
}

fn big_endian<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> u64 {
    bytes.into_iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_fields_are_found_however_they_are_written() {
        let metadata = |memory: &[u8]| {
            let before = b"REDIS0010\xfa\x09redis-ver\x057.0.1\xfa\x0aredis-bits\xc0\x40";
            let after = b"\xfa\x08aof-base\xc0\x00\xfe";
            let file = [&before[..], b"\xfa\x08used-mem", memory, after].concat();
            RdbMetadata::parse(&file).expect("a header")
        };
        let file = metadata(b"\xc2\x00\x00\x10\x00");
        assert_eq!(file.server.as_deref(), Some("Redis 7.0.1"));
        assert_eq!((file.used_memory, file.is_aof_base), (Some(1 << 20), false));
        assert_eq!(metadata(b"\x0a5000000000").used_memory, Some(5_000_000_000));
        assert_eq!(metadata(b"\x04many").used_memory, None);
        let cut_off = RdbMetadata::parse(b"REDIS0010\xfa\x40");
        assert_eq!(cut_off, RdbMetadata::parse(b"REDIS0010"));
    }

    #[test]
    fn compressed_values_count_with_their_length_and_unknown_types_with_the_worst() {
        let memory = |entries: &[u8]| {
            let file =
                [b"REDIS0011\xfe\x00\xfb\x01\x00", entries, b"\xff\0\0\0\0\0\0\0\0"].concat();
            max_memory_of(&file) - EMPTY_SERVER_BYTES
        };
        let strings = |count| count * (1 + STRING_OVERHEAD_BYTES);
        assert_eq!(memory(b"\xfc12345678\x00\x01k\xc0\x07"), strings(2));
        assert_eq!(memory(b"\x04\x01k\x02\x01a\x01b\x01c\x01d"), strings(5));
        assert_eq!(memory(b"\x05\x01k\x01\x01a12345678\x12\x01l\x01\x02\x01x"), strings(4));
        let million = b"\x00\x01k\xc3\x02\x80\x00\x0f\x42\x40zz";
        assert_eq!(memory(million), strings(1) + 1_250_000 + STRING_OVERHEAD_BYTES);
        assert_eq!(memory(b"\x15"), 10 * MAX_EXPANSION, "a stream");
    }

    #[test]
    fn functions_data_of_modules_and_hash_templates_are_no_keys() {
        let module = b"\xf7\x81MODULEID\x02\x02\x03four\x04eight...\x05\x02\xff\x00\x00";
        for before in [&b"\xf5\x03lua"[..], module, b"\xf2\x07\x02\x01a\x01b", b"\xfe\x00"] {
            let is_empty = |rest: &[u8]| has_no_keys(&[b"REDIS0015", before, rest].concat());
            assert!(is_empty(b"\xff"));
            assert!(!is_empty(b"\xfe\x09\xfb\x01\x00\x00\x01k\x01v\xff"));
            assert!(!is_empty(b"\xe0\xff") && !is_empty(b""), "what is not known may be a key");
        }
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(opcode in 0..=20_u8, rest in any::<Vec<u8>>()) {
            for opcode in [opcode, OPCODE_AUX, 0xf2, 0xf7] {
                let file = [&b"REDIS0011"[..], &[opcode], &rest].concat();
                prop_assert!(RdbMetadata::parse(&file).is_ok());
                prop_assert!(!has_no_keys(&file) || rest.contains(&OPCODE_EOF));
                prop_assert!(max_memory_of(&file) >= EMPTY_SERVER_BYTES);
            }
        }
    }
}
