//! Wanted settings of a Redis, which are repeated until its run has accepted them.

use hive_election::{RedisAddr, RunId};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::checks::{STALE, TLS_REPLICATION};
use super::values;
use crate::connection::attend::Interrupted;
use crate::connection::keeper::{Charge, Keeper, Stale};
use crate::timing::SETTINGS_CHECKED;

/// Number of replicas that a master needs to accept writes.
const MIN_REPLICAS: &str = "min-replicas-to-write";

/// This setting for one run of Redis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MinReplicas {
    pub run_id: RunId,
    pub replicas: u32,
}

impl Keeper {
    /// Applies the wanted settings on a Redis that has just answered.
    pub(crate) async fn grant_wishes(&mut self) -> Result<(), Interrupted> {
        self.set_kept().await?;
        let master = self.passport.and_then(|passport| passport.upstream);
        self.set_tls_replication(master).await?;
        self.serve_stale().await?;
        self.set_min_replicas().await?;
        self.renew().await?;
        self.carry_over().await
    }

    async fn serve_stale(&mut self) -> Result<(), Interrupted> {
        if matches!(&self.charge, Charge::Local(local) if local.stale == Stale::Wanted)
            && self.try_to_set(STALE, "yes".to_owned()).await?
            && let Charge::Local(local) = &mut self.charge
        {
            local.stale = Stale::Served;
        }
        Ok(())
    }

    /// Lets the local Redis copy from this master. Where the others use TLS, the sidecar still sends a file without:
    /// it may have no certificate for that, and both are on one machine.
    pub(crate) async fn set_tls_replication(
        &mut self,
        master: Option<RedisAddr>,
    ) -> Result<(), Interrupted> {
        let is_local = matches!(self.charge, Charge::Local(_));
        let plain = self.run.filter(|_| master.is_some_and(|from| from.ip == RedisAddr::FILE));
        if !is_local || !self.dialer.access.uses_tls() || plain == self.plain {
            return Ok(());
        }
        let value = if plain.is_some() { "no" } else { "yes" };
        if self.try_to_set(TLS_REPLICATION, value.to_owned()).await? {
            self.plain = plain;
        }
        Ok(())
    }

    async fn set_min_replicas(&mut self) -> Result<(), Interrupted> {
        let wish = self.min_replicas.filter(|wish| self.run == Some(wish.run_id));
        // At the master of another node, a later leader may want another number by the time Redis accepts this one.
        let once = matches!(self.charge, Charge::Watched(_));
        if let Some(wish) = wish
            && (self.try_to_set(MIN_REPLICAS, wish.replicas.to_string()).await?
                || (once && self.is_refused(MIN_REPLICAS)))
        {
            self.min_replicas = None;
        }
        Ok(())
    }

    fn is_refused(&self, name: &str) -> bool {
        self.refused.iter().any(|(what, _)| what.starts_with(name))
    }

    /// Returns whether Redis has accepted the setting. A refusal is reported, and the setting is tried again later: somebody
    /// may grant the right.
    async fn try_to_set(&mut self, name: &'static str, value: String) -> Result<bool, Interrupted> {
        let Some(link) = self.link.clone() else { return Ok(false) };
        let what = format!("{name} {value}");
        self.refused.retain(|(_, at)| at.elapsed() < SETTINGS_CHECKED);
        if self.refused.iter().any(|(before, _)| *before == what) {
            return Ok(false);
        }
        let set = async move { values::set(&link, name, &value).await };
        let Some(result) = self.ask(set).await?.flatten() else { return Ok(false) };
        let who = format!("The Redis at {}", self.dialer.endpoint);
        let refused = result.err().map(|text| {
            let parts: [&dyn std::fmt::Display; 3] = [&who, &what, &text];
            Problem::new(Code::SettingRefused, &parts)
        });
        // An earlier refusal of another value is out of date.
        let same = format!("{who} refused CONFIG SET {name} ");
        self.board.withdraw(|it| it.starts_with(&same) && Some(it) != refused.as_ref());
        let Some(problem) = refused else { return Ok(true) };
        self.board.warn(problem);
        self.refused.push((what, Instant::now()));
        Ok(false)
    }
}
