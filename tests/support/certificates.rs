//! A private certificate authority, and the files and flags with which Redis and sidecars use TLS.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};

/// The name in all certificates of servers.
pub const SERVER_NAME: &str = "redis.hive.test";
const DAY: Duration = Duration::from_secs(86_400);

pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// The authority's own certificate.
    pub pem: String,
}

/// A certificate and its private key, both in PEM.
pub struct Identity {
    pub cert: String,
    pub key: String,
}

impl CertificateAuthority {
    pub fn new(name: &str) -> CertificateAuthority {
        let (params, key) = authority_params(name);
        let pem = params.self_signed(&key).expect("a certificate").pem();
        CertificateAuthority { issuer: Issuer::new(params, key), pem }
    }

    /// An authority whose certificate this one has signed.
    pub fn intermediate(&self, name: &str) -> CertificateAuthority {
        let (params, key) = authority_params(name);
        let pem = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        CertificateAuthority { issuer: Issuer::new(params, key), pem }
    }

    /// A certificate for servers and clients with [`SERVER_NAME`] and these addresses. It is valid
    /// for 24 days, so a node does not yet warn that it expires soon.
    pub fn identity(&self, addresses: &[IpAddr]) -> Identity {
        self.identity_valid_for(addresses, 24)
    }

    /// A certificate with [`SERVER_NAME`] and these addresses that is valid for `days` from now. If
    /// `days` is negative, it has already expired.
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

    pub fn sign(&self, params: CertificateParams) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Identity { cert, key: key.serialize_pem() }
    }
}

fn authority_params(name: &str) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params, KeyPair::generate().expect("a key"))
}

/// The paths of the TLS files of a server or a sidecar.
#[derive(Clone, Debug)]
pub struct CertFiles {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl CertFiles {
    /// The paths in `dir`, with the names that [`cert_file_contents`] uses.
    pub fn in_dir(dir: &Path) -> CertFiles {
        CertFiles { ca: dir.join("ca.pem"), cert: dir.join("cert.pem"), key: dir.join("key.pem") }
    }

    /// The flags of a Redis that speaks only TLS, on `port`.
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

    /// The flags of a sidecar that connects to its Redis over TLS with these files.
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

/// The name and content of each of the three TLS files: CA, certificate and key.
pub fn cert_file_contents<'a>(ca: &'a str, identity: &'a Identity) -> [(&'static str, &'a str); 3] {
    [("ca.pem", ca), ("cert.pem", &identity.cert), ("key.pem", &identity.key)]
}
