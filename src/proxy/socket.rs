//! Socket options, and single system calls on sockets.
//!
//! Data is sent and received without the C library, which adds two locked instructions to each call so that threads can be
//! cancelled.

use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use hive_election::RedisAddr;
use rustix::net::{RecvFlags, SendFlags};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream};

/// Connect timeout for a master.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Silence before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// Interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long sent data (or a keepalive probe) may stay unacknowledged, or the window of the other
/// side closed.
#[cfg(target_os = "linux")]
const USER_TIMEOUT: Duration = Duration::from_secs(90);
/// Length of the accept queue; `somaxconn` limits it.
const BACKLOG: i32 = 4096;

/// A nonblocking listener. Accepted sockets inherit all its options, which saves system calls.
pub(crate) fn listen(addr: SocketAddr, only_v6: bool) -> io::Result<TcpListener> {
    let socket = hive_net::bind_socket(addr, only_v6)?;
    set_options(&socket)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Connects to a master.
///
/// # Errors
///
/// `TimedOut` after a second, otherwise an error of the system.
pub(crate) async fn connect(addr: RedisAddr) -> io::Result<TcpStream> {
    let addr = SocketAddr::new(addr.ip, addr.port);
    let kind = Type::STREAM.nonblocking();
    let socket = Socket::new(Domain::for_address(addr), kind, Some(Protocol::TCP))?;
    set_options(&socket)?;
    let connecting = TcpSocket::from_std_stream(socket.into()).connect(addr);
    tokio::select! {
        biased;
        connected = connecting => connected,
        () = connect_timeout() => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// If a new timer is the next one to fire, it costs a system call. A nearby master accepts the
/// connection before the timer is created.
async fn connect_timeout() {
    tokio::task::yield_now().await;
    tokio::time::sleep(CONNECT_TIMEOUT).await;
}

fn set_options(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    Ok(())
}

/// Makes the close of this socket a reset, which discards unsent data.
pub(crate) fn reset_on_close(stream: &TcpStream) {
    // This only fails on a socket that is already reset.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Forwards an end of file. An error means that the other side is gone, which the next read
/// reports.
pub(crate) fn shutdown_write(stream: &TcpStream) {
    let _ = SockRef::from(stream).shutdown(std::net::Shutdown::Write);
}

/// Receives once, even if tokio considers the socket not ready.
pub(crate) fn recv_now(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    Ok(rustix::net::recv(stream, buffer, RecvFlags::empty())?.0)
}

/// Whether there is a byte (1) or the end of file (0), even if tokio considers the socket not
/// ready. Reads nothing.
pub(crate) fn peek_now(stream: &TcpStream) -> io::Result<usize> {
    SockRef::from(stream).peek(&mut [MaybeUninit::uninit()])
}

/// Whether the other side has neither closed the connection nor sent anything.
pub(crate) fn is_open_and_idle(stream: &TcpStream) -> bool {
    peek_now(stream).is_err_and(|error| is_retryable(&error))
}

/// Receives once if the socket is ready. If less arrives than fits, the socket is empty: its
/// readiness is cleared at once, which saves another receive. 0 is the end of file.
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

/// The same. `unread`: there may be data for which the runtime will not report readiness again. This ends when less arrives
/// than fits.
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

/// Sends once if the socket is ready; 0 if it is not. If less is sent than requested, its buffer is
/// full, as with [`recv`].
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
mod tests {
    use super::*;

    /// A side that vanishes is noticed, whether it has something to acknowledge or not.
    #[cfg(target_os = "linux")]
    fn assert_options_set(socket: SockRef<'_>) {
        assert!(socket.tcp_nodelay().unwrap());
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEPALIVE_INTERVAL);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
    }

    /// The options are set on the listener only: a system that does not hand them on would leave
    /// clients without them.
    #[cfg(target_os = "linux")]
    #[test]
    fn accepted_sockets_inherit_the_options() {
        let listener = listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        listener.set_nonblocking(false).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        assert_options_set(SockRef::from(&accepted));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connections_to_a_master_have_the_options_too() {
        let master = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = master.local_addr().unwrap();
        let stream = connect(RedisAddr::new(addr.ip(), addr.port())).await.unwrap();
        assert_options_set(SockRef::from(&stream));
    }

    /// Keepalive alone finds a vanished idle peer before the user timeout could.
    #[cfg(target_os = "linux")]
    #[test]
    fn an_idle_peer_gets_several_keepalive_probes() {
        assert!(KEEPALIVE_IDLE + KEEPALIVE_INTERVAL * 2 <= USER_TIMEOUT);
    }
}
