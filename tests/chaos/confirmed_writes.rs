//! A write that a replica has confirmed (`WAIT 1`) must survive while only one node is missing at a
//! time, even if an old master returns with a longer replication stream or with more data.

use std::net::SocketAddr;
use std::time::Duration;

use hive_local::nodes::{NodePart, PROXY_PORT};
use hive_test_support::chaos::network::Ports;
use hive_test_support::chaos::{network, too_late};
use hive_test_support::client::connect_with_timeout;
use hive_test_support::redis_server::info_value;
use hive_test_support::wait;
use redis::Connection;

use crate::pairs::scenario::Scenario;
use crate::quorum::QUORUM_ARGS;
use crate::runner::{HiveSpec, Runner, SLOW_LOAD};
use crate::step::{
    ChaosRun, ChaosStep, RECOVERY_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepResult, may_lose_tail,
};

/// The old master accepts this much while it is cut off, which is more than the clients write to
/// the new master.
const ISOLATED_WRITES_MIB: usize = 4;
const CONFIRMED_WRITES: u32 = 200;
/// The new master pauses for this long after each key of a full sync, so that it dies before the
/// sync is complete.
const KEY_SAVE_DELAY_US: u32 = 50_000;

const CONFIRMED_WRITE_STEPS: [ChaosStep; 3] = [
    may_lose_tail(
        "a master that was cut off returns with more bytes, and its successor dies",
        old_master_returns_with_more_bytes,
    )
    .slow(),
    may_lose_tail(
        "a follower starts empty while it is cut off, and returns with more data",
        lone_lineage_returns_with_more_data,
    )
    .slow(),
    // This step takes a right away for good, so it comes last.
    may_lose_tail(
        "sidecars without CONFIG SET restart while the old master is cut off",
        sidecars_forget_the_lineage,
    )
    .slow(),
];

/// The load has no large values. They would give the new master more bytes than the old one, and
/// the steps need the opposite.
pub fn run_confirmed_writes(runner: &mut Runner) {
    let spec = HiveSpec { load_config: SLOW_LOAD, ..HiveSpec::new(runner.seed) };
    let args = &["--bootstrap-timeout=1s"];
    runner.run_steps("confirmed writes", HiveSpec { args, ..spec }, &CONFIRMED_WRITE_STEPS);
    let spec = HiveSpec { args: QUORUM_ARGS, ..spec };
    runner.run_steps("confirmed writes, quorum 2 of 3", spec, &CONFIRMED_WRITE_STEPS[..1]);
}

fn old_master_returns_with_more_bytes(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.master);
    chaos.hive.network.update(|net| net.cut(&[before.master], &others, Ports::All))?;
    let alone = write_while_isolated(before.master);
    let leader = wait_for_successor(chaos, &others)?;
    let mut master = chaos.hive.redis(leader)?;
    let (long, short) =
        (replication_offset(chaos, before.master)?, replication_offset(chaos, leader)?);
    if long <= short {
        // With a quorum, the writes must come before the lease ends.
        let sizes = format!("{long} bytes after {alone} writes, the new one {short}");
        return Err(too_late(format!("the old master has {sizes}")).into());
    }
    write_confirmed(&mut master)?;
    let slow = ("SET", "rdb-key-save-delay", KEY_SAVE_DELAY_US);
    redis::cmd("CONFIG").arg(slow).exec(&mut master)?;
    chaos.hive.network.update(|net| net.heal())?;
    chaos.sleep_between(150, 500);
    chaos.hive.kill(leader, NodePart::Both)?;
    let result = expect_confirmed_writes(chaos);
    chaos.hive.restart(leader, NodePart::Both)?;
    result
}

/// The empty node hears no other one, so it begins a data set of its own.
fn lone_lineage_returns_with_more_data(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let host = chaos.random_other(before.master);
    write_confirmed(&mut chaos.hive.redis(before.master)?)?;
    let others = chaos.others(host);
    chaos.hive.network.update(|net| net.cut(&[host], &others, Ports::All))?;
    chaos.hive.kill(host, NodePart::Both)?;
    chaos.hive.restart(host, NodePart::Both)?;
    let written = wait::try_within("the lone node accepts writes", SLOW_RECOVERY_TIMEOUT, || {
        write_while_isolated(host) == ISOLATED_WRITES_MIB
    });
    let filler = ("POPULATE", 30_000, "alone");
    redis::cmd("DEBUG").arg(filler).exec(&mut chaos.hive.redis(host)?)?;
    // The sidecar must have read the new size of its data.
    chaos.sleep_between(500, 500);
    chaos.hive.network.update(|net| net.heal())?;
    written?;
    expect_confirmed_writes(chaos)
}

/// The sidecars cannot store their lineage in Redis. After their restart, only a replication id
/// shows that their data and the old master's were one.
fn sidecars_forget_the_lineage(chaos: &mut ChaosRun) -> StepResult {
    chaos.wait_until_ready()?;
    for host in chaos.hive.hosts() {
        let mut server = chaos.hive.redis(host)?;
        // Redis 6.2 has only the second of these settings.
        for setting in ["cluster-announce-hostname", "cluster-announce-ip"] {
            let _ = redis::cmd("CONFIG").arg(("SET", setting, "")).exec(&mut server);
        }
        // A sidecar that never had this right has not set the login of the replication fence either.
        let mut withdraw = redis::pipe();
        withdraw.cmd("CONFIG").arg(("SET", "masteruser", "default"));
        withdraw.cmd("ACL").arg(("SETUSER", "default", "-config", "+config|get"));
        withdraw.exec(&mut server)?;
    }
    Scenario::run(chaos, None, |it| {
        it.wait("the master moves", |it| {
            it.command(&["switchover"]).map_err(|e| e.to_string())?.result()
        })
    })?;
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.master);
    chaos.hive.network.update(|net| net.cut(&[before.master], &others, Ports::All))?;
    write_while_isolated(before.master);
    wait_for_successor(chaos, &others)?;
    others.iter().try_for_each(|host| chaos.hive.kill(*host, NodePart::Sidecar))?;
    chaos.restart_all()?;
    let leader = wait_for_successor(chaos, &others)?;
    write_confirmed(&mut chaos.hive.redis(leader)?)?;
    chaos.hive.network.update(|net| net.heal())?;
    expect_confirmed_writes(chaos)
}

fn write_confirmed(master: &mut Connection) -> StepResult {
    for number in 0..CONFIRMED_WRITES {
        redis::cmd("SET").arg(format!("confirmed:{number}")).arg(number).exec(master)?;
    }
    match redis::cmd("WAIT").arg(1).arg(2000).query(master)? {
        0_u32 => Err("no replica confirms the writes".into()),
        _ => Ok(()),
    }
}

/// Waits until the hive is stable, and deletes the confirmed writes. None may be missing.
fn expect_confirmed_writes(chaos: &mut ChaosRun) -> StepResult {
    let (agreed, _) = chaos.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT)?;
    let keys: Vec<_> = (0..CONFIRMED_WRITES).map(|number| format!("confirmed:{number}")).collect();
    let found: u32 = redis::cmd("DEL").arg(keys).query(&mut chaos.hive.redis(agreed.master)?)?;
    if found < CONFIRMED_WRITES {
        chaos
            .broken
            .push(format!("LOST WRITES: {found} of {CONFIRMED_WRITES} confirmed ones are left"));
    }
    Ok(())
}

/// Writes to the isolated master for as long as it accepts writes, and returns their number.
fn write_while_isolated(master: u8) -> usize {
    let value = vec![b'v'; 1 << 20];
    let addr = SocketAddr::from((network::monitor_ip(master), PROXY_PORT));
    let Ok(mut connection) = connect_with_timeout(addr, Duration::from_secs(1)) else { return 0 };
    let mut write = |number: &usize| {
        let key = format!("alone:{number}");
        redis::cmd("SET").arg(key).arg(&value[..]).exec(&mut connection).is_ok()
    };
    (0..ISOLATED_WRITES_MIB).take_while(|number| write(number)).count()
}

/// Waits until one of these nodes leads with its own Redis, and the other one replicates it.
fn wait_for_successor(chaos: &ChaosRun, nodes: &[u8]) -> StepResult<u8> {
    let leads = |host: &u8| {
        chaos
            .hive
            .status(*host)
            .is_some_and(|s| s["role"] == "leader" && s["redis"]["role"] == "master")
    };
    let in_sync = |host: &u8| {
        chaos
            .hive
            .status(*host)
            .is_some_and(|s| s["role"] == "follower" && s["redis"]["current"] == true)
    };
    Ok(wait::try_within(
        &format!("one of {nodes:?} leads with a replica"),
        RECOVERY_TIMEOUT,
        || {
            let [one, two] = *nodes else { return None };
            [(one, two), (two, one)]
                .into_iter()
                .find(|(leader, other)| leads(leader) && in_sync(other))
                .map(|(leader, _)| leader)
        },
    )?)
}

fn replication_offset(chaos: &ChaosRun, host: u8) -> StepResult<u64> {
    let info = |mut connection: Connection| {
        redis::cmd("INFO").arg("replication").query::<String>(&mut connection)
    };
    let info = chaos.hive.redis(host).and_then(info)?;

    Ok(info_value(&info, "master_repl_offset").ok_or("no offset")?.parse()?)
}
