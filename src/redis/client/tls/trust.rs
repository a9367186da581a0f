//! Trust in the certificate of a Redis: either a CA in `--redis-ca` signed it for the name, or the
//! certificate itself is in that file.
//!
//! The second way is for a single self-signed certificate. Its key is sufficient proof: neither its
//! names nor whether it is a CA certificate matters.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::client::certificate::{CertificateStatus, CertificateValidity};

/// The content of `--redis-ca`, as a verifier for rustls.
#[derive(Debug)]
pub(super) struct RedisCertVerifier {
    pinned: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl RedisCertVerifier {
    /// Trusts the certificates in `listed`, and the ones that they signed. `roots` is made from
    /// `listed`.
    ///
    /// # Errors
    ///
    /// There is no certificate.
    pub fn new(
        pinned: Vec<CertificateDer<'static>>,
        roots: RootCertStore,
        provider: Arc<CryptoProvider>,
    ) -> Result<RedisCertVerifier, String> {
        let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
        Ok(RedisCertVerifier { pinned, webpki: webpki.build().map_err(|error| error.to_string())? })
    }
}

impl ServerCertVerifier for RedisCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.pinned.contains(end_entity) {
            return self.webpki.verify_server_cert(
                end_entity,
                intermediates,
                server_name,
                ocsp_response,
                now,
            );
        }
        let validity =
            CertificateValidity::parse(end_entity).ok_or(CertificateError::BadEncoding)?;
        match validity.status(UNIX_EPOCH + Duration::from_secs(now.as_secs())) {
            CertificateStatus::Valid(_) => Ok(ServerCertVerified::assertion()),
            CertificateStatus::NotYetValid(_) => Err(CertificateError::NotValidYet.into()),
            CertificateStatus::Expired(_) => Err(CertificateError::Expired.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
