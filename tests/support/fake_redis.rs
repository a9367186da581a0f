//! Servers and relays that misbehave in ways that a real Redis cannot be made to.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use hive_election::RedisAddr;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::redis_server::{FreezeHandle, RedisServer, unused_address};
use crate::wait::TIMEOUT;

/// Starts a server that answers every command with `reply`.
pub fn start_canned_server(reply: &'static [u8]) -> RedisAddr {
    serve(move |mut stream| {
        let mut received = [0; 512];
        while let Ok(count @ 1..) = stream.read(&mut received) {
            // A client may send several commands at once, each of them an array.
            let commands = received[..count].iter().filter(|byte| **byte == b'*').count();
            if stream.write_all(&reply.repeat(commands.max(1))).is_err() {
                return;
            }
        }
    })
}

/// Starts a server that sends `reply` without a request and closes, as Redis does when it refuses a
/// connection.
pub fn start_refusing_server(reply: &'static [u8]) -> RedisAddr {
    serve(move |mut stream| _ = stream.write_all(reply))
}

/// A relay that freezes its server just before it forwards the first `REPLICAOF`. The command then
/// waits in the server's socket, and is executed whenever the test thaws the server.
pub struct FreezingRelay {
    pub addr: RedisAddr,
    frozen: oneshot::Receiver<()>,
}

/// Is taken by the connection that sees the first `REPLICAOF`.
type FreezeTrigger = Mutex<Option<(FreezeHandle, oneshot::Sender<()>)>>;

impl FreezingRelay {
    pub fn in_front_of(server: &RedisServer) -> FreezingRelay {
        let (sender, frozen) = oneshot::channel();
        let (target, trigger) =
            (server.socket_addr(), Mutex::new(Some((server.freeze_handle(), sender))));
        let addr = serve(move |client| {
            let Ok(server) = TcpStream::connect(target) else { return };
            client.set_nodelay(true).expect("a live socket");
            server.set_nodelay(true).expect("a live socket");
            let mut from_server = server.try_clone().expect("a free descriptor");
            let mut to_client = client.try_clone().expect("a free descriptor");
            std::thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
            forward_and_freeze(client, server, &trigger);
        });
        FreezingRelay { addr, frozen }
    }

    /// Waits until the server is frozen and the command is forwarded. The relay continues to run.
    pub async fn wait_until_frozen(self) {
        timeout(TIMEOUT, self.frozen).await.expect("a REPLICAOF arrives").expect("the relay runs");
    }
}

fn forward_and_freeze(mut client: TcpStream, mut server: TcpStream, trigger: &FreezeTrigger) {
    let mut bytes = [0; 4096];
    loop {
        let Ok(count) = client.read(&mut bytes) else { return };
        if count == 0 {
            return;
        }
        let received = &bytes[..count];
        let is_order = received.windows(9).any(|window| window == b"REPLICAOF");
        let fired = if is_order { trigger.lock().expect("no panic").take() } else { None };
        if let Some((freezer, _)) = &fired {
            freezer.freeze();
        }
        if server.write_all(received).is_err() {
            return;
        }
        if let Some((_, triggered)) = fired {
            let _ = triggered.send(());
        }
    }
}

/// Listens on a new address until the process ends, with a thread for each connection.
fn serve(handle: impl Fn(TcpStream) + Send + Sync + 'static) -> RedisAddr {
    let (addr, handle) = (unused_address(), Arc::new(handle));
    let listener = TcpListener::bind((addr.ip, addr.port)).expect("a free address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = Arc::clone(&handle);
            std::thread::spawn(move || handle(stream));
        }
    });
    addr
}
