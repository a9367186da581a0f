//! Read-only questions about the state of a world, for the conditions of tests and checks.

use hive_election::{AdminResult, Epoch, HexId, NodeRole, Route, RunId, SyncStatus};

use crate::history::Dataset;
use crate::hosts::Host;
use crate::redis::{PsyncReply, ReplicaLink};
use crate::world::{World, host_name};

/// Questions about one host.
impl World {
    /// The role of a node after its last turn. `None` if its sidecar is not running.
    pub fn role(&self, host: usize) -> Option<NodeRole> {
        self.hosts[host].sidecar.as_ref().map(|sidecar| sidecar.observed.role)
    }

    pub fn leads(&self, host: usize) -> bool {
        self.role(host) == Some(NodeRole::Leader)
    }

    pub fn is_paused(&self, host: usize) -> bool {
        self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| sidecar.election.status().paused)
    }

    /// Whether the sidecar of this host is running, and not frozen.
    pub(crate) fn is_awake(&self, host: usize) -> bool {
        self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| !sidecar.frozen)
    }

    pub fn is_master(&self, host: usize) -> bool {
        self.hosts[host].redis.is_master()
    }

    pub fn is_detached(&self, host: usize) -> bool {
        self.hosts[host].redis.upstream == Some(hive_election::RedisAddr::DETACHED)
    }

    pub fn data(&self, host: usize) -> Dataset {
        self.hosts[host].redis.data
    }

    /// Whether the proxies of `host` forward to the Redis of `master`.
    pub fn routes_to(&self, host: usize, master: usize) -> bool {
        let expected_run = self.hosts[master].redis.run_id;
        let route = self.hosts[host].sidecar.as_ref().map(|sidecar| &sidecar.route);
        matches!(route, Some(Route::Forward { run_id, .. }) if *run_id == expected_run)
    }

    /// Whether this node believes that other nodes can use its Redis.
    pub fn is_usable(&self, host: usize) -> bool {
        self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| sidecar.election.status().is_usable)
    }

    /// Whether this sidecar is stopping, and will exit as soon as its clients have left.
    pub fn is_draining(&self, host: usize) -> bool {
        self.hosts[host].sidecar.as_ref().is_some_and(|sidecar| sidecar.exits_at.is_some())
    }

    /// Whether the Redis of `host` has its link up, and has the same data and offset as the Redis
    /// of `master`.
    pub fn is_caught_up(&self, host: usize, master: usize) -> bool {
        let (redis, source) = (&self.hosts[host].redis, &self.hosts[master].redis);
        host == master
            || (redis.alive
                && matches!(redis.link, ReplicaLink::Up { .. })
                && redis.data == source.data
                && redis.offset == source.offset)
    }

    /// Whether this host's Redis is caught up with the master that its sidecar follows.
    pub(crate) fn is_in_sync(&self, host: usize) -> bool {
        let leadership =
            self.hosts[host].sidecar.as_ref().and_then(|sidecar| sidecar.observed.leadership);
        let master = leadership.and_then(|leadership| self.host_of_run(leadership.master.run_id));
        master.is_some_and(|master| self.is_caught_up(host, master))
    }

    pub fn sync_seen_by(&self, host: usize) -> SyncStatus {
        self.running_sidecar(host).election.status().sync.unwrap_or_default()
    }

    /// The answer to the request with this token, once it has been given.
    pub fn admin_result(&self, token: u64) -> Option<AdminResult> {
        self.invariants.admin_requests.get(token as usize - 1).and_then(|tracked| tracked.result)
    }
}

/// Questions about the whole hive.
impl World {
    /// The host whose Redis has this run id, even if that process has died since.
    pub fn host_of_run(&self, run_id: RunId) -> Option<usize> {
        self.hosts.iter().position(|host| host.redis.run_id == run_id)
    }

    pub fn leader_count(&self) -> usize {
        let all = 0..self.hosts.len();
        all.filter(|host| self.leads(*host)).count()
    }

    /// The leader, if there is exactly one, every running sidecar follows it and routes to its
    /// master, and every running Redis beside a sidecar is attached to that master.
    pub fn agreed_leader(&self) -> Option<usize> {
        let mut leader: Option<(usize, Epoch, HexId)> = None;
        for (host, machine) in self.hosts.iter().enumerate() {
            let Some(sidecar) = machine.sidecar.as_ref() else { continue };
            if sidecar.observed.role == NodeRole::Leader {
                let leadership = sidecar.observed.leadership?;
                if leader.replace((host, leadership.epoch, leadership.master.run_id)).is_some() {
                    return None;
                }
            }
        }
        let (leader, epoch, master_run) = leader?;
        for machine in &self.hosts {
            let Some(sidecar) = machine.sidecar.as_ref() else { continue };
            let followed = sidecar.observed.leadership?;
            let Route::Forward { run_id, .. } = sidecar.route else { return None };
            if followed.epoch != epoch || run_id != master_run || sidecar.frozen {
                return None;
            }
        }
        let master = self.host_of_run(master_run)?;
        if !self.hosts[master].redis.is_master() {
            return None;
        }
        let attached = |machine: &Host| {
            let redis = &machine.redis;
            let from = (master, self.hosts[master].redis.generation);
            let up = redis.link == ReplicaLink::Up { from };
            machine.sidecar.is_none() || !redis.alive || redis.run_id == master_run || up
        };
        self.hosts.iter().all(attached).then_some(leader)
    }

    /// The host whose Redis is the master, if all nodes agree on a leader.
    pub fn agreed_master(&self) -> Option<usize> {
        let leader = self.agreed_leader()?;
        let leadership = self.hosts[leader].sidecar.as_ref()?.observed.leadership?;
        self.host_of_run(leadership.master.run_id)
    }

    /// Whether all nodes agree on a leader, and all their copies are caught up with its master.
    pub fn copies_equal(&self) -> bool {
        self.agreed_master().is_some_and(|master| {
            (0..self.hosts.len()).all(|host| {
                self.hosts[host].sidecar.is_none()
                    || !self.hosts[host].redis.alive
                    || self.is_caught_up(host, master)
            })
        })
    }

    /// Whether there is exactly one master, and every Redis replicates from it. A Redis is exempt
    /// if its sidecar is not running, or if it would need a full sync.
    pub(crate) fn all_copies_replicate(&self) -> bool {
        let mut masters = (0..self.hosts.len()).filter(|host| self.is_master(*host));
        let (Some(master), None) = (masters.next(), masters.next()) else { return false };
        let source = &self.hosts[master].redis;
        let from = (master, source.generation);
        self.hosts.iter().all(|machine| {
            let redis = &machine.redis;
            let replicating = redis.is_master() || redis.link == ReplicaLink::Up { from };
            replicating
                || machine.sidecar.is_none()
                || source.psync_reply(redis) != PsyncReply::Partial
        })
    }

    /// Whether any Redis of the hive holds or loads a copy.
    pub(crate) fn has_any_copy(&self) -> bool {
        let has_copy = |host: &usize| {
            let redis = &self.hosts[*host].redis;
            redis.is_complete() || (redis.is_loading() && !redis.follows_loader())
        };
        self.own_hosts().iter().any(has_copy)
    }

    /// How many members with a Redis have no complete copy that counts for `--sync-replicas`.
    pub fn copies_missing(&self) -> usize {
        let has_copy = |host: &usize| {
            let redis = &self.hosts[*host].redis;
            let counts = redis.counts_for_sync() && !self.is_receiver(*host);
            redis.alive && redis.is_complete() && counts
        };
        let members = (0..self.config.members).filter(|host| !self.hosts[*host].witness);
        members.filter(|host| !has_copy(host)).count()
    }

    /// Whether a sidecar that got SIGTERM is still running.
    pub(crate) fn any_stopping(&self) -> bool {
        let is_stopping = |host: &Host| {
            host.sidecar.as_ref().is_some_and(|sidecar| sidecar.stopping_since.is_some())
        };
        self.hosts.iter().any(is_stopping)
    }

    pub fn any_paused(&self) -> bool {
        (0..self.hosts.len()).any(|host| self.is_paused(host))
    }

    /// The highest epoch that any leader has announced.
    pub fn highest_epoch(&self) -> Epoch {
        self.invariants.announcements.iter().map(|entry| entry.epoch).max().unwrap_or_default()
    }

    /// How often a node began to lead, or to lead with another master. A leader that only continues
    /// in a new epoch is not counted.
    pub fn leaderships_started(&self) -> usize {
        self.invariants.leaderships_started
    }

    /// How many different runs of Redis were ever announced as master.
    pub fn masters_announced(&self) -> usize {
        let mut runs: Vec<_> =
            self.invariants.announcements.iter().map(|entry| entry.run_id).collect();
        runs.sort_unstable();
        runs.dedup();
        runs.len()
    }

    /// The state of every host, for the message of a failed test.
    pub(crate) fn describe_hosts(&self) -> String {
        let mut text = String::new();
        for (host, machine) in self.hosts.iter().enumerate() {
            let redis = &machine.redis;
            let sidecar = machine.sidecar.as_ref().map(|sidecar| {
                let lease_left = sidecar.lease_deadline.map(|until| until as i64 - self.now as i64);
                (
                    sidecar.observed.role,
                    &sidecar.route,
                    sidecar.frozen,
                    lease_left,
                    sidecar.election.status().wait_reason,
                )
            });
            let (min_replicas, paused) = (redis.min_replicas, redis.paused_until > self.now);
            text.push_str(&format!(
                "  {} sidecar {sidecar:?}\n    redis alive {} of {:?} link {:?} offset {} keys {} \
                 min-replicas {min_replicas} paused {paused}\n",
                host_name(host),
                redis.alive,
                redis.upstream,
                redis.link,
                redis.offset,
                redis.data.keys()
            ));
        }
        text
    }
}
