//! `redis-hive import`: finds the node that imports the data of another Redis server, sends it the
//! request, and shows the progress. Only the step `dump` needs no node.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hive_dataset::import::api::{ABORT_PATH, CUTOVER_PATH, IMPORT_PATH};
use hive_dataset::import::credentials::{
    MAX_CA_BYTES, MAX_PASSWORD_BYTES, decode_ca, parse_passwords, passwords_from_env,
};
use hive_dataset::import::{
    ImportPhase, ImportStatus, OldServerAddress, REOPEN_COMMANDS, StartImport, dump,
};
use hive_http::client;
use hive_redis::rdb::ExportEvent;
use hive_secrets::file_encoding::TextSource;
use hive_status::Status;
use secrecy::{ExposeSecret, SecretString};
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::args::{ImportArgs, ImportStep};
use super::error::{CommandError, EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE};
use super::node_api;
use super::node_api::{FetchedResponse, normalize_addr};
use super::restore::{while_node_answers, write_wait_notice};
use super::terminal::{
    DEFAULT_WIDTH, ProgressReporter, format_bytes, print_error, print_line, sanitize, wrap,
};

const IMPORT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the search for the importing node waits for peers that the asked node does not hear.
const UNHEARD_PEERS_TIMEOUT: Duration = Duration::from_secs(2);
/// How many nodes a request is sent to at most. The first node redirects it to the replica that
/// will import. Further redirects only happen if the master changes meanwhile.
const MAX_IMPORT_REDIRECTS: usize = 3;
/// Completes the error "ADDR runs a version that ...".
const IMPORT_UNSUPPORTED: &str = "imports nothing";
/// How a certificate begins in a PEM file.
const PEM_PREFIX: &[u8] = b"-----BEGIN ";
/// How many lines before the certificates on standard input are passwords: those of the server and
/// of its Sentinel. Further lines are comments of the CA file.
const PASSWORD_LINES_BEFORE_CA: usize = 2;

/// The result of the search for the importing node.
struct FoundImport {
    /// The HTTP address of the node.
    addr: String,
    import: ImportStatus,
    /// The nodes that have not answered. If `import` does not run, one of them may run another.
    unasked: BTreeSet<IpAddr>,
}

pub(super) async fn run(args: ImportArgs) -> Result<(), CommandError> {
    let secret = node_api::load_secret(&args.change.hive)?;
    validate_import_args(&args).map_err(|reason| (EXIT_USAGE, reason))?;
    let result = match args.step {
        ImportStep::Start => start_import(&args, secret.as_ref()).await,
        ImportStep::Status => show_import_status(&args, secret.as_ref()).await,
        ImportStep::Cutover => {
            let hold = args.hold.to_string();
            let force = args.force.then_some("1");
            let params = [("hold", Some(&*hold)), ("force", force)];
            end_import(&args, CUTOVER_PATH, &params, secret.as_ref()).await
        }
        ImportStep::Dump => dump_to_stdout(&args).await.map(|()| Vec::new()),
        ImportStep::Abort => end_import(&args, ABORT_PATH, &[], secret.as_ref()).await,
    };
    let lines = result.map_err(|(code, reason)| (code, sanitize(&reason)))?;
    lines
        .iter()
        .flat_map(|line| wrap(&sanitize(line), DEFAULT_WIDTH))
        .for_each(|line| print_line(&line));
    Ok(())
}

/// Rejects arguments that belong to another step, which would otherwise be ignored silently.
fn validate_import_args(args: &ImportArgs) -> Result<(), String> {
    use ImportStep::{Cutover, Dump, Start};
    let owners: [(&str, bool, &[ImportStep]); 7] = [
        ("ADDRESS", args.from.is_some(), &[Start, Dump]),
        ("--password-file", args.password_file.is_some(), &[Start, Dump]),
        ("--ca-file", args.ca_file.is_some(), &[Start, Dump]),
        ("--replace", args.replace, &[Start]),
        ("--discard", args.discard, &[Start]),
        ("--hold", args.hold > 0, &[Cutover]),
        ("--force", args.force, &[Cutover]),
    ];
    match owners.iter().find(|(_, is_set, steps)| *is_set && !steps.contains(&args.step)) {
        Some((name, _, [Cutover])) => Err(format!("{name} belongs to `redis-hive import cutover`")),
        Some((name, _, _)) => Err(format!("{name} belongs to `redis-hive import start`")),
        None => Ok(()),
    }
}

async fn dump_to_stdout(args: &ImportArgs) -> Result<(), CommandError> {
    if io::stdout().is_terminal() {
        let reason = "the file is binary: redirect standard output, with >dump.rdb";
        return Err((EXIT_USAGE, reason.to_owned()));
    }
    let (_, options) = read_old_server(args).map_err(|reason| (EXIT_USAGE, reason))?;
    let mut progress = ProgressReporter::new();
    let report = |event| match event {
        ExportEvent::Notice(notice) => print_error(notice),
        // In steps, so that a log gets few lines.
        ExportEvent::Progress { keys, keys_at_start } => {
            let percent = (keys * 20 / keys_at_start.max(keys).max(1)) * 5;
            progress.show_step(&format!("read {percent} % of {keys_at_start} keys"));
        }
    };
    let dumped = dump(&options, io::stdout(), report).await;
    progress.clear();
    let text =
        dumped.map_err(|reason| (EXIT_FAILED, format!("the file is not complete: {reason}")))?;
    print_error(&sanitize(&text));
    Ok(())
}

/// Starts an import and waits until the full sync is complete. Returns the lines to print.
async fn start_import(
    args: &ImportArgs,
    secret: Option<&SecretString>,
) -> Result<Vec<String>, CommandError> {
    let (address, options) = read_old_server(args).map_err(|reason| (EXIT_USAGE, reason))?;
    let StartImport { from, password, ca, replace, discard } = options;
    let body = Zeroizing::new(
        serde_json::json!({
            "from": from,
            "password": password.as_ref().map(ExposeSecret::expose_secret),
            "ca": ca,
            "replace": replace,
            "discard": discard,
        })
        .to_string(),
    );
    let FoundImport { addr, import, .. } =
        find_importing_node(&args.change.hive.http, secret).await?;
    let (addr, text) = match import.state.is_running() {
        false => {
            let path = node_api::request_path(IMPORT_PATH, &[], &args.change);
            post_following_redirects(&args.change.hive.http, &path, &body, secret).await?
        }
        // An earlier run of this command was interrupted: continue to show the progress of its
        // import.
        true if import.from == address => (addr, format!("the import from {address} runs already")),
        true => {
            let reason = format!(
                "{addr} imports from {} already: `redis-hive import status` shows the progress, and `redis-hive import abort` \
                 ends it",
                import.from
            );
            return Err((EXIT_FAILED, reason));
        }
    };
    print_line(&sanitize(&text));
    let mut progress = ProgressReporter::new();
    loop {
        let import = fetch_import_status(&addr, secret).await?;
        match import.state {
            ImportPhase::Following => {
                progress.clear();
                let mut lines = describe_following(&addr, &import).await?;
                lines.push(
                    "next: `redis-hive import cutover`, when the clients can use the hive"
                        .to_owned(),
                );
                return Ok(lines);
            }
            state if state.is_running() => {
                progress.show_step(&sanitize(&describe_import_progress(&import)))
            }
            _ => {
                progress.clear();
                return Err((EXIT_FAILED, format!("nothing was imported: {}", import.text)));
            }
        }
        sleep(IMPORT_POLL_INTERVAL).await;
    }
}

/// Describes an import that has its copy, and what its cutover will cost.
async fn describe_following(
    addr: &str,
    import: &ImportStatus,
) -> Result<Vec<String>, CommandError> {
    let description = describe_import(addr, import);
    if import.lacks_writes() {
        return Err((EXIT_FAILED, description));
    }
    let notice = cutover_notice(addr).await.map(|notice| format!("at the cutover, {notice}"));
    Ok([description].into_iter().chain(notice).collect())
}

async fn cutover_notice(importing_node: &str) -> Option<String> {
    let status = node_api::fetch_status(importing_node).await?;
    write_wait_notice(&status, status.redis.memory.map(|memory| memory.used))
}

fn describe_import_progress(import: &ImportStatus) -> String {
    match import.state {
        ImportPhase::Saving => "saving the data of the hive".to_owned(),
        _ if !import.text.is_empty() => format!("waiting: {}", import.text),
        _ => format!("copying: {} received", format_bytes(import.received_bytes)),
    }
}

fn describe_import(addr: &str, import: &ImportStatus) -> String {
    let ImportStatus { from, keys, lag_bytes, text, .. } = import;
    if let Some(since) = import.away_since.as_ref().filter(|_| import.state.is_running()) {
        let copy_state = match import.state {
            ImportPhase::Following => "a copy of its data",
            _ => "no complete copy of its data",
        };
        return format!(
            "{from} has been away since {since}, and {addr} has {copy_state}. The import continues when that server returns ({text})"
        );
    }
    let details = if text.is_empty() { String::new() } else { format!(" ({text})") };
    match import.state {
        ImportPhase::None if text.is_empty() => {
            "no import runs. An import ends when its node restarts: then start it again".to_owned()
        }
        ImportPhase::None => format!("this hive is the standby site of {from}: {text}"),
        ImportPhase::Done => text.clone(),
        ImportPhase::Failed | ImportPhase::Aborted => {
            format!("nothing was imported from {from}: {text}")
        }
        ImportPhase::Saving | ImportPhase::Copying => {
            format!("{addr} imports from {from}: {}", describe_import_progress(import))
        }
        ImportPhase::Following if import.lacks_writes() => {
            format!("{addr} has {keys} keys of {from}, and is not in sync: {text}")
        }
        ImportPhase::Following => {
            let lag = format_bytes(lag_bytes.unwrap_or_default());
            format!(
                "{addr} has the {keys} keys of {from} and follows its writes: {lag} behind{details}"
            )
        }
    }
}

async fn show_import_status(
    args: &ImportArgs,
    secret: Option<&SecretString>,
) -> Result<Vec<String>, CommandError> {
    let FoundImport { addr, import, unasked } =
        find_importing_node(&args.change.hive.http, secret).await?;
    match import.state {
        ImportPhase::Failed | ImportPhase::None => {
            Err((EXIT_FAILED, describe_import(&addr, &import) + &unasked_notice(&unasked)))
        }
        ImportPhase::Following => describe_following(&addr, &import).await,
        _ => Ok(vec![describe_import(&addr, &import)]),
    }
}

/// Sends `cutover` or `abort`, as `path` selects, to the importing node. Returns the lines to
/// print.
async fn end_import(
    args: &ImportArgs,
    path: &str,
    params: &[(&str, Option<&str>)],
    secret: Option<&SecretString>,
) -> Result<Vec<String>, CommandError> {
    let FoundImport { addr, import, unasked } =
        find_importing_node(&args.change.hive.http, secret).await?;
    if !import.state.is_running() {
        let mut description = describe_import(&addr, &import) + &unasked_notice(&unasked);
        if path == CUTOVER_PATH {
            description.extend(rescued_copy_notice(&addr).await);
        }
        let is_none = import.state == ImportPhase::None;
        return Err((
            EXIT_FAILED,
            if is_none { description } else { format!("no import runs: {description}") },
        ));
    }
    if path == CUTOVER_PATH {
        cutover_notice(&addr).await.iter().for_each(|notice| print_line(notice));
    }
    let full_path = node_api::request_path(path, params, &args.change);
    match post_following_redirects(&addr, &full_path, "", secret).await {
        Err((EXIT_UNAVAILABLE, reason)) if path == CUTOVER_PATH => {
            let source = import.from;
            let hint = "`redis-hive import status` shows in some seconds what has become of it";
            let reason = format!(
                "{reason}. The node was lost in the cutover of {source}: {hint}. If the hive does not have the data, and {source} \
                 still refuses writes then, run {REOPEN_COMMANDS} there"
            );
            Err((EXIT_UNAVAILABLE, reason))
        }
        result => Ok(vec![result?.1]),
    }
}

/// An outage ends the import of a standby site, and its copy is rescued. If the first site is lost,
/// that copy is the only way to promote this one.
async fn rescued_copy_notice(addr: &str) -> Option<String> {
    let first = node_api::fetch_status(addr).await.filter(|status| status.standby.is_some())?;
    let mut statuses = Vec::new();
    for peer in node_api::peer_http_addrs(addr, &first) {
        statuses.extend(node_api::fetch_status(&peer.to_string()).await);
    }
    let rescued = statuses
        .iter()
        .chain([&first])
        .filter_map(|status| Some((status.disk.as_ref()?.rescued.last()?, status.node)));
    let (dir, node) = rescued.max_by_key(|(dir, _)| dir.rsplit('/').next())?;
    Some(format!(
        ". The volume of {node} keeps the last copy in {dir}: to promote this site with it, restore it \
         as docs/operate/volumes.md describes"
    ))
}

/// Finds the node that runs or last ran an import, because only that node knows the import's state.
/// A node that has just started does not hear all peers yet, so an incomplete search is repeated.
async fn find_importing_node(
    start_addr: &str,
    secret: Option<&SecretString>,
) -> Result<FoundImport, CommandError> {
    let deadline = Instant::now() + UNHEARD_PEERS_TIMEOUT;
    loop {
        let addr = normalize_addr(start_addr);
        let import = fetch_import_status(&addr, secret).await?;
        let mut found = FoundImport { addr, import, unasked: BTreeSet::new() };
        if found.import.state.is_running() {
            return Ok(found);
        }
        let Some(status) = node_api::fetch_status(&found.addr).await else { return Ok(found) };
        ask_peers(&mut found, &status, secret).await;
        let is_complete = found.unasked.is_empty() && !status.peers.is_empty();
        if found.import.state.is_running() || is_complete || Instant::now() >= deadline {
            return Ok(found);
        }
        sleep(node_api::STATUS_POLL_INTERVAL).await;
    }
}

/// Asks the reachable peers in `status`, and chooses by `import_relevance`. Other addresses are not
/// asked, because they may belong to a stranger, who must not get the secret.
async fn ask_peers(found: &mut FoundImport, status: &Status, secret: Option<&SecretString>) {
    let listed = status.peers.iter().filter(|peer| peer.listed).map(|peer| peer.addr.ip());
    let in_dns = status.dns.iter().flat_map(|dns| dns.addresses.iter().copied());
    found.unasked = listed.chain(in_dns).filter(|ip| *ip != status.node).collect();
    for peer in node_api::peer_http_addrs(&found.addr, status) {
        match fetch_import_status(&peer.to_string(), secret).await {
            Err((EXIT_UNAVAILABLE, _)) => continue,
            Ok(import) if import_relevance(&import) > import_relevance(&found.import) => {
                (found.addr, found.import) = (peer.to_string(), import);
            }
            // Another error is the answer of a version without imports.
            _ => {}
        }
        found.unasked.remove(&peer.ip());
        if found.import.state.is_running() {
            break;
        }
    }
}

/// Continues the statement that no import runs.
fn unasked_notice(unasked: &BTreeSet<IpAddr>) -> String {
    let nodes: Vec<_> = unasked.iter().map(ToString::to_string).collect();
    match nodes.join(", ").as_str() {
        "" => String::new(),
        nodes => format!(
            ". But {nodes} could not be asked: if an import runs there, name that node with --http"
        ),
    }
}

/// Ranks the status of an import: a running import first, then a standby site that waits for its
/// first site, then a finished import.
fn import_relevance(import: &ImportStatus) -> u8 {
    match import.state {
        state if state.is_running() => 3,
        ImportPhase::None if import.text.is_empty() => 0,
        ImportPhase::None => 2,
        _ => 1,
    }
}

async fn fetch_import_status(
    addr: &str,
    secret: Option<&SecretString>,
) -> Result<ImportStatus, CommandError> {
    let response = node_api::get(addr, IMPORT_PATH, secret).await;
    let response = response.map_err(|reason| (EXIT_UNAVAILABLE, reason))?;
    node_api::parse_success_json(addr, &response, IMPORT_UNSUPPORTED)
}

/// Sends a POST request and follows redirects. Returns the address of the node that served it, and
/// its sentence about the result.
async fn post_following_redirects(
    addr: &str,
    path: &str,
    body: &str,
    secret: Option<&SecretString>,
) -> Result<(String, String), CommandError> {
    let mut addr = normalize_addr(addr);
    for _ in 0..MAX_IMPORT_REDIRECTS {
        let request = client::fetch(&addr, "POST", path, body, secret);
        let request = async {
            node_api::with_timeout(&addr, Duration::MAX, request)
                .await
                .map_err(node_api::node_unavailable)
        };
        match while_node_answers(&addr, request).await? {
            FetchedResponse { redirect: Some(node), .. } => addr = node,
            response => {
                let text = node_api::parse_outcome(&addr, &response, IMPORT_UNSUPPORTED)?;
                return Ok((addr, text));
            }
        }
    }
    Err((EXIT_FAILED, "the nodes do not agree which one can import: try again".to_owned()))
}

/// Reads the address of the old server, its passwords and its CA. Also returns the address as nodes
/// show it. A password is never an argument, because other users of the machine can read arguments.
fn read_old_server(args: &ImportArgs) -> Result<(String, StartImport), String> {
    let from = args.from.clone().ok_or("name the old server: redis://HOST:PORT")?;
    let address = OldServerAddress::parse(&from)?.to_string();
    let (password_file, ca_file) = (args.password_file.as_deref(), args.ca_file.as_deref());
    let mut password = passwords_from_env()?;
    if password.is_some() && password_file.is_some() {
        return Err("HIVE_IMPORT_PASSWORD is set too: give the password in one place only".into());
    }
    let ca = ca_file.map(|file| read_input("--ca-file", file, MAX_CA_BYTES)).transpose()?;
    let mut ca = ca.as_ref().map(|bytes| bytes.as_slice());
    if let Some(file) = password_file {
        let bytes = match ca.filter(|_| is_stdin(file) && ca_file.is_some_and(is_stdin)) {
            Some(input) => {
                let (passwords, certificates) = split_passwords_from_ca(input);
                ca = Some(certificates);
                Zeroizing::new(passwords.to_vec())
            }
            None => read_input("--password-file", file, MAX_PASSWORD_BYTES)?,
        };
        let parsed = parse_passwords(&input_source(file), &bytes);
        let (passwords, warnings) = parsed.map_err(|it| format!("--password-file: {it}"))?;
        warnings.iter().for_each(|warning| print_error(warning));
        password = Some(passwords);
    }
    if let Some(file) = ca_file.filter(|_| ca.is_some_and(<[u8]>::is_empty)) {
        return Err(format!("--ca-file: there is no certificate in {}", input_source(file)));
    }
    let (ca, replace, discard) = (ca.map(decode_ca), args.replace, args.discard);
    Ok((address, StartImport { from, password, ca, replace, discard }))
}

/// Splits `cat password ca.pem` at the first certificate, because the password may lack a line end.
fn split_passwords_from_ca(input: &[u8]) -> (&[u8], &[u8]) {
    let start = input.windows(PEM_PREFIX.len()).position(|bytes| bytes == PEM_PREFIX);
    let (before, certificates) = input.split_at(start.unwrap_or(input.len()));
    let before = before.strip_suffix("\u{feff}".as_bytes()).unwrap_or(before);
    let lines = before.split_inclusive(|byte| *byte == b'\n').take(PASSWORD_LINES_BEFORE_CA);
    (before.split_at(lines.map(<[u8]>::len).sum()).0, certificates)
}

/// Reads a file, a pipe or standard input.
fn read_input(flag: &str, file: &Path, max: usize) -> Result<Zeroizing<Vec<u8>>, String> {
    // A buffer that grows would leave copies of a password in memory.
    let (mut bytes, limit) = (Zeroizing::new(Vec::with_capacity(max + 1)), max as u64 + 1);
    let length = match is_stdin(file) {
        true => io::stdin().take(limit).read_to_end(&mut bytes),
        false => File::open(file).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    };
    let source = input_source(file);
    match length {
        Ok(length) if length <= max => Ok(bytes),
        Ok(_) => Err(format!("{flag}: {source} is longer than {max} bytes")),
        Err(error) => Err(format!("{flag}: cannot read {source}: {error}")),
    }
}

fn is_stdin(file: &Path) -> bool {
    file == Path::new("-")
}

fn input_source(file: &Path) -> TextSource {
    TextSource::file(if is_stdin(file) { Path::new("standard input") } else { file })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_split_from_the_certificates_behind_them() {
        let pem = "-----BEGIN CERTIFICATE-----\n";
        for (before, passwords) in [
            ("sesame", "sesame"),
            ("sesame\r\n\u{feff}", "sesame\r\n"),
            ("server\nsentinel\n# Bundle of CAs\n#\n# First CA\n", "server\nsentinel\n"),
        ] {
            let input = format!("{before}{pem}");
            let expected = (passwords.as_bytes(), pem.as_bytes());
            assert_eq!(split_passwords_from_ca(input.as_bytes()), expected);
        }
    }
}
