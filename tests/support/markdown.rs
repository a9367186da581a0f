//! Reads Markdown as far as the checks of the documents need it.

use std::path::PathBuf;
use std::process::Command;

use crate::files::repo_root;

pub struct Document {
    /// Relative to the root of the checkout.
    pub path: PathBuf,
    pub text: String,
}

/// A fenced code block.
pub struct CodeBlock<'a> {
    /// The text after the opening fence, such as `sh cluster`.
    pub info: &'a str,
    /// The line number of the opening fence, counted from 1.
    pub line: usize,
    /// The lines between the fences, each with its line end.
    pub text: String,
}

/// Every Markdown file of the checkout that git does not ignore.
pub fn documents() -> Vec<Document> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.md"]);
    let listed = git.current_dir(repo_root()).output().expect("git lists the files").stdout;
    let names = String::from_utf8(listed).expect("names are text");
    let read = |name: &str| {
        let text = std::fs::read_to_string(repo_root().join(name)).ok()?;
        Some(Document { path: PathBuf::from(name), text })
    };
    let found: Vec<Document> = names.split_terminator('\0').filter_map(read).collect();
    assert!(found.iter().any(|it| it.path.ends_with("docs/SUMMARY.md")), "documents are found");
    found
}

/// The ACL rules that docs/reference/redis.md gives the Redis user of the nodes.
pub fn documented_acl_rules() -> Vec<&'static str> {
    let mut lines = include_str!("../../docs/reference/redis.md").lines();
    let rules = lines.find_map(|line| line.trim().strip_prefix("ACL SETUSER hive on >PASSWORD "));
    rules.expect("the page has the command").split(' ').collect()
}

pub fn code_blocks(text: &str) -> Vec<CodeBlock<'_>> {
    let mut found = Vec::new();
    let mut open: Option<CodeBlock<'_>> = None;
    for (index, line) in text.lines().enumerate() {
        match (fence_info(line), &mut open) {
            (Some(info), None) => {
                open = Some(CodeBlock { info, line: index + 1, text: String::new() })
            }
            (Some(_), Some(_)) => found.extend(open.take()),
            (None, Some(block)) => {
                block.text.push_str(line);
                block.text.push('\n');
            }
            (None, None) => {}
        }
    }
    assert!(open.is_none(), "a fence is not closed");
    found
}

/// The lines outside code blocks, with their numbers counted from 1.
pub fn prose_lines(text: &str) -> Vec<(usize, &str)> {
    let mut inside = false;
    let mut outside = |line: &str| {
        let fence = fence_info(line).is_some();
        inside ^= fence;
        !inside && !fence
    };
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line));
    lines.filter(|(_, line)| outside(line)).collect()
}

fn fence_info(line: &str) -> Option<&str> {
    line.trim_start().strip_prefix("```").map(str::trim)
}
