//! `redis-hive completions` and `redis-hive man`, checked with the programs that read their output.

use std::process::Command;

use hive_test_support::process::{run_command, run_for_stdout};

use super::run_cli;

#[tokio::test]
async fn bash_completes_commands_and_flags() {
    let output = run_cli(&["completions", "bash"], &[]).await;
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    // Calls the completion as bash does after `redis-hive st` and after `redis-hive status --w`.
    let calls = r#"words=($(complete -p redis-hive)); complete=${words[-2]}
        COMP_WORDS=(redis-hive st) COMP_CWORD=1; $complete redis-hive st redis-hive
        echo "${COMPREPLY[@]}"
        COMP_WORDS=(redis-hive status --w) COMP_CWORD=2; $complete redis-hive --w status
        echo "${COMPREPLY[@]}""#;
    let script = format!("exec 2>&1\n{}\n{calls}", output.stdout);
    let mut bash = Command::new("bash");
    let completions = run_for_stdout(bash.args(["--noprofile", "--norc"]), script.as_bytes());
    assert_eq!(completions, "status start-without\n--watch\n");
}

#[tokio::test]
async fn every_supported_shell_gets_a_script() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let output = run_cli(&["completions", shell], &[]).await;
        assert_eq!(output.code, Some(0), "{shell}");
        for word in ["switchover", "secret-file", "completions"] {
            assert!(output.stdout.contains(word), "the script for {shell} lacks {word}");
        }
    }
    assert_eq!(run_cli(&["completions", "tcsh"], &[]).await.code, Some(64));
}

#[tokio::test]
async fn groff_reads_the_man_pages_without_a_warning() {
    let has_groff = Command::new("groff").arg("--version").output().is_ok();
    for args in [&["man"][..], &["man", "run"], &["man", "status"]] {
        let output = run_cli(args, &[]).await;
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{args:?}");
        if !has_groff {
            eprintln!("NOT CHECKED: {args:?}: groff is missing");
            continue;
        }
        let mut groff = Command::new("groff");
        groff.args(["-man", "-ww", "-Tascii", "-P-cbou"]);
        let rendered = run_command(&mut groff, output.stdout.as_bytes());
        assert_eq!(String::from_utf8_lossy(&rendered.stderr), "", "{args:?}");
        let page = String::from_utf8_lossy(&rendered.stdout);
        for section in ["NAME", "SYNOPSIS", "OPTIONS", "EXAMPLES"] {
            assert!(page.contains(&format!("\n{section}\n")), "{args:?}: {page}");
        }
    }
    let output = run_cli(&["man", "nonsense"], &[]).await;
    assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""));
    assert!(output.stderr.contains("redis-hive --help"), "{output:?}");
}

#[tokio::test]
async fn the_short_help_has_only_the_basic_flags() {
    for command in ["run", "check"] {
        let (short, long) =
            (run_cli(&[command, "-h"], &[]).await, run_cli(&[command, "--help"], &[]).await);
        assert!(
            short.stdout.contains("--service") && long.stdout.contains("--heartbeat"),
            "{long:?}"
        );
        assert!(
            short.stdout.lines().count() <= 50 && !short.stdout.contains("--heartbeat"),
            "{short:?}"
        );
    }
}
