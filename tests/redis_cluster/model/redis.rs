//! A model of one server of Redis Cluster: its table, and what it makes of the messages of the bus.
//! A key is the number of its slot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hive_cluster::identity::{NodeId, Shard};
use hive_cluster::report::{Link, MigrationSide, Server};
use hive_cluster::slots::Slots;
use hive_cluster::table::{Health, Node, Role, Table};

pub const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a volume keeps: `nodes.conf` and the AOF.
#[derive(Clone)]
pub struct Disk {
    pub table: Table,
    pub current_epoch: u64,
    pub keys: Rc<BTreeSet<u16>>,
}

impl Disk {
    pub fn new(id: NodeId) -> Disk {
        Disk {
            table: Table { myself: unknown(id, None), others: vec![] },
            current_epoch: 0,
            keys: Rc::default(),
        }
    }
}

fn unknown(id: NodeId, ip: Option<IpAddr>) -> Node {
    Node {
        id,
        ip,
        role: Role::Master,
        epoch: 0,
        slots: Slots::default(),
        health: Health::Reachable,
    }
}

pub struct Redis {
    pub disk: Disk,
    pub loaded_at: Duration,
    pub open: bool,
    pub electable: bool,
    pub offset: u64,
    pub linked: bool,
    /// When this replica last heard from its master.
    pub synced_at: Option<Duration>,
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
    pub fn start(mut disk: Disk, ip: IpAddr, loaded_at: Duration) -> Redis {
        disk.table.myself.ip = Some(ip);
        Redis {
            heard: disk.table.others.iter().map(|node| (node.id, loaded_at)).collect(),
            disk,
            loaded_at,
            open: false,
            electable: false,
            offset: 0,
            linked: false,
            synced_at: None,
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

    fn has_majority(&self) -> bool {
        self.voters().filter(|node| !node.is_suspected()).count() > self.voters().count() / 2
    }

    /// Takes in a ping or pong, if it knows the sender.
    pub fn hear(&mut self, sender: &Node, current_epoch: u64, now: Duration) {
        let Some(entry) = self.entry(sender.id) else { return };
        (entry.ip, entry.health, entry.role) = (sender.ip, Health::Reachable, sender.role);
        if !sender.is_master() {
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
            Rc::make_mut(&mut self.disk.keys).retain(|key| !lost.contains(*key));
        }
    }

    fn assign(&mut self, slots: &Slots, owner: NodeId) {
        let Table { myself, others } = &mut self.disk.table;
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

    pub fn follow(&mut self, master: NodeId) {
        self.disk.table.myself.role = Role::Replica(Some(master));
        (self.linked, self.migration) = (false, None);
    }

    pub fn promote(&mut self) {
        let master = self.me().master().and_then(|id| self.table().get(id));
        let slots = master.map(|master| master.slots.clone()).unwrap_or_default();
        self.disk.table.myself.role = Role::Master;
        (self.linked, self.synced_at) = (false, None);
        self.take(&slots);
    }

    pub fn suspect_silent_nodes(&mut self, now: Duration) {
        for node in self.disk.table.others.iter_mut().filter(|node| !node.is_suspected()) {
            if now > self.heard[&node.id] + NODE_TIMEOUT {
                node.health = Health::Silent;
            }
        }
        if self.me().is_master() && !self.has_majority() {
            self.writable_at = now + NODE_TIMEOUT;
        }
    }

    pub fn report(&self, now: Duration, starter: MigrationSide) -> Server {
        Server {
            open: self.open,
            table: self.table().clone(),
            cluster_ok: self.cluster_ok(now),
            node_timeout: NODE_TIMEOUT,
            keys: self.disk.keys.len() as u64,
            offset: self.offset,
            link: match self.synced_at {
                None => Link::Never,
                Some(_) if self.linked => Link::Up(0),
                Some(at) => Link::Down((now - at).as_secs()),
            },
            electable: self.electable,
            rewriting_aof: false,
            replica_lag: 0,
            slots_offset: 0,
            migration_starter: Some(starter),
            migrating: self.migration.is_some(),
            admitted: self.admitted.clone(),
        }
    }
}
