//! Steps with partitions, packet loss, delay, and a DNS that is wrong, slow or silent.

use std::ffi::OsString;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_local::process::ChildProcess;
use hive_test_support::chaos::hive::launch;
use hive_test_support::chaos::network::{Ports, nft};
use hive_test_support::chaos::workload::writer_uses_shared_pool;
use hive_test_support::chaos::{network, now_us, too_late};
use hive_test_support::dns::DnsFault;
use hive_test_support::wait;

use crate::step::{
    ChaosRun, ChaosStep, RECOVERY_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepResult, lossless,
    may_lose_tail,
};

/// The hive waits 5 s before it replaces a master that no replica reaches. The other 2 s are for
/// the change of master.
const UNREACHABLE_MASTER_TIMEOUT: Duration = Duration::from_secs(7);

pub const NETWORK_STEPS: [ChaosStep; 10] = [
    may_lose_tail("the leader is cut off", isolate_leader),
    may_lose_tail("packets from the leader are dropped", |chaos| cut_leader_one_way(chaos, true)),
    lossless("the peer port of the leader is cut", block_leader_peer_port),
    may_lose_tail("the Redis port of the leader is cut", block_leader_redis_port),
    may_lose_tail("the leader is unplugged and plugged in again", unplug_leader),
    may_lose_tail("10 to 30 % of the leader's packets are lost", drop_leader_packets),
    lossless("50 ms of delay on the way to the leader", delay_leader_traffic),
    may_lose_tail("DNS is silent while the leader's Redis dies", dns_silent),
    lossless("DNS is slow while a follower is replaced", dns_slow),
    lossless("DNS is stale and lists dead addresses", dns_stale).slow(),
];

/// The steps that only long runs add.
pub const LONG_NETWORK_STEPS: [ChaosStep; 5] = [
    may_lose_tail("a follower is cut off", isolate_follower),
    may_lose_tail("packets to the leader are dropped", |chaos| cut_leader_one_way(chaos, false)),
    lossless("the peer port between two followers is cut", block_follower_peer_port),
    lossless("the Redis port of a follower is cut", block_follower_redis_port),
    lossless("DNS is down while a follower's sidecar restarts", dns_down),
];

/// Cuts `one` off from the `others` for at least `ms` milliseconds.
fn partition_for(
    chaos: &mut ChaosRun,
    one: u8,
    others: &[u8],
    ports: Ports,
    ms: u64,
) -> StepResult {
    chaos.hive.network.update(|net| net.cut(&[one], others, ports))?;
    chaos.sleep_between(ms, ms + 500);
    Ok(chaos.hive.network.update(|net| net.heal())?)
}

fn isolate_leader(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.leader);
    let start = now_us();
    partition_for(chaos, before.leader, &others, Ports::All, 2000)?;
    // Without a quorum both sides accept writes. If the history does not show two masters, the
    // check that finds them is broken. The shared pool mode is exempt: there only every second
    // writer records which master executed its writes, and all of these writers may be on one side.
    if chaos.load.history.overlapping_masters(start, false).is_empty()
        && !writer_uses_shared_pool(1)
    {
        return Err(too_late("the history does not show the two masters").into());
    }
    Ok(())
}

fn isolate_follower(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    let others = chaos.others(host);
    partition_for(chaos, host, &others, Ports::All, 2000)
}

pub fn cut_leader_one_way(chaos: &mut ChaosRun, outbound: bool) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.leader);
    chaos.sleep_between(0, 400);
    chaos.hive.network.update(|net| {
        for other in others {
            let (from, to) = if outbound { (before.leader, other) } else { (other, before.leader) };
            net.cut_one_way(from, to, Ports::All);
        }
    })?;
    chaos.sleep_between(2000, 2500);
    Ok(chaos.hive.network.update(|net| net.heal())?)
}

fn block_leader_peer_port(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.leader);
    partition_for(chaos, before.leader, &others, Ports::Peer, 2000)?;
    chaos.expect_same_master(before)
}

fn block_follower_peer_port(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.leader);
    if let [one, rest @ ..] = &others[..] {
        partition_for(chaos, *one, rest, Ports::Peer, 2000)?;
    }
    chaos.expect_unchanged(before)
}

/// No other node reaches the master's Redis. A reachable Redis must become the master while the
/// fault lasts.
fn block_leader_redis_port(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.leader);
    chaos.hive.network.update(|net| {
        for other in others {
            net.cut_one_way(other, before.leader, Ports::RedisInbound);
        }
    })?;
    let old_master = format!("{}:", network::node_ip(before.master));
    let moved = wait::try_within("a reachable master", UNREACHABLE_MASTER_TIMEOUT, || {
        let status = chaos.hive.status(before.leader);
        status.is_some_and(|s| s["master"].as_str().is_some_and(|m| !m.starts_with(&old_master)))
    });
    chaos.hive.network.update(|net| net.heal())?;
    Ok(moved?)
}

fn block_follower_redis_port(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    let others = chaos.others(host);
    partition_for(chaos, host, &others, Ports::Redis, 2500)?;
    chaos.expect_same_master(before)
}

fn unplug_leader(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.network.update(|net| {
        net.down.insert(before.leader);
    })?;
    chaos.sleep_between(2000, 2500);
    Ok(chaos.hive.network.update(|net| net.heal())?)
}

fn drop_leader_packets(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let percent = chaos.rng.between(10, 31) as u8;
    chaos.hive.network.update(|net| {
        net.loss.insert(before.leader, percent);
    })?;
    chaos.sleep_between(3000, 4000);
    Ok(chaos.hive.network.update(|net| net.heal())?)
}

/// Redirects new connections to a node's peer port and Redis through a relay that delays them.
fn start_delay_relay(chaos: &mut ChaosRun, host: u8, ms: u64) -> StepResult<ChildProcess> {
    let exe = std::env::current_exe()?;
    let args: Vec<OsString> = ["--relay", &ms.to_string(), &network::node_ip(host).to_string()]
        .map(OsString::from)
        .into();
    let log = chaos.hive.dir().join("relay.log");
    let relay = launch(host, &exe, args, log)?;
    nft(&format!("n{host}"), &crate::delay_relay::redirect_rules())?;
    Ok(relay)
}

/// Ends the relay, which closes the connections through it.
fn stop_delay_relay(host: u8, relay: ChildProcess) -> StepResult {
    nft(&format!("n{host}"), "delete table ip chaos")?;
    drop(relay);
    Ok(())
}

fn delay_leader_traffic(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = before.leader;
    let relay = start_delay_relay(chaos, host, 50)?;
    // The relay gets only new connections, so the followers' sidecars are restarted.
    for other in chaos.others(host) {
        chaos.hive.kill(other, NodePart::Sidecar)?;
        chaos.hive.restart(other, NodePart::Sidecar)?;
    }
    chaos.sleep_between(500, 500);
    chaos.hive.wait_until_stable(RECOVERY_TIMEOUT)?;
    chaos.sleep_between(1500, 2000);
    let during = chaos.hive.wait_until_stable(RECOVERY_TIMEOUT)?.0;
    stop_delay_relay(host, relay)?;
    if during.master == before.master {
        Ok(())
    } else {
        Err(too_late("a delay moved the master").into())
    }
}

fn dns_down(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.dns.set_fault(DnsFault::ServFail);
    let host = chaos.random_other(before.leader);
    chaos.hive.kill(host, NodePart::Sidecar)?;
    chaos.hive.restart(host, NodePart::Sidecar)?;
    chaos.sleep_between(1500, 2000);
    chaos.hive.dns.set_fault(DnsFault::None);
    Ok(())
}

fn dns_silent(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.dns.set_fault(DnsFault::Drop);
    chaos.sleep_between(500, 1000);
    chaos.hive.kill(before.master, NodePart::Redis)?;
    chaos.hive.restart(before.master, NodePart::Redis)?;
    let converged = chaos.hive.wait_until_stable(RECOVERY_TIMEOUT);
    chaos.hive.dns.set_fault(DnsFault::None);
    converged?;
    Ok(())
}

fn dns_slow(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    chaos.hive.dns.set_fault(DnsFault::Slow(Duration::from_millis(800)));
    let host = chaos.random_other(before.leader);
    chaos.hive.remove(host)?;
    chaos.hive.add()?;
    chaos.sleep_between(1000, 1500);
    let converged = chaos.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT);
    chaos.hive.dns.set_fault(DnsFault::None);
    converged?;
    Ok(())
}

/// For a while DNS does not list a new pod, but still lists a deleted one and an address that never
/// had a pod.
fn dns_stale(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.leader);
    chaos.hive.remove(host)?;
    chaos.hive.dns.list(network::node_ip(host));
    chaos.hive.dns.list(network::node_ip(249));
    let new = chaos.hive.add()?;
    chaos.hive.dns.unlist(network::node_ip(new));
    let stale = if chaos.long_run { 30_000 } else { 3_000 };
    chaos.sleep_between(stale, stale);
    chaos.hive.dns.list(network::node_ip(new));
    chaos.hive.dns.unlist(network::node_ip(host));
    let converged = chaos.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT);
    chaos.hive.dns.unlist(network::node_ip(249));
    converged?;
    Ok(())
}
