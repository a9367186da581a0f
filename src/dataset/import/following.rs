//! What the local Redis has of the data of the old server.

use hive_election::Passport;
use hive_http::Reply;
use hive_status::now;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::source::Sent;
use super::{Import, Task};
use crate::import::api::Phase;

/// The local Redis follows the server.
pub(super) struct Following {
    /// The file with the data from before.
    pub saved: Option<String>,
    /// What the local Redis was sent.
    pub sent: watch::Receiver<Sent>,
    /// The same at the moment when it was last known to have loaded the last copy.
    pub loaded: Option<Sent>,
    /// Ends when the local Redis cannot follow any more.
    pub feed: AbortOnDropHandle<String>,
    /// Cancelled when nothing may replace the copy any more.
    pub alone: CancellationToken,
    /// The reply of the election, which comes at the end.
    pub reply: oneshot::Receiver<Reply>,
}

impl Following {
    /// Notes what the local Redis has loaded. `sent` was read before the state of that Redis.
    fn note(&mut self, sent: &Sent, here: &Passport) {
        // There is no link if the server was lost while Redis loaded the copy.
        let loaded = here.link_up || sent.is_loaded();
        if loaded && !here.loading && here.replid == sent.replid {
            self.loaded = Some(sent.clone());
        }
    }

    /// The state of the local Redis, if it has a whole copy: the last one that it was sent, or the one before it. Redis keeps
    /// that until it loads the next one, and has no keys if the load fails.
    pub async fn copy(&self, import: &mut Import) -> Option<Passport> {
        let sent = self.sent.borrow().clone();
        let here = import.old.local().await.ok()?;
        let loaded = self.loaded.as_ref()?;
        let kept = !here.loading && here.replid == loaded.replid && here.keys > 0;
        (kept || self.is_complete(&sent, &here)).then_some(here)
    }

    /// Whether the local Redis has the last copy that it was sent.
    fn is_complete(&self, sent: &Sent, here: &Passport) -> bool {
        let loaded = self.loaded.as_ref().is_some_and(|loaded| loaded.copies == sent.copies);
        loaded && !here.loading && here.replid == sent.replid
    }
}

impl Task {
    /// Updates what `GET /import` shows.
    pub(super) async fn look(&self, import: &mut Import, following: &mut Following) {
        let sent = following.sent.borrow().clone();
        let seen = import.old.follow().await;
        let here = match &seen {
            Ok((_, here)) => Ok(*here),
            Err(_) => import.old.local().await,
        };
        let complete = here.is_ok_and(|here| {
            following.note(&sent, &here);
            following.is_complete(&sent, &here)
        });
        let unfit = import.old.fits().err().map(|why| format!("no cutover is possible: {why}"));
        self.shown.send_modify(|shown| {
            shown.received_bytes = sent.bytes;
            shown.state = if complete { Phase::Following } else { Phase::Copying };
            if let Ok((there, here)) = &seen {
                let lag = there.offset.saturating_sub(here.offset);
                (shown.lag_bytes, shown.keys) = (complete.then_some(lag), there.keys);
            }
            let why = seen.err().or(sent.broken);
            let since = shown.away_since.take().unwrap_or_else(now);
            shown.away_since = why.is_some().then_some(since);
            shown.text = why.or(sent.refused).or(unfit).unwrap_or_default();
        });
    }
}
