//! `redis-hive clients`: the clients of a node as a table, or as JSON.

use std::io::{self, IsTerminal, Write};

use hive_http::clients::{Client, Clients, PATH};

use super::args::ClientsArgs;
use super::ask;
use super::columns::{Column, Layout, column, numbers};
use super::fetch::{self, Failure};
use super::text::{Style, bytes, clean, colours, fit, span, terminal};

/// The most important columns come first, because a narrow terminal cuts the others.
const COLUMNS: [Column; 13] = [
    column("ADDRESS", 0, 0),
    column("USER", 0, 0),
    column("STATE", 0, 0),
    numbers("AGE", 0, 0),
    numbers("IDLE", 0, 0),
    numbers("IN", 0, 0),
    numbers("OUT", 0, 0),
    column("PORT", 0, 0),
    numbers("DB", 0, 0),
    column("CONNECTION", 0, 0),
    column("LIBRARY", 0, 0),
    column("VERSION", 0, 0),
    column("NAME", 0, 0),
];
/// Number of users in the summary.
const USERS: usize = 5;

/// Asks for the clients and prints them.
pub(super) async fn run(args: ClientsArgs) -> Result<(), Failure> {
    let addr = args.hive.http.as_str();
    let secret = ask::secret(&args.hive)?;
    let path = format!("{PATH}?limit={}", args.limit);
    let fetched = fetch::get(addr, &path, secret.as_ref()).await.map_err(fetch::no_node)?;
    let clients = fetch::shown(addr, &fetched, "has no list of clients")?;
    // Only a terminal cuts lines.
    let width = if io::stdout().is_terminal() { terminal().0 } else { usize::MAX };
    let text = if args.json { fetched.body } else { render(&clients, width) };
    // A closed pipe is not an error.
    let _ = io::stdout().lock().write_all(text.as_bytes());
    Ok(())
}

fn render(clients: &Clients, width: usize) -> String {
    let colours = colours(&io::stdout());
    let mut page = vec![(Style::Bold, summary(clients))];
    let rows: Vec<[String; COLUMNS.len()]> = clients.clients.iter().map(row).collect();
    if !rows.is_empty() {
        let layout = Layout::new(&COLUMNS, &rows, usize::MAX);
        page.push((Style::Faint, layout.head()));
        page.extend(rows.iter().map(|row| (Style::Plain, layout.line(row))));
    }
    if clients.left_out > 0 && !rows.is_empty() {
        page.push((Style::Faint, format!("{} more: see --limit", clients.left_out)));
    }
    page.iter().map(|(style, line)| style.paint(&fit(line, width), colours) + "\n").collect()
}

/// The number of clients, and the users with the most clients.
fn summary(clients: &Clients) -> String {
    let noun = if clients.total == 1 { "client" } else { "clients" };
    let users = clients.users.iter().take(USERS);
    let users: Vec<String> =
        users.map(|it| format!("{} {}", clean(&it.user), it.clients)).collect();
    let more = if clients.users.len() > USERS { ", ..." } else { "" };
    let users =
        if users.is_empty() { String::new() } else { format!(": {}{more}", users.join(", ")) };
    format!("{} {noun} of {}{users}", clients.total, clients.node)
}

fn row(client: &Client) -> [String; COLUMNS.len()] {
    let or_none = |text: &str| if text.is_empty() { "-".to_owned() } else { clean(text) };
    [
        client.addr.to_string(),
        clean(&client.user),
        clean(&client.state),
        seconds(client.age_s),
        seconds(client.idle_s),
        bytes(client.bytes_up),
        bytes(client.bytes_down),
        clean(&client.endpoint),
        client.db.to_string(),
        or_none(&client.connection),
        or_none(&client.library),
        or_none(&client.version),
        or_none(&client.name),
    ]
}

fn seconds(count: u64) -> String {
    if count < 60 { format!("{count} s") } else { span(count.saturating_mul(1_000)) }
}

#[cfg(test)]
mod tests {
    use hive_http::clients::User;

    use super::*;

    fn example() -> Clients {
        let client = |port, user: &str, name: &str| Client {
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
        Clients {
            node: [10, 0, 0, 1].into(),
            total: 12,
            left_out: 10,
            users: vec![User { user: "shop".to_owned(), clients: 12 }],
            clients: vec![client(40_001, "shop", ""), client(40_002, "shop", "a\x1b[2Jb")],
        }
    }

    #[test]
    fn the_table_has_a_row_for_each_client() {
        let text = render(&example(), usize::MAX);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "12 clients of 10.0.0.1: shop 12");
        let first = "10.0.0.9:40001  shop  forwarded  2 h   3 s  2.0 KiB  12 B  write   0  shared      redis-py  5.0.1    -";
        assert_eq!(lines[2], first);
        assert!(lines[1].starts_with("ADDRESS         USER  STATE      AGE  IDLE"), "{text}");
        assert!(lines[3].ends_with("a?[2Jb"), "control characters are removed: {text}");
        assert_eq!(lines[4], "10 more: see --limit");
    }

    #[test]
    fn no_line_is_wider_than_the_terminal() {
        let text = render(&example(), 40);
        assert!(text.lines().all(|line| line.chars().count() <= 40), "{text}");
        assert!(text.contains('…'), "{text}");
    }

    #[test]
    fn a_node_without_clients_has_one_line() {
        let none = Clients { total: 0, left_out: 0, users: vec![], clients: vec![], ..example() };
        assert_eq!(render(&none, 80), "0 clients of 10.0.0.1\n");
    }
}
