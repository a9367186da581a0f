//! The fields of a message that travel apart from their structs, because older nodes could not decode
//! longer structs.

use crate::frame::{Heartbeat, Vote, VoteRequest};
use crate::{DataCopy, Message};

impl Message {
    /// Moves the terms, and the `replid2` of summaries, out of their structs. On the wire they
    /// follow all fields that older nodes read, so that those nodes can still decode the message.
    pub fn extract_terms(&mut self) {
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
    pub fn merge_stored_rank(&mut self, heartbeat: Option<&Heartbeat>) {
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
    pub fn merge_terms(&mut self) {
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
