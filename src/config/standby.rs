//! The settings of a standby site.

use std::path::PathBuf;

use crate::read::Reader;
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
pub(super) fn standby(read: &mut Reader<'_>, flags: &Flags) -> Option<Standby> {
    let of = read.optional("--standby-of", flags.standby_of.as_ref()).map(str::to_owned);
    let password_file = read.file("--standby-password-file", flags.standby_password_file.as_ref());
    let ca_file = read.file("--standby-ca-file", flags.standby_ca_file.as_ref());
    let Some(of) = of else {
        let given = [("--standby-password-file", &password_file), ("--standby-ca-file", &ca_file)];
        for (flag, _) in given.iter().filter(|(_, file)| file.is_some()) {
            read.error(flag, "it belongs to --standby-of, which is not given");
        }
        return None;
    };
    let tls = of.starts_with("rediss");
    if !of.starts_with("redis") || !of.contains("://") {
        read.error("--standby-of", "write redis://HOST:PORT");
    } else if tls && ca_file.is_none() {
        read.error(
            "--standby-ca-file",
            "give the CA that signed the certificate of the first site",
        );
    }
    Some(Standby { of, password_file, ca_file })
}

/// Records an error for every flag with which the first site cannot be copied.
pub(super) fn judge(read: &mut Reader<'_>, config: &Config) {
    if config.standby.is_none() {
        return;
    }
    if config.restore_from.is_some() {
        read.error(
            "--standby-of",
            "cannot be used with --restore-from: an old backup would make this hive serve clients. Leave --restore-from out until \
             this site is promoted",
        );
    }
}
