//! How a session ends, and what its client gets last.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

use super::parted::{ReconnectReason, Session};
use crate::ledger::{CloseReason, MasterChangeKind};
use crate::socket;
use crate::worker::{ClientSlot, Worker};

/// How long a client that received an error may take to close. Until then its data is read and
/// discarded: closing a socket with unread data causes a reset, which may arrive before the error.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a master may take to finish the requests of a client that left without its replies.
const UPSTREAM_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of the reason in an error to a client, in characters.
const MAX_REASON_CHARS: usize = 200;
/// Maximum number of errors for one client.
const MAX_ERROR_REPLIES: u64 = 32;
/// The error for a client whose user has too many clients.
const USER_LIMIT_ERROR: &str =
    "-ERR max number of clients reached for this user (redis-hive --max-clients-per-user)\r\n";
/// The reason for [`SessionEnd::MasterBusy`].
const MASTER_BUSY_REASON: &str =
    "the master takes no new connection: too many clients, or a long script (redis-hive)";

/// How a session ends, or leaves its connection to the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionEnd {
    /// The master closed and all data is delivered, or the client closed and has all its replies.
    Complete,
    /// The client is gone, or a half-closed session made no progress.
    ClientGone,
    /// The connection of the master broke, or the master disconnected this client.
    UpstreamClosed,
    /// This node stops, or a redirected reader is disconnected, and the client has all its replies.
    Drained,
    /// The master has served no new connection for `--hold-timeout`.
    MasterBusy,
    /// The user of the client has too many clients. The client waits for this many replies.
    OverUserLimit(u64),
    /// The session may not continue.
    Cut(CloseReason),
    /// The session may continue with another master, or on another connection.
    Reconnect(ReconnectReason),
}

impl Session {
    /// Closes the client.
    pub(super) fn close(self, end: SessionEnd) {
        match end {
            SessionEnd::Complete
            | SessionEnd::ClientGone
            | SessionEnd::UpstreamClosed
            | SessionEnd::Reconnect(_) => {}
            SessionEnd::Drained => self.close_with_errors(String::new()),
            SessionEnd::MasterBusy => self.refuse(MASTER_BUSY_REASON),
            // One error for each reply: some libraries send several requests at once, and report only the end of the
            // connection if a reply is missing.
            SessionEnd::OverUserLimit(outstanding) => {
                self.worker().counters().over_user_limit.add(1);
                self.close_with_errors(
                    USER_LIMIT_ERROR.repeat(outstanding.clamp(1, MAX_ERROR_REPLIES) as usize),
                );
            }
            SessionEnd::Cut(reason) => {
                tracing::debug!(why = ?reason, "a session is cut");
                self.worker().counters().cut[reason as usize].add(1);
                socket::reset_on_close(&self.client);
            }
        }
    }

    /// How the session continues after errors instead of unconfirmed replies from the master of this generation. The next
    /// master may lack the data that these replies report. If the session ends, a reset could overtake the errors.
    pub(super) fn end_after_unconfirmed(&self, generation: u64) -> SessionEnd {
        let shared = self.worker().shared();
        let may_move = shared.settings.move_sessions
            && shared.routes.check_move(generation, self.last_reply_at).is_ok()
            && self.state.check_move(MasterChangeKind::Failover).is_ok();
        if may_move {
            SessionEnd::Reconnect(ReconnectReason::MasterChanged)
        } else {
            SessionEnd::Drained
        }
    }

    /// Refuses the client, because there is no master for it.
    pub(super) fn refuse(self, reason: &str) {
        self.worker().counters().refused.add(1);
        // An error to a client must be one line.
        let sanitize = |c: char| if c.is_control() { ' ' } else { c };
        let reason: String = reason.chars().take(MAX_REASON_CHARS).map(sanitize).collect();
        self.close_with_errors(format!("-MASTERDOWN {reason}\r\n"));
    }

    fn close_with_errors(self, errors: String) {
        let Session { client, slot, .. } = self;
        tokio::task::spawn_local(async move {
            send_errors_and_close(&client, slot.worker(), &errors).await
        });
    }
}

/// Lets a master finish the requests of a client that has left. Closing with unread replies would
/// cause a reset, which may arrive before the requests are read.
pub(super) fn drain_upstream(upstream: TcpStream, slot: ClientSlot) {
    tokio::task::spawn_local(async move {
        socket::shutdown_write(&upstream);
        let _ = tokio::time::timeout(
            UPSTREAM_DRAIN_TIMEOUT,
            discard_until_eof(&upstream, slot.worker()),
        )
        .await;
    });
}

/// Sends these errors to a client, and waits until it has closed its side.
pub(crate) async fn send_errors_and_close(client: &TcpStream, worker: &Worker, errors: &str) {
    let closing = async {
        client.writable().await?;
        // The buffer of a new socket always has room for one line.
        if !errors.is_empty() {
            client.try_write(errors.as_bytes())?;
        }
        socket::shutdown_write(client);
        discard_until_eof(client, worker).await
    };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, closing).await;
}

/// Reads and discards data until the other side closes.
async fn discard_until_eof(stream: &TcpStream, worker: &Worker) -> io::Result<()> {
    let mut received = socket::recv_now(stream, &mut worker.buffer.borrow_mut());
    loop {
        match received {
            Ok(0) => return Ok(()),
            Err(error) if !socket::is_retryable(&error) => return Err(error),
            _ => {}
        }
        stream.readable().await?;
        received = socket::recv(stream, &mut worker.buffer.borrow_mut());
    }
}
