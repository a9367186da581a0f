//! A second decoder of the peer protocol, written from `proto/peer.md` alone, without serde and
//! bincode. It annotates every byte that it reads; the files in `proto/vectors/` hold these dumps,
//! with the field names of the specification.

use std::fmt::{Display, Write};
use std::net::{IpAddr, Ipv6Addr};

use hive_election::frame::*;
use hive_election::*;
use hive_peer::codec::Hello;

/// The contents of a frame of the current protocol version.
#[derive(Debug, PartialEq)]
pub enum Decoded {
    Hello(Hello),
    Frame(Box<Frame>),
}

/// Decodes one whole frame with its header, and returns it with its annotated dump.
pub fn decode(bytes: &[u8]) -> Result<(Decoded, String), String> {
    let mut reader = AnnotatingReader { bytes, position: 0, dump: String::new() };
    let decoded = reader.frame()?;
    Ok((decoded, reader.dump))
}

struct AnnotatingReader<'a> {
    bytes: &'a [u8],
    position: usize,
    dump: String,
}

type ReadResult<T> = Result<T, String>;

impl AnnotatingReader<'_> {
    fn frame(&mut self) -> ReadResult<Decoded> {
        if self.u16("magic")? != 0x5248 {
            return Err("magic".into());
        }
        if self.u8("major version")? != 1 {
            return Err("version".into());
        }
        let kind = self.u8("kind")?;
        let len = self.u32("length of the body")? as usize;
        let max = if kind == 0x01 { 1024 } else { 65536 };
        if len > max || self.bytes.len() - self.position != len {
            return Err("length".into());
        }
        let decoded = if kind == 0x01 {
            Decoded::Hello(self.hello()?)
        } else {
            Decoded::Frame(Box::new(Frame {
                node: self.node("node")?,
                incarnation: self.incarnation("incarnation")?,
                seq: self.u64("seq")?,
                message: self.message(kind)?,
            }))
        };
        if self.position == self.bytes.len() { Ok(decoded) } else { Err("trailing bytes".into()) }
    }

    fn message(&mut self, kind: u8) -> ReadResult<Message> {
        Ok(match kind {
            0x10 => Message::Heartbeat(Box::new(self.heartbeat()?)),
            0x11 => Message::VoteRequest(VoteRequest {
                epoch: self.epoch("epoch")?,
                election_timestamp: self.wall_time("election_timestamp")?,
                copy: self.option("copy", Self::copy)?,
                surviving_master: self.option("surviving_master", Self::surviving_master)?,
                ranks_by_term: self.bool("ranks_by_term")?,
                term: self.option("term", Self::term)?,
                ranking: self.u8("ranking")?,
            }),
            0x12 => Message::Vote(Vote {
                epoch: self.epoch("epoch")?,
                copy: self.option("copy", Self::copy)?,
                term: self.option("term", Self::term)?,
            }),
            0x13 => Message::VoteRefusal(self.vote_refusal()?),
            0x14 => Message::VoteRequestWithdrawal(VoteRequestWithdrawal {
                epoch: self.epoch("epoch")?,
                better_candidate: self.option("better_candidate", Self::node)?,
            }),
            0x15 => Message::TransferLeadership(TransferLeadership {
                epoch: self.epoch("epoch")?,
                previous: self.leadership("previous")?,
                master: self.master("master")?,
                lease_ms: self.option("lease_ms", Self::u32)?,
            }),
            0x16 => Message::Hold(Hold { epoch: self.epoch("epoch")?, hold: self.bool("hold")? }),
            0x17 => Message::Held(Held { epoch: self.epoch("epoch")? }),
            0x18 => Message::SwitchoverRequest(SwitchoverRequest {
                epoch: self.epoch("epoch")?,
                successor: self.option("successor", Self::node)?,
            }),
            0x19 => Message::SwitchoverResponse(SwitchoverResponse {
                epoch: self.epoch("epoch")?,
                result: match self.u8("result")? {
                    1 => AdminResult::Done,
                    2 => AdminResult::Conflict,
                    3 => AdminResult::Ineligible,
                    4 => AdminResult::Failed,
                    _ => return Err("result".into()),
                },
                reason: self.text("reason")?,
            }),
            0x1a => Message::MarkerAck(MarkerAck {
                to: self.incarnation("to")?,
                epoch: self.epoch("epoch")?,
                number: self.u64("number")?,
                required_copies: self.option("required_copies", Self::u32)?,
                lost_members: self.list("lost_members", 64, Self::text)?,
            }),
            _ => return Err("kind".into()),
        })
    }

    fn hello(&mut self) -> ReadResult<Hello> {
        let minor = self.u16("minor version")?;
        let abilities = self.u32("capabilities")?;
        Ok(Hello {
            minor,
            capabilities: abilities,
            name: self.text("name")?,
            node: self.node("node")?,
            incarnation: self.incarnation("incarnation")?,
            connection_number: self.u64("connection_number")?,
        })
    }

    fn heartbeat(&mut self) -> ReadResult<Heartbeat> {
        Ok(Heartbeat {
            epoch: self.epoch("epoch")?,
            role: match self.u8("role")? {
                1 => NodeRole::Starting,
                2 => NodeRole::Follower,
                3 => NodeRole::Candidate,
                4 => NodeRole::Leader,
                _ => return Err("role".into()),
            },
            start_age_ms: self.u64("start_age_ms")?,
            stopping: self.bool("stopping")?,
            wants_reply: self.bool("wants_reply")?,
            witness: self.bool("witness")?,
            priority: self.u32("priority")?,
            failed_promotion: self.bool("failed_promotion")?,
            redis: self.option("redis", Self::redis)?,
            copy: self.option("copy", Self::copy)?,
            redis_responsive: self.bool("redis_responsive")?,
            following: self.option("following", Self::following)?,
            election_timestamp: self.option("election_timestamp", Self::wall_time)?,
            voted_for: self.option("voted_for", Self::voted_for)?,
            surviving_master: self.option("surviving_master", Self::surviving_master)?,
            step_downs: self.list("step_downs", 64, Self::step_down)?,
            leaders: self.list("leaders", 64, Self::known_leader)?,
            summaries: self.list("summaries", 64, Self::leader_summary)?,
            heard_peers: self.list("heard_peers", 256, Self::heard_peer)?,
            usable_peers: self.list("usable_peers", 256, Self::node)?,
            pause: self.option("pause", Self::pause)?,
            reach: self.u16("reach")?,
            wall_time: self.wall_time("wall_time")?,
            version: self.version("version")?,
            problems: NodeProblems(self.u32("problems")?),
            supports_terms: self.bool("supports_terms")?,
            peers_support_terms: self.bool("peers_support_terms")?,
            term: self.option("term", Self::term)?,
            master_term: self.option("master_term", Self::term)?,
            summary_terms: self
                .list("summary_terms", 64, |it, name| it.option(name, Self::term))?,
            membership: self.membership("membership")?.into(),
            abstains: self.bool("abstains")?,
            sync: SyncState {
                replicas: self.u32("sync.replicas")?,
                tolerated_losses: self.u32("sync.tolerated_losses")?,
                required_copies: self.u32("sync.required_copies")?,
                copy: match self.option("sync.lost_until", Self::epoch)? {
                    None => CopyCount::Counts,
                    Some(Epoch(0)) => CopyCount::Lost,
                    Some(epoch) => CopyCount::LostUntil(epoch),
                },
                stored_epoch: self.epoch("sync.stored_epoch")?,
            },
            place: Place { pod: self.text("place.pod")?, machine: self.text("place.machine")? }
                .into(),
            pause_left_ms: self.option("pause_left_ms", Self::u32)?,
            peer_timeout_ms: self.u32("peer_timeout_ms")?,
            handed_over: self.bool("handed_over")?,
            backup_offer: self.option("backup_offer", Self::backup_offer)?,
            ranking: self.u8("ranking")?,
            peers_ranking: self.u8("peers_ranking")?,
            summary_replid2s: self
                .list("summary_replid2s", 64, |it, name| it.option(name, Self::id))?,
            last_write: self.term("last_write")?,
            handover: self.option("handover", |it, name| {
                let lineage = it.id(&format!("{name}.lineage"))?;
                Ok(SiteTakeover { lineage, counter: it.u64(&format!("{name}.counter"))? })
            })?,
            volume: self.option("volume", Self::volume)?,
            data_set: self.option("data_set", |it, name| {
                use hive_election::WriteLevel::{Confirmed, Unwritten, Written};
                let writes = match it.u8(&format!("{name}.writes"))? {
                    1 => Unwritten,
                    2 => Written,
                    3 => Confirmed,
                    tag => return Err(format!("{name}.writes {tag}")),
                };
                let held_back = it.option(&format!("{name}.held_back"), Self::id)?;
                Ok(hive_election::DataSetState { writes, held_back })
            })?,
            counts_stored_copies: self.bool("counts_stored_copies")?,
            started_from: self.option("started_from", Self::position)?,
            awaits_second_copy: self.bool("awaits_second_copy")?,
            history: self.option("history", Self::history)?,
        })
    }

    fn history(&mut self, name: &str) -> ReadResult<DataSetHistory> {
        let field = |field: &str| format!("{name}.{field}");
        Ok(DataSetHistory {
            lineage: self.id(&field("lineage"))?,
            restores: self.u8(&field("restores"))?,
            origin: match self.u8(&field("origin"))? {
                1 => DataOrigin::Unknown,
                2 => DataOrigin::Empty,
                3 => DataOrigin::Adopted,
                4 => DataOrigin::Backup,
                5 => DataOrigin::Import,
                tag => return Err(format!("{name}.origin {tag}")),
            },
            since: self.option(&field("since"), Self::u64)?.map(WallTime),
            loss: self.option(&field("loss"), |it, name| {
                let mut number = |field: &str| it.u64(&format!("{name}.{field}"));
                Ok(DataLoss {
                    at: WallTime(number("at")?),
                    keys: number("keys")?,
                    bytes: number("bytes")?,
                })
            })?,
            keys: self.u64(&field("keys"))?,
            replicated_term: self.term(&field("replicated_term"))?,
            replicated_offset: self.u64(&field("replicated_offset"))?,
            mode_lowered_at: self.option(&field("mode_lowered_at"), Self::u64)?.map(WallTime),
        })
    }

    fn position(&mut self, name: &str) -> ReadResult<Position> {
        Ok(Position {
            lineage: self.id(&format!("{name}.lineage"))?,
            replid: self.id(&format!("{name}.replid"))?,
            term: self.term(&format!("{name}.term"))?,
            offset: self.u64(&format!("{name}.offset"))?,
            epoch: self.epoch(&format!("{name}.epoch"))?,
        })
    }

    fn volume(&mut self, name: &str) -> ReadResult<hive_election::VolumeState> {
        let field = |field: &str| format!("{name}.{field}");
        Ok(hive_election::VolumeState {
            stored: self.option(&field("stored"), |it, name| {
                let epoch = it.epoch(&format!("{name}.epoch"))?;
                Ok(hive_election::StoredRank {
                    epoch,
                    was_master: it.bool(&format!("{name}.was_master"))?,
                })
            })?,
            recorded: self.bool(&field("recorded"))?,
            master_records: self.bool(&field("master_records"))?,
            announced: self.option(&field("announced"), Self::position)?,
            members: self.list(&field("members"), 64, Self::text)?,
            start_without: self.list(&field("start_without"), 64, Self::text)?,
        })
    }

    fn backup_offer(&mut self, name: &str) -> ReadResult<BackupOffer> {
        Ok(BackupOffer {
            searching: self.bool(&format!("{name}.searching"))?,
            started_at: self.option(&format!("{name}.started_at"), Self::u64)?,
            failed_loads: self.u32(&format!("{name}.failed_loads"))?,
            has_other_hives: self.bool(&format!("{name}.has_other_hives"))?,
        })
    }

    fn membership(&mut self, name: &str) -> ReadResult<Membership> {
        Ok(Membership {
            name: self.text(&format!("{name}.name"))?,
            quorum: self.u32(&format!("{name}.quorum"))?,
            members: self.list(&format!("{name}.members"), 64, |it, name| {
                let witness = format!("{name}.witness");
                Ok(Member { name: it.text(&format!("{name}.name"))?, witness: it.bool(&witness)? })
            })?,
        })
    }

    fn vote_refusal(&mut self) -> ReadResult<VoteRefusal> {
        let epoch = self.epoch("epoch")?;
        let reason = self.u8("reason")?;
        let leader = self.option("leader", Self::leadership)?;
        let better = self.option("better", Self::node)?;
        let highest = self.option("highest", Self::epoch)?;
        let voted_for = self.option("voted_for", Self::voted_for)?;
        let surviving_master = self.option("surviving_master", Self::surviving_master)?;
        let present = [
            leader.is_some(),
            better.is_some(),
            highest.is_some(),
            voted_for.is_some(),
            surviving_master.is_some(),
        ];
        let is_consistent = present
            .iter()
            .enumerate()
            .all(|(i, is_present)| *is_present == (i + 1 == usize::from(reason)));
        let reason = match reason {
            1 => leader.map(VoteRefusalReason::HasLeader),
            2 => better.map(VoteRefusalReason::BetterCandidate),
            3 => highest.map(VoteRefusalReason::StaleEpoch),
            4 => voted_for.map(VoteRefusalReason::AlreadyVoted),
            5 => surviving_master.map(VoteRefusalReason::SurvivingMaster),
            6 => Some(VoteRefusalReason::NotReady),
            _ => None,
        };
        match reason {
            Some(reason) if is_consistent => Ok(VoteRefusal { epoch, reason }),
            _ => Err("refusal reason".into()),
        }
    }

    fn replication_info(&mut self, name: &str) -> ReadResult<ReplicationInfo> {
        let field = |field: &str| format!("{name}.{field}");
        Ok(ReplicationInfo {
            run_id: self.id(&field("run_id"))?,
            version: self.version(&field("version"))?,
            role: match self.u8(&field("role"))? {
                1 => RedisRole::Master,
                2 => RedisRole::Replica,
                _ => return Err("redis role".into()),
            },
            loading: self.bool(&field("loading"))?,
            loaded_bytes: self.u64(&field("loaded_bytes"))?,
            has_backlog: self.bool(&field("backlog"))?,
            offset: self.u64(&field("offset"))?,
            keys: self.u64(&field("keys"))?,
            dataset_bytes: self.u64(&field("dataset_bytes"))?,
            replid: self.id(&field("replid"))?,
            replid2: self.id(&field("replid2"))?,
            second_offset: self.u64(&field("second_offset"))?,
            upstream: self.option(&field("upstream"), Self::redis)?,
            link_up: self.bool(&field("link_up"))?,
            syncing: self.bool(&field("syncing"))?,
            replicas: self.u32(&field("replicas"))?,
        })
    }

    fn copy(&mut self, name: &str) -> ReadResult<DataCopy> {
        let field = |field: &str| format!("{name}.{field}");
        Ok(DataCopy {
            info: self.replication_info(&field("info"))?,
            state: match self.u8(&field("state"))? {
                1 => CopyState::Empty,
                2 => CopyState::Loading,
                3 => CopyState::Complete,
                _ => return Err("copy state".into()),
            },
            lineage: self.option(&field("lineage"), Self::id)?,
            provisional_lineage: self.bool(&field("provisional_lineage"))?,
            stored: None,
            offset: self.u64(&field("offset"))?,
            in_sync: self.bool(&field("in_sync"))?,
            term: None,
        })
    }

    fn master(&mut self, name: &str) -> ReadResult<Master> {
        Ok(Master {
            addr: self.redis(&format!("{name}.addr"))?,
            run_id: self.id(&format!("{name}.run_id"))?,
            replid: self.id(&format!("{name}.replid"))?,
            lineage: self.id(&format!("{name}.lineage"))?,
        })
    }

    fn leadership(&mut self, name: &str) -> ReadResult<Leadership> {
        Ok(Leadership {
            epoch: self.epoch(&format!("{name}.epoch"))?,
            leader: self.node(&format!("{name}.leader"))?,
            incarnation: self.incarnation(&format!("{name}.incarnation"))?,
            master: self.master(&format!("{name}.master"))?,
        })
    }

    fn following(&mut self, name: &str) -> ReadResult<FollowedLeadership> {
        Ok(FollowedLeadership {
            leadership: self.leadership(&format!("{name}.leadership"))?,
            heard_ago_ms: self.option(&format!("{name}.heard_ago_ms"), Self::u32)?,
            lease_ms: self.option(&format!("{name}.lease_ms"), Self::u32)?,
        })
    }

    fn voted_for(&mut self, name: &str) -> ReadResult<VotedFor> {
        Ok(VotedFor {
            epoch: self.epoch(&format!("{name}.epoch"))?,
            candidate: self.node(&format!("{name}.candidate"))?,
        })
    }

    fn surviving_master(&mut self, name: &str) -> ReadResult<SurvivingMaster> {
        Ok(SurvivingMaster {
            epoch: self.epoch(&format!("{name}.epoch"))?,
            master: self.master(&format!("{name}.master"))?,
            offset: self.u64(&format!("{name}.offset"))?,
            dataset_bytes: self.u64(&format!("{name}.dataset_bytes"))?,
            keys: self.u64(&format!("{name}.keys"))?,
        })
    }

    fn step_down(&mut self, name: &str) -> ReadResult<StepDown> {
        Ok(StepDown {
            epoch: self.epoch(&format!("{name}.epoch"))?,
            leader: self.node(&format!("{name}.leader"))?,
            incarnation: self.incarnation(&format!("{name}.incarnation"))?,
            successor: self.option(&format!("{name}.successor"), Self::node)?,
        })
    }

    fn known_leader(&mut self, name: &str) -> ReadResult<KnownLeader> {
        Ok(KnownLeader {
            leadership: self.leadership(&format!("{name}.leadership"))?,
            age_ms: self.u32(&format!("{name}.age_ms"))?,
        })
    }

    fn leader_summary(&mut self, name: &str) -> ReadResult<LeaderSummary> {
        let field = |field: &str| format!("{name}.{field}");
        Ok(LeaderSummary {
            replid2: None,
            leadership: self.leadership(&field("leadership"))?,
            rival: self.node(&field("rival"))?,
            rival_incarnation: self.incarnation(&field("rival_incarnation"))?,
            rival_epoch: self.epoch(&field("rival_epoch"))?,
            lineage: self.id(&field("lineage"))?,
            dataset_bytes: self.u64(&field("dataset_bytes"))?,
            keys: self.u64(&field("keys"))?,
            holders: self.u32(&field("holders"))?,
            offset: self.u64(&field("offset"))?,
            election_timestamp: self.wall_time(&field("election_timestamp"))?,
            term: None,
        })
    }

    fn heard_peer(&mut self, name: &str) -> ReadResult<HeardPeer> {
        Ok(HeardPeer {
            node: self.node(&format!("{name}.node"))?,
            incarnation: self.incarnation(&format!("{name}.incarnation"))?,
            seq: self.u64(&format!("{name}.seq"))?,
        })
    }

    fn pause(&mut self, name: &str) -> ReadResult<Pause> {
        Ok(Pause {
            counter: self.u64(&format!("{name}.counter"))?,
            node: self.node(&format!("{name}.node"))?,
            paused: self.bool(&format!("{name}.paused"))?,
        })
    }

    fn text(&mut self, name: &str) -> ReadResult<String> {
        let len = self.u64(&format!("{name}: bytes"))?;
        if len > 255 {
            return Err(format!("{name} too long"));
        }
        let len = len as usize;
        let text = String::from_utf8(self.take(len)?.to_vec()).map_err(|_| name)?;
        if len > 0 {
            self.annotate(len, name, format_args!("{text:?}"));
        }
        Ok(text)
    }

    fn option<T>(
        &mut self,
        name: &str,
        value: impl FnOnce(&mut Self, &str) -> ReadResult<T>,
    ) -> ReadResult<Option<T>> {
        if self.bool(&format!("{name}?"))? { value(self, name).map(Some) } else { Ok(None) }
    }

    fn list<T>(
        &mut self,
        name: &str,
        max: u64,
        entry: impl Fn(&mut Self, &str) -> ReadResult<T>,
    ) -> ReadResult<Vec<T>> {
        let len = self.u64(&format!("{name}: entries"))?;
        if len > max {
            return Err(format!("{len} {name}"));
        }
        (0..len).map(|i| entry(self, &format!("{name}[{i}]"))).collect()
    }

    fn address(&mut self, name: &str) -> ReadResult<(IpAddr, u16)> {
        let mut ip = [0; 16];
        ip.copy_from_slice(self.take(16)?);
        let ip = Ipv6Addr::from(ip).to_canonical();
        self.annotate(16, &format!("{name}.ip"), ip);
        Ok((ip, self.u16(&format!("{name}.port"))?))
    }

    fn node(&mut self, name: &str) -> ReadResult<NodeId> {
        self.address(name).map(|(ip, port)| NodeId { ip, port })
    }

    fn redis(&mut self, name: &str) -> ReadResult<RedisAddr> {
        self.address(name).map(|(ip, port)| RedisAddr { ip, port })
    }

    fn id(&mut self, name: &str) -> ReadResult<HexId> {
        let mut id = [0; 20];
        id.copy_from_slice(self.take(20)?);
        self.annotate(20, name, "");
        Ok(HexId(id))
    }

    fn epoch(&mut self, name: &str) -> ReadResult<Epoch> {
        let epoch = self.u64(name)?;
        if epoch > 1 << 48 { Err("epoch".into()) } else { Ok(Epoch(epoch)) }
    }

    fn term(&mut self, name: &str) -> ReadResult<Term> {
        self.u64(name).map(Term::from_number)
    }

    fn incarnation(&mut self, name: &str) -> ReadResult<Incarnation> {
        self.u64(name).map(Incarnation)
    }

    fn version(&mut self, name: &str) -> ReadResult<Version> {
        let mut part = |part| self.u16(&format!("{name}.{part}"));
        Ok(Version { major: part("major")?, minor: part("minor")?, patch: part("patch")? })
    }

    fn wall_time(&mut self, name: &str) -> ReadResult<WallTime> {
        self.u64(name).map(WallTime)
    }

    fn bool(&mut self, name: &str) -> ReadResult<bool> {
        match self.u8(name)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(format!("{name} is neither 0 nor 1")),
        }
    }

    fn u8(&mut self, name: &str) -> ReadResult<u8> {
        self.number(1, name).map(|value| value as u8)
    }

    fn u16(&mut self, name: &str) -> ReadResult<u16> {
        self.number(2, name).map(|value| value as u16)
    }

    fn u32(&mut self, name: &str) -> ReadResult<u32> {
        self.number(4, name).map(|value| value as u32)
    }

    fn u64(&mut self, name: &str) -> ReadResult<u64> {
        self.number(8, name)
    }

    fn number(&mut self, width: usize, name: &str) -> ReadResult<u64> {
        let value = self.take(width)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        self.annotate(width, name, value);
        Ok(value)
    }

    fn take(&mut self, len: usize) -> ReadResult<&[u8]> {
        let end = self.position.checked_add(len).ok_or("length")?;
        let bytes = self.bytes.get(self.position..end).ok_or("cut short")?;
        self.position = end;
        Ok(bytes)
    }

    /// Adds a line to the dump for the `len` bytes that were just read.
    fn annotate(&mut self, len: usize, name: &str, value: impl Display) {
        let start = self.position - len;
        let hex: String =
            self.bytes[start..self.position].iter().map(|byte| format!("{byte:02x}")).collect();
        let line = format!("{start:04x}  {hex:<40}  {name} {value}");
        writeln!(self.dump, "{}", line.trim_end()).expect("a String takes everything");
    }
}
