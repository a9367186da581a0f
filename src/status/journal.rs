//! The journal: the last transitions with their causes, votes, durations and losses.
//!
//! The event loop writes, and requests read. Writers never wait for readers: a reader asks for
//! entries that are newer than the last one it has seen.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use hive_net::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::admin::Requester;

/// Maximum number of entries.
const MAX_JOURNAL_ENTRIES: usize = 256;

/// An entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// Its number in this run of the sidecar, from 1.
    #[serde(default)]
    pub seq: u64,
    /// The time, in the format of [`crate::format_timestamp`].
    pub at: String,
    /// The epoch that began.
    pub epoch: u64,
    /// The master before.
    pub from: Option<SocketAddr>,
    /// The master after.
    pub to: Option<SocketAddr>,
    /// `failover` and `switchover`: another master. `leads` and `follows`: other changes of the
    /// leader. Also `resigned`, `paused`, `resumed`, and `requested` for a request that this node
    /// has answered.
    pub kind: String,
    /// The new state, or why a leader stepped down, as a sentence.
    pub reason: String,
    /// Milliseconds from the loss of the leader to the next one, if applicable.
    pub took_ms: Option<u64>,
    /// The new leader.
    #[serde(default)]
    pub leader: Option<IpAddr>,
    /// Why the previous leadership ended, as a fixed word; empty if none ended.
    #[serde(default)]
    pub cause: String,
    /// The same as a sentence.
    #[serde(default)]
    pub why: String,
    /// How long clients of this node were held, in microseconds.
    #[serde(default)]
    pub held_us: Option<u64>,
    /// Bytes that the old master had reported to this node and that the new one lacks; `None` while
    /// unknown, or if the master is the same.
    #[serde(default)]
    pub bytes_given_up: Option<u64>,
    /// What was requested, for `requested`: `switchover`, `pause`, `resume`, `import` or `import-abort`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request: String,
    /// Who requested it, for `requested`, `restored` and `imported`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<Requester>,
    /// Its phases, as this node saw them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub phases: Vec<TransitionPhase>,
    /// The copies between which this node chose. Not in `/status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offers: Vec<CandidateCopy>,
    /// The votes that this node received or gave. Not in `/status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub votes: Vec<VoteRecord>,
}

/// A phase of a transition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransitionPhase {
    /// `prepare`, `hold` or `handover` of a switchover; `ask`, `consent`, `freeze` or `promote` of an election; `open`.
    pub name: String,
    /// Its duration in microseconds.
    pub us: u64,
}

/// A candidate in an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateCopy {
    /// Its node.
    pub node: IpAddr,
    /// `blank`, `coming` or `complete`; `None`: it has no Redis, or one that never answered.
    pub state: Option<String>,
    /// Its offset, in bytes.
    pub offset: u64,
    /// Its number of keys.
    pub keys: u64,
    /// `--priority`
    pub priority: u32,
}

/// The answer to a vote request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The node that answered.
    pub by: IpAddr,
    /// The node that requested the vote.
    pub to: IpAddr,
    /// The requested epoch.
    pub epoch: u64,
    /// Whether the vote was granted.
    pub granted: bool,
    /// The reason of a refusal; empty for a vote.
    pub why: String,
}

impl Transition {
    /// Without the parts that only `/transitions` and complete `/events` contain.
    pub fn to_brief(&self) -> Transition {
        Transition { offers: Vec::new(), votes: Vec::new(), ..self.clone() }
    }
}

/// The journal of one run of the sidecar. Clones share it.
#[derive(Clone, Debug)]
pub struct Journal(Arc<JournalShared>);

/// The journal no longer has some changes that the reader has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderLagged;

#[derive(Debug)]
struct JournalShared {
    run_id: String,
    state: Mutex<JournalState>,
    latest_change: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct JournalState {
    /// Entries by number, oldest first, each with the number of its last change.
    entries: VecDeque<(u64, Arc<Transition>)>,
    last_seq: u64,
    /// Every new or completed entry is a change.
    last_change: u64,
    /// The newest change of a removed entry.
    last_evicted: u64,
}

impl Journal {
    /// An empty journal for this run.
    pub fn new(run_id: String) -> Journal {
        let (latest_change, _) = watch::channel(0);
        Journal(Arc::new(JournalShared { run_id, state: Mutex::default(), latest_change }))
    }

    /// Adds an entry and returns its number, which is set here.
    pub fn push(&self, transition: Transition) -> u64 {
        let mut state = lock(&self.0.state);
        state.last_seq += 1;
        state.last_change += 1;
        if state.entries.len() >= MAX_JOURNAL_ENTRIES
            && let Some((change, _)) = state.entries.pop_front()
        {
            state.last_evicted = state.last_evicted.max(change);
        }
        let (change, seq) = (state.last_change, state.last_seq);
        state.entries.push_back((change, Arc::new(Transition { seq, ..transition })));
        drop(state);
        self.0.latest_change.send_replace(change);
        seq
    }

    /// Completes an entry, if it still exists.
    pub fn amend(&self, seq: u64, update: impl FnOnce(&mut Transition)) {
        let mut state = lock(&self.0.state);
        let next = state.last_change + 1;
        let Some((change, entry)) = state.entries.iter_mut().find(|(_, entry)| entry.seq == seq)
        else {
            return;
        };
        update(Arc::make_mut(entry));
        *change = next;
        state.last_change = next;
        drop(state);
        self.0.latest_change.send_replace(next);
    }

    /// All entries with a higher number, newest last.
    pub fn entries_after(&self, seq: u64) -> Vec<Arc<Transition>> {
        let state = lock(&self.0.state);
        let entries = state.entries.iter().map(|(_, entry)| entry);
        entries.filter(|entry| entry.seq > seq).cloned().collect()
    }

    /// The last entries, newest last, without candidates and votes.
    pub fn last_entries(&self, count: usize) -> Vec<Transition> {
        let state = lock(&self.0.state);
        let skipped = state.entries.len().saturating_sub(count);
        state.entries.iter().skip(skipped).map(|(_, entry)| entry.to_brief()).collect()
    }

    /// The oldest change after this one, if there is any, with the current content of its entry.
    ///
    /// # Errors
    ///
    /// [`ReaderLagged`] if some of the later changes were removed.
    pub fn next_change(&self, after: u64) -> Result<Option<(u64, Arc<Transition>)>, ReaderLagged> {
        let state = lock(&self.0.state);
        if after < state.last_evicted {
            return Err(ReaderLagged);
        }
        let newer = state.entries.iter().filter(|(change, _)| *change > after);
        Ok(newer.min_by_key(|(change, _)| *change).cloned())
    }

    /// The last change before the oldest entry.
    pub fn last_evicted(&self) -> u64 {
        lock(&self.0.state).last_evicted
    }

    /// Identifies the run of the sidecar.
    pub fn run_id(&self) -> &str {
        &self.0.run_id
    }

    /// The number of the newest change. Also used to wait for the next one.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.latest_change.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(epoch: u64) -> Transition {
        Transition { epoch, ..Transition::default() }
    }

    #[test]
    fn the_newest_are_kept_and_numbered() {
        let journal = Journal::new("run".to_owned());
        (1..=300).for_each(|epoch| assert_eq!(journal.push(entry(epoch)), epoch));
        let all = journal.entries_after(0);
        assert_eq!(all.len(), MAX_JOURNAL_ENTRIES);
        assert!(all.iter().all(|entry| entry.seq == entry.epoch));
        assert_eq!(all.first().map(|entry| entry.seq), Some(45));
        assert_eq!(journal.entries_after(298).len(), 2);
        assert_eq!(journal.last_entries(32).first().map(|entry| entry.seq), Some(269));
    }

    /// The entries that changed after this change, by `seq`.
    fn changed_after(journal: &Journal, mut after: u64) -> Result<Vec<u64>, ReaderLagged> {
        let mut changed = Vec::new();
        while let Some((change, entry)) = journal.next_change(after)? {
            after = change;
            changed.push(entry.seq);
        }
        Ok(changed)
    }

    #[test]
    fn an_amended_entry_is_a_new_change_and_keeps_its_position() {
        let journal = Journal::new("run".to_owned());
        let first = journal.push(entry(1));
        journal.push(entry(2));
        assert_eq!(changed_after(&journal, 0), Ok(vec![1, 2]));
        journal.amend(first, |entry| entry.bytes_given_up = Some(7));
        assert_eq!(changed_after(&journal, 2), Ok(vec![1]));
        assert_eq!(changed_after(&journal, 0), Ok(vec![2, 1]));
        assert_eq!(journal.last_entries(9)[0].bytes_given_up, Some(7));
        journal.amend(99, |_| unreachable!("there is none"));
    }

    #[test]
    fn a_reader_that_is_too_far_behind_gets_an_error() {
        let journal = Journal::new("run".to_owned());
        (0..MAX_JOURNAL_ENTRIES as u64).for_each(|epoch| _ = journal.push(entry(epoch)));
        assert_eq!(
            changed_after(&journal, 0).map(|changed| changed.len()),
            Ok(MAX_JOURNAL_ENTRIES)
        );
        journal.push(entry(999));
        assert_eq!(changed_after(&journal, 0), Err(ReaderLagged));
        assert_eq!(
            changed_after(&journal, journal.last_evicted()).map(|changed| changed.len()),
            Ok(MAX_JOURNAL_ENTRIES)
        );
    }

    #[test]
    fn a_brief_entry_lacks_only_candidates_and_votes() {
        let candidate = CandidateCopy {
            node: IpAddr::from([10, 0, 0, 1]),
            state: None,
            offset: 1,
            keys: 1,
            priority: 100,
        };
        let phase = TransitionPhase { name: "ask".to_owned(), us: 1 };
        let plain = Transition {
            seq: 1,
            at: "now".to_owned(),
            epoch: 2,
            from: "10.0.0.1:6379".parse().ok(),
            to: "10.0.0.2:6379".parse().ok(),
            kind: "failover".to_owned(),
            reason: "so".to_owned(),
            took_ms: Some(3),
            leader: Some(IpAddr::from([10, 0, 0, 2])),
            cause: "redis_lost".to_owned(),
            why: "it is gone".to_owned(),
            held_us: Some(4),
            bytes_given_up: Some(5),
            request: "pause".to_owned(),
            requester: Some(Requester::default()),
            phases: vec![phase],
            offers: Vec::new(),
            votes: Vec::new(),
        };
        assert_eq!(Transition { offers: vec![candidate], ..plain.clone() }.to_brief(), plain);
    }
}
