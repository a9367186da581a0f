//! Reports that new clients are refused, and who holds the connections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use hive_proxy::Proxy;
use hive_redis::{CLIENT_COUNT_INTERVAL, LocalRedisStatus, describe_clients};
use hive_status::problem::{Code, Problem};
use tokio::sync::watch;

use super::maxclients_budget::{SharedConnections, free_connections};

#[derive(Default)]
pub(super) struct RefusedClients {
    /// How many clients the proxy has refused, and when it last did.
    refused: (u64, Option<Instant>),
    /// The clients of the proxy by their address. The master only sees the address of this node.
    proxy_clients: watch::Sender<BTreeMap<IpAddr, u64>>,
    counted_at: Option<Instant>,
    problem: Option<Problem>,
}

impl RefusedClients {
    pub fn update(&mut self, proxy: &Proxy, master: SharedConnections, redis: &LocalRedisStatus) {
        let (now, refused) = (Instant::now(), proxy.counters().over_limit_total);
        if refused > self.refused.0 {
            self.refused = (refused, Some(now));
        }
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now - at < CLIENT_COUNT_INTERVAL);
        let full = master.client_counts.filter(|it| free_connections(it) < master.proxy_count);
        let (server, reason) = match full.map(|it| it.clients.max) {
            Some(max) => {
                let clients = describe_clients("it", &redis.clients_of_master);
                ("the master", format!("it is at its maxclients of {max}{clients}"))
            }
            None if is_recent(self.refused.1) => {
                ("this sidecar", "it has reached --max-clients, or its share of maxclients".into())
            }
            None => return self.problem = None,
        };
        if !is_recent(self.counted_at) {
            self.counted_at = Some(now);
            let (lister, counts) = (proxy.lister(), self.proxy_clients.clone());
            tokio::spawn(async move { counts.send_replace(lister.list(0).await.addresses) });
        }
        let reason =
            reason + describe_clients("this sidecar", &self.proxy_clients.borrow()).as_str();
        self.problem = Some(Problem::new(Code::RedisFull, &[&server, &reason]));
    }

    pub fn problem(&self) -> Option<Problem> {
        self.problem.clone()
    }
}
