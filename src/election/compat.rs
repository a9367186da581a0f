//! Rolling updates from the first release, whose nodes know no terms and rank copies of one lineage
//! by offset alone (ELECTION 2.6).
//!
//! With two rankings in one hive, each candidate could refuse its vote to the other and no node
//! would win. So all nodes use the old ranking while such a node takes part.

use core::cmp::Ordering;

use crate::frame::LeaderSummary;
use crate::ranking::{CopyRanking, LineageWeight, directly_related};
use crate::{CopyState, DataCopy, Election, Message};

impl Election {
    /// Whether this node ranks copies by terms. That is false while this node or one of its peers
    /// hears a node of the first release, which knows no terms.
    pub(crate) fn ranks_by_term(&self) -> bool {
        !ablated!(self, no_terms)
            && self
                .peers
                .heartbeats(self.now())
                .all(|(_, _, heartbeat)| heartbeat.peers_support_terms)
    }

    /// Whether all nodes that are heard report terms.
    pub(crate) fn peers_support_terms(&self) -> bool {
        let mut heartbeats = self.peers.heartbeats(self.now());
        !ablated!(self, no_terms) && heartbeats.all(|(_, _, heartbeat)| heartbeat.supports_terms)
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
    /// The weight of the master's lineage, as the first release computes it.
    pub(crate) fn legacy_weight(&self) -> LineageWeight {
        legacy_weight(self.keys, self.dataset_bytes)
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
    /// Moves the terms out of the copies before a message is sent. On the wire they follow all
    /// fields that older nodes read, so that those nodes can still decode the message.
    pub(crate) fn extract_terms(&mut self) {
        match self {
            Message::Heartbeat(heartbeat) => {
                heartbeat.term = heartbeat.copy.as_mut().and_then(|copy| copy.term.take());
                heartbeat.summary_terms =
                    heartbeat.summaries.iter_mut().map(|summary| summary.term.take()).collect();
            }
            Message::VoteRequest(request) => {
                request.term = request.copy.as_mut().and_then(|copy| copy.term.take());
            }
            Message::Vote(vote) => {
                vote.term = vote.copy.as_mut().and_then(|copy| copy.term.take());
            }
            _ => {}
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
                for (summary, term) in heartbeat.summaries.iter_mut().zip(&heartbeat.summary_terms)
                {
                    summary.term = *term;
                }
            }
            Message::VoteRequest(request) => set_term(&mut request.copy, request.term),
            Message::Vote(vote) => set_term(&mut vote.copy, vote.term),
            _ => {}
        }
    }
}
