//! `redis-hive completions` and `redis-hive man`, used by the programs that read them.

use std::process::{Command as Program, Output, Stdio};

use super::*;

/// Runs a program on this input.
fn run_with_stdin(program: &str, args: &[&str], input: &str) -> std::io::Result<Output> {
    use std::io::Write as _;
    let mut child = Program::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(input.as_bytes())?;
    drop(stdin);
    child.wait_with_output()
}

#[tokio::test]
async fn bash_completes_commands_and_flags() {
    let output = run_cli(&["completions", "bash"], &[]).await;
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    // What a shell requests after `redis-hive st` and `redis-hive status --w`.
    let script = "words=($(complete -p redis-hive)); complete=${words[-2]}
        COMP_WORDS=(redis-hive st) COMP_CWORD=1; $complete redis-hive st redis-hive
        echo \"${COMPREPLY[@]}\"
        COMP_WORDS=(redis-hive status --w) COMP_CWORD=2; $complete redis-hive --w status
        echo \"${COMPREPLY[@]}\"";
    let bash =
        run_with_stdin("bash", &["--noprofile", "--norc"], &format!("{}\n{script}", output.stdout));
    let bash = bash.expect("bash is needed (apt-get install bash)");
    let completions = String::from_utf8_lossy(&bash.stdout);
    assert_eq!((completions.as_ref(), bash.stderr.as_slice()), ("status\n--watch\n", &b""[..]));
}

#[tokio::test]
async fn every_shell_gets_a_script_and_no_other() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let output = run_cli(&["completions", shell], &[]).await;
        let expected_words = ["switchover", "secret-file", "completions"];
        assert!(
            output.code == Some(0) && expected_words.iter().all(|it| output.stdout.contains(it)),
            "{shell}"
        );
    }
    assert_eq!(run_cli(&["completions", "tcsh"], &[]).await.code, Some(64));
}

#[tokio::test]
async fn a_page_is_roff_without_a_fault() {
    for args in [&["man"][..], &["man", "run"], &["man", "status"]] {
        let output = run_cli(args, &[]).await;
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{args:?}");
        match run_with_stdin("groff", &["-man", "-ww", "-Tascii", "-P-cbou"], &output.stdout) {
            Ok(read) => {
                let (page, warnings) = (String::from_utf8_lossy(&read.stdout), read.stderr);
                assert!(warnings.is_empty(), "{}", String::from_utf8_lossy(&warnings));
                for section in ["NAME", "SYNOPSIS", "OPTIONS", "EXAMPLES"] {
                    assert!(page.contains(&format!("\n{section}\n")), "{args:?}: {page}");
                }
            }
            Err(error) => eprintln!("NOT CHECKED: {args:?} was not read by groff: {error}"),
        }
    }
    let output = run_cli(&["man", "nonsense"], &[]).await;
    assert_eq!((output.code, output.stdout.as_str()), (Some(64), ""));
    assert!(output.stderr.contains("redis-hive --help"), "{}", output.stderr);
}
