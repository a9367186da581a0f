//! Reads passwords from a file or a variable, one on each line, by the same rules.
//!
//! Like in Redis, the whole line is the password, including a `#` and spaces at its ends. Lines
//! that look like a mistake cause a warning. The password that earlier versions would have read is
//! tried last. `start-redis.sh` reads its file by the same rules.

use std::path::Path;

use hive_secrets::reading::read_small_file;
use hive_secrets::text::{BYTE_ORDER_MARK, DecodedText, TextEncoding, TextSource};
use secrecy::{ExposeSecret, SecretString};

/// Larger files are refused.
pub(super) const MAX_PASSWORD_FILE_BYTES: usize = 4096;
/// The maximum number of passwords.
const MAX_PASSWORDS: usize = 4;

/// What was read.
pub struct PasswordList {
    /// Never empty. The others are tried if the first is refused.
    pub passwords: Vec<SecretString>,
    /// Warnings about probable mistakes, without any part of a password.
    pub warnings: Vec<String>,
}

impl PasswordList {
    /// Reads a file.
    ///
    /// # Errors
    ///
    /// The end of a sentence about the file, without any of its content.
    pub fn read(path: &Path) -> Result<PasswordList, String> {
        let bytes =
            read_small_file(path, MAX_PASSWORD_FILE_BYTES).map_err(|error| error.to_string())?;
        PasswordList::parse(&TextSource::file(path), &bytes)
    }

    /// Reads the value of `HIVE_REDIS_PASSWORD`. A value that would be invalid as a file is used
    /// unchanged as one password.
    pub fn from_variable(value: &SecretString) -> PasswordList {
        let text = value.expose_secret();
        let source = TextSource::Variable("HIVE_REDIS_PASSWORD");
        let mut parsed = PasswordList::parse(&source, text.as_bytes())
            .unwrap_or_else(|_| PasswordList { passwords: Vec::new(), warnings: Vec::new() });
        // Redis may have been started with the same variable, including its line end.
        if parsed.passwords.iter().all(|password| password.expose_secret() != text) {
            parsed.passwords.push(value.clone());
        }
        parsed
    }

    /// Reads the content of a file.
    ///
    /// # Errors
    ///
    /// As [`PasswordList::read`].
    pub fn parse(source: &TextSource, bytes: &[u8]) -> Result<PasswordList, String> {
        let text = DecodedText::decode(bytes).map_err(|reason| format!("{source}: {reason}"))?;
        let Some((_, first)) = text.numbered_lines().next().filter(|(_, line)| !line.is_empty())
        else {
            return Err(format!("the first line of {source} is empty: write the password there"));
        };
        let mut warnings = Vec::new();
        warnings.extend(match text.encoding {
            TextEncoding::Utf8 => None,
            TextEncoding::Utf8WithBom => Some(format!(
                "{source} begins with a byte-order mark, which other programs take for a part of the \
                 password: save it as UTF-8 without one"
            )),
            TextEncoding::Utf16 => Some(format!(
                "{source} is saved as UTF-16, which start-redis.sh and other programs do not read: save it \
                 as UTF-8"
            )),
        });
        let mut passwords = Vec::new();
        for (number, line) in text.numbered_lines().filter(|(_, line)| !line.is_empty()) {
            warnings.extend(
                line_warning(line).map(|warning| format!("line {number} of {source} {warning}")),
            );
            // Only the first line may consist of spaces: elsewhere that is a mistake, not a password.
            if number == 1 || !is_whitespace_only(line) {
                passwords.push(SecretString::from(line));
            }
        }
        if passwords.len() > MAX_PASSWORDS {
            return Err(format!("{source} holds more than {MAX_PASSWORDS} passwords"));
        }
        // Redis may have been started with the password that earlier versions read.
        let legacy = match text.encoding {
            TextEncoding::Utf8WithBom => Some(format!("{BYTE_ORDER_MARK}{first}")),
            TextEncoding::Utf8 => text.content.lines().next().map(str::to_owned),
            TextEncoding::Utf16 => None,
        };
        passwords.extend(legacy.filter(|legacy| legacy != first).map(SecretString::from));
        Ok(PasswordList { passwords, warnings })
    }
}

fn is_whitespace_only(line: &str) -> bool {
    line.bytes().all(|byte| matches!(byte, b' ' | b'\t'))
}

/// Why this line may be a mistake, as the end of a sentence.
fn line_warning(line: &str) -> Option<&'static str> {
    let quoted = |quote| line.len() > 1 && line.starts_with(quote) && line.ends_with(quote);
    if is_whitespace_only(line) {
        Some("holds nothing but blanks: delete it, or write a password there")
    } else if line.trim() != line {
        Some("begins or ends with a blank, which is a part of the password")
    } else if line.starts_with('#') {
        Some("begins with `#`, which is a part of the password: there are no comments in it")
    } else if quoted('"') || quoted('\'') {
        Some("has quotes around it, which are a part of the password")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exposed(parsed: &PasswordList) -> Vec<&str> {
        parsed.passwords.iter().map(|password| password.expose_secret()).collect()
    }

    fn parse_file(bytes: &[u8]) -> Result<PasswordList, String> {
        PasswordList::parse(&TextSource::file(Path::new("/etc/pw")), bytes)
    }

    /// Also that a file and a variable mean the same.
    #[test]
    fn passwords_are_parsed_as_in_released_versions() {
        for (text, expected, warning) in [
            ("sesame", &["sesame"][..], ""),
            ("sesame\n", &["sesame"], ""),
            ("sesame\r\n", &["sesame"], ""),
            ("new\n\nold\n", &["new", "old"], ""),
            ("pass word\n", &["pass word"], ""),
            ("#abc\n", &["#abc"], "line 1 of /etc/pw begins with `#`"),
            (" abc \n", &[" abc "], "line 1 of /etc/pw begins or ends with a blank"),
            ("a\n\"b\"", &["a", "\"b\""], "line 2 of /etc/pw has quotes"),
            ("  \n", &["  "], "line 1 of /etc/pw holds nothing but blanks"),
            ("abc\n  \n", &["abc"], "line 2 of /etc/pw holds nothing but blanks"),
            ("abc\r", &["abc", "abc\r"], ""),
            ("\u{feff}abc\r\n", &["abc", "\u{feff}abc"], "/etc/pw begins with a byte-order mark"),
        ] {
            let parsed = parse_file(text.as_bytes()).expect("passwords");
            assert_eq!(exposed(&parsed), expected, "{text:?}");
            assert_eq!(
                parsed.warnings.len(),
                usize::from(!warning.is_empty()),
                "{text:?}: {:?}",
                parsed.warnings
            );
            assert!(
                parsed.warnings.concat().starts_with(warning),
                "{text:?}: {:?}",
                parsed.warnings
            );
            assert!(!parsed.warnings.concat().contains("abc"), "{:?}", parsed.warnings);
            let from_variable = PasswordList::from_variable(&SecretString::from(text));
            assert_eq!(exposed(&from_variable)[..expected.len()], *expected, "{text:?}");
            assert!(
                exposed(&from_variable).contains(&text),
                "what was sent before is still tried: {text:?}"
            );
        }
        let utf16: Vec<u8> = "\u{feff}abc\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf16 = parse_file(&utf16).expect("a password");
        assert_eq!(exposed(&utf16), ["abc"]);
        assert!(utf16.warnings.concat().contains("save it as UTF-8"), "{:?}", utf16.warnings);
    }

    #[test]
    fn errors_name_the_file_without_a_password() {
        for (bytes, expected) in [
            (&b""[..], "the first line of /etc/pw is empty"),
            (b"\nabc", "the first line of /etc/pw is empty"),
            (b"abc\n\xe9\n", "/etc/pw: line 2 is no text: save it as UTF-8"),
            (b"a\nb\nc\nd\ne", "/etc/pw holds more than 4 passwords"),
        ] {
            let reason = parse_file(bytes).err().expect("no passwords");
            assert!(reason.starts_with(expected), "{reason}");
        }
        let invalid = SecretString::from("\nabc");
        assert_eq!(exposed(&PasswordList::from_variable(&invalid)), ["\nabc"]);
    }
}
