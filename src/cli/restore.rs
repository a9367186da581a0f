//! `redis-hive restore`: checks a file and sends it to a node, which replaces the data of the hive.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::time::Duration;

use hive_dataset::restore::api::PATH;
use hive_http::client;
use hive_redis::rdb::check;
use secrecy::SecretString;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::interval;

use super::args::RestoreArgs;
use super::fetch::{Failure, Fetched};
use super::progress::Progress;
use super::text::{WIDTH, wrap};
use super::{EXIT_FAILED, EXIT_USAGE, ask, fetch, say};

/// How long a node may take to accept the connection and the request.
const BEGIN_MAX: Duration = Duration::from_secs(10);
/// The size of one read from the file, and the number of reads ahead of the network.
const PIECE: usize = 64 << 10;
const PIECES: usize = 4;
/// How often the progress is shown.
const SHOW: Duration = Duration::from_millis(500);
/// A node sends the request to a replica, which does not send it on unless the master moves.
const REDIRECTS: usize = 3;
/// What versions without this request do not do.
const LACKS: &str = "restores no files";
/// The content follows in pieces, when the node asks for it.
const HEADERS: &str = "Transfer-Encoding: chunked\r\nExpect: 100-continue\r\nConnection: close\r\n";

/// Restores the file.
pub(super) async fn run(args: RestoreArgs) -> Result<(), Failure> {
    let secret = ask::secret(&args.change.hive)?;
    let standard = args.file == Path::new("-");
    if standard && io::stdin().is_terminal() {
        let why = "name a file, or redirect standard input from one";
        return Err((EXIT_USAGE, why.to_owned()));
    }
    if !standard {
        let checked = File::open(&args.file).and_then(check);
        let wrong = |error| format!("nothing was restored: {}: {error}", args.file.display());
        checked.map_err(|error| (EXIT_FAILED, wrong(error)))?;
    }
    let mut progress = Progress::new();
    let sent = send(&args, secret.as_ref(), &mut progress).await;
    progress.clear();
    wrap(&sent?, WIDTH).iter().for_each(|line| say(line));
    say("next: `redis-hive status` shows when all nodes have the data");
    Ok(())
}

/// Sends the file to the node that can load it, and returns the result as a sentence.
async fn send(
    args: &RestoreArgs,
    secret: Option<&SecretString>,
    progress: &mut Progress,
) -> Result<String, Failure> {
    let name = args.file.file_name().map_or("standard input".into(), |name| name.to_string_lossy());
    let given = [
        ("hive", Some(&*args.hive)),
        ("file", Some(&*name)),
        ("discard", args.discard.then_some("yes")),
    ];
    let path = ask::path(PATH, &given, &args.change);
    let mut addr = fetch::normal(&args.change.hive.http);
    for _ in 0..REDIRECTS {
        let (mut answers, requests) = begin(&addr, &path, secret).await?;
        match next(&addr, &mut answers, progress, "the node prepares itself").await? {
            Some(Fetched { elsewhere: Some(node), .. }) => {
                addr = node;
                progress.step(&format!("sending the file to {addr}"));
            }
            Some(Fetched { code: 100, .. }) => {
                return upload(&args.file, &addr, answers, requests, progress).await;
            }
            Some(fetched) => return fetch::outcome(&addr, &fetched, LACKS),
            None => return Err(fetch::no_node(fetch::foreign(&addr))),
        }
    }
    Err((EXIT_FAILED, "the nodes do not agree which one can load the file: try again".to_owned()))
}

type Answers = BufReader<OwnedReadHalf>;

async fn begin(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
) -> Result<(Answers, OwnedWriteHalf), Failure> {
    let first = format!("PUT {path} HTTP/1.1");
    let opened = async { client::send(addr, &first, HEADERS, "", secret).await.map(Some) };
    let opened = fetch::within(addr, BEGIN_MAX, opened).await.map_err(fetch::no_node)?;
    let (answers, requests) = opened.into_split();
    Ok((BufReader::new(answers), requests))
}

/// Waits for the next answer. The node has limits for everything that it does meanwhile.
async fn next(
    addr: &str,
    answers: &mut Answers,
    progress: &mut Progress,
    what: &str,
) -> Result<Option<Fetched>, Failure> {
    let mut shown = interval(SHOW);
    // The first tick comes at once, and most answers do too.
    shown.tick().await;
    let answer = client::answer(answers);
    tokio::pin!(answer);
    loop {
        tokio::select! {
            answer = &mut answer => {
                let broken = |error| (EXIT_FAILED, format!("the connection to {addr} broke: {error}"));
                return answer.map_err(broken);
            }
            _ = shown.tick() => progress.step(what),
        }
    }
}

/// Sends the content of the file, unless the node answers before its end.
async fn upload(
    file: &Path,
    addr: &str,
    mut answers: Answers,
    mut requests: OwnedWriteHalf,
    progress: &mut Progress,
) -> Result<String, Failure> {
    let (to, mut pieces) = mpsc::channel(PIECES);
    let path = file.to_owned();
    let read = spawn_blocking(move || read(&path, &to));
    let mut sent = 0;
    let writing = async {
        while let Some(piece) = pieces.recv().await {
            let piece: Vec<u8> = piece;
            requests.write_all(&client::piece(&piece)).await?;
            sent += piece.len() as u64;
            progress.count("sent", sent);
        }
        Ok::<_, io::Error>(())
    };
    let early = tokio::select! {
        answer = client::answer(&mut answers) => Some(answer),
        // If the node closed the connection, its answer says why.
        _ = writing => None,
    };
    drop(pieces);
    let answer = match early {
        Some(answer) => answer.map_err(|error| (EXIT_FAILED, error.to_string()))?,
        None => {
            // Without the last piece the node discards the file.
            let read = read.await.map_err(io::Error::other).and_then(|read| read);
            read.map_err(|error| (EXIT_FAILED, format!("{}: {error}", file.display())))?;
            // An error shows in the answer too.
            let _ = requests.write_all(&client::piece(&[])).await;
            next(addr, &mut answers, progress, "Redis loads the file").await?
        }
    };
    match answer {
        Some(fetched) => fetch::outcome(addr, &fetched, LACKS),
        None => {
            let why = format!(
                "{addr} ended before it reported a result: ask another node with `redis-hive status`"
            );
            Err((EXIT_FAILED, why))
        }
    }
}

fn read(path: &Path, to: &mpsc::Sender<Vec<u8>>) -> io::Result<()> {
    let mut file: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    loop {
        let mut piece = vec![0; PIECE];
        let count = file.read(&mut piece)?;
        piece.truncate(count);
        if count == 0 || to.blocking_send(piece).is_err() {
            return Ok(());
        }
    }
}
