//! A proxy in front of two real servers. The test changes the master in the steps that a node
//! would take.

use std::path::Path;

use MasterChange::{Failover, SplitBrain, Switchover};
use SessionOutcome::{Cut, CutOrStale, Moves};
use hive_election::{MovePolicy, Route, Time};
use hive_proxy::{CloseReason, ProxySettings};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

use crate::support::*;

/// A script that increments its key.
pub const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChange {
    Switchover,
    /// The master freezes after its replica has received all writes.
    Failover,
    /// The master belongs to the losing side of a split brain, so no session may move.
    SplitBrain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// The master's connections close before the route changes.
    Killed,
    /// The master's connections stay open, but it no longer answers.
    Frozen,
}

/// A master and its replica behind a proxy. The two servers swap their roles at each change.
pub struct ReplicatedPair {
    pub proxy: TestProxy,
    pub master: RedisServer,
    pub replica: RedisServer,
    /// Whether a switchover lets the demoted master refuse its paused writes before the route
    /// changes, as a node does.
    pub refuses_waiting_requests: bool,
    epoch: u64,
}

impl ReplicatedPair {
    pub fn start(binary: &Path) -> ReplicatedPair {
        ReplicatedPair::start_with(binary, |_| {})
    }

    pub fn start_with(binary: &Path, configure: impl FnOnce(&mut ProxySettings)) -> ReplicatedPair {
        let (master, replica) = (RedisServer::master(binary), RedisServer::fenced(binary));
        replica.follow(&master);
        let proxy = TestProxy::forwarding_with(master.socket_addr(), configure);
        ReplicatedPair { proxy, master, replica, refuses_waiting_requests: true, epoch: 1 }
    }

    pub fn client(&self) -> RespClient {
        self.proxy.resp_client()
    }

    /// Executes a command that Redis does not replicate on both servers.
    pub fn query_both(&self, args: &[&str]) {
        self.master.query(args);
        self.replica.query(args);
    }

    pub fn change_master(&mut self, kind: MasterChange) {
        match kind {
            MasterChange::Switchover => self.switch_over(),
            MasterChange::Failover => self.crash(self.proxy.now(), CrashKind::Frozen),
            MasterChange::SplitBrain => self.resolve_split_brain(),
        }
    }

    /// Replaces a master that crashes. Only sessions without a reply since `before` may move.
    pub fn crash(&mut self, before: Time, crash_kind: CrashKind) {
        let master_offset = self.master.replication_info().offset;
        wait::until("the replica has all earlier writes", || {
            self.replica.replication_info().offset >= master_offset
        });
        match crash_kind {
            CrashKind::Killed => self.master.kill(),
            CrashKind::Frozen => self.master.freeze(),
        }
        self.proxy
            .set_route_with_policy(Route::Hold, MovePolicy::Failover { replied_before: before });
        self.replica.query(&["REPLICAOF", "NO", "ONE"]);
        self.swap_roles();
        self.proxy.set_route_with_policy(
            forward_route(self.epoch, self.master.socket_addr()),
            MovePolicy::Failover { replied_before: before },
        );
        self.replica.restart();
        self.replica.follow(&self.master);
    }

    /// The first step of a switchover.
    pub fn hold(&self) {
        self.proxy.set_route(held_route(self.epoch, self.master.socket_addr()));
    }

    /// The rest of a switchover, after [`Self::hold`].
    pub fn move_master(&mut self, policy: MovePolicy) {
        self.replica.wait_for_sync_with(&self.master);
        self.demote();
        self.proxy
            .set_route_with_policy(forward_route(self.epoch, self.master.socket_addr()), policy);
        self.attach_replica();
    }

    /// Holds the clients, pauses writes, waits for the replica, and swaps the roles (ELECTION 6).
    fn switch_over(&mut self) {
        self.hold();
        self.master.query(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
        self.replica.wait_for_sync_with(&self.master);
        // Replies after this time may come from a server that is no longer the master.
        let before = self.proxy.now();
        self.demote();
        if self.refuses_waiting_requests {
            self.replica.query(&["CLIENT", "UNPAUSE"]);
            await_blocked_clients(&self.replica, 0);
        }
        self.proxy.set_route_with_policy(
            forward_route(self.epoch, self.master.socket_addr()),
            MovePolicy::Switchover { replied_before: before },
        );
        if !self.refuses_waiting_requests {
            // The pause ends next. A session that sees the refusal first would repeat its write.
            self.proxy.settle();
        }
        self.attach_replica();
    }

    /// The clients of the losing side are closed before its Redis is demoted.
    fn resolve_split_brain(&mut self) {
        self.proxy.set_route(Route::Hold);
        self.replica.wait_for_sync_with(&self.master);
        self.demote();
        self.proxy.set_route(forward_route(self.epoch, self.master.socket_addr()));
        self.attach_replica();
    }

    /// Demotes the master before it promotes the replica, so that there are never two masters.
    fn demote(&mut self) {
        let successor = self.replica.addr;
        self.master.query(&["REPLICAOF", &successor.ip.to_string(), &successor.port.to_string()]);
        self.replica.query(&["REPLICAOF", "NO", "ONE"]);
        self.swap_roles();
    }

    fn attach_replica(&self) {
        self.replica.query(&["CLIENT", "UNPAUSE"]);
        self.replica.follow(&self.master);
    }

    fn swap_roles(&mut self) {
        std::mem::swap(&mut self.master, &mut self.replica);
        self.epoch += 1;
    }
}

/// What must happen to a session when the master changes.
#[derive(Clone, Copy, Debug)]
pub enum SessionOutcome {
    Moves,
    /// The connection is reset without a further request, and counted with this reason.
    Cut(CloseReason),
    /// Like `Cut`, but the reason may also be `Stale`, because the old master sends data to this
    /// session until the end.
    CutOrStale(CloseReason),
}

/// The outcomes in a switchover, after a split brain, and in a failover.
pub type Outcomes = [SessionOutcome; 3];

pub const ALWAYS_MOVES: Outcomes = [Moves, Cut(CloseReason::Stale), Moves];

pub fn moves_in_switchover_only(reason: CloseReason) -> Outcomes {
    [Moves, Cut(CloseReason::Stale), Cut(reason)]
}

pub fn never_moves(reason: CloseReason) -> Outcomes {
    [Cut(reason), Cut(CloseReason::Stale), Cut(reason)]
}

/// For each kind of change: lets `setup` prepare a new session, changes the master, and checks the
/// outcome. `check` runs on a session that has moved.
pub fn assert_outcomes(
    pair: &mut ReplicatedPair,
    name: &str,
    setup: impl Fn(&ReplicatedPair, &mut RespClient),
    check: impl Fn(&ReplicatedPair, &mut RespClient),
    outcomes: Outcomes,
) {
    for (change, outcome) in [Switchover, SplitBrain, Failover].into_iter().zip(outcomes) {
        let description = format!("{name}, {change:?}");
        // The counters must show only the new session.
        pair.proxy.wait_for("earlier clients have left", |c| c.clients == 0);
        let mut session = pair.client();
        setup(pair, &mut session);
        let before = pair.proxy.counters();
        pair.change_master(change);
        match outcome {
            Moves => {
                check(pair, &mut session);
                let after = pair.proxy.counters();
                assert_eq!(after.moved_total, before.moved_total + 1, "{description}");
                assert_eq!(after.cut_by_reason, before.cut_by_reason, "{description}");
            }
            Cut(reason) | CutOrStale(reason) => {
                session.expect_cut(&description);
                let after = pair.proxy.counters();
                let counted = |reason: CloseReason| {
                    after.cut_by_reason[reason as usize]
                        == before.cut_by_reason[reason as usize] + 1
                };
                let stale = matches!(outcome, CutOrStale(_)) && counted(CloseReason::Stale);
                assert!(
                    counted(reason) || stale,
                    "{description}: {:?}, {:?}",
                    before.cut_by_reason,
                    after.cut_by_reason
                );
                assert_eq!(after.cut_total, before.cut_total + 1, "{description}");
            }
        }
        drop(session);
        pair.proxy.wait_for(&description, |c| c.clients == 0);
    }
}

pub fn assert_ping(_: &ReplicatedPair, session: &mut RespClient) {
    assert_eq!(session.call(&["PING"]), "PONG");
}
