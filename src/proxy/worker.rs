//! A worker: one thread with one runtime, and the state that its sessions share.

mod confirm;
mod hold;
mod listing;
mod relays;
mod seat;
mod stall;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use confirm::Awaiting;
use hive_election::Route;
use hive_net::Listener;
use hold::Replies;
use listing::Lists;
pub(super) use listing::describing;
use relays::Relays;
pub(super) use relays::{Flag, Wait};
pub(super) use seat::{Door, Seat};
use tokio::net::TcpStream;
use tokio::runtime::{self, LocalOptions};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::back::Back;
use crate::copies::Held;
use crate::desk::{Desk, Job, Shared, Tally};
use crate::front::accept::Entry;
use crate::front::dismiss;
use crate::front::recent::Recent;
use crate::front::splice::Pipes;
use crate::ledger::Ledger;
use crate::requests::Timer;
use crate::route::Current;
use crate::{back, ledger};

/// Buffer size: the most that one receive and one send move.
const BUFFER: usize = 64 * 1024;
/// Limit on the bytes of incomplete requests that the sessions of a worker hold back. Above it they
/// forward what they have, so that clients that never finish a request cannot exhaust the memory.
const WAITING: usize = 4 * 1024 * 1024;
/// How long an old master has for outstanding replies after a switchover. And any master after the client has closed,
/// and to close by itself, as it does at the end of TLS. Then it learns that the client has closed.
pub(super) const LAST_REPLIES: Duration = Duration::from_millis(500);
/// How often half-closed sessions are checked for progress.
const SWEEP: Duration = Duration::from_secs(10);

/// Starts the thread of worker `index`. With an `entry` it also accepts clients.
///
/// # Errors
///
/// An error of the system about the thread, the runtime or the listeners.
pub(super) fn spawn(
    shared: Arc<Shared>,
    index: usize,
    inbox: mpsc::UnboundedReceiver<Job>,
    entry: Option<Entry>,
) -> io::Result<JoinHandle<()>> {
    let (report, started) = std::sync::mpsc::sync_channel(1);
    let thread =
        std::thread::Builder::new().name(format!("hive-proxy-{index}")).spawn(move || {
            // Tasks that other threads wake run first, so that a new route waits for one task at
            // most.
            let runtime = runtime::Builder::new_current_thread()
                .enable_all()
                .global_queue_interval(1)
                .build_local(LocalOptions::default());
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(report.send(Err(error))),
            };
            runtime.block_on(async {
                match entry.map(Entry::watched).transpose() {
                    Ok(entry) => {
                        let _ = report.send(Ok(()));
                        run(shared, index, inbox, entry).await;
                    }
                    Err(error) => drop(report.send(Err(error))),
                }
            });
            // Dropping the runtime drops all sessions and resets their connections.
        })?;
    started.recv().unwrap_or_else(|_| Err(io::Error::other("the thread ended")))?;
    Ok(thread)
}

async fn run(
    shared: Arc<Shared>,
    index: usize,
    mut inbox: mpsc::UnboundedReceiver<Job>,
    entry: Option<Entry<Listener>>,
) {
    let stop = shared.stop.clone();
    let worker = Rc::new(Worker::new(shared, index));
    let control = worker.clone();
    tokio::task::spawn_local(async move {
        let mut sweep = tokio::time::interval(SWEEP);
        // While the process was stopped it did not watch its clients: do not catch up on missed
        // ticks.
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = control.desk().bell.notified() => control.attend(),
                () = control.overdue() => control.settled(),
                () = control.becomes_long() => control.notify_held(),
                () = control.desk().confirms.notified() => control.wake_confirmed(),
                () = control.look_time() => control.wake_awaiting(),
                () = tokio::task::yield_now(), if control.relays.borrow().is_waking() => {
                    control.relays.borrow_mut().wake_some();
                }
                _ = sweep.tick() => control.sweep(),
            }
        }
    });
    let [own, visitors] = [false, true].map(|visitors| {
        let worker = worker.clone();
        Rc::new(Door { worker, visitors })
    });
    if let Some(entry) = entry {
        entry.open(&own);
    }
    tokio::task::spawn_local(async move {
        while let Some(job) = inbox.recv().await {
            match job {
                Job::Serve { client, visitor } => {
                    let door = if visitor { &visitors } else { &own };
                    door.admit(TcpStream::from_std(client));
                }
                Job::TurnAway(client) => worker.turn_away(client),
                Job::List(ask) => drop(tokio::task::spawn_local(worker.clone().list(ask))),
                Job::Accept(entry) => match entry.watched() {
                    Ok(entry) => entry.open(&own),
                    Err(error) => tracing::warn!(
                        event = "reopen_failed", %error,
                        "this node is needed again, but cannot accept new clients"
                    ),
                },
            }
        }
    });
    stop.cancelled().await;
}

/// Returns at this time; never if there is none.
async fn reached(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// The state of a worker's thread.
pub(super) struct Worker {
    shared: Arc<Shared>,
    index: usize,
    pub(super) view: watch::Sender<View>,
    /// All small pieces of data go through this buffer, so that an idle session needs none.
    pub(super) buffer: RefCell<Box<[u8]>>,
    /// Pipes for large values.
    pub(super) pipes: RefCell<Pipes>,
    /// Recent requests, which can be sent again.
    pub(super) recent: RefCell<Recent>,
    /// Connections to the master.
    pub(super) back: Back,
    /// Selects the requests that are timed.
    pub(super) timer: Timer,
    /// The sessions that run, and what they wait for.
    pub(super) relays: RefCell<Relays>,
    /// A client without a master waits for the gate.
    gate_awaited: Cell<bool>,
    sweeps: Cell<u8>,
    replies: Replies,
    lists: Lists,
    /// Sessions whose replies wait for copies.
    awaiting: Awaiting,
    /// The bytes of these.
    pub(super) held: Held,
    /// Bytes that sessions hold back.
    waiting: Cell<usize>,
    /// Sessions end as soon as they have no open requests.
    draining: Cell<bool>,
}

/// The state that sessions without a master watch.
#[derive(Clone)]
pub(super) struct View {
    /// The route this worker has confirmed.
    pub(super) current: Arc<Current>,
    /// The number of the running probe while the master refuses connections, otherwise 0.
    pub(super) probe: u32,
}

impl Worker {
    fn new(shared: Arc<Shared>, index: usize) -> Worker {
        let (_, current) = shared.routes.newest();
        Worker {
            shared,
            index,
            view: watch::Sender::new(View { current, probe: 0 }),
            buffer: RefCell::new(vec![0; BUFFER].into_boxed_slice()),
            pipes: RefCell::new(Pipes::new()),
            recent: RefCell::new(Recent::new()),
            back: Back::default(),
            timer: Timer::default(),
            relays: RefCell::default(),
            gate_awaited: Cell::new(false),
            sweeps: Cell::new(0),
            replies: Replies::default(),
            lists: Lists::default(),
            awaiting: Awaiting::default(),
            held: Held::default(),
            waiting: Cell::new(0),
            draining: Cell::new(false),
        }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Subscribes to the route and the state of its master.
    pub(super) fn view(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    pub(super) fn tally(&self) -> &Tally {
        &self.desk().tally
    }

    /// Updates the number of bytes that a session holds back.
    pub(super) fn count_waiting(&self, before: u32, now: u32) {
        let others = self.waiting.get().saturating_sub(before as usize);
        self.waiting.set(others + now as usize);
    }

    /// Whether sessions hold back more bytes than allowed.
    pub(super) fn is_short(&self) -> bool {
        self.waiting.get() > WAITING
    }

    /// The time in milliseconds, as the session states use it.
    pub(super) fn millis(&self) -> u64 {
        self.shared.settings.origin.elapsed().as_millis() as u64
    }

    /// Handles a wake-up from another thread: a new route, a touch of the gate, other possible next
    /// masters, the start of a shutdown, or several of them.
    fn attend(&self) {
        let (count, current) = self.shared.routes.newest();
        let old = self.view.borrow().current.clone();
        let cut = old.generation != current.generation;
        let held = matches!(current.route, Route::Held { .. });
        // From now on every relay of an older generation notices before its next write that it is
        // outdated. If clients are held, no relay forwards a new request.
        self.confirm(count, held && !cut);
        if !Arc::ptr_eq(&old, &current) {
            if cut || !held {
                self.relays.borrow_mut().wake_parked(Wait::Hold);
            }
            self.view.send_replace(View { current, probe: 0 });
            if cut {
                self.back.outdated();
                self.relays.borrow_mut().begin_waking();
            }
        }
        match self.desk().send_home.swap(0, Ordering::SeqCst) {
            0 => {}
            one_in => self.relays.borrow_mut().send_home(one_in),
        }
        back::follow_successors(self);
        self.unstall();
        let draining = self.shared.draining.load(Ordering::SeqCst);
        if self.draining.replace(draining) != draining {
            self.view.send_modify(|_| {});
            self.relays.borrow_mut().begin_waking();
        }
    }

    /// Whether this node stops: sessions are closed as soon as they have no open requests.
    pub(super) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Gives every session a turn, a few at a time.
    pub(super) fn wake_all(&self) {
        self.relays.borrow_mut().begin_waking();
        self.desk().bell.notify_one();
    }

    /// Remembers the texts of the scripts in these requests, because other masters may lack them.
    pub(super) fn learn(&self, sent: &[u8], ledger: &mut Ledger) {
        for text in ledger::texts(sent) {
            if let Some(sha) = self.shared.scripts.offer(&text) {
                ledger.note_text(sha);
            }
        }
    }

    /// The client of the relay in `slot` has closed: wakes the relay when the time for the last
    /// replies is over.
    pub(super) fn wait_for_last_replies(self: &Rc<Worker>, slot: u32) {
        let worker = self.clone();
        tokio::task::spawn_local(async move {
            tokio::time::sleep(LAST_REPLIES).await;
            worker.relays.borrow_mut().wake_with(slot, Flag::Late, true);
        });
    }

    /// Number of past checks of half-closed relays.
    pub(super) fn sweeps(&self) -> u8 {
        self.sweeps.get()
    }

    fn sweep(&self) {
        self.pipes.borrow_mut().forgive();
        self.sweeps.set(self.sweeps.get().wrapping_add(1));
        self.relays.borrow().wake_half_closed();
    }

    fn turn_away(self: &Rc<Worker>, client: std::net::TcpStream) {
        let worker = self.clone();
        tokio::task::spawn_local(async move {
            if let Ok(client) = TcpStream::from_std(client) {
                dismiss(&client, &worker, "-ERR max number of clients reached\r\n").await;
            }
            worker.shared.tally.turned_away.fetch_sub(1, Ordering::Relaxed);
        });
    }

    pub(super) fn desk(&self) -> &Desk {
        // The index was assigned when these values were created, so it is always valid.
        &self.shared.desks[self.index]
    }
}
