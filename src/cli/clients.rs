//! `redis-hive clients`: the clients of all nodes as tables, or those of one node as JSON.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;

use hive_http::admin::CLIENTS_PATH;
use hive_status::admin::{ClientList, ClientListEntry};
use hive_status::node_names::NodeDirectory;
use hive_status::{Reachability, Status};
use secrecy::SecretString;
use tokio::task::JoinSet;

use super::args::ClientsArgs;
use super::error::CommandError;
use super::node_api;
use super::terminal::{
    Column, TableLayout, TextStyle, format_bytes, format_count, format_millis, number_column,
    sanitize, terminal_size, text_column, truncate_line, use_colours, write_stdout,
};

/// The most important columns come first, because a narrow terminal cuts the others.
const CLIENT_COLUMNS: [Column; 13] = [
    text_column("ADDRESS", 0, 0),
    text_column("USER", 0, 0),
    text_column("STATE", 0, 0),
    number_column("AGE", 0, 0),
    number_column("IDLE", 0, 0),
    number_column("IN", 0, 0),
    number_column("OUT", 0, 0),
    text_column("PORT", 0, 0),
    number_column("DB", 0, 0),
    text_column("CONNECTION", 0, 0),
    text_column("LIBRARY", 0, 0),
    text_column("VERSION", 0, 0),
    text_column("NAME", 0, 0),
];
const MAX_SUMMARY_USERS: usize = 5;

pub(super) async fn run(args: ClientsArgs) -> Result<(), CommandError> {
    let addr = args.hive.http.as_str();
    let secret = node_api::load_secret(&args.hive)?;
    let path = format!("{CLIENTS_PATH}?limit={}", args.limit);
    let (clients, json) = fetch_clients(addr, &path, secret.as_ref()).await?;
    if args.json {
        write_stdout(json);
        return Ok(());
    }
    // Lines are only truncated on a terminal: a pipe gets all columns.
    let width = if io::stdout().is_terminal() { terminal_size().0 } else { usize::MAX };
    // `redis-hive proxy` has no status, and no peers.
    let status = node_api::fetch_status(addr).await;
    let names = status.as_ref().map(Status::directory).unwrap_or_default();
    let mut sections = vec![render_clients(&clients, &names, width)];
    let mut requests = JoinSet::new();
    for peer in status.iter().flat_map(|status| node_api::peer_http_addrs(addr, status)) {
        let (path, secret) = (path.clone(), secret.clone());
        requests.spawn(async move { (peer, fetch_peer_clients(peer, &path, secret).await) });
    }
    let mut responses = requests.join_all().await;
    responses.sort_by_key(|(peer, _)| *peer);
    sections.extend(responses.into_iter().map(|(_, response)| match response {
        Ok(clients) => render_clients(&clients, &names, width),
        Err(sentence) => sanitize(&names.insert_names(&sentence)) + "\n",
    }));
    let peers = status.iter().flat_map(|status| &status.peers);
    sections.extend(peers.filter(|peer| peer.reachability() == Reachability::Silent).map(|peer| {
        let sentence = format!("the clients of {} are unknown: it is silent", peer.addr.ip());
        sanitize(&names.insert_names(&sentence)) + "\n"
    }));
    write_stdout(sections.join("\n"));
    Ok(())
}

/// The list of one node, and its JSON.
async fn fetch_clients(
    addr: &str,
    path: &str,
    secret: Option<&SecretString>,
) -> Result<(ClientList, String), CommandError> {
    let response = node_api::get(addr, path, secret).await.map_err(node_api::node_unavailable)?;
    Ok((node_api::parse_success_json(addr, &response, "has no list of clients")?, response.body))
}

/// The list of another node, or a sentence instead. Without a secret a node only lists its clients
/// in its own pod, but its status still has their number.
async fn fetch_peer_clients(
    peer: SocketAddr,
    path: &str,
    secret: Option<SecretString>,
) -> Result<ClientList, String> {
    let (addr, ip) = (peer.to_string(), peer.ip());
    let Some(Status { proxy, .. }) = node_api::fetch_status(&addr).await else {
        return Err(format!("the clients of {ip} are unknown: its HTTP port does not answer"));
    };
    let total = format_count(proxy.clients + proxy.read.map_or(0, |read| read.clients), "client");
    match fetch_clients(&addr, path, secret.as_ref()).await {
        Ok((clients, _)) => Ok(clients),
        Err((_, reason)) => Err(format!("{total} of {ip}, not listed: {reason}")),
    }
}

fn render_clients(clients: &ClientList, names: &NodeDirectory<'_>, width: usize) -> String {
    let colours = use_colours(&io::stdout());
    let mut lines =
        vec![(TextStyle::Bold, sanitize(&names.insert_names(&clients_summary(clients))))];
    let rows: Vec<[String; CLIENT_COLUMNS.len()]> =
        clients.clients.iter().map(client_row).collect();
    if !rows.is_empty() {
        let layout = TableLayout::new(&CLIENT_COLUMNS, &rows, usize::MAX);
        lines.push((TextStyle::Faint, layout.format_header()));
        lines.extend(rows.iter().map(|row| (TextStyle::Plain, layout.format_row(row))));
    }
    if clients.left_out > 0 && !rows.is_empty() {
        lines.push((TextStyle::Faint, format!("{} more: see --limit", clients.left_out)));
    }
    lines
        .iter()
        .map(|(style, line)| style.paint(&truncate_line(line, width), colours) + "\n")
        .collect()
}

/// The number of clients, and the users with the most clients.
fn clients_summary(clients: &ClientList) -> String {
    let users = clients.users.iter().take(MAX_SUMMARY_USERS);
    let users: Vec<String> =
        users.map(|it| format!("{} {}", sanitize(&it.user), it.clients)).collect();
    let ellipsis = if clients.users.len() > MAX_SUMMARY_USERS { ", ..." } else { "" };
    let users =
        if users.is_empty() { String::new() } else { format!(": {}{ellipsis}", users.join(", ")) };
    format!("{} of {}{users}", format_count(clients.total, "client"), clients.node)
}

fn client_row(client: &ClientListEntry) -> [String; CLIENT_COLUMNS.len()] {
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { sanitize(text) };
    [
        client.addr.to_string(),
        sanitize(&client.user),
        sanitize(&client.state),
        format_seconds(client.age_s),
        format_seconds(client.idle_s),
        format_bytes(client.bytes_up),
        format_bytes(client.bytes_down),
        sanitize(&client.endpoint),
        client.db.to_string(),
        or_dash(&client.connection),
        or_dash(&client.library),
        or_dash(&client.version),
        or_dash(&client.name),
    ]
}

fn format_seconds(seconds: u64) -> String {
    if seconds < 60 { format!("{seconds} s") } else { format_millis(seconds.saturating_mul(1_000)) }
}

#[cfg(test)]
mod tests {
    use hive_status::admin::UserClientCount;

    use super::*;

    fn example_clients() -> ClientList {
        let client = |port, user: &str, name: &str| ClientListEntry {
            addr: ([10, 0, 0, 9], port).into(),
            endpoint: "write".to_owned(),
            user: user.to_owned(),
            name: name.to_owned(),
            library: "redis-py".to_owned(),
            version: "5.0.1".to_owned(),
            db: 0,
            state: "forwarded".to_owned(),
            age_s: 7_300,
            idle_s: 3,
            bytes_up: 2_048,
            bytes_down: 12,
            connection: "shared".to_owned(),
        };
        ClientList {
            node: [10, 0, 0, 1].into(),
            total: 12,
            left_out: 10,
            users: vec![UserClientCount { user: "shop".to_owned(), clients: 12 }],
            clients: vec![client(40_001, "shop", ""), client(40_002, "shop", "a\x1b[2Jb")],
        }
    }

    #[test]
    fn the_table_has_a_row_for_each_client() {
        let text = render_clients(&example_clients(), &NodeDirectory::default(), usize::MAX);
        assert!(!text.contains('\x1b'), "control characters are removed: {text}");
        insta::assert_snapshot!(text);
    }

    #[test]
    fn no_line_is_wider_than_the_terminal() {
        let text = render_clients(&example_clients(), &NodeDirectory::default(), 40);
        assert!(text.lines().all(|line| line.chars().count() <= 40), "{text}");
        assert!(text.contains('…'), "{text}");
    }

    #[test]
    fn a_node_without_clients_has_one_line() {
        let empty = ClientList {
            total: 0,
            left_out: 0,
            users: vec![],
            clients: vec![],
            ..example_clients()
        };
        insta::assert_snapshot!(render_clients(&empty, &NodeDirectory::default(), 80));
    }
}
