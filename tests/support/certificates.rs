//! A private CA and what it signs.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};

/// The name in all certificates of servers.
pub const SERVER_NAME: &str = "redis.hive.test";
const DAY: Duration = Duration::from_secs(86_400);

/// A CA.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate, PEM.
    pub pem: String,
}

/// A certificate and its key, PEM.
pub struct Identity {
    /// The certificate.
    pub cert: String,
    /// The key.
    pub key: String,
}

impl CertificateAuthority {
    /// A new one.
    pub fn new(name: &str) -> CertificateAuthority {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        CertificateAuthority { issuer: Issuer::new(params, key), pem }
    }

    /// A certificate for [`SERVER_NAME`] and these addresses that is valid for ten days more than what
    /// is worth a warning, for servers and clients.
    pub fn identity(&self, addresses: &[IpAddr]) -> Identity {
        self.identity_valid_for(addresses, 24)
    }

    /// The same, valid for this many days from now; negative: already expired.
    pub fn identity_valid_for(&self, addresses: &[IpAddr], days: i64) -> Identity {
        let mut params = CertificateParams::new(vec![SERVER_NAME.to_owned()]).expect("a name");
        params.subject_alt_names.extend(addresses.iter().map(|ip| SanType::IpAddress(*ip)));
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let now = SystemTime::now();
        params.not_before = (now - DAY * 100).into();
        // One hour more, so that the remaining days do not decrease during the test.
        let duration = Duration::from_secs(3_600)
            + DAY * u32::try_from(days.unsigned_abs()).expect("few days");
        params.not_after = if days < 0 { now - duration } else { now + duration }.into();
        self.sign(params)
    }

    /// A certificate of any content.
    pub fn sign(&self, params: CertificateParams) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Identity { cert, key: key.serialize_pem() }
    }
}

/// The files of one side, by the names that [`run_writer`] gives them.
#[derive(Clone, Debug)]
pub struct CertFiles {
    /// The CA's certificate.
    pub ca: PathBuf,
    /// The own certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

impl CertFiles {
    /// The names in a folder.
    pub fn in_dir(dir: &Path) -> CertFiles {
        CertFiles { ca: dir.join("ca.pem"), cert: dir.join("cert.pem"), key: dir.join("key.pem") }
    }

    /// The flags of a server that speaks nothing but TLS, on this port.
    pub fn redis_flags(&self, port: u16) -> Vec<String> {
        let path = |path: &Path| path.to_string_lossy().into_owned();
        let pairs = [
            ("--port", "0".to_owned()),
            ("--tls-port", port.to_string()),
            ("--tls-ca-cert-file", path(&self.ca)),
            ("--tls-cert-file", path(&self.cert)),
            ("--tls-key-file", path(&self.key)),
        ];
        pairs.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect()
    }

    /// The flags of the sidecar for it.
    pub fn sidecar_flags(&self) -> Vec<String> {
        let flag = |name: &str, path: &Path| format!("{name}={}", path.display());
        vec![
            "--redis-tls".to_owned(),
            flag("--redis-ca", &self.ca),
            flag("--redis-cert", &self.cert),
            flag("--redis-key", &self.key),
            format!("--redis-tls-server-name={SERVER_NAME}"),
        ]
    }
}

/// What [`CertFiles::in_dir`] names, with its content.
pub fn cert_file_contents<'a>(ca: &'a str, identity: &'a Identity) -> [(&'static str, &'a str); 3] {
    [("ca.pem", ca), ("cert.pem", &identity.cert), ("key.pem", &identity.key)]
}
