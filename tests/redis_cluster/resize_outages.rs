//! A resize with `appendfsync everysec`. The new owner of a batch is on disk at once, so its keys
//! must be too: a power cut must not take keys that were written long before.

use std::time::{Duration, Instant};

use hive_cluster::slots::{SLOT_COUNT, layout};
use hive_cluster::table::Table;
use hive_local::nodes::NodePart;
use hive_test_support::chaos::disk::Disk;
use hive_test_support::cluster::{
    Cluster, EVERYSEC_VOLUMES, LIMIT, VOLUMES, options_with_default_limits, variable,
    with_node_timeout,
};
use hive_test_support::namespaces::isolate;
use hive_test_support::redis_server::{info_value, send};
use hive_test_support::rng::Rng;
use hive_test_support::servers::find_server;
use hive_test_support::wait;
use redis::Connection;

const OLD_KEYS: usize = 6000;
/// A resize has about 16 batches, and up to three of them pass for each cut.
const MAX_CUTS_OF_RESIZE: u64 = 5;
/// More than the pings in the replication streams, and less than the keys of a batch.
const BATCH_BYTES: u64 = 1000;

#[derive(Clone, Copy, Debug)]
enum Moment {
    OwnerHasChanged,
    KeysArrive,
    LastOwnerHasChanged,
}

/// Three shards that are not started yet; `None` after skipping the test.
fn resizable_cluster() -> Option<Cluster> {
    let options = options_with_default_limits(&[EVERYSEC_VOLUMES])?;
    let mut cluster = Cluster::new(with_node_timeout(options, 2000));
    if !cluster.can_resize() {
        cluster.options.redis_server = find_server("valkey-9.0")?;
    }
    Some(cluster)
}

#[track_caller]
fn wait_for_appendfsync(cluster: &Cluster, nodes: &[usize], value: &str) {
    for node in nodes {
        wait::until(&format!("{} has appendfsync {value}", cluster.nodes[*node].name), || {
            cluster.setting(*node, "appendfsync").as_deref() == Some(value)
        });
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn power_cuts_in_a_resize_lose_no_old_key() {
    if !isolate() {
        return;
    }
    let Some(mut cluster) = resizable_cluster() else { return };
    let Some(mut disks) = cluster.mount_disks() else { return };
    cluster.start_until_complete();
    let keys = cluster.write_keys("old", OLD_KEYS);
    cluster.wait_until_recorded();
    cluster.add_shard(3);
    let (all, seed) = (cluster.all(), variable("HIVE_SHARDING_SEED", 0));
    for node in disks.len()..all.len() {
        disks.push(Disk::new(&cluster.volume(node)).expect("a disk"));
    }

    let (mut rng, mut cuts_left) = (Rng::new(seed), variable("HIVE_SHARDING_OUTAGES", 4));
    let cuts_of_resize = cuts_left.div_ceil(2).min(MAX_CUTS_OF_RESIZE);
    for shards in [4, 3].into_iter().cycle() {
        cluster.write_expiring_keys(120);
        cluster.set_shards(shards).expect("a file");
        cluster.start_all();
        let cuts = cuts_of_resize.min(cuts_left);
        for cut in 1..=cuts {
            let moment = match cut == cuts {
                true => Moment::LastOwnerHasChanged,
                false => rng.pick(&[Moment::OwnerHasChanged, Moment::KeysArrive]),
            };
            let placed = Watcher::connect(&cluster, shards).wait_for(moment, rng.between(0, 2));
            // The moment of the outage is a part of it.
            std::thread::sleep(Duration::from_millis(rng.pick(&[0, 0, 0, 30, 150])));
            cluster.cut_power(&disks, &all);
            println!(
                "HIVE_SHARDING_SEED={seed}, to {shards} shards: {moment:?}, at {placed} slots"
            );
            cluster.start_all();
        }
        cluster.wait_until_complete();
        cluster.assert_has(&keys);
        cuts_left -= cuts;
        if cuts_left == 0 {
            break;
        }
    }
    wait_for_appendfsync(&cluster, &all, "everysec");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn after_a_resize_each_redis_has_its_own_appendfsync_although_sidecars_have_restarted() {
    let Some(mut cluster) = resizable_cluster() else { return };
    cluster.start_until_complete();
    let first_target = cluster.nodes.len();
    cluster.add_shard(3);
    let mut all = cluster.all();
    let targets = all[first_target..].to_vec();
    let with_always = all.pop().expect("a node");
    cluster.nodes[with_always].env.push(VOLUMES.to_owned());
    cluster.set_shards(4).expect("a file");
    cluster.start_all();
    cluster.wait_for("the new shard has slots", |status| {
        status.shards.get(3).is_some_and(|shard| shard.slots > 0)
    });
    wait_for_appendfsync(&cluster, &targets, "always");

    targets.iter().for_each(|node| cluster.nodes[*node].kill(NodePart::Sidecar));
    cluster.start_until_complete();
    wait_for_appendfsync(&cluster, &all, "everysec");
    wait::holds_for("the setting of the user stays", Duration::from_secs(2), || {
        cluster.setting(with_always, "appendfsync").as_deref() == Some("always")
    });
}

/// Follows a resize at the servers themselves, because the reports of the sidecars come too late.
struct Watcher {
    shards: u16,
    /// Each node, with its shard.
    connections: Vec<(u16, Connection)>,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The slots that their wanted owner has taken.
    placed: u16,
    /// The sum of the offsets of the masters that lack slots.
    received: u64,
}

impl Watcher {
    /// Waits until all nodes are open.
    fn connect(cluster: &Cluster, shards: u16) -> Watcher {
        let connect = |node: usize| {
            let open = || cluster.login.connect(cluster.addr(node));
            (cluster.nodes[node].shard, wait::within("the node is open", LIMIT, open))
        };
        Watcher { shards, connections: cluster.all().into_iter().map(connect).collect() }
    }

    /// Lets so many batches pass first. Returns the number of slots in their place.
    fn wait_for(mut self, moment: Moment, batches: u64) -> u16 {
        let has_new_owner = |then: Progress, now: Progress| now.placed > then.placed;
        for _ in 0..batches {
            self.poll(has_new_owner);
        }
        match moment {
            Moment::OwnerHasChanged => self.poll(has_new_owner),
            Moment::KeysArrive => self.poll(|then, now| now.received > then.received + BATCH_BYTES),
            Moment::LastOwnerHasChanged => self.poll(|_, _| false),
        }
    }

    /// Also ends with the resize. The pauses of `wait` grow, and would miss a batch.
    fn poll(&mut self, is_met: impl Fn(Progress, Progress) -> bool) -> u16 {
        let (then, deadline) = (self.read(), Instant::now() + LIMIT);
        loop {
            let now = self.read();
            if is_met(then, now) || now.placed == SLOT_COUNT {
                return now.placed;
            }
            assert!(Instant::now() < deadline, "the resize stands still at {} slots", now.placed);
            std::thread::sleep(Duration::from_millis(3));
        }
    }

    fn read(&mut self) -> Progress {
        let (layout, mut progress) = (layout(self.shards), Progress::default());
        for (shard, connection) in &mut self.connections {
            let Some(wanted) = layout.get(usize::from(*shard)) else { continue };
            let mut ask = |command: &[&str]| -> String {
                redis::from_redis_value(send(connection, command).expect("a reply")).expect("text")
            };
            let info = ask(&["INFO", "replication"]);
            if info_value(&info, "role") != Some("master") {
                continue;
            }
            let own = Table::parse(&ask(&["CLUSTER", "NODES"])).expect("a table").myself.slots;
            let placed = (&own & wanted).len();
            progress.placed += placed;
            if placed < wanted.len() {
                let offset = info_value(&info, "master_repl_offset").expect("an offset");
                progress.received += offset.parse::<u64>().expect("a number");
            }
        }
        progress
    }
}
