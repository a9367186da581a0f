//! Every blocking command in every form, during a switchover on real servers. The client continues
//! to wait at the new master, or is closed. It never receives an error about the change of the
//! master.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;

use crate::fake::{Client, request};
use crate::pair::{Column, Pair};
use crate::servers::on_every_server;
use crate::support::*;

on_every_server!(nobody_who_waits_is_told_of_a_change, nobody_is_redirected_by_a_replica);

/// What is pushed to a key so that a command which waits for it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Food {
    List,
    Set,
    Stream,
    /// It waits for replicas.
    Nothing,
}

/// A command whose word `KEY` is its key, what it waits for, and whether another master can be asked
/// the same.
type Line = (&'static str, Food, bool);

const COMMANDS: [Line; 16] = [
    ("BLPOP KEY 0", Food::List, true),
    ("BRPOP KEY 0", Food::List, true),
    ("BRPOPLPUSH KEY other 0", Food::List, true),
    ("BLMOVE KEY other LEFT RIGHT 0", Food::List, true),
    ("BLMOVEM KEY other LEFT RIGHT 0 COUNT 1 OBO", Food::List, true),
    ("BLMPOP 0 1 KEY LEFT COUNT 9", Food::List, true),
    ("BZPOPMIN KEY 0", Food::Set, true),
    ("BZPOPMAX KEY 0", Food::Set, true),
    ("BZMPOP 0 1 KEY MIN", Food::Set, true),
    ("BZMOVE KEY sorted MIN 0 COUNT 1", Food::Set, true),
    ("XREAD BLOCK 0 STREAMS KEY 0-0", Food::Stream, true),
    ("XREAD COUNT 5 BLOCK 0 STREAMS KEY $", Food::Stream, false),
    ("XREADGROUP GROUP group me BLOCK 0 STREAMS KEY >", Food::Stream, true),
    ("XREADGROUP GROUP group me COUNT 5 BLOCK 0 NOACK STREAMS KEY >", Food::Stream, true),
    ("WAIT 9 0", Food::Nothing, false),
    ("WAITAOF 0 9 0", Food::Nothing, false),
];

/// How the command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Alone,
    /// Together with a request before it.
    Last,
    /// Together with a request behind it.
    First,
    /// More than what is kept of a request.
    Large,
    /// More than what is waited for of a request.
    Huge,
    /// Through a session that the proxy cannot read, as with TLS.
    Unread,
    /// By a client that follows redirections, which Valkey would send it.
    Redirected,
}

const FORMS: [Form; 7] =
    [Form::Alone, Form::Last, Form::First, Form::Large, Form::Huge, Form::Unread, Form::Redirected];

/// A client that waits.
struct Waiting {
    what: String,
    client: Client,
    key: String,
    food: Food,
    goes_on: bool,
}

impl Waiting {
    fn new(pair: &Pair, number: usize, (words, food, repeats): Line, form: Form, resp: u8) -> Self {
        let padding = match form {
            Form::Large => 70_000,
            Form::Huge => 1_100_000,
            _ => 0,
        };
        let key = format!("key{number}{}", "x".repeat(padding));
        if food == Food::Stream {
            pair.master.ask(&["XGROUP", "CREATE", &key, "group", "0", "MKSTREAM"]);
        }
        let mut client = pair.client();
        if form == Form::Unread {
            client.stream.write_all(b"\x16\x03\x01\r\n").unwrap();
            assert!(client.frame().unwrap().starts_with("-ERR"));
        }
        if resp == 3 {
            client.call(&["HELLO", "3"]);
        }
        if form == Form::Redirected {
            client.call(&["CLIENT", "CAPA", "redirect"]);
        }
        let words = words.replace("KEY", &key);
        let mut bytes = request(&words.split(' ').collect::<Vec<_>>());
        match form {
            Form::Last => bytes.splice(0..0, request(&["PING"])).for_each(drop),
            Form::First => bytes.extend(request(&["PING"])),
            _ => {}
        }
        client.stream.write_all(&bytes).unwrap();
        if form == Form::Last {
            assert_eq!(client.frame().unwrap(), "PONG");
        }
        let what = format!("{:.60}, {form:?}, RESP{resp}", words.replace(&key, "KEY"));
        let goes_on = repeats && matches!(form, Form::Alone | Form::Last | Form::Redirected);
        Waiting { what, client, key, food, goes_on }
    }

    /// The master has changed.
    fn check(mut self, pair: &Pair) {
        if !self.goes_on {
            return self.client.expect_cut(&self.what);
        }
        match self.food {
            Food::List => pair.master.ask(&["RPUSH", &self.key, "food"]),
            Food::Set => pair.master.ask(&["ZADD", &self.key, "1", "food"]),
            Food::Stream => pair.master.ask(&["XADD", &self.key, "*", "food", "food"]),
            Food::Nothing => unreachable!("it is cut"),
        };
        let answer = self.client.frame().unwrap_or_else(|error| panic!("{}: {error}", self.what));
        assert!(!answer.starts_with('-') && answer.contains("food"), "{}: {answer}", self.what);
        assert_eq!(self.client.call(&["PING"]), "PONG", "{}", self.what);
    }
}

fn nobody_who_waits_is_told_of_a_change(binary: &Path) {
    let mut pair = Pair::start(binary);
    let knows = |line: &Line| {
        let name = line.0.split(' ').next().unwrap();
        let known = format!("{:?}", pair.master.ask(&["COMMAND", "INFO", name]));
        known.contains(&name.to_lowercase())
    };
    let commands: Vec<Line> = COMMANDS.into_iter().filter(knows).collect();
    assert!(commands.len() >= 10, "{commands:?}");
    let mut waiting = Vec::new();
    for command in commands {
        for form in FORMS {
            let has_key = command.0.contains("KEY");
            if matches!(form, Form::Large | Form::Huge) && !has_key {
                continue;
            }
            for resp in [2, 3] {
                waiting.push(Waiting::new(&pair, waiting.len(), command, form, resp));
            }
        }
    }
    let all = waiting.len().to_string();
    wait_until("all wait", || pair.master.info_of("clients", "blocked_clients") == all);
    pair.change(Column::Planned);
    waiting.into_iter().for_each(|waiting| waiting.check(&pair));
}

/// Clients of the read port get their data there.
fn nobody_is_redirected_by_a_replica(binary: &Path) {
    let pair = Pair::start(binary);
    pair.master.ask(&["SET", "key", "value"]);
    pair.replica.await_copy_of(&pair.master);
    pair.hive.route(forward(2, SocketAddr::new(pair.replica.addr.ip, pair.replica.addr.port)));
    let mut client = pair.client();
    client.call(&["CLIENT", "CAPA", "redirect"]);
    assert_eq!(client.call(&["GET", "key"]), "value");
    assert!(client.call(&["SET", "key", "other"]).starts_with("-READONLY"));
}
