//! Random frames of every kind, with values of all sizes and lists up to their limits.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hive_election::frame::*;
use hive_election::*;

/// The number is the seed, and then the state of SplitMix64.
pub struct FrameGenerator(pub u64);

impl FrameGenerator {
    pub fn frame(&mut self) -> Frame {
        Frame {
            node: self.node(),
            incarnation: Incarnation(self.u64()),
            seq: self.u64(),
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
            0 | 1 => Message::Heartbeat(Box::new(self.heartbeat())),
            2 => Message::VoteRequest(VoteRequest {
                epoch,
                election_timestamp: WallTime(self.u64()),
                copy: self.option(Self::copy),
                surviving_master: self.option(Self::surviving_master),
                ranks_by_term: self.bool(),
                ranking: self.u32() as u8,
                term: self.option(Self::term),
            }),
            3 => Message::Vote(Vote {
                epoch,
                copy: self.option(Self::copy),
                term: self.option(Self::term),
            }),
            4 => Message::VoteRefusal(VoteRefusal { epoch, reason: self.refusal_reason() }),
            5 => Message::VoteRequestWithdrawal(VoteRequestWithdrawal {
                epoch,
                better_candidate: self.option(Self::node),
            }),
            6 => Message::TransferLeadership(TransferLeadership {
                epoch,
                previous: self.leadership(),
                master: self.master(),
                lease_ms: self.option(Self::u32),
            }),
            7 => Message::Hold(Hold { epoch, hold: self.bool() }),
            8 => Message::Held(Held { epoch }),
            9 => Message::SwitchoverResponse(SwitchoverResponse {
                epoch,
                result: self.pick(&[
                    AdminResult::Done,
                    AdminResult::Conflict,
                    AdminResult::Ineligible,
                    AdminResult::Failed,
                ]),
                reason: self.text(),
            }),
            10 => Message::MarkerAck(MarkerAck {
                to: Incarnation(self.u64()),
                epoch,
                number: self.u64(),
                required_copies: self.option(Self::u32),
                lost_members: self.list(8, Self::text),
            }),
            _ => Message::SwitchoverRequest(SwitchoverRequest {
                epoch,
                successor: self.option(Self::node),
            }),
        }
    }

    fn heartbeat(&mut self) -> Heartbeat {
        Heartbeat {
            epoch: self.epoch(),
            role: self.pick(&[
                NodeRole::Starting,
                NodeRole::Follower,
                NodeRole::Candidate,
                NodeRole::Leader,
            ]),
            start_age_ms: self.u64(),
            stopping: self.bool(),
            wants_reply: self.bool(),
            witness: self.bool(),
            priority: self.u32(),
            failed_promotion: self.bool(),
            redis: self.option(Self::redis),
            copy: self.option(Self::copy),
            redis_responsive: self.bool(),
            following: self.option(|it| FollowedLeadership {
                leadership: it.leadership(),
                heard_ago_ms: it.option(Self::u32),
                lease_ms: it.option(Self::u32),
            }),
            election_timestamp: self.option(|it| WallTime(it.u64())),
            voted_for: self.option(Self::voted_for),
            surviving_master: self.option(Self::surviving_master),
            step_downs: self.list(64, Self::step_down),
            leaders: self.list(64, Self::known_leader),
            summaries: self.list(64, Self::leader_summary),
            heard_peers: self.list(256, Self::heard_peer),
            usable_peers: self.list(256, Self::node),
            pause: self.option(|it| Pause {
                counter: it.u64(),
                node: it.node(),
                paused: it.bool(),
            }),
            reach: self.u64() as u16,
            wall_time: WallTime(self.u64()),
            version: self.version(),
            problems: NodeProblems(self.u32()),
            supports_terms: self.bool(),
            peers_support_terms: self.bool(),
            term: self.option(Self::term),
            master_term: self.option(Self::term),
            summary_terms: self.list(64, |it| it.option(Self::term)),
            membership: self.membership().into(),
            abstains: self.bool(),
            sync: SyncState {
                replicas: self.u32(),
                tolerated_losses: self.u32(),
                required_copies: self.u32(),
                copy: match self.option(Self::epoch) {
                    None => CopyCount::Counts,
                    Some(Epoch(0)) => CopyCount::Lost,
                    Some(epoch) => CopyCount::LostUntil(epoch),
                },
                stored_epoch: self.epoch(),
            },
            place: Place { pod: self.text(), machine: self.text() }.into(),
            pause_left_ms: self.option(Self::u32),
            peer_timeout_ms: self.u32(),
            handed_over: self.bool(),
            ranking: self.u32() as u8,
            peers_ranking: self.u32() as u8,
            summary_replid2s: self.list(64, |it| it.option(Self::id)),
            last_write: self.term(),
            handover: self.option(|it| SiteTakeover { lineage: it.id(), counter: it.u64() }),
            volume: self.option(|it| hive_election::VolumeState {
                stored: it.option(|it| hive_election::StoredRank {
                    epoch: it.epoch(),
                    was_master: it.bool(),
                }),
                recorded: it.bool(),
                master_records: it.bool(),
                announced: it.option(Self::position),
                members: it.list(8, Self::text),
                start_without: it.list(8, Self::text),
            }),
            counts_stored_copies: self.bool(),
            started_from: self.option(Self::position),
            awaits_second_copy: self.bool(),
            history: self.option(|it| hive_election::DataSetHistory {
                lineage: it.id(),
                restores: it.u32() as u8,
                origin: hive_election::DataOrigin::ALL[it.u32() as usize % 5],
                since: it.option(Self::u64).map(WallTime),
                loss: it.option(|it| hive_election::DataLoss {
                    at: WallTime(it.u64()),
                    keys: it.u64(),
                    bytes: it.u64(),
                }),
                keys: it.u64(),
                replicated_term: Term::from_number(it.u64()),
                replicated_offset: it.u64(),
                mode_lowered_at: it.option(Self::u64).map(WallTime),
            }),
            data_set: self.option(|it| {
                use hive_election::WriteLevel::{Confirmed, Unwritten, Written};
                let writes = [Unwritten, Written, Confirmed][it.u32() as usize % 3];
                hive_election::DataSetState { writes, held_back: it.option(Self::id) }
            }),
            backup_offer: self.option(|it| BackupOffer {
                searching: it.bool(),
                started_at: it.option(Self::u64),
                failed_loads: it.u32(),
                has_other_hives: it.bool(),
            }),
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

    fn refusal_reason(&mut self) -> VoteRefusalReason {
        match self.below(6) {
            0 => VoteRefusalReason::HasLeader(self.leadership()),
            1 => VoteRefusalReason::BetterCandidate(self.node()),
            2 => VoteRefusalReason::StaleEpoch(self.epoch()),
            3 => VoteRefusalReason::AlreadyVoted(self.voted_for()),
            4 => VoteRefusalReason::SurvivingMaster(self.surviving_master()),
            _ => VoteRefusalReason::NotReady,
        }
    }

    fn copy(&mut self) -> DataCopy {
        DataCopy {
            info: ReplicationInfo {
                run_id: self.id(),
                version: self.version(),
                role: self.pick(&[RedisRole::Master, RedisRole::Replica]),
                loading: self.bool(),
                loaded_bytes: self.u64(),
                has_backlog: self.bool(),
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
            state: self.pick(&[CopyState::Empty, CopyState::Loading, CopyState::Complete]),
            lineage: self.option(Self::id),
            provisional_lineage: self.bool(),
            stored: None,
            offset: self.u64(),
            in_sync: self.bool(),
            term: None,
        }
    }

    fn master(&mut self) -> Master {
        Master { addr: self.redis(), run_id: self.id(), replid: self.id(), lineage: self.id() }
    }

    fn leadership(&mut self) -> Leadership {
        Leadership {
            epoch: self.epoch(),
            leader: self.node(),
            incarnation: Incarnation(self.u64()),
            master: self.master(),
        }
    }

    fn surviving_master(&mut self) -> SurvivingMaster {
        SurvivingMaster {
            epoch: self.epoch(),
            master: self.master(),
            offset: self.u64(),
            dataset_bytes: self.u64(),
            keys: self.u64(),
        }
    }

    fn voted_for(&mut self) -> VotedFor {
        VotedFor { epoch: self.epoch(), candidate: self.node() }
    }

    pub fn step_down(&mut self) -> StepDown {
        StepDown {
            epoch: self.epoch(),
            leader: self.node(),
            incarnation: Incarnation(self.u64()),
            successor: self.option(Self::node),
        }
    }

    pub fn known_leader(&mut self) -> KnownLeader {
        KnownLeader { leadership: self.leadership(), age_ms: self.u32() }
    }

    pub fn leader_summary(&mut self) -> LeaderSummary {
        LeaderSummary {
            replid2: None,
            leadership: self.leadership(),
            rival: self.node(),
            rival_incarnation: Incarnation(self.u64()),
            rival_epoch: self.epoch(),
            lineage: self.id(),
            dataset_bytes: self.u64(),
            keys: self.u64(),
            holders: self.u32(),
            offset: self.u64(),
            election_timestamp: WallTime(self.u64()),
            term: None,
        }
    }

    pub fn heard_peer(&mut self) -> HeardPeer {
        HeardPeer { node: self.node(), incarnation: Incarnation(self.u64()), seq: self.u64() }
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

    fn id(&mut self) -> HexId {
        HexId(std::array::from_fn(|_| self.u64() as u8))
    }

    fn term(&mut self) -> Term {
        Term::from_number(self.below(u64::MAX))
    }

    fn position(&mut self) -> Position {
        Position {
            lineage: self.id(),
            replid: self.id(),
            term: self.term(),
            offset: self.u64(),
            epoch: self.epoch(),
        }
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

    /// Most lists are short, and some have the maximum length.
    fn list<T>(&mut self, max: u64, mut entry: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let len = if self.below(16) == 0 { max } else { self.below(4) };
        (0..len).map(|_| entry(self)).collect()
    }
}
