//! Where the old server is now: a Sentinel may name another one after a failover.

use hive_redis::client::{Connector, Endpoint, RedisAccess, RedisReply};

use super::ExternalAddress;
use super::control::ControlConnection;

/// The address that people gave, and how to log in there.
#[derive(Clone)]
pub(super) struct ServerLocator {
    /// To the address: the server, or a Sentinel.
    pub connector: Connector,
    /// Without a password: most Sentinels have none, and refuse one then.
    pub anonymous_access: RedisAccess,
    pub address: ExternalAddress,
}

impl ServerLocator {
    /// How to reach the server itself.
    ///
    /// # Errors
    ///
    /// No Sentinel names it, as a sentence.
    pub async fn resolve(&self) -> Result<Connector, String> {
        let endpoint = match &self.address.master_name {
            None => return Ok(self.connector.clone()),
            Some(name) => self.query_sentinel(name).await?,
        };
        Ok(Connector { endpoint, ..self.connector.clone() })
    }

    /// The address of this master, from a Sentinel.
    async fn query_sentinel(&self, name: &str) -> Result<Endpoint, String> {
        let endpoint = &self.connector.endpoint;
        let mut last_error = String::new();
        for access in [&self.connector.access, &self.anonymous_access] {
            let mut sentinel = ControlConnection::new(Connector {
                access: access.clone(),
                ..self.connector.clone()
            });
            match sentinel.query(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]).await {
                Ok(reply) => {
                    let fields =
                        if let RedisReply::List(fields) = reply { fields } else { Vec::new() };
                    let port = fields.get(1).and_then(|port| port.parse().ok());
                    let unknown = || format!("the Sentinel at {endpoint} knows no master '{name}'");
                    let (host, port) = fields.into_iter().next().zip(port).ok_or_else(unknown)?;
                    return Ok(Endpoint { host, port });
                }
                Err(reason) => last_error = reason,
            }
        }
        Err(last_error)
    }
}
