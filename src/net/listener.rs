//! Opens listeners for IPv4 and IPv6 together, and accepts connections without ever giving up.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

/// The pause after an accept that failed for lack of a resource, such as file descriptors or
/// memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A TCP listener whose `accept` never fails, so that a shortage of resources does not end a
/// server.
#[derive(Debug)]
pub struct Listener {
    listener: tokio::net::TcpListener,
    /// Names the port in the log.
    purpose: &'static str,
    /// Whether the last accept failed for lack of a resource. Only the first failure is logged.
    out_of_resources: bool,
}

impl Listener {
    /// Registers a nonblocking listener with the current runtime. `purpose` names the port in the
    /// log.
    pub fn new(listener: TcpListener, purpose: &'static str) -> io::Result<Listener> {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        Ok(Listener { listener, purpose, out_of_resources: false })
    }

    /// Waits for a connection. Errors are retried, because each one either concerns a single client
    /// or is a temporary shortage of resources. The future can be dropped at any time.
    pub async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => {
                    self.out_of_resources = false;
                    return accepted;
                }
                Err(error) if is_client_error(&error) => {}
                Err(error) => {
                    // The client is still in the accept queue, so the next accept would fail at
                    // once. Sleep to avoid a busy loop.
                    if !std::mem::replace(&mut self.out_of_resources, true) {
                        tracing::warn!(
                            event = "accept_failed", port = self.purpose, %error,
                            "cannot accept a client, retrying"
                        );
                    }
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Detaches the listener from its runtime, so that another thread can use it.
    pub fn into_std(self) -> io::Result<TcpListener> {
        self.listener.into_std()
    }
}

/// Whether the error concerns only one client, which has already disconnected.
fn is_client_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

/// Opens a nonblocking listener with an accept queue of `backlog` connections. `::` also accepts
/// IPv4, and becomes `0.0.0.0` on a machine without IPv6.
///
/// # Errors
///
/// The error of the last address that was tried.
pub fn open_listener(ip: IpAddr, port: u16, backlog: i32) -> io::Result<TcpListener> {
    let bind = |ip| bind_socket(SocketAddr::new(ip, port), false);
    let bound = bind(ip);
    let socket = match bound.as_ref().err().and_then(|error| fallback_ip(ip, error)) {
        Some(fallback) => bind(fallback),
        None => bound,
    }?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// The address to try after binding `ip` failed: `0.0.0.0` for `::` on a machine without IPv6.
pub fn fallback_ip(ip: IpAddr, error: &io::Error) -> Option<IpAddr> {
    // The kernel reports missing IPv6 with several different errors, so all errors lead to the
    // fallback except these two. If the port is in use or not allowed, listening on IPv4 only would
    // hide the problem.
    let unrelated = [io::ErrorKind::AddrInUse, io::ErrorKind::PermissionDenied];
    let no_ipv6 = ip == IpAddr::from(Ipv6Addr::UNSPECIFIED) && !unrelated.contains(&error.kind());
    no_ipv6.then_some(Ipv4Addr::UNSPECIFIED.into())
}

/// A nonblocking socket that is bound to `addr`, but does not listen yet.
pub fn bind_socket(addr: SocketAddr, only_v6: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    // Without this, connections of a previous process that are still closing would block the port.
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dual_stack_accepts_ipv4_and_a_used_port_causes_no_fallback() {
        let unspecified = IpAddr::from(Ipv6Addr::UNSPECIFIED);
        let listener = open_listener(unspecified, 0, 8).expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port))
            .expect("the listener accepts IPv4");
        let in_use = open_listener(unspecified, port, 8).expect_err("the port is in use");
        assert_eq!(in_use.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn only_a_missing_ipv6_leads_to_another_address() {
        let (unspecified, localhost) =
            (IpAddr::from(Ipv6Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::LOCALHOST));
        let missing = io::Error::from(io::ErrorKind::AddrNotAvailable);
        assert_eq!(fallback_ip(unspecified, &missing), Some(Ipv4Addr::UNSPECIFIED.into()));
        assert_eq!(fallback_ip(localhost, &missing), None);
        for kind in [io::ErrorKind::AddrInUse, io::ErrorKind::PermissionDenied] {
            assert_eq!(fallback_ip(unspecified, &kind.into()), None);
        }
    }
}
