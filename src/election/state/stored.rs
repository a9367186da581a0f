//! The texts that nodes store in their Redis (ELECTION 2.6): what was read, and what was sent.

use alloc::collections::BTreeMap;

use crate::io::Target;
use crate::outputs::kept::Kept;
use crate::types::RunId;

/// Maximum number of runs whose texts are remembered. A hive has a few dozen.
const RUNS: usize = 256;

/// The texts that were read, and the ones that were sent.
#[derive(Debug, Default)]
pub struct Stored {
    read: BTreeMap<RunId, Option<Kept>>,
    own: Option<(RunId, Option<Kept>)>,
    /// The latest text sent to the local Redis, and to the watched one.
    sent: [Option<(RunId, Kept)>; 2],
}

impl Stored {
    /// The first text that was read in this run of a Redis. `Some(None)`: it has none.
    pub fn of(&self, run_id: RunId) -> Option<Option<Kept>> {
        self.read.get(&run_id).copied()
    }

    /// A text was read, or there is none.
    pub fn read(&mut self, run_id: RunId, kept: Option<Kept>) {
        if self.read.len() >= RUNS && !self.read.contains_key(&run_id) {
            self.read.pop_first();
        }
        self.read.insert(run_id, kept);
    }

    /// The text that is known to be in the local Redis now, and the run of that Redis.
    pub fn stored(&self) -> Option<(RunId, Option<Kept>)> {
        self.own
    }

    /// The local Redis has this text.
    pub fn store(&mut self, run_id: RunId, kept: Option<Kept>) {
        self.own = Some((run_id, kept));
    }

    /// This text is to be stored. Returns `false` if the same one was sent last.
    pub fn send(&mut self, at: Target, run_id: RunId, kept: Kept) -> bool {
        let [own, watched] = &mut self.sent;
        let sent = match at {
            Target::Own => own,
            Target::Watched => watched,
        };
        sent.replace((run_id, kept)) != Some((run_id, kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, Id};

    const RUN: RunId = Id([1; 20]);

    #[test]
    fn a_text_is_sent_once_to_each_redis() {
        let kept = Kept { epoch: Epoch(1), copy: None, next: None, sync: None };
        let mut stored = Stored::default();
        assert!(stored.send(Target::Own, RUN, kept) && !stored.send(Target::Own, RUN, kept));
        assert!(stored.send(Target::Watched, RUN, kept));
        assert!(stored.send(Target::Own, RUN, Kept { epoch: Epoch(2), ..kept }));
    }

    #[test]
    fn a_redis_without_a_text_is_not_one_that_was_never_read() {
        let mut stored = Stored::default();
        assert_eq!(stored.of(RUN), None);
        stored.read(RUN, None);
        assert_eq!(stored.of(RUN), Some(None));
    }
}
