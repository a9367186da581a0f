//! Checks that bytes are a whole RDB file: beginning, version, end and checksum.

use std::io::{self, Read};

use super::crc64;

/// `REDIS0011`, or `VALKEY080` of Valkey 9.
const HEAD: usize = 9;
/// Files have a checksum since this version. Redis 6.2, the oldest that a hive uses, writes 9.
const VERSION_MIN: u32 = 5;
/// The length of the checksum at the end.
const SUM: usize = 8;
/// The byte before the checksum.
const END: u8 = 0xff;
/// The size of one read from a file.
const PIECE: usize = 256 << 10;

/// Why bytes are not an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// It does not begin like one.
    #[error("it is not an RDB file")]
    Foreign,
    /// Its version has no checksum.
    #[error("its RDB version {0} is too old")]
    Old(u32),
    /// The mark before the checksum is missing.
    #[error("its end is missing")]
    Cut,
    /// The checksum does not match the data.
    #[error("its checksum does not match its data")]
    Damaged,
}

/// Checks a file while it passes through.
#[derive(Debug, Default)]
pub struct Reader {
    head: Vec<u8>,
    /// The last bytes, which may be the checksum.
    held: Vec<u8>,
    crc: u64,
    /// The last byte before `held`.
    last: u8,
    length: u64,
}

impl Reader {
    /// Takes the next bytes, and returns the ones that can be forwarded.
    ///
    /// # Errors
    ///
    /// It does not begin like an RDB file.
    pub fn read(&mut self, piece: &[u8]) -> Result<Vec<u8>, Fault> {
        if self.head.len() < HEAD {
            self.head.extend(piece.iter().take(HEAD - self.head.len()));
            if self.head.len() == HEAD {
                version(&self.head)?;
            }
        }
        self.length += piece.len() as u64;
        self.held.extend_from_slice(piece);
        let rest = self.held.split_off(self.held.len().saturating_sub(SUM));
        let ready = std::mem::replace(&mut self.held, rest);
        self.crc = crc64::update(self.crc, &ready);
        self.last = ready.last().copied().unwrap_or(self.last);
        Ok(ready)
    }

    /// Checks the end, and returns the last bytes, which are the checksum. A server with
    /// `rdbchecksum no` sends 0 instead: then it is filled in, so that later damage is noticed.
    ///
    /// # Errors
    ///
    /// Why this is not a whole RDB file.
    pub fn end(self) -> Result<[u8; SUM], Fault> {
        if self.head.len() < HEAD {
            return Err(Fault::Foreign);
        }
        let sum: [u8; SUM] = self.held.try_into().map_err(|_| Fault::Cut)?;
        if self.last != END {
            return Err(Fault::Cut);
        }
        let stated = u64::from_le_bytes(sum);
        if stated != 0 && stated != self.crc {
            return Err(Fault::Damaged);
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
pub enum Version {
    /// `REDIS0011`, which Valkey reads up to this version too.
    Redis(u32),
    /// `VALKEY080`, which only Valkey reads.
    Valkey(u32),
}

/// Reads the version, and returns it with the rest of the bytes.
pub(super) fn version(start: &[u8]) -> Result<(Version, &[u8]), Fault> {
    let (head, rest) = start.split_at_checked(HEAD).ok_or(Fault::Foreign)?;
    let (digits, redis) = match (head.strip_prefix(b"REDIS"), head.strip_prefix(b"VALKEY")) {
        (Some(digits), _) => (digits, true),
        (None, Some(digits)) => (digits, false),
        (None, None) => return Err(Fault::Foreign),
    };
    let digits = std::str::from_utf8(digits).ok();
    let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()));
    match digits.and_then(|digits| digits.parse().ok()) {
        None => Err(Fault::Foreign),
        Some(version) if version < VERSION_MIN => Err(Fault::Old(version)),
        Some(version) if redis => Ok((Version::Redis(version), rest)),
        Some(version) => Ok((Version::Valkey(version), rest)),
    }
}

/// Checks a whole file, and returns its length. Blocks.
///
/// # Errors
///
/// An error of the disk, or a [`Fault`] as `InvalidData`.
pub fn check(mut file: impl Read) -> io::Result<u64> {
    let invalid = |fault: Fault| io::Error::new(io::ErrorKind::InvalidData, fault);
    let (mut reader, mut piece) = (Reader::default(), vec![0; PIECE]);
    loop {
        match file.read(&mut piece) {
            Ok(0) => break,
            Ok(count) => {
                reader.read(piece.get(..count).unwrap_or_default()).map_err(invalid)?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    let length = reader.length();
    reader.end().map_err(invalid)?;
    Ok(length)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A file with this content, and a checksum if `sum`.
    fn file(head: &str, content: &[u8], sum: bool) -> Vec<u8> {
        let mut file = [head.as_bytes(), content, &[END]].concat();
        let sum = if sum { crc64::update(0, &file) } else { 0 };
        file.extend(sum.to_le_bytes());
        file
    }

    fn read(pieces: &[&[u8]]) -> Result<Vec<u8>, Fault> {
        let (mut reader, mut out) = (Reader::default(), Vec::new());
        for piece in pieces {
            out.extend(reader.read(piece)?);
        }
        out.extend(reader.end()?);
        Ok(out)
    }

    #[test]
    fn files_of_both_servers_are_accepted() {
        for head in ["REDIS0009", "REDIS0012", "VALKEY080"] {
            let file = file(head, b"data", true);
            assert_eq!(read(&[&file]), Ok(file));
        }
    }

    #[test]
    fn odd_files_are_refused_with_the_reason() {
        let whole = file("REDIS0011", b"data", true);
        let mut unended = whole.clone();
        let at = unended.len() - SUM - 1;
        unended[at] = 0;
        let longer = [&whole[..], b"more"].concat();
        for (odd, fault) in [
            (&b""[..], Fault::Foreign),
            (b"REDIS001", Fault::Foreign),
            (b"REDIS00x1 and more of it", Fault::Foreign),
            (b"-ERR no such command, sorry", Fault::Foreign),
            (b"REDIS0004 and more of it", Fault::Old(4)),
            (b"REDIS0011", Fault::Cut),
            (b"REDIS0011\xff", Fault::Cut),
            (&unended, Fault::Cut),
            (&longer, Fault::Cut),
        ] {
            assert_eq!(read(&[odd]), Err(fault), "{odd:?}");
        }
    }

    #[test]
    fn a_missing_checksum_is_filled_in() {
        let (without, with) = (file("REDIS0011", b"x", false), file("REDIS0011", b"x", true));
        assert_eq!(read(&[&without]), Ok(with));
    }

    proptest! {
        #[test]
        fn any_pieces_of_a_file_give_the_file(
            content in proptest::collection::vec(any::<u8>(), 0..200),
            cuts in proptest::collection::vec(any::<prop::sample::Index>(), 0..6),
        ) {
            let file = file("REDIS0011", &content, true);
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(file.len())).collect();
            cuts.extend([0, file.len()]);
            cuts.sort_unstable();
            let pieces: Vec<&[u8]> = cuts.windows(2).map(|cut| &file[cut[0]..cut[1]]).collect();
            prop_assert_eq!(read(&pieces), Ok(file.clone()));
        }

        #[test]
        fn a_changed_or_missing_byte_is_noticed(
            content in proptest::collection::vec(any::<u8>(), 0..200),
            at in any::<prop::sample::Index>(),
            change in 1..=255_u8,
        ) {
            let file = file("REDIS0011", &content, true);
            let at = at.index(file.len());
            let mut changed = file.clone();
            changed[at] ^= change;
            prop_assert!(read(&[&changed]).is_err(), "byte {} of {:?}", at, changed);
            prop_assert!(read(&[&file[..at]]).is_err(), "cut at {}", at);
        }

        #[test]
        fn no_input_causes_a_panic(pieces in proptest::collection::vec(any::<Vec<u8>>(), 0..5)) {
            let mut reader = Reader::default();
            if pieces.iter().all(|piece| reader.read(piece).is_ok()) {
                let _ = reader.end();
            }
        }
    }
}
