//! Where the old server is now: a Sentinel may name another one after a failover.

use hive_redis::client::{Access, Answer, Dialer, Endpoint};

use super::OldAddress;
use super::control::Control;

/// The address that people gave, and how to log in there.
#[derive(Clone)]
pub(super) struct Place {
    /// To the address: the server, or a Sentinel.
    pub dialer: Dialer,
    /// Without a password: most Sentinels have none, and refuse one then.
    pub open: Access,
    pub address: OldAddress,
}

impl Place {
    /// How to reach the server itself.
    ///
    /// # Errors
    ///
    /// No Sentinel names it, as a sentence.
    pub async fn find(&self) -> Result<Dialer, String> {
        let endpoint = match &self.address.master_name {
            None => return Ok(self.dialer.clone()),
            Some(name) => self.master(name).await?,
        };
        Ok(Dialer { endpoint, ..self.dialer.clone() })
    }

    /// The address of this master, from a Sentinel.
    async fn master(&self, name: &str) -> Result<Endpoint, String> {
        let at = &self.dialer.endpoint;
        let mut refused = String::new();
        for access in [&self.dialer.access, &self.open] {
            let mut sentinel =
                Control::new(Dialer { access: access.clone(), ..self.dialer.clone() });
            match sentinel.ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]).await {
                Ok(answer) => {
                    let found = if let Answer::List(found) = answer { found } else { Vec::new() };
                    let port = found.get(1).and_then(|port| port.parse().ok());
                    let unknown = || format!("the Sentinel at {at} knows no master '{name}'");
                    let (host, port) = found.into_iter().next().zip(port).ok_or_else(unknown)?;
                    return Ok(Endpoint { host, port });
                }
                Err(why) => refused = why,
            }
        }
        Err(refused)
    }
}
