//! The problems that a cluster reports.

use hive_status::problem::Code;

use crate::harness::{Cluster, VOLUMES, options};

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_setting_that_loses_writes_is_a_problem() {
    let Some(options) = options(&[VOLUMES]) else { return };
    let mut cluster = Cluster::formed(options);
    cluster.query::<()>(0, &["CONFIG", "SET", "appendfsync", "no"]).unwrap();
    cluster.wait_for_code(Code::UnsafeSetting, "shard0-0: Redis has `appendfsync no`");
}
