//! One node at a time is missing: what a replica confirmed (`WAIT 1`) is never lost, whatever the missing one did
//! meanwhile.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hive_test_support::chaos::hive::{Part, connect};
use hive_test_support::chaos::lab;
use hive_test_support::chaos::load::Amount;
use hive_test_support::chaos::net::Ports;
use redis::{Connection, RedisResult};
use redis_hive::cli::dev::launch::PROXY_PORT;

use super::plan::FEW;
use super::run::{Chaos, Done, LATER, Loss, SOON, Step};

/// What the old master takes alone, in MiB: more than the clients write elsewhere.
const ALONE_MIB: usize = 4;
const CONFIRMED: u32 = 200;
/// The new master waits for so many microseconds after each key of a full copy: it dies before the copy is complete.
const SLOW_COPY: u32 = 50_000;
/// No large values: they would make the other side's copy the longer one.
pub const SMALL: Amount = Amount { big_every: None, ..FEW };

pub const STEPS: [Step; 1] = [Step {
    name: "a master that was cut off returns with more bytes, and its successor dies",
    loss: Loss::Tail,
    within: LATER,
    run: returns_with_more,
}];

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn returns_with_more(c: &mut Chaos) -> Done {
    let before = c.ready()?;
    let others = c.others(before.master);
    c.hive.lab.change(|net| net.cut(&[before.master], &others, Ports::All)).map_err(text)?;
    let alone = write_alone(before.master);
    let (leader, other) = successor(c, &others)?;
    let mut master = c.hive.redis(leader).map_err(text)?;
    let (long, short) = (offset(c, before.master)?, offset(c, leader)?);
    if long <= short {
        return Err(format!(
            "alone it took {alone} values and has {long} bytes, the other {short}"
        ));
    }
    for number in 0..CONFIRMED {
        let key = format!("confirmed:{number}");
        redis::cmd("SET").arg(key).arg(number).exec(&mut master).map_err(text)?;
        let have: u32 = redis::cmd("WAIT").arg(1).arg(2000).query(&mut master).map_err(text)?;
        if have != 1 {
            return Err(format!("{have} replicas confirm write {number}"));
        }
    }
    let slow = ("SET", "rdb-key-save-delay", SLOW_COPY);
    redis::cmd("CONFIG").arg(slow).exec(&mut master).map_err(text)?;
    c.hive.lab.change(|net| net.heal()).map_err(text)?;
    c.wait(150, 500);
    c.hive.kill(leader, Part::Both).map_err(text)?;
    let settled = c.hive.settle(LATER);
    let missing = settled.and_then(|(now, _)| missing(c, now.master).map_err(text));
    c.hive.revive(leader, Part::Both).map_err(text)?;
    match missing? {
        0 => Ok(()),
        lost => Err(format!("{lost} of {CONFIRMED} writes that {other} had confirmed are lost")),
    }
}

/// Clients of the node that is cut off go on, as long as it lets them.
fn write_alone(master: u8) -> usize {
    let value = vec![b'v'; 1 << 20];
    let addr = SocketAddr::from((lab::watched(master), PROXY_PORT));
    let Ok(mut connection) = connect(addr, Duration::from_secs(1)) else { return 0 };
    let mut write = |number: &usize| {
        let key = format!("alone:{number}");
        redis::cmd("SET").arg(key).arg(&value[..]).exec(&mut connection).is_ok()
    };
    (0..ALONE_MIB).take_while(|number| write(number)).count()
}

/// Waits until one of these nodes leads with its own Redis, and the other one replicates it.
fn successor(c: &Chaos, nodes: &[u8]) -> Result<(u8, u8), String> {
    let leads = |host: &u8| c.hive.status(*host).is_some_and(|s| s["role"] == "leader");
    let current = |host: &u8| {
        c.hive
            .status(*host)
            .is_some_and(|s| s["role"] == "follower" && s["redis"]["current"] == true)
    };
    let start = Instant::now();
    while start.elapsed() < SOON {
        if let [one, two] = *nodes {
            for (leader, other) in [(one, two), (two, one)] {
                if leads(&leader) && current(&other) {
                    return Ok((leader, other));
                }
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err(format!("none of {nodes:?} leads with a replica after {SOON:?}"))
}

fn offset(c: &Chaos, host: u8) -> Result<u64, String> {
    let info = |mut connection: Connection| {
        redis::cmd("INFO").arg("replication").query::<String>(&mut connection)
    };
    let info = c.hive.redis(host).and_then(info).map_err(text)?;
    let found = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    found.and_then(|offset| offset.trim().parse().ok()).ok_or_else(|| "no offset".to_owned())
}

fn missing(c: &Chaos, master: u8) -> RedisResult<u32> {
    let mut connection = c.hive.redis(master)?;
    let mut keys = redis::cmd("EXISTS");
    (0..CONFIRMED).for_each(|number| {
        keys.arg(format!("confirmed:{number}"));
    });
    let found: u32 = keys.query(&mut connection)?;
    let mut delete = redis::cmd("DEL");
    (0..CONFIRMED).for_each(|number| {
        delete.arg(format!("confirmed:{number}"));
    });
    delete.exec(&mut connection)?;
    Ok(CONFIRMED - found)
}
