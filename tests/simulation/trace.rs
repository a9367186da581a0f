//! A hash of all actions and events of one run. If two versions of the program give the same hash for the same seeds,
//! they decide alike. Names do not enter the hash, so it also checks a refactoring that renames things.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::world::Micros;

/// The hash so far; `None` if the run is not traced.
pub struct Trace(Option<DefaultHasher>);

impl Trace {
    pub fn new(enabled: bool) -> Trace {
        Trace(enabled.then(DefaultHasher::new))
    }

    pub fn add(&mut self, now: Micros, host: usize, outputs: &[impl Hash]) {
        if let Some(hasher) = &mut self.0 {
            (now, host, outputs).hash(hasher);
        }
    }

    pub fn number(&self) -> u64 {
        self.0.as_ref().map_or(0, DefaultHasher::finish)
    }
}
