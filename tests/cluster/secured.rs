//! Files and data of other servers in a hive whose Redis servers speak nothing but TLS.

use std::net::IpAddr;

use hive_test_support::clients::{assert_kept, fill};
use hive_test_support::harness::{SOON, wait_until};

use super::access::{Secured, ask, shown};
use super::certs::{Authority, Files, contents};
use super::old_server::{Old, import};
use super::restore::{command, said, succeeds};

/// A file is restored, then another server is imported, then a standby site takes over. Each time the local Redis copies from
/// its sidecar without TLS, and afterwards from its master with TLS again.
#[test]
fn data_of_files_and_other_servers_reaches_servers_with_tls() {
    let authority = Authority::new("CA");
    let Some(Secured { mut hive, mount, mut addresses }) = Secured::start(&authority) else {
        return;
    };
    let before = hive.settle();
    let kept = fill(&hive, 1, "kept", 300, 2);
    let file = hive.dir().join("dump.rdb");
    let file = file.to_str().expect("a path");
    succeeds(command(&hive, 1, &["backup", file]));
    let mut client = hive.connect(hive.proxy(1)).expect("connect");
    redis::cmd("FLUSHALL").exec(&mut client).expect("flushed");
    let name = hive.status_text(1, "/name");
    succeeds(command(&hive, 1, &["restore", file, "--hive", &name, "--discard"]));
    let restored = hive.settle_within(2 * SOON);
    assert_ne!(restored.master, before.master);
    assert_kept(&hive, 1, &[1, 2, 3], &kept);

    let (old, keys) = Old::of(&hive, &[], 300);
    succeeds(import(&hive, 1, &["start", &old.url(), "--replace", "--discard"]));
    old.set("later").expect("a write");
    succeeds(import(&hive, 1, &["cutover"]));
    hive.settle_within(2 * SOON);
    let all = [keys, vec!["later".to_owned()]].concat();
    assert_kept(&hive, 1, &[1, 2, 3], &all);
    for host in 1..=3 {
        let setting = format!("{:?}", ask(&hive, host, &["CONFIG", "GET", "tls-replication"]));
        assert!(setting.contains("yes"), "node {host}: {setting}");
    }

    let mut site = hive.another();
    addresses.extend((1..=2).map(|host| IpAddr::from(site.ip(host))));
    let identity = authority.identity(&addresses);
    mount.swap(&contents(&authority.pem, &identity));
    site.talk_tls(shown(&authority.pem, &identity));
    let files = Files::inside(mount.dir());
    let redis = files.redis_flags(redis_hive::cli::dev::nodes::REDIS_PORT);
    let of = format!("rediss://{}", hive.proxy(1));
    let ca = files.ca.to_str().expect("a path");
    let standby = ["--standby-of", &of, "--standby-ca-file", ca].map(str::to_owned);
    let sidecar = [files.hive_flags(), standby.to_vec()].concat();
    let [sidecar, redis] = [&sidecar, &redis].map(|it| it.iter().map(String::as_str).collect());
    let (sidecar, redis): (Vec<&str>, Vec<&str>) = (sidecar, redis);
    (1..=2).for_each(|host| site.start_with(host, &sidecar, &redis).expect("start"));
    wait_until("it follows the first site", 2 * SOON, || {
        let shown = import(&site, 1, &["status"]).output().expect("the command");
        said(&shown).contains("follows its writes").then_some(())
    });
    succeeds(import(&site, 1, &["cutover"]));
    site.settle_within(2 * SOON);
    assert_kept(&site, 1, &[1, 2], &all);
}
