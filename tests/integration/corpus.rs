//! Runs the fuzz targets of `tests/fuzz` over the inputs in `tests/corpus`, and over damaged copies
//! of them. The damage is the same in every run.

use std::collections::BTreeSet;

use hive_test_support::files::repo_root;
use hive_test_support::fuzz_targets;
use hive_test_support::rng::Rng;

type FuzzTarget = fn(&[u8]);

/// Each target with its number of damaged inputs, which is lower if an input needs a connection.
const TARGETS: [(&str, FuzzTarget, usize); 7] = [
    ("config", fuzz_targets::config, 1_000),
    ("frames", fuzz_targets::frames, 20_000),
    ("handshake", fuzz_targets::handshake, 2_000),
    ("http", fuzz_targets::http, 2_000),
    ("info", fuzz_targets::info, 5_000),
    ("replies", fuzz_targets::replies, 20_000),
    ("requests", fuzz_targets::requests, 20_000),
];
/// Bytes at which numbers overflow, or lines end.
const BOUNDARY_BYTES: [u8; 8] = [0, 1, 0x10, 0x7f, 0x80, 0xff, b'\r', b'\n'];

macro_rules! replay_tests {
    ($($name:ident),*) => {
        $(#[test]
        fn $name() {
            let wanted = stringify!($name);
            let (_, target, damaged) = TARGETS.iter().find(|it| it.0 == wanted).expect(wanted);
            replay(wanted, *target, *damaged);
        })*

        #[test]
        fn every_target_has_inputs_and_every_input_a_target() {
            let known: BTreeSet<String> = TARGETS.iter().map(|it| it.0.to_owned()).collect();
            assert_eq!(known, [$(stringify!($name).to_owned()),*].into());
            assert_eq!(known, file_stems("tests/corpus"));
            assert_eq!(known, fuzz_targets::TARGETS.map(|(name, _)| name.to_owned()).into());
        }
    };
}

replay_tests!(config, frames, handshake, http, info, replies, requests);

/// The names of the files in a directory, without extensions and without hidden files.
fn file_stems(directory: &str) -> BTreeSet<String> {
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.unwrap().path();
        path.file_stem().unwrap().to_str().unwrap().to_owned()
    };
    let all = std::fs::read_dir(repo_root().join(directory)).unwrap().map(name);
    all.filter(|name| !name.starts_with('.')).collect()
}

/// Runs the target over each input, and then over this many damaged ones.
fn replay(name: &str, target: FuzzTarget, mutation_count: usize) {
    let directory = format!("tests/corpus/{name}");
    let inputs: Vec<(String, Vec<u8>)> = file_stems(&directory)
        .into_iter()
        .map(|file| {
            let bytes = std::fs::read(repo_root().join(&directory).join(&file)).unwrap();
            (file, bytes)
        })
        .collect();
    for (file, input) in &inputs {
        run_target(target, file, input);
    }
    let mut rng = Rng::new(1);
    for _ in 0..mutation_count {
        let (file, input) = &inputs[rng.below(inputs.len())];
        let (_, other) = &inputs[rng.below(inputs.len())];
        run_target(target, &format!("{file}, damaged"), &mutate(input.clone(), other, &mut rng));
    }
}

/// Prints the input if the target panics.
fn run_target(target: FuzzTarget, description: &str, input: &[u8]) {
    struct PrintInputOnPanic<'a>(&'a str, &'a [u8]);
    impl Drop for PrintInputOnPanic<'_> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("the input, {}: {:?}", self.0, self.1.escape_ascii().to_string());
            }
        }
    }
    let _input = PrintInputOnPanic(description, input);
    target(input);
}

/// Makes one to four changes: replaces, inserts, removes or repeats bytes, cuts off the end, or
/// inserts a part of `other`.
fn mutate(mut bytes: Vec<u8>, other: &[u8], rng: &mut Rng) -> Vec<u8> {
    for _ in 0..rng.between(1, 5) {
        let at = rng.below(bytes.len() + 1);
        let len = rng.below(16.min(bytes.len() - at) + 1);
        match rng.below(7) {
            0 if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
            1 if at < bytes.len() => bytes[at] = BOUNDARY_BYTES[rng.below(BOUNDARY_BYTES.len())],
            2 => bytes.insert(at, rng.next_u64() as u8),
            3 => _ = bytes.drain(at..at + len),
            4 => {
                let repeated = bytes[at..at + len].to_vec();
                bytes.splice(at..at, repeated);
            }
            5 => bytes.truncate(at),
            _ => {
                let from = rng.below(other.len() + 1);
                let to = from + rng.below(other.len() - from + 1);
                bytes.splice(at..at, other[from..to].iter().copied());
            }
        }
    }
    bytes
}
