//! A model of one server of Redis Cluster: its table, and what it makes of the messages of the bus.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use hive_cluster::identity::{NodeId, Shard};
use hive_cluster::report::{Fsync, Link, MigrationSide, Refusal, Server};
use hive_cluster::slots::Slots;
use hive_cluster::table::{Health, Node, Role, Table};

use super::disk::{Disk, Keys};

pub const NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofState {
    Appending,
    /// After a full sync, the files have the old data until this time.
    Rewriting(Duration),
    /// Redis has discarded its keys for a full sync that has failed.
    Off,
}

pub fn unknown(id: NodeId, ip: Option<IpAddr>) -> Node {
    Node {
        id,
        ip,
        hostname: None,
        role: Role::Master,
        epoch: 0,
        slots: Slots::default(),
        health: Health::Reachable,
    }
}

pub struct Redis {
    /// Tells this process from all others.
    pub run_id: u64,
    pub keys: Keys,
    pub disk: Disk,
    pub aof: AofState,
    pub fsync: Option<Fsync>,
    /// When `everysec` syncs the AOF next.
    pub fsync_at: Duration,
    pub loaded_at: Duration,
    pub open: bool,
    pub electable: bool,
    pub offset: u64,
    promotion_offset: Option<u64>,
    /// The offset at which the last batch arrived.
    pub slots_offset: u64,
    /// The ID of the stream, and the one before the last promotion.
    pub replids: [u64; 2],
    /// The first replica makes a master begin a new stream.
    pub has_backlog: bool,
    /// The pod from which this replica copies now.
    pub source: Option<usize>,
    /// When this replica last read bytes of its master, which may have waited in its socket.
    pub read_at: Option<Duration>,
    /// When the sidecar's blocked read ends, which forbids the election.
    pub timer: Option<Duration>,
    pub is_rescued: bool,
    pub refusal: Option<Refusal>,
    /// How much later than the node timeout this node suspects another, because it pings rarely.
    pub ping_delay: Duration,
    /// It does not ping a node of which gossip has a recent pong, so it never misses that node.
    pub trusts_gossip: bool,
    pub heard: BTreeMap<NodeId, Duration>,
    /// Gossip does not bring these nodes back.
    pub forgotten: BTreeSet<NodeId>,
    /// A master that was cut off hears from the others for a while before it takes writes.
    writable_at: Duration,
    pub admitted: Vec<Shard>,
    /// The slots that this node moves, and their source and target.
    pub migration: Option<(Slots, Shard, NodeId)>,
}

impl Redis {
    /// The start script clears the addresses of all other nodes.
    pub fn start(mut disk: Disk, ip: IpAddr, loaded_at: Duration, replid: u64) -> Redis {
        disk.table.myself.ip = Some(ip);
        for node in &mut disk.table.others {
            node.ip = None;
            if node.health == Health::AddressReused {
                node.health = Health::Reachable;
            }
        }
        // A master deletes the keys that it has loaded for slots of other nodes.
        let others: Slots = disk.table.others.iter().map(|node| &node.slots).collect();
        let stays = |key: &u16| !disk.table.myself.is_master() || !others.contains(*key);
        let keys = disk.written.keys.iter().filter(stays).collect();
        Redis {
            heard: disk.table.others.iter().map(|node| (node.id, loaded_at)).collect(),
            run_id: replid,
            keys,
            disk,
            aof: AofState::Appending,
            fsync: None,
            fsync_at: loaded_at,
            loaded_at,
            open: false,
            electable: false,
            offset: 0,
            promotion_offset: None,
            slots_offset: 0,
            has_backlog: false,
            source: None,
            replids: [replid; 2],
            read_at: None,
            timer: None,
            is_rescued: false,
            refusal: None,
            ping_delay: Duration::ZERO,
            trusts_gossip: false,
            forgotten: BTreeSet::new(),
            writable_at: loaded_at + NODE_TIMEOUT,
            admitted: Vec::new(),
            migration: None,
        }
    }

    pub fn me(&self) -> &Node {
        &self.disk.table.myself
    }

    pub fn table(&self) -> &Table {
        &self.disk.table
    }

    pub fn entry(&mut self, id: NodeId) -> Option<&mut Node> {
        self.disk.table.others.iter_mut().find(|node| node.id == id)
    }

    pub fn add(&mut self, id: NodeId, ip: Option<IpAddr>, now: Duration) {
        if self.table().get(id).is_none() {
            self.disk.table.others.push(unknown(id, ip));
            self.disk.table.others.sort_by_key(|node| node.id);
            self.heard.insert(id, now);
        }
    }

    pub fn voters(&self) -> impl Iterator<Item = &Node> {
        self.table().nodes().filter(|node| node.has_slots())
    }

    pub fn cluster_ok(&self, now: Duration) -> bool {
        now >= self.writable_at && self.has_majority()
    }

    /// A node whose address was reused is never suspected, so it counts.
    fn has_majority(&self) -> bool {
        self.voters().filter(|node| node.health != Health::Silent).count()
            > self.voters().count() / 2
    }

    /// This node as its messages describe it: a replica sends its master's epoch.
    pub fn announced(&self) -> Node {
        let master = self.me().master().and_then(|id| self.table().get(id));
        Node { epoch: master.unwrap_or(self.me()).epoch, ..self.me().clone() }
    }

    /// Another node has answered at the address of `expected`. Redis credits the epochs of the pong
    /// to that entry before it compares the IDs.
    pub fn hear_stranger(&mut self, expected: NodeId, stranger: &Node, current_epoch: u64) {
        self.disk.current_epoch = self.disk.current_epoch.max(current_epoch);
        let entry = self.entry(expected).expect("an entry");
        entry.epoch = entry.epoch.max(stranger.epoch);
        entry.ip = None;
        if entry.health == Health::Reachable {
            entry.health = Health::AddressReused;
        }
    }

    /// Takes in a ping or pong, if it knows the sender.
    pub fn hear(&mut self, sender: &Node, current_epoch: u64, now: Duration) {
        let Some(entry) = self.entry(sender.id) else { return };
        (entry.ip, entry.health) = (sender.ip, Health::Reachable);
        // A master that has become a replica with a lower epoch is taken for an outdated message.
        if sender.is_master() || !entry.has_slots() || entry.epoch <= sender.epoch {
            entry.role = sender.role;
        }
        entry.epoch = entry.epoch.max(sender.epoch);
        if !entry.is_master() {
            entry.slots = Slots::default();
        }
        self.heard.insert(sender.id, now);
        self.disk.current_epoch = self.disk.current_epoch.max(current_epoch);
        if sender.is_master() {
            self.hear_claim(sender);
            let me = self.me();
            if me.is_master() && me.epoch == sender.epoch && me.id < sender.id {
                self.take(&Slots::default());
            }
        }
    }

    /// The higher epoch wins a slot. The loser deletes its keys, or follows the winner.
    pub fn hear_claim(&mut self, owner: &Node) {
        let Some(entry) = self.entry(owner.id) else { return };
        entry.epoch = entry.epoch.max(owner.epoch);
        if entry.slots == owner.slots {
            return;
        }
        let defended =
            self.table().nodes().filter(|it| it.id != owner.id && it.epoch >= owner.epoch);
        let won = &owner.slots - &defended.map(|node| &node.slots).collect();
        let my_master = self.me().master().unwrap_or(self.me().id);
        let slots_of_my_master =
            |redis: &Redis| redis.table().get(my_master).is_some_and(Node::has_slots);
        let (had_slots, lost) = (slots_of_my_master(self), &self.me().slots & &won);
        self.assign(&won, owner.id);
        self.entry(owner.id).unwrap().role = Role::Master;
        if had_slots && !slots_of_my_master(self) && owner.shard() == self.me().shard() {
            self.follow(owner.id);
        } else if !lost.is_empty() {
            self.keys = self.keys.iter().filter(|key| !lost.contains(*key)).collect();
        }
    }

    fn assign(&mut self, slots: &Slots, owner: NodeId) {
        let Table { myself, others, .. } = &mut self.disk.table;
        for node in others.iter_mut().chain([myself]) {
            node.slots = if node.id == owner { &node.slots | slots } else { &node.slots - slots };
        }
    }

    /// Takes a new epoch, and these slots.
    pub fn take(&mut self, slots: &Slots) {
        self.disk.current_epoch += 1;
        self.disk.table.myself.epoch = self.disk.current_epoch;
        self.assign(slots, self.me().id);
    }

    /// `CLUSTER BUMPEPOCH` leaves the highest epoch as it is.
    pub fn claim(&mut self, slots: &Slots) {
        if self.me().epoch > 0 && self.me().epoch == self.disk.current_epoch {
            self.assign(slots, self.me().id);
        } else {
            self.take(slots);
        }
    }

    pub fn release(&mut self, slots: &Slots) {
        self.disk.table.others.iter_mut().for_each(|node| node.slots = &node.slots - slots);
    }

    pub fn follow(&mut self, master: NodeId) {
        self.disk.table.myself.role = Role::Replica(Some(master));
        (self.source, self.migration) = (None, None);
    }

    pub fn promote(&mut self, replid: u64) {
        let master = self.me().master().and_then(|id| self.table().get(id));
        let slots = master.map(|master| master.slots.clone()).unwrap_or_default();
        self.disk.table.myself.role = Role::Master;
        (self.source, self.read_at) = (None, None);
        // Redis switches the AOF on again, and rewrites it with whatever it has.
        if self.aof == AofState::Off {
            self.aof = AofState::Rewriting(Duration::ZERO);
        }
        self.replids = [replid, self.replids[0]];
        self.promotion_offset = Some(self.offset);
        self.take(&slots);
    }

    pub fn suspect_silent_nodes(&mut self, now: Duration) {
        for node in self.disk.table.others.iter_mut().filter(|node| !node.is_suspected()) {
            if now > self.heard[&node.id] + NODE_TIMEOUT + self.ping_delay {
                node.health = Health::Silent;
            }
        }
        if self.me().is_master() && !self.has_majority() {
            self.writable_at = now + NODE_TIMEOUT;
        }
    }

    pub fn report(&self, now: Duration, starter: MigrationSide, replicas: Vec<IpAddr>) -> Server {
        let master = self.me().master().and_then(|id| self.table().get(id));
        let has_only_loaded = !self.open && !self.has_backlog;
        let is_last = |time| self.disk.written.changed_at <= time + Duration::from_secs(3);
        Server {
            open: self.open,
            table: Table { myself: self.announced(), ..self.table().clone() },
            cluster_ok: self.cluster_ok(now),
            node_timeout: NODE_TIMEOUT,
            keys: self.keys.len(),
            offset: self.offset,
            promotion_offset: self.promotion_offset,
            link: match self.read_at {
                None => Link::Never,
                Some(_) if self.source.is_some() => Link::Up(0),
                Some(at) => Link::Down((now - at).as_secs()),
            },
            electable: self.electable,
            has_timer: self.timer.is_some(),
            replid: Some(self.replids[0].to_string()),
            current_epoch: self.disk.current_epoch,
            master_ip: master.and_then(|master| master.ip),
            caught_up: None,
            record: self.disk.record.clone(),
            ends_at_record: has_only_loaded && self.disk.record_time.is_some_and(is_last),
            is_rescued: has_only_loaded && self.is_rescued,
            withheld: None,
            refusal: self.refusal,
            rewriting_aof: matches!(self.aof, AofState::Rewriting(_)),
            is_flushed: self.aof == AofState::Off,
            fsync: self.fsync,
            replica_lag: 0,
            acknowledging: Some(replicas),
            slots_offset: self.slots_offset,
            migration_starter: Some(starter),
            migrating: self.migration.is_some(),
            admitted: self.admitted.clone(),
            batches: 0,
            batch_error: None,
            data_bytes: 0,
            free_bytes: None,
            libraries: None,
            redirects: None,
            dns_may_be_stale: false,
        }
    }
}
