//! Moves the master on purpose. A refusal fails the test.

use std::net::SocketAddr;

use hive_status::ReportedRole;
use hive_status::admin::AdminResponseBody;
use hive_test_support::agreement::Agreement;
use hive_test_support::http;

use crate::helpers::commands::{assert_succeeds, cli_command};
use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::problems::wait_for_status;

/// Waits until the hive is stable, and its leader knows that. The leader chooses a successor by the
/// last heartbeats, which are older than the status of each node.
#[track_caller]
pub fn wait_until_leader_has_heard_all(hive: &mut Hive) -> Agreement {
    let agreed = hive.wait_until_stable();
    for host in hive.running_hosts().into_iter().filter(|host| *host != agreed.leader) {
        let (ip, is_in_sync) = (hive.ip(host), hive.is_in_sync(host));
        wait_for_status(hive, agreed.leader, &format!("it has heard node {host}"), |status| {
            status.peers.iter().any(|peer| {
                (peer.addr.ip(), peer.epoch) == (ip.into(), Some(status.epoch))
                    && peer.reachable
                    && peer.role != Some(ReportedRole::Candidate)
                    && peer.redis.as_ref().is_some_and(|redis| redis.current) == is_in_sync
            })
        });
    }
    agreed
}

/// Requests a switchover, and returns the new stable leadership.
#[track_caller]
pub fn switch_over(hive: &mut Hive, before: Agreement) -> Agreement {
    wait_until_leader_has_heard_all(hive);
    assert_succeeds(cli_command(hive, before.leader, &["switchover"]));
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    after
}

/// Like [`switch_over`], to the node `to`. Does nothing if that node has the master.
#[track_caller]
pub fn switch_over_to(hive: &mut Hive, to: u8) -> Agreement {
    let (leader, target) = (wait_until_leader_has_heard_all(hive).leader, hive.ip(to).to_string());
    assert_succeeds(cli_command(hive, leader, &["switchover", "--to", &target]));
    let after = hive.wait_until_stable();
    assert_eq!(after.master, to);
    after
}

/// Sends a POST request to a node. Returns the status code and the body of the response.
#[track_caller]
pub fn post(addr: SocketAddr, path: &str) -> (u16, AdminResponseBody) {
    let (code, body) = http::post(addr, path, LONG_TIMEOUT).expect("the node responds with JSON");
    (code, serde_json::from_value(body).expect("the response has a verdict"))
}
