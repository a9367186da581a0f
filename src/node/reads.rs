//! The read endpoint: when it uses the local Redis, and how clients return to it.
//!
//! Reads from a replica need no lease, because they may be stale anyway. When the local Redis is a
//! master, or may become one, the route and the lease of the write endpoint apply here too, and no
//! connection is closed. A master on another node is reached through the proxy of the write
//! endpoint.

use std::time::{Duration, Instant};

use hive_election::{Epoch, MovePolicy, RedisAddr, RedisOrder, Route, Time};
use hive_proxy::{Proxy, ProxyCounters, ProxyError};

use super::judge::{LocalCopyState, ReadTarget, ReadTargetSelector};
use super::room::{ConnectionBudget, ProxyClients, SharedConnections};
use crate::node::timing::{READ_GRACE, READER_RETURN_INTERVAL};

/// The proxy of the read endpoint, and its current target.
pub(super) struct ReadEndpoint {
    proxy: Proxy,
    local_redis: RedisAddr,
    selector: ReadTargetSelector,
    /// The route and the lease of the write endpoint.
    write_route: Route,
    lease: Option<Time>,
    /// The current target.
    target: ReadTarget,
    route: Route,
    epoch: Epoch,
    next_batch_at: Instant,
    budget: ConnectionBudget,
}

impl ReadEndpoint {
    /// `local` is the address of the local Redis in the routes of the hive.
    pub fn new(proxy: Proxy, local_redis: RedisAddr, peer_timeout: Duration) -> ReadEndpoint {
        ReadEndpoint {
            proxy,
            local_redis,
            selector: ReadTargetSelector::new(peer_timeout + READ_GRACE),
            write_route: Route::Hold,
            lease: None,
            target: ReadTarget::WriteEndpoint,
            route: Route::Hold,
            epoch: Epoch::default(),
            next_batch_at: Instant::now(),
            budget: ConnectionBudget::default(),
        }
    }

    /// The write endpoint has a new route. It is confirmed with `id`.
    pub fn handle_route(&mut self, id: u64, route: &Route, local_copy: Option<LocalCopyState>) {
        self.write_route = route.clone();
        if let Route::Forward { epoch, .. } | Route::Held { epoch, .. } = route {
            self.epoch = self.epoch.max(*epoch);
        }
        self.update_target(Some(id), local_copy);
    }

    /// The write endpoint has a new lease.
    pub fn handle_lease(&mut self, until: Option<Time>) {
        self.lease = until;
        if self.target != ReadTarget::LocalReplica {
            self.proxy.set_lease(until);
        }
    }

    /// The local Redis is about to receive this order.
    pub fn handle_order(&mut self, order: &RedisOrder, local_copy: Option<LocalCopyState>) {
        match order {
            RedisOrder::Promote { .. } => self.selector.set_promoting(true),
            RedisOrder::Detach | RedisOrder::Follow(_) => self.selector.set_promoting(false),
            _ => return,
        }
        self.update_target(None, local_copy);
    }

    /// Updates the target. Data is forwarded until `fresh` ([`Proxy::refresh_gate`]). `write` has the redirected readers.
    pub fn tick(
        &mut self,
        fresh_until: Time,
        local_copy: Option<LocalCopyState>,
        write_proxy: &Proxy,
    ) {
        self.update_target(None, local_copy);
        self.proxy.refresh_gate(fresh_until);
        let now = Instant::now();
        if self.target != ReadTarget::LocalReplica || now < self.next_batch_at {
            return;
        }
        if let Some(one_in) = self.selector.reader_return_odds(now)
            && write_proxy.counters().redirected_readers > 0
        {
            self.next_batch_at = now + READER_RETURN_INTERVAL;
            write_proxy.evict_redirected_readers(one_in);
        }
    }

    /// Limits the clients so that some connections of the local Redis stay free.
    pub fn update_client_limit(&mut self, shared: SharedConnections) {
        let proxy_clients = ProxyClients::from_counters(&self.proxy.counters());
        self.proxy.set_client_limit(self.budget.update_limit(
            Instant::now(),
            proxy_clients,
            shared,
        ));
    }

    /// Whether new clients use the local Redis.
    pub fn is_local(&self) -> bool {
        matches!(self.route, Route::Forward { .. })
    }

    /// Whether the local Redis is the master of the write endpoint.
    pub fn is_at_master(&self) -> bool {
        self.target == ReadTarget::LocalMaster
    }

    /// The current counters, without redirected readers.
    pub fn counters(&self) -> ProxyCounters {
        self.proxy.counters()
    }

    /// Closes the listener, and every session as soon as it has no open requests.
    pub fn drain(&self) {
        self.proxy.stop_accepting();
        self.proxy.drain();
    }

    /// Ends the drain: accepts clients again.
    ///
    /// # Errors
    ///
    /// As [`Proxy::reopen`].
    pub fn reopen(&self) -> Result<(), ProxyError> {
        self.proxy.reopen()
    }

    /// Closes all clients.
    pub fn shutdown(&self) {
        self.proxy.shutdown();
    }

    /// Updates the target. `id`: the route of the write endpoint that this confirms, if there is a new one.
    fn update_target(&mut self, id: Option<u64>, local_copy: Option<LocalCopyState>) {
        let target = self.selector.select(Instant::now(), local_copy, &self.write_route);
        let local_target =
            local_copy.map(|local_copy| (self.epoch, self.local_redis, local_copy.run_id));
        let route = match (target, local_target) {
            (ReadTarget::LocalMaster, _) => self.write_route.clone(),
            // The write endpoint refuses them with the reason.
            _ if matches!(self.write_route, Route::Refuse { .. }) => Route::Hold,
            (ReadTarget::LocalReplica, Some((epoch, master, run_id))) => {
                Route::Forward { epoch, master, run_id }
            }
            (ReadTarget::Held, Some((epoch, master, run_id))) => {
                Route::Held { epoch, master, run_id }
            }
            _ => Route::Hold,
        };
        if (target == ReadTarget::WriteEndpoint) != (self.target == ReadTarget::WriteEndpoint) {
            tracing::info!(
                event = "reads_moved",
                from = target.description(),
                "the read endpoint has a new source"
            );
        } else if target != self.target {
            tracing::debug!(from = target.description(), "the read endpoint has a new source");
        }
        self.target = target;
        if target != ReadTarget::LocalReplica {
            self.proxy.set_lease(self.lease);
        }
        if route != self.route || id.is_some() {
            self.route = route.clone();
            // The numbers of routes begin with 1, so 0 confirms none.
            self.proxy.set_route(id.unwrap_or(0), route, MovePolicy::None);
        }
        if target == ReadTarget::LocalReplica {
            self.proxy.set_lease(None);
        }
    }
}
