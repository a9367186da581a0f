//! The first thing that a Redis says on a connection may be an error, and each means something else.

use hive_election::{Input, RedisState};
use hive_redis::RedisSettings;
use hive_redis::client::RedisAccess;
use hive_test_support::fake_redis::{start_canned_server, start_refusing_server};
use hive_test_support::redis_driver::{RedisDriverHarness, assert_alive_when_full};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::settings::redis_settings;
use secrecy::SecretString;

use crate::driver::access::server_with_password;
use crate::driver::system_redis;

fn access_with_password(has_password: bool) -> RedisAccess {
    RedisAccess::fixed(None, has_password.then(|| SecretString::from("sesame".to_owned())))
}

#[tokio::test]
async fn the_first_error_on_a_connection_says_what_is_the_matter() {
    const MAX_CLIENTS_ERROR: &[u8] = b"-ERR max number of clients reached\r\n";
    const PROTECTED_MODE_ERROR: &[u8] =
        b"-DENIED Redis is running in protected mode because ...\r\n";
    let answering = [
        (MAX_CLIENTS_ERROR, RedisState::Busy, "maxclients"),
        (b"-LOADING Redis is loading the dataset in memory\r\n", RedisState::Busy, "loading"),
        (b"-BUSY Redis is busy running a script.\r\n", RedisState::Busy, "script"),
        (b"-MASTERDOWN Link with MASTER is down.\r\n", RedisState::Busy, "its master"),
        (b"-NOAUTH Authentication required.\r\n", RedisState::Unusable, "credentials"),
        (PROTECTED_MODE_ERROR, RedisState::Unusable, "protected mode"),
    ];
    let answering =
        answering.map(|(reply, state, message)| (start_canned_server(reply), state, message));
    let refusing = [
        (MAX_CLIENTS_ERROR, RedisState::Busy, "maxclients"),
        (PROTECTED_MODE_ERROR, RedisState::Unusable, "protected mode"),
    ];
    let refusing =
        refusing.map(|(reply, state, message)| (start_refusing_server(reply), state, message));
    for (addr, state, message) in answering.into_iter().chain(refusing) {
        for has_password in [false, true] {
            let settings = RedisSettings {
                access: access_with_password(has_password),
                ..redis_settings(addr)
            };
            let mut driver = RedisDriverHarness::start(settings);
            let actual = driver.expect("a view", |input| match input {
                Input::LocalRedis(state) => Some(*state),
                _ => None,
            });
            assert_eq!(actual.await, state, "{message}, password: {has_password}");
            let redis_status = driver.expect_status(message, |it| !it.problems.is_empty()).await;
            assert!(
                redis_status.problems[0].contains(message),
                "{message}, password: {has_password}: {redis_status:?}"
            );
        }
    }
}

/// A master that accepts no further connections is alive: whoever has lost its own waits for the next one.
#[tokio::test]
async fn a_full_redis_is_never_taken_for_dead() {
    let Some(binary) = system_redis() else { return };
    for has_password in [false, true] {
        let server =
            if has_password { server_with_password(&binary) } else { RedisServer::fenced(&binary) };
        let driver = RedisDriverHarness::start(RedisSettings {
            access: access_with_password(has_password),
            ..redis_settings(server.addr)
        });
        assert_alive_when_full(driver, &server).await;
    }
}
