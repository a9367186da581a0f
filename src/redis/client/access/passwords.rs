//! Reads passwords from a file or a variable, one on each line, by the same rules.
//!
//! Like in Redis, the whole line is the password, including a `#` and spaces at its ends. Lines
//! that look like a mistake cause a warning. The password that earlier versions would have read is
//! tried last. `start-redis.sh` reads its file by the same rules.

use std::path::Path;

use hive_secrets::reading::read_bytes;
use hive_secrets::text::{Encoding, MARK, Place, Text};
use secrecy::{ExposeSecret, SecretString};

/// Larger files are refused.
pub(super) const PASSWORD_MAX_BYTES: usize = 4096;
/// The maximum number of passwords.
const PASSWORDS_MAX: usize = 4;

/// What was read.
pub struct Passwords {
    /// Never empty. The others are tried if the first is refused.
    pub all: Vec<SecretString>,
    /// Warnings about probable mistakes, without any part of a password.
    pub odd: Vec<String>,
}

impl Passwords {
    /// Reads a file.
    ///
    /// # Errors
    ///
    /// The end of a sentence about the file, without any of its content.
    pub fn read(path: &Path) -> Result<Passwords, String> {
        let bytes = read_bytes(path, PASSWORD_MAX_BYTES).map_err(|error| error.to_string())?;
        Passwords::parse(&Place::file(path), &bytes)
    }

    /// Reads the value of `HIVE_REDIS_PASSWORD`. A value that would be invalid as a file is used
    /// unchanged as one password.
    pub fn given(value: &SecretString) -> Passwords {
        let text = value.expose_secret();
        let place = Place::Variable("HIVE_REDIS_PASSWORD");
        let mut found = Passwords::parse(&place, text.as_bytes())
            .unwrap_or_else(|_| Passwords { all: Vec::new(), odd: Vec::new() });
        // Redis may have been started with the same variable, including its line end.
        if found.all.iter().all(|known| known.expose_secret() != text) {
            found.all.push(value.clone());
        }
        found
    }

    /// Reads the content of a file.
    ///
    /// # Errors
    ///
    /// As [`Passwords::read`].
    pub fn parse(place: &Place, bytes: &[u8]) -> Result<Passwords, String> {
        let text = Text::read(bytes).map_err(|why| format!("{place}: {why}"))?;
        let Some((_, first)) = text.lines().next().filter(|(_, line)| !line.is_empty()) else {
            return Err(format!("the first line of {place} is empty: write the password there"));
        };
        let mut odd = Vec::new();
        odd.extend(match text.encoding {
            Encoding::Plain => None,
            Encoding::Marked => Some(format!(
                "{place} begins with a byte-order mark, which other programs take for a part of the \
                 password: save it as UTF-8 without one"
            )),
            Encoding::Utf16 => Some(format!(
                "{place} is saved as UTF-16, which start-redis.sh and other programs do not read: save it \
                 as UTF-8"
            )),
        });
        let mut all = Vec::new();
        for (number, line) in text.lines().filter(|(_, line)| !line.is_empty()) {
            odd.extend(doubt(line).map(|what| format!("line {number} of {place} {what}")));
            // Only the first line may consist of spaces: elsewhere that is a mistake, not a password.
            if number == 1 || !is_blank(line) {
                all.push(SecretString::from(line));
            }
        }
        if all.len() > PASSWORDS_MAX {
            return Err(format!("{place} holds more than {PASSWORDS_MAX} passwords"));
        }
        // Redis may have been started with the password that earlier versions read.
        let earlier = match text.encoding {
            Encoding::Marked => Some(format!("{MARK}{first}")),
            Encoding::Plain => text.content.lines().next().map(str::to_owned),
            Encoding::Utf16 => None,
        };
        all.extend(earlier.filter(|earlier| earlier != first).map(SecretString::from));
        Ok(Passwords { all, odd })
    }
}

fn is_blank(line: &str) -> bool {
    line.bytes().all(|byte| matches!(byte, b' ' | b'\t'))
}

/// Why this line may be a mistake, as the end of a sentence.
fn doubt(line: &str) -> Option<&'static str> {
    let quoted = |quote| line.len() > 1 && line.starts_with(quote) && line.ends_with(quote);
    if is_blank(line) {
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

    fn texts(found: &Passwords) -> Vec<&str> {
        found.all.iter().map(|password| password.expose_secret()).collect()
    }

    fn file(bytes: &[u8]) -> Result<Passwords, String> {
        Passwords::parse(&Place::file(Path::new("/etc/pw")), bytes)
    }

    /// Also that a file and a variable mean the same.
    #[test]
    fn every_released_password_means_what_it_did() {
        for (text, wanted, odd) in [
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
            let found = file(text.as_bytes()).expect("passwords");
            assert_eq!(texts(&found), wanted, "{text:?}");
            assert_eq!(found.odd.len(), usize::from(!odd.is_empty()), "{text:?}: {:?}", found.odd);
            assert!(found.odd.concat().starts_with(odd), "{text:?}: {:?}", found.odd);
            assert!(!found.odd.concat().contains("abc"), "{:?}", found.odd);
            let given = Passwords::given(&SecretString::from(text));
            assert_eq!(texts(&given)[..wanted.len()], *wanted, "{text:?}");
            assert!(texts(&given).contains(&text), "what was sent before is still tried: {text:?}");
        }
        let wide: Vec<u8> = "\u{feff}abc\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let wide = file(&wide).expect("a password");
        assert_eq!(texts(&wide), ["abc"]);
        assert!(wide.odd.concat().contains("save it as UTF-8"), "{:?}", wide.odd);
    }

    #[test]
    fn what_holds_no_password_is_told_by_its_place() {
        for (bytes, wanted) in [
            (&b""[..], "the first line of /etc/pw is empty"),
            (b"\nabc", "the first line of /etc/pw is empty"),
            (b"abc\n\xe9\n", "/etc/pw: line 2 is no text: save it as UTF-8"),
            (b"a\nb\nc\nd\ne", "/etc/pw holds more than 4 passwords"),
        ] {
            let why = file(bytes).err().expect("no passwords");
            assert!(why.starts_with(wanted), "{why}");
        }
        let odd = SecretString::from("\nabc");
        assert_eq!(texts(&Passwords::given(&odd)), ["\nabc"]);
    }
}
