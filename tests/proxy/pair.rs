//! The proxy of a node with two real servers, and the three ways in which its master changes.

use std::net::SocketAddr;
use std::path::Path;

use hive_election::{MovePolicy, Route, Time};
use hive_proxy::{CloseReason, ProxyCounters, ProxySettings};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

use crate::fake::RespClient;
use crate::support::*;

/// How the master changes: the columns of the table in docs/endpoints.md, sessions, and a split brain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterChange {
    Switchover,
    /// For sessions that asked nothing lately.
    Failover,
    /// After a split brain, for clients of the losing leader.
    SplitBrain,
}

/// How a master dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// Its connections close before the other nodes notice.
    Killed,
    /// It no longer answers.
    Frozen,
}

/// A master and its replica behind a proxy.
pub struct ReplicatedPair {
    pub hive: TestProxy,
    pub master: RedisServer,
    pub replica: RedisServer,
    /// In a switchover the demoted master refuses the requests that waited there, as with a real
    /// node.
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
        let pair = ReplicatedPair {
            hive: TestProxy::start_with(configure),
            master,
            replica,
            refuses_waiting_requests: true,
            epoch: 1,
        };
        pair.hive.set_route(forward_route(1, pair.master_addr()));
        pair
    }

    /// A client of the proxy.
    pub fn client(&self) -> RespClient {
        RespClient::new(self.hive.client())
    }

    pub fn counters(&self) -> ProxyCounters {
        self.hive.proxy.counters()
    }

    /// The same on both servers.
    pub fn query_both(&self, args: &[&str]) {
        self.master.query(args);
        self.replica.query(args);
    }

    /// The master changes in this way.
    pub fn change_master(&mut self, kind: MasterChange) {
        match kind {
            MasterChange::Switchover => self.switch_over(),
            MasterChange::Failover => self.crash(self.hive.now(), CrashKind::Frozen),
            MasterChange::SplitBrain => self.resolve_split_brain(),
        }
    }

    /// Those live on whose last reply came before this, which the replica has to know.
    pub fn crash(&mut self, before: Time, crash_kind: CrashKind) {
        let master_offset = self.master.replication_info().offset;
        wait::until("the replica has what was stated", || {
            self.replica.replication_info().offset >= master_offset
        });
        match crash_kind {
            CrashKind::Killed => self.master.kill(),
            CrashKind::Frozen => self.master.freeze(),
        }
        self.hive
            .set_route_with_policy(Route::Hold, MovePolicy::Failover { replied_before: before });
        self.replica.query(&["REPLICAOF", "NO", "ONE"]);
        self.swap_roles();
        self.hive.set_route_with_policy(
            forward_route(self.epoch, self.master_addr()),
            MovePolicy::Failover { replied_before: before },
        );
        if crash_kind == CrashKind::Frozen {
            self.replica.kill();
        }
        self.replica.restart();
        self.replica.follow(&self.master);
    }

    /// Clients are held for a planned change.
    pub fn hold(&self) {
        self.hive.set_route(held_route(self.epoch, self.master_addr()));
    }

    /// The rest of a planned change, in which these live on.
    pub fn move_master(&mut self, policy: MovePolicy) {
        self.replica.wait_for_sync_with(&self.master);
        self.demote();
        self.hive.set_route_with_policy(forward_route(self.epoch, self.master_addr()), policy);
        self.attach_replica();
    }

    /// As ELECTION 6 says: hold, pause, wait for the successor, demote, promote, forward.
    fn switch_over(&mut self) {
        self.hold();
        self.master.query(&["CLIENT", "PAUSE", "2000", "WRITE"]);
        self.replica.wait_for_sync_with(&self.master);
        // What a master states as one is older than all that it says as none.
        let before = self.hive.now();
        self.demote();
        if self.refuses_waiting_requests {
            self.replica.query(&["CLIENT", "UNPAUSE"]);
            self.hive.wait_for("what waits is refused", |_| {
                self.replica.section_field("clients", "blocked_clients") == "0"
            });
        }
        self.hive.set_route_with_policy(
            forward_route(self.epoch, self.master_addr()),
            MovePolicy::Switchover { replied_before: before },
        );
        self.attach_replica();
    }

    /// The loser's clients are cut before anything is done to its Redis.
    fn resolve_split_brain(&mut self) {
        self.hive.set_route(Route::Hold);
        self.replica.wait_for_sync_with(&self.master);
        self.demote();
        self.hive.set_route(forward_route(self.epoch, self.master_addr()));
        self.attach_replica();
    }

    /// The old master first, so that there are never two.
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

    fn master_addr(&self) -> SocketAddr {
        SocketAddr::new(self.master.addr.ip, self.master.addr.port)
    }
}

/// Sessions cut for this reason.
pub fn cut_count(counters: &ProxyCounters, reason: CloseReason) -> u64 {
    counters.cut_by_reason[reason as usize]
}
