//! Hives whose Redis servers accept only TLS. Clients use TLS through the proxies, which hold no
//! certificates for them.

use std::net::IpAddr;
use std::thread;
use std::thread::JoinHandle;

use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_status::problem::Code;
use hive_test_support::certificates::{
    CertFiles, CertificateAuthority, Identity, cert_file_contents,
};
use hive_test_support::client::ClientConfig;
use hive_test_support::files::SecretMount;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::servers::find_server;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::WriterGroup;
use redis::{ClientTlsConfig, RedisResult, TlsCertificates};

use crate::helpers::checks::{
    assert_failover_works, assert_replicas_reconnect, wait_until_credentials_work,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS};
use crate::helpers::old_server::{assert_cutover_succeeds, wait_until_following};
use crate::helpers::problems::{wait_for_first_problem, wait_for_problem};
use crate::helpers::servers::{open, query, query_redis};
use crate::helpers::switchover::switch_over;

/// Starts three nodes with a certificate of this authority. Sidecars and servers read the same
/// files, which the returned mount replaces.
fn start_tls_hive(authority: &CertificateAuthority) -> Option<(Hive, SecretMount)> {
    let (mut hive, mount) = prepare_tls_hive(authority, &[])?;
    hive.start_nodes(3, &[]);
    Some((hive, mount))
}

/// Like [`start_tls_hive`], with flags for every sidecar, but starts no node.
fn prepare_tls_hive(
    authority: &CertificateAuthority,
    flags: &[&str],
) -> Option<(Hive, SecretMount)> {
    let mount = SecretMount::new(&[("ca.pem", ""), ("cert.pem", ""), ("key.pem", "")]);
    let mut hive = Hive::with_flags(0, flags)?;
    hive.options_mut().redis_server = find_server("tls")?;
    let identity = authority.identity(&node_ips(&hive));
    mount.swap(&cert_file_contents(&authority.pem, &identity));
    enable_tls(&mut hive, &mount, client_certificates(&authority.pem, &identity));
    Some((hive, mount))
}

/// Makes clients, and nodes that start from now on, use TLS.
fn enable_tls(hive: &mut Hive, mount: &SecretMount, client: TlsCertificates) {
    let files = CertFiles::in_dir(mount.dir());
    hive.options_mut().redis_args.extend(files.redis_flags(REDIS_PORT));
    hive.options_mut().sidecar_args.extend(files.sidecar_flags());
    hive.use_tls(client);
}

fn node_ips(hive: &Hive) -> [IpAddr; 3] {
    [1, 2, 3].map(|host| hive.ip(host).into())
}

/// The settings of a client that trusts `ca` and presents `identity`.
fn client_certificates(ca: &str, identity: &Identity) -> TlsCertificates {
    let (client_cert, client_key) = (identity.cert.clone().into(), identity.key.clone().into());
    let client_tls = Some(ClientTlsConfig { client_cert, client_key });
    TlsCertificates { client_tls, root_cert: Some(ca.as_bytes().to_vec()) }
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_that_has_lost_its_settings_for_tls_names_them() {
    let Some((mut hive, mount)) = start_tls_hive(&CertificateAuthority::new("CA")) else { return };
    hive.delete_pod(3);
    let (files, options) = (CertFiles::in_dir(mount.dir()), hive.options_mut());
    options.redis_args.truncate(options.redis_args.len() - files.redis_flags(REDIS_PORT).len());
    options.sidecar_args.retain(|flag| !files.sidecar_flags().contains(flag));
    hive.start_with(4, &[], &[]);
    wait_for_problem(&hive, 4, Code::PeerLogin, "--redis-tls");
    wait_for_first_problem(&hive, 4, Code::PeerLogin);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_hive_with_tls_switches_over_and_fails_over() {
    let Some((mut hive, _mount)) = start_tls_hive(&CertificateAuthority::new("CA")) else { return };
    let before = hive.wait_until_stable();
    let plain = ClientConfig { tls: None, ..hive.login() }.connect(hive.write_addr(before.leader));
    assert!(plain.and_then(|mut it| query::<()>(&mut it, "PING")).is_err(), "plain text works");
    let mut keys = write_keys(&hive, before.leader, "first", 500, 2);
    let blocked = start_blocked_clients(&hive, before.master);
    switch_over(&mut hive, before);
    assert_no_client_gets_an_error_reply(&hive, blocked);
    keys.extend(assert_failover_works(&mut hive, "second"));
    put_with_retry(&hive, 1, "after", "written");
    assert_all_have_keys(&mut hive, 1, &keys);
    let master = hive.wait_until_stable().master;
    let stream = hive.info_field(master, "master_replid").expect("a replication id");
    let links: String = query_redis(&hive, master, "CLIENT LIST TYPE replica");
    assert_eq!(links.matches(&format!("user=redis-hive-stream-{stream}")).count(), 2, "{links}");
}

type BlockedClient = JoinHandle<RedisResult<()>>;

/// Starts two clients at each node that block at the master: one on a list, one on a stream.
fn start_blocked_clients(hive: &Hive, master: u8) -> Vec<BlockedClient> {
    let login = hive.login().with_timeout(6 * TIMEOUT);
    let mut blocked = Vec::new();
    for host in 1..=3 {
        for command in ["BLPOP list 0", "XREAD BLOCK 0 STREAMS stream $"] {
            let mut client = login.connect(hive.write_addr(host)).expect("TLS works");
            blocked.push(thread::spawn(move || query(&mut client, command)));
        }
    }
    wait::until("all clients are blocked", || hive.info_counter(master, "blocked_clients") == 6);
    blocked
}

/// Each client is disconnected or gets its data. None receives an error such as `-UNBLOCKED`.
fn assert_no_client_gets_an_error_reply(hive: &Hive, blocked: Vec<BlockedClient>) {
    let mut waker = open(hive, hive.write_addr(1));
    wait::until("no client is blocked", || {
        for command in ["RPUSH list item", "XADD stream * field value"] {
            query::<()>(&mut waker, command).expect("the new master accepts writes");
        }
        blocked.iter().all(JoinHandle::is_finished)
    });
    for error in blocked.into_iter().filter_map(|client| client.join().expect("no panic").err()) {
        assert!(error.is_io_error() && !error.is_timeout(), "{error}");
    }
}

/// The files get both CAs, then the new certificate, then only the new CA.
#[test]
fn certificates_are_changed_while_clients_write() {
    let (old_ca, new_ca) = (CertificateAuthority::new("old"), CertificateAuthority::new("new"));
    let Some((mut hive, mount)) = start_tls_hive(&old_ca) else { return };
    let before = hive.wait_until_stable();
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 4);
    let (old, new) = (old_ca.identity(&node_ips(&hive)), new_ca.identity(&node_ips(&hive)));
    let both_cas = format!("{}{}", old_ca.pem, new_ca.pem);
    for (changes, (cas, identity)) in
        (1..).zip([(&both_cas, &old), (&both_cas, &new), (&new_ca.pem, &new)])
    {
        mount.swap(&cert_file_contents(cas, identity));
        for host in 1..=3 {
            wait::until(&format!("node {host} uses change {changes}"), || {
                hive.sidecar_log(host).matches("credentials_accepted").count() >= changes
            });
        }
        writers.wait_for(20);
    }
    hive.use_tls(client_certificates(&new_ca.pem, &new));
    for host in 1..=3 {
        wait::until("Redis presents the new certificate", || hive.info_field(host, "role"));
    }
    assert_replicas_reconnect(&hive, before.master);
    writers.wait_for(20);
    let written = writers.stop();
    written.assert_no_errors();
    wait_until_credentials_work(&hive);
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, before.leader, &written.acked);
    hive.kill(before.master, NodePart::Both);
    let after = hive.wait_until_stable();
    put_with_retry(&hive, after.leader, "after", "written");
}

/// The proxies of the first site cannot read the replication link, which must not wait for markers.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_standby_site_takes_over_from_a_durable_hive_with_tls() {
    let authority = CertificateAuthority::new("CA");
    let Some((mut first, mount)) = prepare_tls_hive(&authority, &QUORUM_FLAGS) else { return };
    for host in 1..=2 {
        let name = format!("--member-name=n{host}");
        first.start_with(host, &["--members=n1,n2", &name, "--sync-replicas=1"], &[]);
    }
    first.wait_until_stable_for(LONG_TIMEOUT);
    put_with_retry(&first, 1, "kept", "yes");
    assert_standby_site_takes_over(&first, &authority, &mount, &["kept".to_owned()]);
}

fn assert_standby_site_takes_over(
    hive: &Hive,
    authority: &CertificateAuthority,
    mount: &SecretMount,
    keys: &[String],
) {
    let mut site = hive.second_hive();
    let identity = authority.identity(&[node_ips(hive), node_ips(&site)].concat());
    mount.swap(&cert_file_contents(&authority.pem, &identity));
    enable_tls(&mut site, mount, client_certificates(&authority.pem, &identity));
    let source_flag = format!("--standby-of=rediss://{}", hive.write_addr(1));
    let ca_flag = format!("--standby-ca-file={}", mount.path("ca.pem").display());
    (1..=2).for_each(|host| site.start_with(host, &[&source_flag, &ca_flag], &[]));
    wait_until_following(&mut site);
    assert_cutover_succeeds(&mut site, &[], keys);
}
