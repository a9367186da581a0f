//! Recorded traffic (`traffic/README.md`), split at every position.

use std::path::{Path, PathBuf};

use hive_test_support::files::repo_root;
use hive_test_support::resp_reference;
use hive_test_support::resp_reference::{Chunk, StopReason};

/// The paths and contents of the recordings with this suffix.
fn traffic_files(suffix: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let directory = repo_root().join("tests/integration/resp/traffic");
    let mut found = Vec::new();
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.to_str().unwrap().ends_with(suffix) {
            found.push((path.clone(), std::fs::read(path).unwrap()));
        }
    }
    assert!(!found.is_empty(), "no files in {directory:?}");
    found
}

fn file_name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// All ways to split this many bytes in two, and into equal chunks of up to 64 bytes.
fn all_splits(bytes: usize) -> impl Iterator<Item = Vec<Chunk>> {
    let chunk = |bytes| Chunk { bytes, skip_body: false };
    (1..=bytes)
        .map(move |first| vec![chunk(first), chunk(bytes)])
        .chain((1..=64).map(move |bytes| vec![chunk(bytes)]))
}

#[test]
fn replies_are_found_in_any_split() {
    for (path, replies) in traffic_files(".replies") {
        let expected = resp_reference::parse_replies(&replies);
        for chunks in all_splits(replies.len()) {
            resp_reference::assert_replies(&expected, &replies, &chunks);
        }
        let in_exec = file_name(&path).contains("in-exec");
        let stop = if in_exec { StopReason::Invalid } else { StopReason::Incomplete(0) };
        assert_eq!(expected.1, stop, "{path:?}");
    }
}

#[test]
fn requests_are_found_in_any_split() {
    for (path, requests) in traffic_files(".requests") {
        let expected = resp_reference::parse_requests(&requests);
        for chunks in all_splits(requests.len()) {
            resp_reference::assert_requests(&expected, &requests, &chunks);
        }
        assert_eq!(expected.1, StopReason::Incomplete(0), "{path:?}");
    }
}

/// The proxy matches replies with requests by counting them, and relies on this.
#[test]
fn every_non_empty_request_has_a_reply() {
    let single_chunk = [Chunk { bytes: usize::MAX / 2, skip_body: false }];
    for (path, replies) in traffic_files(".replies") {
        if !file_name(&path).starts_with("all-") {
            continue;
        }
        let sent =
            path.with_file_name(format!("{}.requests", &file_name(&path)[.."all-resp2".len()]));
        let requests = std::fs::read(sent).unwrap();
        let sent = resp_reference::compare_requests(&requests, &single_chunk);
        assert!(sent > 100);
        assert_eq!(resp_reference::compare_replies(&replies, &single_chunk), sent, "{path:?}");
    }
}

/// For the `redis` crate, each of our frames is a value, and is incomplete without its last byte.
#[test]
fn the_redis_crate_ends_replies_at_the_same_places() {
    for (path, replies) in traffic_files(".replies") {
        let mut begin = 0;
        for found in resp_reference::parse_replies(&replies).0 {
            let frame = &replies[begin..found.end];
            let text = frame.escape_ascii();
            assert!(redis::parse_redis_value(frame).is_ok(), "{path:?}: {text}");
            let short = redis::parse_redis_value(&frame[..frame.len() - 1]);
            assert!(short.is_err(), "{path:?}: {text}");
            begin = found.end;
        }
        assert!(begin > 0);
    }
}
