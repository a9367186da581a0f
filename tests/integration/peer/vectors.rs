//! The golden frames of `proto/vectors/`, byte for byte in both directions.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hive_peer::codec;
use hive_peer::codec::HEADER_LEN;
use hive_test_support::files::repo_root;
use hive_test_support::peer_decoder;
use hive_test_support::peer_decoder::Decoded;

use crate::peer::examples;
use crate::peer::noise::{
    HANDSHAKE_INIT, HANDSHAKE_RESPONSE, NoiseParams, encrypt_record, next_handshake_frame,
};

/// With this variable, the tests write the files instead of only comparing them. That is for a new
/// version of the protocol, never for making a failing test pass.
const WRITE_VECTORS_ENV: &str = "HIVE_WRITE_VECTORS";

#[test]
fn golden_frames_are_the_same_bytes_in_both_directions() {
    for (name, frame) in examples::golden_frames() {
        let (bytes, text) = golden_vector(name, &codec::encode(&frame));
        assert_eq!(codec::encode(&frame), bytes, "{name}: encoding");
        assert_eq!(codec::decode_frame(&bytes), Ok(frame.clone()), "{name}: decoding");
        let (second, dump) = peer_decoder::decode(&bytes).expect(name);
        assert_eq!(second, Decoded::Frame(Box::new(frame)), "{name}: the second decoder");
        assert_eq!(dump, text, "{name}: the description");
    }
}

#[test]
fn the_golden_hello_is_the_same_bytes_in_both_directions() {
    let hello = examples::golden_hello();
    let (bytes, text) = golden_vector("hello", &codec::encode_hello(&hello));
    assert_eq!(codec::encode_hello(&hello), bytes);
    assert_eq!(codec::decode_hello(&bytes[HEADER_LEN..]), Ok(hello.clone()));
    let (second, dump) = peer_decoder::decode(&bytes).expect("hello");
    assert_eq!(second, Decoded::Hello(hello));
    assert_eq!(dump, text);
}

/// A handshake with fixed ephemeral keys, then the golden hello and the end record.
#[test]
fn the_golden_handshake_follows_from_the_specification() {
    let hello = codec::encode_hello(&examples::golden_hello());
    let golden = |name: &str, parts: &[(&[u8], &str)]| {
        let mut at = 0;
        let mut lines = String::new();
        for (bytes, description) in parts {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            lines += &format!("{at:04x}  {digits:<40}  {description}\n");
            at += bytes.len();
        }
        assert_eq!(golden_file(name, &lines), lines, "{name}");
    };
    let name = examples::golden_hello().name;
    let example =
        NoiseParams { name: &name, ..NoiseParams::with_secret("an-example-and-no-secret") };
    let params = |key| NoiseParams { ephemeral: Some(key), ..example };
    let mut initiator = params(&[1; 32]).handshake(true);
    let mut responder = params(&[2; 32]).handshake(false);
    let frame = |name: &str, kind: u8, frame: &[u8]| {
        let kind_line = format!("kind {kind}");
        golden(
            name,
            &[
                (&frame[..2], "magic 21064"),
                (&frame[2..3], "major version 1"),
                (&frame[3..4], &kind_line),
                (&frame[4..8], "length of the body 48"),
                (&frame[8..40], "public key"),
                (&frame[40..], "tag"),
            ],
        );
    };
    let record = |name: &str, description: &str, record: &[u8]| {
        let (length, sealed) = record.split_at(2);
        let (content, tag) = sealed.split_at(sealed.len() - 16);
        let length_line = format!("length of the record {}", sealed.len());
        let parts = [(length, length_line.as_str()), (content, description), (tag, "tag")];
        let present = parts.into_iter().filter(|(bytes, _)| !bytes.is_empty());
        golden(name, &present.collect::<Vec<_>>());
    };
    let first = next_handshake_frame(&mut initiator, HANDSHAKE_INIT);
    frame("seal", HANDSHAKE_INIT, &first);
    responder.read_message(&first[8..], &mut []).expect("the same secret");
    let reply = next_handshake_frame(&mut responder, HANDSHAKE_RESPONSE);
    frame("sealed", HANDSHAKE_RESPONSE, &reply);
    initiator.read_message(&reply[8..], &mut []).expect("the same secret");
    let mut initiator = initiator.into_transport_mode().expect("keys");
    record(
        "record-hello",
        "the hello of hello.txt, encrypted",
        &encrypt_record(&mut initiator, &hello),
    );
    record("record-end", "", &encrypt_record(&mut initiator, &[]));
}

/// A file that no test checks could be wrong unnoticed.
#[test]
fn every_file_belongs_to_a_golden_frame() {
    let files: BTreeSet<String> = std::fs::read_dir(vectors_dir())
        .expect("proto/vectors")
        .map(|entry| entry.expect("an entry").path())
        // The directories of older versions have tests of their own.
        .filter(|path| path.is_file())
        .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
        .collect();
    let mut names: BTreeSet<String> =
        examples::golden_frames().iter().map(|(name, _)| format!("{name}.txt")).collect();
    names.insert("hello.txt".into());
    names.insert("refused.txt".into());
    names.extend(["seal", "sealed", "record-hello", "record-end"].map(|it| format!("{it}.txt")));
    assert_eq!(files, names);
}

#[test]
fn refused_vectors_are_refused_by_both_decoders() {
    let cases = refused_vectors(&vectors_dir());
    assert!(cases.len() >= 15, "{} cases", cases.len());
    for (name, bytes) in cases {
        let hello = bytes.get(3) == Some(&codec::kind::HELLO);
        let refused = if hello {
            codec::decode_hello(&bytes[HEADER_LEN..]).is_err()
        } else {
            codec::decode_frame(&bytes).is_err()
        };
        assert!(refused, "{name} was accepted");
        assert!(peer_decoder::decode(&bytes).is_err(), "{name} was accepted by the second decoder");
    }
}

/// Like [`golden_file`] for an encoded frame, and also returns the bytes that the file shows.
fn golden_vector(name: &str, encoded: &[u8]) -> (Vec<u8>, String) {
    let (_, dump) = peer_decoder::decode(encoded).expect("the second decoder accepts the frame");
    let text = golden_file(name, &dump);
    (parse_dump(&text), text)
}

/// Reads a golden file. With [`WRITE_VECTORS_ENV`], writes `expected` to it first.
fn golden_file(name: &str, expected: &str) -> String {
    let file = vectors_dir().join(format!("{name}.txt"));
    if std::env::var_os(WRITE_VECTORS_ENV).is_some() {
        std::fs::write(&file, expected).expect("the file is written");
    }
    std::fs::read_to_string(&file).unwrap_or_else(|_| panic!("{name}.txt is missing"))
}

/// The bytes in the hex dump of a golden file.
pub fn parse_dump(text: &str) -> Vec<u8> {
    text.lines().filter_map(|line| line.split_whitespace().nth(1)).flat_map(parse_hex).collect()
}

/// The cases in `refused.txt` of this directory: a description of the fault, and the bytes.
pub fn refused_vectors(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let text = std::fs::read_to_string(folder.join("refused.txt")).expect("refused.txt");
    text.lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
        .map(|line| line.rsplit_once(": ").expect(line))
        .map(|(name, digits)| (name.to_owned(), parse_hex(digits)))
        .collect()
}

fn parse_hex(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().chunks(2);
    pairs
        .map(|pair| std::str::from_utf8(pair).expect("hexadecimal digits"))
        .map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal digits"))
        .collect()
}

pub fn vectors_dir() -> PathBuf {
    repo_root().join("proto/vectors")
}
