//! What bytes from outside may never do, by the place where they come in. Every target takes any bytes
//! and panics where a promise is broken: for fuzzing, and for `tests/corpus.rs`.

use crate::resp_compare as compare;
mod http;
mod peer;
mod text;

use std::future::Future;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use compare::Chunk;
pub use http::http;
pub use peer::{frames, handshake};
pub use text::{config, info};

/// Takes any bytes, and panics if the code under test breaks a promise.
pub type Target = fn(&[u8]);

/// All targets, by the names of their folders in `tests/corpus`.
pub const TARGETS: [(&str, Target); 7] = [
    ("config", config),
    ("frames", frames),
    ("handshake", handshake),
    ("http", http),
    ("info", info),
    ("replies", replies),
    ("requests", requests),
];

/// Where requests end: the scanner beside a simple reader, in any pieces.
pub fn requests(input: &[u8]) {
    let (chunks, input) = split_chunk_plan(input);
    compare::compare_requests(input, &chunks);
}

/// Where replies end, likewise.
pub fn replies(input: &[u8]) {
    let (chunks, input) = split_chunk_plan(input);
    compare::compare_replies(input, &chunks);
}

/// Reads how bytes come in from the beginning of arbitrary ones: how many pieces there are before
/// they repeat themselves, and the length of each.
fn split_chunk_plan(bytes: &[u8]) -> (Vec<Chunk>, &[u8]) {
    let count = bytes.first().map_or(0, |byte| usize::from(byte % 8) + 1);
    let (head, input) = bytes.split_at(bytes.len().min(1 + count));
    let lengths = head.iter().skip(1);
    let chunk = |&byte: &u8| Chunk { bytes: usize::from(byte % 128) + 1, skip_body: byte >= 128 };
    let chunks: Vec<_> = lengths.map(chunk).collect();
    if chunks.is_empty() {
        (vec![Chunk { bytes: 1, skip_body: false }], input)
    } else {
        (chunks, input)
    }
}

/// So long nobody takes to close a connection on which nothing more comes.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Begins something that goes on as long as this process, and gives what it begins with.
fn spawn_forever<T, F>(init: impl FnOnce() -> F + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            sender.send(init().await).expect("somebody waits");
            std::future::pending::<()>().await;
        });
    });
    receiver.recv().expect("it begins")
}

/// Says this on a connection and nothing more; gives what came until the other side closed.
fn exchange(addr: SocketAddr, input: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a deadline");
    // It may close before it has read everything.
    let _ = stream.write_all(input).and_then(|()| stream.shutdown(Shutdown::Write));
    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response) {
        let timed_out = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
        assert!(!timed_out, "the connection was not closed");
    }
    response
}
