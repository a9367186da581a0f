//! The settings of a standby site.

use std::path::PathBuf;

use crate::read::FlagReader;
use crate::{Config, Flags};

/// The first site, whose data this hive copies until it is promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standby {
    /// Its address, as `redis-hive import start` reads it. Contains no password.
    pub of: String,
    /// The file with its password, which is read for every import.
    pub password_file: Option<PathBuf>,
    /// The certificates that sign its own.
    pub ca_file: Option<PathBuf>,
}

/// `--standby-of` and what belongs to it.
pub(super) fn parse_standby(reader: &mut FlagReader<'_>, flags: &Flags) -> Option<Standby> {
    let source = reader.optional("--standby-of", flags.standby_of.as_ref()).map(str::to_owned);
    let password_file =
        reader.file("--standby-password-file", flags.standby_password_file.as_ref());
    let ca_file = reader.file("--standby-ca-file", flags.standby_ca_file.as_ref());
    let Some(source) = source else {
        let files = [("--standby-password-file", &password_file), ("--standby-ca-file", &ca_file)];
        for (flag, _) in files.iter().filter(|(_, file)| file.is_some()) {
            reader.add_error(flag, "it belongs to --standby-of, which is not given");
        }
        return None;
    };
    let tls = source.starts_with("rediss");
    if !source.starts_with("redis") || !source.contains("://") {
        reader.add_error("--standby-of", "write redis://HOST:PORT");
    } else if tls && ca_file.is_none() {
        reader.add_error(
            "--standby-ca-file",
            "give the CA that signed the certificate of the first site",
        );
    }
    Some(Standby { of: source, password_file, ca_file })
}

/// Records an error for every flag with which the first site cannot be copied.
pub(super) fn validate_standby(reader: &mut FlagReader<'_>, config: &Config) {
    if config.standby.is_none() {
        return;
    }
    if config.restore_from.is_some() {
        reader.add_error(
            "--standby-of",
            "cannot be used with --restore-from: an old backup would make this hive serve clients. Leave --restore-from out until \
             this site is promoted",
        );
    }
}
