//! `redis-hive backup`: receives a new copy of the data from a node, and writes it to a file.

use std::future::pending;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_http::client;
use hive_redis::rdb::{Draft, Reader};
use secrecy::SecretString;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::args::BackupArgs;
use super::fetch::{Failure, Fetched};
use super::progress::Progress;
use super::text::bytes;
use super::{EXIT_FAILED, EXIT_USAGE, ask, fetch, say};

/// How long the node may take until it answers. It waits for Redis for up to 20 s.
const BEGIN_MAX: Duration = Duration::from_secs(25);
/// How long the node may send nothing.
const STALL: Duration = Duration::from_secs(30);
/// How long the command waits until another copy has ended.
const PATIENCE: Duration = Duration::from_secs(60);
/// Pause before the node is asked again.
const AGAIN: Duration = Duration::from_secs(2);
/// Maximum size of an answer that explains why there is no copy.
const REASON_MAX: u64 = 16 << 10;

/// Receives the copy.
pub(super) async fn run(args: BackupArgs) -> Result<(), Failure> {
    let secret = ask::secret(&args.hive)?;
    let standard = args.file == Path::new("-");
    if standard && io::stdout().is_terminal() {
        let why = "the copy is binary: redirect standard output to a file, or name a file";
        return Err((EXIT_USAGE, why.to_owned()));
    }
    // Created first, so that a wrong path is noticed before Redis has any work.
    let to = if standard { Target::Standard(Reader::default()) } else { Target::file(&args.file)? };
    let mut progress = Progress::new();
    let fetched = tokio::select! { biased;
        // Dropping the transfer deletes the unfinished file.
        () = stopped(), if !standard => Err((EXIT_FAILED, "stopped: there is no new file".to_owned())),
        fetched = fetch_into(&args.hive.http, secret.as_ref(), to, &mut progress) => fetched,
    };
    progress.clear();
    let count = fetched?;
    if !standard {
        say(&format!("wrote {}: {}, complete and checked", args.file.display(), bytes(count)));
    }
    Ok(())
}

/// Waits for SIGINT or SIGTERM, which would otherwise end the process at once.
async fn stopped() {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        },
        _ => pending().await,
    }
}

async fn fetch_into(
    addr: &str,
    secret: Option<&SecretString>,
    mut to: Target,
    progress: &mut Progress,
) -> Result<u64, Failure> {
    let addr = fetch::normal(addr);
    let mut stream = begin(&addr, secret, progress).await?;
    let failed = |why: String| (EXIT_FAILED, format!("there is no new file: {why}"));
    let mut piece = Vec::new();
    loop {
        piece.clear();
        piece.reserve(64 << 10);
        match timeout(STALL, stream.read_buf(&mut piece)).await {
            Ok(Ok(0)) => break,
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(failed(format!("the copy broke off: {error}"))),
            Err(_) => {
                return Err(failed(format!("{addr} has sent nothing for {} s", STALL.as_secs())));
            }
        }
        to.write(&piece).map_err(|error| failed(error.to_string()))?;
        progress.count("received", to.length());
    }
    to.finish().map_err(|error| failed(format!("the copy is not complete: {error}")))
}

/// Asks for a copy until the node sends one. The request is of HTTP/1.0, so that the copy ends with the connection.
async fn begin(
    addr: &str,
    secret: Option<&SecretString>,
    progress: &mut Progress,
) -> Result<BufReader<TcpStream>, Failure> {
    loop {
        let opened = async {
            let sent = client::send(addr, "GET /backup?fresh HTTP/1.0", "", "", secret).await?;
            let mut stream = BufReader::new(sent);
            Ok(client::head(&mut stream).await?.map(|head| (head.code, stream)))
        };
        let opened = fetch::within(addr, BEGIN_MAX, opened).await;
        let (code, stream) = opened.map_err(fetch::no_node)?;
        if code == 200 {
            return Ok(stream);
        }
        let why = reason(addr, code, stream).await;
        if code != 503 || progress.elapsed() >= PATIENCE {
            return Err((EXIT_FAILED, why));
        }
        progress.step(&why);
        sleep(AGAIN).await;
    }
}

/// Why a node sends no copy.
async fn reason(addr: &str, code: u16, stream: BufReader<TcpStream>) -> String {
    let mut read = Vec::new();
    // An answer that breaks off is shown as far as it came.
    let _ = timeout(STALL, stream.take(REASON_MAX).read_to_end(&mut read)).await;
    let body = String::from_utf8_lossy(&read).into_owned();
    let fetched = Fetched { code, body, elsewhere: None };
    fetch::outcome(addr, &fetched, "sends no copies").unwrap_or_else(|(_, why)| why)
}

/// Where the copy goes.
enum Target {
    File(Box<Draft>, PathBuf),
    Standard(Reader),
}

impl Target {
    fn file(path: &Path) -> Result<Target, Failure> {
        let failed = |why: String| (EXIT_FAILED, why);
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.ok_or_else(|| failed(format!("{} is not a file", path.display())))?;
        let draft = path.with_file_name(format!("{name}.{}", std::process::id()));
        let draft = Draft::create(draft)
            .map_err(|error| failed(format!("cannot write to {}: {error}", path.display())))?;
        Ok(Target::File(Box::new(draft), path.to_owned()))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Target::File(draft, _) => draft.write(bytes),
            Target::Standard(reader) => {
                let ready = reader.read(bytes).map_err(io::Error::other)?;
                io::stdout().write_all(&ready)
            }
        }
    }

    fn length(&self) -> u64 {
        match self {
            Target::File(draft, _) => draft.length(),
            Target::Standard(reader) => reader.length(),
        }
    }

    /// Checks the end. Returns the length.
    fn finish(self) -> io::Result<u64> {
        match self {
            Target::File(draft, path) => draft.finish(&path),
            Target::Standard(reader) => {
                let length = reader.length();
                let mut out = io::stdout();
                out.write_all(&reader.end().map_err(io::Error::other)?)?;
                out.flush()?;
                Ok(length)
            }
        }
    }
}
