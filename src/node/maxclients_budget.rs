//! Limits the clients of a proxy, so that a Redis keeps some of its `maxclients` connections free
//! for sidecars, replicas and operators.
//!
//! Several proxies share one Redis without talking to each other. Each works from "readings": the
//! client counts in that Redis's `INFO`.

use std::collections::VecDeque;
use std::time::Instant;

use hive_proxy::{Proxy, ProxyCounters};
use hive_redis::RedisClientCounts;

/// How many connections of a Redis the proxies leave free, but at most half of `maxclients`.
const RESERVED_CONNECTIONS: u64 = 64;
/// How many past client counts of the proxy are kept. The proxy is counted several times a second,
/// so the oldest sample is older than the slowest `INFO` request.
const MAX_SAMPLES: usize = 32;

/// Computes the client limit of one proxy.
#[derive(Debug, Default)]
pub(super) struct ConnectionBudget {
    /// The client counts from the newest `INFO` reply of Redis.
    last_counts: Option<RedisClientCounts>,
    /// The proxy's client limit, computed from `last_counts`.
    limit: Option<usize>,
    /// Past client counts of this proxy with their times, oldest first. They show how many clients
    /// the proxy had when an `INFO` request was sent.
    samples: VecDeque<(Instant, ProxyClients)>,
}

/// The connections of a Redis, and how many proxies share them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SharedConnections {
    /// The client counts from the newest `INFO` reply; `None` before this Redis's first reply.
    pub client_counts: Option<RedisClientCounts>,
    pub proxy_count: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ProxyClients {
    /// All clients of the proxy. The limit applies to this number.
    clients: u64,
    /// Clients that need no new connection to Redis, because they have or share one that Redis
    /// already counts.
    attached: u64,
}

impl ProxyClients {
    fn from_counters(counters: &ProxyCounters) -> ProxyClients {
        ProxyClients {
            clients: counters.clients,
            attached: counters.clients.saturating_sub(counters.unattached),
        }
    }

    /// Clients that will need a new connection once they send a request, or once there is a master.
    fn unattached(self) -> u64 {
        self.clients.saturating_sub(self.attached)
    }
}

impl ConnectionBudget {
    /// Sets the client limit of `proxy`. Call this several times a second.
    pub fn limit_clients(&mut self, proxy: &Proxy, shared: SharedConnections) {
        let clients = ProxyClients::from_counters(&proxy.counters());
        proxy.set_client_limit(self.update_limit(Instant::now(), clients, shared));
    }

    /// Returns the proxy's client limit; `None` if the client counts of Redis are not known yet.
    ///
    /// After each `INFO` reply the free connections are divided among the proxies, and each proxy
    /// adds its share to the number of clients that it had when it sent the `INFO`. After a few
    /// replies all free connections can be used, even if all clients use one proxy. Only clients
    /// that connect to several nodes at once between two replies can briefly use reserved
    /// connections.
    ///
    /// A connection stays reserved for each client that has none yet, because it is held or has
    /// been idle since the master changed. Redis does not count these clients.
    fn update_limit(
        &mut self,
        now: Instant,
        current: ProxyClients,
        shared: SharedConnections,
    ) -> Option<usize> {
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back((now, current));
        if self.last_counts != shared.client_counts {
            self.last_counts = shared.client_counts;
            self.limit = shared.client_counts.map(|client_counts| {
                self.compute_limit(&client_counts, current, shared.proxy_count)
            });
        }
        self.limit
    }

    /// Computes the proxy's client limit from the client counts in a new `INFO` reply.
    fn compute_limit(
        &mut self,
        client_counts: &RedisClientCounts,
        current: ProxyClients,
        proxy_count: u64,
    ) -> usize {
        // Clients that connected after Redis counted its clients must not raise the limit. Redis
        // counted at some time after `INFO` was sent, so use the proxy's last sample before that.
        while self.samples.get(1).is_some_and(|(at, _)| *at <= client_counts.queried_at) {
            self.samples.pop_front();
        }
        let before = self.samples.front().filter(|(at, _)| *at <= client_counts.queried_at);
        let before = before.map_or_else(ProxyClients::default, |(_, sample)| *sample);
        // Reserve a connection for each client that has none. A client that got its connection
        // since the sample `before` may be in Redis's count already, so take the smaller number.
        let taken = client_counts.clients.connected + before.unattached().min(current.unattached());
        let allowance =
            usable_connections(client_counts).saturating_sub(taken) / proxy_count.max(1);
        let limit = before.clients.min(current.clients) + allowance;
        usize::try_from(limit).unwrap_or(usize::MAX)
    }
}

/// The number of connections that clients may still open to a Redis.
pub(super) fn free_connections(client_counts: &RedisClientCounts) -> u64 {
    usable_connections(client_counts).saturating_sub(client_counts.clients.connected)
}

/// The connections that proxies may use: `maxclients` minus [`RESERVED_CONNECTIONS`].
fn usable_connections(client_counts: &RedisClientCounts) -> u64 {
    let max = client_counts.clients.max;
    max.saturating_sub(RESERVED_CONNECTIONS.min(max / 2))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hive_election::HexId;
    use hive_redis::ClientsInfo;
    use proptest::prelude::*;

    use super::*;

    /// The client counts from an `INFO` that was sent `queried_at_ms` after `start`.
    fn reading(
        start: Instant,
        queried_at_ms: u64,
        connected: u64,
        max: u64,
        proxy_count: u64,
    ) -> SharedConnections {
        let client_counts = RedisClientCounts {
            run_id: HexId([1; 20]),
            clients: ClientsInfo { connected, max },
            queried_at: start + Duration::from_millis(queried_at_ms),
        };
        SharedConnections { client_counts: Some(client_counts), proxy_count }
    }

    /// A proxy whose clients all have a connection to Redis.
    fn attached_clients(clients: u64) -> ProxyClients {
        ProxyClients { clients, attached: clients }
    }

    #[test]
    fn free_connections_are_divided_and_added_to_present_clients() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let reading_at = |queried_at_ms, connected, max, proxy_count| {
            reading(start, queried_at_ms, connected, max, proxy_count)
        };
        let mut budget = ConnectionBudget::default();
        assert_eq!(
            budget.update_limit(at(0), attached_clients(0), reading_at(0, 0, 10_000, 1)),
            Some(9_936)
        );
        let latest = reading_at(50, 1_000, 10_000, 4);
        assert_eq!(
            budget.update_limit(at(100), attached_clients(300), latest),
            Some(2_234),
            "the proxy had no clients at the request"
        );
        let latest = reading_at(150, 1_000, 10_000, 4);
        assert_eq!(budget.update_limit(at(200), attached_clients(300), latest), Some(300 + 2_234));
        let latest = reading_at(250, 9_936, 10_000, 4);
        assert_eq!(
            budget.update_limit(at(300), attached_clients(200), latest),
            Some(200),
            "100 clients have left"
        );
        let latest = reading_at(350, 9_999, 10_000, 4);
        assert_eq!(budget.update_limit(at(400), attached_clients(200), latest), Some(200));
        let latest = reading_at(450, 0, 20, 0);
        assert_eq!(
            budget.update_limit(at(500), attached_clients(0), latest),
            Some(10),
            "half of a small maxclients is reserved"
        );
    }

    #[test]
    fn clients_that_connect_during_a_reading_are_not_added_to_it() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let first = reading(start, 10, 0, 1_000, 1);
        let mut budget = ConnectionBudget::default();
        assert_eq!(budget.update_limit(at(0), attached_clients(0), first), Some(936));
        assert_eq!(budget.update_limit(at(100), attached_clients(100), first), Some(936));
        // At 200 ms an `INFO` is sent and counts 150 clients. More connect before its reply
        // arrives.
        assert_eq!(budget.update_limit(at(300), attached_clients(400), first), Some(936));
        assert_eq!(budget.update_limit(at(400), attached_clients(500), first), Some(936));
        let late = reading(start, 200, 150, 1_000, 1);
        assert_eq!(budget.update_limit(at(500), attached_clients(600), late), Some(100 + 786));
        for round in 0..100 {
            assert_eq!(
                budget.update_limit(at(600 + round), attached_clients(600), late),
                Some(886)
            );
        }
        assert_eq!(budget.samples.len(), MAX_SAMPLES, "bounded while nothing is read");
        let latest = reading(start, 590, 600, 1_000, 1);
        assert_eq!(
            budget.update_limit(at(800), attached_clients(600), latest),
            Some(336),
            "the reading is older than all samples"
        );
    }

    #[test]
    fn the_same_reading_keeps_the_limit() {
        let now = Instant::now();
        let mut budget = ConnectionBudget::default();
        let unknown = SharedConnections { client_counts: None, proxy_count: 3 };
        assert_eq!(budget.update_limit(now, attached_clients(5), unknown), None);
        let known = reading(now, 0, 5, 1_000, 3);
        let limit = budget.update_limit(now, attached_clients(5), known);
        assert!(limit.is_some());
        assert_eq!(budget.update_limit(now, attached_clients(400), known), limit);
        let other = budget.update_limit(now, attached_clients(400), unknown);
        assert_eq!(other, None, "the new master has not been read");
    }

    /// Simulates proxies that read Redis's client counts in turn. Each proxy whose index
    /// `is_flooded` accepts is filled with clients up to its limit. Returns the final number of
    /// clients.
    fn simulate_fill(proxy_count: usize, is_flooded: impl Fn(usize) -> bool) -> u64 {
        const MAX_CLIENTS: u64 = 1_000;
        let start = Instant::now();
        let mut clients = vec![0; proxy_count];
        let mut budgets: Vec<ConnectionBudget> =
            (0..proxy_count).map(|_| ConnectionBudget::default()).collect();
        let mut last = SharedConnections { client_counts: None, proxy_count: proxy_count as u64 };
        for round in 0..proxy_count * 40 {
            let index = round % proxy_count;
            let millis = round as u64 * 100;
            let now = start + Duration::from_millis(millis);
            // The event loop also updates the limits while there are no new counts, so do the same.
            for (budget, current) in budgets.iter_mut().zip(&clients) {
                let _ = budget.update_limit(now, attached_clients(*current), last);
            }
            last = reading(start, millis, clients.iter().sum(), MAX_CLIENTS, proxy_count as u64);
            let limit = budgets[index].update_limit(now, attached_clients(clients[index]), last);
            if let (true, Some(limit)) = (is_flooded(index), limit) {
                clients[index] = limit as u64;
            }
            assert!(
                clients.iter().sum::<u64>() <= MAX_CLIENTS - RESERVED_CONNECTIONS,
                "{clients:?} in turn {round}"
            );
        }
        clients.iter().sum()
    }

    #[test]
    fn the_whole_budget_is_used_wherever_the_clients_are() {
        for (proxy_count, full) in [(1, 936), (3, 930), (5, 925)] {
            assert!(simulate_fill(proxy_count, |_| true) >= full);
            assert!(simulate_fill(proxy_count, |index| index == 0) >= full);
        }
    }

    /// The proxy counts 200 idle clients, of which Redis knows nothing.
    #[test]
    fn clients_without_a_connection_keep_their_places_and_refuse_nobody() {
        let start = Instant::now();
        let idle = ProxyClients { clients: 200, attached: 0 };
        let mut budget = ConnectionBudget::default();
        assert_eq!(budget.update_limit(start, idle, reading(start, 0, 6, 400, 3)), Some(200 + 43));
        let now = start + Duration::from_millis(200);
        // Meanwhile all 200 clients have got a connection. They must count only once, whether or
        // not Redis has counted them.
        let late = reading(start, 100, 206, 400, 3);
        assert_eq!(budget.update_limit(now, attached_clients(200), late), Some(200 + 43));
    }

    /// The proxy has more clients than `maxclients`, on a few shared connections.
    #[test]
    fn idle_clients_that_share_connections_keep_nobody_out() {
        let start = Instant::now();
        let proxy =
            |unattached| ProxyCounters { clients: 900, unattached, ..ProxyCounters::default() };
        let limit = |unattached| {
            let current = ProxyClients::from_counters(&proxy(unattached));
            ConnectionBudget::default().update_limit(start, current, reading(start, 0, 36, 400, 3))
        };
        assert_eq!(limit(0), Some(900 + 100));
        assert_eq!(limit(30), Some(900 + 90), "30 clients will need their own connection");
    }

    /// What happens at one of the proxies.
    #[derive(Clone, Copy, Debug)]
    enum ClientEvent {
        /// New clients connect, and are held until there is a master.
        Connect(u8),
        /// Idle or held clients get a connection to Redis.
        Attach(u8),
        /// Clients disconnect, beginning with those that have a connection to Redis.
        Disconnect(u8),
        /// The master changes, so the clients of all proxies lose their connections to Redis.
        MasterChange,
    }

    fn event() -> impl Strategy<Value = (usize, ClientEvent)> {
        let event = prop_oneof![
            4 => any::<u8>().prop_map(ClientEvent::Connect),
            3 => any::<u8>().prop_map(ClientEvent::Attach),
            2 => any::<u8>().prop_map(ClientEvent::Disconnect),
            1 => Just(ClientEvent::MasterChange),
        ];
        (0..4_usize, event)
    }

    /// Several proxies of one master. All of them see the same client counts of that master.
    struct ProxyFleet {
        start: Instant,
        round: u64,
        proxies: Vec<ProxyClients>,
        budgets: Vec<ConnectionBudget>,
        limits: Vec<u64>,
    }

    impl ProxyFleet {
        const MAX_CLIENTS: u64 = 400;
        const USABLE: u64 = ProxyFleet::MAX_CLIENTS - RESERVED_CONNECTIONS;

        fn new(proxy_count: usize) -> ProxyFleet {
            let budgets = (0..proxy_count).map(|_| ConnectionBudget::default()).collect();
            let (current, limits) =
                (vec![ProxyClients::default(); proxy_count], vec![0; proxy_count]);
            ProxyFleet { start: Instant::now(), round: 0, proxies: current, budgets, limits }
        }

        fn take_reading(&mut self) {
            self.round += 1;
            let connected = self.proxies.iter().map(|current| current.attached).sum();
            let proxy_count = self.proxies.len() as u64;
            let latest = reading(
                self.start,
                self.round * 100,
                connected,
                ProxyFleet::MAX_CLIENTS,
                proxy_count,
            );
            let now = self.start + Duration::from_millis(self.round * 100);
            for ((budget, current), limit) in
                self.budgets.iter_mut().zip(&self.proxies).zip(&mut self.limits)
            {
                if let Some(new) = budget.update_limit(now, *current, latest) {
                    *limit = new as u64;
                }
            }
        }

        fn apply(&mut self, index: usize, event: ClientEvent) {
            let index = index % self.proxies.len();
            let (current, limit) = (&mut self.proxies[index], self.limits[index]);
            match event {
                ClientEvent::Connect(more) => {
                    current.clients += u64::from(more).min(limit.saturating_sub(current.clients));
                }
                ClientEvent::Attach(more) => {
                    current.attached += u64::from(more).min(current.unattached())
                }
                ClientEvent::Disconnect(fewer) => {
                    current.attached = current.attached.saturating_sub(fewer.into());
                    current.clients -= u64::from(fewer).min(current.clients - current.attached);
                }
                ClientEvent::MasterChange => {
                    self.proxies.iter_mut().for_each(|current| current.attached = 0)
                }
            }
        }

        fn clients(&self) -> u64 {
            self.proxies.iter().map(|current| current.clients).sum()
        }
    }

    proptest! {
        /// However many clients are idle, moved or held, the limit never falls below the present
        /// clients, and a new client is refused only if Redis has no room for all of them.
        #[test]
        fn a_new_client_is_accepted_while_connections_are_free(
            proxy_count in 1..=4_usize,
            events in prop::collection::vec(event(), 1..60),
        ) {
            let mut fleet = ProxyFleet::new(proxy_count);
            fleet.take_reading();
            for (at, event) in events {
                fleet.apply(at, event);
                // Read the counts twice: a limit is based on the proxy's clients before the `INFO`
                // request, so only the second reading is certain to include the event.
                fleet.take_reading();
                fleet.take_reading();
                let free = ProxyFleet::USABLE.saturating_sub(fleet.clients());
                let room = u64::from(free >= proxy_count as u64);
                for (current, limit) in fleet.proxies.iter().zip(&fleet.limits) {
                    prop_assert!(*limit >= current.clients + room, "{current:?} {limit}");
                }
                if proxy_count == 1 {
                    prop_assert!(fleet.clients() <= ProxyFleet::USABLE, "all can get a connection");
                }
            }
        }
    }
}
