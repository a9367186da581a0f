//! Replaces the data of the hive by a file ([`api`]).
//!
//! The node of a replica saves the present data, and lets its Redis load the file. The election does the rest: it gives
//! the restored copy a rank above all others.

pub mod api;
mod first;

use api::{Upload, content};
pub use first::First;
use hive_election::{Ask, Id, RedisAddr, ReplId, Verdict};
use hive_http::{Reply, Served};
use hive_redis::Source;
use hive_redis::rdb::{FACTS_MAX, Facts, Part, Stopped, pass_on};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::replacing::{Change, Replacing, outcome};
use crate::timing::RESTORE_GRACE;

/// The restores of a node, one at a time.
pub struct Restores {
    _task: AbortOnDropHandle<()>,
}

struct Task(Replacing);

impl Restores {
    /// Starts the task. It gets its work through the returned channel.
    pub fn start(replacing: Replacing) -> (Restores, mpsc::Sender<Upload>) {
        // The HTTP server sends one at a time.
        let (wanted, mut uploads) = mpsc::channel::<Upload>(1);
        let task = Task(replacing);
        let run = async move {
            while let Some(upload) = uploads.recv().await {
                task.serve(upload).await;
            }
        };
        (Restores { _task: AbortOnDropHandle::new(tokio::spawn(run)) }, wanted)
    }
}

impl Task {
    async fn serve(&self, upload: Upload) {
        let Upload { hive, file, requester, discard, begin, reply } = upload;
        let who = requester.to_string();
        let name = self.0.status.borrow().name.clone();
        let place = if is_called(&name, &hive) {
            self.0.place().await
        } else {
            let name = name.trim_end_matches('.');
            let why = format!("this hive has the name '{name}', not '{hive}'");
            Err((Verdict::Conflict, why))
        };
        let done = match place {
            Err(refusal) => Err(refusal),
            Ok(Some(elsewhere)) => {
                let _ = reply.send(Served::Elsewhere(elsewhere));
                return;
            }
            Ok(None) => {
                tracing::info!(event = "restore_began", file, from = who, "restoring a file");
                let what = format!("{who} restored {file}");
                self.restore(begin, discard, Change { kind: "restored", what, by: requester }).await
            }
        };
        match &done {
            Ok(text) => tracing::info!(event = "restored", reason = text, "restored a file"),
            Err((_, why)) => tracing::warn!(
                event = "restore_failed",
                file,
                from = who,
                reason = why,
                "restored nothing"
            ),
        }
        let done = done.map_err(|(verdict, why)| (verdict, format!("nothing was restored: {why}")));
        // The client may have left.
        let _ = reply.send(Served::Here(done));
    }

    /// Returns the result as a sentence.
    async fn restore(
        &self,
        begin: oneshot::Sender<mpsc::Sender<Part>>,
        discard: bool,
        change: Change,
    ) -> Reply {
        let unfit = |why: String| (Verdict::Unfit, why);
        let failed = |why: String| (Verdict::Failed, why);
        let before = self.0.status.borrow().clone();
        self.0.may_replace(discard)?;
        let source = self.0.loader.open().await.map_err(unfit)?;
        let (to, mut parts) = content();
        let left = || failed("the client has left".to_owned());
        begin.send(to).map_err(|_| left())?;
        let start = start(&mut parts).await.ok_or_else(left)?;
        let facts = Facts::read(&start.bytes).map_err(|fault| unfit(fault.to_string()))?;
        self.0.loader.fits(&facts, false).map_err(unfit)?;
        let saved = self.0.save(discard).await?;
        self.load(source, start, parts, |from, replid| Ask::Restore { from, replid }).await?;
        let taken = self.0.taken_over(&before, change, saved.as_deref()).await;
        if taken.is_err() {
            // Clients continue with the present data, which the file must not replace later.
            let _ = self.0.ask(Ask::EndRestore).await?.await;
        }
        taken
    }

    /// Lets Redis load the file. If that fails, Redis returns to its master.
    async fn load(
        &self,
        source: Source,
        start: Start,
        mut parts: mpsc::Receiver<Part>,
        ask: impl FnOnce(RedisAddr, ReplId) -> Ask,
    ) -> Reply {
        let failed = |why: String| (Verdict::Failed, why);
        let from = source.addr().map_err(|error| failed(error.to_string()))?;
        let replid = random_id();
        let (to, unchecked) = content();
        let (checked_to, checked) = content();
        let check = spawn_blocking(move || pass_on(unchecked, &checked_to));
        let feed = async move {
            let mut sent = to.send(Part::Bytes(start.bytes)).await.is_ok();
            if start.whole {
                sent = sent && to.send(Part::End).await.is_ok();
            }
            while sent && let Some(part) = parts.recv().await {
                sent = to.send(part).await.is_ok();
            }
        };
        let feed = AbortOnDropHandle::new(tokio::spawn(feed));
        let mut loaded = self.0.begin(ask(from, replid)).await?;
        let ended = tokio::select! { biased;
            reply = &mut loaded => return outcome(reply),
            sent = source.send(replid, random_id(), checked) => sent,
        };
        drop(feed);
        if ended.is_ok()
            && let Ok(reply) = timeout(RESTORE_GRACE, &mut loaded).await
        {
            return outcome(reply);
        }
        // The connection is closed, so nothing of the file arrives any more.
        let _ = self.0.ask(Ask::EndRestore).await?.await;
        if let Ok(Ok(Ok(text))) = timeout(RESTORE_GRACE, loaded).await {
            return Ok(text);
        }
        let stopped = check.await.ok().and_then(Result::err);
        Err(match (ended, stopped) {
            (Ok(()), _) => failed("Redis could not load the file: see its log".to_owned()),
            (Err(_), Some(Stopped::Damaged(fault))) => (Verdict::Unfit, fault.to_string()),
            // The file may be good: it did not arrive, or Redis has left.
            (Err(why), _) => failed(why),
        })
    }
}

/// Whether this hive is meant. The final dot of its name does not count. Of a DNS name, Service and namespace are enough.
fn is_called(name: &str, given: &str) -> bool {
    let plain = |text: &str| text.trim().trim_end_matches('.').to_ascii_lowercase();
    let (name, given) = (plain(name), plain(given));
    let begins = || name.strip_prefix(&given).is_some_and(|rest| rest.starts_with('.'));
    name == given || (given.contains('.') && begins())
}

fn random_id() -> Id {
    let mut id = Id::NONE;
    for part in id.0.chunks_mut(size_of::<u64>()) {
        part.iter_mut().zip(hive_net::random().to_be_bytes()).for_each(|(byte, new)| *byte = new);
    }
    id
}

/// The beginning of a file, with its facts.
struct Start {
    bytes: Vec<u8>,
    /// Nothing follows.
    whole: bool,
}

/// `None`: the client has left.
async fn start(parts: &mut mpsc::Receiver<Part>) -> Option<Start> {
    let mut start = Start { bytes: Vec::new(), whole: false };
    while start.bytes.len() < FACTS_MAX && !start.whole {
        match parts.recv().await? {
            Part::Bytes(bytes) => start.bytes.extend(bytes),
            Part::End => start.whole = true,
        }
    }
    Some(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hive_is_meant_by_its_name_as_people_see_it() {
        let name = "redis-hive-peers.shop.svc.cluster.local.";
        for given in [name, "redis-hive-peers.shop.svc.cluster.local", "Redis-Hive-Peers.shop"] {
            assert!(is_called(name, given), "{given}");
        }
        let others = ["", ".", "redis-hive-peers", "redis-hive-peers.sh", "peers.shop"];
        // A narrow terminal may show two hives by this name.
        for given in others.into_iter().chain(["redis-hive-peers.sho…ter.local"]) {
            assert!(!is_called(name, given), "{given}");
        }
        assert!(is_called("drill", "drill") && !is_called("drill.a", "drill"));
    }
}
