//! Servers and clients that deal in plain bytes.

use std::collections::BTreeMap;
use std::io;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use hive_test_support::redis_server::unused_address;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use socket2::SockRef;

/// More bytes than all socket buffers between a sender and a receiver that does not read can hold.
pub const FLOOD_BYTES: usize = 64_000_000;

/// A server with a thread for each connection. Dropping it closes only the listener.
pub struct TestServer {
    pub addr: SocketAddr,
    state: Arc<ServerState>,
    acceptor: Option<std::thread::JoinHandle<()>>,
}

#[derive(Default)]
struct ServerState {
    stop: AtomicBool,
    accepted: AtomicUsize,
    /// The connections that are being served, by their number.
    open: Mutex<BTreeMap<usize, TcpStream>>,
}

/// Removes a connection from [`ServerState::open`] when its thread ends, also by a panic.
struct OpenConnection(Arc<ServerState>, usize);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.open.lock().unwrap().remove(&self.1);
    }
}

impl TestServer {
    pub fn start(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> TestServer {
        TestServer::start_at(reserved_addr(), serve)
    }

    pub fn start_at(
        addr: SocketAddr,
        serve: impl Fn(TcpStream) + Send + Sync + 'static,
    ) -> TestServer {
        let listener = TcpListener::bind(addr).expect("the address is free");
        let (state, serve) = (Arc::<ServerState>::default(), Arc::new(serve));
        let shared = state.clone();
        let acceptor = std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if shared.stop.load(Ordering::SeqCst) {
                    return;
                }
                // There is no read timeout, because a connection may be idle during a long test.
                stream.set_write_timeout(Some(TIMEOUT)).unwrap();
                stream.set_nodelay(true).unwrap();
                // The connection is registered by this thread, so that `kill` cannot miss it.
                let number = shared.accepted.fetch_add(1, Ordering::SeqCst);
                shared.open.lock().unwrap().insert(number, stream.try_clone().unwrap());
                let (open, serve) = (OpenConnection(shared.clone(), number), serve.clone());
                std::thread::spawn(move || {
                    let _open = open;
                    serve(stream);
                });
            }
        });
        TestServer { addr, state, acceptor: Some(acceptor) }
    }

    /// A server that sends back all bytes, and the end of file.
    pub fn echo() -> TestServer {
        TestServer::start(echo)
    }

    /// The number of connections since the start.
    pub fn accepted(&self) -> usize {
        self.state.accepted.load(Ordering::SeqCst)
    }

    pub fn open_connections(&self) -> usize {
        self.state.open.lock().unwrap().len()
    }

    /// Waits until the server has read all of its connections to their end.
    #[track_caller]
    pub fn await_no_connections(&self) {
        wait::until("the server has no connections", || self.open_connections() == 0);
    }

    /// Sends these bytes on every connection that is still open.
    pub fn push(&self, bytes: impl AsRef<[u8]>) {
        for mut stream in self.state.open.lock().unwrap().values() {
            let _ = stream.write_all(bytes.as_ref());
        }
    }

    /// Closes all connections, and continues to accept new ones.
    pub fn close_all(&self) {
        for stream in self.state.open.lock().unwrap().values() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Ends like a killed process: closes the listener and all connections.
    pub fn kill(mut self) {
        self.stop_listening();
        self.close_all();
    }

    fn stop_listening(&mut self) {
        let Some(acceptor) = self.acceptor.take() else { return };
        self.state.stop.store(true, Ordering::SeqCst);
        // A connection wakes the thread. If there is no local port for one, joining would hang.
        if TcpStream::connect(self.addr).is_ok() {
            let _ = acceptor.join();
        }
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop_listening();
    }
}

/// A loopback address of this test, which refuses connections until the test listens there.
pub fn reserved_addr() -> SocketAddr {
    let addr = unused_address();
    SocketAddr::new(addr.ip, addr.port)
}

pub fn echo(mut stream: TcpStream) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(n @ 1..) = stream.read(&mut buffer) {
        if stream.write_all(&buffer[..n]).is_err() {
            return;
        }
    }
    let _ = stream.shutdown(Shutdown::Write);
}

/// Opens a connection whose reads and writes fail instead of hanging.
pub fn dial(addr: SocketAddr) -> TcpStream {
    prepare_client(TcpStream::connect(addr).unwrap())
}

/// Like [`dial`], but a client that does not read fills the buffers with far less data. The kernel
/// sizes the sender's buffer by the size of segments.
pub fn dial_with_small_buffers(addr: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.set_tcp_mss(1_000).unwrap();
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    socket.connect(&addr.into()).unwrap();
    prepare_client(socket.into())
}

fn prepare_client(stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Sends a line to an echo server and reads it back. The echo is no valid reply, so the session
/// becomes a tunnel.
pub fn ping(mut stream: &TcpStream) {
    stream.write_all(b"ping\r\n").unwrap();
    expect_bytes(stream, b"ping\r\n");
}

#[track_caller]
pub fn expect_bytes(mut stream: &TcpStream, bytes: &[u8]) {
    let mut received = vec![0; bytes.len()];
    stream.read_exact(&mut received).unwrap();
    assert_eq!(String::from_utf8_lossy(&received), String::from_utf8_lossy(bytes));
}

/// Asserts that neither data nor an end arrives for a moment. A slow proxy cannot make this fail.
#[track_caller]
pub fn expect_silence(stream: &TcpStream, reason: &str) {
    stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    assert_eq!(read_once(stream), Err(ErrorKind::WouldBlock), "{reason}");
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
}

#[track_caller]
pub fn expect_eof(stream: &TcpStream) {
    assert_eq!(read_once(stream), Ok(0));
}

#[track_caller]
pub fn expect_reset(stream: &TcpStream) {
    assert_eq!(read_once(stream), Err(ErrorKind::ConnectionReset));
}

/// Asserts that the connection ends without further data, by an end of file or a reset.
#[track_caller]
pub fn expect_closed(stream: &TcpStream) {
    let end = read_once(stream);
    assert!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "{end:?}");
}

/// Reads a few bytes, and returns their number.
pub fn read_once(mut stream: &TcpStream) -> Result<usize, ErrorKind> {
    stream.read(&mut [0; 16]).map_err(|error| error.kind())
}

/// Reads text until the end of file.
#[track_caller]
pub fn read_all(mut stream: &TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

pub fn close_with_reset(stream: TcpStream) {
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
}

/// Random bytes that are generated only once, because unoptimised code is slow at that. Their
/// number is a prime, so a lost or repeated buffer cannot go unnoticed.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(1_000_003).collect()
});

/// An endless sequence of random bytes that depends only on a seed, so that a receiver can check
/// what a sender has written. The number is the position in [`NOISE`].
pub struct BytePattern(usize);

impl BytePattern {
    pub fn new(seed: u64) -> BytePattern {
        BytePattern(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) as usize % NOISE.len())
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        let mut filled = 0;
        while filled < bytes.len() {
            let rest = &NOISE[self.0..];
            let size = rest.len().min(bytes.len() - filled);
            bytes[filled..filled + size].copy_from_slice(&rest[..size]);
            filled += size;
            self.0 = (self.0 + size) % NOISE.len();
        }
    }

    /// Writes this many bytes of the sequence.
    pub fn write(&mut self, mut to: &TcpStream, mut bytes: usize) -> io::Result<()> {
        let mut chunk = vec![0; 100_000];
        while bytes > 0 {
            let size = bytes.min(chunk.len());
            self.fill(&mut chunk[..size]);
            to.write_all(&chunk[..size])?;
            bytes -= size;
        }
        Ok(())
    }

    /// Reads this many bytes, and checks each one.
    pub fn read_and_verify(&mut self, mut from: &TcpStream, mut bytes: usize) {
        let (mut chunk, mut expected) = (vec![0; 100_000], vec![0; 100_000]);
        while bytes > 0 {
            let max_len = bytes.min(chunk.len());
            let size = from.read(&mut chunk[..max_len]).unwrap();
            assert!(size > 0, "the stream ends {bytes} bytes early");
            self.fill(&mut expected[..size]);
            assert!(chunk[..size] == expected[..size], "the bytes have changed");
            bytes -= size;
        }
    }
}
