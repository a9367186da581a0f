//! Builds images from the programs of this machine, without a registry.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use hive_test_support::files::repo_root;
use hive_test_support::process::run_for_stdout;
use hive_test_support::servers::server_path;

use super::podman::ContainerEngine;

/// The folder in `target/` in which the image's build is cached between runs.
pub const BUILD_DIR: &str = "image";
const BUILDER_IMAGE: &str = "localhost/redis-hive-builder:local";
/// The release profile would keep a core busy for five minutes, so the image is compiled with less
/// optimisation, and is larger than a release. Overflow checks are on because `tests/run all` runs
/// the cluster tests with this program.
const BUILDER_INSTRUCTIONS: [&str; 7] = [
    "ENV PATH=/usr/bin:/bin",
    "ENV CARGO_NET_OFFLINE=true",
    "ENV MALLOC_CONF=thp:always,metadata_thp:always",
    "ENV CARGO_PROFILE_RELEASE_OPT_LEVEL=s",
    "ENV CARGO_PROFILE_RELEASE_LTO=off",
    "ENV CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16",
    "ENV CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true",
];
/// The programs that the pods' scripts and `compose.yaml` call, besides the server.
const PROGRAMS: [&str; 13] =
    ["sh", "rm", "mkfifo", "sed", "tr", "tail", "cat", "sleep", "flock", "wc", "head", "dd", "mv"];
/// The folders of programs and libraries. On newer systems, most are links into `/usr`.
const SYSTEM_DIRS: [&str; 5] = ["usr", "bin", "sbin", "lib", "lib64"];

/// Builds the `Dockerfile` without a network, with this machine's compiler and crates. Cargo's
/// output is cached in `target/FOLDER`.
pub fn build_hive_image(engine: &ContainerEngine, name: &str, folder: &str) {
    build_builder_image(engine);
    let target = repo_root().join("target").join(folder);
    std::fs::create_dir_all(&target).expect("a folder");
    let sysroot = run_for_stdout(Command::new("rustc").args(["--print", "sysroot"]), b"");
    let mut command = engine.command("podman");
    // With `--timestamp`, the same files give the same image id.
    command
        .args(["build", "--quiet", "--no-cache", "--network=none", "--timestamp=0"])
        .args(["--build-arg", &format!("BUILDER_IMAGE={BUILDER_IMAGE}"), "--tag", name])
        .arg(volume_arg(Path::new(sysroot.trim()), "/rust:ro"))
        .arg(volume_arg(&cargo_home().join("registry"), "/cargo/registry"))
        .arg(volume_arg(&target, "/target"));
    for folder in SYSTEM_DIRS.map(|name| Path::new("/").join(name)) {
        if folder.is_dir() && !folder.is_symlink() {
            command.arg(volume_arg(&folder, &format!("{}:ro", folder.display())));
        }
    }
    run_for_stdout(command.arg(repo_root()), b"");
}

/// Builds a Redis image from the chart's server, a shell and the [`PROGRAMS`].
pub fn build_redis_image(engine: &ContainerEngine, name: &str) {
    let folder = engine.dir().join("redis-image");
    std::fs::create_dir_all(folder.join("data")).expect("a folder");
    // As in the official images, `/data` belongs to user 999, and so does a volume created from it.
    chown(folder.join("data"), Some(999), Some(999)).expect("the test runs as root");
    let server = server_path("hive").expect("the server of the chart");
    copy_with_libraries(&folder, &server, "redis-server");
    for program in PROGRAMS {
        copy_with_libraries(&folder, &find_program(program), program);
    }
    engine.import(&folder, name, &["ENV PATH=/usr/bin", "CMD redis-server"]);
    std::fs::remove_dir_all(folder).expect("the folder exists");
}

/// The builder image has little more than mount points for this machine's folders.
fn build_builder_image(engine: &ContainerEngine) {
    let folder = engine.dir().join("builder-image");
    for name in ["etc", "tmp", "rust", "cargo/registry"] {
        std::fs::create_dir_all(folder.join(name)).expect("a folder");
    }
    for name in SYSTEM_DIRS {
        match std::fs::read_link(Path::new("/").join(name)) {
            Ok(link) => symlink(link, folder.join(name)).expect("a link"),
            Err(_) => std::fs::create_dir_all(folder.join(name)).expect("a folder"),
        }
    }
    // `cc` is a link into /etc/alternatives, and the loader finds libraries through ld.so.cache.
    run_for_stdout(
        Command::new("cp").args(["-a", "/etc/alternatives"]).arg(folder.join("etc")),
        b"",
    );
    run_for_stdout(
        Command::new("cp").args(["-a", "/etc/ld.so.cache"]).arg(folder.join("etc")),
        b"",
    );
    engine.import(&folder, BUILDER_IMAGE, &BUILDER_INSTRUCTIONS);
    std::fs::remove_dir_all(folder).expect("the folder exists");
}

fn volume_arg(from: &Path, to: &str) -> OsString {
    let mut argument = OsString::from("--volume=");
    argument.push(from);
    argument.push(format!(":{to}"));
    argument
}

fn cargo_home() -> PathBuf {
    let default_home = || Path::new(&std::env::var_os("HOME").expect("a home")).join(".cargo");
    std::env::var_os("CARGO_HOME").map_or_else(default_home, PathBuf::from)
}

fn find_program(program: &str) -> PathBuf {
    let path = std::env::var_os("PATH").expect("a PATH");
    let found = std::env::split_paths(&path).map(|dir| dir.join(program)).find(|p| p.is_file());
    let found = found.unwrap_or_else(|| panic!("{program} is missing"));
    std::fs::canonicalize(found).expect("a program")
}

/// Copies a program to `/usr/bin/NAME` below `folder`, and its libraries to their usual paths.
pub fn copy_with_libraries(folder: &Path, program: &Path, name: &str) {
    let copy_file = |from: &Path, to: &Path| {
        let to = folder.join(to.strip_prefix("/").expect("an absolute path"));
        std::fs::create_dir_all(to.parent().expect("a parent")).expect("a folder");
        std::fs::copy(from, to).expect("a copy");
    };
    copy_file(program, &Path::new("/usr/bin").join(name));
    if name == "sh" {
        copy_file(program, Path::new("/bin/sh"));
    }
    let listed = run_for_stdout(Command::new("ldd").arg(program), b"");
    let libraries: BTreeSet<&str> =
        listed.split_whitespace().filter(|token| token.starts_with('/')).collect();
    libraries.iter().map(Path::new).for_each(|library| copy_file(library, library));
}
