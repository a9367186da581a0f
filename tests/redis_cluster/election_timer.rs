//! The blocked `XREAD` behind which a replica forbids its own election after a suspension. A replica
//! without that read must not be electable.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::cluster::{Cluster, options, with_node_timeout};
use hive_test_support::redis_server::{info_value, send};
use hive_test_support::snapshots::{assert_text, without_numbers};
use hive_test_support::wait;
use redis::{Connection, FromRedisValue};

/// The regular renewal, once in a node timeout, must not be what passes these tests.
const NODE_TIMEOUT_MS: u32 = 60_000;
/// The sidecar needs less than a second. The rest is for a busy machine.
const REACTION_TIME: Duration = Duration::from_secs(2);

/// The replica of shard 0, on a connection that stays when Redis refuses new ones.
struct Replica(Connection);

impl Replica {
    fn query<T: FromRedisValue>(&mut self, command: &[&str]) -> T {
        redis::from_redis_value(send(&mut self.0, command).expect("a reply")).expect("its type")
    }

    /// The ID of the client whose read is blocked.
    fn blocked_read(&mut self) -> Option<String> {
        self.query::<String>(&["CLIENT", "LIST"]).lines().find_map(|line| {
            let field = |name| line.split(' ').find_map(|it| it.strip_prefix(name));
            let is_blocked = field("cmd=")? == "xread" && field("flags=")?.contains('b');
            field("id=").filter(|_| is_blocked).map(str::to_owned)
        })
    }

    fn is_electable(&mut self) -> bool {
        self.query::<Vec<String>>(&["CONFIG", "GET", "cluster-replica-no-failover"])[1] == "no"
    }

    /// Ends the blocked read with this command, which takes the ID of its client.
    fn end_read(&mut self, command: &[&str]) {
        wait::until("a blocked read is ended", || {
            self.blocked_read().is_some_and(|id| self.query(&[command, &[&id]].concat()))
        });
    }
}

fn cluster_and_replica() -> Option<(Cluster, Replica)> {
    let mut options = options(&[])?;
    (options.nodes_per_shard, options.addresses) = (2, 6);
    let mut cluster = Cluster::formed(with_node_timeout(options, NODE_TIMEOUT_MS));
    let node = cluster.roles(0).1[0];
    let replica = Replica(cluster.login.connect(cluster.addr(node)).expect("a connection"));
    Some((cluster, replica))
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_read_that_was_killed_or_unblocked_is_renewed_at_once() {
    let Some((_cluster, mut replica)) = cluster_and_replica() else { return };
    for command in [&["CLIENT", "KILL", "ID"][..], &["CLIENT", "UNBLOCK"]].repeat(2) {
        replica.end_read(command);
        wait::within(&format!("the read is back after {command:?}"), REACTION_TIME, || {
            replica.blocked_read().is_some() && replica.is_electable()
        });
    }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_whose_read_cannot_be_renewed_is_reported_and_only_elected_by_its_sidecar() {
    let Some((mut cluster, mut replica)) = cluster_and_replica() else { return };
    let (master, keys) = (cluster.roles(0).0, cluster.write_keys("key", 100));
    cluster.wait_until_replicated();
    wait::until("the read is blocked", || replica.blocked_read());
    replica.query::<()>(&["CONFIG", "SET", "maxclients", "1"]);
    replica.end_read(&["CLIENT", "KILL", "ID"]);

    wait::within("the election is forbidden", REACTION_TIME, || !replica.is_electable());
    wait::holds_for("the replica is not electable without a read", REACTION_TIME * 2, || {
        !replica.is_electable() || replica.blocked_read().is_some()
    });
    let status = cluster.wait_for_code(Code::ClusterReplicaUnguarded, "");
    let problem =
        status.diagnosis.iter().find(|it| it.code == Code::ClusterReplicaUnguarded.entry().id);
    assert_text("replica_at_maxclients", without_numbers(&problem.unwrap().text));

    cluster.nodes[master].kill(NodePart::Redis);
    wait::until("the replica takes over", || {
        info_value(&replica.query::<String>(&["INFO", "replication"]), "role") == Some("master")
    });
    replica.query::<()>(&["CONFIG", "SET", "maxclients", "1000"]);
    cluster.assert_has(&keys);
}
