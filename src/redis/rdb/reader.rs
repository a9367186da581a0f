//! Checks that bytes are a whole RDB file: beginning, version, end and checksum.

use std::io::{self, Read};

use super::crc64;

/// `REDIS0011`, or `VALKEY080` of Valkey 9.
const HEADER_LEN: usize = 9;
/// Files have a checksum since this version. Redis 6.2, the oldest that a hive uses, writes 9.
const MIN_RDB_VERSION: u32 = 5;
/// The length of the checksum at the end.
const CHECKSUM_LEN: usize = 8;
/// The byte before the checksum.
const OPCODE_EOF: u8 = 0xff;
/// The size of one read from a file.
const CHECK_CHUNK_SIZE: usize = 256 << 10;

/// Why bytes are not an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    /// It does not begin like one.
    #[error("it is not an RDB file")]
    NotRdb,
    /// Its version has no checksum.
    #[error("its RDB version {0} is too old")]
    TooOld(u32),
    /// The mark before the checksum is missing.
    #[error("its end is missing")]
    Truncated,
    /// The checksum does not match the data.
    #[error("its checksum does not match its data")]
    ChecksumMismatch,
}

/// Checks a file while it passes through.
#[derive(Debug, Default)]
pub struct RdbValidator {
    header: Vec<u8>,
    /// The last bytes, which may be the checksum.
    tail: Vec<u8>,
    crc: u64,
    /// The last byte before `held`.
    last_byte: u8,
    length: u64,
}

impl RdbValidator {
    /// Takes the next bytes, and returns the ones that can be forwarded.
    ///
    /// # Errors
    ///
    /// It does not begin like an RDB file.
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
        self.crc = crc64::update_crc64(self.crc, &validated);
        self.last_byte = validated.last().copied().unwrap_or(self.last_byte);
        Ok(validated)
    }

    /// Checks the end, and returns the last bytes, which are the checksum. A server with
    /// `rdbchecksum no` sends 0 instead: then it is filled in, so that later damage is noticed.
    ///
    /// # Errors
    ///
    /// Why this is not a whole RDB file.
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

    /// Number of bytes that were read.
    pub fn length(&self) -> u64 {
        self.length
    }
}

/// The version of the format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbVersion {
    /// `REDIS0011`, which Valkey reads up to this version too.
    Redis(u32),
    /// `VALKEY080`, which only Valkey reads.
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
        None => Err(RdbError::NotRdb),
        Some(version) if version < MIN_RDB_VERSION => Err(RdbError::TooOld(version)),
        Some(version) if is_redis => Ok((RdbVersion::Redis(version), rest)),
        Some(version) => Ok((RdbVersion::Valkey(version), rest)),
    }
}

/// Checks a whole file, and returns its length. Blocks.
///
/// # Errors
///
/// An error of the disk, or a [`RdbError`] as `InvalidData`.
pub fn validate_rdb(mut file: impl Read) -> io::Result<u64> {
    let invalid = |error: RdbError| io::Error::new(io::ErrorKind::InvalidData, error);
    let (mut validator, mut chunk) = (RdbValidator::default(), vec![0; CHECK_CHUNK_SIZE]);
    loop {
        match file.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => {
                validator.push(chunk.get(..count).unwrap_or_default()).map_err(invalid)?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    let length = validator.length();
    validator.finish().map_err(invalid)?;
    Ok(length)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A file with this content, and a checksum if `sum`.
    fn rdb_file(header: &str, content: &[u8], checksum: bool) -> Vec<u8> {
        let mut file = [header.as_bytes(), content, &[OPCODE_EOF]].concat();
        let checksum = if checksum { crc64::update_crc64(0, &file) } else { 0 };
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
}
