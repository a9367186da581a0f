//! The mistakes and repairs of people with volumes, as operations of the table. The fault begins
//! when the volume in question returns to the hive.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::chaos::hive::ChaosHive;

use super::operations::{is_following, wait_for_all_volumes};
use super::scenario::Scenario;
use crate::step::{StepResult, wait_finally};
use crate::volumes::{self, Origin, WrongVolume};

/// One pod of the running hive starts on a wrong volume.
pub fn attach_wrong_volume(it: &mut Scenario, origin: Origin) -> StepResult {
    let host = it.chaos.rng.pick(&it.chaos.hive.hosts());
    let volume = WrongVolume::prepare(it.chaos, origin, host)?;
    it.chaos.hive.kill(host, NodePart::Both)?;
    volume.attach(it.chaos)?;
    start_pods(it, vec![host])?;
    volume.resolve(it.chaos, it.had_outage).map(drop)
}

/// One pod starts on an old snapshot, with the setting that the manual demands for that.
pub fn restore_snapshot(it: &mut Scenario) -> StepResult {
    volumes::first_snapshot(it.chaos)?;
    wait_for_all_volumes(it, true)?;
    attach_wrong_volume(it, Origin::Snapshot)?;
    it.end_operation()?;
    wait_for_all_volumes(it, false)
}

pub fn swap_volumes(it: &mut Scenario) -> StepResult {
    volumes::await_all(it.chaos)?;
    let one = it.chaos.rng.pick(&it.chaos.hive.hosts());
    let other = it.chaos.random_other(one);
    it.chaos.hive.kill_at_once(&[one, other])?;
    volumes::swap(it.chaos, one, other)?;
    start_pods(it, vec![one, other])?;
    volumes::await_all(it.chaos).map(drop)
}

/// The hive starts twice without a member. The first master returns when clients write again.
pub fn start_without_twice(it: &mut Scenario) -> StepResult {
    volumes::await_all(it.chaos)?;
    let hosts = it.chaos.hive.hosts();
    it.chaos.hive.switch_off(&hosts)?;
    let first_missing = it.chaos.rng.pick(&hosts);
    let missing = volumes::start_without_twice(it.chaos, first_missing)?;
    let present = it.chaos.others(missing);
    volumes::await_writes(it.chaos, &present)?;
    start_pods(it, vec![missing])?;
    if it.had_outage {
        volumes::await_return(it.chaos, missing).map(drop)
    } else {
        volumes::await_all(it.chaos).map(drop)
    }
}

fn start_pods(it: &mut Scenario, hosts: Vec<u8>) -> StepResult {
    hosts.iter().try_for_each(|host| it.chaos.hive.restart(*host, NodePart::Both))?;
    it.replaced_pods = hosts;
    it.chaos.sleep_between(0, 1000);
    it.arm(Duration::ZERO);
    it.finish_fault()?;
    it.replaced_pods.clear();
    Ok(())
}

/// A standby site has an outage, and a person starts it without a member. It must stay closed and
/// follow the first site, also when the member is back.
pub fn restart_standby_site(it: &mut Scenario, site: &mut ChaosHive) -> StepResult {
    let hosts = site.hosts();
    let importer = |host: &u8| site.status(*host).is_some_and(|it| it["redis"]["imports"] == true);
    let missing = match hosts.iter().copied().find(importer) {
        Some(importer) if it.chaos.rng.chance(1, 2) => importer,
        _ => it.chaos.rng.pick(&hosts),
    };
    site.switch_off(&hosts)?;
    let present: Vec<u8> = hosts.iter().copied().filter(|host| *host != missing).collect();
    present.iter().try_for_each(|host| site.restart(*host, NodePart::Both))?;
    let name = format!("n{missing}");
    wait_finally("the standby site starts without a member", || {
        let asked = it.chaos.rng.pick(&present);
        volumes::run_command(it.chaos, asked, &["start-without", &name])
    })?;
    let mut await_following = |site: &ChaosHive, hosts: &[u8]| -> StepResult {
        let open_node = it.wait("the standby site follows again", |_| {
            let open_node = hosts.iter().copied().find(|host| site.check_write(*host).is_ok());
            (open_node.is_some() || is_following(site, hosts)).then_some(open_node)
        })?;
        let report = |host| format!("TWO SITES: {host} of the standby site accepts writes").into();
        open_node.map(report).map_or(Ok(()), Err)
    };
    await_following(site, &present)?;
    site.restart(missing, NodePart::Both)?;
    await_following(site, &hosts)
}
