//! Pipes for `splice(2)`, which moves large values between sockets without copying them.
//!
//! There are few pipes, and each is used for one value at a time. The kernel limits the pages in
//! pipes for each user of the machine, so it may refuse new ones. Then data is copied.

use std::cell::Cell;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use rustix::io::{Errno, retry_on_intr};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::socket;

/// Maximum number of pipes of one worker, including idle ones.
const MAX_PIPES: usize = 32;
/// Requested capacity of a pipe. It may hold more or less, because its slots are for pages.
const PIPE_SIZE: usize = 256 * 1024;
// Without MORE, which would delay the last bytes of a reply.
const SPLICE_FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

/// The pipes of one worker.
pub(crate) struct PipePool {
    idle: Vec<SplicePipe>,
    open_count: Rc<Cell<usize>>,
    disabled: bool,
    create_pipe: fn() -> io::Result<(OwnedFd, OwnedFd)>,
}

impl PipePool {
    /// Creates an empty pool.
    pub(crate) fn new() -> PipePool {
        PipePool { idle: Vec::new(), open_count: Rc::default(), disabled: false, create_pipe }
    }

    /// An empty pipe, unless too many are in use or the system refused one recently.
    pub(crate) fn acquire(&mut self) -> Option<SplicePipe> {
        if self.disabled {
            return None;
        }
        if let Some(pipe) = self.idle.pop() {
            return Some(pipe);
        }
        if self.open_count.get() >= MAX_PIPES {
            return None;
        }
        match (self.create_pipe)() {
            Ok((read, write)) => {
                self.open_count.set(self.open_count.get() + 1);
                Some(SplicePipe { read, write, buffered: 0, open_count: self.open_count.clone() })
            }
            Err(error) => {
                self.disable(&error);
                None
            }
        }
    }

    /// Returns a pipe. If it still has data, it is closed.
    pub(crate) fn release(&mut self, pipe: SplicePipe) {
        if pipe.buffered == 0 && !self.disabled {
            self.idle.push(pipe);
        }
    }

    /// Creates no pipes until [`PipePool::enable`], because the system refuses them.
    pub(crate) fn disable(&mut self, error: &io::Error) {
        tracing::debug!(%error, "no pipes to be had, copying");
        self.disabled = true;
        self.idle.clear();
    }

    /// Allows pipes again.
    pub(crate) fn enable(&mut self) {
        self.disabled = false;
    }
}

/// A pipe with a single user.
pub(crate) struct SplicePipe {
    read: OwnedFd,
    write: OwnedFd,
    buffered: usize,
    open_count: Rc<Cell<usize>>,
}

impl SplicePipe {
    /// Number of bytes in the pipe.
    pub(crate) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Moves data from the socket into this empty pipe, at most `most` bytes; 0 is the end of file.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if the socket has no data, otherwise an error of the system.
    pub(crate) fn fill(&mut self, from: &TcpStream, max_len: u64) -> io::Result<usize> {
        let max_len = usize::try_from(max_len).unwrap_or(PIPE_SIZE).min(PIPE_SIZE);
        let moved = from.try_io(Interest::READABLE, || {
            Ok(splice(from, None, &self.write, None, max_len, SPLICE_FLAGS)?)
        })?;
        self.buffered += moved;
        Ok(moved)
    }

    /// Moves as much into the socket as it accepts; 0 if it accepts nothing.
    ///
    /// # Errors
    ///
    /// An error of the system.
    pub(crate) fn drain(&mut self, to: &TcpStream) -> io::Result<usize> {
        let buffered = self.buffered;
        let moved = to.try_io(Interest::WRITABLE, || {
            Ok(splice(&self.read, None, to, None, buffered, SPLICE_FLAGS)?)
        });
        match moved {
            // The pipe had data, and none was moved.
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(moved) => {
                self.buffered -= moved;
                Ok(moved)
            }
            Err(error) if socket::is_retryable(&error) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Copies what is in the pipe.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let (mut bytes, mut at) = (vec![0; self.buffered], 0);
        while let Some(rest @ [_, ..]) = bytes.get_mut(at..)
            && let Ok(read @ 1..) = retry_on_intr(|| rustix::io::read(&self.read, &mut *rest))
        {
            at += read;
        }
        debug_assert!(at == self.buffered, "a pipe has what was moved into it");
        bytes
    }
}

impl Drop for SplicePipe {
    fn drop(&mut self) {
        self.open_count.set(self.open_count.get() - 1);
    }
}

/// Whether the error comes from the pipe and not from the socket. Then data can be copied instead.
pub(crate) fn is_splice_unavailable(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(code, Some(Errno::PERM | Errno::INVAL | Errno::NOSYS | Errno::NOMEM))
}

fn create_pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // With a small pipe, splicing costs more than copying.
    fcntl_setpipe_size(&write, PIPE_SIZE)?;
    Ok((read, write))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_are_reused_and_limited() {
        let mut pipes = PipePool::new();
        let mut acquired: Vec<_> = std::iter::from_fn(|| pipes.acquire()).collect();
        assert_eq!(acquired.len(), MAX_PIPES);
        let one = acquired.pop().unwrap();
        pipes.release(one);
        assert!(pipes.acquire().is_some(), "it was given back, and closed now");
        let mut full = pipes.acquire().expect("there is room for another");
        full.buffered = 1;
        pipes.release(full);
        assert!(pipes.idle.is_empty(), "what holds bytes is nobody else's");
        drop(acquired);
        assert_eq!(pipes.open_count.get(), 0);
    }

    #[test]
    fn no_pipe_is_created_after_a_failure_until_enabled() {
        thread_local!(static ATTEMPTS: Cell<u32> = const { Cell::new(0) });
        let fail = || {
            ATTEMPTS.set(ATTEMPTS.get() + 1);
            Err(io::Error::from(Errno::MFILE))
        };
        let mut pipes = PipePool { create_pipe: fail, ..PipePool::new() };
        assert!(pipes.acquire().is_none() && pipes.acquire().is_none());
        assert_eq!(ATTEMPTS.get(), 1);
        pipes.enable();
        pipes.create_pipe = create_pipe;
        assert!(pipes.acquire().is_some());
    }
}
