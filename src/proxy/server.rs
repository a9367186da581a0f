//! The threads of the proxy: starts each worker, accepts clients, and hands each client to the
//! least loaded worker.
//!
//! The first worker accepts the clients of all workers, besides running its own sessions. So a
//! client that is assigned to this worker wakes no other thread. With a listener for each worker
//! (`SO_REUSEPORT`), long-lived connections would spread unevenly, and closing a listener would
//! drop the connections in its queue.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use hive_net::Listener;
use tokio::net::TcpStream;
use tokio::runtime;
use tokio::runtime::LocalOptions;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio_util::sync::CancellationToken;

use crate::session::{ClientIntake, send_errors_and_close};
use crate::socket::ListenerSet;
use crate::upstream::{ConnectionPool, UpstreamState};
use crate::worker::{ProxyShared, Worker, WorkerJob};

/// Limit on the connections that are accepted from the queue of a listener that is being closed, so
/// that a stream of new clients cannot keep it open.
const MAX_ACCEPTS_ON_CLOSE: usize = 4096;

/// Starts the thread of worker `index`, and waits until it runs. With a `listener_set` the worker
/// also accepts clients.
pub(crate) fn spawn_worker(
    shared: Arc<ProxyShared>,
    index: usize,
    inbox: mpsc::UnboundedReceiver<WorkerJob>,
    listener_set: Option<ListenerSet>,
) -> io::Result<JoinHandle<()>> {
    let (started_tx, started_rx) = std::sync::mpsc::sync_channel(1);
    let thread =
        std::thread::Builder::new().name(format!("hive-proxy-{index}")).spawn(move || {
            // `global_queue_interval(1)` runs tasks that other threads wake first, so that a new
            // route waits for one task at most.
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
    inbox: mpsc::UnboundedReceiver<WorkerJob>,
    listener_set: Option<ListenerSet<Listener>>,
) {
    let stop = shared.stop.clone();
    let worker = Rc::new(Worker::new(shared, index));
    let upstream = Rc::new(UpstreamState::new(worker.clone()));
    let pool = Rc::new(ConnectionPool::new(upstream.clone()));
    let [direct, redirected] = [false, true].map(|redirected| {
        let (worker, upstream, pool) = (worker.clone(), upstream.clone(), pool.clone());
        Rc::new(ClientIntake { worker, upstream, pool, redirected, last_disconnect: None.into() })
    });
    spawn_local(worker.run_events(move |master_changed| {
        if master_changed {
            pool.handle_master_change();
        }
        upstream.refresh_successors();
    }));
    if let Some(listener_set) = listener_set {
        start_accepting(listener_set, &direct);
    }
    spawn_local(run_inbox(inbox, direct, redirected));
    stop.cancelled().await;
}

/// Does the jobs that other threads send to this worker.
async fn run_inbox(
    mut inbox: mpsc::UnboundedReceiver<WorkerJob>,
    direct_intake: Rc<ClientIntake>,
    redirected_intake: Rc<ClientIntake>,
) {
    let worker = &direct_intake.worker;
    while let Some(job) = inbox.recv().await {
        match job {
            WorkerJob::Serve { client, redirected } => {
                let intake = if redirected { &redirected_intake } else { &direct_intake };
                intake.start_session(TcpStream::from_std(client));
            }
            WorkerJob::Reject(client) => drop(spawn_local(send_rejection(client, worker.clone()))),
            WorkerJob::ListClients(request) => {
                drop(spawn_local(worker.clone().list_clients(request)))
            }
            WorkerJob::Accept(listener_set) => match listener_set.register() {
                Ok(listener_set) => start_accepting(listener_set, &direct_intake),
                Err(error) => tracing::warn!(
                    event = "reopen_failed", %error,
                    "this node is needed again, but cannot accept new clients"
                ),
            },
        }
    }
}

fn start_accepting(listener_set: ListenerSet<Listener>, intake: &Rc<ClientIntake>) {
    let ListenerSet { listeners, stop, closed } = listener_set;
    for listener in listeners {
        let (intake, stop, closed) = (intake.clone(), stop.clone(), closed.clone());
        spawn_local(async move {
            accept_loop(listener, &intake, &stop).await;
            drop(closed);
        });
    }
}

async fn accept_loop(mut listener: Listener, intake: &Rc<ClientIntake>, stop: &CancellationToken) {
    while let Some((client, _)) = stop.run_until_cancelled(listener.accept()).await {
        handle_accepted(client, intake);
    }
    // Closing the listener would reset the connections in its queue, so they are accepted first.
    let Ok(listener) = listener.into_std() else { return };
    for _ in 0..MAX_ACCEPTS_ON_CLOSE {
        match listener.accept() {
            Ok((client, _)) if client.set_nonblocking(true).is_ok() => {
                if let Ok(client) = TcpStream::from_std(client) {
                    handle_accepted(client, intake);
                }
            }
            Ok(_) => {}
            Err(_) => return,
        }
    }
}

/// Serves a new client on this thread if this worker is the least loaded one. Otherwise sends the
/// client to that worker.
fn handle_accepted(client: TcpStream, intake: &Rc<ClientIntake>) {
    let (shared, handle) = (&*intake.worker.shared, intake.worker.handle());
    shared.counters.accepted.fetch_add(1, Ordering::Relaxed);
    let is_least_loaded =
        shared.least_loaded_worker().is_some_and(|least| std::ptr::eq(least, handle));
    if is_least_loaded && shared.try_reserve_slot(handle, false) {
        return intake.start_session(Ok(client));
    }
    // This only fails while the runtime shuts down, which closes the socket.
    match client.into_std() {
        Ok(client) if is_least_loaded => shared.reject_client(client, handle),
        Ok(client) => shared.assign_client(client, false),
        Err(_) => {}
    }
}

async fn send_rejection(client: std::net::TcpStream, worker: Rc<Worker>) {
    if let Ok(client) = TcpStream::from_std(client) {
        send_errors_and_close(&client, &worker, "-ERR max number of clients reached\r\n").await;
    }
    worker.shared.counters.rejecting.fetch_sub(1, Ordering::Relaxed);
}
