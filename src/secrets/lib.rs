//! The shared secret of a hive: how it is read, compared and rotated.
//!
//! A secret is a line of `--secret-file` or of `HIVE_SECRET`. The first one is used, and all are
//! accepted. So a new secret can be introduced without an interruption: add it as the last line
//! everywhere, then move it to the first line everywhere, then remove the old one.
//!
//! [`file_encoding`] describes the accepted encodings. Spaces around a line are removed; empty
//! lines and lines that start with `#` are ignored. A secret has 16 to 1,024 visible ASCII
//! characters, and at most eight are accepted. It must be random, because anyone who records
//! network traffic can test guesses offline: create it with `openssl rand -base64 32`.

pub mod file_encoding;
mod keyring;

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blake2::{Blake2s256, Digest};
use file_encoding::DecodedText;
pub use file_encoding::NoText;
pub use keyring::{Keyring, RELOAD_INTERVAL, SecretKind, reload_periodically};
use secrecy::SecretString;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// Shorter secrets are too easy to guess.
const MIN_SECRET_BYTES: usize = 16;
/// A secret has to fit into an HTTP header.
const MAX_SECRET_BYTES: usize = 1024;
/// The maximum number of secrets in one file. An incoming handshake tries each of them.
const MAX_SECRETS: usize = 8;
const MAX_FILE_BYTES: usize = 16 * 1024;
/// This prefix and the next one are hashed in front of a secret, so that the key for connections to
/// peers and the hash for bearer tokens are independent of each other.
const PEER_KEY_CONTEXT: &[u8] = b"redis-hive peer key 1\0";
const BEARER_CONTEXT: &[u8] = b"redis-hive bearer 1\0";

/// The secrets that were read at the start, and the file from which they are reloaded.
#[derive(Clone, Debug, Default)]
pub struct SecretSource {
    pub secrets: Arc<Secrets>,
    /// `None` if the secrets came from a variable, and never change.
    pub file: Option<PathBuf>,
}

/// The accepted secrets. This process uses the first one. If the list is empty, no secret is
/// required.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Secrets(Vec<Secret>);

impl Secrets {
    /// Parses one secret from each line. A text without any secret is an error.
    pub fn parse(text: &str) -> Result<Secrets, SecretsError> {
        Secrets::decode(text.as_bytes())
    }

    /// Reads and parses a file. The error names the file.
    pub fn read(path: &Path) -> Result<Secrets, SecretsError> {
        let bytes = read_small_file(path, MAX_FILE_BYTES)?;
        Secrets::decode(&bytes)
            .map_err(|reason| SecretsError::In { path: path.to_owned(), why: Box::new(reason) })
    }

    fn decode(bytes: &[u8]) -> Result<Secrets, SecretsError> {
        let text = DecodedText::decode(bytes)?;
        let mut secrets: Vec<Secret> = Vec::new();
        for (line_number, line) in text.numbered_lines() {
            let line = line.trim_matches([' ', '\t', '\r']);
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            validate_secret(line_number, line)?;
            let secret = Secret::new(line);
            if secrets.contains(&secret) {
                continue;
            }
            if secrets.len() == MAX_SECRETS {
                return Err(SecretsError::TooMany);
            }
            secrets.push(secret);
        }
        if secrets.is_empty() { Err(SecretsError::Empty) } else { Ok(Secrets(secrets)) }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The secret with which this process authenticates itself.
    pub fn first(&self) -> Option<&Secret> {
        self.0.first()
    }

    /// All accepted secrets, starting with [`Secrets::first`].
    pub fn all(&self) -> &[Secret] {
        &self.0
    }

    /// Whether `bearer` is one of the secrets; always false if there are none. The duration depends
    /// only on the length of `bearer` and the number of secrets, so it reveals nothing about them.
    pub fn accepts(&self, bearer: &str) -> bool {
        if bearer.len() > MAX_SECRET_BYTES {
            return false;
        }
        let hash = derive_key(BEARER_CONTEXT, bearer);
        let matches = self.0.iter().map(|secret| secret.matches_hash(&hash));
        matches.fold(subtle::Choice::from(0), |any, matched| any | matched).into()
    }
}

/// One secret. It is wiped when its last clone is dropped, and never printed.
#[derive(Clone)]
pub struct Secret(Arc<SecretKeys>);

impl Secret {
    fn new(text: &str) -> Secret {
        Secret(Arc::new(SecretKeys {
            text: SecretString::from(text),
            peer_key: derive_key(PEER_KEY_CONTEXT, text),
            bearer_hash: derive_key(BEARER_CONTEXT, text),
        }))
    }

    /// The secret itself, for a client that has to send it.
    pub fn text(&self) -> &SecretString {
        &self.0.text
    }

    /// The pre-shared key of the Noise handshake between two nodes.
    pub fn peer_key(&self) -> &[u8; 32] {
        &self.0.peer_key
    }

    fn matches_hash(&self, hash: &[u8; 32]) -> subtle::Choice {
        self.0.bearer_hash.ct_eq(hash)
    }
}

/// Compares in constant time.
impl PartialEq for Secret {
    fn eq(&self, other: &Secret) -> bool {
        self.matches_hash(&other.0.bearer_hash).into()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret([REDACTED])")
    }
}

struct SecretKeys {
    text: SecretString,
    peer_key: Zeroizing<[u8; 32]>,
    bearer_hash: Zeroizing<[u8; 32]>,
}

/// Why a text or file contains no usable secrets. The error never contains a part of a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretsError {
    #[error("cannot read {}: {why}", path.display())]
    Unreadable {
        path: PathBuf,
        /// The error of the operating system.
        why: String,
    },
    /// The path is a directory, a device or a pipe.
    #[error("{} is no regular file", .0.display())]
    NoFile(PathBuf),
    /// The value of this environment variable is not UTF-8.
    #[error("{0} is no text (UTF-8)")]
    NoText(&'static str),
    /// The content is neither UTF-8 nor UTF-16.
    #[error(transparent)]
    NotRead(#[from] NoText),
    /// The content of the file at `path` is invalid.
    #[error("{}: {why}", path.display())]
    In { path: PathBuf, why: Box<SecretsError> },
    #[error("longer than {0} bytes")]
    FileTooLong(usize),
    /// There are only empty lines and comments.
    #[error("there is no secret in it")]
    Empty,
    #[error("more than {MAX_SECRETS} secrets")]
    TooMany,
    #[error("the secret in line {0} is shorter than {MIN_SECRET_BYTES} characters")]
    TooShort(usize),
    #[error("the secret in line {0} is longer than {MAX_SECRET_BYTES} characters")]
    TooLong(usize),
    /// A secret contains a space, a control character, or a character that is not ASCII.
    #[error("the secret in line {0} has a character that is not visible ASCII")]
    BadCharacter(usize),
}

/// The secret in an environment variable; `None` if the variable is not set or is empty. Templates
/// often turn a missing value into an empty variable.
///
/// # Errors
///
/// [`SecretsError::NoText`] if the value is not UTF-8. Such a value must not count as a missing
/// secret.
pub fn secret_from_env(name: &'static str) -> Option<Result<SecretString, SecretsError>> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.into_string().map(SecretString::from).map_err(|_| SecretsError::NoText(name)))
}

/// The content of a regular file of at most `max` bytes. Symbolic links are followed, because
/// Kubernetes mounts a Secret through two of them. The buffer is wiped when dropped. It never
/// grows, because growing would leave copies of the content in memory.
///
/// # Errors
///
/// [`SecretsError::Unreadable`], [`SecretsError::NoFile`] or [`SecretsError::FileTooLong`].
pub fn read_small_file(path: &Path, max: usize) -> Result<Zeroizing<Vec<u8>>, SecretsError> {
    let unreadable = |error: std::io::Error| SecretsError::Unreadable {
        path: path.to_owned(),
        why: error.to_string(),
    };
    // Check the file type before opening the file, because opening a pipe would block until the
    // pipe has a writer.
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(SecretsError::NoFile(path.to_owned()));
    }
    // Try the reported size, then the limit: the file may grow in the meantime, and some file
    // systems report a size of 0 for all files.
    let reported_size = usize::try_from(metadata.len()).map_or(max, |size| size.min(max));
    for size in [reported_size, max] {
        let bytes = read_at_most(path, size + 1).map_err(unreadable)?;
        if bytes.len() <= size {
            return Ok(bytes);
        }
    }
    Err(SecretsError::FileTooLong(max))
}

/// The first `max` bytes of a file.
fn read_at_most(path: &Path, max: usize) -> std::io::Result<Zeroizing<Vec<u8>>> {
    let mut file = File::open(path)?;
    let mut bytes = Zeroizing::new(vec![0; max]);
    let mut len = 0;
    while let Some(unfilled) = bytes.get_mut(len..).filter(|unfilled| !unfilled.is_empty()) {
        match file.read(unfilled)? {
            0 => break,
            count => len += count,
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

fn validate_secret(line_number: usize, line: &str) -> Result<(), SecretsError> {
    if !line.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(SecretsError::BadCharacter(line_number));
    }
    match line.len() {
        ..MIN_SECRET_BYTES => Err(SecretsError::TooShort(line_number)),
        MIN_SECRET_BYTES..=MAX_SECRET_BYTES => Ok(()),
        _ => Err(SecretsError::TooLong(line_number)),
    }
}

fn derive_key(purpose: &[u8], text: &str) -> Zeroizing<[u8; 32]> {
    let mut hash = Blake2s256::new();
    hash.update(purpose);
    hash.update(text.as_bytes());
    Zeroizing::new(hash.finalize().into())
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret;

    use super::*;

    const ONE: &str = "first-secret-of-this-test";
    const TWO: &str = "second-secret-of-this-test";

    fn texts(secrets: &Secrets) -> Vec<&str> {
        secrets.all().iter().map(|secret| secret.text().expose_secret()).collect()
    }

    #[test]
    fn one_secret_a_line_without_blanks_and_comments() {
        let text = format!("# made in May\r\n\r\n  {ONE}\t\r\n{TWO}\n{ONE}\n#{TWO}x\n");
        let secrets = Secrets::parse(&text).expect("secrets");
        assert_eq!(texts(&secrets), [ONE, TWO]);
        assert_eq!(secrets.first().map(|secret| secret.text().expose_secret()), Some(ONE));
        assert_eq!(texts(&Secrets::parse(ONE).expect("no line end")), [ONE]);
    }

    #[test]
    fn what_windows_saves_is_the_same_secret() {
        let text = format!("\u{feff}{ONE}\r\n{TWO}\r\n");
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.into_bytes(), utf16, format!("{ONE}\r{TWO}").into_bytes()] {
            assert_eq!(texts(&Secrets::decode(&bytes).expect("secrets")), [ONE, TWO]);
        }
    }

    #[test]
    fn an_invalid_secret_is_reported_by_line_and_never_printed() {
        let x = |count: usize| "x".repeat(count);
        let many: Vec<String> = (0..=MAX_SECRETS).map(|n| format!("{ONE}{n}")).collect();
        let cases = [
            (String::new(), SecretsError::Empty),
            ("\n# nothing\n \n".into(), SecretsError::Empty),
            (format!("{ONE}\n{}", x(MIN_SECRET_BYTES - 1)), SecretsError::TooShort(2)),
            (x(MAX_SECRET_BYTES + 1), SecretsError::TooLong(1)),
            ("a secret of several words".into(), SecretsError::BadCharacter(1)),
            (format!("{ONE}\u{200b}"), SecretsError::BadCharacter(1)),
            (format!("{ONE}\n\n{TWO}\0"), SecretsError::BadCharacter(3)),
            (many.join("\n"), SecretsError::TooMany),
        ];
        for (text, expected) in cases {
            let error = Secrets::parse(&text).expect_err("no secrets");
            assert_eq!(error, expected);
            assert!(!error.to_string().contains("secret-of-this-test"), "{error}");
        }
        for len in [MIN_SECRET_BYTES, MAX_SECRET_BYTES] {
            assert!(Secrets::parse(&x(len)).is_ok());
        }
    }

    #[test]
    fn every_secret_of_the_file_is_accepted_and_nothing_else() {
        let secrets = Secrets::parse(&format!("{ONE}\n{TWO}")).expect("secrets");
        assert!(secrets.accepts(ONE) && secrets.accepts(TWO));
        for wrong in ["", "first", &ONE[1..], &format!("{ONE} "), &format!("{ONE}\n{TWO}")] {
            assert!(!secrets.accepts(wrong), "{wrong}");
        }
        assert!(!secrets.accepts(&"x".repeat(1 << 20)));
        assert!(!Secrets::default().accepts(""), "an empty list accepts nothing");
    }

    #[test]
    fn nothing_of_a_secret_is_printed() {
        let secrets = Secrets::parse(&format!("{ONE}\n{TWO}")).expect("secrets");
        let debug = format!("{secrets:?} {:#?}", secrets.first());
        assert!(!debug.contains("secret-of"), "{debug}");
        let key = format!("{:?}", secrets.first().expect("one").peer_key());
        assert!(!debug.contains(&key[1..20]), "{debug}");
    }

    #[test]
    fn the_keys_of_two_purposes_differ() {
        let secret = Secret::new(ONE);
        assert_ne!(*secret.0.peer_key, *secret.0.bearer_hash);
        assert_ne!(secret.peer_key(), Secret::new(TWO).peer_key());
    }

    #[test]
    fn only_small_regular_files_are_read() {
        let dir = std::env::temp_dir();
        assert_eq!(Secrets::read(&dir), Err(SecretsError::NoFile(dir.clone())));
        let missing = dir.join("redis-hive-no-such-secret");
        assert!(matches!(Secrets::read(&missing), Err(SecretsError::Unreadable { .. })));
        let file = dir.join(format!("redis-hive-secret-{}", std::process::id()));
        std::fs::write(&file, vec![b'#'; MAX_FILE_BYTES + 1]).expect("a file");
        assert_eq!(Secrets::read(&file), Err(SecretsError::FileTooLong(MAX_FILE_BYTES)));
        for (bytes, expected) in [
            (vec![b'#'; MAX_FILE_BYTES], SecretsError::Empty),
            (b"#\n\xff\xff".to_vec(), NoText(2).into()),
            (b"#\nshort".to_vec(), SecretsError::TooShort(2)),
        ] {
            std::fs::write(&file, bytes).expect("a file");
            let error = SecretsError::In { path: file.clone(), why: Box::new(expected) };
            assert_eq!(Secrets::read(&file), Err(error));
        }
        std::fs::remove_file(&file).expect("the file");
    }

    /// Files in `/proc` report a size of 0.
    #[test]
    fn a_file_that_reports_no_size_is_read_completely_and_within_bounds() {
        let path = Path::new("/proc/self/status");
        let bytes = read_small_file(path, 64 << 10).expect("a readable file");
        assert!(bytes.starts_with(b"Name:") && bytes.len() > 100);
        assert_eq!(read_small_file(path, 100), Err(SecretsError::FileTooLong(100)));
    }
}
