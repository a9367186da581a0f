//! Where the proxies of this node send clients.

use core::time::Duration;

use crate::timing::REPLICA_ATTACH_TIMEOUT;
use crate::types::{Epoch, RedisAddr, Route, RunId, Time};

/// The route of the proxies, and how many of its changes all their threads have.
#[derive(Debug)]
pub struct RoutingState {
    route: Route,
    /// Grows with every route. 0: none was set yet.
    id: u64,
    confirmed_id: u64,
    forwarded_epoch: Epoch,
    clients: ClientFlow,
    /// The newest master, and since when clients wait for its replicas; `None`: they do not, or no longer.
    replica_wait: Option<(RunId, Option<Time>)>,
}

/// What the clients of this node experience.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientFlow {
    /// This node has just started, and they wait for the first master.
    New,
    Served,
    /// Since then.
    Held(Time),
}

impl RoutingState {
    /// At the start clients are held.
    pub fn new() -> RoutingState {
        let clients = ClientFlow::New;
        let (route, forwarded_epoch) = (Route::Hold, Epoch(0));
        RoutingState { route, id: 0, confirmed_id: 0, forwarded_epoch, clients, replica_wait: None }
    }

    /// The newest route.
    pub fn current(&self) -> &Route {
        &self.route
    }

    /// The master whose clients are held where they are, if the newest route says so.
    pub fn held_master(&self) -> Option<RedisAddr> {
        match self.route {
            Route::Held { master, .. } => Some(master),
            _ => None,
        }
    }

    /// The master to which the newest route leads.
    pub fn run_id(&self) -> Option<RunId> {
        self.route.run_id()
    }

    /// Whether the proxies do not have this route yet.
    pub fn is_new(&self, route: &Route) -> bool {
        self.route != *route || self.id == 0
    }

    /// Whether clients that were served wait as soon as this route is set.
    pub fn record_hold_start(&mut self, route: &Route, now: Time) -> bool {
        let starts = self.clients == ClientFlow::Served && !matches!(route, Route::Forward { .. });
        if starts {
            self.clients = ClientFlow::Held(now);
        }
        starts
    }

    /// Sets a route, and returns its number.
    pub fn set(&mut self, route: Route) -> u64 {
        self.route = route;
        self.id += 1;
        self.id
    }

    /// Every thread has the route with this number, and so none older.
    pub fn confirm(&mut self, id: u64) {
        self.confirmed_id = self.confirmed_id.max(id);
    }

    /// Clients are served from now on. Returns how long they were held.
    pub fn record_served(&mut self, now: Time) -> Option<Duration> {
        match core::mem::replace(&mut self.clients, ClientFlow::Served) {
            ClientFlow::Held(since) => Some(now.since(since)),
            ClientFlow::New | ClientFlow::Served => None,
        }
    }

    /// Whether every thread has the route with this number.
    pub fn is_confirmed(&self, id: u64) -> bool {
        self.confirmed_id >= id
    }

    /// Whether every thread has the newest route.
    pub fn is_applied(&self) -> bool {
        self.is_confirmed(self.id)
    }

    /// Whether clients still wait for replicas of this master. They do so only once for each: a route that was open
    /// stays open.
    pub fn update_replica_wait(&mut self, run_id: RunId, are_missing: bool, now: Time) -> bool {
        let known = self.replica_wait.filter(|(master, _)| *master == run_id);
        let since = known.map_or(Some(now), |(_, since)| since);
        let since = since.filter(|since| are_missing && now.since(*since) < REPLICA_ATTACH_TIMEOUT);
        self.replica_wait = Some((run_id, since));
        since.is_some()
    }

    /// When they have waited for long enough.
    pub fn replica_wait_deadline(&self) -> Option<Time> {
        self.replica_wait.and_then(|(_, since)| since).map(|since| since + REPLICA_ATTACH_TIMEOUT)
    }

    /// Whether clients may be sent on in this epoch. From then on they may not be in an older one.
    pub fn try_advance_epoch(&mut self, epoch: Epoch) -> bool {
        let allowed = epoch >= self.forwarded_epoch;
        self.forwarded_epoch = self.forwarded_epoch.max(epoch);
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::HexId;

    #[test]
    fn the_first_route_is_new_even_if_it_holds() {
        let mut route = RoutingState::new();
        assert!(route.is_new(&Route::Hold));
        route.set(Route::Hold);
        assert!(!route.is_new(&Route::Hold));
    }

    #[test]
    fn a_late_confirmation_is_ignored() {
        let mut route = RoutingState::new();
        let (first, second) = (route.set(Route::Hold), route.set(Route::Hold));
        route.confirm(first);
        assert!(!route.is_applied());
        route.confirm(second);
        route.confirm(first);
        assert!(route.is_applied() && route.is_confirmed(second));
    }

    #[test]
    fn clients_are_held_until_a_route_forwards_them_again() {
        let mut route = RoutingState::new();
        let (master, run_id) = (RedisAddr::DETACHED, RunId::NONE);
        let forward = Route::Forward { epoch: Epoch(1), master, run_id };
        assert!(!route.record_hold_start(&Route::Hold, Time(1)), "the first master is awaited");
        assert_eq!(route.record_served(Time(2)), None);
        assert!(!route.record_hold_start(&forward, Time(3)));
        assert!(route.record_hold_start(&Route::Hold, Time(4)));
        assert!(!route.record_hold_start(&Route::Hold, Time(5)), "they wait already");
        assert_eq!(route.record_served(Time(7)), Some(Duration::from_micros(3)));
    }

    #[test]
    fn clients_wait_for_the_replicas_of_each_master_once_and_not_for_long() {
        let mut route = RoutingState::new();
        let (one, two) = (HexId([1; 20]), HexId([2; 20]));
        assert!(route.update_replica_wait(one, true, Time(5)));
        assert_eq!(route.replica_wait_deadline(), Some(Time(5) + REPLICA_ATTACH_TIMEOUT));
        assert!(!route.update_replica_wait(one, false, Time(6)));
        assert!(!route.update_replica_wait(one, true, Time(7)), "the route was open");
        assert_eq!(route.replica_wait_deadline(), None);
        assert!(route.update_replica_wait(two, true, Time(8)));
        assert!(!route.update_replica_wait(two, true, Time(8) + REPLICA_ATTACH_TIMEOUT));
    }

    #[test]
    fn clients_never_go_back_to_an_older_epoch() {
        let mut route = RoutingState::new();
        assert!(route.try_advance_epoch(Epoch(4)) && route.try_advance_epoch(Epoch(4)));
        assert!(!route.try_advance_epoch(Epoch(3)));
        assert!(route.try_advance_epoch(Epoch(5)) && !route.try_advance_epoch(Epoch(4)));
    }
}
