//! A resize and a total outage, with two sizes of data.
//!
//! Each round fills a new cluster of three shards with values of 10 kB that do not compress, with
//! `appendfsync always`. Then the changes follow each other while a client writes every 10 ms. Each
//! begins when no AOF is being rewritten. The client follows redirects, but repeats no write, so
//! it counts an error for each attempt during an outage. All keys are read after each change.
//!
//! A resize ends when the status shows all slots in their place, which is noticed up to a second
//! late. In the total outage all processes get `SIGKILL`, and start again at once at new addresses.
//! Their files stay in the page cache. A node is ready again after its full sync.

use std::time::Instant;

use hive_cluster::slots::{layout, slot_of};
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, key_of};
use hive_test_support::rng::Rng;
use hive_test_support::wait;

use crate::support::table::Table;
use crate::{add_pairs, options, wait_until_ready};

const VALUE_BYTES: usize = 10_000;
/// The keys of one pipeline or command.
const BATCH_KEYS: usize = 200;

/// Makes a change, and returns when the time of its row ends.
type Change = fn(&mut Cluster);

const CHANGES: [(&str, Change); 3] = [
    ("3 to 4 shards", Cluster::grow_to_four),
    ("4 to 3 shards", shrink),
    ("total outage, until writes resume", total_outage),
];

struct Outcome {
    seconds: f64,
    seconds_until_ready: f64,
    errors: usize,
    lost_keys: usize,
}

fn shrink(cluster: &mut Cluster) {
    cluster.set_shards(3).expect("a file");
    cluster.wait_until_complete();
}

fn total_outage(cluster: &mut Cluster) {
    let all = cluster.all();
    cluster.kill(&all);
    all.into_iter().for_each(|node| cluster.move_to_new_address(node));
    cluster.start_all();
    let mut client = cluster.client();
    for key in (0..3).map(|shard| key_of(shard, 3, "probe")) {
        wait::within("the shard takes writes", LIMIT, || client.set(&key));
    }
}

/// Sends a command for each key to its master, in pipelines, and returns the sum of the replies.
fn for_each_key(
    cluster: &mut Cluster,
    shards: u16,
    keys: &[String],
    command: &str,
    value: &[&[u8]],
) -> usize {
    let mut sum = 0;
    for (shard, slots) in (0..).zip(layout(shards)) {
        let master = cluster.roles(shard).0;
        let mut redis = cluster.login.connect(cluster.addr(master)).expect("a connection");
        redis.set_read_timeout(Some(LIMIT)).expect("a socket");
        let keys: Vec<_> = keys.iter().filter(|key| slots.contains(slot_of(key))).collect();
        for batch in keys.chunks(BATCH_KEYS) {
            let mut pipeline = redis::pipe();
            batch.iter().for_each(|key| _ = pipeline.cmd(command).arg(key).arg(value));
            sum += pipeline.query::<Vec<usize>>(&mut redis).expect("replies").iter().sum::<usize>();
        }
    }
    sum
}

fn wait_for_rewrites(cluster: &Cluster) {
    for node in cluster.all() {
        wait::within("the rewrite of the AOF ends", LIMIT, || {
            let info = cluster.query::<String>(node, &["INFO", "persistence"]);
            let wanted = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
            info.is_ok_and(|info| wanted.iter().all(|line| info.contains(line)))
        });
    }
}

fn round(megabytes: usize) -> [Outcome; CHANGES.len()] {
    let mut cluster = Cluster::formed(options(&[VOLUMES]));
    let mut rng = Rng::new(1);
    let value: Vec<u8> = (0..VALUE_BYTES).map(|_| rng.next_u64() as u8).collect();
    let count = megabytes * 1_000_000 / VALUE_BYTES;
    let keys: Vec<String> = (0..count).map(|number| format!("large{number}")).collect();
    assert_eq!(for_each_key(&mut cluster, 3, &keys, "SETNX", &[&value]), count);
    CHANGES.map(|(label, change)| {
        cluster.wait_until_replicated();
        wait_for_rewrites(&cluster);
        let (writer, started) = (cluster.start_writer(label), Instant::now());
        change(&mut cluster);
        let (seconds, written) = (started.elapsed().as_secs_f64(), writer.stop());
        wait_until_ready(&cluster);
        let seconds_until_ready = started.elapsed().as_secs_f64();
        let shards = cluster.wait_until_complete().wanted_shards;
        let found = for_each_key(&mut cluster, shards, &keys, "EXISTS", &[]);
        let lost_keys = count - found + cluster.missing(&written.acked).len();
        if shards == 3 {
            cluster.remove_fourth_shard();
        }
        Outcome { seconds, seconds_until_ready, errors: written.errors.len(), lost_keys }
    })
}

pub fn run(rounds: usize, megabytes: usize) {
    let sizes = [megabytes / 10, megabytes];
    let results: Vec<_> = (0..rounds).map(|_| sizes.map(round)).collect();
    let (mut table, columns) = (Table::new("change"), sizes.map(|it| format!("{it} MB, s")));
    let add_times = |table: &mut Table, label, row: usize, time: fn(&Outcome) -> f64| {
        let times = results.iter().map(|pair| pair.each_ref().map(|it| time(&it[row])));
        let [small, large] = add_pairs(table, label, [&columns[0], &columns[1]], times);
        table.add(label, "ratio", large / small);
    };
    for (row, (label, _)) in CHANGES.into_iter().enumerate() {
        add_times(&mut table, label, row, |it| it.seconds);
        for round in results.iter().flatten() {
            table.count(label, "errors", round[row].errors);
            table.count(label, "keys lost", round[row].lost_keys);
        }
    }
    let label = "total outage, until all nodes are ready";
    add_times(&mut table, label, CHANGES.len() - 1, |it| it.seconds_until_ready);
    table.print();
}
