//! Limits the clients of an application proxy, so that an application that leaks connections cannot
//! take all connections of the master.
//!
//! A proxy accepts clients while it has fewer connections to the master than the master has free.
//! So one proxy gets at most half of the connections, and other proxies always find some free.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hive_proxy::ProxyCounters;

/// A node's latest report of the master's free connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeConnections {
    /// How many connections clients may still open.
    pub connections: u64,
    /// The node counted the connections at most this long ago.
    pub max_age: Duration,
}

/// Computes the limit on the clients of this proxy.
pub(crate) struct AppConnectionBudget {
    /// `--pool-mode shared`: most clients need no connection of their own.
    is_pooled: bool,
    /// Recent counts of this proxy's connections to the master, each with the time at which it was
    /// taken. A count is dropped when a later count is equal or lower, so the first sample is
    /// always the minimum.
    samples: VecDeque<(Instant, u64)>,
}

impl AppConnectionBudget {
    pub fn new(is_pooled: bool) -> AppConnectionBudget {
        AppConnectionBudget { is_pooled, samples: VecDeque::new() }
    }

    /// Returns the new limit on clients, or `None` for no limit. Call this at every tick, and
    /// whenever a node has reported something.
    pub fn update_limit(
        &mut self,
        now: Instant,
        counters: &ProxyCounters,
        free: Option<FreeConnections>,
    ) -> Option<usize> {
        // Neither counter alone is the number of connections: `attached` includes clients that
        // share one, and `dedicated` includes clients that are waiting for a master.
        let connections = counters.dedicated.min(counters.attached);
        while self.samples.back().is_some_and(|(_, count)| *count >= connections) {
            self.samples.pop_back();
        }
        self.samples.push_back((now, connections));
        let free = free?;
        while self.samples.front().is_some_and(|(at, _)| now - *at > free.max_age) {
            self.samples.pop_front();
        }
        // The node may have counted the free connections before this proxy's newest clients
        // connected. Only the proxy's lowest recent count was certainly in use at that time, so
        // only that count is added to the free connections.
        let already_counted = self.samples.front().map_or(connections, |(_, count)| *count);
        let allowed = free.connections.saturating_add(already_counted) / 2;
        match self.is_pooled {
            true if connections < allowed => None,
            true => Some(0),
            false => Some(usize::try_from(allowed).unwrap_or(usize::MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connections of the master that all proxies together may use.
    const MAX_CLIENTS: u64 = 900;
    const TICK_INTERVAL: Duration = Duration::from_millis(100);

    fn clients(count: u64) -> ProxyCounters {
        ProxyCounters {
            clients: count,
            attached: count,
            dedicated: count,
            ..ProxyCounters::default()
        }
    }

    /// The final number of clients of each proxy, if each gets `per_tick` new clients at every tick
    /// and nodes report what was free `delay_ticks` ago.
    fn simulate_fill(proxy_count: usize, per_tick: u64, delay_ticks: usize) -> Vec<u64> {
        let mut proxies: Vec<(AppConnectionBudget, u64)> =
            (0..proxy_count).map(|_| (AppConnectionBudget::new(false), 0)).collect();
        let mut free = vec![MAX_CLIENTS];
        let (mut now, max_age) = (Instant::now(), TICK_INTERVAL * (delay_ticks as u32 + 5));
        for tick in 0_usize..2_000 {
            now += TICK_INTERVAL;
            let reported =
                FreeConnections { connections: free[tick.saturating_sub(delay_ticks)], max_age };
            for (budget, connections) in &mut proxies {
                let limit = budget
                    .update_limit(now, &clients(*connections), Some(reported))
                    .expect("a limit") as u64;
                *connections = (*connections + per_tick).min(limit).max(*connections);
            }
            free.push(
                MAX_CLIENTS
                    .saturating_sub(proxies.iter().map(|(_, connections)| connections).sum()),
            );
        }
        proxies.into_iter().map(|(_, connections)| connections).collect()
    }

    #[test]
    fn a_proxy_gets_as_many_connections_as_it_leaves_free() {
        for delay_ticks in [0, 5, 15] {
            assert_eq!(
                simulate_fill(1, MAX_CLIENTS, delay_ticks),
                [MAX_CLIENTS / 2],
                "{delay_ticks}"
            );
            let two = simulate_fill(2, 1, delay_ticks);
            assert!(
                two.iter().all(|connections| connections.abs_diff(MAX_CLIENTS / 3) < 10),
                "{delay_ticks}: {two:?}"
            );
        }
        assert_eq!(
            simulate_fill(1, MAX_CLIENTS, 80),
            [MAX_CLIENTS / 2],
            "nodes with a long --peer-timeout report rarely"
        );
    }

    #[test]
    fn clients_that_share_connections_are_not_limited() {
        let mut budget = AppConnectionBudget::new(true);
        let pooled = ProxyCounters {
            clients: 5_000,
            attached: 5_000,
            dedicated: 3,
            ..ProxyCounters::default()
        };
        let (now, free) =
            (Instant::now(), Some(FreeConnections { connections: 20, max_age: TICK_INTERVAL }));
        assert_eq!(budget.update_limit(now, &pooled, free), None);
        assert_eq!(
            budget.update_limit(now, &clients(30), free),
            Some(0),
            "these clients have dedicated connections"
        );
        assert_eq!(
            AppConnectionBudget::new(false).update_limit(now, &clients(30), None),
            None,
            "no node has reported free connections"
        );
    }
}
