//! A clone on Windows, where git writes CRLF unless it is told otherwise, has the same bytes: a script with
//! such line ends starts nothing.

use std::path::Path;
use std::process::Command;

use hive_test_support::files::repo_root;

#[test]
fn a_clone_with_windows_line_ends_is_the_same() {
    let root = repo_root();
    if !root.join(".git").exists() {
        return; // A source archive: nobody clones it.
    }
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clone");
    let written = |autocrlf: &str| {
        let to = dir.join(autocrlf);
        let prefix = format!("--prefix={}/", to.display());
        let setting = format!("core.autocrlf={autocrlf}");
        let git = Command::new("git")
            .args(["-c", &setting, "checkout-index", "--all", "--force", &prefix])
            .current_dir(root)
            .status()
            .expect("git is here");
        assert!(git.success());
        to
    };
    let differ = Command::new("diff")
        .arg("-rq")
        .args([written("false"), written("true")])
        .output()
        .expect("diff is here");
    std::fs::remove_dir_all(&dir).expect("the copies");
    let differ = String::from_utf8_lossy(&differ.stdout).into_owned();
    assert!(differ.is_empty(), "`.gitattributes` lets git change these:\n{differ}");
}
