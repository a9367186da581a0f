//! The first thing that a Redis says on a connection may be an error, and each means something else.

use hive_election::{Input, RedisView};
use hive_redis::RedisSettings;
use hive_redis::client::Access;
use secrecy::SecretString;

use crate::driver::access::locked_server;
use crate::driver::support::room::{
    Room, Stranger, assert_alive_when_full, settings, turning_away,
};
use crate::driver::support::servers::Server;
use crate::driver::system;

fn password(given: bool) -> Access {
    Access::fixed(None, given.then(|| SecretString::from("sesame".to_owned())))
}

#[tokio::test]
async fn the_first_error_on_a_connection_says_what_is_the_matter() {
    const FULL: &[u8] = b"-ERR max number of clients reached\r\n";
    const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because ...\r\n";
    let answering = [
        (FULL, RedisView::Busy, "maxclients"),
        (b"-LOADING Redis is loading the dataset in memory\r\n", RedisView::Busy, "loading"),
        (b"-BUSY Redis is busy running a script.\r\n", RedisView::Busy, "script"),
        (b"-MASTERDOWN Link with MASTER is down.\r\n", RedisView::Busy, "its master"),
        (b"-NOAUTH Authentication required.\r\n", RedisView::Unfit, "credentials"),
        (PROTECTED, RedisView::Unfit, "protected mode"),
    ];
    let answering = answering.map(|(words, view, told)| (Stranger::speaking(words), view, told));
    let turned_away =
        [(FULL, RedisView::Busy, "maxclients"), (PROTECTED, RedisView::Unfit, "protected mode")];
    let turned_away = turned_away.map(|(words, view, told)| (turning_away(words), view, told));
    for (addr, view, told) in answering.into_iter().chain(turned_away) {
        for given in [false, true] {
            let settings = RedisSettings { access: password(given), ..settings(addr) };
            let mut room = Room::open(settings);
            let seen = room.expect("a view", |input| match input {
                Input::Redis(view) => Some(*view),
                _ => None,
            });
            assert_eq!(seen.await, view, "{told}, password: {given}");
            let facts = room.facts(told, |it| !it.problems.is_empty()).await;
            assert!(facts.problems[0].contains(told), "{told}, password: {given}: {facts:?}");
        }
    }
}

/// A master that accepts no further connections is alive: whoever has lost its own waits for the next one.
#[tokio::test]
async fn a_full_redis_is_never_taken_for_dead() {
    let Some(binary) = system() else { return };
    for given in [false, true] {
        let server = if given { locked_server(&binary) } else { Server::fenced(&binary) };
        let room = Room::open(RedisSettings { access: password(given), ..settings(server.addr) });
        assert_alive_when_full(room, &server).await;
    }
}
