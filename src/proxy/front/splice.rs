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
const FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

/// The pipes of one worker.
pub(crate) struct Pipes {
    idle: Vec<Pipe>,
    live: Rc<Cell<usize>>,
    refused: bool,
    make: fn() -> io::Result<(OwnedFd, OwnedFd)>,
}

/// A pipe with a single user.
pub(crate) struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    held: usize,
    live: Rc<Cell<usize>>,
}

impl Pipes {
    /// Creates an empty pool.
    pub(crate) fn new() -> Pipes {
        Pipes { idle: Vec::new(), live: Rc::default(), refused: false, make }
    }

    /// An empty pipe, unless too many are in use or the system refused one recently.
    pub(crate) fn take(&mut self) -> Option<Pipe> {
        if self.refused {
            return None;
        }
        if let Some(pipe) = self.idle.pop() {
            return Some(pipe);
        }
        if self.live.get() >= MAX_PIPES {
            return None;
        }
        match (self.make)() {
            Ok((read, write)) => {
                self.live.set(self.live.get() + 1);
                Some(Pipe { read, write, held: 0, live: self.live.clone() })
            }
            Err(error) => {
                self.refuse(&error);
                None
            }
        }
    }

    /// Returns a pipe. If it still has data, it is closed.
    pub(crate) fn give_back(&mut self, pipe: Pipe) {
        if pipe.held == 0 && !self.refused {
            self.idle.push(pipe);
        }
    }

    /// Creates no pipes until [`Pipes::forgive`], because the system refuses them.
    pub(crate) fn refuse(&mut self, error: &io::Error) {
        tracing::debug!(%error, "no pipes to be had, copying");
        self.refused = true;
        self.idle.clear();
    }

    /// Allows pipes again.
    pub(crate) fn forgive(&mut self) {
        self.refused = false;
    }
}

impl Pipe {
    /// Number of bytes in the pipe.
    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// Moves data from the socket into this empty pipe, at most `most` bytes; 0 is the end of file.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if the socket has no data, otherwise an error of the system.
    pub(crate) fn fill(&mut self, from: &TcpStream, most: u64) -> io::Result<usize> {
        let most = usize::try_from(most).unwrap_or(PIPE_SIZE).min(PIPE_SIZE);
        let moved = from.try_io(Interest::READABLE, || {
            Ok(splice(from, None, &self.write, None, most, FLAGS)?)
        })?;
        self.held += moved;
        Ok(moved)
    }

    /// Moves as much into the socket as it accepts; 0 if it accepts nothing.
    ///
    /// # Errors
    ///
    /// An error of the system.
    pub(crate) fn drain(&mut self, to: &TcpStream) -> io::Result<usize> {
        let held = self.held;
        let moved =
            to.try_io(Interest::WRITABLE, || Ok(splice(&self.read, None, to, None, held, FLAGS)?));
        match moved {
            // The pipe had data, and none was moved.
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(moved) => {
                self.held -= moved;
                Ok(moved)
            }
            Err(error) if socket::is_retry(&error) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Copies what is in the pipe.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let (mut bytes, mut at) = (vec![0; self.held], 0);
        while let Some(rest @ [_, ..]) = bytes.get_mut(at..)
            && let Ok(read @ 1..) = retry_on_intr(|| rustix::io::read(&self.read, &mut *rest))
        {
            at += read;
        }
        debug_assert!(at == self.held, "a pipe has what was moved into it");
        bytes
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.live.set(self.live.get() - 1);
    }
}

/// Whether the error comes from the pipe and not from the socket. Then data can be copied instead.
pub(crate) fn is_unavailable(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(code, Some(Errno::PERM | Errno::INVAL | Errno::NOSYS | Errno::NOMEM))
}

fn make() -> io::Result<(OwnedFd, OwnedFd)> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // With a small pipe, splicing costs more than copying.
    fcntl_setpipe_size(&write, PIPE_SIZE)?;
    Ok((read, write))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_are_lent_and_few() {
        let mut pipes = Pipes::new();
        let mut lent: Vec<_> = std::iter::from_fn(|| pipes.take()).collect();
        assert_eq!(lent.len(), MAX_PIPES);
        let one = lent.pop().unwrap();
        pipes.give_back(one);
        assert!(pipes.take().is_some(), "it was given back, and closed now");
        let mut full = pipes.take().expect("there is room for another");
        full.held = 1;
        pipes.give_back(full);
        assert!(pipes.idle.is_empty(), "what holds bytes is nobody else's");
        drop(lent);
        assert_eq!(pipes.live.get(), 0);
    }

    #[test]
    fn after_a_refusal_nobody_asks_for_a_while() {
        thread_local!(static ASKED: Cell<u32> = const { Cell::new(0) });
        let refuse = || {
            ASKED.set(ASKED.get() + 1);
            Err(io::Error::from(Errno::MFILE))
        };
        let mut pipes = Pipes { make: refuse, ..Pipes::new() };
        assert!(pipes.take().is_none() && pipes.take().is_none());
        assert_eq!(ASKED.get(), 1);
        pipes.forgive();
        pipes.make = make;
        assert!(pipes.take().is_some());
    }
}
