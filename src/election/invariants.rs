//! What must hold after every turn. A broken one is a bug of this core, never of a peer or a Redis:
//! the process ends, and with it its routes, which is the fence. Numbers as in docs/invariants.md.

use crate::Election;
use crate::types::Route;

impl Election {
    /// Checks the invariants of one node.
    pub(super) fn check_invariants(&self) {
        self.check_epoch_invariants();
        self.check_route_invariant();
        self.check_role_invariants();
    }

    /// INV-1: no epoch led, followed or granted is above the highest seen, nor above the limit.
    fn check_epoch_invariants(&self) {
        self.epochs.check_invariants();
        if let Some(leadership) = self.leadership() {
            assert!(leadership.epoch <= self.epochs.joined(), "INV-1: follows above the bound");
        }
    }

    /// INV-2: an open route goes to the master of the leadership last known, in its epoch.
    fn check_route_invariant(&self) {
        if let Route::Forward { epoch, master, run_id } | Route::Held { epoch, master, run_id } =
            self.routing.current()
        {
            let last = self.role.last_leadership();
            let matches_last = last.is_some_and(|last| {
                last.epoch == *epoch && last.master.addr == *master && last.master.run_id == *run_id
            });
            assert!(matches_last, "INV-2: forwards to {master} in {epoch}, last knew {last:?}");
        }
    }

    /// INV-3: a node with a leader has no outstanding vote, and only a candidate requests votes.
    /// INV-4: a leader leads under its own name.
    fn check_role_invariants(&self) {
        if let Some(leader) = self.role.leader() {
            assert_eq!(leader.leadership.leader, self.settings.me, "INV-4: leads for another hive");
            assert_eq!(leader.leadership.incarnation, self.settings.incarnation, "INV-4");
        }
        self.role.check_invariants();
    }
}
