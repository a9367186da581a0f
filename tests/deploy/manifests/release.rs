//! `deploy/release/run`, without compiling: what it refuses, and what it relies on.

use std::path::Path;
use std::process::Command;

use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::process::{combined_output, run_command, run_for_stdout};

use crate::checkout::read_file;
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

/// A release builds only the last stage of the Dockerfile, around a program that it has compiled.
#[test]
fn only_the_program_comes_from_the_build_stage() {
    let text = read_file("Dockerfile");
    let (_, last) = text.split_once("\nFROM ${FINAL_IMAGE}\n").expect("the last stage");
    let copied: Vec<&str> = last.lines().filter(|line| line.contains("--from=")).collect();
    assert_eq!(copied, ["COPY --from=build /redis-hive /redis-hive"]);
    assert!(!last.contains("\nFROM ") && !last.contains("\nRUN "), "{last}");
}

/// Some files of the chart are links that lead out of its folder. A package, and so a dependency of
/// another chart, must have their contents.
#[test]
fn the_packed_chart_renders_the_same() {
    for helm in helm::helm_binaries() {
        let to = temp_dir();
        let mut pack = Command::new(&helm);
        run_for_stdout(
            pack.arg("package").arg(helm::chart_dir()).arg("--destination").arg(&to),
            b"",
        );
        let packed = to.join(concat!("redis-hive-", env!("CARGO_PKG_VERSION"), ".tgz"));
        for example in ["monitoring.yaml", "old-clusters.yaml"] {
            let render = |chart: &Path| {
                let mut command = Command::new(&helm);
                command.args(["template", "cache"]).arg(chart).arg("--values");
                run_for_stdout(command.arg(helm::chart_dir().join("examples").join(example)), b"")
            };
            assert_eq!(render(&packed), render(&helm::chart_dir()), "{}", helm.display());
        }
    }
}

/// Where git cannot make links, it writes files that hold the target. Pods would get such a line as
/// their start script.
#[test]
fn a_checkout_without_symbolic_links_is_refused_with_the_cure() {
    let Some(helm) = helm::newest_helm() else { return };
    let dir = temp_dir();
    run_for_stdout(Command::new("cp").arg("-RL").arg(helm::chart_dir()).arg(&dir), b"");
    let link = std::fs::read_link(helm::chart_dir().join("files/defaults.yaml")).expect("a link");
    dir.write("redis-hive/files/defaults.yaml", link.as_os_str().as_encoded_bytes());
    let output = run_command(Command::new(helm).arg("template").arg(dir.join("redis-hive")), b"");
    let printed = combined_output(&output);
    assert!(!output.status.success() && printed.contains("core.symlinks=true"), "{printed}");
}
