//! Watches the cutover of another node (ELECTION 2.12). If the imported copy is lost after the old
//! server has stopped its writes, no server would accept writes of its clients. The watcher then
//! lets the old server accept writes again.

use alloc::format;
use alloc::string::String;
use core::net::IpAddr;
use core::time::Duration;

use hive_election_api::{
    DataCopy, NodeId, OperationView, RedisAddr, RedisState, ReplicationInfo, RunId,
};

use crate::old_server::{
    Command, REOPEN_COMMANDS, Servers, release_clients, reopen, resume_writes,
};
use crate::{Event, Node};

/// How often the watching node checks both servers.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// If the old server is not detached after this time, the cutover has failed or never began.
const CUTOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the old server must have been detached before the watcher tries to undo the cutover. In
/// this time the hive can elect the Redis with the imported data.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// An old server that has not answered for this long is taken as switched off, and its problem is
/// no longer reported.
const OLD_SERVER_GONE_TIMEOUT: Duration = Duration::from_secs(600);

/// What a watcher needs besides the commands to the old server.
pub trait WatchedServers: Servers {
    async fn probe(&mut self, redis: RedisAddr) -> RedisState;
    /// Shows that the old server refuses writes because this node was lost, or withdraws that.
    fn set_problem(&mut self, lost_node: Option<IpAddr>);
    /// Shows to operators why the import has failed.
    fn publish_failure(&mut self, reason: &str);
}

/// The cutover of another node, as it was before the writes of the old server were stopped.
pub struct Watcher {
    /// The Redis that has the imported data.
    pub redis: RedisAddr,
    pub run_id: RunId,
    /// How long the writers of the old server wait after the cutover.
    pub hold: Duration,
    pub old_server: ReplicationInfo,
    pub hive: OperationView,
}

/// Whether the importing Redis still has the imported data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ImportedCopy {
    /// That Redis has exited or restarted, or has the data of the master.
    Lost,
    Present,
    /// That Redis does not answer.
    Unknown,
}

impl Watcher {
    /// Watches until the hive has enough copies of the imported data, or the old server accepts
    /// writes again.
    pub async fn run(self, node: &impl Node, servers: &mut impl WatchedServers) {
        let started_at = node.now();
        let (mut closed_since, mut answered_at, mut is_reported) = (None, started_at, false);
        loop {
            node.sleep(WATCH_INTERVAL).await;
            let taken_over = self.has_taken_over(&node.view());
            if taken_over == Some(true) {
                servers.set_problem(None);
                // The importing node normally releases the writers, but it may have died.
                if !self.hold.is_zero() {
                    node.sleep(self.hold + WATCH_INTERVAL).await;
                    release_clients(node, servers).await;
                }
                return;
            }
            let copy = self.probe_imported_copy(node, servers).await;
            let Ok(old) = servers.old_info().await else {
                if node.now().since(answered_at) >= OLD_SERVER_GONE_TIMEOUT {
                    servers.set_problem(None);
                }
                continue;
            };
            answered_at = node.now();
            let is_closed = old.replication.is_detached();
            if !is_closed || taken_over.is_none() {
                (closed_since, is_reported) = (None, false);
                servers.set_problem(None);
                let is_over =
                    copy == ImportedCopy::Lost || node.now().since(started_at) >= CUTOVER_TIMEOUT;
                if !is_closed && is_over {
                    // The importing node may have died while the writes were paused.
                    let _ = resume_writes(servers).await;
                    return;
                }
            } else if node.now().since(*closed_since.get_or_insert(node.now())) >= ELECTION_GRACE {
                let holder = match copy {
                    ImportedCopy::Lost => self.other_possible_holder(&node.view()).map(|it| it.ip),
                    ImportedCopy::Present | ImportedCopy::Unknown => Some(self.redis.ip),
                };
                let Err(reason) = self.undo_cutover(node, servers, holder).await else {
                    return servers.set_problem(None);
                };
                if !core::mem::replace(&mut is_reported, true) {
                    node.report(Event::CutoverCutOff(&reason));
                    servers.set_problem(holder.or(Some(self.redis.ip)));
                    servers.publish_failure(&reason);
                }
            }
        }
    }

    /// `Some(true)` if the master and enough replicas have the imported data, and `Some(false)` if
    /// the master has the earlier data. `None` in between, and if the master's data is not known.
    fn has_taken_over(&self, view: &OperationView) -> Option<bool> {
        let data_version = |copy: &DataCopy| copy.term.map(|term| term.data_version);
        let before = self.hive.copies.iter().filter_map(|(_, copy)| data_version(copy)).max();
        let master = view.master?;
        if data_version(&master)? <= before.unwrap_or(0) {
            return Some(false);
        }
        let holders = view
            .copies
            .iter()
            .filter(|(_, copy)| copy.in_sync && copy.info.replid == master.info.replid);
        // Another master has copied the data, even if the importing node is gone.
        let own = usize::from(master.info.run_id != self.run_id && view.required_copies == 0);
        (holders.count() + own > view.required_copies.max(1) as usize).then_some(true)
    }

    async fn probe_imported_copy(
        &self,
        node: &impl Node,
        servers: &mut impl WatchedServers,
    ) -> ImportedCopy {
        // After two promotions, the imported data no longer has the replication id of the old server.
        let may_be_imported = |info: &ReplicationInfo| {
            info.shares_replid(&self.old_server) || !has_data_of_master(&node.view(), info)
        };
        match servers.probe(self.redis).await {
            RedisState::Up(info) if info.run_id == self.run_id && may_be_imported(&info) => {
                ImportedCopy::Present
            }
            RedisState::Up(_) | RedisState::Gone => ImportedCopy::Lost,
            RedisState::Busy | RedisState::Silent | RedisState::Unusable => ImportedCopy::Unknown,
        }
    }

    /// Another node of the hive that may have copied the imported data, because it is not seen with the master's.
    fn other_possible_holder(&self, view: &OperationView) -> Option<NodeId> {
        let others = self.hive.copies.iter().filter(|(_, copy)| copy.info.run_id != self.run_id);
        others.map(|(node, _)| *node).find(|node| {
            !view.copies.iter().any(|(it, copy)| it == node && has_data_of_master(view, &copy.info))
        })
    }

    /// Lets the old server accept writes again if the imported copy is certainly lost. A possible
    /// `holder` may merely be cut off, and could return with the copy.
    ///
    /// # Errors
    ///
    /// Why the old server still refuses writes.
    async fn undo_cutover(
        &self,
        node: &impl Node,
        servers: &mut impl WatchedServers,
        holder: Option<IpAddr>,
    ) -> Result<(), String> {
        let text = format!(
            "{} was lost in the cutover, and the hive does not have the data of the old server",
            self.redis.ip
        );
        if let Some(holder) = holder {
            return Err(format!(
                "{text}. The Redis at {holder} may still have it. If it is lost for good, run \
                 {REOPEN_COMMANDS} at the old server, and import again"
            ));
        }
        let text = reopen(node, servers, text).await;
        if !servers.old_info().await.is_ok_and(|old| !old.replication.is_detached()) {
            return Err(text);
        }
        // The cutover may have stored in the configuration file that the server is detached.
        let _ = servers.execute(Command::RewriteConfig).await;
        let text = text + ". That server accepts writes again: import again";
        node.report(Event::CutoverUndone(&text));
        servers.publish_failure(&text);
        Ok(())
    }
}

fn has_data_of_master(view: &OperationView, info: &ReplicationInfo) -> bool {
    view.master.is_some_and(|master| master.info.shares_replid(info))
}
