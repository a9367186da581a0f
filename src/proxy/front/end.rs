//! How a session ends, and what its client gets last.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

use super::parted::{Parted, Session};
use crate::ledger::{Change, Why};
use crate::socket;
use crate::worker::{Seat, Worker};

/// How long a client that received an error may take to close. Until then its data is read and
/// discarded: closing a socket with unread data causes a reset, which may arrive before the error.
const LINGER: Duration = Duration::from_secs(1);
/// How long a master may take to finish the requests of a client that left without its replies.
const FINISH: Duration = Duration::from_secs(10);
/// Maximum length of the reason in an error to a client, in characters.
const MAX_REASON: usize = 200;
/// Maximum number of errors for one client.
const ERRORS_MAX: u64 = 32;
/// The error for a client whose user has too many clients.
const CROWDED: &str =
    "-ERR max number of clients reached for this user (redis-hive --max-clients-per-user)\r\n";
/// The reason for [`End::Unserved`].
const UNSERVED: &str =
    "the master takes no new connection: too many clients, or a long script (redis-hive)";

/// How a session ends, or leaves its connection to the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The master closed and all data is delivered, or the client closed and has all its replies.
    Complete,
    /// The client is gone, or a half-closed session made no progress.
    Client,
    /// The connection of the master broke, or the master disconnected this client.
    Master,
    /// This node stops, or a redirected reader is disconnected, and the client has all its replies.
    Drained,
    /// The master has served no new connection for `--hold-timeout`.
    Unserved,
    /// The user of the client has too many clients. The client waits for this many replies.
    Crowded(u64),
    /// The session may not continue.
    Cut(Why),
    /// The session may continue with another master, or on another connection.
    Part(Parted),
}

impl Session {
    /// Closes the client.
    pub(super) fn close(self, end: End) {
        match end {
            End::Complete | End::Client | End::Master | End::Part(_) => {}
            End::Drained => self.dismiss(String::new()),
            End::Unserved => self.turn_away(UNSERVED),
            // One error for each reply: some libraries send several requests at once, and report only the end of the
            // connection if a reply is missing.
            End::Crowded(owed) => {
                self.worker().tally().crowded.add(1);
                self.dismiss(CROWDED.repeat(owed.clamp(1, ERRORS_MAX) as usize));
            }
            End::Cut(why) => {
                tracing::debug!(?why, "a session is cut");
                self.worker().tally().cut[why as usize].add(1);
                socket::reset_on_close(&self.client);
            }
        }
    }

    /// How the session continues after errors instead of unconfirmed replies from the master of this generation. The next
    /// master may lack the data that these replies report. If the session ends, a reset could overtake the errors.
    pub(super) fn after_unconfirmed(&self, generation: u64) -> End {
        let shared = self.worker().shared();
        let moves = shared.settings.move_sessions
            && shared.routes.fate(generation, self.last_reply).is_ok()
            && self.ledger.may_move(Change::Crash).is_ok();
        if moves { End::Part(Parted::Outdated) } else { End::Drained }
    }

    /// Refuses the client, because there is no master for it.
    pub(super) fn turn_away(self, reason: &str) {
        self.worker().tally().refused.add(1);
        // An error to a client must be one line.
        let clean = |c: char| if c.is_control() { ' ' } else { c };
        let reason: String = reason.chars().take(MAX_REASON).map(clean).collect();
        self.dismiss(format!("-MASTERDOWN {reason}\r\n"));
    }

    fn dismiss(self, errors: String) {
        let Session { client, seat, .. } = self;
        tokio::task::spawn_local(async move { dismiss(&client, seat.worker(), &errors).await });
    }
}

/// Lets a master finish the requests of a client that has left. Closing with unread replies would
/// cause a reset, which may arrive before the requests are read.
pub(super) fn finish(master: TcpStream, seat: Seat) {
    tokio::task::spawn_local(async move {
        socket::shutdown_write(&master);
        let _ = tokio::time::timeout(FINISH, discard(&master, seat.worker())).await;
    });
}

/// Sends these errors to a client, and waits until it has closed its side.
pub(crate) async fn dismiss(client: &TcpStream, worker: &Worker, errors: &str) {
    let farewell = async {
        client.writable().await?;
        // The buffer of a new socket always has room for one line.
        if !errors.is_empty() {
            client.try_write(errors.as_bytes())?;
        }
        socket::shutdown_write(client);
        discard(client, worker).await
    };
    let _ = tokio::time::timeout(LINGER, farewell).await;
}

/// Reads and discards data until the other side closes.
async fn discard(from: &TcpStream, worker: &Worker) -> io::Result<()> {
    let mut received = socket::recv_now(from, &mut worker.buffer.borrow_mut());
    loop {
        match received {
            Ok(0) => return Ok(()),
            Err(error) if !socket::is_retry(&error) => return Err(error),
            _ => {}
        }
        from.readable().await?;
        received = socket::recv(from, &mut worker.buffer.borrow_mut());
    }
}
