//! Explains why TLS connections to a Redis fail.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// What is seen where the answer to a TLS handshake is plain text. The sidecars of a hive answer so without a master,
/// because they have no certificate.
pub const NO_TLS_MESSAGE: &str = "it does not speak TLS on this port";

/// Why a TLS connection to a Redis failed, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsRefusal {
    /// What happened, as a part of a sentence about that Redis.
    pub description: String,
    /// How to fix it.
    pub advice: &'static str,
}

impl std::fmt::Display for TlsRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.description, self.advice)
    }
}

/// The explanation of an error of a TLS connection; `None` if it is not a TLS error.
pub fn explain_tls_error(error: &io::Error) -> Option<TlsRefusal> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let refusal = |description: &str, advice| {
        Some(TlsRefusal { description: description.to_owned(), advice })
    };
    match error {
        Error::InvalidCertificate(cause) => Some(explain_certificate_error(cause)),
        Error::AlertReceived(AlertDescription::CertificateRequired) => refusal(
            "it demands a certificate of its clients",
            "give --redis-cert and --redis-key, signed by a CA in the tls-ca-cert-file of Redis",
        ),
        // With TLS 1.2 a missing client certificate causes the same alert.
        Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::HandshakeFailure
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied),
        ) => Some(TlsRefusal {
            description: format!(
                "it refuses the certificate of this hive, or wants one ({alert:?})"
            ),
            advice: "give --redis-cert and --redis-key that are valid and signed by a CA in the \
                   tls-ca-cert-file of Redis",
        }),
        Error::InvalidMessage(_) => refusal(
            NO_TLS_MESSAGE,
            "start Redis with --tls-port for this port, or leave out --redis-tls",
        ),
        other => Some(TlsRefusal {
            description: format!("TLS fails: {other}"),
            advice: "look at the log of Redis, and at its tls-protocols and tls-ciphers",
        }),
    }
}

/// Why the certificate of a Redis is not trusted.
fn explain_certificate_error(cause: &CertificateError) -> TlsRefusal {
    let (description, advice) = match cause {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => (
            "its certificate has expired".to_owned(),
            "renew it, and let Redis read it: CONFIG SET tls-cert-file with the same name",
        ),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => (
            "its certificate is not valid yet".to_owned(),
            "set the clocks of both machines, or wait",
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => (
            "its certificate was signed by no CA of --redis-ca".to_owned(),
            "give the CA that signed the certificate of Redis with --redis-ca",
        ),
        CertificateError::NotValidForName => (
            "its certificate has another name".to_owned(),
            "give the name that all certificates have with --redis-tls-server-name",
        ),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => (
            "its certificate has no name (subjectAltName); a common name (CN) does not count"
                .to_owned(),
            "make it anew with subjectAltName=DNS:NAME and give --redis-tls-server-name NAME; or put this \
             certificate itself into --redis-ca, which is then trusted under any name",
        ),
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => (
            "it shows the certificate of a CA (CA:TRUE), not one of a server".to_owned(),
            "put this certificate itself into --redis-ca, or give Redis one with CA:FALSE",
        ),
        CertificateError::Other(other) if format!("{other:?}").contains("CertVersion") => (
            "its certificate has no extensions (X.509 version 1), so no name".to_owned(),
            "make it anew with subjectAltName=DNS:NAME: `openssl x509 -req` takes that with -extfile",
        ),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let presented = presented.iter().take(4).map(|name| name.chars().take(100).collect());
            let presented: Vec<String> = presented.collect();
            let presented = presented.join(", ");
            (
                format!("its certificate is not for {}, but for {presented}", expected.to_str()),
                "give a name that the certificates of all servers have with --redis-tls-server-name",
            )
        }
        other => (
            format!("its certificate is not accepted: {other:?}").chars().take(200).collect(),
            "give Redis a certificate for servers, signed by a CA of --redis-ca",
        ),
    };
    TlsRefusal { description, advice }
}
