//! What the local Redis has of the data of the old server.

use hive_election::ReplicationInfo;
use hive_http::AdminReply;
use hive_status::timestamp_now;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::source::RelayProgress;
use super::{ActiveImport, ImportTask};
use crate::import::api::ImportPhase;

/// The local Redis follows the server.
pub(super) struct ImportReplication {
    /// The file with the data from before.
    pub saved_file: Option<String>,
    /// What the local Redis was sent.
    pub sent: watch::Receiver<RelayProgress>,
    /// The same at the moment when it was last known to have loaded the last copy.
    pub loaded: Option<RelayProgress>,
    /// Ends when the local Redis cannot follow any more.
    pub feed: AbortOnDropHandle<String>,
    /// Cancelled when nothing may replace the copy any more.
    pub stop_resync: CancellationToken,
    /// The reply of the election, which comes at the end.
    pub reply: oneshot::Receiver<AdminReply>,
}

impl ImportReplication {
    /// Notes what the local Redis has loaded. `sent` was read before the state of that Redis.
    fn record_loaded(&mut self, sent: &RelayProgress, local_info: &ReplicationInfo) {
        // There is no link if the server was lost while Redis loaded the copy.
        let loaded = local_info.link_up || sent.is_loaded();
        if loaded && !local_info.loading && local_info.replid == sent.replid {
            self.loaded = Some(sent.clone());
        }
    }

    /// The state of the local Redis, if it has a whole copy: the last one that it was sent, or the one before it. Redis keeps
    /// that until it loads the next one, and has no keys if the load fails.
    pub async fn complete_copy(&self, import: &mut ActiveImport) -> Option<ReplicationInfo> {
        let sent = self.sent.borrow().clone();
        let local_info = import.old_server.query_local().await.ok()?;
        let loaded = self.loaded.as_ref()?;
        let has_previous_copy =
            !local_info.loading && local_info.replid == loaded.replid && local_info.keys > 0;
        (has_previous_copy || self.is_complete(&sent, &local_info)).then_some(local_info)
    }

    /// Whether the local Redis has the last copy that it was sent.
    fn is_complete(&self, sent: &RelayProgress, local_info: &ReplicationInfo) -> bool {
        let loaded =
            self.loaded.as_ref().is_some_and(|loaded| loaded.full_syncs == sent.full_syncs);
        loaded && !local_info.loading && local_info.replid == sent.replid
    }
}

impl ImportTask {
    /// Updates what `GET /import` shows.
    pub(super) async fn update_progress(
        &self,
        import: &mut ActiveImport,
        replication: &mut ImportReplication,
    ) {
        let sent = replication.sent.borrow().clone();
        let infos = import.old_server.query_or_relocate().await;
        let local_info = match &infos {
            Ok((_, local_info)) => Ok(*local_info),
            Err(_) => import.old_server.query_local().await,
        };
        let complete = local_info.is_ok_and(|local_info| {
            replication.record_loaded(&sent, &local_info);
            replication.is_complete(&sent, &local_info)
        });
        let cutover_blocker = import
            .old_server
            .check_importable()
            .err()
            .map(|reason| format!("no cutover is possible: {reason}"));
        self.status.send_modify(|status| {
            status.received_bytes = sent.bytes;
            status.state = if complete { ImportPhase::Following } else { ImportPhase::Copying };
            if let Ok((old_info, local_info)) = &infos {
                let lag = old_info.offset.saturating_sub(local_info.offset);
                (status.lag_bytes, status.keys) = (complete.then_some(lag), old_info.keys);
            }
            let reason = infos.err().or(sent.stream_error);
            let since = status.away_since.take().unwrap_or_else(timestamp_now);
            status.away_since = reason.is_some().then_some(since);
            status.text = reason.or(sent.load_error).or(cutover_blocker).unwrap_or_default();
        });
    }
}
