//! The endpoints of `dev`. Each forwards plain TCP from a fixed port to any running
//! node, as a Kubernetes Service would.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_local::nodes::LoopbackNetwork;
use hive_net::lock;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A node on this machine that does not accept a connection within this time is hung, and the next
/// node is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// The limit on the connections of an endpoint. Further clients wait until a connection ends.
const MAX_CONNECTIONS: usize = 1024;

/// An endpoint that is bound and not yet served.
#[derive(Debug)]
pub(super) struct DevEndpoint {
    listener: TcpListener,
    targets: EndpointTargets,
}

impl DevEndpoint {
    /// Binds a port of 127.0.0.1.
    ///
    /// # Errors
    ///
    /// The port cannot be used.
    pub fn bind(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, targets: EndpointTargets::default() })
    }

    /// A handle through which the targets can be changed while the endpoint is served.
    pub fn targets(&self) -> EndpointTargets {
        self.targets.clone()
    }

    /// Forwards clients to the targets in turn, forever. A client is disconnected if no target
    /// accepts the connection.
    ///
    /// # Errors
    ///
    /// The listener cannot be registered with the runtime.
    pub async fn serve(self) -> io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(self.listener)?;
        let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let mut round_robin = 0_usize;
        loop {
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return Ok(()) };
            let Ok((client, _)) = listener.accept().await else {
                // Probably no file descriptor is free. Retrying at once would spin until a client
                // disconnects.
                tokio::time::sleep(CONNECT_TIMEOUT).await;
                continue;
            };
            round_robin = round_robin.wrapping_add(1);
            let mut targets = self.targets.get();
            if !targets.is_empty() {
                let offset = round_robin % targets.len();
                targets.rotate_left(offset);
            }
            tokio::spawn(async move {
                forward_to_first_target(client, &targets).await;
                drop(slot);
            });
        }
    }
}

/// Serves the HTTP port of 127.0.0.1 while no node does. The commands ask there by default, so they
/// keep working when the first node is killed, or when the nodes have other addresses.
pub(super) struct HttpStandIn {
    runtime: Handle,
    /// Whether the hive has reserved the network of 127.0.0.1.
    hive_has_localhost: bool,
    /// Otherwise this reserves it. Without a reservation, the port could be taken from a node of
    /// another `dev` that is about to start there.
    reservation: Option<LoopbackNetwork>,
    running: Option<(EndpointTargets, JoinHandle<io::Result<()>>)>,
}

impl HttpStandIn {
    pub fn new(runtime: Handle, hive_has_localhost: bool) -> Self {
        Self { runtime, hive_has_localhost, reservation: None, running: None }
    }

    /// Forwards the port to the first of `nodes`, so that all requests of one command reach the
    /// same node. Does nothing while another `dev` has the network, or another program the port.
    pub fn serve(&mut self, port: u16, mut nodes: Vec<SocketAddr>) {
        if !self.hive_has_localhost && self.reservation.is_none() {
            let Ok(network) = LoopbackNetwork::reserve([127, 0, 0], 0) else { return };
            self.reservation = Some(network);
        }
        if self.running.is_none()
            && let Ok(endpoint) = DevEndpoint::bind(port)
        {
            self.running = Some((endpoint.targets(), self.runtime.spawn(endpoint.serve())));
        }
        if let Some((targets, _)) = &self.running {
            nodes.truncate(1);
            targets.set(nodes);
        }
    }

    /// Frees the port before it returns.
    pub fn release(&mut self) {
        if let Some((_, task)) = self.running.take() {
            task.abort();
            let _ = self.runtime.block_on(task);
        }
    }
}

/// The addresses to which an endpoint forwards. The console updates them as nodes stop and start.
#[derive(Clone, Debug, Default)]
pub(super) struct EndpointTargets(Arc<Mutex<Vec<SocketAddr>>>);

impl EndpointTargets {
    /// Replaces the targets. Open connections are not affected.
    pub fn set(&self, targets: Vec<SocketAddr>) {
        *lock(&self.0) = targets;
    }

    pub fn get(&self) -> Vec<SocketAddr> {
        lock(&self.0).clone()
    }
}

async fn forward_to_first_target(mut client: TcpStream, targets: &[SocketAddr]) {
    for target in targets {
        if let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await {
            let _ = client.set_nodelay(true);
            let _ = server.set_nodelay(true);
            let _ = copy_bidirectional(&mut client, &mut server).await;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn the_first_target_that_lives_is_taken() {
        let dead = TcpListener::bind("127.0.0.1:0")
            .and_then(|listener| listener.local_addr())
            .expect("dead");
        let alive = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("alive");
        let endpoint = DevEndpoint::bind(0).expect("bind");
        let addr = endpoint.listener.local_addr().expect("addr");
        endpoint.targets().set(vec![dead, alive.local_addr().expect("addr")]);
        let serving = tokio::spawn(endpoint.serve());
        for _ in 0..3 {
            let mut client = TcpStream::connect(addr).await.expect("connect");
            client.write_all(b"ping").await.expect("write");
            let (mut server, _) = alive.accept().await.expect("accept");
            let mut received = [0_u8; 4];
            server.read_exact(&mut received).await.expect("read");
            assert_eq!(&received, b"ping");
        }
        serving.abort();
    }

    #[tokio::test]
    async fn without_a_target_a_client_is_closed() {
        let endpoint = DevEndpoint::bind(0).expect("bind");
        let addr = endpoint.listener.local_addr().expect("addr");
        let serving = tokio::spawn(endpoint.serve());
        let mut client = TcpStream::connect(addr).await.expect("connect");
        let mut rest = Vec::new();
        let closed = timeout(Duration::from_secs(20), client.read_to_end(&mut rest)).await;
        assert_eq!(closed.expect("the client is closed").expect("an orderly end"), 0);
        serving.abort();
    }
}
