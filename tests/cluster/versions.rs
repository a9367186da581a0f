//! Nodes of a released version and of this one form one hive. No write is lost in rollouts in both
//! directions, with switchovers, killed sidecars and killed masters in between.
//!
//! `HIVE_RELEASED_BIN` names the released program; the default is the one that `tests/released`
//! builds. `HIVE_VERSIONS_ROUNDS` is the number of upgrades, each with a downgrade (default 1).

use hive_test_support::keys::{assert_all_have_keys, write_keys};
use hive_test_support::process::exe;
use hive_test_support::writer::WriterGroup;
use redis_hive::cli::dev::nodes::NodePart;

use crate::helpers::checks::assert_failover_works;
use crate::helpers::hive::Hive;
use crate::helpers::releases::released_exe;
use crate::helpers::switchover::switch_over_to;

#[test]
fn the_released_version_and_this_one_form_one_hive() {
    let Some(released) = released_exe() else { return };
    let hive = Hive::with_options(3, |options| options.exe = released.clone());
    let Some(mut hive) = hive else { return };
    let rounds = std::env::var("HIVE_VERSIONS_ROUNDS").ok().and_then(|text| text.parse().ok());
    let mut hosts = [1, 2, 3];
    let mut keys = write_keys(&hive, 1, "kept", 500, 2);
    for program in (0..rounds.unwrap_or(1)).flat_map(|_| [exe(), released.clone()]) {
        hive.set_sidecar_exe(program);
        let new_hosts = hosts.map(|host| if host > 200 { host - 200 } else { host + 10 });
        // A master of the outgoing version dies beside nodes of both versions.
        hive.start(new_hosts[0]);
        switch_over_to(&mut hive, hosts[0]);
        keys.extend(assert_failover_works(&mut hive, &format!("mixed:{}", new_hosts[0])));
        keys.extend(roll_out(&mut hive, hosts, new_hosts));
        hosts = new_hosts;
        keys.extend(assert_failover_works(&mut hive, &format!("replaced:{}", hosts[0])));
    }
    assert_all_have_keys(&mut hive, hosts[0], &keys);
}

/// Replaces each old node by an empty new one, while clients write. The first new node runs
/// already. Returns the acknowledged keys.
fn roll_out(hive: &mut Hive, old_hosts: [u8; 3], new_hosts: [u8; 3]) -> Vec<String> {
    let name = format!("rollout:{}", new_hosts[0]);
    let writers = WriterGroup::start(hive, &name, &[old_hosts, new_hosts].concat(), 4);
    for (step, (old, new)) in old_hosts.into_iter().zip(new_hosts).enumerate() {
        if step > 0 {
            hive.start(new);
            hive.wait_until_in_sync(new);
        }
        if step == 1 {
            // The master moves from one version to the other and back.
            switch_over_to(hive, new);
            let leader = switch_over_to(hive, old).leader;
            hive.kill(leader, NodePart::Sidecar);
            hive.restart(leader, NodePart::Sidecar);
            hive.wait_until_stable();
        }
        hive.delete_pod(old);
        writers.wait_for(10);
    }
    let after = hive.wait_until_stable();
    let keys = writers.stop().acked;
    assert_all_have_keys(hive, after.leader, &keys);
    keys
}
