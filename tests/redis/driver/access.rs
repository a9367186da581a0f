//! Passwords, rights and settings.

use std::time::Duration;

use hive_election::{OrderError, RedisOrder, RedisView, Target};
use hive_redis::client::Access;
use hive_redis::{BootFence, RedisSettings};
use secrecy::SecretString;

use crate::driver::support::room::{Room, Stranger, settings, soon};
use crate::driver::support::servers;
use crate::driver::support::servers::{BOOT_FLAGS, Server};
use crate::driver::system;

pub fn locked_server(binary: &std::path::Path) -> Server {
    let flags = [&BOOT_FLAGS[..], &["--requirepass", "sesame"]].concat();
    Server::start_with_password(binary, &flags, Some("sesame"))
}

#[tokio::test]
async fn a_wrong_password_is_told_and_the_right_one_is_used_for_replication() {
    let Some(binary) = system() else { return };
    let server = locked_server(&binary);
    for password in [None, Some("wrong-password")] {
        let password = password.map(|it| SecretString::from(it.to_owned()));
        let mut room = Room::open(RedisSettings {
            access: Access::fixed(None, password),
            ..settings(server.addr)
        });
        room.view(RedisView::Unfit).await;
        let facts = room.facts("the reason", |it| !it.problems.is_empty()).await;
        assert!(facts.problems[0].contains("credentials"), "{facts:?}");
        assert!(!format!("{facts:?}").contains("wrong-password"));
    }
    let password = Some(SecretString::from("sesame".to_owned()));
    let settings = RedisSettings { access: Access::fixed(None, password), ..settings(server.addr) };
    assert!(!format!("{settings:?}").contains("sesame"));
    let mut room = Room::open(settings);
    let run_id = room.up("the server", |_| true).await.run_id;
    let facts = room.facts("the run", |it| it.run_id == Some(run_id)).await;
    assert!(facts.changed.contains(&"masterauth: set".to_owned()), "{facts:?}");
    assert!(!format!("{facts:?}").contains("sesame"));
    room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
    assert!(room.done(1).await.expect("it is promoted").backlog);
    let replica = locked_server(&binary);
    replica.ask(&["CONFIG", "SET", "masterauth", "sesame"]);
    replica.follow(&server);
}

/// As Redis answers where `rename-command` has taken `AUTH` away.
#[tokio::test]
async fn what_quotes_the_password_is_not_told() {
    let stranger = Stranger::speaking(
        b"-ERR unknown command 'AUTH', with args beginning with: 'hive' 'sesame' \r\n",
    );
    let password = Some(SecretString::from("sesame".to_owned()));
    let access = Access::fixed(Some("hive".to_owned()), password);
    let mut room = Room::open(RedisSettings { access, ..settings(stranger) });
    room.view(RedisView::Unfit).await;
    let facts = room.facts("the reason", |it| !it.problems.is_empty()).await;
    assert!(facts.problems[0].contains("AUTH failed with an error"), "{facts:?}");
    assert!(!format!("{facts:?}").contains("sesame"), "{facts:?}");
}

#[tokio::test]
async fn an_acl_user_with_few_rights_suffices_and_refusals_are_told() {
    let Some(binary) = system() else { return };
    let server = Server::fenced(&binary);
    let rights =
        "ACL SETUSER hive on >sesame -@all +info +replicaof +psync +replconf +client|setname";
    server.ask(&rights.split(' ').collect::<Vec<_>>());
    let password = Some(SecretString::from("sesame".to_owned()));
    let username = Some("hive".to_owned());
    let mut room = Room::open(RedisSettings {
        access: Access::fixed(username, password),
        ..settings(server.addr)
    });
    let run_id = room.up("the server", |_| true).await.run_id;
    let facts = room.facts("the run", |it| it.run_id == Some(run_id)).await;
    assert!(facts.changed.is_empty() && facts.warnings.iter().any(|it| it.contains("NOPERM")));
    room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
    assert!(room.done(1).await.expect("it is promoted").backlog);
    server.ask(&["ACL", "SETUSER", "hive", "-replicaof"]);
    room.redis.order(2, Target::Own, run_id, RedisOrder::Park);
    let refused = room.done(2).await.expect_err("no right to it");
    assert!(
        matches!(&refused, OrderError::Refused(text) if text.contains("NOPERM")),
        "{refused:?}"
    );
    server.ask(&["ACL", "SETUSER", "hive", "-info"]);
    room.view(RedisView::Unfit).await;
}

#[tokio::test]
async fn settings_are_put_right_and_missing_flags_are_told() {
    let Some(binary) = system() else { return };
    let bare = Server::start(&binary, &[]);
    let mut room = Room::at(bare.addr);
    room.up("the server", |_| true).await;
    let facts = room.facts("the run", |it| it.run_id.is_some()).await;
    assert_eq!(facts.boot_fence, BootFence::Missing);
    for flag in ["--replicaof 127.0.0.1 1", "--repl-backlog-ttl 0", "--save \"\""] {
        assert!(facts.missing_flags.contains(&flag.to_owned()), "{flag}: {facts:?}");
    }
    assert!(facts.changed.contains(&"repl-backlog-ttl: 3600 -> 0".to_owned()), "{facts:?}");
    let ttl = format!("{:?}", bare.ask(&["CONFIG", "GET", "repl-backlog-ttl"]));
    assert!(ttl.contains("'0'") || ttl.contains("\"0\""), "{ttl}");

    for (name, binary) in servers::all() {
        let fenced = Server::fenced(&binary);
        let mut room = Room::at(fenced.addr);
        room.up("the server", |_| true).await;
        let facts = room.facts("the run", |it| it.run_id.is_some()).await;
        assert_eq!(facts.boot_fence, BootFence::Present, "{name}");
        let nothing: (&[String], &[String]) = (&[], &[]);
        assert_eq!((&facts.changed[..], &facts.missing_flags[..]), nothing, "{name}");
        assert_eq!(facts.warnings, [""; 0], "{name}");
        assert_eq!(facts.busy_threshold, Some(Duration::from_secs(5)), "{name}");
        room.redis.serve_stale();
        soon("stale data are served", || {
            (fenced.try_ask(&["GET", "key"]) == Ok(redis::Value::Nil)).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_sidecar_that_restarts_beside_a_new_master_does_not_miss_the_boot_fence() {
    for (name, binary) in servers::all() {
        let server = Server::fenced(&binary);
        let mut room = Room::at(server.addr);
        let run_id = room.up("the server", |_| true).await.run_id;
        room.redis.order(1, Target::Own, run_id, RedisOrder::Promote { first: true });
        room.done(1).await.expect("it is promoted");
        drop(room);
        let room = Room::at(server.addr);
        let facts = room.facts("the run", |it| it.run_id.is_some()).await;
        assert_eq!(facts.boot_fence, BootFence::Unknown, "{name}");
        assert!(facts.missing_flags.is_empty(), "{name}: {facts:?}");
    }
}

#[tokio::test]
async fn what_is_no_usable_redis_is_unfit_with_a_reason() {
    let Some(binary) = system() else { return };
    let node = Server::start(&binary, &["--cluster-enabled", "yes", "--save", ""]);
    let http = Stranger::speaking(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    let old = Stranger::speaking(b"$22\r\nredis_version:6.0.16\r\n\r\n");
    let endless = Stranger::speaking(b"+");
    for (addr, word) in [(node.addr, "Cluster"), (http, "no Redis"), (old, "too old")] {
        let mut room = Room::at(addr);
        room.view(RedisView::Unfit).await;
        let facts = room.facts(word, |it| !it.problems.is_empty()).await;
        assert!(facts.problems[0].contains(word), "{facts:?}");
    }
    let mut room = Room::at(endless);
    room.view(RedisView::Silent).await;
}
