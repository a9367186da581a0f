//! Steps with several random faults at once, which a seed determines, and the step with a large
//! data set.

use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_test_support::chaos::network::Ports;
use hive_test_support::chaos::now_us;
use hive_test_support::chaos::workload::LoadConfig;
use hive_test_support::dns::DnsFault;
use hive_test_support::rng::Rng;

use crate::pairs::operations::roll_out;
use crate::pairs::scenario::Scenario;
use crate::runner::{HiveSpec, LIGHT_LOAD, Runner};
use crate::step::{ChaosRun, RECOVERY_TIMEOUT, StepResult, lossless, may_lose_tail};

/// How long a round keeps starting new faults. It ends when the last of them has ended.
const ROUND_MS: u64 = 9_000;

/// Runs one round of random faults on a new hive.
pub fn run_random_mix(runner: &mut Runner, seed: u64) {
    let nodes = Rng::new(seed).between(3, if runner.long_run { 6 } else { 5 }) as usize;
    let spec = HiveSpec { nodes, ..HiveSpec::new(seed) };
    let step = may_lose_tail("a mix of faults", random_fault_round).slow();
    runner.run_steps(&format!("mix {seed}"), spec, &[step]);
}

/// Replaces all pods of a hive whose full syncs take a while.
pub fn run_large_data_set(runner: &mut Runner) {
    let step = lossless("rolling replacement of 200 MB", fill_and_roll).slow();
    let load_config = LoadConfig { large_value_interval: None, ..LIGHT_LOAD };
    runner.run_steps("200 MB", HiveSpec { load_config, ..HiveSpec::new(runner.seed) }, &[step]);
}

fn fill_and_roll(chaos: &mut ChaosRun) -> StepResult {
    const FILL_SCRIPT: &str = "local v = string.rep('x', 1000) for i = 1, 2000 do \
                        redis.call('SET', 'fill:' .. ARGV[1] .. ':' .. i, v) end";
    let before = chaos.wait_until_ready()?;
    let mut master = chaos.hive.redis(before.master)?;
    for part in 0..100 {
        redis::cmd("EVAL").arg(FILL_SCRIPT).arg(0).arg(part).exec(&mut master)?;
    }
    Scenario::run(chaos, None, |it| roll_out(it, false))?;
    let after = chaos.wait_until_ready()?;
    let mut master = chaos.hive.redis(after.master)?;
    let keys: u64 = redis::cmd("DBSIZE").query(&mut master)?;
    if keys > 200_000 {
        Ok(())
    } else {
        Err(format!("{keys} of more than 200000 keys are left").into())
    }
}

/// A fault that [`undo_fault`] must still end.
pub enum ActiveFault {
    Dead(u8, NodePart),
    Frozen(u8, NodePart),
    Network,
    Dns,
    Replaced,
}

/// Injects random faults for one round, at most two at a time. Faults that no hive could survive
/// are left out, because they have their own steps.
fn random_fault_round(chaos: &mut ChaosRun) -> StepResult {
    let started = now_us();
    let elapsed_ms = || (now_us() - started) / 1000;
    chaos.wait_until_ready()?;
    let mut active_faults: Vec<(usize, u64, ActiveFault)> = Vec::new();
    while elapsed_ms() < ROUND_MS || !active_faults.is_empty() {
        let elapsed = elapsed_ms();
        let (due, rest): (Vec<_>, Vec<_>) =
            active_faults.into_iter().partition(|(_, until, _)| *until <= elapsed);
        active_faults = rest;
        for (fault, _, active) in due {
            undo_fault(chaos, &active, &active_faults)?;
            chaos.end_fault(fault);
        }
        if elapsed < ROUND_MS && active_faults.len() < 2 && chaos.rng.chance(1, 2) {
            let duration_ms = chaos.rng.between(100, 4000);
            if let Some((name, host, active)) = inject_random_fault(chaos, &active_faults)? {
                let fault = chaos.start_fault(format!("{name} for {duration_ms} ms"), vec![host]);
                active_faults.push((fault, elapsed_ms() + duration_ms, active));
            }
        }
        chaos.sleep_between(100, 500);
    }
    chaos.hive.network.update(|net| net.heal())?;
    chaos.restart_all()
}

fn inject_random_fault(
    chaos: &mut ChaosRun,
    active_faults: &[(usize, u64, ActiveFault)],
) -> StepResult<Option<(String, u8, ActiveFault)>> {
    let hosts: Vec<u8> = chaos.hive.hosts();
    let is_affected = |host: &u8| {
        active_faults.iter().any(|(_, _, fault)| match fault {
            ActiveFault::Dead(node, _) | ActiveFault::Frozen(node, _) => node == host,
            _ => false,
        })
    };
    let intact: Vec<u8> = hosts.iter().copied().filter(|h| !is_affected(h)).collect();
    // Two copies must remain after this fault.
    if intact.len() < 3 {
        return Ok(None);
    }
    let host = chaos.rng.pick(&intact);
    let network_faulty = active_faults.iter().any(|(_, _, b)| matches!(b, ActiveFault::Network));
    let found = inject_node_fault(chaos, host, network_faulty)?;
    Ok(found.map(|(name, active)| (name, host, active)))
}

/// Injects a random fault into a node, and returns its name. Returns `None` if the choice is a
/// network fault while one is already active.
pub fn inject_node_fault(
    chaos: &mut ChaosRun,
    host: u8,
    network_faulty: bool,
) -> StepResult<Option<(String, ActiveFault)>> {
    let part = chaos.rng.pick(&[NodePart::Redis, NodePart::Sidecar, NodePart::Both]);
    let ports = chaos.rng.pick(&[Ports::All, Ports::Peer, Ports::Redis]);
    let others = chaos.others(host);
    let other = chaos.rng.pick(&others);
    // Kind 9 replaces a pod. A hive with `--sync-replicas` never gets it, because the new pod's
    // name would not be in `--members`.
    let kind = chaos.rng.between(0, if chaos.mode.is_durable() { 9 } else { 10 });
    let (name, active) = match kind {
        0 | 1 => {
            chaos.hive.kill(host, part)?;
            (format!("{part:?} of {host} dead"), ActiveFault::Dead(host, part))
        }
        2 | 3 => {
            chaos.hive.freeze(host, part)?;
            (format!("{part:?} of {host} frozen"), ActiveFault::Frozen(host, part))
        }
        4 if !network_faulty => {
            chaos.hive.network.update(|net| net.cut(&[host], &others, ports))?;
            (format!("{ports:?} of {host} cut"), ActiveFault::Network)
        }
        5 if !network_faulty => {
            chaos.hive.network.update(|net| net.cut_one_way(host, other, ports))?;
            (format!("{ports:?} from {host} to {other} cut"), ActiveFault::Network)
        }
        6 if !network_faulty => {
            let percent = chaos.rng.between(10, 31) as u8;
            chaos.hive.network.update(|net| {
                net.loss.insert(host, percent);
            })?;
            (format!("{percent} % of the packets of {host} lost"), ActiveFault::Network)
        }
        7 if !network_faulty => {
            chaos.hive.network.update(|net| {
                net.down.insert(host);
            })?;
            (format!("{host} unplugged"), ActiveFault::Network)
        }
        8 => {
            let slow = DnsFault::Slow(Duration::from_millis(500));
            let fault = chaos.rng.pick(&[DnsFault::ServFail, DnsFault::Drop, slow]);
            chaos.hive.dns.set_fault(fault);
            (format!("DNS {fault:?}"), ActiveFault::Dns)
        }
        9 => {
            chaos.hive.remove(host)?;
            let new = chaos.hive.add()?;
            (format!("pod {host} replaced by {new}"), ActiveFault::Replaced)
        }
        _ => return Ok(None),
    };
    Ok(Some((name, active)))
}

pub fn undo_fault(
    chaos: &mut ChaosRun,
    active: &ActiveFault,
    remaining: &[(usize, u64, ActiveFault)],
) -> StepResult {
    let result = match active {
        ActiveFault::Dead(host, part) => chaos.hive.restart(*host, *part),
        ActiveFault::Frozen(host, part) => chaos.hive.thaw(*host, *part),
        ActiveFault::Network => chaos.hive.network.update(|net| net.heal()),
        ActiveFault::Dns => {
            if !remaining.iter().any(|(_, _, b)| matches!(b, ActiveFault::Dns)) {
                chaos.hive.dns.set_fault(DnsFault::None);
            }
            Ok(())
        }
        ActiveFault::Replaced => {
            // A timeout is ignored, because other active faults may keep the hive from becoming
            // stable.
            let _ = chaos.hive.wait_until_stable(RECOVERY_TIMEOUT);
            Ok(())
        }
    };
    Ok(result?)
}
