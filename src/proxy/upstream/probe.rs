//! Probes whether the master accepts connections: one probe for all clients of a worker.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hive_election::{RedisAddr, Route};
use tokio::sync::OnceCell;
use tokio::task::spawn_local;

use super::{UpstreamMaster, open_connection};
use crate::socket;
use crate::worker::Worker;

/// First and longest pause between two probes.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a master that closed a connection may take to answer.
const ALIVE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Every Redis without TLS answers this.
const PING: &[u8] = b"PING\r\n";
/// An empty TLS handshake, which a server with TLS answers with an alert.
const TLS_HANDSHAKE: &[u8] = &[0x16, 3, 1, 0, 4, 1, 0, 0, 0];

impl UpstreamMaster<'_> {
    /// This master did not accept a connection: all clients wait for one probe instead of each trying alone.
    pub(super) fn mark_unreachable(self) {
        let snapshot = self.upstream.worker.route_tx.borrow().clone();
        if let Route::Forward { master, .. } | Route::Held { master, .. } = snapshot.active.route
            && snapshot.active.generation == self.generation
            && snapshot.probe_id == 0
        {
            let count = &self.upstream.probes.count;
            count.set(count.get().checked_add(1).unwrap_or(1));
            self.upstream.worker.route_tx.send_modify(|snapshot| snapshot.probe_id = count.get());
            spawn_local(probe_until_reachable(self.upstream.worker.clone(), count.get(), master));
        }
    }

    /// Whether this master, which closed a connection, is alive. If not, all clients wait until it accepts connections.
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

/// The probes of a worker.
#[derive(Default)]
pub(super) struct MasterProbes {
    /// Number of past probes.
    count: Cell<u32>,
    /// The last question to a master that closed a connection, and its generation.
    last_check: RefCell<Option<(u64, AliveCheck)>>,
}

/// One answer for all sessions that ask at the same time.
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

/// Runs the probe with this number until the master accepts a connection, or the route changes.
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

    /// Something that answers to what begins with this byte, and closes on everything else.
    fn spawn_fake_server(first_byte: u8) -> RedisAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("its address");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut received = [0];
                if stream.read_exact(&mut received).is_ok() && received[0] == first_byte {
                    // Whoever does not wait for it has hung up.
                    let _ = stream.write_all(b"+");
                }
            }
        });
        RedisAddr::new(addr.ip(), addr.port())
    }

    /// One that speaks TLS takes no PING, and a process that is gone answers nothing at all.
    #[tokio::test]
    async fn a_master_that_speaks_tls_only_is_alive_too() {
        assert!(check_alive(spawn_fake_server(PING[0])).await.is_ok());
        assert!(check_alive(spawn_fake_server(TLS_HANDSHAKE[0])).await.is_ok());
        assert!(check_alive(spawn_fake_server(0)).await.is_err());
    }
}
