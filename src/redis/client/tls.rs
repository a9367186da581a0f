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

pub(super) use pem::PemFile;
use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error, InconsistentKeys, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use trust::RedisCertVerifier;

use super::certificate::CertificateValidity;

/// The TLS files.
pub(crate) struct TlsMaterial<'a> {
    /// `--redis-ca`: one or more certificates.
    pub ca: PemFile<'a>,
    /// `--redis-cert` (the chain, starting with the client certificate) and `--redis-key`.
    pub pair: Option<(PemFile<'a>, PemFile<'a>)>,
    /// `--redis-tls-server-name`
    pub server_name: Option<&'a str>,
}

/// The TLS configuration for connections.
#[derive(Clone)]
pub(crate) struct RedisTls {
    connector: TlsConnector,
    server_name: Option<ServerName<'static>>,
    /// Validity of the CA certificate that expires last.
    pub ca_validity: Option<CertificateValidity>,
    /// Validity of the client certificate.
    pub client_validity: Option<CertificateValidity>,
}

/// An error in a file: its flag, and the reason without any content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialsError {
    /// The flag, with its dashes.
    pub flag: &'static str,
    /// The error, as a part of a sentence.
    pub problem: String,
}

impl CredentialsError {
    pub(super) fn new(flag: &'static str, problem: impl Into<String>) -> CredentialsError {
        CredentialsError { flag, problem: problem.into() }
    }
}

impl RedisTls {
    /// Parses the files.
    ///
    /// # Errors
    ///
    /// The first error in each file.
    pub fn new(material: &TlsMaterial<'_>) -> Result<RedisTls, Vec<CredentialsError>> {
        let mut errors = Vec::new();
        let mut record_error = |error: CredentialsError| errors.push(error);
        let verifier = load_verifier(&material.ca).map_err(&mut record_error).ok();
        let server_name = material
            .server_name
            .map(|server_name| parse_server_name(server_name).map_err(&mut record_error));
        let client_cert = material
            .pair
            .and_then(|(chain, key)| load_client_certificate(&chain, &key, &mut record_error));
        let (Some((verifier, ca_validity)), true) = (verifier, errors.is_empty()) else {
            return Err(errors);
        };
        let client_validity = client_cert
            .as_ref()
            .and_then(|client_cert| CertificateValidity::parse(client_cert.cert.first()?));
        let config = client_config(verifier, client_cert)
            .map_err(|error| vec![material.ca.error(&unusable_message(&error))])?;
        let server_name = server_name.and_then(Result::ok);
        Ok(RedisTls {
            connector: TlsConnector::from(Arc::new(config)),
            server_name,
            ca_validity,
            client_validity,
        })
    }

    /// Performs the TLS handshake with the Redis at `host`. Returns the dates of its certificate.
    /// Has no time limit.
    ///
    /// # Errors
    ///
    /// An error of the socket, or one that contains a [`rustls::Error`], which [`refusal::explain_tls_error`]
    /// explains.
    pub async fn handshake(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, Option<CertificateValidity>)> {
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let stream = self.connector.connect(name, stream).await?;
        let peer_chain = stream.get_ref().1.peer_certificates();
        let validity = peer_chain.and_then(|chain| CertificateValidity::parse(chain.first()?));
        Ok((stream, validity))
    }
}

fn parse_server_name(name: &str) -> Result<ServerName<'static>, CredentialsError> {
    ServerName::try_from(name.to_owned()).map_err(|_| {
        CredentialsError::new("--redis-tls-server-name", "it is no DNS name and no IP address")
    })
}

/// What the file of the CA trusts, and the validity of its certificate that expires last.
fn load_verifier(
    file: &PemFile<'_>,
) -> Result<(RedisCertVerifier, Option<CertificateValidity>), CredentialsError> {
    let (mut roots, mut pinned) = (RootCertStore::empty(), Vec::new());
    for (line, certificate) in file.certificates()? {
        let added = roots.add(certificate.clone());
        added.map_err(|error| file.error_at(line, "certificate", &format!("is no CA: {error}")))?;
        pinned.push(certificate);
    }
    let longest_validity =
        pinned.iter().map(|certificate| CertificateValidity::parse(certificate)).max().flatten();
    let verifier = RedisCertVerifier::new(pinned, roots, Arc::new(default_provider()));
    Ok((verifier.map_err(|reason| file.error(&unusable_message(&reason)))?, longest_validity))
}

/// The client certificate with its key, which is stored only once: [`ClientConfig`] would keep a copy. Passes the errors
/// of both files to `keep`.
fn load_client_certificate(
    chain: &PemFile<'_>,
    key: &PemFile<'_>,
    mut record_error: impl FnMut(CredentialsError),
) -> Option<CertifiedKey> {
    let certificates = chain.certificates().map_err(&mut record_error);
    let signer = key.private_key().and_then(|der| {
        any_supported_type(&der).map_err(|error| key.error(&unusable_message(&error)))
    });
    let signer = signer.map_err(&mut record_error).ok()?;
    let client_cert =
        CertifiedKey::new(certificates.ok()?.into_iter().map(|(_, der)| der).collect(), signer);
    record_error(match client_cert.keys_match() {
        // For some kinds of keys this cannot be checked.
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {
            return Some(client_cert);
        }
        Err(Error::InconsistentKeys(_)) => {
            key.error(&format!("does not belong to the certificate in {}", chain.path.display()))
        }
        Err(other) => chain.error(&unusable_message(&other)),
    });
    None
}

fn unusable_message(reason: &dyn std::fmt::Display) -> String {
    format!("cannot be used: {reason}")
}

fn client_config(
    verifier: RedisCertVerifier,
    client_cert: Option<CertifiedKey>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        // rustls calls a custom verifier dangerous. Ours only handles certificates that are listed
        // themselves, and leaves all others to rustls.
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match client_cert {
        Some(client_cert) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client_cert)))
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}
