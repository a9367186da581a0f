//! The file of passwords has two readers, the script and the hive: they read the same.

use std::path::Path;

use hive_redis::client::PasswordList;
use hive_test_support::files::write_script;
use secrecy::ExposeSecret as _;

use super::container::FakeContainer;

/// What a file holds, and the passwords in it; none: it is refused.
const PASSWORD_FILE_CASES: &[(&str, &[&str])] = &[
    ("one", &["one"]),
    ("one\n", &["one"]),
    ("one\r\n", &["one"]),
    ("one\ntwo", &["one", "two"]),
    ("one\r\ntwo\r\n", &["one", "two"]),
    ("one\n\n\r\ntwo\n\n", &["one", "two"]),
    // No part of the end of a line.
    ("one\r\r\ntwo\r", &["one\r", "two\r"]),
    (" one \n\ttwo", &[" one ", "\ttwo"]),
    ("one\ntwo\nthree\nfour\n", &["one", "two", "three", "four"]),
    ("one\ntwo\nthree\nfour\nfive\n", &[]),
    // What an editor puts in front is tried last, as earlier versions sent it.
    ("\u{feff}one\r\ntwo\n", &["one", "two", "\u{feff}one"]),
    ("one\n  \n\t\n", &["one"]),
    ("  \n", &["  "]),
    ("#one\n", &["#one"]),
    ("\u{feff}\n", &[]),
    ("\none\n", &[]),
    ("\r\none\n", &[]),
    ("\n\n", &[]),
    ("", &[]),
];

/// The passwords that the script gives to Redis, or why it refuses the file.
fn script_passwords(file: &[u8]) -> Result<Vec<String>, String> {
    let container = FakeContainer::new(None);
    // Its configuration comes on standard input.
    let server = container.dir.join("bin/redis-server");
    write_script(&server, "#!/bin/sh\nwhile IFS= read -r line; do echo \"$line\"; done\n");
    std::fs::write(container.dir.join("secrets/redis-password"), file).expect("a file");
    let output = container.run_to_exit();
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains("password"), "{file:?}: {stderr}");
        return Err(stderr);
    }
    let config = String::from_utf8(output.stdout).expect("text");
    // No password of the table has a quote in it.
    let quoted = |line: &str| -> Vec<String> {
        let fields = line.split('"').skip(1).step_by(2);
        fields.map(|field| field.trim_start_matches('>').to_owned()).collect()
    };
    let line = |start: &str| config.lines().find(|line| line.starts_with(start)).map(quoted);
    let used = line("masterauth").expect("Redis logs in to its master");
    let accepted = line("user default").unwrap_or_else(|| used.clone());
    assert_eq!(accepted.first(), used.first(), "{file:?}");
    Ok(accepted)
}

fn hive_passwords(path: &Path) -> Vec<String> {
    let all = PasswordList::read(path).map(|found| found.passwords).unwrap_or_default();
    all.iter().map(|password| password.expose_secret().to_owned()).collect()
}

#[test]
fn the_script_and_the_hive_read_the_same_passwords() {
    for (file, passwords) in PASSWORD_FILE_CASES {
        let from_script = script_passwords(file.as_bytes()).unwrap_or_default();
        assert_eq!(from_script, *passwords, "the script: {file:?}");
        let container = FakeContainer::new(None);
        container.write("secrets/redis-password", file);
        let used = hive_passwords(&container.dir.join("secrets/redis-password"));
        assert_eq!(used, *passwords, "the hive: {file:?}");
    }
}

/// As Notepad and PowerShell save it. A shell would drop every other byte and take the mark for a part of the password.
#[test]
fn the_script_refuses_utf_16_and_says_what_to_do() {
    for text in ["\u{feff}one\r\n", "one", "\u{feff}пароль"] {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
            let stderr = script_passwords(&file).expect_err("it is refused");
            assert!(stderr.contains("save it as UTF-8"), "{text:?}: {stderr}");
        }
    }
}
