//! Listeners, socket options, and single system calls on sockets.
//!
//! Data is sent and received without the C library, which adds two locked instructions to each call
//! so that threads can be cancelled.

use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;
use std::time::Duration;

use hive_net::Listener;
use rustix::net::{RecvFlags, SendFlags};
use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

/// How long a connection may be silent before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The kernel closes a connection if sent data or a keepalive probe stays unacknowledged for this
/// long, or if the peer's receive window stays closed.
#[cfg(target_os = "linux")]
const USER_TIMEOUT: Duration = Duration::from_secs(90);
// Several probes fit into the user timeout, so that one lost probe does not close a connection.
#[cfg(target_os = "linux")]
const _: () =
    assert!(KEEPALIVE_IDLE.as_secs() + 2 * KEEPALIVE_INTERVAL.as_secs() <= USER_TIMEOUT.as_secs());
/// A socket takes no more data while this much waits to be sent; by default it would take 4 MiB.
/// Data that is under way does not count, so this does not slow down a distant peer.
pub(crate) const MAX_UNSENT_BYTES: u32 = 64 * 1024;
/// Length of the accept queue; `somaxconn` limits it.
const BACKLOG: i32 = 4096;

/// The listeners of a proxy. They are bound as standard sockets, and then registered in the runtime
/// of the worker that accepts clients.
pub(crate) struct ListenerSet<L = TcpListener> {
    pub(crate) listeners: Vec<L>,
    pub(crate) stop: CancellationToken,
    /// Nothing is sent on this channel. It closes when the last listener is dropped, which
    /// [`AcceptorHandle::stop`] waits for.
    pub(crate) closed: mpsc::Sender<()>,
}

impl ListenerSet {
    pub(crate) fn new(listeners: Vec<TcpListener>) -> (ListenerSet, AcceptorHandle) {
        let stop = CancellationToken::new();
        let (closed, all_closed) = mpsc::channel();
        let acceptor = AcceptorHandle { stop: stop.clone(), closed: all_closed };
        (ListenerSet { listeners, stop, closed }, acceptor)
    }

    /// Registers the listeners in the runtime of the current thread.
    pub(crate) fn register(self) -> io::Result<ListenerSet<Listener>> {
        let listeners = self.listeners.into_iter().map(|it| Listener::new(it, "proxy"));
        let listeners = listeners.collect::<io::Result<_>>()?;
        Ok(ListenerSet { listeners, stop: self.stop, closed: self.closed })
    }
}

/// Lets another thread close a [`ListenerSet`].
pub(crate) struct AcceptorHandle {
    stop: CancellationToken,
    closed: mpsc::Receiver<()>,
}

impl AcceptorHandle {
    /// Closes the listeners, and waits until they are closed.
    pub(crate) fn stop(self) {
        self.stop.cancel();
        while self.closed.recv().is_ok() {}
    }
}

/// Opens a nonblocking listener. Accepted sockets inherit its options, which saves system calls.
pub(crate) fn listen(addr: SocketAddr, only_v6: bool) -> io::Result<TcpListener> {
    let socket = hive_net::bind_socket(addr, only_v6)?;
    set_options(&socket)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

pub(crate) fn set_options(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    // Some sandboxes lack this option, and the proxy works without it.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
    Ok(())
}

/// Makes closing this socket send a TCP reset, which discards unsent data.
pub(crate) fn reset_on_close(stream: &TcpStream) {
    // This only fails on a socket that is already reset.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Sends an end of file. An error is ignored: it means that the peer is gone, which the next read
/// reports.
pub(crate) fn shutdown_write(stream: &TcpStream) {
    let _ = SockRef::from(stream).shutdown(std::net::Shutdown::Write);
}

/// Receives once, even if tokio considers the socket not ready.
pub(crate) fn recv_now(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    Ok(rustix::net::recv(stream, buffer, RecvFlags::empty())?.0)
}

/// Returns 1 if a byte is waiting and 0 at the end of file, without consuming anything, even if
/// tokio considers the socket not ready.
pub(crate) fn peek_now(stream: &TcpStream) -> io::Result<usize> {
    SockRef::from(stream).peek(&mut [MaybeUninit::uninit()])
}

/// Whether the peer has neither closed the connection nor sent anything.
pub(crate) fn is_open_and_idle(stream: &TcpStream) -> bool {
    peek_now(stream).is_err_and(|error| is_retryable(&error))
}

/// Whether tokio considers the socket readable. Unlike `poll_read_ready` this takes no lock.
#[inline]
pub(crate) fn is_readable(stream: &TcpStream) -> bool {
    stream.try_io(Interest::READABLE, || Ok(())).is_ok()
}

/// Receives once if the socket is ready. Returns 0 at the end of file.
///
/// A read that does not fill the buffer has emptied the socket. Its readiness is then cleared at
/// once, which saves the system call that would only return `WouldBlock`.
#[inline]
pub(crate) fn recv(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let capacity = buffer.len();
    let mut received = 0;
    let result = stream.try_io(Interest::READABLE, || {
        received = recv_now(stream, buffer)?;
        if (1..capacity).contains(&received) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(received)
    });
    if received > 0 { Ok(received) } else { result }
}

/// Receives once. While `force_read` is set, reads even if tokio considers the socket not ready.
/// That is needed when data may be waiting whose readiness was already consumed. The flag is
/// cleared once the socket is empty.
pub(crate) fn recv_or_force(
    stream: &TcpStream,
    buffer: &mut [u8],
    force_read: &mut bool,
) -> io::Result<usize> {
    if !*force_read {
        return recv(stream, buffer);
    }
    let received = recv_now(stream, buffer);
    *force_read = received.as_ref().is_ok_and(|received| *received == buffer.len());
    received
}

/// Sends once if the socket is ready, and returns 0 if it is not. A short write means that the
/// socket's buffer is full. Its readiness is then cleared at once, which saves the system call that
/// would only return `WouldBlock`.
#[inline]
pub(crate) fn send(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    let mut sent = 0;
    let result = stream.try_io(Interest::WRITABLE, || {
        sent = rustix::net::send(stream, bytes, SendFlags::NOSIGNAL)?;
        if sent < bytes.len() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(())
    });
    match result {
        Err(error) if sent == 0 && !is_retryable(&error) => Err(error),
        _ => Ok(sent),
    }
}

/// Whether to repeat the call, at once or when the socket is ready.
pub(crate) fn is_retryable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// With these options a vanished peer is noticed, both on an idle connection and with data in
    /// transit.
    #[cfg(target_os = "linux")]
    pub(crate) fn assert_options_set(socket: SockRef<'_>) {
        assert!(socket.tcp_nodelay().unwrap());
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEPALIVE_INTERVAL);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
    }

    /// The options are only set on the listener. If accepted sockets did not inherit them, clients
    /// would have none.
    #[cfg(target_os = "linux")]
    #[test]
    fn accepted_sockets_inherit_the_options() {
        let listener = listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        listener.set_nonblocking(false).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        assert_options_set(SockRef::from(&accepted));
    }
}
