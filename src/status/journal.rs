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

use crate::requester::Requester;

/// Maximum number of entries.
const KEPT: usize = 256;

/// An entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// Its number in this run of the sidecar, from 1.
    #[serde(default)]
    pub seq: u64,
    /// The time, in the format of [`crate::timestamp`].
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
    pub phases: Vec<Phase>,
    /// The copies between which this node chose. Not in `/status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offers: Vec<Offer>,
    /// The votes that this node received or gave. Not in `/status`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub votes: Vec<Vote>,
}

/// A phase of a transition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Phase {
    /// `prepare`, `hold` or `handover` of a switchover; `ask`, `consent`, `freeze` or `promote` of an election; `open`.
    pub name: String,
    /// Its duration in microseconds.
    pub us: u64,
}

/// A candidate in an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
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
pub struct Vote {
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
    pub fn brief(&self) -> Transition {
        Transition { offers: Vec::new(), votes: Vec::new(), ..self.clone() }
    }
}

/// The journal of one run of the sidecar. Clones share it.
#[derive(Clone, Debug)]
pub struct Journal(Arc<Inner>);

/// The journal no longer has some changes that the reader has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind;

#[derive(Debug)]
struct Inner {
    run: String,
    book: Mutex<Book>,
    newest: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Book {
    /// Entries by number, oldest first, each with the number of its last change.
    pages: VecDeque<(u64, Arc<Transition>)>,
    seq: u64,
    /// Every new or completed entry is a change.
    changes: u64,
    /// The newest change of a removed entry.
    forgotten: u64,
}

impl Journal {
    /// An empty journal for this run.
    pub fn new(run: String) -> Journal {
        let (newest, _) = watch::channel(0);
        Journal(Arc::new(Inner { run, book: Mutex::default(), newest }))
    }

    /// Adds an entry and returns its number, which is set here.
    pub fn push(&self, transition: Transition) -> u64 {
        let mut book = lock(&self.0.book);
        book.seq += 1;
        book.changes += 1;
        if book.pages.len() >= KEPT
            && let Some((change, _)) = book.pages.pop_front()
        {
            book.forgotten = book.forgotten.max(change);
        }
        let (change, seq) = (book.changes, book.seq);
        book.pages.push_back((change, Arc::new(Transition { seq, ..transition })));
        drop(book);
        self.0.newest.send_replace(change);
        seq
    }

    /// Completes an entry, if it still exists.
    pub fn amend(&self, seq: u64, complete: impl FnOnce(&mut Transition)) {
        let mut book = lock(&self.0.book);
        let next = book.changes + 1;
        let Some((change, page)) = book.pages.iter_mut().find(|(_, page)| page.seq == seq) else {
            return;
        };
        complete(Arc::make_mut(page));
        *change = next;
        book.changes = next;
        drop(book);
        self.0.newest.send_replace(next);
    }

    /// All entries with a higher number, newest last.
    pub fn after(&self, seq: u64) -> Vec<Arc<Transition>> {
        let book = lock(&self.0.book);
        let pages = book.pages.iter().map(|(_, page)| page);
        pages.filter(|page| page.seq > seq).cloned().collect()
    }

    /// The last entries, newest last, without candidates and votes.
    pub fn last(&self, count: usize) -> Vec<Transition> {
        let book = lock(&self.0.book);
        let skipped = book.pages.len().saturating_sub(count);
        book.pages.iter().skip(skipped).map(|(_, page)| page.brief()).collect()
    }

    /// The oldest change after this one, if there is any, with the current content of its entry.
    ///
    /// # Errors
    ///
    /// [`Behind`] if some of the later changes were removed.
    pub fn next(&self, after: u64) -> Result<Option<(u64, Arc<Transition>)>, Behind> {
        let book = lock(&self.0.book);
        if after < book.forgotten {
            return Err(Behind);
        }
        let newer = book.pages.iter().filter(|(change, _)| *change > after);
        Ok(newer.min_by_key(|(change, _)| *change).cloned())
    }

    /// The last change before the oldest entry.
    pub fn forgotten(&self) -> u64 {
        lock(&self.0.book).forgotten
    }

    /// Identifies the run of the sidecar.
    pub fn run(&self) -> &str {
        &self.0.run
    }

    /// The number of the newest change. Also used to wait for the next one.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.newest.subscribe()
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
        let all = journal.after(0);
        assert_eq!(all.len(), KEPT);
        assert!(all.iter().all(|page| page.seq == page.epoch));
        assert_eq!(all.first().map(|page| page.seq), Some(45));
        assert_eq!(journal.after(298).len(), 2);
        assert_eq!(journal.last(32).first().map(|page| page.seq), Some(269));
    }

    /// The entries that changed after this change, by `seq`.
    fn news(journal: &Journal, mut after: u64) -> Result<Vec<u64>, Behind> {
        let mut news = Vec::new();
        while let Some((change, page)) = journal.next(after)? {
            after = change;
            news.push(page.seq);
        }
        Ok(news)
    }

    #[test]
    fn an_amended_entry_is_news_again_and_keeps_its_place() {
        let journal = Journal::new("run".to_owned());
        let first = journal.push(entry(1));
        journal.push(entry(2));
        assert_eq!(news(&journal, 0), Ok(vec![1, 2]));
        journal.amend(first, |page| page.bytes_given_up = Some(7));
        assert_eq!(news(&journal, 2), Ok(vec![1]));
        assert_eq!(news(&journal, 0), Ok(vec![2, 1]));
        assert_eq!(journal.last(9)[0].bytes_given_up, Some(7));
        journal.amend(99, |_| unreachable!("there is none"));
    }

    #[test]
    fn who_is_too_far_behind_learns_that() {
        let journal = Journal::new("run".to_owned());
        (0..KEPT as u64).for_each(|epoch| _ = journal.push(entry(epoch)));
        assert_eq!(news(&journal, 0).map(|news| news.len()), Ok(KEPT));
        journal.push(entry(999));
        assert_eq!(news(&journal, 0), Err(Behind));
        assert_eq!(news(&journal, journal.forgotten()).map(|news| news.len()), Ok(KEPT));
    }

    #[test]
    fn a_brief_entry_lacks_offers_and_votes_alone() {
        let offer = Offer {
            node: IpAddr::from([10, 0, 0, 1]),
            state: None,
            offset: 1,
            keys: 1,
            priority: 100,
        };
        let phase = Phase { name: "ask".to_owned(), us: 1 };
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
        assert_eq!(Transition { offers: vec![offer], ..plain.clone() }.brief(), plain);
    }
}
