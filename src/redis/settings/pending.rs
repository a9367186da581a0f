//! Wanted settings of a Redis, which are repeated until its run has accepted them.

use hive_election::{RedisAddr, RunId};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::checks::{SERVE_STALE_SETTING, TLS_REPLICATION_SETTING};
use super::set_setting;
use crate::connection_task::{ConnectionTask, ServeStaleState, TaskTarget};
use crate::task_context::WaitInterrupted;
use crate::timing::SETTINGS_CHECK_INTERVAL;

/// Number of replicas that a master needs to accept writes.
const MIN_REPLICAS_SETTING: &str = "min-replicas-to-write";

/// This setting for one run of Redis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingMinReplicas {
    pub run_id: RunId,
    pub replicas: u32,
}

impl ConnectionTask {
    /// Applies the wanted settings on a Redis that has just answered.
    pub(crate) async fn apply_pending_settings(&mut self) -> Result<(), WaitInterrupted> {
        self.store_pending_metadata().await?;
        let master = self.replication.and_then(|replication| replication.upstream);
        self.set_tls_replication(master).await?;
        self.apply_serve_stale().await?;
        self.apply_min_replicas().await?;
        self.rotate_credentials().await?;
        self.sync_settings().await
    }

    async fn apply_serve_stale(&mut self) -> Result<(), WaitInterrupted> {
        if matches!(&self.target, TaskTarget::Local(local) if local.serve_stale == ServeStaleState::Requested)
            && self.try_set_setting(SERVE_STALE_SETTING, "yes".to_owned()).await?
            && let TaskTarget::Local(local) = &mut self.target
        {
            local.serve_stale = ServeStaleState::Enabled;
        }
        Ok(())
    }

    /// Lets the local Redis copy from this master. Where the others use TLS, the sidecar still sends a file without:
    /// it may have no certificate for that, and both are on one machine.
    pub(crate) async fn set_tls_replication(
        &mut self,
        master: Option<RedisAddr>,
    ) -> Result<(), WaitInterrupted> {
        let is_local = matches!(self.target, TaskTarget::Local(_));
        let plaintext_run =
            self.run_id.filter(|_| master.is_some_and(|addr| addr.ip == RedisAddr::LOADER_IP));
        if !is_local || !self.connector.access.uses_tls() || plaintext_run == self.plaintext_run {
            return Ok(());
        }
        let value = if plaintext_run.is_some() { "no" } else { "yes" };
        if self.try_set_setting(TLS_REPLICATION_SETTING, value.to_owned()).await? {
            self.plaintext_run = plaintext_run;
        }
        Ok(())
    }

    async fn apply_min_replicas(&mut self) -> Result<(), WaitInterrupted> {
        let pending =
            self.pending_min_replicas.filter(|pending| self.run_id == Some(pending.run_id));
        // At the master of another node, a later leader may want another number by the time Redis accepts this one.
        let try_once = matches!(self.target, TaskTarget::Watched(_));
        if let Some(pending) = pending
            && (self.try_set_setting(MIN_REPLICAS_SETTING, pending.replicas.to_string()).await?
                || (try_once && self.is_setting_refused(MIN_REPLICAS_SETTING)))
        {
            self.pending_min_replicas = None;
        }
        Ok(())
    }

    fn is_setting_refused(&self, name: &str) -> bool {
        self.refused_settings.iter().any(|(setting, _)| setting.starts_with(name))
    }

    /// Returns whether Redis has accepted the setting. A refusal is reported, and the setting is tried again later: somebody
    /// may grant the right.
    async fn try_set_setting(
        &mut self,
        name: &'static str,
        value: String,
    ) -> Result<bool, WaitInterrupted> {
        let Some(connection) = self.connection.clone() else { return Ok(false) };
        let setting = format!("{name} {value}");
        self.refused_settings
            .retain(|(_, refused_at)| refused_at.elapsed() < SETTINGS_CHECK_INTERVAL);
        if self.refused_settings.iter().any(|(refused_setting, _)| *refused_setting == setting) {
            return Ok(false);
        }
        let set = async move { set_setting(&connection, name, &value).await };
        let Some(result) = self.try_query(set).await?.flatten() else { return Ok(false) };
        let subject = format!("The Redis at {}", self.connector.endpoint);
        let refused = result.err().map(|text| {
            let parts: [&dyn std::fmt::Display; 3] = [&subject, &setting, &text];
            Problem::new(Code::SettingRefused, &parts)
        });
        // An earlier refusal of another value is out of date.
        let message_prefix = format!("{subject} refused CONFIG SET {name} ");
        self.registry
            .remove_warnings(|it| it.starts_with(&message_prefix) && Some(it) != refused.as_ref());
        let Some(problem) = refused else { return Ok(true) };
        self.registry.add_warning(problem);
        self.refused_settings.push((setting, Instant::now()));
        Ok(false)
    }
}
