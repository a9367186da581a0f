//! Rolling updates from the released versions, which rank copies differently (ELECTION 2.6).
//!
//! With two rankings in one hive, each candidate could refuse its vote to the other and no node
//! would win. So all nodes use the oldest ranking that any node in reach needs.

use core::cmp::{Ordering, Reverse};

use crate::frame::{Heartbeat, LeaderSummary, Vote, VoteRequest};
use crate::ranking::{
    CopyRank, CopyRanking, LineageWeight, data_weight, directly_related, master_copy_from,
};
use crate::{CopyState, DataCopy, Election, HexId, Message};

/// The orders of copies, oldest first, with their numbers in the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RankingVersion {
    /// Before protocol 1.4: knows no terms.
    ByOffset = 1,
    /// Before protocol 1.9: knows no superseded or stored copies, no tentative lineages, and two leaders
    /// are of one lineage only if their lineage ids are equal.
    ByTerm = 2,
    Current = 3,
}

impl RankingVersion {
    /// The version that a message names. A node before protocol 1.9 sends the `number` 0, and only
    /// says whether terms count.
    fn from_message(number: u8, has_terms: bool) -> RankingVersion {
        match (has_terms, number) {
            (false, _) => RankingVersion::ByOffset,
            (true, ..=2) => RankingVersion::ByTerm,
            (true, _) => RankingVersion::Current,
        }
    }

    /// The rank without the criteria that this version does not know.
    pub(crate) fn restrict(self, mut rank: CopyRank) -> CopyRank {
        if self < RankingVersion::Current {
            (rank.superseded, rank.tentative) = (Reverse(false), Reverse(false));
            (rank.running, rank.stored) = (true, None);
        }
        rank
    }

    /// The weight of a copy with this many keys and bytes.
    pub(crate) fn weigh(self, keys: u64, bytes: u64) -> LineageWeight {
        match self {
            RankingVersion::ByOffset => legacy_weight(keys, bytes),
            RankingVersion::ByTerm | RankingVersion::Current => data_weight(keys, bytes),
        }
    }
}

impl Election {
    /// The newest ranking that this node knows. Only tests make it an older one.
    pub(crate) fn newest_ranking(&self) -> RankingVersion {
        match (ablated!(self, no_terms), ablated!(self, ranks_by_term_only)) {
            (true, _) => RankingVersion::ByOffset,
            (_, true) => RankingVersion::ByTerm,
            _ => RankingVersion::Current,
        }
    }

    /// The newest ranking that this node and all nodes that it hears know.
    pub(crate) fn peers_ranking(&self) -> RankingVersion {
        self.oldest_ranking(|it| RankingVersion::from_message(it.ranking, it.supports_terms))
    }

    /// The ranking that this node uses: the newest that its peers and all their peers know.
    pub(crate) fn ranking_version(&self) -> RankingVersion {
        self.oldest_ranking(|it| {
            RankingVersion::from_message(it.peers_ranking, it.peers_support_terms)
        })
    }

    fn oldest_ranking(&self, version_of: fn(&Heartbeat) -> RankingVersion) -> RankingVersion {
        let heard = self.peers.heartbeats(self.now()).map(|(_, _, it)| version_of(it));
        heard.fold(self.newest_ranking(), RankingVersion::min)
    }

    /// The ranking by which a vote request is judged.
    pub(crate) fn ranking_version_of(&self, request: &VoteRequest) -> RankingVersion {
        RankingVersion::from_message(request.ranking, request.ranks_by_term)
            .min(self.newest_ranking())
    }

    pub(crate) fn ranks_by_term(&self) -> bool {
        self.ranking_version() > RankingVersion::ByOffset
    }
}

impl CopyRanking {
    /// The order of the first release, in which the greater copy is better. Copies of one lineage
    /// are compared by offset, others by weight.
    pub(crate) fn compare_by_offset(&self, a: &DataCopy, b: &DataCopy) -> Ordering {
        let is_loading_unknown =
            |copy: &DataCopy| copy.state == CopyState::Loading && copy.lineage.is_none();
        if is_loading_unknown(a) || is_loading_unknown(b) {
            return is_loading_unknown(a).cmp(&is_loading_unknown(b));
        }
        match (a.has_data(), b.has_data()) {
            (true, true) if directly_related(a, b) => {
                a.offset.cmp(&b.offset).then(a.state.cmp(&b.state))
            }
            (true, true) => {
                legacy_lineage_weight(&self.copies, a).cmp(&legacy_lineage_weight(&self.copies, b))
            }
            (a, b) => a.cmp(&b),
        }
    }
}

impl LeaderSummary {
    /// The ranking that the leader used when it made this summary.
    pub(crate) fn ranking_version(&self) -> RankingVersion {
        match (self.term, self.replid2) {
            (None, _) => RankingVersion::ByOffset,
            (Some(_), None) => RankingVersion::ByTerm,
            (Some(_), Some(_)) => RankingVersion::Current,
        }
    }

    /// The master's copy, with the facts that this version of the ranking uses.
    pub(crate) fn copy(&self, version: RankingVersion) -> DataCopy {
        let master = &self.leadership.master;
        let mut copy = master_copy_from(master, self.offset, self.keys, self.dataset_bytes);
        copy.term = self.term.filter(|_| version >= RankingVersion::ByTerm);
        (copy.info.replid, copy.info.replid2) = match (version, self.replid2) {
            (RankingVersion::Current, Some(replid2)) => (master.replid, replid2),
            _ => (HexId::NONE, HexId::NONE),
        };
        copy
    }
}

/// How much data a lineage has in the first release's order: MiB first, then keys.
fn legacy_weight(keys: u64, bytes: u64) -> LineageWeight {
    (bytes >> 20, keys)
}

/// The weight of this copy's lineage, measured at the related copy with the highest offset.
fn legacy_lineage_weight(copies: &[DataCopy], copy: &DataCopy) -> LineageWeight {
    let furthest = copies
        .iter()
        .filter(|other| other.is_complete() && directly_related(copy, other))
        .max_by_key(|other| other.offset);
    let info = furthest.filter(|other| other.offset > copy.offset).unwrap_or(copy).info;
    legacy_weight(info.keys, info.dataset_bytes)
}

impl Message {
    /// Moves the terms, and the `replid2` of summaries, out of their structs. On the wire they
    /// follow all fields that older nodes read, so that those nodes can still decode the message.
    pub(crate) fn extract_terms(&mut self) {
        let take_term = |copy: &mut Option<DataCopy>| {
            let copy = copy.as_mut()?;
            copy.stored = None;
            copy.term.take()
        };
        match self {
            Message::Heartbeat(heartbeat) => {
                heartbeat.term = take_term(&mut heartbeat.copy);
                heartbeat.summary_terms =
                    heartbeat.summaries.iter_mut().map(|summary| summary.term.take()).collect();
                heartbeat.summary_replid2s =
                    heartbeat.summaries.iter_mut().map(|summary| summary.replid2.take()).collect();
            }
            Message::VoteRequest(request) => {
                request.term = take_term(&mut request.copy);
            }
            Message::Vote(vote) => {
                vote.term = take_term(&mut vote.copy);
            }
            _ => {}
        }
    }

    /// Completes the copy in a vote or a vote request: only the heartbeat of its sender says
    /// whether it is stored.
    pub(crate) fn merge_stored_rank(&mut self, heartbeat: Option<&Heartbeat>) {
        if let Message::VoteRequest(VoteRequest { copy: Some(copy), .. })
        | Message::Vote(Vote { copy: Some(copy), .. }) = self
        {
            let reported = heartbeat.and_then(|heartbeat| heartbeat.copy);
            let same = reported.filter(|it| it.info.run_id == copy.info.run_id);
            copy.stored =
                same.filter(|it| it.info.replid == copy.info.replid).and_then(|it| it.stored);
        }
    }

    /// Puts received terms back into their copies.
    pub(crate) fn merge_terms(&mut self) {
        let set_term = |copy: &mut Option<DataCopy>, term| {
            if let Some(copy) = copy {
                copy.term = term;
            }
        };
        match self {
            Message::Heartbeat(heartbeat) => {
                set_term(&mut heartbeat.copy, heartbeat.term);
                if let Some((copy, volume)) = heartbeat.copy.as_mut().zip(heartbeat.volume.as_ref())
                {
                    copy.stored = volume.stored;
                }
                for (summary, term) in heartbeat.summaries.iter_mut().zip(&heartbeat.summary_terms)
                {
                    summary.term = *term;
                }
                for (summary, id) in heartbeat.summaries.iter_mut().zip(&heartbeat.summary_replid2s)
                {
                    summary.replid2 = *id;
                }
            }
            Message::VoteRequest(request) => set_term(&mut request.copy, request.term),
            Message::Vote(vote) => set_term(&mut vote.copy, vote.term),
            _ => {}
        }
    }
}
