//! Settings that the election asks for: `replica-serve-stale-data`, `min-replicas-to-write`, and
//! `tls-replication` for the master that Redis follows. Each is repeated until Redis accepts it.

use hive_election_api::{RedisAddr, RunId};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::checks::{SERVE_STALE_SETTING, TLS_REPLICATION_SETTING};
use super::set_setting;
use super::write_limits::MIN_REPLICAS_SETTING;
use crate::task_context::{ServeStaleState, TaskContext, WaitInterrupted};
use crate::timing::SETTINGS_CHECK_INTERVAL;

#[derive(Default)]
pub(crate) struct PendingSettings {
    /// The Redis process in which `tls-replication` is switched off, so that it can load data from
    /// its sidecar.
    pub plaintext_run: Option<RunId>,
    /// The settings that Redis has refused, as `name value`, with the time of the refusal.
    refused: Vec<(String, Instant)>,
}

impl PendingSettings {
    /// Applies the settings to a Redis that has just replied.
    pub async fn apply(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        let master = context.replication.and_then(|replication| replication.upstream);
        self.set_tls_replication(context, master).await?;
        if context.serve_stale == ServeStaleState::Requested
            && self.try_set(context, SERVE_STALE_SETTING, "yes").await?
        {
            context.serve_stale = ServeStaleState::Enabled;
        }
        self.set_min_replicas(context).await
    }

    /// Sets `tls-replication` so that the local Redis can sync from this master. The sidecar sends
    /// files without TLS even in a hive with TLS: it may have no certificate for a server, and the
    /// data does not leave the machine.
    pub async fn set_tls_replication(
        &mut self,
        context: &mut TaskContext,
        master: Option<RedisAddr>,
    ) -> Result<(), WaitInterrupted> {
        let is_sidecar = master.is_some_and(|addr| addr.ip == RedisAddr::LOADER_IP);
        let plaintext_run = context.run_id.filter(|_| is_sidecar);
        let uses_tls = context.connector.access.uses_tls();
        if !context.is_local() || !uses_tls || plaintext_run == self.plaintext_run {
            return Ok(());
        }
        let value = if plaintext_run.is_some() { "no" } else { "yes" };
        if self.try_set(context, TLS_REPLICATION_SETTING, value).await? {
            self.plaintext_run = plaintext_run;
        }
        Ok(())
    }

    async fn set_min_replicas(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        let pending = context.pending_min_replicas;
        let Some((_, replicas)) = pending.filter(|(run_id, _)| context.run_id == Some(*run_id))
        else {
            return Ok(());
        };
        let Some(configured) = context.configured_min_replicas else { return Ok(()) };
        let replicas = replicas.max(configured);
        let accepted = self.try_set(context, MIN_REPLICAS_SETTING, &replicas.to_string()).await?;
        let refused = self.refused.iter().any(|(it, _)| it.starts_with(MIN_REPLICAS_SETTING));
        // If the Redis of another node has refused the setting, it is not sent again: by the time
        // that Redis accepts it, a later leader may want another number of replicas.
        if accepted || (refused && !context.is_local()) {
            context.pending_min_replicas = None;
        }
        Ok(())
    }

    /// Returns whether Redis has accepted the setting. A refusal is reported, and the setting is
    /// sent again after [`SETTINGS_CHECK_INTERVAL`], because an operator may grant the permission.
    async fn try_set(
        &mut self,
        context: &mut TaskContext,
        name: &str,
        value: &str,
    ) -> Result<bool, WaitInterrupted> {
        let Some(connection) = context.connection.clone() else { return Ok(false) };
        let setting = format!("{name} {value}");
        self.refused.retain(|(_, refused_at)| refused_at.elapsed() < SETTINGS_CHECK_INTERVAL);
        if self.refused.iter().any(|(refused, _)| *refused == setting) {
            return Ok(false);
        }
        let set = set_setting(&connection, name, value);
        let Some(result) = context.try_query(set).await?.flatten() else { return Ok(false) };
        let subject = format!("The Redis at {}", context.connector.endpoint);
        let refused = result
            .err()
            .map(|text| Problem::new(Code::SettingRefused, &[&subject, &setting, &text]));
        // A warning about an earlier value of this setting is out of date.
        let message_prefix = format!("{subject} refused CONFIG SET {name} ");
        context
            .registry
            .remove_warnings(|it| it.starts_with(&message_prefix) && Some(it) != refused.as_ref());
        let Some(problem) = refused else { return Ok(true) };
        context.registry.add_warning(problem);
        self.refused.push((setting, Instant::now()));
        Ok(false)
    }
}
