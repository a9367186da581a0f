//! Reads `--users-file`. It has the syntax of an ACL file of Redis, with comments and one more
//! rule, `password-file=PATH`. Rules that Redis accepts are refused here if they would let in other
//! clients than the line seems to name. All other rules are checked by Redis itself.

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
/// A password as `ACL SAVE` writes it: `#` and this many hexadecimal digits.
const HASH_DIGITS: usize = 64;
/// The rules that take nothing from a user, as `ACL SAVE` and people write them for `default`.
#[rustfmt::skip]
const UNRESTRICTED_RULES: [&str; 11] = [
    "on", "nopass", "~*", "&*", "+@all", "allkeys", "allchannels", "allcommands", "alldbs",
    "sanitize-payload", "skip-sanitize-payload",
];

/// The content of the file, and of the password files that it names.
#[derive(Default, PartialEq)]
pub struct UsersFile {
    /// The users of the lines without an error.
    pub(super) users: Vec<User>,
    /// Each error names its line, and has no part of a password.
    pub errors: Vec<String>,
    /// Probable mistakes and skipped lines, in the same form. They do not keep the file from use.
    pub warnings: Vec<String>,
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
            let mut warnings = Vec::new();
            match file.parse_line(number, line, path, own_user, &mut warnings) {
                Ok(user) => {
                    file.users.extend(user);
                    file.warnings.extend(warnings.iter().map(|it| format!("line {number}: {it}")));
                }
                Err(error) => file.errors.push(format!("line {number}: {error}")),
            }
        }
        Ok(file)
    }

    /// Returns `None` for a line that is skipped.
    fn parse_line(
        &self,
        number: usize,
        line: &str,
        path: &Path,
        own_user: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<User>, String> {
        let mut words = line.split_whitespace().take_while(|word| !begins_comment(word));
        let has_keyword = words.next().is_some_and(|word| word.eq_ignore_ascii_case("user"));
        // If the name was forgotten, a password may stand in its place.
        let is_name = |name: &&str| {
            !name.starts_with(['>', '#', '"', '\'']) && !name.contains(char::is_control)
        };
        let name = words.next().filter(|name| has_keyword && is_name(name));
        let name = name.ok_or("write `user NAME on RULES`, without quotes")?;
        let words: Vec<&str> = words.collect();
        let has_any = |rules: &[&str]| words.iter().any(|word| find_rule(word, rules).is_some());
        if is_reserved(name, own_user) {
            // `ACL SAVE` lists these users too. A line that is meant to lock clients out must not
            // seem to be in force.
            let is_unrestricted =
                |word: &&str| sets_password(word) || find_rule(word, &UNRESTRICTED_RULES).is_some();
            let owner = format!("the user {name} belongs to the configuration of Redis");
            if !has_any(&["on"]) || (name == "default" && !words.iter().all(is_unrestricted)) {
                return Err(format!("{owner}, so this line cannot restrict it: remove the line"));
            }
            warnings
                .push(format!("{owner}, and keeps its passwords and rights: the line is skipped"));
            return Ok(None);
        }
        if let Some(earlier) = self.users.iter().find(|user| user.name == name) {
            return Err(format!("{} is already in line {}", sanitize_text(name), earlier.line));
        }
        let rules = parse_rules(&words, path, warnings)?;
        if !has_any(&["on", "off"]) {
            warnings.push("the user lacks `on`, and cannot log in".to_owned());
        } else if !has_any(&["off", "nopass"]) && !words.iter().any(|word| sets_password(word)) {
            warnings.push("the user has no password, and cannot log in".to_owned());
        }
        Ok(Some(User { line: number, name: name.to_owned(), rules }))
    }

    /// Reads the file now, and again whenever it changes. Must be called within a tokio runtime.
    pub(super) fn watch(path: PathBuf, own_user: Option<String>) -> watch::Receiver<Arc<Self>> {
        let read = move || {
            let unreadable = |error| UsersFile { errors: vec![error], ..UsersFile::default() };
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

/// Turns the words behind the name into arguments of `ACL SETUSER`. `path` is the users file.
fn parse_rules(
    words: &[&str],
    path: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<Zeroizing<String>>, String> {
    let mut after_password = words.iter().skip_while(|word| !sets_password(word));
    if let Some(rule) =
        after_password.find_map(|it| find_rule(it, &["nopass", "reset", "resetpass"]))
    {
        return Err(format!("`{rule}` cancels the password before it: remove `{rule}`"));
    }
    let mut rules = Vec::new();
    for word in words {
        let Some(file) = word.strip_prefix(PASSWORD_FILE_RULE) else {
            check_word(word)?;
            if word.starts_with(">\"") || word.starts_with(">'") {
                warnings.push("a password has quotes around it, which are a part of it".to_owned());
            }
            rules.push(Zeroizing::new((*word).to_owned()));
            continue;
        };
        let file = path.with_file_name(file);
        let list = PasswordList::read(&file)?;
        for password in list.passwords.iter().map(ExposeSecret::expose_secret) {
            if password.split_whitespace().next().is_none_or(begins_comment) {
                let file = file.display();
                return Err(format!(
                    "a comment or blanks in {file} would be a password: remove that line"
                ));
            }
            rules.push(Zeroizing::new([">", password].concat()));
        }
        warnings.extend(list.warnings);
    }
    Ok(rules)
}

fn check_word(word: &str) -> Result<(), &'static str> {
    let is_hash = |digits: &str| {
        digits.len() == HASH_DIGITS
            && digits.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
    };
    match word.split_at_checked(1) {
        // A template leaves this for a variable that is not set.
        Some((">", "")) => {
            Err("`>` alone lets in the empty password: write the password directly behind it")
        }
        Some(("\"" | "'", _)) => {
            Err("write the rules without quotes, and a password with blanks into a password-file")
        }
        Some(("#", digits)) if !is_hash(digits) => {
            Err("a comment begins with `# `, and a hash has 64 characters of 0-9 and a-f")
        }
        _ => Ok(()),
    }
}

/// `#text` is no comment: a mistyped hash would silently hide the rules behind it.
fn begins_comment(word: &str) -> bool {
    word.bytes().all(|byte| byte == b'#')
}

fn sets_password(word: &str) -> bool {
    word.starts_with(['>', '#']) || word.starts_with(PASSWORD_FILE_RULE)
}

/// Redis ignores the case of these rules.
fn find_rule<'a>(word: &str, rules: &[&'a str]) -> Option<&'a str> {
    rules.iter().copied().find(|rule| word.eq_ignore_ascii_case(rule))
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
        std::fs::write(dir.path().join("commented"), "# sesame, since May\nnew\n").unwrap();
        std::fs::write(dir.path().join("blank"), " \n").unwrap();
        std::fs::write(dir.path().join("quoted"), "'sesame'\n").unwrap();
        std::fs::write(dir.path().join("users.acl"), text).unwrap();
        let mut file = UsersFile::read(&dir.path().join("users.acl"), Some("hive"))?;
        for text in file.errors.iter_mut().chain(&mut file.warnings) {
            *text = text.replace(dir.path().to_str().unwrap(), "DIR");
        }
        Ok(file)
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let text = "\u{feff}# The shop.\r\n\r\n  USER shop\ton  password-file=two ~shop:* # -get ";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let UsersFile { users, errors, .. } = read(bytes).unwrap();
            assert_eq!((users.len(), errors.len()), (1, 0));
            assert_eq!((users[0].line, &*users[0].name), (3, "shop"));
            let rules: Vec<&str> = users[0].rules.iter().map(|rule| rule.as_str()).collect();
            assert_eq!(rules, ["on", ">new one", ">old", "~shop:*"]);
        }
    }

    #[test]
    fn an_error_names_its_line_and_no_password() {
        let mut texts = Vec::new();
        for line in [
            "mail on >sesame",
            "user >sesame",
            "user \"mail\" on",
            "user shop off",
            "user default off",
            "user hive off",
            "user default on nopass ~* +@all -@write",
            "user mail on password-file=two NOPASS",
            "user mail on >sesame ~* reset on",
            "user mail on >sesame resetpass",
            "user mail on > sesame",
            "user mail on \">open sesame\"",
            "user mail on #sesame -flushall",
            "user mail on password-file=commented",
            "user mail on password-file=blank",
            "user mail on password-file=absent",
            "user mail on password-file=",
        ] {
            let errors = read(format!("user shop on\n{line}\n")).unwrap().errors.concat();
            assert!(!errors.is_empty() && !errors.contains("sesame"), "{line}: {errors}");
            texts.push(format!("{line}\n  {errors}"));
        }
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn what_may_be_meant_is_used_with_a_warning() {
        let mut texts = Vec::new();
        for (line, users) in [
            ("user default on nopass sanitize-payload ~* &* +@all", 0),
            ("user hive on >sesame -@all +info", 0),
            ("user mail on password-file=quoted", 1),
            ("user mail on >\"sesame\"", 1),
            ("user mail >sesame ~* +@all", 1),
            ("user mail on ~* +@all", 1),
            ("user mail reset on nopass >sesame", 1),
            ("user mail on nopass", 1),
            ("user mail off", 1),
        ] {
            let file = read(line).unwrap();
            assert_eq!((file.users.len(), file.errors.len()), (users, 0), "{line}");
            let warnings = file.warnings.concat();
            assert!(!warnings.contains("sesame"), "{warnings}");
            texts.push(format!("{line}\n  [{warnings}]"));
        }
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn a_half_written_file_is_not_used() {
        insta::assert_snapshot!(read("\n").err().unwrap_or_default());
        let [old, half, new] =
            ["user a on", "# Users", "user b on"].map(|text| Arc::new(read(text).unwrap()));
        let (mut current, mut last_read) = (old.clone(), old);
        let accepted = [&half, &new, &new, &new]
            .map(|file| accept_if_stable(&mut current, &mut last_read, file.clone()));
        assert_eq!(accepted, [false, false, true, false]);
    }
}
