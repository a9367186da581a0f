//! A hash of all actions and events of one run. If two versions of the program give the same hash for the same seeds,
//! they decide alike. Names do not enter the hash, so it also checks a refactoring that renames things.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::world::Micros;

/// The hash so far; `None` if the run is not traced.
pub struct ActionTrace(Option<DefaultHasher>);

impl ActionTrace {
    pub fn new(enabled: bool) -> ActionTrace {
        ActionTrace(enabled.then(DefaultHasher::new))
    }

    pub fn record(&mut self, now: Micros, host: usize, outputs: &[impl Hash]) {
        if let Some(hasher) = &mut self.0 {
            (now, host, outputs).hash(hasher);
        }
    }

    pub fn hash(&self) -> u64 {
        self.0.as_ref().map_or(0, DefaultHasher::finish)
    }
}
