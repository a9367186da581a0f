//! The image: its contents, its user, and that its build is reproducible.

use std::path::{Path, PathBuf};

use hive_test_support::files::repo_root;
use hive_test_support::process::run_command;
use serde_json::{Value, json};

use super::images::BUILD_DIR;
use super::podman::ContainerEngine;
use super::{images, podman};

const IMAGE_NAME: &str = "localhost/redis-hive:test";
const MAX_IMAGE_BYTES: u64 = 16_000_000;

fn inspect(engine: &ContainerEngine, name: &str) -> Value {
    let text = engine.podman(&["image", "inspect", name]);
    let list: Value = serde_json::from_str(&text).expect("JSON");
    list[0].clone()
}

/// All files of an image.
fn image_files(engine: &ContainerEngine, name: &str) -> Vec<PathBuf> {
    let mount_point = PathBuf::from(engine.podman(&["image", "mount", name]));
    let (mut pending, mut found) = (vec![mount_point.clone()], Vec::new());
    while let Some(folder) = pending.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                pending.push(path);
            } else {
                found.push(path);
            }
        }
    }
    found
}

/// Whether an ELF file names a dynamic loader (`PT_INTERP`).
fn is_dynamic(program: &[u8]) -> bool {
    const PT_INTERP: u32 = 3;
    let number = |offset: usize, size: usize| {
        let bytes = program.get(offset..offset + size).expect("a whole header");
        bytes.iter().rev().fold(0_usize, |sum, byte| sum << 8 | usize::from(*byte))
    };
    assert!(program.starts_with(b"\x7fELF\x02\x01"), "64 bits, little-endian");
    let (start, size, count) = (number(32, 8), number(54, 2), number(56, 2));
    assert!(count > 0, "the file has program headers");
    (0..count).any(|header| number(start + header * size, 4) == PT_INTERP as usize)
}

fn contains_text(program: &[u8], text: &str) -> bool {
    program.windows(text.len()).any(|part| part == text.as_bytes())
}

fn assert_image_config(image: &Value) {
    let config = &image["Config"];
    assert_eq!(config["User"], "65532:65532");
    assert_eq!(config["Entrypoint"], json!(["/redis-hive"]));
    let label = |name: &str| config["Labels"][format!("org.opencontainers.image.{name}")].as_str();
    assert_eq!(label("version"), Some(env!("CARGO_PKG_VERSION")));
    assert_eq!(label("licenses"), Some(env!("CARGO_PKG_LICENSE")));
    assert_eq!(label("description"), Some(env!("CARGO_PKG_DESCRIPTION")));
    assert!(label("title").is_some() && label("revision").is_some());
    let exposed = config["ExposedPorts"].as_object().expect("ports").keys();
    let exposed: Vec<&str> = exposed.map(String::as_str).collect();
    assert_eq!(exposed, ["6380/tcp", "6381/tcp", "6390/tcp", "6391/tcp"]);
}

#[test]
fn the_image_is_one_small_static_program() {
    let Some(engine) = podman::isolated_engine() else { return };
    images::build_hive_image(&engine, IMAGE_NAME, BUILD_DIR);
    let image = inspect(&engine, IMAGE_NAME);
    let size = image["Size"].as_u64().expect("a number");
    println!("the image has {size} bytes");
    assert!(size <= MAX_IMAGE_BYTES, "{size} bytes");
    assert_image_config(&image);

    let found = image_files(&engine, IMAGE_NAME);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].file_name().and_then(|name| name.to_str()), Some("redis-hive"));
    let program = std::fs::read(&found[0]).expect("the program");
    assert!(!is_dynamic(&program));
    assert!(
        is_dynamic(&std::fs::read("/bin/sh").expect("a shell")),
        "the shell is detected as dynamic"
    );
    for build_path in ["/cargo/registry", "/src/src", "/rust/lib"] {
        assert!(!contains_text(&program, build_path), "the program contains {build_path}");
    }
    assert!(
        contains_text(&program, "src/main.rs") || contains_text(&program, "src/node"),
        "the search finds relative paths"
    );

    // The second build uses no cached layer, only what cargo has compiled.
    images::build_hive_image(&engine, "localhost/redis-hive:again", BUILD_DIR);
    assert_eq!(inspect(&engine, "localhost/redis-hive:again")["Id"], image["Id"]);
    assert_runs(&engine);
    if std::env::var_os("HIVE_IMAGE_TWICE").is_some() {
        assert_reproducible(&engine, &program);
    }
}

/// The image must run without a network, capabilities or writable files.
fn assert_runs(engine: &ContainerEngine) {
    let mut command = engine.command("podman");
    command.args(["run", "--rm", "--pull=never", "--network=none", "--read-only"]);
    command.args(["--read-only-tmpfs=false", "--cap-drop=ALL", "--security-opt=no-new-privileges"]);
    let output = run_command(command.args([IMAGE_NAME, "--version"]), b"");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(printed.trim(), concat!("redis-hive ", env!("CARGO_PKG_VERSION")));
}

/// Compiles everything again, which takes minutes.
fn assert_reproducible(engine: &ContainerEngine, program: &[u8]) {
    let folder = "image-again";
    // The folder only exists if an earlier run has failed.
    let _ = std::fs::remove_dir_all(repo_root().join("target").join(folder));
    images::build_hive_image(engine, "localhost/redis-hive:twice", folder);
    let rebuilt_files = image_files(engine, "localhost/redis-hive:twice");
    assert!(std::fs::read(&rebuilt_files[0]).expect("the program") == program, "two builds differ");
    std::fs::remove_dir_all(Path::new(repo_root()).join("target").join(folder))
        .expect("the build has created the folder");
}
