//! What a server shows of the slots that it moves. Redis and Valkey have different commands for that.

use hive_redis::client::RedisConnection;

use super::replies::{Fields, list, maps, text};
use crate::identity::ClusterName;
use crate::report::{MigrationSide, RedisState, Server};

/// A target keeps this share of `maxmemory` free for the writes of clients.
const RESERVE_DIVISOR: u64 = 20;

/// The batches of one Redis process.
#[derive(Default)]
pub(super) struct Batches {
    started: u64,
    error: Option<String>,
    /// The same, but it stays while the sidecar cancels later batches that hang.
    last_error: Option<String>,
    /// The result of the last batch has not been read yet.
    is_pending: bool,
    /// Neither a batch nor its rights were left when this was last read.
    is_idle: bool,
}

impl Batches {
    /// Takes the result of the command that starts a batch.
    pub fn note_start(&mut self, result: &Result<(), String>) {
        (self.started, self.is_pending) = (self.started + 1, result.is_ok());
        self.error = result.clone().err().or(self.error.take());
    }

    pub fn last_error(&self) -> Option<&String> {
        self.last_error.as_ref()
    }

    /// Fills in the fields of `server` about resizing. `is_resizing` is whether slots are misplaced.
    pub async fn read(
        &mut self,
        redis: &RedisConnection,
        [info, cluster]: [&Fields<'_>; 2],
        name: &ClusterName,
        is_resizing: bool,
        server: &mut Server,
    ) -> Result<(), RedisState> {
        if let Some(tasks) = cluster.number("cluster_slot_migration_active_tasks") {
            (server.migration_starter, server.migrating) = (Some(MigrationSide::Target), tasks > 0);
        } else if info.major_version("valkey_version") >= Some(9) {
            server.migration_starter = Some(MigrationSide::Source);
            if !self.is_idle || (is_resizing && server.is_master()) {
                // Each export has a client with the flag E for as long as it runs.
                let exports = text(redis.query(&["CLIENT", "LIST", "FLAGS", "E"]).await)?;
                server.migrating = !exports.trim().is_empty();
                let users = list(redis.query(&["ACL", "USERS"]).await)?;
                server.admitted = users.iter().filter_map(|it| name.shard_of_user(it)).collect();
                self.is_idle = !server.migrating && server.admitted.len() <= 1;
            }
        }
        if self.is_pending {
            let (command, field): (&[&str], _) = match server.migration_starter {
                Some(MigrationSide::Target) => {
                    (&["CLUSTER", "MIGRATION", "STATUS", "ALL"], "last_error")
                }
                _ => (&["CLUSTER", "GETSLOTMIGRATIONS"], "message"),
            };
            // Both servers list the newest batch first.
            let newest = maps(redis.query(command).await)?.into_iter().next();
            let error = newest.and_then(|mut it| it.remove(field));
            let error = error.filter(|it| !it.is_empty() && !it.to_lowercase().contains("cancel"));
            if error.is_some() || !server.migrating {
                self.error = error;
            }
            self.is_pending = server.migrating;
        }
        self.last_error = self.error.clone().or(self.last_error.take()).filter(|_| is_resizing);
        (server.batches, server.batch_error) = (self.started, self.error.clone());

        let number = |name| info.number(name).unwrap_or(0);
        let used = number("used_memory").saturating_sub(number("mem_not_counted_for_evict"));
        let other = ["used_memory_startup", "mem_replication_backlog", "mem_clients_normal"];
        server.data_bytes = used.saturating_sub(other.map(number).iter().sum());
        let limit = Some(number("maxmemory")).filter(|it| *it > 0 && !super::can_evict(info));
        server.free_bytes = limit.map(|it| (it - it / RESERVE_DIVISOR).saturating_sub(used));
        Ok(())
    }
}
