//! Keeps the record of the local copy: on the volume of Redis, or else in memory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hive_redis::client::{Connector, RedisConnection};
use hive_redis::{ShardOrder, ShardRecord, ShardVolume, ShardVolumeState, VolumeStatus};
use hive_status::problem::{Code, Problem};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::identity::NodeId;
use crate::report::{Link, Server};

/// A disk that hangs must not stop the turns.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// Where the record of one Redis process is.
pub(crate) enum LocalVolume {
    /// Redis has no volume, or the sidecar does not see it at this path.
    Memory { record: Option<ShardRecord>, unseen: Option<PathBuf> },
    Volume {
        volume: ShardVolume,
        /// Redis has been open or has had a master, so it may have more than it has loaded.
        has_served: bool,
    },
}

impl LocalVolume {
    pub fn in_memory() -> LocalVolume {
        LocalVolume::Memory { record: None, unseen: None }
    }

    /// Returns `None` if the disk does not answer.
    pub async fn open(
        dir: &Path,
        connector: Connector,
        connection: Arc<RedisConnection>,
        run_id: &str,
        server: &Server,
    ) -> Option<LocalVolume> {
        if !belongs_to(dir, server.table.myself.id).await? {
            return Some(LocalVolume::Memory { record: None, unseen: Some(dir.to_owned()) });
        }
        let stored_keys = (!server.open && server.link == Link::Never).then_some(server.keys);
        let volume = ShardVolume::start(dir.to_owned(), connector, connection, run_id, stored_keys);
        Some(LocalVolume::Volume { volume, has_served: false })
    }

    fn state(&self) -> Option<ShardVolumeState> {
        match self {
            LocalVolume::Memory { .. } => None,
            LocalVolume::Volume { volume, .. } => volume.state(),
        }
    }

    /// Adds the record to the state of Redis. Returns `None` until the volume has been read.
    pub fn describe(&mut self, server: &mut Server) -> Option<()> {
        match self {
            LocalVolume::Memory { record, .. } => server.record.clone_from(record),
            LocalVolume::Volume { volume, has_served } => {
                *has_served |= server.open || server.link != Link::Never;
                let state = volume.state()?;
                server.ends_at_record = state.ends_at_record && !*has_served;
                server.is_rescued = state.is_rescued && !*has_served;
                (server.record, server.withheld) = (state.record, state.withheld.map(String::from));
            }
        }
        Some(())
    }

    pub fn order(&mut self, order: ShardOrder) {
        match (self, order) {
            (LocalVolume::Volume { volume, .. }, order) => volume.order(order),
            (LocalVolume::Memory { record, .. }, ShardOrder::Record(new, _)) => *record = Some(new),
            (LocalVolume::Memory { record, .. }, _) => *record = None,
        }
    }

    pub fn status(&self) -> Option<VolumeStatus> {
        self.state().map(|state| state.status).filter(|status| status.total_bytes > 0)
    }

    /// `member` is the name of this node.
    pub fn problem(&self, member: &str) -> Option<Problem> {
        let state = self.state()?;
        let of_disk = self.status().and_then(|status| match status {
            it if it.is_full() => Some(Problem::new(Code::ClusterDiskFull, &[])),
            it if it.rewrite_fails => Some(Problem::new(Code::RewriteFails, &[&member])),
            _ => None,
        });
        state.withheld.or(of_disk).or(state.problem)
    }

    pub fn note(&self) -> Option<Problem> {
        let LocalVolume::Memory { unseen: Some(dir), .. } = self else { return None };
        Some(Problem::new(Code::ClusterVolumeUnseen, &[&dir.display()]))
    }
}

/// Whether this directory has the `nodes.conf` of this node; `None` if the disk does not answer.
pub(crate) async fn belongs_to(dir: &Path, id: NodeId) -> Option<bool> {
    let path = dir.join("nodes.conf");
    let text = on_disk(move || std::fs::read_to_string(path).unwrap_or_default()).await?;
    Some(text.lines().any(|line| line.starts_with(&id.to_string()) && line.contains("myself")))
}

/// Why Redis does not start, if the start script has noted a reason.
pub(crate) async fn start_failure(dir: &Path) -> Option<Problem> {
    let dir = dir.to_owned();
    on_disk(move || hive_redis::start_failure(&dir)).await?
}

/// Returns `None` if the disk does not answer. A volume that cannot be changed is reported when its
/// next record fails.
pub(crate) async fn forget_last_write(dir: &Path) -> Option<()> {
    let dir = dir.to_owned();
    on_disk(move || drop(hive_redis::forget_last_write(&dir))).await
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    timeout(DISK_TIMEOUT, spawn_blocking(work)).await.ok()?.ok()
}
