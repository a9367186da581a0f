//! The stream user of a master, and the login of its replica.

use std::path::Path;

use hive_election::{RedisOrder, ReplId, RunId};
use hive_redis::client::RedisAccess;
use hive_test_support::markdown::documented_acl_rules;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::wait;

use crate::harness::{Driver, PASSWORD, login};

struct Node {
    server: RedisServer,
    driver: Driver,
    run_id: RunId,
}

impl Node {
    /// With `rules`, the hive has a user with a password, and with these changes to its rights.
    async fn start(binary: &Path, rules: Option<&[&str]>) -> Node {
        let server = RedisServer::fenced(binary);
        let access = rules.map_or_else(RedisAccess::none, |rules| {
            let user = ["ACL", "SETUSER", "hive", "on", &format!(">{PASSWORD}")];
            server.query(&[&user[..], &documented_acl_rules(), rules].concat());
            login(Some("hive"), PASSWORD)
        });
        let mut driver = Driver::with_access(server.addr, access);
        Node { run_id: driver.expect_run().await, server, driver }
    }

    async fn order(&mut self, order: RedisOrder) {
        self.driver.order(self.run_id, order).await.expect("Redis executes the order");
    }

    async fn follow(&mut self, master: &Node) {
        self.driver.watch(&master.server).await;
        self.driver.redis.approve_stream(self.run_id, Some(master.stream()));
        self.order(RedisOrder::Follow(master.server.addr)).await;
        self.expect_link().await;
    }

    async fn expect_link(&self) {
        wait::until_async("the link is up", async || self.server.replication_info().link_up).await;
    }

    async fn expect_login(&self, user: &str) {
        wait::until_async(user, async || self.server.config_get("masteruser") == user).await;
    }

    fn stream(&self) -> ReplId {
        self.server.replication_info().replid
    }

    fn stream_users(&self) -> Vec<String> {
        let users = redis::from_redis_value::<Vec<String>>(self.server.query(&["ACL", "USERS"]));
        users.expect("names").into_iter().filter(|it| it.starts_with("redis-hive-stream")).collect()
    }
}

/// A master with one key, and its replica.
async fn pair(binary: &Path, rules: Option<&[&str]>) -> (Node, Node) {
    let (mut master, mut replica) =
        (Node::start(binary, rules).await, Node::start(binary, rules).await);
    master.driver.promote_empty(master.run_id).await;
    master.server.query(&["SET", "key", "value"]);
    replica.follow(&master).await;
    (master, replica)
}

#[tokio::test]
async fn a_replica_without_a_sidecar_does_not_copy_another_server_at_the_address_of_its_master() {
    for (name, binary) in tested_servers() {
        for rules in [None, Some(&[][..])] {
            let (mut master, replica) = pair(&binary, rules).await;
            drop((master.driver, replica.driver));
            master.server.restart();
            master.server.query(&["ACL", "SETUSER", "hive", "on", "nopass", "+@all"]);
            master.server.query(&["REPLICAOF", "NO", "ONE"]);
            wait::until(&format!("{name} refuses the replica"), || {
                format!("{:?}", master.server.query(&["ACL", "LOG"])).contains("redis-hive-stream")
            });
            assert_eq!(master.server.info_field("sync_full"), "0", "{name}");
            assert_eq!(replica.server.replication_info().keys, 1, "{name}");
        }
    }
}

#[tokio::test]
async fn the_stream_user_moves_with_the_master_and_the_resync_stays_partial() {
    for (name, binary) in tested_servers() {
        let (mut old, mut new) = pair(&binary, None).await;
        old.order(RedisOrder::Detach).await;
        assert_eq!(old.stream_users(), [new.server.config_get("masteruser")], "{name}");
        let offset = |node: &Node| node.server.replication_info().offset;
        wait::until_async("the last bytes arrive", async || offset(&new) == offset(&old)).await;
        new.order(RedisOrder::Promote { was_empty: false }).await;
        assert_eq!(new.stream_users(), [format!("redis-hive-stream-{}", new.stream())], "{name}");
        old.follow(&new).await;
        assert_eq!(new.stream_users(), [old.server.config_get("masteruser")], "{name}");
        assert_eq!(old.stream_users(), [""; 0], "{name}");
        assert_eq!(new.server.info_field("sync_full"), "0", "{name}");
    }
}

#[tokio::test]
async fn the_stream_user_has_the_passwords_of_the_hive_and_returns_when_it_is_deleted() {
    let Some(binary) = find_redis() else { return };
    let (master, replica) = pair(&binary, Some(&[])).await;
    let user = replica.server.config_get("masteruser");
    let mut client = master.server.client();
    let mut accepts = |password| send(&mut client, &["AUTH", &user, password]).is_ok();
    assert!(accepts(PASSWORD) && !accepts("new"));
    for (rule, is_accepted) in [(">new", true), ("<new", false)] {
        master.server.query(&["ACL", "SETUSER", "hive", rule]);
        wait::until_async(rule, async || accepts("new") == is_accepted).await;
    }
    assert!(send(&mut client, &["GET", "key"]).is_err());
    assert_eq!(master.server.info_field("sync_partial_ok"), "0", "the link was closed");

    master.server.query(&["ACL", "DELUSER", &user]);
    wait::until_async("the link and the user are back", async || {
        master.server.info_field("sync_partial_ok") == "1" && master.stream_users() == [&*user]
    })
    .await;
    replica.expect_login(&user).await;
}

#[tokio::test]
async fn a_hive_that_lacks_one_of_the_rights_replicates_with_the_plain_login() {
    let Some(binary) = find_redis() else { return };
    for rule in ["-acl|users", "-acl|list", "-acl|setuser", "-acl|deluser"] {
        let (master, replica) = pair(&binary, Some(&[rule])).await;
        assert_eq!(replica.server.config_get("masteruser"), "hive", "{rule}");
        let status = master.driver.status();
        assert!(status.problems.is_empty() && status.warnings.is_empty(), "{rule}: {status:?}");
    }
}

#[tokio::test]
async fn a_replica_can_follow_any_master_during_a_pause_and_after_a_clean_exit() {
    let Some(binary) = find_redis() else { return };
    let (master, replica) = pair(&binary, None).await;
    replica.driver.redis.approve_stream(replica.run_id, None);
    replica.expect_login("default").await;
    replica.driver.redis.approve_stream(replica.run_id, Some(master.stream()));
    replica.expect_login(&master.stream_users()[0]).await;
    replica.driver.redis.prepare_for_older_sidecar().await;
    drop(replica.driver);
    replica.server.follow(&RedisServer::master(&binary));
}
