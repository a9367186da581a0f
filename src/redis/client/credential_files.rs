//! Reads the credentials for Redis from their files or from the environment: passwords, and the PEM
//! files for TLS.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hive_secrets::file_encoding::{BYTE_ORDER_MARK, DecodedText, TextEncoding, TextSource};
use hive_secrets::{SecretsError, read_small_file};
use secrecy::{ExposeSecret, SecretString};
use zeroize::Zeroizing;

use super::tls::{CredentialsError, PemFile, RedisTls, TlsMaterial};

const PASSWORD_FILE_FLAG: &str = "--redis-password-file";
/// Maximum size of a PEM file. The CA bundle of a system is smaller.
const MAX_PEM_BYTES: usize = 1 << 20;

/// The maximum size of a password file.
const MAX_PASSWORD_FILE_BYTES: usize = 4096;
/// The maximum number of passwords in one file or variable. A connection may try all of them.
const MAX_PASSWORDS: usize = 4;

/// Where the credentials come from.
#[derive(Clone, Debug, Default)]
pub struct AccessSettings {
    /// `--redis-username`; also set as `masteruser`.
    pub username: Option<String>,
    /// The password for all Redis servers of the hive; also set as `masterauth`.
    pub password: PasswordSource,
    /// `--redis-tls`
    pub tls: Option<TlsFiles>,
}

impl AccessSettings {
    pub(super) fn has_files(&self) -> bool {
        self.tls.is_some() || matches!(self.password, PasswordSource::File(_))
    }
}

#[derive(Clone, Debug, Default)]
pub enum PasswordSource {
    #[default]
    None,
    /// `HIVE_REDIS_PASSWORD`: it never changes, and is parsed like a file.
    Fixed(SecretString),
    /// `--redis-password-file`, with one password on each line. The first is used, and the others
    /// are tried if Redis refuses it.
    File(PathBuf),
}

/// The PEM files for TLS, and the name that the servers' certificates must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// `--redis-ca`
    pub ca: PathBuf,
    /// `--redis-cert` and `--redis-key`
    pub pair: Option<(PathBuf, PathBuf)>,
    /// `--redis-tls-server-name`; `None`: the certificate must contain the address of the server.
    pub server_name: Option<String>,
}

/// The user, passwords and TLS configuration from one read of all credential files.
pub struct Credentials {
    /// Increases with every change of the files.
    pub generation: u64,
    pub username: Option<String>,
    /// The first password is used, and the others are tried if Redis refuses it.
    pub passwords: Vec<SecretString>,
    pub(crate) tls: Option<RedisTls>,
    /// The bytes of the files, to detect changes.
    raw: RawCredentials,
}

impl Credentials {
    /// Credentials for a server outside of the hive, with the client certificate of `self`. With
    /// `ca`, they use TLS and trust these PEM certificates. `password` may have several lines.
    pub fn for_external_server(
        &self,
        username: Option<String>,
        password: Option<SecretString>,
        ca: Option<&[u8]>,
    ) -> Result<Credentials, String> {
        let pair = self.raw.tls.as_ref().and_then(RawTls::pem_pair);
        // The file is on the machine where the command was run, so its path is not known here.
        let ca =
            ca.map(|bytes| PemFile { flag: "--redis-ca", path: Path::new("the CA file"), bytes });
        let tls = ca.map(|ca| {
            RedisTls::new(&TlsMaterial { ca, pair, server_name: None, is_external: true })
        });
        let tls = tls.transpose().map_err(|errors| {
            errors.into_iter().map(|error| error.problem).collect::<Vec<_>>().join("; ")
        })?;
        let passwords = password.iter().flat_map(|it| PasswordList::from_variable(it).passwords);
        let (passwords, raw) = (passwords.collect(), RawCredentials { passwords: None, tls: None });
        Ok(Credentials { generation: 0, username, passwords, tls, raw })
    }

    /// The same TLS settings, without a user and a password.
    pub fn without_login(&self) -> Credentials {
        let raw = RawCredentials { passwords: None, tls: None };
        Credentials {
            generation: 0,
            username: None,
            passwords: Vec::new(),
            tls: self.tls.clone(),
            raw,
        }
    }

    pub fn read(settings: &AccessSettings) -> Result<Credentials, Vec<CredentialsError>> {
        let (raw, errors) = RawCredentials::read(settings);
        Credentials::parse(settings, raw, errors)
    }

    /// Reads all files again; `None` if nothing has changed.
    pub fn read_if_changed(
        settings: &AccessSettings,
        current: &Credentials,
    ) -> Result<Option<Credentials>, Vec<CredentialsError>> {
        let (raw, errors) = RawCredentials::read(settings);
        if errors.is_empty() && raw == current.raw {
            return Ok(None);
        }
        Credentials::parse(settings, raw, errors).map(Some)
    }

    /// Parses the files. `errors` has the errors of the files that could not be read.
    fn parse(
        settings: &AccessSettings,
        raw: RawCredentials,
        mut errors: Vec<CredentialsError>,
    ) -> Result<Credentials, Vec<CredentialsError>> {
        let mut passwords = Vec::new();
        match (&settings.password, &raw.passwords) {
            (PasswordSource::Fixed(password), _) => {
                passwords = PasswordList::from_variable(password).passwords
            }
            (PasswordSource::File(path), Some(bytes)) => {
                match PasswordList::parse(&TextSource::file(path), bytes) {
                    Ok(parsed) => passwords = parsed.passwords,
                    Err(problem) => errors.push(CredentialsError::new(PASSWORD_FILE_FLAG, problem)),
                }
            }
            (PasswordSource::File(_), None) | (PasswordSource::None, _) => {}
        }
        let tls = settings.tls.as_ref().zip(raw.tls.as_ref()).map(|(files, tls)| {
            RedisTls::new(&TlsMaterial {
                ca: PemFile { flag: "--redis-ca", path: &files.ca, bytes: &tls.ca },
                pair: tls.pem_pair(),
                server_name: files.server_name.as_deref(),
                is_external: false,
            })
        });
        let tls = tls.transpose().unwrap_or_else(|tls_errors| {
            errors.extend(tls_errors);
            None
        });
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Credentials { generation: 0, username: settings.username.clone(), passwords, tls, raw })
    }
}

/// The credentials with which a connection is logged in.
#[derive(Clone)]
pub struct RedisLogin {
    pub credentials: Arc<Credentials>,
    /// The index of the accepted password; `None` if there is no password or no login yet.
    pub password_index: Option<usize>,
}

impl RedisLogin {
    pub fn password(&self) -> Option<&SecretString> {
        self.credentials.passwords.get(self.password_index?)
    }

    /// Whether the first password was refused and another one accepted.
    pub fn used_fallback_password(&self) -> bool {
        self.password_index > Some(0)
    }
}

#[derive(PartialEq)]
struct RawCredentials {
    passwords: Option<SecretBytes>,
    tls: Option<RawTls>,
}

#[derive(PartialEq)]
struct RawTls {
    files: TlsFiles,
    ca: SecretBytes,
    pair: Option<(SecretBytes, SecretBytes)>,
}

type SecretBytes = Zeroizing<Vec<u8>>;

impl RawCredentials {
    /// Reads all files. Unreadable ones are missing in the result, and their errors are returned.
    fn read(settings: &AccessSettings) -> (RawCredentials, Vec<CredentialsError>) {
        let mut errors = Vec::new();
        let mut read = |flag, path: &Path, max| {
            let record_error = |reason: SecretsError| {
                let advice = match reason {
                    SecretsError::Unreadable { .. } => "; mount it there and let this user read it",
                    _ => "",
                };
                errors.push(CredentialsError::new(flag, format!("{reason}{advice}")));
            };
            read_small_file(path, max).map_err(record_error).ok()
        };
        let passwords = match &settings.password {
            PasswordSource::File(path) => read(PASSWORD_FILE_FLAG, path, MAX_PASSWORD_FILE_BYTES),
            PasswordSource::None | PasswordSource::Fixed(_) => None,
        };
        let tls = settings.tls.as_ref().and_then(|files| {
            let ca = read("--redis-ca", &files.ca, MAX_PEM_BYTES);
            let pair = files.pair.as_ref().map(|(chain, key)| {
                let chain = read("--redis-cert", chain, MAX_PEM_BYTES);
                chain.zip(read("--redis-key", key, MAX_PEM_BYTES))
            });
            match pair {
                None => Some(RawTls { files: files.clone(), ca: ca?, pair: None }),
                Some(pair) => Some(RawTls { files: files.clone(), ca: ca?, pair: Some(pair?) }),
            }
        });
        (RawCredentials { passwords, tls }, errors)
    }
}

impl RawTls {
    fn pem_pair(&self) -> Option<(PemFile<'_>, PemFile<'_>)> {
        let (paths, (chain, key)) = self.files.pair.as_ref().zip(self.pair.as_ref())?;
        let chain = PemFile { flag: "--redis-cert", path: &paths.0, bytes: chain };
        Some((chain, PemFile { flag: "--redis-key", path: &paths.1, bytes: key }))
    }
}

/// The passwords in a file or a variable, one on each line.
///
/// As in Redis, the whole line is the password, including a `#` and spaces at its ends. A line that
/// looks like a mistake causes a warning. `start-redis.sh` reads its file by the same rules.
pub struct PasswordList {
    /// Never empty. The first password is used, and the others are tried if Redis refuses it.
    pub passwords: Vec<SecretString>,
    /// Warnings about probable mistakes, without any part of a password.
    pub warnings: Vec<String>,
}

impl PasswordList {
    /// Reads a password file.
    ///
    /// # Errors
    ///
    /// The reason, which names the file and never quotes its content.
    pub fn read(path: &Path) -> Result<PasswordList, String> {
        let bytes =
            read_small_file(path, MAX_PASSWORD_FILE_BYTES).map_err(|error| error.to_string())?;
        PasswordList::parse(&TextSource::file(path), &bytes)
    }

    /// Reads the value of `HIVE_REDIS_PASSWORD`. A value that would be invalid as a file is used
    /// unchanged as one password.
    pub fn from_variable(value: &SecretString) -> PasswordList {
        let text = value.expose_secret();
        let source = TextSource::Variable("HIVE_REDIS_PASSWORD");
        let mut parsed = PasswordList::parse(&source, text.as_bytes())
            .unwrap_or_else(|_| PasswordList { passwords: Vec::new(), warnings: Vec::new() });
        // Redis may have been started with the raw value of the variable as its password, including
        // a line end. So the raw value is tried too.
        if parsed.passwords.iter().all(|password| password.expose_secret() != text) {
            parsed.passwords.push(value.clone());
        }
        parsed
    }

    /// Parses the content of a password file.
    ///
    /// # Errors
    ///
    /// The reason, which names the source and never quotes its content.
    pub fn parse(source: &TextSource, bytes: &[u8]) -> Result<PasswordList, String> {
        let text = DecodedText::decode(bytes).map_err(|reason| format!("{source}: {reason}"))?;
        let Some((_, first)) = text.numbered_lines().next().filter(|(_, line)| !line.is_empty())
        else {
            return Err(format!("the first line of {source} is empty: write the password there"));
        };
        let mut warnings = Vec::new();
        warnings.extend(match text.encoding {
            TextEncoding::Utf8 => None,
            TextEncoding::Utf8WithBom => Some(format!(
                "{source} begins with a byte-order mark, which other programs take for a part of the \
                 password: save it as UTF-8 without one"
            )),
            TextEncoding::Utf16 => Some(format!(
                "{source} is saved as UTF-16, which start-redis.sh and other programs do not read: save it \
                 as UTF-8"
            )),
        });
        let mut passwords = Vec::new();
        for (number, line) in text.numbered_lines().filter(|(_, line)| !line.is_empty()) {
            warnings.extend(
                line_warning(line).map(|warning| format!("line {number} of {source} {warning}")),
            );
            // A line of only spaces counts as a password if it is the first line. On a later line
            // it is taken for a mistake and skipped.
            if number == 1 || !is_whitespace_only(line) {
                passwords.push(SecretString::from(line));
            }
        }
        if passwords.len() > MAX_PASSWORDS {
            return Err(format!("{source} holds more than {MAX_PASSWORDS} passwords"));
        }
        // Earlier versions of redis-hive read a byte-order mark or a lone CR as a part of the
        // password. Redis may still have that password, so it is tried last.
        let legacy = match text.encoding {
            TextEncoding::Utf8WithBom => Some(format!("{BYTE_ORDER_MARK}{first}")),
            TextEncoding::Utf8 => text.content.lines().next().map(str::to_owned),
            TextEncoding::Utf16 => None,
        };
        passwords.extend(legacy.filter(|legacy| legacy != first).map(SecretString::from));
        Ok(PasswordList { passwords, warnings })
    }
}

fn is_whitespace_only(line: &str) -> bool {
    line.bytes().all(|byte| matches!(byte, b' ' | b'\t'))
}

/// Why this line may be a mistake, as the end of a sentence.
fn line_warning(line: &str) -> Option<&'static str> {
    let quoted = |quote| line.len() > 1 && line.starts_with(quote) && line.ends_with(quote);
    if is_whitespace_only(line) {
        Some("holds nothing but blanks: delete it, or write a password there")
    } else if line.trim() != line {
        Some("begins or ends with a blank, which is a part of the password")
    } else if line.starts_with('#') {
        Some("begins with `#`, which is a part of the password: there are no comments in it")
    } else if quoted('"') || quoted('\'') {
        Some("has quotes around it, which are a part of the password")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exposed(parsed: &PasswordList) -> Vec<&str> {
        parsed.passwords.iter().map(|password| password.expose_secret()).collect()
    }

    fn parse_file(bytes: &[u8]) -> Result<PasswordList, String> {
        PasswordList::parse(&TextSource::file(Path::new("/etc/pw")), bytes)
    }

    /// Also checks that a file and a variable with the same text give the same passwords.
    #[test]
    fn passwords_are_parsed_as_in_released_versions() {
        let mut texts = Vec::new();
        for (text, expected) in [
            ("sesame", &["sesame"][..]),
            ("sesame\n", &["sesame"]),
            ("sesame\r\n", &["sesame"]),
            ("new\n\nold\n", &["new", "old"]),
            ("pass word\n", &["pass word"]),
            ("#abc\n", &["#abc"]),
            (" abc \n", &[" abc "]),
            ("a\n\"b\"", &["a", "\"b\""]),
            ("  \n", &["  "]),
            ("abc\n  \n", &["abc"]),
            ("abc\r", &["abc", "abc\r"]),
            ("\u{feff}abc\r\n", &["abc", "\u{feff}abc"]),
        ] {
            let parsed = parse_file(text.as_bytes()).expect("passwords");
            assert_eq!(exposed(&parsed), expected, "{text:?}");
            texts.push(format!("{text:?}: {:?}", parsed.warnings));
            assert!(!parsed.warnings.concat().contains("abc"), "{:?}", parsed.warnings);
            let from_variable = PasswordList::from_variable(&SecretString::from(text));
            assert_eq!(exposed(&from_variable)[..expected.len()], *expected, "{text:?}");
            assert!(
                exposed(&from_variable).contains(&text),
                "the unparsed variable is tried too: {text:?}"
            );
        }
        let utf16: Vec<u8> = "\u{feff}abc\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf16 = parse_file(&utf16).expect("a password");
        assert_eq!(exposed(&utf16), ["abc"]);
        texts.extend(utf16.warnings);
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn errors_name_the_file_without_a_password() {
        let files = [&b""[..], b"\nabc", b"abc\n\xe9\n", b"a\nb\nc\nd\ne"];
        let texts = files.map(|bytes| parse_file(bytes).err().expect("an error"));
        insta::assert_snapshot!(texts.join("\n"));
        let invalid = SecretString::from("\nabc");
        assert_eq!(exposed(&PasswordList::from_variable(&invalid)), ["\nabc"]);
    }
}
