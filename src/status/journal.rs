//! The journal: the latest transitions with their causes, votes, durations and lost bytes.
//!
//! The event loop writes, and HTTP requests read. The writer never waits for a reader: each reader
//! keeps its own position, and asks for the changes after it.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use hive_election_api::string_enum;
use hive_net::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::admin::Requester;

/// Older entries are evicted, which bounds the memory.
const MAX_JOURNAL_ENTRIES: usize = 256;

/// An entry of the journal: a change of leader or master, or an operator's request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// The number of the entry since the start of the sidecar, from 1.
    #[serde(default)]
    pub seq: u64,
    /// The time, in the format of [`crate::format_timestamp`].
    pub at: String,
    /// The epoch that began with the transition.
    pub epoch: u64,
    /// The previous master.
    pub from: Option<SocketAddr>,
    /// The new master.
    pub to: Option<SocketAddr>,
    pub kind: TransitionKind,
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
    /// `cause` as a sentence.
    #[serde(default)]
    pub why: String,
    /// How long clients of this node were held, in microseconds.
    #[serde(default)]
    pub held_us: Option<u64>,
    /// The lost bytes: writes that the old master had reported to this node and that the new master
    /// lacks. `None` while unknown, or if the master is the same.
    #[serde(default)]
    pub bytes_given_up: Option<u64>,
    /// For the kind `requested`: `switchover`, `pause`, `resume`, `start-without`, `import` or
    /// `import-abort`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request: String,
    /// Set for the kinds `requested`, `restored` and `imported`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<Requester>,
    /// The durations of the steps, as this node saw them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub phases: Vec<TransitionPhase>,
    /// The copies that this node compared in the election. Left out in `/status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offers: Vec<CandidateCopy>,
    /// The votes that this node received or gave. Left out in `/status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub votes: Vec<VoteRecord>,
}

impl Transition {
    /// The entry without candidates and votes, which only `/transitions` and the full `/events`
    /// contain.
    pub fn to_brief(&self) -> Transition {
        Transition { offers: Vec::new(), votes: Vec::new(), ..self.clone() }
    }
}

string_enum! {
    /// What an entry of the journal records.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum TransitionKind {
        /// This node became the leader, with the same master or its first one.
        Leads = "leads",
        /// This node follows a new leader, with the same master or its first one.
        Follows = "follows",
        /// An unplanned change of the master.
        Failover = "failover",
        /// A planned change of the master.
        Switchover = "switchover",
        /// This node stepped down as the leader.
        #[serde(rename = "resigned")]
        SteppedDown = "resigned",
        Paused = "paused",
        Resumed = "resumed",
        /// This node has answered an operator's request.
        Requested = "requested",
        /// This node has replaced the data of the hive with a file.
        Restored = "restored",
        /// This node has replaced the data of the hive with the data of another server.
        Imported = "imported",
        /// A kind that a node of a later version has recorded.
        #[default]
        #[serde(other)]
        Other = "other",
    }
}

impl TransitionKind {
    /// The kinds of entries that begin an epoch. They are also the values of a metric label.
    pub const LEADER_CHANGES: [Self; 4] =
        [Self::Leads, Self::Follows, Self::Failover, Self::Switchover];

    pub fn is_master_change(self) -> bool {
        matches!(self, Self::Failover | Self::Switchover)
    }
}

/// One step of a transition, and its duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransitionPhase {
    /// `prepare`, `hold` or `handover` in a switchover; `ask`, `consent`, `freeze` or `promote` in
    /// an election; `open` in both.
    pub name: String,
    /// The duration in microseconds.
    pub us: u64,
}

/// The copy of the data that one node offered in an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateCopy {
    pub node: IpAddr,
    /// `blank` (empty), `coming` (syncing) or `complete`; `None` if the node has no Redis, or its
    /// Redis never answered.
    pub state: Option<String>,
    /// The replication offset, in bytes.
    pub offset: u64,
    pub keys: u64,
    /// The node's `--priority`.
    pub priority: u32,
}

/// The answer to a vote request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The node that answered.
    pub by: IpAddr,
    /// The node that requested the vote.
    pub to: IpAddr,
    pub epoch: u64,
    pub granted: bool,
    /// The reason for a refusal; empty if the vote was granted.
    pub why: String,
}

/// The journal since the start of the sidecar. Clones share the entries.
#[derive(Clone, Debug)]
pub struct Journal(Arc<JournalShared>);

impl Journal {
    /// `run_id` identifies this start of the sidecar, because the numbers of entries start again at
    /// 1.
    pub fn new(run_id: String) -> Journal {
        let (latest_change, _) = watch::channel(0);
        Journal(Arc::new(JournalShared { run_id, state: Mutex::default(), latest_change }))
    }

    /// Adds an entry, sets its `seq`, and returns that number.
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

    /// Adds facts that became known later, such as the lost bytes, to the entry `seq` if it still
    /// exists. Readers receive the entry again.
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

    /// All entries with a number above `seq`, newest last.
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

    /// The first addition or amendment of an entry after the change number `after`. Returns its
    /// change number and the current content of the entry, or `None` if nothing has changed.
    ///
    /// # Errors
    ///
    /// [`ReaderLagged`] if some of the later changes were evicted.
    pub fn next_change(&self, after: u64) -> Result<Option<(u64, Arc<Transition>)>, ReaderLagged> {
        let state = lock(&self.0.state);
        if after < state.last_evicted {
            return Err(ReaderLagged);
        }
        let newer = state.entries.iter().filter(|(change, _)| *change > after);
        Ok(newer.min_by_key(|(change, _)| *change).cloned())
    }

    /// The change number from which a new reader starts: all later changes are still in the
    /// journal.
    pub fn last_evicted(&self) -> u64 {
        lock(&self.0.state).last_evicted
    }

    pub fn run_id(&self) -> &str {
        &self.0.run_id
    }

    /// The number of the latest change, as a channel on which a reader can wait for the next.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.latest_change.subscribe()
    }
}

/// The journal has evicted changes that the reader has not seen.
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
    /// The entries, oldest first, each with the number of its last change.
    entries: VecDeque<(u64, Arc<Transition>)>,
    last_seq: u64,
    /// The number of the latest change. Adding an entry and amending one are both changes.
    last_change: u64,
    /// The highest change number among the evicted entries.
    last_evicted: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_keep_their_released_words_and_unknown_words_are_read() {
        let released = "leads follows failover switchover resigned paused resumed requested \
                        restored imported";
        for (word, kind) in released.split(' ').zip(TransitionKind::ALL) {
            assert_eq!(kind.as_str(), word);
            assert_eq!(serde_json::to_value(kind).expect("a kind is JSON"), word);
            assert_eq!(serde_json::from_value(word.into()).ok(), Some(kind));
        }
        assert_eq!(serde_json::from_value("later".into()).ok(), Some(TransitionKind::Other));
    }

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

    /// The `seq` of each entry that changed after the change number `after`.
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
            kind: TransitionKind::Failover,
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
