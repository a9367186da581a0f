//! The credentials of one read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hive_secrets::SecretsError;
use hive_secrets::reading::read_small_file;
use hive_secrets::text::TextSource;
use secrecy::SecretString;
use zeroize::Zeroizing;

use super::passwords::{MAX_PASSWORD_FILE_BYTES, PasswordList};
use crate::client::tls::{CredentialsError, PemFile, RedisTls, TlsMaterial};

const PASSWORD_FILE_FLAG: &str = "--redis-password-file";
/// Maximum size of a PEM file. The certificates of a private CA are smaller.
const MAX_PEM_BYTES: usize = 256 << 10;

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

/// The source of the password.
#[derive(Clone, Debug, Default)]
pub enum PasswordSource {
    /// There is none.
    #[default]
    None,
    /// `HIVE_REDIS_PASSWORD`: it never changes, and is parsed like a file.
    Fixed(SecretString),
    /// `--redis-password-file`: one password a line. The first is used, the others if Redis refuses
    /// it.
    File(PathBuf),
}

/// The files of TLS, all PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// `--redis-ca`
    pub ca: PathBuf,
    /// `--redis-cert` and `--redis-key`
    pub pair: Option<(PathBuf, PathBuf)>,
    /// `--redis-tls-server-name`; `None`: the certificate must contain the address of the server.
    pub server_name: Option<String>,
}

impl AccessSettings {
    pub(super) fn has_files(&self) -> bool {
        self.tls.is_some() || matches!(self.password, PasswordSource::File(_))
    }
}

/// The content of all files at one time.
pub struct Credentials {
    /// Number of this read.
    pub generation: u64,
    pub username: Option<String>,
    /// The first is used, the others if Redis refuses it.
    pub passwords: Vec<SecretString>,
    pub(crate) tls: Option<RedisTls>,
    /// The raw content, to detect changes.
    raw: RawCredentials,
}

/// The content of the files.
#[derive(PartialEq)]
struct RawCredentials {
    passwords: Option<SecretBytes>,
    tls: Option<RawTls>,
}

/// The content of the TLS files.
#[derive(PartialEq)]
struct RawTls {
    files: TlsFiles,
    ca: SecretBytes,
    pair: Option<(SecretBytes, SecretBytes)>,
}

impl RawTls {
    fn pem_pair(&self) -> Option<(PemFile<'_>, PemFile<'_>)> {
        let (paths, (chain, key)) = self.files.pair.as_ref().zip(self.pair.as_ref())?;
        let chain = PemFile { flag: "--redis-cert", path: &paths.0, bytes: chain };
        Some((chain, PemFile { flag: "--redis-key", path: &paths.1, bytes: key }))
    }
}

type SecretBytes = Zeroizing<Vec<u8>>;

/// The credentials with which a connection was opened.
#[derive(Clone)]
pub struct RedisLogin {
    /// All offered credentials.
    pub credentials: Arc<Credentials>,
    /// Index of the accepted password, from 0; `None`: none was needed yet.
    pub password_index: Option<usize>,
}

impl RedisLogin {
    /// The accepted password.
    pub fn password(&self) -> Option<&SecretString> {
        self.credentials.passwords.get(self.password_index?)
    }

    /// Whether the first password was refused and another one accepted.
    pub fn used_fallback_password(&self) -> bool {
        self.password_index > Some(0)
    }
}

impl Credentials {
    /// For a server outside of the hive: its password, and for TLS the certificates that sign its own (PEM).
    pub fn for_external_server(
        &self,
        username: Option<String>,
        password: Option<SecretString>,
        ca: Option<&[u8]>,
    ) -> Result<Credentials, String> {
        let pair = self.raw.tls.as_ref().and_then(RawTls::pem_pair);
        // The file is on the machine of the command line, which sends only its content.
        let ca =
            ca.map(|bytes| PemFile { flag: "--redis-ca", path: Path::new("the CA file"), bytes });
        let tls = ca.map(|ca| RedisTls::new(&TlsMaterial { ca, pair, server_name: None }));
        let tls = tls.transpose().map_err(|errors| {
            errors.into_iter().map(|error| error.problem).collect::<Vec<_>>().join("; ")
        })?;
        let (passwords, raw) =
            (password.into_iter().collect(), RawCredentials { passwords: None, tls: None });
        Ok(Credentials { generation: 0, username, passwords, tls, raw })
    }

    /// The same without a user and a password.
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

    /// Reads all files.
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

    /// Parses the content. `errors` has the files that could not be read.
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
