//! What must hold after every turn. A broken one is a bug of this core, never of a peer or a Redis:
//! the process ends, and with it its routes, which is the fence. Numbers as in docs/invariants.md.

use crate::Core;
use crate::types::Route;

impl Core {
    /// Checks the invariants of one node.
    pub(super) fn check(&self) {
        self.inv_epochs();
        self.inv_route();
        self.inv_roles();
    }

    /// INV-1: no epoch led, followed or granted is above the highest seen, nor above the limit.
    fn inv_epochs(&self) {
        self.epochs.check();
        if let Some(leadership) = self.leadership() {
            assert!(leadership.epoch <= self.epochs.joined(), "INV-1: follows above the bound");
        }
    }

    /// INV-2: an open route goes to the master of the leadership last known, in its epoch.
    fn inv_route(&self) {
        if let Route::Forward { epoch, master, run_id } | Route::Held { epoch, master, run_id } =
            self.route.now()
        {
            let last = self.role.last();
            let known = last.is_some_and(|last| {
                last.epoch == *epoch && last.master.addr == *master && last.master.run_id == *run_id
            });
            assert!(known, "INV-2: forwards to {master} in {epoch}, last knew {last:?}");
        }
    }

    /// INV-3: a node with a leader has no outstanding vote, and only a candidate requests votes.
    /// INV-4: a leader leads under its own name.
    fn inv_roles(&self) {
        if let Some(leader) = self.role.leader() {
            assert_eq!(leader.leadership.leader, self.set.me, "INV-4: leads for another hive");
            assert_eq!(leader.leadership.incarnation, self.set.incarnation, "INV-4");
        }
        self.role.check();
    }
}
