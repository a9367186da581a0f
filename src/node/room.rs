//! Limits the clients of a proxy, so that a Redis keeps free connections for sidecars, replicas and
//! people.

use std::collections::VecDeque;
use std::time::Instant;

use hive_proxy::Counters;
use hive_redis::Crowd;

/// Number of connections of a Redis that proxies leave free; half of all if `maxclients` is less
/// than twice this number.
const RESERVE: u64 = 64;
/// Number of remembered counts. At several a second they reach back further than the longest time
/// for an answer.
const COUNTS: usize = 32;

/// The number of connections that clients may still open to a Redis.
pub(super) fn free(crowd: &Crowd) -> u64 {
    let max = crowd.clients.max;
    max.saturating_sub(RESERVE.min(max / 2)).saturating_sub(crowd.clients.connected)
}

/// The known client numbers of a Redis, and how many proxies share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    /// Its newest numbers.
    pub crowd: Option<Crowd>,
    /// Number of proxies that share the free connections.
    pub among: u64,
}

/// The clients of one proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Present {
    /// All clients, to which the limit applies.
    pub clients: u64,
    /// Clients that need no other connection than the present ones, which Redis counts too. Some may share them.
    pub attached: u64,
}

impl Present {
    /// The current clients of this proxy.
    pub fn of(proxy: &Counters) -> Present {
        Present { clients: proxy.clients, attached: proxy.clients.saturating_sub(proxy.unattached) }
    }

    /// Clients that need a connection as soon as they send a request, or as there is a master.
    fn waiting(self) -> u64 {
        self.clients.saturating_sub(self.attached)
    }
}

/// The state behind the limit of one proxy.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// The numbers that were last used.
    used: Option<Crowd>,
    /// The limit that follows from them.
    limit: Option<usize>,
    /// Earlier client counts of this proxy with their times, oldest first. The first one is older
    /// than the numbers that were last used.
    counts: VecDeque<(Instant, Present)>,
}

impl Room {
    /// The current limit; `None`: nothing is known.
    ///
    /// At each reading the free connections are divided among the proxies, and each adds its share
    /// to the number of clients that it had when the reading was requested. After a few readings
    /// all free connections are in use, wherever the clients are. Only clients that connect to
    /// several nodes at once between two readings can briefly use reserved connections. Call this
    /// several times a second.
    ///
    /// A client without a connection to the Redis keeps its place: it has been idle since the
    /// master changed, or it is held, and Redis does not count it yet.
    pub fn limit(&mut self, now: Instant, here: Present, share: Share) -> Option<usize> {
        if self.counts.len() == COUNTS {
            self.counts.pop_front();
        }
        self.counts.push_back((now, here));
        if self.used != share.crowd {
            self.used = share.crowd;
            self.limit = share.crowd.map(|crowd| self.divide(&crowd, here, share.among));
        }
        self.limit
    }

    /// The limit by a new reading.
    fn divide(&mut self, crowd: &Crowd, here: Present, among: u64) -> usize {
        // Connections that were opened after Redis counted must not be added. The time of the count
        // is unknown, but it is after the request.
        while self.counts.get(1).is_some_and(|(at, _)| *at <= crowd.asked) {
            self.counts.pop_front();
        }
        let before = self.counts.front().filter(|(at, _)| *at <= crowd.asked);
        let before = before.map_or_else(Present::default, |(_, present)| *present);
        let max = crowd.clients.max;
        let most = max.saturating_sub(RESERVE.min(max / 2));
        // Clients that got a connection in the meantime may already be included, and must not count
        // twice.
        let taken = crowd.clients.connected + before.waiting().min(here.waiting());
        let part = most.saturating_sub(taken) / among.max(1);
        let limit = before.clients.min(here.clients) + part;
        usize::try_from(limit).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hive_election::Id;
    use hive_redis::Clients;
    use proptest::prelude::*;

    use super::*;

    /// A reading asked for this many milliseconds after the start.
    fn share(start: Instant, asked: u64, connected: u64, max: u64, among: u64) -> Share {
        let crowd = Crowd {
            run_id: Id([1; 20]),
            clients: Clients { connected, max },
            asked: start + Duration::from_millis(asked),
        };
        Share { crowd: Some(crowd), among }
    }

    /// Clients that all have a connection.
    fn served(clients: u64) -> Present {
        Present { clients, attached: clients }
    }

    #[test]
    fn what_is_free_is_divided_and_added_to_what_one_has() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let share = |asked, connected, max, among| share(start, asked, connected, max, among);
        let mut room = Room::default();
        assert_eq!(room.limit(at(0), served(0), share(0, 0, 10_000, 1)), Some(9_936));
        let read = share(50, 1_000, 10_000, 4);
        assert_eq!(room.limit(at(100), served(300), read), Some(2_234), "0 were here before");
        let read = share(150, 1_000, 10_000, 4);
        assert_eq!(room.limit(at(200), served(300), read), Some(300 + 2_234));
        let read = share(250, 9_936, 10_000, 4);
        assert_eq!(room.limit(at(300), served(200), read), Some(200), "100 have gone");
        let read = share(350, 9_999, 10_000, 4);
        assert_eq!(room.limit(at(400), served(200), read), Some(200));
        let read = share(450, 0, 20, 0);
        assert_eq!(room.limit(at(500), served(0), read), Some(10), "few are halved");
    }

    #[test]
    fn who_came_while_a_reading_was_on_its_way_is_not_added_to_it() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let first = share(start, 10, 0, 1_000, 1);
        let mut room = Room::default();
        assert_eq!(room.limit(at(0), served(0), first), Some(936));
        assert_eq!(room.limit(at(100), served(100), first), Some(936));
        // Asked now, it finds 150; more come before it is heard of.
        assert_eq!(room.limit(at(300), served(400), first), Some(936));
        assert_eq!(room.limit(at(400), served(500), first), Some(936));
        let late = share(start, 200, 150, 1_000, 1);
        assert_eq!(room.limit(at(500), served(600), late), Some(100 + 786));
        for turn in 0..100 {
            assert_eq!(room.limit(at(600 + turn), served(600), late), Some(886));
        }
        assert_eq!(room.counts.len(), COUNTS, "bounded while nothing is read");
        let read = share(start, 590, 600, 1_000, 1);
        assert_eq!(room.limit(at(800), served(600), read), Some(336), "asked too long ago");
    }

    #[test]
    fn the_same_reading_says_nothing_new() {
        let now = Instant::now();
        let mut room = Room::default();
        let nothing = Share { crowd: None, among: 3 };
        assert_eq!(room.limit(now, served(5), nothing), None);
        let seen = share(now, 0, 5, 1_000, 3);
        let limit = room.limit(now, served(5), seen);
        assert!(limit.is_some());
        assert_eq!(room.limit(now, served(400), seen), limit);
        let other = room.limit(now, served(400), nothing);
        assert_eq!(other, None, "another master: nothing is known of it");
    }

    /// Readings in turn, while clients storm the hives that `stormed` says.
    fn filled(hives: usize, stormed: impl Fn(usize) -> bool) -> u64 {
        const MAX: u64 = 1_000;
        let start = Instant::now();
        let mut clients = vec![0; hives];
        let mut rooms: Vec<Room> = (0..hives).map(|_| Room::default()).collect();
        let mut last = Share { crowd: None, among: hives as u64 };
        for turn in 0..hives * 40 {
            let at = turn % hives;
            let millis = turn as u64 * 100;
            let now = start + Duration::from_millis(millis);
            // Asked once more before the next reading, as it is several times a second.
            for (room, here) in rooms.iter_mut().zip(&clients) {
                let _ = room.limit(now, served(*here), last);
            }
            last = share(start, millis, clients.iter().sum(), MAX, hives as u64);
            let limit = rooms[at].limit(now, served(clients[at]), last);
            if let (true, Some(limit)) = (stormed(at), limit) {
                clients[at] = limit as u64;
            }
            assert!(clients.iter().sum::<u64>() <= MAX - RESERVE, "{clients:?} in turn {turn}");
        }
        clients.iter().sum()
    }

    #[test]
    fn all_the_room_is_found_wherever_the_clients_are() {
        for (hives, full) in [(1, 936), (3, 930), (5, 925)] {
            assert!(filled(hives, |_| true) >= full);
            assert!(filled(hives, |at| at == 0) >= full);
        }
    }

    /// Redis counts none of them, and this proxy all.
    #[test]
    fn clients_without_a_connection_keep_their_places_and_refuse_nobody() {
        let start = Instant::now();
        let idle = Present { clients: 200, attached: 0 };
        let mut room = Room::default();
        assert_eq!(room.limit(start, idle, share(start, 0, 6, 400, 3)), Some(200 + 43));
        let now = start + Duration::from_millis(200);
        // All have spoken since: whether Redis has counted them or not, they are counted once.
        let late = share(start, 100, 206, 400, 3);
        assert_eq!(room.limit(now, served(200), late), Some(200 + 43));
    }

    /// More than `maxclients`, on a few shared connections, which the new master has not seen yet.
    #[test]
    fn idle_clients_that_share_connections_keep_nobody_out() {
        let start = Instant::now();
        let proxy = |unattached| Counters { clients: 900, unattached, ..Counters::default() };
        let limit = |unattached| {
            let here = Present::of(&proxy(unattached));
            Room::default().limit(start, here, share(start, 0, 36, 400, 3))
        };
        assert_eq!(limit(0), Some(900 + 100));
        assert_eq!(limit(30), Some(900 + 90), "30 will need their own");
    }

    /// What happens at one of the proxies.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        /// New clients come, and are held until there is a master.
        New(u8),
        /// Idle or held ones get a connection.
        Speak(u8),
        /// Clients leave: first those with a connection.
        Leave(u8),
        /// The master changes: nobody has a connection, at any proxy.
        Change,
    }

    fn event() -> impl Strategy<Value = (usize, Event)> {
        let event = prop_oneof![
            4 => any::<u8>().prop_map(Event::New),
            3 => any::<u8>().prop_map(Event::Speak),
            2 => any::<u8>().prop_map(Event::Leave),
            1 => Just(Event::Change),
        ];
        (0..4_usize, event)
    }

    /// Proxies at one master, each asked at every reading.
    struct Hives {
        start: Instant,
        turn: u64,
        here: Vec<Present>,
        rooms: Vec<Room>,
        limits: Vec<u64>,
    }

    impl Hives {
        const MAX: u64 = 400;
        const MOST: u64 = Hives::MAX - RESERVE;

        fn new(hives: usize) -> Hives {
            let rooms = (0..hives).map(|_| Room::default()).collect();
            let (here, limits) = (vec![Present::default(); hives], vec![0; hives]);
            Hives { start: Instant::now(), turn: 0, here, rooms, limits }
        }

        fn read(&mut self) {
            self.turn += 1;
            let connected = self.here.iter().map(|here| here.attached).sum();
            let among = self.here.len() as u64;
            let read = share(self.start, self.turn * 100, connected, Hives::MAX, among);
            let now = self.start + Duration::from_millis(self.turn * 100);
            for ((room, here), limit) in self.rooms.iter_mut().zip(&self.here).zip(&mut self.limits)
            {
                if let Some(new) = room.limit(now, *here, read) {
                    *limit = new as u64;
                }
            }
        }

        fn happen(&mut self, at: usize, event: Event) {
            let at = at % self.here.len();
            let (here, limit) = (&mut self.here[at], self.limits[at]);
            match event {
                Event::New(more) => {
                    here.clients += u64::from(more).min(limit.saturating_sub(here.clients));
                }
                Event::Speak(more) => here.attached += u64::from(more).min(here.waiting()),
                Event::Leave(fewer) => {
                    here.attached = here.attached.saturating_sub(fewer.into());
                    here.clients -= u64::from(fewer).min(here.clients - here.attached);
                }
                Event::Change => self.here.iter_mut().for_each(|here| here.attached = 0),
            }
        }

        fn clients(&self) -> u64 {
            self.here.iter().map(|here| here.clients).sum()
        }
    }

    proptest! {
        /// However many of them are idle, moved or held: who has a place keeps it, and a new client
        /// is refused only where there is no room for all.
        #[test]
        fn a_new_client_finds_room_as_long_as_there_is_some(
            hives in 1..=4_usize,
            events in prop::collection::vec(event(), 1..60),
        ) {
            let mut all = Hives::new(hives);
            all.read();
            for (at, event) in events {
                all.happen(at, event);
                // The second reading was asked for after all that has happened.
                all.read();
                all.read();
                let room = Hives::MOST.saturating_sub(all.clients()) >= hives as u64;
                for (here, limit) in all.here.iter().zip(&all.limits) {
                    prop_assert!(*limit >= here.clients + u64::from(room), "{here:?} {limit}");
                }
                if hives == 1 {
                    prop_assert!(all.clients() <= Hives::MOST, "all can speak at once");
                }
            }
        }
    }
}
