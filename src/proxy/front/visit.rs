//! Clients of the read endpoint. Its proxy only forwards to the local Redis. While that is not
//! possible, it hands its clients to the proxy of the write endpoint. They are served there as
//! redirected readers ("visitors"), and disconnected a few at a time when the local Redis is
//! available again.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;

use crate::desk::WorkerHandle;

/// Asks every worker to disconnect 1 in `one_in` of its redirected readers, on average.
pub(crate) fn request_reader_eviction(workers: &[WorkerHandle], one_in: u32) {
    for handle in workers {
        handle.evict_one_in.store(one_in.max(1), Ordering::SeqCst);
        handle.wake.notify_one();
    }
}

/// Whether this reader is selected, with a chance of 1 in `one_in`. If it is called with values
/// that count down to 1, each reader is selected at a different time.
pub(crate) fn is_selected_for_eviction(random: &RandomState, task_id: u32, one_in: u32) -> bool {
    random.hash_one(task_id).is_multiple_of(u64::from(one_in.max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_countdown_evicts_all_readers_a_few_at_a_time() {
        let mut remaining: Vec<u32> = (0..1000).collect();
        for one_in in (1..=50).rev() {
            let random = RandomState::new();
            let before = remaining.len();
            remaining.retain(|task_id| !is_selected_for_eviction(&random, *task_id, one_in));
            // Twenty on average; a hundred would be eighteen times the usual deviation.
            assert!(before - remaining.len() < 100, "{} at once", before - remaining.len());
        }
        assert!(remaining.is_empty());
        assert!(is_selected_for_eviction(&RandomState::new(), 7, 0));
    }

    /// Whoever connected first must not always be the first to go.
    #[test]
    fn the_selection_is_random() {
        let selected =
            (0..200).filter(|_| is_selected_for_eviction(&RandomState::new(), 0, 2)).count();
        assert!((20..180).contains(&selected), "{selected} of 200");
    }
}
