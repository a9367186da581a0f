//! What is done to the leader's node, and what its clients may see of it.

use std::time::Duration;

use hive_test_support::hive::TestHive;
use redis_hive::cli::dev::nodes::NodePart;

use crate::figures::Budget;

/// One kind of fault.
pub struct Fault {
    /// For `--only`.
    pub name: &'static str,
    /// In words.
    pub description: &'static str,
    action: FaultAction,
    pub part: NodePart,
    /// For a client of another node's proxy, milliseconds.
    pub other_client_budget: Budget,
    /// For a client of the node's own proxy that reconnects to another one; `None` where all it
    /// would measure is its own patience.
    pub own_client_budget: Option<Budget>,
}

enum FaultAction {
    Kill,
    Terminate,
    Freeze,
}

/// Longer than two round trips on a busy machine is an interruption.
const NO_INTERRUPTION_BUDGET: Budget = Budget::median(10.0);
/// A planned change of the master.
pub const SWITCHOVER_BUDGET: Budget = Budget::median(20.0);

pub const FAULTS: [Fault; 6] = [
    Fault {
        name: "node-killed",
        description: "node killed (both SIGKILL)",
        action: FaultAction::Kill,
        part: NodePart::Both,
        other_client_budget: Budget::median_and_max(100.0, 500.0),
        own_client_budget: Some(Budget::median_and_max(100.0, 500.0)),
    },
    Fault {
        name: "redis-killed",
        description: "Redis killed",
        action: FaultAction::Kill,
        part: NodePart::Redis,
        other_client_budget: Budget::median(100.0),
        own_client_budget: Some(Budget::median(100.0)),
    },
    Fault {
        name: "hive-killed",
        description: "hive killed",
        action: FaultAction::Kill,
        part: NodePart::Sidecar,
        other_client_budget: NO_INTERRUPTION_BUDGET,
        own_client_budget: Some(Budget::median(100.0)),
    },
    Fault {
        name: "hive-terminated",
        description: "leader's hive stopped by SIGTERM, hands over",
        action: FaultAction::Terminate,
        part: NodePart::Sidecar,
        other_client_budget: SWITCHOVER_BUDGET,
        own_client_budget: Some(SWITCHOVER_BUDGET),
    },
    Fault {
        name: "hive-frozen",
        description: "hive frozen (SIGSTOP)",
        action: FaultAction::Freeze,
        part: NodePart::Sidecar,
        other_client_budget: NO_INTERRUPTION_BUDGET,
        own_client_budget: None,
    },
    Fault {
        name: "node-vanished",
        description: "node vanishes (both SIGSTOP)",
        action: FaultAction::Freeze,
        part: NodePart::Both,
        other_client_budget: Budget::max(1300.0),
        own_client_budget: None,
    },
];

impl Fault {
    /// Does it. What is killed is gone when this returns.
    pub fn inject(&self, hive: &mut TestHive, host: u8) {
        let result = match self.action {
            FaultAction::Kill => hive.kill(host, self.part),
            FaultAction::Terminate => hive.stop(host, self.part, Duration::ZERO).map(|_| ()),
            FaultAction::Freeze => hive.freeze(host, self.part),
        };
        result.expect("the node exists");
    }

    /// Whether the process goes on for a while and cuts its clients only then.
    pub fn exits_after_drain(&self) -> bool {
        matches!(self.action, FaultAction::Terminate)
    }

    /// Whether another Redis is the master afterwards: it is lost, or was handed over.
    pub fn changes_master(&self) -> bool {
        self.part != NodePart::Sidecar || self.hands_over()
    }

    /// Whether the leader sees to it that nothing is lost.
    pub fn hands_over(&self) -> bool {
        matches!(self.action, FaultAction::Terminate)
    }
}
