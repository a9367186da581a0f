//! The credentials of one read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hive_secrets::SecretsError;
use hive_secrets::reading::read_bytes;
use hive_secrets::text::Place;
use secrecy::SecretString;
use zeroize::Zeroizing;

use super::passwords::{PASSWORD_MAX_BYTES, Passwords};
use crate::client::tls::{AccessError, Material, Pem, Tls};

const PASSWORD_FILE: &str = "--redis-password-file";
/// Maximum size of a PEM file. The certificates of a private CA are smaller.
const PEM_MAX_BYTES: usize = 256 << 10;

/// Where the credentials come from.
#[derive(Clone, Debug, Default)]
pub struct AccessSettings {
    /// `--redis-username`; also set as `masteruser`.
    pub username: Option<String>,
    /// The password for all Redis servers of the hive; also set as `masterauth`.
    pub password: Password,
    /// `--redis-tls`
    pub tls: Option<TlsFiles>,
}

/// The source of the password.
#[derive(Clone, Debug, Default)]
pub enum Password {
    /// There is none.
    #[default]
    None,
    /// `HIVE_REDIS_PASSWORD`: it never changes, and is parsed like a file.
    Given(SecretString),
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
        self.tls.is_some() || matches!(self.password, Password::File(_))
    }
}

/// The content of all files at one time.
pub struct Credentials {
    /// Number of this read.
    pub generation: u64,
    pub username: Option<String>,
    /// The first is used, the others if Redis refuses it.
    pub passwords: Vec<SecretString>,
    pub(crate) tls: Option<Tls>,
    /// The raw content, to detect changes.
    raw: Raw,
}

/// The content of the files.
#[derive(PartialEq)]
struct Raw {
    passwords: Option<Bytes>,
    tls: Option<RawTls>,
}

/// The content of the TLS files.
#[derive(PartialEq)]
struct RawTls {
    files: TlsFiles,
    ca: Bytes,
    pair: Option<(Bytes, Bytes)>,
}

impl RawTls {
    fn pair(&self) -> Option<(Pem<'_>, Pem<'_>)> {
        let (paths, (chain, key)) = self.files.pair.as_ref().zip(self.pair.as_ref())?;
        let chain = Pem { flag: "--redis-cert", path: &paths.0, bytes: chain };
        Some((chain, Pem { flag: "--redis-key", path: &paths.1, bytes: key }))
    }
}

type Bytes = Zeroizing<Vec<u8>>;

/// The credentials with which a connection was opened.
#[derive(Clone)]
pub struct Used {
    /// All offered credentials.
    pub with: Arc<Credentials>,
    /// Index of the accepted password, from 0; `None`: none was needed yet.
    pub line: Option<usize>,
}

impl Used {
    /// The accepted password.
    pub fn password(&self) -> Option<&SecretString> {
        self.with.passwords.get(self.line?)
    }

    /// Whether the first password was refused and another one accepted.
    pub fn is_older(&self) -> bool {
        self.line > Some(0)
    }
}

impl Credentials {
    /// For a server outside of the hive: its password, and for TLS the certificates that sign its own (PEM).
    pub fn outside(
        &self,
        username: Option<String>,
        password: Option<SecretString>,
        ca: Option<&[u8]>,
    ) -> Result<Credentials, String> {
        let pair = self.raw.tls.as_ref().and_then(RawTls::pair);
        // The file is on the machine of the command line, which sends only its content.
        let ca = ca.map(|bytes| Pem { flag: "--redis-ca", path: Path::new("the CA file"), bytes });
        let tls = ca.map(|ca| Tls::new(&Material { ca, pair, server_name: None }));
        let tls = tls.transpose().map_err(|errors| {
            errors.into_iter().map(|error| error.problem).collect::<Vec<_>>().join("; ")
        })?;
        let (passwords, raw) = (password.into_iter().collect(), Raw { passwords: None, tls: None });
        Ok(Credentials { generation: 0, username, passwords, tls, raw })
    }

    /// The same without a user and a password.
    pub fn without_login(&self) -> Credentials {
        let raw = Raw { passwords: None, tls: None };
        Credentials {
            generation: 0,
            username: None,
            passwords: Vec::new(),
            tls: self.tls.clone(),
            raw,
        }
    }

    /// Reads all files.
    pub fn read(settings: &AccessSettings) -> Result<Credentials, Vec<AccessError>> {
        let (raw, errors) = Raw::read(settings);
        Credentials::parse(settings, raw, errors)
    }

    /// Reads all files again; `None` if nothing has changed.
    pub fn read_again(
        settings: &AccessSettings,
        known: &Credentials,
    ) -> Result<Option<Credentials>, Vec<AccessError>> {
        let (raw, errors) = Raw::read(settings);
        if errors.is_empty() && raw == known.raw {
            return Ok(None);
        }
        Credentials::parse(settings, raw, errors).map(Some)
    }

    /// Parses the content. `errors` has the files that could not be read.
    fn parse(
        settings: &AccessSettings,
        raw: Raw,
        mut errors: Vec<AccessError>,
    ) -> Result<Credentials, Vec<AccessError>> {
        let mut passwords = Vec::new();
        match (&settings.password, &raw.passwords) {
            (Password::Given(password), _) => passwords = Passwords::given(password).all,
            (Password::File(path), Some(bytes)) => {
                match Passwords::parse(&Place::file(path), bytes) {
                    Ok(found) => passwords = found.all,
                    Err(problem) => errors.push(AccessError::new(PASSWORD_FILE, problem)),
                }
            }
            (Password::File(_), None) | (Password::None, _) => {}
        }
        let tls = settings.tls.as_ref().zip(raw.tls.as_ref()).map(|(files, tls)| {
            Tls::new(&Material {
                ca: Pem { flag: "--redis-ca", path: &files.ca, bytes: &tls.ca },
                pair: tls.pair(),
                server_name: files.server_name.as_deref(),
            })
        });
        let tls = tls.transpose().unwrap_or_else(|more| {
            errors.extend(more);
            None
        });
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Credentials { generation: 0, username: settings.username.clone(), passwords, tls, raw })
    }
}

impl Raw {
    /// Reads all files. Unreadable ones are missing in the result, and their errors are returned.
    fn read(settings: &AccessSettings) -> (Raw, Vec<AccessError>) {
        let mut errors = Vec::new();
        let mut read = |flag, path: &Path, max| {
            let told = |why: SecretsError| {
                let advice = match why {
                    SecretsError::Unreadable { .. } => "; mount it there and let this user read it",
                    _ => "",
                };
                errors.push(AccessError::new(flag, format!("{why}{advice}")));
            };
            read_bytes(path, max).map_err(told).ok()
        };
        let passwords = match &settings.password {
            Password::File(path) => read(PASSWORD_FILE, path, PASSWORD_MAX_BYTES),
            Password::None | Password::Given(_) => None,
        };
        let tls = settings.tls.as_ref().and_then(|files| {
            let ca = read("--redis-ca", &files.ca, PEM_MAX_BYTES);
            let pair = files.pair.as_ref().map(|(chain, key)| {
                let chain = read("--redis-cert", chain, PEM_MAX_BYTES);
                chain.zip(read("--redis-key", key, PEM_MAX_BYTES))
            });
            match pair {
                None => Some(RawTls { files: files.clone(), ca: ca?, pair: None }),
                Some(pair) => Some(RawTls { files: files.clone(), ca: ca?, pair: Some(pair?) }),
            }
        });
        (Raw { passwords, tls }, errors)
    }
}
