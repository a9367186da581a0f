//! Makes the local Redis reload its certificates. Redis reads them only at its start, so all
//! servers would stop on the day that they expire.

use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::credential_rotation::is_retry_due;
use super::{get_setting, set_setting};
use crate::client::{RedisAccess, RedisConnection};
use crate::timing::CREDENTIAL_CHECK_INTERVAL;

/// `CONFIG SET` of this setting makes Redis reload all its certificates, even if the value stays
/// the same.
const CERTIFICATE_SETTING: &str = "tls-cert-file";

#[derive(Default)]
pub struct CertificateReload {
    /// The generation of the credentials for which Redis last reloaded, and the time.
    last: Option<(u64, Instant)>,
    /// Why this Redis process could not reload its certificates.
    pub problem: Option<Problem>,
}

impl CertificateReload {
    /// A reload is due after each change of the sidecar's credential files, because the files of
    /// Redis change together with them, and otherwise once in every `CREDENTIAL_CHECK_INTERVAL`.
    pub fn is_due(&self, access: &RedisAccess) -> bool {
        access.uses_tls()
            && is_retry_due(self.last, access.newest().generation, CREDENTIAL_CHECK_INTERVAL)
    }

    /// The caller sets the time limit.
    pub async fn reload(&mut self, connection: &RedisConnection, access: &RedisAccess) {
        let generation = access.newest().generation;
        let name = get_setting(connection, CERTIFICATE_SETTING).await;
        if let Some(name) = name.filter(|name| !name.is_empty())
            && let Some(result) = set_setting(connection, CERTIFICATE_SETTING, &name).await
        {
            self.problem =
                result.err().map(|text| Problem::new(Code::CertificatesUnread, &[&text]));
        }
        self.last = Some((generation, Instant::now()));
    }
}
