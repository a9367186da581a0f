//! TLS to Redis: trusted certificates and the client certificate.
//!
//! Only certificates in `--redis-ca`, and certificates signed by them, are trusted, and never the CA
//! store of the system, because a hive uses a private CA. Sessions are not resumed, so that every
//! connection checks the currently valid certificates.

mod pem;
pub(super) mod refusal;
mod trust;

use std::io;
use std::sync::Arc;

pub(super) use pem::Pem;
use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error, InconsistentKeys, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use trust::Trust;

use super::certificate::Validity;

/// The TLS files.
pub(crate) struct Material<'a> {
    /// `--redis-ca`: one or more certificates.
    pub ca: Pem<'a>,
    /// `--redis-cert` (the chain, starting with the client certificate) and `--redis-key`.
    pub pair: Option<(Pem<'a>, Pem<'a>)>,
    /// `--redis-tls-server-name`
    pub server_name: Option<&'a str>,
}

/// The TLS configuration for connections.
#[derive(Clone)]
pub(crate) struct Tls {
    connector: TlsConnector,
    name: Option<ServerName<'static>>,
    /// Validity of the CA certificate that expires last.
    pub ca: Option<Validity>,
    /// Validity of the client certificate.
    pub own: Option<Validity>,
}

/// An error in a file: its flag, and the reason without any content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessError {
    /// The flag, with its dashes.
    pub flag: &'static str,
    /// The error, as a part of a sentence.
    pub problem: String,
}

impl AccessError {
    pub(super) fn new(flag: &'static str, problem: impl Into<String>) -> AccessError {
        AccessError { flag, problem: problem.into() }
    }
}

impl Tls {
    /// Parses the files.
    ///
    /// # Errors
    ///
    /// The first error in each file.
    pub fn new(material: &Material<'_>) -> Result<Tls, Vec<AccessError>> {
        let mut errors = Vec::new();
        let mut keep = |error: AccessError| errors.push(error);
        let trust = trust(&material.ca).map_err(&mut keep).ok();
        let name = material.server_name.map(|name| server_name(name).map_err(&mut keep));
        let own = material.pair.and_then(|(chain, key)| own(&chain, &key, &mut keep));
        let (Some((trust, ca)), true) = (trust, errors.is_empty()) else { return Err(errors) };
        let validity = own.as_ref().and_then(|own| Validity::read(own.cert.first()?));
        let config =
            config(trust, own).map_err(|error| vec![material.ca.error(&unusable(&error))])?;
        let name = name.and_then(Result::ok);
        Ok(Tls { connector: TlsConnector::from(Arc::new(config)), name, ca, own: validity })
    }

    /// Performs the TLS handshake with the Redis at `host`. Returns the dates of its certificate.
    /// Has no time limit.
    ///
    /// # Errors
    ///
    /// An error of the socket, or one that contains a [`rustls::Error`], which [`refusal::explain`]
    /// explains.
    pub async fn wrap(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, Option<Validity>)> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let stream = self.connector.connect(name, stream).await?;
        let shown = stream.get_ref().1.peer_certificates();
        let validity = shown.and_then(|chain| Validity::read(chain.first()?));
        Ok((stream, validity))
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, AccessError> {
    ServerName::try_from(name.to_owned()).map_err(|_| {
        AccessError::new("--redis-tls-server-name", "it is no DNS name and no IP address")
    })
}

/// What the file of the CA trusts, and the validity of its certificate that expires last.
fn trust(file: &Pem<'_>) -> Result<(Trust, Option<Validity>), AccessError> {
    let (mut roots, mut listed) = (RootCertStore::empty(), Vec::new());
    for (line, certificate) in file.certificates()? {
        let added = roots.add(certificate.clone());
        added.map_err(|error| file.error_at(line, "certificate", &format!("is no CA: {error}")))?;
        listed.push(certificate);
    }
    let longest = listed.iter().map(|certificate| Validity::read(certificate)).max().flatten();
    let trust = Trust::new(listed, roots, Arc::new(default_provider()));
    Ok((trust.map_err(|why| file.error(&unusable(&why)))?, longest))
}

/// The client certificate with its key, which is stored only once: [`ClientConfig`] would keep a copy. Passes the errors
/// of both files to `keep`.
fn own(chain: &Pem<'_>, key: &Pem<'_>, mut keep: impl FnMut(AccessError)) -> Option<CertifiedKey> {
    let certificates = chain.certificates().map_err(&mut keep);
    let signer = key
        .key()
        .and_then(|der| any_supported_type(&der).map_err(|error| key.error(&unusable(&error))));
    let signer = signer.map_err(&mut keep).ok()?;
    let own =
        CertifiedKey::new(certificates.ok()?.into_iter().map(|(_, der)| der).collect(), signer);
    keep(match own.keys_match() {
        // For some kinds of keys this cannot be checked.
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => return Some(own),
        Err(Error::InconsistentKeys(_)) => {
            key.error(&format!("does not belong to the certificate in {}", chain.path.display()))
        }
        Err(other) => chain.error(&unusable(&other)),
    });
    None
}

fn unusable(why: &dyn std::fmt::Display) -> String {
    format!("cannot be used: {why}")
}

fn config(trust: Trust, own: Option<CertifiedKey>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        // rustls calls a custom verifier dangerous. Ours only handles certificates that are listed
        // themselves, and leaves all others to rustls.
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}
