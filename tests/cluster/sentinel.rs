//! Clients of Redis Sentinel are told the master of a real hive, and follow it.

use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::clients::{Auth, connect};
use hive_test_support::harness::{Agreed, Hive, IDLE, SOON, password, wait_until};
use redis_hive::cli::dev::nodes::{PROXY_PORT, Part, READ_PORT, REDIS_PORT};

use super::asks::switch_over;
use super::beside::Beside;
use super::mount::Mount;

const PORT: u16 = 26379;

fn hive(announce: &str) -> Option<Hive> {
    Hive::with(3, |options| {
        let flags = ["--sentinel-port", "26379", "--sentinel-announce", announce];
        options.hive_args = flags.map(String::from).into();
    })
}

fn ask<T: redis::FromRedisValue>(hive: &Hive, host: u8, words: &[&str]) -> redis::RedisResult<T> {
    let client = redis::Client::open((hive.ip(host).to_string(), PORT))?;
    let mut connection = client.get_connection_with_timeout(Duration::from_secs(2))?;
    connection.set_read_timeout(Some(Duration::from_secs(2)))?;
    let mut command = redis::cmd("SENTINEL");
    words.iter().for_each(|word| {
        command.arg(word);
    });
    command.query(&mut connection)
}

/// What each of these hives names as the master.
fn named(hive: &Hive, hosts: &[u8]) -> Vec<Option<SocketAddr>> {
    let name = |host: &u8| {
        let words = ["GET-MASTER-ADDR-BY-NAME", "mymaster"];
        let (ip, port): (String, u16) = ask(hive, *host, &words).ok()?;
        Some(SocketAddr::new(ip.parse().ok()?, port))
    };
    hosts.iter().map(name).collect()
}

/// The addresses of one field's list, those that are down left out.
fn listed(hive: &Hive, host: u8, asked: &str) -> Vec<SocketAddr> {
    type Fields = std::collections::BTreeMap<String, String>;
    let found: Vec<Fields> = ask(hive, host, &[asked, "mymaster"]).unwrap_or_default();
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
fn follows(announce: &str, master_port: u16, replica_port: u16) {
    let Some(mut hive) = hive(announce) else { return };
    let first = hive.settle();
    let at = |hive: &Hive, host, port| SocketAddr::from((hive.ip(host), port));
    let all = [1, 2, 3];
    let expected = vec![Some(at(&hive, first.master, master_port)); 3];
    wait_until("all name the master", SOON, || (named(&hive, &all) == expected).then_some(()));
    for host in all {
        let others = |but: u8| all.into_iter().filter(move |other| *other != but);
        let replicas: Vec<_> =
            others(first.master).map(|other| at(&hive, other, replica_port)).collect();
        wait_until("both replicas are listed", SOON, || {
            (listed(&hive, host, "REPLICAS") == replicas).then_some(())
        });
        let hives: Vec<_> = others(host).map(|other| at(&hive, other, PORT)).collect();
        assert_eq!(listed(&hive, host, "SENTINELS"), hives);
    }
    let second = if announce == "master" {
        direct_clients_leave_the_old_master(&mut hive, first)
    } else {
        switch_over(&mut hive, first)
    };
    hear_of_the_next(&mut hive, second.master, |hive, host| at(hive, host, master_port));
}

/// Sentinel clients ask for the next master when their connection ends. Clients of proxies stay connected, also readers
/// whose session stays at the old master.
#[track_caller]
fn direct_clients_leave_the_old_master(hive: &mut Hive, first: Agreed) -> Agreed {
    let beside = Beside::start(hive, &[]);
    let writes = (1..=3).map(|host| hive.proxy(host));
    let proxied = writes.chain([beside.addr, hive.reads(first.master)]);
    let connect = |addr| hive.connect(addr).expect("connect");
    let ping = |client: &mut redis::Connection| redis::cmd("PING").exec(client);
    // Connections are closed in the order in which they were opened, so the direct one is the last.
    let mut proxied: Vec<_> = proxied.map(connect).collect();
    proxied.iter_mut().for_each(|client| ping(client).expect("a reply"));
    let [mut direct, mut listener] = [hive.redis(first.master); 2].map(connect);
    let mut listener = listener.as_pubsub();
    listener.subscribe("news").expect("SUBSCRIBE");
    ping(&mut direct).expect("a reply");
    std::thread::sleep(IDLE);
    let second = switch_over(hive, first);
    wait_until("the direct client is disconnected", SOON, || ping(&mut direct).err());
    let ended = listener.get_message().expect_err("no message");
    assert!(!ended.is_timeout(), "the direct subscriber is disconnected: {ended}");
    proxied.iter_mut().for_each(|client| ping(client).expect("the same session"));
    let mut reader = hive.connect(hive.redis(first.master)).expect("connect");
    ping(&mut reader).expect("a replica has direct clients too");
    second
}

/// The master's node is killed: who has subscribed hears of the next one, and both others name it.
#[track_caller]
fn hear_of_the_next(hive: &mut Hive, master: u8, at: impl Fn(&Hive, u8) -> SocketAddr) {
    let hosts: Vec<u8> = (1..=3).filter(|host| *host != master).collect();
    let client = redis::Client::open((hive.ip(hosts[0]).to_string(), PORT)).expect("an address");
    let mut connection = client.get_connection().expect("it listens");
    connection.set_read_timeout(Some(SOON)).expect("a timeout");
    let mut messages = connection.as_pubsub();
    messages.subscribe("+switch-master").expect("a subscription");
    hive.kill(master, Part::Both).expect("kill");
    let told: String = messages.get_message().expect("a message").get_payload().expect("its text");
    let next = hive.settle().master;
    let (old, new) = (at(hive, master), at(hive, next));
    let place = |addr: SocketAddr| format!("{} {}", addr.ip(), addr.port());
    assert_eq!(told, format!("mymaster {} {}", place(old), place(new)));
    wait_until("both name it", SOON, || (named(hive, &hosts) == vec![Some(new); 2]).then_some(()));
}

#[test]
fn servers_are_announced() {
    follows("master", REDIS_PORT, REDIS_PORT);
}

#[test]
fn endpoints_are_announced() {
    follows("proxy", PROXY_PORT, READ_PORT);
}

/// Applications of Bitnami's chart send the password of Redis to Sentinel too.
#[test]
fn the_password_of_redis_is_accepted() {
    const SECRET: &str = "secret-of-the-hive-in-this-test";
    let mount = Mount::new(&[("secret", SECRET)]);
    let Some(hive) = Hive::with(1, |options| {
        let secret = format!("--secret-file={}", mount.path("secret").display());
        options.hive_args = vec![format!("--sentinel-port={PORT}"), secret];
        options.auth = password();
    }) else {
        return;
    };
    let login = |auth| connect((hive.ip(1), PORT).into(), &auth).map(drop);
    login(Auth::Password(SECRET.to_owned())).expect("the secret");
    login(password()).expect("the password of Redis");
    login(Auth::Password("wrong".to_owned())).expect_err("another password");
}
