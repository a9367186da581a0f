//! The node as operations see it: its clock, its election, its rescue directory, its log and its
//! journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hive_election_api::{
    AdminRequest, AdminResult, NodeId, OperationId, OperationRequest, OperationView, Time,
};
use hive_operations::{Event, Node, Refusal, Replaced};
use hive_redis::rdb::Rescuer;
use hive_redis::{LocalRedisStatus, RedisSettings};
use hive_status::admin::{AdminCall, Requester};
use hive_status::journal::{Journal, Transition, TransitionKind};
use hive_status::timestamp_now;
use tokio::sync::{mpsc, oneshot, watch};

#[derive(Clone)]
pub struct LocalNode {
    pub me: NodeId,
    pub redis: RedisSettings,
    pub redis_status: watch::Receiver<LocalRedisStatus>,
    /// `None` without `--rescue-dir`.
    pub rescuer: Option<Rescuer>,
    pub view: watch::Receiver<OperationView>,
    pub admin_calls: mpsc::Sender<AdminCall>,
    pub journal: Journal,
    pub last_operation: Arc<AtomicU64>,
}

impl Node for LocalNode {
    fn id(&self) -> NodeId {
        self.me
    }

    fn now(&self) -> Time {
        Time(hive_net::boot_time_us())
    }

    fn timestamp(&self) -> String {
        timestamp_now()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn new_operation(&self) -> OperationId {
        OperationId(self.last_operation.fetch_add(1, Ordering::Relaxed))
    }

    fn view(&self) -> OperationView {
        self.view.borrow().clone()
    }

    async fn request(&self, request: OperationRequest) -> Result<(), Refusal> {
        let (reply, response) = oneshot::channel();
        let (request, requester) = (AdminRequest::Operation(request), Requester::default());
        // If the event loop has ended, the call is dropped, which closes `response`.
        let _ = self.admin_calls.send(AdminCall { request, requester, reply }).await;
        let stopping = |_| (AdminResult::Failed, "this node is stopping".to_owned());
        response.await.map_err(stopping)?.map(drop)
    }

    fn has_rescue_dir(&self) -> bool {
        self.rescuer.is_some()
    }

    async fn save_data(&self) -> Result<String, String> {
        self.rescuer.as_ref().ok_or("there is no --rescue-dir")?.save().await
    }

    fn report(&self, event: Event<'_>) {
        match event {
            Event::BackupAwaited(reason) => {
                tracing::warn!(
                    event = "backup_awaited",
                    reason,
                    "the hive is empty, and does not begin yet"
                );
            }
            Event::DataKept { has_backup } => tracing::warn!(
                event = "data_kept",
                backups = has_backup,
                "the hive begins with the data that Redis has loaded from its disk"
            ),
            Event::NoBackup => {
                tracing::info!(
                    event = "no_backup",
                    "no backup was found, so the hive begins empty"
                );
            }
            Event::BackupLoaded(name, replaced) => {
                let ip = self.me.ip;
                let description =
                    format!("{ip} loaded {name} into the empty hive (--restore-from)");
                let reason =
                    self.record_change(TransitionKind::Restored, &description, None, replaced);
                tracing::info!(event = "restored", reason, "restored a file");
            }
            Event::CutoverUnwatched(reason) => {
                tracing::warn!(
                    event = "import_unwatched",
                    reason,
                    "no other node watches the cutover"
                );
            }
            Event::CutoverUndone(reason) => {
                tracing::warn!(
                    event = "import_undone",
                    reason,
                    "the old server accepts writes again"
                );
            }
            Event::CutoverCutOff(reason) => {
                tracing::warn!(event = "import_cut_off", reason, "the old server refuses writes");
            }
        }
    }
}

impl LocalNode {
    /// Records a request that changes no data, such as the start of an import, in the journal.
    /// `request` is its name there.
    pub fn record_request(&self, request: &str, reason: String, requester: Requester) {
        let entry = self.journal_entry(TransitionKind::Requested, reason);
        let (request, requester) = (request.to_owned(), Some(requester));
        self.journal.push(Transition { request, requester, leader: None, ..entry });
    }

    /// Records a finished restore or import in the journal, and returns the sentence of that entry.
    /// `description` is its start, such as "alice restored dump.rdb".
    pub fn record_change(
        &self,
        kind: TransitionKind,
        description: &str,
        requester: Option<Requester>,
        Replaced { keys, before, saved_file }: &Replaced,
    ) -> String {
        let old_data_note = match saved_file {
            Some(file) => format!("the data from before is in {file} of {}", self.me.ip),
            None if before.master_keys() == 0 => "the hive was empty before".to_owned(),
            None => "the data from before was not saved".to_owned(),
        };
        let text = format!("{description}: {keys} keys; {old_data_note}");
        let from = before.leadership.map(|it| (it.master.addr.ip, it.master.addr.port).into());
        self.journal.push(Transition { from, requester, ..self.journal_entry(kind, text.clone()) });
        text
    }

    fn journal_entry(&self, kind: TransitionKind, reason: String) -> Transition {
        let leadership = self.view.borrow().leadership;
        let master = leadership.map(|it| (it.master.addr.ip, it.master.addr.port).into());
        Transition {
            at: timestamp_now(),
            epoch: leadership.map_or(0, |it| it.epoch.0),
            from: master,
            to: master,
            leader: leadership.map(|it| it.leader.ip),
            kind,
            reason,
            ..Transition::default()
        }
    }
}
