//! Where the proxies of this node send clients.

use core::time::Duration;

use crate::timing::REPLICAS_AWAITED;
use crate::types::{Epoch, RedisAddr, Route, RunId, Time};

/// The route of the proxies, and how many of its changes all their threads have.
#[derive(Debug)]
pub struct Routing {
    route: Route,
    /// Grows with every route. 0: none was set yet.
    number: u64,
    confirmed: u64,
    forwarded: Epoch,
    clients: Clients,
    /// The newest master, and since when clients wait for its replicas; `None`: they do not, or no longer.
    replicas: Option<(RunId, Option<Time>)>,
}

/// What the clients of this node experience.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clients {
    /// This node has just started, and they wait for the first master.
    New,
    Served,
    /// Since then.
    Held(Time),
}

impl Routing {
    /// At the start clients are held.
    pub fn new() -> Routing {
        let clients = Clients::New;
        let (route, forwarded) = (Route::Hold, Epoch(0));
        Routing { route, number: 0, confirmed: 0, forwarded, clients, replicas: None }
    }

    /// The newest route.
    pub fn now(&self) -> &Route {
        &self.route
    }

    /// The master whose clients are held where they are, if the newest route says so.
    pub fn held(&self) -> Option<RedisAddr> {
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
    pub fn is_news(&self, route: &Route) -> bool {
        self.route != *route || self.number == 0
    }

    /// Whether clients that were served wait as soon as this route is set.
    pub fn begins_hold(&mut self, route: &Route, now: Time) -> bool {
        let begins = self.clients == Clients::Served && !matches!(route, Route::Forward { .. });
        if begins {
            self.clients = Clients::Held(now);
        }
        begins
    }

    /// Sets a route, and returns its number.
    pub fn set(&mut self, route: Route) -> u64 {
        self.route = route;
        self.number += 1;
        self.number
    }

    /// Every thread has the route with this number, and so none older.
    pub fn confirm(&mut self, number: u64) {
        self.confirmed = self.confirmed.max(number);
    }

    /// Clients are served from now on. Returns how long they were held.
    pub fn serves(&mut self, now: Time) -> Option<Duration> {
        match core::mem::replace(&mut self.clients, Clients::Served) {
            Clients::Held(since) => Some(now.since(since)),
            Clients::New | Clients::Served => None,
        }
    }

    /// Whether every thread has the route with this number.
    pub fn is_confirmed(&self, number: u64) -> bool {
        self.confirmed >= number
    }

    /// Whether every thread has the newest route.
    pub fn is_everywhere(&self) -> bool {
        self.is_confirmed(self.number)
    }

    /// Whether clients still wait for replicas of this master. They do so only once for each: a route that was open
    /// stays open.
    pub fn waits_for_replicas(&mut self, of: RunId, are_missing: bool, now: Time) -> bool {
        let known = self.replicas.filter(|(master, _)| *master == of);
        let since = known.map_or(Some(now), |(_, since)| since);
        let since = since.filter(|since| are_missing && now.since(*since) < REPLICAS_AWAITED);
        self.replicas = Some((of, since));
        since.is_some()
    }

    /// When they have waited for long enough.
    pub fn next_of_replicas(&self) -> Option<Time> {
        self.replicas.and_then(|(_, since)| since).map(|since| since + REPLICAS_AWAITED)
    }

    /// Whether clients may be sent on in this epoch. From then on they may not be in an older one.
    pub fn may_forward(&mut self, epoch: Epoch) -> bool {
        let may = epoch >= self.forwarded;
        self.forwarded = self.forwarded.max(epoch);
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Id;

    #[test]
    fn the_first_route_is_news_even_if_it_holds() {
        let mut route = Routing::new();
        assert!(route.is_news(&Route::Hold));
        route.set(Route::Hold);
        assert!(!route.is_news(&Route::Hold));
    }

    #[test]
    fn a_late_confirmation_does_not_count_back() {
        let mut route = Routing::new();
        let (first, second) = (route.set(Route::Hold), route.set(Route::Hold));
        route.confirm(first);
        assert!(!route.is_everywhere());
        route.confirm(second);
        route.confirm(first);
        assert!(route.is_everywhere() && route.is_confirmed(second));
    }

    #[test]
    fn clients_are_held_until_a_route_forwards_them_again() {
        let mut route = Routing::new();
        let (master, run_id) = (RedisAddr::PARKED, RunId::NONE);
        let forward = Route::Forward { epoch: Epoch(1), master, run_id };
        assert!(!route.begins_hold(&Route::Hold, Time(1)), "the first master is awaited");
        assert_eq!(route.serves(Time(2)), None);
        assert!(!route.begins_hold(&forward, Time(3)));
        assert!(route.begins_hold(&Route::Hold, Time(4)));
        assert!(!route.begins_hold(&Route::Hold, Time(5)), "they wait already");
        assert_eq!(route.serves(Time(7)), Some(Duration::from_micros(3)));
    }

    #[test]
    fn clients_wait_for_the_replicas_of_each_master_once_and_not_for_long() {
        let mut route = Routing::new();
        let (one, two) = (Id([1; 20]), Id([2; 20]));
        assert!(route.waits_for_replicas(one, true, Time(5)));
        assert_eq!(route.next_of_replicas(), Some(Time(5) + REPLICAS_AWAITED));
        assert!(!route.waits_for_replicas(one, false, Time(6)));
        assert!(!route.waits_for_replicas(one, true, Time(7)), "the route was open");
        assert_eq!(route.next_of_replicas(), None);
        assert!(route.waits_for_replicas(two, true, Time(8)));
        assert!(!route.waits_for_replicas(two, true, Time(8) + REPLICAS_AWAITED));
    }

    #[test]
    fn clients_never_go_back_to_an_older_epoch() {
        let mut route = Routing::new();
        assert!(route.may_forward(Epoch(4)) && route.may_forward(Epoch(4)));
        assert!(!route.may_forward(Epoch(3)));
        assert!(route.may_forward(Epoch(5)) && !route.may_forward(Epoch(4)));
    }
}
