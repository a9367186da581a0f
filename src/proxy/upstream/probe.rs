//! Finds out whether the master accepts connections, with one probe for all clients of a worker, so
//! that they do not flood a master that is starting or overloaded.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hive_election_api::{RedisAddr, Route};
use tokio::sync::OnceCell;
use tokio::task::spawn_local;

use super::{UpstreamMaster, open_connection};
use crate::socket;
use crate::worker::Worker;

/// The pause between two probes starts here, and grows up to [`MAX_PROBE_INTERVAL`].
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// After the master has closed a connection, the proxy checks whether it is alive. A master that
/// does not answer within this time counts as unreachable.
const ALIVE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Every Redis without TLS answers this, if only with an error.
const PING: &[u8] = b"PING\r\n";
/// An empty TLS handshake, which a server with TLS answers with an alert.
const TLS_HANDSHAKE: &[u8] = &[0x16, 3, 1, 0, 4, 1, 0, 0, 0];

impl UpstreamMaster<'_> {
    /// Holds all clients that need a connection, and starts a probe that releases them when the
    /// master accepts connections again.
    pub(super) fn mark_unreachable(self) {
        let snapshot = self.upstream.worker.route_tx.borrow().clone();
        if let Route::Forward { master, .. } | Route::HoldAtMaster { master, .. } =
            snapshot.active.route
            && snapshot.active.generation == self.generation
            && snapshot.probe_id == 0
        {
            let count = &self.upstream.probes.count;
            count.set(count.get().checked_add(1).unwrap_or(1));
            self.upstream.worker.route_tx.send_modify(|snapshot| snapshot.probe_id = count.get());
            spawn_local(probe_until_reachable(self.upstream.worker.clone(), count.get(), master));
        }
    }

    /// Whether this master, which has closed a connection, still answers. If it does not, it is
    /// marked as unreachable.
    pub(crate) async fn is_alive(self, addr: RedisAddr) -> bool {
        let check = self.upstream.probes.alive_check(self.generation);
        let run_check = || async {
            let result = tokio::time::timeout(ALIVE_CHECK_TIMEOUT, check_alive(addr)).await;
            matches!(result, Ok(Ok(())))
        };
        let alive = *check.get_or_init(run_check).await;
        if !alive {
            self.mark_unreachable();
        }
        alive
    }
}

#[derive(Default)]
pub(super) struct MasterProbes {
    /// Counts the probes, so that each one has a new id.
    count: Cell<u32>,
    /// The generation and the result of the last [`UpstreamMaster::is_alive`].
    last_check: RefCell<Option<(u64, AliveCheck)>>,
}

/// The result of one check, shared by all sessions that ask while it runs.
type AliveCheck = Rc<OnceCell<bool>>;

impl MasterProbes {
    fn alive_check(&self, generation: u64) -> AliveCheck {
        let mut last = self.last_check.borrow_mut();
        match &*last {
            Some((check_generation, check))
                if *check_generation == generation && !check.initialized() =>
            {
                check.clone()
            }
            _ => last.insert((generation, AliveCheck::default())).1.clone(),
        }
    }
}

/// Connects again and again until the master accepts, or until a new route ends this probe.
async fn probe_until_reachable(worker: Rc<Worker>, probe_id: u32, master: RedisAddr) {
    let is_current = || worker.route_tx.borrow().probe_id == probe_id;
    let mut interval = MIN_PROBE_INTERVAL;
    loop {
        tokio::time::sleep(interval).await;
        interval = (interval * 3 / 2).min(MAX_PROBE_INTERVAL);
        if !is_current() {
            return;
        }
        if open_connection(master).await.is_ok() && is_current() {
            return worker.route_tx.send_modify(|snapshot| snapshot.probe_id = 0);
        }
    }
}

/// Returns when the master has answered anything, even an error. An accepted connection is not
/// enough: when a process is killed, the kernel closes its connections before its listener.
async fn check_alive(master: RedisAddr) -> io::Result<()> {
    match send_probe(master, PING).await {
        // A Redis that only speaks TLS closes without an answer.
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => {
            send_probe(master, TLS_HANDSHAKE).await
        }
        result => result,
    }
}

async fn send_probe(master: RedisAddr, request: &[u8]) -> io::Result<()> {
    let stream = open_connection(master).await?;
    socket::send(&stream, request)?;
    match stream.peek(&mut [0]).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    /// Starts a server that answers requests that begin with this byte, and closes on all others.
    fn spawn_fake_server(first_byte: u8) -> RedisAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a local port is free");
        let addr = listener.local_addr().expect("the listener has an address");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut received = [0];
                if stream.read_exact(&mut received).is_ok() && received[0] == first_byte {
                    // The client may have closed already.
                    let _ = stream.write_all(b"+");
                }
            }
        });
        RedisAddr::new(addr.ip(), addr.port())
    }

    /// A master with TLS does not answer PING, and a dying process answers neither request.
    #[tokio::test]
    async fn a_master_that_speaks_tls_only_is_alive_too() {
        assert!(check_alive(spawn_fake_server(PING[0])).await.is_ok());
        assert!(check_alive(spawn_fake_server(TLS_HANDSHAKE[0])).await.is_ok());
        assert!(check_alive(spawn_fake_server(0)).await.is_err());
    }
}
