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

use super::wire::{Queue, Wire};
use crate::back::talk::RESET;
use crate::back::{Failed, Master};
use crate::front::Guest;
use crate::ledger::{Ledger, Setup, Why};
use crate::socket;

/// Maximum number of such connections of a worker. Most clients need one for less than a millisecond.
const MOST: usize = 16;
/// After this time without a reply, a connection no longer counts for that limit. A module can take seconds to check a login.
const SLOW: Duration = Duration::from_millis(250);

/// The connections for this.
pub(super) struct Setups {
    turns: Semaphore,
    free: RefCell<VecDeque<Free>>,
}

struct Free {
    stream: TcpStream,
    generation: u64,
    /// The client that used it last.
    last: Weak<Guest>,
    /// The requests that set up its login, database and protocol version.
    common: Setup,
    /// The requests that remove the names that this client gave it.
    unname: Setup,
}

impl Default for Setups {
    fn default() -> Setups {
        Setups { turns: Semaphore::new(MOST), free: RefCell::default() }
    }
}

impl Setups {
    /// Keeps the connection of [`Guest::has_set_up`] for other clients: only this client's setup was executed on it since it was
    /// like a new one.
    pub(super) fn keep(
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
    pub(super) fn take_back(&self, generation: u64, guest: &Rc<Guest>) -> Option<TcpStream> {
        let is_last = |free: &Free| std::ptr::eq(free.last.as_ptr(), Rc::as_ptr(guest));
        self.take(generation, |all| all.iter().position(is_last)).map(|free| free.stream)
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
    async fn connection(&self, master: Master<'_>, guest: &Rc<Guest>) -> Result<TcpStream, Failed> {
        if let Some(stream) = self.take_back(master.generation, guest) {
            return Ok(stream);
        }
        let (settings, replies) = guest.settings();
        if let Some(Free { stream, unname, .. }) = self.take(master.generation, surplus) {
            // RESET keeps the name of the library.
            let clean = [&unname.0[..], RESET.0].concat();
            if master.ask(&stream, (&clean, unname.1 + RESET.1)).await.is_ok() {
                master.ask(&stream, (&settings, replies)).await?;
                return Ok(stream);
            }
        }
        master.open((&settings, replies)).await
    }
}

/// A new connection for this session has failed. If Redis refuses a login that it has accepted before, the password has
/// changed, and the session takes over a connection that is logged in. While a script blocks Redis, the names of the session
/// are refused there, and it continues without them.
pub(crate) async fn take_over(
    master: Master<'_>,
    ledger: &Ledger,
    failed: Failed,
) -> Result<TcpStream, Failed> {
    let is_refused = matches!(failed, Failed::Denied | Failed::Busy | Failed::Cut(Why::Refused));
    // Without a login there may be a password by now, which the client does not know.
    if !is_refused || !ledger.has_login() {
        return Err(failed);
    }
    let (common, names) = (ledger.common(), ledger.names());
    let same = |all: &VecDeque<Free>| all.iter().position(|free| free.common == common);
    let Free { stream, unname, .. } =
        master.pool().setups.take(master.generation, same).ok_or(failed)?;
    let rename = [&unname.0[..], &names.0].concat();
    master.talk(&stream).forgiving().ask((&rename, unname.1 + names.1)).await?;
    Ok(stream)
}

/// Sends the client's piece, which sets up its session, on a connection that no other client uses meanwhile.
pub(super) fn send(master: Master<'_>, guest: Rc<Guest>) {
    let (worker, generation) = (master.worker.clone(), master.generation);
    tokio::task::spawn_local(async move {
        let master = Master::new(&worker, generation);
        let (setups, since) = (&master.pool().setups, Instant::now());
        // The semaphore is never closed, so this cannot fail.
        let turn = setups.turns.acquire().await;
        let connect = async || setups.connection(master, &guest).await;
        let stream = match master.insist(since, connect).await {
            Ok(stream) => stream,
            Err(failed) => return guest.is_refused(failed),
        };
        let queue = Queue::default();
        queue.send(guest.clone());
        let mut served = pin!(Wire::new(&queue, master, stream).run_once());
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
