//! The parts of the RDB format that a node needs: checking that a file is whole, reading its
//! header, and knowing which server can load which version of the format.

use std::io::{self, Read};

use hive_election::Version;

use crate::info::RedisInfo;

/// The length of the magic bytes and the version: `REDIS0011`, or `VALKEY080` since Valkey 9.
const HEADER_LEN: usize = 9;
/// Files have a checksum since this version. Redis 6.2, the oldest that a hive uses, writes 9.
const MIN_RDB_VERSION: u32 = 5;
const CHECKSUM_LEN: usize = 8;
/// The opcode that ends the data. Only the checksum follows it.
const OPCODE_EOF: u8 = 0xff;
/// The size of one read from a file.
const CHECK_CHUNK_SIZE: usize = 256 << 10;

/// The opcode of an auxiliary field, which is a name and a value.
const OPCODE_AUX: u8 = 0xfa;
/// How many bytes are searched for auxiliary fields. A server writes them first, in far fewer
/// bytes.
pub const MAX_METADATA_BYTES: usize = 1 << 10;

/// The newest RDB version that [`max_rdb_version`] knows. A newer Redis than those listed there may
/// write a newer version.
const NEWEST_RDB_VERSION: u32 = 14;

const CRC64_POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    #[error("it is not an RDB file")]
    NotRdb,
    /// Files of this version have no checksum.
    #[error("its RDB version {0} is too old")]
    TooOld(u32),
    #[error("its end is missing")]
    Truncated,
    #[error("its checksum does not match its data")]
    ChecksumMismatch,
}

impl From<RdbError> for io::Error {
    fn from(error: RdbError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Checks the header, the end and the checksum of a file that arrives in chunks.
#[derive(Debug, Default)]
pub struct RdbValidator {
    header: Vec<u8>,
    /// The last bytes, which may be the checksum.
    tail: Vec<u8>,
    crc: u64,
    /// The last byte before `tail`.
    last_byte: u8,
    length: u64,
}

impl RdbValidator {
    /// Takes the next bytes, and returns the bytes that can be forwarded. The last eight are held
    /// back, because they may be the checksum.
    ///
    /// # Errors
    ///
    /// The bytes do not begin like an RDB file.
    pub fn push(&mut self, chunk: &[u8]) -> Result<Vec<u8>, RdbError> {
        if self.header.len() < HEADER_LEN {
            self.header.extend(chunk.iter().take(HEADER_LEN - self.header.len()));
            if self.header.len() == HEADER_LEN {
                parse_rdb_version(&self.header)?;
            }
        }
        self.length += chunk.len() as u64;
        self.tail.extend_from_slice(chunk);
        let rest = self.tail.split_off(self.tail.len().saturating_sub(CHECKSUM_LEN));
        let validated = std::mem::replace(&mut self.tail, rest);
        self.crc = update_crc64(self.crc, &validated);
        self.last_byte = validated.last().copied().unwrap_or(self.last_byte);
        Ok(validated)
    }

    /// Checks the end, and returns the last bytes, which are the checksum. A server with
    /// `rdbchecksum no` sends 0 instead: then it is filled in, so that later damage is noticed.
    ///
    /// # Errors
    ///
    /// The bytes are not a whole RDB file.
    pub fn finish(self) -> Result<[u8; CHECKSUM_LEN], RdbError> {
        if self.header.len() < HEADER_LEN {
            return Err(RdbError::NotRdb);
        }
        let checksum: [u8; CHECKSUM_LEN] = self.tail.try_into().map_err(|_| RdbError::Truncated)?;
        if self.last_byte != OPCODE_EOF {
            return Err(RdbError::Truncated);
        }
        let stored = u64::from_le_bytes(checksum);
        if stored != 0 && stored != self.crc {
            return Err(RdbError::ChecksumMismatch);
        }
        Ok(self.crc.to_le_bytes())
    }

    /// The number of bytes that were pushed.
    pub fn length(&self) -> u64 {
        self.length
    }
}

/// Checks a whole file, and returns its length. Blocks.
///
/// # Errors
///
/// An error of the disk, or a [`RdbError`] as `InvalidData`.
pub fn validate_rdb(mut file: impl Read) -> io::Result<u64> {
    let (mut validator, mut chunk) = (RdbValidator::default(), vec![0; CHECK_CHUNK_SIZE]);
    loop {
        match file.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => {
                validator.push(chunk.get(..count).unwrap_or_default())?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    let length = validator.length();
    validator.finish()?;
    Ok(length)
}

/// The version of the format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbVersion {
    /// A header like `REDIS0011`. Valkey reads such files up to version 11.
    Redis(u32),
    /// A header like `VALKEY080`. Only Valkey reads such files.
    Valkey(u32),
}

/// Reads the version, and returns it with the rest of the bytes.
fn parse_rdb_version(input: &[u8]) -> Result<(RdbVersion, &[u8]), RdbError> {
    let (header, rest) = input.split_at_checked(HEADER_LEN).ok_or(RdbError::NotRdb)?;
    let (digits, is_redis) = match (header.strip_prefix(b"REDIS"), header.strip_prefix(b"VALKEY")) {
        (Some(digits), _) => (digits, true),
        (None, Some(digits)) => (digits, false),
        (None, None) => return Err(RdbError::NotRdb),
    };
    let digits = std::str::from_utf8(digits).ok();
    let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()));
    match digits.and_then(|digits| digits.parse().ok()) {
        None => Err(RdbError::NotRdb),
        Some(version) if version < MIN_RDB_VERSION => Err(RdbError::TooOld(version)),
        Some(version) if is_redis => Ok((RdbVersion::Redis(version), rest)),
        Some(version) => Ok((RdbVersion::Valkey(version), rest)),
    }
}

/// What the header of an RDB file states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbMetadata {
    pub version: RdbVersion,
    /// `used_memory` of the server that wrote the file, in bytes; `None` if another program wrote
    /// it.
    pub used_memory: Option<u64>,
}

impl RdbMetadata {
    /// Reads the first [`MAX_METADATA_BYTES`] bytes of a file, or all of a shorter one.
    ///
    /// # Errors
    ///
    /// The bytes do not begin like an RDB file.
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

/// A value in the string encoding of RDB, which stores small numbers in binary.
#[derive(Clone, Copy)]
struct RdbString<'a> {
    /// The bytes are a little-endian number.
    is_integer: bool,
    bytes: &'a [u8],
}

/// Returns the first string and the bytes after it. Returns `None` if the string is cut off, or is
/// compressed, which no auxiliary field is.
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
        // The number is signed, but never negative: a size above 2 GiB is written as text.
        let mut padded = [0; 8];
        padded.get_mut(..value.bytes.len())?.copy_from_slice(value.bytes);
        return Some(u64::from_le_bytes(padded));
    }
    std::str::from_utf8(value.bytes).ok()?.parse().ok()
}

/// The highest RDB version that a server writes and reads; `None` if the server is newer than all
/// releases listed here.
fn max_rdb_version(version: Version, valkey: bool) -> Option<u32> {
    Some(match (valkey, version.major, version.minor) {
        // Valkey writes this format for replicas that do not announce a newer one, and reads no
        // newer format of Redis.
        (true, ..) => 11,
        (false, ..7, _) => 9,
        (false, 7, 0 | 1) => 10,
        (false, 7, 2 | 3) => 11,
        (false, 7, _) | (false, 8, ..=5) => 12,
        (false, 8, 6 | 7) => 13,
        (false, 8, 8 | 9) => NEWEST_RDB_VERSION,
        (false, ..) => return None,
    })
}

/// Whether this server can read a file of this RDB version. A Redis that is newer than all known
/// releases is assumed to read every file in the Redis format.
pub fn can_read_file(server: Version, valkey: bool, file: RdbVersion) -> bool {
    match file {
        RdbVersion::Redis(version) => {
            max_rdb_version(server, valkey).is_none_or(|newest| version <= newest)
        }
        // Valkey writes this format since version 9.
        RdbVersion::Valkey(_) => valkey && server.major >= 9,
    }
}

/// Whether `replica` can load the RDB files of `master`, as far as it is known. An older server
/// refuses the format of a newer one, discards its own data, and asks for a full sync again at
/// once.
pub fn can_load_from(replica: &RedisInfo, master: &RedisInfo) -> bool {
    is_rdb_compatible(rdb_version_of(replica), rdb_version_of(master))
}

fn rdb_version_of(info: &RedisInfo) -> Option<u32> {
    max_rdb_version(info.replication.version, info.valkey)
}

fn is_rdb_compatible(replica: Option<u32>, master: Option<u32>) -> bool {
    master.unwrap_or(NEWEST_RDB_VERSION) <= replica.unwrap_or(u32::MAX)
}

/// Whether the format is the likely reason if full syncs from `master` to `replica` fail: the
/// master is newer, and its format is not known here.
pub(crate) fn may_be_too_old(replica: &RedisInfo, master: &RedisInfo) -> bool {
    rdb_version_of(master).is_none() && replica.replication.version < master.replication.version
}

/// The product and the version of a server, such as `Redis 7.2.4`.
pub fn server_label(info: &RedisInfo) -> String {
    let product = if info.valkey { "Valkey" } else { "Redis" };
    format!("{product} {}", info.replication.version)
}

/// Lookup tables with which the CRC processes eight bytes in each step, one table for each byte
/// (slicing-by-8).
static CRC64_TABLES: [[u64; 256]; 8] = build_crc64_tables();

const fn build_crc64_tables() -> [[u64; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ CRC64_POLYNOMIAL } else { crc >> 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let previous = tables[table - 1][byte];
            tables[table][byte] = (previous >> 8) ^ tables[0][(previous & 0xff) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
}

/// Adds these bytes to the checksum `crc`, which is 0 at the start of a file. RDB files use CRC-64
/// with the Jones polynomial, reflected.
fn update_crc64(mut crc: u64, bytes: &[u8]) -> u64 {
    let (blocks, rest) = bytes.as_chunks::<8>();
    for block in blocks {
        let mixed = (crc ^ u64::from_le_bytes(*block)).to_le_bytes();
        crc = CRC64_TABLES
            .iter()
            .rev()
            .zip(mixed)
            .fold(0, |sum, (table, byte)| sum ^ table[usize::from(byte)]);
    }
    rest.iter().fold(crc, |crc, byte| (crc >> 8) ^ CRC64_TABLES[0][usize::from(crc as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// An RDB file with this content. Without `checksum`, its checksum is 0.
    fn rdb_file(header: &str, content: &[u8], checksum: bool) -> Vec<u8> {
        let mut file = [header.as_bytes(), content, &[OPCODE_EOF]].concat();
        let checksum = if checksum { update_crc64(0, &file) } else { 0 };
        file.extend(checksum.to_le_bytes());
        file
    }

    fn validate_chunks(chunks: &[&[u8]]) -> Result<Vec<u8>, RdbError> {
        let (mut validator, mut out) = (RdbValidator::default(), Vec::new());
        for chunk in chunks {
            out.extend(validator.push(chunk)?);
        }
        out.extend(validator.finish()?);
        Ok(out)
    }

    #[test]
    fn files_of_both_servers_are_accepted() {
        for header in ["REDIS0009", "REDIS0012", "VALKEY080"] {
            let file = rdb_file(header, b"data", true);
            assert_eq!(validate_chunks(&[&file]), Ok(file));
        }
    }

    #[test]
    fn invalid_files_are_refused_with_the_reason() {
        let valid = rdb_file("REDIS0011", b"data", true);
        let mut without_eof = valid.clone();
        let at = without_eof.len() - CHECKSUM_LEN - 1;
        without_eof[at] = 0;
        let longer = [&valid[..], b"more"].concat();
        for (input, expected) in [
            (&b""[..], RdbError::NotRdb),
            (b"REDIS001", RdbError::NotRdb),
            (b"REDIS00x1 and more of it", RdbError::NotRdb),
            (b"-ERR no such command, sorry", RdbError::NotRdb),
            (b"REDIS0004 and more of it", RdbError::TooOld(4)),
            (b"REDIS0011", RdbError::Truncated),
            (b"REDIS0011\xff", RdbError::Truncated),
            (&without_eof, RdbError::Truncated),
            (&longer, RdbError::Truncated),
        ] {
            assert_eq!(validate_chunks(&[input]), Err(expected), "{input:?}");
        }
    }

    #[test]
    fn a_missing_checksum_is_filled_in() {
        let (without, with) =
            (rdb_file("REDIS0011", b"x", false), rdb_file("REDIS0011", b"x", true));
        assert_eq!(validate_chunks(&[&without]), Ok(with));
    }

    proptest! {
        #[test]
        fn any_chunking_of_a_file_gives_the_same_file(
            content in proptest::collection::vec(any::<u8>(), 0..200),
            cuts in proptest::collection::vec(any::<prop::sample::Index>(), 0..6),
        ) {
            let file = rdb_file("REDIS0011", &content, true);
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(file.len())).collect();
            cuts.extend([0, file.len()]);
            cuts.sort_unstable();
            let chunks: Vec<&[u8]> = cuts.windows(2).map(|cut| &file[cut[0]..cut[1]]).collect();
            prop_assert_eq!(validate_chunks(&chunks), Ok(file.clone()));
        }

        #[test]
        fn a_changed_or_missing_byte_is_noticed(
            content in proptest::collection::vec(any::<u8>(), 0..200),
            at in any::<prop::sample::Index>(),
            change in 1..=255_u8,
        ) {
            let file = rdb_file("REDIS0011", &content, true);
            let at = at.index(file.len());
            let mut changed = file.clone();
            changed[at] ^= change;
            prop_assert!(validate_chunks(&[&changed]).is_err(), "byte {} of {:?}", at, changed);
            prop_assert!(validate_chunks(&[&file[..at]]).is_err(), "cut at {}", at);
        }

        #[test]
        fn no_input_causes_a_panic(chunks in proptest::collection::vec(any::<Vec<u8>>(), 0..5)) {
            let mut validator = RdbValidator::default();
            if chunks.iter().all(|chunk| validator.push(chunk).is_ok()) {
                let _ = validator.finish();
            }
        }
    }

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

    /// Each case was observed with real servers. It lists the master, the replica, and whether the
    /// replica loaded the master's file.
    #[test]
    fn an_older_server_does_not_load_the_copy_of_a_newer_one() {
        let server = |valkey: bool, major, minor| {
            max_rdb_version(Version { major, minor, patch: 0 }, valkey)
        };
        let (redis, valkey) = (false, true);
        for (master, replica, can_load) in [
            (server(redis, 8, 2), server(redis, 7, 0), false),
            (server(redis, 8, 2), server(valkey, 9, 1), false),
            (server(redis, 8, 2), server(valkey, 8, 1), false),
            (server(valkey, 9, 1), server(redis, 7, 0), false),
            (server(valkey, 8, 1), server(redis, 7, 0), false),
            (server(redis, 7, 0), server(redis, 6, 2), false),
            (server(redis, 8, 4), server(redis, 8, 2), true),
            (server(redis, 8, 6), server(redis, 8, 4), false),
            (server(redis, 8, 8), server(redis, 8, 6), false),
            (server(valkey, 9, 1), server(valkey, 8, 1), true),
            (server(valkey, 9, 1), server(redis, 8, 2), true),
            (server(redis, 7, 0), server(redis, 8, 2), true),
            (server(redis, 7, 0), server(valkey, 9, 1), true),
        ] {
            assert_eq!(is_rdb_compatible(replica, master), can_load, "{master:?} {replica:?}");
        }
        let unknown = server(redis, 99, 0);
        assert!(
            is_rdb_compatible(unknown, unknown) && is_rdb_compatible(unknown, server(redis, 8, 8))
        );
        assert!(is_rdb_compatible(server(redis, 8, 8), unknown), "the format may be the same");
        assert!(
            !is_rdb_compatible(server(redis, 8, 6), unknown)
                && !is_rdb_compatible(server(valkey, 9, 1), unknown)
        );
    }

    /// The standard check value of this CRC, which the tests of Redis use too.
    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(update_crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn checksum_does_not_depend_on_chunking() {
        let bytes: Vec<u8> = (0..=255).cycle().take(1000).collect();
        let expected = update_crc64(0, &bytes);
        for at in [0, 1, 7, 8, 9, 500, 1000] {
            assert_eq!(update_crc64(update_crc64(0, &bytes[..at]), &bytes[at..]), expected, "{at}");
        }
    }
}
