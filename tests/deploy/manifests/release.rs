//! `deploy/release/run` without its compilers: what it refuses, and what it relies on.

use std::process::Command;

use hive_test_support::files::repo_root;
use hive_test_support::process::{run_command, run_for_stdout};

use crate::helm;

#[test]
fn a_tag_that_is_not_the_version_is_refused() {
    let output =
        run_command(Command::new(repo_root().join("deploy/release/run")).arg("v9.9.9"), b"");
    assert_eq!(output.status.code(), Some(65));
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    let version = env!("CARGO_PKG_VERSION");
    assert!(printed.contains("v9.9.9") && printed.contains(version), "{printed}");
}

/// The image of a release is the Dockerfile's last part around a program that was compiled before.
#[test]
fn only_the_program_comes_from_the_part_that_compiles() {
    let text = std::fs::read_to_string(repo_root().join("Dockerfile")).expect("the Dockerfile");
    let (_, last) = text.split_once("\nFROM ${FINAL_IMAGE}\n").expect("its last part");
    let copied: Vec<&str> = last.lines().filter(|line| line.contains("--from=")).collect();
    assert_eq!(copied, ["COPY --from=build /redis-hive /redis-hive"]);
    assert!(!last.contains("\nFROM ") && !last.contains("\nRUN "), "{last}");
}

#[test]
fn the_packed_chart_is_the_chart() {
    let to = repo_root().join("target/tmp/packed");
    for helm in helm::helm_binaries() {
        std::fs::create_dir_all(&to).expect("a folder");
        let mut pack = Command::new(&helm);
        run_for_stdout(
            pack.arg("package").arg(helm::chart_dir()).arg("--destination").arg(&to),
            b"",
        );
        let packed = to.join(concat!("redis-hive-", env!("CARGO_PKG_VERSION"), ".tgz"));
        let render =
            |chart| run_for_stdout(Command::new(&helm).args(["template", "cache"]).arg(chart), b"");
        assert_eq!(render(packed), render(helm::chart_dir()), "{}", helm.display());
        std::fs::remove_dir_all(&to).expect("it is there");
    }
}
