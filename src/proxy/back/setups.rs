//! Requests that set up a session, such as HELLO, AUTH and SELECT.
//!
//! Redis executes them on a connection that no other client uses meanwhile, so it decides about every login. The
//! session state records what they change. Afterwards the connection serves the next client, after a RESET. If the
//! last client comes again before that, the connection is as this client left it.
//!
//! One connection of each login is not reset. Redis serves it also after the password has changed, and a client that shares
//! connections takes it over when it needs its own.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

use super::contact::{self, RESET, refusal};
use super::replay::{self, Failed};
use super::wire::{Queue, Wire};
use crate::proxy::front::Guest;
use crate::proxy::ledger::Ledger;
use crate::proxy::socket;
use crate::proxy::worker::Worker;

/// Maximum number of such connections of a worker. Most clients need one for less than a millisecond.
const MOST: usize = 16;
/// After this time without a reply, a connection no longer counts for that limit. A module can take seconds to check a login.
const SLOW: Duration = Duration::from_millis(250);

/// Requests, and the number of their replies.
pub(super) type Requests = (Zeroizing<Vec<u8>>, u32);

/// The connections for this.
pub(in crate::proxy) struct Setups {
    turns: Semaphore,
    free: RefCell<VecDeque<Free>>,
}

struct Free {
    stream: TcpStream,
    generation: u64,
    /// The client that used it last.
    last: Weak<Guest>,
    /// The requests that set up its login, database and protocol version.
    common: Requests,
    /// The requests that remove the names that this client gave it.
    unname: Requests,
}

impl Default for Setups {
    fn default() -> Setups {
        Setups { turns: Semaphore::new(MOST), free: RefCell::default() }
    }
}

impl Setups {
    /// Keeps the connection of [`Guest::has_set_up`] for other clients: only this client's setup was executed on it since it was
    /// like a new one.
    pub(in crate::proxy) fn keep(
        &self,
        stream: TcpStream,
        generation: u64,
        guest: &Rc<Guest>,
        ledger: &Ledger,
    ) {
        let (last, common, unname) = (Rc::downgrade(guest), ledger.common(), ledger.unname());
        let mut free = self.free.borrow_mut();
        free.push_back(Free { stream, generation, last, common, unname });
        if free.len() > MOST {
            let at = surplus(&free).unwrap_or_default();
            free.remove(at);
        }
    }

    /// The connection that this client used last, if no other one has used it since.
    pub(in crate::proxy) fn take_back(
        &self,
        generation: u64,
        guest: &Rc<Guest>,
    ) -> Option<TcpStream> {
        let is_last = |free: &Free| std::ptr::eq(free.last.as_ptr(), Rc::as_ptr(guest));
        self.take(generation, |all| all.iter().position(is_last)).map(|free| free.stream)
    }

    /// A connection with the login, database and protocol version of this session, and the requests that remove the names
    /// that another client gave it.
    pub(super) fn take_over(
        &self,
        generation: u64,
        ledger: &Ledger,
    ) -> Option<(TcpStream, Requests)> {
        let common = ledger.common();
        let free =
            self.take(generation, |all| all.iter().position(|free| free.common == common))?;
        Some((free.stream, free.unname))
    }

    fn take(
        &self,
        generation: u64,
        choose: impl Fn(&VecDeque<Free>) -> Option<usize>,
    ) -> Option<Free> {
        let mut free = self.free.borrow_mut();
        free.retain(|free| free.generation == generation && socket::is_quiet(&free.stream));
        let at = choose(&free)?;
        free.remove(at)
    }

    /// A connection that is as if this client alone had used it.
    async fn connection(
        &self,
        worker: &Rc<Worker>,
        generation: u64,
        guest: &Rc<Guest>,
    ) -> Result<TcpStream, Failed> {
        if let Some(stream) = self.take_back(generation, guest) {
            return Ok(stream);
        }
        let (settings, replies) = guest.settings();
        if let Some(Free { stream, unname: (unname, count), .. }) = self.take(generation, surplus) {
            // RESET keeps the name of the library.
            let clean = [&unname[..], RESET.0].concat();
            let cleaned = replay::ask(&stream, worker, generation, (&clean, count + RESET.1));
            if cleaned.await.is_ok() {
                replay::ask(&stream, worker, generation, (&settings, replies)).await?;
                return Ok(stream);
            }
        }
        contact::open(worker, generation, (&settings, replies)).await
    }
}

/// Sends the client's piece, which sets up its session.
pub(super) fn send(worker: &Rc<Worker>, generation: u64, guest: Rc<Guest>) {
    let worker = worker.clone();
    tokio::task::spawn_local(async move {
        let (setups, since) = (&worker.pool.setups, Instant::now());
        // The semaphore is never closed, so this cannot fail.
        let turn = setups.turns.acquire().await;
        let connect = async || setups.connection(&worker, generation, &guest).await;
        let stream = match contact::insist(&worker, since, connect).await {
            Ok(stream) => stream,
            Err(failed) => return guest.is_refused(refusal(&failed)),
        };
        let queue = Queue::default();
        queue.send(guest.clone());
        let mut served = pin!(Wire::new(&queue, &worker, generation, stream).run_once());
        let in_time = timeout(SLOW, &mut served).await;
        drop(turn);
        // There must be no await between the last reply and the end: the session decides about the connection when it
        // has read the replies.
        let stream = match in_time {
            Ok(stream) => stream,
            Err(_) => served.await,
        };
        if let Some(stream) = stream {
            guest.has_set_up(stream);
        }
    });
}

/// The oldest connection that is not the only one with its login.
fn surplus(all: &VecDeque<Free>) -> Option<usize> {
    let same = |free: &Free| all.iter().filter(|other| other.common == free.common).count();
    all.iter().position(|free| same(free) > 1)
}
