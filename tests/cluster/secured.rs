//! Files and data of other servers in a hive whose Redis servers speak nothing but TLS.

use std::net::IpAddr;

use hive_test_support::certificates::{CertFiles, CertificateAuthority, cert_file_contents};
use hive_test_support::keys::{assert_has_keys, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use super::access::{TlsHive, client_certificates, query_redis};
use super::old_server::{SourceServer, import_command};
use super::restore::{assert_succeeds, cli_command, output_text};

/// A file is restored, then another server is imported, then a standby site takes over. Each time the local Redis copies from
/// its sidecar without TLS, and afterwards from its master with TLS again.
#[test]
fn data_of_files_and_other_servers_reaches_servers_with_tls() {
    let authority = CertificateAuthority::new("CA");
    let Some(TlsHive { mut hive, mount, mut addresses }) = TlsHive::start(&authority) else {
        return;
    };
    let before = hive.wait_until_stable();
    let existing_keys = write_keys(&hive, 1, "kept", 300, 2);
    let file = hive.dir().join("dump.rdb");
    let file = file.to_str().expect("a path");
    assert_succeeds(cli_command(&hive, 1, &["backup", file]));
    let mut client = hive.connect(hive.write_addr(1)).expect("connect");
    redis::cmd("FLUSHALL").exec(&mut client).expect("flushed");
    let name = hive.status_text(1, "/name");
    assert_succeeds(cli_command(&hive, 1, &["restore", file, "--hive", &name, "--discard"]));
    let restored = hive.wait_until_stable_for(2 * TIMEOUT);
    assert_ne!(restored.master, before.master);
    assert_has_keys(&hive, 1, &[1, 2, 3], &existing_keys);

    let (old, keys) = SourceServer::start_default(&hive, &[], 300);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url(), "--replace", "--discard"]));
    old.set("later").expect("a write");
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    let all = [keys, vec!["later".to_owned()]].concat();
    assert_has_keys(&hive, 1, &[1, 2, 3], &all);
    for host in 1..=3 {
        let setting =
            format!("{:?}", query_redis(&hive, host, &["CONFIG", "GET", "tls-replication"]));
        assert!(setting.contains("yes"), "node {host}: {setting}");
    }

    let mut site = hive.second_hive();
    addresses.extend((1..=2).map(|host| IpAddr::from(site.ip(host))));
    let identity = authority.identity(&addresses);
    mount.swap(&cert_file_contents(&authority.pem, &identity));
    site.use_tls(client_certificates(&authority.pem, &identity));
    let files = CertFiles::in_dir(mount.dir());
    let redis = files.redis_flags(redis_hive::cli::dev::nodes::REDIS_PORT);
    let source_url = format!("rediss://{}", hive.write_addr(1));
    let ca = files.ca.to_str().expect("a path");
    let standby = ["--standby-of", &source_url, "--standby-ca-file", ca].map(str::to_owned);
    let sidecar = [files.sidecar_flags(), standby.to_vec()].concat();
    let [sidecar, redis] = [&sidecar, &redis].map(|it| it.iter().map(String::as_str).collect());
    let (sidecar, redis): (Vec<&str>, Vec<&str>) = (sidecar, redis);
    (1..=2).for_each(|host| site.start_with(host, &sidecar, &redis).expect("start"));
    wait::within("it follows the first site", 2 * TIMEOUT, || {
        let output = import_command(&site, 1, &["status"]).output().expect("the command");
        output_text(&output).contains("follows its writes")
    });
    assert_succeeds(import_command(&site, 1, &["cutover"]));
    site.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&site, 1, &[1, 2], &all);
}
