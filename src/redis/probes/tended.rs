//! Asks the watched master whether a sidecar is still connected to it (ELECTION 4.3). With ten
//! thousand clients the answer has megabytes. So it is requested on a separate connection, where it
//! does not delay `INFO`, and read piece by piece.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use hive_election::{Id, Input, NodeId, RedisAddr, RunId};
use hive_net::lock;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::CLIENT_NAME;
use crate::client::{Dialer, Wire, WireError, foreign};
use crate::timing::TENDED_ANSWERS;

/// Maximum number of simultaneous questions. Further ones are not asked.
const AT_ONCE: usize = 8;
/// Maximum size of `INFO server`.
const INFO_MAX: usize = 64 << 10;

pub(crate) struct Tending {
    inputs: mpsc::Sender<Input>,
    end: CancellationToken,
    asking: Arc<Mutex<BTreeSet<(RedisAddr, NodeId)>>>,
}

impl Tending {
    pub fn new(inputs: mpsc::Sender<Input>, end: CancellationToken) -> Tending {
        Tending { inputs, end, asking: Arc::default() }
    }

    /// Asks, unless the same question is already running: then its answer serves both.
    pub fn begin(&self, dialer: Dialer, addr: RedisAddr, node: NodeId) {
        {
            let mut asking = lock(&self.asking);
            if asking.len() >= AT_ONCE || !asking.insert((addr, node)) {
                return;
            }
        }
        let (asking, inputs) = (self.asking.clone(), self.inputs.clone());
        let question = async move {
            let answer = timeout(TENDED_ANSWERS, look(&dialer, node)).await;
            lock(&asking).remove(&(addr, node));
            match answer {
                Ok(Ok((run_id, tended))) => {
                    // Without a receiver the node is stopping.
                    let _ = inputs.send(Input::Tended { addr, run_id, node, tended }).await;
                }
                Ok(Err(error)) => {
                    tracing::debug!(%addr, ?error, "the master does not list its clients");
                }
                Err(_) => tracing::debug!(%addr, "the master does not list its clients in time"),
            }
        };
        tokio::spawn(self.end.clone().run_until_cancelled_owned(question));
    }
}

async fn look(dialer: &Dialer, node: NodeId) -> Result<(RunId, bool), WireError> {
    let mut wire = Wire::open(dialer, TENDED_ANSWERS).await?;
    let info = wire.ask_text(&["INFO", "server"], INFO_MAX).await?;
    let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:"));
    let run_id = run_id.and_then(|id| Id::parse(id.trim_end())).ok_or_else(foreign)?;
    let mut search = Search::new(format!(" name={CLIENT_NAME}{node} "));
    let tended = wire.read_bulk(&["CLIENT", "LIST"], |piece| search.finds(piece)).await?;
    Ok((run_id, tended))
}

/// Searches for a text in data that arrives in pieces.
struct Search {
    text: Vec<u8>,
    /// The end of the searched data, because the text may begin there.
    tail: Vec<u8>,
}

impl Search {
    /// `text` must not be empty.
    fn new(text: String) -> Search {
        Search { text: text.into_bytes(), tail: Vec::new() }
    }

    fn finds(&mut self, piece: &[u8]) -> bool {
        self.tail.extend_from_slice(piece);
        if self.tail.windows(self.text.len()).any(|window| window == self.text) {
            return true;
        }
        let done = (self.tail.len() + 1).saturating_sub(self.text.len());
        self.tail.drain(..done);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_wherever_the_pieces_are_cut() {
        let list = "id=1 name=redis-hive-watch-10.0.0.1:6390 age=1\nid=2 name=redis-hive-10.0.0.1:6390 age=0\n";
        for size in 1..list.len() {
            let finds = |text: &str| {
                let mut search = Search::new(text.to_owned());
                list.as_bytes().chunks(size).any(|piece| search.finds(piece))
            };
            assert!(finds(" name=redis-hive-10.0.0.1:6390 "), "pieces of {size}");
            assert!(!finds(" name=redis-hive-10.0.0.1:639 "), "pieces of {size}");
            assert!(!finds(" name=redis-hive-0.0.0.1:6390 "), "pieces of {size}");
        }
    }
}
