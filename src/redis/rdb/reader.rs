//! Reads a file that a person has given for a restore: from a disk, a pipe or an upload. What Redis
//! would load becomes a plain RDB file, also from gzip. Anything else is named, with the way to
//! convert it.

use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use tokio::sync::mpsc;

use super::contents::{MAX_METADATA_BYTES, RdbMetadata, has_no_keys, max_memory_of};
use super::format::{RdbError, RdbValidator};
use super::transfer::RdbChunk;

const READ_CHUNK_BYTES: usize = 64 << 10;
/// A file up to this size may be held in memory, to find out how much memory its keys need.
const MAX_MEASURED_BYTES: usize = 8 << 20;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

const AOF_ADVICE: &str = "start a Redis with `appendonly yes` on all its append-only files, run \
                          SAVE there, and restore that dump.rdb";
/// The first bytes of files that people mistake for an RDB file, and what to do with them.
const OTHER_FORMATS: [(&[u8], &str); 12] = [
    (GZIP_MAGIC, "compressed twice: unpack it with `gzip -d` first"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd: unpack it with `zstd -d` first"),
    (b"\xfd7zXZ", "compressed with xz: unpack it with `xz -d` first"),
    (b"BZh", "compressed with bzip2: unpack it with `bzip2 -d` first"),
    (b"\x04\x22\x4d\x18", "compressed with lz4: unpack it with `lz4 -d` first"),
    (b"PK\x03\x04", "a zip archive: take the RDB file out with `unzip`"),
    (b"UkVESVMw", "base64: decode it with `base64 -d` first"),
    (b"VkFMS0VZ", "base64: decode it with `base64 -d` first"),
    (b"\xff\xfe", "UTF-16 text, which `>` of PowerShell makes of binary data: copy the file anew"),
    (b"<", "HTML or XML, such as the error of a download: fetch the file anew"),
    (b"{", "JSON: restore the RDB file of the server instead"),
    (b"[", "JSON: restore the RDB file of the server instead"),
];
/// Where a tar archive has its magic bytes.
const TAR_MAGIC_AT: usize = 257;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is damaged or of another kind, so reading it again is of no use.
    #[error("{0}")]
    Invalid(String),
    #[error("it cannot be read: {0}")]
    Unreadable(io::Error),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        match error.kind() {
            ErrorKind::IsADirectory => ReadError::Invalid(format!(
                "it is a directory: name an RDB file. If it is an appendonlydir, {AOF_ADVICE}"
            )),
            // The decoder of gzip makes such errors, which have no code of the operating system.
            ErrorKind::InvalidInput | ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                if error.raw_os_error().is_none() =>
            {
                ReadError::Invalid(format!(
                    "its gzip data is damaged ({error}): copy the file anew"
                ))
            }
            _ => ReadError::Unreadable(error),
        }
    }
}

impl From<RdbError> for ReadError {
    fn from(error: RdbError) -> ReadError {
        ReadError::Invalid(match error {
            RdbError::MoreData(length) => format!(
                "{error}, such as later writes of an append-only file: {AOF_ADVICE}. To restore \
                 only the first part, cut it out with `head -c {length}`"
            ),
            _ => format!(
                "{error}: copy the file anew (without `-t` of kubectl or docker), or use an older one"
            ),
        })
    }
}

/// A file whose header is read. All methods block.
pub struct RdbReader {
    pub metadata: RdbMetadata,
    /// Bytes that were read from `input`, and not yet passed on.
    head: Vec<u8>,
    input: Box<dyn Read + Send>,
}

impl RdbReader {
    /// Reads the header. The base of an append-only file lacks all later writes, and is refused
    /// without `accept_aof_base`.
    ///
    /// # Errors
    ///
    /// The file is of another kind, or cannot be read.
    pub fn open(
        input: impl Read + Send + 'static,
        accept_aof_base: bool,
    ) -> Result<RdbReader, ReadError> {
        let (mut input, mut head): (Box<dyn Read + Send>, _) = (Box::new(input), Vec::new());
        fill(&mut head, MAX_METADATA_BYTES, &mut input)?;
        if head.starts_with(GZIP_MAGIC) {
            let compressed = Cursor::new(std::mem::take(&mut head)).chain(input);
            input = Box::new(MultiGzDecoder::new(compressed));
            fill(&mut head, MAX_METADATA_BYTES, &mut input)?;
        }
        let metadata = RdbMetadata::parse(&head).map_err(|_| describe_other_format(&head))?;
        if metadata.is_aof_base && !accept_aof_base {
            return Err(aof_base_error());
        }
        Ok(RdbReader { metadata, head, input })
    }

    /// Whether the data may need more than `limit` bytes of memory. The header only has the memory
    /// of the whole server, which can be mostly a backlog or buffers. So if that is too much, the
    /// keys of a small file are measured.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn may_exceed(&mut self, limit: u64) -> Result<bool, ReadError> {
        if self.metadata.used_memory.is_none_or(|used| used <= limit) {
            return Ok(false);
        }
        fill(&mut self.head, MAX_MEASURED_BYTES, &mut self.input)?;
        Ok(self.head.len() == MAX_MEASURED_BYTES || max_memory_of(&self.head) > limit)
    }

    /// `false` only if the file certainly has no key.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn may_have_keys(mut self) -> Result<bool, ReadError> {
        fill(&mut self.head, MAX_MEASURED_BYTES, &mut self.input)?;
        Ok(!has_no_keys(&self.head))
    }

    /// Reads the file to its end, only to check it.
    ///
    /// # Errors
    ///
    /// The file is damaged, or cannot be read.
    pub fn verify(self) -> Result<(), ReadError> {
        self.for_each_chunk(|_| true)
    }

    /// Sends the plain RDB file in chunks that are not empty, until its end or until the receiver
    /// is dropped. `RdbChunk::End` only follows a whole file.
    ///
    /// # Errors
    ///
    /// The file is damaged, or cannot be read.
    pub fn send_to(self, sender: &mpsc::Sender<RdbChunk>) -> Result<(), ReadError> {
        self.for_each_chunk(|bytes| {
            bytes.is_empty() || sender.blocking_send(RdbChunk::Bytes(bytes)).is_ok()
        })?;
        let _ = sender.blocking_send(RdbChunk::End);
        Ok(())
    }

    /// Stops early if `consume` returns `false`.
    fn for_each_chunk(self, mut consume: impl FnMut(Vec<u8>) -> bool) -> Result<(), ReadError> {
        let mut input = Cursor::new(self.head).chain(self.input);
        let (mut validator, mut buffer) = (RdbValidator::default(), vec![0; READ_CHUNK_BYTES]);
        loop {
            match input.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => {
                    if !consume(validator.push(buffer.get(..count).unwrap_or_default())?) {
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        consume(validator.finish()?);
        Ok(())
    }
}

/// Refuses the base of an append-only file by its name. A replica of Valkey 9.1 keeps the file of a
/// full sync as its base, and no byte distinguishes that file from a backup.
///
/// # Errors
///
/// The name is like `appendonly.aof.2.base.rdb`, perhaps with another suffix behind it.
pub fn refuse_aof_base_name(path: &Path) -> Result<(), ReadError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let has_sequence_number = |(before, _): (&str, &str)| {
        before.rsplit_once('.').is_some_and(|(_, number)| number.parse::<u64>().is_ok())
    };
    match name.split_once(".base.rdb").is_some_and(has_sequence_number) {
        true => Err(aof_base_error()),
        false => Ok(()),
    }
}

fn aof_base_error() -> ReadError {
    ReadError::Invalid(format!(
        "it is the base of an append-only file, which lacks the later writes: {AOF_ADVICE}. \
         `redis-hive restore --force` takes the base alone"
    ))
}

/// Reads until `buffer` has `length` bytes, or the input ends.
fn fill(buffer: &mut Vec<u8>, length: usize, input: &mut impl Read) -> io::Result<()> {
    let missing = length.saturating_sub(buffer.len());
    buffer.reserve_exact(missing);
    input.take(missing as u64).read_to_end(buffer).map(drop)
}

fn describe_other_format(head: &[u8]) -> ReadError {
    let known = OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic));
    let is_aof = matches!(head, [b'*', b'0'..=b'9', ..])
        || head.starts_with(b"#TS:")
        || head.starts_with(b"file ");
    let rdb_at = (1..head.len())
        .find(|at| head.get(*at..).is_some_and(|rest| RdbMetadata::parse(rest).is_ok()));
    let description = if head.is_empty() {
        ": it is empty".to_owned()
    } else if head.get(TAR_MAGIC_AT..).is_some_and(|rest| rest.starts_with(b"ustar")) {
        ", but a tar archive: take the RDB file out with `tar -xf`".to_owned()
    } else if let Some((_, description)) = known {
        format!(", but {description}")
    } else if is_aof {
        format!(", but a part of an append-only file: {AOF_ADVICE}")
    } else if let Some(at) = rdb_at {
        format!(", but has {at} other bytes before one: remove them with `tail -c +{}`", at + 1)
    } else {
        ": restore a dump.rdb of Redis, or a file of `redis-hive backup`".to_owned()
    };
    ReadError::Invalid(format!("{}{description}", RdbError::NotRdb))
}

/// The chunks of an upload as a file. Reading blocks, and fails if the channel closes before
/// `RdbChunk::End`.
pub struct ChunkInput {
    /// `None` after the end.
    chunks: Option<mpsc::Receiver<RdbChunk>>,
    current: Cursor<Vec<u8>>,
}

impl ChunkInput {
    pub fn new(chunks: mpsc::Receiver<RdbChunk>) -> ChunkInput {
        ChunkInput { chunks: Some(chunks), current: Cursor::default() }
    }
}

impl Read for ChunkInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64
            && let Some(chunks) = &mut self.chunks
        {
            match chunks.blocking_recv() {
                Some(RdbChunk::Bytes(bytes)) => self.current = Cursor::new(bytes),
                Some(RdbChunk::End) => self.chunks = None,
                None => return Err(io::Error::other("the client has left")),
            }
        }
        self.current.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    /// An RDB file with a checksum, whose server reported 64 MiB of memory. Its one value has this
    /// many bytes.
    fn rdb_file(value_len: u32) -> Vec<u8> {
        let start = b"REDIS0011\xfa\x08used-mem\xc2\0\0\0\x04\x00\x01k\x80";
        let value: Vec<u8> = (0..value_len).map(|at| (at % 251) as u8).collect();
        let file = [&start[..], &value_len.to_be_bytes(), &value, b"\xff\0\0\0\0\0\0\0\0"].concat();
        let mut validator = RdbValidator::default();
        [validator.push(&file).expect("a header"), validator.finish().expect("an end")].concat()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("memory is enough")
    }

    fn read_all(reader: RdbReader) -> Result<Vec<u8>, ReadError> {
        let mut file = Vec::new();
        let consume = |bytes| {
            file.extend(bytes);
            true
        };
        reader.for_each_chunk(consume).map(|()| file)
    }

    fn read(input: &[u8]) -> Result<Vec<u8>, ReadError> {
        RdbReader::open(Cursor::new(input.to_vec()), false).and_then(read_all)
    }

    #[test]
    fn every_form_of_a_file_gives_the_same_bytes() {
        let file = rdb_file(100_000);
        let with_mark = [&file[..], &[b'a'; 40]].concat();
        let in_parts = [gzip(&file[..5]), gzip(&file[5..])].concat();
        let padded = [&file[..], &[0; 100_000]].concat();
        for input in [&file, &with_mark, &padded, &gzip(&file), &gzip(&with_mark), &in_parts] {
            assert!(read(input).expect("a valid file") == file);
        }
    }

    #[test]
    fn other_files_are_named_with_what_to_do() {
        let file = rdb_file(5_000);
        let zipped = gzip(&file);
        let mut damaged = zipped.clone();
        damaged[zipped.len() - 6] ^= 1;
        let tar = [&[0; TAR_MAGIC_AT][..], b"ustar", &[0; 250], &file].concat();
        let prefixed = [&b"Defaulted container\n"[..], &file].concat();
        let mut texts = Vec::new();
        for input in [
            &b""[..],
            b"GIF89a, and more",
            b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n",
            b"file appendonly.aof.1.base.rdb seq 1 type b\n",
            b"REDIS0010\xfa\x08aof-base\xc0\x01\xff\0\0\0\0\0\0\0\0",
            b"REDIS0009\xfa\x0caof-preamble\xc0\x01\xff",
            b"\x28\xb5\x2f\xfd and more",
            &gzip(&zipped),
            &gzip(&tar),
            &prefixed,
            &file.repeat(2),
            &zipped[..zipped.len() / 2],
            &damaged,
            &gzip(&file[..4_000]),
        ] {
            let result = read(input).map(|file| file.len());
            let Err(ReadError::Invalid(text)) = result else { panic!("{result:?}") };
            texts.push(text);
        }
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn only_the_name_that_a_server_gives_to_a_base_is_refused() {
        for (name, is_base) in [
            ("/data/appendonlydir/appendonly.aof.2.base.rdb", true),
            ("shop.aof.12.base.rdb.gz", true),
            ("data.base.rdb", false),
            ("a.1.base.rdb/dump.rdb", false),
        ] {
            assert_eq!(refuse_aof_base_name(Path::new(name)).is_err(), is_base, "{name}");
        }
    }

    /// A backup that cannot be read just now must not be passed over as damaged.
    #[test]
    fn an_input_that_breaks_off_is_not_a_damaged_file() {
        let (sender, chunks) = mpsc::channel(1);
        let start = gzip(&rdb_file(5_000))[..100].to_vec();
        sender.try_send(RdbChunk::Bytes(start)).expect("the queue has space");
        drop(sender);
        let result = RdbReader::open(ChunkInput::new(chunks), false).and_then(RdbReader::verify);
        assert!(matches!(result, Err(ReadError::Unreadable(_))), "{result:?}");
    }

    #[test]
    fn the_keys_decide_if_the_server_reported_too_much_memory() {
        let open = |file: &[u8]| RdbReader::open(Cursor::new(file.to_vec()), false).expect("valid");
        let small = rdb_file(1 << 20);
        for (limit_mib, expected) in [(64, false), (3, false), (2, true)] {
            let mut reader = open(&small);
            assert_eq!(reader.may_exceed(limit_mib << 20).ok(), Some(expected), "{limit_mib}");
            assert!(read_all(reader).expect("a valid file") == small, "measuring has lost bytes");
        }
        let start = RdbReader::open(Cursor::new(small).chain(io::repeat(0)), false);
        let endless = start.and_then(|mut reader| reader.may_exceed(63 << 20));
        assert_eq!(endless.ok(), Some(true), "only the header counts for a large file");
    }
}
