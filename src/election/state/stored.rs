//! The texts that nodes store in their Redis (ELECTION 2.6): what was read, and what was sent.

use alloc::collections::BTreeMap;

use crate::io::Target;
use crate::outputs::kept::StoredMetadata;
use crate::types::RunId;

/// Maximum number of runs whose texts are remembered. A hive has a few dozen.
const MAX_CACHED_RUNS: usize = 256;

/// The texts that were read, and the ones that were sent.
#[derive(Debug, Default)]
pub struct MetadataCache {
    first_read: BTreeMap<RunId, Option<StoredMetadata>>,
    local: Option<(RunId, Option<StoredMetadata>)>,
    /// The latest text sent to the local Redis, and to the watched one.
    sent: [Option<(RunId, StoredMetadata)>; 2],
}

impl MetadataCache {
    /// The first text that was read in this run of a Redis. `Some(None)`: it has none.
    pub fn get(&self, run_id: RunId) -> Option<Option<StoredMetadata>> {
        self.first_read.get(&run_id).copied()
    }

    /// A text was read, or there is none.
    pub fn record_read(&mut self, run_id: RunId, metadata: Option<StoredMetadata>) {
        if self.first_read.len() >= MAX_CACHED_RUNS && !self.first_read.contains_key(&run_id) {
            self.first_read.pop_first();
        }
        self.first_read.insert(run_id, metadata);
    }

    /// The text that is known to be in the local Redis now, and the run of that Redis.
    pub fn local(&self) -> Option<(RunId, Option<StoredMetadata>)> {
        self.local
    }

    /// The local Redis has this text.
    pub fn set_local(&mut self, run_id: RunId, metadata: Option<StoredMetadata>) {
        self.local = Some((run_id, metadata));
    }

    /// This text is to be stored. Returns `false` if the same one was sent last.
    pub fn record_sent(&mut self, target: Target, run_id: RunId, metadata: StoredMetadata) -> bool {
        let [local, watched] = &mut self.sent;
        let sent = match target {
            Target::Local => local,
            Target::Watched => watched,
        };
        sent.replace((run_id, metadata)) != Some((run_id, metadata))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, HexId};

    const RUN: RunId = HexId([1; 20]);

    #[test]
    fn metadata_is_sent_once_to_each_redis() {
        let metadata = StoredMetadata { epoch: Epoch(1), copy: None, next_copy: None, sync: None };
        let mut cache = MetadataCache::default();
        assert!(
            cache.record_sent(Target::Local, RUN, metadata)
                && !cache.record_sent(Target::Local, RUN, metadata)
        );
        assert!(cache.record_sent(Target::Watched, RUN, metadata));
        assert!(cache.record_sent(
            Target::Local,
            RUN,
            StoredMetadata { epoch: Epoch(2), ..metadata }
        ));
    }

    #[test]
    fn missing_metadata_differs_from_unread_metadata() {
        let mut cache = MetadataCache::default();
        assert_eq!(cache.get(RUN), None);
        cache.record_read(RUN, None);
        assert_eq!(cache.get(RUN), Some(None));
    }
}
