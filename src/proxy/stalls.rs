//! Limits the memory that the kernel holds for sessions whose receiver does not keep up.
//!
//! Such a session reads nothing more, so data piles up in both of its sockets. The kernel allows
//! each socket several MiB, and cgroups v2 count them towards the memory limit of the sidecar. So
//! a few dozen slow readers would be enough to have the sidecar killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hive_election_api::Time;
use socket2::SockRef;
use tokio::net::TcpStream;

use crate::socket::MAX_UNSENT_BYTES;

/// Above this total, a session that stalls gets [`SMALL_RECEIVE_BUFFER_BYTES`]. Other sessions keep
/// the buffer that the kernel has chosen, because a distant peer needs a large one.
const SHRINK_ABOVE_BYTES: usize = 32 << 20;
/// Above this total, a session is closed if it stalls for [`STALL_TIMEOUT`]. That keeps room for
/// the clients that do read.
const TIME_OUT_ABOVE_BYTES: usize = 96 << 20;
/// Above this total, a session that stalls is closed at once.
const CLOSE_ABOVE_BYTES: usize = 128 << 20;
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The size with which Linux begins a connection.
const SMALL_RECEIVE_BUFFER_BYTES: usize = 128 << 10;

/// One direction of a session waits for room in a socket. Until this is dropped, what the two
/// sockets may hold counts towards the total of the process.
pub(crate) struct Stall {
    total: Arc<AtomicUsize>,
    bytes: usize,
    since: Time,
}

impl Stall {
    /// `source` is the socket from which the session has stopped reading.
    pub(crate) fn begin(total: &Arc<AtomicUsize>, source: &TcpStream, now: Time) -> Stall {
        // These calls only fail on a dead socket, which holds no memory.
        let socket = SockRef::from(source);
        if total.load(Ordering::Relaxed) > SHRINK_ABOVE_BYTES {
            // The kernel doubles the value.
            let _ = socket.set_recv_buffer_size(SMALL_RECEIVE_BUFFER_BYTES / 2);
        }
        let unread = rustix::io::ioctl_fionread(source).unwrap_or(0) as usize;
        // The other socket can exceed its limit by one segment, which is about as large.
        let unsent = 2 * MAX_UNSENT_BYTES as usize;
        let bytes = socket.recv_buffer_size().unwrap_or(0).max(unread) + unsent;
        total.fetch_add(bytes, Ordering::Relaxed);
        Stall { total: total.clone(), bytes, since: now }
    }

    pub(crate) fn may_time_out(&self) -> bool {
        self.total.load(Ordering::Relaxed) > TIME_OUT_ABOVE_BYTES
    }

    pub(crate) fn must_close(&self, now: Time) -> bool {
        self.total.load(Ordering::Relaxed) > CLOSE_ABOVE_BYTES
            || (self.may_time_out() && now.since(self.since) >= STALL_TIMEOUT)
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
