//! TLS to Redis: the client configuration, PEM files, the expiry dates of certificates, and
//! explanations of failed handshakes.
//!
//! Only the certificates in `--redis-ca`, and certificates signed by them, are trusted. The CA
//! store of the system is not, because a hive uses a private CA. Sessions are not resumed, so that
//! every connection checks the current certificates.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use hive_resp::REPLICATION_ALPN;
use hive_secrets::file_encoding::{BYTE_ORDER_MARK, DecodedText, numbered_lines};
use hive_status::parse_compact_utc;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::ring::default_provider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error,
    InconsistentKeys, RootCertStore, SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use zeroize::Zeroizing;

const PEM_BEGIN: &str = "-----BEGIN";
const BROKEN_PEM_MESSAGE: &str = "is broken: a line or a line end is missing or damaged";
/// The keys with which rustls can sign.
const KEY_KINDS: &str = "RSA of 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";
/// What people give in place of a PEM certificate or key, by a part of its first line, and the cure.
const OTHER_FORMATS: [(&str, &str); 5] = [
    ("LS0tLS1CRUdJT", "it is base64, as a Secret shows it: decode it with `base64 -d`"),
    ("BEGIN TRUSTED CERT", "it has trust settings: remove them with `openssl x509 -in FILE`"),
    ("BEGIN PKCS7", "it is PKCS #7: convert it with `openssl pkcs7 -print_certs -in FILE`"),
    ("CERTIFICATE REQUEST", "it is a request: give the certificate that the CA has made of it"),
    ("BEGIN OPENSSH", "it is a key of SSH: convert it with `ssh-keygen -p -m PKCS8 -f FILE`"),
];

/// A certificate that expires within this time is reported.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(14 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 86_400;

const TAG_SEQUENCE: u8 = 0x30;
const TAG_UTC_TIME: u8 = 0x17;
const TAG_GENERALIZED_TIME: u8 = 0x18;
/// The DER tag of the version field, which a certificate of X.509 version 1 lacks.
const TAG_VERSION: u8 = 0xa0;

/// The start of the explanation when a server answers a TLS handshake in plain text. The proxy of a
/// hive without a master does that, because it has no certificate.
pub const NO_TLS_MESSAGE: &str = "it does not speak TLS on this port";

/// The content of the TLS files, before it is parsed.
pub(super) struct TlsMaterial<'a> {
    /// `--redis-ca`: one or more certificates.
    pub ca: PemFile<'a>,
    /// `--redis-cert` (the chain, starting with the client certificate) and `--redis-key`.
    pub pair: Option<(PemFile<'a>, PemFile<'a>)>,
    /// `--redis-tls-server-name`
    pub server_name: Option<&'a str>,
    /// The server is the source of an import, and may be behind the proxy of another hive.
    pub is_external: bool,
}

/// An error in a password or TLS file. It never quotes the content of the file.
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

/// What decides the advice after a failed handshake, besides the error.
#[derive(Clone, Copy, Default)]
pub(crate) struct TlsContext {
    /// The server is the source of an import.
    is_external: bool,
    /// The CA file lacks the issuer of one of its certificates. rustls trusts an intermediate CA by
    /// itself, but OpenSSL in a Redis with the same file needs the root.
    pub lacks_root: bool,
}

/// The TLS configuration for connections.
#[derive(Clone)]
pub(crate) struct RedisTls {
    connector: TlsConnector,
    server_name: Option<ServerName<'static>>,
    pub context: TlsContext,
    /// Validity of the CA certificate that expires last.
    pub ca_validity: Option<CertificateValidity>,
    /// Validity of the client certificate.
    pub client_validity: Option<CertificateValidity>,
}

impl RedisTls {
    /// Parses the files and builds the client configuration.
    ///
    /// # Errors
    ///
    /// The first error in each file.
    pub(super) fn new(material: &TlsMaterial<'_>) -> Result<RedisTls, Vec<CredentialsError>> {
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
        let lacks_root = lacks_issuer(&verifier.pinned);
        let mut config = client_config(verifier, client_cert)
            .map_err(|error| vec![material.ca.error(&unusable_message(&error))])?;
        if material.is_external {
            // Redis ignores these names. A load balancer that ends TLS may refuse a client whose
            // names are all unknown to it, so the second is the one that it assumes by default.
            config.alpn_protocols = vec![REPLICATION_ALPN.to_vec(), b"http/1.1".to_vec()];
        }
        let server_name = server_name.and_then(Result::ok);
        Ok(RedisTls {
            connector: TlsConnector::from(Arc::new(config)),
            server_name,
            context: TlsContext { is_external: material.is_external, lacks_root },
            ca_validity,
            client_validity,
        })
    }

    /// Performs the TLS handshake with the Redis at `host`. Returns the dates of its certificate.
    /// Has no time limit.
    ///
    /// # Errors
    ///
    /// An error of the socket, or a TLS error, which [`explain_tls_error`] explains.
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

/// Builds the verifier from `--redis-ca`. Also returns the validity of the certificate that expires
/// last.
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
    let provider = Arc::new(default_provider());
    let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
    let webpki = webpki.map_err(|error| file.error(&unusable_message(&error)))?;
    Ok((RedisCertVerifier { pinned, webpki }, longest_validity))
}

/// Loads the client certificate and its key, and passes the errors of both files to `record_error`.
/// The key is parsed here, because [`ClientConfig`] would keep a copy of its bytes.
fn load_client_certificate(
    chain: &PemFile<'_>,
    key: &PemFile<'_>,
    mut record_error: impl FnMut(CredentialsError),
) -> Option<CertifiedKey> {
    let certificates = chain.certificates().map_err(&mut record_error);
    let signer = key.private_key().and_then(|der| {
        let message = format!("has a kind of key that cannot be used: make one with {KEY_KINDS}");
        any_supported_type(&der).map_err(|_| key.error(&message))
    });
    let signer = signer.map_err(&mut record_error).ok()?;
    let client_cert =
        CertifiedKey::new(certificates.ok()?.into_iter().map(|(_, der)| der).collect(), signer);
    record_error(match client_cert.keys_match() {
        // For some kinds of keys, rustls cannot check whether they match the certificate.
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {
            return Some(client_cert);
        }
        Err(Error::InconsistentKeys(_)) => {
            let is_chain = client_cert.cert.len() > 1;
            let order = if is_chain { ", which has to come before those of its CAs" } else { "" };
            let path = chain.path.display();
            key.error(&format!("does not belong to the certificate in {path}{order}"))
        }
        Err(other) if format!("{other:?}").contains("CertVersion") => chain.error(
            "has no extensions (X.509 version 1): make it anew with subjectAltName=DNS:NAME, which \
             `openssl x509 -req` takes with -extfile",
        ),
        Err(other) => chain.error(&unusable_message(&other)),
    });
    None
}

/// Whether one of these certificates was issued by a CA that is not among them.
fn lacks_issuer(certificates: &[CertificateDer<'_>]) -> bool {
    let names: Vec<_> = certificates.iter().filter_map(|der| issuer_and_subject(der)).collect();
    names.iter().any(|(issuer, _)| names.iter().all(|(_, subject)| subject != issuer))
}

fn issuer_and_subject(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (issuer, rest) = expect_der_element(fields_from_issuer(der)?, TAG_SEQUENCE)?;
    let (subject, _) = expect_der_element(skip_der_element(rest)?, TAG_SEQUENCE)?;
    Some((issuer, subject))
}

/// The fields of a DER certificate, beginning with the issuer, the dates and the subject.
fn fields_from_issuer(der: &[u8]) -> Option<&[u8]> {
    let (certificate, _) = expect_der_element(der, TAG_SEQUENCE)?;
    let (mut fields, _) = expect_der_element(certificate, TAG_SEQUENCE)?;
    if fields.first() == Some(&TAG_VERSION) {
        fields = expect_der_element(fields, TAG_VERSION)?.1;
    }
    // Skip the serial number and the signature algorithm.
    skip_der_element(skip_der_element(fields)?)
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
        // rustls calls every custom verifier dangerous. This verifier only decides about the
        // certificates that are themselves in `--redis-ca`, and leaves all others to rustls.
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

/// Trusts a certificate that a CA in `--redis-ca` has signed for the server's name, or that is
/// itself in that file.
///
/// A certificate that is itself in the file is meant for setups with one self-signed certificate.
/// The server proves that it has the key, so the names and the CA flag of such a certificate are
/// not checked.
#[derive(Debug)]
struct RedisCertVerifier {
    pinned: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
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

/// A PEM file, in whichever encoding an editor has saved it. Errors name the file and the line, and
/// never quote the content.
#[derive(Clone, Copy)]
pub(super) struct PemFile<'a> {
    pub flag: &'static str,
    pub path: &'a Path,
    pub bytes: &'a [u8],
}

impl PemFile<'_> {
    /// An error that concerns the whole file. `message` follows the file's path.
    fn error(&self, message: &str) -> CredentialsError {
        CredentialsError::new(self.flag, format!("{} {message}", self.path.display()))
    }

    /// An error in the certificate or the key that begins in this line.
    fn error_at(&self, line: usize, kind: &str, message: &str) -> CredentialsError {
        let path = self.path.display();
        CredentialsError::new(self.flag, format!("the {kind} in line {line} of {path} {message}"))
    }

    /// All certificates, each with the number of its first line. A file without any is an error.
    fn certificates(&self) -> Result<Vec<(usize, CertificateDer<'static>)>, CredentialsError> {
        let mut certificates = Vec::new();
        for PemBlock { line, text } in self.blocks() {
            match CertificateDer::from_pem_slice(text.as_bytes()) {
                Ok(certificate) => certificates.push((line, certificate)),
                // The block is not a certificate: one file may hold the key too.
                Err(pem::Error::NoItemsFound) => {}
                Err(_) => return Err(self.error_at(line, "certificate", BROKEN_PEM_MESSAGE)),
            }
        }
        if certificates.is_empty() {
            return Err(self.missing_error("certificate"));
        }
        Ok(certificates)
    }

    /// Returns the first private key in the file.
    fn private_key(&self) -> Result<Zeroizing<PrivateKeyDer<'static>>, CredentialsError> {
        for PemBlock { line, text } in self.blocks() {
            if text.lines().take(2).any(|header| header.contains("ENCRYPTED")) {
                let message = "is encrypted: remove its passphrase with `openssl pkey`";
                return Err(self.error_at(line, "key", message));
            }
            match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
                Ok(key) => return Ok(Zeroizing::new(key)),
                Err(pem::Error::NoItemsFound) => {}
                Err(_) => return Err(self.error_at(line, "key", BROKEN_PEM_MESSAGE)),
            }
        }
        Err(self.missing_error("unencrypted private key"))
    }

    fn missing_error(&self, kind: &str) -> CredentialsError {
        let first_line = self.bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let has = |part: &str| first_line.windows(part.len()).any(|it| it == part.as_bytes());
        let cure = match self.bytes {
            [TAG_SEQUENCE, 0x80..=0x83, ..] => Some(
                "it is binary: convert DER with `openssl x509` or `openssl pkey`, and PKCS #12 with \
                 `openssl pkcs12 -nodes`",
            ),
            _ => OTHER_FORMATS.iter().find(|(part, _)| has(part)).map(|(_, cure)| *cure),
        };
        let cure = cure.map(|cure| format!("; {cure}")).unwrap_or_default();
        let path = self.path.display();
        CredentialsError::new(self.flag, format!("there is no {kind} in {path} (PEM){cure}"))
    }

    /// The PEM blocks of the file, without indentation and byte-order marks. A file that was
    /// concatenated from several files can have a byte-order mark in the middle, or lack a line end.
    fn blocks(&self) -> Vec<PemBlock> {
        let content = match DecodedText::decode(self.bytes) {
            Ok(text) => text.content,
            // The text between the blocks may have any encoding, so invalid bytes are no error.
            Err(_) => Zeroizing::new(String::from_utf8_lossy(self.bytes).into_owned()),
        };
        let is_padding = |c: char| c.is_whitespace() || c == BYTE_ORDER_MARK;
        let numbered_lines: Vec<_> = numbered_lines(&content)
            .flat_map(|(number, line)| {
                let next_file = line.find(PEM_BEGIN).filter(|_| line.contains("-----END"));
                let (first, second) = line.split_at(next_file.unwrap_or(0));
                [first, second].map(|part| (number, part.trim_matches(is_padding)))
            })
            .filter(|(_, line)| !line.is_empty())
            .collect();
        let groups = numbered_lines.chunk_by(|_, (_, next)| !next.starts_with(PEM_BEGIN));
        let block = |group: &[(usize, &str)]| {
            let (line, _) = group.first().filter(|(_, first)| first.starts_with(PEM_BEGIN))?;
            // Reserve the exact size: a buffer that grows would leave copies of the key in memory.
            let size = group.iter().map(|(_, text)| text.len() + 1).sum();
            let mut text = Zeroizing::new(String::with_capacity(size));
            text.extend(group.iter().flat_map(|(_, text)| [*text, "\n"]));
            Some(PemBlock { line: *line, text })
        };
        groups.filter_map(block).collect()
    }
}

/// A part of a file, from one `BEGIN` line to the next.
struct PemBlock {
    line: usize,
    text: Zeroizing<String>,
}

/// The validity period of a certificate, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateValidity {
    /// The last valid second. It is the first field, so that the certificate that expires earlier
    /// sorts first.
    pub not_after: u64,
    /// The first valid second.
    pub not_before: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateStatus {
    /// The certificate becomes valid in this many seconds.
    NotYetValid(u64),
    /// The certificate expires in this many seconds.
    Valid(u64),
    /// The certificate expired this many seconds ago.
    Expired(u64),
}

impl CertificateValidity {
    /// Parses only the two dates of a DER certificate, without verifying it. Returns `None` if it
    /// is malformed.
    pub fn parse(der: &[u8]) -> Option<CertificateValidity> {
        let fields = skip_der_element(fields_from_issuer(der)?)?;
        let (dates, _) = expect_der_element(fields, TAG_SEQUENCE)?;
        let (not_before, rest) = parse_der_time(dates)?;
        let (not_after, _) = parse_der_time(rest)?;
        Some(CertificateValidity { not_after, not_before })
    }

    pub fn status(&self, now: SystemTime) -> CertificateStatus {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if now < self.not_before {
            CertificateStatus::NotYetValid(self.not_before - now)
        } else if now > self.not_after {
            CertificateStatus::Expired(now - self.not_after)
        } else {
            CertificateStatus::Valid(self.not_after - now)
        }
    }

    /// Whether the certificate is not valid, or expires within [`EXPIRY_WARNING_PERIOD`].
    pub fn needs_warning(&self, now: SystemTime) -> bool {
        match self.status(now) {
            CertificateStatus::Valid(remaining) => remaining <= EXPIRY_WARNING_PERIOD.as_secs(),
            CertificateStatus::NotYetValid(_) | CertificateStatus::Expired(_) => true,
        }
    }
}

impl fmt::Display for CertificateStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CertificateStatus::NotYetValid(seconds) => {
                write!(f, "is valid only in {}", HumanSeconds(*seconds))
            }
            CertificateStatus::Valid(seconds) => write!(f, "expires in {}", HumanSeconds(*seconds)),
            CertificateStatus::Expired(seconds) => {
                write!(f, "expired {} ago", HumanSeconds(*seconds))
            }
        }
    }
}

/// Formats seconds as seconds, minutes, hours or days.
struct HumanSeconds(u64);

impl fmt::Display for HumanSeconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            seconds @ ..120 => write!(f, "{seconds} s"),
            seconds @ ..7_200 => write!(f, "{} minutes", seconds / 60),
            seconds @ ..172_800 => write!(f, "{} hours", seconds / 3_600),
            seconds => write!(f, "{} days", seconds / SECONDS_PER_DAY),
        }
    }
}

/// Returns the content of the first DER element, which must have this tag, and the bytes after the
/// element.
fn expect_der_element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (actual_tag, content, rest) = parse_der_element(der)?;
    (actual_tag == tag).then_some((content, rest))
}

fn skip_der_element(der: &[u8]) -> Option<&[u8]> {
    Some(parse_der_element(der)?.2)
}

/// Returns the tag and the content of the first DER element, and the bytes after the element.
fn parse_der_element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        // Three bytes of length are enough for 16 MiB. No certificate is larger.
        0x81..=0x83 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// Parses `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ` into seconds since the Unix epoch. Also returns the
/// bytes after the element.
fn parse_der_time(der: &[u8]) -> Option<(u64, &[u8])> {
    let (tag, text, rest) = parse_der_element(der)?;
    let text = std::str::from_utf8(text).ok()?;
    let century = match tag {
        TAG_UTC_TIME if text < "5" => "20",
        TAG_UTC_TIME => "19",
        TAG_GENERALIZED_TIME => "",
        _ => return None,
    };
    let text = format!("{century}{text}");
    let (day, time) = text.split_at_checked(8)?;
    // Dates before the epoch count as the epoch.
    let before_epoch = day.get(..4)?.parse::<u64>().ok()? < 1970;
    let seconds = if before_epoch { 0 } else { parse_compact_utc(&format!("{day}T{time}"))? };
    Some((seconds, rest))
}

/// Explains why a TLS connection to a Redis failed and how to fix it. Returns `None` if the error
/// is not a TLS error.
pub(super) fn explain_tls_error(error: &io::Error, context: TlsContext) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let (description, advice) = describe_tls_error(error, context.lacks_root);
    if !context.is_external {
        return Some(format!("{description}: {advice}"));
    }
    // The flags of the node do not apply to the source of an import.
    let advice = match error {
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            "write a name of that certificate in the address; or add the certificate itself to \
             --ca-file, which is then trusted under any name"
        }
        Error::InvalidMessage(_) => "write redis:// in the address, or name its port for TLS",
        _ if advice.contains("--redis-cert") => {
            "run CONFIG SET tls-auth-clients no there, or import from a port without TLS. Only a \
             hive with TLS has a certificate to show, whose CA that server must trust"
        }
        _ => advice,
    };
    Some(format!("{description}: {advice}").replace("--redis-ca", "--ca-file"))
}

/// What has failed, and the advice for a Redis of the hive.
fn describe_tls_error(error: &Error, lacks_root: bool) -> (String, &'static str) {
    let refusal = |description: &str, advice: &'static str| (description.to_owned(), advice);
    match error {
        Error::InvalidCertificate(cause) => explain_certificate_error(cause),
        Error::AlertReceived(AlertDescription::CertificateRequired) => refusal(
            "it demands a certificate of its clients",
            "give --redis-cert and --redis-key, signed by a CA in the tls-ca-cert-file of Redis",
        ),
        Error::AlertReceived(AlertDescription::UnknownCA) if lacks_root => refusal(
            "it refuses the certificate of this hive, and --redis-ca has no root for one of its CAs",
            "Redis needs the whole chain, so add the root CA to its tls-ca-cert-file. Then it can \
             verify --redis-cert",
        ),
        Error::AlertReceived(AlertDescription::UnsupportedCertificate) => refusal(
            "it refuses the certificate of this hive, which is not made for clients",
            "make --redis-cert anew with extendedKeyUsage=serverAuth,clientAuth (`client auth` in \
             cert-manager), and with digitalSignature if it has a keyUsage",
        ),
        Error::AlertReceived(AlertDescription::CertificateExpired) => refusal(
            "it refuses the certificate of this hive, because that or one of its CAs has expired",
            "renew --redis-cert",
        ),
        Error::AlertReceived(AlertDescription::HandshakeFailure) => refusal(
            &format!("it wants a certificate of this hive, or its own key is not {KEY_KINDS}"),
            "give --redis-cert and --redis-key, and check the key and the tls-ciphers of Redis",
        ),
        // The server has rejected the client certificate. With TLS 1.2 it also sends one of these
        // alerts if the client has no certificate.
        Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied),
        ) => refusal(
            &format!("it refuses the certificate of this hive, or wants one ({alert:?})"),
            "give --redis-cert and --redis-key that are valid and signed by a CA in the \
                   tls-ca-cert-file of Redis",
        ),
        Error::InvalidMessage(_) => refusal(
            NO_TLS_MESSAGE,
            "start Redis with --tls-port for this port, or leave out --redis-tls",
        ),
        other => refusal(
            &format!("TLS fails: {other}"),
            "look at the log of Redis, and at its tls-protocols and tls-ciphers",
        ),
    }
}

/// Why the certificate of a Redis is not trusted.
fn explain_certificate_error(cause: &CertificateError) -> (String, &'static str) {
    match cause {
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
            "give the CA that signed the certificate of Redis with --redis-ca. If that is an \
             intermediate CA, append it to the tls-cert-file of Redis instead",
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => (
            "its certificate is not made for servers".to_owned(),
            "make it anew with extendedKeyUsage=serverAuth,clientAuth (`server auth` in cert-manager)",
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pem_file(bytes: &[u8]) -> PemFile<'_> {
        PemFile { flag: "--redis-ca", path: Path::new("/tls/file.pem"), bytes }
    }

    /// A certificate and its key.
    fn generate_pair() -> (String, String) {
        let generated = rcgen::generate_simple_self_signed(Vec::new()).expect("a certificate");
        (generated.cert.pem(), generated.signing_key.serialize_pem())
    }

    #[test]
    fn every_way_to_save_a_file_is_read_alike() {
        let ((first, key), (second, _)) = (generate_pair(), generate_pair());
        let text = format!("{first}{second}{key}");
        let read = |bytes: &[u8]| {
            let certificates =
                pem_file(bytes).certificates()?.into_iter().map(|(_, der)| der.to_vec());
            let key = pem_file(bytes).private_key()?.secret_der().to_vec();
            Ok::<_, CredentialsError>((certificates.collect::<Vec<_>>(), key))
        };
        let expected = read(text.as_bytes()).expect("the plain file");
        assert_eq!(expected.0.len(), 2);
        let windows = format!("{BYTE_ORDER_MARK}{}", text.replace('\n', "\r\n"));
        let indented = format!("  {}", text.replace('\n', " \n\t "));
        let forms: [(&str, Vec<u8>); 10] = [
            ("a mark and CRLF", windows.clone().into()),
            ("UTF-16 LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            ("UTF-16 BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
            ("CR", text.replace('\n', "\r").into()),
            ("indented", indented.clone().into()),
            ("no last line end", text.trim_end().into()),
            ("joined without line ends", text.replace("-\n-", "--").into()),
            ("empty lines", text.replace('\n', "\n\n").into()),
            (
                "joined files with marks",
                format!("{BYTE_ORDER_MARK}{first}{BYTE_ORDER_MARK}{second}{BYTE_ORDER_MARK}{key}")
                    .into(),
            ),
            ("a comment in Latin-1", [b"# M\xfcller\n", indented.as_bytes()].concat()),
        ];
        for (form, bytes) in forms {
            assert_eq!(read(&bytes).as_ref(), Ok(&expected), "{form}");
        }
    }

    #[test]
    fn errors_name_the_file_and_the_line() {
        let (certificate, key) = generate_pair();
        let next = certificate.lines().count() + 1;
        let cut = |text: &str| text.lines().take(2).flat_map(|it| [it, "\n"]).collect::<String>();
        let ca_error =
            |text: &str| pem_file(text.as_bytes()).certificates().expect_err("refused").problem;
        let key_error =
            |text: &str| pem_file(text.as_bytes()).private_key().expect_err("refused").problem;
        let damaged = certificate.replacen("\nM", "\n?", 1);
        let der = pem_file(certificate.as_bytes()).certificates().expect("valid").remove(0).1;
        let texts = [
            ca_error(&format!("{certificate}{damaged}")),
            ca_error(&format!("{certificate}{}", cut(&certificate))),
            key_error(&format!("{certificate}{}", cut(&key))),
            ca_error(&key),
            key_error(""),
            ca_error("LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCg=="),
            ca_error(&certificate.replace("CERTIFICATE", "PKCS7")),
            pem_file(&der).certificates().expect_err("refused").problem,
            key_error(&key.replace("PRIVATE", "ENCRYPTED PRIVATE")),
        ];
        insta::assert_snapshot!(texts.join("\n").replace(&format!(" {next} "), " NEXT "));
    }

    fn parse_time(text: &str) -> Option<u64> {
        let tag = if text.len() == 13 { TAG_UTC_TIME } else { TAG_GENERALIZED_TIME };
        let mut der = vec![tag, u8::try_from(text.len()).expect("a length of one byte")];
        der.extend_from_slice(text.as_bytes());
        parse_der_time(&der).map(|(at, _)| at)
    }

    /// The expected values were checked with `date -u -d @SECONDS`.
    #[test]
    fn dates_are_seconds() {
        assert_eq!(parse_time("700101000000Z"), Some(0));
        assert_eq!(parse_time("000229000000Z"), Some(951_782_400));
        assert_eq!(parse_time("241231235959Z"), Some(1_735_689_599));
        assert_eq!(parse_time("21000301000000Z"), Some(4_107_542_400));
        assert_eq!(parse_time("19500101000000Z"), Some(0));
        for bad in
            ["2412312359Z", "241331000000Z", "24123100000xZ", "2412310000000", "é41231000000Z"]
        {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }

    #[test]
    fn the_dates_of_a_certificate_are_found() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(vec!["redis".to_owned()]).expect("a name");
        params.not_before = rcgen::date_time_ymd(2024, 2, 29);
        params.not_after = rcgen::date_time_ymd(2060, 1, 1);
        let certificate = params.self_signed(&key).expect("a certificate");
        let der = certificate.der();
        let expected = CertificateValidity { not_before: 1_709_164_800, not_after: 2_840_140_800 };
        assert_eq!(CertificateValidity::parse(der), Some(expected));
        for length in 0..der.len().min(200) {
            // A truncated certificate is refused, without a panic.
            assert_eq!(CertificateValidity::parse(&der[..length]), None);
        }
        for at in 0..200 {
            let mut corrupted = der.to_vec();
            corrupted[at] ^= 0xff;
            let _ = CertificateValidity::parse(&corrupted);
        }
    }

    #[test]
    fn a_certificate_that_expires_soon_needs_a_warning() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let validity = CertificateValidity {
            not_before: 10 * SECONDS_PER_DAY,
            not_after: 100 * SECONDS_PER_DAY,
        };
        assert!(validity.needs_warning(at(9 * SECONDS_PER_DAY)));
        assert!(!validity.needs_warning(at(85 * SECONDS_PER_DAY)));
        assert!(validity.needs_warning(at(87 * SECONDS_PER_DAY)));
        let times = [87 * SECONDS_PER_DAY, 101 * SECONDS_PER_DAY, 10 * SECONDS_PER_DAY - 90];
        insta::assert_snapshot!(times.map(|it| validity.status(at(it)).to_string()).join("\n"));
    }
}
