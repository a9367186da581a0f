//! The cutover: the old server stops accepting writes, and the hive continues with its data (ELECTION 2.12).

use std::time::Duration;

use hive_election::{Ask, Passport, Verdict};
use hive_http::{Refusal, Served};
use hive_status::Status;
use hive_status::requester::Requester;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::source::{REOPEN, UNTIL_RESTART};
use super::{Following, Import, Task};
use crate::import::api::{Begin, Phase};
use crate::replacing::{Change, master_keys, outcome};
use crate::timing::COPY_KNOWN;

/// A request for a cutover.
pub(super) struct Cutover {
    /// How long the clients of the old server may wait afterwards.
    pub hold: Duration,
    /// The hive takes over what it has, even if the old server does not take part.
    pub force: bool,
    pub by: Requester,
    pub reply: oneshot::Sender<Served>,
}

/// Why a cutover failed.
pub(super) enum Failed {
    /// The import continues.
    Undone(Refusal),
    /// The import has ended. After a cutover without `force` the old server accepts no writes any more.
    Over(Refusal),
}

impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Failed {
        Failed::Undone(refusal)
    }
}

/// How the old server ended its writes.
enum Closed {
    /// It refuses them. This is its state.
    Yes(Passport),
    /// The hive does not wait for it, for this reason. This is the state of the local copy.
    Forced(Passport, String),
}

impl Task {
    /// Ends the writes to the old server, and makes its data those of the hive. Returns the result as a sentence.
    pub(super) async fn cut_over(
        &self,
        import: &mut Import,
        following: &mut Following,
        Cutover { hold, force, by, .. }: &Cutover,
    ) -> Result<String, Failed> {
        let (hold, by) = (*hold, by.clone());
        self.look(import, following).await;
        // With `--force` the copy may be the last one, and `maxmemory` can be raised later.
        if !*force {
            import.old.fits().map_err(|why| (Verdict::Conflict, why))?;
        }
        let before = self.hive.status.borrow().clone();
        self.allows(master_keys(&before), &import.begin).map_err(|(verdict, why)| {
            let cure = "Or delete these keys in the hive, and repeat the cutover. `redis-hive import abort`, which a new \
                        start needs, discards the copy: do not use it if the old server is lost";
            (verdict, format!("{why}. {cure}"))
        })?;
        let here = following.copy(import).await.ok_or_else(early)?;
        self.hive.admits(Ask::Cutover { replid: here.replid, trial: true }, COPY_KNOWN).await?;
        let began = Instant::now();
        let closed = match self.close(import, &before, hold).await {
            Ok(there) => Closed::Yes(there),
            Err((_, why)) if *force => {
                // A server that returns now must not replace the copy.
                following.alone.cancel();
                let here = following.copy(import).await.ok_or_else(|| Failed::Over(early()))?;
                Closed::Forced(here, why)
            }
            Err(refusal) => return Err(refusal.into()),
        };
        let (Closed::Yes(data) | Closed::Forced(data, _)) = &closed;
        let asked = self.hive.ask(Ask::Cutover { replid: data.replid, trial: false }).await;
        let refused = match asked {
            Err(refusal) => Err(refusal),
            // Without an answer the election may have accepted it.
            Ok(answer) => answer.await.unwrap_or_else(|_| Ok(String::new())),
        };
        match (refused, &closed) {
            (Ok(_), _) => {}
            (Err((verdict, why)), Closed::Yes(_)) => {
                return Err((verdict, import.old.undo(why).await).into());
            }
            (Err(refusal), Closed::Forced(..)) => return Err(Failed::Over(refusal)),
        }
        let forced = matches!(closed, Closed::Forced(..));
        // From now on the copy can win any election, so the old server must not accept writes again.
        let over = |(verdict, why): Refusal| {
            let at = &before.redis.addr.map_or_else(String::new, |addr| addr.to_string());
            let (old, cure) = match forced {
                true => ("", String::new()),
                false => (
                    "The old server has all data, and refuses writes. ",
                    format!(
                        "let it accept writes again (run {REOPEN} there, or `redis-hive resume --take-back` if it is a hive), and "
                    ),
                ),
            };
            let why = format!(
                "{why}. {old}If `redis-hive status` does not show the Redis at {at} as the master soon, {cure}import again"
            );
            Failed::Over((verdict, why))
        };
        outcome((&mut following.reply).await).map_err(over)?;
        import.old.promoted().await;
        let took = began.elapsed().as_millis();
        let end = match closed {
            Closed::Forced(_, why) => {
                format!(
                    "The old server took no part ({why}): stop it, because the hive does not get its writes"
                )
            }
            Closed::Yes(_) => {
                let until = match hold.is_zero() {
                    true => import.old.release().await,
                    false => UNTIL_RESTART,
                };
                let waited = match import.old.lets_writers_wait() {
                    true => "waited",
                    false => "were refused",
                };
                format!("Writes {waited} for {took} ms. The old server refuses them now{until}")
            }
        };
        let what = format!("{by} imported {}", import.from);
        let change = Change { kind: "imported", what, by };
        let saved = following.saved.as_deref();
        let text = self.hive.taken_over(&before, change, saved).await.map_err(over)?;
        Ok(format!("{text}. {end}"))
    }

    /// Ends the writes to the old server. Returns its state, which the local copy has too.
    async fn close(
        &self,
        import: &mut Import,
        before: &Status,
        hold: Duration,
    ) -> Result<Passport, Refusal> {
        let shown = self.shown.borrow().clone();
        if let Some(since) = shown.away_since {
            let why = format!(
                "the old server has been away since {since}: {}. If it does not return, stop it, and add --force: then the \
                 hive takes over what it has",
                shown.text
            );
            return Err((Verdict::Conflict, why));
        }
        if shown.state != Phase::Following {
            return Err(early());
        }
        let failed = |why| (Verdict::Failed, why);
        if import.old.has_sentinels().await.map_err(failed)? {
            let why = "Sentinels watch the old server, and would make one of its replicas the master: run \
                       SENTINEL REMOVE with the name of the master at each of them first";
            return Err((Verdict::Conflict, why.to_owned()));
        }
        if import.old.is_in_hive().await.map_err(failed)? {
            if !hold.is_zero() {
                let why = "the old server belongs to a hive, which refuses its clients at once: leave out --hold";
                return Err((Verdict::Conflict, why.to_owned()));
            }
            return import.old.end_writes(false).await.map_err(failed);
        }
        if !hold.is_zero() && !import.old.lets_writers_wait() {
            let why = "the old server is older than Redis 6.2, and cannot let its writers wait: leave out --hold";
            return Err((Verdict::Conflict, why.to_owned()));
        }
        let old = import.old.address();
        let watched = self.neighbours.ask_to_watch(before, &import.begin, &old, hold);
        if let Err(why) = watched.await {
            tracing::warn!(
                event = "import_unwatched",
                reason = why,
                "no other node watches the cutover"
            );
        }
        import.old.end_writes(!hold.is_zero()).await.map_err(failed)
    }

    /// Data of the hive is only replaced on purpose. Names all flags that are missing for that.
    pub(super) fn allows(&self, keys: u64, begin: &Begin) -> Result<(), Refusal> {
        let saves = begin.discard || self.hive.loader.saves();
        let flags = match (begin.replace, saves) {
            _ if keys == 0 => return Ok(()),
            (true, true) => return Ok(()),
            (true, false) => "--discard",
            (false, true) => "--replace",
            (false, false) => "--replace --discard",
        };
        let mut why = format!(
            "the hive has {keys} keys, which would be replaced: start the import with {flags}"
        );
        if !saves {
            why += ". With --backup-dir or --rescue-dir on all nodes they are saved, and --discard is not needed";
        }
        Err((Verdict::Conflict, why))
    }
}

pub(super) fn early() -> Refusal {
    let why = "the copy is not complete yet: `redis-hive import status` shows the progress";
    (Verdict::Conflict, why.to_owned())
}
