//! The boundaries of what a hive promises, as `docs/internals/invariants.md#the-fault-model` states them.
//!
//! A checker names a boundary with [`World::excuses`] where it would otherwise report a violation. What lies
//! within all boundaries is a fault to fix.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::Location;
use std::sync::{LazyLock, Mutex};

use crate::world::{MS, Micros, World};

hive_election::string_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Boundary {
        /// Nodes that do not reach each other act without each other's epochs, copies and routes.
        Partition = "partition",
        /// A process that is dead, hangs or answers late is left out, and has forgotten what it did not store.
        FailedProcess = "failed-process",
        /// Something has changed too recently for a node to know it.
        Settling = "settling",
        /// The mode has acknowledged these writes without a second copy, or without an fsync.
        UnconfirmedWrites = "unconfirmed-writes",
        /// More copies are lost at a time than the mode tolerates.
        LostCopies = "lost-copies",
        /// A restore, an import or `start-without` discards data, or its own data if it does not succeed.
        DiscardedByPerson = "discarded-by-person",
        /// A person has changed the role of a Redis, which is a fault of that member.
        OrderByHand = "order-by-hand",
        /// Only a person can know which data is wanted, or can repair what is in the way.
        NeedsPerson = "needs-person",
        /// Without the replication fence, Redis has begun a sync that its sidecar could not prevent.
        NoFence = "no-fence",
        /// Beside a node of the first release, terms and restores do not rank.
        FirstRelease = "first-release",
    }
}

/// The seeds in which each boundary has applied at each place, in all runs of this process.
type Uses = BTreeMap<(Boundary, &'static Location<'static>), BTreeSet<u64>>;

static USES: Mutex<Uses> = Mutex::new(BTreeMap::new());

/// The name of a boundary that excuses nothing, so that `replay` shows what it would excuse.
static REFUSED: LazyLock<Option<Boundary>> = LazyLock::new(|| {
    let name = std::env::var("HIVE_SIM_WITHOUT").ok()?;
    let found = Boundary::ALL.iter().find(|it| it.as_str() == name);
    Some(*found.expect("HIVE_SIM_WITHOUT names a boundary"))
});

impl World {
    /// How long after the last change the limits on time, and the truth of `status`, are checked. A node that
    /// starts listens for one `--peer-timeout`, and needs another to find a peer silent. The news then takes a
    /// poll, a heartbeat and a round of the checks.
    pub(crate) fn settling_time(&self) -> Micros {
        let timeouts = self.hosts.iter().map(|it| it.peer_timeout.as_micros() as Micros);
        2 * timeouts.max().unwrap_or_default() + 600 * MS
    }

    /// Whether a person has changed the role of this Redis within the settling time.
    #[track_caller]
    pub(crate) fn excuses_order_by_hand(&self, host: usize) -> bool {
        let at = self.invariants.orders_by_hand.get(&host);
        self.excuses(
            Boundary::OrderByHand,
            at.is_some_and(|at| self.now - at < self.settling_time()),
        )
    }

    /// Returns whether `boundary` applies, and counts that. A checker calls this only where it would
    /// otherwise report a violation or demand more, so a boundary that is never counted is not needed.
    #[track_caller]
    pub(crate) fn excuses(&self, boundary: Boundary, applies: bool) -> bool {
        let applies = applies && *REFUSED != Some(boundary);
        if applies {
            let mut uses = USES.lock().expect("no thread panics while it counts");
            uses.entry((boundary, Location::caller())).or_default().insert(self.config.seed);
        }
        applies
    }
}

/// One line for each place at which a boundary has applied so far, with its first seeds.
pub fn describe_uses() -> String {
    let uses = USES.lock().expect("no thread panics while it counts");
    let lines = uses.iter().map(|((boundary, place), seeds)| {
        let (count, first) = (seeds.len(), seeds.iter().take(4).collect::<Vec<_>>());
        let (file, line) = (place.file().rsplit('/').next().unwrap_or_default(), place.line());
        format!("{} at {file}:{line}: {count} seeds, first {first:?}\n", boundary.as_str())
    });
    lines.collect()
}
