//! Ages of the credentials and expiry dates of certificates, for metrics.

use std::time::Duration;

use super::{Access, Who};

/// The values at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessAges {
    /// Time since the files last changed, or since the start; `None` without a password and without
    /// TLS.
    pub in_force: Option<Duration>,
    /// Time since the files were last read successfully; `None` without files.
    pub read: Option<Duration>,
    /// A server rejects the new credentials.
    pub refused: bool,
    /// When each certificate expires, in seconds since the Unix epoch: `client` and `ca` from the
    /// files, `redis` and `master` as these servers present them.
    pub certificates: Vec<(&'static str, u64)>,
}

impl Access {
    /// The current values.
    pub fn ages(&self) -> AccessAges {
        let state = self.state.borrow();
        let tls = state.newest.tls.as_ref();
        let shown = |who| state.shown.get(&who).map(|(_, validity)| *validity);
        let certificates = [
            ("client", tls.and_then(|tls| tls.own)),
            ("ca", tls.and_then(|tls| tls.ca)),
            ("redis", shown(Who::Local)),
            ("master", shown(Who::Watched)),
        ];
        let is_something = tls.is_some() || !state.newest.passwords.is_empty();
        AccessAges {
            in_force: is_something.then(|| state.changed_at.elapsed()),
            read: self.settings.has_files().then(|| state.read_at.elapsed()),
            refused: state.doubts.values().any(|doubt| doubt.is_new),
            certificates: certificates
                .into_iter()
                .filter_map(|(whose, validity)| Some((whose, validity?.until)))
                .collect(),
        }
    }
}
