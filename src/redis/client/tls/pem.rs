//! Reads certificates and keys from PEM files, however an editor has saved them. Errors name the file and the line, and
//! never contain any of the content.

use std::path::Path;

use hive_secrets::text::{MARK, Text, lines};
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::AccessError;

const BEGIN: &str = "-----BEGIN";
const BROKEN: &str = "is broken: a line is missing or damaged";

/// A PEM file.
#[derive(Clone, Copy)]
pub(crate) struct Pem<'a> {
    pub flag: &'static str,
    pub path: &'a Path,
    pub bytes: &'a [u8],
}

/// A part of a file, from one `BEGIN` line to the next.
struct Block {
    line: usize,
    text: Zeroizing<String>,
}

impl Pem<'_> {
    /// An error that concerns the whole file. `what` follows its name.
    pub(super) fn error(&self, what: &str) -> AccessError {
        AccessError::new(self.flag, format!("{} {what}", self.path.display()))
    }

    /// An error in the certificate or the key that begins in this line.
    pub(super) fn error_at(&self, line: usize, thing: &str, what: &str) -> AccessError {
        let path = self.path.display();
        AccessError::new(self.flag, format!("the {thing} in line {line} of {path} {what}"))
    }

    /// All certificates, each with its line: at least one.
    pub(super) fn certificates(
        &self,
    ) -> Result<Vec<(usize, CertificateDer<'static>)>, AccessError> {
        let mut all = Vec::new();
        for Block { line, text } in self.blocks() {
            match CertificateDer::from_pem_slice(text.as_bytes()) {
                Ok(certificate) => all.push((line, certificate)),
                // A file may hold the key too.
                Err(Error::NoItemsFound) => {}
                Err(_) => return Err(self.error_at(line, "certificate", BROKEN)),
            }
        }
        if all.is_empty() {
            return Err(self.lacks("certificate"));
        }
        Ok(all)
    }

    /// The first private key.
    pub(super) fn key(&self) -> Result<Zeroizing<PrivateKeyDer<'static>>, AccessError> {
        for Block { line, text } in self.blocks() {
            if text.lines().take(2).any(|header| header.contains("ENCRYPTED")) {
                let what = "is encrypted: remove its passphrase with `openssl pkey`";
                return Err(self.error_at(line, "key", what));
            }
            match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
                Ok(key) => return Ok(Zeroizing::new(key)),
                Err(Error::NoItemsFound) => {}
                Err(_) => return Err(self.error_at(line, "key", BROKEN)),
            }
        }
        Err(self.lacks("unencrypted private key"))
    }

    fn lacks(&self, thing: &str) -> AccessError {
        AccessError::new(self.flag, format!("there is no {thing} in {} (PEM)", self.path.display()))
    }

    /// The blocks without indentation and byte-order marks: files that were joined have a mark in the middle.
    fn blocks(&self) -> Vec<Block> {
        let content = match Text::read(self.bytes) {
            Ok(text) => text.content,
            // Comments outside of the blocks may have any encoding.
            Err(_) => Zeroizing::new(String::from_utf8_lossy(self.bytes).into_owned()),
        };
        let is_blank = |c: char| c.is_whitespace() || c == MARK;
        let all: Vec<_> =
            lines(&content).map(|(number, line)| (number, line.trim_matches(is_blank))).collect();
        let parts = all.chunk_by(|_, (_, next)| !next.starts_with(BEGIN));
        let block = |part: &[(usize, &str)]| {
            let (line, _) = part.first().filter(|(_, first)| first.starts_with(BEGIN))?;
            // A buffer that does not grow leaves no copies in memory.
            let size = part.iter().map(|(_, text)| text.len() + 1).sum();
            let mut text = Zeroizing::new(String::with_capacity(size));
            text.extend(part.iter().flat_map(|(_, text)| [*text, "\n"]));
            Some(Block { line: *line, text })
        };
        parts.filter_map(block).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pem(bytes: &[u8]) -> Pem<'_> {
        Pem { flag: "--redis-ca", path: Path::new("/tls/file.pem"), bytes }
    }

    /// A certificate and its key.
    fn pair() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(Vec::new()).expect("a certificate");
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn every_way_to_save_a_file_is_read_alike() {
        let ((first, key), (second, _)) = (pair(), pair());
        let text = format!("{first}{second}{key}");
        let read = |bytes: &[u8]| {
            let certificates = pem(bytes).certificates()?.into_iter().map(|(_, der)| der.to_vec());
            let key = pem(bytes).key()?.secret_der().to_vec();
            Ok::<_, AccessError>((certificates.collect::<Vec<_>>(), key))
        };
        let expected = read(text.as_bytes()).expect("the plain file");
        assert_eq!(expected.0.len(), 2);
        let windows = format!("{MARK}{}", text.replace('\n', "\r\n"));
        let indented = format!("  {}", text.replace('\n', " \n\t "));
        let forms: [(&str, Vec<u8>); 9] = [
            ("a mark and CRLF", windows.clone().into()),
            ("UTF-16 LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            ("UTF-16 BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
            ("CR", text.replace('\n', "\r").into()),
            ("indented", indented.clone().into()),
            ("no last line end", text.trim_end().into()),
            ("empty lines", text.replace('\n', "\n\n").into()),
            ("joined files with marks", format!("{MARK}{first}{MARK}{second}{MARK}{key}").into()),
            ("a comment in Latin-1", [b"# M\xfcller\n", indented.as_bytes()].concat()),
        ];
        for (form, bytes) in forms {
            assert_eq!(read(&bytes).as_ref(), Ok(&expected), "{form}");
        }
    }

    #[test]
    fn errors_name_the_file_and_the_line() {
        let (certificate, key) = pair();
        let next = certificate.lines().count() + 1;
        let cut = |text: &str| text.lines().take(2).flat_map(|it| [it, "\n"]).collect::<String>();
        let of_ca = |text: &str| pem(text.as_bytes()).certificates().expect_err("refused").problem;
        let of_key = |text: &str| pem(text.as_bytes()).key().expect_err("refused").problem;
        let broken = |thing| format!("the {thing} in line {next} of /tls/file.pem {BROKEN}");
        let damaged = certificate.replacen("\nM", "\n?", 1);
        assert_eq!(of_ca(&format!("{certificate}{damaged}")), broken("certificate"));
        assert_eq!(of_ca(&format!("{certificate}{}", cut(&certificate))), broken("certificate"));
        assert_eq!(of_key(&format!("{certificate}{}", cut(&key))), broken("key"));
        assert_eq!(of_ca(&key), "there is no certificate in /tls/file.pem (PEM)");
        assert_eq!(of_key(""), "there is no unencrypted private key in /tls/file.pem (PEM)");
        let encrypted = of_key(&key.replace("PRIVATE", "ENCRYPTED PRIVATE"));
        assert!(encrypted.starts_with("the key in line 1 of /tls/file.pem is encrypted"));
    }
}
