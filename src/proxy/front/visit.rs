//! Clients of the read endpoint. Its proxy only forwards to the local Redis. While that is not
//! possible, it hands its clients to the proxy of the write endpoint. They are served there as
//! redirected readers ("visitors"), and disconnected a few at a time when the local Redis is
//! available again.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;

use crate::desk::Desk;

/// Asks every worker to disconnect 1 in `one_in` of its redirected readers, on average.
pub(crate) fn send_home(desks: &[Desk], one_in: u32) {
    for desk in desks {
        desk.send_home.store(one_in.max(1), Ordering::SeqCst);
        desk.bell.notify_one();
    }
}

/// Whether this reader is selected, with a chance of 1 in `one_in`. If it is called with values
/// that count down to 1, each reader is selected at a different time.
pub(crate) fn is_chosen(dice: &RandomState, slot: u32, one_in: u32) -> bool {
    dice.hash_one(slot).is_multiple_of(u64::from(one_in.max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_that_count_down_send_everybody_at_a_moment_of_his_own() {
        let mut here: Vec<u32> = (0..1000).collect();
        for one_in in (1..=50).rev() {
            let dice = RandomState::new();
            let before = here.len();
            here.retain(|slot| !is_chosen(&dice, *slot, one_in));
            // Twenty on average; a hundred would be eighteen times the usual deviation.
            assert!(before - here.len() < 100, "{} at once", before - here.len());
        }
        assert!(here.is_empty());
        assert!(is_chosen(&RandomState::new(), 7, 0));
    }

    /// Whoever connected first must not always be the first to go.
    #[test]
    fn it_is_chance_that_chooses() {
        let often = (0..200).filter(|_| is_chosen(&RandomState::new(), 0, 2)).count();
        assert!((20..180).contains(&often), "{often} of 200");
    }
}
