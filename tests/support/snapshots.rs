//! Snapshots of the product's messages, for tests in which only the text tells the reason.
//!
//! They are in the directory `snapshots` beside the test's `main.rs`, and `INSTA_UPDATE=always`
//! rewrites them. A text must not depend on timing, apart from the times and durations in it.

use std::fmt::Display;

use crate::files::repo_root;
use crate::process::test_exe;

/// Compares a text with the snapshot `name`. Tests that expect the same message share a name.
pub fn assert_text(name: &str, text: impl Display) {
    let exe = test_exe();
    let suite = exe.file_name().and_then(|it| it.to_str()?.split('-').next()).expect("a name");
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(repo_root().join("tests").join(suite).join("snapshots"));
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.bind(|| insta::assert_snapshot!(name, redact(&text.to_string())));
}

/// The texts of a table of cases. They are compared with one snapshot when the value is dropped.
pub struct Texts {
    name: &'static str,
    cases: Vec<String>,
}

impl Texts {
    pub fn new(name: &'static str) -> Texts {
        Texts { name, cases: Vec::new() }
    }

    pub fn add(&mut self, case: impl Display, text: impl Display) {
        let case = case.to_string().replace('\n', "\n# ");
        self.cases.push(format!("# {case}\n{}", text.to_string().trim()));
    }
}

impl Drop for Texts {
    fn drop(&mut self) {
        // A test that is skipped has no cases.
        if !self.cases.is_empty() && !std::thread::panicking() {
            assert_text(self.name, self.cases.join("\n\n"));
        }
    }
}

/// A text as one line. Where the program wraps it depends on the lengths of addresses and paths.
pub fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// For a text whose counts and sizes differ between runs or servers.
pub fn without_numbers(text: &str) -> String {
    let text = redact(text);
    let parts = text.split(|c: char| c.is_ascii_digit()).filter(|it| !["", "."].contains(it));
    parts.collect::<Vec<_>>().join("N")
}

/// Whether a text has each of these numbers or names as a whole word, in any order.
pub fn has_words(text: &str, words: &[&str]) -> bool {
    let all = text.split(|c: char| c.is_whitespace() || "()[]'`\"".contains(c));
    words
        .iter()
        .all(|word| all.clone().any(|it| it.trim_end_matches(['.', ',', ':', ';']) == *word))
}

/// Replaces what differs between runs, machines and servers.
fn redact(mut text: &str) -> String {
    let temp = std::env::temp_dir().join("redis-hive-").display().to_string();
    let mut redacted = String::new();
    while let Some(first) = text.chars().next() {
        let (replacement, rest) = if let Some(rest) = text.strip_prefix(&temp) {
            ("[dir]", rest.trim_start_matches(|c: char| c.is_alphanumeric() || c == '-'))
        } else if first.is_ascii_digit() {
            redact_number(text)
        } else {
            text.split_at(first.len_utf8())
        };
        redacted += replacement;
        text = rest;
    }
    redacted
}

/// Returns what stands for the number at the start of a text, and the rest of the text.
fn redact_number(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && !".:-TZ".contains(c));
    let number = text[..end.unwrap_or(text.len())].trim_end_matches(['.', ':', '-']);
    let rest = &text[number.len()..];
    let after_unit = [" µs", " ms", " s"].iter().find_map(|unit| rest.strip_prefix(unit));
    match (['.', ':', '-'].map(|it| number.matches(it).count()), after_unit) {
        ([3, ..], _) if number.starts_with("127.") => ("[address]", rest),
        ([_, 2, _], _) => ("[time]", rest),
        ([0, 0, 2], _) if number.len() == 10 => ("[date]", rest),
        ([2, 0, 0], _) => ("[version]", rest),
        (_, Some(rest)) if !rest.starts_with(char::is_alphabetic) => ("[duration]", rest),
        _ => (number, rest),
    }
}
