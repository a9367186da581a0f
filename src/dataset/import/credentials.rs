//! Turns the password file and the CA file of an old server into the texts of a request. `import`
//! and `--standby-of` read them alike, and by the same rules as the files of the hive's own Redis.

use hive_redis::client::PasswordList;
use hive_secrets::file_encoding::{DecodedText, TextSource};
use hive_secrets::secret_from_env;
use secrecy::{ExposeSecret, SecretString};

/// The size limit of a CA file. The bundle of a system has about a quarter of this.
pub const MAX_CA_BYTES: usize = 1 << 20;
pub const MAX_PASSWORD_BYTES: usize = 4 << 10;

/// The passwords of a file, one on each line, and warnings about probable mistakes in it.
///
/// # Errors
///
/// The reason, which names the source and never quotes its content.
pub fn parse_passwords(
    source: &TextSource,
    bytes: &[u8],
) -> Result<(SecretString, Vec<String>), String> {
    let PasswordList { passwords, warnings } = PasswordList::parse(source, bytes)?;
    let lines: Vec<&str> = passwords.iter().map(ExposeSecret::expose_secret).collect();
    Ok((SecretString::from(lines.join("\n")), warnings))
}

/// The passwords in `HIVE_IMPORT_PASSWORD`.
///
/// # Errors
///
/// The value is not UTF-8.
pub fn passwords_from_env() -> Result<Option<SecretString>, String> {
    secret_from_env("HIVE_IMPORT_PASSWORD").transpose().map_err(|error| error.to_string())
}

/// The text of a CA file. Its comments may have any encoding, so invalid bytes are no error.
pub fn decode_ca(bytes: &[u8]) -> String {
    match DecodedText::decode(bytes) {
        Ok(text) => text.content.to_string(),
        Err(_) => String::from_utf8_lossy(bytes).into_owned(),
    }
}
