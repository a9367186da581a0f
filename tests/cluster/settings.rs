//! What clients set at run time on the master is at the next one before that takes clients.

use hive_test_support::hive::TestHive;
use hive_test_support::keys::put_with_retry;
use hive_test_support::wait;
use redis::RedisResult;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::switch_over;

const KEYSPACE_EVENTS: &str = "notify-keyspace-events";

fn get_keyspace_events(hive: &TestHive, addr: std::net::SocketAddr) -> RedisResult<String> {
    let mut client = hive.connect(addr)?;
    let (_, value): (String, String) =
        redis::cmd("CONFIG").arg("GET").arg(KEYSPACE_EVENTS).query(&mut client)?;
    Ok(value)
}

/// Through the write endpoint, as an application does when it starts.
fn set_keyspace_events(hive: &TestHive, host: u8, value: &str) {
    let mut client = hive.connect(hive.write_addr(host)).expect("the write endpoint takes it");
    let set =
        redis::cmd("CONFIG").arg("SET").arg(KEYSPACE_EVENTS).arg(value).query::<()>(&mut client);
    set.expect("the master takes it");
}

#[test]
fn keyspace_events_survive_a_switchover_a_kill_and_a_restart() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    wait::until("all copies are current", || {
        (1..=3).all(|host| host == before.master || hive.is_in_sync(host))
    });

    // A switchover takes it along however soon it comes.
    set_keyspace_events(&hive, before.leader, "KEA");
    let written =
        get_keyspace_events(&hive, hive.redis_addr(before.master)).expect("the master tells it");
    let second = switch_over(&mut hive, before);
    assert_eq!(
        get_keyspace_events(&hive, hive.write_addr(second.leader)).expect("it answers"),
        written
    );

    // A master that is killed has given it away, here the value that it had at first.
    set_keyspace_events(&hive, second.leader, "");
    wait::until("every copy has it", || {
        (1..=3).all(|host| {
            get_keyspace_events(&hive, hive.redis_addr(host)).is_ok_and(|it| it.is_empty())
        })
    });
    set_keyspace_events(&hive, second.leader, "KEA");
    wait::until("every copy has it", || {
        (1..=3).all(|host| {
            get_keyspace_events(&hive, hive.redis_addr(host)).is_ok_and(|it| it == written)
        })
    });
    hive.kill(second.master, NodePart::Redis).expect("kill");
    let third = hive.wait_until_stable();
    put_with_retry(&hive, third.leader, "key", "value");
    assert_eq!(
        get_keyspace_events(&hive, hive.write_addr(third.leader)).expect("it answers"),
        written
    );

    // The one that died comes back with what its configuration says, and gets it again.
    hive.restart(second.master, NodePart::Redis).expect("revive");
    wait::until("the restarted one has it", || {
        get_keyspace_events(&hive, hive.redis_addr(second.master)).is_ok_and(|it| it == written)
    });
}
