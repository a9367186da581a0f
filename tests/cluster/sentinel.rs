//! Clients of Redis Sentinel are told the master of a real hive, and follow it.

use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::client::{Auth, connect, password_auth};
use hive_test_support::files::SecretMount;
use hive_test_support::hive::{Agreement, IDLE_SESSION_AGE, TestHive};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis_hive::cli::dev::nodes::{NodePart, PROXY_PORT, READ_PORT, REDIS_PORT};

use super::asks::switch_over;
use super::beside::AppProxyProcess;

const SENTINEL_PORT: u16 = 26379;

fn hive_with_sentinel(announce: &str) -> Option<TestHive> {
    TestHive::with_options(3, |options| {
        let flags = ["--sentinel-port", "26379", "--sentinel-announce", announce];
        options.sidecar_args = flags.map(String::from).into();
    })
}

fn query_sentinel<T: redis::FromRedisValue>(
    hive: &TestHive,
    host: u8,
    args: &[&str],
) -> redis::RedisResult<T> {
    let client = redis::Client::open((hive.ip(host).to_string(), SENTINEL_PORT))?;
    let mut connection = client.get_connection_with_timeout(Duration::from_secs(2))?;
    connection.set_read_timeout(Some(Duration::from_secs(2)))?;
    let mut command = redis::cmd("SENTINEL");
    args.iter().for_each(|arg| {
        command.arg(arg);
    });
    command.query(&mut connection)
}

/// What each of these hives names as the master.
fn announced_masters(hive: &TestHive, hosts: &[u8]) -> Vec<Option<SocketAddr>> {
    let name = |host: &u8| {
        let args = ["GET-MASTER-ADDR-BY-NAME", "mymaster"];
        let (ip, port): (String, u16) = query_sentinel(hive, *host, &args).ok()?;
        Some(SocketAddr::new(ip.parse().ok()?, port))
    };
    hosts.iter().map(name).collect()
}

/// The addresses of one field's list, those that are down left out.
fn listed_addrs(hive: &TestHive, host: u8, subcommand: &str) -> Vec<SocketAddr> {
    type Fields = std::collections::BTreeMap<String, String>;
    let found: Vec<Fields> =
        query_sentinel(hive, host, &[subcommand, "mymaster"]).unwrap_or_default();
    let up = found.iter().filter(|fields| !fields["flags"].contains("s_down"));
    let addr = |fields: &Fields| {
        let (ip, port) = (fields["ip"].parse().expect("an ip"), fields["port"].parse());
        SocketAddr::new(ip, port.expect("a port"))
    };
    let mut found: Vec<_> = up.map(addr).collect();
    found.sort();
    found
}

#[track_caller]
fn assert_sentinel_follows_master(announce: &str, master_port: u16, replica_port: u16) {
    let Some(mut hive) = hive_with_sentinel(announce) else { return };
    let first = hive.wait_until_stable();
    let addr_of = |hive: &TestHive, host, port| SocketAddr::from((hive.ip(host), port));
    let all = [1, 2, 3];
    let expected = vec![Some(addr_of(&hive, first.master, master_port)); 3];
    wait::until("all name the master", || announced_masters(&hive, &all) == expected);
    for host in all {
        let others = |excluded: u8| all.into_iter().filter(move |other| *other != excluded);
        let replicas: Vec<_> =
            others(first.master).map(|other| addr_of(&hive, other, replica_port)).collect();
        wait::until("both replicas are listed", || {
            listed_addrs(&hive, host, "REPLICAS") == replicas
        });
        let hives: Vec<_> =
            others(host).map(|other| addr_of(&hive, other, SENTINEL_PORT)).collect();
        assert_eq!(listed_addrs(&hive, host, "SENTINELS"), hives);
    }
    let second = if announce == "master" {
        direct_clients_leave_the_old_master(&mut hive, first)
    } else {
        switch_over(&mut hive, first)
    };
    assert_failover_is_published(&mut hive, second.master, |hive, host| {
        addr_of(hive, host, master_port)
    });
}

/// Sentinel clients ask for the next master when their connection ends. Clients of proxies stay connected, also readers
/// whose session stays at the old master.
#[track_caller]
fn direct_clients_leave_the_old_master(hive: &mut TestHive, first: Agreement) -> Agreement {
    let app_proxy = AppProxyProcess::start(hive, &[]);
    let writes = (1..=3).map(|host| hive.write_addr(host));
    let proxied = writes.chain([app_proxy.addr, hive.read_addr(first.master)]);
    let connect = |addr| hive.connect(addr).expect("connect");
    let ping = |client: &mut redis::Connection| redis::cmd("PING").exec(client);
    // Connections are closed in the order in which they were opened, so the direct one is the last.
    let mut proxied: Vec<_> = proxied.map(connect).collect();
    proxied.iter_mut().for_each(|client| ping(client).expect("a reply"));
    let [mut direct, mut listener] = [hive.redis_addr(first.master); 2].map(connect);
    let mut listener = listener.as_pubsub();
    listener.subscribe("news").expect("SUBSCRIBE");
    ping(&mut direct).expect("a reply");
    std::thread::sleep(IDLE_SESSION_AGE);
    let second = switch_over(hive, first);
    wait::until("the direct client is disconnected", || ping(&mut direct).err());
    let ended = listener.get_message().expect_err("no message");
    assert!(!ended.is_timeout(), "the direct subscriber is disconnected: {ended}");
    proxied.iter_mut().for_each(|client| ping(client).expect("the same session"));
    let mut reader = hive.connect(hive.redis_addr(first.master)).expect("connect");
    ping(&mut reader).expect("a replica has direct clients too");
    second
}

/// The master's node is killed: who has subscribed hears of the next one, and both others name it.
#[track_caller]
fn assert_failover_is_published(
    hive: &mut TestHive,
    master: u8,
    addr_of: impl Fn(&TestHive, u8) -> SocketAddr,
) {
    let hosts: Vec<u8> = (1..=3).filter(|host| *host != master).collect();
    let client =
        redis::Client::open((hive.ip(hosts[0]).to_string(), SENTINEL_PORT)).expect("an address");
    let mut connection = client.get_connection().expect("it listens");
    connection.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let mut messages = connection.as_pubsub();
    messages.subscribe("+switch-master").expect("a subscription");
    hive.kill(master, NodePart::Both).expect("kill");
    let payload: String =
        messages.get_message().expect("a message").get_payload().expect("its text");
    let next = hive.wait_until_stable().master;
    let (old, new) = (addr_of(hive, master), addr_of(hive, next));
    let place = |addr: SocketAddr| format!("{} {}", addr.ip(), addr.port());
    assert_eq!(payload, format!("mymaster {} {}", place(old), place(new)));
    wait::until("both name it", || announced_masters(hive, &hosts) == vec![Some(new); 2]);
}

#[test]
fn servers_are_announced() {
    assert_sentinel_follows_master("master", REDIS_PORT, REDIS_PORT);
}

#[test]
fn endpoints_are_announced() {
    assert_sentinel_follows_master("proxy", PROXY_PORT, READ_PORT);
}

/// Applications of Bitnami's chart send the password of Redis to Sentinel too.
#[test]
fn the_password_of_redis_is_accepted() {
    const HIVE_SECRET: &str = "secret-of-the-hive-in-this-test";
    let mount = SecretMount::new(&[("secret", HIVE_SECRET)]);
    let Some(hive) = TestHive::with_options(1, |options| {
        let secret = format!("--secret-file={}", mount.path("secret").display());
        options.sidecar_args = vec![format!("--sentinel-port={SENTINEL_PORT}"), secret];
        options.auth = password_auth();
    }) else {
        return;
    };
    let login = |auth| connect((hive.ip(1), SENTINEL_PORT).into(), &auth).map(drop);
    login(Auth::Password(HIVE_SECRET.to_owned())).expect("the secret");
    login(password_auth()).expect("the password of Redis");
    login(Auth::Password("wrong".to_owned())).expect_err("another password");
}
