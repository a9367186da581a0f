//! Random traffic, intact and damaged, in random chunks. The scanners must agree with the simple
//! reference parser.

use hive_test_support::resp_reference;
use hive_test_support::resp_reference::Chunk;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// Replies of one line without a random part.
const FIXED_LINES: &[&str] = &[
    "$-1",
    "*-1",
    "_",
    "#t",
    "#f",
    ",1.5",
    ",-inf",
    ",nan",
    "(-34928903284092385093",
    "+\r",
    "-E \n",
];
const INLINE_REQUESTS: &[&str] = &[
    "PING\r\n",
    "\r\n",
    "\n",
    " \t\n",
    "get 'a b'\r\n",
    "set \"\\x41\\\"\" x'y'\n",
    "*0\r\n",
    "*-1\r\n",
    "*-10\r\n",
];
/// Bytes that have a meaning for one of the scanners.
const SYNTAX_BYTES: &[u8] = b"\r\n\r\n\r\n+-:$*_,#(!=%~>|?.;0123456789\"'\\ \0tfx";

fn header(kind: char, count: usize) -> Vec<u8> {
    format!("{kind}{count}\r\n").into_bytes()
}

fn bulk(kind: char, body: &[u8]) -> Vec<u8> {
    [&header(kind, body.len())[..], body, b"\r\n"].concat()
}

fn bulks(kind: char) -> impl Strategy<Value = Vec<u8>> {
    let body = prop_oneof![
        vec(any::<u8>(), 0..20),
        vec(any::<u8>(), 90..400),
        Just(b"\r\n$5\r\n*1\r\n".to_vec()),
    ];
    body.prop_map(move |body| bulk(kind, &body))
}

fn leaf() -> impl Strategy<Value = Vec<u8>> {
    let line = |kind: &'static str| {
        "[ -~]{0,60}".prop_map(move |text| format!("{kind}{text}\r\n").into_bytes())
    };
    let short = prop_oneof![any::<i64>(), -1..100i64, Just(i64::MIN), Just(i64::MAX)];
    prop_oneof![
        4 => line("+"),
        2 => line("-"),
        4 => short.prop_map(|value| format!(":{value}\r\n").into_bytes()),
        6 => bulks('$'),
        1 => bulks('!'),
        1 => Just(bulk('=', b"txt:verbatim")),
        3 => select(FIXED_LINES).prop_map(|text| format!("{text}\r\n").into_bytes()),
    ]
}

fn aggregate(
    kind: char,
    per_entry: usize,
    inner: impl Strategy<Value = Vec<u8>>,
) -> impl Strategy<Value = Vec<u8>> {
    vec(inner, 0..8).prop_map(move |elements| {
        let count = elements.len() / per_entry;
        [header(kind, count), elements[..count * per_entry].concat()].concat()
    })
}

fn element() -> impl Strategy<Value = Vec<u8>> {
    leaf().prop_recursive(4, 24, 6, |inner| {
        let with_attribute = (aggregate('|', 2, inner.clone()), inner.clone());
        prop_oneof![
            4 => aggregate('*', 1, inner.clone()),
            1 => aggregate('~', 1, inner.clone()),
            2 => aggregate('%', 2, inner),
            1 => with_attribute.prop_map(|(attribute, frame)| [attribute, frame].concat()),
        ]
    })
}

fn reply() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![6 => element(), 1 => aggregate('>', 1, element())]
}

fn request() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        4 => aggregate('*', 1, bulks('$')),
        1 => select(INLINE_REQUESTS).prop_map(|text| text.as_bytes().to_vec()),
    ]
}

fn chunk_plans() -> impl Strategy<Value = Vec<Chunk>> {
    let bytes = prop_oneof![1..4usize, 1..40usize, 30..300usize, Just(100_000)];
    vec((bytes, any::<bool>()).prop_map(|(bytes, skip_body)| Chunk { bytes, skip_body }), 1..12)
}

/// The bytes to overwrite, mostly with [`SYNTAX_BYTES`], and the place at which the input is cut
/// off.
fn damage() -> impl Strategy<Value = (Vec<(Index, u8)>, Index)> {
    let byte = prop_oneof![4 => select(SYNTAX_BYTES), 1 => any::<u8>()];
    (vec((any::<Index>(), byte), 0..4), any::<Index>())
}

fn apply_damage(mut bytes: Vec<u8>, (overwritten, end): (Vec<(Index, u8)>, Index)) -> Vec<u8> {
    if !bytes.is_empty() {
        for (at, byte) in overwritten {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(end.index(bytes.len()) + 1);
    }
    bytes
}

proptest! {
    #[test]
    fn replies_are_found(frames in vec(reply(), 0..12), chunks in chunk_plans()) {
        prop_assert_eq!(resp_reference::compare_replies(&frames.concat(), &chunks), frames.len());
    }

    #[test]
    fn requests_are_found(requests in vec(request(), 0..12), chunks in chunk_plans()) {
        let input = requests.concat();
        let answered = resp_reference::compare_requests(&input, &chunks);
        let is_empty = |request: &&Vec<u8>| {
            request.starts_with(b"*0") || request.starts_with(b"*-") || request.trim_ascii().is_empty()
        };
        prop_assert_eq!(answered + requests.iter().filter(is_empty).count(), requests.len());
    }

    #[test]
    fn damaged_replies_are_scanned_as_the_reference_does(
        frames in vec(reply(), 1..8), damage in damage(), chunks in chunk_plans(),
    ) {
        resp_reference::compare_replies(&apply_damage(frames.concat(), damage), &chunks);
    }

    #[test]
    fn damaged_requests_are_scanned_as_the_reference_does(
        requests in vec(request(), 1..8), damage in damage(), chunks in chunk_plans(),
    ) {
        resp_reference::compare_requests(&apply_damage(requests.concat(), damage), &chunks);
    }

    /// Entirely random input would be invalid at its first byte.
    #[test]
    fn random_syntax_is_scanned_as_the_reference_does(
        input in vec(select(SYNTAX_BYTES), 0..60),
        chunks in chunk_plans(),
    ) {
        resp_reference::compare_replies(&input, &chunks);
        resp_reference::compare_requests(&input, &chunks);
    }
}
