//! Reads the settings by which a Redis refuses writes. They are read only while `INFO` shows that they
//! matter, and then again and again, because a person may change them at any time.

use hive_election_api::{Input, RunId};
use tokio::time::Instant;

use super::read_settings;
use crate::info::RedisInfo;
use crate::task_context::{TaskContext, WaitResult};
use crate::timing::SETTINGS_READ_INTERVAL;

pub(super) const MIN_REPLICAS_SETTING: &str = "min-replicas-to-write";

const SETTINGS: [&str; 4] =
    [MIN_REPLICAS_SETTING, "save", "stop-writes-on-bgsave-error", "appendonly"];

#[derive(Default)]
pub(crate) struct WriteLimits {
    read: Option<(RunId, Instant)>,
    min_replicas: u32,
    /// Redis answers writes with `-MISCONF`. A failure of the AOF on a volume has its own problems.
    pub stops_for_failed_save: bool,
    /// The numbers in the last [`Input::MinReplicas`].
    reported: (u32, u32),
}

impl WriteLimits {
    pub async fn refresh(&mut self, context: &mut TaskContext, info: &RedisInfo) {
        if info.good_replicas.is_none() && info.saves_ok {
            (self.read, self.min_replicas, self.stops_for_failed_save) = (None, 0, false);
        } else if self.is_due(info.replication.run_id) && self.read(context, info).await.is_none() {
            return;
        }
        let (current, is_local) = (self.min_replicas, context.is_local());
        let configured = *context.configured_min_replicas.get_or_insert(current);
        if is_local {
            context.registry.set_min_replicas(current, info.good_replicas);
        }
        if std::mem::replace(&mut self.reported, (configured, current)) != (configured, current) {
            context.send_input(Input::MinReplicas { configured, current, is_local }).await;
        }
    }

    fn is_due(&self, run_id: RunId) -> bool {
        self.read.is_none_or(|(run, at)| run != run_id || at.elapsed() >= SETTINGS_READ_INTERVAL)
    }

    /// Returns `None` if Redis has not answered.
    async fn read(&mut self, context: &mut TaskContext, info: &RedisInfo) -> Option<()> {
        let connection = context.connection.clone()?;
        let query = read_settings(&connection, info.replication.version, &SETTINGS);
        let WaitResult::Done(reply) = context.await_reply(query).await else { return None };
        // The first check of the settings reports it if Redis refuses `CONFIG GET`.
        let values = reply?.unwrap_or_default();
        let [min_replicas, save, stops, appends] =
            SETTINGS.map(|name| values.get(name).map_or("", String::as_str));
        self.min_replicas = info.good_replicas.and(min_replicas.parse().ok()).unwrap_or(0);
        self.stops_for_failed_save = !info.saves_ok
            && ((!save.is_empty() && stops == "yes")
                || (appends == "yes" && context.volume.is_none()));
        self.read = Some((info.replication.run_id, Instant::now()));
        Some(())
    }
}
