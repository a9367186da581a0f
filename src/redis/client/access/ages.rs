//! Ages of the credentials and expiry dates of certificates, for metrics.

use std::time::Duration;

use super::{RedisAccess, ServerKind};

/// The values at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialMetrics {
    /// Time since the files last changed, or since the start; `None` without a password and without
    /// TLS.
    pub since_change: Option<Duration>,
    /// Time since the files were last read successfully; `None` without files.
    pub since_read: Option<Duration>,
    /// A server rejects the new credentials.
    pub refused: bool,
    /// When each certificate expires, in seconds since the Unix epoch: `client` and `ca` from the
    /// files, `redis` and `master` as these servers present them.
    pub certificate_expiries: Vec<(&'static str, u64)>,
}

impl RedisAccess {
    /// The current values.
    pub fn metrics(&self) -> CredentialMetrics {
        let state = self.state.borrow();
        let tls = state.newest.tls.as_ref();
        let server_validity =
            |server| state.server_certificates.get(&server).map(|(_, validity)| *validity);
        let validities = [
            ("client", tls.and_then(|tls| tls.client_validity)),
            ("ca", tls.and_then(|tls| tls.ca_validity)),
            ("redis", server_validity(ServerKind::Local)),
            ("master", server_validity(ServerKind::Watched)),
        ];
        let has_credentials = tls.is_some() || !state.newest.passwords.is_empty();
        CredentialMetrics {
            since_change: has_credentials.then(|| state.changed_at.elapsed()),
            since_read: self.settings.has_files().then(|| state.read_at.elapsed()),
            refused: state.refusals.values().any(|refusal| refusal.concerns_new),
            certificate_expiries: validities
                .into_iter()
                .filter_map(|(label, validity)| Some((label, validity?.not_after)))
                .collect(),
        }
    }
}
