//! Limits the clients, so that an application with a leak does not take all connections of the master.
//!
//! A proxy accepts clients while its connections to the master are at most as many as the free ones. So one proxy gets
//! half of the connections at most, and others always find some.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hive_proxy::Counters;

/// What a node has reported lately about the master.
#[derive(Clone, Copy, Debug)]
pub(super) struct Free {
    /// How many connections clients may still open.
    pub connections: u64,
    /// They were counted at most this long ago.
    pub age: Duration,
}

/// The limit on the clients of this proxy.
pub(super) struct Room {
    /// `--pool-mode shared`: most clients need no connection.
    shares: bool,
    /// How many connections to the master this proxy had lately, and when. A count that is not less than a later one is
    /// dropped, so the first one is the least.
    counts: VecDeque<(Instant, u64)>,
}

impl Room {
    pub fn new(shares: bool) -> Room {
        Room { shares, counts: VecDeque::new() }
    }

    /// The new limit on clients; `None`: there is none. Call this at every tick, and when a node has reported something.
    pub fn limit(&mut self, now: Instant, proxy: &Counters, free: Option<Free>) -> Option<usize> {
        // Clients that share connections are attached, and clients without a master keep their own connection in name.
        let here = proxy.own.min(proxy.attached);
        while self.counts.back().is_some_and(|(_, count)| *count >= here) {
            self.counts.pop_back();
        }
        self.counts.push_back((now, here));
        let free = free?;
        while self.counts.front().is_some_and(|(at, _)| now - *at > free.age) {
            self.counts.pop_front();
        }
        // The node may have counted before the last clients came. They must not count as connections of others.
        let counted = self.counts.front().map_or(here, |(_, count)| *count);
        let most = free.connections.saturating_add(counted) / 2;
        match self.shares {
            true if here < most => None,
            true => Some(0),
            false => Some(usize::try_from(most).unwrap_or(usize::MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connections that clients may use.
    const MAX: u64 = 900;
    const TICK: Duration = Duration::from_millis(100);

    fn clients(count: u64) -> Counters {
        Counters { clients: count, attached: count, own: count, ..Counters::default() }
    }

    /// How many clients each of these proxies has in the end, if it gets this many more at every tick. Nodes report what
    /// was free `late` ticks ago.
    fn filled(proxies: usize, more: u64, late: usize) -> Vec<u64> {
        let mut all: Vec<(Room, u64)> = (0..proxies).map(|_| (Room::new(false), 0)).collect();
        let mut free = vec![MAX];
        let (mut now, age) = (Instant::now(), TICK * (late as u32 + 5));
        for turn in 0_usize..2_000 {
            now += TICK;
            let reported = Free { connections: free[turn.saturating_sub(late)], age };
            for (room, here) in &mut all {
                let limit =
                    room.limit(now, &clients(*here), Some(reported)).expect("a limit") as u64;
                *here = (*here + more).min(limit).max(*here);
            }
            free.push(MAX.saturating_sub(all.iter().map(|(_, here)| here).sum()));
        }
        all.into_iter().map(|(_, here)| here).collect()
    }

    #[test]
    fn a_proxy_gets_as_many_connections_as_it_leaves_free() {
        for late in [0, 5, 15] {
            assert_eq!(filled(1, MAX, late), [MAX / 2], "{late}");
            let two = filled(2, 1, late);
            assert!(two.iter().all(|here| here.abs_diff(MAX / 3) < 10), "{late}: {two:?}");
        }
        assert_eq!(filled(1, MAX, 80), [MAX / 2], "nodes with a long --peer-timeout report seldom");
    }

    #[test]
    fn clients_that_share_connections_are_not_limited() {
        let mut room = Room::new(true);
        let share = Counters { clients: 5_000, attached: 5_000, own: 3, ..Counters::default() };
        let (now, free) = (Instant::now(), Some(Free { connections: 20, age: TICK }));
        assert_eq!(room.limit(now, &share, free), None);
        assert_eq!(room.limit(now, &clients(30), free), Some(0), "they do not share");
        assert_eq!(Room::new(false).limit(now, &clients(30), None), None, "nothing is known");
    }
}
