//! `redis-hive backup`: receives a new copy of the data from a node, and writes it to a file.

use std::fs::{File, Metadata};
use std::future::pending;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use hive_cluster::backup::{SHARD_PATH, SOURCES_PATH};
use hive_cluster::status::ClusterStatus;
use hive_http::client::{Download, fetch};
use hive_redis::rdb::{RdbValidator, RdbWriter};
use secrecy::SecretString;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::args::BackupArgs;
use super::cluster::print_backup;
use super::error::{CommandError, EXIT_FAILED, EXIT_USAGE};
use super::node_api;
use super::node_api::FetchedResponse;
use super::terminal::{ProgressReporter, format_bytes, print_error, print_line, sanitize};

/// How long the node may take to respond. This exceeds the 20 s for which the node waits for Redis.
const BACKUP_RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// The download fails if the node sends nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the command retries while the node is busy with another backup (status 503).
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The limit on the body of an error response.
const MAX_ERROR_BODY_BYTES: usize = 16 << 10;

pub(super) async fn run(args: BackupArgs) -> Result<(), CommandError> {
    let secret = node_api::load_secret(&args.hive)?;
    let addr = &args.hive.http;
    let retry_for = args.retry.retry_for;
    if args.file.is_dir()
        && let Some(cluster) = find_cluster(addr, retry_for).await
    {
        return print_backup(
            back_up_cluster(&cluster.name, addr, secret.as_ref(), &args.file).await,
        );
    }
    // Create the file before requesting the backup, so that a wrong path is noticed before Redis
    // has to fork.
    let output = BackupOutput::open(&args.file).map_err(|error| {
        (EXIT_FAILED, format!("cannot write to {}: {error}", args.file.display()))
    })?;
    if matches!(&output, BackupOutput::Stream(stream, _) if stream.is_terminal()) {
        let reason = "the copy is binary: redirect standard output to a file, or name a file";
        return Err((EXIT_USAGE, reason.to_owned()));
    }
    let is_file = matches!(output, BackupOutput::File(..));
    let mut progress = ProgressReporter::new();
    let result = tokio::select! { biased;
        // Dropping the transfer deletes the unfinished file.
        () = wait_for_stop_signal(), if is_file => Err((EXIT_FAILED, "stopped: there is no new file".to_owned())),
        result = download_backup(addr, "/backup?fresh", secret.as_ref(), retry_for, output, &mut progress) => result,
    };
    progress.clear();
    let size = result?;
    if is_file {
        print_line(&format!(
            "wrote {}: {}, complete and checked",
            args.file.display(),
            format_bytes(size)
        ));
    }
    Ok(())
}

async fn find_cluster(addr: &str, retry_for: Duration) -> Option<ClusterStatus> {
    let started = Instant::now();
    loop {
        match node_api::fetch_cluster_status(addr).await {
            None if started.elapsed() < retry_for => sleep(RETRY_INTERVAL).await,
            status => return status,
        }
    }
}

/// Receives the files of all shards through the node at `addr`.
async fn back_up_cluster(
    name: &str,
    addr: &str,
    secret: Option<&SecretString>,
    dir: &Path,
) -> anyhow::Result<PathBuf> {
    let addr = &node_api::normalize_addr(addr);
    let find_sources = async || {
        let request = fetch(addr, "GET", SOURCES_PATH, "", secret);
        let response = node_api::with_timeout(addr, BACKUP_RESPONSE_TIMEOUT, request)
            .await
            .map_err(|it| anyhow!(it))?;
        let unsupported = "sends no copies: run `redis-hive cluster backup` in its container";
        node_api::parse_success_json(addr, &response, unsupported).map_err(|(_, it)| anyhow!(it))
    };
    let receive = async |shard, _, file: PathBuf| {
        let output = BackupOutput::open(&file).map_err(|error| error.to_string())?;
        let (path, mut progress) =
            (format!("{SHARD_PATH}?number={shard}"), ProgressReporter::new());
        let size =
            download_backup(addr, &path, secret, Duration::ZERO, output, &mut progress).await;
        progress.clear();
        size.map_err(|(_, reason)| reason)
    };
    hive_cluster::backup::write(name, dir, find_sources, receive).await
}

/// Waits for SIGINT or SIGTERM. Without a handler they would end the process at once and leave the
/// unfinished file.
async fn wait_for_stop_signal() {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        },
        _ => pending().await,
    }
}

async fn download_backup(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
    retry_for: Duration,
    mut output: BackupOutput,
    progress: &mut ProgressReporter,
) -> Result<u64, CommandError> {
    let addr = node_api::normalize_addr(addr);
    let mut download = request_backup(&addr, path, secret, retry_for, progress).await?;
    if let Some(note) = &download.note {
        progress.clear();
        print_error(&sanitize(note));
    }
    let to_failure = |reason: String| (EXIT_FAILED, format!("there is no new file: {reason}"));
    loop {
        let chunk = match timeout(STALL_TIMEOUT, download.next_chunk()).await {
            Ok(Ok(Some(chunk))) => chunk,
            Ok(Ok(None)) => break,
            Ok(Err(error)) => return Err(to_failure(format!("the copy broke off: {error}"))),
            Err(_) => {
                return Err(to_failure(format!(
                    "{addr} has sent nothing for {} s",
                    STALL_TIMEOUT.as_secs()
                )));
            }
        };
        output.write(&chunk).map_err(|error| to_failure(error.to_string()))?;
        progress.show_bytes("received", output.length());
    }
    output.finish().map_err(|error| to_failure(format!("the copy is not complete: {error}")))
}

/// Requests a backup, and retries while the node is busy, or for `retry_for` while it cannot be
/// reached.
async fn request_backup(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
    retry_for: Duration,
    progress: &mut ProgressReporter,
) -> Result<Download, CommandError> {
    loop {
        let opened = Download::start(addr, path, secret);
        let opened = node_api::with_timeout(addr, BACKUP_RESPONSE_TIMEOUT, opened).await;
        if let Some(reason) = opened.as_ref().err().filter(|_| progress.elapsed() < retry_for) {
            progress.show_step(reason);
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let download = opened.map_err(node_api::node_unavailable)?;
        let code = download.code;
        if code == 200 {
            return Ok(download);
        }
        let reason = read_refusal_reason(addr, download).await;
        if code != 503 || progress.elapsed() >= BUSY_TIMEOUT {
            return Err((EXIT_FAILED, reason));
        }
        progress.show_step(&reason);
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reads from an error response why the node sends no backup.
async fn read_refusal_reason(addr: &str, mut download: Download) -> String {
    let mut raw_body = Vec::new();
    // If the response is cut off, the part that has arrived is shown.
    let reading = async {
        while raw_body.len() < MAX_ERROR_BODY_BYTES
            && let Ok(Some(chunk)) = download.next_chunk().await
        {
            raw_body.extend_from_slice(&chunk);
        }
    };
    let _ = timeout(STALL_TIMEOUT, reading).await;
    raw_body.truncate(MAX_ERROR_BODY_BYTES);
    let body = String::from_utf8_lossy(&raw_body).into_owned();
    let response = FetchedResponse { code: download.code, body, redirect: None };
    node_api::parse_outcome(addr, &response, "sends no copies").unwrap_or_else(|(_, reason)| reason)
}

/// Where the backup is written. Both variants validate the RDB data while it arrives.
enum BackupOutput {
    File(Box<RdbWriter>, PathBuf),
    /// Standard output, a pipe or a device.
    Stream(File, RdbValidator),
}

impl BackupOutput {
    /// Only a regular file is replaced. A link stays, and the file behind it is replaced.
    fn open(path: &Path) -> io::Result<BackupOutput> {
        let stream = |file| Ok(BackupOutput::Stream(file, RdbValidator::default()));
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let identity = |file: Metadata| (file.dev(), file.ino());
        let is_stdout = path.metadata().map(identity).ok() == Some(identity(stdout.metadata()?));
        if path == Path::new("-") || is_stdout {
            return stream(stdout);
        }
        match path.metadata() {
            Ok(target) if !target.is_file() => {
                return stream(File::options().write(true).open(path)?);
            }
            // A circle of links is among these errors, so the loop below ends.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut path = path.to_owned();
        while let Ok(target) = path.read_link() {
            path = path.with_file_name("").join(target);
        }
        let mut draft = path.clone().into_os_string();
        draft.push(format!(".{}", std::process::id()));
        Ok(BackupOutput::File(Box::new(RdbWriter::create(draft.into())?), path))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            BackupOutput::File(draft, _) => draft.write(bytes),
            BackupOutput::Stream(stream, validator) => stream.write_all(&validator.push(bytes)?),
        }
    }

    fn length(&self) -> u64 {
        match self {
            BackupOutput::File(draft, _) => draft.length(),
            BackupOutput::Stream(_, validator) => validator.length(),
        }
    }

    /// Verifies that the RDB data is complete, gives a file its final name, and returns the length.
    fn finish(self) -> io::Result<u64> {
        match self {
            BackupOutput::File(draft, path) => draft.finish(&path),
            BackupOutput::Stream(mut stream, validator) => {
                let length = validator.length();
                stream.write_all(&validator.finish()?)?;
                Ok(length)
            }
        }
    }
}
