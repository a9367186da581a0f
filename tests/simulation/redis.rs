//! One Redis process: what it holds, what it says of itself, and what orders do to it.
//!
//! It knows no network and no clock: `world` and `replication` carry its messages. What it does is what
//! `replication.c` does (7.0): ids, offsets, the backlog, the cached master, `-NOMASTERLINK`.

use hive_election::{HexId, RedisAddr, RedisRole, ReplicationInfo, StoredMetadata, Version};

use crate::history::Dataset;
use crate::rng::Rng;
use crate::world::Micros;

/// Where a replica stands with its master.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ReplicaLink {
    /// Not connected.
    Down,
    /// A full file is coming in; the old data are still there.
    Transfer(FullSync),
    /// The old data are gone, the file is being loaded: goes on without the master.
    Loading(FullSync),
    /// The stream flows from this process.
    Up {
        /// Host and life of the master.
        from: (usize, u32),
    },
}

/// A full resync under way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FullSync {
    /// Host and life of the master.
    pub from: (usize, u32),
    pub replid: HexId,
    pub offset: u64,
    pub data: Dataset,
    /// When this phase began and when it ends.
    pub started_at: Micros,
    pub ends_at: Micros,
}

/// What waits inside a Redis that does not answer: executed in this order when it wakes, unless its connection was reset.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum QueuedCommand {
    /// The order number `no` of the hive of that life on this host.
    Order { host: usize, generation: u32, order_no: u32 },
    /// A standing fence.
    Fence { host: usize, generation: u32, order_no: u32 },
    /// A client's write.
    Write(ClientRequest),
}

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RequestKind {
    Write,
    /// To see the data. `known`: the newest write that any client knew of before.
    Read {
        known: Option<crate::history::WriteId>,
    },
}

/// A client's request on its way: through which hive, and by which of its routes. Whoever cuts the
/// client's connection takes the route's number away, and with it what was not executed yet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClientRequest {
    pub host: usize,
    pub generation: u32,
    pub route_no: u32,
    pub kind: RequestKind,
}

/// How a `PSYNC` is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncReply {
    /// `+CONTINUE`
    Partial,
    /// `+FULLRESYNC`
    Full,
    /// `-NOMASTERLINK` or `-LOADING`
    Refused,
}

#[derive(Clone, Debug)]
pub struct SimRedis {
    pub alive: bool,
    /// Counts the processes of this host: an event of an older one is void.
    pub generation: u32,
    pub frozen: bool,
    pub busy_until: Micros,
    pub run_id: HexId,
    /// `None`: a master.
    pub upstream: Option<RedisAddr>,
    pub replid: HexId,
    pub replid2: HexId,
    pub second_offset: u64,
    pub offset: u64,
    /// The first byte the backlog still has.
    pub backlog_start: Option<u64>,
    /// Whether it may ask its next master for a partial resync.
    pub cached_master: bool,
    pub data: Dataset,
    pub link: ReplicaLink,
    /// Grows with every change of the link: an event of an older one is void.
    pub link_no: u32,
    /// Its master closed the connection, which it cannot hear of before the path is open again.
    pub close_pending: bool,
    pub queued: Vec<QueuedCommand>,
    /// `CLIENT PAUSE ... WRITE`: until when, and what waits for its end.
    pub paused_until: Micros,
    pub paused_requests: Vec<ClientRequest>,
    /// A save began that pause: the next order ends it.
    pub paused_to_save: bool,
    /// `min-replicas-to-write`
    pub min_replicas: u32,
    /// As a master: the replicas that it counts for that.
    pub good_replicas: u32,
    /// As a replica: when its master last had an acknowledgement of it.
    pub acked_at: Micros,
    /// As a replica: from when on its master sends it the stream.
    pub stream_starts_at: Micros,
    pub version: Version,
    /// What its node lets it keep.
    pub metadata: Option<StoredMetadata>,
}

/// Bytes of the stream a backlog keeps.
pub const BACKLOG_BYTES: u64 = 1 << 20;
/// What a key of the model takes.
const KEY_BYTES: u64 = 1_000;

impl SimRedis {
    /// A process as it starts behind the boot fence.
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
            min_replicas: 0,
            good_replicas: 0,
            acked_at: 0,
            stream_starts_at: 0,
            version: Version { major: 7, minor: 0, patch: 15 },
            metadata: None,
        }
    }

    pub fn is_master(&self) -> bool {
        self.alive && self.upstream.is_none()
    }

    pub fn is_loading(&self) -> bool {
        matches!(self.link, ReplicaLink::Loading(_))
    }

    pub fn is_busy(&self, now: Micros) -> bool {
        now < self.busy_until
    }

    /// Whether its node keeps there that its copy counts for `--sync-replicas`.
    pub fn counts_for_sync(&self) -> bool {
        self.metadata.and_then(|metadata| metadata.sync).is_some_and(|sync| !sync.lost)
    }

    /// Whether a command is executed now.
    pub fn is_serving(&self, now: Micros) -> bool {
        self.alive && !self.frozen && !self.is_busy(now) && !self.is_loading()
    }

    /// ELECTION 2.2, from what the process holds.
    pub fn is_complete(&self) -> bool {
        self.alive
            && !self.is_loading()
            && (self.upstream.is_none() || self.backlog_start.is_some())
    }

    /// What `INFO` prints.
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

    /// `REPLICAOF host port`. Returns whether anything changed. Its replicas stay attached: they are
    /// fed on by whatever it replicates (6.2 and newer).
    pub fn follow(&mut self, to: RedisAddr) -> bool {
        if self.upstream == Some(to) {
            return false;
        }
        if self.upstream.is_none() {
            // It continues its own stream: the next master may know the id.
            self.cached_master = true;
            self.backlog_start = self.backlog_start.or(Some(self.offset + 1));
        }
        self.upstream = Some(to);
        self.drop_link();
        true
    }

    /// `REPLICAOF NO ONE`. Returns whether anything changed: then its replicas are cut off.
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

    /// The first replica attaches to a master without a backlog (or somebody opens one `PSYNC ? -1`):
    /// there is no valid past, so the id is made anew.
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

    /// Gives up the connection to the master; the stream can be continued where it was up.
    pub fn drop_link(&mut self) {
        if !self.is_loading() {
            self.link = ReplicaLink::Down;
        }
        self.link_no += 1;
        self.close_pending = false;
    }

    /// How this Redis answers a replica's `PSYNC`.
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

    /// `+CONTINUE`: takes over the master's id. Returns whether it changed: then its own replicas are cut off.
    pub fn continue_from(&mut self, from: (usize, u32), replid: HexId) -> bool {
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

    /// `+FULLRESYNC`: from here on no partial resync is possible, though the data are still there.
    pub fn start_transfer(&mut self, sync: FullSync) {
        self.cached_master = false;
        self.link = ReplicaLink::Transfer(sync);
    }

    /// The file is complete: the old data go.
    pub fn start_load(&mut self, sync: FullSync) {
        self.backlog_start = None;
        self.data = Dataset::EMPTY;
        self.link = ReplicaLink::Loading(sync);
    }

    /// The file is loaded. The link is up if the master is still the one it was loaded from.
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

    /// The file from its own disk is read. It brings keys, and no stream.
    pub fn finish_disk_load(&mut self, data: Dataset) {
        (self.data, self.link) = (data, ReplicaLink::Down);
    }

    /// Takes in the stream up to this point.
    pub fn apply_stream(&mut self, offset: u64, data: Dataset) {
        self.offset = offset;
        self.data = data;
        self.trim_backlog();
    }

    /// One executed write of `bytes`; they count only where a backlog is.
    pub fn advance_offset(&mut self, bytes: u64) {
        if self.backlog_start.is_some() {
            self.offset += bytes;
            self.trim_backlog();
        }
    }

    fn trim_backlog(&mut self) {
        let oldest = (self.offset + 1).saturating_sub(BACKLOG_BYTES);
        self.backlog_start = self.backlog_start.map(|first| first.max(oldest));
    }
}

/// `used_memory_dataset` of a copy.
pub fn dataset_bytes(data: Dataset) -> u64 {
    100_000 + data.keys() * KEY_BYTES
}
