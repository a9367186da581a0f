//! One fuzz target for each place where bytes from outside enter a node. A target takes any bytes
//! and panics if the code breaks a promise. `tests/fuzz/run` searches for such bytes, and the
//! integration tests replay `tests/corpus`.

use std::future::Future;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use clap::Parser;
use hive_config::{Checked, Config, Outside};
use hive_dataset::backup::api::BackupEndpoint;
use hive_dataset::backup::{BackupLookup, BackupRequest};
use hive_election::NodeId;
use hive_http::server::HttpServer;
use hive_peer::codec::{FrameHeader, HEADER_LEN, MAX_BODY, PROTOCOL_MINOR};
use hive_peer::{PeerLinks, PeerSettings, codec, start};
use hive_redis::{MIN_REDIS_VERSION, RedisInfo};
use hive_secrets::{Keyring, Secrets};
use hive_status::Status;
use redis_hive::cli::args::{Cli, Command};
use redis_hive::node::http_routes::HttpSources;
use tokio::sync::{mpsc, watch};

use crate::peer_decoder::Decoded;
use crate::resp_reference::Chunk;
use crate::wait::TIMEOUT;
use crate::{peer_decoder, resp_reference, settings};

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

/// The scanner must find the same requests as the reference parser, however the input is split.
pub fn requests(input: &[u8]) {
    let (chunks, input) = split_chunk_plan(input);
    resp_reference::compare_requests(input, &chunks);
}

/// The scanner must find the same replies as the reference parser, however the input is split.
pub fn replies(input: &[u8]) {
    let (chunks, input) = split_chunk_plan(input);
    resp_reference::compare_replies(input, &chunks);
}

/// Lets the fuzzer choose how the input is split: the first byte gives the number of chunks, and
/// one byte for each gives its length. Returns the chunks and the rest of the bytes.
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

/// The input is a reply to `INFO`. Unknown lines must not change the result.
pub fn info(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let parsed = RedisInfo::parse(&text);
    if let Ok(info) = &parsed {
        assert!(info.replication.version >= MIN_REDIS_VERSION);
        assert!(info.attached_replicas.len() <= 64);
    }
    assert_eq!(RedisInfo::parse(&format!("unknown_field:1\r\n{text}\r\n# Unknown\r\n")), parsed);
}

/// The input has one flag of `run` per line. A line `env NAME` marks a value as coming from the
/// environment, and `POD_IP VALUE` sets that variable. Accepted settings must have the relations on
/// which the node relies, and every error must name its flag.
pub fn config(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let mut outside = Outside::default();
    let mut args = vec!["redis-hive", "run"];
    for line in text.lines() {
        match line.split_once(' ') {
            Some(("env", name)) => _ = outside.from_env.insert(name.to_owned()),
            Some(("POD_IP", ip)) => outside.pod_ip = Some(ip.to_owned()),
            _ => args.push(line),
        }
    }
    let Ok(Cli { command: Command::Run(flags) }) = Cli::try_parse_from(args) else { return };
    match Config::from_flags(&flags, &outside) {
        Ok(checked) => assert_config_invariants(&checked),
        Err(errors) => {
            assert!(!errors.0.is_empty());
            for error in &errors.0 {
                assert!(error.to_string().starts_with("--"), "{error}");
            }
        }
    }
}

fn assert_config_invariants(Checked { config, .. }: &Checked) {
    let timing = &config.timing;
    assert!(timing.heartbeat * 2 <= timing.peer_timeout);
    assert!(timing.election_timeout < timing.peer_timeout);
    assert!(timing.bootstrap_timeout >= timing.peer_timeout);
    assert!(config.max_clients > 0 && config.forwarding.threads > 0 && config.quorum > 0);
    let ports = config.ports();
    for (index, (_, port)) in ports.iter().enumerate() {
        assert!(*port > 0 && ports.iter().skip(index + 1).all(|(_, other)| other != port));
    }
}

/// The first byte is the sender's minor version. The rest is read as a sequence of frames, and then
/// again as one frame with a corrected length. Each decoded frame must survive encoding, must have
/// only one encoding in the current version, and must equal the result of [`peer_decoder`].
pub fn frames(input: &[u8]) {
    let Some((minor, rest)) = input.split_first() else { return };
    let minor = u16::from(*minor);
    let mut offset = 0;
    while let Some(length) = check_frame(rest.get(offset..).unwrap_or_default(), minor) {
        offset += length;
    }
    let mut single_frame = rest.to_vec();
    if let Some(length_field) = single_frame.get_mut(4..HEADER_LEN) {
        length_field.copy_from_slice(&((rest.len() - HEADER_LEN) as u32).to_be_bytes());
        check_frame(&single_frame, minor);
    }
}

/// Checks the first frame in `bytes`, and returns its length.
fn check_frame(bytes: &[u8], minor: u16) -> Option<usize> {
    let (head, rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
    let header = FrameHeader::parse(head).ok()?;
    assert!(header.len <= MAX_BODY);
    let body = rest.get(..header.len)?;
    let frame_bytes = bytes.get(..HEADER_LEN + header.len)?;
    assert_decoders_agree(frame_bytes, body);
    if let Ok(Some(frame)) = codec::decode_body(header.kind, body, minor) {
        let written = codec::encode(&frame);
        assert!(minor != PROTOCOL_MINOR || written == frame_bytes, "two encodings of one frame");
        assert_eq!(codec::decode_frame(&written), Ok(frame));
    }
    Some(frame_bytes.len())
}

fn assert_decoders_agree(frame_bytes: &[u8], body: &[u8]) {
    let reference = peer_decoder::decode(frame_bytes).ok().map(|(decoded, _)| decoded);
    let actual = match &reference {
        Some(Decoded::Hello(_)) => codec::decode_hello(body).ok().map(Decoded::Hello),
        _ => codec::decode_frame(frame_bytes).ok().map(|frame| Decoded::Frame(Box::new(frame))),
    };
    assert_eq!(actual, reference);
}

/// The input is sent to the peer port. The node must answer with at most a hello, and must close
/// the connection when the input ends.
pub fn handshake(input: &[u8]) {
    static PEER: LazyLock<FuzzedPeer> = LazyLock::new(FuzzedPeer::start);
    let reply = exchange(PEER.addr, input);
    assert!(reply.len() <= HEADER_LEN + codec::MAX_HELLO, "{} bytes", reply.len());
    let Some((head, body)) = reply.split_first_chunk() else { return };
    let header = FrameHeader::parse(head).expect("the header of a hello");
    assert_eq!((header.kind, header.len), (codec::kind::HELLO, body.len()));
    assert_eq!(codec::decode_hello(body).expect("a hello").name, "fuzzed");
}

/// A peer port without any peers.
struct FuzzedPeer {
    _peers: PeerLinks,
    addr: SocketAddr,
}

impl FuzzedPeer {
    fn start() -> FuzzedPeer {
        spawn_forever(|| async {
            loop {
                let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
                let addr = free.local_addr().expect("bound");
                drop(free);
                let (sender, mut inputs) = mpsc::channel(64);
                // If another process has taken the port meanwhile, `start` fails and the loop tries
                // a new port.
                let defaults = settings::peer_settings(NodeId::new(addr.ip(), addr.port()), 1);
                let settings = PeerSettings { name: "fuzzed".to_owned(), ..defaults };
                if let Ok(peers) = start(settings, sender).await {
                    tokio::spawn(async move { while inputs.recv().await.is_some() {} });
                    return FuzzedPeer { _peers: peers, addr };
                }
            }
        })
    }
}

/// The input is sent to the HTTP port. The response must have a known status code, and a server
/// with a secret must not pass any request on to the node.
pub fn http(input: &[u8]) {
    static OPEN: LazyLock<FuzzedServer> = LazyLock::new(|| FuzzedServer::start(Secrets::default()));
    static LOCKED: LazyLock<FuzzedServer> =
        LazyLock::new(|| FuzzedServer::start(Secrets::parse(SECRET).expect("a secret")));
    OPEN.check_response(input);
    LOCKED.check_response(input);
    assert_eq!(
        LOCKED.privileged_requests.load(Ordering::SeqCst),
        0,
        "a request passed without the secret"
    );
}

/// The secret of the HTTP server that demands one. It is random, so that the fuzzer cannot guess
/// it.
const SECRET: &str = "9aed8dc1c1e0f1fb0f4a3e1e0d55b6cc";
/// Every status code that the server may send.
const STATUS_CODES: [&str; 15] = [
    "200", "400", "401", "403", "404", "405", "408", "409", "413", "414", "422", "431", "500",
    "503", "505",
];

/// An HTTP server, and the number of admin and backup requests that it has passed on to the node.
struct FuzzedServer {
    http: HttpServer,
    privileged_requests: Arc<AtomicU64>,
    _status: watch::Sender<Arc<Status>>,
}

impl FuzzedServer {
    fn start(secrets: Secrets) -> FuzzedServer {
        spawn_forever(move || async move {
            let (_status, status_rx) = watch::channel(Arc::new(settings::follower_status()));
            let (admin_tx, mut admin_rx) = mpsc::channel::<hive_status::admin::AdminCall>(16);
            let privileged_requests = Arc::new(AtomicU64::new(0));
            let count = Arc::clone(&privileged_requests);
            tokio::spawn(async move {
                while let Some(admin_request) = admin_rx.recv().await {
                    count.fetch_add(1, Ordering::SeqCst);
                    // The error is ignored, because the HTTP client may have disconnected.
                    let _ = admin_request.reply.send(Ok(String::new()));
                }
            });
            let (backup_tx, mut backup_request) = mpsc::channel::<BackupRequest>(16);
            let count = Arc::clone(&privileged_requests);
            tokio::spawn(async move {
                while let Some(backup_request) = backup_request.recv().await {
                    count.fetch_add(1, Ordering::SeqCst);
                    // The error is ignored, because the HTTP client may have disconnected.
                    let _ = backup_request.reply.send(BackupLookup::Missing("none".into()));
                }
            });
            let sources = HttpSources {
                backups: BackupEndpoint::new(backup_tx),
                ..settings::status_only_sources(status_rx)
            };
            let (local, keyring) = (IpAddr::V4(Ipv4Addr::LOCALHOST), Keyring::fixed(secrets));
            let http = redis_hive::node::http_routes::start(local, 0, sources, admin_tx, keyring);
            FuzzedServer { http: http.expect("a free port"), privileged_requests, _status }
        })
    }

    fn check_response(&self, input: &[u8]) {
        let all = exchange(self.http.addr, input);
        // A request with `Expect` first gets the permission to send its body.
        let response = all.strip_prefix(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&all);
        let line = response.strip_prefix(b"HTTP/1.1 ").or(response.strip_prefix(b"HTTP/1.0 "));
        let is_known = line
            .is_some_and(|line| STATUS_CODES.iter().any(|code| line.starts_with(code.as_bytes())));
        assert!(response.is_empty() || is_known, "{}", response.escape_ascii());
    }
}

/// Runs `init` on a runtime that lives as long as the process, and returns its result.
fn spawn_forever<T, F>(init: impl FnOnce() -> F + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            sender.send(init().await).expect("the caller waits");
            std::future::pending::<()>().await;
        });
    });
    receiver.recv().expect("the server starts")
}

/// Sends `input` on a new connection and closes the sending side. Returns what arrived until the
/// server closed.
fn exchange(addr: SocketAddr, input: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).expect("the server listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a deadline");
    // The server may close before it has read everything.
    let _ = stream.write_all(input).and_then(|()| stream.shutdown(Shutdown::Write));
    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response) {
        let timed_out = matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
        assert!(!timed_out, "the connection was not closed");
    }
    response
}
