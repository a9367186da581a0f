//! `redis-hive import`: sends the steps of an import to the node that does it, and shows the progress.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use hive_dataset::import::api::{ABORT, CUTOVER, ImportStatus, PATH, Phase};
use hive_dataset::import::source::{OldAddress, REOPEN};
use hive_http::client;
use hive_redis::client::Passwords;
use hive_secrets::reading::read_bytes;
use hive_secrets::{SecretsError, variable};
use secrecy::{ExposeSecret, SecretString};
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::args::{ImportArgs, ImportStep};
use super::fetch::{Failure, Fetched, normal};
use super::progress::Progress;
use super::text::{WIDTH, bytes, clean, wrap};
use super::{EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE, ask, fetch, say};

/// Interval between two questions for the progress.
const POLL: Duration = Duration::from_millis(500);
/// A cutover takes a second, and up to half a minute if an election fails.
const DEADLINE: Duration = Duration::from_secs(60);
/// A node sends the request to a replica, which does not send it on unless the master moves.
const REDIRECTS: usize = 3;
/// What versions without imports do not do.
const LACKS: &str = "imports nothing";
/// The largest file with certificates.
const CA_MAX: usize = 48 << 10;
/// The longest password from standard input.
const PASSWORD_MAX: usize = 4 << 10;
/// How a certificate begins in a PEM file.
const PEM: &str = "-----BEGIN ";

/// A node, and what it says of its import.
type Found = (String, ImportStatus);

/// Runs one step.
pub(super) async fn run(args: ImportArgs) -> Result<(), Failure> {
    let secret = ask::secret(&args.change.hive)?;
    check(&args).map_err(|why| (EXIT_USAGE, why))?;
    let done = match args.step {
        ImportStep::Start => start(&args, secret.as_ref()).await,
        ImportStep::Status => status(&args, secret.as_ref()).await,
        ImportStep::Cutover => {
            let hold = args.hold.to_string();
            let force = args.force.then_some("1");
            let given = [("hold", Some(&*hold)), ("force", force)];
            end(&args, CUTOVER, &given, secret.as_ref()).await
        }
        ImportStep::Abort => end(&args, ABORT, &[], secret.as_ref()).await,
    };
    let lines = done.map_err(|(code, why)| (code, clean(&why)))?;
    lines.iter().flat_map(|line| wrap(&clean(line), WIDTH)).for_each(|line| say(&line));
    Ok(())
}

/// Whether the arguments belong to the step.
fn check(args: &ImportArgs) -> Result<(), String> {
    let only_start = [
        ("ADDRESS", args.from.is_some()),
        ("--password-file", args.password_file.is_some()),
        ("--ca-file", args.ca_file.is_some()),
        ("--replace", args.replace),
        ("--discard", args.discard),
    ];
    if args.step != ImportStep::Start
        && let Some((name, _)) = only_start.iter().find(|(_, given)| *given)
    {
        return Err(format!("{name} belongs to `redis-hive import start`"));
    }
    if args.step != ImportStep::Cutover && args.hold > 0 {
        return Err("--hold belongs to `redis-hive import cutover`".to_owned());
    }
    if args.step != ImportStep::Cutover && args.force {
        return Err("--force belongs to `redis-hive import cutover`".to_owned());
    }
    Ok(())
}

/// Begins an import, and waits until the copy is complete.
async fn start(args: &ImportArgs, secret: Option<&SecretString>) -> Result<Vec<String>, Failure> {
    let usage = |why: String| (EXIT_USAGE, why);
    let from = args.from.as_deref().ok_or("name the old server: redis://HOST:PORT".to_owned());
    let from = from.map_err(usage)?;
    let address = OldAddress::parse(from).map_err(usage)?.to_string();
    let (line, ca) = input(args).map_err(usage)?;
    let password = password(args.password_file.as_deref(), &line).map_err(usage)?;
    let ca = args.ca_file.as_deref().map(|file| certificates(file, ca)).transpose();
    let ca = ca.map_err(|why| usage(format!("--ca-file: {why}")))?;
    let body = Zeroizing::new(
        serde_json::json!({
            "from": from,
            "password": password.as_ref().map(ExposeSecret::expose_secret),
            "ca": ca,
            "replace": args.replace,
            "discard": args.discard,
        })
        .to_string(),
    );
    let (addr, shown) = find(&args.change.hive.http, secret).await?;
    let (addr, text) = match shown.state.runs() {
        false => {
            let path = ask::path(PATH, &[], &args.change);
            post(&args.change.hive.http, &path, &body, secret).await?
        }
        // Somebody has interrupted this command.
        true if shown.from == address => (addr, format!("the import from {address} runs already")),
        true => {
            let why = format!(
                "{addr} imports from {} already: `redis-hive import status` shows the progress, and `redis-hive import abort` \
                 ends it",
                shown.from
            );
            return Err((EXIT_FAILED, why));
        }
    };
    say(&clean(&text));
    let mut progress = Progress::new();
    loop {
        let shown = ask_state(&addr, secret).await?;
        match shown.state {
            Phase::Following => {
                progress.clear();
                return Ok(vec![
                    describe(&addr, &shown),
                    "next: `redis-hive import cutover`, when the clients can use the hive"
                        .to_owned(),
                ]);
            }
            state if state.runs() => progress.step(&step(&shown)),
            _ => {
                progress.clear();
                return Err((EXIT_FAILED, format!("nothing was imported: {}", shown.text)));
            }
        }
        sleep(POLL).await;
    }
}

fn step(shown: &ImportStatus) -> String {
    match shown.state {
        Phase::Saving => "saving the data of the hive".to_owned(),
        _ => format!("copying: {} received", bytes(shown.received_bytes)),
    }
}

fn describe(addr: &str, shown: &ImportStatus) -> String {
    let ImportStatus { from, keys, lag_bytes, text, .. } = shown;
    if let Some(since) = shown.away_since.as_ref().filter(|_| shown.state.runs()) {
        let has = match shown.state {
            Phase::Following => "a copy of its data",
            _ => "no complete copy of its data",
        };
        return format!(
            "{from} has been away since {since}, and {addr} has {has}. The import continues when that server returns ({text})"
        );
    }
    let more = if text.is_empty() { String::new() } else { format!(" ({text})") };
    match shown.state {
        Phase::None if text.is_empty() => {
            "no import runs. An import ends when its node restarts: then start it again".to_owned()
        }
        Phase::None => format!("this hive is the standby site of {from}: {text}"),
        Phase::Done => text.clone(),
        Phase::Failed | Phase::Aborted => format!("nothing was imported from {from}: {text}"),
        Phase::Saving | Phase::Copying => {
            format!("{addr} imports from {from}: {}{more}", step(shown))
        }
        Phase::Following => {
            let lag = bytes(lag_bytes.unwrap_or_default());
            format!(
                "{addr} has the {keys} keys of {from} and follows its writes: {lag} behind{more}"
            )
        }
    }
}

async fn status(args: &ImportArgs, secret: Option<&SecretString>) -> Result<Vec<String>, Failure> {
    let (addr, shown) = find(&args.change.hive.http, secret).await?;
    match shown.state {
        Phase::Failed | Phase::None => Err((EXIT_FAILED, describe(&addr, &shown))),
        _ => Ok(vec![describe(&addr, &shown)]),
    }
}

/// Ends the import, with or without the data.
async fn end(
    args: &ImportArgs,
    path: &str,
    given: &[(&str, Option<&str>)],
    secret: Option<&SecretString>,
) -> Result<Vec<String>, Failure> {
    let (addr, shown) = find(&args.change.hive.http, secret).await?;
    if !shown.state.runs() {
        let last = describe(&addr, &shown);
        let is_none = shown.state == Phase::None;
        return Err((EXIT_FAILED, if is_none { last } else { format!("no import runs: {last}") }));
    }
    let asked = ask::path(path, given, &args.change);
    match post(&addr, &asked, "", secret).await {
        Err((EXIT_UNAVAILABLE, why)) if path == CUTOVER => {
            let old = shown.from;
            let next = "`redis-hive import status` shows in some seconds what has become of it";
            let why = format!(
                "{why}. The node was lost in the cutover of {old}: {next}. If the hive does not have the data, and {old} \
                 still refuses writes then, run {REOPEN} there"
            );
            Err((EXIT_UNAVAILABLE, why))
        }
        done => Ok(vec![done?.1]),
    }
}

/// Finds the node that imports, or else one that has done so.
async fn find(asked: &str, secret: Option<&SecretString>) -> Result<Found, Failure> {
    let first = normal(asked);
    let own = ask_state(&first, secret).await?;
    if own.state.runs() {
        return Ok((first, own));
    }
    let status = fetch::status(&first).await;
    let others = status.map(|status| fetch::neighbours(&first, &status)).unwrap_or_default();
    let mut found = (first, own);
    for addr in others.iter().map(ToString::to_string) {
        // Another node may not answer, or run a version that imports nothing.
        let Ok(shown) = ask_state(&addr, secret).await else { continue };
        if rank(&shown) > rank(&found.1) {
            found = (addr, shown);
        }
        if found.1.state.runs() {
            break;
        }
    }
    Ok(found)
}

/// How much a node knows: of an import that runs, of what a standby site waits for, or of an earlier import.
fn rank(shown: &ImportStatus) -> u8 {
    match shown.state {
        state if state.runs() => 3,
        Phase::None if shown.text.is_empty() => 0,
        Phase::None => 2,
        _ => 1,
    }
}

async fn ask_state(addr: &str, secret: Option<&SecretString>) -> Result<ImportStatus, Failure> {
    let fetched = fetch::get(addr, PATH, secret).await;
    let fetched = fetched.map_err(|why| (EXIT_UNAVAILABLE, why))?;
    fetch::shown(addr, &fetched, LACKS)
}

/// Sends a request to the node that can serve it. Returns that node and the result.
async fn post(
    addr: &str,
    path: &str,
    body: &str,
    secret: Option<&SecretString>,
) -> Result<(String, String), Failure> {
    let mut addr = normal(addr);
    for _ in 0..REDIRECTS {
        let asked = client::ask(&addr, "POST", path, body, secret);
        match fetch::within(&addr, DEADLINE, asked).await.map_err(fetch::no_node)? {
            Fetched { elsewhere: Some(node), .. } => addr = node,
            fetched => {
                let text = fetch::outcome(&addr, &fetched, LACKS)?;
                return Ok((addr, text));
            }
        }
    }
    Err((EXIT_FAILED, "the nodes do not agree which one can import: try again".to_owned()))
}

/// What standard input has, if a flag names it: the password in the first line, and then certificates.
fn input(args: &ImportArgs) -> Result<(Zeroizing<String>, String), String> {
    let [password, ca] = [&args.password_file, &args.ca_file].map(|file| is_input(file.as_deref()));
    let mut text = Zeroizing::new(String::new());
    if password || ca {
        // One byte more than a CA file may have. The text does not move in memory.
        let max = PASSWORD_MAX + if ca { CA_MAX + 1 } else { 0 };
        text.reserve_exact(max);
        let read = std::io::stdin().take(max as u64).read_to_string(&mut text);
        read.map_err(|error| format!("standard input: {error}"))?;
    }
    // The password may have no line end.
    let end = text.find(PEM).filter(|_| ca).unwrap_or(text.len());
    let ca = text.split_off(end);
    Ok((text, ca))
}

/// Whether a flag names standard input instead of a file.
fn is_input(file: Option<&Path>) -> bool {
    file == Some(Path::new("-"))
}

/// The CA certificates of the old server (PEM).
fn certificates(file: &Path, input: String) -> Result<String, String> {
    if !is_input(Some(file)) {
        let read = read_bytes(file, CA_MAX).map_err(|error| error.to_string())?;
        return Ok(String::from_utf8_lossy(&read).into_owned());
    }
    match input.len() {
        0 => Err("there is no certificate on standard input".to_owned()),
        1..=CA_MAX => Ok(input),
        _ => Err(SecretsError::FileTooLong(CA_MAX).to_string()),
    }
}

/// The password of the old server. It is never an argument, because other users of the machine can read those.
fn password(file: Option<&Path>, input: &str) -> Result<Option<SecretString>, String> {
    let given = variable("HIVE_IMPORT_PASSWORD").transpose().map_err(|error| error.to_string())?;
    match (file, given) {
        (Some(_), Some(_)) => {
            Err("HIVE_IMPORT_PASSWORD is set too: give the password in one place only".to_owned())
        }
        (None, given) => Ok(given),
        (Some(_), None) if is_input(file) => {
            let line = input.lines().next().filter(|line| !line.is_empty());
            let line = line.ok_or("--password-file -: there is no password on standard input")?;
            Ok(Some(SecretString::from(line)))
        }
        (Some(file), None) => {
            let read = Passwords::read(file).map_err(|why| format!("--password-file: {why}"))?;
            Ok(read.all.into_iter().next())
        }
    }
}
