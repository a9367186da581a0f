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

use confirm::MarkerWaiters;
use hive_election::Route;
use hive_net::Listener;
use hold::WorkerHold;
use listing::ListingState;
pub(super) use listing::list_while_waiting;
use relays::TaskTable;
pub(super) use relays::{BlockedOn, TaskFlag};
pub(super) use seat::{ClientIntake, ClientSlot};
use tokio::net::TcpStream;
use tokio::runtime::{self, LocalOptions};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::back::UpstreamState;
use crate::copies::UnconfirmedBytes;
use crate::desk::{ProxyShared, WorkerCounters, WorkerHandle, WorkerJob};
use crate::front::accept::ListenerSet;
use crate::front::recent::RetryBuffer;
use crate::front::send_errors_and_close;
use crate::front::splice::PipePool;
use crate::ledger::SessionState;
use crate::requests::LatencySampler;
use crate::route::ActiveRoute;
use crate::{back, ledger};

/// Buffer size: the most that one receive and one send move.
const IO_BUFFER_BYTES: usize = 64 * 1024;
/// Limit on the bytes of incomplete requests that the sessions of a worker hold back. Above it they
/// forward what they have, so that clients that never finish a request cannot exhaust the memory.
const MAX_PARTIAL_BYTES_PER_WORKER: usize = 4 * 1024 * 1024;
/// How long an old master has for outstanding replies after a switchover. And any master after the client has closed,
/// and to close by itself, as it does at the end of TLS. Then it learns that the client has closed.
pub(super) const LATE_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// How often half-closed sessions are checked for progress.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the thread of worker `index`. With an `entry` it also accepts clients.
///
/// # Errors
///
/// An error of the system about the thread, the runtime or the listeners.
pub(super) fn spawn_worker(
    shared: Arc<ProxyShared>,
    index: usize,
    inbox: mpsc::UnboundedReceiver<WorkerJob>,
    listener_set: Option<ListenerSet>,
) -> io::Result<JoinHandle<()>> {
    let (started_tx, started_rx) = std::sync::mpsc::sync_channel(1);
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
                Err(error) => return drop(started_tx.send(Err(error))),
            };
            runtime.block_on(async {
                match listener_set.map(ListenerSet::register).transpose() {
                    Ok(listener_set) => {
                        let _ = started_tx.send(Ok(()));
                        run_worker(shared, index, inbox, listener_set).await;
                    }
                    Err(error) => drop(started_tx.send(Err(error))),
                }
            });
            // Dropping the runtime drops all sessions and resets their connections.
        })?;
    started_rx.recv().unwrap_or_else(|_| Err(io::Error::other("the thread ended")))?;
    Ok(thread)
}

async fn run_worker(
    shared: Arc<ProxyShared>,
    index: usize,
    mut inbox: mpsc::UnboundedReceiver<WorkerJob>,
    listener_set: Option<ListenerSet<Listener>>,
) {
    let stop = shared.stop.clone();
    let worker = Rc::new(Worker::new(shared, index));
    let control = worker.clone();
    tokio::task::spawn_local(async move {
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        // While the process was stopped it did not watch its clients: do not catch up on missed
        // ticks.
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = control.handle().wake.notified() => control.handle_wakeup(),
                () = control.wait_for_hold_ack_deadline() => control.ack_pending_hold(),
                () = control.wait_for_long_hold() => control.handle_long_hold(),
                () = control.handle().confirm_notify.notified() => control.wake_confirmed(),
                () = control.wait_for_recheck() => control.wake_marker_waiters(),
                () = tokio::task::yield_now(), if control.tasks.borrow().is_waking() => {
                    control.tasks.borrow_mut().wake_next_batch();
                }
                _ = sweep.tick() => control.sweep(),
            }
        }
    });
    let [direct_intake, redirected_intake] = [false, true].map(|redirected_intake| {
        let worker = worker.clone();
        Rc::new(ClientIntake { worker, redirected: redirected_intake })
    });
    if let Some(listener_set) = listener_set {
        listener_set.start_accepting(&direct_intake);
    }
    tokio::task::spawn_local(async move {
        while let Some(job) = inbox.recv().await {
            match job {
                WorkerJob::Serve { client, redirected } => {
                    let intake = if redirected { &redirected_intake } else { &direct_intake };
                    intake.start_session(TcpStream::from_std(client));
                }
                WorkerJob::Reject(client) => worker.reject_client(client),
                WorkerJob::ListClients(request) => {
                    drop(tokio::task::spawn_local(worker.clone().list_clients(request)))
                }
                WorkerJob::Accept(listener_set) => match listener_set.register() {
                    Ok(listener_set) => listener_set.start_accepting(&direct_intake),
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
async fn sleep_until_or_forever(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// The state of a worker's thread.
pub(super) struct Worker {
    shared: Arc<ProxyShared>,
    index: usize,
    pub(super) route_tx: watch::Sender<RouteSnapshot>,
    /// All small pieces of data go through this buffer, so that an idle session needs none.
    pub(super) buffer: RefCell<Box<[u8]>>,
    /// Pipes for large values.
    pub(super) pipes: RefCell<PipePool>,
    /// Recent requests, which can be sent again.
    pub(super) retry_buffer: RefCell<RetryBuffer>,
    /// Connections to the master.
    pub(super) upstream: UpstreamState,
    /// Selects the requests that are timed.
    pub(super) latency_sampler: LatencySampler,
    /// The sessions that run, and what they wait for.
    pub(super) tasks: RefCell<TaskTable>,
    /// A client without a master waits for the gate.
    gate_awaited: Cell<bool>,
    sweep_count: Cell<u8>,
    hold: WorkerHold,
    listing: ListingState,
    /// Sessions whose replies wait for copies.
    marker_waiters: MarkerWaiters,
    /// The bytes of these.
    pub(super) unconfirmed_bytes: UnconfirmedBytes,
    /// Bytes that sessions hold back.
    partial_bytes: Cell<usize>,
    /// Sessions end as soon as they have no open requests.
    draining: Cell<bool>,
}

/// The state that sessions without a master watch.
#[derive(Clone)]
pub(super) struct RouteSnapshot {
    /// The route this worker has confirmed.
    pub(super) active: Arc<ActiveRoute>,
    /// The number of the running probe while the master refuses connections, otherwise 0.
    pub(super) probe_id: u32,
}

impl Worker {
    fn new(shared: Arc<ProxyShared>, index: usize) -> Worker {
        let (_, active) = shared.routes.latest();
        Worker {
            shared,
            index,
            route_tx: watch::Sender::new(RouteSnapshot { active, probe_id: 0 }),
            buffer: RefCell::new(vec![0; IO_BUFFER_BYTES].into_boxed_slice()),
            pipes: RefCell::new(PipePool::new()),
            retry_buffer: RefCell::new(RetryBuffer::new()),
            upstream: UpstreamState::default(),
            latency_sampler: LatencySampler::default(),
            tasks: RefCell::default(),
            gate_awaited: Cell::new(false),
            sweep_count: Cell::new(0),
            hold: WorkerHold::default(),
            listing: ListingState::default(),
            marker_waiters: MarkerWaiters::default(),
            unconfirmed_bytes: UnconfirmedBytes::default(),
            partial_bytes: Cell::new(0),
            draining: Cell::new(false),
        }
    }

    pub(super) fn shared(&self) -> &ProxyShared {
        &self.shared
    }

    /// Subscribes to the route and the state of its master.
    pub(super) fn watch_route(&self) -> watch::Receiver<RouteSnapshot> {
        self.route_tx.subscribe()
    }

    pub(super) fn counters(&self) -> &WorkerCounters {
        &self.handle().counters
    }

    /// Updates the number of bytes that a session holds back.
    pub(super) fn update_partial_bytes(&self, before: u32, after: u32) {
        let others = self.partial_bytes.get().saturating_sub(before as usize);
        self.partial_bytes.set(others + after as usize);
    }

    /// Whether sessions hold back more bytes than allowed.
    pub(super) fn is_low_on_memory(&self) -> bool {
        self.partial_bytes.get() > MAX_PARTIAL_BYTES_PER_WORKER
    }

    /// The time in milliseconds, as the session states use it.
    pub(super) fn now_millis(&self) -> u64 {
        self.shared.settings.origin.elapsed().as_millis() as u64
    }

    /// Handles a wake-up from another thread: a new route, a touch of the gate, other possible next
    /// masters, the start of a shutdown, or several of them.
    fn handle_wakeup(&self) {
        let (sequence, active) = self.shared.routes.latest();
        let old = self.route_tx.borrow().active.clone();
        let master_changed = old.generation != active.generation;
        let held = matches!(active.route, Route::Held { .. });
        // From now on every relay of an older generation notices before its next write that it is
        // outdated. If clients are held, no relay forwards a new request.
        self.ack_route(sequence, held && !master_changed);
        if !Arc::ptr_eq(&old, &active) {
            if master_changed || !held {
                self.tasks.borrow_mut().wake_blocked(BlockedOn::Hold);
            }
            self.route_tx.send_replace(RouteSnapshot { active, probe_id: 0 });
            if master_changed {
                self.upstream.handle_master_change();
                self.tasks.borrow_mut().start_waking_all();
            }
        }
        match self.handle().evict_one_in.swap(0, Ordering::SeqCst) {
            0 => {}
            one_in => self.tasks.borrow_mut().evict_redirected_readers(one_in),
        }
        back::refresh_successors(self);
        self.wake_gate_waiters();
        let draining = self.shared.draining.load(Ordering::SeqCst);
        if self.draining.replace(draining) != draining {
            self.route_tx.send_modify(|_| {});
            self.tasks.borrow_mut().start_waking_all();
        }
    }

    /// Whether this node stops: sessions are closed as soon as they have no open requests.
    pub(super) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Gives every session a turn, a few at a time.
    pub(super) fn wake_all(&self) {
        self.tasks.borrow_mut().start_waking_all();
        self.handle().wake.notify_one();
    }

    /// Remembers the texts of the scripts in these requests, because other masters may lack them.
    pub(super) fn cache_scripts(&self, sent: &[u8], state: &mut SessionState) {
        for text in ledger::script_texts(sent) {
            if let Some(sha) = self.shared.scripts.insert(&text) {
                state.record_eval_script(sha);
            }
        }
    }

    /// The client of the relay in `slot` has closed: wakes the relay when the time for the last
    /// replies is over.
    pub(super) fn start_late_reply_timer(self: &Rc<Worker>, task_id: u32) {
        let worker = self.clone();
        tokio::task::spawn_local(async move {
            tokio::time::sleep(LATE_REPLY_TIMEOUT).await;
            worker.tasks.borrow_mut().set_flag_and_wake(task_id, TaskFlag::LateReplyTimeout, true);
        });
    }

    /// Number of past checks of half-closed relays.
    pub(super) fn sweep_count(&self) -> u8 {
        self.sweep_count.get()
    }

    fn sweep(&self) {
        self.pipes.borrow_mut().enable();
        self.sweep_count.set(self.sweep_count.get().wrapping_add(1));
        self.tasks.borrow().wake_half_closed();
    }

    fn reject_client(self: &Rc<Worker>, client: std::net::TcpStream) {
        let worker = self.clone();
        tokio::task::spawn_local(async move {
            if let Ok(client) = TcpStream::from_std(client) {
                send_errors_and_close(&client, &worker, "-ERR max number of clients reached\r\n")
                    .await;
            }
            worker.shared.counters.rejecting.fetch_sub(1, Ordering::Relaxed);
        });
    }

    pub(super) fn handle(&self) -> &WorkerHandle {
        // The index was assigned when these values were created, so it is always valid.
        &self.shared.workers[self.index]
    }
}
