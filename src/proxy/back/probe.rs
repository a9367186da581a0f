//! Probes whether the master accepts connections: one probe for all clients of a worker.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hive_election::{RedisAddr, Route};
use tokio::sync::OnceCell;

use super::Master;
use crate::socket;
use crate::worker::Worker;

/// First and longest pause between two probes.
const PROBE_FIRST: Duration = Duration::from_millis(50);
const PROBE_LONGEST: Duration = Duration::from_millis(500);

/// How long a master that closed a connection may take to answer.
const ANSWER: Duration = Duration::from_secs(1);

/// The probes of a worker.
#[derive(Default)]
pub(super) struct Probes {
    /// Number of past probes.
    count: Cell<u32>,
    /// The last question to a master that closed a connection, and its generation.
    last: RefCell<Option<(u64, Question)>>,
}

/// One answer for all sessions that ask at the same time.
type Question = Rc<OnceCell<bool>>;

impl Probes {
    fn question(&self, generation: u64) -> Question {
        let mut last = self.last.borrow_mut();
        match &*last {
            Some((of, question)) if *of == generation && !question.initialized() => {
                question.clone()
            }
            _ => last.insert((generation, Question::default())).1.clone(),
        }
    }
}

impl Master<'_> {
    /// This master did not accept a connection: all clients wait for one probe instead of each trying alone.
    pub(super) fn is_silent(self) {
        let view = self.worker.view.borrow().clone();
        if let Route::Forward { master, .. } | Route::Held { master, .. } = view.current.route
            && view.current.generation == self.generation
            && view.probe == 0
        {
            let count = &self.worker.back.probes.count;
            count.set(count.get().checked_add(1).unwrap_or(1));
            self.worker.view.send_modify(|view| view.probe = count.get());
            tokio::task::spawn_local(probe(self.worker.clone(), count.get(), master));
        }
    }

    /// Whether this master, which closed a connection, is alive. If not, all clients wait until it accepts connections.
    pub(crate) async fn is_alive(self, addr: RedisAddr) -> bool {
        let question = self.worker.back.probes.question(self.generation);
        let ask = || async {
            let answered = tokio::time::timeout(ANSWER, answers(addr)).await;
            matches!(answered, Ok(Ok(())))
        };
        let alive = *question.get_or_init(ask).await;
        if !alive {
            self.is_silent();
        }
        alive
    }
}

/// Runs the probe with this number until the master accepts a connection, or the route changes.
async fn probe(worker: Rc<Worker>, number: u32, master: RedisAddr) {
    let is_current = || worker.view.borrow().probe == number;
    let mut wait = PROBE_FIRST;
    loop {
        tokio::time::sleep(wait).await;
        wait = (wait * 3 / 2).min(PROBE_LONGEST);
        if !is_current() {
            return;
        }
        if socket::connect(master).await.is_ok() && is_current() {
            return worker.view.send_modify(|view| view.probe = 0);
        }
    }
}

/// Every Redis without TLS answers this.
const PING: &[u8] = b"PING\r\n";
/// An empty TLS handshake, which a server with TLS answers with an alert.
const HANDSHAKE: &[u8] = &[0x16, 3, 1, 0, 4, 1, 0, 0, 0];

/// Returns when the master has answered anything, even an error. An accepted connection is not
/// enough: when a process is killed, the kernel closes its connections before its listener.
async fn answers(master: RedisAddr) -> io::Result<()> {
    match answers_to(master, PING).await {
        // A Redis that only speaks TLS closes without an answer.
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => {
            answers_to(master, HANDSHAKE).await
        }
        answered => answered,
    }
}

async fn answers_to(master: RedisAddr, question: &[u8]) -> io::Result<()> {
    let stream = socket::connect(master).await?;
    socket::send(&stream, question)?;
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
    fn speaker(first: u8) -> RedisAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("its address");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut heard = [0];
                if stream.read_exact(&mut heard).is_ok() && heard[0] == first {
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
        assert!(answers(speaker(PING[0])).await.is_ok());
        assert!(answers(speaker(HANDSHAKE[0])).await.is_ok());
        assert!(answers(speaker(0)).await.is_err());
    }
}
