//! The parts of the RDB format that a node needs: checking that a file is whole, and knowing which
//! server can load which version of the format.

use std::io::{self, Read};

use crc::{CRC_64_REDIS, Crc, Table};
use hive_election_api::Version;

use super::contents::RdbMetadata;
use crate::info::RedisInfo;

/// The length of the magic bytes and the version: `REDIS0011`, or `VALKEY080` since Valkey 9.
const HEADER_LEN: usize = 9;
/// Files have a checksum since this version, which came with Redis 2.6.
const FIRST_CHECKSUM_VERSION: u32 = 5;
const CHECKSUM_LEN: usize = 8;
/// The opcode that ends the data. Only the checksum follows it.
pub(super) const OPCODE_EOF: u8 = 0xff;
/// The length of the random mark that ends a transfer of unknown length. `redis-cli --rdb -` leaves
/// it behind the file.
pub(super) const EOF_MARK_LEN: usize = 40;
/// The end of a file is searched in this many last bytes. They may include that mark, or a message
/// of the program that copied the file.
const TAIL_LEN: usize = 512;
/// The size of one read from a file.
const CHECK_CHUNK_SIZE: usize = 256 << 10;

/// The first Valkey with a format of its own that can still write an older one for an older replica.
const VALKEY_9_1: Version = Version { major: 9, minor: 1, patch: 0 };

static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    #[error("it is not an RDB file")]
    NotRdb,
    #[error("its end is missing")]
    Truncated,
    #[error("its checksum does not match its data")]
    ChecksumMismatch,
    /// The number of bytes that include the whole file, and too little of the rest to matter.
    #[error("other data follows its end")]
    MoreData(u64),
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
    /// The last bytes, in which the file ends.
    tail: Vec<u8>,
    /// The checksum and the number of all bytes before `tail`.
    crc: u64,
    forwarded: u64,
    length: u64,
    /// `tail` has the end of the file, so only padding may follow.
    has_ended: bool,
}

impl RdbValidator {
    /// Takes the next bytes, and returns the bytes that can be forwarded. The last ones are held
    /// back, because the file may end in them.
    ///
    /// # Errors
    ///
    /// The bytes do not begin like an RDB file, or more than padding follows its end.
    pub fn push(&mut self, chunk: &[u8]) -> Result<Vec<u8>, RdbError> {
        if self.header.len() < HEADER_LEN {
            self.header.extend(chunk.iter().take(HEADER_LEN - self.header.len()));
            if self.header.len() == HEADER_LEN {
                parse_rdb_version(&self.header)?;
            }
        }
        self.length += chunk.len() as u64;
        self.tail.extend_from_slice(chunk);
        let count = if self.has_ended { 0 } else { self.advance() };
        let rest = self.tail.split_off(count);
        let validated = std::mem::replace(&mut self.tail, rest);
        self.forwarded += count as u64;
        if self.has_ended {
            // Tapes, block devices and `dd conv=sync` repeat one byte. Anything else may be writes
            // that the file lacks.
            let padding = self.tail.split_off(TAIL_LEN);
            if padding.iter().any(|byte| Some(byte) != self.tail.last()) {
                return Err(RdbError::MoreData(self.forwarded + 2 * CHECKSUM_LEN as u64));
            }
        }
        Ok(validated)
    }

    /// Adds bytes of `tail` to the checksum, and returns their number. Stops [`TAIL_LEN`] bytes
    /// before the last one, or earlier at the opcode that ends the file.
    fn advance(&mut self) -> usize {
        let (settled, _) = self.tail.split_at(self.tail.len().saturating_sub(TAIL_LEN));
        let mut count = 0;
        for part in settled.split_inclusive(|byte| *byte == OPCODE_EOF) {
            let crc = update_crc64(self.crc, part);
            let (_, rest) = self.tail.split_at(count + part.len());
            if let Some(data) = part.strip_suffix(&[OPCODE_EOF])
                && rest.starts_with(&crc.to_le_bytes())
            {
                (self.crc, self.has_ended) = (update_crc64(self.crc, data), true);
                return count + data.len();
            }
            (self.crc, count) = (crc, count + part.len());
        }
        count
    }

    /// Finds the end, and returns the last bytes of the file. Like Redis, it ignores bytes that
    /// follow the checksum. A server with `rdbchecksum no` writes 0 as the checksum: then it is
    /// filled in, so that later damage is noticed.
    ///
    /// # Errors
    ///
    /// The bytes are not a whole RDB file.
    pub fn finish(self) -> Result<Vec<u8>, RdbError> {
        let (version, _) = parse_rdb_version(&self.header)?;
        let checksum_len = match version {
            RdbVersion::Redis(..FIRST_CHECKSUM_VERSION) => 0,
            _ => CHECKSUM_LEN,
        };
        // The last possible end counts. If the last value ends in the byte 0xff, as a listpack does,
        // then in one of 256 files the checksum also fits one byte earlier.
        let (mut crc, mut result) = (self.crc, Err(RdbError::Truncated));
        for (end, byte) in (1..).zip(&self.tail) {
            crc = update_crc64(crc, &[*byte]);
            let (data, rest) = self.tail.split_at(end);
            let rest = rest.split_at_checked(checksum_len).filter(|_| *byte == OPCODE_EOF);
            let Some((stored, trailer)) = rest else { continue };
            // Without a checksum, these bytes could also be a part of a value.
            let is_at_end = trailer.is_empty()
                || (trailer.len() == EOF_MARK_LEN && trailer.iter().all(u8::is_ascii_hexdigit));
            let checksum = crc.to_le_bytes();
            if stored == checksum || (is_at_end && stored.iter().all(|byte| *byte == 0)) {
                result = Ok([data, checksum.get(..checksum_len).unwrap_or_default()].concat());
            } else if is_at_end && result.is_err() {
                result = Err(RdbError::ChecksumMismatch);
            }
        }
        result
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
pub(super) fn validate_rdb(mut file: impl Read) -> io::Result<u64> {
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
pub(super) fn parse_rdb_version(input: &[u8]) -> Result<(RdbVersion, &[u8]), RdbError> {
    let (header, rest) = input.split_at_checked(HEADER_LEN).ok_or(RdbError::NotRdb)?;
    let (digits, is_redis) = match (header.strip_prefix(b"REDIS"), header.strip_prefix(b"VALKEY")) {
        (Some(digits), _) => (digits, true),
        (None, Some(digits)) => (digits, false),
        (None, None) => return Err(RdbError::NotRdb),
    };
    let digits = std::str::from_utf8(digits).ok();
    let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()));
    match digits.and_then(|digits| digits.parse().ok()) {
        None | Some(0) => Err(RdbError::NotRdb),
        Some(version) if is_redis => Ok((RdbVersion::Redis(version), rest)),
        Some(version) => Ok((RdbVersion::Valkey(version), rest)),
    }
}

/// The highest version of Redis's format that a server reads. For a server that is newer than all
/// listed releases, this is only a lower limit.
fn max_rdb_version(version: Version, valkey: bool) -> u32 {
    match (valkey, version.major, version.minor) {
        // Valkey reads no format that Redis has introduced since they parted.
        (true, ..) => 11,
        (false, ..7, _) => 9,
        (false, 7, 0 | 1) => 10,
        (false, 7, 2 | 3) => 11,
        (false, 7, _) | (false, 8, ..=5) => 12,
        (false, 8, 6 | 7) => 13,
        (false, 8, 8) => 14,
        (false, ..) => 15,
    }
}

/// Like [`max_rdb_version`], for Valkey's own format. 0 if the server does not read that format.
fn max_valkey_version(version: Version, valkey: bool) -> u32 {
    match (valkey, version.major, version.minor) {
        (false, ..) | (true, ..9, _) => 0,
        (true, 9, 0 | 1) => 80,
        (true, ..) => 81,
    }
}

/// Whether the server is newer than the releases that the two tables above were written for.
fn has_unknown_format(version: Version, valkey: bool) -> bool {
    (version.major, version.minor) > if valkey { (9, 2) } else { (8, 10) }
}

/// A patch release never changes the format.
fn is_same_or_newer(reader: Version, writer: Version) -> bool {
    (reader.major, reader.minor) >= (writer.major, writer.minor)
}

/// Whether this server can read a file with this header. A format that is not known here needs a
/// server that is not known either, and not older than the one that the file names as its writer.
pub fn can_read_file(server: Version, valkey: bool, file: &RdbMetadata) -> bool {
    let (is_known_to_read, is_own_format) = match file.version {
        RdbVersion::Redis(version) => (version <= max_rdb_version(server, valkey), !valkey),
        RdbVersion::Valkey(version) => (version <= max_valkey_version(server, valkey), valkey),
    };
    is_known_to_read
        || (is_own_format
            && has_unknown_format(server, valkey)
            && file.server_version().is_none_or(|writer| is_same_or_newer(server, writer)))
}

/// Whether `replica` can load the RDB files of `master`, as far as it is known. An older server
/// refuses the format of a newer one, discards its own data, and asks for a full sync again at
/// once.
pub fn can_load_from(replica: &RedisInfo, master: &RedisInfo) -> bool {
    let (ours, theirs) = (replica.replication.version, master.replication.version);
    if has_unknown_format(theirs, master.valkey) {
        return replica.valkey == master.valkey && is_same_or_newer(ours, theirs);
    }
    let needs_valkey_format = max_valkey_version(theirs, master.valkey) > 0
        && (theirs < VALKEY_9_1 || master.has_expiring_fields);
    (max_valkey_version(ours, replica.valkey) > 0 || !needs_valkey_format)
        && max_rdb_version(theirs, master.valkey) <= max_rdb_version(ours, replica.valkey)
}

/// Whether the format is the likely reason if full syncs from `master` to `replica` fail. Valkey
/// 9.2 writes an older format for an older replica, but fails at a key of its new type, and its
/// `INFO` does not show whether it has one.
pub(crate) fn may_be_too_old(replica: &RedisInfo, master: &RedisInfo) -> bool {
    let format = |info: &RedisInfo| max_valkey_version(info.replication.version, info.valkey);
    format(master) > format(replica).max(max_valkey_version(VALKEY_9_1, true))
}

/// The product and the version of a server, such as `Redis 7.2.4`.
pub fn server_label(info: &RedisInfo) -> String {
    format!("{} {}", product_name(info.valkey), info.replication.version)
}

pub fn product_name(valkey: bool) -> &'static str {
    if valkey { "Valkey" } else { "Redis" }
}

/// Adds these bytes to the checksum `crc`, which is 0 at the start of a file.
fn update_crc64(crc: u64, bytes: &[u8]) -> u64 {
    // This CRC is reflected, so the digest reverses the bits of its initial value.
    let mut digest = CRC64.digest_with_initial(crc.reverse_bits());
    digest.update(bytes);
    digest.finalize()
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
        let longer = [&rdb_file("REDIS0011", b"data", false)[..], b"more"].concat();
        for (input, expected) in [
            (&b""[..], RdbError::NotRdb),
            (b"REDIS001", RdbError::NotRdb),
            (b"REDIS00x1 and more of it", RdbError::NotRdb),
            (b"-ERR no such command, sorry", RdbError::NotRdb),
            (b"REDIS0004\xff and more of it", RdbError::Truncated),
            (b"REDIS0011", RdbError::Truncated),
            (b"REDIS0011\xff", RdbError::Truncated),
            (&without_eof, RdbError::Truncated),
            (&longer, RdbError::Truncated),
        ] {
            assert_eq!(validate_chunks(&[input]), Err(expected), "{input:?}");
        }
    }

    #[test]
    fn bytes_after_the_end_are_dropped() {
        let (file, mark) = (rdb_file("REDIS0011", b"\xffdata", true), [b'7'; EOF_MARK_LEN]);
        for trailer in [
            &mark[..],
            b"\n",
            b"pod \"rescue\" deleted\r\n",
            &[0; 100],
            &[0; 9_000],
            &[0xff; 9_000],
        ] {
            assert_eq!(validate_chunks(&[&file, trailer]), Ok(file.clone()));
        }
        let without_checksum = rdb_file("REDIS0011", b"\xffdata", false);
        assert_eq!(validate_chunks(&[&without_checksum, &mark]), Ok(file));
    }

    #[test]
    fn long_padding_is_dropped_and_other_data_is_refused() {
        let file = rdb_file("REDIS0011", &[7; 2_000], true);
        let padded = [&file[..], &[0; 4_096]].concat();
        for size in [1, 100, TAIL_LEN, padded.len()] {
            assert_eq!(validate_chunks(&padded.chunks(size).collect::<Vec<_>>()), Ok(file.clone()));
        }
        let longer = [&file[..], &b"*1\r\n$8\r\nFLUSHALL\r\n".repeat(100)].concat();
        let Err(RdbError::MoreData(length)) = validate_chunks(&[&longer]) else { panic!("taken") };
        assert_eq!(validate_chunks(&[&longer[..length as usize]]), Ok(file));
    }

    #[test]
    fn a_last_value_that_ends_like_a_file_does_not_shorten_it() {
        for [high, low] in (0..4096_u16).map(u16::to_be_bytes) {
            let file = rdb_file("REDIS0011", &[high, low, OPCODE_EOF], true);
            assert_eq!(validate_chunks(&[&file]), Ok(file.clone()));
            assert_eq!(validate_chunks(&[&file, &[b'7'; EOF_MARK_LEN]]), Ok(file));
        }
    }

    #[test]
    fn the_oldest_formats_get_no_checksum() {
        let file = b"REDIS0002\xfe\x00\x00\x01k\x01\xff\xff";
        assert_eq!(validate_chunks(&[file]), Ok(file.to_vec()));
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
            content in proptest::collection::vec(any::<u8>(), 0..2 * TAIL_LEN),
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
            // An older version in the header would switch the checksum off.
            prop_assume!(!changed.starts_with(b"REDIS000"));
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

    const INFO: &str = include_str!("../../../tests/corpus/info/valkey-9-1-master");

    fn server(valkey: bool, major: u16, minor: u16) -> RedisInfo {
        let mut server = RedisInfo::parse(INFO).expect("a valid INFO");
        (server.valkey, server.replication.version) = (valkey, Version { major, minor, patch: 0 });
        server
    }

    /// Each case was observed with real servers. It lists the master, the replica, and whether the
    /// replica loaded the master's file.
    #[test]
    fn an_older_server_does_not_load_the_copy_of_a_newer_one() {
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
            let labels = (server_label(&master), server_label(&replica));
            assert_eq!(can_load_from(&replica, &master), can_load, "{labels:?}");
        }
    }

    /// The formats of these servers are taken from their sources.
    #[test]
    fn an_unknown_format_needs_a_replica_of_the_same_or_a_newer_version() {
        let (redis, valkey) = (false, true);
        for (master, replica, can_load) in [
            (server(redis, 8, 10), server(redis, 8, 8), false),
            (server(redis, 8, 8), server(redis, 8, 10), true),
            (server(redis, 8, 12), server(redis, 8, 10), false),
            (server(redis, 9, 2), server(redis, 9, 0), false),
            (server(redis, 9, 0), server(redis, 9, 2), true),
            (server(redis, 8, 10), server(redis, 9, 0), true),
            (server(redis, 9, 0), server(valkey, 10, 0), false),
            (server(valkey, 9, 2), server(valkey, 9, 1), true),
            (server(valkey, 10, 0), server(valkey, 9, 2), false),
            (server(valkey, 9, 2), server(valkey, 10, 0), true),
            (server(valkey, 10, 0), server(redis, 11, 0), false),
        ] {
            let labels = (server_label(&master), server_label(&replica));
            assert_eq!(can_load_from(&replica, &master), can_load, "{labels:?}");
            let mut patched = master.clone();
            patched.replication.version.patch = 3;
            assert!(can_load_from(&master, &patched) && !may_be_too_old(&master, &patched));
        }
        assert!(may_be_too_old(&server(valkey, 9, 1), &server(valkey, 9, 2)));
        assert!(!may_be_too_old(&server(valkey, 8, 1), &server(valkey, 9, 1)));
    }

    #[test]
    fn a_file_is_only_sent_to_a_server_that_can_read_its_format() {
        let (redis, valkey) = (false, true);
        for (header, writer, (is_valkey, major, minor), can_read) in [
            ("REDIS0015", "8.10.0", (redis, 8, 8), false),
            ("REDIS0015", "8.10.2", (redis, 8, 10), true),
            ("REDIS0015", "9.2.0", (redis, 9, 0), true),
            ("REDIS0016", "8.12.0", (redis, 8, 10), false),
            ("REDIS0016", "", (redis, 8, 10), false),
            ("REDIS0016", "8.12.3", (redis, 8, 12), true),
            ("REDIS0016", "8.12.0", (redis, 9, 0), true),
            ("REDIS0017", "9.0.0", (redis, 8, 12), false),
            // The files of `import dump` name no writer.
            ("REDIS0016", "", (redis, 8, 12), true),
            ("REDIS0012", "7.4.0", (valkey, 10, 0), false),
            ("VALKEY080", "9.0.0", (valkey, 8, 1), false),
            ("VALKEY080", "9.1.0", (valkey, 9, 0), true),
            ("VALKEY080", "9.0.0", (redis, 9, 0), false),
            ("VALKEY081", "9.2.0", (valkey, 9, 1), false),
            ("VALKEY081", "9.2.0", (valkey, 9, 2), true),
            ("VALKEY082", "10.0.0", (valkey, 9, 2), false),
            ("VALKEY082", "10.0.0", (valkey, 10, 0), true),
            ("VALKEY083", "10.1.0", (valkey, 10, 0), false),
        ] {
            let field = if header.starts_with('V') { "\x0avalkey-ver" } else { "\x09redis-ver" };
            let length = [writer.len() as u8];
            let file = [header.as_bytes(), b"\xfa", field.as_bytes(), &length, writer.as_bytes()];
            let file = RdbMetadata::parse(&file.concat()).expect("a header");
            let server = Version { major, minor, patch: 0 };
            assert_eq!(can_read_file(server, is_valkey, &file), can_read, "{header} for {server}");
        }
    }

    #[test]
    fn only_valkey_9_loads_what_valkey_cannot_write_in_the_format_of_redis() {
        let expiring = INFO.replace("keys_with_volatile_items=0", "keys_with_volatile_items=10");
        let expiring = RedisInfo::parse(&expiring).expect("a valid INFO");
        for replica in [server(false, 7, 4), server(false, 8, 8), server(true, 8, 1)] {
            assert!(can_load_from(&replica, &server(true, 9, 1)));
            assert!(!can_load_from(&replica, &server(true, 9, 0)));
            assert!(!can_load_from(&replica, &expiring));
        }
        assert!(can_load_from(&server(true, 9, 0), &expiring));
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
