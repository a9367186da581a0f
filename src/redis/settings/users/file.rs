//! Reads `--users-file`. It has the syntax of an ACL file of Redis, with comment lines and one more
//! rule, `password-file=PATH`. All other rules are checked by Redis itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hive_secrets::file_encoding::DecodedText;
use hive_secrets::{RELOAD_INTERVAL, read_small_file, reload_periodically};
use secrecy::ExposeSecret;
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::is_reserved;
use crate::client::{PasswordList, sanitize_text};

/// The most that a ConfigMap holds.
const MAX_FILE_BYTES: usize = 1 << 20;
/// All users are sent to Redis at once, which has to answer within the time limit of one query.
const MAX_USERS: usize = 1000;
const PASSWORD_FILE_RULE: &str = "password-file=";

/// The content of the file, and of the password files that it names.
#[derive(Default, PartialEq)]
pub struct UsersFile {
    /// The users of the lines without an error.
    pub(super) users: Vec<User>,
    /// Each error names its line, and has no part of a password.
    pub errors: Vec<String>,
}

#[derive(PartialEq)]
pub(super) struct User {
    pub line: usize,
    pub name: String,
    /// Arguments of `ACL SETUSER`, which include passwords.
    pub rules: Vec<Zeroizing<String>>,
}

impl UsersFile {
    /// `own_user` is `--redis-username`.
    ///
    /// # Errors
    ///
    /// The file cannot be read as text, or is empty.
    pub fn read(path: &Path, own_user: Option<&str>) -> Result<UsersFile, String> {
        let bytes = read_small_file(path, MAX_FILE_BYTES).map_err(|error| error.to_string())?;
        let text = DecodedText::decode(&bytes).map_err(|error| error.to_string())?;
        // A failed command leaves such a file, which would lock out all applications.
        if text.content.trim().is_empty() {
            return Err("it is empty: to have no users, leave a comment (`# ...`) in it".to_owned());
        }
        let mut file = UsersFile::default();
        for (number, line) in text.numbered_lines() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if file.users.len() + file.errors.len() == MAX_USERS {
                return Err(format!("it has more than {MAX_USERS} users"));
            }
            match file.parse_line(number, line, path, own_user) {
                Ok(user) => file.users.push(user),
                Err(error) => file.errors.push(format!("line {number}: {error}")),
            }
        }
        Ok(file)
    }

    fn parse_line(
        &self,
        number: usize,
        line: &str,
        path: &Path,
        own_user: Option<&str>,
    ) -> Result<User, String> {
        let mut words = line.split_whitespace();
        let has_keyword = words.next().is_some_and(|word| word.eq_ignore_ascii_case("user"));
        // If the name was forgotten, a password may stand in its place.
        let is_name = |name: &&str| {
            !name.starts_with(['>', '#', '"', '\'']) && !name.contains(char::is_control)
        };
        let name = words.next().filter(|name| has_keyword && is_name(name));
        let name = name.ok_or("write `user NAME on RULES`, without quotes")?;
        if is_reserved(name, own_user) {
            return Err(format!("the user {name} belongs to the configuration of Redis"));
        }
        if let Some(earlier) = self.users.iter().find(|user| user.name == name) {
            return Err(format!("{} is already in line {}", sanitize_text(name), earlier.line));
        }
        let mut rules = Vec::new();
        for word in words {
            let Some(file) = word.strip_prefix(PASSWORD_FILE_RULE) else {
                rules.push(Zeroizing::new(word.to_owned()));
                continue;
            };
            for password in PasswordList::read(&path.with_file_name(file))?.passwords {
                rules.push(Zeroizing::new([">", password.expose_secret()].concat()));
            }
        }
        Ok(User { line: number, name: name.to_owned(), rules })
    }

    /// Reads the file now, and again whenever it changes. Must be called within a tokio runtime.
    pub(super) fn watch(path: PathBuf, own_user: Option<String>) -> watch::Receiver<Arc<Self>> {
        let read = move || {
            let unreadable = |error| UsersFile { users: Vec::new(), errors: vec![error] };
            Arc::new(UsersFile::read(&path, own_user.as_deref()).unwrap_or_else(unreadable))
        };
        let mut last_read = read();
        let (sender, receiver) = watch::channel(last_read.clone());
        tokio::spawn(reload_periodically(RELOAD_INTERVAL, sender, read, move |current, file| {
            accept_if_stable(current, &mut last_read, file)
        }));
        receiver
    }
}

/// A new content counts when two reads in a row have found it. A file that an editor has only half
/// written would otherwise remove users, and disconnect their clients.
fn accept_if_stable(
    current: &mut Arc<UsersFile>,
    last_read: &mut Arc<UsersFile>,
    file: Arc<UsersFile>,
) -> bool {
    let is_accepted = file == *last_read && file != *current;
    if is_accepted {
        *current = file.clone();
    }
    *last_read = file;
    is_accepted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: impl AsRef<[u8]>) -> Result<UsersFile, String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("two"), "new one\r\nold\r\n").unwrap();
        std::fs::write(dir.path().join("users.acl"), text).unwrap();
        UsersFile::read(&dir.path().join("users.acl"), Some("hive"))
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let text = "\u{feff}# The shop.\r\n\r\n  USER shop\ton  password-file=two ~shop:* ";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let UsersFile { users, errors } = read(bytes).unwrap();
            assert_eq!((users.len(), errors.len()), (1, 0));
            assert_eq!((users[0].line, &*users[0].name), (3, "shop"));
            let rules: Vec<&str> = users[0].rules.iter().map(|rule| rule.as_str()).collect();
            assert_eq!(rules, ["on", ">new one", ">old", "~shop:*"]);
        }
    }

    #[test]
    fn an_error_names_its_line_and_no_password() {
        for (line, expected) in [
            ("mail on >sesame", "write `user NAME"),
            ("user >sesame", "write `user NAME"),
            ("user \"mail\" on", "without quotes"),
            ("user shop off", "already in line 1"),
            ("user default off", "configuration of Redis"),
            ("user hive off", "configuration of Redis"),
            ("user mail on password-file=absent", "absent"),
            ("user mail on password-file=", "no regular file"),
        ] {
            let errors = read(format!("user shop on\n{line}\n")).unwrap().errors.concat();
            assert!(errors.starts_with("line 2: ") && errors.contains(expected), "{errors}");
            assert!(!errors.contains("sesame"), "{errors}");
        }
    }

    #[test]
    fn a_half_written_file_is_not_used() {
        assert!(read("\n").is_err_and(|error| error.contains("empty")));
        let [old, half, new] =
            ["user a on", "# Users", "user b on"].map(|text| Arc::new(read(text).unwrap()));
        let (mut current, mut last_read) = (old.clone(), old);
        let accepted = [&half, &new, &new, &new]
            .map(|file| accept_if_stable(&mut current, &mut last_read, file.clone()));
        assert_eq!(accepted, [false, false, true, false]);
    }
}
