//! `redis-hive restore`: checks a file and sends it to a node, which replaces the data of the hive.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hive_dataset::restore::api::RESTORE_PATH;
use hive_http::client::Upload;
use hive_redis::rdb::{RdbChunk, RdbReader, ReadError, refuse_aof_base_name};
use hive_status::Status;
use secrecy::SecretString;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{interval, sleep, timeout};

use super::args::RestoreArgs;
use super::error::{CommandError, EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE};
use super::node_api;
use super::node_api::FetchedResponse;
use super::terminal::{DEFAULT_WIDTH, ProgressReporter, print_error, print_line, wrap};

/// How long a node may take to accept the connection and the request.
const RESTORE_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of reads from the file ahead of the network.
const READ_AHEAD_CHUNKS: usize = 4;
/// After a failure, standard input is read for at most this long, because it may never end. It has
/// stalled if fewer than [`DISCARD_BYTES`] arrive within [`DISCARD_STALL_TIMEOUT`].
const DISCARD_TIMEOUT: Duration = Duration::from_secs(15);
const DISCARD_STALL_TIMEOUT: Duration = Duration::from_secs(2);
const DISCARD_BYTES: u64 = 256 << 10;
/// How often the progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How many nodes a request is sent to at most. The first node redirects it to the replica that
/// will load the file. Further redirects only happen if the master changes meanwhile.
const MAX_RESTORE_REDIRECTS: usize = 3;
/// Completes the error "ADDR runs a version that ...".
const RESTORE_UNSUPPORTED: &str = "restores no files";
/// A node counts as lost if it leaves this many requests for its status unanswered, with this pause
/// before each.
const LIVENESS_ATTEMPTS: u32 = 4;
const LIVENESS_INTERVAL: Duration = Duration::from_secs(2);
/// The speed of a full sync on a busy machine, in bytes of memory a second.
const SLOW_SYNC_RATE: u64 = 12 << 20;

/// An error with one of these phrases leaves open whether the file was restored.
pub const UNKNOWN_RESULTS: [&str; 3] = [ASK_ANOTHER_NODE, CONNECTION_LOST, NODE_ENDED];
const ASK_ANOTHER_NODE: &str =
    "`redis-hive explain` at another node shows whether the file was restored";
const CONNECTION_LOST: &str = "lost the connection to";
const NODE_ENDED: &str =
    "ended before it reported a result: ask another node with `redis-hive status`";

pub(super) async fn run(args: RestoreArgs) -> Result<(), CommandError> {
    let from_stdin = args.file == Path::new("-");
    let input = match from_stdin {
        true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        false => File::open(&args.file),
    };
    let input = Arc::new(input.map_err(|error| nothing_restored(&args, error))?);
    if input.is_terminal() {
        let reason = "name a file, or redirect standard input from one";
        return Err((EXIT_USAGE, reason.to_owned()));
    }
    let is_file = input.metadata().is_ok_and(|it| it.is_file() || it.is_dir());
    match restore(&args, &input, is_file).await {
        Err((code, reason)) if from_stdin && !is_file => {
            reason.lines().for_each(print_error);
            let _ = timeout(DISCARD_TIMEOUT, discard_rest(input)).await;
            Err((code, String::new()))
        }
        result => result,
    }
}

fn nothing_restored(args: &RestoreArgs, error: impl Display) -> CommandError {
    let name = args.file.to_string_lossy();
    let name = if name == "-" { "standard input" } else { &name };
    (EXIT_FAILED, format!("nothing was restored: {name}: {error}"))
}

/// Reads until the input ends or stalls. If a command leaves its input unread, `kubectl exec -i`
/// can hang, and `docker exec -i` reports an error of its own.
async fn discard_rest(input: Arc<File>) {
    loop {
        let input = Arc::clone(&input);
        let read =
            spawn_blocking(move || io::copy(&mut input.take(DISCARD_BYTES), &mut io::sink()));
        if !matches!(timeout(DISCARD_STALL_TIMEOUT, read).await, Ok(Ok(Ok(DISCARD_BYTES)))) {
            return;
        }
    }
}

/// Checks a whole file, and returns to where it began. A pipe can be read only once, so it is
/// checked on its way to the node.
fn verify(mut file: Arc<File>, force: bool) -> Result<(), ReadError> {
    let start = file.stream_position()?;
    RdbReader::open(Arc::clone(&file), force)?.verify()?;
    Ok(file.seek(SeekFrom::Start(start)).map(drop)?)
}

async fn restore(args: &RestoreArgs, input: &Arc<File>, is_file: bool) -> Result<(), CommandError> {
    let secret = node_api::load_secret(&args.change.hive)?;
    if !args.force {
        // The kernel knows the name of a file behind standard input or a link.
        let opened = std::fs::read_link(format!("/proc/self/fd/{}", input.as_raw_fd()));
        let mut names = opened.iter().chain([&args.file]);
        let checked = names.try_for_each(|name| refuse_aof_base_name(name));
        checked.map_err(|error| nothing_restored(args, error))?;
    }
    if is_file {
        verify(Arc::clone(input), args.force).map_err(|error| nothing_restored(args, error))?;
    }
    let mut progress = ProgressReporter::new();
    let result = send_restore(args, input, secret.as_ref(), &mut progress).await;
    progress.clear();
    wrap(&result?, DEFAULT_WIDTH).iter().for_each(|line| print_line(line));
    print_line("next: `redis-hive status` shows when all nodes have the data");
    Ok(())
}

/// Sends the file to the node that can load it, and returns the result as a sentence.
async fn send_restore(
    args: &RestoreArgs,
    input: &Arc<File>,
    secret: Option<&SecretString>,
    progress: &mut ProgressReporter,
) -> Result<String, CommandError> {
    let name = args.file.file_name().map_or("standard input".into(), |name| name.to_string_lossy());
    let params = [
        ("hive", Some(&*args.hive)),
        ("file", Some(&*name)),
        ("discard", args.discard.then_some("yes")),
        ("force", args.force.then_some("yes")),
    ];
    let path = node_api::request_path(RESTORE_PATH, &params, &args.change);
    let mut addr = node_api::normalize_addr(&args.change.hive.http);
    for _ in 0..MAX_RESTORE_REDIRECTS {
        let connecting = async { Upload::start(&addr, &path, secret).await.map(Some) };
        let connected = node_api::with_timeout(&addr, RESTORE_CONNECT_TIMEOUT, connecting).await;
        let (mut request, body) = connected.map_err(node_api::node_unavailable)?;
        let response = read_response(&addr, &mut request, progress, "the node prepares itself");
        match while_node_answers(&addr, response).await? {
            Some(FetchedResponse { redirect: Some(node), .. }) => {
                addr = node;
                progress.show_step(&format!("sending the file to {addr}"));
            }
            // Send the file only after `100 Continue`, which means that this node will not
            // redirect: standard input could not be read a second time.
            Some(FetchedResponse { code: 100, .. }) => {
                let uploaded = upload(args, Arc::clone(input), &addr, (request, body), progress);
                return while_node_answers(&addr, uploaded).await.map_err(|error| match error {
                    (EXIT_UNAVAILABLE, reason) => {
                        (EXIT_FAILED, format!("{reason}: {ASK_ANOTHER_NODE}"))
                    }
                    error => error,
                });
            }
            Some(response) => {
                return node_api::parse_outcome(&addr, &response, RESTORE_UNSUPPORTED);
            }
            None => return Err(node_api::node_unavailable(node_api::not_a_node_message(&addr))),
        }
    }
    Err((EXIT_FAILED, "the nodes do not agree which one can load the file: try again".to_owned()))
}

/// Waits for a request to the node at `addr`. A restore or a cutover may take as long as the data
/// needs, so there is no timeout. But a node that is frozen or cut off would never respond.
pub(super) async fn while_node_answers<T>(
    addr: &str,
    request: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    let silence = async {
        let mut unanswered = 0;
        while unanswered < LIVENESS_ATTEMPTS {
            sleep(LIVENESS_INTERVAL).await;
            let answers = node_api::get(addr, "/status", None).await.is_ok();
            unanswered = if answers { 0 } else { unanswered + 1 };
        }
    };
    tokio::select! { biased;
        result = request => result,
        () = silence => Err((EXIT_UNAVAILABLE, format!("{addr} does not answer any more"))),
    }
}

/// With `--sync-replicas`: says how long writes will wait after the hive has got new data that
/// takes this much memory. Without the flag they only wait for the change of the master.
pub(super) fn write_wait_notice(status: &Status, memory: Option<u64>) -> Option<String> {
    status.sync.as_ref().filter(|sync| sync.needed > 0)?;
    let estimate = match memory {
        Some(memory) => format!("about {} s on a busy machine", 2 + memory / SLOW_SYNC_RATE),
        None => format!("about 1 s for each {} MiB on a busy machine", SLOW_SYNC_RATE >> 20),
    };
    Some(format!("writes will wait until other nodes have copied the new data: {estimate}"))
}

/// Waits for the next response and shows `description` meanwhile.
async fn read_response(
    addr: &str,
    request: &mut Upload,
    progress: &mut ProgressReporter,
    description: &str,
) -> Result<Option<FetchedResponse>, CommandError> {
    let mut ticker = interval(PROGRESS_INTERVAL);
    // Skip the first tick, which is immediate, so that a fast response shows no progress line.
    ticker.tick().await;
    loop {
        tokio::select! {
            reply = request.next_response() => {
                let to_failure = |error| (EXIT_FAILED, format!("{CONNECTION_LOST} {addr}: {error}"));
                return reply.map_err(to_failure);
            }
            _ = ticker.tick() => progress.show_step(description),
        }
    }
}

/// Sends the file and returns the result. Stops sending if the node responds early, as it does for
/// a file that its Redis cannot load.
async fn upload(
    args: &RestoreArgs,
    input: Arc<File>,
    addr: &str,
    (mut request, body): (Upload, mpsc::Sender<Bytes>),
    progress: &mut ProgressReporter,
) -> Result<String, CommandError> {
    let status = node_api::fetch_status(addr).await;
    let send_file = async {
        let force = args.force;
        let reader = spawn_blocking(move || RdbReader::open(input, force));
        let reader = reader.await.map_err(io::Error::other)??;
        let notice = status.and_then(|it| write_wait_notice(&it, reader.metadata.used_memory));
        progress.clear();
        notice.iter().for_each(|notice| print_line(notice));
        let (sender, mut chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
        let reading = spawn_blocking(move || reader.send_to(&sender));
        let mut sent_bytes = 0;
        while let Some(chunk) = chunks.recv().await {
            // An empty chunk ends the body. Without it, the node discards what it has received.
            let bytes = if let RdbChunk::Bytes(bytes) = chunk { bytes } else { Vec::new() };
            sent_bytes += bytes.len() as u64;
            if body.send(bytes.into()).await.is_err() {
                return Ok(());
            }
            progress.show_bytes("sent", sent_bytes);
        }
        reading.await.map_err(io::Error::other)?
    };
    let early_reply = tokio::select! {
        reply = request.next_response() => Some(reply),
        sent = send_file => sent.map(|()| None).map_err(|error| nothing_restored(args, error))?,
    };
    let reply = match early_reply {
        Some(reply) => reply.map_err(|error| (EXIT_FAILED, error.to_string()))?,
        None => read_response(addr, &mut request, progress, "the hive loads the file").await?,
    };
    match reply {
        Some(response) => node_api::parse_outcome(addr, &response, RESTORE_UNSUPPORTED),
        None => Err((EXIT_FAILED, format!("{addr} {NODE_ENDED}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel accepts connections for a frozen node, which never reads them.
    #[tokio::test(start_paused = true)]
    async fn a_request_to_a_frozen_node_ends() {
        let frozen = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let addr = frozen.local_addr().expect("the socket is bound").to_string();
        let result = while_node_answers::<()>(&addr, std::future::pending()).await;
        assert!(matches!(result, Err((EXIT_UNAVAILABLE, text)) if text.contains(&addr)));
    }
}
