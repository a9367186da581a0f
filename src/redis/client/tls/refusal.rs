//! Explains why TLS connections to a Redis fail.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// What is seen where the answer to a TLS handshake is plain text. The sidecars of a hive answer so without a master,
/// because they have no certificate.
pub const NO_TLS: &str = "it does not speak TLS on this port";

/// Why a TLS connection to a Redis failed, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// What happened, as a part of a sentence about that Redis.
    pub seen: String,
    /// How to fix it.
    pub cure: &'static str,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.seen, self.cure)
    }
}

/// The explanation of an error of a TLS connection; `None` if it is not a TLS error.
pub fn explain(error: &io::Error) -> Option<Refusal> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let told = |seen: &str, cure| Some(Refusal { seen: seen.to_owned(), cure });
    match error {
        Error::InvalidCertificate(why) => Some(distrust(why)),
        Error::AlertReceived(AlertDescription::CertificateRequired) => told(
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
        ) => Some(Refusal {
            seen: format!("it refuses the certificate of this hive, or wants one ({alert:?})"),
            cure: "give --redis-cert and --redis-key that are valid and signed by a CA in the \
                   tls-ca-cert-file of Redis",
        }),
        Error::InvalidMessage(_) => {
            told(NO_TLS, "start Redis with --tls-port for this port, or leave out --redis-tls")
        }
        other => Some(Refusal {
            seen: format!("TLS fails: {other}"),
            cure: "look at the log of Redis, and at its tls-protocols and tls-ciphers",
        }),
    }
}

/// Why the certificate of a Redis is not trusted.
fn distrust(why: &CertificateError) -> Refusal {
    let (seen, cure) = match why {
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
    Refusal { seen, cure }
}
