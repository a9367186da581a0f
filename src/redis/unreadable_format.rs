//! Keeps the local Redis from a full sync whose file it cannot read. Redis discards its data before
//! it looks at the version of that file. An old replica may still continue the stream of a newer
//! master, as it does in a rolling upgrade.

use hive_election_api::{RedisAddr, RedisRole, RunId};
use hive_status::problem::{Code, Problem};

use crate::info::RedisInfo;
use crate::rdb::{can_load_from, server_label};
use crate::settings::get_setting;
use crate::task_context::{TaskContext, WaitResult};

/// With the value `relaxed`, a Valkey tries to load a file of an unknown version, and often can.
const VERSION_CHECK_SETTING: &str = "rdb-version-check";

#[derive(Default)]
pub(crate) struct FormatCheck {
    /// The master that the local Redis must not follow now, and the explanation.
    unreadable: Option<(RedisAddr, Problem)>,
    /// The replica and the master between which a full sync has begun. The replica cannot continue
    /// the stream afterwards, although its `INFO` may look as if it could.
    begun: Option<(RunId, RunId)>,
}

impl FormatCheck {
    /// Compares this `INFO` of the local Redis with the latest one of the watched master.
    pub async fn check(&mut self, context: &mut TaskContext, info: &RedisInfo) {
        let own = &info.replication;
        let needs_master = context.is_local()
            && own.role == RedisRole::Replica
            && !own.link_up
            && !own.is_loading_from_sidecar();
        let master = needs_master.then(|| context.recent_master_info()).flatten();
        self.unreadable = None;
        let Some((addr, master)) = master.filter(|(_, it)| !can_load_from(info, it)) else {
            return;
        };
        let runs = Some((own.run_id, master.replication.run_id));
        if own.syncing && own.upstream == Some(addr) {
            self.begun = runs;
        }
        if (self.begun == runs || !can_continue(info, &master)) && !is_relaxed(context, info).await
        {
            let problem =
                Problem::new(Code::CopyFormat, &[&server_label(info), &server_label(&master)]);
            self.unreadable = Some((addr, problem));
        }
    }

    pub fn forbids(&self, master: RedisAddr) -> bool {
        self.unreadable.as_ref().is_some_and(|(addr, _)| *addr == master)
    }

    pub fn problem(&self) -> Option<Problem> {
        self.unreadable.as_ref().map(|(_, problem)| problem.clone())
    }
}

/// Whether the master would answer the `PSYNC` of this replica with `+CONTINUE`.
fn can_continue(replica: &RedisInfo, master: &RedisInfo) -> bool {
    let (ours, theirs) = (&replica.replication, &master.replication);
    let is_in_stream = ours.replid == theirs.replid
        || (ours.replid == theirs.replid2 && ours.offset < theirs.second_offset);
    ours.has_backlog && is_in_stream && ours.offset + 1 >= master.backlog_start
}

async fn is_relaxed(context: &mut TaskContext, info: &RedisInfo) -> bool {
    let Some(connection) = context.connection.clone().filter(|_| info.valkey) else { return false };
    let value = context.await_reply(get_setting(&connection, VERSION_CHECK_SETTING)).await;
    matches!(value, WaitResult::Done(Some(value)) if value == "relaxed")
}
