//! Static checks of the checkout: shellcheck for scripts, actionlint for workflows, trivy for
//! Dockerfiles, and line ends.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use hive_test_support::files::{repo_root, temp_dir};
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::run_command;

use crate::checkout::tracked_files;
use crate::kustomize;
use crate::objects::of_kind;

/// shellcheck takes a function for dead code if it is only called by a computed name.
const SHELLCHECK_EXCLUDES: &str = "--exclude=SC2317,SC2329";

/// The tracked files whose `#!` line names a shell.
fn shell_scripts() -> Vec<PathBuf> {
    let is_shell = |path: &PathBuf| {
        let text = std::fs::read(path).unwrap_or_default();
        let first = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        first.starts_with(b"#!") && first.ends_with(b"sh")
    };
    tracked_files().into_iter().filter(is_shell).collect()
}

#[test]
fn all_scripts_pass_shellcheck() {
    let Some(program) = find_tool("shellcheck") else { return };
    let scripts = shell_scripts();
    assert!(
        scripts.contains(&repo_root().join("deploy/local/install")),
        "scripts are found: {scripts:?}"
    );
    let output = run_command(Command::new(program).arg(SHELLCHECK_EXCLUDES).args(scripts), b"");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn shellcheck_detects_a_fault() {
    let Some(program) = find_tool("shellcheck") else { return };
    let script = b"#!/bin/sh\nrm -rf $1/*\n";
    let output = run_command(Command::new(program).args([SHELLCHECK_EXCLUDES, "-"]), script);
    assert!(!output.status.success(), "an unquoted variable passes");
}

#[test]
fn all_workflows_pass_actionlint() {
    let Some((program, shellcheck)) = find_tool("actionlint").zip(find_tool("shellcheck")) else {
        return;
    };
    let workflows = tracked_files()
        .into_iter()
        .filter(|it| it.starts_with(repo_root().join(".github/workflows")));
    let output =
        run_command(Command::new(program).arg("-shellcheck").arg(shellcheck).args(workflows), b"");
    assert!(output.status.success(), "{output:?}");
}

/// So [`all_scripts_pass_shellcheck`] covers the scripts in the ConfigMaps too.
#[test]
fn rendered_scripts_are_files_of_the_project() {
    let Some(all) = kustomize::all_overlays() else { return };
    let files: Vec<String> =
        shell_scripts().into_iter().filter_map(|path| std::fs::read_to_string(path).ok()).collect();
    let mut checked_count = 0;
    for rendered in all {
        let maps = of_kind(&rendered.objects, "ConfigMap");
        let entries = maps.filter_map(|map| map["data"].as_object()).flatten();
        for (name, script) in entries.filter(|(name, _)| name.ends_with(".sh")) {
            let script = script.as_str().expect("text");
            assert!(files.iter().any(|file| file == script), "{}: {name}", rendered.name);
            checked_count += 1;
        }
    }
    assert!(checked_count > all.len(), "every overlay has a script, one has two: {checked_count}");
}

#[test]
fn all_dockerfiles_pass_the_checks_of_trivy() {
    let Some(program) = find_tool("trivy") else { return };
    let is_dockerfile = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("Dockerfile"))
    };
    let found: Vec<PathBuf> = tracked_files().into_iter().filter(is_dockerfile).collect();
    assert!(!found.is_empty(), "Dockerfiles are found");
    for path in found {
        let output = run_trivy(&program, &path);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
    let dir = temp_dir();
    let faulty = dir.write("Dockerfile", "FROM debian\nUSER 1\n");
    assert!(!run_trivy(&program, &faulty).status.success(), "a missing tag passes");
}

/// Runs trivy with its built-in checks, without downloading newer ones.
fn run_trivy(trivy: &Path, dockerfile: &Path) -> Output {
    let mut command = Command::new(trivy);
    command.args(["config", "--quiet", "--exit-code=1", "--severity=MEDIUM,HIGH,CRITICAL"]);
    command.args(["--skip-check-update", "--skip-version-check", "--disable-telemetry"]);
    run_command(command.arg(dockerfile), b"")
}

/// On Windows, git writes CRLF unless `.gitattributes` forbids it. A script with CRLF does not run.
#[test]
fn a_clone_with_windows_line_ends_is_the_same() {
    let root = repo_root();
    if !root.join(".git").exists() {
        return; // This is a source archive.
    }
    let dir = temp_dir();
    let check_out = |autocrlf: &str| {
        let to = dir.join(autocrlf);
        let prefix = format!("--prefix={}/", to.display());
        let setting = format!("core.autocrlf={autocrlf}");
        let git = Command::new("git")
            .args(["-c", &setting, "checkout-index", "--all", "--force", &prefix])
            .current_dir(root)
            .status()
            .expect("git is installed");
        assert!(git.success());
        to
    };
    let differences = Command::new("diff")
        .arg("-rq")
        .args([check_out("false"), check_out("true")])
        .output()
        .expect("diff is installed");
    let differences = String::from_utf8_lossy(&differences.stdout).into_owned();
    assert!(differences.is_empty(), "`.gitattributes` lets git change these:\n{differences}");
}
