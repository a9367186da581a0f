//! A write that a replica has confirmed (`WAIT 1`) must survive while only one node is missing at a
//! time, even if an old master returns with a longer replication stream.

use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::chaos::network;
use hive_test_support::chaos::network::Ports;
use hive_test_support::chaos::workload::LoadConfig;
use hive_test_support::client::connect_with_timeout;
use hive_test_support::redis_server::info_value;
use hive_test_support::wait;
use redis::{Connection, RedisResult};
use redis_hive::cli::dev::nodes::{NodePart, PROXY_PORT};

use crate::runner::LIGHT_LOAD;
use crate::step::{
    AllowedLoss, ChaosRun, ChaosStep, RECOVERY_TIMEOUT, SLOW_RECOVERY_TIMEOUT, StepResult,
};

/// The old master accepts this much while it is cut off, which is more than the clients write to
/// the new master.
const ISOLATED_WRITES_MIB: usize = 4;
const CONFIRMED_WRITES: u32 = 200;
/// The new master pauses for this long after each key of a full sync, so that it dies before the
/// sync is complete.
const KEY_SAVE_DELAY_US: u32 = 50_000;
/// A load without large values. They would make the new master's replication stream longer than the
/// old master's, and the step needs the opposite.
pub const SMALL_VALUES_LOAD: LoadConfig = LoadConfig { large_value_interval: None, ..LIGHT_LOAD };

pub const CONFIRMED_WRITE_STEPS: [ChaosStep; 1] = [ChaosStep {
    name: "a master that was cut off returns with more bytes, and its successor dies",
    allowed_loss: AllowedLoss::Tail,
    recovery_timeout: SLOW_RECOVERY_TIMEOUT,
    run: old_master_returns_with_more_bytes,
}];

fn old_master_returns_with_more_bytes(chaos: &mut ChaosRun) -> StepResult {
    let before = chaos.wait_until_ready()?;
    let others = chaos.others(before.master);
    chaos.hive.network.update(|net| net.cut(&[before.master], &others, Ports::All))?;
    let alone = write_while_isolated(before.master);
    let (leader, other) = wait_for_successor(chaos, &others)?;
    let mut master = chaos.hive.redis(leader)?;
    let (long, short) =
        (replication_offset(chaos, before.master)?, replication_offset(chaos, leader)?);
    if long <= short {
        return Err(format!(
            "the old master has {long} bytes after {alone} writes, the new one {short}"
        )
        .into());
    }
    for number in 0..CONFIRMED_WRITES {
        let key = format!("confirmed:{number}");
        redis::cmd("SET").arg(key).arg(number).exec(&mut master)?;
        let confirmations: u32 = redis::cmd("WAIT").arg(1).arg(2000).query(&mut master)?;
        if confirmations != 1 {
            return Err(format!("{confirmations} replicas confirm write {number}").into());
        }
    }
    let slow = ("SET", "rdb-key-save-delay", KEY_SAVE_DELAY_US);
    redis::cmd("CONFIG").arg(slow).exec(&mut master)?;
    chaos.hive.network.update(|net| net.heal())?;
    chaos.sleep_between(150, 500);
    chaos.hive.kill(leader, NodePart::Both)?;
    let converged = chaos.hive.wait_until_stable(SLOW_RECOVERY_TIMEOUT);
    let missing = converged
        .and_then(|(now, _)| count_missing_confirmed(chaos, now.master).map_err(|e| e.to_string()));
    chaos.hive.restart(leader, NodePart::Both)?;
    match missing? {
        0 => Ok(()),
        lost => {
            Err(format!("{lost} of {CONFIRMED_WRITES} writes that {other} had confirmed are lost")
                .into())
        }
    }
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
fn wait_for_successor(chaos: &ChaosRun, nodes: &[u8]) -> StepResult<(u8, u8)> {
    let leads = |host: &u8| chaos.hive.status(*host).is_some_and(|s| s["role"] == "leader");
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

fn count_missing_confirmed(chaos: &ChaosRun, master: u8) -> RedisResult<u32> {
    let mut connection = chaos.hive.redis(master)?;
    let keys: Vec<_> = (0..CONFIRMED_WRITES).map(|number| format!("confirmed:{number}")).collect();
    let found: u32 = redis::cmd("EXISTS").arg(&keys).query(&mut connection)?;
    redis::cmd("DEL").arg(&keys).exec(&mut connection)?;
    Ok(CONFIRMED_WRITES - found)
}
