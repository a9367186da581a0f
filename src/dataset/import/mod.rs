//! Takes over the data of a server outside of the hive ([`api`]).
//!
//! The Redis of a replica follows that server through its sidecar, for as long as people want. At the cutover the server
//! ends its writes, and the election gives the copy a rank above all others, as for a restored file.

pub mod api;
mod cutover;
mod following;
pub mod source;
mod watching;

use std::time::Duration;

use api::{Begin, ImportStatus, Phase, Wanted, Wish};
use hive_election::{Ask, Verdict};
use hive_http::{Refusal, Reply, Served};
use hive_status::problem::Problem;
use hive_status::requester::Requester;
use source::{OldAddress, OldServer};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::replacing::{Replacing, SYNC_WAIT, outcome};

/// How often the progress is read.
const LOOK: Duration = Duration::from_millis(500);

use cutover::{Cutover, Failed, early};
use following::Following;
pub use watching::Neighbours;

/// The imports of a node, one at a time.
pub struct Imports {
    problem: watch::Receiver<Option<Problem>>,
    _task: AbortOnDropHandle<()>,
}

struct Task {
    hive: Replacing,
    neighbours: Neighbours,
    shown: watch::Sender<ImportStatus>,
    /// The old server of another node's import refuses writes, and the hive does not have its data.
    problem: watch::Sender<Option<Problem>>,
}

/// An import that was accepted.
struct Import {
    old: OldServer,
    /// The address of the server, for people.
    from: String,
    by: Requester,
    begin: Box<Begin>,
}

/// Why an import ended without a result: [`Phase::Failed`] or [`Phase::Aborted`], and the reason.
type Stopped = (Phase, String);

impl Imports {
    /// Starts the task. It gets its work through the returned channel, and shows its state in the other one. While no import
    /// runs, others may write there why.
    pub fn start(
        hive: Replacing,
        neighbours: Neighbours,
    ) -> (Imports, mpsc::Sender<Wanted>, watch::Sender<ImportStatus>) {
        // People send one request after the other.
        let (to, mut wanted) = mpsc::channel(1);
        let shown = watch::Sender::<ImportStatus>::default();
        let status = shown.clone();
        let (problem, found) = watch::channel(None);
        let task = Task { hive, neighbours, shown, problem };
        let run = async move {
            let mut watching = None;
            while let Some(next) = wanted.recv().await {
                match next {
                    Wanted { wish: Wish::Watch(watch), reply, .. } => {
                        // There is one import at a time, so an earlier one has ended.
                        let begun = task.watch(*watch).await;
                        answer(reply, begun.map(|(text, task)| (watching = Some(task), text).1));
                    }
                    next => task.serve(next, &mut wanted).await,
                }
            }
            drop(watching);
        };
        let task = AbortOnDropHandle::new(tokio::spawn(run));
        (Imports { problem: found, _task: task }, to, status)
    }

    /// What is wrong after the import of another node.
    pub fn problem(&self) -> Option<Problem> {
        self.problem.borrow().clone()
    }
}

impl Task {
    /// Serves a request while no import runs. One that begins an import returns at its end.
    async fn serve(
        &self,
        Wanted { wish, requester, reply }: Wanted,
        wanted: &mut mpsc::Receiver<Wanted>,
    ) {
        let Wish::Begin(begin) = wish else {
            let why = "this node imports nothing: `redis-hive import status` shows whether another one does";
            return answer(reply, Err((Verdict::Conflict, why.to_owned())));
        };
        match self.hive.place().await {
            Ok(None) => {}
            Ok(Some(elsewhere)) => {
                // The client may have left.
                let _ = reply.send(Served::Elsewhere(elsewhere));
                return;
            }
            Err(refusal) => return answer(reply, Err(refusal)),
        }
        match self.begin(begin, requester).await {
            Err((verdict, why)) => {
                answer(reply, Err((verdict, format!("nothing is imported: {why}"))))
            }
            Ok(import) => {
                let from = &import.from;
                tracing::info!(
                    event = "import_began",
                    from,
                    by = %import.by,
                    "importing from another server"
                );
                let what = format!("{} began to import {from}", import.by);
                self.hive.record("import", what, import.by.clone());
                let mut text = format!("importing {} keys from {from}", import.old.found().keys);
                if import.old.locks_clients_out().await {
                    text += ". Its clients cannot log in at the hive yet: see \"Move the clients\" in docs/migrate.md";
                }
                answer(reply, Ok(text));
                self.import(import, wanted).await;
            }
        }
    }

    /// Checks the request, the server and the hive.
    async fn begin(&self, begin: Box<Begin>, by: Requester) -> Result<Import, Refusal> {
        let unfit = |why: String| (Verdict::Unfit, why);
        let address = OldAddress::parse(&begin.from).map_err(unfit)?;
        // Refuses now what it would refuse later, when the old server has already begun to send its data.
        self.hive.loader.open().await.map_err(unfit)?;
        self.hive.admits(Ask::MayImport, SYNC_WAIT).await?;
        let ca = begin.ca.as_deref().map(str::as_bytes);
        let meeting = source::meet(&self.hive.loader, &address, begin.password.clone(), ca).await;
        let mut old = meeting.map_err(unfit)?;
        // The status may not show yet what clients have just written.
        let (_, here) = old.look().await.map_err(unfit)?;
        old.fits().map_err(unfit)?;
        self.allows(here.keys, &begin)?;
        let status = self.hive.status.borrow().clone();
        let run_id = old.found().run_id.to_string();
        if status.servers().any(|redis| redis.run_id.as_ref() == Some(&run_id)) {
            return Err(unfit("that server belongs to this hive".to_owned()));
        }
        // A standby site needs the copy even if only `--force` can promote it.
        if status.standby.is_none() {
            old.rehearse().await.map_err(unfit)?;
        }
        Ok(Import { old, from: address.to_string(), by, begin })
    }

    /// Imports until the end, whatever it is.
    async fn import(&self, mut import: Import, wanted: &mut mpsc::Receiver<Wanted>) {
        let (from, keys) = (import.from.clone(), import.old.found().keys);
        self.shown.send_replace(ImportStatus {
            from,
            keys,
            state: Phase::Saving,
            ..ImportStatus::default()
        });
        let ended = self.follow(&mut import, wanted).await;
        // If the local Redis still follows the server, it returns to its master.
        if let Ok(ended) = self.hive.ask(Ask::EndRestore).await {
            let _ = ended.await;
        }
        let (from, by) = (&import.from, import.by.to_string());
        let (state, text) = match ended {
            Ok((text, hold)) => {
                tracing::info!(
                    event = "imported",
                    reason = text,
                    "imported the data of another server"
                );
                self.show(Phase::Done, text);
                if !hold.is_zero() {
                    sleep(hold).await;
                    import.old.release().await;
                    if import.old.is_replaced() {
                        tracing::warn!(
                            event = "old_writers_wait",
                            from,
                            "the address leads to another server now: run CONFIG SET replica-read-only yes and \
                             CLIENT UNPAUSE at the old one"
                        );
                    }
                }
                return;
            }
            Err(ended) => ended,
        };
        tracing::warn!(event = "import_failed", from, by, reason = text, "imported nothing");
        self.show(state, text);
    }

    fn show(&self, state: Phase, text: String) {
        self.shown.send_modify(|shown| (shown.state, shown.text) = (state, text));
    }

    /// Follows the server until the cutover. Returns the result, and how long the clients of the server may wait.
    ///
    /// # Errors
    ///
    /// Why the import ended.
    async fn follow(
        &self,
        import: &mut Import,
        wanted: &mut mpsc::Receiver<Wanted>,
    ) -> Result<(String, Duration), Stopped> {
        let failed = |why: String| (Phase::Failed, why);
        let mut following = {
            let prepared = self.prepare(import);
            tokio::pin!(prepared);
            loop {
                tokio::select! { biased;
                    prepared = &mut prepared => break prepared.map_err(|(_, why)| failed(why))?,
                    Some(next) = wanted.recv() => {
                        if let Some(cutover) = self.meanwhile(next)? {
                            answer(cutover.reply, Err(early()));
                        }
                    }
                }
            }
        };
        let mut looks = interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! { biased;
                reply = &mut following.reply => {
                    let why = outcome(reply).err().map(|(_, why)| why);
                    return Err(failed(why.unwrap_or_default()));
                }
                why = &mut following.feed => {
                    return Err(failed(why.unwrap_or_else(|_| "this node is stopping".to_owned())));
                }
                Some(next) = wanted.recv() => {
                    let Some(cutover) = self.meanwhile(next)? else { continue };
                    let done = self.cut_over(import, &mut following, &cutover).await;
                    let Cutover { hold, reply, .. } = cutover;
                    match done {
                        Ok(text) => {
                            answer(reply, Ok(text.clone()));
                            return Ok((text, hold));
                        }
                        Err(Failed::Undone((verdict, why))) => {
                            answer(reply, Err((verdict, format!("the hive has not taken over: {why}"))));
                        }
                        Err(Failed::Over((verdict, why))) => {
                            answer(reply, Err((verdict, why.clone())));
                            return Err(failed(why));
                        }
                    }
                }
                _ = looks.tick() => self.look(import, &mut following).await,
            }
        }
    }

    /// Serves a request during an import. Returns one for a cutover; an error ends the import.
    fn meanwhile(
        &self,
        Wanted { wish, reply, requester }: Wanted,
    ) -> Result<Option<Cutover>, Stopped> {
        match wish {
            Wish::Cutover { hold, force } => {
                return Ok(Some(Cutover { hold, force, by: requester, reply }));
            }
            Wish::Begin(_) | Wish::Watch(_) => {
                let why = format!(
                    "this node imports from {} already: `redis-hive import status` shows the progress, and `redis-hive import \
                     abort` ends it",
                    self.shown.borrow().from
                );
                answer(reply, Err((Verdict::Conflict, why)));
            }
            Wish::Abort => {
                let text = "the import is aborted: the old server and the hive keep their data";
                answer(reply, Ok(text.to_owned()));
                let why = format!("{requester} aborted the import");
                let what = format!("{why} of {}", self.shown.borrow().from);
                self.hive.record("import-abort", what, requester);
                return Err((Phase::Aborted, why));
            }
        }
        Ok(None)
    }

    /// Saves the data of the hive, and lets the local Redis follow the server.
    async fn prepare(&self, import: &mut Import) -> Result<Following, Refusal> {
        let failed = |why: String| (Verdict::Failed, why);
        let saved = match import.old.local().await.map_err(failed)?.keys {
            // A standby site would write such a file at every attempt.
            0 => None,
            _ => self.hive.save(import.begin.discard).await?,
        };
        self.show(Phase::Copying, String::new());
        let source = self.hive.loader.open().await.map_err(failed)?;
        let feed = import.old.feed(source).await.map_err(failed)?;
        let from = feed.addr().map_err(failed)?;
        let reply = self.hive.begin(Ask::Import { from }).await?;
        let (sent, alone) = (feed.sent(), feed.alone());
        let feed = AbortOnDropHandle::new(tokio::spawn(feed.run()));
        Ok(Following { saved, sent, loaded: None, feed, alone, reply })
    }
}

fn answer(to: oneshot::Sender<Served>, reply: Reply) {
    // The client may have left.
    let _ = to.send(Served::Here(reply));
}
