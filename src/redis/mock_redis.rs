//! A server with fixed replies, for the tests of a connection task and its parts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election_api::{Input, RedisAddr};
use hive_net::lock;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::client::{Connector, RedisAccess};
use crate::diagnostics::StatusRegistry;
use crate::task_context::{TaskCommand, TaskContext, TaskTarget};

pub(crate) struct MockRedis {
    state: Arc<Mutex<State>>,
    pub commands: mpsc::UnboundedSender<TaskCommand>,
    pub inputs: mpsc::Receiver<Input>,
}

#[derive(Default)]
struct State {
    replies: Vec<(&'static str, String)>,
    received: Vec<String>,
}

impl MockRedis {
    /// Also returns the context of a task that watches the server.
    pub async fn start(access: RedisAccess) -> (MockRedis, TaskContext) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("its address");
        let addr = RedisAddr::new(addr.ip(), addr.port());
        let connector =
            Connector { endpoint: addr.into(), access, server: None, client_name: "test".into() };
        let ((input_tx, inputs), (commands, command_rx)) =
            (mpsc::channel(8), mpsc::unbounded_channel());
        let mock = MockRedis { state: Arc::default(), commands, inputs };
        tokio::spawn(serve(listener, mock.state.clone()));
        let (heartbeat, target) = (Duration::from_millis(200), TaskTarget::Watched(addr));
        let (registry, _) = StatusRegistry::new();
        (mock, TaskContext::new(connector, heartbeat, target, registry, input_tx, command_rx))
    }

    /// Sets the reply to the commands that begin with `prefix`. All other commands get `OK`.
    pub fn reply(&self, prefix: &'static str, reply: &str) {
        lock(&self.state).replies.push((prefix, format!("{reply}\r\n")));
    }

    pub fn reply_text(&self, prefix: &'static str, text: &str) {
        self.reply(prefix, &format!("${}\r\n{text}", text.len()));
    }

    pub fn reply_list(&self, prefix: &'static str, items: &[&str]) {
        self.reply(prefix, &[&[&*format!("*{}", items.len())], items].concat().join("\r\n+"));
    }

    /// The commands that have arrived since the last call.
    pub fn take_received(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.state).received)
    }
}

/// Serves one connection.
async fn serve(listener: TcpListener, state: Arc<Mutex<State>>) -> Option<()> {
    let (mut stream, _) = listener.accept().await.ok()?;
    stream.set_nodelay(true).ok()?;
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();
    loop {
        let mut words = Vec::new();
        for _ in 0..lines.next_line().await.ok()??[1..].parse().ok()? {
            let _length = lines.next_line().await;
            words.push(lines.next_line().await.ok()??);
        }
        let command = words.join(" ");
        let found = lock(&state).replies.iter().rfind(|it| command.starts_with(it.0)).cloned();
        lock(&state).received.push(command);
        writer.write_all(found.map_or("+OK\r\n".into(), |it| it.1).as_bytes()).await.ok()?;
    }
}
