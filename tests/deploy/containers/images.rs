//! Images out of what is on this machine: no registry is asked.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use hive_test_support::files::repo_root;
use hive_test_support::process::run_for_stdout;

use super::podman::ContainerEngine;

/// Where cargo keeps what it built between two runs.
pub const BUILD_DIR: &str = "image";
const BUILDER_IMAGE: &str = "localhost/redis-hive-builder:local";
/// Paths, no network, and a faster compiler: the profile of a release keeps one core busy for five minutes. `tests/run` lets whole
/// hives run this program, so it also checks for overflows. It is larger than a release all the same.
const BUILDER_INSTRUCTIONS: [&str; 7] = [
    "ENV PATH=/usr/bin:/bin",
    "ENV CARGO_NET_OFFLINE=true",
    "ENV MALLOC_CONF=thp:always,metadata_thp:always",
    "ENV CARGO_PROFILE_RELEASE_OPT_LEVEL=s",
    "ENV CARGO_PROFILE_RELEASE_LTO=off",
    "ENV CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16",
    "ENV CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true",
];
/// What the scripts of pods and `compose.yaml` call, besides the server.
const PROGRAMS: [&str; 8] = ["sh", "rm", "mkfifo", "sed", "tr", "tail", "cat", "sleep"];
/// Where programs and libraries are; on newer systems links into `/usr`.
const SYSTEM_DIRS: [&str; 5] = ["usr", "bin", "sbin", "lib", "lib64"];

/// Builds `Dockerfile` under this name, without a network, by this machine's compiler and crates.
/// What cargo builds stays in `target/FOLDER`.
pub fn build_hive_image(engine: &ContainerEngine, name: &str, folder: &str) {
    build_builder_image(engine);
    let target = repo_root().join("target").join(folder);
    std::fs::create_dir_all(&target).expect("a folder");
    let sysroot = run_for_stdout(Command::new("rustc").args(["--print", "sysroot"]), b"");
    let mut command = engine.command("podman");
    // `--timestamp` makes the same image out of the same files.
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

/// A Redis image under this name: the server of this machine, a shell, and what that calls.
pub fn build_redis_image(engine: &ContainerEngine, name: &str) {
    let folder = engine.dir().join("redis-image");
    std::fs::create_dir_all(folder.join("data")).expect("a folder");
    // As in the official images: a volume made of it belongs to their user.
    chown(folder.join("data"), Some(999), Some(999)).expect("root may");
    let server = find_program("redis-server");
    copy_with_libraries(&folder, &server, "redis-server");
    for program in PROGRAMS {
        copy_with_libraries(&folder, &find_program(program), program);
    }
    engine.import(&folder, name, &["ENV PATH=/usr/bin", "CMD redis-server"]);
    std::fs::remove_dir_all(folder).expect("it is there");
    engine.skip_unless_runnable(name);
}

/// Nothing but the folders onto which this machine's are mounted.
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
    // Where cc is a link to, and where libraries are.
    run_for_stdout(
        Command::new("cp").args(["-a", "/etc/alternatives"]).arg(folder.join("etc")),
        b"",
    );
    run_for_stdout(
        Command::new("cp").args(["-a", "/etc/ld.so.cache"]).arg(folder.join("etc")),
        b"",
    );
    engine.import(&folder, BUILDER_IMAGE, &BUILDER_INSTRUCTIONS);
    std::fs::remove_dir_all(folder).expect("it is there");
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

/// Puts the program there as `/usr/bin/NAME`, with the libraries it loads under their own paths.
fn copy_with_libraries(folder: &Path, program: &Path, name: &str) {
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
