//! Servers and relays that misbehave in ways that a real Redis cannot be made to.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};

use hive_election::RedisAddr;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::redis_server::{RedisServer, unused_address};
use crate::wait::TIMEOUT;

/// Starts a server that answers each command with the result of `reply`, which gets the command as
/// RESP text.
pub fn start_scripted_server(reply: impl Fn(&str) -> Vec<u8> + Send + Sync + 'static) -> RedisAddr {
    serve(move |mut stream| {
        let mut received = [0; 4096];
        while let Ok(count @ 1..) = stream.read(&mut received) {
            // A client may send several commands at once, each of them an array.
            let commands = String::from_utf8_lossy(&received[..count]);
            let replies: Vec<u8> = commands.split("\r\n*").flat_map(&reply).collect();
            if stream.write_all(&replies).is_err() {
                return;
            }
        }
    })
}

/// Starts a server that answers every command with `reply`.
pub fn start_canned_server(reply: &'static [u8]) -> RedisAddr {
    start_scripted_server(|_| reply.to_vec())
}

/// Starts a server that sends `reply` without a request and closes, as Redis does when it refuses a
/// connection.
pub fn start_refusing_server(reply: &'static [u8]) -> RedisAddr {
    serve(move |mut stream| _ = stream.write_all(reply))
}

/// Starts a relay in front of a server. The two functions get the bytes of each read, and have to
/// write them to the given stream.
pub fn start_relay(
    server: &RedisServer,
    forward_request: impl Fn(&mut [u8], &mut TcpStream) -> io::Result<()> + Send + Sync + 'static,
    forward_reply: impl Fn(&mut [u8], &mut TcpStream) -> io::Result<()> + Send + Sync + 'static,
) -> RedisAddr {
    let target = server.socket_addr();
    serve(move |client| {
        let Ok(server) = TcpStream::connect(target) else { return };
        std::thread::scope(|scope| {
            scope.spawn(|| forward_all(&server, &client, &forward_reply));
            forward_all(&client, &server, &forward_request);
        });
    })
}

pub fn is_replicaof(request: &[u8]) -> bool {
    request.windows(9).any(|window| window == b"REPLICAOF")
}

/// A relay that freezes its server just before it forwards the first `REPLICAOF`. The command then
/// waits in the server's socket, and is executed whenever the test thaws the server.
pub struct FreezingRelay {
    pub addr: RedisAddr,
    forwarded: mpsc::UnboundedReceiver<()>,
}

impl FreezingRelay {
    pub fn in_front_of(server: &RedisServer) -> FreezingRelay {
        let (sender, forwarded) = mpsc::unbounded_channel();
        let freezer = Mutex::new(Some(server.freeze_handle()));
        let forward_request = move |request: &mut [u8], server: &mut TcpStream| {
            if !is_replicaof(request) {
                return server.write_all(request);
            }
            if let Some(freezer) = freezer.lock().expect("no panic").take() {
                freezer.freeze();
            }
            server.write_all(request).inspect(|()| _ = sender.send(()))
        };
        let addr = start_relay(server, forward_request, |reply, client| client.write_all(reply));
        FreezingRelay { addr, forwarded }
    }

    /// Waits until the next `REPLICAOF` is in the socket of the server. A command that is still in
    /// the relay when the server thaws can be overtaken by those of other connections.
    pub async fn wait_for_replicaof(&mut self) {
        let forwarded = timeout(TIMEOUT, self.forwarded.recv()).await;
        forwarded.expect("a REPLICAOF arrives").expect("the relay runs");
    }
}

/// A relay that forwards only as many bytes from its server as the test allows. So a replica behind
/// it stays at a chosen point of its sync for any length of time.
pub struct MeteredRelay {
    pub addr: RedisAddr,
    allowance: Arc<(Mutex<usize>, Condvar)>,
}

impl MeteredRelay {
    /// The relay starts without a limit.
    pub fn in_front_of(server: &RedisServer) -> MeteredRelay {
        let allowance = Arc::new((Mutex::new(usize::MAX), Condvar::new()));
        let shared = Arc::clone(&allowance);
        let forward_reply = move |reply: &mut [u8], client: &mut TcpStream| {
            let (mut rest, (allowance, changed)) = (&*reply, &*shared);
            while !rest.is_empty() {
                let allowance = allowance.lock().expect("no panic");
                let mut allowance = changed.wait_while(allowance, |it| *it == 0).expect("no panic");
                let part;
                (part, rest) = rest.split_at(rest.len().min(*allowance));
                *allowance -= part.len();
                drop(allowance);
                client.write_all(part)?;
            }
            Ok(())
        };
        let addr = start_relay(server, |request, server| server.write_all(request), forward_reply);
        MeteredRelay { addr, allowance }
    }

    /// Forwards this many bytes from now on, and holds back the rest.
    pub fn allow(&self, bytes: usize) {
        *self.allowance.0.lock().expect("no panic") = bytes;
        self.allowance.1.notify_all();
    }

    pub fn allow_all(&self) {
        self.allow(usize::MAX);
    }
}

/// Forwards one direction of a connection, and then closes the receiving side.
fn forward_all(
    mut from: &TcpStream,
    to: &TcpStream,
    forward: impl Fn(&mut [u8], &mut TcpStream) -> io::Result<()>,
) {
    let (mut to, mut bytes) = (to.try_clone().expect("a free descriptor"), vec![0; 64 << 10]);
    // The error is ignored, because the connection may have been reset already.
    let _ = to.set_nodelay(true);
    while let Ok(count @ 1..) = from.read(&mut bytes)
        && forward(&mut bytes[..count], &mut to).is_ok()
    {}
    let _ = to.shutdown(Shutdown::Write);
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
