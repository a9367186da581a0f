//! The connection of one session: how it is opened, and prepared for a session that has used another one.

use hive_election::{RedisAddr, Route};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::{Failed, Master};
use crate::ledger::Ledger;
use crate::socket;
use crate::worker::View;

/// Maximum number of connections that a worker opens to a master at the same time. If all waiting
/// clients were connected at once, the accept queue of the master would overflow.
const CONNECTING: usize = 32;

/// The turns to open a connection.
pub(super) struct Connecting(Semaphore);

impl Default for Connecting {
    fn default() -> Connecting {
        Connecting(Semaphore::new(CONNECTING))
    }
}

/// Opens a connection. `None`: the route has changed, or the master accepts no connections.
pub(super) async fn connect(master: Master<'_>, addr: RedisAddr) -> Option<TcpStream> {
    let mut view = master.worker.view();
    let connected = async {
        // The semaphore is never closed, so this cannot fail.
        let _turn = master.worker.back.connecting.0.acquire().await;
        socket::connect(addr).await
    };
    let changed = |view: &View| {
        let current = &*view.current;
        current.generation != master.generation || !matches!(current.route, Route::Forward { .. })
    };
    let connected = tokio::select! {
        biased;
        _ = view.wait_for(|view| changed(view) || view.probe != 0) => return None,
        connected = connected => connected,
    };
    if !master.is_routed() {
        // The control plane has a newer route than this worker, or has already restored the old
        // one.
        let _ = view.wait_for(|view| changed(view) || master.is_routed()).await;
        return None;
    }
    if let Err(error) = &connected {
        tracing::debug!(master = %addr, %error, "the master does not take a connection");
        master.is_silent();
    }
    connected.ok()
}

/// Repeats the settings of this session on a new connection, and loads missing scripts.
pub(super) async fn prepare(
    master: Master<'_>,
    stream: TcpStream,
    ledger: &Ledger,
    moved: bool,
) -> Result<TcpStream, Failed> {
    let (talk, (settings, replies)) = (master.talk(&stream), ledger.replay());
    // A new client may speak TLS.
    if replies == 0 && !moved && ledger.was_answered() {
        master.greet(&stream).await?;
    } else {
        talk.ask((&settings, replies)).await?;
        talk.bring_scripts(ledger.scripts()).await?;
        talk.forgiving().bring_scripts(ledger.texts()).await?;
    }
    Ok(stream)
}
