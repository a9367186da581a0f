//! A RESP client, and simulated masters that a test controls.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_election::MovePolicy;
use hive_proxy::ProxySettings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::support::*;

/// These words as a request.
pub fn encode_request(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend(format!("${}\r\n{arg}\r\n", arg.len()).bytes());
    }
    bytes
}

/// A connection that speaks RESP.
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
        self.stream.write_all(&encode_request(args)).expect("write");
    }

    /// The next frame, written as a person would: `OK`, `-ERR no`, `[1 two nil]`.
    pub fn read_frame(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.reader.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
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
            // A request without form.
            "P" => Ok(line.trim_end().into()),
            _ => panic!("no RESP: {line:?}"),
        }
    }

    /// Asks and is answered.
    pub fn call(&mut self, args: &[&str]) -> String {
        self.send(args);
        self.read_frame().unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    /// Asks, and is answered `OK`.
    pub fn call_ok(&mut self, args: &[&str]) {
        assert_eq!(self.call(args), "OK", "{args:?}");
    }

    /// The connection is reset, without its having asked for anything.
    pub fn expect_cut(&mut self, description: &str) {
        let mut frame = self.read_frame();
        // MONITOR also reports commands of other clients.
        while frame.as_ref().is_ok_and(|frame| frame.contains("[0 ")) {
            frame = self.read_frame();
        }
        let error = frame.expect_err(description);
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{description}");
    }

    /// Nothing comes for a while, nor an end.
    pub fn expect_silence(&mut self, description: &str) {
        expect_silence(&self.stream, description);
    }
}

/// What masters hold; several can hold the same.
pub type Keyspace = Arc<Mutex<HashMap<String, String>>>;

/// What a master does instead of answering as usual.
pub enum FakeAction {
    /// Says this, in RESP.
    Reply(String),
    /// Says nothing.
    NoReply,
    /// Answers as usual after this time.
    Delay(Duration),
    /// Closes the connection.
    Close,
}

/// A master of our own, which ends with this value.
pub struct FakeMaster {
    pub server: TestServer,
    pub data: Keyspace,
    requests: Arc<Mutex<Vec<String>>>,
    open_connections: Arc<AtomicUsize>,
    streams: Arc<Mutex<Vec<TcpStream>>>,
}

impl FakeMaster {
    /// Answers as usual.
    pub fn start() -> FakeMaster {
        FakeMaster::start_with(Keyspace::default(), |_| None)
    }

    /// Answers as usual where the rule does not say otherwise.
    pub fn start_with(
        data: Keyspace,
        rule: impl Fn(&[String]) -> Option<FakeAction> + Clone + Send + 'static,
    ) -> FakeMaster {
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let (open, streams) = (Arc::<AtomicUsize>::default(), Arc::<Mutex<Vec<_>>>::default());
        let (request_log, count, connections, keyspace) =
            (requests.clone(), open.clone(), streams.clone(), data.clone());
        let server = TestServer::start(move |stream: TcpStream| {
            stream.set_read_timeout(None).unwrap();
            connections.lock().unwrap().push(stream.try_clone().unwrap());
            count.fetch_add(1, Ordering::SeqCst);
            let _ = serve_connection(&stream, &keyspace, &request_log, &rule);
            let _ = stream.shutdown(Shutdown::Both);
            count.fetch_sub(1, Ordering::SeqCst);
        });
        FakeMaster { server, data, requests, open_connections: open, streams }
    }

    /// All requests so far, on all connections.
    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }

    /// Waits until this was asked.
    pub fn await_request(&self, command: &str) {
        wait::until(command, || self.requests().iter().any(|request| request == command));
    }

    /// Connections that are open now.
    pub fn open_connections(&self) -> usize {
        self.open_connections.load(Ordering::SeqCst)
    }

    /// The gauge of [`FakeMaster::open_connections`].
    pub fn connection_gauge(&self) -> Arc<AtomicUsize> {
        self.open_connections.clone()
    }

    /// Sends this on every connection.
    pub fn push(&self, text: &str) {
        for mut stream in self.streams.lock().unwrap().iter() {
            let _ = stream.write_all(text.as_bytes());
        }
    }

    /// Closes all connections, and accepts new ones.
    pub fn close_all(&self) {
        for stream in self.streams.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Ends as a killed process does: takes no connections and closes all.
    pub fn kill(self) {
        let FakeMaster { server, streams, .. } = self;
        drop(server);
        for stream in streams.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn serve_connection(
    mut stream: &TcpStream,
    data: &Keyspace,
    request_log: &Mutex<Vec<String>>,
    rule: &impl Fn(&[String]) -> Option<FakeAction>,
) -> io::Result<()> {
    let mut reader = RespClient::new(stream.try_clone()?);
    loop {
        let args = reader.read_frame()?;
        let args: Vec<String> =
            args.trim_matches(['[', ']']).split(' ').map(str::to_owned).collect();
        request_log.lock().unwrap().push(args.join(" "));
        let reply = match rule(&args) {
            None => default_reply(&args, data),
            Some(FakeAction::Reply(text)) => text,
            Some(FakeAction::NoReply) => continue,
            Some(FakeAction::Close) => return Ok(()),
            Some(FakeAction::Delay(delay)) => {
                std::thread::sleep(delay);
                default_reply(&args, data)
            }
        };
        stream.write_all(reply.as_bytes())?;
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

/// How long this takes.
pub fn timed<T>(run: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    let result = run();
    (result, started.elapsed())
}

/// Everybody whose last reply has come already.
pub fn switchover_policy(hive: &TestProxy) -> MovePolicy {
    MovePolicy::Switchover { replied_before: hive.now() }
}

pub fn failover_policy(hive: &TestProxy) -> MovePolicy {
    MovePolicy::Failover { replied_before: hive.now() }
}

/// A proxy with a master, and a client that was answered by it.
pub fn proxy_with_client(master: &FakeMaster) -> (TestProxy, RespClient) {
    proxy_with_client_using(master, |_| {})
}

pub fn proxy_with_client_using(
    master: &FakeMaster,
    configure: impl FnOnce(&mut ProxySettings),
) -> (TestProxy, RespClient) {
    let hive = TestProxy::start_with(configure);
    hive.set_route(forward_route(1, master.server.addr));
    hive.proxy.refresh_gate(boot_time() + TIMEOUT);
    let client = pinged_client(&hive);
    (hive, client)
}

pub fn pinged_client(hive: &TestProxy) -> RespClient {
    let mut client = RespClient::new(hive.client());
    assert_eq!(client.call(&["PING"]), "PONG");
    client
}
