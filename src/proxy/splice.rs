//! Pipes for `splice(2)`, which moves large values between sockets without copying them.
//!
//! There are few pipes, and each is used for one value at a time. The kernel limits the pages in
//! pipes for each user of the machine, so it may refuse new ones. Then data is copied.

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
/// Requested capacity of a pipe. The real capacity in bytes varies, because the kernel counts
/// pages, which may be partly filled.
const PIPE_SIZE: usize = 256 * 1024;
// `SPLICE_F_MORE` is left out, because it would delay the last bytes of a reply.
const SPLICE_FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

pub(crate) struct PipePool {
    idle: Vec<SplicePipe>,
    /// Each open pipe holds a clone, so the reference count is their number plus 1.
    open_count: Rc<()>,
    disabled: bool,
    create_pipe: fn() -> io::Result<(OwnedFd, OwnedFd)>,
}

impl PipePool {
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
        if Rc::strong_count(&self.open_count) > MAX_PIPES {
            return None;
        }
        let (read, write) = (self.create_pipe)().inspect_err(|error| self.disable(error)).ok()?;
        Some(SplicePipe { read, write, buffered: 0, _counted: self.open_count.clone() })
    }

    /// Puts a pipe back for reuse. A pipe that still has data is closed, so that no other session
    /// gets that data.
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

    pub(crate) fn enable(&mut self) {
        self.disabled = false;
    }
}

/// A pipe that one session uses for one value.
pub(crate) struct SplicePipe {
    read: OwnedFd,
    write: OwnedFd,
    buffered: usize,
    _counted: Rc<()>,
}

impl SplicePipe {
    pub(crate) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Moves at most `max_len` bytes from the socket into this empty pipe. Returns 0 at the end of
    /// file, and `WouldBlock` if the socket has no data.
    pub(crate) fn fill(&mut self, from: &TcpStream, max_len: u64) -> io::Result<usize> {
        let max_len = usize::try_from(max_len).unwrap_or(PIPE_SIZE).min(PIPE_SIZE);
        let moved = from.try_io(Interest::READABLE, || {
            Ok(splice(from, None, &self.write, None, max_len, SPLICE_FLAGS)?)
        })?;
        self.buffered += moved;
        Ok(moved)
    }

    /// Moves as many bytes into the socket as it accepts now, which may be 0.
    pub(crate) fn drain(&mut self, to: &TcpStream) -> io::Result<usize> {
        let buffered = self.buffered;
        let moved = to.try_io(Interest::WRITABLE, || {
            Ok(splice(&self.read, None, to, None, buffered, SPLICE_FLAGS)?)
        });
        match moved {
            // The pipe has data and nothing was moved. Report an error, because trying again would
            // loop forever.
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(moved) => {
                self.buffered -= moved;
                Ok(moved)
            }
            Err(error) if socket::is_retryable(&error) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Reads the contents of the pipe into memory.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let (mut bytes, mut at) = (vec![0; self.buffered], 0);
        while let Some(rest @ [_, ..]) = bytes.get_mut(at..)
            && let Ok(read @ 1..) = retry_on_intr(|| rustix::io::read(&self.read, &mut *rest))
        {
            at += read;
        }
        debug_assert!(at == self.buffered, "the pipe has all bytes that were moved into it");
        bytes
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
    use std::cell::Cell;

    use super::*;

    #[test]
    fn pipes_are_reused_and_limited() {
        let mut pipes = PipePool::new();
        let mut acquired: Vec<_> = std::iter::from_fn(|| pipes.acquire()).collect();
        assert_eq!(acquired.len(), MAX_PIPES);
        let one = acquired.pop().unwrap();
        pipes.release(one);
        assert!(pipes.acquire().is_some(), "the released pipe is reused");
        let mut full = pipes.acquire().expect("the dropped pipe no longer counts");
        full.buffered = 1;
        pipes.release(full);
        assert!(pipes.idle.is_empty(), "a pipe with data is not reused");
        drop(acquired);
        assert_eq!(Rc::strong_count(&pipes.open_count), 1);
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
