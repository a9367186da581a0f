//! What clients set at run time on the master is at the next one before that takes clients.

use hive_test_support::clients::put_soon;
use hive_test_support::harness::{Hive, SOON, wait_until};
use redis::RedisResult;
use redis_hive::cli::dev::nodes::Part;

use super::asks::switch_over;

const EVENTS: &str = "notify-keyspace-events";

fn events(hive: &Hive, addr: std::net::SocketAddr) -> RedisResult<String> {
    let mut client = hive.connect(addr)?;
    let (_, value): (String, String) =
        redis::cmd("CONFIG").arg("GET").arg(EVENTS).query(&mut client)?;
    Ok(value)
}

/// Through the write endpoint, as an application does when it starts.
fn set_events(hive: &Hive, host: u8, value: &str) {
    let mut client = hive.connect(hive.proxy(host)).expect("the write endpoint takes it");
    let set = redis::cmd("CONFIG").arg("SET").arg(EVENTS).arg(value).query::<()>(&mut client);
    set.expect("the master takes it");
}

#[test]
fn keyspace_events_survive_a_switchover_a_kill_and_a_restart() {
    let Some(mut hive) = Hive::of(3) else { return };
    let before = hive.settle();
    wait_until("all copies are current", SOON, || {
        (1..=3).all(|host| host == before.master || hive.current(host)).then_some(())
    });

    // A switchover takes it along however soon it comes.
    set_events(&hive, before.leader, "KEA");
    let written = events(&hive, hive.redis(before.master)).expect("the master tells it");
    let second = switch_over(&mut hive, before);
    assert_eq!(events(&hive, hive.proxy(second.leader)).expect("it answers"), written);

    // A master that is killed has given it away, here the value that it had at first.
    set_events(&hive, second.leader, "");
    wait_until("every copy has it", SOON, || {
        (1..=3)
            .all(|host| events(&hive, hive.redis(host)).is_ok_and(|it| it.is_empty()))
            .then_some(())
    });
    set_events(&hive, second.leader, "KEA");
    wait_until("every copy has it", SOON, || {
        (1..=3)
            .all(|host| events(&hive, hive.redis(host)).is_ok_and(|it| it == written))
            .then_some(())
    });
    hive.kill(second.master, Part::Redis).expect("kill");
    let third = hive.settle();
    put_soon(&hive, third.leader, "key", "value");
    assert_eq!(events(&hive, hive.proxy(third.leader)).expect("it answers"), written);

    // The one that died comes back with what its configuration says, and gets it again.
    hive.revive(second.master, Part::Redis).expect("revive");
    wait_until("the restarted one has it", SOON, || {
        events(&hive, hive.redis(second.master)).is_ok_and(|it| it == written).then_some(())
    });
}
