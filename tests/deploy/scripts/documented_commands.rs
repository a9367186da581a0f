//! The shell commands in the documents. Blocks that are tagged `sh run` are executed, and all
//! blocks are checked for syntax errors and dangerous commands.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use hive_test_support::files::{TempDir, repo_root, temp_dir};
use hive_test_support::markdown::{CodeBlock, Document, code_blocks, documents};
use hive_test_support::namespaces::isolate;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{built_exe, combined_output, run_command, run_for_stdout};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::find_redis;

use super::path_with;
use crate::checkout::tracked_files;

/// The tags that may follow `sh`: this test runs the block, or it needs a cluster, or it changes
/// something on the reader's machine.
const BLOCK_TAGS: [&str; 3] = ["run", "cluster", "machine"];

/// The number of keys in the server from which the documents migrate data.
const KEY_COUNT: usize = 450;
/// The passwords of the old and the new server. They have characters that need quoting.
const PASSWORDS: [&str; 2] = [r#"the "old" \n one"#, r#"the\\ "new" $one"#];
/// Commands that documents must not suggest, each as its fragments and the reason.
const FORBIDDEN_COMMANDS: [(&[&str], &str); 2] = [
    (&["kubectl exec ", " deploy"], "a hive with a quorum has no Deployment: svc/redis-hive-write"),
    (
        &["kubectl delete pod", "--force"],
        "the pod may still run, and vote beside its successor: docs/operate/troubleshooting.md#a-machine-died",
    ),
];
/// Fragments that put a secret into a program's arguments, which every local user can read.
const SECRET_ARGUMENT_PATTERNS: [&str; 4] =
    ["--from-literal", "AUTH \"$", "--pass ", "requirepass \"$"];

fn shell_blocks(document: &Document) -> Vec<CodeBlock<'_>> {
    let shell = |block: &CodeBlock<'_>| {
        matches!(block.info.split(' ').next(), Some("sh" | "bash" | "shell" | "console"))
    };
    code_blocks(&document.text).into_iter().filter(shell).collect()
}

/// Checks the tag, the syntax and the paths of a block, without running it.
fn block_violation(block: &CodeBlock<'_>) -> Option<String> {
    let tag = block.info.strip_prefix("sh ").unwrap_or_default();
    if !BLOCK_TAGS.contains(&tag) {
        return Some(format!("`{}`: say `sh run`, `sh cluster` or `sh machine`", block.info));
    }
    let read = run_command(Command::new("bash").args(["-n", "-s"]), block.text.as_bytes());
    if !read.status.success() {
        return Some(String::from_utf8_lossy(&read.stderr).into_owned());
    }
    let words = block.text.split(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | ','));
    let mut paths = words.map(|word| word.split('=').next_back().unwrap_or(word));
    let missing = paths.find(|word| word.starts_with("deploy/") && !repo_path_exists(word));
    missing.map(|path| format!("there is no {path}"))
}

/// Whether the part of the path before the first variable exists.
fn repo_path_exists(path: &str) -> bool {
    repo_root().join(path.split('$').next().unwrap_or_default()).exists()
}

/// The reason, if the line has one of the [`FORBIDDEN_COMMANDS`].
fn forbidden_reason(line: &str) -> Option<&'static str> {
    let has = |words: &[&str]| words.iter().all(|word| line.contains(word));
    FORBIDDEN_COMMANDS.iter().find(|(words, _)| has(words)).map(|(_, reason)| *reason)
}

/// The reader's working directory, with a link to `deploy/`, and two servers for the commands.
struct Sandbox {
    dir: TempDir,
    path: String,
    old: RedisServer,
    new: RedisServer,
}

impl Sandbox {
    /// Returns `None` if a program is not installed.
    fn new() -> Option<Sandbox> {
        let redis = find_redis()?;
        let (kubectl, helm) = (find_tool("kubectl-1.34")?, find_tool("helm-4")?);
        let dir = temp_dir();
        std::fs::create_dir_all(dir.join("bin")).expect("a folder");
        symlink(repo_root().join("deploy"), dir.join("deploy")).expect("a link");
        // Pages about a running hive use the files that its installation has created.
        for (file, text) in [("redis-password", PASSWORDS[1]), ("hive-secret", "0123456789abcdef")]
        {
            dir.write(file, text);
        }
        for (program, path) in [
            ("kubectl", kubectl),
            ("helm", helm),
            ("redis-hive", built_exe()),
            ("redis-server", redis.clone()),
        ] {
            symlink(path, dir.join("bin").join(program)).expect("a link");
        }
        let path = path_with(&dir.join("bin"));
        let (old, new) = (RedisServer::master(&redis), RedisServer::master(&redis));
        let mut keys = redis::pipe();
        for key in 0..KEY_COUNT {
            keys.set(format!(r#"a "key" \ with blanks {key}"#), 1);
        }
        keys.set("order:1", 1).exec(&mut old.client()).expect("the server accepts the keys");
        // One page restores keys from this file.
        let mut copy = Command::new("redis-cli");
        copy.args(["-h", &old.addr.ip.to_string(), "--rdb"]).arg(dir.join("rescued.rdb"));
        run_for_stdout(&mut copy, b"");
        for (server, password) in [&old, &new].into_iter().zip(PASSWORDS) {
            server.query(&["CONFIG", "SET", "requirepass", password]);
        }
        Some(Sandbox { dir, path, old, new })
    }

    /// Runs a block in bash. If it fails, the error is its output.
    fn run_block(&self, block: &CodeBlock<'_>) -> Result<(), String> {
        let mut bash = Command::new("timeout");
        bash.args(["--verbose", "120", "bash", "-euo", "pipefail", "-s"])
            .current_dir(&self.dir)
            .env("PATH", &self.path)
            .env("HOME", &self.dir)
            .env("KUBECONFIG", "/dev/null")
            .env("OLD", self.old.addr.ip.to_string())
            .env("NEW", self.new.addr.ip.to_string())
            .env("OLD_PASSWORD", PASSWORDS[0]);
        // A server in the background would keep the output open.
        let script = format!("trap 'jobs -p | xargs -r kill' ERR\n{}", block.text);
        let output = run_command(&mut bash, script.as_bytes());
        output.status.success().then_some(()).ok_or_else(|| combined_output(&output))
    }
}

#[test]
fn all_blocks_have_a_tag_and_valid_syntax() {
    let mut violations = Vec::new();
    for document in documents() {
        for block in shell_blocks(&document) {
            let location = format!("{}:{}", document.path.display(), block.line);
            violations.extend(
                block_violation(&block).map(|violation| format!("{location}: {violation}")),
            );
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn no_document_has_a_forbidden_command() {
    let mut found = Vec::new();
    for document in documents() {
        for (at, line) in document.text.lines().enumerate() {
            let location = format!("{}:{}", document.path.display(), at + 1);
            found.extend(forbidden_reason(line).map(|reason| format!("{location}: {reason}")));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(
        forbidden_reason("kubectl exec -i deployment/redis-hive -c hive -- redis-hive status")
            .is_some()
    );
    assert!(forbidden_reason("delete it: `kubectl delete pod POD --force`").is_some());
}

/// This covers all files outside `tests/`, so also the chart's notes and comments.
#[test]
fn no_secret_is_an_argument() {
    let mut found = Vec::new();
    let documented_files =
        tracked_files().into_iter().filter(|path| !path.starts_with(repo_root().join("tests")));
    for path in documented_files {
        // Skips binary files.
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        for word in SECRET_ARGUMENT_PATTERNS.iter().filter(|word| text.contains(**word)) {
            found.push(format!("{}: {word}", path.display()));
        }
    }
    assert_eq!(found, [""; 0]);
}

/// An application gets the whole file as a variable, so a line end would be part of its password.
#[test]
fn no_documented_command_ends_a_secret_with_a_line_end() {
    let written =
        tracked_files().into_iter().filter(|path| !path.starts_with(repo_root().join("tests")));
    let texts: Vec<String> =
        written.filter_map(|path| std::fs::read_to_string(path).ok()).collect();
    let snippets = texts.iter().flat_map(|text| text.lines()).flat_map(|line| line.split('`'));
    let into_file = snippets.filter_map(|snippet| snippet.split_once(" >"));
    let commands: BTreeSet<&str> = into_file
        .map(|(command, _)| command.trim_start_matches(['#', ' ']))
        .filter(|command| command.contains("openssl rand"))
        .collect();
    assert!(!commands.is_empty());
    for command in commands {
        let secret = run_for_stdout(Command::new("bash").args(["-c", command]), b"");
        assert!(!secret.is_empty() && !secret.contains('\n'), "{command}: {secret:?}");
    }
}

/// The blocks of one document run in order in one sandbox, because they build on each other.
#[test]
fn commands_that_need_no_cluster_work() {
    // The commands use fixed ports.
    if !isolate() {
        return;
    }
    let mut block_count = 0;
    for document in documents() {
        let commands = shell_blocks(&document);
        let runs = commands.iter().filter(|block| block.info == "sh run");
        let name = document.path.display().to_string();
        let mut sandbox = None;
        for block in runs {
            if sandbox.is_none() {
                sandbox = Sandbox::new();
            }
            let Some(sandbox) = &sandbox else { return };
            let output = sandbox.run_block(block);
            assert!(output.is_ok(), "{name}:{}: {}", block.line, output.unwrap_err());
            block_count += 1;
        }
    }
    assert!(block_count > 5, "commands are found: {block_count}");
    let Some(sandbox) = Sandbox::new() else { return };
    let faulty = CodeBlock { info: "sh run", line: 1, text: "false | true\n".to_owned() };
    assert!(sandbox.run_block(&faulty).is_err(), "a failure in a pipeline is not detected");
}

#[test]
fn violations_in_commands_are_detected() {
    let violation_of = |text: &str| {
        let document = Document { path: Path::new("a.md").into(), text: text.to_owned() };
        shell_blocks(&document)
            .iter()
            .map(|block| block_violation(block).is_some())
            .collect::<Vec<_>>()
    };
    assert_eq!(violation_of("```sh run\nls deploy/local\n```\n```text\nif\n```\n"), [false]);
    assert_eq!(
        violation_of("```sh\nls\n```\n```sh cluster\nls deploy/no-such\n```\n"),
        [true, true]
    );
    assert_eq!(violation_of("```sh machine\nif\n```\n"), [true]);
}
