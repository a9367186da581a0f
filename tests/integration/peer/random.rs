//! Any number of random frames to test with.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hive_election::frame::*;
use hive_election::*;

/// Random frames from a seed (splitmix64). Values of all sizes, lists of all allowed lengths.
pub struct Random(pub u64);

impl Random {
    pub fn frame(&mut self) -> Frame {
        Frame {
            node: self.node(),
            incarnation: Incarnation(self.u64()),
            number: self.u64(),
            message: self.message(),
        }
    }

    pub fn u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.u64() % end
    }

    fn message(&mut self) -> Message {
        let epoch = self.epoch();
        match self.below(12) {
            0 | 1 => Message::State(Box::new(self.state())),
            2 => Message::Claim(Claim {
                epoch,
                since: Wall(self.u64()),
                copy: self.option(Self::copy),
                living: self.option(Self::living),
                by_term: self.bool(),
                term: self.option(Self::term),
            }),
            3 => Message::Grant(Grant {
                epoch,
                copy: self.option(Self::copy),
                term: self.option(Self::term),
            }),
            4 => Message::Denial(Denial { epoch, reason: self.reason() }),
            5 => Message::Withdrawal(Withdrawal { epoch, in_favour: self.option(Self::node) }),
            6 => Message::Order(Order {
                epoch,
                from: self.leadership(),
                master: self.master(),
                lease_ms: self.option(Self::u32),
            }),
            7 => Message::Hold(Hold { epoch, hold: self.bool() }),
            8 => Message::Held(Held { epoch }),
            9 => Message::Answer(Answer {
                epoch,
                verdict: self.pick(&[
                    Verdict::Done,
                    Verdict::Conflict,
                    Verdict::Unfit,
                    Verdict::Failed,
                ]),
                reason: self.text(),
            }),
            10 => Message::Confirm(Confirm {
                to: Incarnation(self.u64()),
                epoch,
                number: self.u64(),
                needs: self.option(Self::u32),
            }),
            _ => Message::Request(Request { epoch, to: self.option(Self::node) }),
        }
    }

    fn state(&mut self) -> State {
        State {
            epoch: self.epoch(),
            role: self.pick(&[
                NodeRole::Starting,
                NodeRole::Follower,
                NodeRole::Candidate,
                NodeRole::Leader,
            ]),
            start_age_ms: self.u64(),
            stopping: self.bool(),
            asks: self.bool(),
            witness: self.bool(),
            priority: self.u32(),
            failed_promotion: self.bool(),
            redis: self.option(Self::redis),
            copy: self.option(Self::copy),
            redis_answers: self.bool(),
            follows: self.option(|it| Following {
                leadership: it.leadership(),
                heard_ms: it.option(Self::u32),
                lease_ms: it.option(Self::u32),
            }),
            since: self.option(|it| Wall(it.u64())),
            promise: self.option(Self::promise),
            living: self.option(Self::living),
            resignations: self.list(64, Self::resignation),
            leaders: self.list(64, Self::news),
            sheets: self.list(64, Self::sheet),
            hears: self.list(256, Self::heard),
            usable: self.list(256, Self::node),
            pause: self.option(|it| Pause {
                counter: it.u64(),
                node: it.node(),
                paused: it.bool(),
            }),
            reach: self.u64() as u16,
            clock: Wall(self.u64()),
            version: self.version(),
            troubles: Troubles(self.u32()),
            states_terms: self.bool(),
            hears_terms: self.bool(),
            term: self.option(Self::term),
            master_term: self.option(Self::term),
            sheet_terms: self.list(64, |it| it.option(Self::term)),
            membership: self.membership().into(),
            abstains: self.bool(),
            sync: SyncState {
                replicas: self.u32(),
                spared: self.u32(),
                needed: self.u32(),
                lost: self.option(Self::epoch),
                stored: self.epoch(),
            },
            place: Place { pod: self.text(), machine: self.text() }.into(),
            pause_left_ms: self.option(Self::u32),
            peer_timeout_ms: self.u32(),
            handed_over: self.bool(),
        }
    }

    fn membership(&mut self) -> Membership {
        Membership {
            name: self.text(),
            quorum: self.u32(),
            members: self.list(64, |it| Member { name: it.text(), witness: it.bool() }),
        }
    }

    fn version(&mut self) -> Version {
        let mut part = || self.u64() as u16;
        Version { major: part(), minor: part(), patch: part() }
    }

    fn reason(&mut self) -> DenialReason {
        match self.below(6) {
            0 => DenialReason::HasLeader(self.leadership()),
            1 => DenialReason::Better(self.node()),
            2 => DenialReason::Epoch(self.epoch()),
            3 => DenialReason::Promised(self.promise()),
            4 => DenialReason::Living(self.living()),
            _ => DenialReason::NotReady,
        }
    }

    fn copy(&mut self) -> Copy {
        Copy {
            passport: Passport {
                run_id: self.id(),
                version: self.version(),
                role: self.pick(&[RedisRole::Master, RedisRole::Replica]),
                loading: self.bool(),
                loaded_bytes: self.u64(),
                backlog: self.bool(),
                offset: self.u64(),
                keys: self.u64(),
                dataset_bytes: self.u64(),
                replid: self.id(),
                replid2: self.id(),
                second_offset: self.u64(),
                upstream: self.option(Self::redis),
                link_up: self.bool(),
                syncing: self.bool(),
                replicas: self.u32(),
            },
            state: self.pick(&[CopyState::Blank, CopyState::Coming, CopyState::Complete]),
            root: self.option(Self::id),
            provisional: self.bool(),
            offset: self.u64(),
            current: self.bool(),
            term: None,
        }
    }

    fn master(&mut self) -> Master {
        Master { addr: self.redis(), run_id: self.id(), replid: self.id(), root: self.id() }
    }

    fn leadership(&mut self) -> Leadership {
        Leadership {
            epoch: self.epoch(),
            leader: self.node(),
            incarnation: Incarnation(self.u64()),
            master: self.master(),
        }
    }

    fn living(&mut self) -> Living {
        Living {
            epoch: self.epoch(),
            master: self.master(),
            offset: self.u64(),
            dataset_bytes: self.u64(),
            keys: self.u64(),
        }
    }

    fn promise(&mut self) -> Promise {
        Promise { epoch: self.epoch(), to: self.node() }
    }

    pub fn resignation(&mut self) -> Resignation {
        Resignation {
            epoch: self.epoch(),
            leader: self.node(),
            incarnation: Incarnation(self.u64()),
            successor: self.option(Self::node),
        }
    }

    pub fn news(&mut self) -> LeaderNews {
        LeaderNews { leadership: self.leadership(), age_ms: self.u32() }
    }

    pub fn sheet(&mut self) -> FactSheet {
        FactSheet {
            leadership: self.leadership(),
            against: self.node(),
            against_incarnation: Incarnation(self.u64()),
            against_epoch: self.epoch(),
            root: self.id(),
            dataset_bytes: self.u64(),
            keys: self.u64(),
            holders: self.u32(),
            offset: self.u64(),
            since: Wall(self.u64()),
            term: None,
        }
    }

    pub fn heard(&mut self) -> Heard {
        Heard { node: self.node(), incarnation: Incarnation(self.u64()), number: self.u64() }
    }

    pub fn node(&mut self) -> NodeId {
        NodeId::new(self.ip(), self.u64() as u16)
    }

    fn redis(&mut self) -> RedisAddr {
        RedisAddr::new(self.ip(), self.u64() as u16)
    }

    fn ip(&mut self) -> IpAddr {
        if self.bool() {
            Ipv4Addr::from_bits(self.u32()).into()
        } else {
            Ipv6Addr::from_bits(u128::from(self.u64()) << 64 | u128::from(self.u64())).into()
        }
    }

    fn id(&mut self) -> Id {
        Id(std::array::from_fn(|_| self.u64() as u8))
    }

    fn term(&mut self) -> Term {
        Term::of(self.below(u64::MAX))
    }

    fn epoch(&mut self) -> Epoch {
        Epoch(self.below(Epoch::MAX.0 + 1))
    }

    fn text(&mut self) -> String {
        let characters = self.below(128);
        (0..characters).map(|_| self.pick(&['a', ' ', '\n', '\u{e9}'])).collect()
    }

    fn u32(&mut self) -> u32 {
        self.u64() as u32
    }

    fn bool(&mut self) -> bool {
        self.below(2) == 1
    }

    fn pick<T: std::marker::Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    fn option<T>(&mut self, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if self.bool() { Some(value(self)) } else { None }
    }

    /// Mostly short, now and then as long as allowed.
    fn list<T>(&mut self, max: u64, mut entry: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let len = if self.below(16) == 0 { max } else { self.below(4) };
        (0..len).map(|_| entry(self)).collect()
    }
}
