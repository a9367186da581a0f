//! The model of Redis, and replication between its processes.
//!
//! [`SimRedis`] is the state of one process, and follows `replication.c` of Redis 7.0: replication
//! ids, offsets, the backlog, the cached master and `-NOMASTERLINK`. The methods of [`World`] carry
//! handshakes, full syncs and the replication stream over the network.

use hive_election::{HexId, RedisAddr, RedisRole, ReplicationInfo, StoredMetadata, Version};

use crate::clients::ClientRequest;
use crate::history::Dataset;
use crate::hosts::{ForeignRedis, Host};
use crate::rng::Rng;
use crate::world::{MS, Micros, ProcessId, SEC, SimEvent, World, host_name};

/// `repl-backlog-size`
pub const BACKLOG_BYTES: u64 = 1 << 20;

/// The memory that one key takes.
const KEY_BYTES: u64 = 1_000;

/// `min-replicas-max-lag`
pub(crate) const MAX_REPLICA_LAG: Micros = 10 * SEC;

/// A release of Redis. It cannot load a file of a higher format than its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Server {
    version: Version,
    rdb_format: u32,
}

impl Server {
    pub const REDIS_7_0: Server =
        Server { version: Version { major: 7, minor: 0, patch: 15 }, rdb_format: 10 };
    pub const REDIS_8_8: Server =
        Server { version: Version { major: 8, minor: 8, patch: 0 }, rdb_format: 14 };
}

/// The state of one Redis process.
#[derive(Clone, Debug)]
pub struct SimRedis {
    pub alive: bool,
    pub generation: u32,
    pub frozen: bool,
    /// Until when a script makes it answer `-BUSY`.
    pub(crate) busy_until: Micros,
    pub run_id: HexId,
    /// The address that it replicates from. `None` for a master.
    pub(crate) upstream: Option<RedisAddr>,
    pub replid: HexId,
    pub replid2: HexId,
    /// `second_repl_offset`: the first offset that does not belong to `replid2`.
    second_offset: u64,
    pub offset: u64,
    /// The offset of the oldest byte in the backlog. `None` if there is no backlog.
    backlog_start: Option<u64>,
    /// Whether it may ask its next master for a partial resync.
    cached_master: bool,
    pub data: Dataset,
    pub link: ReplicaLink,
    /// Grows whenever the link to the master is dropped, which cancels the events of that link.
    pub(crate) link_no: u32,
    /// The master has closed the link, but a cut path keeps this replica from noticing.
    close_pending: bool,
    pub(crate) queued: Vec<QueuedCommand>,
    /// The end of `CLIENT PAUSE ... WRITE`.
    pub paused_until: Micros,
    /// The writes that wait for the end of that pause.
    pub(crate) paused_requests: Vec<ClientRequest>,
    /// Writes are paused because the data is being saved to `--rescue-dir`. The next order ends
    /// such a pause.
    pub(crate) paused_to_save: bool,
    /// The host and the generation of the sidecar that has paused the writes by an order.
    pub(crate) paused_by: Option<(usize, u32)>,
    /// `min-replicas-to-write`
    pub min_replicas: u32,
    /// For a master: how many replicas count for `min-replicas-to-write`.
    pub(crate) good_replicas: u32,
    /// For a replica: when its master last received a `REPLCONF ACK` from it.
    pub(crate) acked_at: Micros,
    /// For a replica: when its master begins to send the stream after a full sync.
    stream_starts_at: Micros,
    pub version: Version,
    pub(crate) rdb_format: u32,
    pub(crate) backlog_bytes: u64,
    /// It has read keys from its own disk.
    pub(crate) has_loaded_file: bool,
    /// What a sidecar has stored in this Redis, such as the term of its copy.
    pub metadata: Option<StoredMetadata>,
    /// The stream whose ACL user it has.
    pub(crate) stream_user: Option<HexId>,
    /// `masteruser`: the stream whose user it logs in as, or `None` for the plain login.
    pub(crate) master_user: Option<HexId>,
    /// Its last link began with the login of a stream user.
    pub(crate) has_fenced_link: bool,
}

/// The state of a replica's link to its master.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ReplicaLink {
    Down,
    /// The file of a full sync is arriving. The replica still has its old data.
    Transfer(FullSync),
    /// The old data is flushed and the file is being loaded, which no longer needs the master.
    Loading(FullSync),
    /// The replication stream flows from this master.
    Up {
        from: ProcessId,
    },
}

impl ReplicaLink {
    /// The master to which the replica is connected, while the stream or the file of a full sync is
    /// arriving. `None` during the load of the file, which needs no connection.
    fn source(self) -> Option<ProcessId> {
        match self {
            ReplicaLink::Up { from } => Some(from),
            ReplicaLink::Transfer(sync) => Some(sync.from),
            ReplicaLink::Loading(_) | ReplicaLink::Down => None,
        }
    }
}

/// A full sync in progress: the snapshot of the master, and the time of the current phase.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FullSync {
    /// The master that sends the snapshot. If a Redis loads a file from its own disk, this is that
    /// Redis itself.
    pub from: ProcessId,
    pub replid: HexId,
    pub offset: u64,
    pub data: Dataset,
    pub started_at: Micros,
    pub ends_at: Micros,
}

/// A command that waits in the socket of a frozen Redis.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum QueuedCommand {
    Order { host: usize, generation: u32, order_no: u32 },
    Fence { host: usize, generation: u32, order_no: u32 },
    Request(ClientRequest),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncReply {
    /// `+CONTINUE`
    Partial,
    /// `+FULLRESYNC`
    Full,
    /// `-NOMASTERLINK` or `-LOADING`
    Refused,
}

impl SimRedis {
    /// A new process. It is empty and detached, because every Redis of a hive starts with a
    /// `--replicaof` that points nowhere (the boot fence).
    pub fn boot(generation: u32, rng: &mut Rng) -> SimRedis {
        SimRedis {
            alive: true,
            generation,
            frozen: false,
            busy_until: 0,
            run_id: rng.id(),
            upstream: Some(RedisAddr::DETACHED),
            replid: rng.id(),
            replid2: HexId::NONE,
            second_offset: 0,
            offset: 0,
            backlog_start: None,
            cached_master: false,
            data: Dataset::EMPTY,
            link: ReplicaLink::Down,
            link_no: 0,
            close_pending: false,
            queued: Vec::new(),
            paused_until: 0,
            paused_requests: Vec::new(),
            paused_to_save: false,
            paused_by: None,
            min_replicas: 0,
            good_replicas: 0,
            acked_at: 0,
            stream_starts_at: 0,
            version: Server::REDIS_7_0.version,
            rdb_format: Server::REDIS_7_0.rdb_format,
            backlog_bytes: BACKLOG_BYTES,
            has_loaded_file: false,
            metadata: None,
            stream_user: None,
            master_user: None,
            has_fenced_link: false,
        }
    }

    pub fn set_server(&mut self, server: Server) {
        (self.version, self.rdb_format) = (server.version, server.rdb_format);
    }

    pub fn is_master(&self) -> bool {
        self.alive && self.upstream.is_none()
    }

    pub fn is_loading(&self) -> bool {
        matches!(self.link, ReplicaLink::Loading(_))
    }

    pub(crate) fn is_busy(&self, now: Micros) -> bool {
        now < self.busy_until
    }

    /// Whether the metadata in this Redis says that its copy is valid for `--sync-replicas`. A copy
    /// that is marked as lost is not, because it may lack writes that its node confirmed.
    pub(crate) fn counts_for_sync(&self) -> bool {
        self.metadata.and_then(|metadata| metadata.sync).is_some_and(|sync| !sync.lost)
    }

    /// Whether it would execute a command at once.
    pub(crate) fn is_serving(&self, now: Micros) -> bool {
        self.alive && !self.frozen && !self.is_busy(now) && !self.is_loading()
    }

    /// Whether it holds a complete copy, as opposed to an empty or loading one (ELECTION 2.2).
    pub fn is_complete(&self) -> bool {
        self.alive
            && !self.is_loading()
            && !self.follows_loader()
            && (self.upstream.is_none() || self.backlog_start.is_some())
    }

    /// Whether it receives a restore or an import, or was left with a part of one.
    pub fn follows_loader(&self) -> bool {
        self.upstream.is_some_and(|from| from.ip == RedisAddr::LOADER_IP)
    }

    /// What a sidecar reads from `INFO`.
    pub fn replication_info(&self, now: Micros, replicas: u32) -> ReplicationInfo {
        let loaded_bytes = match self.link {
            ReplicaLink::Loading(sync) => (now.max(sync.started_at) - sync.started_at) * 100 + 1,
            ReplicaLink::Transfer(sync) => {
                (now.clamp(sync.started_at, sync.ends_at) - sync.started_at) * 100 + 1
            }
            _ => 0,
        };
        ReplicationInfo {
            run_id: self.run_id,
            version: self.version,
            role: if self.upstream.is_none() { RedisRole::Master } else { RedisRole::Replica },
            loading: self.is_loading(),
            loaded_bytes,
            has_backlog: self.backlog_start.is_some(),
            offset: self.offset,
            keys: self.data.keys(),
            dataset_bytes: dataset_bytes(self.data),
            replid: self.replid,
            replid2: self.replid2,
            second_offset: self.second_offset,
            upstream: self.upstream,
            link_up: matches!(self.link, ReplicaLink::Up { .. }),
            syncing: matches!(self.link, ReplicaLink::Transfer(_)),
            replicas,
        }
    }

    /// `REPLICAOF host port`. Returns whether anything changed. The replicas of this Redis stay
    /// attached, as in Redis 6.2 and newer.
    pub fn follow(&mut self, to: RedisAddr) -> bool {
        if self.upstream == Some(to) {
            return false;
        }
        if self.upstream.is_none() {
            // A demoted master keeps its replication id and offset, so that it can ask its next
            // master for a partial resync.
            self.cached_master = true;
            self.backlog_start = self.backlog_start.or(Some(self.offset + 1));
        }
        self.upstream = Some(to);
        self.drop_link();
        true
    }

    /// `REPLICAOF NO ONE`. Returns whether it was a replica: then the caller must disconnect its
    /// own replicas.
    pub fn promote(&mut self, rng: &mut Rng) -> bool {
        if self.upstream.is_none() {
            return false;
        }
        self.upstream = None;
        self.drop_link();
        self.cached_master = false;
        self.replid2 = self.replid;
        self.second_offset = self.offset + 1;
        self.replid = rng.id();
        true
    }

    /// Creates the backlog, as the first `PSYNC` does. A master also gets a new replication id,
    /// because its earlier writes are in no stream.
    pub fn open_backlog(&mut self, rng: &mut Rng) {
        if self.backlog_start.is_none() {
            self.backlog_start = Some(self.offset + 1);
            if self.upstream.is_none() {
                self.replid = rng.id();
                self.replid2 = HexId::NONE;
                self.second_offset = 0;
            }
        }
    }

    /// Closes the connection to the master. A load in progress continues, and the replica can still
    /// ask for a partial resync if it could before.
    pub fn drop_link(&mut self) {
        if !self.is_loading() {
            self.link = ReplicaLink::Down;
        }
        self.link_no += 1;
        self.close_pending = false;
    }

    /// How this Redis answers the `PSYNC` of a replica.
    pub fn psync_reply(&self, replica: &SimRedis) -> PsyncReply {
        let down = self.upstream.is_some() && !matches!(self.link, ReplicaLink::Up { .. });
        if self.is_loading() || down {
            return PsyncReply::Refused;
        }
        let requested = if replica.cached_master { replica.replid } else { HexId::NONE };
        let next = replica.offset + 1;
        let known =
            requested == self.replid || (requested == self.replid2 && next <= self.second_offset);
        match self.backlog_start {
            Some(first)
                if known && !requested.is_none() && first <= next && next <= self.offset + 1 =>
            {
                PsyncReply::Partial
            }
            _ => PsyncReply::Full,
        }
    }

    /// Handles `+CONTINUE` by taking over the master's replication id. Returns whether the id
    /// changed: then the caller must disconnect the replicas of this Redis.
    fn continue_from(&mut self, from: ProcessId, replid: HexId) -> bool {
        let changed = self.replid != replid;
        if changed {
            self.replid2 = self.replid;
            self.second_offset = self.offset + 1;
            self.replid = replid;
        }
        self.backlog_start = self.backlog_start.or(Some(self.offset + 1));
        self.link = ReplicaLink::Up { from };
        changed
    }

    /// Handles `+FULLRESYNC`. The replica keeps its old data until the file has arrived, but can no
    /// longer ask for a partial resync.
    pub fn start_transfer(&mut self, sync: FullSync) {
        self.cached_master = false;
        self.link = ReplicaLink::Transfer(sync);
    }

    /// Redis 6.2 does this as soon as a transfer begins.
    pub fn discard_backlog(&mut self) {
        self.backlog_start = None;
    }

    /// The whole file has arrived, so the replica flushes its old data.
    pub fn start_load(&mut self, sync: FullSync) {
        self.backlog_start = None;
        self.data = Dataset::EMPTY;
        self.link = ReplicaLink::Loading(sync);
    }

    pub fn finish_load(&mut self, sync: FullSync, master_reachable: bool) {
        self.data = sync.data;
        self.replid = sync.replid;
        self.replid2 = HexId::NONE;
        self.second_offset = 0;
        self.offset = sync.offset;
        self.backlog_start = Some(self.offset + 1);
        self.cached_master = true;
        self.link =
            if master_reachable { ReplicaLink::Up { from: sync.from } } else { ReplicaLink::Down };
    }

    /// Ends the load of a file from its own disk, which brings keys, but no backlog.
    fn finish_disk_load(&mut self, data: Dataset) {
        (self.data, self.link, self.has_loaded_file) = (data, ReplicaLink::Down, true);
    }

    /// Applies the replication stream up to this offset.
    pub fn apply_stream(&mut self, offset: u64, data: Dataset) {
        self.offset = offset;
        self.data = data;
        self.trim_backlog();
    }

    /// Counts the bytes of a write. As in Redis, the offset only grows if a backlog exists.
    pub fn advance_offset(&mut self, bytes: u64) {
        if self.backlog_start.is_some() {
            self.offset += bytes;
            self.trim_backlog();
        }
    }

    fn trim_backlog(&mut self) {
        let oldest = (self.offset + 1).saturating_sub(self.backlog_bytes);
        self.backlog_start = self.backlog_start.map(|first| first.max(oldest));
    }
}

/// `used_memory_dataset`
pub fn dataset_bytes(data: Dataset) -> u64 {
    100_000 + data.keys() * KEY_BYTES
}

/// Replication between the Redis processes of the hosts.
impl World {
    /// A replica connects to its master and sends `PSYNC`. If that fails, it retries as Redis does.
    pub(crate) fn connect_replica(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if !redis.alive || redis.generation != generation || redis.link_no != link_no {
            return;
        }
        let Some(upstream) = redis.upstream.filter(|_| redis.link == ReplicaLink::Down) else {
            return;
        };
        let retry = SimEvent::ReplicaConnect { host, generation, link_no };
        if upstream == RedisAddr::DETACHED {
            return;
        }
        if redis.frozen {
            return self.schedule_in(100 * MS, retry);
        }
        let Some(master) = self.host_at(upstream.ip).filter(|master| *master != host) else {
            return self.schedule_in(SEC, retry);
        };
        let source = &self.hosts[master].redis;
        let open = self.net.can_reach_redis(host, master)
            && (!redis.follows_loader() || host == self.operations.loader_owner);
        if open && source.alive && (source.frozen || source.is_busy(self.now)) {
            // The kernel accepts the connection, and the master answers when it wakes.
            return self.schedule_in(20 * MS, retry);
        }
        if !open || !source.alive || self.hosts[master].foreign == Some(ForeignRedis::Rejects) {
            return self.schedule_in(SEC, retry);
        }
        if !self.accepts_login(master, host) {
            return self.schedule_in(SEC, retry);
        }
        let reply = source.psync_reply(redis);
        self.hosts[host].redis.has_fenced_link = redis.master_user.is_some();
        match reply {
            PsyncReply::Refused => self.schedule_in(SEC, retry),
            PsyncReply::Partial => self.partial_resync(host, master),
            PsyncReply::Full
                if self.config.one_transfer_at_a_time && !self.receivers_of(master).is_empty() =>
            {
                self.schedule_in(20 * MS, retry)
            }
            PsyncReply::Full => self.start_full_sync(host, master),
        }
    }

    /// What `src/redis/unreadable_format.rs` finds: the Redis of `host` needs a full sync from the
    /// master that its sidecar watches, and cannot read the file. Returns that master.
    pub(crate) fn unreadable_master(&self, host: usize) -> Option<usize> {
        let (master, generation) = self.hosts[host].sidecar.as_ref()?.watch.as_ref()?.process?;
        let (replica, source) = (&self.hosts[host].redis, &self.hosts[master].redis);
        let is_unreadable = replica.rdb_format < source.rdb_format
            && replica.alive
            && replica.upstream.is_some()
            && !matches!(replica.link, ReplicaLink::Up { .. })
            && source.is_master()
            && source.generation == generation
            && source.psync_reply(replica) == PsyncReply::Full;
        (is_unreadable && self.net.can_reach_redis(host, master)).then_some(master)
    }

    /// The replicas to which this master sends the file of a full sync.
    pub fn receivers_of(&self, master: usize) -> Vec<usize> {
        let from = (master, self.hosts[master].redis.generation);
        let receives = |host: &usize| {
            let redis = &self.hosts[*host].redis;
            redis.alive && matches!(redis.link, ReplicaLink::Transfer(sync) if sync.from == from)
        };
        (0..self.hosts.len()).filter(receives).collect()
    }

    /// Executes `Action::EndFullSyncs`.
    pub(crate) fn end_full_syncs(&mut self, master: usize) {
        self.receivers_of(master).into_iter().for_each(|host| self.drop_master_link(host));
    }

    /// The present link of this replica stays up, but delivers nothing more. A new link works.
    pub fn stall_stream(&mut self, host: usize) {
        self.hosts[host].redis.stream_starts_at = Micros::MAX;
    }

    /// The master closes the link of this replica, which is then too far behind to continue.
    pub fn force_full_sync(&mut self, host: usize) {
        self.hosts[host].redis.cached_master = false;
        self.drop_master_link(host);
    }

    fn partial_resync(&mut self, host: usize, master: usize) {
        self.check_partial_resync(host, master);
        let from = (master, self.hosts[master].redis.generation);
        let replid = self.hosts[master].redis.replid;
        let redis = &mut self.hosts[host].redis;
        let generation = redis.generation;
        redis.stream_starts_at = 0;
        let changed = redis.continue_from(from, replid);
        self.put_online(host, master);
        self.log(host, || format!("redis continues the stream of {}", host_name(master)));
        if changed {
            self.disconnect_replicas(host, generation);
        }
        self.notify_redis_change(host, 30 * MS);
        self.send_stream(host);
    }

    fn start_full_sync(&mut self, host: usize, master: usize) {
        self.invariants.full_syncs += 1;
        let source = &mut self.hosts[master].redis;
        let new_replid = source.backlog_start.is_none();
        source.open_backlog(&mut self.rng);
        let (low, high) = self.config.transfer_time;
        let sync = FullSync {
            from: (master, source.generation),
            replid: source.replid,
            offset: source.offset,
            data: source.data,
            started_at: self.now,
            ends_at: self.now + self.rng.between(low, high),
        };
        let redis = &mut self.hosts[host].redis;
        redis.start_transfer(sync);
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || format!("redis begins a full sync from {}", host_name(master)));
        self.schedule_at(sync.ends_at, SimEvent::FullSyncStep { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
        if new_replid {
            self.notify_redis_change(master, 30 * MS);
        }
    }

    /// Ends the transfer or the load of a full sync, or postpones that while a process is frozen or
    /// the path is cut.
    pub(crate) fn advance_full_sync(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if !redis.alive || redis.generation != generation {
            return;
        }
        match redis.link {
            ReplicaLink::Transfer(sync) if redis.link_no == link_no => {
                let (master, source_generation) = sync.from;
                let source_alive = self.hosts[master].redis.alive
                    && self.hosts[master].redis.generation == source_generation;
                if !source_alive && self.hosts[master].powered {
                    return self.drop_master_link(host);
                }
                let stalled = redis.frozen
                    || !source_alive
                    || self.hosts[master].redis.frozen
                    || !self.net.can_reach_redis(host, master);
                if stalled {
                    return self.schedule_in(
                        50 * MS,
                        SimEvent::FullSyncStep { host, generation, link_no },
                    );
                }
                if self.hosts[host].volume.is_full {
                    return self.fail_full_sync(host, "has no room for the file");
                }
                self.start_load(host, sync, link_no);
            }
            ReplicaLink::Loading(sync) if sync.ends_at <= self.now => {
                if redis.frozen {
                    return self.schedule_in(
                        50 * MS,
                        SimEvent::FullSyncStep { host, generation, link_no },
                    );
                }
                self.finish_load(host, sync);
            }
            _ => {}
        }
    }

    pub fn start_load(&mut self, host: usize, sync: FullSync, link_no: u32) {
        self.check_flush(host, sync);
        if self.is_unguarded(host) {
            let machine = &mut self.hosts[host];
            machine.volume.unguarded.extend([machine.volume.files, machine.redis.data]);
        }
        if self.hosts[host].redis.rdb_format < self.hosts[sync.from.0].redis.rdb_format {
            // Redis reads the header only after the flush.
            self.switch_files_off(host);
            self.hosts[host].redis.start_load(sync);
            return self.fail_full_sync(host, "flushes, and cannot read the file");
        }
        let until = self.now + self.draw_load_time(host);
        self.invariants.load_time += until - self.now;
        let generation = self.hosts[host].redis.generation;
        let load = FullSync { started_at: self.now, ends_at: until, ..sync };
        self.begin_rewrite(host, sync, until);
        self.invariants.abandoned_loads.remove(&host);
        self.hosts[host].redis.start_load(load);
        self.log(host, || format!("redis flushes and loads {} keys", sync.data.keys()));
        self.disconnect_replicas(host, generation);
        self.schedule_at(until, SimEvent::FullSyncStep { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
    }

    pub(crate) fn draw_load_time(&mut self, host: usize) -> Micros {
        let (shortest, longest) = self.config.load_time;
        self.hosts[host].slow_load.unwrap_or_else(|| self.rng.between(shortest, longest))
    }

    /// Ends a full sync without its data. Redis asks for the next one after a second.
    fn fail_full_sync(&mut self, host: usize, reason: &str) {
        let redis = &mut self.hosts[host].redis;
        redis.link = ReplicaLink::Down;
        redis.drop_link();
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || format!("redis {reason}"));
        self.schedule_in(SEC, SimEvent::ReplicaConnect { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
    }

    pub fn finish_load(&mut self, host: usize, sync: FullSync) {
        let (master, source_generation) = sync.from;
        if master == host {
            self.hosts[host].redis.finish_disk_load(sync.data);
            self.log(host, || "redis has read its own file".into());
            return self.notify_redis_change(host, 30 * MS);
        }
        let source = &self.hosts[master].redis;
        let follows = self.hosts[host].redis.upstream == Some(self.redis_addr(master));
        let link_up = follows
            && source.alive
            && source.generation == source_generation
            && source.replid == sync.replid
            && (!self.hosts[host].redis.has_fenced_link || self.accepts_login(master, host))
            && self.net.can_reach_redis(host, master);
        let redis = &mut self.hosts[host].redis;
        redis.finish_load(sync, link_up);
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || {
            format!("redis has loaded, link {}", if link_up { "up" } else { "down" })
        });
        if link_up {
            self.put_online(host, master);
            // A real master starts the stream at the first `REPLCONF ACK` that arrives after it is
            // ready. The replica sends one right after loading, which may be too early, and then
            // one every second. So the stream may start up to a second late.
            let early = self.rng.chance(1, 3);
            let wait = if early { self.rng.between(0, SEC) } else { 0 };
            self.hosts[host].redis.stream_starts_at = self.now + wait;
            self.schedule_in(wait, SimEvent::StreamStart { host, generation, link_no });
        } else {
            self.schedule_in(300, SimEvent::ReplicaConnect { host, generation, link_no });
        }
        self.notify_redis_change(host, 30 * MS);
    }

    /// This Redis closes the links of its replicas, which reconnect as soon as they notice.
    pub(crate) fn disconnect_replicas(&mut self, master: usize, generation: u32) {
        self.disconnect_replicas_if((master, generation), |_| true);
    }

    pub(crate) fn disconnect_replicas_if(
        &mut self,
        (master, generation): ProcessId,
        is_affected: fn(&SimRedis) -> bool,
    ) {
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let Some(from) = redis.link.source() else { continue };
            if !redis.alive || from != (master, generation) || !is_affected(redis) {
                continue;
            }
            if self.net.can_reach_redis(host, master) {
                self.drop_master_link(host);
            } else {
                let (generation, link_no) = (redis.generation, redis.link_no);
                self.hosts[host].redis.close_pending = true;
                self.schedule_in(20 * MS, SimEvent::MasterClosed { host, generation, link_no });
            }
        }
    }

    /// Closes the replicas' links to a killed master. This happens after a delay, so that data
    /// which the master's kernel still sends arrives first.
    pub(crate) fn notify_replicas_of_crash(&mut self, master: usize, master_generation: u32) {
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let Some(from) = redis.link.source() else { continue };
            if redis.alive
                && from == (master, master_generation)
                && self.net.can_reach_redis(host, master)
            {
                let (generation, link_no) = (redis.generation, redis.link_no);
                let delay = self.net.delay(&mut self.rng).max(700);
                self.schedule_in(delay, SimEvent::MasterClosed { host, generation, link_no });
            }
        }
    }

    pub(crate) fn handle_master_closed(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if !redis.alive || redis.generation != generation || redis.link_no != link_no {
            return;
        }
        let close_pending = redis.close_pending
            && match redis.link {
                ReplicaLink::Up { from: (master, _) } => !self.net.can_reach_redis(host, master),
                _ => false,
            };
        if close_pending {
            self.schedule_in(20 * MS, SimEvent::MasterClosed { host, generation, link_no });
        } else {
            self.drop_master_link(host);
        }
    }

    fn drop_master_link(&mut self, host: usize) {
        let redis = &mut self.hosts[host].redis;
        redis.drop_link();
        let (generation, link_no) = (redis.generation, redis.link_no);
        self.log(host, || "redis loses its master link".into());
        self.schedule_in(400, SimEvent::ReplicaConnect { host, generation, link_no });
        self.notify_redis_change(host, 30 * MS);
    }

    /// Sends a replica everything that its master has by now.
    fn send_stream(&mut self, host: usize) {
        let redis = &self.hosts[host].redis;
        let ReplicaLink::Up { from: (master, master_generation) } = redis.link else { return };
        let source = &self.hosts[master].redis;
        // The master may have been replaced by another process on the same host.
        if redis.close_pending
            || self.now < redis.stream_starts_at
            || source.generation != master_generation
        {
            return;
        }
        let (generation, link_no) = (redis.generation, redis.link_no);
        let (offset, data) = (source.offset, source.data);
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::StreamData { host, generation, link_no, offset, data });
    }

    /// The master begins to send the stream to a replica that has loaded a full sync.
    pub(crate) fn start_stream(&mut self, host: usize, generation: u32, link_no: u32) {
        let redis = &self.hosts[host].redis;
        if redis.alive && (redis.generation, redis.link_no) == (generation, link_no) {
            self.send_stream(host);
        }
    }

    /// A master counts a newly attached replica for `min-replicas-to-write` at once.
    fn put_online(&mut self, host: usize, master: usize) {
        self.hosts[host].redis.acked_at = self.now;
        self.count_good_replicas(master);
    }

    fn count_good_replicas(&mut self, master: usize) {
        let from = (master, self.hosts[master].redis.generation);
        let good = |host: &&Host| {
            let redis = &host.redis;
            redis.alive
                && redis.link == ReplicaLink::Up { from }
                && self.now - redis.acked_at <= MAX_REPLICA_LAG
        };
        let good = self.hosts.iter().filter(good).count() as u32;
        self.hosts[master].redis.good_replicas = good;
    }

    /// Runs once a second: each master counts the replicas that acknowledged recently, and each
    /// replica sends `REPLCONF ACK`.
    pub(crate) fn send_replica_acks(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].redis.alive && !self.hosts[host].redis.frozen {
                self.count_good_replicas(host);
            }
        }
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let ReplicaLink::Up { from: (master, _) } = redis.link else { continue };
            if redis.alive
                && !redis.frozen
                && !redis.close_pending
                && self.net.can_reach_redis(host, master)
            {
                self.hosts[host].redis.acked_at = self.now;
            }
        }
    }

    pub fn send_stream_to_all(&mut self, master: usize) {
        let from = (master, self.hosts[master].redis.generation);
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            if redis.alive && redis.link == (ReplicaLink::Up { from }) {
                self.send_stream(host);
            }
        }
    }

    pub(crate) fn handle_stream_data(
        &mut self,
        host: usize,
        generation: u32,
        link_no: u32,
        offset: u64,
        data: Dataset,
    ) {
        let redis = &self.hosts[host].redis;
        let ReplicaLink::Up { from: (master, _) } = redis.link else { return };
        let gone = !self.hosts[master].powered;
        if gone || !redis.alive || redis.generation != generation || redis.link_no != link_no {
            return;
        }
        if redis.frozen || !self.net.can_reach_redis(host, master) {
            let source = &self.hosts[master].redis;
            let is_covered =
                redis.link.source() == Some((master, source.generation)) && source.offset > offset;
            if self.config.drops_waiting_data && is_covered && !redis.close_pending {
                return;
            }
            // TCP retransmits the data, even if the sending process has been killed.
            let retry = SimEvent::StreamData { host, generation, link_no, offset, data };
            return self.schedule_in(100 * MS, retry);
        }
        if offset > redis.offset || (offset == redis.offset && data != redis.data) {
            if self.exits_on_full_disk(host) {
                return;
            }
            self.hosts[host].redis.apply_stream(offset, data);
            self.send_stream_to_all(host);
        }
    }

    /// Runs once a second, and closes the links of replicas whose master has vanished. A replica
    /// only notices the loss when some host has the master's address again and answers with a
    /// reset.
    pub(crate) fn drop_links_to_dead_masters(&mut self) {
        for host in 0..self.hosts.len() {
            let redis = &self.hosts[host].redis;
            let ReplicaLink::Up { from: (master, generation) } = redis.link else { continue };
            let Some(upstream) = redis.upstream else { continue };
            if !redis.alive || redis.frozen {
                continue;
            }
            let upstream_host = self.host_at(upstream.ip);
            let source = &self.hosts[master].redis;
            let gone =
                !source.alive || source.generation != generation || upstream_host != Some(master);
            if gone
                && upstream_host
                    .is_some_and(|upstream_host| self.net.can_reach_redis(host, upstream_host))
            {
                self.drop_master_link(host);
            }
        }
    }

    /// How many replicas of this Redis have their link up.
    pub(crate) fn replica_count(&self, master: usize) -> u32 {
        let from = (master, self.hosts[master].redis.generation);
        let attached = self.hosts.iter().filter(|host| host.redis.alive);
        attached.filter(|host| host.redis.link == ReplicaLink::Up { from }).count() as u32
    }
}
