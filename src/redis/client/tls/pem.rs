//! Reads certificates and keys from PEM files, however an editor has saved them. Errors name the file and the line, and
//! never contain any of the content.

use std::path::Path;

use hive_secrets::text::{BYTE_ORDER_MARK, DecodedText, numbered_lines};
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::CredentialsError;

const PEM_BEGIN: &str = "-----BEGIN";
const BROKEN_PEM_MESSAGE: &str = "is broken: a line is missing or damaged";

/// A PEM file.
#[derive(Clone, Copy)]
pub(crate) struct PemFile<'a> {
    pub flag: &'static str,
    pub path: &'a Path,
    pub bytes: &'a [u8],
}

/// A part of a file, from one `BEGIN` line to the next.
struct PemBlock {
    line: usize,
    text: Zeroizing<String>,
}

impl PemFile<'_> {
    /// An error that concerns the whole file. `what` follows its name.
    pub(super) fn error(&self, message: &str) -> CredentialsError {
        CredentialsError::new(self.flag, format!("{} {message}", self.path.display()))
    }

    /// An error in the certificate or the key that begins in this line.
    pub(super) fn error_at(&self, line: usize, kind: &str, message: &str) -> CredentialsError {
        let path = self.path.display();
        CredentialsError::new(self.flag, format!("the {kind} in line {line} of {path} {message}"))
    }

    /// All certificates, each with its line: at least one.
    pub(super) fn certificates(
        &self,
    ) -> Result<Vec<(usize, CertificateDer<'static>)>, CredentialsError> {
        let mut certificates = Vec::new();
        for PemBlock { line, text } in self.blocks() {
            match CertificateDer::from_pem_slice(text.as_bytes()) {
                Ok(certificate) => certificates.push((line, certificate)),
                // A file may hold the key too.
                Err(Error::NoItemsFound) => {}
                Err(_) => return Err(self.error_at(line, "certificate", BROKEN_PEM_MESSAGE)),
            }
        }
        if certificates.is_empty() {
            return Err(self.missing_error("certificate"));
        }
        Ok(certificates)
    }

    /// The first private key.
    pub(super) fn private_key(
        &self,
    ) -> Result<Zeroizing<PrivateKeyDer<'static>>, CredentialsError> {
        for PemBlock { line, text } in self.blocks() {
            if text.lines().take(2).any(|header| header.contains("ENCRYPTED")) {
                let message = "is encrypted: remove its passphrase with `openssl pkey`";
                return Err(self.error_at(line, "key", message));
            }
            match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
                Ok(key) => return Ok(Zeroizing::new(key)),
                Err(Error::NoItemsFound) => {}
                Err(_) => return Err(self.error_at(line, "key", BROKEN_PEM_MESSAGE)),
            }
        }
        Err(self.missing_error("unencrypted private key"))
    }

    fn missing_error(&self, kind: &str) -> CredentialsError {
        CredentialsError::new(
            self.flag,
            format!("there is no {kind} in {} (PEM)", self.path.display()),
        )
    }

    /// The blocks without indentation and byte-order marks: files that were joined have a mark in the middle.
    fn blocks(&self) -> Vec<PemBlock> {
        let content = match DecodedText::decode(self.bytes) {
            Ok(text) => text.content,
            // Comments outside of the blocks may have any encoding.
            Err(_) => Zeroizing::new(String::from_utf8_lossy(self.bytes).into_owned()),
        };
        let is_padding = |c: char| c.is_whitespace() || c == BYTE_ORDER_MARK;
        let numbered_lines: Vec<_> = numbered_lines(&content)
            .map(|(number, line)| (number, line.trim_matches(is_padding)))
            .collect();
        let groups = numbered_lines.chunk_by(|_, (_, next)| !next.starts_with(PEM_BEGIN));
        let block = |group: &[(usize, &str)]| {
            let (line, _) = group.first().filter(|(_, first)| first.starts_with(PEM_BEGIN))?;
            // A buffer that does not grow leaves no copies in memory.
            let size = group.iter().map(|(_, text)| text.len() + 1).sum();
            let mut text = Zeroizing::new(String::with_capacity(size));
            text.extend(group.iter().flat_map(|(_, text)| [*text, "\n"]));
            Some(PemBlock { line: *line, text })
        };
        groups.filter_map(block).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pem(bytes: &[u8]) -> PemFile<'_> {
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
            let certificates = pem(bytes).certificates()?.into_iter().map(|(_, der)| der.to_vec());
            let key = pem(bytes).private_key()?.secret_der().to_vec();
            Ok::<_, CredentialsError>((certificates.collect::<Vec<_>>(), key))
        };
        let expected = read(text.as_bytes()).expect("the plain file");
        assert_eq!(expected.0.len(), 2);
        let windows = format!("{BYTE_ORDER_MARK}{}", text.replace('\n', "\r\n"));
        let indented = format!("  {}", text.replace('\n', " \n\t "));
        let forms: [(&str, Vec<u8>); 9] = [
            ("a mark and CRLF", windows.clone().into()),
            ("UTF-16 LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            ("UTF-16 BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
            ("CR", text.replace('\n', "\r").into()),
            ("indented", indented.clone().into()),
            ("no last line end", text.trim_end().into()),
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
            |text: &str| pem(text.as_bytes()).certificates().expect_err("refused").problem;
        let key_error =
            |text: &str| pem(text.as_bytes()).private_key().expect_err("refused").problem;
        let broken =
            |kind| format!("the {kind} in line {next} of /tls/file.pem {BROKEN_PEM_MESSAGE}");
        let damaged = certificate.replacen("\nM", "\n?", 1);
        assert_eq!(ca_error(&format!("{certificate}{damaged}")), broken("certificate"));
        assert_eq!(ca_error(&format!("{certificate}{}", cut(&certificate))), broken("certificate"));
        assert_eq!(key_error(&format!("{certificate}{}", cut(&key))), broken("key"));
        assert_eq!(ca_error(&key), "there is no certificate in /tls/file.pem (PEM)");
        assert_eq!(key_error(""), "there is no unencrypted private key in /tls/file.pem (PEM)");
        let encrypted = key_error(&key.replace("PRIVATE", "ENCRYPTED PRIVATE"));
        assert!(encrypted.starts_with("the key in line 1 of /tls/file.pem is encrypted"));
    }
}
