//! A RESP client, a fake master whose replies the test controls, and queries of real servers.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

use super::{TestServer, dial, expect_closed, expect_eof, expect_silence, reserved_addr};

pub const MAX_CLIENTS_ERROR: &str = "-ERR max number of clients reached\r\n";
/// The answer of a replica to a write.
pub const READONLY: &str = "-READONLY You can't write against a read only replica.\r\n";
/// What a demoted master sends to its blocked clients before it closes them.
pub const UNBLOCKED: &str = "-UNBLOCKED force unblock from blocking operation, instance \
    state changed (master -> replica?)\r\n";

pub fn encode_args(args: &[&[u8]]) -> Vec<u8> {
    let mut request = Vec::new();
    hive_resp::append_request(&mut request, args.len(), args.iter().copied());
    request
}

pub fn encode_request(args: &[&str]) -> Vec<u8> {
    encode_args(&Vec::from_iter(args.iter().map(|arg| arg.as_bytes())))
}

/// A connection that speaks RESP, and returns replies as short texts.
pub struct RespClient {
    pub stream: TcpStream,
    reader: BufReader<TcpStream>,
}

impl RespClient {
    pub fn new(stream: TcpStream) -> RespClient {
        let reader = BufReader::new(stream.try_clone().unwrap());
        RespClient { stream, reader }
    }

    pub fn send(&mut self, args: &[&str]) {
        self.send_pipeline(&[args]);
    }

    /// Sends these requests with one write, so that the proxy reads them together.
    pub fn send_pipeline(&mut self, requests: &[&[&str]]) {
        let requests = Vec::from_iter(requests.iter().map(|args| encode_request(args)));
        self.stream.write_all(&requests.concat()).unwrap();
    }

    /// Reads the next frame, and writes it like `OK`, `-ERR no` or `[1 two nil]`.
    pub fn read_frame(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.reader.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (kind, rest) = line.trim_end().split_at(1);
        let mut read_array = |count: usize| -> io::Result<String> {
            let items: io::Result<Vec<_>> = (0..count).map(|_| self.read_frame()).collect();
            Ok(format!("[{}]", items?.join(" ")))
        };
        match kind {
            "$" | "*" if rest == "-1" => Ok("nil".into()),
            "_" => Ok("nil".into()),
            "*" | "~" | ">" => read_array(rest.parse().unwrap()),
            "%" => read_array(2 * rest.parse::<usize>().unwrap()),
            "$" | "=" => {
                let mut bytes = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.reader.read_exact(&mut bytes)?;
                Ok(String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into_owned())
            }
            "-" => Ok(format!("-{rest}")),
            "+" | ":" | "," | "#" | "(" => Ok(rest.into()),
            // The inline PING with which the proxy checks whether a master is alive.
            "P" => Ok(line.trim_end().into()),
            _ => panic!("not RESP: {line:?}"),
        }
    }

    /// Like [`Self::read_frame`], but panics if the connection ends.
    #[track_caller]
    pub fn reply(&mut self) -> String {
        self.read_frame().expect("a reply arrives")
    }

    /// Sends a request and returns its reply.
    #[track_caller]
    pub fn call(&mut self, args: &[&str]) -> String {
        self.send(args);
        self.reply()
    }

    /// Sends a request whose reply must be `OK`.
    #[track_caller]
    pub fn call_ok(&mut self, args: &[&str]) {
        assert_eq!(self.call(args), "OK", "{args:?}");
    }

    /// Asserts that the connection is reset before another reply arrives. That is how the proxy
    /// closes a session that cannot move.
    #[track_caller]
    pub fn expect_cut(&mut self, reason: &str) {
        let mut frame = self.read_frame();
        // A client in MONITOR mode receives the commands of other clients until the end, and a
        // client with a cache receives an invalidation.
        while frame.as_ref().is_ok_and(|it| it.contains("[0 ") || it == "[invalidate nil]") {
            frame = self.read_frame();
        }
        assert_eq!(frame.map_err(|it| it.kind()), Err(ErrorKind::ConnectionReset), "{reason}");
    }

    #[track_caller]
    pub fn expect_silence(&self, reason: &str) {
        expect_silence(self.stream_without_unread_data(), reason);
    }

    #[track_caller]
    pub fn expect_eof(&self) {
        expect_eof(self.stream_without_unread_data());
    }

    #[track_caller]
    pub fn expect_closed(&self) {
        expect_closed(self.stream_without_unread_data());
    }

    #[track_caller]
    fn stream_without_unread_data(&self) -> &TcpStream {
        assert_eq!(String::from_utf8_lossy(self.reader.buffer()), "", "more data has arrived");
        &self.stream
    }
}

/// The data of a [`FakeMaster`]. Masters that share it behave as if they replicated each other.
pub type Keyspace = Arc<Mutex<HashMap<String, String>>>;

/// What a [`FakeMaster`] does with a request instead of answering it as usual.
pub enum FakeAction {
    /// Sends these bytes.
    Reply(String),
    /// Sends nothing. The test can send a reply later, with [`TestServer::push`].
    NoReply,
    /// Answers as usual after at least this time.
    Delay(Duration),
    /// Answers as usual when the test has called [`FakeMaster::resume`].
    Pause,
    Close,
}

/// A server that logs all requests. It knows PING, HELLO, GET, SET and INCR, and answers `OK` to
/// all other commands.
pub struct FakeMaster {
    server: TestServer,
    state: Arc<MasterState>,
}

#[derive(Default)]
struct MasterState {
    data: Keyspace,
    requests: Mutex<Vec<String>>,
    resumed: OnceLock<()>,
}

/// Decides what a [`FakeMaster`] does with a request. `None` means the usual reply.
pub trait FakeRule: Fn(&[String]) -> Option<FakeAction> + Send + Sync + 'static {}

impl<F: Fn(&[String]) -> Option<FakeAction> + Send + Sync + 'static> FakeRule for F {}

impl Deref for FakeMaster {
    type Target = TestServer;

    fn deref(&self) -> &TestServer {
        &self.server
    }
}

impl FakeMaster {
    pub fn start() -> FakeMaster {
        FakeMaster::with_rule(|_| None)
    }

    pub fn never_answering(command: &'static str) -> FakeMaster {
        FakeMaster::with_rule(move |args| (args[0] == command).then_some(FakeAction::NoReply))
    }

    /// A master that answers this command only after [`Self::resume`].
    pub fn pausing(command: &'static str) -> FakeMaster {
        FakeMaster::with_rule(move |args| (args[0] == command).then_some(FakeAction::Pause))
    }

    pub fn with_rule(rule: impl FakeRule) -> FakeMaster {
        FakeMaster::with_data(Keyspace::default(), rule)
    }

    pub fn with_data(data: Keyspace, rule: impl FakeRule) -> FakeMaster {
        let state = Arc::new(MasterState { data, ..MasterState::default() });
        let shared = state.clone();
        let server = TestServer::start(move |stream| {
            let mut connection = RespClient::new(stream);
            while shared.serve_request(&mut connection, &rule).is_ok() {}
            let _ = connection.stream.shutdown(Shutdown::Both);
        });
        FakeMaster { server, state }
    }

    /// All requests so far, of all connections, with spaces between the arguments.
    pub fn requests(&self) -> Vec<String> {
        self.state.requests.lock().unwrap().clone()
    }

    /// The number of requests that start with `prefix`.
    pub fn request_count(&self, prefix: &str) -> usize {
        self.state.requests.lock().unwrap().iter().filter(|it| it.starts_with(prefix)).count()
    }

    /// Waits until the master has received exactly this request.
    #[track_caller]
    pub fn await_request(&self, request: &str) {
        wait::until(request, || self.requests().iter().any(|it| it == request));
    }

    /// Waits until exactly `count` requests start with `prefix`.
    #[track_caller]
    pub fn await_request_count(&self, prefix: &str, count: usize) {
        wait::until(&format!("{count} times {prefix}"), || match self.request_count(prefix) {
            found if found == count => Ok(()),
            found => Err(format!("{found} times")),
        });
    }

    pub fn get(&self, key: &str) -> Option<String> {
        self.state.data.lock().unwrap().get(key).cloned()
    }

    pub fn set(&self, key: &str, value: String) {
        self.state.data.lock().unwrap().insert(key.to_owned(), value);
    }

    /// Ends [`FakeAction::Pause`] for good.
    pub fn resume(&self) {
        let _ = self.state.resumed.set(());
    }

    /// See [`TestServer::kill`].
    pub fn kill(self) {
        self.server.kill();
    }
}

impl MasterState {
    fn serve_request(&self, connection: &mut RespClient, rule: &impl FakeRule) -> io::Result<()> {
        let frame = connection.read_frame()?;
        let request = frame.trim_matches(['[', ']']);
        let args: Vec<String> = request.split(' ').map(str::to_owned).collect();
        // The rule comes first: a test that has seen the request may change what the rule does.
        let action = rule(&args);
        self.requests.lock().unwrap().push(request.to_owned());
        match action {
            Some(FakeAction::Reply(reply)) => return connection.stream.write_all(reply.as_bytes()),
            Some(FakeAction::NoReply) => return Ok(()),
            Some(FakeAction::Close) => return Err(ErrorKind::ConnectionAborted.into()),
            Some(FakeAction::Delay(delay)) => std::thread::sleep(delay),
            Some(FakeAction::Pause) => *self.resumed.wait(),
            None => {}
        }
        connection.stream.write_all(default_reply(&args, &self.data).as_bytes())
    }
}

fn default_reply(args: &[String], data: &Keyspace) -> String {
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    let arg = |n: usize| args.get(n).cloned().unwrap_or_default();
    let mut data = data.lock().unwrap();
    match arg(0).to_ascii_uppercase().as_str() {
        "PING" => "+PONG\r\n".into(),
        "HELLO" => "%1\r\n+proto\r\n:3\r\n".into(),
        "GET" => data.get(&arg(1)).map_or("$-1\r\n".into(), |value| bulk(value)),
        "SET" => {
            data.insert(arg(1), arg(2));
            "+OK\r\n".into()
        }
        "INCR" => {
            let value = data.entry(arg(1)).or_insert_with(|| "0".into());
            *value = (value.parse::<u64>().unwrap() + 1).to_string();
            format!(":{value}\r\n")
        }
        _ => "+OK\r\n".into(),
    }
}

/// A client of a real server that bypasses the proxy.
pub fn direct_client(server: &RedisServer) -> RespClient {
    RespClient::new(dial(server.socket_addr()))
}

/// Makes a master the replica of an address at which nothing listens.
pub fn detach(server: &RedisServer) {
    let nowhere = reserved_addr();
    server.query(&["REPLICAOF", &nowhere.ip().to_string(), &nowhere.port().to_string()]);
}

/// Waits until exactly this many clients are in a blocking command, or have a paused write.
#[track_caller]
pub fn await_blocked_clients(server: &RedisServer, count: usize) {
    wait::until(&format!("{count} blocked clients"), || {
        let found = server.section_field("clients", "blocked_clients");
        if found == count.to_string() { Ok(()) } else { Err(found) }
    });
}

/// The ids of the connections whose line in `CLIENT LIST` meets a condition.
pub fn client_ids(server: &RedisServer, matches: impl Fn(&str) -> bool) -> Vec<String> {
    let list = direct_client(server).call(&["CLIENT", "LIST"]);
    let id = |line: &str| line.trim_start_matches("id=").split(' ').next().unwrap().to_owned();
    list.lines().filter(|line| matches(line)).map(id).collect()
}

/// The fields of a reply to `CLIENT INFO` that show what the session has set.
pub fn session_fields(client_info: &str) -> String {
    let names = ["name=", "db=", "user=", "flags=", "resp=", "lib-name=", "lib-ver="];
    let is_setting = |field: &&str| names.iter().any(|name| field.starts_with(name));
    client_info.split_whitespace().filter(is_setting).collect::<Vec<_>>().join(" ")
}

/// All commands and subcommands of a server in upper case, such as `CLIENT ID`, with their flags.
pub fn server_commands(server: &RedisServer) -> BTreeMap<String, Vec<String>> {
    fn collect_commands(commands: &redis::Value, found: &mut BTreeMap<String, Vec<String>>) {
        let redis::Value::Array(commands) = commands else { return };
        for command in commands {
            let redis::Value::Array(fields) = command else { continue };
            let name: String = redis::from_redis_value_ref(&fields[0]).expect("a name");
            let flags = redis::from_redis_value_ref(&fields[2]).expect("flags");
            found.insert(name.replace('|', " ").to_uppercase(), flags);
            if let Some(subcommands) = fields.get(9) {
                collect_commands(subcommands, found);
            }
        }
    }

    let mut found = BTreeMap::new();
    collect_commands(&server.query(&["COMMAND"]), &mut found);
    assert!(found.len() > 200, "{} commands", found.len());
    found
}
